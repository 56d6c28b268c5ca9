//! The keyring holds all keys of an unsealed node except the root key (R). It is stored as one record, sealed under the root key.
//! The keyring derives record keys, seals record values (see `barrier`), and signs the node's transactions.

pub mod barrier;

use crate::cluster::config::{ClusterConfig, SignedConfig, sign_config};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::credential::CredentialId;
use crate::crypto::kdf::{self, KdfContext, Label, SALT_BYTES, SU_BYTES, label};
use crate::crypto::kem::{KEM_PUBLIC_BYTES, KemPublic};
use crate::crypto::{SigningKey, hmac_sha256, sign_batch};
use crate::custody::key_slot::{RootKey, SLOTS_MAX};
use crate::drbg::{Drbg, Fresh};
use crate::name::{AliasName, Digest, KeyId, KeyName, Lineage, MaterialId, RequestId, Segment};
use crate::object::ObjectPath;
use crate::record::{RecordKey, Table, TenantTag};
use crate::secret::{Secret32, SecretBytes};
use crate::spiffe::{Grantee, SpiffeId};
use crate::time::UnixMs;
use crate::txn::{SignedBatch, TxnBatch, TxnKey};

/// Maximum number of keys of one kind (barrier terms, epochs, audit keys) in a keyring.
pub const KEYS_MAX: usize = 1_024;

/// Optional rotations must leave room for this many barrier terms. Removing a node or a slot adds a term, and such a removal must
/// still be possible while records are being resealed.
const TERMS_RESERVED: usize = 128;
const FORMAT: u16 = 1;
/// Length of the keyring record's unencrypted header: the format (u16) and the root key's number (u32).
const CLEAR_BYTES: usize = 6;

/// The trusted copy of a slot's public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotPublic {
    pub number: u32,
    /// When the root key is replaced, the new root key is encrypted to this public key.
    pub public: KemPublic,
}

impl Canonical for SlotPublic {
    fn write(&self, w: &mut Writer) {
        w.u32(self.number);
        self.public.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(SlotPublic { number: r.u32()?, public: KemPublic::read(r)? })
    }
}

/// A key of a numbered series.
struct NumberedKey {
    number: u32,
    key: Secret32,
}

impl NumberedKey {
    fn generate_series_of_one(number: u32, drbg: &mut Drbg) -> Vec<Self> {
        vec![NumberedKey { number, key: Secret32::from_fresh(drbg.fresh()) }]
    }

    fn copy(&self) -> Self {
        NumberedKey { number: self.number, key: copy_secret(&self.key) }
    }
}

impl Canonical for NumberedKey {
    fn write(&self, w: &mut Writer) {
        w.u32(self.number).raw(self.key.expose());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let number = r.u32()?;
        Ok(NumberedKey { number, key: Secret32::copy_from(r.raw(32)?).ok_or(Malformed::Short)? })
    }
}

/// The keys of an unsealed node. This type implements neither Debug nor Clone.
pub struct Keyring {
    txn_number: u32,
    txn: SigningKey,
    slots: Vec<SlotPublic>,
    terms: Vec<NumberedKey>,
    /// Cluster time when the newest term was added.
    term_started_at: UnixMs,
    epochs: Vec<NumberedKey>,
    audit: Vec<NumberedKey>,
    index: Secret32,
}

impl Keyring {
    /// Generates the keyring of a new cluster. It has transaction key 1, barrier term 1, epoch 0, audit key 1, and no slots yet.
    pub fn generate(drbg: &mut Drbg) -> Self {
        Keyring {
            txn_number: 1,
            txn: SigningKey::from_seed(Secret32::from_fresh(drbg.fresh())),
            slots: Vec::new(),
            terms: NumberedKey::generate_series_of_one(1, drbg),
            term_started_at: UnixMs(0),
            epochs: NumberedKey::generate_series_of_one(0, drbg),
            audit: NumberedKey::generate_series_of_one(1, drbg),
            index: Secret32::from_fresh(drbg.fresh()),
        }
    }

