//! The format of the state on disk and in snapshots. A state that is read back is hashed again, and the hashes are compared.

use super::index::{Index, Slot, Stands};
use super::outcomes::Outcomes;
use super::{ConfigChain, Machine, Soundness};
use crate::Fatal;
use bytes::Bytes;
use claviger_core::cluster_config::SignedConfig;
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::crypto;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::member_list::{MemberList, SignedGenesis};
use claviger_core::name::{Digest, Lineage, TxnId};
use claviger_core::record::{Collection, RecordKey, Table, Version};
use claviger_core::state::{
    AppliedState, Element, Hashes, Remembered, STATE_KEY, Sum, collection_key, is_remembered, outcome_key,
    split_record, tombstone_key,
};
use claviger_core::txn::{Outcome, Put};
use claviger_env::disk::{self, DiskFailed, Pair, Reading, Space};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Key of this replica's [`Soundness`].
const SOUNDNESS: &[u8] = b"l";
/// Domain separator of [`bound_to`].
const BESIDE_DOMAIN: &[u8] = b"claviger/v1/beside\0";
/// Highest revision and `txn_count` that are accepted. No cluster gets that far, and adding one must not overflow.
const COUNT_MAX: u64 = 1 << 62;
/// Pairs read at a time.
const SCAN_PAIRS: usize = 1_024;

/// True for data that concerns only this replica and stays out of snapshots.
pub(crate) fn is_own(space: Space, key: &[u8]) -> bool {
    space == Space::Machine && key == SOUNDNESS
}

/// True if this key can belong to a replicated state. Other pairs are not accepted from another node, because no hash covers them.
pub(crate) fn is_of_state(space: Space, key: &[u8]) -> bool {
    match space {
        Space::Records => RecordKey::from_bytes(key).is_ok(),
        Space::Machine => is_remembered(key),
        _ => false,
    }
}

/// Why stored state was not accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LoadFailed {
    Disk(DiskFailed),
    /// It is not a valid state of this cluster. Names what is wrong.
    Damaged(&'static str),
    /// This release cannot read states of this feature level.
    NewerRelease(FeatureLevel),
}

impl From<DiskFailed> for LoadFailed {
    fn from(failed: DiskFailed) -> Self {
        LoadFailed::Disk(failed)
    }
}

impl From<LoadFailed> for Fatal {
    fn from(failed: LoadFailed) -> Self {
        match failed {
            LoadFailed::Disk(failed) => Fatal::Disk(failed),
            LoadFailed::Damaged(what) => Fatal::Damaged(what),
            LoadFailed::NewerRelease(found) => Fatal::NewerRelease(found),
        }
    }
}

impl From<Malformed> for LoadFailed {
    fn from(_: Malformed) -> Self {
        LoadFailed::Damaged("a stored value does not have its format")
    }
}

impl Machine {
    /// Reads this replica's state and [`Soundness`], and hashes everything again. Fails if the hashes differ from the stored ones, or if the
    /// config chain does not begin at the pinned lineage.
    pub fn load(reading: &dyn Reading, pinned: Option<Lineage>) -> Result<Machine, LoadFailed> {
        let (machine, sound) = Machine::gather(reading, pinned)?;
        if !sound {
            return Err(LoadFailed::Damaged("the state does not match its hash"));
        }
        let own = reading.read(Space::Machine, SOUNDNESS)?;
        let wanted = state_in(reading)?.map(|state| soundness_value(&machine.soundness, &state));
        if own.as_deref() == wanted.as_deref() {
            Ok(machine)
        } else {
            Err(LoadFailed::Damaged("the record of the replica's own checks"))
        }
    }

    /// Reads a state, this replica's own or a received one. The flag is true if its hashes match the stored ones. Fails if the config chain
    /// does not begin at the pinned lineage.
    pub fn gather(reading: &dyn Reading, pinned: Option<Lineage>) -> Result<(Machine, bool), LoadFailed> {
        let mut loading = Loading { feature_level: readable_level(reading)?, ..Loading::default() };
        scan_all(reading, Space::Records, |pair| loading.record(pair))?;
        scan_all(reading, Space::Machine, |pair| loading.memory(pair))?;
        let machine = loading.finish(pinned)?;
        let Some(stored) = state_in(reading)? else {
            let nothing = machine.place == AppliedState::default();
            return if nothing { Ok((machine, true)) } else { Err(LoadFailed::Damaged("the state's end is missing")) };
        };
        let sound = stored == machine.state();
        Ok((machine, sound))
    }

    /// The position of the state, with its hashes.
    pub fn sum(&self) -> Sum {
        self.hashes.sum(self.place)
    }

