//! Builds of `clavigerd` for tests and benchmarks. Never run them for anything else.

use clavigerd::Hooks;
use std::{path::Path, process::ExitCode};

/// Runs a node with these hooks. The only command line that it accepts is `run --config FILE`.
pub fn run_node(hooks: Hooks) -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [run, option, file] if run == "run" && option == "--config" => {
            clavigerd::run_node_with_hooks(Path::new(file), hooks)
                .map_or_else(|error| report_failure(&error.to_string()), |()| ExitCode::SUCCESS)
        }
        _ => report_failure("this build for tests accepts only: run --config FILE"),
    }
}

pub fn report_failure(message: &str) -> ExitCode {
    claviger_harness::narrator::print_line(format_args!("{message}"));
    ExitCode::FAILURE
}
