//! What an open node has in its memory, worked out from outside: by the custodians' shares, a snapshot and `docs/formats.md`.
//! Whoever knows the secrets can look whether a process still has them.

use crate::ceremony::open_share;
use crate::cluster::{Cluster, THRESHOLD};
use crate::error::{About, Result};
use claviger_core::cluster_config::{ClusterConfig, SignedConfig};
use claviger_core::codec::{Canonical, Malformed, Reader};
use claviger_core::custody::key_slot::{KeySlot, Root, SLOTS_MAX, SlotKek, SlotKind};
use claviger_core::custody::share::{ShareContext, combine};
use claviger_core::kdf::{self, Ctx, SU_BYTES, label};
use claviger_core::key::KeyRecord;
use claviger_core::keyring::{KEYS_MAX, Keyring, SlotPublic};
use claviger_core::material::bucket;
use claviger_core::member_list::Custodians;
use claviger_core::name::{KeyName, Lineage};
use claviger_core::record::{RecordKey, Table};
use claviger_core::secret::Secret32;
use claviger_core::snapshot::ImageTable;
use claviger_core::snapshot::file::FileReader;
use claviger_core::state::split_record;
use std::collections::BTreeMap;
use std::path::Path;

/// A secret, and what it is.
pub struct Canary {
    /// In the words of `docs/formats.md`.
    pub name: &'static str,
    /// The secret itself.
    pub bytes: [u8; 32],
}

/// The unsealing secret U, which no node keeps, and what an open node that has used that key has in memory.
pub struct Canaries {
    /// Put together by a ceremony's host, for a moment.
    pub unsealing: Canary,
    /// R, T, B, E, G and the material of the key.
    pub held: Vec<Canary>,
}

/// Works them out.
pub fn work_out(cluster: &Cluster, snapshot: &Path, key: &str) -> Result<Canaries> {
    let records = records(snapshot)?;
    let (unsealing, root, lineage) = opened(cluster, &records)?;
    let sealed = value(&records, &RecordKey::only(Table::Keyring))?;
    let keyring = Keyring::open(&root, &lineage, sealed).about("the keyring does not open")?;
    let Keys { txn, term, epoch } = keys(&root, &lineage, sealed)?;
    let read = |place: &RecordKey| -> Result<Vec<u8>> {
        let opened = keyring.open_record(&lineage, place, value(&records, place)?);
        Ok(opened.ok().about("a record does not open")?.expose().to_vec())
    };
    let name: KeyName = key.parse().about(key)?;
    let known = KeyRecord::from_bytes(&read(&keyring.key_record(&name))?).about(key)?;
    let version = known.version(known.primary).about("a key without a version")?;

    let (buckets, number) = (read(&keyring.buckets_record())?, bucket(&version.material));
    let mut head = Reader::new(&buckets);
    let (_format, j) = (head.u16().about("buckets")?, head.u32().about("buckets")?);
    let wrapped = &buckets[6 + number * (32 + SU_BYTES)..][..32 + SU_BYTES];
    let place = u16::try_from(number).about("a bucket's number")?;
    let context = Ctx::new().fixed(&lineage.0).u32(j).u16(place);
    let bucket = kdf::open(&secret(epoch)?, label::BUCKET, &context, wrapped).about("a bucket key does not open")?;

    let material = read(&keyring.material_record(&known.id, version.number, &version.material))?;
    let context = Ctx::new().fixed(&keyring.tenant_tag(&name.tenant).0).fixed(&known.id.0).u32(version.number);
    // AES-256-GCM, Encrypt and Decrypt, never exported, drawn here.
    let context = context.fixed(&version.material.0).u8(1).u32(0x0C).u8(0).u8(1);
    let own = secret(array(bucket.expose())?)?;
    let opened = kdf::open(&own, label::MATERIAL, &context, &material[2..]).about("key material does not open")?;

    let canary = |name, bytes| Canary { name, bytes };
    let held = vec![
        canary("the root key R", *root.key().expose()),
        canary("the transaction key T", txn),
        canary("the barrier term B", term),
        canary("the epoch key E", epoch),
        canary("a bucket key G", array(bucket.expose())?),
        canary("key material", array(opened.expose())?),
    ];
    Ok(Canaries { unsealing: canary("the unsealing secret U", *unsealing.expose()), held })
}

