//! The test oracle. It holds every share, so it can decrypt the records that nodes store. It reads a node's view of the
//! ledger at one instant, and changes nothing.

use crate::test_cluster::TestCluster;
use age::x25519;
use claviger_core::cluster_config::ClusterConfig;
use claviger_core::codec::{Canonical, Reader};
use claviger_core::custody::key_slot::{Root, SLOTS_MAX, SlotKek, SlotKind};
use claviger_core::custody::share::{Share, ShareContext, ShareFile};
use claviger_core::decide;
use claviger_core::kdf::{self, Ctx, SU_BYTES, label};
use claviger_core::key::{KeyRecord, KeyVersion};
use claviger_core::keyring::{Keyring, SlotPublic};
use claviger_core::material::{BUCKETS, Origin, Usage, bucket};
use claviger_core::member_list::Custodians;
use claviger_core::name::{Digest, KeyName, Lineage, NodeId};
use claviger_core::record::{Record, RecordKey, Table, Version, View};
use claviger_core::sealed_records::SealedRecords;
use claviger_core::secret::{Secret32, SecretBytes};
use claviger_core::txn::{Batch, SignedBatch};
use claviger_env::stand_ins::SoftHsm;
use claviger_ledger::LedgerView;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use vsss_rs::Gf256;

/// Decrypts a share's age file, as its custodian would.
pub fn open_share(file: &str, age: &x25519::Identity) -> Option<Vec<u8>> {
    let file: ShareFile = file.parse().ok()?;
    let decryptor = age::Decryptor::new_buffered(age::armor::ArmoredReader::new(file.armor.as_bytes())).ok()?;
    let mut payload = Vec::new();
    decryptor.decrypt(std::iter::once(age as &dyn age::Identity)).ok()?.read_to_end(&mut payload).ok()?;
    file.accept(&payload).ok()?;
    Some(payload)
}

/// Interpolates the shares' polynomials at 0. It calls the library directly, and does not check the threshold or the
/// result.
pub fn interpolate(payloads: &[Vec<u8>]) -> Option<[u8; 32]> {
    let point = |payload: &Vec<u8>| {
        let share = Share::from_payload(payload).ok()?;
        Some([&[share.index()], &payload[payload.len() - 32..]].concat())
    };
    let points: Vec<Vec<u8>> = payloads.iter().map(point).collect::<Option<_>>()?;
    Gf256::combine_bytes(&points).ok()?.try_into().ok()
}

/// The root key, if `guess` is the unsealing secret. If unsealing also requires an HSM, it uses one of `hsms`.
pub fn root_of(guess: &[u8; 32], view: &LedgerView, hsms: &[Arc<SoftHsm>]) -> Option<Root> {
    let head = header(view)?;
    let custodians = custodians(view)?;
    let context = ShareContext::of(head.lineage, &custodians).ok()?;
    let kind = SlotKind::Custodians { epoch: custodians.epoch };
    let slot = decide::slots(view).ok()?.into_iter().find(|slot| slot.kind == kind)?;
    let slot_kek = SlotKek::custodians(&Secret32::copy_from(guess)?, &context, slot.number);
    if !slot.half {
        return slot.unlock(&slot_kek, &head.lineage, &head.root_commitment);
    }
    let theirs = slot.unlock_half(&slot_kek, &head.lineage)?;
    let others = decide::slots_beside_custodians(decide::slots(view).ok()?, NodeId(0));
    let by_hsm = others.iter().find_map(|slot| {
        let (locked, context) = slot.lock(&head.lineage);
        let seed = hsms.iter().find_map(|hsm| hsm.shows(&locked, &context))?;
        slot.unlock_half_with(seed.expose(), &head.lineage)
    })?;
    theirs.with(&by_hsm, &head.lineage, &head.root_commitment)
}

/// The latest cluster config in `view`.
pub fn header(view: &LedgerView) -> Option<ClusterConfig> {
    view.head().map(|link| link.header.clone())
}

