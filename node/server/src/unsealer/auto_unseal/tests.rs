//! Which nodes their HSMs open, and which wait for custodians.

use super::*;
use crate::service::AutoUnsealState;
use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock, unseal_with_shares};
use crate::unsealer::{AddSlotRequest, RequireSlotsRequest, RetireMemberRequest};
use claviger_core::approval::ApprovalPolicy;
use claviger_core::decide::IdempotencyKey;
use claviger_core::error::InvalidRequest;
use claviger_core::name::{NodeId, RequestId};
use claviger_core::policy::Operation;
use claviger_env::fakes::{CounterEntropy, SoftHsm};

/// Longer than an HSM needs to open a node.
const AUTO_UNSEAL_WAIT: Duration = Duration::from_secs(60);

/// Adds a slot for the node's HSM.
async fn add_hsm_slot(cluster: &TestCluster, n: u64) -> Result<u64, Error> {
    let node = cluster.node(n);
    let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::AddSlot);
    node.unsealer()
        .add_slot_for_own_hsm(&ctx, AddSlotRequest { node: node.ledger().node_id(), idempotency_key: None })
        .await
        .map(|(slot, _)| slot)
}

async fn seal_all(cluster: &TestCluster) {
    let node = cluster.node(1);
    let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::SealAll);
    node.unsealer().seal_all(&ctx, ()).await.unwrap();
}

/// A cluster that custodians have opened, with an HSM slot for every node.
async fn open_cluster_with_hsm_slots(needed: bool) -> TestCluster {
    let cluster = TestCluster::start_initialized_with_options(&[1, 2, 3], needed, false).await;
    unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
    let mut slots = Vec::new();
    for n in 1..=3 {
        slots.push(add_hsm_slot(&cluster, n).await.unwrap());
    }
    assert_eq!(slots, [2, 3, 4]);
    cluster
}

async fn restart_all(cluster: &TestCluster) {
    (1..=3).for_each(|n| cluster.kill_node(n));
    for n in 1..=3 {
        cluster.start_node(n).await;
    }
}

/// Returns true if the node becomes open, or sealed, in time.
async fn wait_for_seal_state(cluster: &TestCluster, n: u64, open: bool) -> bool {
    let mut seen = cluster.node(n).service().seal.subscribe();
    matches!(runtime::timeout(AUTO_UNSEAL_WAIT, seen.wait_for(|now| (*now == open).then_some(()))).await, Ok(Ok(())))
}

#[test]
fn after_a_power_cut_every_node_opens_itself() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots(false).await;
        restart_all(&cluster).await;
        for n in 1..=3 {
            assert!(wait_for_seal_state(&cluster, n, true).await, "node {n}");
        }
        assert_eq!(cluster.node(1).unsealer().auto_unseal.last_hsm_probe_succeeded(), Some(true));
    });
}

#[test]
fn node_stays_sealed_without_hsm_slot_or_while_hsm_is_down() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_with_options(&[1, 2], false, false).await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        add_hsm_slot(&cluster, 1).await.unwrap();
        assert!(matches!(add_hsm_slot(&cluster, 3).await, Err(Error::InvalidRequest(_))), "it has no HSM");
        cluster.hsms[&1].set_disconnected(true);
        assert_eq!(add_hsm_slot(&cluster, 1).await, Err(UnavailableReason::HsmUnavailable.into()));
        restart_all(&cluster).await;
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        assert_eq!([1, 2, 3].map(|n| cluster.node(n).is_open()), [false; 3]);
        cluster.hsms[&1].set_disconnected(false);
        assert!(wait_for_seal_state(&cluster, 1, true).await, "it is back");
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        assert_eq!([2, 3].map(|n| cluster.node(n).is_open()), [false; 2], "what an HSM has opened opens no other");
    });
}

