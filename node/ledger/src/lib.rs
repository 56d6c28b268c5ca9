//! claviger-ledger: the same sequence of transactions on all nodes, replicated by Raft, and linearizable reads.
//!
//! [`Ledger::propose`] takes a transaction. The node's [`TxnSigner`] signs it, the Raft leader orders it, and every node applies it.
//! The call returns when the proposer's *own* node has applied it. A reader calls [`Ledger::wait_for_read_index`], then [`Ledger::view`].
//!
//! This is the only crate that uses openraft. Must not contain: keys, plaintext, policy.

mod background;
mod connectivity;
mod corruption_checker;
mod discovery;
mod divergence;
mod first_contact;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod hand_over;
mod install;
mod leader_exit;
mod leader_sightings;
mod leader_tracker;
mod ledger;
mod machine;
mod membership_reconciler;
mod metrics;
mod node_files;
mod old_keys;
mod peer_handler;
mod peers;
mod propose;
mod purge;
mod raft;
mod read_index;
mod recovery;
mod recovery_blocker;
mod rollback_check;
mod rolled_back;
mod snapshot_export;
mod state_copy;
mod successor;
#[cfg(test)]
mod tests;
mod timers;
mod types;
mod watermark;
mod write_behind;

pub use divergence::ReplicaProgress;
pub use ledger::{JoinableCluster, Ledger};
pub use machine::LedgerView;
pub use metrics::LedgerMetrics;
pub use raft::restore::{RestoreFailed, RestoredSnapshot, SnapshotRestore};
pub use read_index::ReadScope;
pub use recovery_blocker::{MemberAnswer, MemberProbeResult, RecoveryBlocker};
pub use rolled_back::{DiskRollback, RollbackLoss};
pub use snapshot_export::SnapshotExport;
pub use timers::LEADER_SILENCE;
pub(crate) use types::HaltHandle;
pub use types::{
    AppliedPosition, ClusterProof, ClusterTimeReading, FatalError, InDoubtTxn, InitializeFailed, LedgerConfig,
    LedgerEnv, LedgerEventObserver, LedgerStatus, LedgerTimings, LedgerUnavailable, PinRefused, ProposeFailed,
    RaftRole, StartFailed, TxnSigner,
};
