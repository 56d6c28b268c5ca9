//! Prints results and failures.

use crate::failure::BackupFailure;
use std::io::Write;

/// Writes a line to standard output, which may be closed.
pub fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

pub fn print_failure(failure: &BackupFailure) {
    let _ = writeln!(std::io::stderr().lock(), "{failure}");
}
