//! The outcome that a proposer receives must be what really happens.

use claviger_core::name::{NodeId, TxnId};
use claviger_core::record::RecordView;
use claviger_core::txn::{Effect, Precondition, Put, Txn, TxnOutcome};
use claviger_ledger::{Ledger, LedgerTimings, ProposeFailed};
use claviger_sim::disk::DiskDurability;
use claviger_sim::ledger_only::cluster::{LedgerCluster, record_key_of_register};
use claviger_sim::network::NetworkFaultOptions;
use claviger_sim::trace::Trace;
use std::sync::Arc;
use std::time::Duration;

const FAIR: NetworkFaultOptions = NetworkFaultOptions::NO_FAULTS;

fn txn_that_writes_one_register(ledger: &Ledger, key: u64) -> Txn {
    let (record, position) = (record_key_of_register(key), ledger.applied_position());
    Txn {
        id: TxnId([key as u8; 16]),
        txn_count: position.txn_count,
        decided_at: position.cluster_time,
        preconditions: vec![Precondition::Exact(record, ledger.view().version(&record))],
        puts: vec![Put { key: record, value: vec![key as u8; 8] }],
        deletes: vec![],
        effect: Effect::Records,
    }
}

/// Regression test. Two transactions waited in one batch while there was no leader. The one with the short timeout was
/// reported as definitely failed, and then the whole batch was committed for the other one.
async fn assert_timed_out_txn_is_never_applied() {
    let trace = Arc::new(Trace::new(1116, None));
    let mut cluster = LedgerCluster::new(1116, LedgerTimings::default(), trace, FAIR, DiskDurability::Honest);
    for n in 1..=3 {
        cluster.start_node(NodeId(n)).await.unwrap();
    }
    assert_eq!(cluster.initialize_with_genesis().await, TxnOutcome::Accepted(1));
    // An isolated leader accepts nothing once its lease has expired, and knows no other leader.
    let here = cluster.leader().unwrap();
    let ledger = cluster.ledger_of_node(here).unwrap();
    let others = (1..=3).map(NodeId).filter(|n| *n != here);
    others.for_each(|other| {
        cluster.network.cut_link(here, other);
        cluster.network.cut_link(other, here);
    });
    tokio::time::sleep(Duration::from_secs(10)).await;
    let context = cluster.runtime_context_of_node(here).unwrap();
    let propose = |key, limit| {
        let (ledger, txn) = (ledger.clone(), txn_that_writes_one_register(&ledger, key));
        context.spawn(async move { ledger.propose(txn, Duration::from_secs(limit)).await })
    };
    let (impatient, patient) = (propose(2, 1), propose(4, 60));
    let result = impatient.await.unwrap();
    cluster.network.heal_partitions();
    assert!(matches!(patient.await.unwrap(), Ok(TxnOutcome::Accepted(_))));
    assert_eq!(result, Err(ProposeFailed::NoQuorum));
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(ledger.txn_outcome(&TxnId([2; 16])), None);
    assert_eq!(ledger.view().version(&record_key_of_register(2)), 0);
}

#[test]
fn proposal_reported_as_failed_is_never_applied_later() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(assert_timed_out_txn_is_never_applied());
}