    /// Stores the position of the state with its hashes, and this replica's [`Soundness`]. Returns the bytes to which [`bound_to`] binds other
    /// data.
    pub fn store_state(&self, writes: &mut disk::Batch) -> Vec<u8> {
        let state = self.state();
        writes.put(Space::Machine, STATE_KEY, state.clone());
        writes.put(Space::Machine, SOUNDNESS, soundness_value(&self.soundness, &state));
        state
    }

    /// Records that the state was installed from a snapshot as of `index`, which contained its position. Returns the same as
    /// [`Machine::store_state`].
    pub fn store_installed(&mut self, index: u64, agreed: Option<u64>, writes: &mut disk::Batch) -> Vec<u8> {
        self.soundness = Soundness { agreed, installed: Some(index), vouched: None };
        let state = self.state();
        writes.put(Space::Machine, SOUNDNESS, soundness_value(&self.soundness, &state));
        state
    }

    fn state(&self) -> Vec<u8> {
        self.sum().to_bytes()
    }
}

/// The feature level of a state. Fails if this release cannot read it. Check it first: everything else may have unknown formats.
pub(crate) fn readable_level(reading: &dyn Reading) -> Result<FeatureLevel, LoadFailed> {
    let Some(stored) = reading.read(Space::Records, &FeatureLevel::key().to_array())? else {
        return Ok(FeatureLevel::FIRST);
    };
    let level = FeatureLevel::from_bytes(split_record(&stored)?.1)?;
    if level > FeatureLevel::SUPPORTED { Err(LoadFailed::NewerRelease(level)) } else { Ok(level) }
}

/// A state while it is being read.
#[derive(Default)]
struct Loading {
    feature_level: FeatureLevel,
    place: AppliedState,
    index: Index,
    collections: BTreeMap<Collection, Version>,
    tombstones: Vec<(u64, RecordKey, Version)>,
    outcomes: Outcomes,
    hashes: Hashes,
    soundness: Soundness,
    genesis: Option<SignedGenesis>,
    links: Vec<SignedConfig>,
    roster: Option<MemberList>,
}

impl Loading {
    fn record(&mut self, (key, stored): Pair) -> Result<(), LoadFailed> {
        let key = RecordKey::from_bytes(&key)?;
        let (version, value) = split_record(&stored)?;
        let digest = crypto::sha256(&[value]);
        self.hashes.add(Element::Record { key: &key, version, digest: &digest });
        self.index.set(key, Slot { version, stands: Stands::Record(digest) });
        match key.table {
            Table::Genesis => self.genesis = Some(SignedGenesis::from_bytes(value)?),
            Table::ClusterConfig => self.links.push(SignedConfig::from_bytes(value)?),
            Table::MemberList => self.roster = Some(MemberList::from_bytes(value)?),
            _ => (), // the state machine interprets no other table
        }
        Ok(())
    }

    fn memory(&mut self, (key, stored): Pair) -> Result<(), LoadFailed> {
        let remembered = Remembered::read(&key, &stored)?;
        if let Some(element) = remembered.element() {
            self.hashes.add(element);
        }
        match remembered {
            Remembered::Collection(collection, version) => drop(self.collections.insert(collection, version)),
            Remembered::Outcome(txn_count, id, outcome) => self.outcome(txn_count, id, outcome)?,
            Remembered::Tombstone(key, version, txn_count) => self.tombstone(key, version, txn_count)?,
            Remembered::State(sum) => self.state(&sum)?,
            Remembered::Beside if key == SOUNDNESS => self.soundness(Reader::new(&stored))?,
            Remembered::Beside => (), // the position in the log, which `raft/store.rs` reads
        }
        Ok(())
    }

    fn outcome(&mut self, txn_count: u64, id: TxnId, outcome: Outcome) -> Result<(), LoadFailed> {
        let first = self.outcomes.insert(txn_count, id, outcome);
        if first { Ok(()) } else { Err(LoadFailed::Damaged("a transaction has two outcomes")) }
    }

    fn tombstone(&mut self, key: RecordKey, version: Version, txn_count: u64) -> Result<(), LoadFailed> {
        self.tombstones.push((txn_count, key, version));
        match self.index.set(key, Slot { version, stands: Stands::Tombstone(txn_count) }) {
            None => Ok(()),
            Some(_) => Err(LoadFailed::Damaged("a record stands where a tombstone does")),
        }
    }

    /// The hashes are compared after everything was read.
    fn state(&mut self, sum: &Sum) -> Result<(), LoadFailed> {
        self.place = sum.place;
        if self.place.sequence.max(self.place.txn_count) > COUNT_MAX {
            return Err(LoadFailed::Damaged("the state's counters are too high"));
        }
        Ok(())
    }

