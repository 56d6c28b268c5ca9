//! The state machine: it applies batches of transactions deterministically. It verifies the signature, compares preconditions, and writes
//! or refuses; it does not interpret anything else. So a sealed node can apply entries, and two releases cannot decide differently. It
//! uses no clock, randomness or network, and returns its writes as a disk batch.
//!
//! Every replica that applies the same log gets the same state. Checkpoints verify that.

mod index;
mod outcomes;
mod preview;
mod stored;
#[cfg(test)]
pub(crate) mod tests;
mod view;

pub(crate) use claviger_core::cluster::config_chain::{ConfigChain, compute_lineage};
pub(crate) use claviger_core::cluster::state::{AppliedState, StateSummary};
pub(crate) use index::VersionIndex;
pub(crate) use preview::UnappliedEntry;
pub(crate) use stored::{
    LoadFailed, LoadedState, digest_bound_to_state, for_each_pair_in_space, is_replica_local_key,
    is_replicated_state_key, read_encoded_state_summary, read_supported_feature_level,
};
pub use view::LedgerView;
pub(crate) use view::PublishedState;

use claviger_core::cluster::state::{HashElement, StateHashes};
use claviger_core::codec::Canonical;
use claviger_core::crypto;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::mutation;
use claviger_core::name::{Lineage, NodeId, TxnId};
use claviger_core::record::{Collection, RecordKey, Table, Version, generation_base_revision};
use claviger_core::txn::{
    Checkpoint, Conflict, Effect, OUTCOME_RETENTION_TXNS, Precondition, Put, SignedBatch, Txn, TxnBatch, TxnKey,
    TxnOutcome,
};
use claviger_env::disk;
use index::{IndexSlot, SlotContent};
use outcomes::{DecidedTxn, TxnOutcomes};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// What this replica knows about the correctness of its own state. This is neither replicated nor included in snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateVerification {
    /// Log index at which a checkpoint last confirmed this state.
    pub agreed: Option<u64>,
    /// Log index of the last installed snapshot.
    pub installed: Option<u64>,
    /// Log index at which the voters reported the same state as this node. This field is not stored on disk, so the voters are asked
    /// again after a restart.
    pub confirmed: Option<u64>,
}

impl StateVerification {
    /// True if no snapshot was installed since a checkpoint last confirmed this state.
    pub fn is_proven(&self) -> bool {
        self.installed <= self.agreed
    }

    /// True if the node may be unsealed: its state is proven, or the voters have confirmed it.
    pub fn is_trusted(&self) -> bool {
        self.is_proven() || self.installed <= self.confirmed
    }
}

/// The effects of one log entry.
#[derive(Default)]
pub(crate) struct EntryEffects {
    /// Records that were put or deleted.
    pub changed: Vec<RecordKey>,
    /// The outcome of each transaction in the entry, and of each transaction that the entry cancelled.
    pub outcomes: Vec<(TxnId, TxnOutcome)>,
}

/// Why a whole log entry was skipped. A skipped entry does not change the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SkipReason {
    /// The entry is not a signed batch.
    Malformed,
    /// The batch belongs to another cluster, or to an earlier generation of this cluster.
    Foreign,
    /// The batch names a generation that has not begun in this state.
    LaterGeneration,
    /// The batch is not signed by a transaction key of this cluster.
    Forged,
    /// The first batch of a cluster must be the cluster init, and no later batch may be an init.
    OutOfPlace,
}

/// This replica's state differs from a signed checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateDivergence {
    /// Log index of the state that the checkpoint describes.
    pub index: u64,
}

/// The replicated state, in memory except for the values of records.
pub(crate) struct StateMachine {
    pinned_lineage: Option<Lineage>,
    applied_state: AppliedState,
    index: Arc<VersionIndex>,
    collections: BTreeMap<Collection, Version>,
    /// The `txn_count`, key and version of each tombstone, ordered by `txn_count`.
    tombstones: VecDeque<(u64, RecordKey, Version)>,
    outcomes: TxnOutcomes,
    chain: Arc<ConfigChain>,
    feature_level: FeatureLevel,
    hashes: StateHashes,
    recent: VecDeque<(u64, AppliedState, StateHashes)>,
    verification: StateVerification,
    voter_sets: VoterSets,
}

