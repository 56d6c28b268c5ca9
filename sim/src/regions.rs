//! Adds a witness and a region of learners to the cluster, and then cuts that region off, with and without the rule `serve_cut_off`.
//!
//! The other workloads expect current answers, and that every voter can be opened. So this scenario runs after them.

mod calls;
mod cut_off;
mod revocation;
mod witness;

use self::calls::RegionCalls;
use self::witness::Witness;
use crate::ceremonies::{request_seal_all, run_unseal_operator};
use crate::safe_rotation::with_background;
use crate::simulation::Simulation;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::NodeId;
use std::sync::Arc;

/// Runs the scenario if the plan and the cluster allow it. Returns true if it ran.
pub async fn maybe_add_regions_and_cut_them_off(sim: &Arc<Simulation>) -> bool {
    let Some(voters) = find_healthy_voters(sim).filter(|_| sim.plan.region_checks) else { return false };
    sim.trace.log_and_keep_for_report(0, "a witness and a second region join");

    run_scenario(sim, &RegionCalls::new(sim, voters)).await;
    true
}

/// `None` if the cluster lacks the feature level, or if its voters are changing.
fn find_healthy_voters(sim: &Simulation) -> Option<Vec<NodeId>> {
    let cluster = &sim.cluster;
    let ledger = cluster.running_process(cluster.leader()?)?.node.ledger().clone();
    let voters = ledger.member_list()?.voters();
    let healthy = Vec::from_iter(cluster.voters_not_lost().into_iter().filter(|id| voters.contains(id)));

    let is_ready = ledger.view().feature_level() >= FeatureLevel::CUT_OFF && ledger.status().voter_sets == [voters];
    (is_ready && !healthy.is_empty()).then_some(healthy)
}

/// Returns `None` after a violation of liveness.
async fn run_scenario(sim: &Arc<Simulation>, calls: &RegionCalls<'_>) -> Option<()> {
    calls.create_keys().await?;
    let witness = Witness::join(sim, calls).await?;

    let checks = async {
        let learners = join_learners(sim, calls).await?;

        // One attempt only: if its answer is lost, the sealed nodes would refuse another.
        request_seal_all(sim, calls.voter(), &calls.prng).await;
        open_all_members(sim, calls).await?;

        witness.rotate_root_restart_and_lead().await?;
        cut_off::run_rounds(sim, calls, &learners).await
    };
    with_background(checks, witness.keep_checking_sealed()).await
}

async fn join_learners(sim: &Simulation, calls: &RegionCalls<'_>) -> Option<Vec<NodeId>> {
    let cluster = &sim.cluster;
    let learners = Vec::from_iter((0..calls.prng.in_range(1..3)).map(|_| cluster.add_machine_for_join()));

    let remote = cluster.remote_region_node_ids().into_iter().chain(learners.iter().copied());
    cluster.network.set_remote_region(remote.collect(), sim.plan.remote_latency_us);

    for learner in &learners {
        calls.join(*learner, false).await?;
        cluster.mark_learner(*learner);
    }
    Some(learners)
}

/// Custodians act only here. At other times, they would hide that a learner has sealed itself.
async fn open_all_members(sim: &Arc<Simulation>, calls: &RegionCalls<'_>) -> Option<()> {
    let members = sim.cluster.members_not_lost();
    let opening = calls.retry("open all members", async || calls.are_current(&members).await);
    with_background(opening, run_unseal_operator(sim.clone(), 3)).await
}
