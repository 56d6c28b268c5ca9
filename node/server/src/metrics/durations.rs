//! Histograms of request durations by operation. Their buckets are atomics, so that counting neither allocates nor
//! blocks.

use claviger_core::policy::Operation;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Upper bounds of the buckets, in microseconds. The lowest bound suits an encryption that shares a read index with other calls. The
/// highest bound suits a request that exceeds its deadline.
const BOUNDS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    10_000_000, 30_000_000,
];

/// Length of an array that is indexed by the number of an [`Operation`].
pub(super) const OPERATION_ARRAY_LEN: usize = {
    let mut most = 0;
    let mut i = 0;
    while i < Operation::ALL.len() {
        let number = Operation::ALL[i] as usize;
        most = if number > most { number } else { most };
        i += 1;
    }
    most + 1
};

#[derive(Clone, Debug)]
pub(super) struct DurationHistograms(Arc<[AtomicHistogram; OPERATION_ARRAY_LEN]>);

#[derive(Debug, Default)]
struct AtomicHistogram {
    /// The last bucket counts the requests that took longer than the highest bound.
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl Default for DurationHistograms {
    fn default() -> Self {
        DurationHistograms(Arc::new(std::array::from_fn(|_| AtomicHistogram::default())))
    }
}

impl DurationHistograms {
    pub fn observe(&self, operation: Operation, time: Duration) {
        self.0[operation as usize].observe(time);
    }
}

impl AtomicHistogram {
    fn observe(&self, time: Duration) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.buckets[BOUNDS_US.partition_point(|bound| *bound < us)].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(us, Relaxed);
    }

    /// Returns each bucket's upper bound in seconds, and its number of requests. The counts are not cumulative.
    fn bucket_counts(&self) -> Vec<(f64, u64)> {
        let bounds = BOUNDS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
        bounds.zip(&self.buckets).map(|(bound, bucket)| (bound, bucket.load(Relaxed))).collect()
    }
}

impl EncodeMetric for DurationHistograms {
    /// Leaves out operations without requests.
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        for operation in Operation::ALL {
            let histogram = &self.0[*operation as usize];
            // The count is the sum of the buckets just read. A separate counter would disagree if a request arrived in between.
            let buckets = histogram.bucket_counts();
            let count = buckets.iter().map(|(_, count)| count).sum();
            if count > 0 {
                let labels = [("operation", operation.as_str())];
                let sum = histogram.sum_us.load(Relaxed) as f64 / 1e6;
                encoder.encode_family(&labels)?.encode_histogram::<[(&str, &str); 1]>(sum, count, &buckets, None)?;
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::encoding::text;
    use prometheus_client::registry::Registry;

    fn encode_text(durations: &DurationHistograms) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register("took", "How long", durations.clone());
        text::encode(&mut text, &registry).unwrap();
        text
    }

    #[test]
    fn a_request_is_in_the_bucket_whose_bound_it_does_not_exceed() {
        let durations = DurationHistograms::default();
        assert!(!encode_text(&durations).contains("took_bucket"), "no request was counted yet");
        for us in [0, 100, 101, 30_000_000, 30_000_001] {
            durations.observe(Operation::Encrypt, Duration::from_micros(us));
        }
        let text = encode_text(&durations);
        let assert_line = |rest: &str| assert!(text.contains(&format!("took_{rest}\n")), "{rest} is not in {text}");
        assert_line("bucket{le=\"0.0001\",operation=\"Encrypt\"} 2");
        assert_line("bucket{le=\"0.00025\",operation=\"Encrypt\"} 3");
        assert_line("bucket{le=\"30.0\",operation=\"Encrypt\"} 4");
        assert_line("bucket{le=\"+Inf\",operation=\"Encrypt\"} 5");
        assert_line("count{operation=\"Encrypt\"} 5");
        assert_line("sum{operation=\"Encrypt\"} 60.000202");
        assert!(!text.contains("Decrypt"));
    }

    #[test]
    fn every_operation_has_its_own_histogram() {
        let durations = DurationHistograms::default();
        for operation in Operation::ALL {
            durations.observe(*operation, Duration::from_millis(1));
        }
        assert_eq!(encode_text(&durations).matches("took_count").count(), Operation::ALL.len());
    }
}
