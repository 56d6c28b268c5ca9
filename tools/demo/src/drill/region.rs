//! The drill for operators with a second region. The votes move there and back. Then the first region is lost, and
//! finally everything but a backup.

use super::DrillState;
use claviger_harness::attempts::{CallAttempt, read_journal};
use claviger_harness::cluster::SETTLED_WITHIN;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::fixture::{TEST_KEY, encrypt_as_service, ensure_key};
use claviger_harness::load::{LoadWorker, list_default_tenant_key_names, new_client, spawn_create_key_worker};
use claviger_harness::metrics::read_metric;
use claviger_harness::narrator::{Narrator, print_line};
use claviger_harness::node::NodeProcess;
use claviger_harness::pki::path;
use claviger_harness::recovery;
use claviger_harness::regions::{Regions, SimulatedRegion, move_votes_and_measure_write_gap};
use claviger_harness::s3::S3Bucket;
use claviger_proto::v1::NodeStatus;
use std::path::{Path, PathBuf};

/// Round-trip time between the regions, in milliseconds.
const ROUND_TRIP_MS: u64 = 30;
/// Longest that writes may pause while the votes move, in milliseconds: several times what it takes on an idle machine.
const PAUSE_MS_MAX: f64 = 3_000.0;
/// Successful writes to wait for.
const WRITES: u64 = 20;
const LAG_METRIC: &str = "claviger_raft_peer_lag_seconds{peer=\"4\"}";

/// The first region, switched off.
struct LostRegion {
    nodes: Vec<NodeProcess>,
    /// The journal of the client that was writing there.
    journal: PathBuf,
}

/// Runs the whole drill. A failure names its step.
pub async fn run() -> Result<()> {
    let mut narrator = Narrator::default();
    print_line("A drill for operators: two regions of three nodes each, all on this machine.");
    let (mut drill, mut regions) =
        set_up_regions(&mut narrator).await.inspect_err(|error| narrator.report_failure(error))?;
    let result = run_steps(&mut drill, &mut regions).await;
    if let Err(error) = &result {
        drill.narrator.report_failure(error);
    }
    result
}

async fn set_up_regions(narrator: &mut Narrator) -> Result<(DrillState, Regions)> {
    narrator.begin_step("A second region joins");
    let (mut cluster, mut regions) = Regions::start_cluster_in_first_region("drill-region", Vec::new()).await?;
    narrator.print_note("nodes 1, 2 and 3 vote in eu-west");
    regions.link.set_round_trip_ms(ROUND_TRIP_MS);
    regions.join_and_open_learners(&mut cluster, SimulatedRegion::Second, &[4, 5, 6]).await?;
    narrator.print_note(format_args!("nodes 4, 5 and 6 have joined in us-east; a round trip takes {ROUND_TRIP_MS} ms"));
    ensure_key(&cluster, TEST_KEY).await?;
    let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await?;
    Ok((DrillState { sealed, ..DrillState::new(cluster, narrator) }, regions))
}

async fn run_steps(drill: &mut DrillState, regions: &mut Regions) -> Result<()> {
    drill.check_all_nodes_decrypt().await?;
    let writer = move_votes_to_second_region_and_back(drill).await?;
    let lost = kill_first_region(drill, writer).await?;
    recover_second_region(drill, &lost.journal).await?;
    restart_first_region_expecting_exit(drill, lost.nodes)?;
    restore_from_backup(drill, regions).await?;
    print_line(format_args!(
        "\nAll checks passed in {:.0} s. Nothing is left running.",
        drill.narrator.elapsed_seconds()
    ));
    Ok(())
}

/// Moves the votes to the second region and back. Returns the writer, which keeps running.
async fn move_votes_to_second_region_and_back(drill: &mut DrillState) -> Result<LoadWorker> {
    drill.narrator.begin_step("The votes move to the second region, and back");
    let writer = start_create_key_worker(drill, "first")?;
    for (promoted, demoted) in [("4,5,6", "1,2,3"), ("1,2,3", "4,5,6")] {
        let pause_ms = move_votes_and_measure_write_gap(&drill.cluster, &writer, promoted, demoted).await?;
        let what = format_args!("nodes {promoted} vote; writes paused for {pause_ms:.0} ms");
        drill.narrator.check_and_print(pause_ms < PAUSE_MS_MAX, what)?;
    }
    Ok(writer)
}

/// A client that creates one key after the other.
fn start_create_key_worker(drill: &DrillState, name: &str) -> Result<LoadWorker> {
    let creator = new_client(&drill.cluster, &drill.cluster.administrator)?;
    let journal = drill.cluster.folder.join(format!("logs/{name}.jsonl"));
    spawn_create_key_worker(creator, &format!("tenants/default/keys/{name}-"), &journal)
}

async fn kill_first_region(drill: &mut DrillState, writer: LoadWorker) -> Result<LostRegion> {
    drill.narrator.begin_step("The first region is lost while a client writes");
    writer.wait_for_more_successes(WRITES).await?;
    let (leader, _) = drill.cluster.wait_for_leader(None).await?;
    let lag =
        read_metric(&drill.cluster, leader, LAG_METRIC)?.context("the leader does not say how far node 4 is behind")?;
    let mut nodes: Vec<NodeProcess> = drill.cluster.nodes.drain(..3).collect();
    for node in &mut nodes {
        node.kill()?;
    }
    let lag_ms = lag * 1e3;
    drill
        .narrator
        .print_note(format_args!("nodes 1, 2 and 3 are killed; just before, node 4 was {lag_ms:.0} ms behind"));
    Ok(LostRegion { nodes, journal: writer.stop_and_get_journal_path().await? })
}

