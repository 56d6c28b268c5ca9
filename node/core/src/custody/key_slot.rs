//! Key slots: each holds the root key R, locked. A slot has its own KEM pair. Its secret half is locked by a slot KEK L, and R is
//! sealed to its public half. So a new R can be put into every slot without a ceremony.

mod halves;

pub use halves::{Half, Halves};

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::{equal, sha256};
use crate::custody::share::ShareContext;
use crate::drbg::Drbg;
use crate::kdf::{self, Ctx, SU_BYTES, label};
use crate::kem::{self, KemPublic, KemSecret, SealedBox};
use crate::name::{Digest, Lineage, NodeId};
use crate::record::{RecordKey, Table};
use crate::secret::{Secret32, SecretBytes};

pub const SLOTS_MAX: usize = 16;

const FORMAT: u16 = 1;
/// Format of a slot that holds a half of R.
const FORMAT_HALF: u16 = 2;
const LOCKED_BYTES: usize = 32 + SU_BYTES;
/// Longest secret half that an HSM has encrypted, in bytes. HSMs add a nonce and a tag, or a digest and padding.
pub const HSM_LOCKED_BYTES_MAX: usize = 512;

/// The root key R and its number r.
pub struct Root {
    number: u32,
    key: Secret32,
}

impl Root {
    pub fn new(number: u32, key: Secret32) -> Self {
        Root { number, key }
    }

    pub fn number(&self) -> u32 {
        self.number
    }

    /// Derive keys from it, or seal it for a verified peer, and nothing else.
    pub fn key(&self) -> &Secret32 {
        &self.key
    }

    /// A copy, for an unseal that continues with a renewed keyring.
    pub fn copy(&self) -> Root {
        let key = Secret32::copy_from(self.key.expose()).expect("a 32-byte key is as wide as a 32-byte key");
        Root { number: self.number, key }
    }

    /// C_R = KDF(R, "claviger/v1/root-commit", lineage r): detects a wrong R at once, and reveals nothing about the right one.
    pub fn commitment(&self, lineage: &Lineage) -> Digest {
        let ctx = Ctx::new().fixed(&lineage.0).u32(self.number);
        Digest(*kdf::derive::<32>(&self.key, label::ROOT_COMMIT, &ctx).expose())
    }
}

/// What locks a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotKind {
    /// Custodians, with the shares of this epoch.
    Custodians {
        /// The share epoch.
        epoch: u32,
    },
    /// A 32-byte key in a file: for development and tests.
    Static,
    /// A key inside an HSM. It unseals a node without custodians.
    Hsm {
        /// The node that made the slot with its HSM. Another node can open it too if its HSM has the same key.
        node: NodeId,
        /// The seal epoch in which the slot opens. A seal-all increments the epoch, so that only custodians can open the cluster
        /// afterwards.
        seal_epoch: u64,
    },
}

impl SlotKind {
    /// Tag and share epoch; 0 if there are no shares.
    fn code(self) -> (u8, u32) {
        match self {
            SlotKind::Custodians { epoch } => (1, epoch),
            SlotKind::Static => (2, 0),
            SlotKind::Hsm { .. } => (3, 0),
        }
    }

    fn read_locked(self, r: &mut Reader<'_>) -> Result<Vec<u8>, Malformed> {
        match self {
            SlotKind::Custodians { .. } | SlotKind::Static => Ok(r.raw(LOCKED_BYTES)?.to_vec()),
            SlotKind::Hsm { .. } => Ok(r.lp(HSM_LOCKED_BYTES_MAX)?.to_vec()),
        }
    }
}

impl Canonical for SlotKind {
    fn write(&self, w: &mut Writer) {
        let (tag, epoch) = self.code();
        w.u8(tag).u32(epoch);
        if let SlotKind::Hsm { node, seal_epoch } = self {
            w.u64(node.0).u64(*seal_epoch);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match (r.u8()?, r.u32()?) {
            (1, epoch) => Ok(SlotKind::Custodians { epoch }),
            (2, 0) => Ok(SlotKind::Static),
            (3, 0) => Ok(SlotKind::Hsm { node: NodeId(r.u64()?), seal_epoch: r.u64()? }),
            _ => Err(Malformed::Unknown),
        }
    }
}

/// The slot KEK L: locks and unlocks the secret half of one slot.
pub struct SlotKek(Secret32);

impl SlotKek {
    /// Derives L from the unsealing secret U: KDF(U, "claviger/v1/locker", lineage region epoch slot).
    pub fn custodians(unsealing: &Secret32, sharing: &ShareContext, slot: u32) -> Self {
        let ctx = Ctx::new().fixed(&sharing.lineage().0).lp(sharing.region().as_str().as_bytes());
        SlotKek(kdf::derive(unsealing, label::LOCKER, &ctx.u32(sharing.epoch()).u32(slot)))
    }

