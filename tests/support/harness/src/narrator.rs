//! Prints the progress of the demo and the drills in short lines. Every claim is checked before it is printed.

use crate::error::{HarnessError, Result};
use std::fmt::Display;
use std::io::Write;
use std::time::Instant;

/// Prints steps and checks. Remembers the current step, so that a failure can name it.
pub struct Narrator {
    began: Instant,
    step: usize,
    title: &'static str,
}

impl Default for Narrator {
    fn default() -> Self {
        Narrator { began: Instant::now(), step: 0, title: "before the first step" }
    }
}

impl Narrator {
    /// Begins a step.
    pub fn begin_step(&mut self, title: &'static str) {
        self.step += 1;
        self.title = title;
        print_line(format_args!("\n{:>2}. {title}", self.step));
    }

    /// Prints an observation.
    pub fn print_note(&self, what: impl Display) {
        print_line(format_args!("    {what}"));
    }

    /// Prints `what` as passed if `passed` is true. Otherwise returns an error.
    pub fn check_and_print(&self, passed: bool, what: impl Display) -> Result<()> {
        if passed {
            print_line(format_args!("    ok  {what}"));
            return Ok(());
        }
        Err(HarnessError::new(format!("check failed: {what}")))
    }

    /// Like `check`, for the equality of two values. The error shows both.
    pub fn check_eq_and_print<T: PartialEq + std::fmt::Debug>(
        &self,
        found: &T,
        wanted: &T,
        what: impl Display,
    ) -> Result<()> {
        if found == wanted {
            return self.check_and_print(true, what);
        }
        Err(HarnessError::new(format!("check failed: {what}: expected {wanted:?}, found {found:?}")))
    }

    /// Prints the error, and the step at which it happened.
    pub fn report_failure(&self, error: &HarnessError) {
        print_line(format_args!("\nFAILED at step {}, {}: {error}", self.step, self.title));
    }

    /// Seconds since the start.
    pub fn elapsed_seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }
}

/// Prints one line to the standard output. Ignores errors, so that a closed pipe does not stop the run.
pub fn print_line(line: impl Display) {
    writeln!(std::io::stdout(), "{line}").ok();
}
