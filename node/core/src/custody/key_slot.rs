//! Key slots. Each slot holds the root key (R) in locked form, and has its own KEM key pair. The root key is sealed to the slot's
//! public key. The slot's private key is locked by a key-encryption key (the slot KEK, L). Only the public key is needed to put a
//! new root key into a slot, so replacing the root key needs no ceremony.

mod halves;

pub use halves::{RootKeyHalf, RootKeyHalves};

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::kdf::{self, KdfContext, SU_BYTES, label};
use crate::crypto::kem::{self, KemPublic, KemSecret, SealedBox};
use crate::crypto::{constant_time_eq, sha256};
use crate::custody::share::ShareContext;
use crate::drbg::Drbg;
use crate::name::{Digest, Lineage, NodeId};
use crate::record::{RecordKey, Table};
use crate::secret::{Secret32, SecretBytes};

pub const SLOTS_MAX: usize = 16;

const FORMAT: u16 = 1;
/// Format of a slot that holds one half of the root key.
const FORMAT_HALF: u16 = 2;
const KIND_CUSTODIANS: u8 = 1;
const KIND_STATIC: u8 = 2;
const KIND_HSM: u8 = 3;
const LOCKED_BYTES: usize = 32 + SU_BYTES;
/// Maximum length of a slot's private key after an HSM has encrypted it, in bytes. HSMs add a nonce and a tag, or a digest and padding.
pub const HSM_LOCKED_BYTES_MAX: usize = 512;

/// The root key R and its number r.
pub struct RootKey {
    number: u32,
    key: Secret32,
}

impl RootKey {
    pub fn new(number: u32, key: Secret32) -> Self {
        RootKey { number, key }
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    /// Use the secret only to derive keys, or to seal it for a verified peer.
    pub fn secret(&self) -> &Secret32 {
        &self.key
    }

    /// Returns a copy of the root key, for code that needs its own copy, for example to decrypt a renewed keyring.
    pub fn copy(&self) -> RootKey {
        let key = Secret32::copy_from(self.key.expose()).expect("a 32-byte key is as wide as a 32-byte key");
        RootKey { number: self.number, key }
    }

    /// Returns the commitment to the root key: C_R = KDF(R, "claviger/v1/root-commit", lineage r). It detects a wrong root key
    /// immediately, and reveals nothing about the correct key.
    pub fn commitment(&self, lineage: &Lineage) -> Digest {
        let ctx = KdfContext::new().fixed_width(&lineage.0).u32(self.number);
        Digest(*kdf::derive::<32>(&self.key, label::ROOT_COMMIT, &ctx).expose())
    }
}

/// What locks a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotKind {
    /// The slot is unlocked by custodians, with their shares of this epoch.
    Custodians {
        /// The share epoch.
        epoch: u32,
    },
    /// A 32-byte key in a file: for development and tests.
    Static,
    /// The slot is unlocked by a key inside an HSM, so a node can unseal without custodians.
    Hsm {
        /// The node that made the slot with its HSM. Another node can open it too if its HSM has the same key.
        node: NodeId,
        /// The slot may be used only in this seal epoch. A seal-all increments the cluster's seal epoch, so that only custodians can open
        /// the cluster afterwards.
        seal_epoch: u64,
    },
}

impl SlotKind {
    /// Returns the tag that encodes this kind, and the share epoch. The epoch is 0 for kinds without shares.
    fn tag_and_epoch(self) -> (u8, u32) {
        match self {
            SlotKind::Custodians { epoch } => (KIND_CUSTODIANS, epoch),
            SlotKind::Static => (KIND_STATIC, 0),
            SlotKind::Hsm { .. } => (KIND_HSM, 0),
        }
    }

    fn read_locked_seed(self, r: &mut Reader<'_>) -> Result<Vec<u8>, Malformed> {
        match self {
            SlotKind::Custodians { .. } | SlotKind::Static => Ok(r.raw(LOCKED_BYTES)?.to_vec()),
            SlotKind::Hsm { .. } => Ok(r.len_prefixed(HSM_LOCKED_BYTES_MAX)?.to_vec()),
        }
    }
}

