//! Kills all nodes at the moment when one of them acknowledges a change. That node may not have written the change to its state yet.

use super::recovery::{begin_generation, record_recovery, sign_mandate};
use super::runner::FaultRunner;
use crate::lab::ids_except;
use crate::lab::interrupt::retry;
use crate::lab::operator::{ADMINISTRATOR, CUSTODIANS, KEEPER, KEEPER_APP, LEAVER, RETRY_TIME_MAX, THRESHOLD};
use crate::run_folder::{FaultClass, NodeId};
use claviger_harness::pki::identity_uri;
use claviger_harness::{ErrorContext, Result};
use rand::RngExt;

/// A node answers this while it is sealed and has no majority, from its own copy of the roles.
const LIST_SLOTS: &str = "operator slot list";

/// The node that acknowledged runs alone for a while. Then the others start too.
pub(super) fn kill_all_and_run_one_alone(runner: &mut FaultRunner) -> Result<()> {
    let ends_with_role = runner.prng.random();
    let (node, key) = revoke_and_kill_all(runner, ends_with_role, "runs alone")?;
    runner.cluster.start_nodes(&[node])?;
    let operator = runner.cluster.operator.clone();
    retry(RETRY_TIME_MAX, || operator.run_as_expecting_success(ADMINISTRATOR, &[node], LIST_SLOTS))?;
    operator.run_unseal_ceremony(&[node], &CUSTODIANS[..THRESHOLD])?;
    check_revocations_hold(runner, node, &key, "sealed")?;
    runner.cluster.start_nodes(&ids_except(&runner.members(), &[node]))?;
    runner.await_recovery(true)?;
    check_revocations_hold(runner, node, &key, "disabled")?;
    runner.record_faults(None)
}

/// The custodians recover the cluster from the node that acknowledged.
pub(super) fn kill_all_and_recover_from_one(runner: &mut FaultRunner) -> Result<()> {
    let members = runner.members();
    let (node, key) = revoke_and_kill_all(runner, false, "is the only survivor")?;
    runner.cluster.start_nodes(&[node])?;
    let mandate = sign_mandate(runner.cluster, &[node])?;
    begin_generation(runner.cluster, node, &[node], None)?;
    record_recovery(runner, &members, &mandate, None)?;
    check_revocations_hold(runner, node, &key, "disabled")?;
    runner.record_faults(None)
}

/// Disables a new key and revokes a role, at one voter. Returns that voter and the key.
fn revoke_and_kill_all(runner: &mut FaultRunner, ends_with_role: bool, sequel: &str) -> Result<(NodeId, String)> {
    let (node, members, operator) = (runner.pick_voter(), runner.members(), runner.cluster.operator.clone());
    let (key, leaver) = (format!("doomed-at-kill-{}", runner.planned.seed), identity_uri("operator", LEAVER));
    let keeper = |line: &str| operator.run_as_expecting_success(KEEPER, &[node], line);
    keeper(&format!("key create {key}"))?;
    operator.run_as_expecting_success(KEEPER_APP, &[node], &format!("encrypt --key {key}"))?;
    keeper(&format!("role grant {leaver} auditor"))?;
    operator.run_as_expecting_success(LEAVER, &[node], LIST_SLOTS)?;

    let (first, last) = match ends_with_role {
        true => (format!("key disable {key}"), format!("role {leaver}")),
        false => (format!("role revoke {leaver} auditor"), format!("key {key}")),
    };
    keeper(&first)?;
    let change = if ends_with_role { "revokes a role" } else { "disables a key" };
    runner.begin_fault(
        FaultClass::NoMajority,
        &members,
        format!("SIGKILL for all as node {node} {change}; it {sequel}"),
    );
    let pids = members.iter().map(|id| Ok(runner.cluster.process(*id)?.pid())).collect::<Result<Vec<_>>>()?;
    let ran = operator.with_kill_at_first_output(pids).revoke_without_waiting(node, &last)?;
    (!ran.stdout.is_empty()).then_some(()).context(format!("the change was not acknowledged: {}", ran.stderr))?;
    runner.cluster.kill_nodes(&members)?;
    Ok((node, key))
}

/// The node must refuse both calls for the right reason. A node without a majority stays sealed, so it cannot say that a key is disabled.
fn check_revocations_hold(runner: &mut FaultRunner, node: NodeId, key: &str, key_refusal: &str) -> Result<()> {
    let operator = runner.cluster.operator.clone();
    let encrypt = format!("encrypt --key {key}");
    for (caller, line, refusal) in [(LEAVER, LIST_SLOTS, "denied"), (KEEPER_APP, &encrypt, key_refusal)] {
        let is_accepted = retry(RETRY_TIME_MAX, || {
            let ran = operator.run_as(caller, &[node], &format!("{line} --output json"))?;
            (ran.code == 0 || ran.stderr.contains(refusal)).then_some(ran.code == 0).context(&ran.stderr)
        })?;
        if is_accepted {
            let lost = format!("node {node} accepts `{line}`, although it had acknowledged the revocation");
            runner.current_fault()?.lost_changes.push(lost);
        }
    }
    Ok(())
}
