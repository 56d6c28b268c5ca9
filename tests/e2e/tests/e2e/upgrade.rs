//! A rolling upgrade from the real programs of 0.2.0, under load. `make test-upgrade` builds them, and runs this test.

use claviger_harness::approval::{parse_approval_id, run_with_approvals};
use claviger_harness::audit_log::{verify_audit_log_in_folder, verify_audit_log_of_node};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::connection::error_code_and_reason;
use claviger_harness::fixture::{
    TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, decrypt_as, encrypt_as_service, ensure_key,
};
use claviger_harness::grants::TenantGrants;
use claviger_harness::load::{self, LoadWorker};
use claviger_harness::mesh::{MeshAuthority, MeshProduct};
use claviger_harness::pki::{DOMAIN, TestCredentials, identity_uri, path};
use claviger_harness::token_caller::{TokenAnswer, encrypt_at_all_token_ports};
use claviger_harness::tokens::{CreatedCredential, TokenAddresses};
use claviger_harness::tool::{Tool, binary};
use claviger_proto::v1::{EncryptRequest, NodeStatus, Right, SealState};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::Code;

/// The feature level of 0.2.0.
const OLD_LEVEL: u32 = 6;
/// Longest that a node may take to drain its requests and stop.
const STOP_WITHIN: Duration = Duration::from_secs(45);
/// Part of every refusal for which the level is too low.
const NEEDS_UPGRADE: &str = "feature level";
const POD: &str = "spiffe://example.org/ns/shop/sa/api";
const NAMESPACE: &str = "spiffe://example.org/ns/shop/*";

#[derive(Clone, Copy)]
enum Release {
    Old,
    New,
}

/// A cluster that 0.2.0 has set up. Its people and custodians keep the old `claviger`, unless `new_cli_as` is asked.
struct Upgrade {
    cluster: ProcessCluster,
    old_clavigerd: String,
    /// The section `[tls.workloads]`, which only the new release knows.
    workloads_toml: String,
    pod: TestCredentials,
    /// One encrypts, and one creates keys.
    workers: [LoadWorker; 2],
}

impl Upgrade {
    async fn start(old_programs: &Path) -> Upgrade {
        let mut cluster = ProcessCluster::prepare_with_cli(3, "upgrade", old_programs.join("claviger")).unwrap();
        let old_clavigerd = old_programs.join("clavigerd").display().to_string();
        for node in &mut cluster.nodes {
            node.program = old_clavigerd.clone();
            // `tools/cargo` may have linked a shared RocksDB, and 0.2.0 does not record its folder.
            node.environment.extend(std::env::var("ROCKSDB_LIB_DIR").map(|folder| ("LD_LIBRARY_PATH".into(), folder)));
        }
        cluster.start_open_and_grant_roles().await.unwrap();
        cluster.wait_for_feature_level(OLD_LEVEL).await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let policy = ["approval", "policy", "--approvals", "2", "--operation", "CreateJoinTicket"];
        cluster.cli_as(&cluster.administrator).must(&policy).unwrap();
        let mesh = MeshAuthority::create(MeshProduct::Spire, DOMAIN).unwrap();
        let workloads_toml = mesh.write_root_and_get_toml(&cluster.folder.join("mesh-ca.pem")).unwrap();
        let pod = mesh.issue(&[POD], &cluster.folder.join("pod")).unwrap();
        let [service, administrator] =
            [&cluster.service, &cluster.administrator].map(|who| load::new_client(&cluster, who).unwrap());
        let journal = |name: &str| cluster.folder.join(name);
        let workers = [
            load::spawn_encrypt_worker(service, TEST_KEY, &journal("encrypting")).unwrap(),
            load::spawn_create_key_worker(administrator, "tenants/default/keys/made-", &journal("creating")).unwrap(),
        ];
        Upgrade { cluster, old_clavigerd, workloads_toml, pod, workers }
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
        (node.program, node.settings.extra_toml, node.settings.tokens) = match release {
            Release::Old => (self.old_clavigerd.clone(), String::new(), None),
            Release::New => {
                ("clavigerd".into(), self.workloads_toml.clone(), Some(TokenAddresses::on_free_ports().unwrap()))
            }
        };
        node.write_config().unwrap();
        self.cluster.start_stopped_node(id).await.unwrap();
        self.cluster.open_with_shares().await.unwrap();
        let all_open = |nodes: &[NodeStatus]| nodes.iter().all(|node| node.state() == SealState::Open);
        self.cluster.wait_for_node_statuses("all open", all_open).await.unwrap();
        check_all_open_nodes_decrypt(&self.cluster).await.unwrap();
        for worker in &self.workers {
            worker.wait_for_more_successes(20).await.unwrap();
        }
    }