impl Canonical for SlotKind {
    fn write(&self, w: &mut Writer) {
        let (tag, epoch) = self.tag_and_epoch();
        w.u8(tag).u32(epoch);
        if let SlotKind::Hsm { node, seal_epoch } = self {
            w.u64(node.0).u64(*seal_epoch);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match (r.u8()?, r.u32()?) {
            (KIND_CUSTODIANS, epoch) => Ok(SlotKind::Custodians { epoch }),
            (KIND_STATIC, 0) => Ok(SlotKind::Static),
            (KIND_HSM, 0) => Ok(SlotKind::Hsm { node: NodeId(r.u64()?), seal_epoch: r.u64()? }),
            _ => Err(Malformed::Unknown("a slot has an unknown kind")),
        }
    }
}

/// A slot's key-encryption key (L). It locks and unlocks the private key of that slot.
pub struct SlotKek(Secret32);

impl SlotKek {
    /// Derives the slot KEK from the unsealing secret U: KDF(U, "claviger/v1/locker", lineage region epoch slot).
    pub fn from_unsealing_secret(unsealing: &Secret32, sharing: &ShareContext, slot: u32) -> Self {
        let ctx =
            KdfContext::new().fixed_width(&sharing.lineage().0).len_prefixed(sharing.region().as_str().as_bytes());
        SlotKek(kdf::derive(unsealing, label::LOCKER, &ctx.u32(sharing.epoch()).u32(slot)))
    }

    /// Uses the bytes of a key file directly as the slot KEK.
    pub fn from_static_key(file: Secret32) -> Self {
        SlotKek(file)
    }
}

/// A key slot, as stored in its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySlot {
    /// The slot's number. Numbers start at 1.
    pub number: u32,
    pub kind: SlotKind,
    /// The public key of the slot's KEM pair. To seal a new root key, use the copy in the keyring instead of this field.
    pub public: KemPublic,
    /// The slot's private key. It is encrypted either with the slot KEK (single-use encryption, SU) or by the HSM.
    locked_seed: Vec<u8>,
    /// The number of the root key that this slot holds.
    pub root: u32,
    /// True if the slot holds only one half of the root key. Custodians' slots then hold one half, and HSM slots hold the other half.
    pub holds_half: bool,
    /// The root key, or one half of it, sealed to `public`.
    sealed: SealedBox,
}

/// An unfinished slot: its KEM pair is generated, but the private key is not locked yet.
pub struct UnfinishedSlot {
    number: u32,
    kind: SlotKind,
    pair: KemSecret,
}

impl UnfinishedSlot {
    pub fn generate(number: u32, kind: SlotKind, drbg: &mut Drbg) -> Self {
        UnfinishedSlot { number, kind, pair: KemSecret::from_seed(Secret32::from_fresh(drbg.fresh())) }
    }

    /// Returns the slot's private key, so that the caller can lock (encrypt) it.
    pub fn seed(&self) -> &Secret32 {
        self.pair.seed()
    }

    /// Returns the context that the encryption of the private key must be bound to.
    pub fn lock_context_bytes(&self, lineage: &Lineage) -> Vec<u8> {
        self.seed_lock_kdf_context(lineage).as_slice().to_vec()
    }

    /// Finishes the slot: stores the locked private key, and seals the root key to the slot's public key.
    pub fn into_key_slot(self, locked_seed: Vec<u8>, root: &RootKey, lineage: &Lineage, drbg: &mut Drbg) -> KeySlot {
        let number = self.number;
        let kind = self.kind;
        let public = self.pair.public_key();
        let sealed = seal_root_to_slot(&public, number, root, lineage, drbg).expect("our own public key");
        KeySlot { number, kind, public, locked_seed, root: root.number, holds_half: false, sealed }
    }

    fn seed_lock_kdf_context(&self, lineage: &Lineage) -> KdfContext {
        seed_lock_kdf_context(lineage, self.number, self.kind, &self.pair.public_key())
    }
}

