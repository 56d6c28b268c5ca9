//! Transfers, elections and snapshots between this release and the last one.

use super::find_old_programs;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, ensure_key};
use claviger_harness::metrics::read_metric;
use claviger_proto::v1::SealState;
use std::collections::BTreeSet;

const SHORT_LOG: &str = "[raft]\nsnapshot_entries = 50\nkeep_entries = 20\nkeep_entries_max = 50\n";

async fn start_cluster(programs: [&str; 3]) -> ProcessCluster {
    let mut cluster = ProcessCluster::prepare_without_starting(3, "mixed-raft").unwrap();
    for (node, program) in cluster.nodes.iter_mut().zip(programs) {
        node.program = program.into();
        node.settings.extra_toml = SHORT_LOG.into();
        node.write_config().unwrap();
    }

    cluster.start_open_and_grant_roles().await.unwrap();
    ensure_key(&cluster, TEST_KEY).await.unwrap();
    cluster
}

/// Only two nodes run, so each needs the other's vote. A refused vote would cost another term.
async fn transfer_there_and_back(cluster: &ProcessCluster, stopped: u64) {
    let mut leaders = BTreeSet::new();
    for _ in 0..2 {
        let (old_leader, old_term) = cluster.wait_for_leader(Some(stopped)).await.unwrap();
        cluster.cli_at_node_as(old_leader, &cluster.operator).unwrap().must(&["operator", "transfer-leader"]).unwrap();

        let (leader, term) = cluster.wait_for_leader(Some(old_leader)).await.unwrap();
        assert_eq!(term, old_term + 1);
        leaders.insert(leader);
    }
    assert_eq!(leaders.len(), 2);
}

async fn restart_behind_the_log(cluster: &mut ProcessCluster, stopped: u64) {
    let (leader, _) = cluster.wait_for_leader(Some(stopped)).await.unwrap();
    let index = |name: &str| read_metric(cluster, leader, &format!("claviger_raft_{name}_index")).unwrap().unwrap();
    let needed = index("last_log");
    while index("purged") <= needed {
        ensure_key(cluster, &format!("tenants/default/keys/k{}", index("last_log"))).await.unwrap();
    }

    cluster.start_stopped_node(stopped).await.unwrap();
    cluster.node(stopped).unwrap().wait_for_log("installed a snapshot", 1).await.unwrap();
    cluster.open_with_shares().await.unwrap();
    cluster
        .wait_for_node_statuses("all open", |nodes| nodes.iter().all(|node| node.state() == SealState::Open))
        .await
        .unwrap();
    check_all_open_nodes_decrypt(cluster).await.unwrap();
}

#[test]
#[ignore = "needs the programs of 0.5.0: make test-upgrade"]
fn both_releases_elect_each_other_and_install_each_others_snapshots() {
    let old = find_old_programs().join("clavigerd").display().to_string();

    for programs in [[&old, "clavigerd", &old], ["clavigerd", &old, "clavigerd"]] {
        block_on_test_with_timeout(async {
            let mut cluster = start_cluster(programs).await;

            // Each node is killed once, as the leader if possible.
            let mut waiting = BTreeSet::from([1, 2, 3]);
            while let Some(&next) = waiting.first() {
                let (leader, _) = cluster.wait_for_leader(None).await.unwrap();
                let stopped = if waiting.contains(&leader) { leader } else { next };
                waiting.remove(&stopped);

                cluster.node_mut(stopped).unwrap().kill().unwrap();
                transfer_there_and_back(&cluster, stopped).await;
                restart_behind_the_log(&mut cluster, stopped).await;
            }
        });
    }
}
