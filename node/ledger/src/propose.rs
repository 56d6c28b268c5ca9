//! Proposes transactions. Transactions that are queued at the same time are signed together as one batch. The same batch is offered to
//! the current leader repeatedly, until a leader confirms that the batch is in the log.

use crate::peer_handler::{WriteOutcome, propose_batch_to_local_raft};
use crate::peers::Peers;
use crate::raft::shared_state::{ProposalResult, SharedState};
use crate::raft::{Raft, run_unless_leader_changes};
use crate::timers::{OFFER_PAUSE, OFFER_WAIT};
use crate::{InDoubtTxn, ProposeFailed, TxnSigner};
use bytes::Bytes;
use claviger_core::buggify;
use claviger_core::codec::Canonical;
use claviger_core::name::{NodeId, TxnId};
use claviger_core::txn::{BATCH_BYTES_MAX, BATCH_TXNS_MAX, SignedBatch, Txn, TxnBatch, TxnOutcome};
use claviger_env::network::PeerCallFailed;
use claviger_env::runtime::{self, Instant};
use claviger_proto::peer::v1 as pb;
use claviger_proto::peer::v1::propose_reply;
use openraft_rt::WatchReceiver;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, oneshot};

/// Maximum number of this node's batches in flight. Later transactions collect in the queue meanwhile. This saves work, because each
/// batch, whatever its size, costs every node a pass through Raft and a disk sync.
const BATCHES_IN_FLIGHT: usize = 2;
/// Maximum number of times that a batch waits for more transactions before it is sent. Later transactions go into the next batch.
const GATHERS_MAX: usize = 4;
/// Maximum size of a batch without its transactions, in bytes.
const BATCH_MARGIN_BYTES: usize = 512;

struct QueuedTxn {
    bytes: usize,
    txn: Txn,
    deadline: Instant,
    handle: Arc<ProposalHandle>,
}

/// The state of one transaction, shared by its proposer and its batch. The proposer may give up, and the batch may be offered to a
/// leader. Once the proposer was told that a transaction will not be applied, the transaction is never offered.
struct ProposalHandle {
    /// The transaction's position in the queue. A requeued transaction keeps its original position.
    queue_position: u64,
    state: Mutex<ProposalState>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProposalState {
    /// No leader has the transaction.
    Waiting,
    /// The transaction was offered to a leader, so it may be in a node's log.
    Offered,
    /// The proposer gave up before the transaction was offered. The transaction must never be offered.
    Abandoned,
    /// The proposer gave up after the transaction was offered. The transaction may still be applied.
    GivenUpAfterOffer,
}

impl ProposalHandle {
    fn new(queue_position: u64) -> Arc<ProposalHandle> {
        Arc::new(ProposalHandle { queue_position, state: Mutex::new(ProposalState::Waiting) })
    }

    /// Marks the transaction as offered, which means that it may reach a node's log. Returns false if it must not be offered.
    fn try_mark_offered(&self) -> bool {
        let mut state = self.state.lock();
        if *state == ProposalState::Waiting {
            *state = ProposalState::Offered;
        }
        *state != ProposalState::Abandoned
    }

    /// Undoes [`ProposalHandle::try_mark_offered`], because the leader has not accepted the batch. A transaction that was given up
    /// remains given up.
    fn withdraw_offer(&self) {
        let mut state = self.state.lock();
        if *state == ProposalState::Offered {
            *state = ProposalState::Waiting;
        }
    }

    /// Records that the proposer has stopped waiting. Returns true if the transaction will certainly not be applied.
    fn give_up(&self) -> bool {
        let mut state = self.state.lock();
        *state = match *state {
            ProposalState::Waiting | ProposalState::Abandoned => ProposalState::Abandoned,
            ProposalState::Offered | ProposalState::GivenUpAfterOffer => ProposalState::GivenUpAfterOffer,
        };
        *state == ProposalState::Abandoned
    }

    fn is_given_up(&self) -> bool {
        matches!(*self.state.lock(), ProposalState::Abandoned | ProposalState::GivenUpAfterOffer)
    }

    fn is_given_up_before_offer(&self) -> bool {
        *self.state.lock() == ProposalState::Abandoned
    }
}

/// Represents one waiting proposer. The wait ends with an outcome, at the deadline, or when the future is dropped. The transaction
/// then leaves the queue. If it was not offered yet, it never will be.
struct ProposalWait<'a> {
    proposer: &'a Proposer,
    id: TxnId,
    handle: Arc<ProposalHandle>,
    outcome: oneshot::Receiver<ProposalResult>,
}

