//! The format of the state on disk and in snapshots. A state that is read back is hashed again, and the hashes are compared.

use super::index::{IndexSlot, NewSlots, SlotContent, VersionIndex};
use super::outcomes::TxnOutcomes;
use super::{ConfigChain, StateMachine, StateVerification};
use crate::FatalError;
use bytes::Bytes;
use claviger_core::cluster::config::SignedConfig;
use claviger_core::cluster::member_list::{MemberList, SignedGenesis};
use claviger_core::cluster::state::{
    AppliedState, HashElement, MachineEntry, STATE_KEY, StateHashes, StateSummary, is_state_entry_key,
    split_version_and_value, storage_key_of_collection_version, storage_key_of_tombstone, storage_key_of_txn_outcome,
};
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::crypto;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Digest, Lineage, TxnId};
use claviger_core::record::{Collection, RecordKey, Table, Version};
use claviger_core::txn::{Put, TxnOutcome};
use claviger_env::disk::{self, DiskFailed, DiskReader, KeyValue, Space};
use claviger_env::runtime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Key of this replica's [`StateVerification`].
const VERIFICATION_KEY: &[u8] = b"l";
/// Domain separator of [`digest_bound_to_state`].
const BESIDE_DOMAIN: &[u8] = b"claviger/v1/beside\0";
/// Highest accepted value for the revision and for `txn_count`. No real cluster reaches it. The limit ensures that an increment cannot
/// overflow.
const COUNT_MAX: u64 = 1 << 62;
/// Number of key-value pairs that are read at a time.
const SCAN_PAIRS: usize = 1_024;
/// Maximum number of threads that hash records. They take turns reading, so more threads would only wait.
const LOAD_THREADS_MAX: usize = 4;
const RECORD_AT_TOMBSTONE: &str = "a record is stored both as present and as deleted";

/// True for data that concerns only this replica and stays out of snapshots.
pub(crate) fn is_replica_local_key(space: Space, key: &[u8]) -> bool {
    space == Space::Machine && key == VERIFICATION_KEY
}

/// True if this key can belong to a replicated state. Other pairs are not accepted from another node, because no hash covers them.
pub(crate) fn is_replicated_state_key(space: Space, key: &[u8]) -> bool {
    match space {
        Space::Records => RecordKey::from_bytes(key).is_ok(),
        Space::Machine => is_state_entry_key(key),
        _ => false,
    }
}

/// Why stored state was not accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LoadFailed {
    Disk(DiskFailed),
    /// The data is not a valid state of this cluster. The text says what is wrong.
    Damaged(String),
    /// This release cannot read states of this feature level.
    NewerRelease(FeatureLevel),
}

impl From<DiskFailed> for LoadFailed {
    fn from(failed: DiskFailed) -> Self {
        LoadFailed::Disk(failed)
    }
}

impl From<LoadFailed> for FatalError {
    fn from(failed: LoadFailed) -> Self {
        match failed {
            LoadFailed::Disk(failed) => FatalError::Disk(failed),
            LoadFailed::Damaged(what) => FatalError::Damaged(what),
            LoadFailed::NewerRelease(found) => FatalError::NewerRelease(found),
        }
    }
}

impl From<Malformed> for LoadFailed {
    fn from(cause: Malformed) -> Self {
        LoadFailed::Damaged(format!("the stored state cannot be decoded: {cause}"))
    }
}

/// A state that was read and hashed again.
pub(crate) struct LoadedState {
    pub machine: StateMachine,
    /// True if the recomputed hashes match the stored hashes.
    pub hashes_match: bool,
}

/// Describes an entry that cannot be decoded, by its database key. The key reveals no names, because it contains only hashes and
/// numbers.
pub(super) fn describe_undecodable_entry(key: &[u8], cause: Malformed) -> String {
    let key: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("the state entry with the key {key} cannot be decoded: {cause}")
}

impl StateMachine {
    /// Reads this replica's state and [`StateVerification`], and hashes everything again. Fails if the hashes differ from the stored ones, or if the
    /// config chain does not begin at the pinned lineage.
    pub fn load_and_verify(disk_reader: &dyn DiskReader, pinned: Option<Lineage>) -> Result<StateMachine, LoadFailed> {
        let LoadedState { machine, hashes_match } = StateMachine::read_state_and_compare_hashes(disk_reader, pinned)?;
        if !hashes_match {
            return Err(LoadFailed::Damaged("the state does not match its hash".into()));
        }

        let own = disk_reader.read(Space::Machine, VERIFICATION_KEY)?;
        let wanted =
            read_encoded_state_summary(disk_reader)?.map(|state| encode_verification(&machine.verification, &state));
        if own.as_deref() == wanted.as_deref() {
            Ok(machine)
        } else {
            Err(LoadFailed::Damaged("the record of this node's state checks does not match the state".into()))
        }
    }