    /// Returns the keyring to use after a node has left. It has a new transaction key and a new audit key, each with the next
    /// number. The last [`KEYS_MAX`] audit keys are kept, because older audit tags were made with them.
    pub fn with_new_txn_and_audit_keys(&self, drbg: &mut Drbg) -> Self {
        let mut next = self.deep_copy();
        next.audit.extend(NumberedKey::generate_series_of_one(newest_key(&self.audit).0 + 1, drbg));
        next.audit.drain(..next.audit.len().saturating_sub(KEYS_MAX));

        next.txn_number = self.txn_number + 1;
        next.txn = SigningKey::from_seed(Secret32::from_fresh(drbg.fresh()));
        next
    }

    /// Adds a barrier term, which encrypts all records from now on. Older terms are kept, because they are needed to decrypt older
    /// records.
    ///
    /// # Panics
    /// If there are [`KEYS_MAX`] terms already. Check [`Keyring::has_room_for_a_term`] first.
    pub fn with_new_barrier_term(&self, now: UnixMs, drbg: &mut Drbg) -> Self {
        assert!(self.has_room_for_a_term(), "the keyring has no room for another barrier term");
        let mut next = self.deep_copy();
        next.terms.extend(NumberedKey::generate_series_of_one(newest_key(&self.terms).0 + 1, drbg));
        next.term_started_at = now;
        next
    }

    /// Cluster time when the newest barrier term was added.
    pub fn term_started_at(&self) -> UnixMs {
        self.term_started_at
    }

    /// Sets the start of the first barrier term to the time at which the cluster was initialized.
    pub fn set_first_term_start(&mut self, initialized_at: UnixMs) {
        self.term_started_at = initialized_at;
    }

    /// Returns a copy of the keyring in which `slots` replaces the current slots.
    ///
    /// # Panics
    /// If there are more than [`SLOTS_MAX`] slots.
    pub fn with_slots(&self, slots: Vec<SlotPublic>) -> Self {
        assert!(slots.len() <= SLOTS_MAX, "the keyring has more than SLOTS_MAX slots");
        Keyring { slots, ..self.deep_copy() }
    }

    /// Returns a copy of the keyring with only the newest barrier term. The copy cannot decrypt records that use older terms.
    pub fn with_only_newest_barrier_term(&self) -> Self {
        let mut next = self.deep_copy();
        next.terms.drain(..next.terms.len() - 1);
        next
    }

    /// Returns the number of barrier terms. There is more than one term while records still have to be resealed under the newest
    /// term.
    pub fn barrier_term_count(&self) -> usize {
        self.terms.len()
    }

    /// True if there is room for another barrier term. Older terms are dropped when every record is sealed under the newest.
    pub fn has_room_for_a_term(&self) -> bool {
        self.terms.len() < KEYS_MAX
    }

    /// True if there is room for an optional rotation. Some terms must stay free for the mandatory rotations.
    pub fn has_room_for_optional_term(&self) -> bool {
        self.terms.len() < KEYS_MAX - TERMS_RESERVED
    }

    fn deep_copy(&self) -> Self {
        Keyring {
            txn_number: self.txn_number,
            txn: SigningKey::from_seed(copy_secret(self.txn.seed())),
            slots: self.slots.clone(),
            terms: self.terms.iter().map(NumberedKey::copy).collect(),
            term_started_at: self.term_started_at,
            epochs: self.epochs.iter().map(NumberedKey::copy).collect(),
            audit: self.audit.iter().map(NumberedKey::copy).collect(),
            index: copy_secret(&self.index),
        }
    }

    /// Returns the value of the keyring record: the format (u16), the root key's number (u32), and the keyring, encrypted with SU
    /// (see `kdf`) under a key derived from the root key.
    pub fn seal(&self, root: &RootKey, lineage: &Lineage, salt: Fresh<SALT_BYTES>) -> Vec<u8> {
        let plaintext = self.to_plaintext();
        let mut w = Writer::with_capacity(CLEAR_BYTES + plaintext.expose().len() + SU_BYTES);
        w.u16(FORMAT).u32(root.number());
        let mut value = w.into_bytes();
        let (key, ctx) = derive_keyring_key(root, lineage);
        kdf::seal_and_append_to(&mut value, &key, label::KEYRING, &ctx, plaintext.expose(), salt);
        value
    }

