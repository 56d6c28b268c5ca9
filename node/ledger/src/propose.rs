//! Proposes transactions: those that wait at the same time are signed together as one batch. The same bytes are offered to
//! the current leader again and again, until a leader confirms that they are in the log.

use crate::peer_handler::{Written, write_local};
use crate::peers::Peers;
use crate::raft::store::{Settled, SharedState};
use crate::raft::{Raft, unless_replaced};
use crate::{ProposeFailed, TxnSigner, Unknown};
use bytes::Bytes;
use claviger_core::buggify;
use claviger_core::codec::Canonical;
use claviger_core::name::{NodeId, TxnId};
use claviger_core::txn::{BATCH_BYTES_MAX, BATCH_TXNS_MAX, Batch, Outcome, SignedBatch, Txn};
use claviger_env::network::CallFailed;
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

/// Batches of this node that may be in flight at once. Later transactions gather meanwhile: each batch, whatever its size, costs
/// every node a pass through Raft and two disk syncs.
const BATCHES_IN_FLIGHT: usize = 2;
/// How often a batch waits for more transactions, at most. Later ones go into the next batch.
const GATHERS_MAX: usize = 4;
/// Longest wait for a leader change before the same batch is offered again.
const RETRY_MS: u64 = 50;
/// Longest that one offer to a leader may take.
const OFFER_MS_MAX: u64 = 3_000;
/// Maximum size of a batch without its transactions, in bytes.
const BATCH_MARGIN_BYTES: usize = 512;

struct Waiting {
    bytes: usize,
    txn: Txn,
    deadline: Instant,
    handle: Arc<ProposalHandle>,
}

/// State of one transaction, shared by its proposer, which may give up, and its batch, which may be offered to a
/// leader. Once the proposer was told that a transaction will not be applied, it is never offered.
struct ProposalHandle {
    /// Position in the queue. A transaction that is requeued keeps it.
    place: u64,
    state: Mutex<ProposalState>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProposalState {
    /// No leader has it.
    Waiting,
    /// It may be in the log of a node.
    Offered,
    /// The proposer gave up before it was offered. It must not be offered any more.
    Abandoned,
    /// The proposer gave up after it was offered. It may still be applied.
    Left,
}

impl ProposalHandle {
    fn new(place: u64) -> Arc<ProposalHandle> {
        Arc::new(ProposalHandle { place, state: Mutex::new(ProposalState::Waiting) })
    }

    /// Returns true if the transaction may be offered. From then on it may be in the log of a node.
    fn offer(&self) -> bool {
        let mut state = self.state.lock();
        if *state == ProposalState::Waiting {
            *state = ProposalState::Offered;
        }
        *state != ProposalState::Abandoned
    }

    /// Takes back [`ProposalHandle::offer`], because the leader has not accepted the batch. A transaction that was given up stays so.
    fn withdraw_offer(&self) {
        let mut state = self.state.lock();
        if *state == ProposalState::Offered {
            *state = ProposalState::Waiting;
        }
    }

    /// The proposer stops waiting. Returns true if the transaction will certainly not be applied.
    fn give_up(&self) -> bool {
        let mut state = self.state.lock();
        *state = match *state {
            ProposalState::Waiting | ProposalState::Abandoned => ProposalState::Abandoned,
            ProposalState::Offered | ProposalState::Left => ProposalState::Left,
        };
        *state == ProposalState::Abandoned
    }

    fn given_up(&self) -> bool {
        matches!(*self.state.lock(), ProposalState::Abandoned | ProposalState::Left)
    }

    fn abandoned(&self) -> bool {
        *self.state.lock() == ProposalState::Abandoned
    }
}

/// The wait of one proposer. When it ends, by an outcome, at the deadline, or because its future is dropped, the transaction
/// leaves the queue. If it was not offered yet, it never will be.
struct Wait<'a> {
    proposer: &'a Proposer,
    id: TxnId,
    handle: Arc<ProposalHandle>,
    outcome: oneshot::Receiver<Settled>,
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.handle.give_up();
        self.proposer.queue.lock().remove(&self.handle.place);
        self.outcome.close();
        self.proposer.shared_state.waiters.sweep(&self.id);
    }
}

#[derive(PartialEq, Eq)]
enum Offered {
    /// Done: the transactions are in the log, no proposer waits any more, or the outcome is unknown.
    Over,
    /// No leader has the batch, and none may get it: one of its transactions was given up.
    Broken,
}

pub(crate) struct Proposer {
    peers: Arc<Peers>,
    raft: Raft,
    shared_state: Arc<SharedState>,
    author: RwLock<Option<Arc<dyn TxnSigner>>>,
    /// By [`ProposalHandle::place`].
    queue: Mutex<BTreeMap<u64, Waiting>>,
    next_place: AtomicU64,
    bell: Notify,
    slots: Arc<Semaphore>,
}

