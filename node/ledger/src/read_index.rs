//! Linearizable reads with Raft's ReadIndex. Many requests share one round: while one round is in flight, new requests collect for the
//! next round. A request joins only a round that has not begun, so that the data it reads is no older than the request. A slow round
//! does not delay the next round.
//!
//! In a round, the leader asks voters whether their stored vote is still for this leader. It first asks the voters that answered
//! fastest last time, and asks the other voters only if the fastest are late. A voter that still follows this leader has not voted for
//! a newer leader, so no newer leader can have committed anything before the round began. This check costs one round trip and bypasses
//! Raft. If it fails for any reason, the round falls back to Raft's own ReadIndex, which sends heartbeats to all nodes.

mod audit_heads;

use crate::AppliedPosition;
use crate::peers::Peers;
use crate::raft::log::RaftLog;
use crate::raft::shared_state::SharedState;
use crate::raft::wire::WireFormat;
use crate::raft::{Raft, Types, Vote, run_unless_leader_changes};
use crate::timers::{ASK_OTHERS_AFTER, BATCHING_WAIT, LEARNER_ROUND_TRIP_MAX, NEXT_ROUND_AFTER, RECENT_ROUND_WINDOW};
use audit_heads::AuditHeadCounter;
use claviger_core::buggify;
use claviger_core::name::{NodeId, Revision};
use claviger_env::clock::Clock;
use claviger_env::runtime::{self, Instant};
use claviger_proto::peer::v1 as pb;
use claviger_proto::peer::v1::barrier_reply;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ReadPolicy;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft_rt::WatchReceiver;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// One in this many rounds asks all voters at once, to find the fastest voters again.
const ROUNDS_PER_RACE: usize = 64;
/// Maximum number of times that a round yields so that other tasks can join it. Later requests go into the next round.
const GATHERS_MAX: usize = 4;
/// Before it starts, a round briefly waits for as many requests as the previous round had, divided by this number.
const BATCHING_DIVISOR: usize = 4;

/// Which records must be up to date for a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadScope {
    Everything,
    /// All records, except audit heads that are newer than this revision, and the audit records that those heads delete.
    WithoutAuditHeadsAfter(Revision),
}

/// The end of the committed log, as a leader has confirmed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommittedEnd {
    pub index: u64,
    /// The number of entries, counting back from `index`, that change only audit heads.
    pub audit_head_entries: u64,
}

impl CommittedEnd {
    /// True if the state of a node at `position` is at least as new as the cluster's state at the start of the round.
    pub fn is_reached(self, position: &AppliedPosition, scope: ReadScope) -> bool {
        let skipped = match scope {
            ReadScope::WithoutAuditHeadsAfter(revision) if position.revision >= revision => self.audit_head_entries,
            ReadScope::WithoutAuditHeadsAfter(_) | ReadScope::Everything => 0,
        };
        position.index >= self.index.saturating_sub(skipped)
    }
}

/// A round in which the leader has confirmed, after the round began, that it is still the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConfirmedRound {
    pub end: CommittedEnd,
    /// When the round began, measured by `Clock::boottime`.
    pub started_at: Duration,
}

#[derive(Default)]
struct FinishedRound {
    /// Number of requests in the round.
    waiting: usize,
    /// When the round ended, measured by `Clock::boottime`.
    ended: Duration,
}

/// Reports leader changes since a failed round began.
pub(crate) type LeaderChanges = WatchReceiverOf<Types, RaftServerMetrics<Types>>;

type RoundWaiter = oneshot::Sender<Result<ConfirmedRound, LeaderChanges>>;