impl KeySlot {
    /// Makes a slot that holds the root key. The slot gets a new KEM pair, whose private key is locked with `slot_kek`.
    pub fn generate(
        number: u32,
        kind: SlotKind,
        slot_kek: &SlotKek,
        root: &RootKey,
        lineage: &Lineage,
        drbg: &mut Drbg,
    ) -> Self {
        let new = UnfinishedSlot::generate(number, kind, drbg);
        let ctx = new.seed_lock_kdf_context(lineage);
        let locked =
            kdf::seal_with_single_use_key(&slot_kek.0, label::SLOT_LOCK, &ctx, new.seed().expose(), drbg.fresh());
        new.into_key_slot(locked, root, lineage, drbg)
    }

    /// Returns a copy of the slot that opens in seal epoch `current_epoch`, or None if nothing would change. Only an HSM slot that
    /// holds the whole root key has a seal epoch to update.
    pub fn rearmed_for_seal_epoch(&self, current_epoch: u64) -> Option<Self> {
        match self.kind {
            SlotKind::Hsm { node, seal_epoch } if seal_epoch != current_epoch && !self.holds_half => {
                Some(KeySlot { kind: SlotKind::Hsm { node, seal_epoch: current_epoch }, ..self.clone() })
            }
            SlotKind::Hsm { .. } | SlotKind::Custodians { .. } | SlotKind::Static => None,
        }
    }

    /// Returns a copy of the slot with a new root key, sealed to the public key from the keyring. Returns None if that public key
    /// differs from the slot's own.
    pub fn resealed_with_new_root(
        &self,
        public: &KemPublic,
        root: &RootKey,
        lineage: &Lineage,
        drbg: &mut Drbg,
    ) -> Option<Self> {
        if *public != self.public {
            return None;
        }

        let sealed = seal_root_to_slot(public, self.number, root, lineage, drbg)?;
        Some(KeySlot { root: root.number, holds_half: false, sealed, ..self.clone() })
    }

    /// Like [`KeySlot::resealed_with_new_root`], but seals only the half of the root key that this kind of slot holds.
    pub fn resealed_with_half_of_root(
        &self,
        public: &KemPublic,
        halves: &RootKeyHalves,
        lineage: &Lineage,
        drbg: &mut Drbg,
    ) -> Option<Self> {
        let held = halves.half_for_slot_kind(self.kind)?;
        Some(KeySlot { holds_half: true, ..self.resealed_with_new_root(public, &held.0, lineage, drbg)? })
    }

    /// Returns the root key if the slot KEK is correct and the root key matches `commitment`, which comes from the cluster config.
    pub fn unlock_root_key(&self, slot_kek: &SlotKek, lineage: &Lineage, commitment: &Digest) -> Option<RootKey> {
        self.unlock_root_key_with_seed(self.unlock_seed(slot_kek, lineage)?.expose(), lineage, commitment)
    }

    /// Returns the slot's half of the root key if the slot KEK is correct. Returns None if the slot holds the whole root key.
    pub fn unlock_root_key_half(&self, slot_kek: &SlotKek, lineage: &Lineage) -> Option<RootKeyHalf> {
        self.unlock_half_with_seed(self.unlock_seed(slot_kek, lineage)?.expose(), lineage)
    }

    fn unlock_seed(&self, slot_kek: &SlotKek, lineage: &Lineage) -> Option<SecretBytes> {
        let ctx = seed_lock_kdf_context(lineage, self.number, self.kind, &self.public);
        kdf::open_with_single_use_key(&slot_kek.0, label::SLOT_LOCK, &ctx, &self.locked_seed)
    }

    /// The locked private key for an HSM to unlock, and the context that it is bound to.
    pub fn locked_seed_and_context(&self, lineage: &Lineage) -> (Vec<u8>, Vec<u8>) {
        let ctx = seed_lock_kdf_context(lineage, self.number, self.kind, &self.public);
        (self.locked_seed.clone(), ctx.as_slice().to_vec())
    }

