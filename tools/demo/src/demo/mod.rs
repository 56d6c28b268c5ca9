//! `make demo`: takes a cluster from initialization through a killed leader and back, and checks each claim.
//!
//! It does everything as a user or an application would, with `claviger` and the client library. Only the forged share
//! needs code of its own, because the command line does not send one.

mod ceremony;
mod ending;
mod evidence;
mod failover;
mod keys;
pub mod report;

use claviger_harness::cluster::{CUSTODIANS, Cluster, THRESHOLD};
use claviger_harness::error::Result;
use claviger_harness::tale::{Tale, say};
use report::Report;

/// State shared by the steps of the demo.
pub struct Scene {
    /// The cluster of the demo.
    pub cluster: Cluster,
    /// Prints the steps and checks.
    pub tale: Tale,
    /// The contents of `demo.json`.
    pub report: Report,
}

/// Runs the whole demo. A failure names its step.
pub async fn run(keep: bool) -> Result<()> {
    let mut tale = Tale::default();
    say("Claviger: a replicated key store, on three nodes on this machine.");
    let cluster = nodes(&mut tale).await.inspect_err(|trouble| tale.failed(trouble))?;
    let mut scene = Scene { cluster, tale, report: Report::default() };
    let told = story(&mut scene, keep).await;
    if let Err(trouble) = &told {
        scene.tale.failed(trouble);
        leave_for_a_look(&scene, keep)?;
    }
    told
}

fn leave_for_a_look(scene: &Scene, keep: bool) -> Result<()> {
    if keep {
        scene.cluster.folder.keep()?;
        say(format_args!("KEEP=1: the cluster is left for inspection in {}", scene.cluster.folder.path().display()));
    }
    Ok(())
}

async fn story(scene: &mut Scene, keep: bool) -> Result<()> {
    ceremony::init(scene).await?;
    ceremony::open(scene).await?;
    keys::create(scene).await?;
    keys::encrypt_a_file(scene)?;
    keys::rotate(scene)?;
    failover::kill_the_leader(scene).await?;
    failover::bring_it_back(scene).await?;
    keys::disable(scene).await?;
    evidence::report(scene).await?;
    scene.report.note_nodes(&scene.cluster);
    ending::books(scene, keep)?;
    ending::end(scene, keep)
}

async fn nodes(tale: &mut Tale) -> Result<Cluster> {
    tale.step("Three nodes start");
    let mut cluster = Cluster::prepare(3, "demo")?;
    let people = CUSTODIANS.join(", ");
    tale.tell(
        "two certificate authorities, one for callers and one between nodes; every node has a certificate from each",
    );
    tale.tell(format_args!(
        "five custodians generated their own keys: {people}; any {THRESHOLD} of them can open the cluster"
    ));
    cluster.start_nodes().await?;
    for node in &cluster.nodes {
        let (id, address, pid) = (node.id(), node.address(), node.pid().unwrap_or_default());
        tale.tell(format_args!("node {id} listens on {address}, process {pid}"));
    }
    Ok(cluster)
}
