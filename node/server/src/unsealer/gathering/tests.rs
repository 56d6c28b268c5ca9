use crate::test_cluster::{LIMIT, TestCluster, opens, simulate};
use crate::unsealer::ceremony::CEREMONY_MS;
use claviger_core::custody::ceremony::{Progress, ShareWhy};
use claviger_core::custody::transcript::Presented;
use claviger_core::error::{Error, InvalidRequest, InvalidRequestKind, UnavailableReason};
use claviger_env::runtime;
use std::time::Duration;

/// A custodian offers a share to a node, which begins a ceremony if it hosts none.
async fn brings(cluster: &TestCluster, n: u64, custodian: usize) {
    let (node, unsealer) = (cluster.node(n), cluster.node(n).unsealer().clone());
    let view = node.ledger().view();
    unsealer.host_ceremony(&cluster.admin.identity, &view).unwrap();
    unsealer.take_share(&cluster.offer(&node, custodian), &view).await.unwrap();
}

#[test]
fn shares_that_came_to_nodes_apart_open_the_cluster_when_these_meet() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        // Reads still work, but this node does not learn of the other ceremony.
        cluster.hub.deaf.lock().insert(3);
        brings(&cluster, 2, 0).await;
        runtime::sleep(Duration::from_secs(1)).await;
        brings(&cluster, 3, 1).await;
        assert!((1..=3).all(|n| !cluster.node(n).is_open()));
        cluster.hub.deaf.lock().clear();
        for n in 1..=3 {
            let mut open = cluster.node(n).service().seal.follow();
            let opened = runtime::timeout(LIMIT, open.until(|open| open.then_some(()))).await;
            assert!(matches!(opened, Ok(Ok(()))), "node {n}");
        }
        assert!(cluster.node(3).unsealer().hosted_progress().is_none(), "its share was spent elsewhere");
    });
}

/// Two custodians offer shares at two nodes that cannot reach each other at first. `stay`: whether each share must stay there.
async fn apart(stay: [bool; 2]) -> TestCluster {
    let cluster = TestCluster::founded().await;
    cluster.hub.deaf.lock().insert(3);
    for (custodian, stays) in stay.into_iter().enumerate() {
        let node = cluster.node(2 + custodian as u64);
        node.unsealer().host_ceremony(&cluster.admin.identity, &node.ledger().view()).unwrap();
        let offer = cluster.offer_that(&node, custodian, stays);
        node.unsealer().take_share(&offer, &node.ledger().view()).await.unwrap();
        runtime::sleep(Duration::from_secs(1)).await;
    }
    cluster.hub.deaf.lock().clear();
    runtime::sleep(Duration::from_secs(10)).await;
    cluster
}

#[test]
fn shares_that_may_go_elsewhere_come_to_those_that_may_not() {
    simulate(async {
        for stay in [[true, false], [false, true]] {
            let cluster = apart(stay).await;
            assert!((1..=3).all(|n| cluster.node(n).is_open()), "{stay:?}");
        }
        let cluster = apart([true, true]).await;
        assert!((1..=3).all(|n| !cluster.node(n).is_open()));
        let at = |n: u64| cluster.node(n).unsealer().hosted_progress().unwrap().accepted.len();
        assert_eq!((at(2), at(3)), (1, 1), "each is where its holder wanted it");
    });
}

/// The shares were used once. A node that is sealed later needs the full number of custodians again.
#[test]
fn shares_that_stay_count_no_more_when_the_cluster_was_opened_elsewhere() {
    simulate(async {
        let cluster = apart([true, true]).await;
        brings(&cluster, 2, 1).await;
        assert!((1..=3).all(|n| cluster.node(n).is_open()));
        let first = cluster.seals_by_hand(1).await;
        runtime::sleep(Duration::from_secs(10)).await;
        brings(&cluster, 3, 2).await;
        assert!(!first.is_open(), "one custodian has come since");
        brings(&cluster, 3, 1).await;
        assert!(first.is_open());
    });
}

/// This holds even if only some of the shares were offered before the seal.
#[test]
fn who_is_sealed_by_hand_is_not_opened_with_shares_that_had_come_by_then() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        opens(&cluster, &cluster.node(1)).await.unwrap();
        cluster.kill(3);
        let third = cluster.start(3).await;
        third.ledger().read_index(LIMIT).await.unwrap();
        brings(&cluster, 3, 0).await;
        let first = cluster.seals_by_hand(1).await;
        cluster.seals_by_hand(2).await;
        // Longer than a request may travel: shares are assumed to be older by that much.
        runtime::sleep(LIMIT).await;
        brings(&cluster, 3, 1).await;
        assert!(third.is_open() && !first.is_open() && !cluster.node(2).is_open());
        cluster.kill(2);
        let second = cluster.start(2).await;
        runtime::sleep(LIMIT).await;
        assert!(!first.is_open() && !second.is_open(), "nor when it has started again");
        brings(&cluster, 3, 0).await;
        brings(&cluster, 3, 2).await;
        assert!(first.is_open() && second.is_open());
    });
}

#[test]
fn whoever_seals_a_sealed_node_again_ends_no_ceremony() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let first = cluster.seals_by_hand(1).await;
        brings(&cluster, 1, 0).await;
        cluster.seals_by_hand(1).await;
        brings(&cluster, 1, 1).await;
        assert!(first.is_open());
    });
}

