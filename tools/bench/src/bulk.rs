//! Measures the longest message and whole files against the bare cipher, to show what transport, framing and audit
//! cost.

use super::calls::{KEY, encrypt_case};
use super::meter::{BenchSample, summarize_into_sample};
use super::table::BenchResults;
use super::{BenchCase, BenchTarget};
use claviger_client::Client;
use claviger_core::crypto::AeadKey;
use claviger_core::secret::Secret32;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::load::new_client_for_nodes;
use rustix::time::{ClockId, clock_gettime};
use std::hint::black_box;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, ReadBuf};

/// Bytes of the longest plaintext of a message, and of a chunk of a file.
pub(super) const CHUNK_BYTES: usize = 65_536;
/// Messages in flight.
const IN_FLIGHT: usize = 16;

const CIPHER_CASE: &str = "AES-256-GCM alone, 64 KiB, one thread";
const MESSAGE_CASE: &str = "encrypt 64 KiB, leader, 16";
const FILE_CASE: &str = "file encrypted by the client: of 64 KiB";

/// The cipher alone, messages, and files, all at the leader.
pub async fn build_cases(cluster: &ProcessCluster, duration: Duration) -> Result<Vec<BenchCase>> {
    let (leader, _) = cluster.wait_for_leader(None).await?;
    let target = BenchTarget::connect(cluster, leader, &cluster.service, duration).await?;
    let client = new_client_for_nodes(cluster, &[leader], &cluster.service)?;
    Ok(vec![
        BenchCase::new(CIPHER_CASE, move || async move { measure_cipher(duration) }),
        encrypt_case(&target, MESSAGE_CASE, CHUNK_BYTES, IN_FLIGHT),
        client_file_encryption_case(client, duration),
    ])
}

/// Measures the bare cipher: encrypts one chunk in place repeatedly.
pub(super) fn measure_cipher(duration: Duration) -> Result<BenchSample> {
    let key = AeadKey::new(&Secret32::copy_from(&[7; 32]).context("32 bytes")?);
    let mut chunk = vec![7; CHUNK_BYTES];
    Ok(measure_on_this_thread(duration, || key.seal_in_place(&[0; 12], &[], &mut chunk)))
}

pub(super) fn measure_on_this_thread<T>(duration: Duration, mut work: impl FnMut() -> T) -> BenchSample {
    let began_us = cpu_time_us(ClockId::ThreadCPUTime);
    let started = Instant::now();
    let mut latencies = Vec::new();
    while started.elapsed() < duration {
        let started_at = Instant::now();
        black_box(work());
        latencies.push(started_at.elapsed());
    }
    summarize_into_sample(latencies, started.elapsed(), &[cpu_time_us(ClockId::ThreadCPUTime) - began_us])
}

/// CPU time so far, in microseconds.
fn cpu_time_us(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}

/// Encrypts one file for the whole duration. The client does the encryption, so this process's CPU time counts.
/// There is only one operation, so there are no latencies.
fn client_file_encryption_case(client: Client, duration: Duration) -> BenchCase {
    BenchCase::new(FILE_CASE, move || {
        let client = client.clone();
        async move {
            let before_us = cpu_time_us(ClockId::ProcessCPUTime);
            let started = Instant::now();
            let from = TimedReader { deadline: started + duration };
            let done = client.encrypt_stream(KEY, &[], from, tokio::io::sink()).await.context("a file")?;
            let chunks = done.written_bytes as f64 / CHUNK_BYTES as f64;
            let spent_us = cpu_time_us(ClockId::ProcessCPUTime) - before_us;
            let rate = chunks / started.elapsed().as_secs_f64();
            Ok(BenchSample { rate, cpu_us: spent_us as f64 / chunks, ..BenchSample::default() })
        }
    })
}

/// A reader that yields bytes until a deadline.
struct TimedReader {
    deadline: Instant,
}

impl AsyncRead for TimedReader {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        if Instant::now() < self.deadline {
            let room = to.initialize_unfilled();
            room.fill(7);
            let filled = room.len();
            to.advance(filled);
        }
        Poll::Ready(Ok(()))
    }
}

/// Adds the results as throughput: per second of wall time, and per second of CPU time.
pub fn add_throughput_figures(results: &mut BenchResults) {
    let measured: Vec<_> = [CIPHER_CASE, MESSAGE_CASE, FILE_CASE]
        .into_iter()
        .filter_map(|name| Some((name, *results.find_sample(name)?)))
        .collect();
    for (name, sample) in measured {
        results.add_figure(format!("{name}: on the clock"), sample.rate * CHUNK_BYTES as f64 / 1e9, "GB/s");
        let per_cpu_second = CHUNK_BYTES as f64 / (sample.cpu_us * 1e3);
        results.add_figure(format!("{name}: per second of CPU time"), per_cpu_second, "GB/s");
    }
}
