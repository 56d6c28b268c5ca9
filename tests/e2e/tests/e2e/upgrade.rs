//! A rolling upgrade from the real programs of 0.5.0, under load. `make test-upgrade` builds them, and runs this test.

mod mixed_raft;

use crate::feature_level::set_hold;
use claviger_harness::approval::{approve_as_custodians, parse_approval_id};
use claviger_harness::audit_log::{verify_audit_log_in_folder, verify_audit_log_of_node};
use claviger_harness::cluster::{ProcessCluster, THRESHOLD};
use claviger_harness::fixture::{
    TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, decrypt_as, encrypt_as_service, ensure_key,
};
use claviger_harness::folder::Folder;
use claviger_harness::http::{HttpConnection, aws_request};
use claviger_harness::load::{self, LoadWorker};
use claviger_harness::mesh::{MeshAuthority, MeshProduct};
use claviger_harness::pki::{DOMAIN, TestCredentials, identity_uri, path};
use claviger_harness::token_caller::{TokenAnswer, encrypt_at_all_token_ports};
use claviger_harness::tokens::{CreatedCredential, TokenPort, create_access_key};
use claviger_harness::tool::{Tool, binary};
use claviger_proto::v1::{NodeStatus, SealState};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The feature level of 0.5.0.
const OLD_LEVEL: u32 = 9;
/// Longest that a node may take to drain its requests and stop.
const STOP_WITHIN: Duration = Duration::from_secs(45);
const POD: &str = "spiffe://example.org/ns/shop/sa/api";
const NAMESPACE: &str = "spiffe://example.org/ns/shop/*";

#[derive(Clone, Copy)]
enum Release {
    Old,
    New,
}

/// A cluster that 0.5.0 has set up. Its people and custodians keep the old `claviger`, unless `new_cli_as` is asked.
struct Upgrade {
    cluster: ProcessCluster,
    old_clavigerd: String,
    pod: TestCredentials,
    access_key: CreatedCredential,
    /// One encrypts, and one creates keys.
    workers: [LoadWorker; 2],
}

