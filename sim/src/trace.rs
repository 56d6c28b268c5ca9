//! The trace of a run, kept as a running hash. Two runs of one seed must end with the same hash.

use crate::history::Timestamp;
use claviger_core::crypto;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::VecDeque;
use std::io::Write;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The trace of a run, with the simulator's own clock and random generator. Nodes see none of them.
pub struct Trace {
    epoch: tokio::time::Instant,
    lines: Mutex<TraceLines>,
    prng: Mutex<ChaCha8Rng>,
    order: AtomicU64,
    events: Mutex<VecDeque<TraceEvent>>,
}

/// A line of the trace that a failure report shows.
#[derive(Clone, Debug)]
pub struct TraceEvent {
    /// The time since the start of the run.
    pub at: Duration,
    /// A node's id, 0 for the simulator itself, or 100 plus a client's number.
    pub actor: u64,
    /// What happened.
    pub message: String,
}

/// How many of the latest events are kept.
const EVENTS_MAX: usize = 4_000;

struct TraceLines {
    digest: [u8; 32],
    count: u64,
    file: Option<std::fs::File>,
}

impl Trace {
    /// Starts a trace at the current time of a paused runtime. `file`, if given, receives every line.
    pub fn new(seed: u64, file: Option<std::fs::File>) -> Trace {
        Trace {
            epoch: tokio::time::Instant::now(),
            lines: Mutex::new(TraceLines { digest: [0; 32], count: 0, file }),
            prng: Mutex::new(ChaCha8Rng::seed_from_u64(seed)),
            order: AtomicU64::new(0),
            events: Mutex::default(),
        }
    }

    /// The simulated time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        self.epoch.elapsed()
    }

    /// Adds a line.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn add_line(&self, actor: u64, message: &str) {
        let line = format!("{} n{actor} {message}\n", self.elapsed().as_nanos());
        let mut lines = self.lines.lock();
        lines.digest = crypto::sha256(&[&lines.digest, line.as_bytes()]).0;
        lines.count += 1;
        if let Some(file) = &mut lines.file {
            file.write_all(line.as_bytes()).expect("the trace file can be written");
        }
    }

    /// Adds a line, and keeps it for the failure report.
    pub fn log_and_keep_for_report(&self, actor: u64, message: &str) {
        self.add_line(actor, message);
        let mut events = self.events.lock();
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(TraceEvent { at: self.elapsed(), actor, message: message.to_owned() });
    }

    /// The events that are still kept, oldest first.
    pub fn recent_events(&self) -> Vec<TraceEvent> {
        self.events.lock().iter().cloned().collect()
    }

    /// The current time, as a timestamp that is later than all before it.
    pub fn next_unique_timestamp(&self) -> Timestamp {
        Timestamp { order: self.order.fetch_add(1, Ordering::Relaxed), at: self.elapsed() }
    }

    /// The hash of all lines so far, and their number.
    pub fn hash_and_line_count(&self) -> (String, u64) {
        let lines = self.lines.lock();
        (hex::encode(&lines.digest[..8]), lines.count)
    }

    /// A uniform random number in `range`.
    pub fn random_in_range(&self, range: Range<u64>) -> u64 {
        self.prng.lock().random_range(range)
    }

    /// True with probability `1 / times`.
    pub fn is_true_once_in(&self, times: u64) -> bool {
        self.random_in_range(0..times) == 0
    }
}
