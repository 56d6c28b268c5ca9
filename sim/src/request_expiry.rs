//! Advances cluster time by a day. All request ids of the run expire, and one cleanup round must remove them from the
//! state.

use crate::invariants::Invariant;
use crate::simulation::Simulation;
use claviger_core::decide::REQUEST_KEPT_MS;
use claviger_core::record::{Collection, RecordView, Table, TenantTag};
use claviger_core::txn::TxnOutcome;
use std::time::Duration;

/// A node's pause between two cleanup rounds, plus time for a round whose changes are delayed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(240);

/// Checks that expired requests are removed. Runs last, in a third of all runs.
pub async fn maybe_check_expired_requests_removed(sim: &Simulation) -> Option<()> {
    let process = sim.cluster.running_processes().into_iter().find(|process| process.node.is_open());
    let process = process.filter(|_| sim.new_prng_for_purpose("a day passes").is_true_once_in(3))?;
    let ledger = process.node.ledger().clone();
    let tomorrow = ledger.applied_position().cluster_time.plus_ms(REQUEST_KEPT_MS);
    let moved =
        process.context.spawn(async move { ledger.advance_cluster_time(tomorrow, Duration::from_secs(10)).await });
    let TxnOutcome::Accepted(_) = moved.await.ok()??.ok()? else { return None };
    let requests = Collection { table: Table::Request, tenant: TenantTag::default() };
    let is_empty = || process.node.ledger().view().scan_collection(&requests, None, 1).is_empty();
    let until = tokio::time::Instant::now() + CLEANUP_TIMEOUT;
    while !is_empty() && tokio::time::Instant::now() < until {
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    sim.cluster
        .running_process(process.id)
        .filter(|now| now.incarnation == process.incarnation && now.node.is_open())?;
    sim.violations
        .report_unless(Invariant::BoundedState, is_empty(), || format!("node {} keeps expired requests", process.id));
    Some(())
}
