//! The state machine as openraft sees it. It applies entries and stores their effects in one batch. After that, in this order: the
//! view changes, caches drop changed records, waiting callers wake.

use super::log::{RaftLog, entry_size_in_bytes};
use super::quorum_watch::QuorumWatch;
use super::shared_state::{AnnouncedCommit, OutcomeWaiters, SharedState};
use super::snapshot::{ReceivedSnapshot, SnapshotContent};
use super::snapshot_sender::SnapshotSender;
use super::wire::{decode, encode};
use super::{Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, Types};
use crate::divergence::{DivergenceSign, DivergenceSigns};
use crate::machine::{
    EntryEffects, LoadFailed, PublishedState, SkipReason, StateMachine, VoterSets, digest_bound_to_state,
    read_encoded_state_summary,
};
use crate::metrics::LedgerCounters;
use crate::state_copy::{StateCopies, StateCopy};
use crate::write_behind::WriteBehindDisk;
use crate::{AppliedPosition, FatalError, HaltHandle, LedgerEventObserver, LedgerView};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{NodeId, TxnId};
use claviger_core::txn::TxnOutcome;
use claviger_core::{buggify, mutation};
use claviger_env::disk::{Batch, Disk, DiskFailed, DiskReader, Space};
use claviger_env::{runtime, watch};
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::entry::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

const LAST_APPLIED_KEY: &[u8] = b"p/last";
const MEMBERSHIP_KEY: &[u8] = b"p/membership";
/// Size of the digest that binds the position to a state.
const BOUND_BYTES: usize = 32;
/// Maximum number of entries that one disk batch applies.
const APPLY_ENTRIES_MAX: usize = 256;
/// A disk batch takes no more entries once its entries reach this size, in bytes.
const APPLY_BYTES_MAX: usize = 8 << 20;

/// The state machine's position in Raft's log.
#[derive(Clone, Default)]
pub(crate) struct StoredLogPosition {
    pub last: Option<LogId>,
    pub membership: StoredMembership,
}

impl StoredLogPosition {
    /// Reads the position from a disk or a snapshot. Fails unless the position was stored together with the state, because an older
    /// position would make the node apply entries a second time.
    pub fn read(disk_reader: &dyn DiskReader) -> Result<StoredLogPosition, LoadFailed> {
        let damaged =
            |why: &str| LoadFailed::Damaged(format!("the state's position in the Raft log is not valid: {why}"));
        let read = |key| disk_reader.read(Space::Machine, key);
        let (last, membership, state) =
            match (read(LAST_APPLIED_KEY)?, read(MEMBERSHIP_KEY)?, read_encoded_state_summary(disk_reader)?) {
                (None, None, None) => return Ok(StoredLogPosition::default()),
                (Some(last), Some(membership), Some(state)) => (last, membership, state),
                _ => return Err(damaged("a part of it is missing")),
            };

        let at = last.len().checked_sub(BOUND_BYTES).ok_or_else(|| damaged("it is cut short"))?;
        let bound = last.slice(at..);
        let last = last.slice(..at);
        if bound[..] != digest_bound_to_state(&state, &[&last, &membership]).0 {
            return Err(damaged("it was stored together with a different state"));
        }

        let last = Some(decode::<LogId>(last).map_err(|cause| damaged(&cause))?);
        Ok(StoredLogPosition {
            last,
            membership: decode::<StoredMembership>(membership).map_err(|cause| damaged(&cause))?,
        })
    }

    /// Adds writes to `batch` that store the position, with a digest that binds the position to `state`.
    pub fn write_bound_to_state(&self, state: &[u8], batch: &mut Batch) {
        let Some(last) = self.last.as_ref().map(encode) else { return };
        let membership = encode(&self.membership);
        let bound = digest_bound_to_state(state, &[&last, &membership]);

        batch.put(Space::Machine, LAST_APPLIED_KEY, [&last[..], &bound.0].concat());
        batch.put(Space::Machine, MEMBERSHIP_KEY, membership);
    }

    /// True if a part of the position is stored at `key`.
    pub fn is_position_key(key: &[u8]) -> bool {
        key == LAST_APPLIED_KEY || key == MEMBERSHIP_KEY
    }

    pub fn last_applied_index(&self) -> u64 {
        self.last.map_or(0, |l| l.index)
    }

    pub fn to_snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() }
    }
}

