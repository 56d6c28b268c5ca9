//! Measures durable writes against etcd's. Both have three nodes, mutual TLS and default syncing, use the same disk,
//! and are called at their leader.

use super::etcd::{self, EtcdCluster};
use super::meter::ServerPids;
use super::{BenchCase, BenchTarget};
use bytes::Bytes;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::Result;
use claviger_proto::v1::{CreateKeyRequest, keys_client::KeysClient};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Writes in flight.
const IN_FLIGHT: [usize; 4] = [1, 16, 64, 256];
/// Size of an etcd value: about what a new key adds to our state, namely its record, its material and the request's
/// outcome.
const VALUE_BYTES: usize = 1_024;

/// Key creations, and puts if etcd is available.
pub async fn build_cases(
    cluster: &ProcessCluster,
    peer: Option<&EtcdCluster>,
    duration: Duration,
) -> Result<Vec<BenchCase>> {
    let (leader, _) = cluster.wait_for_leader(None).await?;
    let ours = BenchTarget::connect(cluster, leader, &cluster.administrator, duration).await?;
    let theirs = match peer {
        Some(etcd) => Some(connect_to_etcd_leader(etcd, duration).await?),
        None => None,
    };

    let pair = |in_flight| {
        let creating = create_key_case(&format!("create key, {in_flight}"), &format!("k{in_flight}"), in_flight, &ours);
        std::iter::once(creating).chain(theirs.as_ref().map(|theirs| etcd_put_case(in_flight, theirs)))
    };
    Ok(IN_FLIGHT.into_iter().flat_map(pair).collect())
}

async fn connect_to_etcd_leader(etcd: &EtcdCluster, duration: Duration) -> Result<BenchTarget> {
    let leader = etcd.find_leader().await?;
    let mut pids = etcd.pids();
    pids.rotate_left(leader);
    Ok(BenchTarget { channel: etcd.connect_to_member(leader).await?, servers: ServerPids(pids), duration })
}

/// A case that creates keys whose names begin with `prefix`.
pub(super) fn create_key_case(name: &str, prefix: &str, in_flight: usize, target: &BenchTarget) -> BenchCase {
    let number = Arc::new(AtomicU64::new(0));
    let prefix = prefix.to_owned();
    target.case(name, in_flight, move |channel, _| {
        let name = format!("tenants/bench/keys/{prefix}-{}", number.fetch_add(1, Ordering::Relaxed));
        async move {
            KeysClient::new(channel).create_key(CreateKeyRequest { name, ..Default::default() }).await?;
            Ok(())
        }
    })
}

fn etcd_put_case(in_flight: usize, target: &BenchTarget) -> BenchCase {
    let number = Arc::new(AtomicU64::new(0));
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    target.case(format!("etcd put, {in_flight}"), in_flight, move |channel, _| {
        let key = format!("k{in_flight}-{}", number.fetch_add(1, Ordering::Relaxed));
        let value = value.clone();
        async move { etcd::put(&channel, key, value).await }
    })
}
