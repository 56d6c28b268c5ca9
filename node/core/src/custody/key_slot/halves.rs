//! Halves of the root key R, for clusters that need both custodians and an HSM to open. Custodians' slots hold one half, HSM slots
//! hold the other half, and no slot holds R. Each half is sealed to the public keys of its slots, so a new root key needs no
//! ceremony. If one lock were nested inside the other, every new root key would need a ceremony.

use super::{RootKey, SlotKind};
use crate::crypto::constant_time_eq;
use crate::drbg::Drbg;
use crate::name::{Digest, Lineage};
use crate::secret::Secret32;

/// One half of a root key: 32 uniform bytes that reveal nothing about R. R is the exclusive or of both halves.
pub struct RootKeyHalf(pub(super) RootKey);

impl RootKeyHalf {
    /// Returns R if `other` is the other half and `commitment` (C_R of the cluster config) matches.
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
    /// Draws one half. The other is the exclusive or of that half and R.
    pub fn split(root: &RootKey, drbg: &mut Drbg) -> RootKeyHalves {
        let drawn = Secret32::from_fresh(drbg.fresh());
        let complement = xor_secrets(&drawn, root.secret());
        let half = |key| RootKeyHalf(RootKey::new(root.number(), key));
        RootKeyHalves { custodians: half(drawn), hsm: half(complement) }
    }

    /// The half that slots of this kind hold. None for a kind whose slots always open the cluster alone.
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
