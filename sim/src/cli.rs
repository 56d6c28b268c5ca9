//! The simulator's command line: its options, and what it prints.
#![allow(clippy::disallowed_methods, reason = "this code is outside the simulation, and needs real time")]
#![allow(clippy::print_stdout, reason = "a command line tool prints to standard output")]

use crate::prng::derive_u64;
use crate::report;
use crate::run::{RunOptions, RunReport, install_panic_hook, run};
use crate::shrink::shrink_failing_run;
use crate::swarm::{SwarmOptions, run_many_seeds_in_parallel};
use clap::Parser;
use claviger_core::mutants::Mutant;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Runs a whole Claviger cluster in a simulated world. One seed decides everything; the same seed gives the same run.
#[derive(Parser, Clone, Debug)]
#[command(name = "sim", version, about)]
pub struct SimArgs {
    /// Run this seed alone, and print its trace hash
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Leave out these faults of the seed's plan (numbered as in the failure report)
    #[arg(long, value_name = "N,N...", value_delimiter = ',', requires = "seed")]
    pub without: Vec<usize>,
    /// End load and faults after this many simulated seconds
    #[arg(long, value_name = "S", requires = "seed")]
    pub until: Option<u64>,
    /// Write every line of the trace to this file
    #[arg(long, value_name = "FILE", requires = "seed")]
    pub trace: Option<PathBuf>,
    /// Run fresh seeds for this many minutes, and longer until enough have qualified
    #[arg(long, value_name = "M", default_value_t = 8.0)]
    pub minutes: f64,
    /// Seeds that must qualify, by having enough simulated time, calls and faults
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub at_least: u64,
    /// Text that fresh seeds are derived from, such as the commit hash: the same text gives the same seeds
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub from: String,
    /// Threads; each runs one seed at a time
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub jobs: usize,
    /// A file of seeds to run first, one per line
    #[arg(long, value_name = "FILE")]
    pub seeds: Option<PathBuf>,
    /// Run this many of the seeds twice and compare the traces
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub twice: u64,
    /// Plant this bug
    #[arg(long, value_name = "NAME", value_parser = parse_mutant)]
    pub mutant: Option<Mutant>,
    /// Search for every planted bug, or for those named, and print which seed and invariant caught it
    #[arg(long, value_name = "NAME,NAME...", num_args = 0.., value_delimiter = ',', value_parser = parse_mutant)]
    pub mutants: Option<Vec<Mutant>>,
    /// Search for only one part of the planted bugs, such as the second of four
    #[arg(long, value_name = "2/4", requires = "mutants", value_parser = parse_part)]
    pub part: Option<Part>,
    /// Most seeds to try for each planted bug
    #[arg(long, value_name = "N", default_value_t = 200)]
    pub within: u64,
    /// Report a fake violation, to test that the simulator can fail
    #[arg(long)]
    pub canary: bool,
    /// Print simulated seconds per second of processor time over this many seeds
    #[arg(long, value_name = "N")]
    pub bench: Option<u64>,
    /// Report a violation as it is, without shrinking the run
    #[arg(long)]
    pub no_shrink: bool,
}

/// One of several equal parts of a list.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    /// From 1.
    number: usize,
    parts: usize,
}

fn parse_part(text: &str) -> Result<Part, &'static str> {
    let read = |(number, parts): (&str, &str)| Some(Part { number: number.parse().ok()?, parts: parts.parse().ok()? });
    let part = text.split_once('/').and_then(read);

    part.filter(|part| (1..=part.parts).contains(&part.number))
        .ok_or("write the part and the number of parts, as in 2/4")
}

fn parse_mutant(name: &str) -> Result<Mutant, String> {
    let found = Mutant::ALL.iter().copied().find(|m| m.as_str() == name);
    found.ok_or_else(|| {
        let all: Vec<&str> = Mutant::ALL.iter().map(|m| m.as_str()).collect();
        format!("one of {}", all.join(", "))
    })
}

