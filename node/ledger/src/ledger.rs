//! The `Ledger` handle: everything that the rest of the node does with the ledger.

mod cluster_membership;
mod start;

pub use cluster_membership::JoinableCluster;
pub(crate) use start::load_error_to_start_error;

use crate::background::BackgroundTasks;
use crate::corruption_checker::StateVerdict;
use crate::discovery::Discovery;
use crate::hand_over::HandOver;
use crate::metrics::LedgerMetrics;
use crate::node_files::NodeFiles;
use crate::peer_handler::LedgerFrameHandler;
use crate::peers::Peers;
use crate::propose::Proposer;
use crate::raft::Raft;
use crate::raft::log::RaftLog;
use crate::raft::shared_state::SharedState;
use crate::raft::snapshot_receiver::SnapshotReceiver;
use crate::read_index::{ReadIndex, ReadScope};
use crate::rollback_check::RollbackCheck;
use crate::timers::{LEADER_POLL_INTERVAL, RETRY_PAUSE, USABLE_SYNC_TIME_MAX};
use crate::types::{
    AppliedPosition, ClusterTimeReading, InDoubtTxn, LedgerConfig, LedgerStatus, LedgerUnavailable, ProposeFailed,
    RaftRole, TxnSigner,
};
use crate::write_behind::WriteBehindDisk;
use crate::{HaltHandle, LedgerView};
use bytes::Bytes;
use claviger_core::mutation;
use claviger_core::name::{DiskId, NodeId, TxnId};
use claviger_core::record::RecordView;
use claviger_core::time::UnixMs;
use claviger_core::txn::{Conflict, Effect, SignedBatch, Txn, TxnOutcome};
use claviger_env::disk::BoxFuture;
use claviger_env::network::{Frame, PeerCertificate};
use claviger_env::runtime::{self, Instant};
use claviger_env::watch;
use openraft::ServerState;
use openraft_rt::WatchReceiver;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of disk syncs until an entry is applied. An entry needs one sync for the log and one for the state, and each of them
/// may first wait for an earlier sync.
const SYNCS_PER_ENTRY_MAX: u32 = 4;

/// A handle to this node's replica of the ledger. Cheap to clone.
#[derive(Clone)]
pub struct Ledger(Arc<LedgerParts>);

struct LedgerParts {
    config: LedgerConfig,
    disk: Arc<WriteBehindDisk>,
    files: Arc<NodeFiles>,
    peers: Arc<Peers>,
    raft: Raft,
    log: RaftLog,
    shared_state: Arc<SharedState>,
    discovery: Arc<Discovery>,
    snapshot_receiver: SnapshotReceiver,
    proposer: Arc<Proposer>,
    read_index: Arc<ReadIndex>,
    background_tasks: Arc<BackgroundTasks>,
    handler: Arc<LedgerFrameHandler>,
    hand_over: Arc<HandOver>,
    rollback_check: Arc<RollbackCheck>,
    halt: HaltHandle,
    disk_sync_time: Mutex<Option<Duration>>,
    /// Held while the genesis is changed.
    genesis_lock: tokio::sync::Mutex<()>,
    tasks: Mutex<Vec<runtime::JoinHandle<()>>>,
}

impl Ledger {
    pub fn node_id(&self) -> NodeId {
        self.0.config.node
    }