    /// Decrypts the output of [`Keyring::seal`]. Returns None if the data, root key or lineage differs.
    pub fn open(root: &RootKey, lineage: &Lineage, value: &[u8]) -> Option<Self> {
        let mut r = Reader::new(value);
        if r.u16() != Ok(FORMAT) || r.u32() != Ok(root.number()) {
            return None;
        }
        let (key, ctx) = derive_keyring_key(root, lineage);
        let plaintext = kdf::open_with_single_use_key(&key, label::KEYRING, &ctx, &value[CLEAR_BYTES..])?;
        Keyring::from_plaintext(plaintext.expose()).ok()
    }

    /// Returns the number and the public key of the transaction key.
    pub fn public_txn_key(&self) -> TxnKey {
        TxnKey { number: self.txn_number, public: self.txn.public_key() }
    }

    /// Writes the number of the transaction key into the batch, and signs the batch with that key.
    pub fn sign_batch(&self, mut batch: TxnBatch) -> SignedBatch {
        batch.signer = self.txn_number;
        sign_batch(&self.txn, batch)
    }

    /// Signs the next cluster config of the config chain with the transaction key.
    pub fn sign_config(&self, config: ClusterConfig) -> SignedConfig {
        sign_config(&self.txn, config)
    }

    /// Returns the trusted public keys of the slots, sorted by slot number.
    pub fn slot_public_keys(&self) -> &[SlotPublic] {
        &self.slots
    }

    /// Adds a slot's public key, or replaces the public key of the slot with the same number.
    ///
    /// # Panics
    /// If there are more than [`SLOTS_MAX`] slots.
    pub fn upsert_slot_public_key(&mut self, slot: SlotPublic) {
        self.slots.retain(|s| s.number != slot.number);
        self.slots.push(slot);
        self.slots.sort_by_key(|s| s.number);
        assert!(self.slots.len() <= SLOTS_MAX, "the keyring has more than SLOTS_MAX slots");
    }

    /// Returns a tenant's tag: the first half of HMAC(index key, "claviger/v1/tenant-tag" 00 ctx(tenant)).
    pub fn tenant_tag(&self, tenant: &Segment) -> TenantTag {
        let tag =
            self.hmac_with_index_key(label::TENANT_TAG, &KdfContext::new().len_prefixed(tenant.as_str().as_bytes()));
        TenantTag(*tag.first_chunk().expect("half of an HMAC"))
    }

    /// The record key of a key's metadata.
    pub fn key_record_key(&self, name: &KeyName) -> RecordKey {
        let ctx = record_tag_context_for_tenant(Table::Key, &name.tenant).len_prefixed(name.key.as_str().as_bytes());
        RecordKey { tenant: self.tenant_tag(&name.tenant), ..self.derive_record_key(Table::Key, &ctx) }
    }

    pub fn alias_record_key(&self, name: &AliasName) -> RecordKey {
        let ctx =
            record_tag_context_for_tenant(Table::Alias, &name.tenant).len_prefixed(name.alias.as_str().as_bytes());
        RecordKey { tenant: self.tenant_tag(&name.tenant), ..self.derive_record_key(Table::Alias, &ctx) }
    }

    /// Returns the record key of a key's annotations. The record is in the material table, like
    /// [`Keyring::tenant_policy_record_key`].
    pub fn annotations_record_key(&self, name: &KeyName) -> RecordKey {
        let ctx = record_tag_context_for_tenant(Table::Material, &name.tenant).u8(6);
        self.derive_record_key(Table::Material, &ctx.len_prefixed(name.key.as_str().as_bytes()))
    }

    /// The record key of a grantee's rights.
    pub fn grant_record_key(&self, grantee: &Grantee) -> RecordKey {
        self.derive_record_key(
            Table::Grant,
            &record_tag_context_without_tenant(Table::Grant).len_prefixed(grantee.to_string().as_bytes()),
        )
    }