pub(crate) struct StateMachineStore {
    disk: Arc<WriteBehindDisk>,
    log: RaftLog,
    shared_state: Arc<SharedState>,
    position: StoredLogPosition,
    /// Maximum size of the keys and values in one snapshot chunk, in bytes.
    chunk_bytes: usize,
    /// The feature level that this process has recorded on the disk.
    marked_level: FeatureLevel,
}

/// Entries that are applied but not yet stored.
#[derive(Default)]
struct PendingApply {
    writes: Batch,
    applied: EntryEffects,
    responders: Vec<ApplyResponder<Types>>,
    entries: usize,
    bytes: usize,
    /// True if Raft's membership has changed, or a checkpoint has confirmed the state.
    changes_standing: bool,
}

impl PendingApply {
    /// Returns true if a restarted node may act on these changes before it has a leader. Examples are changes to members, slots, roles
    /// and audit heads. Changes to sealed records do not count, because the node gets a read index before it answers from those
    /// records.
    fn is_needed_without_leader(&self) -> bool {
        let changes_clear_table = self.applied.changed.iter().any(|key| !key.table.is_sealed());
        self.changes_standing || (changes_clear_table && !mutation!(RolesNotSynced))
    }

    fn is_full(&self) -> bool {
        self.entries >= APPLY_ENTRIES_MAX || self.bytes >= APPLY_BYTES_MAX || buggify!("an apply batch is closed early")
    }
}

impl StateMachineStore {
    /// `machine` must have been loaded from this disk.
    pub fn open(
        disk: Arc<WriteBehindDisk>,
        log: RaftLog,
        mut machine: StateMachine,
        observer: Arc<dyn LedgerEventObserver>,
        halt: HaltHandle,
        chunk_bytes: usize,
    ) -> Result<StateMachineStore, LoadFailed> {
        let state_copy = StateCopy::read_current_from_disk(&*disk)?;
        let position = StoredLogPosition::read(&state_copy.reader(disk.clone()))?;

        machine.set_voter_sets(to_voter_sets(&position.membership));
        // Remember the loaded state, so that it can be compared with checkpoints and with other voters.
        machine.remember_state_after_entry(position.last_applied_index());

        let view = build_view(&machine, position.last_applied_index(), &*disk, state_copy, &halt);
        let (position_sender, _) = watch::channel(view.applied_position());
        let shared_state = SharedState {
            machine: Mutex::new(machine),
            view: RwLock::new(view),
            applied_position: position_sender,
            waiters: OutcomeWaiters::default(),
            observer,
            halt,
            counters: LedgerCounters::default(),
            state_copies: StateCopies::new(state_copy),
            outgoing_snapshot: Mutex::default(),
            announced_commit: AnnouncedCommit::default(),
            quorum_watch: QuorumWatch::default(),
            divergence: DivergenceSigns::new(),
        };

        let store = StateMachineStore {
            disk,
            log,
            shared_state: Arc::new(shared_state),
            position,
            chunk_bytes,
            marked_level: FeatureLevel::FIRST,
        };
        store.report_applied_to_log();
        Ok(store)
    }

    pub fn last_applied(&self) -> Option<LogId> {
        self.position.last
    }

    fn report_applied_to_log(&self) {
        if let Some(last) = self.position.last {
            self.log.set_applied(last);
        }
    }

    pub fn shared_state(&self) -> Arc<SharedState> {
        self.shared_state.clone()
    }

    fn apply_entry(
        &mut self,
        entry: Entry,
        responder: Option<ApplyResponder<Types>>,
        pending: &mut PendingApply,
    ) -> io::Result<()> {
        let index = entry.log_id.index;
        pending.entries += 1;
        pending.bytes += entry_size_in_bytes(&entry);
        pending.responders.extend(responder);
        self.position.last = Some(entry.log_id);

        let mut machine = self.shared_state.machine.lock();
        match entry.payload {
            EntryPayload::Blank => (),
            EntryPayload::Membership(m) => {
                pending.changes_standing = true;
                self.position.membership = StoredMembership::new(Some(entry.log_id), m);
                machine.set_voter_sets(to_voter_sets(&self.position.membership));
            }
            EntryPayload::Normal(proposal) => {
                let verification = machine.state_verification();
                let result = machine.apply_entry(index, &proposal.0, &mut pending.writes).map_err(|diverged| {
                    self.shared_state.halt.halt(FatalError::Diverged { index, checkpoint: diverged.index });
                    io::Error::other("this node's state does not match a checkpoint")
                })?;
                pending.changes_standing |= machine.state_verification() != verification;

                let level = machine.feature_level();
                if level > FeatureLevel::SUPPORTED {
                    self.shared_state.halt.halt(FatalError::NewerRelease(level));
                    return Err(io::Error::other("the cluster has a feature level that this release does not read"));
                }

                match result {
                    Ok(applied) => {
                        pending.applied.changed.extend(applied.changed);
                        pending.applied.outcomes.extend(applied.outcomes);
                    }
                    Err(why) => {
                        tracing::warn!(index, ?why, "skipped a log entry that cannot be applied");
                        let suggests_later_generation = why == SkipReason::LaterGeneration;
                        let sign = DivergenceSign { index, witness: None, suggests_later_generation };
                        self.shared_state.divergence.record(sign);
                    }
                }
            }
        }

        machine.remember_state_after_entry(index);
        Ok(())
    }

