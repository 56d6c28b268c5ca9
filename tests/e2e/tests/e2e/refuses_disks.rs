//! Disks that are wiped, swapped, full or broken: the node is refused or exits with the cause, the others continue, and
//! no acknowledged write is lost.

use claviger_client::{Client, v1::CreateKeyRequest};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::connection::error_code_and_reason;
use claviger_harness::disk::{DiskFault, FaultyDisk, SmallDisk};
use claviger_harness::fixture::{
    TEST_KEY, VisibleState, block_on_test_with_timeout, check_all_open_nodes_decrypt, decrypt_as, encrypt_as_service,
    ensure_key,
};
use claviger_harness::folder::Folder;
use claviger_harness::load;
use claviger_harness::load::list_default_tenant_key_names;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::process::LOOK_EVERY;
use claviger_proto::v1::{EncryptRequest, InitializeRequest, SealState};
use std::path::Path;
use std::time::{Duration, Instant};
use tonic::Code;

const SHIM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/shim.c");
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts an open cluster. `prepare` runs first, and may give the third node another disk.
async fn start_customized_cluster_with_key(purpose: &str, prepare: impl FnOnce(&mut ProcessCluster)) -> ProcessCluster {
    let mut cluster = ProcessCluster::prepare_without_starting(3, purpose).unwrap();
    prepare(&mut cluster);
    cluster.start_nodes().await.unwrap();
    cluster.initialize().unwrap();
    cluster.open_with_shares().await.unwrap();
    cluster.grant_default_roles().await.unwrap();
    ensure_key(&cluster, TEST_KEY).await.unwrap();
    cluster
}

/// Creates keys until `enough` is true. Returns the acknowledged ones.
async fn create_keys_until(client: &Client, prefix: &str, mut enough: impl FnMut() -> bool) -> Vec<String> {
    let (mut created, started, mut number) = (Vec::new(), Instant::now(), 0);
    while !enough() {
        assert!(started.elapsed() < EXIT_TIMEOUT, "timed out after {number} keys");
        number += 1;
        let name = format!("tenants/default/keys/{prefix}-{number}");
        let request = CreateKeyRequest { name: name.clone(), ..Default::default() };
        if client.create_key(request).await.is_ok() {
            created.push(name);
        }
    }
    created
}

/// Fails the third node's disk while keys are created. The node must exit and log one of `expected`. After the disk is
/// repaired, the node must rejoin.
async fn assert_recovers_from_disk_failure(
    mut cluster: ProcessCluster,
    expected: &[&str],
    fail: impl FnOnce(),
    repair: impl FnOnce(),
) {
    let client = load::new_client(&cluster, &cluster.administrator).unwrap();
    let before = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
    fail();
    let mut created = Vec::new();
    {
        let third = cluster.node_mut(3).unwrap();
        created.extend(create_keys_until(&client, "during", || third.has_exited().unwrap()).await);
    }
    let (code, log) = cluster.node_mut(3).unwrap().wait_for_exit(EXIT_TIMEOUT).unwrap();
    assert_ne!(code, 0, "a node with a broken disk must not exit with status 0");
    assert!(expected.iter().any(|w| log.contains(w)), "the log does not name the cause ({expected:?}): {log}");
    let mut more = 0..5;
    created.extend(create_keys_until(&client, "after", || more.next().is_none()).await);
    check_all_open_nodes_decrypt(&cluster).await.unwrap();
    assert_keys_exist(&cluster, &created).await;

    repair();
    assert_eq!(cluster.start_stopped_node(3).await.unwrap(), SealState::Sealed);
    cluster.open_with_shares().await.unwrap();
    assert_keys_exist(&cluster, &created).await;
    let opened = decrypt_as(&cluster, 3, &cluster.service, TEST_KEY, &before).await.unwrap();
    assert_eq!(opened, b"before");
    check_all_open_nodes_decrypt(&cluster).await.unwrap();
}

async fn assert_keys_exist(cluster: &ProcessCluster, created: &[String]) {
    let present = list_default_tenant_key_names(cluster).await.unwrap();
    let lost: Vec<_> = created.iter().filter(|name| !present.contains(*name)).collect();
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
}

#[test]
fn refuses_to_continue_after_a_failed_fsync() {
    block_on_test_with_timeout(async {
        let mut disk = None;
        let cluster = start_customized_cluster_with_key("fsync", |cluster| {
            let third = cluster.nodes.last_mut().unwrap();
            disk = Some(FaultyDisk::install(third, &cluster.folder, Path::new(SHIM), DiskFault::SyncFails).unwrap());
        })
        .await;
        let disk = disk.unwrap();
        let expected = ["Input/output error", "os error 5"];
        assert_recovers_from_disk_failure(
            cluster,
            &expected,
            || disk.start_failing().unwrap(),
            || disk.repair().unwrap(),
        )
        .await;
    });
}

