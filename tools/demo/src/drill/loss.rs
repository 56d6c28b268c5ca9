//! Recovers from the permanent loss of two of three nodes, and then of all. Finally verifies the transcripts of the
//! custodians' actions.

use super::Drill;
use claviger_harness::error::{About, Result};
use claviger_harness::pki::path;
use claviger_harness::recovery;

/// A threshold of custodians authorizes the surviving node to continue alone.
pub async fn go_on_alone(drill: &mut Drill) -> Result<()> {
    drill.tale.step("Two of three nodes are lost for good");
    for id in [2, 3] {
        drill.cluster.node_mut(id)?.kill()?;
    }
    drill.cluster.nodes.truncate(1);
    drill.recover(1, &[]).await?;
    drill.tale.tell("node 1 has started generation 2");
    drill.every_node_decrypts().await
}

/// The last node is lost too. A new node recovers the cluster from a snapshot.
pub async fn begin_from_a_file(drill: &mut Drill) -> Result<()> {
    drill.tale.step("Nothing is left but a snapshot");
    let file = drill.cluster.folder.join("drill.snapshot");
    let tool = drill.cluster.tool(&drill.cluster.administrator);
    tool.must(&["operator", "snapshot", "save", "--out", path(&file)])?;
    recovery::lose_all(&mut drill.cluster, 9).await?;
    recovery::restore(&drill.cluster, 9, &file)?;
    drill.tale.tell("the snapshot was saved before the last node was lost; it is restored on the new node 9");
    drill.recover(9, &[]).await?;
    drill.every_node_decrypts().await
}

/// Verifies the record of the custodians' actions, with all nodes stopped.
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
        .check(deeds.iter().all(|deed| said.contains(deed)), "the transcripts prove every action of the custodians")
}
