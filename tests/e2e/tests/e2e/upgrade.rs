//! A rolling upgrade from the real programs of 0.3.0, under load. `make test-upgrade` builds them, and runs this test.

use claviger_harness::approval::{approve_as_custodians, parse_approval_id};
use claviger_harness::audit_log::{verify_audit_log_in_folder, verify_audit_log_of_node};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::connection::error_reason;
use claviger_harness::fixture::{
    TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, decrypt_as, encrypt_as_service, ensure_key,
};
use claviger_harness::load::{self, LoadWorker};
use claviger_harness::mesh::{MeshAuthority, MeshProduct};
use claviger_harness::pki::{DOMAIN, TestCredentials, identity_uri, path};
use claviger_harness::token_caller::{TokenAnswer, encrypt_at_all_token_ports};
use claviger_harness::tokens::{CreatedCredential, create_access_key};
use claviger_harness::tool::{Tool, binary};
use claviger_proto::v1::{self, NodeStatus, SealState, objects_client::ObjectsClient};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The feature level of 0.3.0.
const OLD_LEVEL: u32 = 7;
/// Longest that a node may take to drain its requests and stop.
const STOP_WITHIN: Duration = Duration::from_secs(45);
const POD: &str = "spiffe://example.org/ns/shop/sa/api";
const NAMESPACE: &str = "spiffe://example.org/ns/shop/*";
/// With a quota of one object, level 8 allows this many restorable ones.
const RESTORABLE_MAX: usize = 10;
/// Commands that write what 0.3.0 cannot read.
const NEED_LEVEL_8: [&str; 7] = [
    "key create KEK-Orders",
    "key create described --description orders",
    "key update plain --tag team=shop",
    "key alias create shop/orders plain",
    "key create rsa --algorithm rsa_sign_2048",
    "key create wallet --algorithm ec_sign_secp256k1_sha256",
    "role grant spiffe://example.org/ns/shop/sa/api KEK-*=encrypt",
];

#[derive(Clone, Copy)]
enum Release {
    Old,
    New,
}

/// A cluster that 0.3.0 has set up. Its people and custodians keep the old `claviger`, unless `new_cli_as` is asked.
struct Upgrade {
    cluster: ProcessCluster,
    old_clavigerd: String,
    /// Administers the tenant `shop`.
    tina: TestCredentials,
    pod: TestCredentials,
    access_key: CreatedCredential,
    /// One encrypts, and one creates keys.
    workers: [LoadWorker; 2],
}

#[track_caller]
fn must(tool: &Tool, line: &str) -> String {
    tool.must(&line.split(' ').collect::<Vec<_>>()).unwrap().text()
}

impl Upgrade {
    async fn start(old_programs: &Path) -> Upgrade {
        let mut cluster = ProcessCluster::prepare_with_cli(3, "upgrade", old_programs.join("claviger")).unwrap();
        let old_clavigerd = old_programs.join("clavigerd").display().to_string();
        let mesh = MeshAuthority::create(MeshProduct::Spire, DOMAIN).unwrap();
        let workloads_toml = mesh.write_root_and_get_toml(&cluster.folder.join("mesh-ca.pem")).unwrap();
        for node in &mut cluster.nodes {
            (node.program, node.settings.extra_toml) = (old_clavigerd.clone(), workloads_toml.clone());
            node.enable_token_ports().unwrap();
        }
        cluster.start_open_and_grant_roles().await.unwrap();
        cluster.wait_for_feature_level(OLD_LEVEL).await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let (pod, tina) = (
            mesh.issue(&[POD], &cluster.folder.join("pod")).unwrap(),
            cluster.callers.issue("operator", "tina").unwrap(),
        );
        let access_key = create_access_key(&cluster, &identity_uri("service", "billing")).await.unwrap();
        let root = cluster.cli_as(&cluster.administrator);
        must(&root, &format!("role grant {} --tenant shop *=administer", identity_uri("operator", "tina")));
        must(&root, &format!("role grant {NAMESPACE} wit*=decrypt tenants/shop/objects/*=create,destroy"));
        must(&root, &format!("role grant {} auditor", identity_uri("operator", "leaver")));
        must(&root, "tenant set shop --objects 1");
        must(&root, "approval policy --approvals 2 --operation SetRole --operation DeleteRole");
        let [service, administrator] =
            [&cluster.service, &cluster.administrator].map(|who| load::new_client(&cluster, who).unwrap());
        let journal = |name: &str| cluster.folder.join(name);
        let workers = [
            load::spawn_encrypt_worker(service, TEST_KEY, &journal("encrypting")).unwrap(),
            load::spawn_create_key_worker(administrator, "tenants/default/keys/made-", &journal("creating")).unwrap(),
        ];
        Upgrade { cluster, old_clavigerd, tina, pod, access_key, workers }
    }

    fn at_node(&self, tool: Tool, id: u64) -> Tool {
        tool.with("CLAVIGER_ADDR", self.cluster.node(id).unwrap().client_address().to_string())
    }

