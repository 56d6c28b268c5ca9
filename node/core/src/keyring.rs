//! The keyring: all keys of an unsealed node except R, sealed under R as one record. It derives record keys, seals record values
//! (`barrier`), and signs the node's transactions.

use crate::cluster_config::{ClusterConfig, SignedConfig};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::{SigningKey, hmac_sha256, sign_batch, sign_header};
use crate::custody::key_slot::{Root, SLOTS_MAX};
use crate::drbg::{Drbg, Fresh};
use crate::kdf::{self, Ctx, Label, SALT_BYTES, SU_BYTES, label};
use crate::kem::{KEM_PUBLIC_BYTES, KemPublic};
use crate::name::{Digest, Identity, KeyId, KeyName, Lineage, MaterialId, RequestId, Segment};
use crate::object::ObjectPath;
use crate::record::{RecordKey, Table, TenantTag};
use crate::secret::{Secret32, SecretBytes};
use crate::time::UnixMs;
use crate::txn::{Batch, SignedBatch, TxnKey};

/// Keys of one kind (barrier terms, epochs, audit keys) that a keyring keeps, at most.
pub const KEYS_MAX: usize = 1_024;

/// Barrier terms that are reserved for the removal of nodes and slots while records are being resealed.
const TERMS_RESERVED: usize = 128;
const FORMAT: u16 = 1;
/// format u16, r u32.
const CLEAR_BYTES: usize = 6;

/// The authentic public half of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotPublic {
    pub number: u32,
    /// A new R is sealed to this key.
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
struct Numbered {
    number: u32,
    key: Secret32,
}

impl Numbered {
    fn generate(number: u32, drbg: &mut Drbg) -> Vec<Self> {
        vec![Numbered { number, key: Secret32::of(drbg.fresh()) }]
    }

    fn copy(&self) -> Self {
        Numbered { number: self.number, key: copy(&self.key) }
    }
}

impl Canonical for Numbered {
    fn write(&self, w: &mut Writer) {
        w.u32(self.number).raw(self.key.expose());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let number = r.u32()?;
        Ok(Numbered { number, key: Secret32::copy_from(r.raw(32)?).ok_or(Malformed::Short)? })
    }
}

/// The keys of an unsealed node. No Debug, no Clone.
pub struct Keyring {
    txn_number: u32,
    txn: SigningKey,
    slots: Vec<SlotPublic>,
    terms: Vec<Numbered>,
    /// Cluster time when the newest term was added.
    term_since: UnixMs,
    epochs: Vec<Numbered>,
    audit: Vec<Numbered>,
    index: Secret32,
}

impl Keyring {
    /// The keyring of a new cluster: T number 1, barrier term 1, epoch 0, audit key 1, no slots yet.
    pub fn generate(drbg: &mut Drbg) -> Self {
        Keyring {
            txn_number: 1,
            txn: SigningKey::from_seed(Secret32::of(drbg.fresh())),
            slots: Vec::new(),
            terms: Numbered::generate(1, drbg),
            term_since: UnixMs(0),
            epochs: Numbered::generate(0, drbg),
            audit: Numbered::generate(1, drbg),
            index: Secret32::of(drbg.fresh()),
        }
    }

    /// The keyring after a node has left: a new transaction key T and a new audit key, each with the next number. The last
    /// [`KEYS_MAX`] audit keys are kept, because older tags were made with them.
    pub fn renewed(&self, drbg: &mut Drbg) -> Self {
        let mut next = self.copied();
        next.audit.extend(Numbered::generate(newest(&self.audit).0 + 1, drbg));
        next.audit.drain(..next.audit.len().saturating_sub(KEYS_MAX));
        (next.txn_number, next.txn) = (self.txn_number + 1, SigningKey::from_seed(Secret32::of(drbg.fresh())));
        next
    }

    /// Adds a barrier term, which seals all records from now on. Older terms are kept, because they still open records.
    ///
    /// # Panics
    /// If there are [`KEYS_MAX`] terms already. Check [`Keyring::has_room_for_a_term`] first.
    pub fn with_another_term(&self, now: UnixMs, drbg: &mut Drbg) -> Self {
        assert!(self.has_room_for_a_term(), "whoever adds one asks first");
        let mut next = self.copied();
        next.terms.extend(Numbered::generate(newest(&self.terms).0 + 1, drbg));
        next.term_since = now;
        next
    }

    /// Cluster time when the newest barrier term was added.
    pub fn term_since(&self) -> UnixMs {
        self.term_since
    }

    /// Sets the time of the first barrier term, which is that of init.
    pub fn begin(&mut self, founded: UnixMs) {
        self.term_since = founded;
    }

