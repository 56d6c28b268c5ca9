//! The state machine: it applies batches of transactions deterministically. It verifies the signature, compares preconditions, and writes
//! or refuses; it does not interpret anything else. So a sealed node can apply entries, and two releases cannot decide differently. It
//! uses no clock, randomness or network, and returns its writes as a disk batch.
//!
//! Every replica that applies the same log gets the same state. Checkpoints verify that.

mod index;
mod outcomes;
mod stored;
#[cfg(test)]
pub(crate) mod tests;
mod view;

pub(crate) use claviger_core::config_chain::{ConfigChain, lineage_of};
pub(crate) use claviger_core::state::{AppliedState, Sum};
pub(crate) use index::Index;
pub(crate) use stored::{LoadFailed, bound_to, is_of_state, is_own, readable_level, scan_all, state_in};
pub use view::LedgerView;
pub(crate) use view::Published;

use claviger_core::codec::Canonical;
use claviger_core::crypto;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::mutation;
use claviger_core::name::{Lineage, NodeId, TxnId};
use claviger_core::record::{Collection, RecordKey, Table, Version, numbers_begin_above};
use claviger_core::state::{Element, Hashes};
use claviger_core::txn::{
    Batch, Checkpoint, Conflict, Effect, Outcome, Precondition, Put, SignedBatch, TURNS_KEPT, Txn, TxnKey,
};
use claviger_env::disk;
use index::{Slot, Stands};
use outcomes::Outcomes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// What this replica knows about the correctness of its own state. Part of neither the replicated state nor of snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Soundness {
    /// Log index at which a checkpoint last confirmed this state.
    pub agreed: Option<u64>,
    /// Log index of the last installed snapshot.
    pub installed: Option<u64>,
    /// Log index at which the voters reported the same state. Not stored: after a restart they are asked again.
    pub vouched: Option<u64>,
}

impl Soundness {
    /// True if no snapshot was installed since a checkpoint last confirmed this state.
    pub fn proven(&self) -> bool {
        self.installed <= self.agreed
    }

    /// True if the node may be unsealed: its state is proven, or the voters have confirmed it.
    pub fn trusted(&self) -> bool {
        self.proven() || self.installed <= self.vouched
    }
}

/// The effects of one log entry.
#[derive(Default)]
pub(crate) struct Applied {
    /// Records that were put or deleted.
    pub changed: Vec<RecordKey>,
    /// The outcome of each transaction, and of those that were cancelled by another one.
    pub outcomes: Vec<(TxnId, Outcome)>,
}

/// Why a whole entry was skipped. It does not change the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ignored {
    /// It is no signed batch.
    Malformed,
    /// It belongs to another cluster, or to another generation of this one.
    Foreign,
    /// It is not signed by a transaction key of this cluster.
    Forged,
    /// The first batch of a cluster must be its init, and no later one may be.
    OutOfPlace,
}

/// This replica's state differs from a signed checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Diverged {
    /// Log index of the state that the checkpoint describes.
    pub index: u64,
}

/// The replicated state, in memory except for the values of records.
pub(crate) struct Machine {
    pinned: Option<Lineage>,
    place: AppliedState,
    index: Arc<Index>,
    collections: BTreeMap<Collection, Version>,
    /// `txn_count`, key and version, ordered by `txn_count`.
    tombstones: VecDeque<(u64, RecordKey, Version)>,
    outcomes: Outcomes,
    chain: Arc<ConfigChain>,
    feature_level: FeatureLevel,
    hashes: Hashes,
    recent: VecDeque<(u64, AppliedState, Hashes)>,
    soundness: Soundness,
    seats: Seats,
}

/// Raft's voters as of the last applied entry: two sets during joint consensus.
pub(crate) type Seats = Vec<BTreeSet<NodeId>>;