/// Raft's voters as of the last applied entry: two sets during joint consensus.
pub(crate) type VoterSets = Vec<BTreeSet<NodeId>>;

impl StateMachine {
    /// Applies the entry at `index` and adds its writes to `writes`. The caller stores them, and then shows the new state to readers.
    pub fn apply_entry(
        &mut self,
        index: u64,
        entry: &[u8],
        writes: &mut disk::Batch,
    ) -> Result<Result<EntryEffects, SkipReason>, StateDivergence> {
        let Ok(signed) = SignedBatch::from_bytes(entry) else {
            return Ok(Err(SkipReason::Malformed));
        };
        if let Err(ignored) = verify_batch(self.pinned_lineage, &self.chain, &signed) {
            return Ok(Err(ignored));
        }

        let mut applier = EntryApplier {
            machine: self,
            index,
            signer: signed.batch.signer,
            writes,
            applied: EntryEffects::default(),
            new_material: None,
        };
        for txn in &signed.batch.txns {
            applier.apply_txn(txn)?;
        }

        // Do this once per entry. Updating the state hash for each new key would slow down key creation.
        if let Some(revision) = applier.new_material {
            applier.machine.update_collection_version(applier.writes, Collection::NEW_MATERIAL, revision);
        }

        let mut applied = applier.applied;
        applied.changed.sort_unstable();
        applied.changed.dedup();
        Ok(Ok(applied))
    }

    /// Remembers the state as of `index` for later checkpoints. Call this after every entry, even a skipped entry.
    pub fn remember_state_after_entry(&mut self, index: u64) {
        if self.recent.len() == RECENT_ENTRIES {
            self.recent.pop_front();
        }

        self.hashes.flush();
        self.recent.push_back((index, self.applied_state, self.hashes.clone()));
    }

    /// A checkpoint of the state after the last entry.
    pub fn latest_checkpoint(&self) -> Option<Checkpoint> {
        let (index, applied_state, hashes) = self.recent.back()?;
        Some(hashes.checkpoint(*index, applied_state))
    }

    /// A checkpoint of the state as of entry `index`, if that is one of the last [`RECENT_ENTRIES`].
    pub fn checkpoint_at(&self, index: u64) -> Option<Checkpoint> {
        let (_, applied_state, hashes) = self.recent.iter().rev().find(|(at, ..)| *at == index)?;
        Some(hashes.checkpoint(index, applied_state))
    }

    /// For the simulator: changes the hashes in memory, as a flipped bit would.
    #[cfg(feature = "mutants")]
    pub fn corrupt_hashes(&mut self) {
        self.hashes.add(HashElement::Outcome {
            txn_count: 0,
            id: &TxnId([0xff; 16]),
            outcome: &TxnOutcome::Accepted(0),
        });
    }

    /// True if a cluster init was applied.
    pub fn is_initialized(&self) -> bool {
        self.applied_state != AppliedState::default() || self.chain.newest_config().is_some()
    }

    pub fn applied_state(&self) -> AppliedState {
        self.applied_state
    }

    /// Genesis, config chain and member list.
    pub fn config_chain(&self) -> &Arc<ConfigChain> {
        &self.chain
    }

    /// The feature level decides which replicated formats the cluster may write.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    pub fn version_index(&self) -> &Arc<VersionIndex> {
        &self.index
    }

    /// The outcome of a transaction, if it is still remembered.
    pub fn txn_outcome(&self, id: &TxnId) -> Option<&TxnOutcome> {
        self.outcomes.find(id)
    }

    pub fn state_verification(&self) -> StateVerification {
        self.verification
    }

    /// Sets Raft's voters as of the last applied entry. Every replica has the same voters at the same entry.
    pub fn set_voter_sets(&mut self, voter_sets: VoterSets) {
        self.voter_sets = voter_sets;
    }

    /// Records that the voters have had the same state as of entry `index`.
    pub fn mark_confirmed_by_voters(&mut self, index: u64) {
        self.verification.confirmed = self.verification.confirmed.max(Some(index));
    }

    /// Sets the lineage of the cluster that this node has initialized or joined.
    pub fn pin_lineage(&mut self, lineage: Option<Lineage>) {
        self.pinned_lineage = lineage;
    }
}