#[test]
fn refuses_to_continue_when_writes_fail_with_enospc() {
    block_on_test_with_timeout(async {
        let mut disk = None;
        let cluster = start_customized_cluster_with_key("enospc", |cluster| {
            let third = cluster.nodes.last_mut().unwrap();
            disk = Some(FaultyDisk::install(third, &cluster.folder, Path::new(SHIM), DiskFault::Full).unwrap());
        })
        .await;
        let disk = disk.unwrap();
        let expected = ["No space left on device", "os error 28"];
        assert_recovers_from_disk_failure(
            cluster,
            &expected,
            || disk.start_failing().unwrap(),
            || disk.repair().unwrap(),
        )
        .await;
    });
}

#[test]
fn full_disk_tests_do_not_pass_silently_without_mount() {
    let folder = Folder::new("no-mount").unwrap();
    std::os::unix::fs::symlink("/bin/false", folder.join("mount")).unwrap();

    let mut tests = std::process::Command::new(std::env::current_exe().unwrap());
    tests.args(["full_audit_disk_refuses_calls", "refuses_requests_when_the_file_system_is_full"]);
    tests.env("PATH", format!("{}:{}", folder.path().display(), std::env::var("PATH").unwrap()));
    let output = String::from_utf8(tests.env("CI", "true").output().unwrap().stdout).unwrap();

    assert!(output.contains("0 passed; 2 failed"), "{output}");
    assert_eq!(output.matches("needs to mount a file system").count(), 2, "{output}");
}

/// The same with a real file system that fills up. RocksDB's reserved space may last a while, but the audit log
/// reserves none, so the node refuses calls or exits.
#[test]
fn refuses_requests_when_the_file_system_is_full() {
    block_on_test_with_timeout(async {
        let mut disk = None;
        let mut cluster = start_customized_cluster_with_key("full", |cluster| {
            disk = SmallDisk::mount_if_permitted(&cluster.folder, 256).unwrap();
            if let Some(disk) = &disk {
                let third = cluster.nodes.last_mut().unwrap();
                third.settings.data = disk.path().join("data");
                third.write_config().unwrap();
            }
        })
        .await;
        let Some(disk) = disk else { return };
        let before = encrypt_as_service(&cluster, 3, TEST_KEY, b"before").await.unwrap();
        disk.fill().unwrap();
        wait_for_disk_full_refusal_or_exit(&mut cluster).await;
        let client = load::new_client(&cluster, &cluster.administrator).unwrap();
        let mut more = 0..5;
        let created = create_keys_until(&client, "full", || more.next().is_none()).await;
        assert_keys_exist(&cluster, &created).await;

        cluster.node_mut(3).unwrap().kill().unwrap();
        disk.undo_fill().unwrap();
        assert_eq!(cluster.start_stopped_node(3).await.unwrap(), SealState::Sealed);
        cluster.open_with_shares().await.unwrap();
        assert_keys_exist(&cluster, &created).await;
        assert_eq!(decrypt_as(&cluster, 3, &cluster.service, TEST_KEY, &before).await.unwrap(), b"before");
        check_all_open_nodes_decrypt(&cluster).await.unwrap();
    });
}

/// Waits until the third node refuses a call because its disk is full, or has exited and logged that cause.
async fn wait_for_disk_full_refusal_or_exit(cluster: &mut ProcessCluster) {
    let started = Instant::now();
    while !cluster.node_mut(3).unwrap().has_exited().unwrap() {
        assert!(started.elapsed() < EXIT_TIMEOUT, "a node with a full disk goes on");
        let Ok(connection) = cluster.connect(3, &cluster.service).await else { continue };
        let request = EncryptRequest { name: TEST_KEY.into(), ..Default::default() };
        match error_code_and_reason(connection.crypto().encrypt(request).await) {
            Some((Code::Unavailable, reason)) if reason == "book_full" => return,
            None | Some(_) => {}
        }
    }
    let log = cluster.node(3).unwrap().read_log().unwrap();
    assert!(log.contains("No space left on device") || log.contains("os error 28"), "the cause is not named: {log}");
}