fn find_old_programs() -> PathBuf {
    let folder = std::env::var_os("CLAVIGER_TEST_OLD_PROGRAMS");
    folder.expect("CLAVIGER_TEST_OLD_PROGRAMS must name the folder with the programs of 0.5.0").into()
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
        let pod = mesh.issue(&[POD], &cluster.folder.join("pod")).unwrap();
        let access_key = create_access_key(&cluster, &identity_uri("service", "billing")).await.unwrap();
        let root = cluster.cli_as(&cluster.administrator);
        must(&root, "key create managed");
        must(&root, "key create wrapper --algorithm rsa_oaep_4096_sha256_aes_256");
        must(&root, &format!("role grant {} managed=manage", identity_uri("service", "billing")));
        must(&root, &format!("role grant {NAMESPACE} wit*=decrypt"));
        must(&root, &format!("role grant {} auditor", identity_uri("operator", "leaver")));
        must(&root, "approval policy --approvals 2 --operation SetRole --operation DeleteRole");
        let [service, administrator] =
            [&cluster.service, &cluster.administrator].map(|who| load::new_client(&cluster, who).unwrap());
        let journal = |name: &str| cluster.folder.join(name);
        let workers = [
            load::spawn_encrypt_worker(service, TEST_KEY, &journal("encrypting")).unwrap(),
            load::spawn_create_key_worker(administrator, "tenants/default/keys/made-", &journal("creating")).unwrap(),
        ];
        Upgrade { cluster, old_clavigerd, pod, access_key, workers }
    }

    fn at_node(&self, tool: Tool, id: u64) -> Tool {
        tool.with("CLAVIGER_ADDR", self.cluster.node(id).unwrap().client_address().to_string())
    }

    fn new_cli_as(&self, who: &TestCredentials) -> Tool {
        self.cluster.cli_as(who).with_program(binary("claviger").unwrap())
    }

    async fn restart_sealed(&mut self, id: u64, release: Release) {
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
    }

    /// Restarts a node as `docs/members.md` says, and waits until the load has gone on for a while.
    async fn restart_with(&mut self, id: u64, release: Release) {
        self.restart_sealed(id, release).await;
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

    /// The status and the body of the answer.
    async fn call_aws(&self, id: u64, action: &str, body: Value) -> (u16, Value) {
        let address = self.cluster.node(id).unwrap().token_addresses().unwrap().of_port(TokenPort::Aws);
        let mut connection = HttpConnection::open(address, &self.cluster.callers.cert_path(), None).await.unwrap();
        let (status, answer) =
            connection.exchange(&aws_request(action, &body.to_string(), &self.access_key)).await.unwrap();
        (status, serde_json::from_str(&answer).unwrap())
    }

    /// Stores the default key policy under another `Sid`.
    async fn reword_key_policy(&self, id: u64) -> Result<(), String> {
        let (_, default) = self.call_aws(id, "GetKeyPolicy", json!({ "KeyId": "managed" })).await;
        let policy = default["Policy"].as_str().unwrap().replace("Enable IAM User Permissions", "Default");

        let (status, answer) = self.call_aws(id, "PutKeyPolicy", json!({ "KeyId": "managed", "Policy": policy })).await;
        if status == 200 { Ok(()) } else { Err(answer.to_string()) }
    }

    /// Runs a command that waits for approvals, and has custodians approve it.
    #[track_caller]
    fn ask_and_approve(&self, tool: &Tool, line: &str) {
        let number = parse_approval_id(&tool.run(&line.split(' ').collect::<Vec<_>>()).unwrap()).unwrap();
        approve_as_custodians(&self.cluster, &self.cluster.custodians[..2], &number).unwrap();
    }

    /// The old command line refuses to sign a call with a field that it cannot show.
    fn ask_and_approve_with_new_cli(&self, tool: &Tool, args: &[&str]) {
        let number = parse_approval_id(&tool.run(args).unwrap()).unwrap();
        for custodian in &self.cluster.custodians[..THRESHOLD] {
            let sign = ["approval", "sign", &number, "--identity", path(&custodian.private), "--yes"];
            self.new_cli_as(&custodian.credentials).must(&sign).unwrap();
        }
    }

    /// Takes a new key `name` through its life.
    fn use_key_commands(&self, root: &Tool, name: &str) {
        let secret = self.cluster.folder.join("secret");
        std::fs::write(&secret, [200; 32]).unwrap();
        let import = format!("key import {name} {} --version 5 -a aes_256_gcm --wrapping-key wrapper", path(&secret));
        self.ask_and_approve(root, &import);
        must(root, &import);
        assert!(must(root, &import).contains("Nothing was changed"));

        for line in [
            "key rotate NAME",
            "key rotate NAME",
            "key destroy NAME --version 5-6",
            "key restore NAME --all --enable",
            "key alias create shop/NAME NAME",
            "key get shop/NAME",
            "key alias delete shop/NAME",
        ] {
            must(root, &line.replace("NAME", name));
        }
    }

    /// The node `old` and the old command line must be able to read all that the upgraded node `new` writes.
    async fn assert_new_node_writes_old_formats(&self, new: u64, old: u64) {
        let cluster = &self.cluster;
        assert_eq!(cluster.status_at(new).await.unwrap().feature_level, OLD_LEVEL);
        self.reword_key_policy(new).await.unwrap();

        let root = self.at_node(self.new_cli_as(&cluster.administrator), new);
        let old_root = self.at_node(cluster.cli_as(&cluster.administrator), old);
        self.use_key_commands(&root, "early");
        must(&root, "key update managed --tag team=shop");
        must(&root, "key policy --min-destroy-wait 2");
        must(&root, "key policy --tenant default --min-destroy-wait 3");
        for line in ["key policy --exempt early", "key policy --allow-kmip-without-backup 1h"] {
            let refusal = root.run(&Vec::from_iter(line.split(' '))).unwrap().stderr;
            assert!(refusal.contains("feature level"), "{refusal}");
        }

        let revoke = format!("role revoke {} auditor", identity_uri("operator", "leaver"));
        self.ask_and_approve(&root, &revoke);
        must(&old_root, &revoke);

        for line in [
            "whoami",
            "operator status",
            "tenant list",
            "key policy --tenant default",
            "key list",
            "key get early",
            "key get managed",
            "approval list",
            "credential list",
            "audit tail --last 5",
        ] {
            for tool in [&root, &old_root] {
                must(&self.at_node(tool.clone(), new), line);
                must(&self.at_node(tool.clone(), old), line);
            }
        }
    }

    /// Add each new feature here, so that the old backup programs meet its records.
    fn use_every_new_feature(&self) {
        let root = self.new_cli_as(&self.cluster.administrator).in_folder(self.cluster.folder.path());
        self.use_key_commands(&root, "late");

        self.ask_and_approve_with_new_cli(&root, &["key", "policy", "--exempt", "late"]);
        must(&root, "key policy --exempt late");
        must(&root, "key policy --tenant default --forbid-exportable");
        must(&root, "key policy --rotate-after-backup --allow-kmip-without-backup 1h");
        must(&root, "operator snapshot save --out confirmed");
        must(&root, "key rotate late --force");
        self.assert_rotation_waits();
    }

    fn assert_rotation_waits(&self) {
        let root = self.new_cli_as(&self.cluster.administrator).with("CLAVIGER_DEADLINE_MS", "4000");
        let refusal = root.run(&["key", "rotate", "managed"]).unwrap().stderr;
        assert!(refusal.contains("waits for a verified backup"), "{refusal}");
    }

    fn assert_rotation_completes(&self) {
        let rotated = must(&self.cluster.cli_as(&self.cluster.administrator), "key rotate managed --output json");
        assert_eq!(serde_json::from_str::<Value>(&rotated).unwrap()["key"]["primary_version"], 2);
    }

    async fn assert_level_is_old(&self) {
        assert_eq!(self.cluster.status_at(1).await.unwrap().feature_level, OLD_LEVEL);
    }

    /// Node 2 is the last node with 0.5.0, before and afterwards.
    async fn try_new_release_on_all_nodes(&mut self) {
        self.restart_sealed(2, Release::New).await;
        self.assert_level_is_old().await;
        self.restart_with(2, Release::Old).await;

        set_hold(&mut self.cluster, 2, Some(OLD_LEVEL));
        self.restart_with(2, Release::New).await;
        self.assert_level_is_old().await;
        let root = self.new_cli_as(&self.cluster.administrator).in_folder(self.cluster.folder.path());
        self.use_key_commands(&root, "held");
        must(&root, "key rotate held --force");
        must(&root, "operator snapshot save --out held");

        set_hold(&mut self.cluster, 2, None);
        self.restart_with(2, Release::Old).await;
        self.restart_with(1, Release::Old).await;
        verify_audit_log_of_node(&self.cluster, 1).unwrap();
        self.restart_with(1, Release::New).await;
    }

    /// Backup hosts are often upgraded last.
    fn assert_old_programs_back_up(&self, old_programs: &Path) {
        let folder = Folder::new("old-backups").unwrap();
        let old_cli = self.cluster.cli_as(&self.cluster.administrator).in_folder(folder.path());
        assert!(must(&old_cli, "operator snapshot save --out saved").contains("the cluster has recorded that"));

        let backups = folder.join("backups");
        std::fs::create_dir(&backups).unwrap();
        let old_backup =
            old_cli.clone().with_program(old_programs.join("claviger-backup")).with("CLAVIGER_BACKUP_TO", backups);
        must(&old_backup, "once");
        must(&old_backup, "fetch latest --out fetched");

        let new_cli = old_cli.with_program(binary("claviger").unwrap());
        must(&new_cli, "operator snapshot inspect saved");
        must(&new_cli, "operator snapshot inspect fetched");
    }
}