    fn soundness(&mut self, mut v: Reader<'_>) -> Result<(), LoadFailed> {
        let mut position = || Ok::<_, Malformed>(if v.bool()? { Some(v.u64()?) } else { None });
        self.soundness = Soundness { agreed: position()?, installed: position()?, vouched: None };
        // `Machine::load` compares the whole value, when the state is known.
        Digest::read(&mut v)?;
        Ok(v.end()?)
    }

    fn finish(mut self, pinned: Option<Lineage>) -> Result<Machine, LoadFailed> {
        self.tombstones.sort_unstable();
        let chain = match (self.genesis, self.roster) {
            (None, None) => ConfigChain::default(),
            (Some(genesis), Some(roster)) => {
                ConfigChain::walk(genesis, self.links, roster).map_err(LoadFailed::Damaged)?
            }
            _ => return Err(LoadFailed::Damaged("genesis or roster is missing")),
        };
        if chain.lineage().is_some_and(|found| pinned != Some(found)) {
            return Err(LoadFailed::Damaged("the state is of another cluster"));
        }
        Ok(Machine {
            pinned,
            place: self.place,
            index: Arc::new(self.index),
            collections: self.collections,
            tombstones: VecDeque::from(self.tombstones),
            outcomes: self.outcomes,
            chain: Arc::new(chain),
            feature_level: self.feature_level,
            hashes: self.hashes,
            recent: VecDeque::new(),
            soundness: self.soundness,
            seats: Vec::new(),
        })
    }
}

/// Reads all pairs of a space in order.
pub(crate) fn scan_all(
    reading: &dyn Reading,
    space: Space,
    mut each: impl FnMut(Pair) -> Result<(), LoadFailed>,
) -> Result<(), LoadFailed> {
    let mut from = Vec::new();
    loop {
        let pairs = reading.scan(space, &from, None, SCAN_PAIRS)?;
        let Some((last, _)) = pairs.last() else { return Ok(()) };
        from = [last, &[0][..]].concat();
        pairs.into_iter().try_for_each(&mut each)?;
    }
}

pub(super) fn put_record(writes: &mut disk::Batch, put: &Put, version: Version) {
    let value = [&version.to_be_bytes()[..], &put.value].concat();
    writes.put(Space::Records, put.key.to_array().to_vec(), value);
}

pub(super) fn delete_record(writes: &mut disk::Batch, key: &RecordKey) {
    writes.delete(Space::Records, key.to_array().to_vec());
}

pub(super) fn put_tombstone(writes: &mut disk::Batch, key: &RecordKey, version: Version, txn_count: u64) {
    let value = [version.to_be_bytes(), txn_count.to_be_bytes()].concat();
    writes.put(Space::Machine, tombstone_key(key), value);
}

pub(super) fn delete_tombstone(writes: &mut disk::Batch, key: &RecordKey) {
    writes.delete(Space::Machine, tombstone_key(key));
}

pub(super) fn put_collection(writes: &mut disk::Batch, collection: &Collection, version: Version) {
    writes.put(Space::Machine, collection_key(collection), version.to_be_bytes().to_vec());
}

pub(super) fn put_outcome(writes: &mut disk::Batch, txn_count: u64, id: &TxnId, outcome: &Outcome) {
    writes.put(Space::Machine, outcome_key(txn_count, id), outcome.to_bytes());
}

pub(super) fn delete_outcome(writes: &mut disk::Batch, txn_count: u64, id: &TxnId) {
    writes.delete(Space::Machine, outcome_key(txn_count, id));
}

/// The stored form of [`Soundness`], bound to its state, so that an older value beside a newer state is detected.
fn soundness_value(soundness: &Soundness, state: &[u8]) -> Vec<u8> {
    let mut w = Writer::default();
    for position in [soundness.agreed, soundness.installed] {
        w.bool(position.is_some());
        if let Some(index) = position {
            w.u64(index);
        }
    }
    let value = w.into_bytes();
    let bound = bound_to(state, &[SOUNDNESS, &value]);
    [&value[..], &bound.0].concat()
}

/// The encoded [`Sum`] of a stored state, if there is one.
pub(crate) fn state_in(reading: &dyn Reading) -> Result<Option<Bytes>, DiskFailed> {
    reading.read(Space::Machine, STATE_KEY)
}

/// Binds data that is not part of a state to the state with which it was stored: SHA-256 over both.
pub(crate) fn bound_to(state: &[u8], parts: &[&[u8]]) -> Digest {
    let digests: Vec<u8> = parts.iter().flat_map(|part| crypto::sha256(&[part]).0).collect();
    crypto::sha256(&[BESIDE_DOMAIN, &crypto::sha256(&[state]).0, &digests])
}