#[test]
fn each_node_reports_whether_it_could_open_itself() {
    use AutoUnsealState::*;
    run_with_paused_clock(async {
        let mut cluster = open_cluster_with_hsm_slots(false).await;
        let state = |cluster: &TestCluster, n| {
            let status = cluster.node(n).service().auto_unseal_status();
            (status.state, status.unlocked_slots)
        };
        assert_eq!(state(&cluster, 3), (Some(Ready), vec![4]), "at once after `slot add`");

        // Node 2 gets a new key, and node 3 loses its [hsm]. Custodians open both, as if nothing were wrong.
        let new_key = SoftHsm::new(CounterEntropy((77_u64 << 48).into()));
        cluster.hsms.insert(2, new_key);
        cluster.hsms.remove(&3);
        restart_all(&cluster).await;
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        let all = [Ready, WrongKey, NoHsm].map(Some);
        assert_eq!([1, 2, 3].map(|n| state(&cluster, n).0), all);
        unseal_with_shares(&cluster, &cluster.node(2)).await.unwrap();
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        assert_eq!([1, 2, 3].map(|n| state(&cluster, n).0), all);
        assert_eq!(add_hsm_slot(&cluster, 2).await, Ok(5));
        assert_eq!(state(&cluster, 2), (Some(Ready), vec![5]));

        for (is_away, expected) in [(true, HsmAway), (false, Ready)] {
            cluster.hsms[&1].set_disconnected(is_away);
            runtime::sleep(AUTO_UNSEAL_WAIT).await;
            assert_eq!(state(&cluster, 1).0, Some(expected));
        }
        cluster.seal_node_manually(1).await;
        assert_eq!(state(&cluster, 1).0, Some(NeedsCustodians));
    });
}

#[test]
fn add_slot_returns_existing_slot_of_the_hsm() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots(false).await;
        assert_eq!(add_hsm_slot(&cluster, 2).await, Ok(3));
        seal_all(&cluster).await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        assert_eq!(add_hsm_slot(&cluster, 2).await, Ok(3), "it opens the node again");
    });
}

#[test]
fn no_custodian_is_asked_to_approve_a_slot_for_an_hsm_that_does_not_work() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_with_options(&[1], false, false).await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let node = cluster.node(1);
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::SetApprovalPolicy);
        let policy = ApprovalPolicy::new(2, vec![Operation::AddSlot]).unwrap();
        node.service().set_approval_policy(&ctx, policy, None).await.unwrap();
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::AddSlot);
        let add_slot = || {
            let idempotency_key =
                IdempotencyKey::new(RequestId(entropy::draw_fresh(&*node.service().env.entropy).into_bytes()), &[1]);
            node.unsealer()
                .add_slot_for_own_hsm(&ctx, AddSlotRequest { node: NodeId(1), idempotency_key: Some(idempotency_key) })
        };
        cluster.hsms[&1].set_disconnected(true);
        assert_eq!(add_slot().await.err(), Some(UnavailableReason::HsmUnavailable.into()));
        cluster.hsms[&1].set_disconnected(false);
        assert!(matches!(add_slot().await, Err(Error::InvalidRequest(InvalidRequest::Unapproved(2, _)))));
    });
}

#[test]
fn manually_sealed_node_waits_for_custodians_even_after_restart() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots(false).await;
        cluster.seal_node_manually(2).await;
        for _ in 0..2 {
            runtime::sleep(AUTO_UNSEAL_WAIT).await;
            assert!(!cluster.node(2).is_open());
            cluster.kill_node(2);
            cluster.start_node(2).await;
        }
        unseal_with_shares(&cluster, &cluster.node(2)).await.unwrap();
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        cluster.kill_node(2);
        cluster.start_node(2).await;
        assert!(wait_for_seal_state(&cluster, 2, true).await, "people have opened it since");
    });
}

#[test]
fn hsm_opens_no_node_after_seal_all_until_custodians_have_unsealed() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots(false).await;
        seal_all(&cluster).await;
        restart_all(&cluster).await;
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        assert_eq!([1, 2, 3].map(|n| cluster.node(n).is_open()), [false; 3]);
        unseal_with_shares(&cluster, &cluster.node(3)).await.unwrap();
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        restart_all(&cluster).await;
        for n in 1..=3 {
            assert!(wait_for_seal_state(&cluster, n, true).await, "node {n}");
        }
    });
}

#[test]
fn node_that_requires_hsm_is_open_only_while_hsm_answers() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots(true).await;
        let hsm = cluster.hsms[&2].clone();
        for _ in 0..2 {
            hsm.set_disconnected(true);
            assert!(wait_for_seal_state(&cluster, 2, false).await);
            assert!(cluster.node(1).is_open() && cluster.node(3).is_open());
            hsm.set_disconnected(false);
            assert!(wait_for_seal_state(&cluster, 2, true).await);
        }
    });
}

#[test]
fn custodians_cannot_open_node_whose_required_hsm_is_down() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots(true).await;
        seal_all(&cluster).await;
        cluster.hsms[&1].set_disconnected(true);
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        assert_eq!(unseal_with_shares(&cluster, &cluster.node(1)).await, Err(UnavailableReason::HsmUnavailable.into()));
        unseal_with_shares(&cluster, &cluster.node(2)).await.unwrap();
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        assert_eq!([1, 2, 3].map(|n| cluster.node(n).is_open()), [false, true, true]);
        cluster.hsms[&1].set_disconnected(false);
        assert!(wait_for_seal_state(&cluster, 1, true).await, "custodians have opened the cluster since it was sealed");
    });
}

