//! Measures rate, latency percentiles, and the servers' CPU time per operation. On shared CPUs wall time says
//! little; CPU time shows what an operation costs.

use claviger_harness::error::{ErrorContext, HarnessError, Result};
use serde::{Deserialize, Serialize};
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// One measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BenchSample {
    /// Operations per second.
    pub rate: f64,
    /// Median latency, in microseconds.
    pub p50_us: f64,
    /// 99th percentile of latency, in microseconds.
    pub p99_us: f64,
    /// CPU time of all servers for one operation, in microseconds.
    pub cpu_us: f64,
    /// The same for the server that received the calls.
    pub target_cpu_us: f64,
}

/// The processes whose CPU time is counted. The first one receives the calls.
#[derive(Clone, Debug)]
pub struct ServerPids(pub Vec<u32>);

impl ServerPids {
    /// CPU time so far of each, user and system, in microseconds.
    pub fn cpu_times_us(&self) -> Result<Vec<u64>> {
        self.0.iter().map(|pid| process_cpu_us(*pid)).collect()
    }

    /// The CPU time that each has used since `before`, in microseconds.
    pub fn cpu_times_since_us(&self, before: &[u64]) -> Result<Vec<u64>> {
        Ok(self.cpu_times_us()?.iter().zip(before).map(|(after, before)| after.saturating_sub(*before)).collect())
    }
}

/// The CPU time of a process and its threads so far. `/proc/PID/stat` counts in steps of 10 ms, which is too coarse for short rounds.
pub fn process_cpu_us(pid: u32) -> Result<u64> {
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.cast_signed())).context("CPU time")?;
    Ok(Duration::from(clock.now().context("CPU time")?).as_micros() as u64)
}

/// Keeps `in_flight` operations running for `duration`. `begin` starts each one, and gets the worker's number.
pub async fn measure_calls<Op, Doing>(
    servers: &ServerPids,
    in_flight: usize,
    duration: Duration,
    begin: Op,
) -> Result<BenchSample>
where
    Op: Fn(usize, u64) -> Doing + Send + Sync + 'static,
    Doing: Future<Output = Result<()>> + Send,
{
    let begin = Arc::new(begin);
    let before = servers.cpu_times_us()?;
    let started = Instant::now();

    let workers: Vec<_> = (0..in_flight)
        .map(|worker| {
            let begin = begin.clone();
            tokio::spawn(async move {
                let mut latencies = Vec::new();
                while started.elapsed() < duration {
                    let sent_at = Instant::now();
                    begin(worker, latencies.len() as u64).await?;
                    latencies.push(sent_at.elapsed());
                }
                Ok::<_, HarnessError>(latencies)
            })
        })
        .collect();

    let mut latencies = Vec::new();
    for worker in workers {
        latencies.extend(worker.await.context("a worker")??);
    }
    Ok(summarize_into_sample(latencies, started.elapsed(), &servers.cpu_times_since_us(&before)?))
}

/// Summarizes operations that had these latencies, ran within `elapsed`, and cost the servers `spent_us` of CPU time.
pub fn summarize_into_sample(mut latencies: Vec<Duration>, elapsed: Duration, spent_us: &[u64]) -> BenchSample {
    latencies.sort_unstable();
    let count = latencies.len().max(1);
    let us = |duration: Duration| duration.as_secs_f64() * 1e6;
    let at = |part: usize| latencies.get((count * part / 100).min(count - 1)).copied().map_or(0.0, us);
    let each_us = |spent_us: u64| spent_us as f64 / count as f64;
    BenchSample {
        rate: latencies.len() as f64 / elapsed.as_secs_f64(),
        p50_us: at(50),
        p99_us: at(99),
        cpu_us: each_us(spent_us.iter().sum()),
        target_cpu_us: each_us(spent_us.first().copied().unwrap_or(0)),
    }
}

