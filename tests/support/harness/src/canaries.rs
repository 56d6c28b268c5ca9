//! Derives the secrets in an open node's memory from outside: from the custodians' shares, a snapshot and
//! `docs/formats.md`. A test can then search a process for them.

use crate::ceremony::decrypt_share_file;
use crate::cluster::{ProcessCluster, THRESHOLD};
use crate::error::{ErrorContext, Result};
use claviger_core::cluster::config::{ClusterConfig, SignedConfig};
use claviger_core::cluster::member_list::Custodians;
use claviger_core::cluster::state::split_version_and_value;
use claviger_core::codec::{Canonical, Malformed, Reader};
use claviger_core::crypto::kdf::{self, KdfContext, SU_BYTES, label};
use claviger_core::custody::key_slot::{KeySlot, RootKey, SLOTS_MAX, SlotKek, SlotKind};
use claviger_core::custody::share::{Share, ShareContext, combine};
use claviger_core::keyring::{KEYS_MAX, Keyring, SlotPublic};
use claviger_core::keys::key::KeyRecord;
use claviger_core::keys::material::{UsageMask, bucket_index};
use claviger_core::name::{KeyName, Lineage};
use claviger_core::record::{RecordKey, Table};
use claviger_core::secret::Secret32;
use claviger_core::snapshot::SnapshotTable;
use claviger_core::snapshot::file::SnapshotFileReader;
use std::collections::BTreeMap;
use std::path::Path;

/// A secret to search for, and its name.
pub struct MemoryCanary {
    /// Its name in `docs/formats.md`.
    pub name: String,
    /// The secret itself.
    pub bytes: [u8; 32],
}

/// The unsealing secret U, which no node keeps, and the secrets that an open node holds after it has used some keys.
pub struct MemoryCanaries {
    /// A ceremony's host reconstructs it, and holds it only briefly.
    pub unsealing: MemoryCanary,
    /// R, T, B, E, and for each key, G and its material.
    pub held: Vec<MemoryCanary>,
}

impl MemoryCanary {
    pub fn new(name: impl Into<String>, bytes: [u8; 32]) -> MemoryCanary {
        MemoryCanary { name: name.into(), bytes }
    }
}

/// Derives the canaries for a node that has used `keys`. The cluster must have generated them, with 32 bytes each.
pub fn derive_canaries(cluster: &ProcessCluster, snapshot: &Path, keys: &[&str]) -> Result<MemoryCanaries> {
    let records = read_snapshot_records(snapshot)?;
    let present = cluster.custodians.iter().take(THRESHOLD);
    let shares = present.map(|who| decrypt_share_file(who, &cluster.share_path(who))).collect::<Result<Vec<_>>>()?;
    let (unsealing, root, lineage) = unlock_root_key(&shares, &records)?;
    let sealed = record_value(&records, &RecordKey::singleton(Table::Keyring))?;
    let keyring = Keyring::open(&root, &lineage, sealed).context("the keyring does not open")?;
    let KeyringSecrets { txn, term, epoch } = decrypt_keyring(&root, &lineage, sealed)?;

    let mut held = vec![
        MemoryCanary::new("the root key R", *root.secret().expose()),
        MemoryCanary::new("the transaction key T", txn),
        MemoryCanary::new("the barrier term B", term),
        MemoryCanary::new("the epoch key E", epoch),
    ];
    for key in keys {
        held.extend(derive_bucket_key_and_material(&records, &keyring, &lineage, &to_secret(epoch)?, key)?);
    }

    Ok(MemoryCanaries { unsealing: MemoryCanary::new("the unsealing secret U", *unsealing.expose()), held })
}

fn derive_bucket_key_and_material(
    records: &SnapshotRecords,
    keyring: &Keyring,
    lineage: &Lineage,
    epoch_key: &Secret32,
    key: &str,
) -> Result<[MemoryCanary; 2]> {
    let read = |place: &RecordKey| -> Result<Vec<u8>> {
        let opened = keyring.open_record(lineage, place, record_value(records, place)?);
        Ok(opened.ok().context("a record does not open")?.expose().to_vec())
    };
    let name: KeyName = key.parse().context(key)?;
    let known = KeyRecord::from_bytes(&read(&keyring.key_record_key(&name))?).context(key)?;
    let version = known.find_version(known.primary).context("a key without a version")?;

    let (buckets, number) = (read(&keyring.wrapping_keys_record_key())?, bucket_index(&version.material));
    let mut head = Reader::new(&buckets);
    let (_format, j) = (head.u16().context("buckets")?, head.u32().context("buckets")?);
    let wrapped = &buckets[6 + number * (32 + SU_BYTES)..][..32 + SU_BYTES];
    let place = u16::try_from(number).context("a bucket's number")?;
    let context = KdfContext::new().fixed_width(&lineage.0).u32(j).u16(place);
    let bucket = kdf::open_with_single_use_key(epoch_key, label::BUCKET, &context, wrapped)
        .context("a bucket key does not open")?;

    let material = read(&keyring.material_record_key(&known.id, version.number, &version.material))?;
    let context =
        KdfContext::new().fixed_width(&keyring.tenant_tag(&name.tenant).0).fixed_width(&known.id.0).u32(version.number);
    let usage = UsageMask::for_algorithm(known.algorithm).bits();
    let context = context.fixed_width(&version.material.0).u8(known.algorithm as u8).u32(usage);
    let context = context.u8(known.policy.exportable.into()).u8(version.origin as u8);
    let own = to_secret(to_key_array(bucket.expose())?)?;
    let opened = kdf::open_with_single_use_key(&own, label::MATERIAL, &context, &material[2..])
        .context("key material does not open")?;

    Ok([
        MemoryCanary::new(format!("the bucket key G of {key}"), to_key_array(bucket.expose())?),
        MemoryCanary::new(format!("the material of {key}"), to_key_array(opened.expose())?),
    ])
}

