//! The `Ledger` handle: everything that the rest of the node does with the ledger.

mod belonging;
mod start;

pub use belonging::Met;
pub(crate) use start::not_loaded;

use crate::background::Keeper;
use crate::corruption_checker::Verdict;
use crate::discovery::Discovery;
use crate::metrics::LedgerMetrics;
use crate::node_files::NodeFiles;
use crate::peer_handler::PeerHandler;
use crate::peers::Peers;
use crate::propose::Proposer;
use crate::raft::Raft;
use crate::raft::log::Log;
use crate::raft::snapshot_receiver::SnapshotReceiver;
use crate::raft::store::SharedState;
use crate::read_index::ReadIndex;
use crate::rollback_check::RollbackCheck;
use crate::types::{LedgerConfig, ProposeFailed, RaftRole, Revision, Status, TxnSigner, Unavailable, Unknown};
use crate::{Halt, LedgerView};
use bytes::Bytes;
use claviger_core::mutation;
use claviger_core::name::{DiskId, NodeId, TxnId};
use claviger_core::record::View;
use claviger_core::time::UnixMs;
use claviger_core::txn::{Conflict, Effect, Outcome, SignedBatch, Txn};
use claviger_env::disk::{BoxFuture, Disk};
use claviger_env::network::{Frame, PeerCertificate};
use claviger_env::runtime::{self, Instant};
use claviger_env::watch;
use openraft::ServerState;
use openraft_rt::WatchReceiver;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for a leader change before the read index is requested again. It doubles while nothing changes.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(25);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);

/// A handle to this node's replica of the ledger. Cheap to clone.
#[derive(Clone)]
pub struct Ledger(Arc<Parts>);

struct Parts {
    config: LedgerConfig,
    disk: Arc<dyn Disk>,
    files: Arc<NodeFiles>,
    peers: Arc<Peers>,
    raft: Raft,
    log: Log,
    shared_state: Arc<SharedState>,
    discovery: Arc<Discovery>,
    snapshot_receiver: SnapshotReceiver,
    proposer: Arc<Proposer>,
    read_index: Arc<ReadIndex>,
    keeper: Arc<Keeper>,
    handler: Arc<PeerHandler>,
    rollback_check: Arc<RollbackCheck>,
    halt: Halt,
    /// Held while the genesis is changed.
    pinning: tokio::sync::Mutex<()>,
    tasks: Mutex<Vec<runtime::JoinHandle<()>>>,
}

impl Ledger {
    pub fn node(&self) -> NodeId {
        self.0.config.node
    }

