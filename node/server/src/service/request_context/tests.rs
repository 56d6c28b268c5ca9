//! Errors that callers receive without a majority, or before the cluster is initialized; records of a node that is being sealed.

use crate::node::NodeConfig;
use crate::test_cluster::{LIMIT, TestCluster, opens, simulate};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::{NodeId, TxnId};
use claviger_core::policy::Operation;
use claviger_env::runtime;
use std::time::Duration;

/// Lists the shares on node 1 with this deadline. Returns the error, and how long the answer took.
async fn asks_for_shares(cluster: &TestCluster, limit: Option<Duration>) -> (Option<Error>, Duration) {
    let (node, since) = (cluster.node(1), runtime::now());
    let ctx = node.service().ctx(Some(&cluster.admin.der), Operation::ListShares).within(limit);
    let why = node.unsealer().list_shares(&ctx, ()).await.err();
    (why, runtime::now() - since)
}

#[test]
fn without_a_majority_a_caller_hears_so_in_time() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        assert_eq!(asks_for_shares(&cluster, Some(Duration::from_secs(1))).await.0, None);
        cluster.cut(&[2, 3]);
        let (leader, second) = (NodeConfig::LEADER_WAIT, Duration::from_secs(1));
        // By the third call the node knows that it cannot answer.
        let calls =
            [(Some(second), second / 2, second), (None, leader, leader + second), (None, second / 8, second / 2)];
        for (limit, least, most) in calls {
            let (why, after) = asks_for_shares(&cluster, limit).await;
            assert_eq!(why, Some(UnavailableReason::NoQuorum.into()), "{limit:?}");
            assert!((least..most).contains(&after), "{limit:?}: after {after:?}");
        }
        let node = cluster.node(1);
        let ctx = node.service().ctx(Some(&cluster.admin.der), Operation::ListSlots);
        let slots = node.unsealer().list_slots(&ctx, ()).await.map(|slots| slots.len());
        assert_eq!(slots, Ok(1), "custodians want to know what opens the cluster");
        cluster.cut(&[]);
        node.ledger().read_index(LIMIT).await.unwrap();
        assert_eq!(asks_for_shares(&cluster, None).await.0, None);
    });
}

#[test]
fn refuses_at_once_what_only_a_cluster_can_do() {
    simulate(async {
        let cluster = TestCluster::built(&[], false, false).await;
        let (node, since) = (cluster.node(1), runtime::now());
        let ctx = |operation| node.service().ctx(Some(&cluster.admin.der), operation);
        for refused in [
            node.unsealer().rotate_root(&ctx(Operation::RotateRoot), None).await,
            node.unsealer().remove_slot(&ctx(Operation::RemoveSlot), ((1, NodeId(1)), None)).await,
            node.unsealer().require_slots(&ctx(Operation::RequireSlots), (true, None)).await,
        ] {
            assert_eq!(refused, Err(UnavailableReason::NotInitialized.into()));
        }
        assert_eq!(runtime::now() - since, Duration::ZERO);
    });
}

#[test]
fn change_names_its_key_although_the_node_was_sealed_before_the_record() {
    simulate(async {
        let cluster = TestCluster::founded().await;
        let node = cluster.node(1);
        opens(&cluster, &node).await.unwrap();
        let ctx = node.service().ctx(Some(&cluster.admin.der), Operation::UpdateKey);
        ctx.about(&"tenants/default/keys/a".parse().unwrap());
        let intent = ctx.intent();
        ctx.proposed(TxnId([1; 16]), &intent);
        cluster.seals_by_hand(1).await;
        let next = node.next_audit_record();
        ctx.finish(Ok(())).await.unwrap();
        let records = node.audit_records_from(next);
        let record = records.iter().find(|record| record.operation == Some(Operation::UpdateKey)).unwrap();
        assert!(record.resource.is_some() && record.resource == intent.resource);
    });
}
