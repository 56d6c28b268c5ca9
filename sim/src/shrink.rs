//! Shrinks a failing run to a smaller one that violates the same invariant, with fewer faults and less time.
#![allow(clippy::disallowed_methods, reason = "this code is outside the simulation, and needs real time")]

use crate::run::{RunOptions, RunReport, run};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The limit on shrinking, in real time.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the options and the report of the smallest run found that violates the same invariant.
pub fn shrink_failing_run(options: &RunOptions, report: &RunReport) -> (RunOptions, RunReport) {
    let mut shrinker = Shrinker { best: (options.clone(), report.clone()), start: Instant::now() };
    shrinker.try_shorter_run_lengths();
    shrinker.remove_faults_not_needed_to_fail();
    shrinker.try_shorter_run_lengths();
    shrinker.best
}

struct Shrinker {
    best: (RunOptions, RunReport),
    start: Instant,
}

impl Shrinker {
    /// Runs a candidate. If it violates the same invariant, it becomes the best, and this returns true.
    fn run_and_keep_if_still_failing(&mut self, options: RunOptions) -> bool {
        if self.start.elapsed() > SHRINK_TIMEOUT {
            return false;
        }
        let report = run(&RunOptions { trace_file: None, ..options.clone() });
        let invariant = self.best.1.violations[0].invariant;
        let same = report.violations.iter().any(|violation| violation.invariant == invariant);
        if same {
            self.best = (options, report);
        }
        same
    }

    /// Tries to end the run soon after the violation, and then earlier still.
    fn try_shorter_run_lengths(&mut self) {
        let (options, report) = &self.best;
        let length = options.length.unwrap_or(report.plan.length);
        let after_violation = report.violations[0].at + Duration::from_secs(5);
        let tries = [after_violation.min(length), length * 3 / 4, length / 2, length / 4];
        for length in tries {
            let now = self.best.0.length.unwrap_or(self.best.1.plan.length);
            if length < now {
                self.run_and_keep_if_still_failing(RunOptions {
                    length: Some(Duration::from_secs(length.as_secs())),
                    ..self.best.0.clone()
                });
            }
        }
    }

    /// Leaves out halves of the faults, then quarters, down to single ones (Zeller's delta debugging, 2002).
    fn remove_faults_not_needed_to_fail(&mut self) {
        let mut size = self.remaining_fault_numbers().len().div_ceil(2);
        while size > 0 && self.start.elapsed() < SHRINK_TIMEOUT {
            for part in self.remaining_fault_numbers().chunks(size).map(<[usize]>::to_vec).collect::<Vec<_>>() {
                let mut skipped_faults: BTreeSet<usize> = self.best.0.skipped_faults.clone();
                skipped_faults.extend(part);
                self.run_and_keep_if_still_failing(RunOptions { skipped_faults, ..self.best.0.clone() });
            }
            size = if size == 1 { 0 } else { size.div_ceil(2) };
        }
    }

    /// The numbers of the faults that are not skipped and start before the load ends.
    fn remaining_fault_numbers(&self) -> Vec<usize> {
        let (options, report) = &self.best;
        let length = options.length.unwrap_or(report.plan.length);
        let remaining =
            report.plan.faults.iter().filter(|f| f.at < length && !options.skipped_faults.contains(&f.number));
        remaining.map(|f| f.number).collect()
    }
}
