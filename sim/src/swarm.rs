//! Runs many seeds on a few threads, until the time is up or one violates an invariant.
#![allow(clippy::disallowed_methods, reason = "this code is outside the simulation, and needs real time")]

use crate::invariants::Invariant;
use crate::run::{RunOptions, RunReport, run};
use crate::simulation::RunStats;
use claviger_core::mutants::Mutant;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A seed that takes longer than this, in real time, counts as hung. A seed needs up to a minute of CPU time, and CI runs it at a low
/// priority.
const SEED_TIMEOUT: Duration = Duration::from_secs(1_800);

/// Which seeds to run, and for how long.
pub struct SwarmOptions {
    /// Seeds that once found a bug. They run first.
    pub regression_seeds: Vec<u64>,
    /// The first fresh seed. The others count up from it.
    pub first_fresh_seed: u64,
    /// No fresh seed starts after this time, unless too few have qualified.
    pub time_limit: Duration,
    /// How many seeds must qualify, however slow the machine is.
    pub qualified_min: u64,
    /// The number of threads.
    pub jobs: usize,
    /// How many seeds run twice, to check determinism.
    pub determinism_checks: u64,
    /// A bug to plant.
    pub mutant: Option<Mutant>,
    /// Whether each run reports a fake violation.
    pub canary: bool,
}

/// The totals over all runs.
#[derive(Default)]
pub struct SwarmSummary {
    /// The number of seeds that ran.
    pub seeds: u64,
    /// The number of seeds that had enough simulated time, calls and faults.
    pub qualified: u64,
    /// The total simulated time.
    pub simulated: Duration,
    /// The number of seeds that violated an invariant.
    pub failed_seeds: u64,
    /// The first run that failed.
    pub first_failure: Option<(RunOptions, RunReport)>,
    /// Seeds whose second run gave a different trace.
    pub nondeterministic_seeds: Vec<u64>,
    /// The number of seeds that ran twice.
    pub compared: u64,
    /// How often each invariant was checked.
    pub check_counts: BTreeMap<Invariant, u64>,
    /// How often each kind of fault was injected.
    pub faults: BTreeMap<String, u64>,
    /// For each `buggify!` branch: the runs that enabled it, and how often it was reached and forced.
    pub buggify_counts: BTreeMap<&'static str, (u64, u64, u64)>,
    /// How often each of the three kinds of revocation check ran.
    pub revocation_checks: [u64; 3],
    /// The number of keys whose history was too large for the linearizability search.
    pub unsearched_keys: u64,
    /// The numbers of answered, refused and unknown calls, and of ceremonies.
    pub calls: (u64, u64, u64, u64),
    /// The numbers of nodes that joined, were promoted, and were retired.
    pub member_changes: [u64; 3],
    /// The numbers of root key rotations, resharings, slot changes and approved calls.
    pub custody_changes: [u64; 4],
    /// The number of runs with five nodes.
    pub five_node_runs: u64,
}

impl SwarmSummary {
    /// True if more seeds must run after the time limit. It gives up if fewer than one seed in four qualifies.
    fn needs_more_seeds(&self, qualified_min: u64) -> bool {
        self.qualified < qualified_min && self.seeds < 4 * qualified_min
    }

    /// The invariants that no run checked on a case that could have failed.
    pub fn unchecked_invariants(&self) -> Vec<Invariant> {
        Invariant::ALL.into_iter().filter(|p| self.check_counts.get(p).copied().unwrap_or(0) == 0).collect()
    }

