//! `make bench` and `make bench-region`: prints a table and writes it as JSON. Exits 0 when no ratio misses its floor.

use clap::{Parser, ValueEnum};
use claviger_bench::{BenchPart, BenchPlan, add_encrypt_and_write_ratios, run_bench_plan, table::BenchResults};
use claviger_harness::narrator::print_line;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures what operations cost, against a ceiling or a peer in the same run.
#[derive(Parser)]
struct BenchArgs {
    /// Where the figures are written.
    #[arg(long, value_name = "FILE", default_value = "bench.json")]
    out: PathBuf,
    /// How often each case is measured; the medians count.
    #[arg(long, default_value_t = 51)]
    rounds: usize,
    /// How long one measurement of calls lasts.
    #[arg(long, value_name = "MS", default_value_t = 100)]
    calls_ms: u64,
    /// How long one measurement of durable writes lasts.
    #[arg(long, value_name = "MS", default_value_t = 250)]
    writes_ms: u64,
    /// Leaders that are killed on either side; up to 3 for `openbao`.
    #[arg(long, default_value_t = 10)]
    kills: usize,
    /// Numbers of keys that are looked at, in rising order. `teams` takes the last one.
    #[arg(long, value_delimiter = ',', default_value = "100,10000,100000")]
    keys: Vec<u64>,
    /// The length of the log for `audit`.
    #[arg(long, default_value_t = 30_000_000)]
    audit_records: u64,
    /// Cases whose names hold this: to look at one with a profiler.
    #[arg(long = "case", value_name = "TEXT", default_value = "")]
    named: String,
    /// Threads of every server process, ours and the other system's; 0 leaves it to them [default: 1, but 0 for `openbao` and `overload`].
    #[arg(long)]
    threads: Option<usize>,
    /// Parts of it alone. Without this, all but `regions`, `cut-off`, `teams`, `builds` and `audit`.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<BenchPart>,
    /// The node that `openbao`, `overload`, `teams` and `builds` measure [default: the one beside this program].
    #[arg(long, value_name = "FILE", value_parser = resolve_program)]
    clavigerd: Option<String>,
    /// The other build of the node, for `builds`, and for the start time in `growth`.
    #[arg(long, value_name = "FILE", value_parser = resolve_program, required_if_eq("only", "builds"))]
    against: Option<String>,
    /// The parts `pkcs11` and `hsm` pass this to the copy of this program that loads a module.
    #[arg(long, hide = true)]
    pkcs11_host: Option<String>,
}

fn resolve_program(file: &str) -> std::io::Result<String> {
    Ok(std::fs::canonicalize(file)?.display().to_string())
}

impl BenchArgs {
    fn to_plan(&self) -> BenchPlan {
        let mut parts = self.only.clone();
        if parts.is_empty() {
            let on_request =
                [BenchPart::Regions, BenchPart::CutOff, BenchPart::Teams, BenchPart::Builds, BenchPart::Audit];
            parts.extend(BenchPart::value_variants().iter().filter(|part| !on_request.contains(part)));
        }

        BenchPlan {
            rounds: self.rounds,
            call_duration: Duration::from_millis(self.calls_ms),
            write_duration: Duration::from_millis(self.writes_ms),
            kills: self.kills,
            keys: self.keys.clone(),
            audit_records: self.audit_records,
            parts,
            case_filter: self.named.clone(),
            threads: self.threads.unwrap_or(1),
            openbao_threads: self.threads.unwrap_or(0),
            clavigerd: self.clavigerd.clone().unwrap_or_else(|| "clavigerd".into()),
            other_clavigerd: self.against.clone(),
        }
    }
}

fn run_pkcs11_host(task: &str) -> ExitCode {
    let result = claviger_bench::pkcs11_host::run_host(task);
    match &result {
        Ok(sample) => print_line(format_args!("{}", serde_json::json!(sample))),
        Err(error) => print_line(format_args!("bench: FAILED: {error}")),
    }
    if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[tokio::main]
async fn main() -> ExitCode {
    let cli = BenchArgs::parse();
    if let Some(task) = &cli.pkcs11_host {
        return run_pkcs11_host(task);
    }

    // mimalloc gets the daemon's features, so it has turned huge pages off. etcd and OpenBao must not inherit that.
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(false) {
        print_line(format_args!("bench: etcd and OpenBao may run without huge pages: {error}"));
    }

    let mut results = BenchResults::default();
    let result = run_bench_plan(&cli.to_plan(), &mut results).await;
    add_encrypt_and_write_ratios(&mut results);
    print_line(format_args!("{results}"));

    let written = result.and_then(|()| results.write_json(&cli.out));
    if let Err(error) = written {
        print_line(format_args!("bench: FAILED: {error}"));
        return ExitCode::FAILURE;
    }

    let missed = results.ratios_missing_their_floor();
    if missed.is_empty() {
        return ExitCode::SUCCESS;
    }
    print_line(format_args!("bench: below the floor: {}", missed.join(", ")));
    ExitCode::FAILURE
}