impl Proposer {
    pub fn new(peers: Arc<Peers>, raft: Raft, shared_state: Arc<SharedState>) -> Proposer {
        Proposer {
            peers,
            raft,
            shared_state,
            author: RwLock::new(None),
            queue: Mutex::default(),
            next_place: AtomicU64::new(0),
            bell: Notify::new(),
            slots: Arc::new(Semaphore::new(BATCHES_IN_FLIGHT)),
        }
    }

    pub fn set_txn_signer(&self, author: Option<Arc<dyn TxnSigner>>) {
        *self.author.write() = author;
    }

    pub fn can_sign(&self) -> bool {
        self.author.read().is_some()
    }

    /// Proposes one transaction and waits until this node has applied it.
    pub async fn propose(&self, txn: Txn, limit: Duration) -> Settled {
        if !self.can_sign() || self.peers.lineage().is_none() {
            return Err(ProposeFailed::NotAuthor);
        }
        let bytes = txn.to_bytes().len();
        if bytes > BATCH_BYTES_MAX - BATCH_MARGIN_BYTES {
            return Err(ProposeFailed::TooLarge);
        }
        let unknown = Unknown { id: txn.id, txn_count: txn.txn_count };
        let deadline = runtime::now() + limit;
        let handle = self.handle();
        let waiting = Waiting { bytes, txn, deadline, handle: handle.clone() };
        self.settled(unknown, deadline, handle, || {
            self.queue.lock().insert(waiting.handle.place, waiting);
            self.bell.notify_one();
        })
        .await
    }

    /// Proposes a batch that is already signed, and waits for the outcome of its first transaction.
    pub async fn propose_signed(self: &Arc<Self>, signed: SignedBatch, limit: Duration) -> Settled {
        let Some(first) = signed.batch.txns.first() else { return Err(ProposeFailed::TooLarge) };
        let bytes = signed.to_bytes();
        if bytes.len() > BATCH_BYTES_MAX {
            return Err(ProposeFailed::TooLarge);
        }
        if !self.peers.admits(&signed) {
            return Err(ProposeFailed::NotAuthor);
        }
        let unknown = Unknown { id: first.id, txn_count: first.txn_count };
        let deadline = runtime::now() + limit;
        let handle = self.handle();
        let waiting = Waiting { bytes: bytes.len(), txn: first.clone(), deadline, handle: handle.clone() };
        let me = self.clone();
        self.settled(unknown, deadline, handle, || {
            runtime::spawn(async move { me.offer(Bytes::from(bytes), &[waiting]).await });
        })
        .await
    }

    /// Registers a waiter, calls `send`, and waits. If the transaction was applied before, returns its known outcome without `send`.
    async fn settled(
        &self,
        unknown: Unknown,
        deadline: Instant,
        handle: Arc<ProposalHandle>,
        send: impl FnOnce(),
    ) -> Settled {
        let outcome = self.shared_state.waiters.wait(unknown.id);
        let mut wait = Wait { proposer: self, id: unknown.id, handle, outcome };
        if let Some((known, txn_count)) = self.known(&unknown) {
            let mut revision = self.shared_state.revision.subscribe();
            let seen = revision.until(|r| (r.txn_count >= txn_count).then_some(()));
            return match runtime::timeout_at(deadline, seen).await {
                Ok(Ok(())) => Ok(known),
                Ok(Err(_)) | Err(_) => Err(ProposeFailed::Unknown(unknown)),
            };
        }
        send();
        if let Ok(told) = runtime::timeout_at(deadline, &mut wait.outcome).await {
            return told.unwrap_or(Err(ProposeFailed::Stopped));
        }
        Err(if wait.handle.give_up() { ProposeFailed::NoQuorum } else { ProposeFailed::Unknown(unknown) })
    }

    fn handle(&self) -> Arc<ProposalHandle> {
        ProposalHandle::new(self.next_place.fetch_add(1, Ordering::Relaxed))
    }

    fn known(&self, unknown: &Unknown) -> Option<(Outcome, u64)> {
        let machine = self.shared_state.machine.lock();
        machine.outcome(&unknown.id).map(|outcome| (outcome.clone(), machine.place().txn_count))
    }

    pub async fn run(self: Arc<Self>) {
        loop {
            self.bell.notified().await;
            while !self.queue.lock().is_empty() {
                let Ok(slot) = self.slots.clone().acquire_owned().await else { return };
                self.wait_for_more().await;
                let Some((batch, waiting)) = self.gather() else { continue };
                let me = self.clone();
                runtime::spawn(async move {
                    if me.offer(batch, &waiting).await == Offered::Broken {
                        me.requeue(waiting);
                    }
                    drop(slot);
                });
            }
        }
    }

