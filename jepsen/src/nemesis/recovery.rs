//! The loss of most voters or of their region, and the recovery by `quorum-lost.md` or `region-lost.md`.

use super::Nemesis;
use super::network::{cut_nodes, disturb};
use super::turn::{Turn, name_nodes};
use crate::lab::cluster::Cluster;
use crate::lab::interrupt::{self, retry};
use crate::lab::operator::{ADMINISTRATOR, CUSTODIANS, Operator, PATIENCE, THRESHOLD};
use crate::lab::{join_ids, without};
use crate::run_folder::{FaultClass, Members, NodeId, Recovery};
use claviger_harness::{About, HarnessError, Result};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the nodes may take to open after the last share.
const OPENING_TIME: Duration = Duration::from_secs(3);

/// The part of `claviger operator recover --output json` that is read.
#[derive(Deserialize)]
struct Mandate {
    digest: String,
    node: NodeId,
    generation: u64,
    revision: u64,
}

pub(super) fn recover_from_loss(turn: &mut Turn) -> Result<()> {
    let members = turn.members();
    let lost = if turn.cluster.members().learners.is_empty() { turn.pick_majority() } else { turn.voters() };
    let left = without(&members, &lost);
    let description = format!("{} are lost; custodians let {} go on", name_nodes(&lost), name_nodes(&left));
    turn.begin_fault(FaultClass::NoMajority, &members, description).retired = lost.clone();
    // The cut stays: the lost nodes must never hear of the new generation.
    turn.network.add_rules(&cut_nodes(turn.cluster.run, &lost, &left))?;
    turn.cluster.kill_nodes(&lost)?;
    turn.hold_fault()?;

    let disturbances = [Nemesis::PacketLoss, Nemesis::PacketReset];
    let Mandate { revision, generation, .. } = disturb(turn, &disturbances, |cluster| continue_with(cluster, &left))?;
    turn.fault()?.recovery = Some(Recovery { revision, generation, open_generations: vec![generation] });
    turn.await_recovery(true)?;

    try_to_open(turn.cluster, &lost)?;
    let status = turn.cluster.operator.read_status(&members)?;
    let open: BTreeSet<u64> = status.seals().filter(|seal| seal.state == "open").map(|seal| seal.generation).collect();
    turn.fault()?.recovery = Some(Recovery { revision, generation, open_generations: open.into_iter().collect() });
    turn.cluster.kill_nodes(&lost)?;
    turn.record_faults(None)
}

/// Begins the next generation with the nodes that are left, and lets them all vote.
fn continue_with(cluster: &mut Cluster, left: &[NodeId]) -> Result<Mandate> {
    let operator = cluster.operator.clone();
    // Only the node with the longest log agrees.
    let mut candidates = left.iter().cycle();
    let mandate = retry(PATIENCE, || request_mandate(&operator, *candidates.next().about("no node is left")?, left))?;
    let survivor = [mandate.node];
    for name in &CUSTODIANS[..THRESHOLD] {
        let line = format!("{} --mandate {}", Operator::custodian_line(name, "consent"), mandate.digest);
        retry(PATIENCE, || operator.require_as(name, &survivor, &line))?;
    }
    cluster.process(mandate.node)?.wait(PATIENCE)?;
    cluster.start_nodes(&survivor)?;
    retry(PATIENCE, || {
        operator.read_status(&survivor)?;
        operator.hold_ceremony(&survivor, &CUSTODIANS[..THRESHOLD])?;
        operator.require_as(ADMINISTRATOR, &survivor, "operator status --wait 3")
    })?;

    let others = without(left, &survivor);
    cluster.expect_sealed(left);
    cluster.set_members(Members { voters: survivor.to_vec(), learners: others.clone() })?;
    if !others.is_empty() {
        cluster.await_whole()?;
        operator.administer(left, &format!("operator promote {} --wait 30", join_ids(&others)))?;
        cluster.set_members(Members { voters: left.to_vec(), learners: Vec::new() })?;
    }
    Ok(mandate)
}

fn request_mandate(operator: &Operator, survivor: NodeId, left: &[NodeId]) -> Result<Mandate> {
    let mut line = String::from("operator recover --output json");
    if left.len() > 1 {
        line += &format!(" --with {}", join_ids(&without(left, &[survivor])));
    }
    let answer = operator.require_as(ADMINISTRATOR, &[survivor], &line)?.json()?;
    Mandate::deserialize(&answer["mandate"]).about("the mandate")
}

/// Restarts the abandoned nodes while they are still cut off, and has all custodians try to open them.
fn try_to_open(cluster: &mut Cluster, abandoned: &[NodeId]) -> Result<()> {
    cluster.start_nodes(abandoned)?;
    let operator = &cluster.operator;
    retry(PATIENCE, || {
        let status = operator.read_status(abandoned)?;
        let has_leader = status.cluster.as_ref().is_some_and(|cluster| cluster.leader != 0);
        (has_leader && status.seals().count() == abandoned.len())
            .then_some(())
            .about("the abandoned nodes have no leader")?;
        // The attempt counts only if the shares were taken, or were held back for the right reason.
        let offers = operator.hold_ceremony(abandoned, &CUSTODIANS)?;
        match offers[..THRESHOLD].iter().find(|offer| offer.code != 0 && !offer.stderr.contains("--rolled-back")) {
            Some(offer) => Err(HarnessError::new(format!("an offer to the abandoned nodes failed: {}", offer.stderr))),
            None => Ok(()),
        }
    })?;
    interrupt::sleep(OPENING_TIME)
}