/// Opens the keyring in a snapshot.
pub fn open_keyring(snapshot: &Path, shares: &[Share]) -> Result<Keyring> {
    let records = read_snapshot_records(snapshot)?;
    let (_, root, lineage) = unlock_root_key(shares, &records)?;
    let sealed = record_value(&records, &RecordKey::singleton(Table::Keyring))?;
    Keyring::open(&root, &lineage, sealed).context("the keyring does not open")
}

type SnapshotRecords = BTreeMap<RecordKey, Vec<u8>>;

fn read_snapshot_records(snapshot: &Path) -> Result<SnapshotRecords> {
    let mut reader = SnapshotFileReader::default();
    let chunks = reader.feed(&std::fs::read(snapshot).context(snapshot.display())?).context("the snapshot")?;
    let pairs = chunks.into_iter().flat_map(|chunk| chunk.pairs).filter(|pair| pair.table == SnapshotTable::Records);
    let record = |(key, stored): (Vec<u8>, Vec<u8>)| {
        Ok((RecordKey::from_bytes(&key)?, split_version_and_value(&stored)?.1.to_vec()))
    };
    let all = pairs.map(|pair| record((pair.key, pair.value))).collect::<Result<SnapshotRecords, Malformed>>();
    all.context("the snapshot's records")
}

fn record_value<'a>(records: &'a SnapshotRecords, place: &RecordKey) -> Result<&'a [u8]> {
    records.get(place).map(Vec::as_slice).context(format!("no record at {place:?}"))
}

/// Combines the shares, and returns U, R and the lineage.
fn unlock_root_key(shares: &[Share], records: &SnapshotRecords) -> Result<(Secret32, RootKey, Lineage)> {
    let of = |table| records.iter().filter(move |(key, _)| key.table == table).map(|(_, value)| value);
    let newest = of(Table::ClusterConfig).next_back().context("no cluster config")?;
    let ClusterConfig { lineage, root_commitment, .. } =
        SignedConfig::from_bytes(newest).context("the newest cluster config")?.config;
    let custodians = Custodians::from_bytes(record_value(records, &RecordKey::singleton(Table::Custodians))?)
        .context("custodians")?;
    let context = ShareContext::from_custodians(lineage, &custodians).context("the sharing")?;
    let unsealing = combine(shares, &context, &custodians.holders).context("the shares")?;
    let slots = of(Table::Slot).map(|value| KeySlot::from_bytes(value)).collect::<Result<Vec<_>, _>>();
    let slots = slots.context("the slots")?;
    let slot =
        slots.iter().find(|slot| matches!(slot.kind, SlotKind::Custodians { .. })).context("no custodians' slot")?;
    let slot_kek = SlotKek::from_unsealing_secret(&unsealing, &context, slot.number);
    let root = slot.unlock_root_key(&slot_kek, &lineage, &root_commitment).context("the slot does not open")?;
    Ok((unsealing, root, lineage))
}

/// The keys that `Keyring` does not expose.
struct KeyringSecrets {
    txn: [u8; 32],
    /// The newest of each series.
    term: [u8; 32],
    epoch: [u8; 32],
}

fn decrypt_keyring(root: &RootKey, lineage: &Lineage, sealed: &[u8]) -> Result<KeyringSecrets> {
    let context = KdfContext::new().fixed_width(&lineage.0).u32(root.number());
    let key = kdf::derive(root.secret(), label::KEYRING_KEY, &context);
    let plaintext = kdf::open_with_single_use_key(&key, label::KEYRING, &context, &sealed[6..])
        .context("the keyring does not open")?;
    let mut reader = Reader::new(plaintext.expose());
    parse_keyring(&mut reader).context("the keyring")
}

fn parse_keyring(r: &mut Reader<'_>) -> Result<KeyringSecrets, Malformed> {
    let (_format, _number, txn) = (r.u16()?, r.u32()?, r.array()?);
    let _slots: Vec<SlotPublic> = r.list(SLOTS_MAX)?;
    Ok(KeyringSecrets { txn, term: parse_newest_key_of_series(r)?, epoch: parse_newest_key_of_series(r)? })
}

fn parse_newest_key_of_series(r: &mut Reader<'_>) -> Result<[u8; 32], Malformed> {
    let mut last = Err(Malformed::Short);
    for _ in 0..(r.u32()? as usize).min(KEYS_MAX) {
        let _number = r.u32()?;
        last = Ok(r.array()?);
    }
    last
}

fn to_secret(bytes: [u8; 32]) -> Result<Secret32> {
    Secret32::copy_from(&bytes).context("32 bytes")
}

fn to_key_array(bytes: &[u8]) -> Result<[u8; 32]> {
    bytes.try_into().context("a key of 32 bytes")
}
