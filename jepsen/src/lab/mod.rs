//! The hosts of a run, the network between them, and the cluster that runs on them.

pub mod backups;
pub mod cluster;
pub mod delay;
pub mod interrupt;
pub mod network;
pub mod operator;
pub mod requirements;
pub mod revoke;
pub mod setup;

use crate::power::prerequisites::search_path;
use claviger_harness::{ErrorContext, HarnessError, Result};
use std::io::Write;
use std::process::{Command, Stdio};

/// Runs a system tool with `input` on its standard input, and returns its standard output.
fn run_tool(command: &mut Command, input: &str) -> Result<String> {
    let words: Vec<_> =
        [command.get_program()].into_iter().chain(command.get_args()).map(|w| w.to_string_lossy()).collect();
    let line = words.join(" ");
    command.env("PATH", search_path()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context(&line)?;
    // If the tool ends before it has read everything, its exit status says why.
    child.stdin.take().context("no pipe")?.write_all(input.as_bytes()).ok();
    let output = child.wait_with_output().context(&line)?;
    if !output.status.success() {
        return Err(HarnessError::new(format!("{line}: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Numbers with commas, as the command line takes them.
pub fn join_ids(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

/// The ids in `all` that are not in `some`.
pub fn ids_except(all: &[u64], some: &[u64]) -> Vec<u64> {
    all.iter().copied().filter(|id| !some.contains(id)).collect()
}
