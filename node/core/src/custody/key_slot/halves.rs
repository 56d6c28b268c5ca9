//! Halves of the root key R, for clusters that need both custodians and an HSM to open. Custodians' slots hold one
//! half, HSM slots the other, and no slot holds R. Each half is sealed to the public keys of its slots, so a new root
//! key needs no ceremony. Nesting one lock inside the other would need one.

use super::{Root, SlotKind};
use crate::crypto::equal;
use crate::drbg::Drbg;
use crate::name::{Digest, Lineage};
use crate::secret::Secret32;
use zeroize::Zeroizing;

/// One half of a root key: 32 uniform bytes that reveal nothing about R. R is the exclusive or of both halves.
pub struct Half(pub(super) Root);

impl Half {
    /// R, if `other` is the other half and `commitment` (C_R of the cluster config) matches.
    pub fn with(&self, other: &Half, lineage: &Lineage, commitment: &Digest) -> Option<Root> {
        let root = Root::new(self.0.number(), mixed(self.0.key(), other.0.key()));
        let same = self.0.number() == other.0.number();
        (same && equal(&root.commitment(lineage).0, &commitment.0)).then_some(root)
    }
}

pub struct Halves {
    custodians: Half,
    hsm: Half,
}

impl Halves {
    /// Draws one half. The other is the exclusive or of that half and R.
    pub fn of(root: &Root, drbg: &mut Drbg) -> Halves {
        let drawn = Secret32::of(drbg.fresh());
        let lacking = mixed(&drawn, root.key());
        let half = |key| Half(Root::new(root.number(), key));
        Halves { custodians: half(drawn), hsm: half(lacking) }
    }

    /// The half that slots of this kind hold. None for a kind whose slots always open the cluster alone.
    pub fn held_by(&self, kind: SlotKind) -> Option<&Half> {
        match kind {
            SlotKind::Custodians { .. } => Some(&self.custodians),
            SlotKind::Hsm { .. } => Some(&self.hsm),
            SlotKind::Static => None,
        }
    }
}

fn mixed(one: &Secret32, other: &Secret32) -> Secret32 {
    let mut both = Zeroizing::new(*one.expose());
    both.iter_mut().zip(other.expose()).for_each(|(byte, other)| *byte ^= other);
    Secret32::take(both)
}
