//! Root key rotation, and which nodes receive the new key.

use super::{MISSED_ROOT_RETRY_WINDOW, TransferReason};
use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock, unseal_with_shares};
use claviger_core::custody::key_slot::RootKey;
use claviger_core::decide::{self, TxnContext};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::NodeId;
use claviger_core::policy::action::RotateRoot;
use claviger_core::policy::{Cluster, Operation};
use claviger_core::secret::Secret32;
use claviger_env::runtime;
use futures_util::poll;
use std::pin::pin;

/// Rotates the root key through that node.
async fn rotate_root(cluster: &TestCluster, n: u64) -> Result<u64, Error> {
    let node = cluster.node(n);
    let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::RotateRoot);
    node.unsealer().rotate_root(&ctx, None).await.map(|(root, _)| root)
}

/// Returns true if the node becomes open in time.
async fn wait_until_open(cluster: &TestCluster, n: u64) -> bool {
    let mut open = cluster.node(n).service().seal.subscribe();
    runtime::timeout(MISSED_ROOT_RETRY_WINDOW, open.wait_for(|open| open.then_some(()))).await.is_ok()
}

fn root_key_number_on_node(cluster: &TestCluster, n: u64) -> u32 {
    cluster.node(n).service().seal.unsealed_keys().unwrap().root.number()
}

async fn wait_for_catch_up(cluster: &TestCluster, nodes: &[u64]) {
    for n in nodes {
        cluster.node(*n).ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
    }
}

#[test]
fn root_rotation_keeps_nodes_open_and_shares_valid() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let mut open: Vec<_> = (1..=3).map(|n| cluster.node(n).service().seal.subscribe()).collect();
        assert_eq!((rotate_root(&cluster, 2).await, rotate_root(&cluster, 3).await), (Ok(2), Ok(3)));
        wait_for_catch_up(&cluster, &[1, 2, 3]).await;
        assert_eq!([1, 2, 3].map(|n| root_key_number_on_node(&cluster, n)), [3; 3]);
        for open in &mut open {
            assert!(poll!(pin!(open.changed())).is_pending(), "nobody was sealed meanwhile");
        }
        cluster.kill_node(1);
        let back = cluster.start_node(1).await;
        wait_for_catch_up(&cluster, &[1]).await;
        unseal_with_shares(&cluster, &back).await.unwrap();
        assert_eq!(root_key_number_on_node(&cluster, 1), 3);
    });
}

#[test]
fn root_rotation_reencrypts_records_and_drops_old_barrier_term() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        assert_eq!(rotate_root(&cluster, 1).await, Ok(2));
        wait_for_catch_up(&cluster, &[1, 2, 3]).await;
        let terms = |n: u64| cluster.node(n).service().seal.unsealed_keys().unwrap().keyring.barrier_term_count();
        assert_eq!([1, 2, 3].map(terms), [2; 3]);
        for n in 1..=3 {
            let mut position = cluster.node(n).ledger().subscribe_to_applied_position();
            while terms(n) > 1 {
                runtime::timeout(MISSED_ROOT_RETRY_WINDOW, position.changed()).await.unwrap().unwrap();
            }
        }
        cluster.kill_node(1);
        let back = cluster.start_node(1).await;
        wait_for_catch_up(&cluster, &[1]).await;
        unseal_with_shares(&cluster, &back).await.unwrap();
    });
}

#[test]
fn records_are_reencrypted_while_leader_is_sealed() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let leader = cluster.node(1).ledger().status().leader.expect("one leads").0;
        cluster.seal_node_manually(leader).await;
        let open = (1..=3).find(|n| *n != leader).unwrap();
        assert_eq!(rotate_root(&cluster, open).await, Ok(2));
        wait_for_catch_up(&cluster, &[open]).await;
        let terms = || cluster.node(open).service().seal.unsealed_keys().unwrap().keyring.barrier_term_count();
        let mut position = cluster.node(open).ledger().subscribe_to_applied_position();
        while terms() > 1 {
            runtime::timeout(MISSED_ROOT_RETRY_WINDOW, position.changed()).await.unwrap().unwrap();
        }
        assert_eq!(cluster.node(open).ledger().status().leader, Some(NodeId(leader)), "it leads all the time");
    });
}

