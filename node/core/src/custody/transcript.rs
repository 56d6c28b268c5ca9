//! Transcripts of unseal ceremonies: which custodian offered which share, and when. Each entry is signed with the share and with
//! its holder's own key, and the node that hosted the ceremony signs the whole. A reader that knows the lineage can verify a
//! transcript without asking a node.
//!
//! Resharings and mandates need no transcript: the config chain contains them, with their signatures.

use crate::cluster::config::{ClusterConfig, SignedConfig};
use crate::cluster::config_chain::ConfigChain;
use crate::cluster::member_list::{CustodianKeys, Custodians, HOLDERS_MAX, MemberList, ShareHolder, SignedGenesis};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::{self, SigningKey, sha256};
use crate::custody::ceremony::{PossessionProof, SignedCeremonyKey};
use crate::custody::duties::DUTIES_BYTES_MAX;
use crate::custody::mandate::{MANDATE_MS, Mandate};
use crate::custody::resharing::{RESHARING_MS, SignedResharing};
use crate::name::{CeremonyId, Identity, Lineage, NodeId, Signature};
use crate::record::{RecordKey, Table};
use crate::time::UnixMs;
use std::collections::BTreeSet;
use std::fmt;

const FORMAT: u16 = 1;
const DOMAIN: &[u8] = b"claviger/v1/transcript\0";
const FILE_MAGIC: &[u8] = b"claviger transcripts\0";
/// Maximum number of transcripts that a cluster keeps. It keeps the newest ones.
pub const TRANSCRIPTS_MAX: usize = 64;
/// The share epoch of a new cluster.
const FIRST_EPOCH: u32 = 1;
/// The maximum number of configs in a file.
const CONFIGS_MAX: usize = 1 << 20;

/// A share that was offered to a ceremony.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PresentedShare {
    /// The share's index (its x coordinate). The share was offered by its holder.
    pub index: u8,
    /// When the share was offered, by the host's clock.
    pub time: UnixMs,
    /// Two signatures: one made with the share, and one made with its holder's own key.
    pub possession: PossessionProof,
}

impl Canonical for PresentedShare {
    fn write(&self, w: &mut Writer) {
        w.u8(self.index).u64(self.time.0);
        self.possession.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(PresentedShare { index: r.u8()?, time: UnixMs(r.u64()?), possession: PossessionProof::read(r)? })
    }
}

/// One unseal ceremony.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transcript {
    /// The ceremony's key and purpose, signed by its host.
    pub ceremony: SignedCeremonyKey,
    /// The custodians at the time of the ceremony. The ceremony's key contains the hash of this record.
    pub custodians: Custodians,
    /// In the order of arrival.
    pub shares: Vec<PresentedShare>,
    /// A signature over all other fields, made with the host's identity key.
    pub signature: Signature,
}

impl Transcript {
    /// Builds and signs a transcript. `host` is the identity key of the node that hosted the ceremony.
    pub fn sign(
        ceremony: SignedCeremonyKey,
        custodians: Custodians,
        shares: Vec<PresentedShare>,
        host: &SigningKey,
    ) -> Transcript {
        let unsigned = Transcript { ceremony, custodians, shares, signature: Signature([0; 64]) };
        Transcript { signature: crypto::sign(host, &unsigned.signed_bytes()), ..unsigned }
    }

    pub fn ceremony_id(&self) -> CeremonyId {
        self.ceremony.key.ceremony_id()
    }

    pub fn record_key(&self) -> RecordKey {
        let mut tag = [0; 32];
        tag[..16].copy_from_slice(&self.ceremony_id().0);
        RecordKey::from_hash(Table::Transcript, tag)
    }

    /// The custodians that offered a share.
    pub fn custodians_who_offered_shares(&self) -> Vec<&Identity> {
        self.shares
            .iter()
            .filter_map(|one| self.holder_of_share(one.index))
            .map(|holder| &holder.keys.identity)
            .collect()
    }

