//! When the feature level rises, and what the commands say while it does not.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, ensure_key};
use claviger_proto::message;
use claviger_proto::v1::{NodeStatus, UpdateKeyPolicyRequest};

/// The level before the key policy.
const HELD_LEVEL: u32 = 8;

/// Takes effect at the node's next start.
pub fn set_hold(cluster: &mut ProcessCluster, id: u64, level: Option<u32>) {
    const VARIABLE: &str = "CLAVIGERD_NODE_FEATURE_LEVEL_MAX";
    let environment = &mut cluster.node_mut(id).unwrap().environment;
    environment.retain(|(name, _)| name != VARIABLE);
    environment.extend(level.map(|level| (VARIABLE.into(), level.to_string())));
}

/// Sends a change that needs the next level. The node tries to raise the level before it refuses the change.
async fn assert_node_cannot_raise_level(cluster: &ProcessCluster, id: u64) {
    let all_answer = |nodes: &[NodeStatus]| nodes.iter().all(|node| node.reachable);
    cluster.wait_for_node_statuses("all answer", all_answer).await.unwrap();

    let connection = cluster.connect(id, &cluster.administrator).await.unwrap();
    let request = message!(UpdateKeyPolicyRequest { rotate_after_backup: Some(true) });
    let refusal = connection.keys().update_key_policy(request).await.unwrap_err();

    assert!(refusal.message().contains("`claviger operator status` says what the level waits for"), "{refusal}");
    assert_eq!(cluster.status_at(id).await.unwrap().feature_level, HELD_LEVEL);
}

fn read_status_and_doctor(cluster: &ProcessCluster) -> [String; 2] {
    [&["operator", "status"][..], &["doctor"]].map(|command| {
        let text = cluster.cli_as(&cluster.auditor).run(command).unwrap().text();
        Vec::from_iter(text.split_whitespace()).join(" ")
    })
}

#[track_caller]
fn assert_level_waits_until(cluster: &ProcessCluster, condition: &str) {
    for text in read_status_and_doctor(cluster) {
        assert!(text.contains(&format!("when {condition}")), "{text}");
        assert!(!text.contains("newer release"), "{text}");
    }
}

async fn stop_node(cluster: &mut ProcessCluster, id: u64) {
    cluster.node_mut(id).unwrap().kill().unwrap();
    cluster.wait_for_leader(Some(id)).await.unwrap();
}

#[test]
fn level_waits_for_the_setting_of_one_member_and_for_a_sealed_voter() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::prepare_without_starting(3, "feature-level").unwrap();
        set_hold(&mut cluster, 3, Some(HELD_LEVEL));
        cluster.start_open_and_grant_roles().await.unwrap();
        cluster.wait_for_feature_level(HELD_LEVEL).await.unwrap();
        for id in 1..=3 {
            assert_node_cannot_raise_level(&cluster, id).await;
        }
        assert_level_waits_until(&cluster, "node 3 restarts without the setting [node] feature_level_max");

        stop_node(&mut cluster, 3).await;
        assert_level_waits_until(&cluster, "node 3 answers");

        set_hold(&mut cluster, 3, None);
        cluster.start_stopped_node(3).await.unwrap();
        assert_node_cannot_raise_level(&cluster, 1).await;
        assert_level_waits_until(&cluster, "node 3 is open");

        cluster.open_with_shares().await.unwrap();
        cluster.wait_for_newest_feature_level().await.unwrap();
    });
}

#[test]
fn hold_below_the_level_stops_no_node_and_is_reported() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "late-hold").await.unwrap();
        cluster.wait_for_newest_feature_level().await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();

        stop_node(&mut cluster, 3).await;
        set_hold(&mut cluster, 3, Some(HELD_LEVEL));
        cluster.start_stopped_node(3).await.unwrap();
        cluster.open_with_shares().await.unwrap();

        check_all_open_nodes_decrypt(&cluster).await.unwrap();
        assert!(cluster.status_at(3).await.unwrap().feature_level > HELD_LEVEL);
        let [_, doctor] = read_status_and_doctor(&cluster);
        assert!(doctor.contains("Node 3 sets [node] feature_level_max = 8, but"), "{doctor}");
    });
}
