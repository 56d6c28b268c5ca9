//! The only voter is lost, and the two nodes that followed it recover together.

use super::*;
use crate::unsealer::AddSlotRequest;
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::decide::MemberRoleRequest;
use claviger_core::feature_level::FeatureLevel;

/// Longest wait for a change that must reach several nodes.
const PROPAGATION_WAIT: Duration = Duration::from_secs(120);

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let until = runtime::now() + PROPAGATION_WAIT;
    while !condition() {
        assert!(until.remaining() > Duration::ZERO, "{what}");
        runtime::sleep(Duration::from_millis(100)).await;
    }
}

/// Every node votes, is open, and has a slot for its HSM.
async fn open_cluster_with_hsm_slots() -> TestCluster {
    let cluster = TestCluster::start_initialized_with_options(&[1, 2, 3], false, false).await;
    unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
    wait_until("all are open", || (1..=3).all(|n| cluster.node(n).is_open())).await;
    for n in 1..=3 {
        let node = cluster.node(n);
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::AddSlot);
        node.unsealer()
            .add_slot_for_own_hsm(&ctx, AddSlotRequest { node: NodeId(n), idempotency_key: None })
            .await
            .unwrap();
    }
    cluster
}

/// The same, but only node 1 votes.
async fn cluster_with_single_voter() -> TestCluster {
    let cluster = open_cluster_with_hsm_slots().await;
    for n in [3, 2] {
        let node = cluster.node(1);
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::SetMemberRole);
        let req = || MemberRoleRequest::for_one_node(NodeId(n), MemberRole::Learner, None);
        let until = runtime::now() + PROPAGATION_WAIT;
        while let Err(error) = node.membership().set_member_role(&ctx, req(), None).await {
            assert!(
                error == UnavailableReason::MembersChanging.into() && until.remaining() > Duration::ZERO,
                "{error:?}"
            );
            runtime::sleep(Duration::from_secs(1)).await;
        }
    }
    let follows = |n: u64| {
        let ledger = cluster.node(n).ledger().clone();
        ledger.status().voter_sets == [BTreeSet::from([NodeId(1)])]
            && FeatureLevel::from_view(&ledger.view()) == FeatureLevel::SUPPORTED
    };
    wait_until("node 1 alone votes", || (1..=3).all(follows)).await;
    cluster
}

#[test]
fn workload_does_not_see_the_addresses_that_a_recovery_has_probed() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots().await;
        let node = cluster.node(1);
        wait_until("workloads may call", || node.ledger().view().feature_level() >= FeatureLevel::TEAMS).await;
        cluster.set_cut_off_nodes(&[1]);
        cluster.begin_recovery(1).await.unwrap();
        assert!(!cluster.get_recovery(1).await.unwrap().answers.is_empty());
        let pod = crate::test_cluster::new_certificate("spiffe://mesh/ns/shop/sa/api");
        let ctx = node.service().begin_request_for_certificate(Some(&pod), Operation::GetRecovery);
        assert!(node.unsealer().get_pending_recovery_status(&ctx, ()).await.unwrap().answers.is_empty());
    });
}

/// The two remaining nodes, the one with the longer log first.
fn survivors_by_log_length(cluster: &TestCluster) -> (u64, u64) {
    let end = |n: u64| cluster.node(n).ledger().log_end();
    if end(2) >= end(3) { (2, 3) } else { (3, 2) }
}

#[test]
fn two_learners_recover_together_and_are_opened_without_shares() {
    run_with_paused_clock(async {
        let cluster = cluster_with_single_voter().await;
        cluster.kill_node(1);
        let (survivor, other) = survivors_by_log_length(&cluster);
        let recovery = cluster.begin_recovery_with_staying(survivor, &[other]).await.unwrap();
        assert!(recovery.recency.is_some_and(|reach| reach.revision.0 > 0));
        cluster.sign_mandate(survivor, 0, &recovery).await.unwrap();
        assert!(
            refusal_message(cluster.begin_recovery(survivor).await).contains("custodians are signing"),
            "their signatures are kept"
        );
        assert!(cluster.sign_mandate(survivor, 1, &recovery).await.unwrap().is_complete);
        assert!(
            cluster.node(survivor).wait_for_exit().await.reason.contains("the custodians have given their mandate")
        );
        cluster.kill_node(survivor);
        let node = cluster.start_node(survivor).await;
        wait_until("its HSM opens it", || node.is_open()).await;
        let follower = cluster.node(other);
        wait_until("the other one follows", || follower.ledger().config_chain().generation() == 2).await;
        follower.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        assert!(follower.is_open(), "it never was sealed");
        let member_list = node.ledger().member_list().unwrap();
        assert_eq!(member_list.voters(), [NodeId(survivor)].into());
        assert_eq!(member_list.voters_and_learners(), [survivor, other].map(NodeId).into());
        let back = cluster.start_node(1).await;
        assert!(back.wait_for_exit().await.reason.contains("was removed from its cluster"));
    });
}

