//! `make drill-custody` and `make drill-region`: exits with status 0 only if every check passed.

use clap::{Parser, ValueEnum};
use claviger_demo::drill;
use std::process::ExitCode;

/// Goes through what people do once before it counts, with real nodes on this machine.
#[derive(Parser)]
struct DrillArgs {
    /// Which drill.
    #[arg(value_enum, default_value = "custody")]
    drill: DrillKind,
}

#[derive(Clone, Copy, ValueEnum)]
enum DrillKind {
    /// Everything that custodians do.
    Custody,
    /// A second region keeps programs running, and takes over.
    Region,
}

#[tokio::main]
async fn main() -> ExitCode {
    let result = match DrillArgs::parse().drill {
        DrillKind::Custody => drill::run_custody_drill().await,
        DrillKind::Region => drill::run_region().await,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}