#[test]
fn refuses_a_wiped_disk_with_an_old_id() {
    block_on_test_with_timeout(async {
        let mut cluster = start_customized_cluster_with_key("wiped", |_| {}).await;
        let before = VisibleState::read(&cluster).await.unwrap();
        let node = &mut cluster.nodes[2];
        node.kill().unwrap();
        let (data, aside) = (node.settings.data.clone(), node.settings.data.with_extension("aside"));
        std::fs::rename(&data, &aside).unwrap();

        assert_eq!(cluster.start_stopped_node(3).await.unwrap(), SealState::Uninitialized);
        let client = load::new_client(&cluster, &cluster.administrator).unwrap();
        let mut rounds = 0..20;
        let created = create_keys_until(&client, "wiped", || rounds.next().is_none()).await;
        assert_eq!(created.len(), 20, "two nodes are a majority");
        assert_wiped_node_is_excluded(&mut cluster).await;
        // With one voter left, the wiped node must not complete a majority.
        cluster.node_mut(2).unwrap().kill().unwrap();
        assert!(
            ensure_key(&cluster, "tenants/default/keys/of-one").await.is_err(),
            "a wiped node has voted or acknowledged"
        );
        cluster.start_stopped_node(2).await.unwrap();

        cluster.node_mut(3).unwrap().kill().unwrap();
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&aside, &data).unwrap();
        assert_eq!(cluster.start_stopped_node(3).await.unwrap(), SealState::Sealed, "with its own disk it is back");
        cluster.open_with_shares().await.unwrap();
        assert_keys_exist(&cluster, &created).await;
        check_all_open_nodes_decrypt(&cluster).await.unwrap();
        assert_ne!(before, VisibleState::read(&cluster).await.unwrap(), "the twenty keys are there");
    });
}