    /// True if the transcript is valid. The config chain must name these custodians for the ceremony's seal epoch. The host must be in
    /// the member list and must have signed. A threshold of custodians must have proven their shares to this ceremony.
    pub fn is_valid(&self, chain: &ConfigChain, configs: &[SignedConfig]) -> bool {
        let key = &self.ceremony.key;
        let custodians = sha256(&[&self.custodians.to_bytes()]);
        let matches_ceremony = |config: &ClusterConfig| {
            let then = (config.lineage, config.generation, config.seal_epoch, config.custodians);
            then == (key.lineage, key.generation, key.seal_epoch, custodians)
        };

        let host = chain.member_list().and_then(|member_list| member_list.member(key.host));
        let is_signed_by_host = host.is_some_and(|host| {
            self.ceremony.is_signed_by(&host.key) && crypto::verify(&host.key, &self.signed_bytes(), &self.signature)
        });

        let indices: BTreeSet<u8> = self.shares.iter().map(|one| one.index).collect();
        let has_enough_shares =
            indices.len() == self.shares.len() && indices.len() >= usize::from(self.custodians.threshold);

        key.custodians == custodians
            && configs.iter().any(|signed_config| matches_ceremony(&signed_config.config))
            && is_signed_by_host
            && has_enough_shares
            && self.shares.iter().all(|one| self.is_signed_by_holder(one))
    }

    fn to_proven_action(&self) -> ProvenAction {
        let key = &self.ceremony.key;
        ProvenAction {
            time: self.shares.last().map_or(key.opened, |last| last.time),
            action: CustodianAction::Opened {
                ceremony: self.ceremony_id(),
                host: key.host,
                opener: key.opener.clone(),
            },
            by: self.custodians_who_offered_shares().into_iter().cloned().collect(),
        }
    }

    fn is_signed_by_holder(&self, one: &PresentedShare) -> bool {
        self.holder_of_share(one.index).is_some_and(|holder| one.possession.is_signed_by(&self.ceremony.key, holder))
    }

    fn holder_of_share(&self, index: u8) -> Option<&ShareHolder> {
        self.custodians.holders.iter().find(|holder| holder.index == index)
    }

    fn signed_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.raw(DOMAIN);
        self.write_signed_fields(&mut w);
        w.into_bytes()
    }

    fn write_signed_fields(&self, w: &mut Writer) {
        w.u16(FORMAT);
        self.ceremony.key.write(w);
        w.raw(&self.ceremony.signature.0);
        self.custodians.write(w);
        w.list(&self.shares);
    }
}

impl Canonical for Transcript {
    fn write(&self, w: &mut Writer) {
        self.write_signed_fields(w);
        w.raw(&self.signature.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a transcript has an unknown format"));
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
pub struct TranscriptFile {
    /// The lineage is the hash of this genesis.
    pub signed_genesis: SignedGenesis,
    /// The whole config chain.
    pub configs: Vec<SignedConfig>,
    /// The member list that the last config names.
    pub member_list: MemberList,
    pub transcripts: Vec<Transcript>,
    /// The custodians' duties, in exactly the text that they have signed.
    pub duties: String,
}

/// An action that custodians took, as proven by their signatures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CustodianAction {
    /// They opened the cluster.
    Opened {
        ceremony: CeremonyId,
        host: NodeId,
        /// The caller that started the ceremony.
        opener: Identity,
    },
    /// They accepted the custodians' duties, for the shares of this epoch.
    AcceptedDuties(u32),
    /// They consented to new shares.
    Reshared {
        /// The epoch of the new shares.
        epoch: u32,
        /// The caller that started the resharing.
        opener: Identity,
    },
    /// They signed a mandate, so that a node could continue without a majority.
    Recovered {
        node: NodeId,
        /// The members that stayed in the cluster with the surviving node.
        stay: BTreeSet<NodeId>,
        /// The generation that the surviving node began.
        generation: u64,
        /// The caller that asked for the mandate.
        opener: Identity,
    },
}

/// An action, with its custodians and its time. Depending on the action, the time is when the last share arrived, when the
/// resharing started, or when the mandate was requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvenAction {
    /// By the clock of the node that was involved.
    pub time: UnixMs,
    pub action: CustodianAction,
    pub by: Vec<Identity>,
}

/// What a file of transcripts proves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedTranscripts {
    /// In the order of time.
    pub actions: Vec<ProvenAction>,
    /// Ceremonies whose transcripts are not valid.
    pub unproven: Vec<CeremonyId>,
}

