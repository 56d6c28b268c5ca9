//! The keys that an open node has used: their records, their material, and the day of their last use.

use super::KeyAccess;
use crate::seal::UnsealedKeys;
use claviger_core::audit::ResourceTag;
use claviger_core::buggify;
use claviger_core::crypto::private::PrivateKey;
use claviger_core::decide::{self, KeyUses};
use claviger_core::error::{Error, InternalError, InvalidRequest};
use claviger_core::keys::ciphertext::{KeyDerivation, MessageKey};
use claviger_core::keys::key::{KeyRecord, KeyVersion, LastUse, UseKind};
use claviger_core::keys::material::Material;
use claviger_core::name::KeyName;
use claviger_core::policy::{Permit, action::GetKey};
use claviger_core::record::{RecordKey, RecordView, Table, TenantTag, Version};
use claviger_core::sharded_map::{Keyed, ShardedMap};
use claviger_core::time::UnixMs;
use claviger_env::{entropy, runtime};
use claviger_ledger::LedgerView;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard, RwLock};
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of cached keys. Each takes about 750 bytes. A cache miss costs two disk reads, which doubles the cost of an encryption.
const CACHED_KEYS_MAX: usize = 1 << 21;
const KEYS_FREED_IN_PLACE_MAX: usize = 10_000;
/// Maximum number of messages under one salt. Each message has a random 96-bit nonce, so a repeated nonce is practically impossible.
const SALT_MESSAGES_MAX: u32 = 1 << 16;
const SALT_AGE_MAX: Duration = Duration::from_secs(1);
/// Once a key has encrypted this many messages within [`SALT_AGE_MAX`], its further messages share one message key. Less busy keys keep
/// no message key, because keeping one for every key would double the size of the cache.
const SHARED_SALT_MESSAGES_MIN: u32 = 4;
/// A placeholder time for a `TxnContext` that only reads.
const UNUSED_TIME: UnixMs = UnixMs(0);

/// The keys that were cached since the node was opened. Wiped with [`UnsealedKeys`] when the node is sealed.
#[derive(Default)]
pub struct KeyCache {
    index: RwLock<KeyIndex>,
    /// The first use of each key version on the current day. An entry is kept until it is stored in the ledger.
    unstored_uses: Mutex<KeyUses>,
}

/// Indexes of the cached keys. Each index entry is only a pointer to the key.
#[derive(Default)]
struct KeyIndex {
    by_name: ShardedMap<ByName>,
    by_record_key: BTreeSet<ByRecordKey>,
    by_tag: ShardedMap<ByTag>,
}

struct ByName(Arc<CachedKey>);
struct ByTag(Arc<CachedKey>);
struct ByRecordKey(Arc<CachedKey>);

impl Keyed for ByName {
    type Key = KeyName;

    fn key(&self) -> &KeyName {
        &self.0.record.name
    }
}

impl Keyed for ByTag {
    type Key = ResourceTag;

    fn key(&self) -> &ResourceTag {
        &self.0.tag
    }
}

impl Borrow<RecordKey> for ByRecordKey {
    fn borrow(&self) -> &RecordKey {
        &self.0.record_key
    }
}

impl Ord for ByRecordKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.record_key.cmp(&other.0.record_key)
    }
}

impl PartialOrd for ByRecordKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByRecordKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByRecordKey {}

/// A cached key. `version` is the version of the key's record at the time it was loaded.
pub(super) struct CachedKey {
    record_key: RecordKey,
    version: Version,
    /// The tag that replaces the key's name in the audit log.
    tag: ResourceTag,
    pub record: KeyRecord,
    /// Sorted by number.
    versions: Mutex<Vec<OpenVersion>>,
    salt_state: Mutex<SaltState>,
}

struct OpenVersion {
    number: u32,
    last_used_day: u32,
    last_old_signature_day: u32,
    material: Arc<Material>,
    private: Option<Arc<PrivateKey>>,
}

/// The number of messages encrypted since the time `since`, and the message key that they share.
#[derive(Default)]
struct SaltState {
    key: Option<Arc<MessageKey>>,
    messages: u32,
    since: Duration,
}

impl KeyCache {
    /// Drops the keys whose records changed.
    pub fn evict_changed(&self, changed: &[RecordKey]) {
        if buggify!("the vault forgets everything") {
            return self.clear();
        }

        let mut index = self.index.write();
        for record_key in changed.iter().filter(|record_key| record_key.table == Table::Key) {
            index.remove(record_key);
        }
    }

    /// Frees the keys on another thread: freeing a million keys takes longer than an election.
    pub fn clear(&self) {
        let index = std::mem::take(&mut *self.index.write());
        if index.by_record_key.len() > KEYS_FREED_IN_PLACE_MAX {
            crate::task::spawn_detached(runtime::run_blocking(move || drop(index)));
        }
    }

