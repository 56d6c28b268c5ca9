//! Which nodes receive the root key after the last share.

use super::{START_GRACE, TRANSFER_RETRY_WINDOW, TransferReason};
use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock, unseal_with_shares};
use claviger_core::crypto::kem::KemSecret;
use claviger_core::custody::key_transport::OneTimeKey;
use claviger_core::name::NodeId;
use claviger_core::secret::Secret32;
use claviger_env::runtime;

#[test]
fn unreachable_peer_is_opened_when_it_becomes_reachable() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        cluster.set_cut_off_nodes(&[3]);
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let third = cluster.node(3);
        assert!(cluster.node(2).is_open() && !third.is_open());
        cluster.set_cut_off_nodes(&[]);
        let mut open = third.service().seal.subscribe();
        let opened = runtime::timeout(TEST_TIMEOUT, open.wait_for(|open| open.then_some(()))).await;
        assert!(matches!(opened, Ok(Ok(()))), "the shares that were brought open it too");
    });
}

#[test]
fn node_started_after_the_ceremony_stays_sealed() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        cluster.set_cut_off_nodes(&[3]);
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        cluster.kill_node(3);
        runtime::sleep(2 * START_GRACE).await;
        let third = cluster.start_node(3).await;
        cluster.set_cut_off_nodes(&[]);
        runtime::sleep(TRANSFER_RETRY_WINDOW).await;
        assert!(!third.is_open(), "it may have been sealed before it was started again");
    });
}

/// A node that missed a root key change is tried for ten minutes, and may be retired meanwhile.
#[test]
fn retired_member_gets_no_root_key_from_ongoing_retries() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let node = cluster.node(1);
        let unsealer = node.unsealer();
        let lineage = node.ledger().lineage().unwrap();
        let third = unsealer.other_active_members().into_iter().find(|member| member.node == NodeId(3)).unwrap();
        let public = KemSecret::from_seed(Secret32::copy_from(&[7; 32]).unwrap()).public_key();
        let key = OneTimeKey { lineage, to: NodeId(3), seal_epoch: 0, nonce: [1; 32], public };
        assert!(unsealer.encrypt_root_for_member(&third, &key, TransferReason::MissedRoot).is_ok());
        cluster.demote_and_retire_node(3).await;
        assert_eq!(
            unsealer.encrypt_root_for_member(&third, &key, TransferReason::MissedRoot).err().as_deref(),
            Some("it has left the cluster")
        );
    });
}