#[test]
fn hsm_opens_node_that_missed_root_rotation() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots(false).await;
        cluster.kill_node(3);
        let node = cluster.node(1);
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::RotateRoot);
        assert_eq!(node.unsealer().rotate_root(&ctx, None).await.map(|(root, _)| root), Ok(2));
        // Otherwise the open nodes would give it the root key.
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        let third = cluster.start_node(3).await;
        assert!(wait_for_seal_state(&cluster, 3, true).await);
        third.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        assert_eq!(third.service().seal.unsealed_keys().unwrap().root.number(), 2);
    });
}

/// Sets whether both kinds of slots are needed.
async fn set_require_both_slots(cluster: &TestCluster, both: bool) -> Result<u64, Error> {
    let node = cluster.node(1);
    let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::RequireSlots);
    let idempotency_key =
        IdempotencyKey::new(RequestId(entropy::draw_fresh(&*node.service().env.entropy).into_bytes()), &[both.into()]);
    node.unsealer()
        .set_whether_both_slot_kinds_needed(&ctx, RequireSlotsRequest { both, idempotency_key: Some(idempotency_key) })
        .await
        .map(|(root, _)| root)
}

/// The same, with the approval of as many custodians as open the cluster.
async fn set_require_both_slots_with_approval(cluster: &TestCluster, both: bool) -> Result<u64, Error> {
    let Err(Error::InvalidRequest(InvalidRequest::Unapproved(2, number))) = set_require_both_slots(cluster, both).await
    else {
        panic!("it does not wait for two of them")
    };
    for who in &cluster.custodians[..2] {
        cluster.approve_request(who, &number).await;
    }
    set_require_both_slots(cluster, both).await
}

#[test]
fn with_both_slots_required_custodians_need_a_node_with_working_hsm() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots(false).await;
        assert_eq!(set_require_both_slots_with_approval(&cluster, true).await, Ok(2));
        restart_all(&cluster).await;
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        assert_eq!([1, 2, 3].map(|n| cluster.node(n).is_open()), [false; 3], "no HSM opens alone");
        cluster.hsms[&1].set_disconnected(true);
        assert_eq!(unseal_with_shares(&cluster, &cluster.node(1)).await, Err(UnavailableReason::HsmUnavailable.into()));
        assert!(cluster.node(1).unsealer().ceremony.lock().as_ref().is_some_and(|c| c.progress().accepted.is_empty()));
        unseal_with_shares(&cluster, &cluster.node(2)).await.unwrap();
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        assert_eq!([1, 2, 3].map(|n| cluster.node(n).is_open()), [true; 3]);
        cluster.hsms[&1].set_disconnected(false);
        assert_eq!(set_require_both_slots_with_approval(&cluster, false).await, Ok(3));
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        restart_all(&cluster).await;
        for n in 1..=3 {
            assert!(wait_for_seal_state(&cluster, n, true).await, "node {n}");
        }
    });
}

/// A slot in the records may belong to an HSM that no longer works.
#[test]
fn with_both_slots_required_last_node_with_working_hsm_cannot_be_retired() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots(false).await;
        assert_eq!(set_require_both_slots_with_approval(&cluster, true).await, Ok(2));
        [1, 2].iter().for_each(|n| cluster.hsms[n].set_disconnected(true));
        let node = cluster.node(1);
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::RetireMember);
        let retire =
            || node.unsealer().retire_member(&ctx, RetireMemberRequest { node: NodeId(3), idempotency_key: None });
        assert_eq!(retire().await.err(), Some(InvalidRequest::LastHsm.into()));
        cluster.hsms[&2].set_disconnected(false);
        // With another working HSM it can be retired: the node may be stolen.
        cluster.demote_and_retire_node(3).await;
    });
}

#[test]
fn relayed_offer_returns_the_hosts_reason_for_not_opening() {
    run_with_paused_clock(async {
        let cluster = open_cluster_with_hsm_slots(true).await;
        seal_all(&cluster).await;
        let host = cluster.node(2);
        host.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        host.unsealer().host_ceremony_unless_running(&cluster.admin.identity, &host.ledger().view()).unwrap();
        cluster.hsms[&2].set_disconnected(true);
        runtime::sleep(AUTO_UNSEAL_WAIT).await;
        let relayed =
            cluster.node(1).unsealer().relay_share_offer_to_host(NodeId(2), cluster.build_share_offer(&host, 0)).await;
        assert_eq!(relayed.err(), Some(UnavailableReason::HsmUnavailable.into()));
    });
}
