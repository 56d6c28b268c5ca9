//! Describes a rolled-back disk: a disk that has lost data because it was restored from a copy, or because its newest data is damaged.
//! A node must not vote or acknowledge entries with such a disk, because other nodes rely on the lost data.

use claviger_core::cluster::watermark::{Ballot, WatermarkPosition};
use claviger_core::name::NodeId;
use std::fmt;

/// What was lost, and which node knew of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskRollback {
    /// The peer that reported what the disk held earlier, or `None` if the disk's own watermark revealed the loss.
    pub known_by: Option<NodeId>,
    pub lost: RollbackLoss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollbackLoss {
    /// The disk records fewer starts of the node than are known to have happened.
    Start {
        /// The number of starts that the disk holds.
        held: u64,
        /// The number of starts that are known to have happened.
        known: u64,
    },
    /// Two starts of the node had the same number, so one of them ran on a copy of the disk.
    DuplicateStart {
        /// The number that both starts have.
        start: u64,
    },
    Vote {
        /// The vote that the disk holds.
        held: Option<Ballot>,
        /// The vote that the disk is known to have held.
        known: Ballot,
    },
    Log {
        /// The last entry that the disk holds.
        held: Option<WatermarkPosition>,
        /// The last entry that the disk is known to have held.
        known: WatermarkPosition,
    },
}

impl fmt::Display for DiskRollback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this disk went back in time: ")?;
        self.lost.fmt(f)?;
        match self.known_by {
            Some(node) => write!(f, ", as node {node} knows")?,
            None => f.write_str(", according to its marker file")?,
        }
        f.write_str("; put the right disk back, or replace the node: it must not vote with this disk")
    }
}

impl fmt::Display for RollbackLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RollbackLoss::Start { held, known } => write!(f, "it records {held} starts, but there were {known}"),
            RollbackLoss::DuplicateStart { start } => {
                write!(f, "the node has already made start number {start} on another copy of this disk")
            }
            RollbackLoss::Vote { held, known } => {
                let held = held.map_or(0, |held| held.term);
                write!(
                    f,
                    "its last stored vote is in term {held}, but the node voted for node {} in term {}",
                    known.node, known.term
                )
            }
            RollbackLoss::Log { held: Some(held), known } => {
                write!(f, "its log ends at entry {} of term {}, but ", held.index, held.leader.term)?;
                write!(f, "it held entry {} of term {}", known.index, known.leader.term)
            }
            RollbackLoss::Log { held: None, known } => write!(f, "its log is empty, but it held entry {}", known.index),
        }
    }
}

/// Returns what the log has lost, if anything. The log now ends at `held`, and is known to have reached `known` earlier.
pub(crate) fn find_log_loss(held: Option<WatermarkPosition>, known: Option<WatermarkPosition>) -> Option<RollbackLoss> {
    let known = known?;
    let whole = held.is_some_and(|held| held >= known && held.index >= known.index);
    (!whole).then_some(RollbackLoss::Log { held, known })
}

/// Returns the loss of a vote, if there is one. The disk now has the vote `held`, and is known to have had the vote `known` earlier.
pub(crate) fn find_vote_loss(held: Option<Ballot>, known: Option<Ballot>) -> Option<RollbackLoss> {
    known.filter(|known| held < Some(*known)).map(|known| RollbackLoss::Vote { held, known })
}