#[test]
fn recovery_reports_the_revision_of_the_log_when_a_crash_has_set_the_state_back() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots().await;
        let survivor = cluster.leader();
        let service = cluster.node(survivor).service().clone();
        let ctx = service.begin_request_for_certificate(Some(&cluster.admin.der), Operation::CreateKey);
        let req = crate::service::CreateKeyParams {
            name: "tenants/acme/keys/last".parse().unwrap(),
            algorithm: claviger_core::keys::key::Algorithm::Aes256Gcm,
            labels: Default::default(),
            options: Default::default(),
            idempotency_key: None,
        };
        service.create_key(&ctx, req).await.unwrap();
        let acknowledged = service.ledger.view().applied_position().revision;
        (1..=3).for_each(|n| cluster.kill_node(n));
        let node = cluster.start_node(survivor).await;
        assert!(node.ledger().view().applied_position().revision < acknowledged);
        assert_eq!(cluster.begin_recovery(survivor).await.unwrap().recency.unwrap().revision, acknowledged);
    });
}

#[test]
fn refuses_staying_nodes_that_are_silent_or_not_other_members() {
    run_with_paused_clock(async {
        let cluster = cluster_with_single_voter().await;
        assert!(
            refusal_message(cluster.begin_recovery_with_staying(2, &[3]).await)
                .contains("most nodes of the cluster still answer")
        );
        for wrong in [2, 9] {
            assert!(
                refusal_message(cluster.begin_recovery_with_staying(2, &[wrong]).await)
                    .contains("is this node itself or not a member")
            );
        }
        cluster.kill_node(1);
        let (survivor, other) = survivors_by_log_length(&cluster);
        let recovery = cluster.begin_recovery_with_staying(survivor, &[other]).await.unwrap();
        cluster.kill_node(other);
        assert!(refusal_message(cluster.sign_mandate(survivor, 0, &recovery).await).contains("does not answer"));
        assert!(cluster.begin_recovery(survivor).await.is_ok(), "it can go on alone");
    });
}

#[test]
fn a_node_that_stays_can_be_restarted_while_custodians_sign() {
    run_with_paused_clock(async {
        let cluster = cluster_with_single_voter().await;
        cluster.kill_node(1);
        let (survivor, other) = survivors_by_log_length(&cluster);
        let recovery = cluster.begin_recovery_with_staying(survivor, &[other]).await.unwrap();
        cluster.sign_mandate(survivor, 0, &recovery).await.unwrap();
        cluster.kill_node(other);
        assert!(refusal_message(cluster.sign_mandate(survivor, 1, &recovery).await).contains("does not answer"));
        let follower = cluster.start_node(other).await;
        let until = runtime::now() + PROPAGATION_WAIT;
        while let Err(error) = cluster.sign_mandate(survivor, 1, &recovery).await {
            assert!(until.remaining() > Duration::ZERO, "{error:?}");
            runtime::sleep(Duration::from_secs(1)).await;
        }
        cluster.node(survivor).wait_for_exit().await;
        cluster.kill_node(survivor);
        cluster.start_node(survivor).await;
        wait_until("its HSM opens it", || cluster.node(survivor).is_open()).await;
        wait_until("the other one follows and is open", || follower.is_open()).await;
        assert_eq!(follower.ledger().config_chain().generation(), 2);
    });
}

/// If the others do not answer for a moment, that must not end a living cluster.
#[test]
fn refuses_recovery_by_hsm_once_another_voter_was_back() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots().await;
        let survivor = cluster.leader();
        let others: Vec<u64> = (1..=3).filter(|n| *n != survivor).collect();
        others.iter().for_each(|n| cluster.kill_node(*n));
        let recovery = cluster.begin_recovery(survivor).await.unwrap();
        cluster.sign_mandate(survivor, 0, &recovery).await.unwrap();
        assert!(cluster.sign_mandate(survivor, 1, &recovery).await.unwrap().is_complete);
        cluster.node(survivor).wait_for_exit().await;
        cluster.kill_node(survivor);
        cluster.start_node(others[0]).await;
        let node = cluster.start_node(survivor).await;
        wait_until("it leaves it to people", || node.unsealer().auto_unseal.requires_custodians()).await;
        cluster.kill_node(others[0]);
        runtime::sleep(PROPAGATION_WAIT).await;
        assert_eq!((node.ledger().config_chain().generation(), node.is_open()), (1, false));
        unseal_with_shares(&cluster, &node).await.unwrap();
        assert_eq!((node.ledger().config_chain().generation(), node.is_open()), (2, true));
    });
}

#[test]
fn refuses_mandate_with_staying_nodes_while_members_may_run_first_release() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        assert!(
            refusal_message(cluster.begin_recovery_with_staying(1, &[2]).await)
                .contains("some members may run a release")
        );
    });
}