impl Machine {
    /// Applies the entry at `index` and adds its writes to `writes`. The caller stores them, and then shows the new state to readers.
    pub fn apply(
        &mut self,
        index: u64,
        entry: &[u8],
        writes: &mut disk::Batch,
    ) -> Result<Result<Applied, Ignored>, Diverged> {
        let Ok(signed) = SignedBatch::from_bytes(entry) else {
            return Ok(Err(Ignored::Malformed));
        };
        if let Err(ignored) = admit(self.pinned, &self.chain, &signed) {
            return Ok(Err(ignored));
        }
        let mut run = Run { machine: self, index, signer: signed.batch.signer, writes, applied: Applied::default() };
        for txn in &signed.batch.txns {
            run.txn(txn)?;
        }
        let mut applied = run.applied;
        applied.changed.sort_unstable();
        applied.changed.dedup();
        Ok(Ok(applied))
    }

    /// Must follow every entry, even one that was skipped. Remembers the state as of `index` for later checkpoints.
    pub fn close(&mut self, index: u64) {
        if self.recent.len() == RECENT_ENTRIES {
            self.recent.pop_front();
        }
        self.recent.push_back((index, self.place, self.hashes.clone()));
    }

    /// A checkpoint of the state after the last entry.
    pub fn checkpoint(&self) -> Option<Checkpoint> {
        let (index, place, hashes) = self.recent.back()?;
        Some(hashes.checkpoint(*index, place))
    }

    /// A checkpoint of the state as of entry `index`, if that is one of the last [`RECENT_ENTRIES`].
    pub fn checkpoint_at(&self, index: u64) -> Option<Checkpoint> {
        let (_, place, hashes) = self.recent.iter().rev().find(|(at, ..)| *at == index)?;
        Some(hashes.checkpoint(index, place))
    }

    /// For the simulator: changes the hashes in memory, as a flipped bit would.
    #[cfg(feature = "mutants")]
    pub fn stray(&mut self) {
        self.hashes.add(Element::Outcome { txn_count: 0, id: &TxnId([0xff; 16]), outcome: &Outcome::Accepted(0) });
    }

    /// True if a cluster init was applied.
    pub fn begun(&self) -> bool {
        self.place != AppliedState::default() || self.chain.head().is_some()
    }

    pub fn place(&self) -> AppliedState {
        self.place
    }

    /// Genesis, config chain and member list.
    pub fn chain(&self) -> &Arc<ConfigChain> {
        &self.chain
    }

    /// The feature level decides which replicated formats the cluster may write.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    pub fn index(&self) -> &Arc<Index> {
        &self.index
    }

    /// The outcome of a transaction, if it is still remembered.
    pub fn outcome(&self, id: &TxnId) -> Option<&Outcome> {
        self.outcomes.find(id)
    }

    pub fn soundness(&self) -> Soundness {
        self.soundness
    }

    /// Sets Raft's membership as of the last applied entry. It is the same on every replica.
    pub fn seat(&mut self, seats: Seats) {
        self.seats = seats;
    }

    /// Records that the voters have had the same state as of entry `index`.
    pub fn vouched(&mut self, index: u64) {
        self.soundness.vouched = self.soundness.vouched.max(Some(index));
    }

    /// Sets the lineage of the cluster that this node has initialized or joined.
    pub fn pin(&mut self, lineage: Option<Lineage>) {
        self.pinned = lineage;
    }
}

/// Fails unless a batch belongs to this cluster and is signed by one of its transaction keys.
pub(crate) fn admit(pinned: Option<Lineage>, chain: &ConfigChain, signed: &SignedBatch) -> Result<(), Ignored> {
    let batch = &signed.batch;
    if pinned.is_some_and(|lineage| lineage != batch.lineage) {
        return Err(Ignored::Foreign);
    }
    let Some(head) = chain.head() else {
        return admit_init(signed);
    };
    if batch.lineage != head.header.lineage || batch.generation != head.header.generation {
        return Err(Ignored::Foreign);
    }
    if batch.txns.iter().any(|txn| txn.effect == Effect::Init) {
        return Err(Ignored::OutOfPlace);
    }
    let public = chain.txn_key(batch.signer).ok_or(Ignored::Forged)?;
    verified(signed, TxnKey { number: batch.signer, public })
}