    /// Yields as long as the queue grows, so that tasks that are about to propose get into this batch.
    async fn wait_for_more(&self) {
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
    fn gather(&self) -> Option<(Bytes, Vec<Waiting>)> {
        let taken = self.take();
        if taken.is_empty() {
            return None;
        }
        let Some(signed) = self.sign(taken.iter().map(|w| w.txn.clone()).collect()) else {
            let sealed = Err(ProposeFailed::NotAuthor);
            taken.iter().for_each(|w| self.shared_state.waiters.tell(&w.txn.id, &sealed));
            return None;
        };
        Some((Bytes::from(signed.to_bytes()), taken))
    }

    /// Returns transactions to the queue that no leader has accepted, except those that were given up.
    fn requeue(&self, waiting: Vec<Waiting>) {
        let mut queue = self.queue.lock();
        let wanted = waiting.into_iter().filter(|w| !w.handle.given_up());
        queue.extend(wanted.map(|w| (w.handle.place, w)));
        self.bell.notify_one();
    }

    fn take(&self) -> Vec<Waiting> {
        let mut queue = self.queue.lock();
        let (mut taken, mut bytes) = (Vec::new(), 0);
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

    fn sign(&self, txns: Vec<Txn>) -> Option<SignedBatch> {
        let author = self.author.read().clone()?;
        let view = self.shared_state.view.read().clone();
        let head = &view.head()?.header;
        let (lineage, generation, signer) = (head.lineage, head.generation, head.txn_key.number);
        author.sign(Batch { lineage, generation, author: self.peers.node(), signer, txns })
    }

    /// Offers the same bytes to the current leader until one has accepted them, or no proposer waits any more.
    async fn offer(&self, batch: Bytes, waiting: &[Waiting]) -> Offered {
        let Some(deadline) = waiting.iter().map(|w| w.deadline).max() else { return Offered::Over };
        let mut maybe_in = false;
        let mut news = self.raft.server_metrics();
        while deadline.remaining() > Duration::ZERO && !waiting.iter().all(|w| w.handle.given_up()) {
            let leader = news.borrow_and_update().current_leader.map(NodeId);
            // One signature covers the whole batch, so a batch with an abandoned transaction must not be offered.
            let whole = !waiting.iter().any(|w| w.handle.abandoned());
            if !whole || (leader.is_some() && !waiting.iter().all(|w| w.handle.offer())) {
                waiting.iter().for_each(|w| w.handle.withdraw_offer());
                return Offered::Broken;
            }
            match self.offer_once(leader, &batch, deadline).await {
                Written::Applied => return Offered::Over,
                Written::NotLeader(_) if maybe_in => (),
                Written::NotLeader(_) => waiting.iter().for_each(|w| w.handle.withdraw_offer()),
                Written::Unknown => maybe_in = true,
            }
            // Try again when the leader changes, or after `RETRY_MS`.
            if let Ok(Err(_)) = runtime::timeout(Duration::from_millis(RETRY_MS), news.changed()).await {
                return Offered::Over;
            }
        }
        Offered::Over
    }

    async fn offer_once(&self, leader: Option<NodeId>, batch: &Bytes, deadline: Instant) -> Written {
        let limit = deadline.remaining().min(Duration::from_millis(OFFER_MS_MAX));
        let Some(leader) = leader else { return Written::NotLeader(None) };
        let offer = async {
            if leader == self.peers.node() {
                write_local(&self.raft, batch.clone(), limit).await
            } else {
                self.forward(leader, batch.clone(), limit).await
            }
        };
        unless_replaced(&self.raft, leader, offer).await.unwrap_or(Written::Unknown)
    }

    async fn forward(&self, leader: NodeId, batch: Bytes, limit: Duration) -> Written {
        let request = pb::ProposeRequest { envelope: None, batch };
        let reply: Result<pb::ProposeReply, CallFailed> = self.peers.call(leader, request, limit).await;
        if buggify!("the leader's answer is lost") {
            return Written::Unknown;
        }
        forwarded(reply.as_ref().map(pb::ProposeReply::verdict))
    }
}

/// Only the leader's own reply proves that a batch is not in its log. A refusal does not: an answer that cannot be read is
/// reported as a refusal too, and the leader may have appended the batch before.
fn forwarded(reply: Result<propose_reply::Verdict, &CallFailed>) -> Written {
    match reply {
        Ok(propose_reply::Verdict::Applied) => Written::Applied,
        Ok(propose_reply::Verdict::NotLeader) => Written::NotLeader(None),
        Ok(propose_reply::Verdict::Unknown | propose_reply::Verdict::Unspecified) => Written::Unknown,
        Err(CallFailed::Refused(_) | CallFailed::Unreachable | CallFailed::Late) => Written::Unknown,
    }
}

#[cfg(test)]
impl Proposer {
    /// Numbers of queued transactions, of batches in flight, and of ids with a waiter.
    pub fn kept(&self) -> (usize, usize, usize) {
        let batches = BATCHES_IN_FLIGHT - self.slots.available_permits();
        (self.queue.lock().len(), batches, self.shared_state.waiters.ids().len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_not_the_leaders_word() {
        let refused = CallFailed::Refused("the frame cannot be read".into());
        assert_eq!(forwarded(Err(&refused)), Written::Unknown);
        assert_eq!(forwarded(Ok(propose_reply::Verdict::NotLeader)), Written::NotLeader(None));
    }
}