impl Drop for ProposalWait<'_> {
    fn drop(&mut self) {
        self.handle.give_up();
        self.proposer.queue.lock().remove(&self.handle.queue_position);
        self.outcome.close();
        self.proposer.shared_state.waiters.remove_closed_waiters(&self.id);
    }
}

/// An outcome that the state machine remembers. A view includes the transaction once the view has reached `txn_count`.
struct KnownOutcome {
    outcome: TxnOutcome,
    txn_count: u64,
}

/// A signed batch, and the transactions in it.
struct OutgoingBatch {
    bytes: Bytes,
    txns: Vec<QueuedTxn>,
}

#[derive(PartialEq, Eq)]
enum OfferOutcome {
    /// The batch needs no further offer: it is in the log, or all of its proposers have stopped waiting, or its outcome is unknown.
    Finished,
    /// No leader has the batch. The batch must not be offered again, because a proposer gave up on one of its transactions.
    NeedsRequeue,
}

pub(crate) struct Proposer {
    peers: Arc<Peers>,
    raft: Raft,
    shared_state: Arc<SharedState>,
    signer: RwLock<Option<Arc<dyn TxnSigner>>>,
    /// The queued transactions, keyed by [`ProposalHandle::queue_position`].
    queue: Mutex<BTreeMap<u64, QueuedTxn>>,
    next_queue_position: AtomicU64,
    queue_notify: Notify,
    in_flight_permits: Arc<Semaphore>,
}

impl Proposer {
    pub fn new(peers: Arc<Peers>, raft: Raft, shared_state: Arc<SharedState>) -> Proposer {
        Proposer {
            peers,
            raft,
            shared_state,
            signer: RwLock::new(None),
            queue: Mutex::default(),
            next_queue_position: AtomicU64::new(0),
            queue_notify: Notify::new(),
            in_flight_permits: Arc::new(Semaphore::new(BATCHES_IN_FLIGHT)),
        }
    }

    pub fn set_txn_signer(&self, signer: Option<Arc<dyn TxnSigner>>) {
        *self.signer.write() = signer;
    }

    pub fn can_sign(&self) -> bool {
        self.signer.read().is_some()
    }

    /// Proposes one transaction and waits until this node has applied it.
    pub async fn propose(&self, txn: Txn, limit: Duration) -> ProposalResult {
        if !self.can_sign() || self.peers.lineage().is_none() {
            return Err(ProposeFailed::CannotSign);
        }
        let bytes = txn.to_bytes().len();
        if bytes > BATCH_BYTES_MAX - BATCH_MARGIN_BYTES {
            return Err(ProposeFailed::TooLarge);
        }

        let unknown = InDoubtTxn { id: txn.id, txn_count: txn.txn_count };
        let deadline = runtime::now() + limit;
        let handle = self.new_handle();
        let waiting = QueuedTxn { bytes, txn, deadline, handle: handle.clone() };
        self.send_and_await_outcome(unknown, deadline, handle, || {
            self.queue.lock().insert(waiting.handle.queue_position, waiting);
            self.queue_notify.notify_one();
        })
        .await
    }

    /// Proposes a batch that is already signed, and waits for the outcome of its first transaction.
    pub async fn propose_signed(self: &Arc<Self>, signed: SignedBatch, limit: Duration) -> ProposalResult {
        let Some(first) = signed.batch.txns.first() else { return Err(ProposeFailed::TooLarge) };
        let bytes = signed.to_bytes();
        if bytes.len() > BATCH_BYTES_MAX {
            return Err(ProposeFailed::TooLarge);
        }
        if !self.peers.is_batch_admissible(&signed) {
            return Err(ProposeFailed::CannotSign);
        }

        let unknown = InDoubtTxn { id: first.id, txn_count: first.txn_count };
        let deadline = runtime::now() + limit;
        let handle = self.new_handle();
        let waiting = QueuedTxn { bytes: bytes.len(), txn: first.clone(), deadline, handle: handle.clone() };

        let me = self.clone();
        self.send_and_await_outcome(unknown, deadline, handle, || {
            runtime::spawn(async move { me.offer_to_leader_until_accepted(Bytes::from(bytes), &[waiting]).await });
        })
        .await
    }