    async fn persist_and_publish(&mut self, mut pending: PendingApply) -> io::Result<()> {
        if pending.entries == 0 {
            return Ok(());
        }

        let (state, level) = {
            let machine = self.shared_state.machine.lock();
            (machine.store_summary_and_verification(&mut pending.writes), machine.feature_level())
        };
        self.mark_disk_feature_level(level).await?;
        self.position.write_bound_to_state(&state, &mut pending.writes);

        let may_hold =
            !pending.is_needed_without_leader() && self.position.last.is_some_and(|id| self.log.is_durable(&id));
        let writes = self.shared_state.state_copies.current().redirect_batch(pending.writes);
        let unwritten = if may_hold { self.disk.try_hold(writes).err() } else { Some(writes) };
        if let Some(writes) = unwritten {
            self.write_to_disk_or_halt(writes).await?;
        }
        self.report_applied_to_log();
        self.drop_outdated_outgoing_snapshot();

        let mut changed = pending.applied.changed;
        changed.sort_unstable();
        changed.dedup();

        let applied_position = self.publish_view();
        if !changed.is_empty() {
            self.shared_state.observer.on_records_changed(&changed, &applied_position);
        }

        self.shared_state.applied_position.replace(applied_position);
        self.shared_state.waiters.notify_of_outcomes(pending.applied.outcomes);
        for responder in pending.responders {
            responder.send(());
        }
        Ok(())
    }

    fn publish_view(&self) -> AppliedPosition {
        let state_copy = self.shared_state.state_copies.current();
        let view = build_view(
            &self.shared_state.machine.lock(),
            self.position.last_applied_index(),
            &*self.disk,
            state_copy,
            &self.shared_state.halt,
        );
        let applied_position = view.applied_position();
        *self.shared_state.view.write() = view;
        applied_position
    }

    async fn write_to_disk_or_halt(&self, writes: Batch) -> io::Result<()> {
        self.disk.write(writes).await.map_err(|failed| self.halt_on_disk_error(failed))
    }

    /// Records the feature level on the disk before any data of that level is written, so that older releases refuse to open the disk.
    async fn mark_disk_feature_level(&mut self, level: FeatureLevel) -> io::Result<()> {
        if level > self.marked_level {
            self.disk.mark_feature_level(level.0).await.map_err(|failed| self.halt_on_disk_error(failed))?;
            self.marked_level = level;
        }
        Ok(())
    }

    fn halt_on_disk_error(&self, failed: DiskFailed) -> io::Error {
        let error = io::Error::other(failed.to_string());
        self.shared_state.halt.halt(FatalError::Disk(failed));
        error
    }

    /// Makes the received snapshot the current state, with one small batch.
    async fn install_verified_snapshot(
        &mut self,
        position: StoredLogPosition,
        verified: ReceivedSnapshot,
    ) -> io::Result<()> {
        if self.log.is_closed_for_appends() {
            return Err(io::Error::other("cannot install a snapshot: the cluster init is being abandoned"));
        }
        let ReceivedSnapshot { mut machine, mut staging } = verified;
        self.mark_disk_feature_level(machine.feature_level()).await?;

        let old = self.shared_state.state_copies.current();
        let new = old.other_copy();
        let mut writes = Batch::default();
        let agreed = self.shared_state.machine.lock().state_verification().agreed;
        machine.set_voter_sets(to_voter_sets(&position.membership));
        let state = machine.mark_snapshot_installed(position.last_applied_index(), agreed, &mut writes);
        position.write_bound_to_state(&state, &mut writes);

        let mut writes = new.redirect_batch(writes);
        new.make_current(&mut writes);
        staging.clear_staged_snapshot(&mut writes);
        if let Some(last) = &position.last {
            self.log.add_purge_for_snapshot(last, &mut writes);
        }
        machine.remember_state_after_entry(position.last_applied_index());

        if mutation!(SnapshotNotSynced) {
            // Mutation: the write is queued, but not awaited.
            drop(self.disk.write(writes));
        } else {
            self.write_to_disk_or_halt(writes).await?;
            // Update the log only after the write has completed, because the watermark must never claim more than what is durable.
            if let Some(last) = position.last {
                self.log.set_covered_by_snapshot(last);
            }
        }

        tracing::info!(index = position.last_applied_index(), "installed a snapshot");
        self.shared_state.state_copies.set_current(new);
        self.clear_copy_in_background(old);
        self.position = position;
        self.report_applied_to_log();
        *self.shared_state.machine.lock() = machine;

        let applied_position = self.publish_view();
        self.shared_state.counters.count_snapshot_installed();
        self.shared_state.observer.on_snapshot_installed(&applied_position);
        self.shared_state.applied_position.replace(applied_position);
        self.shared_state.waiters.notify_of_outcomes(self.awaited_outcomes_in_snapshot());
        Ok(())
    }

