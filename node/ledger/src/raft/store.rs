//! The state machine as openraft sees it. It applies entries and stores their effects in one durable batch. After that, in this order: the
//! view changes, caches drop changed records, waiting callers wake.

use super::log::{Log, entry_bytes};
use super::snapshot::{Image, VerifiedSnapshot};
use super::snapshot_sender::SnapshotSender;
use super::wire::{decode, encode};
use super::{Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, Types};
use crate::machine::{Applied, LoadFailed, Machine, Published, Seats, bound_to, state_in};
use crate::metrics::Counts;
use crate::state_copy::{StateCopies, StateCopy};
use crate::{Fatal, Halt, LedgerView, Observer, ProposeFailed, Revision};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{NodeId, TxnId};
use claviger_core::txn::Outcome;
use claviger_core::{buggify, mutation};
use claviger_env::disk::{Batch, Disk, DiskFailed, Reading, Space};
use claviger_env::{runtime, watch};
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::entry::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot;

const LAST: &[u8] = b"p/last";
const MEMBERSHIP: &[u8] = b"p/membership";
/// Size of the digest that binds the position to a state.
const BOUND_BYTES: usize = 32;
/// Maximum number of entries that one disk batch applies.
const APPLY_ENTRIES_MAX: usize = 256;
/// Size of the entries at which a batch is closed, in bytes.
const APPLY_BYTES_MAX: usize = 8 << 20;

/// What the `Ledger` handle and the state machine share.
pub(crate) struct SharedState {
    pub machine: Mutex<Machine>,
    pub view: RwLock<LedgerView>,
    pub revision: watch::Sender<Revision>,
    pub waiters: Waiters,
    pub observer: Arc<dyn Observer>,
    pub halt: Halt,
    pub counts: Counts,
    /// Which copy of the state is the current one.
    pub banks: StateCopies,
    /// The snapshot that is being sent. Kept between two attempts, so that the second one can continue where the first was interrupted.
    pub sending: Mutex<Option<Arc<SnapshotSender>>>,
    pub told: Told,
}

/// The furthest commit that this node, as a leader, has told others since its start. It is recorded before it is sent. So no node has applied
/// an entry that is neither recorded here nor applied here.
#[derive(Default)]
pub(crate) struct Told(Mutex<Option<LogId>>);

impl Told {
    /// Call this before the commit is sent.
    pub fn note(&self, commit: Option<LogId>) {
        let mut told = self.0.lock();
        *told = (*told).max(commit);
    }

    pub fn last(&self) -> Option<LogId> {
        *self.0.lock()
    }
}

/// Callers that wait for the outcome of a transaction.
#[derive(Default)]
pub(crate) struct Waiters(Mutex<BTreeMap<TxnId, Vec<oneshot::Sender<Settled>>>>);

pub(crate) type Settled = Result<Outcome, ProposeFailed>;

impl Waiters {
    pub fn wait(&self, id: TxnId) -> oneshot::Receiver<Settled> {
        let (tx, rx) = oneshot::channel();
        let mut waiting = self.0.lock();
        let list = waiting.entry(id).or_default();
        list.retain(|waiter| !waiter.is_closed());
        list.push(tx);
        rx
    }

    /// Removes the waiters of `id` that have given up.
    pub fn sweep(&self, id: &TxnId) {
        let mut waiting = self.0.lock();
        if waiting.get_mut(id).is_some_and(|list| {
            list.retain(|waiter| !waiter.is_closed());
            list.is_empty()
        }) {
            waiting.remove(id);
        }
    }

    /// Wakes all callers that wait for `id`.
    pub fn tell(&self, id: &TxnId, settled: &Settled) {
        for waiter in self.0.lock().remove(id).into_iter().flatten() {
            // Fails if the caller gave up meanwhile, which does not matter.
            let _ = waiter.send(settled.clone());
        }
    }

    fn wake(&self, outcomes: Vec<(TxnId, Outcome)>) {
        outcomes.into_iter().for_each(|(id, outcome)| self.tell(&id, &Ok(outcome)));
    }

