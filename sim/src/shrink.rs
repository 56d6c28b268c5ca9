//! Shrinks a failing run to a smaller one that violates the same invariant, with fewer faults and less time.
#![allow(clippy::disallowed_methods, reason = "this code is outside the simulation, and needs real time")]

use crate::run::{Report, Wish, run};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The limit on shrinking, in real time.
const SHRINK_MAX: Duration = Duration::from_secs(120);

/// Returns the options and the report of the smallest run found that violates the same invariant.
pub fn shrunk(wish: &Wish, report: &Report) -> (Wish, Report) {
    let mut search = Search { best: (wish.clone(), report.clone()), start: Instant::now() };
    search.shorter();
    search.fewer();
    search.shorter();
    search.best
}

struct Search {
    best: (Wish, Report),
    start: Instant,
}

impl Search {
    /// Runs a candidate. If it violates the same invariant, it becomes the best, and this returns true.
    fn try_one(&mut self, wish: Wish) -> bool {
        if self.start.elapsed() > SHRINK_MAX {
            return false;
        }
        let report = run(&Wish { trace_file: None, ..wish.clone() });
        let invariant = self.best.1.broken[0].invariant;
        let same = report.broken.iter().any(|broken| broken.invariant == invariant);
        if same {
            self.best = (wish, report);
        }
        same
    }

    /// Tries to end the run soon after the violation, and then earlier still.
    fn shorter(&mut self) {
        let (wish, report) = &self.best;
        let length = wish.length.unwrap_or(report.plan.length);
        let broke = report.broken[0].at + Duration::from_secs(5);
        let tries = [broke.min(length), length * 3 / 4, length / 2, length / 4];
        for length in tries {
            let now = self.best.0.length.unwrap_or(self.best.1.plan.length);
            if length < now {
                self.try_one(Wish { length: Some(Duration::from_secs(length.as_secs())), ..self.best.0.clone() });
            }
        }
    }

    /// Leaves out halves of the faults, then quarters, down to single ones (Zeller's delta debugging, 2002).
    fn fewer(&mut self) {
        let mut size = self.present().len().div_ceil(2);
        while size > 0 && self.start.elapsed() < SHRINK_MAX {
            for part in self.present().chunks(size).map(<[usize]>::to_vec).collect::<Vec<_>>() {
                let mut without: BTreeSet<usize> = self.best.0.without.clone();
                without.extend(part);
                self.try_one(Wish { without, ..self.best.0.clone() });
            }
            size = if size == 1 { 0 } else { size.div_ceil(2) };
        }
    }

    /// The numbers of the faults that are not skipped and start before the load ends.
    fn present(&self) -> Vec<usize> {
        let (wish, report) = &self.best;
        let length = wish.length.unwrap_or(report.plan.length);
        let strikes = report.plan.faults.iter().filter(|f| f.at < length && !wish.without.contains(&f.number));
        strikes.map(|f| f.number).collect()
    }
}
