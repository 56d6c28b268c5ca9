//! The worst day: two of three nodes are lost for good. And what stands of all that custodians have done.

use super::Drill;
use claviger_harness::error::{About, Result};
use claviger_harness::pki::path;
use claviger_harness::recovery;

/// One node is let go on alone, by as many custodians as open the cluster.
pub async fn go_on_alone(drill: &mut Drill) -> Result<()> {
    drill.tale.step("Two of three nodes are lost for good");
    for id in [2, 3] {
        drill.cluster.node_mut(id)?.kill()?;
    }
    drill.cluster.nodes.truncate(1);
    drill.recover(1, &[]).await?;
    drill.tale.tell("it has begun generation 2");
    drill.every_node_decrypts().await
}

/// That one is lost, too. Nothing is left but a snapshot, which a new node goes on with.
pub async fn begin_from_a_file(drill: &mut Drill) -> Result<()> {
    drill.tale.step("Nothing is left but a snapshot");
    let file = drill.cluster.folder.join("drill.snapshot");
    let tool = drill.cluster.tool(&drill.cluster.administrator);
    tool.must(&["operator", "snapshot", "save", "--out", path(&file)])?;
    recovery::lose_all(&mut drill.cluster, 9).await?;
    recovery::restore(&drill.cluster, 9, &file)?;
    drill.tale.tell("the file was saved before the last node was lost; node 9 is new, and is given it");
    drill.recover(9, &[]).await?;
    drill.every_node_decrypts().await
}

/// Who has done what, verified without the cluster.
pub fn read_the_transcripts(drill: &mut Drill) -> Result<()> {
    drill.tale.step("The transcripts are verified");
    let tool = drill.cluster.tool(&drill.cluster.administrator);
    let status = tool.must(&["--output", "json", "operator", "status"])?.json()?;
    let lineage = status["cluster"]["lineage"].as_str().about("a lineage")?.to_owned();
    let file = drill.cluster.folder.join("drill.transcripts");
    tool.must(&["operator", "transcript", "save", "--out", path(&file)])?;
    for node in &mut drill.cluster.nodes {
        node.kill()?;
    }
    let verify = ["operator", "transcript", "verify", path(&file), "--lineage", &lineage];
    let said = tool.must(&verify)?.text();
    said.lines().for_each(|line| drill.tale.tell(line));
    let deeds = [
        "opened at node",
        "epoch 2; their duties",
        "new shares dealt, epoch 2",
        "node 1 alone, generation 2",
        "node 9 alone, generation 3",
    ];
    drill
        .tale
        .check(deeds.iter().all(|deed| said.contains(deed)), "everything that custodians did is in it, and proven")
}