    /// All ids that have a waiter.
    pub fn ids(&self) -> Vec<TxnId> {
        self.0.lock().keys().copied().collect()
    }
}

/// The state machine's position in Raft's log.
#[derive(Clone, Default)]
pub(crate) struct Position {
    pub last: Option<LogId>,
    pub membership: StoredMembership,
}

impl Position {
    /// Reads the position from a disk or a snapshot. Fails unless it was stored with the state there: with an older position, entries would be
    /// applied a second time.
    pub fn read(reading: &dyn Reading) -> Result<Position, LoadFailed> {
        let damaged = || LoadFailed::Damaged("the position in the log");
        let read = |key| reading.read(Space::Machine, key);
        let (last, membership, state) = match (read(LAST)?, read(MEMBERSHIP)?, state_in(reading)?) {
            (None, None, None) => return Ok(Position::default()),
            (Some(last), Some(membership), Some(state)) => (last, membership, state),
            _ => return Err(damaged()),
        };
        let at = last.len().checked_sub(BOUND_BYTES).ok_or_else(damaged)?;
        let (last, bound) = (last.slice(..at), last.slice(at..));
        if bound[..] != bound_to(&state, &[&last, &membership]).0 {
            return Err(damaged());
        }
        let last = Some(decode::<LogId>(last).map_err(|_| damaged())?);
        Ok(Position { last, membership: decode::<StoredMembership>(membership).map_err(|_| damaged())? })
    }

    /// Binds the position to the state with which it is stored.
    pub fn write(&self, state: &[u8], batch: &mut Batch) {
        let Some(last) = self.last.as_ref().map(encode) else { return };
        let membership = encode(&self.membership);
        let bound = bound_to(state, &[&last, &membership]);
        batch.put(Space::Machine, LAST, [&last[..], &bound.0].concat());
        batch.put(Space::Machine, MEMBERSHIP, membership);
    }

    /// True if a part of the position is stored at `key`.
    pub fn lies_at(key: &[u8]) -> bool {
        key == LAST || key == MEMBERSHIP
    }

    fn index(&self) -> u64 {
        self.last.map_or(0, |l| l.index)
    }

    pub fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() }
    }
}

pub(crate) struct Store {
    disk: Arc<dyn Disk>,
    log: Log,
    shared_state: Arc<SharedState>,
    position: Position,
    /// Maximum size of the keys and values in one snapshot chunk, in bytes.
    chunk_bytes: usize,
    /// The feature level with which the disk was marked since this start.
    marked: FeatureLevel,
}

/// Entries that are applied but not yet durable.
#[derive(Default)]
struct Pending {
    writes: Batch,
    applied: Applied,
    responders: Vec<ApplyResponder<Types>>,
    entries: usize,
    bytes: usize,
}

impl Pending {
    fn full(&self) -> bool {
        self.entries >= APPLY_ENTRIES_MAX || self.bytes >= APPLY_BYTES_MAX || buggify!("an apply batch is closed early")
    }
}

impl Store {
    /// `machine` must have been loaded from this disk.
    pub fn open(
        disk: Arc<dyn Disk>,
        log: Log,
        machine: Machine,
        observer: Arc<dyn Observer>,
        halt: Halt,
        chunk_bytes: usize,
    ) -> Result<Store, LoadFailed> {
        let bank = StateCopy::current(&*disk)?;
        let position = Position::read(&bank.of(disk.clone()))?;
        let mut machine = machine;
        machine.seat(seats(&position.membership));
        // Remember the loaded state, so that it can be compared with checkpoints and with other voters.
        machine.close(position.index());
        let view = show(&machine, position.index(), &*disk, bank, &halt);
        let (revision, _) = watch::channel(view.revision());
        let shared_state = SharedState {
            machine: Mutex::new(machine),
            view: RwLock::new(view),
            revision,
            waiters: Waiters::default(),
            observer,
            halt,
            counts: Counts::default(),
            banks: StateCopies::new(bank),
            sending: Mutex::default(),
            told: Told::default(),
        };
        let store = Store {
            disk,
            log,
            shared_state: Arc::new(shared_state),
            position,
            chunk_bytes,
            marked: FeatureLevel::FIRST,
        };
        store.tell_log();
        Ok(store)
    }