    /// Registers a waiter, calls `send`, and waits for the outcome. If the transaction was already applied, returns its known outcome
    /// and does not call `send`.
    async fn send_and_await_outcome(
        &self,
        unknown: InDoubtTxn,
        deadline: Instant,
        handle: Arc<ProposalHandle>,
        send: impl FnOnce(),
    ) -> ProposalResult {
        let outcome = self.shared_state.waiters.register(unknown.id);
        let mut wait = ProposalWait { proposer: self, id: unknown.id, handle, outcome };

        if let Some(KnownOutcome { outcome, txn_count }) = self.known_outcome(&unknown) {
            let mut position = self.shared_state.applied_position.subscribe();
            let seen = position.wait_for(|r| (r.txn_count >= txn_count).then_some(()));
            return match runtime::timeout_at(deadline, seen).await {
                Ok(Ok(())) => Ok(outcome),
                Ok(Err(_)) | Err(_) => Err(ProposeFailed::Unknown(unknown)),
            };
        }

        send();
        if let Ok(result) = runtime::timeout_at(deadline, &mut wait.outcome).await {
            return result.unwrap_or(Err(ProposeFailed::Stopped));
        }

        Err(if wait.handle.give_up() { ProposeFailed::NoQuorum } else { ProposeFailed::Unknown(unknown) })
    }

    fn new_handle(&self) -> Arc<ProposalHandle> {
        ProposalHandle::new(self.next_queue_position.fetch_add(1, Ordering::Relaxed))
    }

    fn known_outcome(&self, unknown: &InDoubtTxn) -> Option<KnownOutcome> {
        let machine = self.shared_state.machine.lock();
        let outcome = machine.txn_outcome(&unknown.id)?.clone();
        Some(KnownOutcome { outcome, txn_count: machine.applied_state().txn_count })
    }

    pub async fn batch_and_offer_forever(self: Arc<Self>) {
        loop {
            self.queue_notify.notified().await;
            while !self.queue.lock().is_empty() {
                let Ok(permit) = self.in_flight_permits.clone().acquire_owned().await else { return };
                self.yield_while_queue_grows().await;
                let Some(OutgoingBatch { bytes, txns }) = self.dequeue_and_sign_batch() else { continue };

                let me = self.clone();
                runtime::spawn(async move {
                    if me.offer_to_leader_until_accepted(bytes, &txns).await == OfferOutcome::NeedsRequeue {
                        me.requeue_unless_given_up(txns);
                    }
                    drop(permit);
                });
            }
        }
    }

    /// Yields to other tasks while the queue keeps growing, so that their transactions can join this batch.
    async fn yield_while_queue_grows(&self) {
        let mut waiting = 0;
        for _ in 0..GATHERS_MAX {
            let now = self.queue.lock().len();
            if now == waiting || now >= BATCH_TXNS_MAX {
                return;
            }

            waiting = now;
            runtime::yield_now().await;
        }
    }

    /// Takes transactions from the queue and signs them as one batch.
    fn dequeue_and_sign_batch(&self) -> Option<OutgoingBatch> {
        let taken = self.dequeue_txns_for_batch();
        if taken.is_empty() {
            return None;
        }

        let Some(signed) = self.sign_batch(taken.iter().map(|w| w.txn.clone()).collect()) else {
            let sealed = Err(ProposeFailed::CannotSign);
            for queued in &taken {
                self.shared_state.waiters.notify(&queued.txn.id, &sealed);
            }
            return None;
        };

        Some(OutgoingBatch { bytes: Bytes::from(signed.to_bytes()), txns: taken })
    }

    /// Puts transactions that no leader has accepted back into the queue, except those that were given up.
    fn requeue_unless_given_up(&self, waiting: Vec<QueuedTxn>) {
        let mut queue = self.queue.lock();
        let wanted = waiting.into_iter().filter(|w| !w.handle.is_given_up());
        queue.extend(wanted.map(|w| (w.handle.queue_position, w)));
        self.queue_notify.notify_one();
    }

    fn dequeue_txns_for_batch(&self) -> Vec<QueuedTxn> {
        let mut queue = self.queue.lock();
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(next) = queue.first_entry() {
            bytes += next.get().bytes;
            if taken.len() == BATCH_TXNS_MAX || bytes > BATCH_BYTES_MAX - BATCH_MARGIN_BYTES {
                break;
            }
            taken.push(next.remove());
            if buggify!("a batch of one transaction") {
                break;
            }
        }

        taken
    }

    fn sign_batch(&self, txns: Vec<Txn>) -> Option<SignedBatch> {
        let txn_signer = self.signer.read().clone()?;
        let view = self.shared_state.view.read().clone();
        let head = &view.newest_config()?.config;

        txn_signer.sign(TxnBatch {
            lineage: head.lineage,
            generation: head.generation,
            author: self.peers.own_node_id(),
            signer: head.txn_key.number,
            txns,
        })
    }

