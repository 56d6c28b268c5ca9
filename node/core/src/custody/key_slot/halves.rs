//! Halves of the root key, for clusters that need both custodians and an HSM to open. Custodians' slots hold one half, HSM slots
//! hold the other half, and no slot holds the whole key. Each half is sealed to the public keys of its slots, so a new root key
//! needs no ceremony. The alternative, nesting one lock inside the other, would need a ceremony for every new root key.

use super::{RootKey, SlotKind};
use crate::crypto::constant_time_eq;
use crate::drbg::Drbg;
use crate::name::{Digest, Lineage};
use crate::secret::Secret32;

/// One half of a root key: 32 uniformly random bytes that alone reveal nothing about the key. The root key is the XOR of both halves.
pub struct RootKeyHalf(pub(super) RootKey);

impl RootKeyHalf {
    /// Combines this half with `other`. Returns the root key if the result matches `commitment`, which comes from the cluster config.
    pub fn combine(&self, other: &RootKeyHalf, lineage: &Lineage, commitment: &Digest) -> Option<RootKey> {
        let root = RootKey::new(self.0.number(), xor_secrets(self.0.secret(), other.0.secret()));
        let same = self.0.number() == other.0.number();
        (same && constant_time_eq(&root.commitment(lineage).0, &commitment.0)).then_some(root)
    }
}

pub struct RootKeyHalves {
    custodians: RootKeyHalf,
    hsm: RootKeyHalf,
}

impl RootKeyHalves {
    /// Splits the root key. One half is random, and the other half is the XOR of the random half and the root key.
    pub fn split(root: &RootKey, drbg: &mut Drbg) -> RootKeyHalves {
        let drawn = Secret32::from_fresh(drbg.fresh());
        let complement = xor_secrets(&drawn, root.secret());
        let half = |key| RootKeyHalf(RootKey::new(root.number(), key));
        RootKeyHalves { custodians: half(drawn), hsm: half(complement) }
    }

    /// Returns the half that slots of this kind hold. Returns None if such slots always hold the whole root key.
    pub fn half_for_slot_kind(&self, kind: SlotKind) -> Option<&RootKeyHalf> {
        match kind {
            SlotKind::Custodians { .. } => Some(&self.custodians),
            SlotKind::Hsm { .. } => Some(&self.hsm),
            SlotKind::Static => None,
        }
    }
}

fn xor_secrets(one: &Secret32, other: &Secret32) -> Secret32 {
    Secret32::filled_by(|both| {
        both.copy_from_slice(one.expose());
        both.iter_mut().zip(other.expose()).for_each(|(byte, other)| *byte ^= other);
    })
}
