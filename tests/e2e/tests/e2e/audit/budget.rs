//! The budget of the audit log: the disk's reserve, the limit in bytes, and the forecast.

use claviger_harness::ProcessCluster;
use claviger_harness::audit_log::{LogFiller, audit_log_files, verify_audit_log_of_node};
use claviger_harness::browser::wait_until;
use claviger_harness::connection::error_code_and_reason;
use claviger_harness::disk::SmallDisk;
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, ensure_key};
use claviger_harness::folder::Folder;
use claviger_harness::metrics::read_metric;
use claviger_harness::pki::{identity_uri, path};
use claviger_proto::v1::{CreateKeyRequest, EncryptRequest, GetClusterStatusRequest};
use serde_json::Value;
use std::process::Command;
use std::time::Duration;

const MIB: f64 = 1_048_576.0;
const STOP_WITHIN: Duration = Duration::from_secs(20);

fn metric(cluster: &ProcessCluster, name: &str) -> f64 {
    read_metric(cluster, 1, &format!("claviger_{name}")).unwrap().expect(name)
}

fn wait_for_serving(cluster: &ProcessCluster, serving: bool) {
    for node in &cluster.nodes {
        let is_reached = || read_metric(cluster, node.id(), "claviger_serving").unwrap() == Some(serving.into());
        wait_until(&format!("serving is {serving}"), is_reached).unwrap();
    }
}

fn doctor(cluster: &ProcessCluster) -> Value {
    cluster.cli_as(&cluster.auditor).run_line("doctor --output json").unwrap().json().unwrap()
}

async fn restart_on_disk(cluster: &mut ProcessCluster, disk: &SmallDisk) {
    for node in &mut cluster.nodes {
        node.kill().unwrap();
        let data = disk.path().join(node.id().to_string());
        assert!(Command::new("mv").args([&node.settings.data, &data]).status().unwrap().success());
        node.settings.data = data;
        node.write_config().unwrap();
    }
    cluster.start_nodes().await.unwrap();
    cluster.open_with_shares().await.unwrap();
}

fn set_limits(cluster: &mut ProcessCluster, lines: &str) {
    cluster.nodes[0].settings.extra_toml = format!("[audit]\n{lines}\n");
    cluster.nodes[0].write_config().unwrap();
}

#[test]
fn completely_full_disks_serve_cluster_roles_and_recover_with_more_space() {
    block_on_test_with_timeout(async {
        let folder = Folder::new("disk-full").unwrap();
        let Some(disk) = SmallDisk::mount_if_permitted(&folder, 384).unwrap() else { return };
        let cluster = &mut ProcessCluster::start_open(3, "audit-reserve").await.unwrap();
        ensure_key(cluster, TEST_KEY).await.unwrap();
        restart_on_disk(cluster, &disk).await;
        wait_for_serving(cluster, true);

        disk.fill_free_space().unwrap();
        wait_for_serving(cluster, false);
        assert_refusals_write_nothing(cluster).await;

        let root = cluster.cli_as(&cluster.administrator);
        assert_eq!(root.run_line("operator status").unwrap().code, 3);
        root.must(&["key", "disable", TEST_KEY]).unwrap();
        root.must(&["key", "enable", TEST_KEY]).unwrap();
        root.must(&["operator", "snapshot", "save", "--out", path(&folder.join("saved"))]).unwrap();

        cluster.cli_as(&cluster.auditor).run(&["key", "disable", TEST_KEY]).unwrap();
        assert!(root.must(&["audit", "search", "--key", TEST_KEY]).unwrap().text().contains("denied"));

        let report = doctor(cluster);
        assert_eq!(report["complete"], true, "{report}");
        assert!(report["findings"].to_string().contains("node 3 is full except for its reserve"), "{report}");

        cluster.nodes[2].stop_gracefully(STOP_WITHIN).unwrap();
        cluster.start_stopped_node(3).await.unwrap();
        cluster.open_with_shares().await.unwrap();

        disk.undo_fill().unwrap();
        wait_for_serving(cluster, true);
        check_all_open_nodes_decrypt(cluster).await.unwrap();

        let totals = root.must_line("audit search --operation CreateKey").unwrap().text();
        assert!(totals.lines().any(|line| line.contains("book_full") && line.contains("x50")), "{totals}");
    });
}