    pub fn last(&self) -> Option<LogId> {
        self.position.last
    }

    fn tell_log(&self) {
        if let Some(last) = self.position.last {
            self.log.applied(last);
        }
    }

    pub fn shared_state(&self) -> Arc<SharedState> {
        self.shared_state.clone()
    }

    fn take(
        &mut self,
        entry: Entry,
        responder: Option<ApplyResponder<Types>>,
        pending: &mut Pending,
    ) -> io::Result<()> {
        let index = entry.log_id.index;
        pending.entries += 1;
        pending.bytes += entry_bytes(&entry);
        pending.responders.extend(responder);
        self.position.last = Some(entry.log_id);
        let mut machine = self.shared_state.machine.lock();
        match entry.payload {
            EntryPayload::Blank => (),
            EntryPayload::Membership(m) => {
                self.position.membership = StoredMembership::new(Some(entry.log_id), m);
                machine.seat(seats(&self.position.membership));
            }
            EntryPayload::Normal(proposal) => {
                let done = machine.apply(index, &proposal.0, &mut pending.writes).map_err(|diverged| {
                    self.shared_state.halt.halt(Fatal::Diverged { index, checkpoint: diverged.index });
                    io::Error::other("this replica's state is not what a checkpoint says")
                })?;
                let level = machine.feature_level();
                if level > FeatureLevel::SUPPORTED {
                    self.shared_state.halt.halt(Fatal::NewerRelease(level));
                    return Err(io::Error::other("the cluster has a feature level that this release does not read"));
                }
                match done {
                    Ok(applied) => {
                        pending.applied.changed.extend(applied.changed);
                        pending.applied.outcomes.extend(applied.outcomes);
                    }
                    Err(why) => tracing::warn!(index, ?why, "an entry has no effect, and was skipped"),
                }
            }
        }
        machine.close(index);
        Ok(())
    }

    async fn settle(&mut self, mut pending: Pending) -> io::Result<()> {
        if pending.entries == 0 {
            return Ok(());
        }
        let (state, level) = {
            let machine = self.shared_state.machine.lock();
            (machine.store_state(&mut pending.writes), machine.feature_level())
        };
        self.mark(level).await?;
        self.position.write(&state, &mut pending.writes);
        self.write(self.shared_state.banks.current().place(pending.writes)).await?;
        self.tell_log();
        self.let_go();
        let mut changed = pending.applied.changed;
        changed.sort_unstable();
        changed.dedup();
        let revision = self.publish();
        if !changed.is_empty() {
            self.shared_state.observer.applied(&changed, &revision);
        }
        self.shared_state.revision.replace(revision);
        self.shared_state.waiters.wake(pending.applied.outcomes);
        pending.responders.into_iter().for_each(|responder| responder.send(()));
        Ok(())
    }

    fn publish(&self) -> Revision {
        let bank = self.shared_state.banks.current();
        let view =
            show(&self.shared_state.machine.lock(), self.position.index(), &*self.disk, bank, &self.shared_state.halt);
        let revision = view.revision();
        *self.shared_state.view.write() = view;
        revision
    }

    async fn write(&self, writes: Batch) -> io::Result<()> {
        self.disk.write(writes).await.map_err(|failed| self.failed(failed))
    }

    /// Marks the disk before anything of this feature level is written, so that no older release can open it any more.
    async fn mark(&mut self, level: FeatureLevel) -> io::Result<()> {
        if level > self.marked {
            self.disk.mark_feature_level(level.0).await.map_err(|failed| self.failed(failed))?;
            self.marked = level;
        }
        Ok(())
    }

    fn failed(&self, failed: DiskFailed) -> io::Error {
        let told = io::Error::other(failed.to_string());
        self.shared_state.halt.halt(Fatal::Disk(failed));
        told
    }

