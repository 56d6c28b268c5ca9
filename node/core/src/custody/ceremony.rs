//! An unseal ceremony on its host: a one-time key that shares are encrypted to, and the accepted shares. Each share is checked by
//! itself when it is offered, so that a refusal can name its holder.
//!
//! A ceremony lives in memory only. This module must not read clocks, make calls, or use the unsealing secret.

mod statement;

pub use statement::{CeremonyKey, Distrust, Presence, SignedCeremonyKey};

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::sha256;
use crate::custody::consent;
use crate::custody::share::{self, Share, ShareContext, ShareError};
use crate::custody::transcript::Presented;
use crate::error::words;
use crate::member_list::{Custodians, Holder};
use crate::name::{CeremonyId, Identity, NodeId, Signature};
use crate::secret::Secret32;
use crate::time::UnixMs;
use std::collections::BTreeSet;
use std::fmt;

words! {
    /// Why a share was not accepted.
    ShareWhy {
        Expired = 1 "expired",
        WrongCeremony = 2 "wrong_ceremony",
        /// The bearer holds no share of this cluster.
        NotACustodian = 3 "not_a_custodian",
        /// No share has that number, or the encrypted share has another one.
        WrongIndex = 4 "wrong_index",
        /// Another custodian holds the share with that number.
        NotTheHolder = 5 "not_the_holder",
        /// The share was accepted before.
        Duplicate = 6 "duplicate",
        /// Enough shares had been accepted before.
        Complete = 7 "complete",
        /// Not encrypted to this ceremony's key, or not a share.
        Unreadable = 8 "unreadable",
        /// From another cluster, region, epoch or sharing.
        Foreign = 9 "foreign",
        /// Not the share that was dealt under this number.
        Forged = 10 "forged",
        /// The proof was not made with this share, for this ceremony, by this bearer.
        WrongProof = 11 "wrong_proof",
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareRefused {
    /// The share number that the bearer gave.
    pub index: u8,
    /// The custodian that holds this share, if it exists.
    pub holder: Option<Identity>,
    /// The caller that offered the share.
    pub bearer: Identity,
    pub why: ShareWhy,
}

impl fmt::Display for ShareRefused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "share {} brought by {}", self.index, self.bearer)?;
        match &self.holder {
            Some(holder) if *holder != self.bearer => write!(f, ", held by {holder}: ")?,
            Some(_) | None => f.write_str(": ")?,
        }
        f.write_str(match self.why {
            ShareWhy::Expired => "the ceremony has expired; start another one",
            ShareWhy::WrongCeremony => "it was offered to another ceremony",
            ShareWhy::NotACustodian => "this person holds no share of this cluster",
            ShareWhy::WrongIndex => "no share has that number, or the file holds another one",
            ShareWhy::NotTheHolder => "another custodian holds the share with that number",
            ShareWhy::Duplicate => "it was accepted before, and need not be given again",
            ShareWhy::Complete => "enough shares had arrived already",
            ShareWhy::Unreadable => "it is not encrypted to this ceremony's key",
            ShareWhy::Foreign => "it belongs to another cluster or region, or is an older or a newer share than those that open this one",
            ShareWhy::Forged => "it is not the share that was dealt",
            ShareWhy::WrongProof => {
                "the proof was not made with this share, for this ceremony, by this bearer: is the file an older or a newer share?"
            }
        })
    }
}

impl std::error::Error for ShareRefused {}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted {
    pub index: u8,
    pub holder: Identity,
    /// The caller that offered the share: always the holder.
    pub bearer: Identity,
    /// By the host's clock.
    pub time: UnixMs,
    /// True if the share must not be forwarded to another ceremony.
    pub stays: bool,
}

/// The state of a ceremony. It contains no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    pub id: CeremonyId,
    pub host: NodeId,
    /// How many shares open the cluster.
    pub threshold: u8,
    pub opener: Identity,
    /// By the host's clock.
    pub opened: UnixMs,
    /// By the host's clock.
    pub expires: UnixMs,
    /// In the order of arrival.
    pub accepted: Vec<Accepted>,
    /// Holders whose shares have not been accepted.
    pub missing: Vec<Identity>,
    pub complete: bool,
}

