//! Errors that callers receive without a majority, or before the cluster is initialized; records of a node that is being sealed.

use crate::config::NodeConfig;
use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock, unseal_with_shares};
use crate::unsealer::{RemoveSlotRequest, RequireSlotsRequest};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::{NodeId, TxnId};
use claviger_core::policy::Operation;
use claviger_env::runtime;
use std::time::Duration;

/// Lists the shares on node 1 with this deadline. Returns the error, and how long the answer took.
async fn list_shares_timed(cluster: &TestCluster, limit: Option<Duration>) -> (Option<Error>, Duration) {
    let node = cluster.node(1);
    let since = runtime::now();
    let ctx = node
        .service()
        .begin_request_for_certificate(Some(&cluster.admin.der), Operation::ListShares)
        .with_timeout(limit);
    let error = node.unsealer().list_shares(&ctx, ()).await.err();
    (error, runtime::now() - since)
}

#[test]
fn call_without_quorum_fails_with_no_quorum_before_its_deadline() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        assert_eq!(list_shares_timed(&cluster, Some(Duration::from_secs(1))).await.0, None);
        cluster.set_cut_off_nodes(&[2, 3]);
        let leader = NodeConfig::LEADER_WAIT;
        let second = Duration::from_secs(1);
        // By the third call the node knows that it cannot answer.
        let calls =
            [(Some(second), second / 2, second), (None, leader, leader + second), (None, second / 8, second / 2)];
        for (limit, least, most) in calls {
            let (error, after) = list_shares_timed(&cluster, limit).await;
            assert_eq!(error, Some(UnavailableReason::NoQuorum.into()), "{limit:?}");
            assert!((least..most).contains(&after), "{limit:?}: after {after:?}");
        }
        let node = cluster.node(1);
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::ListSlots);
        let slots = node.unsealer().list_slots(&ctx, ()).await.map(|slots| slots.len());
        assert_eq!(slots, Ok(1), "custodians want to know what opens the cluster");
        cluster.set_cut_off_nodes(&[]);
        node.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        assert_eq!(list_shares_timed(&cluster, None).await.0, None);
    });
}

#[test]
fn refuses_cluster_operations_at_once_before_initialization() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_uninitialized(&[], false, false).await;
        let node = cluster.node(1);
        let since = runtime::now();
        let ctx = |operation| node.service().begin_request_for_certificate(Some(&cluster.admin.der), operation);
        for refused in [
            node.unsealer().rotate_root(&ctx(Operation::RotateRoot), None).await,
            node.unsealer()
                .remove_hsm_slot_and_rotate_root(
                    &ctx(Operation::RemoveSlot),
                    RemoveSlotRequest { slot: 1, node: NodeId(1), idempotency_key: None },
                )
                .await,
            node.unsealer()
                .set_whether_both_slot_kinds_needed(
                    &ctx(Operation::RequireSlots),
                    RequireSlotsRequest { both: true, idempotency_key: None },
                )
                .await,
        ] {
            assert_eq!(refused, Err(UnavailableReason::NotInitialized.into()));
        }
        assert_eq!(runtime::now() - since, Duration::ZERO);
    });
}

#[test]
fn audit_record_names_its_key_even_if_the_node_was_sealed_meanwhile() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let node = cluster.node(1);
        unseal_with_shares(&cluster, &node).await.unwrap();
        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::UpdateKey);
        ctx.set_audited_key(&"tenants/default/keys/a".parse().unwrap());
        let intent = ctx.build_intent_audit_record();
        ctx.set_proposed_txn(TxnId([1; 16]), &intent);
        cluster.seal_node_manually(1).await;
        let next = node.next_audit_record_number();
        ctx.finish(Ok(())).await.unwrap();
        let records = node.audit_records_from(next);
        let record = records.iter().find(|record| record.operation == Some(Operation::UpdateKey)).unwrap();
        assert!(record.resource.is_some() && record.resource == intent.resource);
    });
}