    /// The bytes of a key file, unchanged.
    pub fn static_key(file: Secret32) -> Self {
        SlotKek(file)
    }
}

/// A slot: the value of its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySlot {
    /// From 1.
    pub number: u32,
    pub kind: SlotKind,
    /// The public half of its KEM pair. To seal a new R, use the copy in the keyring, not this one.
    pub public: KemPublic,
    /// The secret half: SU under L, or encrypted by the HSM.
    locked: Vec<u8>,
    /// Number r of the root key inside.
    pub root: u32,
    /// True if a half of R is inside. The slots of the other kind then hold the other half.
    pub half: bool,
    /// R or its half, sealed to `public`.
    sealed: SealedBox,
}

/// An unfinished slot: its KEM pair is generated, but the secret half is not locked yet.
pub struct NewSlot {
    number: u32,
    kind: SlotKind,
    pair: KemSecret,
}

impl NewSlot {
    pub fn generate(number: u32, kind: SlotKind, drbg: &mut Drbg) -> Self {
        NewSlot { number, kind, pair: KemSecret::from_seed(Secret32::of(drbg.fresh())) }
    }

    /// The secret half, which must be locked.
    pub fn seed(&self) -> &Secret32 {
        self.pair.seed()
    }

    /// The lock must be bound to this context.
    pub fn context(&self, lineage: &Lineage) -> Vec<u8> {
        self.lock_ctx(lineage).as_slice().to_vec()
    }

    /// The finished slot, with this locked secret half, and with R inside.
    pub fn locked(self, locked: Vec<u8>, root: &Root, lineage: &Lineage, drbg: &mut Drbg) -> KeySlot {
        let (number, kind, public) = (self.number, self.kind, self.pair.public());
        let sealed = seal_root(&public, number, root, lineage, drbg).expect("our own public key");
        KeySlot { number, kind, public, locked, root: root.number, half: false, sealed }
    }

    fn lock_ctx(&self, lineage: &Lineage) -> Ctx {
        lock_ctx(lineage, self.number, self.kind, &self.pair.public())
    }
}

impl KeySlot {
    /// Makes a slot with a new KEM pair, locked with `slot_kek`, and with R inside.
    pub fn make(
        number: u32,
        kind: SlotKind,
        slot_kek: &SlotKek,
        root: &Root,
        lineage: &Lineage,
        drbg: &mut Drbg,
    ) -> Self {
        let new = NewSlot::generate(number, kind, drbg);
        let ctx = new.lock_ctx(lineage);
        let locked = kdf::seal(&slot_kek.0, label::SLOT_LOCK, &ctx, new.seed().expose(), drbg.fresh());
        new.locked(locked, root, lineage, drbg)
    }

    /// Returns a copy of the slot that opens in seal epoch `current_epoch`. None if nothing changes: only an HSM's slot
    /// that holds all of R has a seal epoch to update.
    pub fn armed(&self, now: u64) -> Option<Self> {
        match self.kind {
            SlotKind::Hsm { node, seal_epoch } if seal_epoch != now && !self.half => {
                Some(KeySlot { kind: SlotKind::Hsm { node, seal_epoch: now }, ..self.clone() })
            }
            SlotKind::Hsm { .. } | SlotKind::Custodians { .. } | SlotKind::Static => None,
        }
    }

    /// The same slot with a new R, sealed to the public half that the keyring has. None if that is not the slot's public half.
    pub fn reseal(&self, public: &KemPublic, root: &Root, lineage: &Lineage, drbg: &mut Drbg) -> Option<Self> {
        if *public != self.public {
            return None;
        }
        let sealed = seal_root(public, self.number, root, lineage, drbg)?;
        Some(KeySlot { root: root.number, half: false, sealed, ..self.clone() })
    }

    /// Like [`KeySlot::reseal`], with the half of R for this kind of slot.
    pub fn reseal_half(&self, public: &KemPublic, halves: &Halves, lineage: &Lineage, drbg: &mut Drbg) -> Option<Self> {
        let held = halves.held_by(self.kind)?;
        Some(KeySlot { half: true, ..self.reseal(public, &held.0, lineage, drbg)? })
    }