async fn recover_second_region(drill: &mut DrillState, journal: &Path) -> Result<()> {
    drill.narrator.begin_step("The second region takes over");
    let is_lost = |nodes: &[NodeStatus]| nodes.iter().all(|node| node.reachable == (node.node > 3));
    let status = drill.cluster.wait_for_node_statuses("without the first region", is_lost).await?;
    let furthest = status.nodes.iter().filter(|node| node.reachable).max_by_key(|node| node.last_log_index);
    let survivor = furthest.context("no node is left")?.node;
    // From here on, the survivor is called first.
    drill.cluster.nodes.sort_by_key(|node| node.id() != survivor);
    let reported = drill.cluster.status_at(survivor).await?.revision;
    drill.narrator.print_note(format_args!("node {survivor} has the longest log, and reports revision {reported}"));
    let others: Vec<u64> = drill.cluster.nodes.iter().map(NodeProcess::id).filter(|id| *id != survivor).collect();
    drill.recover_node_under_mandate(survivor, &others).await?;
    promote_to_voters(drill, &others)?;
    check_acknowledged_keys_exist(drill, journal, reported).await?;
    drill.check_all_nodes_decrypt().await?;
    let writer = start_create_key_worker(drill, "second")?;
    writer.wait_for_more_successes(WRITES).await?;
    writer.stop_and_get_journal_path().await?;
    drill.narrator.check_and_print(true, "clients create keys again")
}

/// Promotes two more nodes to voters.
fn promote_to_voters(drill: &DrillState, nodes: &[u64]) -> Result<()> {
    let names = nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let tool = drill.cluster.cli_as(&drill.cluster.administrator);
    tool.must(&["operator", "promote", &names, "--wait", "60"])?;
    drill.narrator.check_and_print(true, format_args!("nodes {names} vote, too"))
}

/// Checks that every key acknowledged up to the survivor's `reported` revision still exists.
async fn check_acknowledged_keys_exist(drill: &DrillState, journal: &Path, reported: u64) -> Result<()> {
    let present = list_default_tenant_key_names(&drill.cluster).await?;
    let acknowledged = read_journal(journal)?.into_iter().filter(|attempt| attempt.ok);
    let (until, later): (Vec<CallAttempt>, Vec<CallAttempt>) =
        acknowledged.partition(|attempt| attempt.revision <= reported);
    let missing = |all: &[CallAttempt]| all.iter().filter(|attempt| !present.contains(&attempt.what)).count();
    drill.narrator.check_and_print(
        !until.is_empty(),
        format_args!("{} keys were acknowledged up to that revision", until.len()),
    )?;
    drill.narrator.check_eq_and_print(&missing(&until), &0, "all of them are present")?;
    drill.narrator.print_note(format_args!(
        "acknowledged later: {} keys, of which {} are lost",
        later.len(),
        missing(&later)
    ));
    Ok(())
}

fn restart_first_region_expecting_exit(drill: &mut DrillState, mut nodes: Vec<NodeProcess>) -> Result<()> {
    drill.narrator.begin_step("The first region comes back");
    for node in &mut nodes {
        node.spawn(&drill.cluster.folder)?;
    }
    nodes.iter_mut().try_for_each(check_exits_as_removed)?;
    drill
        .narrator
        .check_and_print(true, "nodes 1, 2 and 3 learned that the cluster was recovered without them, and exited")
}

/// Checks that a node exits by itself, because the cluster was recovered without it.
fn check_exits_as_removed(node: &mut NodeProcess) -> Result<()> {
    let (status, log) = node.wait_for_exit(SETTLED_WITHIN)?;
    let removed = status == 3 && log.contains("was removed from its cluster");
    removed.then_some(()).context(format!("node {} exited with {status}: {log}", node.id()))
}

async fn restore_from_backup(drill: &mut DrillState, regions: &mut Regions) -> Result<()> {
    drill.narrator.begin_step("A third cluster is restored from a backup");
    let lineage = hex::encode(&drill.cluster.status().await?.lineage);
    let (bucket, auditor) = (
        S3Bucket::start_server_and_create_bucket(&drill.cluster.folder)?,
        drill.cluster.cli_as(&drill.cluster.auditor),
    );
    bucket.run_backup_command(&auditor, &["once", "--lineage", &lineage])?;
    drill.narrator.print_note("the state is in a bucket of an S3 server, and was read back");
    recovery::replace_all_with_empty_node(&mut drill.cluster, 9).await?;
    drill.narrator.print_note("the second region is lost as well; node 9 is new and empty");
    let file = drill.cluster.folder.join("fetched.snapshot");
    bucket.run_backup_command(&auditor, &["fetch", "latest", "--lineage", &lineage, "--out", path(&file)])?;
    recovery::restore_snapshot(&drill.cluster, 9, &file)?;
    drill.recover_node_under_mandate(9, &[]).await?;
    regions.join_and_open_learners(&mut drill.cluster, SimulatedRegion::First, &[10, 11]).await?;
    promote_to_voters(drill, &[10, 11])?;
    drill.check_all_nodes_decrypt().await
}