    /// Reads a state, which is either this replica's own state or a received snapshot. Fails if the config chain does not begin at the
    /// pinned lineage.
    pub fn read_state_and_compare_hashes(
        disk_reader: &dyn DiskReader,
        pinned: Option<Lineage>,
    ) -> Result<LoadedState, LoadFailed> {
        let mut loader =
            StateLoader { feature_level: read_supported_feature_level(disk_reader)?, ..StateLoader::default() };
        loader.load_config_chain(disk_reader)?;

        let pages = Mutex::new(Pages::of_space(disk_reader, Space::Records));
        // The entries in `Space::Machine` must be loaded in order, so the first thread loads all of them.
        let untaken = Mutex::new(Some(&mut loader));
        let load = || {
            let taken = untaken.lock().take();
            if let Some(loader) = taken {
                for_each_pair_in_space(disk_reader, Space::Machine, |(key, stored)| {
                    loader.load_machine_entry(&key, &stored)
                })?;
            }
            index_and_hash_records(&pages)
        };

        let mut new_slots = Vec::new();
        for loaded in runtime::run_on_all_processors(LOAD_THREADS_MAX, load) {
            let (slots, hashes) = loaded?;
            new_slots.push(slots);
            loader.hashes.merge(hashes);
        }
        if !loader.index.add_all(new_slots) {
            return Err(LoadFailed::Damaged(RECORD_AT_TOMBSTONE.into()));
        }

        let machine = loader.verify_chain_and_build_machine(pinned)?;
        let Some(stored) = read_encoded_state_summary(disk_reader)? else {
            if machine.applied_state != AppliedState::default() {
                return Err(LoadFailed::Damaged("the state's summary record is missing".into()));
            }
            return Ok(LoadedState { machine, hashes_match: true });
        };

        let hashes_match = stored == machine.encode_state_summary();
        Ok(LoadedState { machine, hashes_match })
    }

    /// The position of the state, with its hashes.
    pub fn state_summary(&self) -> StateSummary {
        self.hashes.summarize(self.applied_state)
    }

    /// Stores the state summary (position and hashes) and this replica's [`StateVerification`]. Returns the encoded summary, which
    /// [`digest_bound_to_state`] uses to bind other data to this state.
    pub fn store_summary_and_verification(&self, writes: &mut disk::Batch) -> Vec<u8> {
        let state = self.encode_state_summary();
        writes.put(Space::Machine, STATE_KEY, state.clone());
        writes.put(Space::Machine, VERIFICATION_KEY, encode_verification(&self.verification, &state));
        state
    }

    /// Records that the state was installed from a snapshot as of `index`. The snapshot already contained the state's position.
    /// Returns the same bytes as [`StateMachine::store_summary_and_verification`].
    pub fn mark_snapshot_installed(&mut self, index: u64, agreed: Option<u64>, writes: &mut disk::Batch) -> Vec<u8> {
        self.verification = StateVerification { agreed, installed: Some(index), confirmed: None };
        let state = self.encode_state_summary();
        writes.put(Space::Machine, VERIFICATION_KEY, encode_verification(&self.verification, &state));
        state
    }

    fn encode_state_summary(&self) -> Vec<u8> {
        self.state_summary().to_bytes()
    }
}

/// Reads the feature level of a state. Fails if this release does not support that level. Call this first, because all other data may
/// have unknown formats.
pub(crate) fn read_supported_feature_level(disk_reader: &dyn DiskReader) -> Result<FeatureLevel, LoadFailed> {
    let Some(stored) = disk_reader.read(Space::Records, &FeatureLevel::record_key().to_array())? else {
        return Ok(FeatureLevel::FIRST);
    };

    let level = FeatureLevel::from_bytes(split_version_and_value(&stored)?.1)?;
    if level > FeatureLevel::SUPPORTED { Err(LoadFailed::NewerRelease(level)) } else { Ok(level) }
}

/// A state while it is being read.
#[derive(Default)]
struct StateLoader {
    feature_level: FeatureLevel,
    applied_state: AppliedState,
    index: Arc<VersionIndex>,
    collections: BTreeMap<Collection, Version>,
    tombstones: Vec<(u64, RecordKey, Version)>,
    outcomes: TxnOutcomes,
    hashes: StateHashes,
    verification: StateVerification,
    genesis: Option<SignedGenesis>,
    configs: Vec<SignedConfig>,
    member_list: Option<MemberList>,
}

