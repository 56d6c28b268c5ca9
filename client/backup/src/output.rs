//! Prints results and failures.

use crate::failure::BackupFailure;
use std::io::Write;

/// Writes a line to standard output. Does not fail if standard output is closed.
pub fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

pub fn print_failure(failure: &BackupFailure) {
    let _ = writeln!(std::io::stderr().lock(), "{failure}");
}
