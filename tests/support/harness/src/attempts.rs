//! A journal of a client's calls, one line per attempt, and the gaps between its successes.

use crate::error::{ErrorContext, Result};
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// One call of one client, from request to response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CallAttempt {
    /// The name of the key.
    pub what: String,
    /// When the request was sent, in microseconds since 1970.
    pub asked_us: u64,
    /// When the response arrived, in microseconds since 1970.
    pub answered_us: u64,
    /// Whether the call succeeded.
    pub ok: bool,
    /// The error message; empty on success.
    pub why: String,
    /// The revision that the answer names; 0 where there is none.
    pub revision: u64,
}

/// A file of attempts. Each is appended when it ends.
pub struct Journal {
    file: File,
}

impl Journal {
    /// Creates the file, which must not exist.
    pub fn create(path: &Path) -> Result<Journal> {
        let file = OpenOptions::new().create_new(true).append(true).open(path).context(path.display())?;
        Ok(Journal { file })
    }

    /// Adds a line.
    pub fn append(&mut self, attempt: &CallAttempt) -> Result<()> {
        let mut line = serde_json::to_vec(attempt)?;
        line.push(b'\n');
        Ok(self.file.write_all(&line)?)
    }
}

/// Reads a file of attempts.
pub fn read_journal(path: &Path) -> Result<Vec<CallAttempt>> {
    let lines = BufReader::new(File::open(path).context(path.display())?).lines();
    lines.map(|line| Ok(serde_json::from_str(&line?)?)).collect()
}

/// Microseconds since 1970 by this host's clock.
pub fn now_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// The longest gap between two successes that ends after `from_us`, in milliseconds. `None` if there is no such gap.
pub fn longest_success_gap_ms(attempts: &[CallAttempt], from_us: u64) -> Option<f64> {
    let good: Vec<u64> = attempts.iter().filter(|a| a.ok).map(|a| a.answered_us).collect();
    let pairs = good.windows(2).filter(|pair| pair[1] > from_us);
    let longest = pairs.map(|pair| pair[1] - pair[0]).max()?;
    Some(longest as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt_at(answered_us: u64, ok: bool) -> CallAttempt {
        CallAttempt { what: String::new(), asked_us: answered_us, answered_us, ok, why: String::new(), revision: 0 }
    }

    #[test]
    fn longest_gap_is_between_successes_and_ends_after_the_given_time() {
        let attempts = [
            attempt_at(0, true),
            attempt_at(9_000, true),
            attempt_at(10_000, true),
            attempt_at(12_000, false),
            attempt_at(14_000, true),
        ];
        assert_eq!(longest_success_gap_ms(&attempts, 11_000), Some(4.0));
        assert_eq!(longest_success_gap_ms(&attempts, 0), Some(9.0));
        assert_eq!(longest_success_gap_ms(&attempts, 14_000), None);
    }
}
