//! The drill for operators with a second region. The votes move there and back. Then the first region is lost, and
//! finally everything but a backup.

use super::Drill;
use claviger_harness::attempts::{Attempt, read};
use claviger_harness::cluster::SETTLED_WITHIN;
use claviger_harness::error::{About, Result};
use claviger_harness::load::{Worker, all_keys, client, keep_creating};
use claviger_harness::metrics::metric;
use claviger_harness::node::Node;
use claviger_harness::pki::path;
use claviger_harness::recovery;
use claviger_harness::regions::{Region, Regions, switch};
use claviger_harness::s3::Bucket;
use claviger_harness::stage::{WITNESS, create, encrypt};
use claviger_harness::tale::{Tale, say};
use claviger_proto::v1::NodeStatus;
use std::path::{Path, PathBuf};

/// Round-trip time between the regions, in milliseconds.
const ROUND_TRIP_MS: u64 = 30;
/// Longest that writes may pause while the votes move, in milliseconds: several times what it takes on an idle machine.
const PAUSE_MS_MAX: f64 = 3_000.0;
/// Successful writes to wait for.
const WRITES: u64 = 20;
const LAG: &str = "claviger_raft_peer_lag_seconds{peer=\"4\"}";

/// The first region, switched off.
struct Lost {
    nodes: Vec<Node>,
    /// The journal of the client that was writing there.
    journal: PathBuf,
}

/// Runs the whole drill. A failure names its step.
pub async fn run() -> Result<()> {
    let mut tale = Tale::default();
    say("A drill for operators: two regions of three nodes each, all on this machine.");
    let (mut drill, mut regions) = begin(&mut tale).await.inspect_err(|trouble| tale.failed(trouble))?;
    let told = story(&mut drill, &mut regions).await;
    if let Err(trouble) = &told {
        drill.tale.failed(trouble);
    }
    told
}

async fn begin(tale: &mut Tale) -> Result<(Drill, Regions)> {
    tale.step("A second region joins");
    let (mut cluster, mut regions) = Regions::start("drill-region", Vec::new()).await?;
    tale.tell("nodes 1, 2 and 3 vote in eu-west");
    regions.distance.set_round_trip_ms(ROUND_TRIP_MS);
    regions.join(&mut cluster, Region::Second, &[4, 5, 6]).await?;
    tale.tell(format_args!("nodes 4, 5 and 6 have joined in us-east; a round trip takes {ROUND_TRIP_MS} ms"));
    create(&cluster, WITNESS).await?;
    let sealed = encrypt(&cluster, 1, WITNESS, b"before").await?;
    Ok((Drill { sealed, ..Drill::of(cluster, tale) }, regions))
}

async fn story(drill: &mut Drill, regions: &mut Regions) -> Result<()> {
    drill.every_node_decrypts().await?;
    let writer = move_the_votes(drill).await?;
    let lost = lose_the_first_region(drill, writer).await?;
    go_on_in_the_second_region(drill, &lost.journal).await?;
    the_first_region_comes_back(drill, lost.nodes)?;
    restore_a_backup(drill, regions).await?;
    say(format_args!("\nAll checks passed in {:.0} s. Nothing is left running.", drill.tale.seconds()));
    Ok(())
}

/// Moves the votes to the second region and back. Returns the writer, which keeps running.
async fn move_the_votes(drill: &mut Drill) -> Result<Worker> {
    drill.tale.step("The votes move to the second region, and back");
    let writer = write(drill, "first")?;
    for (come, go) in [("4,5,6", "1,2,3"), ("1,2,3", "4,5,6")] {
        let pause_ms = switch(&drill.cluster, &writer, come, go).await?;
        let what = format_args!("nodes {come} vote; writes paused for {pause_ms:.0} ms");
        drill.tale.check(pause_ms < PAUSE_MS_MAX, what)?;
    }
    Ok(writer)
}

/// A client that creates one key after the other.
fn write(drill: &Drill, name: &str) -> Result<Worker> {
    let creator = client(&drill.cluster, &drill.cluster.administrator)?;
    let journal = drill.cluster.folder.join(format!("logs/{name}.jsonl"));
    keep_creating(creator, &format!("tenants/default/keys/{name}-"), &journal)
}

async fn lose_the_first_region(drill: &mut Drill, writer: Worker) -> Result<Lost> {
    drill.tale.step("The first region is lost while a client writes");
    writer.more(WRITES).await?;
    let (leader, _) = drill.cluster.leader(None).await?;
    let lag = metric(&drill.cluster, leader, LAG)?.about("the leader does not say how far node 4 is behind")?;
    let mut nodes: Vec<Node> = drill.cluster.nodes.drain(..3).collect();
    for node in &mut nodes {
        node.kill()?;
    }
    let lag_ms = lag * 1e3;
    drill.tale.tell(format_args!("nodes 1, 2 and 3 are killed; just before, node 4 was {lag_ms:.0} ms behind"));
    Ok(Lost { nodes, journal: writer.stop().await? })
}