    /// The tags of a key's name and of its tenant, if the key is cached.
    pub fn cached_audit_tags_of_key(&self, name: &KeyName) -> Option<(ResourceTag, Option<TenantTag>)> {
        self.index.read().by_name.get(name).map(|ByName(key)| (key.tag, Some(key.record_key.tenant)))
    }

    pub fn key_name_of_tag(&self, tag: &ResourceTag) -> Option<KeyName> {
        self.index.read().by_tag.get(tag).map(|ByTag(key)| key.record.name.clone())
    }

    /// Returns up to `limit` uses to store in the ledger. They stay in the cache until [`KeyCache::mark_uses_stored`] is called.
    pub fn unstored_uses(&self, limit: usize) -> KeyUses {
        self.unstored_uses.lock().iter().take(limit).map(|(version, day)| (version.clone(), *day)).collect()
    }

    pub fn mark_uses_stored(&self, stored: &KeyUses) {
        let mut uses = self.unstored_uses.lock();
        for (version, day) in stored {
            if uses.get(version) == Some(day) {
                uses.remove(version);
            }
        }
    }

    pub fn unstored_use_count(&self) -> usize {
        self.unstored_uses.lock().len()
    }

    /// Does not read the disk if the key is cached.
    pub fn inspect_key<T>(
        &self,
        opened: &UnsealedKeys,
        view: &LedgerView,
        permit: Permit<GetKey>,
        read: impl FnOnce(&KeyRecord) -> T,
    ) -> Result<T, Error> {
        Ok(read(&self.get_or_load(opened, view, permit.key_name())?.record))
    }

    /// Returns the key's state at `view`. Check the caller's rights first, because the error reveals that a key does not exist.
    pub(super) fn get_or_load(
        &self,
        opened: &UnsealedKeys,
        view: &LedgerView,
        name: &KeyName,
    ) -> Result<Arc<CachedKey>, Error> {
        let cached = self.index.read().by_name.get(name).map(|ByName(key)| key.clone());
        if let Some(key) = cached.filter(|key| view.version(&key.record_key) == key.version) {
            return Ok(key);
        }

        let (mut record, version) =
            decide::read_key(&opened.txn_ctx(view, UNUSED_TIME), name)?.ok_or(InvalidRequest::NotFound)?;
        record.versions.shrink_to_fit();

        let (audit_key, tag) = opened.keyring.audit_tag(name.to_string().as_bytes());
        let key = Arc::new(CachedKey {
            record_key: opened.keyring.key_record_key(name),
            version,
            tag: ResourceTag { key: audit_key, tag },
            record,
            versions: Mutex::new(Vec::with_capacity(1)),
            salt_state: Mutex::default(),
        });

        self.index.write().insert(&key);
        Ok(key)
    }
}

impl KeyIndex {
    fn insert(&mut self, key: &Arc<CachedKey>) {
        self.remove(&key.record_key);
        // When the cache is full, evict the next key in record key order. Record keys are HMACs, so this choice is random.
        if (self.by_record_key.len() >= CACHED_KEYS_MAX || buggify!("the vault is full"))
            && let Some(ByRecordKey(neighbour)) =
                self.by_record_key.range::<RecordKey, _>(key.record_key..).chain(&self.by_record_key).next()
        {
            let record_key = neighbour.record_key;
            self.remove(&record_key);
        }

        self.by_record_key.insert(ByRecordKey(key.clone()));
        self.by_tag.insert(ByTag(key.clone()));
        self.by_name.insert(ByName(key.clone()));
    }

    fn remove(&mut self, record_key: &RecordKey) {
        if let Some(ByRecordKey(key)) = self.by_record_key.take(record_key) {
            self.by_name.remove(&key.record.name);
            self.by_tag.remove(&key.tag);
        }
    }
}

impl CachedKey {
    /// Returns version `number` (0 means the primary version), if that version may be used.
    pub fn usable_version(&self, number: u32) -> Result<&KeyVersion, InvalidRequest> {
        self.record.version_for_decryption(if number == 0 { self.record.primary } else { number })
    }

    /// Returns the material of a key version, and records the use. The version's state must already be checked.
    pub fn load_material_and_record_use(&self, access: &KeyAccess<'_>, number: u32) -> Result<Arc<Material>, Error> {
        let mut version = self.lock_or_load_version_material(access, number)?;
        let today = LastUse::day_number(access.view.applied_position().cluster_time);

        if version.last_used_day < today {
            version.last_used_day = today;
            let usage = (self.record.name.clone(), number, UseKind::Any);
            access.opened.key_cache.unstored_uses.lock().insert(usage, today);
        }
        Ok(version.material.clone())
    }

