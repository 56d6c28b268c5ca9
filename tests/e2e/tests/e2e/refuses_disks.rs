//! Disks that are wiped, swapped, full or broken: the node is refused or exits with the cause, the others continue, and
//! no acknowledged write is lost.

use claviger_client::{Client, v1::CreateKeyRequest};
use claviger_harness::cluster::Cluster;
use claviger_harness::disk::{BadDisk, Fault, SmallDisk};
use claviger_harness::load;
use claviger_harness::load::all_keys;
use claviger_harness::pki::{path, uri};
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::stage::{State, WITNESS, alone, create, decrypt_as, encrypt, valid_calls};
use claviger_harness::wire::refusal;
use claviger_proto::v1::{EncryptRequest, InitializeRequest, SealState};
use std::path::Path;
use std::time::{Duration, Instant};
use tonic::Code;

const SHIM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/shim.c");
const ENDS_WITHIN: Duration = Duration::from_secs(20);

/// Starts an open cluster. `prepare` runs first, and may give the third node another disk.
async fn opened(purpose: &str, prepare: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::prepare(3, purpose).unwrap();
    prepare(&mut cluster);
    cluster.start_nodes().await.unwrap();
    cluster.init().unwrap();
    cluster.open().await.unwrap();
    cluster.give_roles().await.unwrap();
    create(&cluster, WITNESS).await.unwrap();
    cluster
}

/// Creates keys until `enough` is true. Returns the acknowledged ones.
async fn create_until(client: &Client, prefix: &str, mut enough: impl FnMut() -> bool) -> Vec<String> {
    let (mut made, started, mut number) = (Vec::new(), Instant::now(), 0);
    while !enough() {
        assert!(started.elapsed() < ENDS_WITHIN, "timed out after {number} keys");
        number += 1;
        let name = format!("tenants/default/keys/{prefix}-{number}");
        let ask = CreateKeyRequest { name: name.clone(), ..Default::default() };
        if client.create_key(ask).await.is_ok() {
            made.push(name);
        }
    }
    made
}

/// Fails the third node's disk while keys are created. The node must exit and log one of `expected`. After the disk is
/// repaired, the node must rejoin.
async fn third_disk_fails(mut cluster: Cluster, words: &[&str], fail: impl FnOnce(), mend: impl FnOnce()) {
    let client = load::client(&cluster, &cluster.administrator).unwrap();
    let before = encrypt(&cluster, 1, WITNESS, b"before").await.unwrap();
    fail();
    let mut made = Vec::new();
    {
        let third = cluster.node_mut(3).unwrap();
        made.extend(create_until(&client, "during", || third.has_ended().unwrap()).await);
    }
    let (code, log) = cluster.node_mut(3).unwrap().wait_end(ENDS_WITHIN).unwrap();
    assert_ne!(code, 0, "a node with a broken disk must not exit with status 0");
    assert!(words.iter().any(|w| log.contains(w)), "the log does not name the cause ({words:?}): {log}");
    let mut more = 0..5;
    made.extend(create_until(&client, "after", || more.next().is_none()).await);
    valid_calls(&cluster).await.unwrap();
    holds(&cluster, &made).await;

    mend();
    assert_eq!(cluster.restart(3).await.unwrap(), SealState::Sealed);
    cluster.open().await.unwrap();
    holds(&cluster, &made).await;
    let opened = decrypt_as(&cluster, 3, &cluster.service, WITNESS, &before).await.unwrap();
    assert_eq!(opened, b"before");
    valid_calls(&cluster).await.unwrap();
}

async fn holds(cluster: &Cluster, made: &[String]) {
    let present = all_keys(cluster).await.unwrap();
    let lost: Vec<_> = made.iter().filter(|name| !present.contains(*name)).collect();
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
}