fn admit_init(signed: &SignedBatch) -> Result<(), Ignored> {
    let batch: &Batch = &signed.batch;
    let [txn @ Txn { effect: Effect::Init, .. }] = &batch.txns[..] else {
        return Err(Ignored::OutOfPlace);
    };
    let chain = ConfigChain::init(batch, txn).ok_or(Ignored::Foreign)?;
    let head = chain.head().ok_or(Ignored::Foreign)?;
    verified(signed, head.header.txn_key)
}

fn verified(signed: &SignedBatch, key: TxnKey) -> Result<(), Ignored> {
    let good = crypto::verify_batch(signed, &key) || mutation!(SignatureNotVerified);
    if good { Ok(()) } else { Err(Ignored::Forged) }
}

/// One log entry while it is applied.
struct Run<'a> {
    machine: &'a mut Machine,
    index: u64,
    signer: u32,
    writes: &'a mut disk::Batch,
    applied: Applied,
}

impl Run<'_> {
    fn txn(&mut self, txn: &Txn) -> Result<(), Diverged> {
        if let Some(outcome) = self.machine.outcomes.find(&txn.id) {
            self.applied.outcomes.push((txn.id, outcome.clone()));
            return Ok(());
        }
        self.machine.place.txn_count += 1;
        let outcome = match self.judge(txn) {
            Ok(()) => Outcome::Accepted(self.enact(txn)?),
            Err(conflict) => Outcome::Refused(conflict),
        };
        self.decide(txn.id, outcome);
        self.forget();
        Ok(())
    }

    /// Decides whether the transaction is accepted.
    fn judge(&self, txn: &Txn) -> Result<(), Conflict> {
        let machine = &*self.machine;
        let turns_before = machine.place.txn_count - 1;
        let renewed = machine.chain.head().is_some_and(|head| head.header.txn_key.number != self.signer);
        if renewed && !mutation!(SupersededStillSigns) {
            return Err(Conflict::Superseded);
        }
        if turns_before.saturating_sub(txn.txn_count) > TURNS_KEPT {
            return Err(Conflict::TooOld);
        }
        // Preconditions are checked before `is_valid_txn`: a config that lost a race against another one breaks those
        // rules too, but its signer may decide again.
        self.hold(txn)?;
        if txn.effect == Effect::Records && !self.seated(txn) {
            return Err(Conflict::Moving);
        }
        if txn.txn_count > turns_before || !self.lawful(txn) {
            return Err(Conflict::Unlawful);
        }
        match &txn.effect {
            Effect::Cancel(id) if machine.outcomes.find(id).is_some() => Err(Conflict::Decided),
            Effect::Tick { before, .. } if *before != machine.place.time => Err(Conflict::Time(machine.place.time)),
            Effect::Records | Effect::Reseal | Effect::Init => Ok(()),
            Effect::Cancel(_) | Effect::Tick { .. } | Effect::Checkpoint(_) => Ok(()),
        }
    }

    /// Rules that every honest signer follows.
    fn lawful(&self, txn: &Txn) -> bool {
        let writes = !txn.puts.is_empty() || !txn.deletes.is_empty();
        let effect = match &txn.effect {
            Effect::Init => return txn.relies_on_what_it_writes(), // all else was checked when it was admitted
            Effect::Records => self.machine.chain.follows(txn) && self.raises_level(txn),
            Effect::Reseal => txn.deletes.is_empty() && txn.puts.iter().all(|put| self.is_sealed(&put.key)),
            Effect::Cancel(id) => !writes && *id != txn.id,
            Effect::Tick { before, now } => !writes && (now > before || mutation!(TimeGoesBack)),
            Effect::Checkpoint(c) => !writes && c.index < self.index,
        };
        effect && txn.decided_at <= self.machine.place.time && txn.relies_on_what_it_writes()
    }

    /// True if the transaction raises the feature level, or does not change it.
    fn raises_level(&self, txn: &Txn) -> bool {
        let is_level = |key: &RecordKey| key.table == Table::FeatureLevel;
        let raises = |put: &Put| {
            let level = FeatureLevel::from_bytes(&put.value);
            put.key == FeatureLevel::key() && level.is_ok_and(|level| level > self.machine.feature_level)
        };
        !txn.deletes.iter().any(is_level) && txn.puts.iter().filter(|put| is_level(&put.key)).all(raises)
    }

    /// True if there is a sealed record at `key`.
    fn is_sealed(&self, key: &RecordKey) -> bool {
        let there = self.machine.index.slot(key).is_some_and(|slot| matches!(slot.stands, Stands::Record(_)));
        key.table.sealed() && there
    }

    /// True if Raft's membership, as of the previous entry, matches the voters of the next member list, or those that it names as the voters before.
    /// So Raft never needs a membership that the newest member list does not name.
    fn seated(&self, txn: &Txn) -> bool {
        let (Some(old), Some(chain)) = (self.machine.chain.roster(), self.machine.chain.with(txn)) else { return true };
        let Some(new) = chain.roster().filter(|new| new.epoch != old.epoch) else { return true };
        self.machine.seats.iter().all(|seats| new.seats(seats))
    }

    /// Fails if one of the transaction's preconditions does not hold.
    fn hold(&self, txn: &Txn) -> Result<(), Conflict> {
        let held = txn.preconditions.iter().try_for_each(|precondition| self.holds(precondition));
        if held.is_err() && txn.effect == Effect::Records && mutation!(ReliesNotCompared) {
            return Ok(());
        }
        held
    }

    fn holds(&self, precondition: &Precondition) -> Result<(), Conflict> {
        let machine = &*self.machine;
        match *precondition {
            Precondition::Exact(key, version) => match machine.index.version(&key) {
                found if found == version => Ok(()),
                found => Err(Conflict::Record(key, found)),
            },
            Precondition::AtLeast(time) if machine.place.time >= time => Ok(()),
            Precondition::AtLeast(_) => Err(Conflict::Time(machine.place.time)),
            Precondition::Members(collection, version) => match machine.members_version(&collection) {
                found if found == version => Ok(()),
                found => Err(Conflict::Members(collection, found)),
            },
        }
    }

    fn enact(&mut self, txn: &Txn) -> Result<Version, Diverged> {
        match &txn.effect {
            Effect::Records => self.chain_on(txn),
            Effect::Init => self.init(txn),
            Effect::Reseal => {}
            Effect::Cancel(id) => self.decide(*id, Outcome::Refused(Conflict::Cancelled)),
            Effect::Tick { now, .. } => self.machine.place.time = *now,
            Effect::Checkpoint(checkpoint) => self.compare(checkpoint)?,
        }
        let place = &mut self.machine.place;
        place.sequence = place.sequence.max(numbers_begin_above(self.machine.chain.generation())) + 1;
        let version = place.sequence;
        for put in &txn.puts {
            let kept = (txn.effect == Effect::Reseal).then(|| self.machine.index.version(&put.key));
            self.put(put, kept.unwrap_or(version));
        }
        txn.deletes.iter().for_each(|key| self.delete(*key, version));
        Ok(version)
    }

    fn chain_on(&mut self, txn: &Txn) {
        if let Some(longer) = self.machine.chain.with(txn) {
            self.machine.chain = Arc::new(longer);
        }
    }

    fn init(&mut self, txn: &Txn) {
        let chain = ConfigChain::of_founding(txn).expect("admitted only when its chain could be read");
        self.machine.place.time = chain.initialized_at();
        self.machine.chain = Arc::new(chain);
    }

    /// Compares a checkpoint with the state that this replica remembers. A checkpoint of an older state is skipped.
    fn compare(&mut self, theirs: &Checkpoint) -> Result<(), Diverged> {
        let machine = &mut *self.machine;
        let Some(ours) = machine.checkpoint_at(theirs.index) else { return Ok(()) };
        if ours != *theirs && !mutation!(CheckpointNotCompared) {
            return Err(Diverged { index: theirs.index });
        }
        // `store_state` stores this with the state.
        machine.soundness.agreed = Some(theirs.index);
        Ok(())
    }

    fn put(&mut self, put: &Put, version: Version) {
        let machine = &mut *self.machine;
        if put.key == FeatureLevel::key() {
            machine.feature_level = FeatureLevel::from_bytes(&put.value).unwrap_or(machine.feature_level);
        }
        let digest = crypto::sha256(&[&put.value]);
        let old = machine.index.set(put.key, Slot { version, stands: Stands::Record(digest) });
        if !machine.lose(self.writes, &put.key, old) {
            machine.count_member(self.writes, put.key.collection(), version);
        }
        machine.hashes.add(Element::Record { key: &put.key, version, digest: &digest });
        stored::put_record(self.writes, put, version);
        self.applied.changed.push(put.key);
    }

    fn delete(&mut self, key: RecordKey, version: Version) {
        let machine = &mut *self.machine;
        let txn_count = machine.place.txn_count;
        let old = machine.index.set(key, Slot { version, stands: Stands::Tombstone(txn_count) });
        if machine.lose(self.writes, &key, old) {
            machine.count_member(self.writes, key.collection(), version);
        }
        machine.hashes.add(Element::Tombstone { key: &key, version, txn_count });
        machine.tombstones.push_back((txn_count, key, version));
        stored::put_tombstone(self.writes, &key, version, txn_count);
        self.applied.changed.push(key);
    }

    fn decide(&mut self, id: TxnId, outcome: Outcome) {
        let machine = &mut *self.machine;
        let txn_count = machine.place.txn_count;
        machine.hashes.add(Element::Outcome { txn_count, id: &id, outcome: &outcome });
        stored::put_outcome(self.writes, txn_count, &id, &outcome);
        assert!(machine.outcomes.insert(txn_count, id, outcome.clone()), "a transaction is decided once");
        self.applied.outcomes.push((id, outcome));
    }

    /// Drops outcomes and tombstones that are too old to matter to any transaction that could still be accepted.
    fn forget(&mut self) {
        let machine = &mut *self.machine;
        let Some(horizon) = machine.place.txn_count.checked_sub(TURNS_KEPT) else { return };
        while let Some((txn_count, id, outcome)) = machine.outcomes.pop_before(horizon) {
            machine.hashes.remove(Element::Outcome { txn_count, id: &id, outcome: &outcome });
            stored::delete_outcome(self.writes, txn_count, &id);
        }
        while machine.tombstones.front().is_some_and(|(txn_count, ..)| *txn_count < horizon) {
            let Some((txn_count, key, version)) = machine.tombstones.pop_front() else { return };
            machine.bury(self.writes, &key, version, txn_count);
        }
    }
}