#[test]
#[ignore = "needs the programs of 0.5.0: make test-upgrade"]
fn cluster_of_the_last_release_is_upgraded_node_by_node_and_loses_no_call_and_no_right() {
    let old_programs = find_old_programs();
    block_on_test_with_timeout(async {
        let mut upgrade = Upgrade::start(&old_programs).await;
        let old_ciphertext = encrypt_as_service(&upgrade.cluster, 3, TEST_KEY, b"from 0.5.0").await.unwrap();
        upgrade.restart_with(1, Release::New).await;
        upgrade.restart_with(2, Release::New).await;
        upgrade.assert_new_node_writes_old_formats(2, 3).await;
        upgrade.assert_old_programs_back_up(&old_programs);

        upgrade.restart_with(2, Release::Old).await;
        verify_audit_log_of_node(&upgrade.cluster, 2).unwrap();
        upgrade.restart_with(3, Release::New).await;
        upgrade.try_new_release_on_all_nodes().await;
        upgrade.restart_with(2, Release::New).await;
        upgrade.cluster.wait_for_newest_feature_level().await.unwrap();

        let (cluster, auditor) = (&upgrade.cluster, upgrade.new_cli_as(&upgrade.cluster.auditor));
        for node in &cluster.nodes {
            let plaintext = decrypt_as(cluster, node.id(), &upgrade.pod, TEST_KEY, &old_ciphertext).await.unwrap();
            assert_eq!(plaintext, b"from 0.5.0");
        }
        upgrade.use_every_new_feature();
        upgrade.assert_old_programs_back_up(&old_programs);
        upgrade.assert_rotation_completes();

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
