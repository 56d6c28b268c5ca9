//! A node goes on without those that are lost, by the custodians' mandate: each step as people take it by the runbooks.

use crate::cluster::{Cluster, SETTLED_WITHIN};
use crate::error::{About, Result};
use crate::people::Custodian;
use crate::pki::path;
use std::path::Path;

/// Has a node ask its custodians for a mandate to go on, and the nodes `with` beside it. Answers the mandate's digest.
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

/// With the last signature the node ends. It is started again, and is sealed.
pub async fn start_again(cluster: &mut Cluster, node: u64) -> Result<()> {
    let (status, said) = cluster.node_mut(node)?.wait_end(SETTLED_WITHIN)?;
    (status == 3).then_some(()).about(format!("node {node} ended with {status}: {said}"))?;
    cluster.restart(node).await.map(drop)
}

/// Every node is lost for good. A new one starts, which belongs to no cluster and knows where the others listened.
pub async fn lose_all(cluster: &mut Cluster, new: u64) -> Result<()> {
    let peers: Vec<_> = cluster.nodes.iter().map(|node| (node.id(), node.settings.listen.peers)).collect();
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    cluster.nodes.clear();
    cluster.newcomer_with_peers(new, &peers)?;
    cluster.restart(new).await.map(drop)
}

/// Gives a snapshot to a new node.
pub fn restore(cluster: &Cluster, node: u64, snapshot: &Path) -> Result<()> {
    let tool = cluster.tool_at(node, &cluster.administrator)?;
    tool.must(&["operator", "snapshot", "restore", path(snapshot)]).map(drop)
}