    /// Offers the same batch to the current leader until a leader accepts it, or until all of its proposers have stopped waiting.
    async fn offer_to_leader_until_accepted(&self, batch: Bytes, waiting: &[QueuedTxn]) -> OfferOutcome {
        let Some(deadline) = waiting.iter().map(|w| w.deadline).max() else { return OfferOutcome::Finished };
        let mut may_be_in_log = false;
        let mut metrics = self.raft.server_metrics();

        while deadline.remaining() > Duration::ZERO && !waiting.iter().all(|w| w.handle.is_given_up()) {
            let leader = metrics.borrow_and_update().current_leader.map(NodeId);
            // One signature covers the whole batch, so a batch with an abandoned transaction must not be offered.
            let whole = !waiting.iter().any(|w| w.handle.is_given_up_before_offer());
            if !whole || (leader.is_some() && !waiting.iter().all(|w| w.handle.try_mark_offered())) {
                waiting.iter().for_each(|w| w.handle.withdraw_offer());
                return OfferOutcome::NeedsRequeue;
            }

            match self.offer_to_leader_once(leader, &batch, deadline).await {
                WriteOutcome::Applied => return OfferOutcome::Finished,
                WriteOutcome::NotLeader(_) if may_be_in_log => (),
                WriteOutcome::NotLeader(_) => waiting.iter().for_each(|w| w.handle.withdraw_offer()),
                WriteOutcome::Unknown => may_be_in_log = true,
            }

            // Try again when the leader changes, or after a pause.
            if let Ok(Err(_)) = runtime::timeout(OFFER_PAUSE, metrics.changed()).await {
                return OfferOutcome::Finished;
            }
        }

        OfferOutcome::Finished
    }

    async fn offer_to_leader_once(&self, leader: Option<NodeId>, batch: &Bytes, deadline: Instant) -> WriteOutcome {
        let limit = deadline.remaining().min(OFFER_WAIT + self.peers.transfer_time_max(batch.len()));
        let Some(leader) = leader else { return WriteOutcome::NotLeader(None) };

        let offer = async {
            if leader == self.peers.own_node_id() {
                propose_batch_to_local_raft(&self.raft, batch.clone(), limit).await
            } else {
                self.forward_to_leader(leader, batch.clone(), limit).await
            }
        };

        run_unless_leader_changes(&self.raft, leader, offer).await.unwrap_or(WriteOutcome::Unknown)
    }

    async fn forward_to_leader(&self, leader: NodeId, batch: Bytes, limit: Duration) -> WriteOutcome {
        let request = pb::ProposeRequest { envelope: None, batch };
        let reply: Result<pb::ProposeReply, PeerCallFailed> = self.peers.call_member(leader, request, limit).await;
        if buggify!("the leader's answer is lost") {
            return WriteOutcome::Unknown;
        }

        reply_to_write_outcome(reply.as_ref().map(pb::ProposeReply::verdict))
    }
}

/// Only the leader's own reply proves that a batch is not in its log. A refused call is no proof: an unreadable answer is also
/// reported as a refusal, and the leader may already have appended the batch.
fn reply_to_write_outcome(reply: Result<propose_reply::Verdict, &PeerCallFailed>) -> WriteOutcome {
    match reply {
        Ok(propose_reply::Verdict::Applied) => WriteOutcome::Applied,
        Ok(propose_reply::Verdict::NotLeader) => WriteOutcome::NotLeader(None),
        Ok(propose_reply::Verdict::Unknown | propose_reply::Verdict::Unspecified) => WriteOutcome::Unknown,
        Err(PeerCallFailed::Refused(_) | PeerCallFailed::Unreachable | PeerCallFailed::TimedOut) => {
            WriteOutcome::Unknown
        }
    }
}

#[cfg(test)]
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingCounts {
    pub queued_txns: usize,
    pub batches_in_flight: usize,
    pub awaited_txns: usize,
}

#[cfg(test)]
impl Proposer {
    pub fn pending_counts(&self) -> PendingCounts {
        PendingCounts {
            queued_txns: self.queue.lock().len(),
            batches_in_flight: BATCHES_IN_FLIGHT - self.in_flight_permits.available_permits(),
            awaited_txns: self.shared_state.waiters.awaited_txn_ids().len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_forward_has_an_unknown_outcome() {
        let refused = PeerCallFailed::Refused("the frame cannot be read".into());
        assert_eq!(reply_to_write_outcome(Err(&refused)), WriteOutcome::Unknown);
        assert_eq!(reply_to_write_outcome(Ok(propose_reply::Verdict::NotLeader)), WriteOutcome::NotLeader(None));
    }
}