/// Fails unless a batch belongs to this cluster and is signed by one of its transaction keys.
pub(crate) fn verify_batch(
    pinned_lineage: Option<Lineage>,
    chain: &ConfigChain,
    signed: &SignedBatch,
) -> Result<(), SkipReason> {
    let batch = &signed.batch;
    if pinned_lineage.is_some_and(|lineage| lineage != batch.lineage) {
        return Err(SkipReason::Foreign);
    }

    let Some(head) = chain.newest_config() else {
        return verify_init_batch(signed);
    };
    if batch.lineage != head.config.lineage || batch.generation < head.config.generation {
        return Err(SkipReason::Foreign);
    }
    if batch.generation > head.config.generation {
        return Err(SkipReason::LaterGeneration);
    }

    if batch.txns.iter().any(|txn| txn.effect == Effect::Init) {
        return Err(SkipReason::OutOfPlace);
    }

    let public = chain.txn_key(batch.signer).ok_or(SkipReason::Forged)?;
    verify_signature(signed, TxnKey { number: batch.signer, public })
}

fn verify_init_batch(signed: &SignedBatch) -> Result<(), SkipReason> {
    let batch: &TxnBatch = &signed.batch;
    let [txn @ Txn { effect: Effect::Init, .. }] = &batch.txns[..] else {
        return Err(SkipReason::OutOfPlace);
    };

    let chain = ConfigChain::from_init_batch(batch, txn).ok_or(SkipReason::Foreign)?;
    let head = chain.newest_config().ok_or(SkipReason::Foreign)?;
    verify_signature(signed, head.config.txn_key)
}

fn verify_signature(signed: &SignedBatch, key: TxnKey) -> Result<(), SkipReason> {
    let good = crypto::verify_batch(signed, &key) || mutation!(SignatureNotVerified);
    if good { Ok(()) } else { Err(SkipReason::Forged) }
}

/// One log entry while it is applied.
struct EntryApplier<'a> {
    machine: &'a mut StateMachine,
    index: u64,
    signer: u32,
    writes: &'a mut disk::Batch,
    applied: EntryEffects,
    /// The last revision in this entry that added key material.
    new_material: Option<Version>,
}

