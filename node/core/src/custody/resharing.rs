//! Resharing replaces the current shares with new ones. A refresh keeps the custodians; a rekey changes the custodians or the
//! threshold. The old shares open the cluster until all new shares take effect at once, together with a new root key. That happens
//! when every new holder has proven their share and a threshold of old holders has consented.
//!
//! Until then the new shares cannot open the cluster, because their slot holds only a random placeholder for the root key. So an
//! administrator gains nothing by starting a resharing alone and dealing the shares to accomplices.

use crate::cluster::config::ClusterConfig;
use crate::cluster::config_chain::ConfigChain;
use crate::cluster::member_list::{Custodians, HOLDERS_MAX};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto;
use crate::custody::consent::{self, Consent, ConsentArrival, ConsentTally};
use crate::custody::key_slot::KeySlot;
use crate::name::{Digest, Identity, Lineage};
use crate::time::UnixMs;

/// How long a resharing waits for its custodians, in milliseconds of cluster time.
pub const RESHARING_MS: u64 = 86_400_000;

const FORMAT: u16 = 1;
const DOMAIN: &[u8] = b"claviger/v1/resharing\0";
/// Longest resharing with its signatures, in bytes, for the maximum number of custodians.
pub const RESHARING_BYTES_MAX: usize = 128 << 10;

/// The content that custodians sign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resharing {
    pub lineage: Lineage,
    pub generation: u64,
    /// The holders of the shares of the next epoch, with the digest and the proof key of each.
    pub next: Custodians,
    /// The slot that the new shares unlock. At first it holds a random placeholder for the root key. When the new shares replace the
    /// old ones, this slot is added to the cluster's slots and gets the real root key.
    pub slot: KeySlot,
    /// Deadline, in cluster time.
    pub expires: UnixMs,
    /// The caller that started the resharing.
    pub opener: Identity,
}

impl Resharing {
    /// SHA-256 of the signed content. Identifies the resharing.
    pub fn digest(&self) -> Digest {
        crypto::sha256(&[DOMAIN, &self.to_bytes()])
    }
}

impl Canonical for Resharing {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).raw(&self.lineage.0).u64(self.generation);
        self.next.write(w);
        self.slot.write(w);
        w.u64(self.expires.0);
        self.opener.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a resharing has an unknown format"));
        }

        Ok(Resharing {
            lineage: Lineage::read(r)?,
            generation: r.u64()?,
            next: Custodians::read(r)?,
            slot: KeySlot::read(r)?,
            expires: UnixMs(r.u64()?),
            opener: Identity::read(r)?,
        })
    }
}

/// A resharing that is signed by a threshold of the old custodians. It allows a config to name different custodians.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedResharing {
    pub resharing: Resharing,
    /// The custodians before the resharing. The config chain contains the hash of this record.
    pub custodians: Custodians,
    /// The old custodians' signatures, sorted by share index, without duplicates.
    pub consents: Vec<Consent>,
}

impl SignedResharing {
    /// True if this resharing authorizes `next` as the successor of the chain's newest config. The cluster, generation and region must
    /// stay the same. The share epoch and the root key number must each advance by one. The resharing must have enough signatures, all
    /// of them valid.
    pub fn authorizes_next_config(&self, chain: &ConfigChain, next: &ClusterConfig) -> bool {
        let Some(before) = chain.newest_config().map(|signed_config| &signed_config.config) else { return false };
        let Resharing { lineage, generation, next: after, .. } = &self.resharing;
        let hash = |custodians: &Custodians| crypto::sha256(&[&custodians.to_bytes()]);

        (*lineage, *generation) == (before.lineage, before.generation)
            && hash(&self.custodians) == before.custodians
            && hash(after) == next.custodians
            && is_next_epoch(after, &self.custodians)
            && before.root.checked_add(1) == Some(next.root)
            && self.has_enough_consents()
    }

    /// True if a threshold of the old custodians has signed.
    pub fn has_enough_consents(&self) -> bool {
        let required = usize::from(self.custodians.threshold);
        consent::has_enough_valid_consents(&self.resharing.digest(), &self.custodians, &self.consents, required)
    }
}

/// True if `after` has the same region as `before`, and the share epoch that follows it.
fn is_next_epoch(after: &Custodians, before: &Custodians) -> bool {
    before.epoch.checked_add(1) == Some(after.epoch) && after.region == before.region
}

impl Canonical for SignedResharing {
    fn write(&self, w: &mut Writer) {
        self.resharing.write(w);
        self.custodians.write(w);
        w.list(&self.consents);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(SignedResharing {
            resharing: Resharing::read(r)?,
            custodians: Custodians::read(r)?,
            consents: r.list(HOLDERS_MAX)?,
        })
    }
}

/// A resharing in progress, as stored in its record. It holds no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingResharing {
    /// The resharing, with the old holders' signatures so far.
    pub signed: SignedResharing,
    /// Signatures of new holders, which prove that they have their shares.
    pub proven: Vec<Consent>,
    /// When the new holders proved their shares.
    pub proven_at: Vec<ConsentArrival>,
    /// When the old holders consented.
    pub agreed_at: Vec<ConsentArrival>,
}

impl PendingResharing {
    pub fn resharing(&self) -> &Resharing {
        &self.signed.resharing
    }

    /// True if every new holder has proven their share, and a threshold of old holders has consented.
    pub fn has_all_proofs_and_enough_consents(&self) -> bool {
        let next = &self.resharing().next;
        let required = next.holders.len();
        self.signed.has_enough_consents()
            && consent::has_enough_valid_consents(&self.resharing().digest(), next, &self.proven, required)
    }

    /// Splits the new holders into those who have proven their shares and those who have not.
    pub fn new_holders_proof_tally(&self) -> ConsentTally<'_> {
        ConsentTally::new(&self.resharing().next, &self.proven_at)
    }

    /// Splits the old holders into those who have consented and those who have not.
    pub fn old_holders_consent_tally(&self) -> ConsentTally<'_> {
        ConsentTally::new(&self.signed.custodians, &self.agreed_at)
    }
}

impl Canonical for PendingResharing {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT);
        self.signed.write(w);
        w.list(&self.proven).list(&self.proven_at).list(&self.agreed_at);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a pending resharing has an unknown format"));
        }

        Ok(PendingResharing {
            signed: SignedResharing::read(r)?,
            proven: r.list(HOLDERS_MAX)?,
            proven_at: r.list(HOLDERS_MAX)?,
            agreed_at: r.list(HOLDERS_MAX)?,
        })
    }
}
