//! The only voter is lost, and the two nodes that followed it recover together.

use super::*;
use claviger_core::decide::MemberRoleRequest;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::member_list::Role;

/// Longest wait for a change that must reach several nodes.
const HEARD_WITHIN: Duration = Duration::from_secs(120);

async fn comes_about(what: &str, there: impl Fn() -> bool) {
    let until = runtime::now() + HEARD_WITHIN;
    while !there() {
        assert!(until.remaining() > Duration::ZERO, "{what}");
        runtime::sleep(Duration::from_millis(100)).await;
    }
}

/// Every node votes, is open, and has a slot for its HSM.
async fn attended() -> TestCluster {
    let cluster = TestCluster::founded_with(&[1, 2, 3], false, false).await;
    opens(&cluster, &cluster.node(1)).await.unwrap();
    comes_about("all are open", || (1..=3).all(|n| cluster.node(n).is_open())).await;
    for n in 1..=3 {
        let node = cluster.node(n);
        let ctx = node.service().ctx(Some(&cluster.admin.der), Operation::AddSlot);
        node.unsealer().add_slot(&ctx, (NodeId(n), None)).await.unwrap();
    }
    cluster
}

/// The same, but only node 1 votes.
async fn followed() -> TestCluster {
    let cluster = attended().await;
    for n in [3, 2] {
        let node = cluster.node(1);
        let ctx = node.service().ctx(Some(&cluster.admin.der), Operation::SetMemberRole);
        let req = || (MemberRoleRequest::one(NodeId(n), Role::Learner, None), None);
        let until = runtime::now() + HEARD_WITHIN;
        while let Err(why) = node.membership().set_member_role(&ctx, req()).await {
            assert!(why == UnavailableReason::Moving.into() && until.remaining() > Duration::ZERO, "{why:?}");
            runtime::sleep(Duration::from_secs(1)).await;
        }
    }
    let follows = |n: u64| {
        let ledger = cluster.node(n).ledger().clone();
        ledger.status().votes == [BTreeSet::from([NodeId(1)])]
            && FeatureLevel::of(&ledger.view()) == FeatureLevel::SUPPORTED
    };
    comes_about("node 1 alone votes", || (1..=3).all(follows)).await;
    cluster
}

/// The two remaining nodes, the one with the longer log first.
fn longer_first(cluster: &TestCluster) -> (u64, u64) {
    let end = |n: u64| cluster.node(n).ledger().log_end();
    if end(2) >= end(3) { (2, 3) } else { (3, 2) }
}

#[test]
fn two_that_followed_go_on_together_and_their_hsms_open_them() {
    simulate(async {
        let cluster = followed().await;
        cluster.kill(1);
        let (survivor, other) = longer_first(&cluster);
        let recovery = cluster.begins_with(survivor, &[other]).await.unwrap();
        assert!(recovery.reach.is_some_and(|reach| reach.revision > 0));
        cluster.consents(survivor, 0, &recovery).await.unwrap();
        assert!(wanted(cluster.begins(survivor).await).contains("custodians are signing"), "their signatures are kept");
        assert!(cluster.consents(survivor, 1, &recovery).await.unwrap().given);
        assert!(cluster.node(survivor).ended().await.why.contains("the custodians have given their mandate"));
        cluster.kill(survivor);
        let node = cluster.start(survivor).await;
        comes_about("its HSM opens it", || node.is_open()).await;
        let follower = cluster.node(other);
        comes_about("the other one follows", || follower.ledger().chain().generation() == 2).await;
        follower.ledger().read_index(LIMIT).await.unwrap();
        assert!(follower.is_open(), "it never was sealed");
        let roster = node.ledger().roster().unwrap();
        assert_eq!(roster.voters(), [NodeId(survivor)].into());
        assert_eq!(roster.present(), [survivor, other].map(NodeId).into());
        let back = cluster.start(1).await;
        assert!(back.ended().await.why.contains("was removed from its cluster"));
    });
}

#[test]
fn refuses_to_let_nodes_stay_that_do_not_answer_or_could_not() {
    simulate(async {
        let cluster = followed().await;
        assert!(wanted(cluster.begins_with(2, &[3]).await).contains("most nodes of the cluster still answer"));
        for wrong in [2, 9] {
            assert!(wanted(cluster.begins_with(2, &[wrong]).await).contains("is no other member"));
        }
        cluster.kill(1);
        let (survivor, other) = longer_first(&cluster);
        let recovery = cluster.begins_with(survivor, &[other]).await.unwrap();
        cluster.kill(other);
        assert!(wanted(cluster.consents(survivor, 0, &recovery).await).contains("does not answer"));
        assert!(cluster.begins(survivor).await.is_ok(), "it can go on alone");
    });
}

#[test]
fn a_node_that_stays_can_be_restarted_while_custodians_sign() {
    simulate(async {
        let cluster = followed().await;
        cluster.kill(1);
        let (survivor, other) = longer_first(&cluster);
        let recovery = cluster.begins_with(survivor, &[other]).await.unwrap();
        cluster.consents(survivor, 0, &recovery).await.unwrap();
        cluster.kill(other);
        assert!(wanted(cluster.consents(survivor, 1, &recovery).await).contains("does not answer"));
        let follower = cluster.start(other).await;
        let until = runtime::now() + HEARD_WITHIN;
        while let Err(why) = cluster.consents(survivor, 1, &recovery).await {
            assert!(until.remaining() > Duration::ZERO, "{why:?}");
            runtime::sleep(Duration::from_secs(1)).await;
        }
        cluster.node(survivor).ended().await;
        cluster.kill(survivor);
        cluster.start(survivor).await;
        comes_about("its HSM opens it", || cluster.node(survivor).is_open()).await;
        comes_about("the other one follows and is open", || follower.is_open()).await;
        assert_eq!(follower.ledger().chain().generation(), 2);
    });
}

/// If the others do not answer for a moment, that must not end a living cluster.
#[test]
fn refuses_to_go_on_by_its_hsm_once_another_voter_was_back() {
    simulate(async {
        let cluster = attended().await;
        let survivor = cluster.leader();
        let others: Vec<u64> = (1..=3).filter(|n| *n != survivor).collect();
        others.iter().for_each(|n| cluster.kill(*n));
        let recovery = cluster.begins(survivor).await.unwrap();
        cluster.consents(survivor, 0, &recovery).await.unwrap();
        assert!(cluster.consents(survivor, 1, &recovery).await.unwrap().given);
        cluster.node(survivor).ended().await;
        cluster.kill(survivor);
        cluster.start(others[0]).await;
        let node = cluster.start(survivor).await;
        comes_about("it leaves it to people", || node.unsealer().auto_unseal.waits_for_people()).await;
        cluster.kill(others[0]);
        runtime::sleep(HEARD_WITHIN).await;
        assert_eq!((node.ledger().chain().generation(), node.is_open()), (1, false));
        opens(&cluster, &node).await.unwrap();
        assert_eq!((node.ledger().chain().generation(), node.is_open()), (2, true));
    });
}

#[test]
fn refuses_a_recovery_grant_with_others_while_members_may_run_the_first_release() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        assert!(wanted(cluster.begins_with(1, &[2]).await).contains("some members may run a release"));
    });
}
