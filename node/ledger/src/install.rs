//! Hands received snapshots to Raft: one at a time, after all earlier appends. A snapshot is acknowledged only when its content is
//! durable on this node.
//!
//! Must not contain: how a snapshot is built or verified (`raft/snapshot.rs`), how it is written (`raft/store.rs`).

use crate::peers::FrameRejection;
use crate::raft::log::RaftLog;
use crate::raft::{LogId, Raft, Snapshot, Types, Vote, vote_to_ballot};
use crate::timers::SLOW_DISKS_WAIT;
use claviger_core::cluster::watermark::Ballot;
use claviger_env::runtime;
use futures_util::future::{Either, select};
use futures_util::poll;
use openraft::RaftState;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::{Mutex, RwLock};
use tokio::task::unconstrained;

/// Passes appends and snapshots to Raft in their order of arrival. This is needed because Raft's own queues do not keep that order.
#[derive(Clone)]
pub(crate) struct SnapshotInstaller(Arc<InstallerState>);

struct InstallerState {
    raft: Raft,
    log: RaftLog,
    /// An append holds this lock shared until it is in Raft's queue. A snapshot holds it exclusively until Raft has taken the
    /// snapshot.
    order: RwLock<()>,
    /// Held until a snapshot is installed, even if its sender has stopped waiting. Only one snapshot is installed at a time, because
    /// each snapshot holds a whole state in memory.
    install_lock: Arc<Mutex<()>>,
    newest_leader: parking_lot::Mutex<Option<Ballot>>,
}

/// How a snapshot relates to this node's Raft state.
enum SnapshotRelation {
    /// This node's log or state already contains the snapshot's last entry.
    AlreadyContained,
    /// Raft can install the snapshot.
    New,
    /// The snapshot contradicts entries that are committed on this node.
    Contradicts,
}

impl SnapshotInstaller {
    pub fn new(raft: Raft, log: RaftLog) -> SnapshotInstaller {
        SnapshotInstaller(Arc::new(InstallerState {
            raft,
            log,
            order: RwLock::default(),
            install_lock: Arc::default(),
            newest_leader: parking_lot::Mutex::default(),
        }))
    }

    /// Returns the newest leader that has sent an append, even if that append is still in Raft's queue.
    pub fn newest_leader(&self) -> Option<Ballot> {
        *self.0.newest_leader.lock()
    }

    fn record_leader(&self, vote: &Vote) {
        let mut newest = self.0.newest_leader.lock();
        *newest = (*newest).max(Some(vote_to_ballot(vote)));
    }

    /// Passes an append to Raft in order of arrival. A heartbeat has no entries, so it does not wait for earlier requests.
    pub async fn submit_append_in_order(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, FrameRejection> {
        let raft = &self.0.raft;
        self.record_leader(&request.vote);
        if request.entries.is_empty() {
            return raft.append_entries(request).await.map_err(to_stopped_rejection);
        }

        let guard = self.0.order.read().await;
        // The first poll puts the request into Raft's queue. Use `unconstrained`, so that tokio's task budget cannot delay that step.
        let mut appending = pin!(unconstrained(raft.append_entries(request)));
        let answer = match poll!(appending.as_mut()) {
            Poll::Ready(answer) => answer,
            Poll::Pending => {
                drop(guard);
                appending.await
            }
        };
        answer.map_err(to_stopped_rejection)
    }

    /// True if this node's log or state already contains that entry.
    pub async fn contains_entry(&self, entry: LogId) -> Result<bool, FrameRejection> {
        let held = move |state: &RaftState<Types>| {
            state.local_committed() >= Some(&entry) || state.log_ids.get(entry.index) == Some(entry)
        };
        self.0.query_raft_state(held).await
    }

    /// True if the content of this leader's snapshot is already durable on this node. This happens if the answer to an earlier
    /// transfer was lost, or if the log already has the entries.
    pub async fn is_snapshot_already_durable(&self, vote: Vote, last: LogId) -> Result<bool, FrameRejection> {
        let is_contained = move |state: &RaftState<Types>| {
            matches!(classify_snapshot(state, &vote, &last), SnapshotRelation::AlreadyContained)
        };
        let held = self.0.query_raft_state(is_contained).await?;
        if held {
            self.0.wait_until_durable(last).await?;
        }
        Ok(held)
    }

    /// Installs a snapshot. Returns only when its content is durable on this node, because the leader then assumes that this node
    /// has stored all of the snapshot's entries. Raft's own answer is not enough: if Raft knows that the entries are committed, it
    /// answers at once, even while they are still being written to disk.
    pub async fn install(&self, vote: Vote, snapshot: Snapshot) -> Result<Vote, FrameRejection> {
        let guard = self.0.install_lock.clone().try_lock_owned().map_err(|_| FrameRejection::BusyWithSnapshot)?;
        let shared = self.0.clone();

        let installing = runtime::spawn(async move {
            let answer = shared.submit_and_wait_until_durable(vote, snapshot).await;
            drop(guard);
            answer
        });
        installing.await.map_err(|_| FrameRejection::Stopped)?
    }
}

impl InstallerState {
    async fn submit_and_wait_until_durable(&self, vote: Vote, snapshot: Snapshot) -> Result<Vote, FrameRejection> {
        let last = snapshot.meta.last_log_id.ok_or(FrameRejection::Unreadable)?;
        let theirs = self.submit_snapshot_unless_contained(vote, last, snapshot).await?;
        if theirs == vote {
            self.wait_until_durable(last).await?;
        }
        Ok(theirs)
    }