    /// Makes the received snapshot the current state, with one small batch.
    async fn install(&mut self, position: Position, proven: VerifiedSnapshot) -> io::Result<()> {
        if self.log.closed() {
            return Err(io::Error::other("the founding is being abandoned"));
        }
        let VerifiedSnapshot { mut machine, mut staging } = proven;
        self.mark(machine.feature_level()).await?;
        let (old, new) = (self.shared_state.banks.current(), self.shared_state.banks.current().next());
        let mut writes = Batch::default();
        let agreed = self.shared_state.machine.lock().soundness().agreed;
        machine.seat(seats(&position.membership));
        let state = machine.store_installed(position.index(), agreed, &mut writes);
        position.write(&state, &mut writes);
        let mut writes = new.place(writes);
        new.select(&mut writes);
        staging.installed(&mut writes);
        if let Some(last) = &position.last {
            self.log.superseded(last, &mut writes);
        }
        machine.close(position.index());
        if mutation!(SnapshotNotSynced) {
            // Mutation: the write is queued, but not awaited.
            drop(self.disk.write(writes));
        } else {
            self.write(writes).await?;
            // Only now, because the watermark must never claim more than what is durable.
            if let Some(last) = position.last {
                self.log.covered(last);
            }
        }
        tracing::info!(index = position.index(), "installed a snapshot");
        self.shared_state.banks.switch(new);
        self.empty(old);
        self.position = position;
        self.tell_log();
        *self.shared_state.machine.lock() = machine;
        let revision = self.publish();
        self.shared_state.counts.snapshot_installed();
        self.shared_state.observer.replaced(&revision);
        self.shared_state.revision.replace(revision);
        self.shared_state.waiters.wake(self.decided_meanwhile());
        Ok(())
    }

    /// Clears a copy of the state that is no longer in use, without waiting for it. If a crash leaves something, the next start or the next
    /// snapshot clears it. Pinned views keep their data.
    fn empty(&self, bank: StateCopy) {
        let mut writes = Batch::default();
        bank.clear(&mut writes);
        let (written, halt) = (self.disk.write(writes), self.shared_state.halt.clone());
        runtime::spawn(async move {
            if let Err(failed) = written.await {
                halt.halt(Fatal::Disk(failed));
            }
        });
    }

    /// Outcomes that came with a snapshot, and for which a caller waits on this node.
    fn decided_meanwhile(&self) -> Vec<(TxnId, Outcome)> {
        let machine = self.shared_state.machine.lock();
        let ids = self.shared_state.waiters.ids().into_iter();
        ids.filter_map(|id| Some((id, machine.outcome(&id)?.clone()))).collect()
    }

    /// The snapshot that is being sent, if the log still continues where it ends. Otherwise a new one, never older than the one that Raft
    /// remembers.
    fn snapshot(&self) -> io::Result<Option<Snapshot>> {
        let sending = self.shared_state.sending.lock().clone().filter(|snapshot_sender| self.follows(snapshot_sender));
        let snapshot_sender = match sending {
            Some(snapshot_sender) => Some(snapshot_sender),
            None => self.snapshot_sender()?.map(Arc::new),
        };
        Ok(snapshot_sender.map(|snapshot_sender| Snapshot {
            meta: snapshot_sender.meta().clone(),
            snapshot: Image::Own(snapshot_sender),
        }))
    }

    fn snapshot_sender(&self) -> io::Result<Option<SnapshotSender>> {
        let view = self.shared_state.view.read().0.clone();
        SnapshotSender::take(view, self.position.meta(), self.chunk_bytes).map_err(|failed| {
            self.shared_state.halt.halt(failed.into());
            io::Error::other("the state cannot be read")
        })
    }

    fn follows(&self, snapshot_sender: &SnapshotSender) -> bool {
        snapshot_sender.last() >= self.log.purged().as_ref()
    }

    /// Drops a snapshot after whose end the log was purged: it keeps old versions of the data on the disk.
    fn let_go(&self) {
        let sending = self.shared_state.sending.lock().clone();
        if let Some(left) = sending.filter(|snapshot_sender| !self.follows(snapshot_sender)) {
            self.shared_state.sending.lock().take_if(|snapshot_sender| Arc::ptr_eq(snapshot_sender, &left));
        }
    }
}

