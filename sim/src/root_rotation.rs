//! Workload that rotates the root key and the barrier key, during the planned faults.

use crate::api::ApiCall;
use crate::ceremonies::watch_new_keyring_for_leaks;
use crate::invariants::Invariant;
use crate::prng::Prng;
use crate::simulation::Simulation;
use claviger_core::error::Error;
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use std::sync::Arc;
use std::time::Duration;

/// Rotates a few times, in most runs. The existing shares must open each new root key, so custodians notice nothing.
pub async fn run_root_rotation_workload(sim: Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("root keys");
    for _ in 0..prng.in_range(0..4) {
        sim.sleep_unless_load_ends(Duration::from_millis(prng.in_range(10_000..200_000))).await;
        let Some(node) = prng.pick(&sim.cluster.voters()).copied().filter(|_| !sim.is_load_over()) else { return };
        if prng.is_true_once_in(3) {
            rotate_barrier_key(&sim, node, &prng).await;
        } else {
            rotate_root_key(&sim, node, &prng).await;
        }
    }
}

/// Asks `node` to rotate the root key. Returns true if that was acknowledged.
pub async fn rotate_root_key(sim: &Arc<Simulation>, node: NodeId, prng: &Prng) -> bool {
    let call = ApiCall::as_root(sim, Operation::RotateRoot, prng);
    let response = call.run_on_node(node, |process, ctx| {
        Box::pin(async move { process.node.unsealer().rotate_root(ctx, None).await })
    });
    let Some(root) = value_or_report_internal_error(sim, response.await.answer) else { return false };
    sim.trace.log_and_keep_for_report(node.0, &format!("rotated to root key {root}"));
    sim.update_stats(|stats| stats.root_rotations += 1);
    watch_new_keyring_for_leaks(sim, sim.cluster.running_process(node));
    true
}

/// Asks `node` to start a new barrier term under the same root key. Returns true if that was acknowledged.
pub async fn rotate_barrier_key(sim: &Arc<Simulation>, node: NodeId, prng: &Prng) -> bool {
    let call = ApiCall::as_root(sim, Operation::RotateBarrier, prng);
    let response = call.run_on_node(node, |process, ctx| {
        Box::pin(async move { process.node.unsealer().rotate_barrier(ctx, None).await })
    });
    let Some(term) = value_or_report_internal_error(sim, response.await.answer) else { return false };
    sim.trace.log_and_keep_for_report(node.0, &format!("rotated to barrier term {term}"));
    true
}

/// The value of a successful response. Reports an internal error as a violation.
fn value_or_report_internal_error<T, R>(sim: &Simulation, answer: Option<Result<(T, R), Error>>) -> Option<T> {
    if let Some(Err(Error::Internal(cause))) = &answer {
        sim.violations.report(Invariant::NoNodeFailure, format!("a rotation fails with an internal error: {cause}"));
    }
    answer?.ok().map(|(value, _)| value)
}
