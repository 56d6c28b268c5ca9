//! The drill for operators with a second region. A program there keeps using keys while the link fails, and while the
//! first region is lost, is taken over, and returns.

use super::DrillState;
use claviger_harness::attempts::{CallAttempt, longest_success_gap_ms, read_journal};
use claviger_harness::cluster::SETTLED_WITHIN;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::fixture::{TEST_KEY, encrypt_as_service, ensure_key};
use claviger_harness::load::{self, LoadWorker, list_default_tenant_key_names, new_client_for_nodes};
use claviger_harness::metrics::wait_for_metric;
use claviger_harness::narrator::{Narrator, print_line};
use claviger_harness::node::NodeProcess;
use claviger_harness::pki::path;
use claviger_harness::recovery;
use claviger_harness::regions::{Regions, SimulatedRegion, allow_serving_when_cut_off};
use claviger_harness::tool::Tool;
use claviger_proto::v1::{NodeStatus, SealState};
use std::io::{BufRead, BufReader};
use std::process::Child;

const ROUND_TRIP_MS: u64 = 80;
const FIRST_REGION: [u64; 3] = [1, 2, 3];
const SECOND_REGION: [u64; 3] = [4, 5, 6];
/// The hosts of the first region return under new numbers.
const RETURNED_REGION: [u64; 3] = [7, 8, 9];
/// Successful calls to wait for.
const CALLS: u64 = 10;
const REVOKED_KEY: &str = "tenants/default/keys/leaked";

/// The first region, switched off.
struct LostRegion {
    nodes: Vec<NodeProcess>,
    /// The key creations that it had acknowledged.
    acknowledged: Vec<CallAttempt>,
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
    narrator.begin_step("A second region joins, and may keep using keys when it is cut off");
    let (mut cluster, mut regions) = Regions::start_cluster_in_first_region("drill-region", Vec::new()).await?;
    narrator.print_note("nodes 1, 2 and 3 vote in eu-west");

    regions.link.set_round_trip_ms(ROUND_TRIP_MS);
    regions.join_and_open_learners(&mut cluster, SimulatedRegion::Second, &SECOND_REGION).await?;
    narrator.print_note(format_args!("nodes 4, 5 and 6 are learners in us-east, {ROUND_TRIP_MS} ms away"));

    narrator.print_note("$ claviger key policy --serve-cut-off 12");
    allow_serving_when_cut_off(&cluster, "12").await?;
    narrator.check_and_print(true, "three custodians have approved the rule")?;

    ensure_key(&cluster, TEST_KEY).await?;
    ensure_key(&cluster, REVOKED_KEY).await?;
    Ok((DrillState::new(cluster, narrator), regions))
}

async fn run_steps(drill: &mut DrillState, regions: &mut Regions) -> Result<()> {
    let client = new_client_for_nodes(&drill.cluster, &SECOND_REGION, &drill.cluster.service)?;
    let program = load::spawn_encrypt_worker(client, TEST_KEY, &drill.cluster.folder.join("logs/program.jsonl"))?;
    program.wait_for_more_successes(CALLS).await?;
    drill.narrator.print_note("a program in us-east encrypts from now on, and knows only nodes 4, 5 and 6");

    cut_link(drill, regions, &program).await?;
    revoke_during_cut(drill, regions).await?;

    let lost = kill_first_region(drill, &program).await?;
    take_over(drill, &lost.acknowledged).await?;
    check_no_call_failed(drill, &program).await?;

    return_to_first_region(drill, regions, lost.nodes).await?;
    check_no_call_failed(drill, &program).await?;

    let attempts = read_journal(&program.stop_and_get_journal_path().await?)?;
    let wait_ms = longest_success_gap_ms(&attempts, 0).context("the program made no calls")?;
    drill.narrator.print_note(format_args!("its slowest call took {:.1} s", wait_ms / 1e3));
    print_line(format_args!(
        "\nAll checks passed in {:.0} s. Nothing is left running.",
        drill.narrator.elapsed_seconds()
    ));
    Ok(())
}

async fn check_no_call_failed(drill: &DrillState, program: &LoadWorker) -> Result<()> {
    program.wait_for_more_successes(CALLS).await?;
    let what = format_args!("the program has encrypted {} times, and no call has failed", program.success_count());
    drill.narrator.check_eq_and_print(&program.failure_count(), &0, what)
}