pub(crate) struct ReadIndex {
    peers: Arc<Peers>,
    raft: Raft,
    log: RaftLog,
    shared_state: Arc<SharedState>,
    clock: Arc<dyn Clock>,
    round_limit: Duration,
    forming: Mutex<Vec<RoundWaiter>>,
    round_notify: Notify,
    /// The number of requests that the next round is waiting for, or 0 if it is not waiting. `round_notify` also fires when the round
    /// has this many requests.
    wanted: AtomicUsize,
    /// Start of the last confirmed round that this node has caught up with.
    caught_up: Mutex<Option<Duration>>,
    /// End of the last confirmed round, whether or not this node has caught up with it.
    confirmed_at: Mutex<Option<Instant>>,
    /// The voters whose answers formed the majority in the last round.
    fastest_voters: Mutex<BTreeSet<NodeId>>,
    rounds: AtomicUsize,
    audit_heads: AuditHeadCounter,
    /// Whether the last round failed.
    last_round_failed: AtomicBool,
}

impl ReadIndex {
    /// Creates the read index. If a round takes longer than `round_limit`, its requests fail.
    pub fn new(
        peers: Arc<Peers>,
        raft: Raft,
        log: RaftLog,
        shared_state: Arc<SharedState>,
        clock: Arc<dyn Clock>,
        round_limit: Duration,
    ) -> ReadIndex {
        ReadIndex {
            peers,
            raft,
            log,
            shared_state,
            clock,
            round_limit,
            forming: Mutex::default(),
            round_notify: Notify::new(),
            wanted: AtomicUsize::new(0),
            caught_up: Mutex::default(),
            confirmed_at: Mutex::default(),
            fastest_voters: Mutex::default(),
            rounds: AtomicUsize::new(0),
            audit_heads: AuditHeadCounter::default(),
            last_round_failed: AtomicBool::new(false),
        }
    }

