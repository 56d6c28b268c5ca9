//! The loss of most voters, of their region or of all nodes, and the recovery by `quorum-lost.md`, `region-lost.md` or `nothing-left.md`.

use super::Nemesis;
use super::network::{DISTURBANCE_DELAY_MAX, partition_rules, run_with_disturbance};
use super::runner::{FaultRunner, format_nodes};
use super::straggler::Straggler;
use crate::lab::cluster::LabCluster;
use crate::lab::interrupt::{self, retry};
use crate::lab::operator::{ADMINISTRATOR, CUSTODIANS, KEEPER, Operator, RETRY_TIME_MAX, THRESHOLD};
use crate::lab::{ids_except, join_ids};
use crate::run_folder::{FaultClass, Members, NodeId, RecoveryResult};
use claviger_harness::{ErrorContext, HarnessError, Result};
use rand::RngExt;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the nodes may take to open after the last share.
const OPENING_TIME: Duration = Duration::from_secs(3);

/// The part of `claviger operator recover --output json` that is read.
#[derive(Deserialize)]
pub(super) struct MandateSummary {
    digest: String,
    node: NodeId,
    generation: u64,
    revision: u64,
}

pub(super) fn recover_from_loss(runner: &mut FaultRunner) -> Result<()> {
    let members = runner.members();
    let lost = if runner.cluster.members().learners.is_empty() { runner.pick_majority() } else { runner.voters() };
    let left = ids_except(&members, &lost);
    let description = format!("{} are lost; custodians let {} go on", format_nodes(&lost), format_nodes(&left));
    runner.begin_fault(FaultClass::NoMajority, &members, description).retired = lost.clone();
    // The lost nodes must never hear of the new generation.
    let cut = runner.network.add_rules(&partition_rules(runner.cluster.run, &lost, &left))?;
    if let Some(_running_backups) = runner.cluster.backups.take() {
        // Meanwhile, only the missing second region holds back the rotations.
        runner.hold_fault()?;
    }
    runner.cluster.kill_nodes(&lost)?;
    runner.hold_fault()?;

    let disturbances = [Nemesis::PacketLoss, Nemesis::PacketReset];
    // With three nodes left, one can miss the recovery while another follows it.
    let has_straggler = left.len() > 2 || (left.len() == 2 && runner.prng.random());
    let network = runner.network;
    let (mandate, straggler_fault) = run_with_disturbance(runner, &disturbances, |cluster| {
        let mandate = sign_mandate(cluster, &left)?;
        let straggler = ids_except(&left, &[mandate.node]).last().copied().filter(|_| has_straggler);
        let straggler = straggler.map(|node| Straggler::follow_lost_nodes(cluster, network, node, (&lost, &left), cut));
        let straggler_fault = begin_generation(cluster, mandate.node, &left, straggler.transpose()?)?;
        Ok((mandate, straggler_fault))
    })?;
    let result = record_recovery(runner, &members, &mandate, straggler_fault)?;

    try_to_open_abandoned_nodes(runner.cluster, &lost)?;
    let status = runner.cluster.operator.read_status(&members)?;
    let open: BTreeSet<u64> =
        status.seal_statuses().filter(|seal| seal.state == "open").map(|seal| seal.generation).collect();
    runner.current_fault()?.recovery = Some(RecoveryResult { open_generations: open.into_iter().collect(), ..result });
    runner.cluster.kill_nodes(&lost)?;
    runner.record_faults(None)
}

/// A backup is made during a partition or packet loss. Then all nodes are lost, and a new node restores the backup. It may
/// be killed after its first upload.
pub(super) fn restore_from_backup(runner: &mut FaultRunner) -> Result<()> {
    let (members, new) = (runner.members(), *runner.cluster.list_spares().first().context("no spare node is left")?);
    let description = format!("all nodes are lost after a backup; node {new} restores it");
    runner.begin_fault(FaultClass::NoMajority, &members, description).added = vec![new];
    runner.planned.is_disturbed = true;
    // This stops the regular backups, so that the next one is the newest.
    let had_regular_backups = runner.cluster.backups.take().is_some();
    let (acknowledged, backup) =
        run_with_disturbance(runner, &[Nemesis::PartitionLeader, Nemesis::PacketLoss], |cluster| {
            interrupt::sleep(DISTURBANCE_DELAY_MAX)?;
            // A leader that is cut off lacks this change.
            let line = "key update probe --description backed-up --output json";
            let changed =
                retry(RETRY_TIME_MAX, || cluster.operator.run_as_expecting_success(KEEPER, &members, line)?.json())?;
            let acknowledged = changed["revision"].as_u64().context("the change has no revision")?;
            Ok((acknowledged, retry(RETRY_TIME_MAX, || cluster.operator.back_up(&members))?))
        })?;
    if had_regular_backups {
        // Clients go on rotating and encrypting after the last backup.
        runner.hold_fault()?;
    }

    let is_interrupted = runner.prng.random();
    runner.current_fault()?.healed = 0;
    let cluster = &mut *runner.cluster;
    cluster.kill_nodes(&members)?;
    cluster.start_node(new, None, &members)?;
    let line = format!("operator snapshot restore {} --output json", backup.display());
    if is_interrupted {
        cluster.operator.run_as_admin_with_approvals(&[new], &line)?;
        cluster.kill_nodes(&[new])?;
        cluster.start_node(new, None, &members)?;
    }
    let restored = cluster.operator.run_as_admin_with_approvals(&[new], &line)?.json()?;
    // A mandate for a snapshot names the snapshot, and no revision.
    let revision = restored["revision"].as_u64().context("the restore reported no revision")?;
    let mandate = MandateSummary { revision, ..sign_mandate(cluster, &[new])? };
    begin_generation(cluster, new, &[new], None)?;
    let lost =
        format!("the backup has revision {revision}, although revision {acknowledged} was acknowledged before it");
    runner.current_fault()?.lost_changes.extend((revision < acknowledged).then_some(lost));
    record_recovery(runner, &members, &mandate, None)?;
    runner.record_faults(None)
}