async fn cut_link(drill: &mut DrillState, regions: &Regions, program: &LoadWorker) -> Result<()> {
    drill.narrator.begin_step("The link between the regions fails");
    regions.cut_off(&drill.cluster, &SECOND_REGION).await?;
    drill.narrator.check_and_print(true, "nodes 4, 5 and 6 report that they are cut off")?;

    drill.sealed = encrypt_as_service(&drill.cluster, 4, TEST_KEY, b"before").await?;
    check_no_call_failed(drill, program).await
}

async fn revoke_during_cut(drill: &mut DrillState, regions: &Regions) -> Result<()> {
    drill.narrator.begin_step("An administrator in eu-west disables a key");
    let DrillState { cluster, narrator, .. } = drill;

    narrator.print_note("$ claviger key disable leaked");
    let warnings = cluster.cli_at_node_as(1, &cluster.administrator)?.must_line("key disable leaked")?.stderr;
    narrator.print_note(warnings.lines().next().unwrap_or_default());
    let is_named = |node: &u64| warnings.contains(&format!("node {node} has not confirmed"));
    narrator.check_and_print(SECOND_REGION.iter().all(is_named), "the command warns about nodes 4, 5 and 6")?;

    let is_still_used = encrypt_as_service(cluster, 4, REVOKED_KEY, b"").await.is_ok();
    narrator.check_and_print(is_still_used, "the warning is true: node 4 still uses the key")?;

    regions.reconnect(cluster, &SECOND_REGION).await?;
    let refusal = encrypt_as_service(cluster, 4, REVOKED_KEY, b"").await.err();
    let is_disabled = refusal.is_some_and(|error| error.to_string().contains("disabled"));
    narrator.check_and_print(is_disabled, "the link returns, and node 4 refuses the key")
}

async fn kill_first_region(drill: &mut DrillState, program: &LoadWorker) -> Result<LostRegion> {
    drill.narrator.begin_step("The first region is lost while a client there creates keys");
    let creator = new_client_for_nodes(&drill.cluster, &FIRST_REGION, &drill.cluster.administrator)?;
    let journal = drill.cluster.folder.join("logs/creator.jsonl");
    let writer = load::spawn_create_key_worker(creator, "tenants/default/keys/new-", &journal)?;
    writer.wait_for_more_successes(10 * CALLS).await?;

    let mut nodes: Vec<NodeProcess> = drill.cluster.nodes.drain(..FIRST_REGION.len()).collect();
    for node in &mut nodes {
        node.kill()?;
    }
    drill.narrator.print_note("nodes 1, 2 and 3 are killed");

    let mut acknowledged = read_journal(&writer.stop_and_get_journal_path().await?)?;
    acknowledged.retain(|attempt| attempt.ok);
    for node in SECOND_REGION {
        wait_for_metric(&drill.cluster, node, "claviger_cut_off", 1.0).await?;
    }
    check_no_call_failed(drill, program).await?;
    Ok(LostRegion { nodes, acknowledged })
}

async fn take_over(drill: &mut DrillState, acknowledged: &[CallAttempt]) -> Result<()> {
    drill.narrator.begin_step("The second region takes over, with six commands");
    let administrator = drill.cluster.cli_as(&drill.cluster.administrator);

    drill.narrator.print_note("1  operator       $ claviger operator recover");
    let mandate = administrator.must_line("operator recover --output json")?.json()?["mandate"].take();
    let digest = mandate["digest"].as_str().context("the mandate's digest")?;
    let survivor = mandate["node"].as_u64().context("the mandate's node")?;
    let revision = mandate["revision"].as_u64().context("the mandate's revision")?;
    drill.narrator.print_note(format_args!("   it proposes that node {survivor} continues from revision {revision}"));

    let consents = consent_and_stay(drill, digest)?;

    drill.narrator.print_note(format_args!("5  node {survivor}'s host  $ sudo systemctl start clavigerd"));
    recovery::restart_after_mandate(&mut drill.cluster, survivor).await?;
    for consent in consents {
        let ended = Tool::wait_for_output(consent)?;
        (ended.code == 0).then_some(()).context(format!("a custodian's command failed: {}", ended.stderr))?;
    }
    drill.narrator.print_note("   the custodians' commands offer their shares, and end");

    let others = join_with_commas(SECOND_REGION.into_iter().filter(|node| *node != survivor));
    drill.narrator.print_note(format_args!("6  administrator  $ claviger operator promote {others}"));
    administrator.must(&["operator", "promote", &others])?;
    check_voters(drill, SECOND_REGION, "nodes 4, 5 and 6 vote, and are open").await?;

    check_acknowledged_keys_exist(drill, acknowledged, revision).await
}

