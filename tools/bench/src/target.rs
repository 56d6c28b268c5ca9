//! The target of a case: one connection, the processes whose CPU time is counted, and the duration.

use super::Case;
use super::meter::{Servers, measure};
use claviger_harness::cluster::Cluster;
use claviger_harness::error::Result;
use claviger_harness::pki::Credentials;
use std::future::Future;
use std::time::Duration;
use tonic::transport::Channel;

/// A node, of ours or of etcd, that receives the calls of a measurement.
#[derive(Clone)]
pub struct Target {
    /// The connection that all operations share.
    pub channel: Channel,
    /// All processes that work on a call. The first one receives it.
    pub servers: Servers,
    /// How long one measurement lasts.
    pub lasts: Duration,
}

impl Target {
    /// Connects to one node of a cluster as `who`.
    pub async fn node(cluster: &Cluster, id: u64, who: &Credentials, lasts: Duration) -> Result<Target> {
        Ok(Target { channel: cluster.line(id, who).await?.channel(), servers: servers(cluster, id), lasts })
    }

    /// A case that keeps `in_flight` operations running. `begin` starts each one, and gets the connection and the
    /// worker's count of operations so far.
    pub fn case<Doing>(
        &self,
        name: impl Into<String>,
        in_flight: usize,
        begin: impl Fn(Channel, u64) -> Doing + Clone + Send + Sync + 'static,
    ) -> Case
    where
        Doing: Future<Output = Result<()>> + Send + 'static,
    {
        let target = self.clone();
        Case::new(name, move || {
            let (Target { channel, servers, lasts }, begin) = (target.clone(), begin.clone());
            async move { measure(&servers, in_flight, lasts, move |_, n| begin(channel.clone(), n)).await }
        })
    }
}

/// The process ids of a cluster, with that of node `first` at the front.
pub fn servers(cluster: &Cluster, first: u64) -> Servers {
    let mut nodes: Vec<_> = cluster.nodes.iter().filter_map(|node| Some((node.id(), node.pid()?))).collect();
    nodes.sort_by_key(|(id, _)| (*id != first, *id));
    Servers(nodes.into_iter().map(|(_, pid)| pid).collect())
}
