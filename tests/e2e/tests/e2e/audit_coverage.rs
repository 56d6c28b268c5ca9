//! An answer from the audit logs finds every call that was meant, or says what it has left out.

use claviger_harness::audit_log::{LogFiller, audit_log_files, verify_audit_log_of_node, wait_for_summaries};
use claviger_harness::browser::wait_until;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::{block_on_test_with_timeout, encrypt_as_service, ensure_key};
use claviger_harness::load::new_client;
use claviger_harness::pki::identity_uri;
use claviger_harness::tool::{Ran, Tool};
use claviger_proto::v1;

const OLD_KEY: &str = "tenants/default/keys/old";
const NEW_KEY: &str = "tenants/default/keys/new";

fn run(tool: &Tool, line: &str) -> Ran {
    tool.run(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

/// Runs the command, and checks its exit status and a part of its standard error.
#[track_caller]
fn assert_says(tool: &Tool, line: &str, code: i32, expected: &str) {
    let ran = run(tool, line);
    assert!(ran.stderr.contains(expected), "{line}: {}", ran.stderr);
    assert_eq!(ran.code, code, "{line}: {}", ran.stderr);
}

fn administer(cluster: &ProcessCluster, line: &str) {
    cluster.cli_as(&cluster.administrator).must(&line.split(' ').collect::<Vec<_>>()).unwrap();
}

async fn start_with_tenant_administrator(nodes: u64) -> (ProcessCluster, Tool) {
    let cluster = ProcessCluster::start_open(nodes, "audit-coverage").await.unwrap();
    cluster.wait_for_feature_level(8).await.unwrap();
    administer(&cluster, &format!("role grant {} *=administer --tenant default", identity_uri("operator", "tina")));

    let tina = cluster.cli_as(&cluster.callers.issue("operator", "tina").unwrap());
    let tina = tina.with("CLAVIGER_TENANT", "default").in_folder(cluster.folder.path());
    (cluster, tina)
}

#[test]
fn every_reader_notices_files_that_were_moved_away() {
    block_on_test_with_timeout(async {
        let (mut cluster, tina) = start_with_tenant_administrator(1).await;
        let auditor = cluster.cli_as(&cluster.auditor);
        LogFiller::create_keys(&cluster).await.unwrap().fill_to(20_000).await.unwrap();

        // The first file ends at the initialization, and the second at a sixteenth of this limit.
        let node = cluster.node_mut(1).unwrap();
        node.settings.extra_toml = "[audit]\nkeep_bytes = \"32MiB\"\n".into();
        node.write_config().unwrap();
        let data = &cluster.node(1).unwrap().settings.data;
        wait_until("the limit begins a new file", || audit_log_files(data).unwrap().len() > 2).unwrap();
        // The node keeps a file open while it summarizes it.
        wait_for_summaries(data).await.unwrap();
        let files = audit_log_files(data).unwrap();

        let search = "audit search --by caller --since 2020-01-01";
        assert_says(&auditor, search, 0, "first records: node 1 at ");

        let client = new_client(&cluster, &cluster.auditor).unwrap();
        let (_, first_page) = client.search_audit(v1::AuditSearch::default()).await.unwrap();
        let next_page = v1::AuditSearch { page_token: first_page.unwrap().next_page_token, ..Default::default() };

        std::fs::remove_file(&files[1]).unwrap();
        assert!(client.search_audit(next_page).await.is_err(), "a running search skips the file");
        assert_says(&auditor, search, 1, "a file of the audit log is missing");
        assert_says(&tina, search, 1, "of node 1 are missing");

        std::fs::remove_file(&files[0]).unwrap();
        std::fs::write(files[0].with_extension("gz"), [0x1f, 0x8b].repeat(100)).unwrap();
        let begins = "the log of node 1 begins at ";
        assert_says(&auditor, search, 0, begins);
        assert!(!run(&auditor, search).stderr.contains("2020-01-01"));
        assert_says(&tina, search, 0, begins);
        assert_says(&tina, "audit tail --cursor cursor --out feed", 0, begins);
        assert_says(&auditor, "audit unusual", 1, begins);
        assert!(run(&auditor, "report --output json").text().contains(begins));
        assert!(verify_audit_log_of_node(&cluster, 1).unwrap_err().to_string().contains("is compressed"));

        let newest = run(&auditor, "audit tail --last 1 --output json").json().unwrap();
        let covered = run(&auditor, &format!("audit search --since {}", newest["time"].as_str().unwrap()));
        assert!(!covered.stderr.contains(begins), "{}", covered.stderr);
    });
}

#[test]
fn readers_of_one_tenant_learn_which_nodes_were_not_read() {
    block_on_test_with_timeout(async {
        let (mut cluster, tina) = start_with_tenant_administrator(3).await;
        assert_says(&tina, "audit tail", 0, "can read older records from nodes 1, 2 and 3");

        cluster.node_mut(3).unwrap().kill().unwrap();
        cluster.wait_for_leader(Some(3)).await.unwrap();
        administer(&cluster, "operator remove 3");

        for line in ["audit search", "audit tail", "audit tail --cursor cursor --out feed"] {
            assert_says(&tina, line, 0, "node 3 left the cluster");
        }
    });
}

#[test]
fn search_follows_an_alias_and_names_its_former_keys() {
    block_on_test_with_timeout(async {
        let (cluster, tina) = start_with_tenant_administrator(1).await;
        let readers = [cluster.cli_as(&cluster.auditor), tina];
        let assert_search_says = |name: &str, expected: &str| {
            for reader in &readers {
                assert_says(reader, &format!("audit search --key {name} --operation encrypt"), 0, expected);
            }
        };
        ensure_key(&cluster, OLD_KEY).await.unwrap();
        ensure_key(&cluster, NEW_KEY).await.unwrap();
        encrypt_as_service(&cluster, 1, OLD_KEY, b"salary").await.unwrap();
        administer(&cluster, "key alias create payroll old");
        administer(&cluster, "key alias create HR/pay old");

        for name in
            ["payroll", "alias/payroll", "HR/pay", "tenants/default/keys/payroll", "tenants/default/aliases/HR/pay"]
        {
            assert_search_says(name, "found 1 of");
            assert_search_says(name, &format!("is an alias of {OLD_KEY}"));
        }
        let changes = run(&readers[0], "audit search --key tenants/default/aliases/payroll --output json");
        assert_eq!(changes.json().unwrap()["operation"], "CreateAlias");

        administer(&cluster, "key alias update payroll new");
        assert_search_says("payroll", &format!("pointed to {OLD_KEY} until"));

        administer(&cluster, "key alias delete payroll");
        assert_search_says("payroll", &format!("pointed to {NEW_KEY} until"));

        // A refused call with a mistyped name must not pass for the key's whole history.
        encrypt_as_service(&cluster, 1, "tenants/default/keys/typo", b"salary").await.unwrap_err();
        for reader in &readers {
            assert_says(reader, "audit search --key typo", 0, "there is no key tenants/default/keys/typo");
        }
    });
}

#[test]
fn operation_finds_a_denied_batch_and_counts_other_batches_by_their_items() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "audit-batches").await.unwrap();
        ensure_key(&cluster, OLD_KEY).await.unwrap();
        let item = v1::EncryptRequest { name: OLD_KEY.into(), ..Default::default() };
        let batch = v1::BatchEncryptRequest { requests: vec![item; 3], ..Default::default() };

        cluster.connect(1, &cluster.service).await.unwrap().crypto().batch_encrypt(batch.clone()).await.unwrap();
        cluster.connect(1, &cluster.auditor).await.unwrap().crypto().batch_encrypt(batch).await.unwrap_err();

        let auditor = cluster.cli_as(&cluster.auditor);
        assert_says(&auditor, "audit search --operation encrypt --refused", 0, "found 1 of");
        assert_says(&auditor, "audit search --operation encrypt --by key", 0, "found 4 calls");
        assert_says(&auditor, "audit search --operation BatchEncrypt", 0, "found 2 of");
    });
}
