//! Measures Claviger against OpenBao: the same client sends the same Transit requests to three nodes of each, in turns.

use super::failover::{self, Fault};
use super::meter::{BenchSample, ServerPids, measure_calls, median};
use super::openbao::OpenBaoCluster;
use super::transit_port::{TransitPort, exchange_successfully};
use super::{BenchCase, BenchPlan, BenchResults, find_peer_version, measure_alternately, prepare_cluster};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::http::HttpConnection;
use claviger_harness::narrator::print_line;
use claviger_harness::pki::identity_uri;
use claviger_harness::process::{LOOK_EVERY, send_signal};
use claviger_harness::tokens::create_access_key;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const NODES: usize = 3;
/// Connections to each called node. HTTP/1.1 needs one for each call in flight.
pub(super) const CONNECTIONS: usize = 64;
/// Rounds are fewer and longer than in other parts, so that each spans several of OpenBao's garbage collections.
const ROUNDS_MAX: usize = 9;
const DURATION_FACTOR: u32 = 4;
/// Leaders that each fault takes down on each side. One failover of OpenBao takes about 25 s with the restart.
const KILLS_MAX: usize = 3;
/// A call during a failover is given up after this time, which limits the number of open connections.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ELECTION_TIMEOUT_NOTE: &str = "5000 to 10000 ms";

/// The highest value of the setting.
const ALLOW_STALE_MS: u32 = 2_000;

/// Our rate, divided by OpenBao's.
const RATE_AIM: f64 = 5.0;
/// Our time without writes, divided by OpenBao's: the aim and the floor.
const FAILOVER_BOUNDS: (f64, f64) = (0.2, 0.5);

#[derive(Clone, Copy, PartialEq, Eq)]
enum TransitCall {
    EncryptAtLeader,
    EncryptAtFollower,
    Sign,
    CreateKey,
}

/// Each comparison: the call, how many are in flight, and the name and the floor of its ratio.
const COMPARISONS: [(TransitCall, usize, &str, f64); 7] = [
    (TransitCall::EncryptAtLeader, 1, "encrypt_vs_openbao_1", 1.5),
    (TransitCall::EncryptAtLeader, 64, "encrypt_vs_openbao_64", 3.0),
    (TransitCall::EncryptAtFollower, 1, "follower_encrypt_vs_openbao_1", 1.0),
    (TransitCall::EncryptAtFollower, 64, "follower_encrypt_vs_openbao_64", 3.0),
    (TransitCall::Sign, 64, "sign_vs_openbao_64", 3.0),
    (TransitCall::CreateKey, 1, "writes_vs_openbao_1", 1.5),
    (TransitCall::CreateKey, 64, "writes_vs_openbao_64", 3.0),
];

impl TransitCall {
    fn case_name(self, system: &str, in_flight: usize) -> String {
        let call = match self {
            TransitCall::EncryptAtLeader => "encrypt, leader",
            TransitCall::EncryptAtFollower => "encrypt, follower",
            TransitCall::Sign => "sign with P-256, leader",
            TransitCall::CreateKey => "create key, leader",
        };
        format!("{system}, Transit: {call}, {in_flight}")
    }
}

/// The nodes of one system. The leader comes first.
pub(super) struct TransitNodes {
    ports: Vec<TransitPort>,
    pids: Vec<u32>,
}

impl TransitNodes {
    pub(super) async fn of_claviger(cluster: &ProcessCluster, token: &str) -> Result<TransitNodes> {
        let mut ports = Vec::new();
        let mut pids = Vec::new();
        for node in &cluster.nodes {
            let address = node.token_addresses()?.transit;
            ports.push(TransitPort { address, ca: cluster.callers.cert_path(), token: token.into() });
            pids.push(node.pid().context("a node's process")?);
        }
        let (leader, _) = cluster.wait_for_leader(None).await?;
        Ok(TransitNodes { ports, pids }.rotate_to(leader as usize - 1))
    }

    async fn of_openbao(cluster: &OpenBaoCluster) -> Result<TransitNodes> {
        let ports = (0..NODES).map(|n| cluster.port(n)).collect();
        Ok(TransitNodes { ports, pids: cluster.pids() }.rotate_to(cluster.wait_for_leader().await?))
    }

    fn rotate_to(mut self, leader: usize) -> TransitNodes {
        self.ports.rotate_left(leader);
        self.pids.rotate_left(leader);
        self
    }
}

/// One called node, and the connections to it. They stay open for all rounds.
pub(super) struct TransitTarget {
    pub(super) port: TransitPort,
    pub(super) servers: ServerPids,
    connections: Vec<Mutex<HttpConnection>>,
    created_keys: AtomicU64,
}