impl Progress {
    fn of(key: &CeremonyKey, holders: &[Holder], threshold: u8, accepted: Vec<Accepted>) -> Progress {
        let came = |h: &&Holder| !accepted.iter().any(|a| a.index == h.index);
        Progress {
            id: key.id(),
            host: key.host,
            threshold,
            opener: key.opener.clone(),
            opened: key.opened,
            expires: key.expires,
            missing: holders.iter().filter(came).map(|h| h.keys.identity.clone()).collect(),
            complete: accepted.len() >= usize::from(threshold),
            accepted,
        }
    }

    /// Rebuilds the progress from the shares that a host reports. A share counts only with its holder's signatures.
    /// None if anything does not verify.
    pub fn told(key: &CeremonyKey, custodians: &Custodians, presented: &[Presented]) -> Option<Progress> {
        if presented.len() > custodians.holders.len() {
            return None;
        }
        let accepted = |one: &Presented| {
            let holder = custodians.holders.iter().find(|holder| holder.index == one.index)?;
            let identity = &holder.keys.identity;
            let (holder, bearer) = (identity.clone(), one.shown.by(key, holder).then(|| identity.clone())?);
            Some(Accepted { index: one.index, holder, bearer, time: one.time, stays: one.shown.presence.stays })
        };
        let accepted = presented.iter().map(accepted).collect::<Option<Vec<_>>>()?;
        let indices: BTreeSet<u8> = accepted.iter().map(|one| one.index).collect();
        let true_ones = indices.len() == accepted.len() && key.custodians == sha256(&[&custodians.to_bytes()]);
        true_ones.then(|| Progress::of(key, &custodians.holders, custodians.threshold, accepted))
    }
}

/// The two signatures by which a bearer shows that a share is theirs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shown {
    /// Made with the share's proof key, over [`CeremonyKey::challenge`].
    pub proof: Signature,
    /// Made with the bearer's own key.
    pub presence: Presence,
}

impl Shown {
    /// True if `holder` made both signatures for the ceremony of `key`.
    pub fn by(&self, key: &CeremonyKey, holder: &Holder) -> bool {
        let challenge = key.challenge(holder.index, &holder.keys.identity);
        share::verify_proof(&holder.proof_key, &challenge, &self.proof) && self.presence.is_shown(key, holder)
    }
}

impl Canonical for Shown {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.proof.0);
        self.presence.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Shown { proof: Signature::read(r)?, presence: Presence::read(r)? })
    }
}

/// A ceremony on its host. Its shares are wiped when it is completed or dropped.
pub struct Ceremony {
    key: CeremonyKey,
    context: ShareContext,
    id: CeremonyId,
    holders: Vec<Holder>,
    accepted: Vec<Accepted>,
    /// In the order of `accepted`. Kept when the shares are wiped.
    shown: Vec<Shown>,
    shares: Vec<Share>,
}

impl Ceremony {
    /// If the custodians record is not a valid result of dealing shares.
    pub fn open(key: CeremonyKey, custodians: &Custodians) -> Result<Ceremony, ShareError> {
        let (context, id) = (ShareContext::of(key.lineage, custodians)?, key.id());
        let holders = custodians.holders.clone();
        Ok(Ceremony { key, context, id, holders, accepted: Vec::new(), shown: Vec::new(), shares: Vec::new() })
    }

    pub fn key(&self) -> &CeremonyKey {
        &self.key
    }

    pub fn expired(&self, now: UnixMs) -> bool {
        self.key.expires <= now
    }

    /// Checks a share and keeps it.
    ///
    /// # Errors
    /// Why the share was refused, and who holds it. The ceremony is then unchanged.
    pub fn offer(
        &mut self,
        now: UnixMs,
        ceremony: &CeremonyId,
        bearer: &Identity,
        index: u8,
        share: Share,
        shown: &Shown,
    ) -> Result<Progress, ShareRefused> {
        let holder = self.expect(now, ceremony, bearer, index)?;
        self.check(holder, index, &share, shown).map_err(|why| self.refuse(index, bearer, why))?;
        let (holder, bearer, stays) = (holder.keys.identity.clone(), bearer.clone(), shown.presence.stays);
        let accepted = Accepted { index, holder, bearer, time: now, stays };
        self.accepted.push(accepted);
        self.shown.push(shown.clone());
        self.shares.push(share);
        Ok(self.progress())
    }