    /// Interval between two heartbeats of a leader. If voters take longer than this to answer, no leader can keep its majority.
    pub fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.0.config.timings.heartbeat_ms)
    }

    /// This node's disk, as the member list must name it.
    pub fn disk_id(&self) -> DiskId {
        self.0.files.disk_id()
    }

    /// How often this node has started on this disk.
    pub fn incarnation(&self) -> u64 {
        self.0.files.incarnation()
    }

    /// Proposes a batch that is already signed: the cluster init, by the transaction key in the genesis, or a new generation.
    pub async fn propose_signed(&self, batch: SignedBatch, deadline: Duration) -> Result<Outcome, ProposeFailed> {
        self.0.proposer.propose_signed(batch, deadline).await
    }

    /// Sets the signer when the keyring opens, and removes it (`None`) when the keyring closes.
    pub fn set_txn_signer(&self, author: Option<Arc<dyn TxnSigner>>) {
        self.0.proposer.set_txn_signer(author);
    }

    /// Proposes a transaction. Returns once this node has applied it, told its observer, and shows the result.
    pub async fn propose(&self, txn: Txn, deadline: Duration) -> Result<Outcome, ProposeFailed> {
        self.0.proposer.propose(txn, deadline).await
    }

    /// Determines the outcome of a transaction. If it was not applied yet, it is cancelled and never will be: the result is then
    /// `Refused(Cancelled)`, and the caller may decide again.
    pub async fn cancel(&self, unknown: Unknown, deadline: Duration) -> Result<Outcome, ProposeFailed> {
        let deadline = runtime::now() + deadline;
        loop {
            let mut txn = self.0.keeper.txn(Effect::Cancel(unknown.id));
            // The original count makes the cancellation fail as too old once the outcome may have been forgotten. Otherwise a
            // transaction that was applied could be reported as cancelled.
            txn.txn_count = unknown.txn_count;
            match self.0.proposer.propose(txn, deadline.remaining()).await? {
                Outcome::Accepted(_) => return Ok(Outcome::Refused(Conflict::Cancelled)),
                Outcome::Refused(Conflict::Decided) => {
                    return self.outcome(&unknown.id).ok_or(ProposeFailed::Unknown(unknown));
                }
                // The transaction key was rotated meanwhile. Try again: by now this node has the new key.
                Outcome::Refused(Conflict::Superseded) if deadline.remaining() > Duration::ZERO => (),
                Outcome::Refused(_) => return Err(ProposeFailed::Unknown(unknown)),
            }
        }
    }

    /// Waits until this node has applied what the conflict names, so that a new decision can take it into account.
    pub async fn await_conflict(&self, conflict: &Conflict, deadline: Duration) -> Result<(), Unavailable> {
        let conflict = conflict.clone();
        let seen = move |view: &LedgerView| match &conflict {
            Conflict::Record(key, version) => view.version(key) >= *version || *version == 0,
            Conflict::Members(collection, version) => view.members_version(collection) >= *version,
            Conflict::Time(time) => view.revision().cluster_time >= *time,
            Conflict::Superseded
            | Conflict::TooOld
            | Conflict::Cancelled
            | Conflict::Decided
            | Conflict::Unlawful
            | Conflict::Moving => true,
        };
        let shared_state = &self.0.shared_state;
        self.revised(runtime::now() + deadline, |_| seen(&shared_state.view.read()).then_some(())).await
    }

    /// Waits until a majority has confirmed a leader after this call began, and until this node has applied everything that the
    /// leader had committed. A [`Ledger::view`] taken afterwards is no older than this call.
    pub async fn read_index(&self, deadline: Duration) -> Result<Revision, Unavailable> {
        self.barrier_led_within(deadline, deadline).await
    }

    /// As [`Ledger::read_index`], but fails earlier if no leader is confirmed within `stall`, or if this node then applies nothing
    /// for that long.
    pub async fn barrier_led_within(&self, stall: Duration, deadline: Duration) -> Result<Revision, Unavailable> {
        let (leader, deadline) = (runtime::now() + stall.min(deadline), runtime::now() + deadline);
        let mut pause = RETRY_PAUSE_MIN;
        let confirmed = loop {
            let mut news = match runtime::timeout_at(leader, self.0.read_index.join()).await {
                Ok(Ok(confirmed)) => break confirmed,
                Ok(Err(news)) if leader.remaining() > Duration::ZERO && !self.0.halt.halted() => news,
                Ok(Err(_)) | Err(_) => return Err(self.unavailable(Unavailable::NoQuorum)),
            };
            pause = match runtime::timeout(pause.min(leader.remaining()), news.changed()).await {
                Ok(Ok(())) => RETRY_PAUSE_MIN,
                Ok(Err(_)) => return Err(Unavailable::Stopped),
                Err(_) => (pause * 2).min(RETRY_PAUSE_MAX),
            };
        };
        let mut revision = *self.0.shared_state.revision.borrow();
        while revision.index < confirmed.index {
            let applied = revision.index;
            revision =
                self.revised(deadline.min(runtime::now() + stall), |r| (r.index > applied).then_some(*r)).await?;
        }
        // A halted node may have a wrong state, so it must not serve reads.
        if self.0.halt.halted() {
            return Err(Unavailable::Stopped);
        }
        self.0.read_index.catch_up(&confirmed);
        Ok(Revision { started_at: confirmed.started_at, ..revision })
    }

    /// True if the last read index round found no leader with a majority.
    pub fn lacks_leader(&self) -> bool {
        self.0.read_index.lacks_leader()
    }

    /// The records that this node shows now. They may be behind the leader's.
    pub fn view(&self) -> LedgerView {
        self.0.shared_state.view.read().clone()
    }

    /// How much of the log this node has applied. `started_at` is [`Ledger::last_confirmed_round_start`], or zero
    /// before the first confirmed round.
    pub fn revision(&self) -> Revision {
        // Read the time before the view: the records must not be older than the round.
        let started_at = self.confirmed_at().unwrap_or_default();
        Revision { started_at, ..self.view().revision() }
    }

    /// Start of the last read index round that was confirmed and that this node has caught up with, by `Clock::awake_and_asleep`.
    /// A view taken after this call is no older than that. `None` before the first such round: nothing counts as fresh then.
    pub fn confirmed_at(&self) -> Option<Duration> {
        self.0.read_index.caught_up()
    }

    pub fn subscribe(&self) -> watch::Receiver<Revision> {
        self.0.shared_state.revision.subscribe()
    }

    /// The outcome of a transaction, as long as it is remembered. `None` until this node's view shows the result: the caller may
    /// then read it from any node, and read index rounds rely on that.
    pub fn outcome(&self, id: &TxnId) -> Option<Outcome> {
        let (outcome, txn_count) = {
            let machine = self.0.shared_state.machine.lock();
            (machine.outcome(id)?.clone(), machine.place().txn_count)
        };
        (self.view().revision().txn_count >= txn_count).then_some(outcome)
    }

    pub fn status(&self) -> Status {
        let metrics = self.0.raft.metrics().borrow_watched().clone();
        let (soundness, state) = {
            let machine = self.0.shared_state.machine.lock();
            (machine.soundness(), machine.checkpoint())
        };
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        Status {
            node: self.node(),
            disk: self.disk_id(),
            incarnation: self.incarnation(),
            lineage: self.lineage(),
            leader: metrics.current_leader.map(NodeId),
            term: metrics.current_term,
            role: role(metrics.state),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: self.revision().index,
            revision: self.revision(),
            members: membership.nodes().map(|(id, _)| (NodeId(*id), voters.contains(id))).collect(),
            votes: membership.get_joint_config().iter().map(|set| set.iter().copied().map(NodeId).collect()).collect(),
            moving: membership.get_joint_config().len() > 1,
            matched: matched(&metrics),
            links: self.view().0.chain.length(),
            installed_index: soundness.installed,
            agreed_index: soundness.agreed,
            proven: soundness.proven(),
            trusted: soundness.trusted(),
            asking: !self.0.rollback_check.is_answered(),
            state,
        }
    }

    pub fn metrics(&self) -> LedgerMetrics {
        let (raft, view) = (self.0.raft.metrics().borrow_watched().clone(), self.view());
        let (applied, founded) = (view.revision().index, view.head().is_some());
        LedgerMetrics::of(&raft, &self.0.shared_state.counts, applied, founded, |index| self.0.log.age(index))
    }

    /// Writes a checkpoint, with which every node compares its state. Fails unless a majority of voters has the same state.
    pub async fn checkpoint(&self, deadline: Duration) -> Result<Outcome, ProposeFailed> {
        self.0.keeper.checkpoint(deadline).await
    }

    /// True if this node may be unsealed: no snapshot was installed since a checkpoint last confirmed its state, or
    /// [`Ledger::vouch`] has found a majority with the same state since.
    pub fn trusted(&self) -> bool {
        self.0.shared_state.machine.lock().soundness().trusted() || mutation!(OpenedUnproven)
    }

    /// Asks the voters whether they have the same state, if this node's state is in doubt. A checkpoint would prove it too, but
    /// cannot be written while all nodes are sealed.
    pub async fn vouch(&self, limit: Duration) -> bool {
        if !self.trusted()
            && let Some(own) = self.0.keeper.corruption_checker.own()
            && self.0.keeper.corruption_checker.verdict(&own, limit).await == Verdict::Agreed
        {
            self.0.shared_state.machine.lock().vouched(own.index);
        }
        self.trusted()
    }

    /// Advances cluster time if it has not moved for the configured interval. `None` if that is not due.
    pub async fn tick_if_due(&self, deadline: Duration) -> Option<Result<Outcome, ProposeFailed>> {
        if !self.0.keeper.tick_due(self.0.config.timings.tick_ms) {
            return None;
        }
        self.0.keeper.tick(deadline).await
    }

    /// Advances cluster time to `to`, which the clocks of most voters must have reached. `None` if cluster time is already there.
    pub async fn move_time(&self, to: UnixMs, deadline: Duration) -> Option<Result<Outcome, ProposeFailed>> {
        self.0.keeper.move_time(to, deadline).await
    }

    /// For the simulator: changes the state's hashes in memory, as a flipped bit would.
    #[cfg(feature = "mutants")]
    pub fn stray(&self) {
        self.0.shared_state.machine.lock().stray();
    }

    /// Addresses where another node may listen: as announced, and as configured.
    pub fn places(&self, node: NodeId) -> Vec<String> {
        self.0.peers.places(node)
    }

    /// True if a member has neither answered nor called this node for some seconds.
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.0.handler.connectivity.is_silent(node)
    }

    /// How often another node has started on its disk, as far as this node knows. 0 if unknown.
    pub fn known_starts(&self, node: NodeId) -> u64 {
        self.0.rollback_check.memory.of(node).start.map_or(0, |(number, _)| number)
    }

    /// If this node leads, transfers leadership to the voter with the longest log, and waits until another node leads.
    pub async fn transfer_leader(&self, deadline: Duration) -> Result<(), Unavailable> {
        if !self.0.raft.is_leader() {
            return Ok(());
        }
        let Some(successor) = self.successor() else { return Err(Unavailable::NoQuorum) };
        let me = self.node().0;
        let mut news = self.0.raft.server_metrics();
        self.0.raft.trigger().transfer_leader(successor).await.map_err(|_| Unavailable::Stopped)?;
        let gone = news.wait_until(move |m| m.current_leader.is_some_and(|leader| leader != me));
        match runtime::timeout(deadline, gone).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Unavailable::Stopped),
            Err(_) => Err(Unavailable::NoQuorum),
        }
    }

    fn successor(&self) -> Option<u64> {
        let metrics = self.0.raft.metrics().borrow_watched().clone();
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let matched = metrics.replication?;
        let others = matched.iter().filter(|(node, _)| **node != self.node().0 && voters.contains(node));
        others.max_by_key(|(_, log_id)| **log_id).map(|(node, _)| *node)
    }

    /// Makes Raft take a snapshot now, so that the log before it can be purged.
    pub async fn trigger_snapshot(&self) -> Result<(), Unavailable> {
        self.0.raft.trigger().snapshot().await.map_err(|_| Unavailable::Stopped)
    }

    /// Stops Raft. Acknowledged writes are already durable.
    pub async fn shutdown(&self) {
        let tasks = std::mem::take(&mut *self.0.tasks.lock());
        tasks.iter().for_each(|task| task.abort());
        if let Err(failed) = self.0.raft.shutdown().await {
            tracing::warn!(%failed, "Raft did not stop cleanly");
        }
    }

    /// Answers a frame of a kind that the ledger handles. The error names the reason of a refusal.
    pub fn handle(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
        let handler = self.0.handler.clone();
        Box::pin(async move { handler.handle(from, frame).await })
    }

    async fn revised<R>(&self, deadline: Instant, pick: impl FnMut(&Revision) -> Option<R>) -> Result<R, Unavailable> {
        let mut revision = self.0.shared_state.revision.subscribe();
        match runtime::timeout_at(deadline, revision.until(pick)).await {
            Ok(Ok(picked)) => Ok(picked),
            Ok(Err(_)) => Err(Unavailable::Stopped),
            Err(_) => Err(self.unavailable(Unavailable::Behind)),
        }
    }

    fn unavailable(&self, otherwise: Unavailable) -> Unavailable {
        if self.0.halt.halted() { Unavailable::Stopped } else { otherwise }
    }
}

