//! `make demo`: takes a cluster from initialization through a killed leader and back, and checks each claim.
//!
//! It does everything as a user or an application would, with `claviger` and the client library. Only the forged share
//! needs code of its own, because the command line does not send one.

mod ceremony;
mod evidence;
mod failover;
mod finish;
mod keys;
pub mod report;

use claviger_harness::cluster::{CUSTODIANS, ProcessCluster, THRESHOLD};
use claviger_harness::error::Result;
use claviger_harness::narrator::{Narrator, print_line};
use report::DemoReport;

/// State shared by the steps of the demo.
pub struct DemoState {
    /// The cluster of the demo.
    pub cluster: ProcessCluster,
    /// Prints the steps and checks.
    pub narrator: Narrator,
    /// The contents of `demo.json`.
    pub report: DemoReport,
}

/// Runs the whole demo. A failure names its step.
pub async fn run_demo(keep: bool) -> Result<()> {
    let mut narrator = Narrator::default();
    print_line("Claviger: a replicated key store, on three nodes on this machine.");
    let cluster =
        start_uninitialized_cluster(&mut narrator).await.inspect_err(|error| narrator.report_failure(error))?;
    let mut demo = DemoState { cluster, narrator, report: DemoReport::default() };
    let result = run_steps(&mut demo, keep).await;
    if let Err(error) = &result {
        demo.narrator.report_failure(error);
        keep_cluster_if_requested(&demo, keep)?;
    }
    result
}

fn keep_cluster_if_requested(demo: &DemoState, keep: bool) -> Result<()> {
    if keep {
        demo.cluster.folder.disable_cleanup()?;
        print_line(format_args!(
            "KEEP=1: the cluster is left for inspection in {}",
            demo.cluster.folder.path().display()
        ));
    }
    Ok(())
}

async fn run_steps(demo: &mut DemoState, keep: bool) -> Result<()> {
    ceremony::initialize_cluster(demo).await?;
    ceremony::try_bad_shares_then_open_cluster(demo).await?;
    keys::grant_roles_and_create_key(demo).await?;
    keys::encrypt_and_decrypt_file(demo)?;
    keys::rotate_key_and_check_both_versions(demo)?;
    failover::kill_leader_under_load(demo).await?;
    failover::restart_and_open_killed_node(demo).await?;
    keys::disable_key_and_check_refusals(demo).await?;
    evidence::check_auditor_report(demo).await?;
    demo.report.record_nodes(&demo.cluster);
    finish::maybe_stop_nodes_and_verify_audit_logs(demo, keep)?;
    finish::write_report_and_print_summary(demo, keep)
}

async fn start_uninitialized_cluster(narrator: &mut Narrator) -> Result<ProcessCluster> {
    narrator.begin_step("Three nodes start");
    let mut cluster = ProcessCluster::prepare_without_starting(3, "demo")?;
    let people = CUSTODIANS.join(", ");
    narrator.print_note(
        "two certificate authorities, one for callers and one between nodes; every node has a certificate from each",
    );
    narrator.print_note(format_args!(
        "five custodians generated their own keys: {people}; any {THRESHOLD} of them can open the cluster"
    ));
    cluster.start_nodes().await?;
    for node in &cluster.nodes {
        let (id, address, pid) = (node.id(), node.client_address(), node.pid().unwrap_or_default());
        narrator.print_note(format_args!("node {id} listens on {address}, process {pid}"));
    }
    Ok(cluster)
}
