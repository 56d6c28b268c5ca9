//! Runs many seeds on a few threads, until the time is up or one violates an invariant.
#![allow(clippy::disallowed_methods, reason = "this code is outside the simulation, and needs real time")]

use crate::invariants::Invariant;
use crate::run::{Report, Wish, run};
use crate::scene::Tally;
use claviger_core::mutants::Mutant;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// A seed that takes longer than this, in real time, counts as hung.
const SEED_WAIT: Duration = Duration::from_secs(400);

/// Which seeds to run, and for how long.
pub struct Swarm {
    /// Seeds that once found a bug. They run first.
    pub kept: Vec<u64>,
    /// The first fresh seed. The others count up from it.
    pub base: u64,
    /// No fresh seed starts after this time, unless too few have qualified.
    pub time: Duration,
    /// How many seeds must qualify, however slow the machine is.
    pub at_least: u64,
    /// The number of threads.
    pub jobs: usize,
    /// How many seeds run twice, to check determinism.
    pub twice: u64,
    /// A bug to plant.
    pub mutant: Option<Mutant>,
    /// Whether each run reports a fake violation.
    pub canary: bool,
}

/// The totals over all runs.
#[derive(Default)]
pub struct Outcome {
    /// The number of seeds that ran.
    pub seeds: u64,
    /// The number of seeds that had enough simulated time, calls and faults.
    pub counted: u64,
    /// The total simulated time.
    pub simulated: Duration,
    /// The number of seeds that violated an invariant.
    pub violations: u64,
    /// The first run that failed.
    pub broken: Option<(Wish, Report)>,
    /// Seeds whose second run gave a different trace.
    pub unequal: Vec<u64>,
    /// The number of seeds that ran twice.
    pub compared: u64,
    /// How often each invariant was checked.
    pub checked: BTreeMap<Invariant, u64>,
    /// How often each kind of fault was injected.
    pub faults: BTreeMap<String, u64>,
    /// For each `buggify!` branch: the runs that enabled it, and how often it was reached and forced.
    pub rare: BTreeMap<&'static str, (u64, u64, u64)>,
    /// How often each of the three kinds of revocation check ran.
    pub revocations: [u64; 3],
    /// The number of keys whose history was too large for the linearizability search.
    pub gave_up: u64,
    /// The numbers of answered, refused and unknown calls, and of ceremonies.
    pub calls: (u64, u64, u64, u64),
    /// The numbers of nodes that joined, were promoted, and were retired.
    pub members: [u64; 3],
    /// The numbers of root key rotations, resharings, slot changes and approved calls.
    pub custody: [u64; 4],
    /// The number of runs with five nodes.
    pub of_five: u64,
}

impl Outcome {
    /// True if more seeds must run after the time limit. It gives up if fewer than one seed in four qualifies.
    fn wants_more(&self, at_least: u64) -> bool {
        self.counted < at_least && self.seeds < 4 * at_least
    }

    /// The invariants that no run checked on a case that could have failed.
    pub fn unchecked(&self) -> Vec<Invariant> {
        Invariant::ALL.into_iter().filter(|p| self.checked.get(p).copied().unwrap_or(0) == 0).collect()
    }

    fn add(&mut self, wish: &Wish, report: Report) {
        self.seeds += 1;
        self.counted += u64::from(report.counts());
        self.simulated += report.lasted;
        for (invariant, count) in &report.checked {
            *self.checked.entry(*invariant).or_default() += count;
        }
        for (kind, count) in &report.tally.faults {
            *self.faults.entry(kind.to_string()).or_default() += count;
        }
        for (name, (on, reached, taken)) in &report.rare {
            let rare = self.rare.entry(name).or_default();
            *rare = (rare.0 + u64::from(*on), rare.1 + reached, rare.2 + taken);
        }
        self.revocations.iter_mut().zip(report.revocations).for_each(|(sum, count)| *sum += count);
        self.gave_up += report.gave_up;
        self.members.iter_mut().zip(report.tally.members).for_each(|(sum, count)| *sum += count);
        let Tally { roots, sharings, slots, approved, .. } = report.tally;
        self.custody.iter_mut().zip([roots, sharings, slots, approved]).for_each(|(sum, count)| *sum += count);
        self.of_five += u64::from(report.plan.nodes >= 5);
        let tally = &report.tally;
        let calls = &mut self.calls;
        *calls =
            (calls.0 + tally.answered, calls.1 + tally.refused, calls.2 + tally.unknown, calls.3 + tally.ceremonies);
        if !report.broken.is_empty() {
            self.violations += 1;
            self.broken.get_or_insert((wish.clone(), report));
        }
    }
}

/// Runs the seeds, and returns their totals.
pub fn swarm(plan: &Swarm) -> Outcome {
    let (outcome, next, start) = (Mutex::new(Outcome::default()), AtomicU64::new(0), Instant::now());
    let busy: Vec<Mutex<Option<(u64, Instant)>>> = (0..plan.jobs).map(|_| Mutex::new(None)).collect();
    std::thread::scope(|scope| {
        let workers: Vec<_> =
            busy.iter().map(|busy| scope.spawn(|| work(plan, &next, start, &outcome, busy))).collect();
        while !workers.iter().all(std::thread::ScopedJoinHandle::is_finished) {
            std::thread::park_timeout(Duration::from_millis(500));
            busy.iter().for_each(|busy| stop_if_hung(*busy.lock()));
        }
    });
    outcome.into_inner()
}

fn work(
    plan: &Swarm,
    next: &AtomicU64,
    start: Instant,
    outcome: &Mutex<Outcome>,
    busy: &Mutex<Option<(u64, Instant)>>,
) {
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let kept = plan.kept.get(number as usize).copied();
        if is_over(plan, start, &outcome.lock(), kept.is_some()) {
            return;
        }
        let seed = kept.unwrap_or_else(|| plan.base + number - plan.kept.len() as u64);
        let wish = Wish { seed, mutant: plan.mutant, canary: plan.canary, ..Wish::default() };
        *busy.lock() = Some((seed, Instant::now()));
        let report = run(&wish);
        // The determinism check takes the first seed, and then fresh ones.
        let fresh = plan.kept.len() as u64;
        if plan.twice > 0 && (number == 0 || (fresh..fresh + plan.twice - 1).contains(&number)) {
            compare(&wish, &report, outcome);
        }
        *busy.lock() = None;
        outcome.lock().add(&wish, report);
    }
}

fn is_over(plan: &Swarm, start: Instant, outcome: &Outcome, kept: bool) -> bool {
    outcome.broken.is_some() || !kept && start.elapsed() > plan.time && !outcome.wants_more(plan.at_least)
}

fn compare(wish: &Wish, first: &Report, outcome: &Mutex<Outcome>) {
    let second = run(wish);
    let mut outcome = outcome.lock();
    outcome.compared += 1;
    if second.digest != first.digest {
        outcome.unequal.push(wish.seed);
    }
}

/// Exits the process if a run hangs, because nothing else can stop its thread.
fn stop_if_hung(busy: Option<(u64, Instant)>) {
    if let Some((seed, since)) = busy
        && since.elapsed() > SEED_WAIT
    {
        eprintln!("sim: seed {seed} hangs; replay with: make sim SEED={seed}");
        std::process::exit(1);
    }
}