    /// Interval between two heartbeats of a leader. If voters take longer than this to answer, no leader can keep its majority.
    pub fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(self.0.config.timings.heartbeat_ms)
    }

    /// Returns the id of this node's disk. The member list must have the same id for this node.
    pub fn disk_id(&self) -> DiskId {
        self.0.files.disk_id()
    }

    /// How often this node has started on this disk.
    pub fn start_count(&self) -> u64 {
        self.0.files.start_count()
    }

    /// Proposes a batch that is already signed. The batch is either the cluster init, which is signed by the transaction key in the
    /// genesis, or the start of a new generation.
    pub async fn propose_signed(&self, batch: SignedBatch, deadline: Duration) -> Result<TxnOutcome, ProposeFailed> {
        self.0.proposer.propose_signed(batch, deadline).await
    }

    /// Sets the signer when the keyring opens, and removes it (`None`) when the keyring closes.
    pub fn set_txn_signer(&self, signer: Option<Arc<dyn TxnSigner>>) {
        self.0.proposer.set_txn_signer(signer);
    }

    /// Proposes a transaction. Returns once this node has applied it, has notified the observer, and shows the result in its view.
    pub async fn propose(&self, txn: Txn, deadline: Duration) -> Result<TxnOutcome, ProposeFailed> {
        self.0.proposer.propose(txn, deadline).await
    }

    /// Determines the outcome of a transaction. If the transaction was not applied yet, this cancels it, so that it will never be
    /// applied. The result is then `Refused(Cancelled)`, and the caller may build a new transaction.
    pub async fn resolve_or_cancel(
        &self,
        unknown: InDoubtTxn,
        deadline: Duration,
    ) -> Result<TxnOutcome, ProposeFailed> {
        let deadline = runtime::now() + deadline;
        loop {
            let mut txn = self.0.background_tasks.effect_only_txn(Effect::Cancel(unknown.id));
            // The outcomes of old transactions are forgotten. With the original `txn_count`, the cancellation is refused as too old
            // in that case. Otherwise a transaction that was applied and then forgotten could be reported as cancelled.
            txn.txn_count = unknown.txn_count;

            match self.0.proposer.propose(txn, deadline.remaining()).await? {
                TxnOutcome::Accepted(_) => return Ok(TxnOutcome::Refused(Conflict::Cancelled)),
                TxnOutcome::Refused(Conflict::Decided) => {
                    // The view already includes the refused cancellation, so it also includes the original transaction, which came
                    // earlier in the log. The view may lack later transactions.
                    let outcome = self.0.shared_state.machine.lock().txn_outcome(&unknown.id).cloned();
                    return outcome.ok_or(ProposeFailed::Unknown(unknown));
                }
                // The transaction key was rotated meanwhile. Try again: by now this node has the new key.
                TxnOutcome::Refused(Conflict::Superseded) if deadline.remaining() > Duration::ZERO => (),
                TxnOutcome::Refused(_) => return Err(ProposeFailed::Unknown(unknown)),
            }
        }
    }

    /// Waits until this node has applied the change that caused the conflict, so that a retry can take that change into account.
    pub async fn wait_until_conflict_applied(
        &self,
        conflict: &Conflict,
        deadline: Duration,
    ) -> Result<(), LedgerUnavailable> {
        let conflict = conflict.clone();
        let seen = move |view: &LedgerView| match &conflict {
            Conflict::Record(key, version) => view.version(key) >= *version || *version == 0,
            Conflict::Members(collection, version) => view.collection_version(collection) >= *version,
            Conflict::Time(time) => view.applied_position().cluster_time >= *time,
            Conflict::Superseded
            | Conflict::TooOld
            | Conflict::Cancelled
            | Conflict::Decided
            | Conflict::Unlawful
            | Conflict::Moving => true,
        };

        let shared_state = &self.0.shared_state;
        self.wait_for_position(runtime::now() + deadline, |_| seen(&shared_state.view.read()).then_some(())).await
    }

    /// Waits until a majority has confirmed a leader after this call began, and until this node has applied everything that the
    /// leader had committed. A [`Ledger::view`] taken afterwards is no older than this call.
    pub async fn wait_for_read_index(&self, deadline: Duration) -> Result<AppliedPosition, LedgerUnavailable> {
        self.wait_for_read_index_or_stall(ReadScope::Everything, deadline, deadline).await
    }

    /// Like [`Ledger::wait_for_read_index`], but fails early in two cases: no leader is confirmed within `stall`, or this node applies
    /// nothing for `stall` while it catches up. If the disk is slow, the second limit grows to up to three times `stall`.
    pub async fn wait_for_read_index_or_stall(
        &self,
        scope: ReadScope,
        stall: Duration,
        deadline: Duration,
    ) -> Result<AppliedPosition, LedgerUnavailable> {
        let leader = runtime::now() + stall.min(deadline);
        let deadline = runtime::now() + deadline;

        let mut pause = LEADER_POLL_INTERVAL;
        let confirmed = loop {
            let mut changes = match runtime::timeout_at(leader, self.0.read_index.join_and_await_next_round()).await {
                Ok(Ok(confirmed)) => break confirmed,
                Ok(Err(changes)) if leader.remaining() > Duration::ZERO && !self.0.halt.is_halted() => changes,
                Ok(Err(_)) | Err(_) => return Err(self.stopped_if_halted_or(self.reason_for_no_read_index())),
            };
            pause = match runtime::timeout(pause.min(leader.remaining()), changes.changed()).await {
                Ok(Ok(())) => LEADER_POLL_INTERVAL,
                Ok(Err(_)) => return Err(LedgerUnavailable::Stopped),
                Err(_) => (pause * 2).min(RETRY_PAUSE),
            };
        };

        let mut position = *self.0.shared_state.applied_position.borrow();
        while !confirmed.end.is_reached(&position, scope) {
            let applied = position.index;
            let stalled_at = runtime::now() + stall + self.slow_disk_allowance().min(stall * 2);
            position = self.wait_for_position(deadline.min(stalled_at), |r| (r.index > applied).then_some(*r)).await?;
        }

        let divergence = &self.0.shared_state.divergence;
        if divergence.is_state_in_doubt() {
            let cleared = runtime::timeout_at(deadline.min(runtime::now() + stall), divergence.wait_until_cleared());
            cleared.await.map_err(|_| self.stopped_if_halted_or(LedgerUnavailable::Behind))?;
        }

        // A halted node may have a wrong state, so it must not serve reads.
        if self.0.halt.is_halted() {
            return Err(LedgerUnavailable::Stopped);
        }

        self.0.read_index.mark_caught_up(&confirmed);
        Ok(AppliedPosition { started_at: confirmed.started_at, ..position })
    }

    pub fn set_disk_sync_time(&self, time: Duration) {
        *self.0.disk_sync_time.lock() = Some(time);
    }

    /// How long this node's syncs have recently taken. `None` if they are not measured.
    pub fn disk_sync_time(&self) -> Option<Duration> {
        *self.0.disk_sync_time.lock()
    }

    /// Returns the extra time that this node may need to apply a committed change because its disk is slow. Without this allowance,
    /// calls would fail right after a change when all disks are slow.
    pub fn slow_disk_allowance(&self) -> Duration {
        let sync_time = self.disk_sync_time().filter(|time| *time <= USABLE_SYNC_TIME_MAX);
        sync_time.unwrap_or_default() * SYNCS_PER_ENTRY_MAX
    }

    /// True if the last read index round found no leader with a majority.
    pub fn lacks_leader(&self) -> bool {
        self.0.read_index.did_last_round_fail()
    }

    /// Returns the time since a leader last confirmed a read index for this node. The node may not have applied the log up to that
    /// index.
    pub fn time_since_leader_confirmed(&self) -> Duration {
        self.0.read_index.time_since_leader_confirmed().unwrap_or(Duration::MAX)
    }

    /// Returns the time since this node or any reachable member last had a leader with a majority.
    pub fn time_without_leader(&self) -> Duration {
        self.time_since_leader_confirmed().min(self.0.handler.connectivity.time_without_leader_at_peers())
    }

    /// Returns false while a disk sync hangs, or if syncs are too slow for callers to wait for them.
    pub fn is_disk_usable(&self) -> bool {
        self.disk_sync_time().is_none_or(|time| time <= USABLE_SYNC_TIME_MAX)
    }

    pub fn raft_role(&self) -> RaftRole {
        to_raft_role(self.0.raft.server_metrics().borrow_watched().state)
    }

    /// Returns a view of this node's current records. They may be older than the leader's records.
    pub fn view(&self) -> LedgerView {
        self.0.shared_state.view.read().clone()
    }

    /// How much of the log this node has applied. `started_at` is [`Ledger::last_confirmed_round_start`], or zero
    /// before the first confirmed round.
    pub fn applied_position(&self) -> AppliedPosition {
        // Read the round's start time before taking the view, so that the view is at least as new as that round.
        let started_at = self.last_confirmed_round_start().unwrap_or_default();
        AppliedPosition { started_at, ..self.view().applied_position() }
    }

    /// Returns the start of the last confirmed read index round that this node has caught up with, by `Clock::boottime`. A view
    /// taken after this call is no older than that time, except for audit heads. Returns `None` before the first such round, and
    /// while the state may be wrong. `None` means that no view counts as fresh.
    pub fn last_confirmed_round_start(&self) -> Option<Duration> {
        let may_be_wrong = self.0.halt.has_fault() || self.0.shared_state.divergence.is_state_in_doubt();
        self.0.read_index.caught_up_round_start().filter(|_| !may_be_wrong)
    }

    pub fn subscribe_to_applied_position(&self) -> watch::Receiver<AppliedPosition> {
        self.0.shared_state.applied_position.subscribe()
    }

    /// Returns the outcome of a transaction, as long as it is remembered. Returns `None` until this node's view includes the
    /// transaction. This delay is needed because a caller that knows the outcome may read the result from any node, and a read index
    /// is guaranteed to cover the transaction only once a view includes it.
    pub fn txn_outcome(&self, id: &TxnId) -> Option<TxnOutcome> {
        let machine = self.0.shared_state.machine.lock();
        let outcome = machine.txn_outcome(id)?.clone();
        let txn_count = machine.applied_state().txn_count;
        drop(machine);

        (self.view().applied_position().txn_count >= txn_count).then_some(outcome)
    }

    pub fn status(&self) -> LedgerStatus {
        let metrics = self.raft_metrics_with_newest_leader();

        let machine = self.0.shared_state.machine.lock();
        let soundness = machine.state_verification();
        let state = machine.latest_checkpoint();
        drop(machine);

        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();

        LedgerStatus {
            node: self.node_id(),
            disk: self.disk_id(),
            incarnation: self.start_count(),
            lineage: self.lineage(),
            leader: metrics.current_leader.map(NodeId),
            term: metrics.current_term,
            role: to_raft_role(metrics.state),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: self.applied_position().index,
            position: self.applied_position(),
            members: membership.nodes().map(|(id, _)| (NodeId(*id), voters.contains(id))).collect(),
            voter_sets: membership
                .get_joint_config()
                .iter()
                .map(|set| set.iter().copied().map(NodeId).collect())
                .collect(),
            in_joint_consensus: membership.get_joint_config().len() > 1,
            matched: matched_indexes(&metrics),
            config_chain_length: self.view().0.chain.config_count(),
            installed_index: soundness.installed,
            agreed_index: soundness.agreed,
            proven: soundness.is_proven(),
            trusted: soundness.is_trusted(),
            rollback_check_pending: !self.0.rollback_check.has_passed(),
            state,
        }
    }

    pub fn metrics(&self) -> LedgerMetrics {
        let raft = self.raft_metrics_with_newest_leader();
        let view = self.view();
        let applied = view.applied_position().index;
        let initialized = view.newest_config().is_some();

        LedgerMetrics::from_raft_metrics(&raft, &self.0.shared_state.counters, applied, initialized, |index| {
            self.0.log.entry_age(index)
        })
    }

    /// Writes a checkpoint, with which every node compares its state. Fails unless a majority of voters has the same state.
    pub async fn propose_checkpoint(&self, deadline: Duration) -> Result<TxnOutcome, ProposeFailed> {
        self.0.background_tasks.propose_checkpoint(deadline).await
    }

    /// Returns true if this node's state is trusted, so that the node may be unsealed. After a snapshot is installed, the state is not
    /// trusted until a checkpoint confirms it, or until [`Ledger::confirm_state_with_voters`] finds a majority with the same state.
    pub fn is_state_trusted(&self) -> bool {
        self.0.shared_state.machine.lock().state_verification().is_trusted() || mutation!(OpenedUnproven)
    }

    /// If this node's state is in doubt, asks the voters whether they have the same state. A checkpoint would also prove the state,
    /// but no checkpoint can be written while all nodes are sealed.
    pub async fn confirm_state_with_voters(&self, limit: Duration) -> bool {
        if !self.is_state_trusted()
            && let Some(own) = self.0.background_tasks.corruption_checker.checkpoint_of_applied_state()
            && self.0.background_tasks.corruption_checker.compare_with_voters(&own, limit).await == StateVerdict::Agreed
        {
            self.0.shared_state.machine.lock().mark_confirmed_by_voters(own.index);
        }

        self.is_state_trusted()
    }

    pub fn cluster_time_and_age(&self) -> ClusterTimeReading {
        self.0.background_tasks.cluster_time_and_age()
    }

    /// Advances cluster time to `to`, which the clocks of most voters must have reached. `None` if cluster time is already there.
    pub async fn advance_cluster_time(
        &self,
        to: UnixMs,
        deadline: Duration,
    ) -> Option<Result<TxnOutcome, ProposeFailed>> {
        self.0.background_tasks.propose_tick_to_time(to, deadline).await
    }

    /// For the simulator: changes the state's hashes in memory, as a flipped bit would.
    #[cfg(feature = "mutants")]
    pub fn corrupt_state_hashes(&self) {
        self.0.shared_state.machine.lock().corrupt_hashes();
    }

    /// Returns the addresses where another node may listen: its announced address and its configured address.
    pub fn peer_addresses(&self, node: NodeId) -> Vec<String> {
        self.0.peers.candidate_addresses(node)
    }

    /// True if a member has neither answered nor called this node for some seconds.
    pub fn is_peer_silent(&self, node: NodeId) -> bool {
        self.0.handler.connectivity.is_silent(node)
    }

    /// Returns false while this node, as a restarted voter, still waits for the first calls from the other voters.
    pub fn is_found_by_voters(&self) -> bool {
        self.0.handler.connectivity.is_found_by_voters()
    }

    /// Records that a member's state differs from this node's state. While this node leads, it does not let that member serve reads.
    pub fn record_diverged_member(&self, node: NodeId) {
        self.0.shared_state.divergence.record_diverged_member(node);
    }

    /// How often another node has started on its disk, as far as this node knows. 0 if unknown.
    pub fn known_start_count_of_peer(&self, node: NodeId) -> u64 {
        self.0.rollback_check.memory.facts_about(node).start.map_or(0, |start| start.number)
    }

    /// If this node leads, transfers leadership to a voter that stores new entries, and waits until another node leads. This works
    /// even if this node's disk hangs.
    pub async fn transfer_leader(&self, deadline: Duration) -> Result<(), LedgerUnavailable> {
        self.0.hand_over.transfer_lead(None, deadline).await
    }

    /// Like [`Ledger::transfer_leader`], but transfers leadership only to `successor`.
    pub async fn transfer_leader_to(&self, successor: NodeId, deadline: Duration) -> Result<(), LedgerUnavailable> {
        self.0.hand_over.transfer_lead(Some(successor), deadline).await
    }

    /// Returns Raft's metrics with the newest known leader. If this node's disk hangs, the raw metrics still name the replaced
    /// leader, which may be this node itself.
    fn raft_metrics_with_newest_leader(&self) -> openraft::RaftMetrics<crate::raft::Types> {
        let newest = self.0.hand_over.unreported_leader();
        let mut metrics = self.0.raft.metrics().borrow_watched().clone();
        if let Some(leader) = newest {
            metrics.current_leader = Some(leader.0);
            metrics.replication = None;
            if metrics.state.is_leader() {
                metrics.state = ServerState::Follower;
            }
        }

        metrics
    }

    /// Stops Raft. Acknowledged writes are already durable.
    pub async fn shutdown(&self) {
        let tasks = std::mem::take(&mut *self.0.tasks.lock());
        for task in &tasks {
            task.abort();
        }

        if let Err(failed) = self.0.raft.shutdown().await {
            tracing::warn!(%failed, "Raft did not stop cleanly");
        }
        if let Err(failed) = self.0.disk.flush().await {
            tracing::warn!(%failed, "the newest state was not written; the next start applies it again");
        }
    }

    /// Answers a frame of a kind that the ledger handles. The error names the reason of a refusal.
    pub fn handle_frame(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
        let handler = self.0.handler.clone();
        Box::pin(async move { handler.handle_frame(from, frame).await })
    }

    async fn wait_for_position<R>(
        &self,
        deadline: Instant,
        pick: impl FnMut(&AppliedPosition) -> Option<R>,
    ) -> Result<R, LedgerUnavailable> {
        let mut position = self.0.shared_state.applied_position.subscribe();
        match runtime::timeout_at(deadline, position.wait_for(pick)).await {
            Ok(Ok(picked)) => Ok(picked),
            Ok(Err(_)) => Err(LedgerUnavailable::Stopped),
            Err(_) => Err(self.stopped_if_halted_or(LedgerUnavailable::Behind)),
        }
    }

    /// Says why no read index was obtained. If this node's disk hangs, the node may keep asking a leader that was already replaced. The
    /// reason is then `Behind` instead of `NoQuorum`, because the cluster still has a quorum.
    fn reason_for_no_read_index(&self) -> LedgerUnavailable {
        match self.0.hand_over.unreported_leader() {
            Some(_) => LedgerUnavailable::Behind,
            None => LedgerUnavailable::NoQuorum,
        }
    }

    fn stopped_if_halted_or(&self, otherwise: LedgerUnavailable) -> LedgerUnavailable {
        if self.0.halt.is_halted() { LedgerUnavailable::Stopped } else { otherwise }
    }
}