/// Asserts that the third node, running on an empty disk, stays uninitialized and logs why.
async fn assert_wiped_node_is_excluded(cluster: &mut ProcessCluster) {
    let node = cluster.node_mut(3).unwrap();
    if !node.has_exited().unwrap() {
        let connection = cluster.connect(3, &cluster.operator).await.unwrap();
        let status =
            connection.seal().get_seal_status(claviger_proto::v1::GetSealStatusRequest {}).await.unwrap().into_inner();
        assert_eq!(status.state(), SealState::Uninitialized, "a wiped disk took part");
    }
    let admin = cluster.connect(3, &cluster.administrator).await.unwrap();
    let request = InitializeRequest {
        threshold: 2,
        administrators: vec![identity_uri("operator", "root")],
        ..Default::default()
    };
    assert!(admin.seal().initialize(request).await.is_err(), "a wiped node initialized a cluster");
    let (started, named) = (Instant::now(), "this disk holds no data of a cluster");
    while !cluster.node(3).unwrap().read_log().unwrap().contains(named) {
        assert!(started.elapsed() < EXIT_TIMEOUT, "node 3 does not say what is wrong with it");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[test]
fn refuses_a_data_folder_of_another_cluster_or_node() {
    block_on_test_with_timeout(async {
        let mut cluster = start_customized_cluster_with_key("folders", |_| {}).await;
        let before = VisibleState::read(&cluster).await.unwrap();
        let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
        let node = cluster.node_mut(3).unwrap();
        node.kill().unwrap();

        let own = node.settings.clone();
        node.settings.cluster = "other".into();
        assert_exits_naming_folder_owner(&mut cluster, "cluster demo").await;
        cluster.node_mut(3).unwrap().settings = own.clone();

        let second = cluster.node(2).unwrap().settings.data.clone();
        cluster.node_mut(2).unwrap().kill().unwrap();
        cluster.node_mut(3).unwrap().settings.data = second;
        assert_exits_naming_folder_owner(&mut cluster, "node 2").await;
        cluster.node_mut(3).unwrap().settings = own;
        cluster.node(3).unwrap().write_config().unwrap();

        for id in [2, 3] {
            assert_eq!(cluster.start_stopped_node(id).await.unwrap(), SealState::Sealed);
        }
        cluster.open_with_shares().await.unwrap();
        assert_eq!(before, VisibleState::read(&cluster).await.unwrap());
        assert_eq!(decrypt_as(&cluster, 3, &cluster.service, TEST_KEY, &sealed).await.unwrap(), b"before");
        check_all_open_nodes_decrypt(&cluster).await.unwrap();
    });
}

/// Two clusters with the same name still differ in their lineage.
#[test]
fn refuses_a_data_folder_of_a_cluster_with_the_same_name() {
    block_on_test_with_timeout(async {
        let other = start_customized_cluster_with_key("namesake", |_| {}).await;
        let foreign = other.node(3).unwrap().settings.data.clone();
        let mut cluster = start_customized_cluster_with_key("same-name", |_| {}).await;
        let (before, ours) = (VisibleState::read(&cluster).await.unwrap(), cluster.status().await.unwrap().lineage);
        let own = cluster.node(3).unwrap().settings.data.clone();
        cluster.node_mut(3).unwrap().kill().unwrap();
        kill_cluster_and_move_data_folder(other, &foreign, &own.with_extension("foreign"));

        cluster.node_mut(3).unwrap().settings.data = own.with_extension("foreign");
        cluster.node(3).unwrap().write_config().unwrap();
        assert_foreign_node_is_excluded(&mut cluster, &ours).await;

        cluster.node_mut(3).unwrap().settings.data = own;
        cluster.node(3).unwrap().write_config().unwrap();
        assert_eq!(cluster.start_stopped_node(3).await.unwrap(), SealState::Sealed);
        cluster.open_with_shares().await.unwrap();
        assert_eq!(before, VisibleState::read(&cluster).await.unwrap());
        check_all_open_nodes_decrypt(&cluster).await.unwrap();
    });
}

/// Stops a cluster, and moves one of its data folders to `keep`.
fn kill_cluster_and_move_data_folder(mut cluster: ProcessCluster, data: &Path, keep: &Path) {
    for node in &mut cluster.nodes {
        node.kill().unwrap();
    }
    std::fs::rename(data, keep).unwrap();
}

/// Asserts that the third node, started on another cluster's data folder, exits or keeps that cluster's lineage.
async fn assert_foreign_node_is_excluded(cluster: &mut ProcessCluster, ours: &[u8]) {
    let (folder, node) = (&cluster.folder, &mut cluster.nodes[2]);
    node.spawn(folder).unwrap();
    let Ok(status) = node.wait_until_answering(&cluster.callers, &cluster.operator).await else {
        assert!(node.has_exited().unwrap());
        return;
    };
    assert_ne!(&status.lineage[..], ours, "a foreign folder became ours");
    assert_eq!(status.state(), SealState::Sealed);
    let client = load::new_client(cluster, &cluster.administrator).unwrap();
    client.get_key(TEST_KEY).await.expect("two nodes are a majority");
    let share = cluster.share_path(&cluster.custodians[0]);
    let offered = cluster.custodians[0].offer_share(cluster.nodes[2].client_address(), &share).unwrap();
    assert_eq!(offered.code, 1, "a custodian's tool gave a share to a foreign cluster: {}", offered.stderr);
    cluster.node_mut(3).unwrap().kill().unwrap();
}

async fn assert_exits_naming_folder_owner(cluster: &mut ProcessCluster, owner: &str) {
    let folder = &cluster.folder;
    let node = cluster.nodes.iter_mut().find(|n| n.id() == 3).unwrap();
    node.write_config().unwrap();
    let log_offset = node.read_log().unwrap().len();
    node.spawn(folder).unwrap();
    let (code, log) = node.wait_for_exit(EXIT_TIMEOUT).unwrap();
    assert_eq!(code, 3, "an operator must look before it is restarted");
    let output = &log[log_offset..];
    assert!(output.contains(&format!("belongs to {owner}")), "the refusal does not say {owner:?}: {output}");
}

#[test]
fn refuses_to_keep_voting_after_its_data_folder_is_deleted() {
    block_on_test_with_timeout(async {
        let mut cluster = start_customized_cluster_with_key("deleted", |_| ()).await;
        let third = cluster.node_mut(3).unwrap();
        delete_folder_until_gone(&third.settings.data);
        let (code, log) = third.wait_for_exit(EXIT_TIMEOUT).unwrap();
        assert_eq!(code, 3, "its supervisor must not restart it: {log}");
        assert!(log.contains("ERROR") && log.contains("if it was deleted, replace the node"), "{log}");
        ensure_key(&cluster, "tenants/default/keys/without-it").await.unwrap();
    });
}

#[test]
fn single_node_still_saves_a_snapshot_after_its_data_folder_is_deleted() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(1, "deleted-alone").await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        delete_folder_until_gone(&cluster.node(1).unwrap().settings.data);
        cluster
            .node(1)
            .unwrap()
            .wait_for_log("this node has the only copy of the keys: do not stop it", 1)
            .await
            .unwrap();
        // Confirming the first snapshot raises the feature level of a new cluster, which must not stop the node.
        for name in ["first.snapshot", "second.snapshot"] {
            let file = cluster.folder.join(name);
            cluster.cli_as(&cluster.operator).must(&["operator", "snapshot", "save", "--out", path(&file)]).unwrap();
        }
        assert!(!cluster.node_mut(1).unwrap().has_exited().unwrap(), "it still serves");
    });
}

/// `rm -r`, while a node writes there.
fn delete_folder_until_gone(folder: &Path) {
    let started = Instant::now();
    while folder.exists() {
        assert!(started.elapsed() < EXIT_TIMEOUT, "{} stays", folder.display());
        std::fs::remove_dir_all(folder).ok();
    }
}