impl Machine {
    fn members_version(&self, collection: &Collection) -> Version {
        self.collections.get(collection).copied().unwrap_or(0)
    }

    /// Removes the previous record or tombstone at a key from hashes and storage. Returns true if it was a record.
    fn lose(&mut self, writes: &mut disk::Batch, key: &RecordKey, old: Option<Slot>) -> bool {
        match old {
            Some(Slot { version, stands: Stands::Record(digest) }) => {
                self.hashes.remove(Element::Record { key, version, digest: &digest });
                stored::delete_record(writes, key);
                true
            }
            Some(Slot { version, stands: Stands::Tombstone(txn_count) }) => {
                self.hashes.remove(Element::Tombstone { key, version, txn_count });
                stored::delete_tombstone(writes, key);
                false
            }
            None => false,
        }
    }

    /// Updates the version of a collection when a record is added or removed.
    fn count_member(&mut self, writes: &mut disk::Batch, collection: Collection, version: Version) {
        if let Some(old) = self.collections.insert(collection, version) {
            self.hashes.remove(Element::Collection { collection: &collection, version: old });
        }
        self.hashes.add(Element::Collection { collection: &collection, version });
        stored::put_collection(writes, &collection, version);
    }

    /// Removes a tombstone, unless a record or a later tombstone has replaced it.
    fn bury(&mut self, writes: &mut disk::Batch, key: &RecordKey, version: Version, txn_count: u64) {
        if self.index.slot(key) != Some(Slot { version, stands: Stands::Tombstone(txn_count) }) {
            return;
        }
        self.index.bury(key, self.place.txn_count);
        self.hashes.remove(Element::Tombstone { key, version, txn_count });
        stored::delete_tombstone(writes, key);
    }
}

/// How many entries back a checkpoint may refer to. For each, the state's two hashes of 2 KiB are kept: 2 MiB in total.
pub(crate) const RECENT_ENTRIES: usize = 512;
