//! Kills or silences our leaders and etcd's. Measures the time until the next acknowledged write, and the longest gap between
//! encryptions at the surviving nodes.

use super::calls::KEY;
use super::etcd::{self, EtcdCluster};
use super::meter::median;
use super::table::BenchResults;
use bytes::Bytes;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::connection::NodeConnection;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::narrator::print_line;
use claviger_harness::process::{LOOK_EVERY, send_signal};
use claviger_proto::v1::{CreateKeyRequest, EncryptRequest, ReadOptions, SealState, keys_client::KeysClient};
use rustix::process::Signal;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{Sender, channel};
use tokio::task::{JoinHandle, JoinSet};

/// The default election timeouts of both systems, which are printed with the results.
pub const ELECTION_TIMEOUTS_NOTE: &str =
    "election time-outs, in ms: claviger 450 to 500, heartbeat 100; etcd 1000 to 2000, heartbeat 100";
/// How long the next write may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Encryptions in flight at each surviving node.
const IN_FLIGHT: usize = 4;
/// Staleness that the stale reads allow, in milliseconds: the most that a node accepts.
const STALE_MS: u32 = 2_000;

/// The measurements, one entry per kill, in milliseconds.
#[derive(Default)]
struct FailoverTimes {
    next_write: Vec<f64>,
    gap: Vec<f64>,
    gap_stale: Vec<f64>,
}

/// How a leader ends.
#[derive(Clone, Copy)]
pub(super) struct Fault {
    /// The name of its rows.
    pub name: &'static str,
    pub signal: Signal,
}

pub(super) const KILLED: Fault = Fault { name: "failover", signal: Signal::KILL };
/// A stopped process keeps its connections open and answers nothing, as if its packets vanished.
pub(super) const SILENT: Fault = Fault { name: "silent leader", signal: Signal::STOP };

/// Each fault, with its ratio's name, aim and floor.
const FAULTS: [(Fault, &str, f64, f64); 2] =
    [(KILLED, "failover_vs_etcd", 0.15, 0.3), (SILENT, "silent_leader_vs_etcd", 0.5, 1.0)];

/// Ends our leader and etcd's alternately.
pub async fn measure_failovers(
    kills: usize,
    cluster: &mut ProcessCluster,
    mut peer: Option<&mut EtcdCluster>,
    results: &mut BenchResults,
) -> Result<()> {
    print_line(format_args!("bench: {ELECTION_TIMEOUTS_NOTE}"));

    for (round, (Fault { name, signal }, ratio, aim, floor)) in FAULTS.into_iter().enumerate() {
        let mut ours = FailoverTimes::default();
        let mut theirs = Vec::new();
        for number in round * kills..(round + 1) * kills {
            measure_claviger_failover(cluster, signal, number, &mut ours).await?;
            if let Some(etcd) = &mut peer {
                theirs.push(measure_etcd_failover(etcd, signal, number).await?);
            }
        }

        let rows = [
            (", to the next write", &ours.next_write),
            (", gap of encryptions, fresh", &ours.gap),
            (", gap of encryptions, 2 s stale allowed", &ours.gap_stale),
            (" of etcd, to the next write", &theirs),
        ];
        for (what, times) in rows.into_iter().filter(|(_, times)| !times.is_empty()) {
            add_median_and_longest(&format!("{name}{what}"), times, results);
        }
        results.add_ratio(ratio, Some(median(&ours.next_write)), Some(median(&theirs)), aim, floor);
    }
    Ok(())
}

pub(super) fn add_median_and_longest(name: &str, times_ms: &[f64], results: &mut BenchResults) {
    results.add_figure(format!("{name}, median"), median(times_ms), "ms");
    results.add_figure(format!("{name}, longest"), maximum(times_ms), "ms");
}

async fn measure_claviger_failover(
    cluster: &mut ProcessCluster,
    signal: Signal,
    number: usize,
    times: &mut FailoverTimes,
) -> Result<()> {
    let (leader, _) = cluster.wait_for_leader(None).await?;
    let left: Vec<u64> = cluster.nodes.iter().map(|node| node.id()).filter(|id| *id != leader).collect();
    let channel = cluster.connect(left[0], &cluster.administrator).await?.channel();

    let mut fresh = Vec::new();
    let mut stale = Vec::new();
    for id in left {
        let connection = cluster.connect(id, &cluster.service).await?;
        fresh.push(GapProbe::start(&connection, ReadOptions::default()).await?);
        let old = ReadOptions { allow_stale_ms: STALE_MS, ..Default::default() };
        stale.push(GapProbe::start(&connection, old).await?);
    }

    let killed = Instant::now();
    send_signal(cluster.node(leader)?.pid().context("the leader's process")?, signal)?;
    let write = |attempt| {
        let name = format!("tenants/bench/keys/failover-{number}-{attempt}");
        let channel = channel.clone();
        async move {
            KeysClient::new(channel).create_key(CreateKeyRequest { name, ..Default::default() }).await?;
            Ok(())
        }
    };

    times.next_write.push(time_to_first_success_ms(killed, write).await?);
    times.gap.push(GapProbe::stop_all_and_get_longest_gap(fresh, killed).await?);
    times.gap_stale.push(GapProbe::stop_all_and_get_longest_gap(stale, killed).await?);
    restart_and_open_node(cluster, leader).await
}

pub(super) async fn restart_and_open_node(cluster: &mut ProcessCluster, id: u64) -> Result<()> {
    cluster.node_mut(id)?.kill()?;
    cluster.start_stopped_node(id).await?;
    let back = |n: &claviger_proto::v1::NodeStatus| n.reachable && n.state() == SealState::Sealed;
    cluster.wait_for_node_statuses("back", |nodes| nodes.iter().any(back)).await?;
    cluster.open_with_shares().await
}