/// Completes the record of the fault, and waits until the new generation is healthy.
pub(super) fn record_recovery(
    runner: &mut FaultRunner,
    old_members: &[NodeId],
    &MandateSummary { revision, generation, .. }: &MandateSummary,
    straggler_fault: Option<String>,
) -> Result<RecoveryResult> {
    let result = RecoveryResult { revision, generation, open_generations: vec![generation], straggler_fault };
    let retired = ids_except(old_members, &runner.members());
    let fault = runner.current_fault()?;
    (fault.recovery, fault.retired) = (Some(result.clone()), retired);
    runner.await_recovery(true)?;
    Ok(result)
}

/// Has the custodians sign a mandate for the nodes that are left. The survivor is down afterwards.
pub(super) fn sign_mandate(cluster: &mut LabCluster, left: &[NodeId]) -> Result<MandateSummary> {
    let operator = cluster.operator.clone();
    // Only the node with the longest log agrees.
    let mut candidates = left.iter().cycle();
    let mandate =
        retry(RETRY_TIME_MAX, || request_mandate(&operator, *candidates.next().context("no node is left")?, left))?;
    let survivor = [mandate.node];
    for name in &CUSTODIANS[..THRESHOLD] {
        let line = format!("{} --mandate {}", Operator::custodian_command_line(name, "consent"), mandate.digest);
        retry(RETRY_TIME_MAX, || operator.run_as_expecting_success(name, &survivor, &line))?;
    }
    cluster.process(mandate.node)?.wait(RETRY_TIME_MAX)?;
    Ok(mandate)
}

/// Begins the next generation, removes the straggler, and lets all other nodes vote. Returns what the straggler did wrong.
pub(super) fn begin_generation(
    cluster: &mut LabCluster,
    survivor: NodeId,
    left: &[NodeId],
    straggler: Option<Straggler>,
) -> Result<Option<String>> {
    let (operator, survivor) = (cluster.operator.clone(), [survivor]);
    cluster.start_nodes(&survivor)?;
    retry(RETRY_TIME_MAX, || {
        operator.read_status(&survivor)?;
        operator.run_unseal_ceremony(&survivor, &CUSTODIANS[..THRESHOLD])?;
        operator.run_as_expecting_success(ADMINISTRATOR, &survivor, "operator status --wait 3")
    })?;

    let gone: Vec<NodeId> = straggler.iter().map(|straggler| straggler.node).collect();
    let straggler_fault = straggler.map(|straggler| straggler.meet_survivor(cluster)).transpose()?.flatten();
    let left = &ids_except(left, &gone);
    let others = ids_except(left, &survivor);
    cluster.allow_sealed(left);
    cluster.set_members(Members { voters: survivor.to_vec(), learners: others.clone() })?;
    cluster.wait_until_healthy()?;
    for node in gone {
        operator.run_as_admin_with_approvals(left, &format!("operator remove {node} --yes --wait 30"))?;
    }
    if !others.is_empty() {
        operator.run_as_admin_with_approvals(left, &format!("operator promote {} --wait 30", join_ids(&others)))?;
        cluster.set_members(Members { voters: left.to_vec(), learners: Vec::new() })?;
    }
    Ok(straggler_fault)
}

fn request_mandate(operator: &Operator, survivor: NodeId, left: &[NodeId]) -> Result<MandateSummary> {
    let mut line = String::from("operator recover --output json");
    if left.len() > 1 {
        line += &format!(" --with {}", join_ids(&ids_except(left, &[survivor])));
    }
    let answer = operator.run_as_expecting_success(ADMINISTRATOR, &[survivor], &line)?.json()?;
    MandateSummary::deserialize(&answer["mandate"]).context("the mandate")
}

/// Restarts the abandoned nodes while they are still cut off, and has all custodians try to open them.
fn try_to_open_abandoned_nodes(cluster: &mut LabCluster, abandoned: &[NodeId]) -> Result<()> {
    cluster.start_nodes(abandoned)?;
    let operator = &cluster.operator;
    retry(RETRY_TIME_MAX, || {
        let status = operator.read_status(abandoned)?;
        let has_leader = status.cluster.as_ref().is_some_and(|cluster| cluster.leader != 0);
        (has_leader && status.seal_statuses().count() == abandoned.len())
            .then_some(())
            .context("the abandoned nodes have no leader")?;
        // The attempt counts only if the shares were taken, or were held back for the right reason.
        let offers = operator.run_unseal_ceremony(abandoned, &CUSTODIANS)?;
        match offers[..THRESHOLD].iter().find(|offer| offer.code != 0 && !offer.stderr.contains("--rolled-back")) {
            Some(offer) => Err(HarnessError::new(format!("an offer to the abandoned nodes failed: {}", offer.stderr))),
            None => Ok(()),
        }
    })?;
    interrupt::sleep(OPENING_TIME)
}