    /// The leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.raft.server_metrics().borrow_watched().current_leader.map(NodeId)
    }

    pub fn did_last_round_fail(&self) -> bool {
        self.last_round_failed.load(Ordering::Relaxed)
    }

    pub fn time_since_leader_confirmed(&self) -> Option<Duration> {
        self.confirmed_at.lock().map(|at| runtime::now() - at)
    }

    /// Call this once the node has applied everything up to the index of a confirmed round.
    pub fn mark_caught_up(&self, confirmed: &ConfirmedRound) {
        let mut caught_up = self.caught_up.lock();
        *caught_up = (*caught_up).max(Some(confirmed.started_at));
    }

    pub fn caught_up_round_start(&self) -> Option<Duration> {
        *self.caught_up.lock()
    }

    /// Joins the next round and waits for its result. If the round fails, returns a receiver that reports the next leader change.
    pub async fn join_and_await_next_round(&self) -> Result<ConfirmedRound, LeaderChanges> {
        let (tx, rx) = oneshot::channel();
        let waiting = {
            let mut forming = self.forming.lock();
            forming.push(tx);
            forming.len()
        };

        if waiting == 1 || waiting == self.wanted.load(Ordering::Relaxed) {
            self.round_notify.notify_one();
        }

        rx.await.unwrap_or_else(|_| Err(self.subscribe_leader_changes()))
    }

    /// Returns a receiver that reports only changes from now on.
    fn subscribe_leader_changes(&self) -> LeaderChanges {
        let mut leader_changes = self.raft.server_metrics();
        drop(leader_changes.borrow_and_update());
        leader_changes
    }

    /// Yields to other tasks while the round keeps growing, so that their requests can join this round.
    async fn yield_while_round_grows(&self) {
        let mut waiting = 0;
        for _ in 0..GATHERS_MAX {
            let now = self.forming.lock().len();
            if now == waiting {
                return;
            }

            waiting = now;
            runtime::yield_now().await;
        }
    }

    /// Waits for more requests if the previous round has just ended. Most callers of that round are about to ask again, and a round
    /// costs the same regardless of how many requests it serves.
    async fn wait_for_more_requests(&self, previous: &FinishedRound) {
        let wanted = previous.waiting / BATCHING_DIVISOR;
        if self.forming.lock().len() >= wanted || self.elapsed_since(previous.ended) > RECENT_ROUND_WINDOW {
            return;
        }

        self.wanted.store(wanted, Ordering::Relaxed);
        let enough = async {
            while self.forming.lock().len() < wanted {
                self.round_notify.notified().await;
            }
        };
        // Requests that come later go into the next round.
        let _ = runtime::timeout(BATCHING_WAIT, enough).await;
        self.wanted.store(0, Ordering::Relaxed);
    }

    fn elapsed_since(&self, at: Duration) -> Duration {
        self.clock.boottime().saturating_sub(at)
    }

    pub async fn run_rounds_forever(self: Arc<Self>) {
        let mut previous = FinishedRound::default();

        loop {
            self.round_notify.notified().await;
            self.yield_while_round_grows().await;
            if self.forming.lock().is_empty() {
                continue;
            }

            self.wait_for_more_requests(&previous).await;
            // Requests from here on go into the next round.
            let waiting = std::mem::take(&mut *self.forming.lock());
            let count = waiting.len();
            let mut round = Box::pin(self.clone().run_round_and_notify(waiting));
            if runtime::timeout(NEXT_ROUND_AFTER, &mut round).await.is_err() {
                drop(runtime::spawn(round));
            }

            previous = FinishedRound { waiting: count, ended: self.clock.boottime() };
        }
    }

    /// Runs one round, and gives its result to the requests in it.
    async fn run_round_and_notify(self: Arc<Self>, waiting: Vec<RoundWaiter>) {
        let leader_changes = self.subscribe_leader_changes();
        let started_at = self.clock.boottime();
        let limit = self.limit_of_own_round();
        let end = runtime::timeout(limit, self.fetch_read_index(limit)).await.ok().flatten();
        self.last_round_failed.store(end.is_none(), Ordering::Relaxed);
        if end.is_some() {
            *self.confirmed_at.lock() = Some(runtime::now());
        }

        for waiter in waiting {
            let result = match end {
                Some(end) => Ok(ConfirmedRound { end, started_at }),
                None => Err(leader_changes.clone()),
            };
            // Sending fails if the caller has stopped waiting. That is harmless.
            let _ = waiter.send(result);
        }
    }

    fn limit_of_own_round(&self) -> Duration {
        let is_learner = self.raft.server_metrics().borrow_watched().state.is_learner();
        if is_learner { self.round_limit + LEARNER_ROUND_TRIP_MAX } else { self.round_limit }
    }

    async fn fetch_read_index(&self, limit: Duration) -> Option<CommittedEnd> {
        if buggify!("a barrier round fails") {
            return None;
        }

        let leader = self.leader()?;
        if leader != self.peers.own_node_id() {
            let request = self.request_read_index_from_leader(leader, limit);
            return run_unless_leader_changes(&self.raft, leader, request).await.flatten();
        }

        if let Some(index) = self.read_index_confirmed_by_voters().await {
            return Some(CommittedEnd {
                index,
                audit_head_entries: self.audit_heads.count_entries_up_to(index, &self.log),
            });
        }

        // The index from Raft might not be committed yet, so entries up to that index can still be replaced. Therefore readers must
        // wait for all of them, including audit head entries.
        let (read, _) = self.raft.get_read_log_id(ReadPolicy::ReadIndex).await.ok()?;
        Some(CommittedEnd { index: read.index(), audit_head_entries: 0 })
    }

    /// Returns the log index that a reader must have applied. Returns `None` unless this node leads, and a majority (including this node)
    /// confirms after this call began that it has not voted for a newer leader. Also returns `None` if this fast path cannot determine
    /// the index.
    async fn read_index_confirmed_by_voters(&self) -> Option<u64> {
        if buggify!("followers are not asked one by one") {
            return None;
        }

        let vote = self.own_leader_vote()?;
        let read = self.highest_visible_index(&vote)?;
        let me = self.peers.own_node_id();

        let followed = run_unless_leader_changes(&self.raft, me, self.is_followed_by_majority(vote)).await?;
        (followed && self.own_leader_vote() == Some(vote)).then_some(read)
    }

    /// Returns true if a majority of voters still follows this leader. During joint consensus, each voter set needs a majority.
    async fn is_followed_by_majority(&self, vote: Vote) -> bool {
        let sets = self.voter_sets();
        let mut following = BTreeSet::from([self.peers.own_node_id()]);
        let others: BTreeSet<NodeId> =
            sets.iter().flatten().copied().filter(|node| !following.contains(node)).collect();

        let is_race = self.rounds.fetch_add(1, Ordering::Relaxed).is_multiple_of(ROUNDS_PER_RACE);
        let first = if is_race { others.clone() } else { self.fastest_voters.lock().clone() };
        let ask = async |node| {
            if !first.contains(&node) {
                runtime::sleep(ASK_OTHERS_AFTER).await;
            }
            self.ask_if_node_follows(node, vote).await.then_some(node)
        };
        let mut answers: FuturesUnordered<_> = others.into_iter().map(ask).collect();

        while !sets.iter().all(|set| set.intersection(&following).count() > set.len() / 2) {
            let Some(answer) = answers.next().await else { return false };
            following.extend(answer);
        }

        *self.fastest_voters.lock() = following;
        !sets.is_empty()
    }

    /// Returns the highest log index that any node can show to readers, assuming that there is no newer leader. Returns `None` until this
    /// leader has announced a commit of its own term. Before that commit, this leader does not necessarily know everything that earlier
    /// leaders have committed.
    ///
    /// Other nodes show only commits that this leader has announced, and the leader records each commit before announcing it. A
    /// restart loses that record, but a restarted node can lead only in a new term.
    fn highest_visible_index(&self, vote: &Vote) -> Option<u64> {
        let announced =
            self.shared_state.announced_commit.latest().filter(|told| *told.committed_leader_id() == vote.leader_id)?;
        let shown = self.shared_state.view.read().applied_position().index;
        Some(shown.max(announced.index()))
    }

    /// Returns this node's vote if this node is the leader under that vote.
    fn own_leader_vote(&self) -> Option<Vote> {
        self.log.durable_vote().filter(|vote| vote.committed && vote.leader_id.node_id == self.peers.own_node_id().0)
    }

    /// Returns true if this node's stored vote is still for `leader`. That proves that this node has not voted for a newer leader,
    /// because a node stores its vote before sending it.
    pub fn is_stored_vote_for_leader(&self, leader: &Vote) -> bool {
        leader.committed && self.log.durable_vote() == Some(*leader)
    }

    /// The voters: two sets during joint consensus.
    ///
    /// The membership may be one step old. That is safe: it changes through joint consensus, so every majority before a step shares a
    /// node with every majority after it.
    fn voter_sets(&self) -> Vec<BTreeSet<NodeId>> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config();
        sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect()
    }

    async fn ask_if_node_follows(&self, node: NodeId, vote: Vote) -> bool {
        // Leave the other half of the time for Raft's own ReadIndex.
        let limit = self.round_limit / 2;
        let request = pb::BarrierRequest { envelope: None, leads: Some(vote.to_wire()) };
        let reply: Result<pb::BarrierReply, _> = self.peers.call_member(node, request, limit).await;
        reply.is_ok_and(|reply| reply.verdict() == barrier_reply::Verdict::Follows)
    }

    async fn request_read_index_from_leader(&self, leader: NodeId, limit: Duration) -> Option<CommittedEnd> {
        let request = pb::BarrierRequest::default();
        let reply: pb::BarrierReply = self.peers.call_member(leader, request, limit).await.ok()?;

        let end = CommittedEnd { index: reply.index, audit_head_entries: reply.audit_head_entries };
        (reply.verdict() == barrier_reply::Verdict::Confirmed).then_some(end)
    }
}