/// The custodians in `view`.
pub fn custodians(view: &LedgerView) -> Option<Custodians> {
    Custodians::from_bytes(&view.record(&RecordKey::only(Table::Custodians))?.value).ok()
}

/// A secret, with a label for messages.
pub type Named<S> = (String, S);
/// Keys of one kind, by number.
type Numbered = BTreeMap<u32, Secret32>;

/// Decrypts the records that nodes store.
pub struct Eye {
    cluster: Arc<TestCluster>,
    /// The keyring that the cluster was initialized with.
    first: Arc<Ring>,
    /// Every keyring opened so far, by its digest in the cluster config. A node that lags has an older one.
    rings: Mutex<BTreeMap<Digest, Arc<Ring>>>,
    /// The cluster's lineage.
    pub lineage: Lineage,
    /// The unsealing secret of each share set, by its digest in the cluster config.
    unsealing: Mutex<BTreeMap<Digest, [u8; 32]>>,
    /// For each key record: the latest version seen, and how many of its materials were already returned.
    told: Mutex<BTreeMap<RecordKey, (Version, usize)>>,
    wrapping_keys: Mutex<WrappingKeys>,
}

/// A root key, and the keyring that it opens.
struct Ring {
    root: Root,
    keyring: Keyring,
    /// The secrets that `Keyring` does not expose, parsed directly from its record (docs/formats.md).
    secrets: Vec<Named<Secret32>>,
    epochs: Numbered,
}

impl Ring {
    fn open(root: Root, lineage: &Lineage, view: &LedgerView) -> Option<Ring> {
        let sealed = view.record(&RecordKey::only(Table::Keyring))?;
        let keyring = Keyring::open(&root, lineage, &sealed.value)?;
        let (secrets, epochs) = keyring_secrets(&root, lineage, &sealed.value)?;
        Some(Ring { root, keyring, secrets, epochs })
    }
}

/// The bucket keys, which encrypt key material. They are decrypted once for each version of their record.
#[derive(Default)]
struct WrappingKeys {
    version: Version,
    keys: Vec<Secret32>,
}

impl Eye {
    /// Creates the oracle from the unsealing secret and the root key that it opens.
    pub fn new(cluster: Arc<TestCluster>, unsealing: [u8; 32], root: Root, view: &LedgerView) -> Option<Eye> {
        let ClusterConfig { lineage, custodians, .. } = header(view)?;
        let unsealing = Mutex::new(BTreeMap::from([(custodians, unsealing)]));
        let first = Arc::new(Ring::open(root, &lineage, view)?);
        let (rings, told, wrapping_keys) = Default::default();
        Some(Eye { cluster, first, rings, lineage, unsealing, told, wrapping_keys })
    }

    /// Adds the unsealing secret of a new share set. Call this before the new shares take effect.
    pub fn learns(&self, custodians: Digest, unsealing: [u8; 32]) {
        self.unsealing.lock().insert(custodians, unsealing);
    }

    /// The keyring that decrypts the records of `view`.
    fn ring(&self, view: &LedgerView) -> Arc<Ring> {
        let Some(head) = header(view) else { return self.first.clone() };
        let open = || {
            let unsealing =
                self.unsealing.lock().get(&head.custodians).copied().expect("the oracle knows every share set");
            let root = root_of(&unsealing, view, &self.cluster.hsms());
            let ring = root.and_then(|root| Ring::open(root, &self.lineage, view));
            Arc::new(ring.expect("the current shares open the root key"))
        };
        self.rings.lock().entry(head.keyring).or_insert_with(open).clone()
    }

    /// The root key and every secret of the keyring, as of `view`.
    pub fn watched(&self, view: &LedgerView) -> Vec<Named<Secret32>> {
        let ring = self.ring(view);
        let root = (format!("root key {}", ring.root.number()), copy(ring.root.key()));
        ring.secrets.iter().map(|(what, key)| (what.clone(), copy(key))).chain([root]).collect()
    }

