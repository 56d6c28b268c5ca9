use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock, unseal_with_shares};
use crate::unsealer::ceremony::CEREMONY_MS;
use claviger_core::custody::ceremony::CeremonyProgress;
use claviger_core::custody::transcript::PresentedShare;
use claviger_core::error::{Error, InvalidRequest, InvalidRequestKind, ShareRefusalReason, UnavailableReason};
use claviger_env::runtime;
use std::time::Duration;

/// A custodian offers a share to a node, which begins a ceremony if it hosts none.
async fn host_ceremony_and_offer_share(cluster: &TestCluster, n: u64, custodian: usize) {
    let node = cluster.node(n);
    let unsealer = cluster.node(n).unsealer().clone();
    let view = node.ledger().view();
    unsealer.host_ceremony_unless_running(&cluster.admin.identity, &view).unwrap();
    unsealer.accept_share_and_try_open(&cluster.build_share_offer(&node, custodian), &view).await.unwrap();
}

#[test]
fn shares_offered_to_partitioned_nodes_open_cluster_after_partition_heals() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        // Reads still work, but this node does not learn of the other ceremony.
        cluster.network_state.discovery_only.lock().insert(3);
        host_ceremony_and_offer_share(&cluster, 2, 0).await;
        runtime::sleep(Duration::from_secs(1)).await;
        host_ceremony_and_offer_share(&cluster, 3, 1).await;
        assert!((1..=3).all(|n| !cluster.node(n).is_open()));
        cluster.network_state.discovery_only.lock().clear();
        for n in 1..=3 {
            let mut open = cluster.node(n).service().seal.subscribe();
            let opened = runtime::timeout(TEST_TIMEOUT, open.wait_for(|open| open.then_some(()))).await;
            assert!(matches!(opened, Ok(Ok(()))), "node {n}");
        }
        assert!(cluster.node(3).unsealer().hosted_ceremony_progress().is_none(), "its share was spent elsewhere");
    });
}

/// Two custodians offer shares at two nodes that cannot reach each other at first. `stay`: whether each share must stay there.
async fn cluster_with_two_ceremonies(stay: [bool; 2]) -> TestCluster {
    let cluster = TestCluster::start_initialized_and_sealed().await;
    cluster.network_state.discovery_only.lock().insert(3);
    for (custodian, stays) in stay.into_iter().enumerate() {
        let node = cluster.node(2 + custodian as u64);
        node.unsealer().host_ceremony_unless_running(&cluster.admin.identity, &node.ledger().view()).unwrap();
        let offer = cluster.build_share_offer_with_stay_flag(&node, custodian, stays);
        node.unsealer().accept_share_and_try_open(&offer, &node.ledger().view()).await.unwrap();
        runtime::sleep(Duration::from_secs(1)).await;
    }
    cluster.network_state.discovery_only.lock().clear();
    runtime::sleep(Duration::from_secs(10)).await;
    cluster
}

#[test]
fn movable_shares_join_the_ceremony_with_pinned_shares() {
    run_with_paused_clock(async {
        for stay in [[true, false], [false, true]] {
            let cluster = cluster_with_two_ceremonies(stay).await;
            assert!((1..=3).all(|n| cluster.node(n).is_open()), "{stay:?}");
        }
        let cluster = cluster_with_two_ceremonies([true, true]).await;
        assert!((1..=3).all(|n| !cluster.node(n).is_open()));
        let at = |n: u64| cluster.node(n).unsealer().hosted_ceremony_progress().unwrap().accepted.len();
        assert_eq!((at(2), at(3)), (1, 1), "each is where its holder wanted it");
    });
}

/// The shares were used once. A node that is sealed later needs the full number of custodians again.
#[test]
fn pinned_shares_are_dropped_when_cluster_is_opened_elsewhere() {
    run_with_paused_clock(async {
        let cluster = cluster_with_two_ceremonies([true, true]).await;
        host_ceremony_and_offer_share(&cluster, 2, 1).await;
        assert!((1..=3).all(|n| cluster.node(n).is_open()));
        let first = cluster.seal_node_manually(1).await;
        runtime::sleep(Duration::from_secs(10)).await;
        host_ceremony_and_offer_share(&cluster, 3, 2).await;
        assert!(!first.is_open(), "one custodian has come since");
        host_ceremony_and_offer_share(&cluster, 3, 1).await;
        assert!(first.is_open());
    });
}

