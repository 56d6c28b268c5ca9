//! `make demo`: runs the demo, and exits with status 0 only if every check passed. `KEEP=1` leaves the cluster running.

use claviger_demo::demo;
use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    let keep = std::env::var_os("KEEP").is_some_and(|value| value == "1");
    match demo::run_demo(keep).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}
