//! Why a custodian's share was refused.

use crate::codec::labeled_enum;
use crate::name::Identity;
use std::fmt;

labeled_enum! {
    /// Why a share was not accepted.
    ShareRefusalReason {
        Expired = 1 "expired",
        WrongCeremony = 2 "wrong_ceremony",
        /// The caller that offered the share is not a custodian of this cluster.
        NotACustodian = 3 "not_a_custodian",
        /// No share has that number, or the encrypted share has a different number.
        WrongIndex = 4 "wrong_index",
        /// Another custodian holds the share with that number.
        NotTheHolder = 5 "not_the_holder",
        /// The share was accepted before.
        Duplicate = 6 "duplicate",
        /// Enough shares had been accepted before.
        Complete = 7 "complete",
        /// The data is not encrypted to this ceremony's key, or is not a share.
        Unreadable = 8 "unreadable",
        /// The share belongs to another cluster, region, epoch or set of shares.
        Foreign = 9 "foreign",
        /// The share differs from the share that was dealt under this number.
        Forged = 10 "forged",
        /// The proof does not match this share, this ceremony, or the caller that offered the share.
        WrongProof = 11 "wrong_proof",
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareRefused {
    /// The share number that the caller gave.
    pub index: u8,
    /// The custodian that holds the share with this number, or None if there is no such share.
    pub holder: Option<Identity>,
    /// The caller that offered the share.
    pub bearer: Identity,
    pub reason: ShareRefusalReason,
}

impl fmt::Display for ShareRefused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "share {} brought by {}", self.index, self.bearer)?;
        match &self.holder {
            Some(holder) if *holder != self.bearer => write!(f, ", held by {holder}: ")?,
            Some(_) | None => f.write_str(": ")?,
        }

        f.write_str(match self.reason {
            ShareRefusalReason::Expired => "the ceremony has expired; start another one",
            ShareRefusalReason::WrongCeremony => "it was offered to another ceremony",
            ShareRefusalReason::NotACustodian => "this person holds no share of this cluster",
            ShareRefusalReason::WrongIndex => "no share has that number, or the file holds a different share",
            ShareRefusalReason::NotTheHolder => "another custodian holds the share with that number",
            ShareRefusalReason::Duplicate => "it was accepted before, and need not be given again",
            ShareRefusalReason::Complete => "enough shares had arrived already",
            ShareRefusalReason::Unreadable => "it is not encrypted to this ceremony's key",
            ShareRefusalReason::Foreign => {
                "it belongs to another cluster or region, or is older or newer than the current shares"
            }
            ShareRefusalReason::Forged => "it is not the share that was dealt",
            ShareRefusalReason::WrongProof => {
                "the proof does not match this share, ceremony and custodian; check that the file holds your current \
                 share"
            }
        })
    }
}

impl std::error::Error for ShareRefused {}