type Records = BTreeMap<RecordKey, Vec<u8>>;

fn records(snapshot: &Path) -> Result<Records> {
    let mut reader = FileReader::default();
    let chunks = reader.feed(&std::fs::read(snapshot).about(snapshot.display())?).about("the snapshot")?;
    let pairs = chunks.into_iter().flat_map(|chunk| chunk.pairs).filter(|pair| pair.table == ImageTable::Records);
    let record =
        |(key, stored): (Vec<u8>, Vec<u8>)| Ok((RecordKey::from_bytes(&key)?, split_record(&stored)?.1.to_vec()));
    let all = pairs.map(|pair| record((pair.key, pair.value))).collect::<Result<Records, Malformed>>();
    all.about("the snapshot's records")
}

fn value<'a>(records: &'a Records, place: &RecordKey) -> Result<&'a [u8]> {
    records.get(place).map(Vec::as_slice).about(format!("no record at {place:?}"))
}

/// U, R and the lineage, as three custodians have them together.
fn opened(cluster: &Cluster, records: &Records) -> Result<(Secret32, Root, Lineage)> {
    let of = |table| records.iter().filter(move |(key, _)| key.table == table).map(|(_, value)| value);
    let newest = of(Table::ClusterConfig).next_back().about("no header")?;
    let ClusterConfig { lineage, root_commitment, .. } =
        SignedConfig::from_bytes(newest).about("the newest header")?.header;
    let custodians =
        Custodians::from_bytes(value(records, &RecordKey::only(Table::Custodians))?).about("custodians")?;
    let context = ShareContext::of(lineage, &custodians).about("the sharing")?;
    let come = cluster.custodians.iter().take(THRESHOLD);
    let shares = come.map(|who| open_share(who, &cluster.share(who))).collect::<Result<Vec<_>>>()?;
    let unsealing = combine(&shares, &context, &custodians.holders).about("the shares")?;
    let slots = of(Table::Slot).map(|value| KeySlot::from_bytes(value)).collect::<Result<Vec<_>, _>>();
    let slots = slots.about("the slots")?;
    let slot = slots.iter().find(|slot| matches!(slot.kind, SlotKind::Custodians { .. })).about("no slot of theirs")?;
    let slot_kek = SlotKek::custodians(&unsealing, &context, slot.number);
    let root = slot.unlock(&slot_kek, &lineage, &root_commitment).about("the slot does not open")?;
    Ok((unsealing, root, lineage))
}

/// Keys of the keyring that its own type shows to nobody.
struct Keys {
    txn: [u8; 32],
    /// The newest of each series.
    term: [u8; 32],
    epoch: [u8; 32],
}

fn keys(root: &Root, lineage: &Lineage, sealed: &[u8]) -> Result<Keys> {
    let context = Ctx::new().fixed(&lineage.0).u32(root.number());
    let key = kdf::derive(root.key(), label::KEYRING_KEY, &context);
    let plaintext = kdf::open(&key, label::KEYRING, &context, &sealed[6..]).about("the keyring does not open")?;
    let mut reader = Reader::new(plaintext.expose());
    parsed(&mut reader).about("the keyring")
}

fn parsed(r: &mut Reader<'_>) -> Result<Keys, Malformed> {
    let (_format, _number, txn) = (r.u16()?, r.u32()?, r.array()?);
    let _slots: Vec<SlotPublic> = r.list(SLOTS_MAX)?;
    Ok(Keys { txn, term: newest(r)?, epoch: newest(r)? })
}

fn newest(r: &mut Reader<'_>) -> Result<[u8; 32], Malformed> {
    let mut last = Err(Malformed::Short);
    for _ in 0..(r.u32()? as usize).min(KEYS_MAX) {
        let _number = r.u32()?;
        last = Ok(r.array()?);
    }
    last
}

fn secret(bytes: [u8; 32]) -> Result<Secret32> {
    Secret32::copy_from(&bytes).about("32 bytes")
}

fn array(bytes: &[u8]) -> Result<[u8; 32]> {
    bytes.try_into().about("a key of 32 bytes")
}
