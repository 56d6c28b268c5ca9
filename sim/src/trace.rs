//! The trace of a run, kept as a running hash. Two runs of one seed must end with the same hash.

use crate::history::Moment;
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
    lines: Mutex<Lines>,
    dice: Mutex<ChaCha8Rng>,
    order: AtomicU64,
    tales: Mutex<VecDeque<Tale>>,
}

/// A line of the trace that a failure report shows.
#[derive(Clone, Debug)]
pub struct Tale {
    /// The time since the start of the run.
    pub at: Duration,
    /// A node's id, 0 for the simulator itself, or 100 plus a client's number.
    pub who: u64,
    /// What happened.
    pub what: String,
}

/// How many of the latest events are kept.
const TALES_MAX: usize = 4_000;

struct Lines {
    digest: [u8; 32],
    count: u64,
    file: Option<std::fs::File>,
}

impl Trace {
    /// Starts a trace at the current time of a paused runtime. `file`, if given, receives every line.
    pub fn new(seed: u64, file: Option<std::fs::File>) -> Trace {
        Trace {
            epoch: tokio::time::Instant::now(),
            lines: Mutex::new(Lines { digest: [0; 32], count: 0, file }),
            dice: Mutex::new(ChaCha8Rng::seed_from_u64(seed)),
            order: AtomicU64::new(0),
            tales: Mutex::default(),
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
    pub fn note(&self, who: u64, what: &str) {
        let line = format!("{} n{who} {what}\n", self.elapsed().as_nanos());
        let mut lines = self.lines.lock();
        lines.digest = crypto::sha256(&[&lines.digest, line.as_bytes()]).0;
        lines.count += 1;
        if let Some(file) = &mut lines.file {
            file.write_all(line.as_bytes()).expect("the trace file can be written");
        }
    }

    /// Adds a line, and keeps it for the failure report.
    pub fn tell(&self, who: u64, what: &str) {
        self.note(who, what);
        let mut tales = self.tales.lock();
        if tales.len() == TALES_MAX {
            tales.pop_front();
        }
        tales.push_back(Tale { at: self.elapsed(), who, what: what.to_owned() });
    }

    /// The events that are still kept, oldest first.
    pub fn tales(&self) -> Vec<Tale> {
        self.tales.lock().iter().cloned().collect()
    }

    /// The current time, as a timestamp that is later than all before it.
    pub fn moment(&self) -> Moment {
        Moment { order: self.order.fetch_add(1, Ordering::Relaxed), at: self.elapsed() }
    }

    /// The hash of all lines so far, and their number.
    pub fn digest(&self) -> (String, u64) {
        let lines = self.lines.lock();
        (hex::encode(&lines.digest[..8]), lines.count)
    }

    /// A uniform random number in `range`.
    pub fn roll(&self, range: Range<u64>) -> u64 {
        self.dice.lock().random_range(range)
    }

    /// True with probability `1 / times`.
    pub fn once_in(&self, times: u64) -> bool {
        self.roll(0..times) == 0
    }
}