impl TransitTarget {
    pub(super) async fn connect(nodes: &TransitNodes, n: usize) -> Result<Arc<TransitTarget>> {
        let port = nodes.ports[n].clone();
        let mut pids = nodes.pids.clone();
        let mut connections = Vec::new();
        pids.swap(0, n);
        for _ in 0..CONNECTIONS {
            let mut connection = port.connect().await?;
            // Our nodes close a connection that presents no token.
            exchange_successfully(&mut connection, &port.build_encrypt_request()).await?;
            connections.push(Mutex::new(connection));
        }
        Ok(Arc::new(TransitTarget { port, servers: ServerPids(pids), connections, created_keys: AtomicU64::new(0) }))
    }

    async fn measure(self: Arc<Self>, call: TransitCall, in_flight: usize, duration: Duration) -> Result<BenchSample> {
        let servers = self.servers.clone();
        measure_calls(&servers, in_flight, duration, move |worker, _| self.clone().send(call, worker)).await
    }

    async fn send(self: Arc<Self>, call: TransitCall, worker: usize) -> Result<()> {
        let request = match call {
            TransitCall::EncryptAtLeader | TransitCall::EncryptAtFollower => self.port.build_encrypt_request(),
            TransitCall::Sign => self.port.build_sign_request(),
            TransitCall::CreateKey => {
                self.port.build_create_request(&format!("k{}", self.created_keys.fetch_add(1, Ordering::Relaxed)))
            }
        };
        self.exchange(request, worker).await
    }

    pub(super) async fn exchange(self: Arc<Self>, request: String, worker: usize) -> Result<()> {
        exchange_successfully(&mut *self.connections[worker].lock().await, &request).await.map(drop)
    }
}

pub async fn measure_against_openbao(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let Some(version) = find_peer_version("bao", "version")? else { return Ok(()) };
    results.add_peer("openbao", &version, plan.openbao_threads, ELECTION_TIMEOUT_NOTE);
    let mut openbao = OpenBaoCluster::start(plan.openbao_threads).await?;
    measure_stale_encryptions(plan, &TransitNodes::of_openbao(&openbao).await?, results).await?;

    let (mut cluster, token) = start_claviger(plan, 0).await?;
    let sides = [TransitNodes::of_claviger(&cluster, &token).await?, TransitNodes::of_openbao(&openbao).await?];
    measure_rates(plan, &sides, results).await?;
    if plan.case_filter.is_empty() {
        print_line(format_args!("bench: failover, against OpenBao's"));
        measure_failovers(plan.kills.min(KILLS_MAX), &mut cluster, &token, &mut openbao, results).await?;
    }
    Ok(())
}

/// Returns the cluster, and an access key with the same rights as OpenBao's token.
pub(super) async fn start_claviger(plan: &BenchPlan, allow_stale_ms: u32) -> Result<(ProcessCluster, String)> {
    let mut cluster = prepare_cluster(NODES as u64, &plan.clavigerd, plan.openbao_threads)?;
    for node in &mut cluster.nodes {
        node.environment.push(("CLAVIGERD_PROTOCOLS_ALLOW_STALE_MS".into(), allow_stale_ms.to_string()));
        node.enable_token_ports()?;
    }

    cluster.start_open_and_grant_roles().await?;
    cluster.wait_for_newest_feature_level().await?;

    let identity = identity_uri("service", "shop");
    let grant = ["role", "grant", &identity, "tenants/default/keys/*=encrypt,sign,manage"];
    cluster.cli_as(&cluster.administrator).must(&grant)?;
    let token = create_access_key(&cluster, &identity).await?.token();

    TransitNodes::of_claviger(&cluster, &token).await?.ports[0].create_bench_keys().await?;
    Ok((cluster, token))
}

async fn measure_rates(plan: &BenchPlan, sides: &[TransitNodes; 2], results: &mut BenchResults) -> Result<()> {
    let plan = BenchPlan { rounds: plan.rounds.min(ROUNDS_MAX), ..plan.clone() };

    let mut targets = Vec::new();
    for (system, nodes) in ["Claviger", "OpenBao"].into_iter().zip(sides) {
        targets.push((system, TransitTarget::connect(nodes, 0).await?, TransitTarget::connect(nodes, 1).await?));
    }

    let mut reads = Vec::new();
    let mut writes = Vec::new();
    for (call, in_flight, ..) in COMPARISONS {
        let (cases, duration) = match call {
            TransitCall::CreateKey => (&mut writes, plan.write_duration),
            _ => (&mut reads, plan.call_duration),
        };
        for (system, leader, follower) in &targets {
            let target = if call == TransitCall::EncryptAtFollower { follower } else { leader }.clone();
            let measure = move || target.clone().measure(call, in_flight, duration * DURATION_FACTOR);
            cases.push(BenchCase::new(call.case_name(system, in_flight), measure));
        }
    }

    // Writes come last, so that the work that they leave behind does not slow down the other calls.
    measure_alternately(&plan, reads, results).await?;
    measure_alternately(&plan, writes, results).await?;

    for (call, in_flight, name, floor) in COMPARISONS {
        let [ours, theirs] = ["Claviger", "OpenBao"].map(|system| call.case_name(system, in_flight));
        let ratio = results.median_ratio([&ours, &theirs], |sample| sample.rate);
        results.add_ratio(name, ratio, Some(1.0), RATE_AIM, floor);
    }
    Ok(())
}