    /// The number of barrier terms in the keyring of `view`.
    pub fn terms(&self, view: &LedgerView) -> usize {
        self.ring(view).keyring.terms()
    }

    /// True if the state holds the audit record that travelled in this transaction, which was then accepted.
    pub fn has_audit_record_of(&self, view: &LedgerView, txn: claviger_core::name::TxnId) -> bool {
        view.record(&self.ring(view).keyring.audit_record_key(&txn.0)).is_some()
    }

    /// Decrypts the record of a key.
    pub fn key(&self, view: &LedgerView, name: &KeyName) -> Option<KeyRecord> {
        let ring = self.ring(view);
        let found = self.sealed_records(&ring).read::<KeyRecord>(view, &ring.keyring.key_record(name)).ok()?;
        found.map(|(record, _)| record)
    }

    /// Signs a batch with the cluster's first transaction key, which a removed node could have kept.
    pub fn sign(&self, batch: Batch) -> SignedBatch {
        self.first.keyring.sign_batch(batch)
    }

    /// All bucket keys.
    pub fn bucket_secrets(&self, view: &LedgerView) -> Vec<Named<Secret32>> {
        let wrapping_keys = self.wrapping_keys(view);
        wrapping_keys.keys.iter().zip(0..).map(|(key, b)| (format!("bucket key {b}"), copy(key))).collect()
    }

    /// The materials of a key that no earlier call returned. A material that does not decrypt is `None`.
    pub fn new_materials(&self, view: &LedgerView, name: &KeyName) -> Vec<Named<Option<SecretBytes>>> {
        let place = self.first.keyring.key_record(name);
        let version = view.version(&place);
        let mut told = self.told.lock();
        let (newest, count) = told.entry(place).or_default();
        if version <= *newest {
            return Vec::new();
        }
        let Some(record) = self.key(view, name) else { return Vec::new() };
        let new = record.versions.get(*count..).unwrap_or_default();
        (*newest, *count) = (version, record.versions.len());
        let named = |version: &KeyVersion| format!("the material of version {} of {name}", version.number);
        new.iter().map(|version| (named(version), self.material(view, &record, version))).collect()
    }

    fn sealed_records<'a>(&self, ring: &'a Ring) -> SealedRecords<'a> {
        SealedRecords { keyring: &ring.keyring, lineage: self.lineage }
    }

    /// Decrypts the key material of a version.
    pub fn material(&self, view: &LedgerView, key: &KeyRecord, version: &KeyVersion) -> Option<SecretBytes> {
        let ring = self.ring(view);
        let place = ring.keyring.material_record(&key.id, version.number, &version.material);
        let sealed = self.sealed_records(&ring).open(&place, &view.record(&place)?).ok()?;
        let tenant = ring.keyring.tenant_tag(&key.name.tenant);
        let ids = Ctx::new().fixed(&tenant.0).fixed(&key.id.0).u32(version.number).fixed(&version.material.0);
        let ctx = ids.u8(key.algorithm as u8).u32(Usage::ENCRYPT_DECRYPT.bits()).u8(0).u8(Origin::Generated as u8);
        let wrapping_keys = self.wrapping_keys(view);
        kdf::open(wrapping_keys.keys.get(bucket(&version.material))?, label::MATERIAL, &ctx, sealed.expose().get(2..)?)
    }

    fn wrapping_keys(&self, view: &LedgerView) -> MutexGuard<'_, WrappingKeys> {
        let ring = self.ring(view);
        let mut wrapping_keys = self.wrapping_keys.lock();
        let place = ring.keyring.buckets_record();
        let version = view.version(&place);
        if version != wrapping_keys.version {
            let keys = view.record(&place).and_then(|record| self.open_buckets(&ring, &place, &record));
            *wrapping_keys = WrappingKeys { version, keys: keys.unwrap_or_default() };
        }
        wrapping_keys
    }

    fn open_buckets(&self, ring: &Ring, place: &RecordKey, record: &Record) -> Option<Vec<Secret32>> {
        let table = self.sealed_records(ring).open(place, record).ok()?;
        let mut r = Reader::new(table.expose());
        let (_, epoch) = (r.u16().ok()?, r.u32().ok()?);
        let wrapping = ring.epochs.get(&epoch)?;
        let mut open = |b| {
            let ctx = Ctx::new().fixed(&self.lineage.0).u32(epoch).u16(b);
            let wrapped = r.raw(32 + SU_BYTES).ok()?;
            Secret32::copy_from(kdf::open(wrapping, label::BUCKET, &ctx, wrapped)?.expose())
        };
        (0..BUCKETS as u16).map(&mut open).collect()
    }
}