#[cfg(test)]
use {
    crate::install::SnapshotInstaller, crate::raft::snapshot::SnapshotContent,
    crate::raft::snapshot_sender::SnapshotSender,
};

#[cfg(test)]
impl Ledger {
    pub(crate) fn disk(&self) -> &dyn claviger_env::disk::Disk {
        &*self.0.disk
    }

    pub(crate) fn proposer(&self) -> &Proposer {
        &self.0.proposer
    }

    pub(crate) fn shared_state(&self) -> &SharedState {
        &self.0.shared_state
    }

    pub(crate) fn snapshot_receiver(&self) -> &SnapshotReceiver {
        &self.0.snapshot_receiver
    }

    pub(crate) fn installer(&self) -> &SnapshotInstaller {
        &self.0.handler.installer
    }

    /// The snapshot that this node would send to another node.
    pub(crate) async fn snapshot_sender(&self) -> Arc<SnapshotSender> {
        match self.0.raft.get_snapshot().await {
            Ok(Some(snapshot)) => match snapshot.snapshot {
                SnapshotContent::Own(snapshot_sender) => snapshot_sender,
                SnapshotContent::Verified(_) => panic!("expected a snapshot of this node's own state"),
            },
            Ok(None) | Err(_) => panic!("expected a state to send"),
        }
    }
}

/// On the leader, returns for each node the index up to which that node's log matches the leader's log.
fn matched_indexes(metrics: &openraft::RaftMetrics<crate::raft::Types>) -> BTreeMap<NodeId, u64> {
    let replication = metrics.replication.iter().flatten();
    replication.map(|(node, at)| (NodeId(*node), at.map_or(0, |at| at.index))).collect()
}

fn to_raft_role(state: ServerState) -> RaftRole {
    match state {
        ServerState::Leader => RaftRole::Leader,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Learner => RaftRole::Learner,
        ServerState::Shutdown => RaftRole::Stopped,
    }
}
