//! Cuts links and slows down all disks in a cluster without other faults, and checks who leads then. Under random faults, almost any
//! change of the leader would have an excuse.

use crate::cluster::SimProcess;
use crate::invariants::Invariant;
use crate::simulation::Simulation;
use claviger_core::name::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// A leader that has stayed this long is free to transfer the lead: `connectivity.rs` pauses for 10 s after a transfer.
const STEADY_TIME: Duration = Duration::from_secs(15);
/// Long enough for several election timeouts, and for a dozen probes of the leader's port.
const ISOLATION_TIME: Duration = Duration::from_secs(10);
/// 3 s until the leader counts a connection as lost, and several elections of up to 4 s.
const HAND_OVER_MAX: Duration = Duration::from_secs(20);
/// An election takes about ten syncs, one after another.
const SLOW_ELECTION_MAX: Duration = Duration::from_secs(25);

pub async fn maybe_cut_links_and_check_leadership(sim: &Simulation) {
    if !sim.plan.leadership_checks {
        return;
    }
    if let Some((_, follower)) = wait_for_steady_leader(sim).await {
        check_isolated_follower_keeps_its_term(sim, &follower).await;
    }
    if let Some((leader, follower)) = wait_for_steady_leader(sim).await {
        check_follower_finds_a_leader_that_it_reaches(sim, leader, &follower).await;
    }
    if let Some((leader, follower)) = wait_for_steady_leader(sim).await {
        check_slow_disks_keep_and_find_a_leader(sim, leader, &follower).await;
    }
    sleep(STEADY_TIME).await;
}

/// The leader and a random follower. `None` unless one leader stays, its voters are not changing, and at least three of them run.
async fn wait_for_steady_leader(sim: &Simulation) -> Option<(NodeId, SimProcess)> {
    let cluster = &sim.cluster;
    let read_leader_status = || Some(cluster.running_process(cluster.leader()?)?.node.ledger().status());
    let before = read_leader_status()?;
    sleep(STEADY_TIME).await;
    let status = read_leader_status().filter(|now| (now.node, now.term) == (before.node, before.term))?;
    let voters: BTreeSet<NodeId> = cluster.running_process(status.node)?.node.ledger().member_list()?.voters();
    let healthy = cluster.voters_not_lost().into_iter().filter(|id| *id != status.node && voters.contains(id));
    let followers: Vec<SimProcess> = healthy.filter_map(|id| cluster.running_process(id)).collect();
    let follower = sim.new_prng_for_purpose("cut follower").pick(&followers)?.clone();
    (status.voter_sets == [voters] && followers.len() >= 2).then_some((status.node, follower))
}

async fn check_isolated_follower_keeps_its_term(sim: &Simulation, follower: &SimProcess) {
    let (id, before) = (follower.id, follower.node.ledger().status().term);
    cut_links(sim, id, &sim.cluster.node_ids());
    sleep(ISOLATION_TIME).await;
    let after = follower.node.ledger().status().term;
    sim.violations.report_unless(Invariant::StableLeader, after == before, || {
        format!("node {id} went from term {before} to {after} while it reached no other node")
    });
    sim.cluster.network.heal_partitions();
}

async fn check_follower_finds_a_leader_that_it_reaches(sim: &Simulation, leader: NodeId, follower: &SimProcess) {
    cut_links(sim, follower.id, &[leader]);
    let node = follower.node.clone();
    let read = follower.context.spawn(async move { node.ledger().wait_for_read_index(HAND_OVER_MAX).await }).await;
    sim.violations.report_unless(Invariant::HandOver, matches!(read, Ok(Ok(_))), || {
        format!("node {} cannot read {HAND_OVER_MAX:?} after its link to leader {leader} was cut", follower.id)
    });
    sim.cluster.network.heal_partitions();
}

async fn check_slow_disks_keep_and_find_a_leader(sim: &Simulation, leader: NodeId, follower: &SimProcess) {
    let before = follower.node.ledger().status();
    let sync_ms = sim.new_prng_for_purpose("slow syncs").in_range(100..1_001);
    set_sync_time_of_all_disks(sim, sync_ms * 1_000);

    sleep(STEADY_TIME).await;
    let term = follower.node.ledger().status().term;
    sim.violations.report_unless(Invariant::StableLeader, term == before.term, || {
        format!("syncs of {sync_ms} ms have raised the term from {} to {term}", before.term)
    });

    let voters = &before.voter_sets[0];
    let others = sim.cluster.voters_not_lost().into_iter().filter(|id| *id != leader && voters.contains(id));
    if others.count() > voters.len() / 2 {
        cut_links(sim, leader, &sim.cluster.node_ids());
        let node = follower.node.clone();
        let read =
            follower.context.spawn(async move { node.ledger().wait_for_read_index(SLOW_ELECTION_MAX).await }).await;
        sim.violations.report_unless(Invariant::StableLeader, matches!(read, Ok(Ok(_))), || {
            format!("with syncs of {sync_ms} ms, node {} finds no leader within {SLOW_ELECTION_MAX:?}", follower.id)
        });
        sim.cluster.network.heal_partitions();
    }

    set_sync_time_of_all_disks(sim, sim.plan.disk_extra_latency_us);
}

fn set_sync_time_of_all_disks(sim: &Simulation, sync_us: u64) {
    for node in sim.cluster.node_ids() {
        sim.trace.log_and_keep_for_report(node.0, &format!("its syncs take {sync_us} us longer"));
        sim.cluster.disk(node).set_extra_latency(sync_us);
    }
}

fn cut_links(sim: &Simulation, node: NodeId, others: &[NodeId]) {
    sim.trace.log_and_keep_for_report(node.0, &format!("is cut off from {others:?}"));
    for other in others.iter().filter(|other| **other != node) {
        sim.cluster.network.cut_link(node, *other);
        sim.cluster.network.cut_link(*other, node);
    }
}