/// The first node has a share, but can accept no other, because its HSM no longer answers. Before that, the nodes in `seals` are sealed by
/// an operator.
async fn stuck(seals: &[u64]) -> TestCluster {
    let cluster = TestCluster::founded_with(&[1], true, false).await;
    let (first, view) = (cluster.node(1), cluster.node(1).ledger().view());
    brings(&cluster, 1, 0).await;
    for n in seals {
        cluster.seals_by_hand(*n).await;
    }
    cluster.hsms[&1].take_out(true);
    // Until the node has noticed.
    runtime::sleep(LIMIT).await;
    let refused = first.unsealer().take_share(&cluster.offer(&first, 1), &view).await.unwrap_err();
    assert_eq!(refused, UnavailableReason::HsmAway.into());
    cluster
}

#[test]
fn a_ceremony_is_found_again_when_its_host_can_open_again() {
    simulate(async {
        let cluster = stuck(&[]).await;
        let finds = async |n: u64| cluster.node(n).unsealer().found_ceremony().await.unwrap();
        for n in 1..=3 {
            assert!(finds(n).await.is_none(), "node {n} sends people elsewhere");
        }
        cluster.hsms[&1].take_out(false);
        runtime::sleep(LIMIT).await;
        assert_eq!(finds(2).await.map(|begun| begun.progress.accepted.len()), Some(1));
    });
}

#[test]
fn shares_follow_their_custodians_from_a_node_that_cannot_open() {
    simulate(async {
        let cluster = stuck(&[]).await;
        brings(&cluster, 2, 1).await;
        for n in 2..=3 {
            let mut open = cluster.node(n).service().seal.follow();
            let opened = runtime::timeout(LIMIT, open.until(|open| open.then_some(()))).await;
            assert!(matches!(opened, Ok(Ok(()))), "node {n}");
        }
        assert!(!cluster.node(1).is_open());
    });
}

#[test]
fn shares_do_not_follow_to_a_node_that_was_sealed_since_they_came() {
    simulate(async {
        let cluster = stuck(&[2]).await;
        brings(&cluster, 2, 1).await;
        runtime::sleep(LIMIT).await;
        assert!(!cluster.node(2).is_open(), "one custodian has come since");
        brings(&cluster, 2, 2).await;
        assert!(cluster.node(2).is_open());
    });
}

/// An attacker in a member's place claims that custodians have offered shares to it.
#[test]
fn nobody_is_believed_to_have_come_who_has_not_signed_that() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        brings(&cluster, 2, 0).await;
        let found = cluster.node(1).unsealer().found_ceremony().await.unwrap().unwrap();
        assert_eq!(found.progress.accepted.len(), 1);
        let custodians = cluster.node(1).service().custodians(&cluster.node(1).ledger().view()).unwrap();
        let mut presented = cluster.node(2).unsealer().ceremony.lock().as_ref().unwrap().presented();
        presented.push(Presented { index: 2, ..presented[0].clone() });
        assert!(Progress::told(&found.signed.key, &custodians, &presented[..1]).is_some());
        assert!(Progress::told(&found.signed.key, &custodians, &presented).is_none());
        let twice = [presented[0].clone(), presented[0].clone()];
        assert!(Progress::told(&found.signed.key, &custodians, &twice).is_none());
    });
}

#[test]
fn shares_are_passed_on_to_nobody_who_has_none() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let (second, view) = (cluster.node(2), cluster.node(2).ledger().view());
        second.unsealer().host_ceremony(&cluster.admin.identity, &view).unwrap();
        runtime::sleep(Duration::from_secs(1)).await;
        brings(&cluster, 3, 1).await;
        let mut passed = cluster.offer(&second, 1);
        passed.passed_on = Some(Duration::ZERO);
        let refused = second.unsealer().take_share(&passed, &view).await.unwrap_err();
        assert_eq!(
            refused,
            Error::InvalidRequest(InvalidRequest::NoCeremony),
            "nobody has been here since it was sealed"
        );
        runtime::sleep(Duration::from_secs(10)).await;
        assert_eq!(cluster.node(3).unsealer().hosted_progress().unwrap().accepted.len(), 1);
        brings(&cluster, 2, 0).await;
        let again = second.unsealer().take_share(&cluster.offer(&second, 0), &view).await;
        assert!(
            matches!(again, Err(Error::InvalidRequest(InvalidRequest::Share(why))) if why.why == ShareWhy::Duplicate)
        );
    });
}

#[test]
fn whoever_comes_just_after_the_last_share_hears_that_it_was_not_needed() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let (node, view) = (cluster.node(2), cluster.node(2).ledger().view());
        brings(&cluster, 2, 0).await;
        // Sent before another share is accepted.
        let late = cluster.offer(&node, 2);
        brings(&cluster, 2, 1).await;
        assert!(node.is_open());
        let refused = node.unsealer().take_share(&late, &view).await.unwrap_err();
        let Error::InvalidRequest(why) = refused else { panic!("{refused:?}") };
        assert_eq!(why.kind(), InvalidRequestKind::ShareNotNeeded);
    });
}

#[test]
fn shares_are_wiped_when_the_time_of_their_ceremony_is_over() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        brings(&cluster, 2, 0).await;
        let unsealer = cluster.node(2).unsealer().clone();
        // An hour of their heartbeats would take minutes to simulate.
        cluster.kill(1);
        cluster.kill(3);
        runtime::sleep(Duration::from_millis(CEREMONY_MS) - LIMIT).await;
        assert!(unsealer.ceremony.lock().is_some());
        runtime::sleep(2 * LIMIT).await;
        assert!(unsealer.ceremony.lock().is_none(), "not only out of sight");
    });
}