    /// Tries what is new at an upgraded node. Each attempt leaves an audit record that 0.2.0 must be able to read.
    async fn assert_new_features_are_refused_at(&self, id: u64) {
        let cluster = &self.cluster;
        assert_eq!(cluster.status_at(id).await.unwrap().feature_level, OLD_LEVEL);
        let request = EncryptRequest { name: TEST_KEY.into(), ..Default::default() };
        let answer = cluster.connect(id, &self.pod).await.unwrap().crypto().encrypt(request).await;
        assert_eq!(error_code_and_reason(answer), Some((Code::Unauthenticated, "unauthenticated".into())));
        let grants = TenantGrants::new(&cluster.connect(id, &cluster.administrator).await.unwrap(), "default");
        let (tina, batch) = (identity_uri("operator", "tina"), identity_uri("service", "batch"));
        let (added, listed) = tokio::join!(grants.add(&tina, "*", &[Right::Administer]), grants.list());
        for refused in [added.unwrap_err(), listed.unwrap_err()] {
            assert!(refused.message().contains(NEEDS_UPGRADE), "{refused:?}");
        }

        let unknown = CreatedCredential { id: format!("CLAV{}", "A".repeat(16)), secret: "A".repeat(40) };
        let answers = encrypt_at_all_token_ports(cluster, id, TEST_KEY, &unknown).await.unwrap();
        assert_eq!(answers, [const { TokenAnswer::Unavailable }; 3]);

        let address = cluster.node(id).unwrap().client_address().to_string();
        let tool = self.new_cli_as(&cluster.administrator).with("CLAVIGER_ADDR", &address);
        let new_rights = [
            [POD, "witness=encrypt"],
            [NAMESPACE, "witness=encrypt"],
            [&batch, "wit*=encrypt"],
            [&batch, "witness=reencrypt"],
            [&tina, "*=administer"],
        ];
        for [grantee, right] in new_rights {
            let refused = tool.run(&["role", "grant", grantee, right]).unwrap();
            assert!(refused.code == 1 && refused.stderr.contains(NEEDS_UPGRADE), "{grantee} {right}: {refused:?}");
        }
        for args in [&["credential", "create", &batch][..], &["credential", "list"], &["issuer", "list"]] {
            let refused = tool.run(args).unwrap();
            assert!(refused.code == 1 && refused.stderr.contains(NEEDS_UPGRADE), "{args:?}: {refused:?}");
        }
        tool.must(&["role", "grant", &batch, "witness=encrypt"]).unwrap();
        tool.must(&["role", "revoke", &batch, "witness=encrypt"]).unwrap();
        tool.must(&["whoami"]).unwrap();
        tool.must(&["audit", "tail", "--last", "5"]).unwrap();
    }

    /// A grantee's rights in the tenant `default`, as sorted words such as `orders-*=encrypt`.
    async fn read_rights(&self, grantee: &str) -> Vec<String> {
        let connection = self.cluster.connect(1, &self.cluster.administrator).await.unwrap();
        let listed = TenantGrants::new(&connection, "default").list().await.unwrap();
        let mut words = Vec::new();
        for grant in listed.iter().filter(|one| one.grantee == grantee).flat_map(|one| &one.grants) {
            let keys = grant.resource.trim_start_matches("tenants/default/keys/");
            words.extend(grant.rights().map(|right| format!("{keys}={right:?}").to_lowercase()));
        }
        words.sort();
        words
    }

    async fn assert_old_cli_keeps_new_rights(&self) {
        let (tina, batch) = (identity_uri("operator", "tina"), identity_uri("service", "batch"));
        let (old, new) =
            (self.cluster.cli_as(&self.cluster.administrator), self.new_cli_as(&self.cluster.administrator));
        new.must(&["role", "grant", &tina, "*=administer"]).unwrap();
        new.must(&["role", "grant", &batch, "orders-*=encrypt,reencrypt", "witness=reencrypt"]).unwrap();
        let (prefix, reencrypt) = ("orders-*=encrypt", ["orders-*=reencrypt", "witness=reencrypt"]);
        let steps: [(&[&str], &[&str]); 4] = [
            (&["grant", &batch, "witness=decrypt"], &[prefix, "witness=decrypt"]),
            (&["revoke", &batch, "witness=decrypt"], &[prefix]),
            // `set` replaces the rights that 0.2.0 shows, and a prefix is among them.
            (&["set", &batch, "--grant", "witness=sign"], &["witness=sign"]),
            // For the last right that it shows, 0.2.0 calls DeleteRole.
            (&["revoke", &batch, "witness=sign"], &[]),
        ];
        for (words, visible) in steps {
            old.must(&[&["role"], words].concat()).unwrap();
            let mut expected = [visible, &reencrypt].concat();
            expected.sort_unstable();
            assert_eq!(self.read_rights(&batch).await, expected, "after {words:?}");
        }
        for verb in ["grant", "revoke"] {
            old.must(&["role", verb, &tina, "auditor"]).unwrap();
            assert_eq!(self.read_rights(&tina).await, ["*=administer"], "after {verb}");
        }
        assert!(old.must(&["role", "list"]).unwrap().text().contains(NAMESPACE));
    }

