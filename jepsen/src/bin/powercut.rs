//! `make powercut`: cuts the power under real nodes. Exits with status 0 only if no guarantee was violated.

use clap::{Parser, ValueEnum};
use claviger_harness::narrator::print_line;
use claviger_jepsen::power::{PowerTestPart, PowerTestSummary, prerequisites, run};
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

/// Cuts the power of file systems under three nodes at full load, and looks for what was acknowledged. Needs root.
#[derive(Parser)]
struct Cli {
    /// How many cuts under honest nodes.
    #[arg(long, default_value_t = 20)]
    cuts: u64,
    /// Who is cut and when; by the clock when not given.
    #[arg(long)]
    seed: Option<u64>,
    /// One part alone.
    #[arg(long, value_enum)]
    only: Option<Only>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Only {
    Cuts,
    Liars,
    Damage,
}

impl Cli {
    fn selected_parts(&self) -> Vec<PowerTestPart> {
        match self.only {
            None => vec![PowerTestPart::Cuts, PowerTestPart::Liars, PowerTestPart::Damage],
            Some(Only::Cuts) => vec![PowerTestPart::Cuts],
            Some(Only::Liars) => vec![PowerTestPart::Liars],
            Some(Only::Damage) => vec![PowerTestPart::Damage],
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let cli = Cli::parse();
    let missing = prerequisites::find_missing();
    if !missing.is_empty() {
        return report_missing_requirements(&missing);
    }
    let seed = cli.seed.unwrap_or_else(seed_from_clock);
    print_line(format_args!(
        "powercut: seed {seed}: {} cuts of three nodes; make powercut SEED={seed} draws the same",
        cli.cuts
    ));
    match run(seed, cli.cuts, &cli.selected_parts()).await {
        Ok(tally) => report_tally(tally),
        Err(error) => {
            print_line(format_args!("powercut: FAILED with seed {seed}: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Prints the missing requirements. In CI, where all of them must be installed, the test then fails; elsewhere it is
/// skipped.
fn report_missing_requirements(missing: &[String]) -> ExitCode {
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    print_line(format_args!("powercut: {}, because these are missing:", if is_ci { "FAILED" } else { "skipped" }));
    missing.iter().for_each(|what| print_line(format_args!("  {what}")));
    if is_ci { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn report_tally(PowerTestSummary { cuts, violations }: PowerTestSummary) -> ExitCode {
    print_line(format_args!("powercut: {cuts} cuts, {violations} violations"));
    if violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn seed_from_clock() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
