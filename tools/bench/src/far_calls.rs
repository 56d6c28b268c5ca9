//! Measures an encryption through Transit, AWS and KMIP on a node 80 ms away, with and without `[protocols] allow_stale_ms`, against
//! the same call at the leader.

use super::calls::{self, KEY};
use super::meter::{BenchSample, ServerPids, measure_calls};
use super::protocols::{is_http_success, is_kmip_success, kmip_encrypt_request};
use super::table::BenchResults;
use super::{BenchCase, BenchPlan, measure_alternately};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::http::{aws_encrypt_request, transit_encrypt_request};
use claviger_harness::pki::{TestCredentials, identity_uri};
use claviger_harness::regions::{Regions, SimulatedRegion};
use claviger_harness::tokens::create_access_key;
use claviger_harness::{flood, ports};
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;

const ROUND_TRIP_MS: u64 = 80;
const STALE_NODE: u64 = 4;
const LINEARIZABLE_NODE: u64 = 5;
const DATA: &[u8] = &[0; 32];
const AT_LEADER: &str = "at the leader";
const FAR_AND_STALE: &str = "80 ms away, stale allowed";
/// Each protocol, with the name of its ratio of median latencies.
const RATIOS: [(&str, &str); 3] =
    [("Transit", "far_transit_vs_local"), ("AWS", "far_aws_vs_local"), ("KMIP", "far_kmip_vs_local")];

/// Starts a cluster of its own, whose nodes get `environment`.
pub async fn measure_far_calls(
    plan: &BenchPlan,
    environment: Vec<(String, String)>,
    results: &mut BenchResults,
) -> Result<()> {
    let (mut cluster, mut regions) = Regions::start_cluster_in_first_region("bench-far-calls", environment).await?;
    regions.join_and_open_learners(&mut cluster, SimulatedRegion::Second, &[STALE_NODE, LINEARIZABLE_NODE]).await?;
    let addresses = restart_with_protocols(&mut cluster).await?;
    calls::create_bench_key(&cluster).await?;
    let identity = identity_uri("service", "billing");
    cluster.cli_as(&cluster.administrator).must(&["role", "grant", &identity, "--objects", "default=create,use"])?;
    let access_key = Arc::new(create_access_key(&cluster, &identity).await?);
    let object = cluster.cli_as(&cluster.service).must(&["object", "create", "bench", "--output", "json"])?.json()?;
    let kmip_request = kmip_encrypt_request(object["object"]["id"].as_str().context("no id")?);
    regions.link.set_round_trip_ms(ROUND_TRIP_MS);

    let (leader, _) = cluster.wait_for_leader(None).await?;
    let mut cases = Vec::new();
    for (place, node) in [(AT_LEADER, leader), (FAR_AND_STALE, STALE_NODE), ("80 ms away", LINEARIZABLE_NODE)] {
        let [transit, aws, kmip] = addresses[node as usize - 1];
        let pid = cluster.node(node)?.pid().context("the node does not run")?;
        let ca = cluster.callers.cert_path();
        let duration = plan.call_duration;
        let port = |address, who| SingleCaller { address, pid, ca: ca.clone(), who, duration };
        let access_key = access_key.clone();
        let kmip_request = kmip_request.clone();
        let service = Some(cluster.service.clone());
        let transit_request = || transit_encrypt_request(KEY, DATA, None).into();
        let aws_request = move || aws_encrypt_request(KEY, DATA, &access_key).into();
        cases.extend([
            port(transit, service.clone()).case(case_name("Transit", place), transit_request, is_http_success),
            port(aws, None).case(case_name("AWS", place), aws_request, is_http_success),
            port(kmip, service).case(case_name("KMIP", place), move || kmip_request.clone(), is_kmip_success),
        ]);
    }
    measure_alternately(plan, cases, results).await?;
    for (protocol, ratio) in RATIOS {
        let [far, local] = [FAR_AND_STALE, AT_LEADER].map(|place| case_name(protocol, place));
        results.add_ratio(ratio, results.median_ratio([&far, &local], |sample| sample.p50_us), Some(1.0), 1.5, 3.0);
    }
    Ok(())
}

fn case_name(protocol: &str, place: &str) -> String {
    format!("encrypt through {protocol}, {place}")
}

/// Returns each node's addresses for Transit, AWS and KMIP.
async fn restart_with_protocols(cluster: &mut ProcessCluster) -> Result<Vec<[SocketAddrV4; 3]>> {
    let mut addresses = Vec::new();
    for node in &mut cluster.nodes {
        node.kill()?;
        let own = [ports::free()?, ports::free()?, ports::free()?];
        let names = ["TRANSIT_LISTEN", "TOKENS_AWS", "KMIP_LISTEN"].map(|name| format!("CLAVIGERD_{name}"));
        node.environment.extend(names.into_iter().zip(own.map(|address| address.to_string())));
        if node.id() == STALE_NODE {
            node.environment.push(("CLAVIGERD_PROTOCOLS_ALLOW_STALE_MS".into(), "2000".into()));
        }
        addresses.push(own);
    }

    cluster.start_nodes().await?;
    cluster.open_with_shares().await?;
    cluster.wait_for_newest_feature_level().await?;
    Ok(addresses)
}

/// Sends the same request over one connection, one call at a time. Each response arrives in one TLS record.
#[derive(Clone)]
struct SingleCaller {
    address: SocketAddrV4,
    pid: u32,
    ca: PathBuf,
    who: Option<TestCredentials>,
    duration: Duration,
}

impl SingleCaller {
    /// Each round has its own request and connection, because signatures and unused connections expire.
    fn case(self, name: String, request: impl Fn() -> Vec<u8> + 'static, is_success: fn(&[u8]) -> bool) -> BenchCase {
        BenchCase::new(name, move || self.clone().measure(request(), is_success))
    }

    async fn measure(self, request: Vec<u8>, is_success: fn(&[u8]) -> bool) -> Result<BenchSample> {
        let connection = flood::connect_tls(self.address, &self.ca, self.who.as_ref(), b"http/1.1").await?;
        let shared = Arc::new((Mutex::new(connection), request));

        let exchange = move |_, _| {
            let shared = shared.clone();
            async move {
                let mut connection = shared.0.lock().await;
                let mut answer = [0; 1_024];
                connection.write_all(&shared.1).await?;
                let length = connection.read(&mut answer).await?;
                is_success(&answer[..length]).then_some(()).context("the encryption failed")
            }
        };

        measure_calls(&ServerPids(vec![self.pid]), 1, self.duration, exchange).await
    }
}
