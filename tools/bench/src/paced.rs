//! Encryptions that begin at a fixed pace. A closed loop would hide a stall, because only one call would meet it.

use super::calls::KEY;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_proto::v1::EncryptRequest;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// No divisor of the heartbeat interval, so that the calls meet every phase of it.
pub const PACE: Duration = Duration::from_millis(23);

/// In ascending order, and never empty.
pub struct Latencies(Vec<Duration>);

impl Latencies {
    pub fn percentile_ms(&self, percent: usize) -> f64 {
        self.0[(self.0.len() - 1) * percent / 100].as_secs_f64() * 1e3
    }

    pub fn percent_above(&self, limit: Duration) -> f64 {
        let above = self.0.iter().filter(|latency| **latency > limit).count();
        100.0 * above as f64 / self.0.len() as f64
    }
}

pub fn encrypt_request() -> EncryptRequest {
    EncryptRequest { name: KEY.into(), plaintext: vec![7; 32].into(), ..Default::default() }
}

pub async fn measure_paced_encryptions(cluster: &ProcessCluster, node: u64, duration: Duration) -> Result<Latencies> {
    let mut client = cluster.connect(node, &cluster.service).await?.crypto();
    client.encrypt(encrypt_request()).await?;

    let mut calls = JoinSet::new();
    let mut pace = tokio::time::interval(PACE);
    for _ in 0..=duration.as_millis() / PACE.as_millis() {
        pace.tick().await;
        let mut client = client.clone();
        calls.spawn(async move {
            let began = Instant::now();
            client.encrypt(encrypt_request()).await.map(|_| began.elapsed())
        });
    }

    let latencies: std::result::Result<Vec<Duration>, _> = calls.join_all().await.into_iter().collect();
    let mut latencies = latencies.context(format!("an encryption at node {node}"))?;
    latencies.sort_unstable();
    Ok(Latencies(latencies))
}