#[test]
fn node_that_is_cut_off_prepares_no_root_key_that_would_seal_the_others() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        cluster.set_cut_off_nodes(&[3]);
        let prepared = cluster.node(3).unsealer().generate_and_distribute_next_root(None).await;
        assert_eq!(prepared.err(), Some(UnavailableReason::NoQuorum.into()));
        cluster.set_cut_off_nodes(&[]);
        wait_for_catch_up(&cluster, &[3]).await;
        assert_eq!(rotate_root(&cluster, 3).await, Ok(2));
    });
}

#[test]
fn node_that_missed_rotation_seals_itself_and_receives_new_root() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        cluster.set_cut_off_nodes(&[3]);
        assert_eq!(rotate_root(&cluster, 1).await, Ok(2));
        cluster.set_cut_off_nodes(&[]);
        wait_for_catch_up(&cluster, &[3]).await;
        assert!(wait_until_open(&cluster, 3).await);
        assert_eq!(root_key_number_on_node(&cluster, 3), 2);
    });
}

/// The leaving node may be stolen, and still receives the log entry that retires it before Raft removes it.
#[test]
fn retired_node_never_receives_the_new_root() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_with_slow_heartbeats(false).await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let leaves = cluster.node(3);
        cluster.demote_and_retire_node(3).await;
        wait_for_catch_up(&cluster, &[1, 2]).await;
        assert_eq!([1, 2].map(|n| root_key_number_on_node(&cluster, n)), [2; 2]);
        runtime::sleep(MISSED_ROOT_RETRY_WINDOW).await;
        assert!(
            leaves.service().seal.unsealed_keys().is_ok_and(|opened| opened.root.number() == 1) || !leaves.is_open()
        );
    });
}

/// A new barrier term leads to a new keyring, a minute after each root key.
#[test]
fn next_root_candidate_survives_a_keyring_change() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let node = cluster.node(1);
        let ctx = |operation| node.service().begin_request_for_certificate(Some(&cluster.admin.der), operation);
        let next = node.unsealer().generate_and_distribute_next_root(None).await.unwrap();
        node.unsealer().rotate_barrier(&ctx(Operation::RotateBarrier), None).await.unwrap();
        wait_for_catch_up(&cluster, &[1, 2, 3]).await;
        let decide = |txn_ctx: &TxnContext<'_>, permit, stamp, drbg: &mut _| {
            decide::rotate_root(txn_ctx, permit, &next, stamp, drbg)
        };
        let rotate_ctx = ctx(Operation::RotateRoot);
        let rotation = node.service().commit_change::<RotateRoot, u64>(&rotate_ctx, Cluster, None, decide);
        assert_eq!(rotation.await.map(|(root, _)| root), Ok(2));
        wait_for_catch_up(&cluster, &[1, 2, 3]).await;
        assert_eq!([1, 2, 3].map(|n| root_key_number_on_node(&cluster, n)), [2; 3], "nobody was sealed for want of it");
    });
}

#[test]
fn forged_root_candidates_do_not_displace_the_real_one() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let node = cluster.node(1);
        let next = node.unsealer().generate_and_distribute_next_root(None).await.unwrap();
        for (n, byte) in (1..=3).flat_map(|n| (0..9).map(move |byte| (n, byte))) {
            let made_up = RootKey::new(2, Secret32::copy_from(&[byte; 32]).unwrap());
            assert!(cluster.node(n).service().seal.add_next_root_candidate(NodeId(3), made_up));
        }
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::RotateRoot);
        let rotation =
            node.service().commit_change::<RotateRoot, u64>(&ctx, Cluster, None, |txn_ctx, permit, stamp, drbg| {
                decide::rotate_root(txn_ctx, permit, &next, stamp, drbg)
            });
        assert_eq!(rotation.await.map(|(root, _)| root), Ok(2));
        wait_for_catch_up(&cluster, &[1, 2]).await;
        assert_eq!([1, 2].map(|n| root_key_number_on_node(&cluster, n)), [2; 2]);
    });
}

