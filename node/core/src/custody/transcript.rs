//! Transcripts of unseal ceremonies: which custodian offered which share, and when. Each entry is signed with the share and with
//! its holder's own key, and the node that hosted the ceremony signs the whole. A reader that knows the lineage can verify a
//! transcript without asking a node.
//!
//! Resharings and mandates need no transcript: the config chain contains them, with their signatures.

use crate::cluster_config::{ClusterConfig, SignedConfig};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::config_chain::ConfigChain;
use crate::crypto::{self, SigningKey, sha256};
use crate::custody::ceremony::{Shown, SignedCeremonyKey};
use crate::custody::duties::DUTIES_BYTES_MAX;
use crate::custody::recovery_grant::{RECOVERY_GRANT_MS, RecoveryGrant};
use crate::custody::resharing::RESHARING_MS;
use crate::member_list::{CustodianKeys, Custodians, HOLDERS_MAX, Holder, MemberList, SignedGenesis};
use crate::name::{CeremonyId, Identity, Lineage, NodeId, Signature};
use crate::record::{RecordKey, Table};
use crate::time::UnixMs;
use std::collections::BTreeSet;
use std::fmt;

const FORMAT: u16 = 1;
const DOMAIN: &[u8] = b"claviger/v1/transcript\0";
const FILE_MAGIC: &[u8] = b"claviger transcripts\0";
/// A cluster keeps this many transcripts: the newest.
pub const TRANSCRIPTS_MAX: usize = 64;
/// The share epoch of a new cluster.
const FIRST_EPOCH: u32 = 1;
/// The maximum number of configs in a file.
const LINKS_MAX: usize = 1 << 20;

/// A share that was offered to a ceremony.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Presented {
    /// x of the share. Its holder offered it.
    pub index: u8,
    /// By the host's clock.
    pub time: UnixMs,
    /// The signatures with the share, and with its holder's own key.
    pub shown: Shown,
}

impl Canonical for Presented {
    fn write(&self, w: &mut Writer) {
        w.u8(self.index).u64(self.time.0);
        self.shown.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Presented { index: r.u8()?, time: UnixMs(r.u64()?), shown: Shown::read(r)? })
    }
}

/// One unseal ceremony.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transcript {
    /// The ceremony's key and purpose, signed by its host.
    pub ceremony: SignedCeremonyKey,
    /// The custodians at that time. The ceremony's key contains the hash of this record.
    pub custodians: Custodians,
    /// In the order of arrival.
    pub shares: Vec<Presented>,
    /// By the host's identity key, over everything else.
    pub signature: Signature,
}

impl Transcript {
    /// `host` is the identity key of the node that hosted the ceremony.
    pub fn sign(
        ceremony: SignedCeremonyKey,
        custodians: Custodians,
        shares: Vec<Presented>,
        host: &SigningKey,
    ) -> Transcript {
        let unsigned = Transcript { ceremony, custodians, shares, signature: Signature([0; 64]) };
        Transcript { signature: crypto::sign(host, &unsigned.signed_bytes()), ..unsigned }
    }

    pub fn id(&self) -> CeremonyId {
        self.ceremony.key.id()
    }

    pub fn record(&self) -> RecordKey {
        let mut tag = [0; 32];
        tag[..16].copy_from_slice(&self.id().0);
        RecordKey::hashed(Table::Transcript, tag)
    }

    /// The custodians that offered a share.
    pub fn bearers(&self) -> Vec<&Identity> {
        self.shares.iter().filter_map(|one| self.holder(one.index)).map(|holder| &holder.keys.identity).collect()
    }

    /// True if the transcript is valid: the chain had these custodians in that seal epoch, the host is in the member list and has
    /// signed, and as many custodians as open the cluster have proven their shares to this ceremony.
    pub fn is_proven(&self, chain: &ConfigChain, links: &[SignedConfig]) -> bool {
        let (key, custodians) = (&self.ceremony.key, sha256(&[&self.custodians.to_bytes()]));
        let lasted = |link: &ClusterConfig| {
            let then = (link.lineage, link.generation, link.seal_epoch, link.custodians);
            then == (key.lineage, key.generation, key.seal_epoch, custodians)
        };
        let host = chain.roster().and_then(|roster| roster.member(key.host));
        let signed = host.is_some_and(|host| {
            self.ceremony.verify(&host.key) && crypto::verify(&host.key, &self.signed_bytes(), &self.signature)
        });
        let indices: BTreeSet<u8> = self.shares.iter().map(|one| one.index).collect();
        let enough = indices.len() == self.shares.len() && indices.len() >= usize::from(self.custodians.threshold);
        key.custodians == custodians
            && links.iter().any(|link| lasted(&link.header))
            && signed
            && enough
            && self.shares.iter().all(|one| self.is_shown(one))
    }

