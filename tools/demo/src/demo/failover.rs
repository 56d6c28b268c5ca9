//! Kills the leader while clients work. The node restarts, catches up while sealed, and is opened.

use super::report::{FailoverGaps, KilledNode, LeaderTerm};
use super::{DemoState, Narrator};
use claviger_harness::attempts::{self, CallAttempt, longest_success_gap_ms, now_us};
use claviger_harness::cluster::{ProcessCluster, THRESHOLD};
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::load::{self, LoadWorker, list_default_tenant_key_names};
use claviger_proto::v1::{NodeStatus, SealState};
use std::collections::BTreeSet;

/// Successes of each client before the kill, and after it.
const SUCCESSES: u64 = 20;
const PREFIX: &str = "tenants/default/keys/made-";

/// Kills the leader by SIGKILL while one client encrypts and another creates keys.
pub async fn kill_leader_under_load(demo: &mut DemoState) -> Result<()> {
    demo.narrator.begin_step("The leader is killed while clients work");
    let cluster = &demo.cluster;
    let (node, term) = cluster.wait_for_leader(None).await?;
    demo.report.before = LeaderTerm { node, term };
    demo.narrator
        .print_note(format_args!("node {node} leads in term {term}; one client encrypts, another creates keys"));
    let (encrypting, creating) = start_encrypt_and_create_workers(cluster)?;
    encrypting.wait_for_more_successes(SUCCESSES).await?;
    creating.wait_for_more_successes(SUCCESSES).await?;

    let at_us = now_us();
    let pid = demo.cluster.node_mut(node)?.kill()?;
    demo.report.killed = KilledNode { node, pid, at_us };
    demo.narrator.print_note(format_args!("SIGKILL to node {node}, process {pid}"));

    let (after, after_term) = demo.cluster.wait_for_leader(Some(node)).await?;
    demo.report.after = LeaderTerm { node: after, term: after_term };
    demo.narrator
        .check_and_print(after != node && after_term > term, format_args!("node {after} leads in term {after_term}"))?;
    encrypting.wait_for_more_successes(SUCCESSES).await?;
    creating.wait_for_more_successes(SUCCESSES).await?;
    let journals = (encrypting.stop_and_get_journal_path().await?, creating.stop_and_get_journal_path().await?);
    demo.report.gaps = compute_and_print_failover_gaps(&demo.narrator, journals, at_us)?;
    check_no_key_lost(demo).await
}

fn start_encrypt_and_create_workers(cluster: &ProcessCluster) -> Result<(LoadWorker, LoadWorker)> {
    let log = |name| cluster.folder.join(format!("logs/{name}.jsonl"));
    let encrypting = load::new_client(cluster, &cluster.service)?;
    let creating = load::new_client(cluster, &cluster.administrator)?;
    Ok((
        load::spawn_encrypt_worker(encrypting, super::keys::INVOICES, &log("encrypting"))?,
        load::spawn_create_key_worker(creating, PREFIX, &log("creating"))?,
    ))
}

fn compute_and_print_failover_gaps(
    narrator: &Narrator,
    journals: (std::path::PathBuf, std::path::PathBuf),
    from_us: u64,
) -> Result<FailoverGaps> {
    let gap = |path: &std::path::Path| {
        longest_success_gap_ms(&attempts::read_journal(path)?, from_us).context("no success after the kill")
    };
    let (encrypt_ms, create_ms) = (gap(&journals.0)?, gap(&journals.1)?);
    narrator.print_note(format_args!("longest wait between two encryptions: {encrypt_ms:.0} ms"));
    narrator.print_note(format_args!("longest wait between two key creations: {create_ms:.0} ms"));
    Ok(FailoverGaps { encrypt_ms, create_ms, encrypt_journal: journals.0, create_journal: journals.1 })
}

/// Checks that a surviving node lists every key whose creation was acknowledged.
async fn check_no_key_lost(demo: &mut DemoState) -> Result<()> {
    let journal = attempts::read_journal(&demo.report.gaps.create_journal)?;
    let acknowledged: BTreeSet<String> =
        journal.into_iter().filter(|a| a.ok).map(|CallAttempt { what, .. }| what).collect();
    let present = list_default_tenant_key_names(&demo.cluster).await?;
    let lost = acknowledged.difference(&present).count();
    demo.report.acknowledged_keys = acknowledged.len();
    demo.narrator.check_eq_and_print(
        &lost,
        &0,
        format_args!("all {} acknowledged keys are present", acknowledged.len()),
    )
}

/// Starts the killed node again; it catches up while sealed, and three custodians open it.
pub async fn restart_and_open_killed_node(demo: &mut DemoState) -> Result<()> {
    demo.narrator.begin_step("The killed node comes back");
    let node = demo.report.killed.node;
    let state = demo.cluster.start_stopped_node(node).await?;
    demo.narrator.check_eq_and_print(
        &state,
        &SealState::Sealed,
        format_args!("node {node} runs again, and is sealed"),
    )?;
    let goal = demo.cluster.status_at(demo.report.after.node).await?;
    let goal = goal.nodes.iter().filter(|n| n.node != node).map(|n| n.applied_index).max().context("no other node")?;
    let caught_up =
        |nodes: &[NodeStatus]| find_node(nodes, node).is_some_and(|n| n.reachable && n.applied_index >= goal);
    let status = demo.cluster.wait_for_node_statuses("caught up", caught_up).await?;
    let seen = find_node(&status.nodes, node).context("the node is not in the status")?;
    let what = format_args!("it applied entry {} of the log while sealed", seen.applied_index);
    demo.narrator.check_eq_and_print(&seen.state(), &SealState::Sealed, what)?;
    demo.cluster.open_with_shares().await?;
    let status = demo.cluster.status_at(node).await?;
    let open = find_node(&status.nodes, node).map(NodeStatus::state);
    demo.narrator.check_eq_and_print(&open, &Some(SealState::Open), format_args!("{THRESHOLD} custodians opened it"))
}

fn find_node(nodes: &[NodeStatus], id: u64) -> Option<&NodeStatus> {
    nodes.iter().find(|n| n.node == id)
}