    pub fn former_name_record_key(&self, text: &str) -> RecordKey {
        let ctx = record_tag_context_without_tenant(Table::FormerName).len_prefixed(text.as_bytes());
        self.derive_record_key(Table::FormerName, &ctx)
    }

    pub fn credential_record_key(&self, id: &CredentialId) -> RecordKey {
        self.derive_record_key(
            Table::Credential,
            &record_tag_context_without_tenant(Table::Credential).fixed_width(&id.0),
        )
    }

    pub fn credential_use_record_key(&self, id: &CredentialId) -> RecordKey {
        let ctx = record_tag_context_without_tenant(Table::CredentialUse).fixed_width(&id.0);
        self.derive_record_key(Table::CredentialUse, &ctx)
    }

    /// Derives a credential ID from a JWT subject, so that the JWT's credential is found without a search. `slot` distinguishes
    /// several credentials of one subject. Below feature level 8, `slot` is always 0.
    pub fn credential_id_of_subject(&self, issuer: &Segment, value: &str, slot: u8) -> CredentialId {
        let ctx = record_tag_context_without_tenant(Table::Credential)
            .len_prefixed(issuer.as_str().as_bytes())
            .fixed_width(&crate::crypto::sha256(&[value.as_bytes()]).0);
        let ctx = if slot == 0 { ctx } else { ctx.fixed_width(&[slot]) };
        CredentialId(*self.hmac_with_index_key(label::RECORD_TAG, &ctx).first_chunk().expect("part of an HMAC"))
    }

    /// The record key of the outcome of a caller's request.
    pub fn request_record_key(&self, caller: &SpiffeId, id: &RequestId) -> RecordKey {
        let ctx = record_tag_context_without_tenant(Table::Request)
            .len_prefixed(caller.to_string().as_bytes())
            .fixed_width(&id.0);
        self.derive_record_key(Table::Request, &ctx)
    }

    /// The record key of a request that waits for approvals.
    pub fn approval_record_key(&self, id: &RequestId) -> RecordKey {
        self.derive_record_key(
            Table::PendingApproval,
            &record_tag_context_without_tenant(Table::PendingApproval).fixed_width(&id.0),
        )
    }

    pub fn material_record_key(&self, key: &KeyId, version: u32, material: &MaterialId) -> RecordKey {
        let ctx = record_tag_context_without_tenant(Table::Material)
            .fixed_width(&key.0)
            .u32(version)
            .fixed_width(&material.0);
        self.derive_record_key(Table::Material, &ctx)
    }

    /// Returns the record key of a tenant's policy, which is stored in the material table. Its tag cannot collide with the tag of
    /// any key material, because material tags are derived without a tenant.
    pub fn tenant_policy_record_key(&self, tenant: &Segment) -> RecordKey {
        self.derive_record_key(Table::Material, &record_tag_context_for_tenant(Table::Material, tenant).u8(1))
    }

    /// Returns the record key of a key's last use. The record is in the material table, like [`Keyring::tenant_policy_record_key`].
    pub fn storage_key_of_last_use(&self, name: &KeyName) -> RecordKey {
        self.derive_record_key(
            Table::Material,
            &record_tag_context_for_tenant(Table::Material, &name.tenant)
                .u8(2)
                .len_prefixed(name.key.as_str().as_bytes()),
        )
    }

    /// Returns the record key of a managed object. Objects are the only records in the material table that have a tenant tag.
    pub fn object_record_key(&self, path: &ObjectPath) -> RecordKey {
        RecordKey { tenant: self.tenant_tag(&path.tenant), ..self.destroyed_object_record_key(path) }
    }

    pub fn destroyed_object_record_key(&self, path: &ObjectPath) -> RecordKey {
        let ctx = record_tag_context_for_tenant(Table::Material, &path.tenant).u8(3).fixed_width(&path.id.0);
        RecordKey { tenant: TenantTag([0xff; 16]), ..self.derive_record_key(Table::Material, &ctx) }
    }

