//! Builds of `clavigerd` for tests and benchmarks. Never run them for anything else.

use clavigerd::Hooks;
use std::{path::Path, process::ExitCode};

/// Runs a node with these hooks. The only command line that it accepts is `run --config FILE`.
pub fn run_node(hooks: Hooks) -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [run, option, file] if run == "run" && option == "--config" => clavigerd::run_with(Path::new(file), hooks)
            .map_or_else(|why| fail(&why.to_string()), |()| ExitCode::SUCCESS),
        _ => fail("this build for tests accepts only: run --config FILE"),
    }
}

pub fn fail(why: &str) -> ExitCode {
    claviger_harness::tale::say(format_args!("{why}"));
    ExitCode::FAILURE
}