/// The error for a transcript file whose config chain is broken or belongs to another cluster. Such a file proves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidConfigChain;

impl fmt::Display for InvalidConfigChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("its config chain is broken, or belongs to another cluster")
    }
}

impl std::error::Error for InvalidConfigChain {}

impl TranscriptFile {
    /// Verifies the file for cluster `lineage`. Returns what its custodians have done, and the ceremonies whose transcripts are
    /// not valid.
    ///
    /// # Errors
    /// If the config chain is broken, or belongs to another cluster.
    pub fn verify_and_list_custodian_actions(
        &self,
        lineage: &Lineage,
    ) -> Result<VerifiedTranscripts, InvalidConfigChain> {
        let chain = self.verify_chain(lineage).ok_or(InvalidConfigChain)?;

        let duties_action = |epoch_custodians: EpochCustodians<'_>| {
            let signers = epoch_custodians.custodians.into_iter().filter(|keys| keys.has_signed_duties(&self.duties));
            let by = signers.map(|keys| keys.identity.clone()).collect();
            ProvenAction {
                time: epoch_custodians.since,
                action: CustodianAction::AcceptedDuties(epoch_custodians.epoch),
                by,
            }
        };
        let mut actions: Vec<ProvenAction> = self.custodians_by_epoch().into_iter().map(duties_action).collect();
        actions.extend(
            self.configs.iter().filter_map(|signed_config| resharing_or_recovery_in_config(&signed_config.config)),
        );

        let mut unproven = Vec::new();
        for transcript in &self.transcripts {
            if transcript.is_valid(&chain, &self.configs) {
                actions.push(transcript.to_proven_action());
            } else {
                unproven.push(transcript.ceremony_id());
            }
        }

        actions.sort_by_key(|done| done.time);
        Ok(VerifiedTranscripts { actions, unproven })
    }

    /// The newest share epoch in the config chain.
    pub fn newest_share_epoch(&self) -> u32 {
        self.resharings().map(|signed| signed.resharing.next.epoch).max().unwrap_or(FIRST_EPOCH)
    }

    /// Returns the custodians that the config chain names for this share epoch in cluster `lineage`, with the digest and proof key
    /// of each share. Returns None if the file does not contain them, or if its config chain is invalid or of another cluster.
    pub fn verified_custodians_of_epoch(&self, lineage: &Lineage, epoch: u32) -> Option<&Custodians> {
        self.verify_chain(lineage)?;

        let is_in_chain = |custodians: &Custodians| {
            let digest = sha256(&[&custodians.to_bytes()]);
            self.configs.iter().any(|signed_config| signed_config.config.custodians == digest)
        };
        let from_resharings = self.resharings().flat_map(|signed| [&signed.custodians, &signed.resharing.next]);
        let from_transcripts = self.transcripts.iter().map(|transcript| &transcript.custodians);
        from_resharings.chain(from_transcripts).find(|custodians| custodians.epoch == epoch && is_in_chain(custodians))
    }

    /// Returns all past and present custodians who have not signed the duties text in this file.
    pub fn custodians_without_signed_duties(&self) -> Vec<Identity> {
        let all = self.custodians_by_epoch().into_iter().flat_map(|epoch_custodians| epoch_custodians.custodians);
        all.filter(|keys| !keys.has_signed_duties(&self.duties)).map(|keys| keys.identity.clone()).collect()
    }

    /// Verifies and returns the file's config chain. Returns None if the chain is broken or belongs to another cluster.
    fn verify_chain(&self, lineage: &Lineage) -> Option<ConfigChain> {
        let chain = ConfigChain::verify_from_genesis(
            self.signed_genesis.clone(),
            self.configs.clone(),
            self.member_list.clone(),
        );
        chain.ok().filter(|chain| chain.lineage() == Some(*lineage))
    }

    fn resharings(&self) -> impl Iterator<Item = &SignedResharing> {
        self.configs.iter().filter_map(|signed_config| signed_config.config.resharing.as_deref())
    }

    /// The custodians of every share epoch, in the order of the chain.
    fn custodians_by_epoch(&self) -> Vec<EpochCustodians<'_>> {
        let genesis = &self.signed_genesis.genesis;
        let first = EpochCustodians {
            since: genesis.initialized_at,
            epoch: FIRST_EPOCH,
            custodians: genesis.custodians.iter().collect(),
        };

        let later = self.resharings().map(|signed| {
            let next = &signed.resharing.next;
            let custodians = next.holders.iter().map(|holder| &holder.keys).collect();
            EpochCustodians {
                since: period_start(signed.resharing.expires, RESHARING_MS),
                epoch: next.epoch,
                custodians,
            }
        });
        std::iter::once(first).chain(later).collect()
    }
}

