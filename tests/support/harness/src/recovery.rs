//! Recovers a node from the loss of the others, under the custodians' mandate. Each function is a step of the runbooks.

use crate::cluster::{ProcessCluster, SETTLED_WITHIN};
use crate::custodian::TestCustodian;
use crate::error::{ErrorContext, Result};
use crate::pki::path;
use std::path::Path;

/// Requests a mandate for `node` to continue, together with the nodes `with`. Returns the mandate's digest.
pub fn request_mandate(cluster: &ProcessCluster, node: u64, with: &[u64]) -> Result<String> {
    let others = with.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let mut args = vec!["--output", "json", "operator", "recover"];
    if !with.is_empty() {
        args.extend(["--with", &others]);
    }
    let response = cluster.cli_at_node_as(node, &cluster.administrator)?.must(&args)?.json()?;
    Ok(response["mandate"]["digest"].as_str().context("a mandate")?.to_owned())
}

/// A custodian signs the mandate of that digest.
pub fn sign_mandate(
    cluster: &ProcessCluster,
    node: u64,
    who: &TestCustodian,
    share: &Path,
    digest: &str,
) -> Result<()> {
    let args = ["custodian", "consent", path(share), "--identity", path(&who.private), "--mandate", digest];
    cluster.cli_at_node_as(node, &who.credentials)?.must(&args).map(drop)
}

/// Waits until the node exits after the last signature, and restarts it. It is then sealed.
pub async fn restart_after_mandate(cluster: &mut ProcessCluster, node: u64) -> Result<()> {
    let (status, log) = cluster.node_mut(node)?.wait_for_exit(SETTLED_WITHIN)?;
    (status == 3).then_some(()).context(format!("node {node} exited with {status}: {log}"))?;
    cluster.start_stopped_node(node).await.map(drop)
}

/// Kills and forgets all nodes. Starts the node `new`, which belongs to no cluster and knows their peer addresses.
pub async fn replace_all_with_empty_node(cluster: &mut ProcessCluster, new: u64) -> Result<()> {
    let peers: Vec<_> = cluster.nodes.iter().map(|node| (node.id(), node.settings.listen.peers)).collect();
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    cluster.nodes.clear();
    cluster.add_stopped_node_with_peers(new, &peers)?;
    cluster.start_stopped_node(new).await.map(drop)
}

/// Restores a snapshot on a new node.
pub fn restore_snapshot(cluster: &ProcessCluster, node: u64, snapshot: &Path) -> Result<()> {
    let tool = cluster.cli_at_node_as(node, &cluster.administrator)?;
    tool.must(&["operator", "snapshot", "restore", path(snapshot)]).map(drop)
}