/// Keeps `in_flight` items on one stream for `duration`: each response makes room for the next request, and the last
/// responses are awaited. `send` gets an item's number, from 0. `next` returns the number of the next item answered.
pub async fn measure_stream(
    servers: &ServerPids,
    in_flight: usize,
    duration: Duration,
    send: impl Fn(u64) -> Result<()>,
    mut next: impl AsyncFnMut() -> Result<u64>,
) -> Result<BenchSample> {
    let before = servers.cpu_times_us()?;
    let started = Instant::now();
    let mut sent_at = Vec::new();
    let mut latencies = Vec::new();

    while sent_at.len() < in_flight {
        sent_at.push(Instant::now());
        send(sent_at.len() as u64 - 1)?;
    }

    while latencies.len() < sent_at.len() {
        let at = usize::try_from(next().await?).context("no number of an item")?;
        latencies.push(sent_at.get(at).context("a response without a request")?.elapsed());
        if started.elapsed() < duration {
            sent_at.push(Instant::now());
            send(sent_at.len() as u64 - 1)?;
        }
    }

    Ok(summarize_into_sample(latencies, started.elapsed(), &servers.cpu_times_since_us(&before)?))
}

/// Combines several measurements of one case, taking the median of each field separately.
pub fn median_per_field(samples: &[BenchSample]) -> BenchSample {
    let middle = |take: fn(&BenchSample) -> f64| median(&samples.iter().map(take).collect::<Vec<_>>());
    BenchSample {
        rate: middle(|s| s.rate),
        p50_us: middle(|s| s.p50_us),
        p99_us: middle(|s| s.p99_us),
        cpu_us: middle(|s| s.cpu_us),
        target_cpu_us: middle(|s| s.target_cpu_us),
    }
}

/// 0 if there are none.
pub fn median(all: &[f64]) -> f64 {
    let mut sorted = all.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_harness::memory::resident_bytes;

    #[test]
    fn summarize_computes_rate_percentiles_and_cpu_time() {
        let latencies = (1..=100).map(Duration::from_micros).collect();
        let sample = summarize_into_sample(latencies, Duration::from_secs(2), &[2_000, 1_000]);
        assert_eq!((sample.rate, sample.p50_us, sample.p99_us), (50.0, 51.0, 100.0));
        assert_eq!((sample.cpu_us, sample.target_cpu_us), (30.0, 20.0));
    }

    #[test]
    fn median_is_taken_per_field() {
        let sample = |rate: f64, cpu_us: f64| BenchSample { rate, cpu_us, ..BenchSample::default() };
        let middle = median_per_field(&[sample(1.0, 9.0), sample(3.0, 7.0), sample(2.0, 8.0)]);
        assert_eq!((middle.rate, middle.cpu_us), (2.0, 8.0));
    }

    #[tokio::test]
    async fn measure_stream_keeps_the_window_full_and_drains_it_in_any_order() {
        let in_flight = std::cell::RefCell::new(Vec::new());
        let most = std::cell::Cell::new(0);
        let last = std::cell::Cell::new(0);

        let send = |id: u64| {
            in_flight.borrow_mut().push(id);
            most.set(most.get().max(in_flight.borrow().len()));
            last.set(id);
            Ok(())
        };
        let next = async || {
            tokio::time::sleep(Duration::from_millis(1)).await;
            in_flight.borrow_mut().pop().context("nothing is in flight")
        };

        let this = ServerPids(vec![std::process::id()]);
        let sample = measure_stream(&this, 4, Duration::from_millis(40), send, next).await.unwrap();

        assert_eq!((most.get(), in_flight.borrow().len()), (4, 0));
        assert!(last.get() > 4 && sample.rate > 4.0 && sample.p50_us >= 1_000.0, "{} asked, {sample:?}", last.get());
    }

    #[tokio::test]
    async fn measure_stream_fails_on_a_response_without_a_request() {
        let this = ServerPids(vec![std::process::id()]);
        assert!(measure_stream(&this, 1, Duration::ZERO, |_| Ok(()), async || Ok(7)).await.is_err());
    }

    #[test]
    fn own_cpu_time_and_memory_can_be_read() {
        assert!(process_cpu_us(std::process::id()).is_ok() && resident_bytes(std::process::id()).unwrap() > 1 << 20);
    }
}