    /// True if `seed` is this slot's private key.
    pub fn is_unlocked_by(&self, seed: &[u8]) -> bool {
        Secret32::copy_from(seed).is_some_and(|seed| KemSecret::from_seed(seed).public_key() == self.public)
    }

    /// Returns the root key if `seed` is the slot's private key and the root key matches `commitment`, which comes from the
    /// cluster config.
    pub fn unlock_root_key_with_seed(&self, seed: &[u8], lineage: &Lineage, commitment: &Digest) -> Option<RootKey> {
        let root = self.decrypt_unverified_root_or_half(seed, lineage)?;
        constant_time_eq(&root.commitment(lineage).0, &commitment.0).then_some(root)
    }

    /// Returns the slot's half of the root key if `seed` is the slot's private key. Returns None if the slot holds the whole root key.
    pub fn unlock_half_with_seed(&self, seed: &[u8], lineage: &Lineage) -> Option<RootKeyHalf> {
        self.decrypt_unverified_root_or_half(seed, lineage).filter(|_| self.holds_half).map(RootKeyHalf)
    }

    fn decrypt_unverified_root_or_half(&self, seed: &[u8], lineage: &Lineage) -> Option<RootKey> {
        let pair = KemSecret::from_seed(Secret32::copy_from(seed)?);
        let ctx = sealed_root_kdf_context(lineage, self.number, self.root);
        let key = kem::open_sealed_box(&pair, label::SLOT_ROOT, &ctx, &self.sealed)?;
        Some(RootKey { number: self.root, key: Secret32::copy_from(key.expose())? })
    }

    pub fn record_key(&self) -> RecordKey {
        RecordKey::from_number(Table::Slot, u64::from(self.number))
    }
}

/// Returns the digest that a cluster config stores for its slots. It is SHA-256 over the slot count and the encoded slots, in order
/// of slot number.
pub fn slots_digest(slots: &[KeySlot]) -> Digest {
    let mut w = Writer::default();
    w.list(slots);
    sha256(&[w.as_slice()])
}

fn seal_root_to_slot(
    public: &KemPublic,
    slot: u32,
    root: &RootKey,
    lineage: &Lineage,
    drbg: &mut Drbg,
) -> Option<SealedBox> {
    let ctx = sealed_root_kdf_context(lineage, slot, root.number);
    kem::seal_to_public_key(public, label::SLOT_ROOT, &ctx, root.key.expose(), drbg.fresh(), drbg.fresh())
}

fn seed_lock_kdf_context(lineage: &Lineage, slot: u32, kind: SlotKind, public: &KemPublic) -> KdfContext {
    let (tag, epoch) = kind.tag_and_epoch();
    KdfContext::new().fixed_width(&lineage.0).u32(slot).u8(tag).u32(epoch).fixed_width(&public.fingerprint().0)
}

fn sealed_root_kdf_context(lineage: &Lineage, slot: u32, root: u32) -> KdfContext {
    KdfContext::new().fixed_width(&lineage.0).u32(slot).u32(root)
}

impl Canonical for KeySlot {
    fn write(&self, w: &mut Writer) {
        w.u16(if self.holds_half { FORMAT_HALF } else { FORMAT }).u32(self.number);
        self.kind.write(w);
        self.public.write(w);

        match self.kind {
            SlotKind::Custodians { .. } | SlotKind::Static => w.raw(&self.locked_seed),
            SlotKind::Hsm { .. } => w.len_prefixed(&self.locked_seed),
        };

        w.u32(self.root);
        self.sealed.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let holds_half = match r.u16()? {
            FORMAT => false,
            FORMAT_HALF => true,
            _ => return Err(Malformed::Unknown("a slot has an unknown format")),
        };

        let number = r.u32()?;
        let kind = SlotKind::read(r)?;
        let public = KemPublic::read(r)?;
        let locked_seed = kind.read_locked_seed(r)?;
        let root = r.u32()?;
        let sealed = SealedBox::read(r)?;

        Ok(KeySlot { number, kind, public, locked_seed, root, holds_half, sealed })
    }
}

#[cfg(test)]
mod tests;
