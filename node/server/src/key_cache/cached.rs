//! The keys that an open node has used: their records, their material, and the day of their last use.

use super::KeyAccess;
use crate::seal::Opened;
use claviger_core::audit::ResourceTag;
use claviger_core::buggify;
use claviger_core::ciphertext::MessageKey;
use claviger_core::crypto::private::PrivateKey;
use claviger_core::decide::{self, KeyUses};
use claviger_core::error::{Error, InternalError, InvalidRequest};
use claviger_core::key::{KeyRecord, KeyVersion, LastUse};
use claviger_core::material::Material;
use claviger_core::name::KeyName;
use claviger_core::policy::{Permit, action::GetKey};
use claviger_core::record::{RecordKey, Table, Version, View};
use claviger_core::sharded_map::ShardedMap;
use claviger_core::time::UnixMs;
use claviger_env::{entropy, runtime};
use claviger_ledger::LedgerView;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Keys cached at once, at most; each takes about a kilobyte. A key that is not cached costs two reads of the disk, which doubles
/// the cost of an encryption.
const KEYS_KEPT_MAX: usize = 1 << 21;
const KEYS_FREED_IN_PLACE_MAX: usize = 10_000;
/// Messages under one salt, at most. Each has a random nonce of 96 bits, so a repeated one is practically impossible.
const SALT_MESSAGES_MAX: u32 = 1 << 16;
const SALT_AGE_MAX: Duration = Duration::from_secs(1);
/// From this many messages within [`SALT_AGE_MAX`] on, a key's messages share one message key. Keeping a message key
/// for every key would double the size of the cache.
const BUSY_MESSAGES: u32 = 4;
/// A placeholder time for a `TxnContext` that only reads.
const UNDATED: UnixMs = UnixMs(0);

/// The keys that were cached since the node was opened. Wiped with [`Opened`] when the node is sealed.
#[derive(Default)]
pub struct KeyCache {
    kept: RwLock<Kept>,
    /// Each key version's first use of the day, until that is stored in the ledger.
    uses: Mutex<KeyUses>,
}

#[derive(Default)]
struct Kept {
    by_name: ShardedMap<KeyName, Arc<Key>>,
    by_place: BTreeMap<RecordKey, Arc<Key>>,
    by_tag: BTreeMap<ResourceTag, Arc<Key>>,
}

/// A key, as its record was at `version`.
pub(super) struct Key {
    place: RecordKey,
    version: Version,
    /// The tag that replaces the key's name in the audit log.
    tag: ResourceTag,
    pub record: KeyRecord,
    /// Sorted by number.
    versions: Mutex<Vec<OpenVersion>>,
    salted: Mutex<Salted>,
}

struct OpenVersion {
    number: u32,
    used_on: u32,
    material: Arc<Material>,
    private: Option<Arc<PrivateKey>>,
}

/// The messages since `since`, and the message key that they share.
#[derive(Default)]
struct Salted {
    key: Option<Arc<MessageKey>>,
    messages: u32,
    since: Duration,
}

impl KeyCache {
    /// Drops the keys whose records changed.
    pub fn forget(&self, changed: &[RecordKey]) {
        if buggify!("the vault forgets everything") {
            return self.forget_all();
        }
        let mut kept = self.kept.write();
        changed.iter().filter(|place| place.table == Table::Key).for_each(|place| kept.remove(place));
    }

    /// Frees the keys on another thread: freeing a million keys takes longer than an election.
    pub fn forget_all(&self) {
        let kept = std::mem::take(&mut *self.kept.write());
        if kept.by_place.len() > KEYS_FREED_IN_PLACE_MAX {
            crate::node::task(runtime::blocking(move || drop(kept)));
        }
    }

    pub fn audit_tag(&self, name: &KeyName) -> Option<ResourceTag> {
        self.kept.read().by_name.get(name).map(|key| key.tag)
    }

    pub fn name_of(&self, tag: &ResourceTag) -> Option<KeyName> {
        self.kept.read().by_tag.get(tag).map(|key| key.record.name.clone())
    }

    /// Up to `limit` uses to store in the ledger. They stay here until [`KeyCache::mark_uses_stored`].
    pub fn uses(&self, most: usize) -> KeyUses {
        self.uses.lock().iter().take(most).map(|(version, day)| (version.clone(), *day)).collect()
    }

    pub fn forget_uses(&self, stored: &KeyUses) {
        let mut uses = self.uses.lock();
        for (version, day) in stored {
            if uses.get(version) == Some(day) {
                uses.remove(version);
            }
        }
    }

    pub fn uses_waiting(&self) -> usize {
        self.uses.lock().len()
    }

    /// Does not read the disk if the key is cached.
    pub fn has_label(
        &self,
        opened: &Opened,
        view: &LedgerView,
        permit: Permit<GetKey>,
        label: (&str, &str),
    ) -> Result<bool, Error> {
        let key = self.key(opened, view, permit.key())?;
        Ok(key.record.labels.iter().any(|(name, value)| (name.as_str(), value.as_str()) == label))
    }