/// Decrypts a keyring record. Returns all its secrets, and separately the epoch keys by number.
fn keyring_secrets(root: &Root, lineage: &Lineage, value: &[u8]) -> Option<(Vec<Named<Secret32>>, Numbered)> {
    let ctx = Ctx::new().fixed(&lineage.0).u32(root.number());
    let key = kdf::derive(root.key(), label::KEYRING_KEY, &ctx);
    // The record starts with the format (u16) and the root key's number (u32), unencrypted.
    let plaintext = kdf::open(&key, label::KEYRING, &ctx, value.get(6..)?)?;
    let mut r = Reader::new(plaintext.expose());
    let (_, number) = (r.u16().ok()?, r.u32().ok()?);
    let mut secrets = vec![(format!("transaction key {number}"), secret(&mut r)?)];
    let _: Vec<SlotPublic> = r.list(SLOTS_MAX).ok()?;
    let (terms, epochs, audit) = (series(&mut r)?, series(&mut r)?, series(&mut r)?);
    secrets.push(("the index key".into(), secret(&mut r)?));
    let _since = r.u64().ok()?;
    r.end().ok()?;
    for (kind, keys) in [("barrier", &terms), ("epoch", &epochs), ("audit", &audit)] {
        secrets.extend(keys.iter().map(|(number, key)| (format!("{kind} key {number}"), copy(key))));
    }
    Some((secrets, epochs))
}

/// Reads a list of numbered keys.
fn series(r: &mut Reader<'_>) -> Option<Numbered> {
    let count = r.u32().ok()?;
    (0..count).map(|_| Some((r.u32().ok()?, secret(r)?))).collect()
}

fn secret(r: &mut Reader<'_>) -> Option<Secret32> {
    Secret32::copy_from(r.raw(32).ok()?)
}

fn copy(key: &Secret32) -> Secret32 {
    Secret32::copy_from(key.expose()).expect("32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::papers::signing_key;
    use claviger_core::drbg::{Drbg, Fresh};

    #[test]
    fn the_secrets_of_a_keyring_are_those_that_it_works_with() {
        let (root, lineage) = (Root::new(1, Secret32::copy_from(&[5; 32]).unwrap()), Lineage([6; 32]));
        let keyring = Keyring::generate(&mut Drbg::grow(Fresh::drawn([7; 32])));
        let sealed = keyring.seal(&root, &lineage, Fresh::drawn([8; 32]));
        let (secrets, epochs) = keyring_secrets(&root, &lineage, &sealed).unwrap();
        let named: Vec<&str> = secrets.iter().map(|(what, _)| what.as_str()).collect();
        assert_eq!(named, ["transaction key 1", "the index key", "barrier key 1", "epoch key 0", "audit key 1"]);
        assert_eq!(signing_key(*secrets[0].1.expose()).public(), keyring.txn_key().public);
        assert_eq!(epochs[&0].expose(), secrets[3].1.expose());
        let other = Root::new(1, Secret32::copy_from(&[4; 32]).unwrap());
        assert!(keyring_secrets(&other, &lineage, &sealed).is_none());
    }
}