    /// Records that a version older than the primary version was used to sign.
    pub fn record_old_signature(&self, access: &KeyAccess<'_>, number: u32) -> Result<(), Error> {
        let mut version = self.lock_or_load_version_material(access, number)?;
        let today = LastUse::day_number(access.view.applied_position().cluster_time);

        if version.last_old_signature_day < today {
            version.last_old_signature_day = today;
            let usage = (self.record.name.clone(), number, UseKind::OldSignature);
            access.opened.key_cache.unstored_uses.lock().insert(usage, today);
        }
        Ok(())
    }

    /// Like [`CachedKey::load_private_key_without_recording_use`], but also records the use.
    pub fn load_private_key_and_record_use(
        &self,
        access: &KeyAccess<'_>,
        number: u32,
    ) -> Result<Arc<PrivateKey>, Error> {
        self.load_material_and_record_use(access, number)?;
        self.load_private_key_without_recording_use(access, number)
    }

    /// Returns the parsed private key of a key version. The version's state must already be checked.
    pub fn load_private_key_without_recording_use(
        &self,
        access: &KeyAccess<'_>,
        number: u32,
    ) -> Result<Arc<PrivateKey>, Error> {
        if self.record.algorithm.is_slow() {
            access.require_worker_thread()?;
        }
        let material = match &*self.lock_or_load_version_material(access, number)? {
            OpenVersion { private: Some(private), .. } => return Ok(private.clone()),
            version => version.material.clone(),
        };

        // Parse without holding the lock, because checking an RSA key takes milliseconds.
        let parsed = PrivateKey::parse(self.record.algorithm, material.secret()?);
        let private = Arc::new(parsed.ok_or(InternalError("the material of a key does not fit its algorithm"))?);
        Ok(self.lock_or_load_version_material(access, number)?.private.insert(private).clone())
    }

    /// Returns the public key of a key version, without using the HSM. The version's state must already be checked.
    pub fn load_public_key(&self, access: &KeyAccess<'_>, number: u32) -> Result<Vec<u8>, Error> {
        if self.record.is_in_hsm() {
            return Ok(self.lock_or_load_version_material(access, number)?.material.hsm_key()?.public_key);
        }
        Ok(self.load_private_key_without_recording_use(access, number)?.public_key().to_vec())
    }

    /// Returns the message key for the current salt, or for a new salt. `number` is the key's primary version.
    pub fn shared_or_fresh_message_key(&self, access: &KeyAccess<'_>, number: u32) -> Result<Arc<MessageKey>, Error> {
        let mut salt_state = self.salt_state.lock();
        let is_old =
            salt_state.messages >= SALT_MESSAGES_MAX || access.now.saturating_sub(salt_state.since) >= SALT_AGE_MAX;
        if is_old || buggify!("a salt is drawn early") {
            *salt_state = SaltState { key: None, messages: 0, since: access.now };
        }
        salt_state.messages += 1;
        if let Some(key) = &salt_state.key {
            return Ok(key.clone());
        }

        let material = self.load_material_and_record_use(access, number)?;
        let salt = entropy::draw_fresh(access.entropy);
        if !self.record.is_in_hsm() {
            let key = Arc::new(MessageKey::for_encryption(&material, salt));
            salt_state.key = (salt_state.messages >= SHARED_SALT_MESSAGES_MIN).then(|| key.clone());
            return Ok(key);
        }

        let derivation = KeyDerivation::for_new_message(material.context(), salt);
        let fetched = access.hsm_keys.get_or_request(&self.record.name, &material, derivation)?;
        let key = Arc::new(MessageKey::new(&fetched.key));
        if fetched.claim_for_cache() {
            *salt_state = SaltState { key: Some(key.clone()), messages: 1, since: access.now };
        }
        Ok(key)
    }

    fn lock_or_load_version_material(
        &self,
        access: &KeyAccess<'_>,
        number: u32,
    ) -> Result<MappedMutexGuard<'_, OpenVersion>, Error> {
        let mut versions = self.versions.lock();
        let at = versions.partition_point(|version| version.number < number);
        if versions.get(at).is_none_or(|version| version.number != number) {
            let material = decide::read_key_version_material(
                &access.opened.txn_ctx(access.view, UNUSED_TIME),
                &self.record,
                number,
            )?;
            let material = Arc::new(material);
            versions.insert(
                at,
                OpenVersion { number, last_used_day: 0, last_old_signature_day: 0, material, private: None },
            );
        }

        Ok(MutexGuard::map(versions, |versions| &mut versions[at]))
    }
}