    /// Clears the unused copy of the state in the background. If a crash leaves data in that copy, the next start or the next snapshot
    /// clears it. Pinned views keep their data.
    fn clear_copy_in_background(&self, state_copy: StateCopy) {
        let mut writes = Batch::default();
        state_copy.clear(&mut writes);
        let written = self.disk.write(writes);
        let halt = self.shared_state.halt.clone();
        runtime::spawn(async move {
            if let Err(failed) = written.await {
                halt.halt(FatalError::Disk(failed));
            }
        });
    }

    /// Returns the outcomes in the installed snapshot that callers on this node are waiting for.
    fn awaited_outcomes_in_snapshot(&self) -> Vec<(TxnId, TxnOutcome)> {
        let machine = self.shared_state.machine.lock();
        let ids = self.shared_state.waiters.awaited_txn_ids().into_iter();
        ids.filter_map(|id| Some((id, machine.txn_outcome(&id)?.clone()))).collect()
    }

    /// Returns the snapshot that is being sent, if the log still has the entries that follow it. Otherwise returns a new snapshot,
    /// which is never older than the snapshot that Raft remembers.
    fn outgoing_or_new_snapshot(&self) -> io::Result<Option<Snapshot>> {
        let sending = self
            .shared_state
            .outgoing_snapshot
            .lock()
            .clone()
            .filter(|snapshot_sender| self.log_continues_after_snapshot(snapshot_sender));
        let snapshot_sender = match sending {
            Some(snapshot_sender) => Some(snapshot_sender),
            None => self.new_snapshot_sender()?.map(Arc::new),
        };

        Ok(snapshot_sender.map(|snapshot_sender| Snapshot {
            meta: snapshot_sender.meta().clone(),
            snapshot: SnapshotContent::Own(snapshot_sender),
        }))
    }

    fn new_snapshot_sender(&self) -> io::Result<Option<SnapshotSender>> {
        let view = self.shared_state.view.read().0.clone();
        SnapshotSender::from_view(view, self.position.to_snapshot_meta(), self.chunk_bytes).map_err(|failed| {
            self.shared_state.halt.halt(failed.into());
            io::Error::other("the state cannot be read")
        })
    }

    fn log_continues_after_snapshot(&self, snapshot_sender: &SnapshotSender) -> bool {
        snapshot_sender.last_log_id() >= self.log.last_purged().as_ref()
    }

    /// Drops the outgoing snapshot if the log was purged past its end, because the snapshot keeps old versions of the data on the
    /// disk.
    fn drop_outdated_outgoing_snapshot(&self) {
        let sending = self.shared_state.outgoing_snapshot.lock().clone();
        if let Some(left) = sending.filter(|snapshot_sender| !self.log_continues_after_snapshot(snapshot_sender)) {
            self.shared_state.outgoing_snapshot.lock().take_if(|snapshot_sender| Arc::ptr_eq(snapshot_sender, &left));
        }
    }
}

pub(super) fn to_voter_sets(membership: &StoredMembership) -> VoterSets {
    let set = |ids: &BTreeSet<u64>| ids.iter().copied().map(NodeId).collect();
    membership.membership().get_joint_config().iter().map(set).collect()
}

/// A view of the state as it is stored now.
fn build_view(
    machine: &StateMachine,
    applied_index: u64,
    disk: &dyn Disk,
    state_copy: StateCopy,
    halt: &HaltHandle,
) -> LedgerView {
    LedgerView(Arc::new(PublishedState {
        applied_state: machine.applied_state(),
        applied_index,
        pinned_disk: Arc::new(state_copy.reader(disk.pin_view())),
        index: machine.version_index().clone(),
        chain: machine.config_chain().clone(),
        feature_level: machine.feature_level(),
        halt: halt.clone(),
    }))
}

