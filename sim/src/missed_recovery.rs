//! A recovery while the old generation goes on. The mandate names a straggler that stays. The straggler then misses the
//! recovery, follows the old leader, and meets the new one afterwards. It must stop, or continue with the new state.

use crate::api::POLL_INTERVAL;
use crate::invariants::Invariant;
use crate::plan::RunPlan;
use crate::prng::Prng;
use crate::recovery::{MandateCeremony, RECOVERY_TIMEOUT, split_off_survivor_with_longest_log};
use crate::simulation::Simulation;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::NodeId;
use claviger_ledger::LEADER_SILENCE;
use std::sync::Arc;
use std::time::Duration;

/// How long the straggler may take to follow a leader, or to stop.
const MEETING_TIMEOUT: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// True for half of the plans in which two members can leave a quorum behind.
pub fn is_planned(plan: &RunPlan) -> bool {
    plan.nodes + plan.remote_nodes >= 5 && Prng::new(plan.seed, "missed recovery").is_true_once_in(2)
}

/// Runs the scenario if it is planned and enough nodes are left. Returns true if it ran.
pub async fn maybe_recover_while_old_generation_goes_on(sim: &Arc<Simulation>) -> bool {
    let (prng, cluster) = (sim.new_prng_for_purpose("straggler"), &sim.cluster);
    let Some([one, other]) = pick_pair_outside_of_a_quorum(sim).filter(|_| is_planned(&sim.plan)) else {
        return false;
    };
    let old_nodes: Vec<NodeId> = cluster.node_ids().into_iter().filter(|id| ![one, other].contains(id)).collect();
    cut_links(sim, &[one, other], &old_nodes);
    tokio::time::sleep(LEADER_SILENCE).await;
    let (survivor, stay) = split_off_survivor_with_longest_log(sim, one, vec![other]);
    let straggler = if survivor == one { other } else { one };
    let Some(old_generation) = cluster.generation_of_node(survivor) else { return true };
    sim.trace.log_and_keep_for_report(0, &format!("node {survivor} recovers, and node {straggler} misses that"));
    cluster.allow_recovery_exit(survivor);
    cluster.allow_missed_recovery_exit(straggler);

    // The survivor must stay down until the straggler has changed sides, or it could begin the generation before.
    cluster.set_kept_down(survivor, true);
    let has_mandate = async || {
        MandateCeremony::with_staying(sim, survivor, stay.clone(), &prng).try_collect_mandate().await;
        restart_if_down(sim, survivor, straggler, &old_nodes).await
    };
    let has_begun = async || cluster.generation_of_node(survivor) == Some(old_generation + 1);
    let begun =
        poll_until(sim, RECOVERY_TIMEOUT, has_mandate).await && poll_until(sim, RECOVERY_TIMEOUT, has_begun).await;
    sim.violations.report_unless(Invariant::Liveness, begun, || {
        format!("node {survivor} does not start a new generation while node {straggler} is away")
    });
    if !begun {
        return true;
    }

    // Either generation may have the longer log. The old one must pass the entry that begins the new one.
    let fork = applied_index(sim, survivor);
    let (old_end, new_end) = (fork + prng.in_range(0..6), fork + prng.in_range(0..6));
    for (writers, reader, end) in [(&old_nodes[..], straggler, old_end), (&[survivor], survivor, new_end)] {
        poll_until(sim, MEETING_TIMEOUT, async || {
            propose_checkpoint_at_any(sim, writers).await;
            applied_index(sim, reader) >= end
        })
        .await;
    }
    for id in old_nodes {
        cluster.destroy_node(id).await;
    }
    cluster.network.heal_partitions();
    check_straggler_stops_or_follows(sim, straggler, old_generation + 1).await;
    true
}