fn seats(membership: &StoredMembership) -> Seats {
    let set = |ids: &BTreeSet<u64>| ids.iter().copied().map(NodeId).collect();
    membership.membership().get_joint_config().iter().map(set).collect()
}

/// A view of the state that is durable now.
fn show(machine: &Machine, applied: u64, disk: &dyn Disk, bank: StateCopy, halt: &Halt) -> LedgerView {
    LedgerView(Arc::new(Published {
        place: machine.place(),
        applied,
        pin: Arc::new(bank.of(disk.pin())),
        index: machine.index().clone(),
        chain: machine.chain().clone(),
        feature_level: machine.feature_level(),
        halt: halt.clone(),
    }))
}

impl RaftStateMachine<Types> for Store {
    type SnapshotData = Image;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.position.last, self.position.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut ready = entries.ready_chunks(APPLY_ENTRIES_MAX);
        while let Some(chunk) = ready.next().await {
            let mut pending = Pending::default();
            for item in chunk {
                let (entry, responder) = item?;
                self.take(entry, responder, &mut pending)?;
                if pending.full() {
                    self.settle(std::mem::take(&mut pending)).await?;
                }
            }
            self.settle(pending).await?;
        }
        Ok(())
    }

    /// Before the cluster init there is nothing to take a snapshot of, and nothing is purged.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let founded = self.shared_state.machine.lock().chain().head().is_some();
        if founded || force { Some(self.get_snapshot_builder().await) } else { None }
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(Some(self.snapshot_sender()), self.shared_state())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, image: Image) -> io::Result<()> {
        let position = Position { last: meta.last_log_id, membership: meta.last_membership.clone() };
        match image {
            Image::Proven(proven) => self.install(position, *proven).await,
            Image::Own(_) => Err(io::Error::other("a node does not install its own state")),
        }
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.snapshot()
    }
}

/// Holds the view of which a snapshot was requested. Raft remembers only where it ends, because a new view costs nothing.
pub(crate) struct Builder(Option<io::Result<Option<SnapshotSender>>>, Arc<SharedState>);

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Image;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let snapshot_sender = self.0.take().transpose()?.flatten().map(Arc::new);
        let snapshot_sender = snapshot_sender.ok_or_else(|| io::Error::other("there is no founding yet"))?;
        self.1.counts.snapshot_taken();
        Ok(Snapshot { meta: snapshot_sender.meta().clone(), snapshot: Image::Own(snapshot_sender) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use claviger_env::disk::Change;
    use claviger_env::memory_disk::MemoryPairs;

    /// The content of the disk after a state without transactions was stored at each of these log indexes, one after the other.
    fn stored(indexes: &[u64]) -> MemoryPairs {
        let mut memory = MemoryPairs::default();
        for index in indexes {
            let leader = super::super::LeaderId { term: 1, node_id: 1 };
            let position = Position { last: Some(LogId::new(leader, *index)), membership: StoredMembership::default() };
            let mut writes = Batch::default();
            position.write(&[*index as u8], &mut writes);
            writes.put(Space::Machine, &b"a"[..], vec![*index as u8]);
            for change in writes.0 {
                let Change::Put(space, key, value) = change else { panic!("nothing is deleted") };
                memory.0.insert((space, key), value);
            }
        }
        memory
    }

    #[test]
    fn a_position_is_read_with_the_state_that_it_was_stored_with_and_no_other() {
        let (old, new) = (stored(&[7]), stored(&[7, 8]));
        assert_eq!(Position::read(&new).ok().and_then(|read| read.last).map(|last| last.index), Some(8));
        assert_eq!(Position::read(&MemoryPairs::default()).ok().map(|read| read.index()), Some(0));
        for key in [LAST, MEMBERSHIP, b"a"] {
            let place = (Space::Machine, Bytes::from_static(key));
            let mut spoilt = MemoryPairs(new.0.clone());
            spoilt.0.remove(&place);
            assert!(Position::read(&spoilt).is_err(), "without {key:?}");
            spoilt.0.insert(place.clone(), old.0[&place].clone());
            assert_eq!(Position::read(&spoilt).is_err(), key != MEMBERSHIP, "an older {key:?}");
        }
    }
}
