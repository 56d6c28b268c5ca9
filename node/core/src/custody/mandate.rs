//! With a mandate, the custodians allow one node (the survivor) to begin the next generation alone, from the state that it has. This
//! is needed when most voters are lost permanently, or when only a snapshot is left. Members that the mandate names stay as
//! learners. All others are retired, and can only join again as new nodes.
//!
//! Each custodian signs with their share, without sending the share. The config that begins the generation contains the mandate and
//! the custodians record, so the config chain is enough to verify the mandate. Unsealing the node still needs the shares themselves.

use crate::cluster::config_chain::ConfigChain;
use crate::cluster::member_list::{ACTIVE_MEMBERS_MAX, Custodians, HOLDERS_MAX, Member, MemberRole};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto;
pub use crate::custody::consent::Consent;
use crate::custody::consent::{self, ConsentArrival, ConsentTally};
use crate::error::{ShareRefusalReason, ShareRefused};
use crate::mutation;
use crate::name::{Digest, Identity, Lineage, NodeId};
use crate::time::UnixMs;
use std::collections::BTreeSet;

/// How long custodians can sign a mandate, in milliseconds.
pub const MANDATE_MS: u64 = 3_600_000;

const FORMAT: u16 = 1;
/// Format of a mandate that keeps other members as learners. This format is written only at feature level 3 or higher. An older node
/// cannot read the format, so it would not find out that the mandate has retired it.
const FORMAT_WITH_OTHERS: u16 = 2;
const SOURCE_SURVIVOR: u8 = 1;
const SOURCE_RESTORED: u8 = 2;
const SOURCE_REHEARSED: u8 = 3;
const DOMAIN: &[u8] = b"claviger/v1/mandate\0";
/// Longest mandate with its signatures, in bytes, for the maximum number of custodians.
pub const MANDATE_BYTES_MAX: usize = 64 << 10;

/// The state that the node continues with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoverySource {
    /// The state on the node's own disk, used when most voters are lost. The value is the end of its log when the mandate was requested.
    Survivor(SnapshotLogId),
    /// A snapshot that was restored to an empty disk. The value is the snapshot's id (SHA-256 of its header).
    Restored(Digest),
    /// Like `Restored`, but only to rehearse the restore: the cluster continues without this node.
    Rehearsed(Digest),
}

impl Canonical for RecoverySource {
    fn write(&self, w: &mut Writer) {
        match self {
            RecoverySource::Survivor(end) => end.write(w.u8(SOURCE_SURVIVOR)),
            RecoverySource::Restored(image) => _ = w.u8(SOURCE_RESTORED).raw(&image.0),
            RecoverySource::Rehearsed(image) => _ = w.u8(SOURCE_REHEARSED).raw(&image.0),
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match r.u8()? {
            SOURCE_SURVIVOR => Ok(RecoverySource::Survivor(SnapshotLogId::read(r)?)),
            SOURCE_RESTORED => Ok(RecoverySource::Restored(Digest::read(r)?)),
            SOURCE_REHEARSED => Ok(RecoverySource::Rehearsed(Digest::read(r)?)),
            _ => Err(Malformed::Unknown("a mandate has an unknown source")),
        }
    }
}

/// The content that custodians sign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mandate {
    pub lineage: Lineage,
    /// The generation that begins.
    pub generation: u64,
    /// The node that continues as a voter. Its identity key and its disk are part of the mandate.
    pub survivor: Member,
    pub source: RecoverySource,
    /// SHA-256 of the newest config that the node knew. The new generation begins after that config. If the log that `source` names
    /// holds later configs, the generation begins after those instead.
    pub head: Digest,
    /// Makes every mandate unique.
    pub nonce: [u8; 16],
    /// Deadline for signatures, by the node's clock.
    pub expires: UnixMs,
    /// The caller that asked for the mandate.
    pub opener: Identity,
    /// The other members that stay in the cluster, as learners. None of them has a log that is ahead of the survivor's log.
    pub stay: BTreeSet<NodeId>,
}

impl Mandate {
    /// SHA-256 of the signed content. Identifies the mandate.
    pub fn digest(&self) -> Digest {
        crypto::sha256(&[DOMAIN, &self.to_bytes()])
    }

    /// True if the mandate only rehearses a restore.
    pub fn is_rehearsal(&self) -> bool {
        matches!(self.source, RecoverySource::Rehearsed(_))
    }
}

