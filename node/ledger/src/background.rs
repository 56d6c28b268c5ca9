//! Background proposals of a node that can sign transactions: state checkpoints, and ticks (advances of cluster time) that the server
//! requests.

use crate::corruption_checker::{CorruptionChecker, StateVerdict};
use crate::propose::Proposer;
use crate::raft::Raft;
use crate::raft::shared_state::SharedState;
use crate::timers::{BACKGROUND_INTERVAL, SLOW_DISKS_WAIT};
use crate::types::{ClusterTimeReading, LedgerEnv, LedgerTimings};
use crate::{FatalError, ProposeFailed};
use claviger_core::mutation;
use claviger_core::name::TxnId;
use claviger_core::time::UnixMs;
use claviger_core::txn::{Checkpoint, Effect, Txn, TxnOutcome};
use claviger_env::entropy::draw_fresh;
use claviger_env::runtime;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// How far the mutation `TimeGoesBack` sets cluster time back, in milliseconds. The mutation affects only even cluster times. This
/// value is odd, so the resulting time is odd, and the next tick advances it normally.
const TIME_GOES_BACK_MS: u64 = 45_001;

pub(crate) struct BackgroundTasks {
    pub proposer: Arc<Proposer>,
    pub raft: Raft,
    pub shared_state: Arc<SharedState>,
    pub corruption_checker: Arc<CorruptionChecker>,
    pub env: LedgerEnv,
    pub timings: LedgerTimings,
    /// The last cluster time that this node has seen, and the `Clock::boottime` at which it first saw that value.
    pub last_seen_time: Mutex<(UnixMs, Duration)>,
    /// Log index of this node's last checkpoint.
    pub last_checkpoint_index: Mutex<u64>,
    /// Limits how often this node scans its stored data when voters disagree about the state: the next scan is allowed once the state
    /// has reached this log index.
    pub next_self_check_index: Mutex<u64>,
}

impl BackgroundTasks {
    pub async fn propose_checkpoints_forever(self: Arc<Self>) {
        loop {
            runtime::sleep(BACKGROUND_INTERVAL).await;
            if !self.proposer.can_sign() {
                continue;
            }

            // One checkpoint proposal is enough, so followers wait longer than the leader before they propose a checkpoint.
            let lag = if self.raft.is_leader() { 0 } else { 1 };
            if self.is_checkpoint_due(self.timings.checkpoint_entries * (1 + lag)) {
                let _ = self.propose_checkpoint(SLOW_DISKS_WAIT).await;
            }
        }
    }

    pub fn cluster_time_and_age(&self) -> ClusterTimeReading {
        let mut seen = self.last_seen_time.lock();
        let time = self.shared_state.view.read().applied_position().cluster_time;
        let now = self.env.clock.boottime();

        if seen.0 != time {
            *seen = (time, now);
        }

        ClusterTimeReading { time, age: now.saturating_sub(seen.1) }
    }

    /// Advances cluster time to `to`, with no limit on the size of the step.
    pub async fn propose_tick_to_time(&self, to: UnixMs, limit: Duration) -> Option<Result<TxnOutcome, ProposeFailed>> {
        let before = self.shared_state.view.read().applied_position().cluster_time;
        if to <= before {
            return None;
        }

        let back = before.0.is_multiple_of(2) && mutation!(TimeGoesBack);
        let now = if back { UnixMs(before.0.saturating_sub(TIME_GOES_BACK_MS).max(1)) } else { to };
        Some(self.proposer.propose(self.effect_only_txn(Effect::Tick { before, now }), limit).await)
    }

    fn is_checkpoint_due(&self, entries: u64) -> bool {
        let applied = self.shared_state.view.read().applied_position().index;
        let agreed = self.shared_state.machine.lock().state_verification().agreed.unwrap_or(0);
        applied >= agreed.max(*self.last_checkpoint_index.lock()) + entries
    }

    /// Proposes a checkpoint of this node's state, if a majority of voters has the same state.
    pub async fn propose_checkpoint(&self, limit: Duration) -> Result<TxnOutcome, ProposeFailed> {
        if !self.proposer.can_sign() {
            return Err(ProposeFailed::CannotSign);
        }

        let Some(checkpoint) = self.corruption_checker.checkpoint_of_applied_state() else {
            return Err(ProposeFailed::NoQuorum);
        };
        self.require_majority_agreement(&checkpoint, limit).await?;

        *self.last_checkpoint_index.lock() = checkpoint.index;
        self.proposer.propose(self.effect_only_txn(Effect::Checkpoint(checkpoint)), limit).await
    }

    /// Fails unless a majority of voters has the same state as this node. If a majority agrees on a different state, this node
    /// halts.
    async fn require_majority_agreement(&self, own: &Checkpoint, limit: Duration) -> Result<(), ProposeFailed> {
        let verdict = self.corruption_checker.compare_with_voters(own, limit).await;
        match verdict {
            StateVerdict::Agreed => return Ok(()),
            StateVerdict::Outvoted => {
                self.shared_state.halt.halt(FatalError::Outvoted { index: own.index });
                return Err(ProposeFailed::Stopped);
            }
            StateVerdict::Disputed => self.halt_if_own_data_is_damaged(own),
            StateVerdict::Unclear => {}
        }
        Err(ProposeFailed::NoQuorum)
    }

    /// Called when other nodes have a different state, but no state has a majority. Scans all stored data of this node, at most once
    /// per `checkpoint_entries`, and halts the node if the data is damaged.
    fn halt_if_own_data_is_damaged(&self, own: &Checkpoint) {
        let mut next_index = self.next_self_check_index.lock();
        if *next_index > own.index {
            return;
        }
        *next_index = own.index + self.timings.checkpoint_entries;

        tracing::error!(
            index = own.index,
            shared = %own.shared,
            local = %own.local,
            "nodes have different states as of this entry, and no majority agrees on one: this node checks its own data"
        );

        if let Some(what) = self.corruption_checker.scan_for_damage() {
            self.shared_state.halt.halt(FatalError::Damaged(what));
        }
    }

    /// A transaction that has only an effect: no preconditions and no writes.
    pub fn effect_only_txn(&self, effect: Effect) -> Txn {
        let position = self.shared_state.view.read().applied_position();
        Txn {
            id: TxnId(draw_fresh(&*self.env.entropy).into_bytes()),
            txn_count: position.txn_count,
            decided_at: position.cluster_time,
            preconditions: Vec::new(),
            puts: Vec::new(),
            deletes: Vec::new(),
            effect,
        }
    }
}