    fn is_shown(&self, one: &Presented) -> bool {
        self.holder(one.index).is_some_and(|holder| one.shown.by(&self.ceremony.key, holder))
    }

    fn holder(&self, index: u8) -> Option<&Holder> {
        self.custodians.holders.iter().find(|holder| holder.index == index)
    }

    fn signed_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.raw(DOMAIN);
        self.said(&mut w);
        w.into_bytes()
    }

    fn said(&self, w: &mut Writer) {
        w.u16(FORMAT);
        self.ceremony.key.write(w);
        w.raw(&self.ceremony.signature.0);
        self.custodians.write(w);
        w.list(&self.shares);
    }
}

impl Canonical for Transcript {
    fn write(&self, w: &mut Writer) {
        self.said(w);
        w.raw(&self.signature.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        Ok(Transcript {
            ceremony: SignedCeremonyKey { key: Canonical::read(r)?, signature: Signature::read(r)? },
            custodians: Custodians::read(r)?,
            shares: r.list(HOLDERS_MAX)?,
            signature: Signature::read(r)?,
        })
    }
}

/// A file of transcripts, with everything that is needed to verify them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transcripts {
    /// The lineage is the hash of this genesis.
    pub founding: SignedGenesis,
    /// The whole config chain.
    pub links: Vec<SignedConfig>,
    /// The member list that the last config names.
    pub roster: MemberList,
    pub openings: Vec<Transcript>,
    /// The custodians' duties, in exactly the text that they have signed.
    pub duties: String,
}

/// An action of custodians that is proven by their signatures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Deed {
    /// They opened the cluster.
    Opened {
        ceremony: CeremonyId,
        host: NodeId,
        /// The caller that started the ceremony.
        opener: Identity,
    },
    /// They accepted the custodians' duties, for the shares of this epoch.
    TookOffice(u32),
    /// They consented to new shares.
    Reshared {
        /// The epoch of the new shares.
        epoch: u32,
        /// The caller that started the resharing.
        opener: Identity,
    },
    /// They signed a mandate, so that a node could continue without a majority.
    LeftAlone {
        node: NodeId,
        /// Members that stayed with the node.
        stay: BTreeSet<NodeId>,
        /// The generation that it began.
        generation: u64,
        /// The caller that asked for the mandate.
        opener: Identity,
    },
}

/// An action, with its custodians and its time: that of the last share, the start of the resharing, or the request for
/// the mandate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Done {
    /// By the clock of the node that was involved.
    pub time: UnixMs,
    pub deed: Deed,
    pub by: Vec<Identity>,
}

/// What a file of transcripts proves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// In the order of time.
    pub deeds: Vec<Done>,
    /// Ceremonies whose transcripts are not valid.
    pub unproven: Vec<CeremonyId>,
}

/// A file proves nothing: its config chain is broken, or belongs to another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unproven;

impl fmt::Display for Unproven {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the header chain in it is broken, or is of another cluster")
    }
}

impl std::error::Error for Unproven {}

