//! `make jepsen`: real faults between real nodes, and checkers for what the clients saw.

use clap::{Parser, Subcommand};
use claviger_harness::Result;
use claviger_harness::narrator::print_line;
use claviger_jepsen::checker::{self, Validity, Verdict};
use claviger_jepsen::lab::revoke::{self, RevokeArgs};
use claviger_jepsen::run::{RunArgs, run};
use claviger_jepsen::workload::{self, ClientArgs};
use std::path::PathBuf;
use std::process::ExitCode;

/// Tests a cluster under faults. Exits with 0 if the run is valid, 1 if it is invalid, 2 if that is unknown or it could not run.
#[derive(Parser)]
#[command(name = "jepsen")]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Start a cluster in network namespaces, cause faults under workloads, and check the history (needs root)
    Run(RunArgs),
    /// Check the folder of an earlier run again
    Check { folder: PathBuf },
    /// A process of a workload, which `run` starts on a client's host
    #[command(hide = true)]
    Client(ClientArgs),
    /// Disables a key or deletes a role, without waiting for the other nodes
    #[command(hide = true)]
    Revoke(RevokeArgs),
}

fn main() -> ExitCode {
    let outcome: Result<ExitCode> = match Cli::parse().verb {
        Verb::Run(args) => run(&args).map(print_verdict),
        Verb::Check { folder } => checker::check_folder(&folder).map(print_verdict),
        Verb::Client(args) => workload::run_client(args).map(|()| ExitCode::SUCCESS),
        Verb::Revoke(args) => revoke::run(args).map(|()| ExitCode::SUCCESS),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("jepsen: {error}");
        ExitCode::from(2)
    })
}

fn print_verdict(verdict: Verdict) -> ExitCode {
    print_line(&verdict);
    ExitCode::from(match verdict.validity {
        Validity::Valid => 0,
        Validity::Invalid => 1,
        Validity::Unknown => 2,
    })
}
