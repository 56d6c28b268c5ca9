//! The target of a case: one connection, the processes whose CPU time is counted, and the duration.

use super::BenchCase;
use super::meter::{ServerPids, measure_calls};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::Result;
use claviger_harness::pki::TestCredentials;
use std::future::Future;
use std::time::Duration;
use tonic::transport::Channel;

/// A node, of ours or of etcd, that receives the calls of a measurement.
#[derive(Clone)]
pub struct BenchTarget {
    /// The connection that all operations share.
    pub channel: Channel,
    /// All processes that work on a call. The first one receives it.
    pub servers: ServerPids,
    /// How long one measurement lasts.
    pub duration: Duration,
}

impl BenchTarget {
    /// Connects to one node of a cluster as `who`.
    pub async fn connect(
        cluster: &ProcessCluster,
        id: u64,
        who: &TestCredentials,
        duration: Duration,
    ) -> Result<BenchTarget> {
        Ok(BenchTarget {
            channel: cluster.connect(id, who).await?.channel(),
            servers: server_pids(cluster, id),
            duration,
        })
    }

    /// A case that keeps `in_flight` operations running. `begin` starts each one, and gets the connection and the
    /// worker's count of operations so far.
    pub fn case<Doing>(
        &self,
        name: impl Into<String>,
        in_flight: usize,
        begin: impl Fn(Channel, u64) -> Doing + Clone + Send + Sync + 'static,
    ) -> BenchCase
    where
        Doing: Future<Output = Result<()>> + Send + 'static,
    {
        let target = self.clone();
        BenchCase::new(name, move || {
            let BenchTarget { channel, servers, duration } = target.clone();
            let begin = begin.clone();
            async move { measure_calls(&servers, in_flight, duration, move |_, n| begin(channel.clone(), n)).await }
        })
    }
}

/// The process ids of a cluster, starting with the node `first`.
pub fn server_pids(cluster: &ProcessCluster, first: u64) -> ServerPids {
    let mut nodes: Vec<_> = cluster.nodes.iter().filter_map(|node| Some((node.id(), node.pid()?))).collect();
    nodes.sort_by_key(|(id, _)| (*id != first, *id));
    ServerPids(nodes.into_iter().map(|(_, pid)| pid).collect())
}