async fn assert_refusals_write_nothing(cluster: &ProcessCluster) {
    let program = cluster.connect(1, &cluster.service).await.unwrap();
    let administrator = cluster.connect(1, &cluster.administrator).await.unwrap();
    let stranger = cluster.connect(1, &cluster.callers.issue("service", "stranger").unwrap()).await.unwrap();
    let records = metric(cluster, "audit_pages");

    for _ in 0..50 {
        for caller in [&program, &administrator, &stranger] {
            let answer = caller.crypto().encrypt(EncryptRequest { name: TEST_KEY.into(), ..Default::default() }).await;
            assert!(answer.unwrap_err().message().contains("add space, or limit the log"));
        }
        let created = program.keys().create_key(CreateKeyRequest::default()).await;
        assert_eq!(error_code_and_reason(created).unwrap().1, "book_full");

        let status = stranger.cluster().get_cluster_status(GetClusterStatusRequest {}).await.unwrap();
        assert_eq!(status.into_inner().disk_budget, None);
    }
    assert_eq!(metric(cluster, "audit_pages"), records);
}

#[test]
fn doctor_foresees_a_full_disk_and_a_new_limit_frees_it_on_record() {
    block_on_test_with_timeout(async {
        let folder = Folder::new("disk-limit").unwrap();
        let Some(disk) = SmallDisk::mount_if_permitted(&folder, 128).unwrap() else { return };
        let mut cluster = ProcessCluster::start_open(1, "audit-limit").await.unwrap();
        LogFiller::create_keys(&cluster).await.unwrap().fill_to(20_000).await.unwrap();
        restart_on_disk(&mut cluster, &disk).await;
        assert_forecast_names_the_program(&cluster);

        let room = metric(&cluster, "disk_free_bytes") - metric(&cluster, "disk_reserve_bytes");
        std::fs::write(disk.path().join("other"), vec![0; (room + MIB) as usize]).unwrap();
        wait_for_serving(&cluster, false);

        let data = cluster.nodes[0].settings.data.clone();
        let old_files = audit_log_files(&data).unwrap();
        set_limits(&mut cluster, "keep_bytes = \"1MiB\"");
        wait_until("the limit begins a new file", || audit_log_files(&data).unwrap() != old_files).unwrap();
        assert!(doctor(&cluster)["findings"].to_string().contains("lower [audit] keep_days_min"));

        set_limits(&mut cluster, "keep_bytes = 1\nkeep_days_min = 0");
        cluster.nodes[0].wait_for_log("the audit log keeps its limits", 1).await.unwrap();
        assert!(old_files.iter().all(|file| file.exists()), "young files were removed");

        set_limits(&mut cluster, "keep_bytes = \"1MiB\"\nkeep_days_min = 0");
        wait_for_serving(&cluster, true);
        assert!(metric(&cluster, "audit_size_bytes") < MIB);
        assert!(doctor(&cluster).to_string().contains("The disk is large enough"));

        cluster.nodes[0].stop_gracefully(STOP_WITHIN).unwrap();
        assert!(verify_audit_log_of_node(&cluster, 1).unwrap() < 1_000);
        cluster.start_stopped_node(1).await.unwrap();
        cluster.open_with_shares().await.unwrap();
    });
}

fn assert_forecast_names_the_program(cluster: &ProcessCluster) {
    let report = doctor(cluster);
    assert!(report["findings"].to_string().contains("will be full in less than 1 day"), "{report}");
    assert!(metric(cluster, "disk_days_until_full") < 1.0);
    assert!(metric(cluster, "audit_history_days") > 0.0);

    let program = identity_uri("service", "billing");
    assert!(report.to_string().contains("service/billing writes most"), "{report}");
    assert!(metric(cluster, &format!("audit_top_caller_ratio{{caller=\"{program}\"}}")) > 0.8);

    let for_operator = cluster.cli_as(&cluster.operator).run_line("doctor").unwrap().text();
    assert!(for_operator.contains("of audit history"), "{for_operator}");
    assert!(!for_operator.contains("writes most"), "{for_operator}");
}
