//! What the state machine shares with the rest of the ledger: its state, the view for readers, and the callers that wait for it.

use super::LogId;
use super::quorum_watch::QuorumWatch;
use super::snapshot_sender::SnapshotSender;
use crate::divergence::DivergenceSigns;
use crate::machine::StateMachine;
use crate::metrics::LedgerCounters;
use crate::state_copy::StateCopies;
use crate::{AppliedPosition, HaltHandle, LedgerEventObserver, LedgerView, ProposeFailed};
use claviger_core::name::TxnId;
use claviger_core::txn::TxnOutcome;
use claviger_env::watch;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

pub(crate) struct SharedState {
    pub machine: Mutex<StateMachine>,
    pub view: RwLock<LedgerView>,
    pub applied_position: watch::Sender<AppliedPosition>,
    pub waiters: OutcomeWaiters,
    pub observer: Arc<dyn LedgerEventObserver>,
    pub halt: HaltHandle,
    pub counters: LedgerCounters,
    /// Which copy of the state is the current one.
    pub state_copies: StateCopies,
    /// The snapshot that is being sent. It is kept after an interrupted attempt, so that the next attempt can resume the transfer.
    pub outgoing_snapshot: Mutex<Option<Arc<SnapshotSender>>>,
    pub announced_commit: AnnouncedCommit,
    pub quorum_watch: QuorumWatch,
    pub divergence: DivergenceSigns,
}

/// The highest commit that this node has announced as leader since it started. A commit is recorded here before it is sent. So if any
/// node has applied an entry, then either this commit covers the entry, or this node has applied the entry too.
#[derive(Default)]
pub(crate) struct AnnouncedCommit(Mutex<Option<LogId>>);

impl AnnouncedCommit {
    /// Call this before the commit is sent.
    pub fn record(&self, commit: Option<LogId>) {
        let mut announced = self.0.lock();
        *announced = (*announced).max(commit);
    }

    pub fn latest(&self) -> Option<LogId> {
        *self.0.lock()
    }
}

/// Callers that wait for the outcome of a transaction.
#[derive(Default)]
pub(crate) struct OutcomeWaiters(Mutex<BTreeMap<TxnId, Vec<oneshot::Sender<ProposalResult>>>>);

pub(crate) type ProposalResult = Result<TxnOutcome, ProposeFailed>;

impl OutcomeWaiters {
    pub fn register(&self, id: TxnId) -> oneshot::Receiver<ProposalResult> {
        let (tx, rx) = oneshot::channel();

        let mut waiting = self.0.lock();
        let list = waiting.entry(id).or_default();
        list.retain(|waiter| !waiter.is_closed());
        list.push(tx);
        rx
    }

    /// Removes the waiters of `id` that have given up.
    pub fn remove_closed_waiters(&self, id: &TxnId) {
        let mut waiting = self.0.lock();
        let Some(list) = waiting.get_mut(id) else { return };

        list.retain(|waiter| !waiter.is_closed());
        if list.is_empty() {
            waiting.remove(id);
        }
    }

    /// Wakes all callers that wait for `id`.
    pub fn notify(&self, id: &TxnId, result: &ProposalResult) {
        for waiter in self.0.lock().remove(id).into_iter().flatten() {
            // Sending fails if the caller has stopped waiting. That is harmless.
            let _ = waiter.send(result.clone());
        }
    }

    pub fn notify_of_outcomes(&self, outcomes: Vec<(TxnId, TxnOutcome)>) {
        for (id, outcome) in outcomes {
            self.notify(&id, &Ok(outcome));
        }
    }

    /// All ids that have a waiter.
    pub fn awaited_txn_ids(&self) -> Vec<TxnId> {
        self.0.lock().keys().copied().collect()
    }
}