impl Transcripts {
    /// Verifies the file for cluster `lineage`. Returns what its custodians have done, and the ceremonies whose transcripts are
    /// not valid.
    ///
    /// # Errors
    /// If the config chain is broken, or belongs to another cluster.
    pub fn verify(&self, lineage: &Lineage) -> Result<Verified, Unproven> {
        let chain = ConfigChain::walk(self.founding.clone(), self.links.clone(), self.roster.clone());
        let chain = chain.ok().filter(|chain| chain.lineage() == Some(*lineage)).ok_or(Unproven)?;
        let mut unproven = Vec::new();
        let sworn = |office: Office<'_>| {
            let sworn = office.custodians.into_iter().filter(|keys| keys.has_sworn(&self.duties));
            let by = sworn.map(|keys| keys.identity.clone()).collect();
            Done { time: office.since, deed: Deed::TookOffice(office.epoch), by }
        };
        let mut deeds: Vec<Done> = self.offices().into_iter().map(sworn).collect();
        deeds.extend(self.links.iter().filter_map(|link| agreed(&link.header)));
        for one in &self.openings {
            if !one.is_proven(&chain, &self.links) {
                unproven.push(one.id());
                continue;
            }
            let key = &one.ceremony.key;
            let time = one.shares.last().map_or(key.opened, |last| last.time);
            let deed = Deed::Opened { ceremony: one.id(), host: key.host, opener: key.opener.clone() };
            deeds.push(Done { time, deed, by: one.bearers().into_iter().cloned().collect() });
        }
        deeds.sort_by_key(|done| done.time);
        Ok(Verified { deeds, unproven })
    }

    /// The newest share epoch in the config chain.
    pub fn share_epoch(&self) -> u32 {
        let dealt = self.links.iter().filter_map(|link| link.header.resharing.as_ref());
        dealt.map(|signed| signed.resharing.next.epoch).max().unwrap_or(FIRST_EPOCH)
    }

    /// The custodians of this share epoch in cluster `lineage`, with the digest and the proof key of each share, as the config
    /// chain names them. None if the file does not contain them, or proves nothing.
    pub fn custodians(&self, lineage: &Lineage, epoch: u32) -> Option<&Custodians> {
        let chain = ConfigChain::walk(self.founding.clone(), self.links.clone(), self.roster.clone()).ok()?;
        let dealt = self.links.iter().filter_map(|link| link.header.resharing.as_ref());
        let told = dealt.flat_map(|signed| [&signed.custodians, &signed.resharing.next]);
        let named = |custodians: &Custodians| {
            let digest = sha256(&[&custodians.to_bytes()]);
            self.links.iter().any(|link| link.header.custodians == digest)
        };
        let mut all = told.chain(self.openings.iter().map(|opening| &opening.custodians));
        all.find(|all| chain.lineage() == Some(*lineage) && all.epoch == epoch && named(all))
    }

    /// All custodians, past and present, who have not signed this text.
    pub fn unsworn(&self) -> Vec<Identity> {
        let all = self.offices().into_iter().flat_map(|office| office.custodians);
        all.filter(|keys| !keys.has_sworn(&self.duties)).map(|keys| keys.identity.clone()).collect()
    }

    /// The custodians of every share epoch, in the order of the chain.
    fn offices(&self) -> Vec<Office<'_>> {
        let genesis = &self.founding.genesis;
        let first = Office {
            since: genesis.initialized_at,
            epoch: FIRST_EPOCH,
            custodians: genesis.custodians.iter().collect(),
        };
        let later = self.links.iter().filter_map(|link| link.header.resharing.as_ref()).map(|signed| {
            let next = &signed.resharing.next;
            let custodians = next.holders.iter().map(|holder| &holder.keys).collect();
            Office { since: begun(signed.resharing.expires, RESHARING_MS), epoch: next.epoch, custodians }
        });
        std::iter::once(first).chain(later).collect()
    }
}

/// The custodians who were chosen to hold the shares of an epoch.
struct Office<'a> {
    since: UnixMs,
    epoch: u32,
    custodians: Vec<&'a CustodianKeys>,
}

/// The start of a period that lasts `lasts_ms` and ends at `expires`.
fn begun(expires: UnixMs, lasts_ms: u64) -> UnixMs {
    UnixMs(expires.0.saturating_sub(lasts_ms))
}

/// The action that custodians have consented to in a config, if any.
fn agreed(header: &ClusterConfig) -> Option<Done> {
    let (time, deed, custodians, consents) = match (&header.resharing, &header.mandate) {
        (Some(signed), _) => {
            let (epoch, time) = (signed.resharing.next.epoch, begun(signed.resharing.expires, RESHARING_MS));
            let deed = Deed::Reshared { epoch, opener: signed.resharing.opener.clone() };
            (time, deed, &signed.custodians, &signed.consents)
        }
        (None, Some(signed)) => {
            let RecoveryGrant { survivor, opener, stay, .. } = signed.mandate.clone();
            let deed = Deed::LeftAlone { node: survivor.node, stay, generation: header.generation, opener };
            (begun(signed.mandate.expires, RECOVERY_GRANT_MS), deed, &signed.custodians, &signed.consents)
        }
        (None, None) => return None,
    };
    let signed = |holder: &&Holder| consents.iter().any(|consent| consent.index == holder.index);
    let by = custodians.holders.iter().filter(signed).map(|holder| holder.keys.identity.clone()).collect();
    Some(Done { time, deed, by })
}

impl Canonical for Transcripts {
    fn write(&self, w: &mut Writer) {
        w.raw(FILE_MAGIC).u16(FORMAT);
        self.founding.write(w);
        w.list(&self.links);
        self.roster.write(w);
        w.list(&self.openings).lp(self.duties.as_bytes());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.raw(FILE_MAGIC.len())? != FILE_MAGIC || r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        Ok(Transcripts {
            founding: SignedGenesis::read(r)?,
            links: r.list(LINKS_MAX)?,
            roster: MemberList::read(r)?,
            openings: r.list(TRANSCRIPTS_MAX)?,
            duties: r.text(DUTIES_BYTES_MAX)?.to_owned(),
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