/// Two healthy members that are no quorum themselves, and without which the other voters are one.
fn pick_pair_outside_of_a_quorum(sim: &Simulation) -> Option<[NodeId; 2]> {
    let cluster = &sim.cluster;
    let mut members = cluster.members_not_lost();
    members.retain(|id| cluster.running_process(*id).is_some());
    let ledger = cluster.running_process(*members.first()?)?.node.ledger().clone();
    let (status, member_list) = (ledger.status(), ledger.member_list()?);
    let voters = member_list.voters();
    if ledger.view().feature_level() < FeatureLevel::MANDATE_WITH_OTHERS || status.voter_sets != [voters.clone()] {
        return None;
    }
    members.retain(|id| member_list.voters_and_learners().contains(id));
    sim.new_prng_for_purpose("survivor and straggler").shuffle(&mut members);
    members.sort_by_key(|id| voters.contains(id));
    let (pair, others) = members.split_first_chunk::<2>()?;
    (others.iter().filter(|id| voters.contains(id)).count() > voters.len() / 2).then_some(*pair)
}

/// Starts the survivor if it has exited or crashed, out of the straggler's reach. Returns true if it has its mandate: the
/// straggler then reaches the old nodes instead.
async fn restart_if_down(sim: &Arc<Simulation>, survivor: NodeId, straggler: NodeId, old_nodes: &[NodeId]) -> bool {
    let cluster = &sim.cluster;
    if cluster.running_process(survivor).is_some() {
        return false;
    }
    cut_links(sim, &[survivor], &[straggler]);
    cluster.set_kept_down(survivor, false);
    cluster.start_node(survivor).await;
    let has_mandate =
        cluster.running_process(survivor).is_some_and(|process| process.node.ledger().pending_mandate().is_some());
    cluster.set_kept_down(survivor, !has_mandate);
    cluster.network.heal_partitions();
    cut_links(sim, &[survivor], old_nodes);
    cut_links(sim, &[straggler], if has_mandate { std::slice::from_ref(&survivor) } else { old_nodes });
    has_mandate
}

async fn check_straggler_stops_or_follows(sim: &Arc<Simulation>, straggler: NodeId, generation: u64) {
    let cluster = &sim.cluster;
    // Until then, an answer of the old leader may be in flight.
    tokio::time::sleep(CALL_TIMEOUT).await;
    let is_settled = poll_until(sim, MEETING_TIMEOUT, async || {
        let Some(process) = cluster.running_process(straggler) else { return cluster.is_marked_lost(straggler) };
        let ledger = process.node.ledger().clone();
        let read = process.context.spawn(async move {
            ledger.wait_for_read_index(CALL_TIMEOUT).await.ok().map(|_| ledger.config_chain().generation())
        });
        let Ok(Some(served)) = read.await else { return false };
        sim.violations.report_unless(Invariant::StateAgreement, served == generation, || {
            format!(
                "node {straggler} follows the leader of generation {generation} with the state of generation {served}"
            )
        });
        true
    })
    .await;
    sim.violations.report_unless(Invariant::StateAgreement, is_settled, || {
        format!("node {straggler} neither follows generation {generation}, nor stops and says why")
    });
}

pub(crate) fn cut_links(sim: &Simulation, these: &[NodeId], those: &[NodeId]) {
    for (one, other) in these.iter().flat_map(|one| those.iter().map(move |other| (*one, *other))) {
        sim.cluster.network.cut_link(one, other);
        sim.cluster.network.cut_link(other, one);
    }
}

fn applied_index(sim: &Simulation, id: NodeId) -> u64 {
    sim.cluster.running_process(id).map_or(0, |process| process.node.ledger().applied_position().index)
}

async fn propose_checkpoint_at_any(sim: &Simulation, nodes: &[NodeId]) {
    let mut processes = nodes.iter().filter_map(|id| sim.cluster.running_process(*id));
    let Some(process) = processes.find(|process| process.node.is_open()) else { return };
    let ledger = process.node.ledger().clone();
    // The caller repeats this until enough entries are applied.
    let _ = process.context.spawn(async move { ledger.propose_checkpoint(CALL_TIMEOUT).await }).await;
}

/// Returns false if `attempt` has not returned true within `limit`.
pub(crate) async fn poll_until(sim: &Simulation, limit: Duration, mut attempt: impl AsyncFnMut() -> bool) -> bool {
    let since = sim.trace.elapsed();
    while !attempt().await {
        if sim.trace.elapsed() - since > limit {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    true
}