    fn new_cli_as(&self, who: &TestCredentials) -> Tool {
        self.cluster.cli_as(who).with_program(binary("claviger").unwrap())
    }

    /// Restarts a node as `docs/members.md` says, and waits until the load has gone on for a while.
    async fn restart_with(&mut self, id: u64, release: Release) {
        if self.cluster.wait_for_leader(None).await.unwrap().0 == id {
            self.cluster.cli_as(&self.cluster.operator).must(&["operator", "transfer-leader"]).unwrap();
        }
        let node = self.cluster.node_mut(id).unwrap();
        node.stop_gracefully(STOP_WITHIN).unwrap();
        node.program = match release {
            Release::Old => self.old_clavigerd.clone(),
            Release::New => "clavigerd".into(),
        };
        self.cluster.start_stopped_node(id).await.unwrap();
        self.cluster.open_with_shares().await.unwrap();
        let all_open = |nodes: &[NodeStatus]| nodes.iter().all(|node| node.state() == SealState::Open);
        self.cluster.wait_for_node_statuses("all open", all_open).await.unwrap();
        check_all_open_nodes_decrypt(&self.cluster).await.unwrap();
        let answers = encrypt_at_all_token_ports(&self.cluster, id, TEST_KEY, &self.access_key).await.unwrap();
        assert_eq!(answers, [const { TokenAnswer::Served }; 3]);
        let doctor = self.new_cli_as(&self.cluster.auditor).run(&["doctor"]).unwrap().text();
        let is_mixed = self.cluster.nodes.iter().any(|node| node.program != self.cluster.nodes[0].program);
        assert_eq!(doctor.contains("versions: The nodes run different versions"), is_mixed, "{doctor}");
        for worker in &self.workers {
            worker.wait_for_more_successes(20).await.unwrap();
        }
    }

    /// Creates an object in the tenant `shop` and destroys it. The error is the reason of the refusal.
    async fn create_and_destroy_object(&self, id: u64) -> Result<(), String> {
        let mut objects = ObjectsClient::new(self.cluster.connect(id, &self.pod).await.unwrap().channel());
        let object = Some(v1::Object { kind: v1::ObjectKind::SecretData.into(), ..Default::default() });
        let request = v1::RegisterObjectRequest {
            parent: "tenants/shop".into(),
            object,
            material: "secret".into(),
            ..Default::default()
        };
        let registered = objects.register_object(request).await.map_err(|status| error_reason(&status))?;
        let name = registered.into_inner().object.unwrap().name;
        objects.destroy_object(v1::DestroyObjectRequest { name, ..Default::default() }).await.unwrap();
        Ok(())
    }

    /// Runs a command that waits for approvals, and has custodians approve it.
    #[track_caller]
    fn ask_and_approve(&self, tool: &Tool, line: &str) {
        let number = parse_approval_id(&tool.run(&line.split(' ').collect::<Vec<_>>()).unwrap()).unwrap();
        approve_as_custodians(&self.cluster, &self.cluster.custodians[..2], &number).unwrap();
    }

    /// Sets an issuer with 17 keys, gives one of its subjects a credential with this claim, and saves a snapshot. Returns how many keys the
    /// issuer has then.
    fn add_subject_and_save_snapshot(&self, root: &Tool, claim: &str) -> usize {
        // The public key of RFC 8037, appendix A.
        let x = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";
        let keys: Vec<_> =
            (0..17).map(|n| json!({ "kty": "OKP", "crv": "Ed25519", "kid": format!("k{n}"), "x": x })).collect();
        let (key_set, snapshot) = (self.cluster.folder.join("jwks.json"), self.cluster.folder.join("saved.snapshot"));
        std::fs::write(&key_set, json!({ "keys": keys }).to_string()).unwrap();
        for line in [
            format!("issuer set ci --iss https://ci.example.org --audience claviger --keys {}", path(&key_set)),
            format!("credential create {POD} --issuer ci --subject shop --claim {claim}"),
        ] {
            self.ask_and_approve(root, &line);
            must(root, &line);
        }
        must(root, &format!("operator snapshot save --out {}", path(&snapshot)));
        std::fs::remove_file(snapshot).unwrap();
        let listed: Value = serde_json::from_str(&must(root, "issuer list --output json")).unwrap();
        listed["issuers"][0]["key_ids"].as_array().unwrap().len()
    }