/// Processes pages of records until no page is left. Returns the index slots and the hashes of those records.
fn index_and_hash_records(pages: &Mutex<Pages<'_>>) -> Result<(NewSlots, StateHashes), LoadFailed> {
    let mut slots = NewSlots::default();
    let mut hashes = StateHashes::default();

    loop {
        let Some(page) = pages.lock().next() else { return Ok((slots, hashes)) };

        for (key, stored) in page? {
            let damaged = |cause| LoadFailed::Damaged(describe_undecodable_entry(&key, cause));
            let (version, value) = split_version_and_value(&stored).map_err(damaged)?;
            let key = RecordKey::from_bytes(&key).map_err(damaged)?;
            let digest = crypto::sha256(&[value]);
            hashes.add(HashElement::Record { key: &key, version, digest: &digest });
            slots.push(key, IndexSlot { version, content: SlotContent::Record(digest) });
        }
    }
}

impl StateLoader {
    /// Loads the config chain. Its tables are the only tables that the state machine interprets.
    fn load_config_chain(&mut self, disk_reader: &dyn DiskReader) -> Result<(), LoadFailed> {
        let values =
            |table: Table| disk_reader.scan(Space::Records, &[table as u8], Some(&[table as u8 + 1]), usize::MAX);

        for (_, stored) in values(Table::Genesis)? {
            self.genesis = Some(SignedGenesis::from_bytes(split_version_and_value(&stored)?.1)?);
        }
        for (_, stored) in values(Table::ClusterConfig)? {
            self.configs.push(SignedConfig::from_bytes(split_version_and_value(&stored)?.1)?);
        }
        for (_, stored) in values(Table::MemberList)? {
            self.member_list = Some(MemberList::from_bytes(split_version_and_value(&stored)?.1)?);
        }
        Ok(())
    }

    fn load_machine_entry(&mut self, key: &[u8], stored: &[u8]) -> Result<(), LoadFailed> {
        let remembered = MachineEntry::parse_pair(key, stored)
            .map_err(|cause| LoadFailed::Damaged(describe_undecodable_entry(key, cause)))?;
        if let Some(element) = remembered.hash_element() {
            self.hashes.add(element);
        }

        match remembered {
            MachineEntry::Collection(collection, version) => drop(self.collections.insert(collection, version)),
            MachineEntry::Outcome(txn_count, id, outcome) => self.load_outcome(txn_count, id, outcome)?,
            MachineEntry::Tombstone(key, version, txn_count) => self.load_tombstone(key, version, txn_count)?,
            MachineEntry::State(sum) => self.load_state_summary(&sum)?,
            MachineEntry::NotInState if key == VERIFICATION_KEY => self.load_verification(Reader::new(stored))?,
            MachineEntry::NotInState => (), // the position in the log, which `raft/store.rs` reads
        }
        Ok(())
    }

    fn load_outcome(&mut self, txn_count: u64, id: TxnId, outcome: TxnOutcome) -> Result<(), LoadFailed> {
        let first = self.outcomes.insert(txn_count, id, outcome);
        if first { Ok(()) } else { Err(LoadFailed::Damaged("a transaction has two outcomes".into())) }
    }

    fn load_tombstone(&mut self, key: RecordKey, version: Version, txn_count: u64) -> Result<(), LoadFailed> {
        self.tombstones.push((txn_count, key, version));
        match self.index.set(key, IndexSlot { version, content: SlotContent::Tombstone(txn_count) }) {
            None => Ok(()),
            Some(_) => Err(LoadFailed::Damaged(RECORD_AT_TOMBSTONE.into())),
        }
    }

    /// Loads the position from the summary. The summary's hashes are compared later, after the whole state has been read.
    fn load_state_summary(&mut self, sum: &StateSummary) -> Result<(), LoadFailed> {
        self.applied_state = sum.applied;
        if self.applied_state.revision.max(self.applied_state.txn_count) > COUNT_MAX {
            return Err(LoadFailed::Damaged("the state's counters are too high".into()));
        }
        Ok(())
    }

    fn load_verification(&mut self, mut v: Reader<'_>) -> Result<(), LoadFailed> {
        let mut position = || Ok::<_, Malformed>(if v.bool()? { Some(v.u64()?) } else { None });
        self.verification = StateVerification { agreed: position()?, installed: position()?, confirmed: None };
        // Skip the digest here. `StateMachine::load_and_verify` checks the whole value once the state is loaded.
        Digest::read(&mut v)?;
        Ok(v.expect_end()?)
    }

