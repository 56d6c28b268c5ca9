//! Floods the leader with one tenant's calls. Measures how many succeed, how long another tenant waits, and whether the leader stays.

use super::calls::{KEY, create_bench_key};
use super::meter::{BenchSample, summarize_into_sample};
use super::target::server_pids;
use super::{BenchPlan, BenchResults, prepare_cluster};
use bytes::Bytes;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::fixture::ensure_key;
use claviger_harness::pki::identity_uri;
use claviger_proto::v1::{
    BatchEncryptRequest, CreateKeyRequest, EncryptRequest, crypto_client::CryptoClient, keys_client::KeysClient,
};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Status};

const OTHER_KEY: &str = "tenants/other/keys/bench";
/// A node takes 1,024 calls on each.
const CONNECTIONS: usize = 4;
/// A flood lasts this many times as long as a measurement of calls.
const DURATION_FACTOR: u32 = 30;
/// After each call of the other tenant, and after a refusal.
const PAUSE: Duration = Duration::from_millis(10);

const BASELINE: Flood = Flood { name: "64 encryptions", call: FloodCall::Encrypt, in_flight: 64 };
/// Each with the name of its ratio of latencies.
const FLOODS: [(Flood, &str); 3] = [
    (Flood { name: "2,000 encryptions", call: FloodCall::Encrypt, in_flight: 2_000 }, "latency_beside_encryptions"),
    (Flood { name: "100 large batches", call: FloodCall::LargeBatch, in_flight: 100 }, "latency_beside_batches"),
    (Flood { name: "2,000 creations", call: FloodCall::CreateKey, in_flight: 2_000 }, "latency_beside_creations"),
];

static PLAINTEXT: [u8; 30_000] = [7; 30_000];
static CREATED_KEYS: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy)]
struct Flood {
    name: &'static str,
    call: FloodCall,
    in_flight: usize,
}

#[derive(Clone, Copy)]
enum FloodCall {
    Encrypt,
    LargeBatch,
    CreateKey,
}

#[derive(Default)]
struct FloodRounds {
    flooding: Vec<BenchSample>,
    other: Vec<BenchSample>,
}

pub async fn measure_floods(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let cluster = start_cluster(plan).await?;
    let (_, first_term) = cluster.wait_for_leader(None).await?;

    let floods = [BASELINE].into_iter().chain(FLOODS.map(|(flood, _)| flood));
    let floods = floods.filter(|flood| flood.name.contains(&plan.case_filter));
    let mut floods: Vec<_> = floods.map(|flood| (flood, FloodRounds::default())).collect();
    for _ in 0..plan.long_rounds() {
        for (flood, rounds) in &mut floods {
            flood.run(&cluster, plan.call_duration * DURATION_FACTOR, rounds).await.context(flood.name)?;
        }
    }

    for (flood, rounds) in &floods {
        results.add_rounds(flood.name, &rounds.flooding);
        results.add_rounds(&flood.name_of_other(), &rounds.other);
    }
    let kept_rate = results.median_ratio([FLOODS[0].0.name, BASELINE.name], |sample| sample.rate);
    results.add_ratio("rate_at_2000_vs_64", kept_rate, Some(1.0), 0.8, 0.6);
    for (flood, ratio) in FLOODS {
        let latency = results.median_ratio([&flood.name_of_other(), flood.name], |sample| sample.p50_us);
        results.add_ratio(ratio, latency, Some(1.0), 0.1, 0.25);
    }

    let (_, last_term) = cluster.wait_for_leader(None).await?;
    results.add_ratio("elections_under_floods", Some((last_term - first_term) as f64), Some(1.0), 0.0, 0.5);
    Ok(())
}