    /// Makes, at the upgraded node `new`, the calls that write new formats at level 8. The node `old` must be able to read their records.
    async fn assert_new_node_writes_old_formats(&self, new: u64, old: u64) {
        let cluster = &self.cluster;
        assert_eq!(cluster.status_at(new).await.unwrap().feature_level, OLD_LEVEL);
        let (root, old_root) = (
            self.at_node(self.new_cli_as(&cluster.administrator), new),
            self.at_node(cluster.cli_as(&cluster.administrator), old),
        );
        for _ in 0..RESTORABLE_MAX {
            self.create_and_destroy_object(new).await.unwrap();
        }
        must(
            &self.at_node(self.new_cli_as(&self.tina), new),
            &format!("role grant {POD} --tenant shop orders-*=encrypt"),
        );
        let tina = self.at_node(self.new_cli_as(&self.tina), new).with("CLAVIGER_TENANT", "shop");
        must(&tina, "key create plain");
        for line in NEED_LEVEL_8 {
            let refusal = tina.must(&line.split(' ').collect::<Vec<_>>()).expect_err(line).to_string();
            assert!(refusal.contains("needs a higher feature level"), "{refusal}");
        }
        for line in [
            "key create signer -a ec_sign_ed25519 --protection hsm",
            "key attach signer -a ec_sign_ed25519 --hsm-id 01",
        ] {
            let refusal = root.must(&line.split(' ').collect::<Vec<_>>()).expect_err(line).to_string();
            assert!(refusal.contains("needs a higher feature level"), "{refusal}");
        }
        self.create_and_destroy_object(old).await.unwrap();
        let revoke = format!("role revoke {} auditor", identity_uri("operator", "leaver"));
        self.ask_and_approve(&root, &revoke);
        must(&old_root, &revoke);
        assert_eq!(self.add_subject_and_save_snapshot(&root, "env=release"), 16);
        for line in [
            "whoami",
            "operator status",
            "tenant get shop",
            "approval list",
            "credential list",
            "issuer list",
            "audit tail --last 5",
        ] {
            must(&root, line);
            must(&old_root, line);
        }
    }

    async fn assert_features_of_level_8_work(&self) {
        assert_eq!(self.create_and_destroy_object(1).await, Err("too_many".into()), "the objects of level 7 count");
        let (root, leaver) = (self.cluster.cli_as(&self.cluster.administrator), identity_uri("operator", "leaver"));
        let approved = format!("role grant {leaver} auditor");
        self.ask_and_approve(&root, &approved);
        must(&self.cluster.cli_as(&self.tina), &format!("role grant {leaver} --tenant shop unasked=encrypt"));
        let rights = must(&root, &approved);
        assert!(rights.contains("auditor") && rights.contains("unasked"), "{rights}");
        for line in NEED_LEVEL_8 {
            must(&self.new_cli_as(&self.tina).with("CLAVIGER_TENANT", "shop"), line);
        }
        assert!(must(&root, "key list --tenant shop").contains("KEK-Orders"));
        let new_root = self.new_cli_as(&self.cluster.administrator);
        assert_eq!(self.add_subject_and_save_snapshot(&new_root, "/account/uid=7"), 17);
    }
}

#[test]
#[ignore = "needs the programs of 0.3.0: make test-upgrade"]
fn cluster_of_the_last_release_is_upgraded_node_by_node_and_loses_no_call_and_no_right() {
    let old_programs = std::env::var_os("CLAVIGER_TEST_OLD_PROGRAMS").map(PathBuf::from);
    let old_programs =
        old_programs.expect("CLAVIGER_TEST_OLD_PROGRAMS must name the folder with the programs of 0.3.0");
    block_on_test_with_timeout(async {
        let mut upgrade = Upgrade::start(&old_programs).await;
        let old_ciphertext = encrypt_as_service(&upgrade.cluster, 3, TEST_KEY, b"from 0.3.0").await.unwrap();
        upgrade.restart_with(1, Release::New).await;
        upgrade.restart_with(2, Release::New).await;
        upgrade.assert_new_node_writes_old_formats(2, 3).await;

        upgrade.restart_with(2, Release::Old).await;
        verify_audit_log_of_node(&upgrade.cluster, 2).unwrap();
        upgrade.restart_with(3, Release::New).await;
        assert_eq!(upgrade.cluster.status().await.unwrap().feature_level, OLD_LEVEL);
        upgrade.restart_with(2, Release::New).await;
        upgrade.cluster.wait_for_newest_feature_level().await.unwrap();

        let (cluster, auditor) = (&upgrade.cluster, upgrade.new_cli_as(&upgrade.cluster.auditor));
        for node in &cluster.nodes {
            let plaintext = decrypt_as(cluster, node.id(), &upgrade.pod, TEST_KEY, &old_ciphertext).await.unwrap();
            assert_eq!(plaintext, b"from 0.3.0");
        }
        upgrade.assert_features_of_level_8_work().await;
        let first_record = auditor.must(&["audit", "search", "--operation", "Initialize"]).unwrap().text();
        assert!(first_record.contains(&identity_uri("operator", "root")), "{first_record}");

        let Upgrade { mut cluster, workers: [encrypting, creating], .. } = upgrade;
        load::stop_worker_expecting_no_failure(encrypting).await.unwrap();
        let created = load::stop_worker_expecting_no_failure(creating).await.unwrap();
        let stored = load::list_default_tenant_key_names(&cluster).await.unwrap();
        assert_eq!(created.iter().find(|key| !stored.contains(&key.what)).map(|key| &key.what), None);
        for node in &mut cluster.nodes {
            node.stop_gracefully(STOP_WITHIN).unwrap();
            verify_audit_log_in_folder(&auditor, &node.settings.peers.1.cert, &node.settings.data).unwrap();
        }
    });
}