    async fn wait_until_durable(&self, last: LogId) -> Result<(), FrameRejection> {
        runtime::timeout(SLOW_DISKS_WAIT, self.log.wait_until_durable(last))
            .await
            .map_err(|_| FrameRejection::BusyWithSnapshot)
    }

    /// Hands a snapshot to Raft, unless the log already contains the snapshot's last entry. Installing such a snapshot would move
    /// Raft's progress backwards, past entries that Raft has already counted as stored. The `order` lock blocks appends from this check
    /// until Raft has taken the snapshot.
    async fn submit_snapshot_unless_contained(
        &self,
        vote: Vote,
        last: LogId,
        snapshot: Snapshot,
    ) -> Result<Vote, FrameRejection> {
        let exclusive = self.order.write().await;
        match self.query_raft_state(move |state| classify_snapshot(state, &vote, &last)).await? {
            SnapshotRelation::AlreadyContained => return Ok(vote),
            SnapshotRelation::Contradicts => return Err(FrameRejection::Unreadable),
            SnapshotRelation::New => (),
        }

        let installing = pin!(self.raft.install_full_snapshot(vote, snapshot));
        let response = match select(installing, pin!(self.wait_until_raft_took_snapshot(vote, last))).await {
            Either::Left((response, _)) => response,
            Either::Right((taken, installing)) => {
                drop(exclusive);
                taken?;
                installing.await
            }
        };
        Ok(response.map_err(to_stopped_rejection)?.vote)
    }

    /// Waits until Raft has taken a snapshot from its queue. Snapshots have their own queue, which Raft reads before it answers the
    /// state queries below.
    async fn wait_until_raft_took_snapshot(&self, vote: Vote, last: LogId) -> Result<(), FrameRejection> {
        let taken = move |state: &RaftState<Types>| *state.vote_ref() > vote || state.local_committed() >= Some(&last);
        while !self.query_raft_state(taken).await? {}
        Ok(())
    }

    async fn query_raft_state<T: Send + 'static>(
        &self,
        query: impl FnOnce(&RaftState<Types>) -> T + Send + 'static,
    ) -> Result<T, FrameRejection> {
        self.raft.with_raft_state(query).await.map_err(to_stopped_rejection)
    }
}

fn classify_snapshot(state: &RaftState<Types>, vote: &Vote, last: &LogId) -> SnapshotRelation {
    let committed = state.local_committed();
    if committed < Some(last) && committed.is_some_and(|committed| committed.index >= last.index) {
        return SnapshotRelation::Contradicts;
    }

    let known = committed >= Some(last) || state.log_ids.get(last.index) == Some(*last);
    if known && state.vote_ref() == vote { SnapshotRelation::AlreadyContained } else { SnapshotRelation::New }
}

fn to_stopped_rejection<E>(_: E) -> FrameRejection {
    FrameRejection::Stopped
}