#[cfg(test)]
use {crate::install::Installer, crate::raft::snapshot::Image, crate::raft::snapshot_sender::SnapshotSender};

#[cfg(test)]
impl Ledger {
    pub(crate) fn proposer(&self) -> &Proposer {
        &self.0.proposer
    }

    pub(crate) fn shared_state(&self) -> &SharedState {
        &self.0.shared_state
    }

    pub(crate) fn snapshot_receiver(&self) -> &SnapshotReceiver {
        &self.0.snapshot_receiver
    }

    pub(crate) fn installer(&self) -> &Installer {
        &self.0.handler.installer
    }

    /// The snapshot that this node would send to another node.
    pub(crate) async fn snapshot_sender(&self) -> Arc<SnapshotSender> {
        match self.0.raft.get_snapshot().await {
            Ok(Some(snapshot)) => match snapshot.snapshot {
                Image::Own(snapshot_sender) => snapshot_sender,
                Image::Proven(_) => panic!("a node sends its own state"),
            },
            Ok(None) | Err(_) => panic!("there is a state to send"),
        }
    }
}

/// If this node leads: the log index up to which each node's log matches its own.
fn matched(metrics: &openraft::RaftMetrics<crate::raft::Types>) -> BTreeMap<NodeId, u64> {
    let replication = metrics.replication.iter().flatten();
    replication.map(|(node, at)| (NodeId(*node), at.map_or(0, |at| at.index))).collect()
}

fn role(state: ServerState) -> RaftRole {
    match state {
        ServerState::Leader => RaftRole::Leader,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Learner => RaftRole::Learner,
        ServerState::Shutdown => RaftRole::Stopped,
    }
}