impl RaftStateMachine<Types> for StateMachineStore {
    type SnapshotData = SnapshotContent;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.position.last, self.position.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut ready = entries.ready_chunks(APPLY_ENTRIES_MAX);
        while let Some(chunk) = ready.next().await {
            let mut pending = PendingApply::default();
            for item in chunk {
                let (entry, responder) = item?;
                self.apply_entry(entry, responder, &mut pending)?;
                if pending.is_full() {
                    self.persist_and_publish(std::mem::take(&mut pending)).await?;
                }
            }

            self.persist_and_publish(pending).await?;
        }
        Ok(())
    }

    /// Returns `None` before the cluster is initialized, unless `force` is set. Until then there is no state for a snapshot, and the
    /// log is not purged.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        let initialized = self.shared_state.machine.lock().config_chain().newest_config().is_some();
        if initialized || force { Some(self.get_snapshot_builder().await) } else { None }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { snapshot_sender: Some(self.new_snapshot_sender()), shared_state: self.shared_state() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, image: SnapshotContent) -> io::Result<()> {
        let position = StoredLogPosition { last: meta.last_log_id, membership: meta.last_membership.clone() };
        match image {
            SnapshotContent::Verified(proven) => self.install_verified_snapshot(position, *proven).await,
            SnapshotContent::Own(_) => {
                Err(io::Error::other("cannot install a snapshot that this node has created itself"))
            }
        }
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.outgoing_or_new_snapshot()
    }
}

/// Holds the view for a snapshot that Raft has requested. Raft remembers only the snapshot's last entry, and not its data, because a
/// new view is cheap to create.
pub(crate) struct SnapshotBuilder {
    /// `build_snapshot` takes this value, and leaves `None`.
    snapshot_sender: Option<io::Result<Option<SnapshotSender>>>,
    shared_state: Arc<SharedState>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotContent;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let snapshot_sender = self.snapshot_sender.take().transpose()?.flatten().map(Arc::new);
        let snapshot_sender = snapshot_sender
            .ok_or_else(|| io::Error::other("cannot build a snapshot: the cluster is not initialized"))?;

        self.shared_state.counters.count_snapshot_taken();
        Ok(Snapshot { meta: snapshot_sender.meta().clone(), snapshot: SnapshotContent::Own(snapshot_sender) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use claviger_env::disk::DiskChange;
    use claviger_env::memory_disk::MemoryPairs;

    /// The content of the disk after a state without transactions was stored at each of these log indexes, one after the other.
    fn disk_with_positions(indexes: &[u64]) -> MemoryPairs {
        let mut memory = MemoryPairs::default();
        for index in indexes {
            let leader = super::super::LeaderId { term: 1, node_id: 1 };
            let position =
                StoredLogPosition { last: Some(LogId::new(leader, *index)), membership: StoredMembership::default() };
            let mut writes = Batch::default();
            position.write_bound_to_state(&[*index as u8], &mut writes);
            writes.put(Space::Machine, &b"a"[..], vec![*index as u8]);
            for change in writes.0 {
                let DiskChange::Put(space, key, value) = change else { panic!("nothing is deleted") };
                memory.0.insert((space, key), value);
            }
        }
        memory
    }

    #[test]
    fn position_is_accepted_only_beside_the_state_it_was_stored_with() {
        let old = disk_with_positions(&[7]);
        let new = disk_with_positions(&[7, 8]);
        assert_eq!(StoredLogPosition::read(&new).ok().and_then(|read| read.last).map(|last| last.index), Some(8));
        assert_eq!(
            StoredLogPosition::read(&MemoryPairs::default()).ok().map(|read| read.last_applied_index()),
            Some(0)
        );
        for key in [LAST_APPLIED_KEY, MEMBERSHIP_KEY, b"a"] {
            let place = (Space::Machine, Bytes::from_static(key));
            let mut damaged = MemoryPairs(new.0.clone());
            damaged.0.remove(&place);
            assert!(StoredLogPosition::read(&damaged).is_err(), "without {key:?}");
            damaged.0.insert(place.clone(), old.0[&place].clone());
            assert_eq!(StoredLogPosition::read(&damaged).is_err(), key != MEMBERSHIP_KEY, "an older {key:?}");
        }
    }
}