#[test]
fn refuses_to_go_on_after_an_fsync_that_failed() {
    alone(async {
        let mut disk = None;
        let cluster = opened("fsync", |cluster| {
            let third = cluster.nodes.last_mut().unwrap();
            disk = Some(BadDisk::under(third, &cluster.folder, Path::new(SHIM), Fault::SyncFails).unwrap());
        })
        .await;
        let disk = disk.unwrap();
        let words = ["Input/output error", "os error 5"];
        third_disk_fails(cluster, &words, || disk.fail().unwrap(), || disk.mend().unwrap()).await;
    });
}

#[test]
fn refuses_to_go_on_when_writes_find_no_space() {
    alone(async {
        let mut disk = None;
        let cluster = opened("enospc", |cluster| {
            let third = cluster.nodes.last_mut().unwrap();
            disk = Some(BadDisk::under(third, &cluster.folder, Path::new(SHIM), Fault::Full).unwrap());
        })
        .await;
        let disk = disk.unwrap();
        let words = ["No space left on device", "os error 28"];
        third_disk_fails(cluster, &words, || disk.fail().unwrap(), || disk.mend().unwrap()).await;
    });
}

/// The same with a real file system that fills up. RocksDB's reserved space may last a while, but the audit log
/// reserves none, so the node refuses calls or exits. If this process may not mount, only the test above covers this
/// case.
#[test]
fn refuses_requests_when_the_file_system_is_full() {
    alone(async {
        let mut disk = None;
        let mut cluster = opened("full", |cluster| {
            disk = SmallDisk::mount(&cluster.folder, 256).unwrap();
            if let Some(disk) = &disk {
                let third = cluster.nodes.last_mut().unwrap();
                third.settings.data = disk.path().join("data");
                third.write_config().unwrap();
            }
        })
        .await;
        let Some(disk) = disk else { return };
        let before = encrypt(&cluster, 3, WITNESS, b"before").await.unwrap();
        disk.fill().unwrap();
        refuses_soon(&mut cluster).await;
        let client = load::client(&cluster, &cluster.administrator).unwrap();
        let mut more = 0..5;
        let made = create_until(&client, "full", || more.next().is_none()).await;
        holds(&cluster, &made).await;

        cluster.node_mut(3).unwrap().kill().unwrap();
        disk.free().unwrap();
        assert_eq!(cluster.restart(3).await.unwrap(), SealState::Sealed);
        cluster.open().await.unwrap();
        holds(&cluster, &made).await;
        assert_eq!(decrypt_as(&cluster, 3, &cluster.service, WITNESS, &before).await.unwrap(), b"before");
        valid_calls(&cluster).await.unwrap();
    });
}

/// Waits until the third node refuses a call because its disk is full, or has exited and logged that cause.
async fn refuses_soon(cluster: &mut Cluster) {
    let started = Instant::now();
    while !cluster.node_mut(3).unwrap().has_ended().unwrap() {
        assert!(started.elapsed() < ENDS_WITHIN, "a node with a full disk goes on");
        let Ok(line) = cluster.line(3, &cluster.service).await else { continue };
        let ask = EncryptRequest { name: WITNESS.into(), ..Default::default() };
        match refusal(line.crypto().encrypt(ask).await) {
            Some((Code::Unavailable, reason)) if reason == "book_full" => return,
            None | Some(_) => {}
        }
    }
    let log = cluster.node(3).unwrap().log().unwrap();
    assert!(log.contains("No space left on device") || log.contains("os error 28"), "the cause is not named: {log}");
}

#[test]
fn refuses_a_wiped_disk_with_an_old_id() {
    alone(async {
        let mut cluster = opened("wiped", |_| {}).await;
        let before = State::read(&cluster).await.unwrap();
        let node = &mut cluster.nodes[2];
        node.kill().unwrap();
        let (data, aside) = (node.settings.data.clone(), node.settings.data.with_extension("aside"));
        std::fs::rename(&data, &aside).unwrap();

        node.start(&cluster.folder).unwrap();
        let client = load::client(&cluster, &cluster.administrator).unwrap();
        let mut rounds = 0..20;
        let made = create_until(&client, "wiped", || rounds.next().is_none()).await;
        assert_eq!(made.len(), 20, "two nodes are a majority");
        stays_outside(&mut cluster).await;
        // With one voter left, the wiped node must not complete a majority.
        cluster.node_mut(2).unwrap().kill().unwrap();
        assert!(
            create(&cluster, "tenants/default/keys/of-one").await.is_err(),
            "a wiped node has voted or acknowledged"
        );
        cluster.restart(2).await.unwrap();

        cluster.node_mut(3).unwrap().kill().unwrap();
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&aside, &data).unwrap();
        assert_eq!(cluster.restart(3).await.unwrap(), SealState::Sealed, "with its own disk it is back");
        cluster.open().await.unwrap();
        holds(&cluster, &made).await;
        valid_calls(&cluster).await.unwrap();
        assert_ne!(before, State::read(&cluster).await.unwrap(), "the twenty keys are there");
    });
}