async fn measure_etcd_failover(etcd: &mut EtcdCluster, signal: Signal, number: usize) -> Result<f64> {
    let leader = etcd.find_leader().await?;
    let channel = etcd.connect_to_member((leader + 1) % etcd.members.len()).await?;

    let killed = Instant::now();
    send_signal(etcd.pids()[leader], signal)?;
    let write = |attempt| {
        let key = format!("failover-{number}-{attempt}");
        let channel = channel.clone();
        async move { etcd::put(&channel, key, Bytes::from_static(b"x")).await }
    };
    let next_write = time_to_first_success_ms(killed, write).await?;

    etcd.kill_member(leader)?;
    etcd.start_member(leader)?;
    etcd.wait_until_writable(leader).await?;
    Ok(next_write)
}

/// Starts a call every few milliseconds without waiting for earlier ones, because a call sent to the dead leader may
/// hang until its deadline. Returns the milliseconds from `since` to the first acknowledgement.
pub(super) async fn time_to_first_success_ms<Doing>(since: Instant, call: impl Fn(u64) -> Doing) -> Result<f64>
where
    Doing: Future<Output = Result<()>> + Send + 'static,
{
    let mut in_flight = JoinSet::new();
    let mut begin = tokio::time::interval(LOOK_EVERY);
    let mut number = 0;
    let mut last = HarnessError::new("none was answered");

    while since.elapsed() < WRITE_TIMEOUT {
        tokio::select! {
            biased;
            Some(done) = in_flight.join_next() => match done.context("a call")? {
                Ok(()) => return Ok(since.elapsed().as_secs_f64() * 1e3),
                Err(error) => last = error,
            },
            _ = begin.tick() => {
                in_flight.spawn(call(number));
                number += 1;
            }
        }
    }
    Err(HarnessError::new(format!("no call succeeded after the leader's death: {last}")))
}

/// Encrypts at one node in a loop, and records when the responses arrive.
struct GapProbe {
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<Result<Vec<Instant>>>>,
}

impl GapProbe {
    /// Returns once every worker has had one response. A node that has not served a read yet cannot tell how stale its
    /// state is.
    async fn start(connection: &NodeConnection, read: ReadOptions) -> Result<GapProbe> {
        let stop = Arc::new(AtomicBool::new(false));
        let (first, mut firsts) = channel(IN_FLIGHT);
        let worker =
            |_| tokio::spawn(encrypt_in_loop_recording_times(connection.clone(), read, first.clone(), stop.clone()));
        let workers = (0..IN_FLIGHT).map(worker).collect();
        drop(first);

        for _ in 0..IN_FLIGHT {
            firsts
                .recv()
                .await
                .ok_or_else(|| HarnessError::new("an encryption before the leader's death was not answered"))?;
        }
        Ok(GapProbe { workers, stop })
    }

    /// Stops the probes. Returns the longest gap between responses at any one node since `killed`, in milliseconds.
    async fn stop_all_and_get_longest_gap(probes: Vec<GapProbe>, killed: Instant) -> Result<f64> {
        let mut gaps = Vec::new();
        for probe in probes {
            gaps.push(probe.stop_and_get_longest_gap(killed).await?);
        }
        Ok(maximum(&gaps))
    }

    async fn stop_and_get_longest_gap(self, killed: Instant) -> Result<f64> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = vec![killed];
        for worker in self.workers {
            all.extend(worker.await.context("a watcher")??);
        }
        all.retain(|at| *at >= killed);
        all.sort_unstable();
        let gaps: Vec<f64> = all.windows(2).map(|two| (two[1] - two[0]).as_secs_f64() * 1e3).collect();
        Ok(maximum(&gaps))
    }
}

/// Returns the times of all successful encryptions. After `stop` it continues until one more succeeds, because a gap
/// that is still open would not be measured.
async fn encrypt_in_loop_recording_times(
    connection: NodeConnection,
    read: ReadOptions,
    first: Sender<()>,
    stop: Arc<AtomicBool>,
) -> Result<Vec<Instant>> {
    let mut response_times = Vec::new();
    let began = Instant::now();

    while began.elapsed() < WRITE_TIMEOUT {
        let last = stop.load(Ordering::Relaxed);
        let sent_at = Instant::now();
        let plaintext = Bytes::from_static(&[7; 32]);
        let request = EncryptRequest { name: KEY.into(), plaintext, read: Some(read), ..Default::default() };

        match connection.crypto().encrypt(request).await {
            Ok(_) => {
                if response_times.is_empty() {
                    first.send(()).await.context("the first answer")?;
                }
                response_times.push(Instant::now());
            }
            Err(_) => tokio::time::sleep(LOOK_EVERY / 10).await,
        }

        let back = response_times.last().is_some_and(|at| *at > sent_at);
        if last && back {
            return Ok(response_times);
        }
    }
    Err(HarnessError::new("no encryption came back after the leader's death"))
}

fn maximum(all: &[f64]) -> f64 {
    all.iter().copied().fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn time_to_first_write_ignores_earlier_hung_and_failed_writes() {
        let write = |number| async move {
            match number {
                0 => std::future::pending().await,
                1 | 2 => Err(HarnessError::new("no leader")),
                _ => Ok(()),
            }
        };
        let took_ms = time_to_first_success_ms(Instant::now(), write).await.unwrap();
        assert!(took_ms >= 3.0 * LOOK_EVERY.as_secs_f64() * 1e3, "{took_ms}");
    }

    #[test]
    fn median_and_maximum_are_correct() {
        assert_eq!((median(&[9.0, 1.0, 4.0]), maximum(&[9.0, 1.0, 4.0]), median(&[])), (4.0, 9.0, 0.0));
    }
}
