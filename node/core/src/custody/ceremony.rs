//! The state of an unseal ceremony on the node that hosts it: a one-time key that shares are encrypted to, and the accepted shares.
//! Each share is checked individually when it is offered, so that a refusal can name the share's holder.
//!
//! A ceremony lives in memory only. This module must not read clocks, make calls, or use the unsealing secret.

mod statement;

pub use statement::{CeremonyKey, PresenceProof, SignedCeremonyKey, UntrustedCeremony};

use crate::cluster::member_list::{Custodians, ShareHolder};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::sha256;
use crate::custody::consent;
use crate::custody::share::{self, Share, ShareContext, ShareError};
use crate::custody::transcript::PresentedShare;
use crate::error::{ShareRefusalReason, ShareRefused};
use crate::name::{CeremonyId, Identity, NodeId, Signature};
use crate::secret::Secret32;
use crate::time::UnixMs;
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedShare {
    pub index: u8,
    pub holder: Identity,
    /// The caller that offered the share. This is always the share's holder.
    pub bearer: Identity,
    /// When the share was accepted, by the host's clock.
    pub time: UnixMs,
    /// True if the share must not be forwarded to another ceremony.
    pub no_forwarding: bool,
}

/// The state of a ceremony. It contains no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CeremonyProgress {
    pub id: CeremonyId,
    pub host: NodeId,
    /// How many shares open the cluster.
    pub threshold: u8,
    pub opener: Identity,
    /// When the ceremony started, by the host's clock.
    pub opened: UnixMs,
    /// When the ceremony expires, by the host's clock.
    pub expires: UnixMs,
    /// In the order of arrival.
    pub accepted: Vec<AcceptedShare>,
    /// Holders whose shares have not been accepted.
    pub missing: Vec<Identity>,
    pub complete: bool,
}

impl CeremonyProgress {
    fn new(
        key: &CeremonyKey,
        holders: &[ShareHolder],
        threshold: u8,
        accepted: Vec<AcceptedShare>,
    ) -> CeremonyProgress {
        let is_missing = |holder: &&ShareHolder| !accepted.iter().any(|share| share.index == holder.index);
        let missing = holders.iter().filter(is_missing).map(|holder| holder.keys.identity.clone()).collect();

        CeremonyProgress {
            id: key.ceremony_id(),
            host: key.host,
            threshold,
            opener: key.opener.clone(),
            opened: key.opened,
            expires: key.expires,
            missing,
            complete: accepted.len() >= usize::from(threshold),
            accepted,
        }
    }

    /// Rebuilds the progress from the shares that a host reports. Each share must come with its holder's signatures. Returns None if
    /// any check fails.
    pub fn from_reported_shares(
        key: &CeremonyKey,
        custodians: &Custodians,
        presented: &[PresentedShare],
    ) -> Option<CeremonyProgress> {
        if presented.len() > custodians.holders.len() {
            return None;
        }

        let mut accepted = Vec::new();
        for share in presented {
            let holder = custodians.holders.iter().find(|holder| holder.index == share.index)?;
            if !share.possession.is_signed_by(key, holder) {
                return None;
            }
            accepted.push(AcceptedShare {
                index: share.index,
                holder: holder.keys.identity.clone(),
                bearer: holder.keys.identity.clone(),
                time: share.time,
                no_forwarding: share.possession.presence.no_forwarding,
            });
        }

        let indices: BTreeSet<u8> = accepted.iter().map(|share| share.index).collect();
        let has_duplicates = indices.len() != accepted.len();
        if has_duplicates || key.custodians != sha256(&[&custodians.to_bytes()]) {
            return None;
        }
        Some(CeremonyProgress::new(key, &custodians.holders, custodians.threshold, accepted))
    }
}

/// The two signatures with which the caller who offers a share (the bearer) proves that the share is theirs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PossessionProof {
    /// Made with the share's proof key, over [`CeremonyKey::possession_challenge`].
    pub proof: Signature,
    /// Made with the bearer's own key.
    pub presence: PresenceProof,
}

impl PossessionProof {
    /// True if `holder` made both signatures for the ceremony of `key`.
    pub fn is_signed_by(&self, key: &CeremonyKey, holder: &ShareHolder) -> bool {
        let challenge = key.possession_challenge(holder.index, &holder.keys.identity);
        share::verify_possession_proof(&holder.proof_key, &challenge, &self.proof)
            && self.presence.is_signed_by(key, holder)
    }
}

impl Canonical for PossessionProof {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.proof.0);
        self.presence.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(PossessionProof { proof: Signature::read(r)?, presence: PresenceProof::read(r)? })
    }
}

/// A ceremony on its host. Its shares are wiped when it is completed or dropped.
pub struct Ceremony {
    key: CeremonyKey,
    context: ShareContext,
    id: CeremonyId,
    holders: Vec<ShareHolder>,
    accepted: Vec<AcceptedShare>,
    /// One proof for each entry of `accepted`, in the same order. The proofs are kept when the shares are wiped.
    possession_proofs: Vec<PossessionProof>,
    shares: Vec<Share>,
}

impl Ceremony {
    /// Starts a ceremony for these custodians. Fails if their record does not describe a valid set of shares.
    pub fn for_custodians(key: CeremonyKey, custodians: &Custodians) -> Result<Ceremony, ShareError> {
        let context = ShareContext::from_custodians(key.lineage, custodians)?;
        let id = key.ceremony_id();
        let holders = custodians.holders.clone();

        Ok(Ceremony {
            key,
            context,
            id,
            holders,
            accepted: Vec::new(),
            possession_proofs: Vec::new(),
            shares: Vec::new(),
        })
    }