    /// The same keyring with other slots.
    ///
    /// # Panics
    /// If there are more than [`SLOTS_MAX`] slots.
    pub fn with_slots(&self, slots: Vec<SlotPublic>) -> Self {
        assert!(slots.len() <= SLOTS_MAX, "slots are bounded where they are made");
        Keyring { slots, ..self.copied() }
    }

    /// The same keyring with only its newest barrier term. Records under older terms no longer open.
    pub fn with_newest_term_alone(&self) -> Self {
        let mut next = self.copied();
        next.terms.drain(..next.terms.len() - 1);
        next
    }

    /// Number of barrier terms: more than one while records must still be resealed under the newest.
    pub fn terms(&self) -> usize {
        self.terms.len()
    }

    /// True if there is room for another barrier term. Older terms are dropped when every record is sealed under the newest.
    pub fn has_room_for_a_term(&self) -> bool {
        self.terms.len() < KEYS_MAX
    }

    /// True if there is room for an optional rotation, which must leave some terms for the necessary ones.
    pub fn has_room_at_will(&self) -> bool {
        self.terms.len() < KEYS_MAX - TERMS_RESERVED
    }

    fn copied(&self) -> Self {
        Keyring {
            txn_number: self.txn_number,
            txn: SigningKey::from_seed(copy(self.txn.seed())),
            slots: self.slots.clone(),
            terms: self.terms.iter().map(Numbered::copy).collect(),
            term_since: self.term_since,
            epochs: self.epochs.iter().map(Numbered::copy).collect(),
            audit: self.audit.iter().map(Numbered::copy).collect(),
            index: copy(&self.index),
        }
    }

    /// The keyring record's value: format u16, r u32, SU under KDF(R).
    pub fn seal(&self, root: &Root, lineage: &Lineage, salt: Fresh<SALT_BYTES>) -> Vec<u8> {
        let plaintext = self.plaintext();
        let mut w = Writer::with_room(CLEAR_BYTES + plaintext.expose().len() + SU_BYTES);
        w.u16(FORMAT).u32(root.number());
        let mut value = w.into_bytes();
        let (key, ctx) = sealing(root, lineage);
        kdf::seal_onto(&mut value, &key, label::KEYRING, &ctx, plaintext.expose(), salt);
        value
    }

    /// Opens what [`Keyring::seal`] made with the same root key and lineage. None otherwise.
    pub fn open(root: &Root, lineage: &Lineage, value: &[u8]) -> Option<Self> {
        let mut r = Reader::new(value);
        if r.u16() != Ok(FORMAT) || r.u32() != Ok(root.number()) {
            return None;
        }
        let (key, ctx) = sealing(root, lineage);
        let plaintext = kdf::open(&key, label::KEYRING, &ctx, &value[CLEAR_BYTES..])?;
        Keyring::read(plaintext.expose()).ok()
    }

    /// The transaction key T: its number and public half.
    pub fn txn_key(&self) -> TxnKey {
        TxnKey { number: self.txn_number, public: self.txn.public() }
    }

    /// Signs a batch with T, and writes the number of T into it.
    pub fn sign_batch(&self, mut batch: Batch) -> SignedBatch {
        batch.signer = self.txn_number;
        sign_batch(&self.txn, batch)
    }

    /// Signs the next config of the chain with T.
    pub fn sign_header(&self, header: ClusterConfig) -> SignedConfig {
        sign_header(&self.txn, header)
    }

    /// The authentic public halves of the slots, in the order of their numbers.
    pub fn slots(&self) -> &[SlotPublic] {
        &self.slots
    }

    /// Adds a slot's public half, or replaces the one with the same number.
    ///
    /// # Panics
    /// If there are more than [`SLOTS_MAX`] slots.
    pub fn remember_slot(&mut self, slot: SlotPublic) {
        self.slots.retain(|s| s.number != slot.number);
        self.slots.push(slot);
        self.slots.sort_by_key(|s| s.number);
        assert!(self.slots.len() <= SLOTS_MAX, "slots are bounded where they are made");
    }

    /// A tenant's tag: the first half of HMAC(I, "claviger/v1/tenant-tag" 00 ctx(tenant)).
    pub fn tenant_tag(&self, tenant: &Segment) -> TenantTag {
        let tag = self.hmac(label::TENANT_TAG, &Ctx::new().lp(tenant.as_str().as_bytes()));
        TenantTag(*tag.first_chunk().expect("half of an HMAC"))
    }

    /// The record key of a key's metadata.
    pub fn key_record(&self, name: &KeyName) -> RecordKey {
        let ctx = tag_ctx(Table::Key, &name.tenant).lp(name.key.as_str().as_bytes());
        RecordKey { tenant: self.tenant_tag(&name.tenant), ..self.tagged(Table::Key, &ctx) }
    }