/// The custodians who were chosen to hold the shares of an epoch.
struct EpochCustodians<'a> {
    since: UnixMs,
    epoch: u32,
    custodians: Vec<&'a CustodianKeys>,
}

/// The start of a period that lasts `lasts_ms` and ends at `expires`.
fn period_start(expires: UnixMs, lasts_ms: u64) -> UnixMs {
    UnixMs(expires.0.saturating_sub(lasts_ms))
}

/// Returns the resharing or recovery that custodians authorized in this config, if there is one.
fn resharing_or_recovery_in_config(config: &ClusterConfig) -> Option<ProvenAction> {
    let (time, action, custodians, consents) = match (&config.resharing, &config.mandate) {
        (Some(signed), _) => {
            let epoch = signed.resharing.next.epoch;
            let time = period_start(signed.resharing.expires, RESHARING_MS);
            let action = CustodianAction::Reshared { epoch, opener: signed.resharing.opener.clone() };
            (time, action, &signed.custodians, &signed.consents)
        }
        (None, Some(signed)) => {
            let Mandate { survivor, opener, stay, .. } = signed.mandate.clone();
            let action =
                CustodianAction::Recovered { node: survivor.node, stay, generation: config.generation, opener };
            (period_start(signed.mandate.expires, MANDATE_MS), action, &signed.custodians, &signed.consents)
        }
        (None, None) => return None,
    };

    let signed = |holder: &&ShareHolder| consents.iter().any(|consent| consent.index == holder.index);
    let by = custodians.holders.iter().filter(signed).map(|holder| holder.keys.identity.clone()).collect();
    Some(ProvenAction { time, action, by })
}

impl Canonical for TranscriptFile {
    fn write(&self, w: &mut Writer) {
        w.raw(FILE_MAGIC).u16(FORMAT);
        self.signed_genesis.write(w);
        w.list(&self.configs);
        self.member_list.write(w);
        w.list(&self.transcripts).len_prefixed(self.duties.as_bytes());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.raw(FILE_MAGIC.len())? != FILE_MAGIC || r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a file of transcripts has an unknown format"));
        }

        Ok(TranscriptFile {
            signed_genesis: SignedGenesis::read(r)?,
            configs: r.list(CONFIGS_MAX)?,
            member_list: MemberList::read(r)?,
            transcripts: r.list(TRANSCRIPTS_MAX)?,
            duties: r.text(DUTIES_BYTES_MAX)?.to_owned(),
        })
    }
}

#[cfg(test)]
pub(crate) mod tests;
