//! Prints the progress of the demo and the drills in short lines. Every claim is checked before it is printed.

use crate::error::{HarnessError, Result};
use std::fmt::Display;
use std::io::Write;
use std::time::Instant;

/// Prints steps and checks. Remembers the current step, so that a failure can name it.
pub struct Tale {
    began: Instant,
    step: usize,
    title: &'static str,
}

impl Default for Tale {
    fn default() -> Self {
        Tale { began: Instant::now(), step: 0, title: "before the first step" }
    }
}

impl Tale {
    /// Begins a step.
    pub fn step(&mut self, title: &'static str) {
        self.step += 1;
        self.title = title;
        say(format_args!("\n{:>2}. {title}", self.step));
    }

    /// Prints an observation.
    pub fn tell(&self, what: impl Display) {
        say(format_args!("    {what}"));
    }

    /// Prints `what` as passed if `passed` is true. Otherwise returns an error.
    pub fn check(&self, good: bool, what: impl Display) -> Result<()> {
        if good {
            say(format_args!("    ok  {what}"));
            return Ok(());
        }
        Err(HarnessError::new(format!("check failed: {what}")))
    }

    /// Like `check`, for the equality of two values. The error shows both.
    pub fn same<T: PartialEq + std::fmt::Debug>(&self, found: &T, wanted: &T, what: impl Display) -> Result<()> {
        if found == wanted {
            return self.check(true, what);
        }
        Err(HarnessError::new(format!("check failed: {what}: expected {wanted:?}, found {found:?}")))
    }

    /// Prints the error, and the step at which it happened.
    pub fn failed(&self, trouble: &HarnessError) {
        say(format_args!("\nFAILED at step {}, {}: {trouble}", self.step, self.title));
    }

    /// Seconds since the start.
    pub fn seconds(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }
}

/// Prints one line to the standard output. Ignores errors, so that a closed pipe does not stop the run.
pub fn say(line: impl Display) {
    writeln!(std::io::stdout(), "{line}").ok();
}