    /// The record key of a key user's rights.
    pub fn grant_record(&self, user: &Identity) -> RecordKey {
        self.tagged(Table::Grant, &no_tenant(Table::Grant).lp(user.to_string().as_bytes()))
    }

    /// The record key of the outcome of a caller's request.
    pub fn request_record(&self, caller: &Identity, id: &RequestId) -> RecordKey {
        let ctx = no_tenant(Table::Request).lp(caller.to_string().as_bytes()).fixed(&id.0);
        self.tagged(Table::Request, &ctx)
    }

    /// The record key of a request that waits for approvals.
    pub fn approval_record(&self, id: &RequestId) -> RecordKey {
        self.tagged(Table::PendingApproval, &no_tenant(Table::PendingApproval).fixed(&id.0))
    }

    pub fn material_record(&self, key: &KeyId, version: u32, material: &MaterialId) -> RecordKey {
        let ctx = no_tenant(Table::Material).fixed(&key.0).u32(version).fixed(&material.0);
        self.tagged(Table::Material, &ctx)
    }

    /// Stored in the material table. The tag cannot collide with that of any material, because material tags are
    /// derived without a tenant.
    pub fn tenant_record(&self, tenant: &Segment) -> RecordKey {
        self.tagged(Table::Material, &tag_ctx(Table::Material, tenant).u8(1))
    }

    /// Stored in the material table, like [`Keyring::tenant_record_key`].
    pub fn last_use_record(&self, name: &KeyName) -> RecordKey {
        self.tagged(Table::Material, &tag_ctx(Table::Material, &name.tenant).u8(2).lp(name.key.as_str().as_bytes()))
    }

    /// In the table of material, only the records of objects have a tenant tag.
    pub fn object_record(&self, path: &ObjectPath) -> RecordKey {
        RecordKey { tenant: self.tenant_tag(&path.tenant), ..self.destroyed_object_record(path) }
    }

    pub fn destroyed_object_record(&self, path: &ObjectPath) -> RecordKey {
        let ctx = tag_ctx(Table::Material, &path.tenant).u8(3).fixed(&path.id.0);
        RecordKey { tenant: TenantTag([0xff; 16]), ..self.tagged(Table::Material, &ctx) }
    }

    pub fn restorable_object_record(&self, path: &ObjectPath) -> RecordKey {
        let ctx = tag_ctx(Table::RestorableObject, &path.tenant).fixed(&path.id.0);
        RecordKey { tenant: self.tenant_tag(&path.tenant), ..self.tagged(Table::RestorableObject, &ctx) }
    }

    pub fn object_material_record(&self, path: &ObjectPath) -> RecordKey {
        self.tagged(Table::Material, &tag_ctx(Table::Material, &path.tenant).u8(4).fixed(&path.id.0))
    }

    /// The record that holds the id of the object with this name.
    pub fn object_name_record(&self, tenant: &Segment, name: &str) -> RecordKey {
        self.tagged(Table::Material, &tag_ctx(Table::Material, tenant).u8(5).lp(name.as_bytes()))
    }

    pub fn buckets_record(&self) -> RecordKey {
        RecordKey::only(Table::WrappingKeys)
    }

    /// The record key of an audit record that travels in a transaction.
    pub fn audit_record_key(&self, page: &[u8; 16]) -> RecordKey {
        self.tagged(Table::Page, &no_tenant(Table::Page).fixed(page))
    }

    /// The record key of a join ticket, by the digest of its secret.
    pub fn ticket_record(&self, ticket: &Digest) -> RecordKey {
        self.tagged(Table::Ticket, &no_tenant(Table::Ticket).fixed(&ticket.0))
    }

    /// Replaces a sensitive string in an audit record: the audit key's number, and HMAC(A, "claviger/v1/audit-tag" 00 ctx(text)).
    pub fn audit_tag(&self, text: &[u8]) -> (u32, [u8; 32]) {
        let key = self.audit.last().expect("a keyring has an audit key");
        (key.number, hmac(&key.key, label::AUDIT_TAG, &Ctx::new().lp(text)))
    }

    /// Recognizes a secret without letting outsiders test guesses: the audit tag of its SHA-256.
    pub fn fingerprint(&self, secret: &crate::secret::SecretBytes) -> [u8; 32] {
        self.audit_tag(&crate::crypto::sha256(&[secret.expose()]).0).1
    }

    /// Numbers of the audit keys that are kept.
    pub fn audit_keys(&self) -> impl Iterator<Item = u32> {
        self.audit.iter().map(|key| key.number)
    }