/// The service floods its tenant, and the operator stands for the other one.
async fn start_cluster(plan: &BenchPlan) -> Result<ProcessCluster> {
    let mut cluster = prepare_cluster(3, &plan.clavigerd, plan.openbao_threads)?;
    cluster.start_open_and_grant_roles().await?;
    cluster.wait_for_newest_feature_level().await?;
    create_bench_key(&cluster).await?;
    ensure_key(&cluster, OTHER_KEY).await?;

    let administrator = cluster.cli_as(&cluster.administrator);
    administrator.must(&["role", "grant", &identity_uri("service", "billing"), "*=manage"])?;
    administrator.must(&["role", "grant", &identity_uri("operator", "olga"), &format!("{OTHER_KEY}=encrypt")])?;
    Ok(cluster)
}

impl Flood {
    fn name_of_other(&self) -> String {
        format!("another tenant beside {}", self.name)
    }

    async fn run(self, cluster: &ProcessCluster, duration: Duration, rounds: &mut FloodRounds) -> Result<()> {
        let (leader, _) = cluster.wait_for_leader(None).await?;
        let servers = server_pids(cluster, leader);
        let mut channels = Vec::new();
        for _ in 0..CONNECTIONS {
            channels.push(cluster.connect(leader, &cluster.service).await?.channel());
        }

        let cpu_before = servers.cpu_times_us()?;
        let began = Instant::now();
        let end = began + duration;
        let channels = channels.into_iter().cycle().take(self.in_flight);
        let workers: JoinSet<_> = channels.map(|channel| self.call.repeat_until(channel, end)).collect();

        // A runtime of its own, or the other tenant would wait behind the flood in this process.
        let other = tokio::task::block_in_place(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(encrypt_as_other_tenant(cluster, leader, end))
        })?;
        rounds.other.push(summarize_into_sample(other, began.elapsed(), &[]));

        let latencies: Result<Vec<_>> = workers.join_all().await.into_iter().collect();
        rounds.flooding.push(summarize_into_sample(
            latencies?.concat(),
            began.elapsed(),
            &servers.cpu_times_since_us(&cpu_before)?,
        ));
        Ok(())
    }
}

async fn encrypt_as_other_tenant(cluster: &ProcessCluster, node: u64, end: Instant) -> Result<Vec<Duration>> {
    let mut client = CryptoClient::new(cluster.connect(node, &cluster.operator).await?.channel());
    let mut latencies = Vec::new();

    while latencies.is_empty() || Instant::now() < end {
        let sent_at = Instant::now();
        client.encrypt(encrypt_request(OTHER_KEY, 32)).await?;
        latencies.push(sent_at.elapsed());
        tokio::time::sleep(PAUSE).await;
    }
    Ok(latencies)
}

impl FloodCall {
    /// Returns the latency of each success. A node may refuse a flood, so that is no error.
    async fn repeat_until(self, channel: Channel, end: Instant) -> Result<Vec<Duration>> {
        let mut latencies = Vec::new();

        while Instant::now() < end {
            let sent_at = Instant::now();
            match self.send(channel.clone()).await {
                Ok(()) => latencies.push(sent_at.elapsed()),
                Err(status) if matches!(status.code(), Code::Unavailable | Code::ResourceExhausted) => {
                    tokio::time::sleep(PAUSE).await
                }
                Err(status) => return Err(status.into()),
            }
        }
        Ok(latencies)
    }

    async fn send(self, channel: Channel) -> std::result::Result<(), Status> {
        match self {
            FloodCall::Encrypt => CryptoClient::new(channel).encrypt(encrypt_request(KEY, 32)).await.map(drop),
            FloodCall::LargeBatch => {
                let requests = vec![encrypt_request(KEY, PLAINTEXT.len()); 100];
                CryptoClient::new(channel)
                    .batch_encrypt(BatchEncryptRequest { requests, ..Default::default() })
                    .await
                    .map(drop)
            }
            FloodCall::CreateKey => {
                let name = format!("tenants/default/keys/k{}", CREATED_KEYS.fetch_add(1, Ordering::Relaxed));
                KeysClient::new(channel).create_key(CreateKeyRequest { name, ..Default::default() }).await.map(drop)
            }
        }
    }
}

fn encrypt_request(key: &str, bytes: usize) -> EncryptRequest {
    EncryptRequest { name: key.into(), plaintext: Bytes::from_static(&PLAINTEXT[..bytes]), ..Default::default() }
}
