//! A leadership transfer whose preferred target has just crashed.

use claviger_core::name::NodeId;
use claviger_core::txn::TxnOutcome;
use claviger_ledger::LedgerTimings;
use claviger_sim::disk::DiskDurability;
use claviger_sim::ledger_only::cluster::LedgerCluster;
use claviger_sim::network::NetworkFaultOptions;
use claviger_sim::trace::Trace;
use std::sync::Arc;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(10);

async fn assert_transfer_skips_crashed_target() {
    let trace = Arc::new(Trace::new(1, None));
    let mut cluster =
        LedgerCluster::new(1, LedgerTimings::default(), trace, NetworkFaultOptions::NO_FAULTS, DiskDurability::Honest);
    for n in 1..=3 {
        cluster.start_node(NodeId(n)).await.unwrap();
    }
    assert_eq!(cluster.initialize_with_genesis().await, TxnOutcome::Accepted(1));
    let old = cluster.leader().unwrap();
    let ledger = cluster.ledger_of_node(old).unwrap();
    let checkpoint = |of: NodeId| {
        let ledger = cluster.ledger_of_node(of).unwrap();
        cluster.run_on_node(of, async move { ledger.propose_checkpoint(LIMIT).await })
    };
    assert!(matches!(checkpoint(old).await, Some(Ok(TxnOutcome::Accepted(_)))));
    let matched = ledger.status().matched;
    let target = matched.into_iter().filter(|(node, _)| *node != old).max_by_key(|(_, at)| *at).unwrap().0;
    cluster.crash_node(target).await;
    let transferred = cluster.run_on_node(old, async move { ledger.transfer_leader(LIMIT).await }).await;
    assert_eq!(transferred, Some(Ok(())));
    let new = cluster.leader().unwrap();
    assert!(new != old && new != target, "{new}");
    let ledger = cluster.ledger_of_node(new).unwrap();
    let written = cluster.run_on_node(new, async move { ledger.propose_checkpoint(LIMIT).await }).await;
    assert!(matches!(written, Some(Ok(TxnOutcome::Accepted(_)))), "{written:?}");
}

#[test]
fn transfer_picks_another_node_if_the_target_crashed() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(assert_transfer_skips_crashed_target());
}