    /// Like [`Keyring::audit_tag`], with an older audit key. None if that key is no longer kept.
    pub fn audit_tag_by(&self, key: u32, text: &[u8]) -> Option<[u8; 32]> {
        find(&self.audit, key).map(|key| hmac(key, label::AUDIT_TAG, &Ctx::new().lp(text)))
    }

    /// The barrier term that seals records now.
    pub(crate) fn term(&self) -> (u32, &Secret32) {
        newest(&self.terms)
    }

    /// None if this term is no longer kept.
    pub(crate) fn term_key(&self, term: u32) -> Option<&Secret32> {
        find(&self.terms, term)
    }

    /// The epoch that wraps bucket keys now.
    pub(crate) fn epoch(&self) -> (u32, &Secret32) {
        newest(&self.epochs)
    }

    /// None if this epoch is no longer kept.
    pub(crate) fn epoch_key(&self, epoch: u32) -> Option<&Secret32> {
        find(&self.epochs, epoch)
    }

    fn tagged(&self, table: Table, ctx: &Ctx) -> RecordKey {
        RecordKey::hashed(table, self.hmac(label::RECORD_TAG, ctx))
    }

    fn hmac(&self, label: Label, ctx: &Ctx) -> [u8; 32] {
        hmac(&self.index, label, ctx)
    }

    fn plaintext(&self) -> SecretBytes {
        let keys = self.terms.len() + self.epochs.len() + self.audit.len();
        let mut w = Writer::with_room(94 + self.slots.len() * (4 + KEM_PUBLIC_BYTES) + keys * 36);
        w.u16(FORMAT).u32(self.txn_number).raw(self.txn.seed().expose());
        w.list(&self.slots).list(&self.terms).list(&self.epochs).list(&self.audit);
        w.raw(self.index.expose()).u64(self.term_since.0);
        SecretBytes::take(w.into_bytes())
    }

    fn read(plaintext: &[u8]) -> Result<Self, Malformed> {
        let mut r = Reader::new(plaintext);
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        let keyring = Keyring {
            txn_number: r.u32()?,
            txn: SigningKey::from_seed(Secret32::copy_from(r.raw(32)?).ok_or(Malformed::Short)?),
            slots: r.list(SLOTS_MAX)?,
            terms: series(&mut r)?,
            epochs: series(&mut r)?,
            audit: series(&mut r)?,
            index: Secret32::copy_from(r.raw(32)?).ok_or(Malformed::Short)?,
            term_since: UnixMs(r.u64()?),
        };
        r.end()?;
        if keyring.slots.is_sorted_by(|a, b| a.number < b.number) { Ok(keyring) } else { Err(Malformed::Unknown) }
    }
}

/// Reads keys in the order of their numbers, at least one.
fn series(r: &mut Reader<'_>) -> Result<Vec<Numbered>, Malformed> {
    let keys: Vec<Numbered> = r.list(KEYS_MAX)?;
    let ordered = !keys.is_empty() && keys.is_sorted_by(|a, b| a.number < b.number);
    if ordered { Ok(keys) } else { Err(Malformed::Unknown) }
}

/// Secrets have no Clone, to prevent accidental copies. A renewed keyring is the only reason to copy one.
fn copy(key: &Secret32) -> Secret32 {
    Secret32::copy_from(key.expose()).expect("a 32-byte key is as wide as a 32-byte key")
}

fn newest(keys: &[Numbered]) -> (u32, &Secret32) {
    let last = keys.last().expect("a keyring has a key of every kind");
    (last.number, &last.key)
}

fn find(keys: &[Numbered], number: u32) -> Option<&Secret32> {
    keys.iter().rev().find(|k| k.number == number).map(|k| &k.key)
}

fn hmac(key: &Secret32, label: Label, ctx: &Ctx) -> [u8; 32] {
    hmac_sha256(key, &[label.as_str().as_bytes(), &[0], ctx.as_slice()])
}

fn tag_ctx(table: Table, tenant: &Segment) -> Ctx {
    Ctx::new().u8(table as u8).lp(tenant.as_str().as_bytes())
}

/// A context without a tenant: an empty string, which no segment can be.
fn no_tenant(table: Table) -> Ctx {
    Ctx::new().u8(table as u8).lp(b"")
}

/// The key and the context that seal a keyring.
fn sealing(root: &Root, lineage: &Lineage) -> (Secret32, Ctx) {
    let ctx = Ctx::new().fixed(&lineage.0).u32(root.number());
    (kdf::derive(root.key(), label::KEYRING_KEY, &ctx), ctx)
}

#[cfg(test)]
mod tests;