/// Runs the command. The exit code is 1 if an invariant was violated or the command failed.
pub fn run_command(args: &SimArgs) -> ExitCode {
    install_panic_hook();
    let passed = match (&args.mutants, args.bench, args.seed) {
        (Some(which), ..) => {
            crate::mutation_testing::check_mutants_are_caught(&select_mutants(which, args), args.within, args.jobs)
        }
        (None, Some(seeds), _) => run_benchmark(seeds),
        (None, None, Some(seed)) => run_and_report_one_seed(args, seed),
        (None, None, None) => run_swarm_and_check_coverage(args),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The planted bugs to search for: the named ones or all, cut down to `--part`.
fn select_mutants(named: &[Mutant], args: &SimArgs) -> Vec<Mutant> {
    let all = if named.is_empty() { Mutant::ALL } else { named };
    let Part { number, parts } = args.part.unwrap_or(Part { number: 1, parts: 1 });

    all.iter().skip(number - 1).step_by(parts).copied().collect()
}

fn run_and_report_one_seed(args: &SimArgs, seed: u64) -> bool {
    let options = RunOptions {
        seed,
        mutant: args.mutant,
        skipped_faults: args.without.iter().copied().collect(),
        length: args.until.map(Duration::from_secs),
        canary: args.canary,
        trace_file: args.trace.clone(),
        ..RunOptions::default()
    };
    let report = run(&options);
    println!("{}", report::format_one_line_run_summary(&report));
    println!("trace {}", report.trace_hash);
    if report.violations.is_empty() {
        return true;
    }
    shrink_and_print_failure(args, &options, &report);
    false
}

/// Shrinks a failing run, and prints its failure report.
fn shrink_and_print_failure(args: &SimArgs, options: &RunOptions, report: &RunReport) {
    let (options, report) = if args.no_shrink || options.canary {
        (options.clone(), report.clone())
    } else {
        shrink_failing_run(options, report)
    };
    println!("{}", report::format_failed_run_report(&options, &report));
}

fn run_swarm_and_check_coverage(args: &SimArgs) -> bool {
    let regression_seeds = match &args.seeds {
        Some(file) => match read_seed_file(file) {
            Ok(seeds) => seeds,
            Err(error) => {
                eprintln!("sim: {}: {error}", file.display());
                return false;
            }
        },
        None => Vec::new(),
    };
    let first_fresh_seed = derive_u64(0, &args.from) >> 16;
    let swarm_options = SwarmOptions {
        regression_seeds,
        first_fresh_seed,
        time_limit: Duration::from_secs_f64(args.minutes * 60.0),
        qualified_min: args.at_least,
        jobs: args.jobs.max(1),
        determinism_checks: args.twice,
        mutant: args.mutant,
        canary: args.canary,
    };
    let summary = run_many_seeds_in_parallel(&swarm_options);
    print!("{}", report::format_swarm_summary(&summary));
    let mut passed = summary.first_failure.is_none() && summary.nondeterministic_seeds.is_empty();
    if let Some((options, report)) = &summary.first_failure {
        shrink_and_print_failure(args, options, report);
    }
    for seed in &summary.nondeterministic_seeds {
        println!("seed {seed} gave two different traces: run `make sim SEED={seed}` twice");
    }
    if summary.first_failure.is_none() {
        for invariant in summary.unchecked_invariants() {
            println!("invariant `{invariant}` was never checked on a case that could have failed");
            passed = false;
        }
        if summary.revocation_checks.contains(&0) {
            println!("one of the three kinds of revocation check never ran: {:?}", summary.revocation_checks);
            passed = false;
        }
        if args.at_least > 0
            && (summary.member_changes.contains(&0)
                || summary.custody_changes.contains(&0)
                || summary.five_node_runs == 0)
        {
            println!(
                "too little coverage: a kind of membership or custody change never happened, or no run had five nodes"
            );
            passed = false;
        }
        if summary.qualified < args.at_least {
            println!("only {} of {} seeds qualified, {} are required", summary.qualified, summary.seeds, args.at_least);
            passed = false;
        }
    }
    let hours = summary.simulated.as_secs_f64() / 3_600.0;
    println!("sim: {} seeds, {hours:.1} simulated hours, {} violations", summary.seeds, summary.failed_seeds);
    passed
}

fn read_seed_file(file: &PathBuf) -> Result<Vec<u64>, String> {
    let text = std::fs::read_to_string(file).map_err(|e| e.to_string())?;
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    lines.filter(|l| !l.is_empty()).map(|l| l.parse().map_err(|_| format!("{l:?} is not a seed"))).collect()
}

/// Measures simulated seconds per second of processor time, on one thread.
fn run_benchmark(seeds: u64) -> bool {
    let (mut simulated, start, cpu) = (Duration::ZERO, Instant::now(), processor_time());
    for seed in 1..=seeds {
        simulated += run(&RunOptions { seed, ..RunOptions::default() }).simulated_time;
    }
    let spent = processor_time().zip(cpu).map_or(start.elapsed(), |(now, then)| now - then);
    let rate = simulated.as_secs_f64() / spent.as_secs_f64();
    println!(
        "sim bench: {seeds} seeds, {:.0} simulated s in {:.1} s of processor time: {rate:.1} a second",
        simulated.as_secs_f64(),
        spent.as_secs_f64()
    );
    true
}

/// The user and system time of this process so far. The kernel counts in ticks of 10 ms (proc(5), fields 14 and 15).
fn processor_time() -> Option<Duration> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let fields: Vec<&str> = stat.rsplit(')').next()?.split_whitespace().collect();
    let ticks: u64 = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some(Duration::from_millis(ticks * 10))
}

/// Formats the skipped faults as the value of `--without`.
pub fn format_skipped_faults(options: &RunOptions) -> String {
    let numbers: &BTreeSet<usize> = &options.skipped_faults;
    numbers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}
