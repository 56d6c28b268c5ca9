//! Three nodes with default settings, whose syncs all take a second.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::disk::SlowDisk;
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, encrypt_as_service, ensure_key};
use claviger_harness::metrics::read_metric;
use claviger_harness::process::LOOK_EVERY;
use futures_util::future::join_all;
use std::cell::Cell;
use std::time::Duration;

/// Longer than a node's own limit of 30 s. A change, or a call to a follower that has fallen behind, can take over 10 s here.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// Creates keys one after another, while a caller encrypts at each node without retries.
async fn assert_encryptions_succeed_beside_changes(cluster: &ProcessCluster, nodes: &[u64], prefix: &str) {
    let is_done = Cell::new(false);
    let create_keys = async {
        for number in 0..4 {
            ensure_key(cluster, &format!("tenants/default/keys/{prefix}{number}")).await.unwrap();
        }
        is_done.set(true);
    };
    let encrypt = async |node: &u64| {
        while !is_done.get() {
            encrypt_as_service(cluster, *node, TEST_KEY, b"slow").await.unwrap();
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };

    tokio::join!(create_keys, join_all(nodes.iter().map(encrypt)));
}

async fn assert_slow_disks_are_reported(cluster: &ProcessCluster) {
    for node in &cluster.nodes {
        node.wait_for_log("the disk is slow", 1).await.unwrap();
        let seconds = read_metric(cluster, node.id(), "claviger_disk_sync_duration_seconds_sum").unwrap();
        assert!(seconds > Some(5.0), "{seconds:?}");
    }

    let doctor = cluster.cli_at_node_as(1, &cluster.auditor).unwrap().run(&["doctor"]).unwrap().text();
    assert!(doctor.contains("The disk of node 2 is slow"), "{doctor}");
}

#[test]
fn cluster_keeps_and_finds_a_leader_and_names_the_slow_disks() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::prepare_without_starting(3, "slow-disks").unwrap();
        let install = |node| SlowDisk::install(node, &cluster.folder).unwrap();
        let disks: Vec<_> = cluster.nodes.iter_mut().map(install).collect();
        cluster.nodes.iter_mut().for_each(|node| node.answer_within = ANSWER_WITHIN);
        cluster.start_open_and_grant_roles().await.unwrap();
        cluster.wait_for_newest_feature_level().await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let (leader, term) = cluster.wait_for_leader(None).await.unwrap();

        disks.iter().for_each(|disk| disk.set_sync_ms(1_000).unwrap());
        assert_encryptions_succeed_beside_changes(&cluster, &[1, 2, 3], "kept").await;
        assert_slow_disks_are_reported(&cluster).await;
        assert_eq!(cluster.wait_for_leader(None).await.unwrap(), (leader, term));

        cluster.node_mut(leader).unwrap().kill().unwrap();
        let survivors: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
        for node in &survivors {
            while encrypt_as_service(&cluster, *node, TEST_KEY, b"elected").await.is_err() {}
        }
        assert_encryptions_succeed_beside_changes(&cluster, &survivors, "found").await;

        disks.iter().for_each(|disk| disk.repair().unwrap());
        assert_encryptions_succeed_beside_changes(&cluster, &survivors, "fast").await;
        cluster.node(survivors[0]).unwrap().wait_for_log("the disk is fast again", 1).await.unwrap();
    });
}