    /// Makes all checks that are possible before the share is decrypted: whether this ceremony still needs share `index` from
    /// `bearer`.
    ///
    /// # Errors
    /// As for [`Ceremony::offer_share`].
    pub fn expect(
        &self,
        now: UnixMs,
        ceremony: &CeremonyId,
        bearer: &Identity,
        index: u8,
    ) -> Result<&Holder, ShareRefused> {
        self.wanted(now, ceremony, bearer, index).map_err(|why| self.refuse(index, bearer, why))
    }

    /// A refusal that names the holder of share `index`.
    pub fn refuse(&self, index: u8, bearer: &Identity, why: ShareWhy) -> ShareRefused {
        consent::refusal(&self.holders, index, bearer, why)
    }

    pub fn progress(&self) -> Progress {
        Progress::of(&self.key, &self.holders, self.context.threshold(), self.accepted.clone())
    }

    /// The accepted shares, each with its bearer's [`PresenceProof`]. Empty after [`Ceremony::combine_shares`].
    pub fn shares(&self) -> impl Iterator<Item = (&Accepted, &Share, &Presence)> {
        let each = self.accepted.iter().zip(&self.shares).zip(&self.shown);
        each.map(|((accepted, share), shown)| (accepted, share, &shown.presence))
    }

    /// Which custodian offered which share, for the transcript.
    pub fn presented(&self) -> Vec<Presented> {
        let each = self.accepted.iter().zip(&self.shown);
        each.map(|(one, shown)| Presented { index: one.index, time: one.time, shown: shown.clone() }).collect()
    }

    pub fn is_complete(&self) -> bool {
        self.accepted.len() >= usize::from(self.context.threshold())
    }

    /// Combines the shares into the unsealing secret and wipes them. None if shares are missing, or if this was done before.
    pub fn complete(&mut self) -> Option<Result<Secret32, ShareError>> {
        if !self.is_complete() || self.shares.is_empty() {
            return None;
        }
        let shares = std::mem::take(&mut self.shares);
        Some(share::combine(&shares, &self.context, &self.holders))
    }

    pub fn context(&self) -> &ShareContext {
        &self.context
    }

    fn holder(&self, index: u8) -> Option<&Holder> {
        self.holders.iter().find(|h| h.index == index)
    }

    fn wanted(&self, now: UnixMs, id: &CeremonyId, bearer: &Identity, index: u8) -> Result<&Holder, ShareWhy> {
        if self.expired(now) {
            return Err(ShareWhy::Expired);
        }
        if *id != self.id {
            return Err(ShareWhy::WrongCeremony);
        }
        if !self.holders.iter().any(|h| h.keys.identity == *bearer) {
            return Err(ShareWhy::NotACustodian);
        }
        let holder = self.holder(index).ok_or(ShareWhy::WrongIndex)?;
        if holder.keys.identity != *bearer {
            return Err(ShareWhy::NotTheHolder);
        }
        if self.accepted.iter().any(|a| a.index == index) {
            return Err(ShareWhy::Duplicate);
        }
        if self.is_complete() { Err(ShareWhy::Complete) } else { Ok(holder) }
    }

    fn check(&self, holder: &Holder, index: u8, share: &Share, shown: &Shown) -> Result<(), ShareWhy> {
        if share.index() != index {
            return Err(ShareWhy::WrongIndex);
        }
        share.check(&self.context, &self.holders).map_err(|error| match error {
            ShareError::Foreign(_) => ShareWhy::Foreign,
            ShareError::Unheld(_) => ShareWhy::WrongIndex,
            ShareError::Duplicate(_) => ShareWhy::Duplicate,
            ShareError::Forged(_) | ShareError::Bounds | ShareError::TooFew { .. } => ShareWhy::Forged,
        })?;
        let proven = shown.by(&self.key, holder);
        if proven { Ok(()) } else { Err(ShareWhy::WrongProof) }
    }
}

#[cfg(test)]
pub(crate) mod tests;
