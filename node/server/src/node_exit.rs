//! Why a node exits on its own.

use claviger_ledger::FatalError;
use std::fmt;

/// Why a node has exited on its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeExit {
    pub reason: String,
    /// True if the node must not restart before an operator has checked it.
    pub needs_operator: bool,
    /// True if the node has left its cluster, or can never follow it again.
    pub removed: bool,
}

impl fmt::Display for NodeExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason.fmt(f)
    }
}

impl std::error::Error for NodeExit {}

impl From<&FatalError> for NodeExit {
    fn from(fatal: &FatalError) -> Self {
        NodeExit {
            reason: fatal.to_string(),
            needs_operator: fatal.needs_operator(),
            removed: matches!(fatal, FatalError::Retired | FatalError::MissedRecovery { .. }),
        }
    }
}