impl Canonical for Mandate {
    fn write(&self, w: &mut Writer) {
        let format = if self.stay.is_empty() { FORMAT } else { FORMAT_WITH_OTHERS };
        w.u16(format).raw(&self.lineage.0).u64(self.generation);
        self.survivor.write(w);
        self.source.write(w);
        w.raw(&self.head.0).raw(&self.nonce).u64(self.expires.0);
        self.opener.write(w);

        if !self.stay.is_empty() {
            w.list(&self.stay.iter().copied().collect::<Vec<_>>());
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format = r.u16()?;
        if format != FORMAT && format != FORMAT_WITH_OTHERS {
            return Err(Malformed::Unknown("a mandate has an unknown format"));
        }

        let mandate = Mandate {
            lineage: Lineage::read(r)?,
            generation: r.u64()?,
            survivor: Member::read(r)?,
            source: RecoverySource::read(r)?,
            head: Digest::read(r)?,
            nonce: r.array()?,
            expires: UnixMs(r.u64()?),
            opener: Identity::read(r)?,
            stay: BTreeSet::new(),
        };
        if format == FORMAT {
            return Ok(mandate);
        }

        let stay: Vec<NodeId> = r.list(ACTIVE_MEMBERS_MAX)?;
        let is_canonical = !stay.is_empty() && stay.is_sorted_by(|a, b| a < b);
        if !is_canonical {
            return Err(Malformed::Invalid("a mandate's list of remaining nodes is empty or not sorted"));
        }
        Ok(Mandate { stay: stay.into_iter().collect(), ..mandate })
    }
}

/// A mandate that is signed by at least the threshold number of custodians.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedMandate {
    pub mandate: Mandate,
    /// The custodians at the time when the mandate was signed. The config chain contains the hash of this record.
    pub custodians: Custodians,
    /// The custodians' signatures, sorted by share index, without duplicates.
    pub consents: Vec<Consent>,
}

impl SignedMandate {
    /// True if this mandate may follow the newest config of the chain. The mandate must be for the same cluster and its next generation.
    /// It must name a recent config of the chain, and a survivor with the voter role. It must have enough signatures, all of them valid.
    /// A rehearsal can never be followed by another generation. Other members can stay only if the survivor continues from its own log
    /// instead of a snapshot.
    pub fn is_valid_for_chain(&self, chain: &ConfigChain) -> bool {
        let Some(before) = chain.newest_config().map(|signed_config| &signed_config.config) else { return false };
        let mandate = &self.mandate;
        let custodians_digest = crypto::sha256(&[&self.custodians.to_bytes()]);

        mandate.lineage == before.lineage
            && Some(mandate.generation) == before.generation.checked_add(1)
            && custodians_digest == before.custodians
            && chain.has_recent_config(&mandate.head)
            && !chain.is_rehearsal()
            && mandate.survivor.role == MemberRole::Voter
            && !mandate.survivor.disk.is_witness()
            && (mandate.stay.is_empty() || matches!(mandate.source, RecoverySource::Survivor(_)))
            && self.has_enough_consents()
    }

    fn has_enough_consents(&self) -> bool {
        let required = usize::from(self.custodians.threshold).saturating_sub(usize::from(mutation!(MandateOfTooFew)));
        consent::has_enough_valid_consents(&self.mandate.digest(), &self.custodians, &self.consents, required)
    }
}

impl Canonical for SignedMandate {
    fn write(&self, w: &mut Writer) {
        self.mandate.write(w);
        self.custodians.write(w);
        w.list(&self.consents);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(SignedMandate {
            mandate: Mandate::read(r)?,
            custodians: Custodians::read(r)?,
            consents: r.list(HOLDERS_MAX)?,
        })
    }
}

/// A mandate that is still collecting signatures, kept on the node that requested it. It holds no secret.
#[derive(Clone, Debug)]
pub struct PendingMandate {
    signed: SignedMandate,
    arrivals: Vec<ConsentArrival>,
}

impl PendingMandate {
    pub fn new(mandate: Mandate, custodians: Custodians) -> PendingMandate {
        PendingMandate { signed: SignedMandate { mandate, custodians, consents: Vec::new() }, arrivals: Vec::new() }
    }

    pub fn mandate(&self) -> &Mandate {
        &self.signed.mandate
    }

    pub fn custodians(&self) -> &Custodians {
        &self.signed.custodians
    }

    pub fn consent_tally(&self) -> ConsentTally<'_> {
        ConsentTally::new(&self.signed.custodians, &self.arrivals)
    }

    /// Adds a signature. Returns the signed mandate once enough custodians have signed.
    ///
    /// # Errors
    /// The error says why the signature was refused and who holds the share. A refused signature changes nothing.
    pub fn add_consent(
        &mut self,
        now: UnixMs,
        bearer: &Identity,
        consent: Consent,
    ) -> Result<Option<&SignedMandate>, ShareRefused> {
        let SignedMandate { mandate, custodians, consents } = &mut self.signed;
        let index = consent.index;
        if mandate.expires <= now {
            return Err(consent::build_share_refusal(&custodians.holders, index, bearer, ShareRefusalReason::Expired));
        }

        consent::verify_and_add(&mandate.digest(), custodians, consents, bearer, consent)?;
        self.arrivals.push(ConsentArrival { index, time: now });
        Ok(self.signed.has_enough_consents().then_some(&self.signed))
    }
}

/// A position in Raft's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotLogId {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The leader that created the entry.
    pub leader: u64,
    pub index: u64,
}

impl Canonical for SnapshotLogId {
    fn write(&self, w: &mut Writer) {
        w.u64(self.term).u64(self.leader).u64(self.index);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(SnapshotLogId { term: r.u64()?, leader: r.u64()?, index: r.u64()? })
    }
}

#[cfg(test)]
mod tests;