/// This holds even if only some of the shares were offered before the seal.
#[test]
fn manually_sealed_node_is_not_opened_by_shares_offered_before_the_seal() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        cluster.kill_node(3);
        let third = cluster.start_node(3).await;
        third.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        host_ceremony_and_offer_share(&cluster, 3, 0).await;
        let first = cluster.seal_node_manually(1).await;
        cluster.seal_node_manually(2).await;
        // Longer than a request may travel: shares are assumed to be older by that much.
        runtime::sleep(TEST_TIMEOUT).await;
        host_ceremony_and_offer_share(&cluster, 3, 1).await;
        assert!(third.is_open() && !first.is_open() && !cluster.node(2).is_open());
        cluster.kill_node(2);
        let second = cluster.start_node(2).await;
        runtime::sleep(TEST_TIMEOUT).await;
        assert!(!first.is_open() && !second.is_open(), "nor when it has started again");
        host_ceremony_and_offer_share(&cluster, 3, 0).await;
        host_ceremony_and_offer_share(&cluster, 3, 2).await;
        assert!(first.is_open() && second.is_open());
    });
}

#[test]
fn sealing_a_sealed_node_again_keeps_its_ceremony() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let first = cluster.seal_node_manually(1).await;
        host_ceremony_and_offer_share(&cluster, 1, 0).await;
        cluster.seal_node_manually(1).await;
        host_ceremony_and_offer_share(&cluster, 1, 1).await;
        assert!(first.is_open());
    });
}

/// The first node has a share, but can accept no other, because its HSM no longer answers. Before that, the nodes in `seals` are sealed by
/// an operator.
async fn cluster_with_stuck_ceremony(seals: &[u64]) -> TestCluster {
    let cluster = TestCluster::start_initialized_with_options(&[1], true, false).await;
    let first = cluster.node(1);
    let view = cluster.node(1).ledger().view();
    host_ceremony_and_offer_share(&cluster, 1, 0).await;
    for n in seals {
        cluster.seal_node_manually(*n).await;
    }
    cluster.hsms[&1].set_disconnected(true);
    // Until the node has noticed.
    runtime::sleep(TEST_TIMEOUT).await;
    let refused =
        first.unsealer().accept_share_and_try_open(&cluster.build_share_offer(&first, 1), &view).await.unwrap_err();
    assert_eq!(refused, UnavailableReason::HsmUnavailable.into());
    cluster
}

#[test]
fn a_ceremony_is_found_again_when_its_host_can_open_again() {
    run_with_paused_clock(async {
        let cluster = cluster_with_stuck_ceremony(&[]).await;
        let find_ceremony = async |n: u64| cluster.node(n).unsealer().find_waiting_ceremony().await.unwrap();
        for n in 1..=3 {
            assert!(find_ceremony(n).await.is_none(), "node {n} sends people elsewhere");
        }
        cluster.hsms[&1].set_disconnected(false);
        runtime::sleep(TEST_TIMEOUT).await;
        assert_eq!(find_ceremony(2).await.map(|begun| begun.progress.accepted.len()), Some(1));
    });
}

#[test]
fn stuck_ceremony_forwards_its_shares_to_another_node() {
    run_with_paused_clock(async {
        let cluster = cluster_with_stuck_ceremony(&[]).await;
        host_ceremony_and_offer_share(&cluster, 2, 1).await;
        for n in 2..=3 {
            let mut open = cluster.node(n).service().seal.subscribe();
            let opened = runtime::timeout(TEST_TIMEOUT, open.wait_for(|open| open.then_some(()))).await;
            assert!(matches!(opened, Ok(Ok(()))), "node {n}");
        }
        assert!(!cluster.node(1).is_open());
    });
}

#[test]
fn shares_are_not_forwarded_to_node_sealed_after_they_were_offered() {
    run_with_paused_clock(async {
        let cluster = cluster_with_stuck_ceremony(&[2]).await;
        host_ceremony_and_offer_share(&cluster, 2, 1).await;
        runtime::sleep(TEST_TIMEOUT).await;
        assert!(!cluster.node(2).is_open(), "one custodian has come since");
        host_ceremony_and_offer_share(&cluster, 2, 2).await;
        assert!(cluster.node(2).is_open());
    });
}