impl EntryApplier<'_> {
    fn apply_txn(&mut self, txn: &Txn) -> Result<(), StateDivergence> {
        if let Some(outcome) = self.machine.outcomes.find(&txn.id) {
            self.applied.outcomes.push((txn.id, outcome.clone()));
            return Ok(());
        }

        self.machine.applied_state.txn_count += 1;
        let outcome = match self.check_txn_for_conflicts(txn) {
            Ok(()) => TxnOutcome::Accepted(self.apply_accepted_txn(txn)?),
            Err(conflict) => TxnOutcome::Refused(conflict),
        };

        self.record_outcome(txn.id, outcome);
        self.prune_outcomes_and_tombstones();
        Ok(())
    }

    /// Decides whether the transaction is accepted.
    fn check_txn_for_conflicts(&self, txn: &Txn) -> Result<(), Conflict> {
        let machine = &*self.machine;
        let txn_count_before = machine.applied_state.txn_count - 1;

        let renewed = machine.chain.newest_config().is_some_and(|head| head.config.txn_key.number != self.signer);
        if renewed && !mutation!(SupersededStillSigns) {
            return Err(Conflict::Superseded);
        }
        if txn_count_before.saturating_sub(txn.txn_count) > OUTCOME_RETENTION_TXNS {
            return Err(Conflict::TooOld);
        }

        // Check preconditions before `follows_signer_rules`. A config that lost a race against another config also breaks the signer
        // rules, but it must be reported as a conflict, so that its signer can try again.
        self.check_preconditions(txn)?;
        if txn.effect == Effect::Records && ConfigChain::is_written_by(txn) && !self.voters_fit_next_member_list(txn) {
            return Err(Conflict::Moving);
        }
        if txn.txn_count > txn_count_before || !self.follows_signer_rules(txn) {
            return Err(Conflict::Unlawful);
        }

        match &txn.effect {
            Effect::Cancel(id) if machine.outcomes.find(id).is_some() => Err(Conflict::Decided),
            Effect::Tick { before, .. } if *before != machine.applied_state.time => {
                Err(Conflict::Time(machine.applied_state.time))
            }
            Effect::Records | Effect::Reseal | Effect::Init => Ok(()),
            Effect::Cancel(_) | Effect::Tick { .. } | Effect::Checkpoint(_) => Ok(()),
        }
    }

    /// Returns true if the transaction follows the rules that every honest signer follows.
    fn follows_signer_rules(&self, txn: &Txn) -> bool {
        let writes = !txn.puts.is_empty() || !txn.deletes.is_empty();
        let effect = match &txn.effect {
            Effect::Init => return txn.has_precondition_for_every_write(), // the other rules were checked when the init was admitted
            Effect::Records => self.machine.chain.accepts_txn(txn) && self.keeps_or_raises_feature_level(txn),
            Effect::Reseal => txn.deletes.is_empty() && txn.puts.iter().all(|put| self.has_sealed_record(&put.key)),
            Effect::Cancel(id) => !writes && *id != txn.id,
            Effect::Tick { before, now } => !writes && (now > before || mutation!(TimeGoesBack)),
            Effect::Checkpoint(c) => !writes && c.index < self.index,
        };

        effect && txn.decided_at <= self.machine.applied_state.time && txn.has_precondition_for_every_write()
    }

    /// True if the transaction raises the feature level, or does not change it.
    fn keeps_or_raises_feature_level(&self, txn: &Txn) -> bool {
        let is_level = |key: &RecordKey| key.table == Table::FeatureLevel;
        let raises = |put: &Put| {
            let level = FeatureLevel::from_bytes(&put.value);
            put.key == FeatureLevel::record_key() && level.is_ok_and(|level| level > self.machine.feature_level)
        };
        !txn.deletes.iter().any(is_level) && txn.puts.iter().filter(|put| is_level(&put.key)).all(raises)
    }

    /// True if there is a sealed record at `key`.
    fn has_sealed_record(&self, key: &RecordKey) -> bool {
        let exists = self.machine.index.slot(key).is_some_and(|slot| matches!(slot.content, SlotContent::Record(_)));
        key.table.is_sealed() && exists
    }

    /// If the transaction changes the member list, checks Raft's voters (as of the previous log entry) against the new list. Returns
    /// true if they match the list's current or previous voters. This ensures that Raft never needs a membership that the newest member
    /// list does not name.
    fn voters_fit_next_member_list(&self, txn: &Txn) -> bool {
        let Some(old) = self.machine.chain.member_list() else { return true };
        let Some(chain) = self.machine.chain.with_txn(txn) else { return true };
        let Some(new) = chain.member_list().filter(|new| new.epoch != old.epoch) else { return true };

        self.machine.voter_sets.iter().all(|voters| new.is_current_or_previous_voter_set(voters))
    }

    /// Fails if one of the transaction's preconditions does not hold.
    fn check_preconditions(&self, txn: &Txn) -> Result<(), Conflict> {
        let result = txn.preconditions.iter().try_for_each(|precondition| self.check_precondition(precondition));
        if result.is_err() && txn.effect == Effect::Records && mutation!(ReliesNotCompared) {
            return Ok(());
        }
        result
    }

    fn check_precondition(&self, precondition: &Precondition) -> Result<(), Conflict> {
        let machine = &*self.machine;
        match *precondition {
            Precondition::Exact(key, version) => match machine.index.version(&key) {
                found if found == version => Ok(()),
                found => Err(Conflict::Record(key, found)),
            },
            Precondition::AtLeast(time) if machine.applied_state.time >= time => Ok(()),
            Precondition::AtLeast(_) => Err(Conflict::Time(machine.applied_state.time)),
            Precondition::Members(collection, version) => match machine.collection_version(&collection) {
                found if found == version => Ok(()),
                found => Err(Conflict::Members(collection, found)),
            },
        }
    }

    fn apply_accepted_txn(&mut self, txn: &Txn) -> Result<Version, StateDivergence> {
        match &txn.effect {
            Effect::Records => self.extend_config_chain(txn),
            Effect::Init => self.apply_init(txn),
            Effect::Reseal => {}
            Effect::Cancel(id) => self.record_outcome(*id, TxnOutcome::Refused(Conflict::Cancelled)),
            Effect::Tick { now, .. } => self.machine.applied_state.time = *now,
            Effect::Checkpoint(checkpoint) => self.verify_state_against_checkpoint(checkpoint)?,
        }

        let applied_state = &mut self.machine.applied_state;
        applied_state.revision =
            applied_state.revision.max(generation_base_revision(self.machine.chain.generation())) + 1;
        let version = applied_state.revision;

        for put in &txn.puts {
            let kept = (txn.effect == Effect::Reseal).then(|| self.machine.index.version(&put.key));
            self.put_record(put, kept.unwrap_or(version));
        }
        for key in &txn.deletes {
            self.delete_record(*key, version);
        }

        if self.machine.feature_level >= FeatureLevel::SAFE_ROTATION && txn.adds_key_material() {
            self.new_material = Some(version);
        }
        Ok(version)
    }

    fn extend_config_chain(&mut self, txn: &Txn) {
        if ConfigChain::is_written_by(txn)
            && let Some(longer) = self.machine.chain.with_txn(txn)
        {
            self.machine.chain = Arc::new(longer);
        }
    }

    fn apply_init(&mut self, txn: &Txn) {
        let chain = ConfigChain::from_init_txn(txn).expect("admitted only when its chain could be read");
        self.machine.applied_state.time = chain.initialized_at();
        self.machine.chain = Arc::new(chain);
    }

    /// Compares a checkpoint with this replica's state at the same log index. Skips the checkpoint if the replica no longer remembers
    /// that state.
    fn verify_state_against_checkpoint(&mut self, theirs: &Checkpoint) -> Result<(), StateDivergence> {
        let machine = &mut *self.machine;
        let Some(ours) = machine.checkpoint_at(theirs.index) else { return Ok(()) };

        if ours != *theirs && !mutation!(CheckpointNotCompared) {
            return Err(StateDivergence { index: theirs.index });
        }

        // `store_summary_and_verification` later writes this index to the disk, together with the state.
        machine.verification.agreed = Some(theirs.index);
        Ok(())
    }

    fn put_record(&mut self, put: &Put, version: Version) {
        let machine = &mut *self.machine;
        if put.key == FeatureLevel::record_key() {
            machine.feature_level = FeatureLevel::from_bytes(&put.value).unwrap_or(machine.feature_level);
        }

        let digest = crypto::sha256(&[&put.value]);
        let old = machine.index.set(put.key, IndexSlot { version, content: SlotContent::Record(digest) });
        if !machine.remove_previous_slot(self.writes, &put.key, old) {
            machine.update_collection_version(self.writes, put.key.collection(), version);
        }

        machine.hashes.add(HashElement::Record { key: &put.key, version, digest: &digest });
        stored::put_record(self.writes, put, version);
        self.applied.changed.push(put.key);
    }

    fn delete_record(&mut self, key: RecordKey, version: Version) {
        let machine = &mut *self.machine;
        let txn_count = machine.applied_state.txn_count;

        let old = machine.index.set(key, IndexSlot { version, content: SlotContent::Tombstone(txn_count) });
        if machine.remove_previous_slot(self.writes, &key, old) {
            machine.update_collection_version(self.writes, key.collection(), version);
        }

        machine.hashes.add(HashElement::Tombstone { key: &key, version, txn_count });
        machine.tombstones.push_back((txn_count, key, version));
        stored::put_tombstone(self.writes, &key, version, txn_count);
        self.applied.changed.push(key);
    }

    fn record_outcome(&mut self, id: TxnId, outcome: TxnOutcome) {
        let machine = &mut *self.machine;
        let txn_count = machine.applied_state.txn_count;
        machine.hashes.add(HashElement::Outcome { txn_count, id: &id, outcome: &outcome });
        stored::put_outcome(self.writes, txn_count, &id, &outcome);

        assert!(machine.outcomes.insert(txn_count, id, outcome.clone()), "a transaction is decided once");
        self.applied.outcomes.push((id, outcome));
    }

    /// Drops old outcomes and tombstones. They cannot affect any transaction that is recent enough to be accepted.
    fn prune_outcomes_and_tombstones(&mut self) {
        let machine = &mut *self.machine;
        let Some(horizon) = machine.applied_state.txn_count.checked_sub(OUTCOME_RETENTION_TXNS) else { return };

        while let Some(DecidedTxn { txn_count, id, outcome }) = machine.outcomes.pop_oldest_if_before(horizon) {
            machine.hashes.remove(HashElement::Outcome { txn_count, id: &id, outcome: &outcome });
            stored::delete_outcome(self.writes, txn_count, &id);
        }

        while machine.tombstones.front().is_some_and(|(txn_count, ..)| *txn_count < horizon) {
            let Some((txn_count, key, version)) = machine.tombstones.pop_front() else { return };
            machine.remove_tombstone_unless_replaced(self.writes, &key, version, txn_count);
        }
    }
}