/// Returns the custodians' commands, which have signed and now wait for the survivor.
fn consent_and_stay(drill: &DrillState, digest: &str) -> Result<Vec<Child>> {
    let mut consents = Vec::new();
    for (number, who) in (2..).zip(&drill.holders[..drill.threshold]) {
        let shown = format!("claviger custodian consent --mandate {}.. --stay", &digest[..8]);
        drill.narrator.print_note(format_args!("{number}  {:13}  $ {shown}", who.name));

        let share = drill.share_path(who);
        let args =
            ["custodian", "consent", path(&share), "--private-file", path(&who.private), "--mandate", digest, "--stay"];
        let mut consent = drill.cluster.cli_as(&who.credentials).spawn_piped(&args)?;

        let output = BufReader::new(consent.stdout.as_mut().context("no pipe")?);
        if !output.lines().map_while(Result::ok).any(|line| line == "signed") {
            return None.context(format!("{} could not sign: {}", who.name, Tool::wait_for_output(consent)?.stderr));
        }
        consents.push(consent);
    }
    Ok(consents)
}

fn join_with_commas(nodes: impl IntoIterator<Item = u64>) -> String {
    Vec::from_iter(nodes.into_iter().map(|node| node.to_string())).join(",")
}

async fn check_voters(drill: &DrillState, voters: [u64; 3], what: &str) -> Result<()> {
    let is_open_voter = |node: &&NodeStatus| node.votes && node.state() == SealState::Open;
    let are_voters = |all: &[NodeStatus]| all.iter().filter(is_open_voter).map(|node| node.node).eq(voters);
    drill.cluster.wait_for_node_statuses(what, are_voters).await?;
    drill.narrator.check_and_print(true, what)
}

/// Checks that every key still exists that was acknowledged up to the mandate's revision.
async fn check_acknowledged_keys_exist(drill: &DrillState, acknowledged: &[CallAttempt], revision: u64) -> Result<()> {
    let present = list_default_tenant_key_names(&drill.cluster).await?;
    let lost = Vec::from_iter(acknowledged.iter().filter(|attempt| !present.contains(&attempt.what)));

    drill.narrator.check_and_print(
        lost.iter().all(|attempt| attempt.revision > revision),
        format_args!("no key up to revision {revision} is lost; {} later keys never reached us-east", lost.len()),
    )
}

async fn return_to_first_region(
    drill: &mut DrillState,
    regions: &mut Regions,
    mut old_nodes: Vec<NodeProcess>,
) -> Result<()> {
    drill.narrator.begin_step("The first region returns");
    for node in &mut old_nodes {
        node.spawn(&drill.cluster.folder)?;
    }
    old_nodes.iter_mut().try_for_each(check_exits_as_removed)?;
    drill.narrator.check_and_print(true, "nodes 1, 2 and 3 learn that the cluster went on without them, and exit")?;

    regions.join_and_open_learners(&mut drill.cluster, SimulatedRegion::First, &RETURNED_REGION).await?;
    drill.narrator.print_note("their hosts join with empty disks as nodes 7, 8 and 9, and custodians open them");

    let promote = format!("operator promote {} --only", join_with_commas(RETURNED_REGION));
    drill.narrator.print_note(format_args!("$ claviger {promote}"));
    drill.cluster.cli_as(&drill.cluster.administrator).must_line(&promote)?;
    check_voters(drill, RETURNED_REGION, "eu-west votes again, and nodes 4, 5 and 6 are learners").await?;

    drill.check_all_nodes_decrypt().await
}

/// Checks that a node exits by itself, because the cluster was recovered without it.
fn check_exits_as_removed(node: &mut NodeProcess) -> Result<()> {
    let (status, log) = node.wait_for_exit(SETTLED_WITHIN)?;
    let removed = status == 3 && log.contains("was removed from its cluster");
    removed.then_some(()).context(format!("node {} exited with {status}: {log}", node.id()))
}