/// Asserts that the third node, running on an empty disk, stays uninitialized and logs why.
async fn stays_outside(cluster: &mut Cluster) {
    let node = cluster.node_mut(3).unwrap();
    if !node.has_ended().unwrap() {
        let line = cluster.line(3, &cluster.operator).await.unwrap();
        let status =
            line.seal().get_seal_status(claviger_proto::v1::GetSealStatusRequest {}).await.unwrap().into_inner();
        assert_eq!(status.state(), SealState::Uninitialized, "a wiped disk took part");
    }
    let admin = cluster.line(3, &cluster.administrator).await.unwrap();
    let ask = InitializeRequest { threshold: 2, administrators: vec![uri("operator", "root")], ..Default::default() };
    assert!(admin.seal().initialize(ask).await.is_err(), "a wiped node initialized a cluster");
    let (started, named) = (Instant::now(), "this disk holds no data of a cluster");
    while !cluster.node(3).unwrap().log().unwrap().contains(named) {
        assert!(started.elapsed() < ENDS_WITHIN, "node 3 does not say what is wrong with it");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[test]
fn refuses_a_data_folder_of_another_cluster_or_node() {
    alone(async {
        let mut cluster = opened("folders", |_| {}).await;
        let before = State::read(&cluster).await.unwrap();
        let sealed = encrypt(&cluster, 1, WITNESS, b"before").await.unwrap();
        let node = cluster.node_mut(3).unwrap();
        node.kill().unwrap();

        let own = node.settings.clone();
        node.settings.cluster = "other".into();
        ends_by_name(&mut cluster, "cluster demo").await;
        cluster.node_mut(3).unwrap().settings = own.clone();

        let second = cluster.node(2).unwrap().settings.data.clone();
        cluster.node_mut(2).unwrap().kill().unwrap();
        cluster.node_mut(3).unwrap().settings.data = second;
        ends_by_name(&mut cluster, "node 2").await;
        cluster.node_mut(3).unwrap().settings = own;
        cluster.node(3).unwrap().write_config().unwrap();

        for id in [2, 3] {
            assert_eq!(cluster.restart(id).await.unwrap(), SealState::Sealed);
        }
        cluster.open().await.unwrap();
        assert_eq!(before, State::read(&cluster).await.unwrap());
        assert_eq!(decrypt_as(&cluster, 3, &cluster.service, WITNESS, &sealed).await.unwrap(), b"before");
        valid_calls(&cluster).await.unwrap();
    });
}

/// Two clusters with the same name still differ in their lineage.
#[test]
fn refuses_a_data_folder_of_a_cluster_with_the_same_name() {
    alone(async {
        let other = opened("namesake", |_| {}).await;
        let foreign = other.node(3).unwrap().settings.data.clone();
        let mut cluster = opened("same-name", |_| {}).await;
        let (before, ours) = (State::read(&cluster).await.unwrap(), cluster.status().await.unwrap().lineage);
        let own = cluster.node(3).unwrap().settings.data.clone();
        cluster.node_mut(3).unwrap().kill().unwrap();
        drop_all_but_data(other, &foreign, &own.with_extension("foreign"));

        cluster.node_mut(3).unwrap().settings.data = own.with_extension("foreign");
        cluster.node(3).unwrap().write_config().unwrap();
        takes_no_part(&mut cluster, &ours).await;

        cluster.node_mut(3).unwrap().settings.data = own;
        cluster.node(3).unwrap().write_config().unwrap();
        assert_eq!(cluster.restart(3).await.unwrap(), SealState::Sealed);
        cluster.open().await.unwrap();
        assert_eq!(before, State::read(&cluster).await.unwrap());
        valid_calls(&cluster).await.unwrap();
    });
}

/// Stops a cluster, and moves one of its data folders to `keep`.
fn drop_all_but_data(mut cluster: Cluster, data: &Path, keep: &Path) {
    for node in &mut cluster.nodes {
        node.kill().unwrap();
    }
    std::fs::rename(data, keep).unwrap();
}

/// Asserts that the third node, started on another cluster's data folder, exits or keeps that cluster's lineage.
async fn takes_no_part(cluster: &mut Cluster, ours: &[u8]) {
    let (folder, node) = (&cluster.folder, &mut cluster.nodes[2]);
    node.start(folder).unwrap();
    let Ok(status) = node.ready(&cluster.callers, &cluster.operator).await else {
        assert!(node.has_ended().unwrap());
        return;
    };
    assert_ne!(&status.lineage[..], ours, "a foreign folder became ours");
    assert_eq!(status.state(), SealState::Sealed);
    let client = load::client(cluster, &cluster.administrator).unwrap();
    client.get_key(WITNESS).await.expect("two nodes are a majority");
    let share = cluster.share(&cluster.custodians[0]);
    let offered = cluster.custodians[0].offer(cluster.nodes[2].address(), &share).unwrap();
    assert_eq!(offered.code, 1, "a custodian's tool gave a share to a foreign cluster: {}", offered.stderr);
    cluster.node_mut(3).unwrap().kill().unwrap();
}

async fn ends_by_name(cluster: &mut Cluster, word: &str) {
    let folder = &cluster.folder;
    let node = cluster.nodes.iter_mut().find(|n| n.id() == 3).unwrap();
    node.write_config().unwrap();
    node.start(folder).unwrap();
    let said_before = node.log().unwrap().len();
    let (code, log) = node.wait_end(ENDS_WITHIN).unwrap();
    assert_eq!(code, 3, "an operator must look before it is restarted");
    let said = &log[said_before..];
    assert!(said.contains(&format!("belongs to {word}")), "the refusal does not say {word:?}: {said}");
}

#[test]
fn refuses_to_vote_on_when_its_data_folder_was_deleted() {
    alone(async {
        let mut cluster = opened("deleted", |_| ()).await;
        let third = cluster.node_mut(3).unwrap();
        delete(&third.settings.data);
        let (code, log) = third.wait_end(ENDS_WITHIN).unwrap();
        assert_eq!(code, 3, "its supervisor must not restart it: {log}");
        assert!(log.contains("ERROR") && log.contains("if it was deleted, replace the node"), "{log}");
        create(&cluster, "tenants/default/keys/without-it").await.unwrap();
    });
}

#[test]
fn keys_are_saved_from_a_single_node_whose_data_folder_was_deleted() {
    alone(async {
        let mut cluster = Cluster::start_open(1, "deleted-alone").await.unwrap();
        create(&cluster, WITNESS).await.unwrap();
        delete(&cluster.node(1).unwrap().settings.data);
        cluster
            .node(1)
            .unwrap()
            .comes_to_log("this node has the only copy of the keys: do not stop it", 1)
            .await
            .unwrap();
        let file = cluster.folder.join("saved.snapshot");
        cluster.tool(&cluster.operator).must(&["operator", "snapshot", "save", "--out", path(&file)]).unwrap();
        assert!(!cluster.node_mut(1).unwrap().has_ended().unwrap(), "it still serves");
    });
}

/// `rm -r`, while a node writes there.
fn delete(folder: &Path) {
    let started = Instant::now();
    while folder.exists() {
        assert!(started.elapsed() < ENDS_WITHIN, "{} stays", folder.display());
        std::fs::remove_dir_all(folder).ok();
    }
}