    /// The policy of 0.2.0 could not list credentials. The upgrade must have added them.
    async fn assert_credential_waits_for_approvals_and_works(&self) {
        let cluster = &self.cluster;
        let (old, new) = (cluster.cli_as(&cluster.administrator), self.new_cli_as(&cluster.administrator));
        let billing = identity_uri("service", "billing");
        let create = ["--output", "json", "credential", "create", &billing, "--tenant", "default"];
        let policy = old.must(&["approval", "policy"]).unwrap().text();
        assert!(
            ["CreateJoinTicket", "CreateCredential", "SetIssuer"].iter().all(|call| policy.contains(call)),
            "{policy}"
        );
        let ticket = cluster.folder.join("node-4.ticket");
        run_with_approvals(cluster, &cluster.custodians[..2], &["operator", "join", "4", "--ticket", path(&ticket)])
            .unwrap();
        assert!(old.must(&["approval", "list"]).unwrap().text().contains("CreateJoinTicket"));

        let approval_id = parse_approval_id(&new.run(&create).unwrap()).unwrap();
        // From here on, custodians need the new release.
        assert!(old.run(&["approval", "list"]).unwrap().stderr.contains("this release of claviger cannot read a call"));
        for custodian in &cluster.custodians[..2] {
            let sign = ["approval", "sign", &approval_id, "--identity", path(&custodian.private), "--yes"];
            self.new_cli_as(&custodian.credentials).must(&sign).unwrap();
        }
        let created = new.must(&create).unwrap().json().unwrap();
        let [id, secret] = ["id", "secret"].map(|field| created[field].as_str().unwrap().to_owned());
        let access_key = CreatedCredential { id, secret };
        for node in &cluster.nodes {
            let answers = encrypt_at_all_token_ports(cluster, node.id(), TEST_KEY, &access_key).await.unwrap();
            assert_eq!(answers, [const { TokenAnswer::Served }; 3]);
        }
    }
}

#[test]
#[ignore = "needs the programs of 0.2.0: make test-upgrade"]
fn cluster_of_the_last_release_is_upgraded_node_by_node_and_loses_no_call_and_no_right() {
    let old_programs = std::env::var_os("CLAVIGER_TEST_OLD_PROGRAMS").map(PathBuf::from);
    let old_programs =
        old_programs.expect("CLAVIGER_TEST_OLD_PROGRAMS must name the folder with the programs of 0.2.0");
    block_on_test_with_timeout(async {
        let mut upgrade = Upgrade::start(&old_programs).await;
        let old_ciphertext = encrypt_as_service(&upgrade.cluster, 3, TEST_KEY, b"from 0.2.0").await.unwrap();
        upgrade.restart_with(1, Release::New).await;
        upgrade.restart_with(2, Release::New).await;
        upgrade.assert_new_features_are_refused_at(2).await;

        upgrade.restart_with(2, Release::Old).await;
        verify_audit_log_of_node(&upgrade.cluster, 2).unwrap();
        upgrade.restart_with(3, Release::New).await;
        assert_eq!(upgrade.cluster.status().await.unwrap().feature_level, OLD_LEVEL);
        upgrade.restart_with(2, Release::New).await;
        upgrade.cluster.wait_for_newest_feature_level().await.unwrap();

        let (cluster, auditor) = (&upgrade.cluster, upgrade.new_cli_as(&upgrade.cluster.auditor));
        upgrade.new_cli_as(&cluster.administrator).must(&["role", "grant", NAMESPACE, "wit*=decrypt"]).unwrap();
        for node in &cluster.nodes {
            let plaintext = decrypt_as(cluster, node.id(), &upgrade.pod, TEST_KEY, &old_ciphertext).await.unwrap();
            assert_eq!(plaintext, b"from 0.2.0");
        }
        upgrade.assert_old_cli_keeps_new_rights().await;
        upgrade.assert_credential_waits_for_approvals_and_works().await;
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