    fn add_run(&mut self, options: &RunOptions, report: RunReport) {
        self.seeds += 1;
        self.qualified += u64::from(report.has_enough_activity_to_count());
        self.simulated += report.simulated_time;
        for (invariant, count) in &report.check_counts {
            *self.check_counts.entry(*invariant).or_default() += count;
        }
        for (kind, count) in &report.stats.faults {
            *self.faults.entry(kind.to_string()).or_default() += count;
        }
        for (name, (on, reached, taken)) in &report.buggify_counts {
            let totals = self.buggify_counts.entry(name).or_default();
            *totals = (totals.0 + u64::from(*on), totals.1 + reached, totals.2 + taken);
        }
        self.revocation_checks.iter_mut().zip(report.revocation_checks).for_each(|(sum, count)| *sum += count);
        self.unsearched_keys += report.unsearched_keys;
        self.member_changes.iter_mut().zip(report.stats.member_changes).for_each(|(sum, count)| *sum += count);
        let RunStats { root_rotations, resharings, slot_changes, approved_calls, .. } = report.stats;
        self.custody_changes
            .iter_mut()
            .zip([root_rotations, resharings, slot_changes, approved_calls])
            .for_each(|(sum, count)| *sum += count);
        self.five_node_runs += u64::from(report.plan.nodes >= 5);
        let stats = &report.stats;
        let calls = &mut self.calls;
        *calls =
            (calls.0 + stats.answered, calls.1 + stats.refused, calls.2 + stats.unknown, calls.3 + stats.ceremonies);
        if !report.violations.is_empty() {
            self.failed_seeds += 1;
            self.first_failure.get_or_insert((options.clone(), report));
        }
    }
}

/// Runs the seeds, and returns their totals.
pub fn run_many_seeds_in_parallel(swarm: &SwarmOptions) -> SwarmSummary {
    let (summary, next, start) = (Mutex::new(SwarmSummary::default()), AtomicU64::new(0), Instant::now());
    let running_seeds: Vec<Mutex<Option<(u64, Instant)>>> = (0..swarm.jobs).map(|_| Mutex::new(None)).collect();
    std::thread::scope(|scope| {
        let workers: Vec<_> = running_seeds
            .iter()
            .map(|running_seed| scope.spawn(|| run_seeds_until_stop(swarm, &next, start, &summary, running_seed)))
            .collect();
        while !workers.iter().all(std::thread::ScopedJoinHandle::is_finished) {
            std::thread::park_timeout(Duration::from_millis(500));
            running_seeds.iter().for_each(|running_seed| exit_if_hung(*running_seed.lock()));
        }
    });
    summary.into_inner()
}

fn run_seeds_until_stop(
    swarm: &SwarmOptions,
    next: &AtomicU64,
    start: Instant,
    summary: &Mutex<SwarmSummary>,
    running_seed: &Mutex<Option<(u64, Instant)>>,
) {
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let regression_seed = swarm.regression_seeds.get(number as usize).copied();
        if should_stop_starting_seeds(swarm, start, &summary.lock(), regression_seed.is_some()) {
            return;
        }
        let seed =
            regression_seed.unwrap_or_else(|| swarm.first_fresh_seed + number - swarm.regression_seeds.len() as u64);
        let options = RunOptions { seed, mutant: swarm.mutant, canary: swarm.canary, ..RunOptions::default() };
        *running_seed.lock() = Some((seed, Instant::now()));
        let report = run(&options);
        // The determinism check takes the first seed, and then fresh ones.
        let fresh = swarm.regression_seeds.len() as u64;
        if swarm.determinism_checks > 0
            && (number == 0 || (fresh..fresh + swarm.determinism_checks - 1).contains(&number))
        {
            rerun_seed_and_compare_trace_hash(&options, &report, summary);
        }
        *running_seed.lock() = None;
        summary.lock().add_run(&options, report);
    }
}

fn should_stop_starting_seeds(
    swarm: &SwarmOptions,
    start: Instant,
    summary: &SwarmSummary,
    is_regression_seed: bool,
) -> bool {
    summary.first_failure.is_some()
        || !is_regression_seed && start.elapsed() > swarm.time_limit && !summary.needs_more_seeds(swarm.qualified_min)
}

fn rerun_seed_and_compare_trace_hash(options: &RunOptions, first: &RunReport, summary: &Mutex<SwarmSummary>) {
    let second = run(options);
    let mut summary = summary.lock();
    summary.compared += 1;
    if second.trace_hash != first.trace_hash {
        summary.nondeterministic_seeds.push(options.seed);
    }
}

/// Exits the process if a run hangs, because nothing else can stop its thread.
fn exit_if_hung(running_seed: Option<(u64, Instant)>) {
    if let Some((seed, since)) = running_seed
        && since.elapsed() > SEED_TIMEOUT
    {
        eprintln!("sim: seed {seed} hangs; replay with: make sim SEED={seed}");
        std::process::exit(1);
    }
}