    fn verify_chain_and_build_machine(mut self, pinned_lineage: Option<Lineage>) -> Result<StateMachine, LoadFailed> {
        self.tombstones.sort_unstable();
        self.hashes.flush();

        let chain = match (self.genesis, self.member_list) {
            (None, None) => ConfigChain::default(),
            (Some(genesis), Some(member_list)) => ConfigChain::verify_from_genesis(genesis, self.configs, member_list)
                .map_err(|why| LoadFailed::Damaged(why.into()))?,
            _ => return Err(LoadFailed::Damaged("the genesis or the member list is missing".into())),
        };
        if chain.lineage().is_some_and(|found| pinned_lineage != Some(found)) {
            return Err(LoadFailed::Damaged("the state belongs to another cluster".into()));
        }

        Ok(StateMachine {
            pinned_lineage,
            applied_state: self.applied_state,
            index: self.index,
            collections: self.collections,
            tombstones: VecDeque::from(self.tombstones),
            outcomes: self.outcomes,
            chain: Arc::new(chain),
            feature_level: self.feature_level,
            hashes: self.hashes,
            recent: VecDeque::new(),
            verification: self.verification,
            voter_sets: Vec::new(),
        })
    }
}

/// Reads all pairs of a space in order.
pub(crate) fn for_each_pair_in_space(
    disk_reader: &dyn DiskReader,
    space: Space,
    mut each: impl FnMut(KeyValue) -> Result<(), LoadFailed>,
) -> Result<(), LoadFailed> {
    Pages::of_space(disk_reader, space).try_for_each(|page| page?.into_iter().try_for_each(&mut each))
}

/// Iterates over the key-value pairs of a space in order, [`SCAN_PAIRS`] at a time. The iteration ends after an error.
struct Pages<'a> {
    disk_reader: &'a dyn DiskReader,
    space: Space,
    from: Option<Vec<u8>>,
}

impl Pages<'_> {
    fn of_space(disk_reader: &dyn DiskReader, space: Space) -> Pages<'_> {
        Pages { disk_reader, space, from: Some(Vec::new()) }
    }
}

impl Iterator for Pages<'_> {
    type Item = Result<Vec<KeyValue>, DiskFailed>;

    fn next(&mut self) -> Option<Self::Item> {
        let page = self.disk_reader.scan(self.space, &self.from.take()?, None, SCAN_PAIRS);
        if let Ok(pairs) = &page {
            self.from = Some([&pairs.last()?.0, &[0][..]].concat());
        }
        Some(page)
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
    writes.put(Space::Machine, storage_key_of_tombstone(key), value);
}

pub(super) fn delete_tombstone(writes: &mut disk::Batch, key: &RecordKey) {
    writes.delete(Space::Machine, storage_key_of_tombstone(key));
}

pub(super) fn put_collection_version(writes: &mut disk::Batch, collection: &Collection, version: Version) {
    writes.put(Space::Machine, storage_key_of_collection_version(collection), version.to_be_bytes().to_vec());
}

pub(super) fn put_outcome(writes: &mut disk::Batch, txn_count: u64, id: &TxnId, outcome: &TxnOutcome) {
    writes.put(Space::Machine, storage_key_of_txn_outcome(txn_count, id), outcome.to_bytes());
}

pub(super) fn delete_outcome(writes: &mut disk::Batch, txn_count: u64, id: &TxnId) {
    writes.delete(Space::Machine, storage_key_of_txn_outcome(txn_count, id));
}

/// Encodes [`StateVerification`] for storage. The value is bound to its state, so that an old value stored with a newer state is
/// detected.
fn encode_verification(verification: &StateVerification, state: &[u8]) -> Vec<u8> {
    let mut w = Writer::default();
    for position in [verification.agreed, verification.installed] {
        w.bool(position.is_some());
        if let Some(index) = position {
            w.u64(index);
        }
    }

    let value = w.into_bytes();
    let bound = digest_bound_to_state(state, &[VERIFICATION_KEY, &value]);
    [&value[..], &bound.0].concat()
}

/// The encoded [`StateSummary`] of a stored state, if there is one.
pub(crate) fn read_encoded_state_summary(disk_reader: &dyn DiskReader) -> Result<Option<Bytes>, DiskFailed> {
    disk_reader.read(Space::Machine, STATE_KEY)
}

/// Returns a SHA-256 over `state` and `parts`. The digest binds data that is outside the state (`parts`) to the state that it was
/// stored with.
pub(crate) fn digest_bound_to_state(state: &[u8], parts: &[&[u8]]) -> Digest {
    let digests: Vec<u8> = parts.iter().flat_map(|part| crypto::sha256(&[part]).0).collect();
    crypto::sha256(&[BESIDE_DOMAIN, &crypto::sha256(&[state]).0, &digests])
}