    pub fn ceremony_key(&self) -> &CeremonyKey {
        &self.key
    }

    pub fn is_expired(&self, now: UnixMs) -> bool {
        self.key.expires <= now
    }

    /// Checks a share and keeps it.
    ///
    /// # Errors
    /// The error says why the share was refused and who holds it. A refused share leaves the ceremony unchanged.
    pub fn offer_share(
        &mut self,
        now: UnixMs,
        ceremony: &CeremonyId,
        bearer: &Identity,
        index: u8,
        share: Share,
        possession: &PossessionProof,
    ) -> Result<CeremonyProgress, ShareRefused> {
        let holder = self.precheck_offer(now, ceremony, bearer, index)?;
        self.verify_offered_share(holder, index, &share, possession)
            .map_err(|reason| self.build_refusal(index, bearer, reason))?;

        let accepted = AcceptedShare {
            index,
            holder: holder.keys.identity.clone(),
            bearer: bearer.clone(),
            time: now,
            no_forwarding: possession.presence.no_forwarding,
        };
        self.accepted.push(accepted);
        self.possession_proofs.push(possession.clone());
        self.shares.push(share);
        Ok(self.progress())
    }

    /// Makes the checks that are possible before the share is decrypted. They tell whether this ceremony still needs share `index`
    /// from `bearer`.
    ///
    /// # Errors
    /// As for [`Ceremony::offer_share`].
    pub fn precheck_offer(
        &self,
        now: UnixMs,
        ceremony: &CeremonyId,
        bearer: &Identity,
        index: u8,
    ) -> Result<&ShareHolder, ShareRefused> {
        self.check_share_is_needed(now, ceremony, bearer, index)
            .map_err(|reason| self.build_refusal(index, bearer, reason))
    }

    /// A refusal that names the holder of share `index`.
    pub fn build_refusal(&self, index: u8, bearer: &Identity, reason: ShareRefusalReason) -> ShareRefused {
        consent::build_share_refusal(&self.holders, index, bearer, reason)
    }

    pub fn progress(&self) -> CeremonyProgress {
        CeremonyProgress::new(&self.key, &self.holders, self.context.threshold(), self.accepted.clone())
    }

    /// The accepted shares, each with its bearer's [`PresenceProof`]. Empty after [`Ceremony::combine_shares`].
    pub fn accepted_shares_with_proofs(&self) -> impl Iterator<Item = (&AcceptedShare, &Share, &PresenceProof)> {
        let each = self.accepted.iter().zip(&self.shares).zip(&self.possession_proofs);
        each.map(|((accepted, share), possession)| (accepted, share, &possession.presence))
    }

    /// Which custodian offered which share, for the transcript.
    pub fn share_proofs_for_transcript(&self) -> Vec<PresentedShare> {
        let each = self.accepted.iter().zip(&self.possession_proofs);
        each.map(|(one, possession)| PresentedShare {
            index: one.index,
            time: one.time,
            possession: possession.clone(),
        })
        .collect()
    }

    pub fn is_complete(&self) -> bool {
        self.accepted.len() >= usize::from(self.context.threshold())
    }

    /// Combines the shares into the unsealing secret and wipes them. Returns None if shares are missing or were already combined.
    pub fn combine_shares(&mut self) -> Option<Result<Secret32, ShareError>> {
        if !self.is_complete() || self.shares.is_empty() {
            return None;
        }

        let shares = std::mem::take(&mut self.shares);
        Some(share::combine(&shares, &self.context, &self.holders))
    }

    pub fn share_context(&self) -> &ShareContext {
        &self.context
    }

    fn holder_of_share(&self, index: u8) -> Option<&ShareHolder> {
        self.holders.iter().find(|h| h.index == index)
    }

    fn check_share_is_needed(
        &self,
        now: UnixMs,
        id: &CeremonyId,
        bearer: &Identity,
        index: u8,
    ) -> Result<&ShareHolder, ShareRefusalReason> {
        if self.is_expired(now) {
            return Err(ShareRefusalReason::Expired);
        }
        if *id != self.id {
            return Err(ShareRefusalReason::WrongCeremony);
        }

        if !self.holders.iter().any(|h| h.keys.identity == *bearer) {
            return Err(ShareRefusalReason::NotACustodian);
        }
        let holder = self.holder_of_share(index).ok_or(ShareRefusalReason::WrongIndex)?;
        if holder.keys.identity != *bearer {
            return Err(ShareRefusalReason::NotTheHolder);
        }

        if self.accepted.iter().any(|a| a.index == index) {
            return Err(ShareRefusalReason::Duplicate);
        }
        if self.is_complete() { Err(ShareRefusalReason::Complete) } else { Ok(holder) }
    }

    fn verify_offered_share(
        &self,
        holder: &ShareHolder,
        index: u8,
        share: &Share,
        possession: &PossessionProof,
    ) -> Result<(), ShareRefusalReason> {
        if share.index() != index {
            return Err(ShareRefusalReason::WrongIndex);
        }

        share.verify_digest(&self.context, &self.holders).map_err(|error| match error {
            ShareError::Foreign(_) => ShareRefusalReason::Foreign,
            ShareError::Unheld(_) => ShareRefusalReason::WrongIndex,
            ShareError::Duplicate(_) => ShareRefusalReason::Duplicate,
            ShareError::Forged(_) | ShareError::Bounds | ShareError::TooFew { .. } => ShareRefusalReason::Forged,
        })?;

        if !possession.is_signed_by(&self.key, holder) {
            return Err(ShareRefusalReason::WrongProof);
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