    /// The key's state at `view`. The error reveals that a key is absent, so the caller's rights must be checked first.
    pub(super) fn key(&self, opened: &Opened, view: &LedgerView, name: &KeyName) -> Result<Arc<Key>, Error> {
        let kept = self.kept.read().by_name.get(name).cloned();
        if let Some(key) = kept.filter(|key| view.version(&key.place) == key.version) {
            return Ok(key);
        }
        let (record, version) =
            decide::read_key(&opened.txn_ctx(view, UNDATED), name)?.ok_or(InvalidRequest::NotFound)?;
        let (audit_key, tag) = opened.keyring.audit_tag(name.to_string().as_bytes());
        let (place, tag) = (opened.keyring.key_record(name), ResourceTag { key: audit_key, tag });
        let key = Arc::new(Key {
            place,
            version,
            tag,
            record,
            versions: Mutex::new(Vec::with_capacity(1)),
            salted: Mutex::default(),
        });
        self.kept.write().insert(&key);
        Ok(key)
    }
}

impl Kept {
    fn insert(&mut self, key: &Arc<Key>) {
        // Record keys are HMACs, so evicting the neighbour evicts a random key.
        if (self.by_place.len() >= KEYS_KEPT_MAX || buggify!("the vault is full"))
            && let Some((&neighbour, _)) = self.by_place.range(key.place..).chain(&self.by_place).next()
        {
            self.remove(&neighbour);
        }
        self.by_place.insert(key.place, key.clone());
        self.by_tag.insert(key.tag, key.clone());
        self.by_name.insert(key.record.name.clone(), key.clone());
    }

    fn remove(&mut self, place: &RecordKey) {
        if let Some(key) = self.by_place.remove(place) {
            self.by_name.remove(&key.record.name);
            self.by_tag.remove(&key.tag);
        }
    }
}

impl Key {
    /// That version, or the primary one for 0, if it may be used.
    pub fn enabled(&self, number: u32) -> Result<&KeyVersion, InvalidRequest> {
        self.record.decrypting(if number == 0 { self.record.primary } else { number })
    }

    /// The material of a version whose state was checked. Records the use.
    pub fn use_material(&self, access: &KeyAccess<'_>, number: u32) -> Result<Arc<Material>, Error> {
        let (mut version, today) = (self.open(access, number)?, LastUse::day(access.view.revision().cluster_time));
        if version.used_on < today {
            version.used_on = today;
            access.opened.key_cache.uses.lock().insert((self.record.name.clone(), number), today);
        }
        Ok(version.material.clone())
    }

    /// As [`CachedKey::private_key`], and records the use.
    pub fn use_private(&self, access: &KeyAccess<'_>, number: u32) -> Result<Arc<PrivateKey>, Error> {
        self.use_material(access, number)?;
        self.private(access, number)
    }

    /// The parsed key of a version whose state was checked.
    pub fn private(&self, access: &KeyAccess<'_>, number: u32) -> Result<Arc<PrivateKey>, Error> {
        if self.record.algorithm.is_slow() {
            access.allow_slow_work()?;
        }
        let material = match &*self.open(access, number)? {
            OpenVersion { private: Some(private), .. } => return Ok(private.clone()),
            version => version.material.clone(),
        };
        // Without the lock: checking an RSA key takes milliseconds.
        let parsed = PrivateKey::parse(self.record.algorithm, material.secret());
        let private = Arc::new(parsed.ok_or(InternalError("the material of a key does not fit its algorithm"))?);
        Ok(self.open(access, number)?.private.insert(private).clone())
    }

    /// The message key under the current salt, or under a new one. `number`: the primary version of the key.
    pub fn message_key(&self, access: &KeyAccess<'_>, number: u32) -> Result<Arc<MessageKey>, Error> {
        let mut salted = self.salted.lock();
        let is_old = salted.messages >= SALT_MESSAGES_MAX || access.now.saturating_sub(salted.since) >= SALT_AGE_MAX;
        if is_old || buggify!("a salt is drawn early") {
            *salted = Salted { key: None, messages: 0, since: access.now };
        }
        salted.messages += 1;
        if let Some(key) = &salted.key {
            return Ok(key.clone());
        }
        let material = self.use_material(access, number)?;
        let key = Arc::new(MessageKey::fresh(&material, entropy::fresh(access.entropy)));
        salted.key = (salted.messages >= BUSY_MESSAGES).then(|| key.clone());
        Ok(key)
    }

    fn open(&self, access: &KeyAccess<'_>, number: u32) -> Result<MappedMutexGuard<'_, OpenVersion>, Error> {
        let mut versions = self.versions.lock();
        let at = versions.partition_point(|version| version.number < number);
        if versions.get(at).is_none_or(|version| version.number != number) {
            let material = decide::read_material(&access.opened.txn_ctx(access.view, UNDATED), &self.record, number)?;
            versions.insert(at, OpenVersion { number, used_on: 0, material: Arc::new(material), private: None });
        }
        Ok(MutexGuard::map(versions, |versions| &mut versions[at]))
    }
}
