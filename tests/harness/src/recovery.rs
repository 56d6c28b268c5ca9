//! Recovers a node from the loss of the others, under the custodians' mandate. Each function is a step of the runbooks.

use crate::cluster::{Cluster, SETTLED_WITHIN};
use crate::error::{About, Result};
use crate::people::Custodian;
use crate::pki::path;
use std::path::Path;

/// Requests a mandate for `node` to continue, together with the nodes `with`. Returns the mandate's digest.
pub fn request(cluster: &Cluster, node: u64, with: &[u64]) -> Result<String> {
    let others = with.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let mut words = vec!["--output", "json", "operator", "recover"];
    if !with.is_empty() {
        words.extend(["--with", &others]);
    }
    let asked = cluster.tool_at(node, &cluster.administrator)?.must(&words)?.json()?;
    Ok(asked["mandate"]["digest"].as_str().about("a mandate")?.to_owned())
}

/// A custodian signs the mandate of that digest.
pub fn sign(cluster: &Cluster, node: u64, who: &Custodian, share: &Path, digest: &str) -> Result<()> {
    let words = ["custodian", "consent", path(share), "--identity", path(&who.private), "--mandate", digest];
    cluster.tool_at(node, &who.credentials)?.must(&words).map(drop)
}

/// Waits until the node exits after the last signature, and restarts it. It is then sealed.
pub async fn start_again(cluster: &mut Cluster, node: u64) -> Result<()> {
    let (status, said) = cluster.node_mut(node)?.wait_end(SETTLED_WITHIN)?;
    (status == 3).then_some(()).about(format!("node {node} exited with {status}: {said}"))?;
    cluster.restart(node).await.map(drop)
}

/// Kills and forgets all nodes. Starts the node `new`, which belongs to no cluster and knows their peer addresses.
pub async fn lose_all(cluster: &mut Cluster, new: u64) -> Result<()> {
    let peers: Vec<_> = cluster.nodes.iter().map(|node| (node.id(), node.settings.listen.peers)).collect();
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    cluster.nodes.clear();
    cluster.newcomer_with_peers(new, &peers)?;
    cluster.restart(new).await.map(drop)
}

/// Restores a snapshot on a new node.
pub fn restore(cluster: &Cluster, node: u64, snapshot: &Path) -> Result<()> {
    let tool = cluster.tool_at(node, &cluster.administrator)?;
    tool.must(&["operator", "snapshot", "restore", path(snapshot)]).map(drop)
}