/// Single encryptions on nodes that answer from their own data, as OpenBao's do.
async fn measure_stale_encryptions(plan: &BenchPlan, theirs: &TransitNodes, results: &mut BenchResults) -> Result<()> {
    let plan = BenchPlan { rounds: plan.rounds.min(ROUNDS_MAX), ..plan.clone() };
    let duration = plan.call_duration * DURATION_FACTOR;
    let (cluster, token) = start_claviger(&plan, ALLOW_STALE_MS).await?;
    let ours = TransitNodes::of_claviger(&cluster, &token).await?;

    let comparisons = [
        (TransitCall::EncryptAtLeader, "stale_encrypt_vs_openbao_1"),
        (TransitCall::EncryptAtFollower, "stale_follower_vs_openbao_1"),
    ];
    for (node, (call, name)) in comparisons.into_iter().enumerate() {
        let names = ["Claviger, stale", "OpenBao, stale"].map(|system| call.case_name(system, 1));
        let mut cases = Vec::new();
        for (name, nodes) in names.iter().zip([&ours, theirs]) {
            let target = TransitTarget::connect(nodes, node).await?;
            cases.push(BenchCase::new(name, move || target.clone().measure(call, 1, duration)));
        }

        measure_alternately(&plan, cases, results).await?;
        let ratio = results.median_ratio([&names[0], &names[1]], |sample| sample.rate);
        results.add_ratio(name, ratio, Some(1.0), RATE_AIM, 3.0);
    }
    Ok(())
}

async fn measure_failovers(
    kills: usize,
    cluster: &mut ProcessCluster,
    token: &str,
    openbao: &mut OpenBaoCluster,
    results: &mut BenchResults,
) -> Result<()> {
    for (fault, ratio) in [(failover::KILLED, "failover_vs_openbao"), (failover::SILENT, "silent_leader_vs_openbao")] {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for number in 0..kills {
            let key_prefix = format!("{ratio}-{number}");
            let (leader, _) = cluster.wait_for_leader(None).await?;
            ours.push(measure_outage(&TransitNodes::of_claviger(cluster, token).await?, fault, &key_prefix).await?);
            failover::restart_and_open_node(cluster, leader).await?;
            openbao.wait_for_normal_timeouts().await;
            let leader = openbao.wait_for_leader().await?;
            theirs.push(measure_outage(&TransitNodes::of_openbao(openbao).await?, fault, &key_prefix).await?);
            openbao.restart_node(leader).await?;
        }

        let [ours, theirs] = [("Claviger", ours), ("OpenBao", theirs)].map(|(system, outages)| {
            let (writes, encryptions): (Vec<_>, Vec<_>) = outages.into_iter().unzip();
            let name = format!("{system}, Transit: {}", fault.name);
            failover::add_median_and_longest(&format!("{name}, next write"), &writes, results);
            failover::add_median_and_longest(&format!("{name}, encryptions"), &encryptions, results);
            median(&writes)
        });
        results.add_ratio(ratio, Some(ours), Some(theirs), FAILOVER_BOUNDS.0, FAILOVER_BOUNDS.1);
    }
    Ok(())
}

/// Takes the leader down. Returns the time until the next write, and the longest wait for an encryption meanwhile, in
/// milliseconds. The attempts alternate between the surviving nodes.
async fn measure_outage(nodes: &TransitNodes, fault: Fault, key_prefix: &str) -> Result<(f64, f64)> {
    let attempt = |number: u64, build: &dyn Fn(&TransitPort) -> String| {
        let port = nodes.ports[1 + number as usize % (NODES - 1)].clone();
        let request = build(&port);
        async move { tokio::time::timeout(ATTEMPT_TIMEOUT, port.call(&request)).await.context("a call")?.map(drop) }
    };
    let write = |number| attempt(number, &|port| port.build_create_request(&format!("{key_prefix}-{number}")));
    let encrypt = |number| attempt(number, &TransitPort::build_encrypt_request);

    let is_written = Cell::new(false);
    let killed = Instant::now();
    send_signal(nodes.pids[0], fault.signal)?;

    let next_write = async {
        let waited_ms = failover::time_to_first_success_ms(killed, write).await;
        is_written.set(true);
        waited_ms
    };

    let longest_wait = async {
        let mut longest_ms = 0.0_f64;
        let mut since = killed;
        loop {
            longest_ms = longest_ms.max(failover::time_to_first_success_ms(since, &encrypt).await?);
            if is_written.get() {
                return Ok(longest_ms);
            }
            tokio::time::sleep(LOOK_EVERY).await;
            since = Instant::now();
        }
    };

    tokio::try_join!(next_write, longest_wait)
}
