//! The harness's error: a message for a person, to which each layer adds context.

use std::fmt;

/// A step of the harness failed.
#[derive(Debug)]
pub struct HarnessError(String);

/// The result of a step of the harness.
pub type Result<T, E = HarnessError> = std::result::Result<T, E>;

impl HarnessError {
    /// An error with this message.
    pub fn new(message: impl Into<String>) -> Self {
        HarnessError(message.into())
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

/// Adds context to an error, or turns `None` into an error.
pub trait ErrorContext<T> {
    /// Prefixes the error message with `what`.
    fn context(self, what: impl fmt::Display) -> Result<T>;
}

impl<T, E: fmt::Display> ErrorContext<T> for Result<T, E> {
    fn context(self, what: impl fmt::Display) -> Result<T> {
        self.map_err(|e| HarnessError(format!("{what}: {e}")))
    }
}

impl<T> ErrorContext<T> for Option<T> {
    fn context(self, what: impl fmt::Display) -> Result<T> {
        self.ok_or_else(|| HarnessError(what.to_string()))
    }
}