async fn go_on_in_the_second_region(drill: &mut Drill, journal: &Path) -> Result<()> {
    drill.tale.step("The second region takes over");
    let is_lost = |nodes: &[NodeStatus]| nodes.iter().all(|node| node.reachable == (node.node > 3));
    let status = drill.cluster.settled("without the first region", is_lost).await?;
    let furthest = status.nodes.iter().filter(|node| node.reachable).max_by_key(|node| node.last_log_index);
    let survivor = furthest.about("no node is left")?.node;
    // From here on, the survivor is called first.
    drill.cluster.nodes.sort_by_key(|node| node.id() != survivor);
    let reported = drill.cluster.status_at(survivor).await?.revision;
    drill.tale.tell(format_args!("node {survivor} has the longest log, and reports revision {reported}"));
    let others: Vec<u64> = drill.cluster.nodes.iter().map(Node::id).filter(|id| *id != survivor).collect();
    drill.recover(survivor, &others).await?;
    vote(drill, &others)?;
    is_there(drill, journal, reported).await?;
    drill.every_node_decrypts().await?;
    let writer = write(drill, "second")?;
    writer.more(WRITES).await?;
    writer.stop().await?;
    drill.tale.check(true, "clients create keys again")
}

/// Promotes two more nodes to voters.
fn vote(drill: &Drill, nodes: &[u64]) -> Result<()> {
    let names = nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let tool = drill.cluster.tool(&drill.cluster.administrator);
    tool.must(&["operator", "promote", &names, "--wait", "60"])?;
    drill.tale.check(true, format_args!("nodes {names} vote, too"))
}

/// Checks that every key acknowledged up to the survivor's `reported` revision still exists.
async fn is_there(drill: &Drill, journal: &Path, reported: u64) -> Result<()> {
    let present = all_keys(&drill.cluster).await?;
    let acknowledged = read(journal)?.into_iter().filter(|attempt| attempt.ok);
    let (until, later): (Vec<Attempt>, Vec<Attempt>) = acknowledged.partition(|attempt| attempt.revision <= reported);
    let missing = |all: &[Attempt]| all.iter().filter(|attempt| !present.contains(&attempt.what)).count();
    drill.tale.check(!until.is_empty(), format_args!("{} keys were acknowledged up to that revision", until.len()))?;
    drill.tale.same(&missing(&until), &0, "all of them are present")?;
    drill.tale.tell(format_args!("acknowledged later: {} keys, of which {} are lost", later.len(), missing(&later)));
    Ok(())
}

fn the_first_region_comes_back(drill: &mut Drill, mut nodes: Vec<Node>) -> Result<()> {
    drill.tale.step("The first region comes back");
    for node in &mut nodes {
        node.start(&drill.cluster.folder)?;
    }
    nodes.iter_mut().try_for_each(ends_as_removed)?;
    drill.tale.check(true, "nodes 1, 2 and 3 learned that the cluster was recovered without them, and exited")
}

/// Checks that a node exits by itself, because the cluster was recovered without it.
fn ends_as_removed(node: &mut Node) -> Result<()> {
    let (status, said) = node.wait_end(SETTLED_WITHIN)?;
    let removed = status == 3 && said.contains("was removed from its cluster");
    removed.then_some(()).about(format!("node {} exited with {status}: {said}", node.id()))
}

async fn restore_a_backup(drill: &mut Drill, regions: &mut Regions) -> Result<()> {
    drill.tale.step("A third cluster is restored from a backup");
    let lineage = hex::encode(&drill.cluster.status().await?.lineage);
    let (bucket, auditor) = (Bucket::start(&drill.cluster.folder)?, drill.cluster.tool(&drill.cluster.auditor));
    bucket.backup(&auditor, &["once", "--lineage", &lineage])?;
    drill.tale.tell("the state is in a bucket of an S3 server, and was read back");
    recovery::lose_all(&mut drill.cluster, 9).await?;
    drill.tale.tell("the second region is lost as well; node 9 is new and empty");
    let file = drill.cluster.folder.join("fetched.snapshot");
    bucket.backup(&auditor, &["fetch", "latest", "--lineage", &lineage, "--out", path(&file)])?;
    recovery::restore(&drill.cluster, 9, &file)?;
    drill.recover(9, &[]).await?;
    regions.join(&mut drill.cluster, Region::First, &[10, 11]).await?;
    vote(drill, &[10, 11])?;
    drill.every_node_decrypts().await
}