    /// R, if the slot KEK is right and `commitment` (C_R of the cluster config) matches.
    pub fn unlock(&self, slot_kek: &SlotKek, lineage: &Lineage, commitment: &Digest) -> Option<Root> {
        self.unlock_with(self.seed(slot_kek, lineage)?.expose(), lineage, commitment)
    }

    /// The half of R inside, if the slot KEK is right. None if the slot holds all of R.
    pub fn unlock_half(&self, slot_kek: &SlotKek, lineage: &Lineage) -> Option<Half> {
        self.unlock_half_with(self.seed(slot_kek, lineage)?.expose(), lineage)
    }

    fn seed(&self, slot_kek: &SlotKek, lineage: &Lineage) -> Option<SecretBytes> {
        let ctx = lock_ctx(lineage, self.number, self.kind, &self.public);
        kdf::open(&slot_kek.0, label::SLOT_LOCK, &ctx, &self.locked)
    }

    /// The locked secret half for an HSM to unlock, and the context that it is bound to.
    pub fn lock(&self, lineage: &Lineage) -> (Vec<u8>, Vec<u8>) {
        let ctx = lock_ctx(lineage, self.number, self.kind, &self.public);
        (self.locked.clone(), ctx.as_slice().to_vec())
    }

    /// True if `seed` is the secret half.
    pub fn is_unlocked_by(&self, seed: &[u8]) -> bool {
        Secret32::copy_from(seed).is_some_and(|seed| KemSecret::from_seed(seed).public() == self.public)
    }

    /// R, if `seed` is the secret half and `commitment` (C_R of the cluster config) matches.
    pub fn unlock_with(&self, seed: &[u8], lineage: &Lineage, commitment: &Digest) -> Option<Root> {
        let root = self.inside(seed, lineage)?;
        equal(&root.commitment(lineage).0, &commitment.0).then_some(root)
    }

    /// The half of R inside, if `seed` is the secret half. None if the slot holds all of R.
    pub fn unlock_half_with(&self, seed: &[u8], lineage: &Lineage) -> Option<Half> {
        self.inside(seed, lineage).filter(|_| self.half).map(Half)
    }

    fn inside(&self, seed: &[u8], lineage: &Lineage) -> Option<Root> {
        let pair = KemSecret::from_seed(Secret32::copy_from(seed)?);
        let key = kem::open(&pair, label::SLOT_ROOT, &root_ctx(lineage, self.number, self.root), &self.sealed)?;
        Some(Root { number: self.root, key: Secret32::copy_from(key.expose())? })
    }

    pub fn key(&self) -> RecordKey {
        RecordKey::numbered(Table::Slot, u64::from(self.number))
    }
}

/// The digest of the slots in a cluster config: SHA-256 over their count and their record values, in the order of their numbers.
pub fn slots_digest(slots: &[KeySlot]) -> Digest {
    let mut w = Writer::default();
    w.list(slots);
    sha256(&[w.as_slice()])
}

fn seal_root(public: &KemPublic, slot: u32, root: &Root, lineage: &Lineage, drbg: &mut Drbg) -> Option<SealedBox> {
    let ctx = root_ctx(lineage, slot, root.number);
    kem::seal_to(public, label::SLOT_ROOT, &ctx, root.key.expose(), drbg.fresh(), drbg.fresh())
}

fn lock_ctx(lineage: &Lineage, slot: u32, kind: SlotKind, public: &KemPublic) -> Ctx {
    let (tag, epoch) = kind.code();
    Ctx::new().fixed(&lineage.0).u32(slot).u8(tag).u32(epoch).fixed(&public.fingerprint().0)
}

fn root_ctx(lineage: &Lineage, slot: u32, root: u32) -> Ctx {
    Ctx::new().fixed(&lineage.0).u32(slot).u32(root)
}

impl Canonical for KeySlot {
    fn write(&self, w: &mut Writer) {
        w.u16(if self.half { FORMAT_HALF } else { FORMAT }).u32(self.number);
        self.kind.write(w);
        self.public.write(w);
        match self.kind {
            SlotKind::Custodians { .. } | SlotKind::Static => w.raw(&self.locked),
            SlotKind::Hsm { .. } => w.lp(&self.locked),
        };
        w.u32(self.root);
        self.sealed.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let half = match r.u16()? {
            FORMAT => false,
            FORMAT_HALF => true,
            _ => return Err(Malformed::Unknown),
        };
        let (number, kind, public) = (r.u32()?, SlotKind::read(r)?, KemPublic::read(r)?);
        let locked = kind.read_locked(r)?;
        Ok(KeySlot { number, kind, public, locked, root: r.u32()?, half, sealed: SealedBox::read(r)? })
    }
}

#[cfg(test)]
mod tests;
