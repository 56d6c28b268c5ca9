//! Why a step of the harness could not be done: text for a person who watches, each layer saying what it was about.

use std::fmt;

/// Something did not go as it must.
#[derive(Debug)]
pub struct HarnessError(String);

/// What every step of the harness answers.
pub type Result<T, E = HarnessError> = std::result::Result<T, E>;

impl HarnessError {
    /// A trouble in words.
    pub fn new(what: impl Into<String>) -> Self {
        HarnessError(what.into())
    }
}

impl fmt::Display for HarnessError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for HarnessError {}

macro_rules! from {
    ($($other:ty),+) => {
        $(impl From<$other> for HarnessError {
            fn from(other: $other) -> Self {
                HarnessError(other.to_string())
            }
        })+
    };
}
from!(std::io::Error, serde_json::Error, tonic::Status, tonic::transport::Error, rcgen::Error, claviger_client::Error);

/// Says what was being done when something failed.
pub trait About<T> {
    /// Puts `what` before the reason.
    fn about(self, what: impl fmt::Display) -> Result<T>;
}

impl<T, E: fmt::Display> About<T> for Result<T, E> {
    fn about(self, what: impl fmt::Display) -> Result<T> {
        self.map_err(|e| HarnessError(format!("{what}: {e}")))
    }
}

impl<T> About<T> for Option<T> {
    fn about(self, what: impl fmt::Display) -> Result<T> {
        self.ok_or_else(|| HarnessError(what.to_string()))
    }
}