impl StateMachine {
    fn collection_version(&self, collection: &Collection) -> Version {
        self.collections.get(collection).copied().unwrap_or(0)
    }

    /// Removes the previous record or tombstone at a key from hashes and storage. Returns true if it was a record.
    fn remove_previous_slot(&mut self, writes: &mut disk::Batch, key: &RecordKey, old: Option<IndexSlot>) -> bool {
        match old {
            Some(IndexSlot { version, content: SlotContent::Record(digest) }) => {
                self.hashes.remove(HashElement::Record { key, version, digest: &digest });
                stored::delete_record(writes, key);
                true
            }
            Some(IndexSlot { version, content: SlotContent::Tombstone(txn_count) }) => {
                self.hashes.remove(HashElement::Tombstone { key, version, txn_count });
                stored::delete_tombstone(writes, key);
                false
            }
            None => false,
        }
    }

    /// Updates the version of a collection when a record is added or removed.
    fn update_collection_version(&mut self, writes: &mut disk::Batch, collection: Collection, version: Version) {
        if let Some(old) = self.collections.insert(collection, version) {
            self.hashes.remove(HashElement::Collection { collection: &collection, version: old });
        }
        self.hashes.add(HashElement::Collection { collection: &collection, version });
        stored::put_collection_version(writes, &collection, version);
    }

    /// Removes a tombstone, unless a record or a later tombstone has replaced it.
    fn remove_tombstone_unless_replaced(
        &mut self,
        writes: &mut disk::Batch,
        key: &RecordKey,
        version: Version,
        txn_count: u64,
    ) {
        if self.index.slot(key) != Some(IndexSlot { version, content: SlotContent::Tombstone(txn_count) }) {
            return;
        }

        self.index.remove_tombstone(key, self.applied_state.txn_count);
        self.hashes.remove(HashElement::Tombstone { key, version, txn_count });
        stored::delete_tombstone(writes, key);
    }
}

/// Maximum age of the state that a checkpoint may describe, in log entries. For each of these entries, the node keeps the state's two
/// hashes of 2 KiB each, which takes 2 MiB in total.
pub(crate) const RECENT_ENTRIES: usize = 512;
