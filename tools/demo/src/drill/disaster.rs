//! Recovers from the permanent loss of two of three nodes, and then of all. Finally verifies the transcripts of the
//! custodians' actions.

use super::DrillState;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::pki::path;
use claviger_harness::recovery;

/// A threshold of custodians authorizes the surviving node to continue alone.
pub async fn recover_single_survivor(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("Two of three nodes are lost for good");
    for id in [2, 3] {
        drill.cluster.node_mut(id)?.kill()?;
    }
    drill.cluster.nodes.truncate(1);
    drill.recover_node_under_mandate(1).await?;
    drill.narrator.print_note("node 1 has started generation 2");
    drill.check_all_nodes_decrypt().await
}

/// The last node is lost too. A new node recovers the cluster from a snapshot.
pub async fn recover_from_snapshot(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("Nothing is left but a snapshot");
    let file = drill.cluster.folder.join("drill.snapshot");
    let tool = drill.cluster.cli_as(&drill.cluster.administrator);
    tool.must(&["operator", "snapshot", "save", "--out", path(&file)])?;
    recovery::replace_all_with_empty_node(&mut drill.cluster, 9).await?;
    recovery::restore_snapshot(&drill.cluster, 9, &file)?;
    drill.narrator.print_note("the snapshot was saved before the last node was lost; it is restored on the new node 9");
    drill.recover_node_under_mandate(9).await?;
    drill.check_all_nodes_decrypt().await
}

/// Verifies the record of the custodians' actions, with all nodes stopped.
pub fn verify_transcripts(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("The transcripts are verified");
    let tool = drill.cluster.cli_as(&drill.cluster.administrator);
    let status = tool.must(&["--output", "json", "operator", "status"])?.json()?;
    let lineage = status["cluster"]["lineage"].as_str().context("a lineage")?.to_owned();
    let file = drill.cluster.folder.join("drill.transcripts");
    tool.must(&["operator", "transcript", "save", "--out", path(&file)])?;
    for node in &mut drill.cluster.nodes {
        node.kill()?;
    }
    let verify = ["operator", "transcript", "verify", path(&file), "--lineage", &lineage];
    let output = tool.must(&verify)?.text();
    output.lines().for_each(|line| drill.narrator.print_note(line));
    let actions = [
        "opened at node",
        "duties for the shares of epoch 2",
        "new shares dealt, epoch 2",
        "node 1 alone, generation 2",
        "node 9 alone, generation 3",
    ];
    drill.narrator.check_and_print(
        actions.iter().all(|action| output.contains(action)),
        "the transcripts prove every action of the custodians",
    )
}
