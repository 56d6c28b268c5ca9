//! Measures the longest message and whole files against the bare cipher, to show what transport, framing and audit
//! cost.

use super::calls::{KEY, encrypt};
use super::meter::{Sample, sample};
use super::table::Results;
use super::{Case, Target};
use claviger_client::Client;
use claviger_core::crypto::AeadKey;
use claviger_core::secret::Secret32;
use claviger_harness::cluster::Cluster;
use claviger_harness::error::{About, Result};
use claviger_harness::load::client_of;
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

const ALONE: &str = "AES-256-GCM alone, 64 KiB, one thread";
const MESSAGE: &str = "encrypt 64 KiB, leader, 16";
const SEALED: &str = "file encrypted by the client: of 64 KiB";

/// The cipher alone, messages, and files, all at the leader.
pub async fn cases(cluster: &Cluster, lasts: Duration) -> Result<Vec<Case>> {
    let (leader, _) = cluster.leader(None).await?;
    let target = Target::node(cluster, leader, &cluster.service, lasts).await?;
    let client = client_of(cluster, &[leader], &cluster.service)?;
    Ok(vec![
        Case::new(ALONE, move || async move { alone(lasts) }),
        encrypt(&target, MESSAGE, CHUNK_BYTES, IN_FLIGHT),
        file(client, lasts),
    ])
}

/// Measures the bare cipher: encrypts one chunk in place repeatedly.
pub(super) fn alone(lasts: Duration) -> Result<Sample> {
    let (key, mut chunk) = (AeadKey::new(&Secret32::copy_from(&[7; 32]).about("32 bytes")?), vec![7; CHUNK_BYTES]);
    Ok(on_this_thread(lasts, || key.seal_in_place(&[0; 12], &[], &mut chunk)))
}

pub(super) fn on_this_thread<T>(lasts: Duration, mut work: impl FnMut() -> T) -> Sample {
    let (began_us, started, mut latencies) = (time_us(ClockId::ThreadCPUTime), Instant::now(), Vec::new());
    while started.elapsed() < lasts {
        let asked = Instant::now();
        black_box(work());
        latencies.push(asked.elapsed());
    }
    sample(latencies, started.elapsed(), &[time_us(ClockId::ThreadCPUTime) - began_us])
}

/// Processor time so far, in microseconds.
fn time_us(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}

/// Encrypts one file for the whole duration. The client does the encryption, so the CPU time is that of this process.
/// There is only one operation, so there are no latencies.
fn file(client: Client, lasts: Duration) -> Case {
    Case::new(SEALED, move || {
        let client = client.clone();
        async move {
            let (before_us, started) = (time_us(ClockId::ProcessCPUTime), Instant::now());
            let from = Lasting { ends: started + lasts };
            let done = client.encrypt_stream(KEY, &[], from, tokio::io::sink()).await.about("a file")?;
            let chunks = done.written_bytes as f64 / CHUNK_BYTES as f64;
            let spent_us = time_us(ClockId::ProcessCPUTime) - before_us;
            let rate = chunks / started.elapsed().as_secs_f64();
            Ok(Sample { rate, cpu_us: spent_us as f64 / chunks, ..Sample::default() })
        }
    })
}

/// A reader that yields bytes until a deadline.
struct Lasting {
    ends: Instant,
}

impl AsyncRead for Lasting {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        if Instant::now() < self.ends {
            let room = to.initialize_unfilled();
            room.fill(7);
            let filled = room.len();
            to.advance(filled);
        }
        Poll::Ready(Ok(()))
    }
}

/// Adds the results as throughput: per second of wall time, and per second of CPU time.
pub fn speeds(results: &mut Results) {
    let measured: Vec<_> =
        [ALONE, MESSAGE, SEALED].into_iter().filter_map(|name| Some((name, *results.sample(name)?))).collect();
    for (name, sample) in measured {
        results.figure(format!("{name}: on the clock"), sample.rate * CHUNK_BYTES as f64 / 1e9, "GB/s");
        let by_processor = CHUNK_BYTES as f64 / (sample.cpu_us * 1e3);
        results.figure(format!("{name}: for a second of processor time"), by_processor, "GB/s");
    }
}