/// An attacker in a member's place claims that custodians have offered shares to it.
#[test]
fn reported_progress_needs_a_signature_of_each_custodian() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        host_ceremony_and_offer_share(&cluster, 2, 0).await;
        let found = cluster.node(1).unsealer().find_waiting_ceremony().await.unwrap().unwrap();
        assert_eq!(found.progress.accepted.len(), 1);
        let custodians = cluster.node(1).service().read_custodians_record(&cluster.node(1).ledger().view()).unwrap();
        let mut presented = cluster.node(2).unsealer().ceremony.lock().as_ref().unwrap().presented_shares();
        presented.push(PresentedShare { index: 2, ..presented[0].clone() });
        assert!(CeremonyProgress::from_reported_shares(&found.signed_key.key, &custodians, &presented[..1]).is_some());
        assert!(CeremonyProgress::from_reported_shares(&found.signed_key.key, &custodians, &presented).is_none());
        let twice = [presented[0].clone(), presented[0].clone()];
        assert!(CeremonyProgress::from_reported_shares(&found.signed_key.key, &custodians, &twice).is_none());
    });
}

#[test]
fn shares_are_not_forwarded_to_an_empty_ceremony() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let second = cluster.node(2);
        let view = cluster.node(2).ledger().view();
        second.unsealer().host_ceremony_unless_running(&cluster.admin.identity, &view).unwrap();
        runtime::sleep(Duration::from_secs(1)).await;
        host_ceremony_and_offer_share(&cluster, 3, 1).await;
        let mut passed = cluster.build_share_offer(&second, 1);
        passed.passed_on = Some(Duration::ZERO);
        let refused = second.unsealer().accept_share_and_try_open(&passed, &view).await.unwrap_err();
        assert_eq!(
            refused,
            Error::InvalidRequest(InvalidRequest::NoCeremony),
            "nobody has been here since it was sealed"
        );
        runtime::sleep(Duration::from_secs(10)).await;
        assert_eq!(cluster.node(3).unsealer().hosted_ceremony_progress().unwrap().accepted.len(), 1);
        host_ceremony_and_offer_share(&cluster, 2, 0).await;
        let again = second.unsealer().accept_share_and_try_open(&cluster.build_share_offer(&second, 0), &view).await;
        assert!(
            matches!(again, Err(Error::InvalidRequest(InvalidRequest::Share(why))) if why.reason == ShareRefusalReason::Duplicate)
        );
    });
}

#[test]
fn share_offered_after_the_last_one_is_reported_as_not_needed() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let node = cluster.node(2);
        let view = cluster.node(2).ledger().view();
        host_ceremony_and_offer_share(&cluster, 2, 0).await;
        // Sent before another share is accepted.
        let late = cluster.build_share_offer(&node, 2);
        host_ceremony_and_offer_share(&cluster, 2, 1).await;
        assert!(node.is_open());
        let refused = node.unsealer().accept_share_and_try_open(&late, &view).await.unwrap_err();
        let Error::InvalidRequest(error) = refused else { panic!("{refused:?}") };
        assert_eq!(error.kind(), InvalidRequestKind::ShareNotNeeded);
    });
}

#[test]
fn shares_are_wiped_when_ceremony_expires() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        host_ceremony_and_offer_share(&cluster, 2, 0).await;
        let unsealer = cluster.node(2).unsealer().clone();
        cluster.kill_node(1);
        cluster.kill_node(3);

        // In steps, because an hour of Raft's timers takes half a minute to simulate.
        let end = runtime::now() + Duration::from_millis(CEREMONY_MS) - 2 * TEST_TIMEOUT;
        while runtime::now() < end {
            tokio::time::advance(end.remaining().min(Duration::from_secs(1))).await;
        }
        runtime::sleep(TEST_TIMEOUT).await;
        assert!(unsealer.ceremony.lock().is_some());
        runtime::sleep(2 * TEST_TIMEOUT).await;
        assert!(unsealer.ceremony.lock().is_none(), "not only out of sight");
    });
}