/// A sealed node may be in the hands of a thief, who can send any message.
#[test]
fn peer_without_proof_of_previous_root_gets_no_new_root() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let first = cluster.node(1);
        let third = cluster.node(3);
        let member =
            first.unsealer().other_active_members().into_iter().find(|member| member.node == NodeId(3)).unwrap();
        let next = RootKey::new(2, Secret32::copy_from(&[7; 32]).unwrap());
        let share_age = first.unsealer().seal_history.lock().opening_share_age();
        for reason in [TransferReason::NextRoot(&next), TransferReason::MissedRoot] {
            assert_eq!(
                first.unsealer().try_send_root_key_once(&member, share_age, reason).await,
                Ok(true),
                "it is open"
            );
        }
        // The real program refuses shares that were offered before an operator sealed it; this node was not sealed by an operator.
        drop(third.service().seal.seal());
        for reason in [TransferReason::NextRoot(&next), TransferReason::MissedRoot] {
            let refused = first.unsealer().try_send_root_key_once(&member, share_age, reason).await.unwrap_err();
            assert_eq!(refused, "it has not proved that it held the previous root key");
        }
        assert!(!third.is_open());
    });
}

#[test]
fn proof_of_previous_root_expires_with_the_retry_window() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_with_slow_heartbeats(false).await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let first = cluster.node(1);
        let third = cluster.node(3);
        let member =
            first.unsealer().other_active_members().into_iter().find(|member| member.node == NodeId(3)).unwrap();
        let share_age = first.unsealer().seal_history.lock().opening_share_age();
        drop(third.service().seal.seal_for_missing_root());
        assert_eq!(
            first.unsealer().try_send_root_key_once(&member, share_age, TransferReason::MissedRoot).await,
            Ok(true),
            "it shows it"
        );
        runtime::sleep(MISSED_ROOT_RETRY_WINDOW + TEST_TIMEOUT).await;
        let refused =
            first.unsealer().try_send_root_key_once(&member, share_age, TransferReason::MissedRoot).await.unwrap_err();
        assert_eq!(refused, "it has not proved that it held the previous root key");
    });
}

#[test]
fn node_that_missed_several_rotations_receives_newest_root() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        cluster.set_cut_off_nodes(&[3]);
        assert_eq!((rotate_root(&cluster, 1).await, rotate_root(&cluster, 2).await), (Ok(2), Ok(3)));
        cluster.set_cut_off_nodes(&[]);
        wait_for_catch_up(&cluster, &[3]).await;
        assert!(wait_until_open(&cluster, 3).await);
        assert_eq!(root_key_number_on_node(&cluster, 3), 3);
    });
}

#[test]
fn root_rotation_does_not_open_manually_sealed_node() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_with_slow_heartbeats(false).await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let third = cluster.seal_node_manually(3).await;
        assert_eq!(rotate_root(&cluster, 1).await, Ok(2));
        runtime::sleep(MISSED_ROOT_RETRY_WINDOW).await;
        assert!(!third.is_open());
        unseal_with_shares(&cluster, &third).await.unwrap();
        assert_eq!(root_key_number_on_node(&cluster, 3), 2);
    });
}

#[test]
fn shares_offered_with_stale_view_unlock_the_newest_root() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let third = cluster.seal_node_manually(3).await;
        let before = third.ledger().view();
        assert_eq!(rotate_root(&cluster, 1).await, Ok(2));
        wait_for_catch_up(&cluster, &[3]).await;
        third.unsealer().host_ceremony_unless_running(&cluster.admin.identity, &before).unwrap();
        for custodian in [0, 1] {
            third
                .unsealer()
                .accept_share_and_try_open(&cluster.build_share_offer(&third, custodian), &before)
                .await
                .unwrap();
        }
        assert_eq!(root_key_number_on_node(&cluster, 3), 2);
    });
}