    pub fn restorable_object_record_key(&self, path: &ObjectPath) -> RecordKey {
        let ctx = record_tag_context_for_tenant(Table::RestorableObject, &path.tenant).fixed_width(&path.id.0);
        RecordKey { tenant: self.tenant_tag(&path.tenant), ..self.derive_record_key(Table::RestorableObject, &ctx) }
    }

    pub fn object_material_record_key(&self, path: &ObjectPath) -> RecordKey {
        self.derive_record_key(
            Table::Material,
            &record_tag_context_for_tenant(Table::Material, &path.tenant).u8(4).fixed_width(&path.id.0),
        )
    }

    /// The record that holds the id of the object with this name.
    pub fn object_name_record_key(&self, tenant: &Segment, name: &str) -> RecordKey {
        self.derive_record_key(
            Table::Material,
            &record_tag_context_for_tenant(Table::Material, tenant).u8(5).len_prefixed(name.as_bytes()),
        )
    }

    pub fn wrapping_keys_record_key(&self) -> RecordKey {
        RecordKey::singleton(Table::WrappingKeys)
    }

    /// Returns the record key of an audit record that is written as part of a transaction.
    pub fn record_key_of_audit_record(&self, txn_id: &[u8; 16]) -> RecordKey {
        self.derive_record_key(
            Table::AuditRecord,
            &record_tag_context_without_tenant(Table::AuditRecord).fixed_width(txn_id),
        )
    }

    /// The record key of a join ticket, by the digest of its secret.
    pub fn ticket_record_key(&self, ticket: &Digest) -> RecordKey {
        self.derive_record_key(Table::Ticket, &record_tag_context_without_tenant(Table::Ticket).fixed_width(&ticket.0))
    }

    /// Returns the tag that replaces a sensitive string in an audit record. The tag consists of the audit key's number and
    /// HMAC(audit key, "claviger/v1/audit-tag" 00 ctx(text)).
    pub fn audit_tag(&self, text: &[u8]) -> (u32, [u8; 32]) {
        let key = self.audit.last().expect("a keyring has an audit key");
        (key.number, labeled_hmac(&key.key, label::AUDIT_TAG, &KdfContext::new().len_prefixed(text)))
    }

    /// Returns the audit tag of the secret's SHA-256. It identifies the secret, but outsiders cannot use it to test guesses.
    pub fn keyed_fingerprint_of_secret(&self, secret: &crate::secret::SecretBytes) -> [u8; 32] {
        self.audit_tag(&crate::crypto::sha256_of_secret(&[secret.expose()]).0).1
    }

    /// Numbers of the audit keys that are kept.
    pub fn audit_key_numbers(&self) -> impl Iterator<Item = u32> {
        self.audit.iter().map(|key| key.number)
    }

    /// Like [`Keyring::audit_tag`], with an older audit key. None if that key is no longer kept.
    pub fn audit_tag_with_key(&self, key: u32, text: &[u8]) -> Option<[u8; 32]> {
        find_key(&self.audit, key).map(|key| labeled_hmac(key, label::AUDIT_TAG, &KdfContext::new().len_prefixed(text)))
    }

    /// The barrier term that seals records now.
    pub(crate) fn current_barrier_term_and_key(&self) -> (u32, &Secret32) {
        newest_key(&self.terms)
    }

    /// Returns None if the keyring no longer holds this term.
    pub(crate) fn key_of_barrier_term(&self, term: u32) -> Option<&Secret32> {
        find_key(&self.terms, term)
    }

    /// Returns the number and the key of the epoch that currently wraps the bucket keys.
    pub(crate) fn current_wrapping_epoch_and_key(&self) -> (u32, &Secret32) {
        newest_key(&self.epochs)
    }

    /// Returns None if the keyring no longer holds this epoch.
    pub(crate) fn key_of_wrapping_epoch(&self, epoch: u32) -> Option<&Secret32> {
        find_key(&self.epochs, epoch)
    }

    fn derive_record_key(&self, table: Table, ctx: &KdfContext) -> RecordKey {
        RecordKey::from_hash(table, self.hmac_with_index_key(label::RECORD_TAG, ctx))
    }

    fn hmac_with_index_key(&self, label: Label, ctx: &KdfContext) -> [u8; 32] {
        labeled_hmac(&self.index, label, ctx)
    }

    fn to_plaintext(&self) -> SecretBytes {
        let keys = self.terms.len() + self.epochs.len() + self.audit.len();
        let mut w = Writer::with_capacity(94 + self.slots.len() * (4 + KEM_PUBLIC_BYTES) + keys * 36);
        w.u16(FORMAT).u32(self.txn_number).raw(self.txn.seed().expose());
        w.list(&self.slots).list(&self.terms).list(&self.epochs).list(&self.audit);
        w.raw(self.index.expose()).u64(self.term_started_at.0);
        SecretBytes::from_vec(w.into_bytes())
    }

    fn from_plaintext(plaintext: &[u8]) -> Result<Self, Malformed> {
        let mut r = Reader::new(plaintext);
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the keyring has an unknown format"));
        }

        let keyring = Keyring {
            txn_number: r.u32()?,
            txn: SigningKey::from_seed(Secret32::copy_from(r.raw(32)?).ok_or(Malformed::Short)?),
            slots: r.list(SLOTS_MAX)?,
            terms: read_key_series(&mut r)?,
            epochs: read_key_series(&mut r)?,
            audit: read_key_series(&mut r)?,
            index: Secret32::copy_from(r.raw(32)?).ok_or(Malformed::Short)?,
            term_started_at: UnixMs(r.u64()?),
        };
        r.expect_end()?;

        if !keyring.slots.is_sorted_by(|a, b| a.number < b.number) {
            return Err(Malformed::Invalid("the keyring's slots are not sorted"));
        }
        Ok(keyring)
    }
}

/// Reads a series of keys. Fails if the series is empty or is not sorted by number.
fn read_key_series(r: &mut Reader<'_>) -> Result<Vec<NumberedKey>, Malformed> {
    let keys: Vec<NumberedKey> = r.list(KEYS_MAX)?;
    let ordered = !keys.is_empty() && keys.is_sorted_by(|a, b| a.number < b.number);
    if ordered { Ok(keys) } else { Err(Malformed::Invalid("a series of keys in the keyring is empty or not sorted")) }
}

/// Secrets do not implement Clone, to prevent accidental copies. Use this function only to build an updated keyring.
fn copy_secret(key: &Secret32) -> Secret32 {
    Secret32::copy_from(key.expose()).expect("a 32-byte key is as wide as a 32-byte key")
}

fn newest_key(keys: &[NumberedKey]) -> (u32, &Secret32) {
    let last = keys.last().expect("a keyring has a key of every kind");
    (last.number, &last.key)
}

fn find_key(keys: &[NumberedKey], number: u32) -> Option<&Secret32> {
    keys.iter().rev().find(|k| k.number == number).map(|k| &k.key)
}

fn labeled_hmac(key: &Secret32, label: Label, ctx: &KdfContext) -> [u8; 32] {
    hmac_sha256(key, &[label.as_str().as_bytes(), &[0], ctx.as_slice()])
}

fn record_tag_context_for_tenant(table: Table, tenant: &Segment) -> KdfContext {
    KdfContext::new().u8(table as u8).len_prefixed(tenant.as_str().as_bytes())
}

/// Uses an empty string for the tenant. No real tenant has an empty name.
fn record_tag_context_without_tenant(table: Table) -> KdfContext {
    KdfContext::new().u8(table as u8).len_prefixed(b"")
}

/// Derives the key that encrypts the keyring from the root key. Also returns the context for that encryption.
fn derive_keyring_key(root: &RootKey, lineage: &Lineage) -> (Secret32, KdfContext) {
    let ctx = KdfContext::new().fixed_width(&lineage.0).u32(root.number());
    (kdf::derive(root.secret(), label::KEYRING_KEY, &ctx), ctx)
}

#[cfg(test)]
mod tests;
