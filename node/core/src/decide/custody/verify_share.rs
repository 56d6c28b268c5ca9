//! Custodians verify their shares. The cluster keeps the time of each custodian's last verification.

use super::reshare::read_custodians;
use crate::cluster::member_list::{Custodians, ShareHolder};
use crate::codec::Canonical;
use crate::custody::consent::{self, Consent};
use crate::custody::share_verification::{self, PROOF_TIME_SKEW_MS_MAX, ShareVerification};
use crate::custody::transcript::{TRANSCRIPTS_MAX, Transcript};
use crate::decide::draft::{TxnDraft, build_background_txn};
use crate::decide::roles::has_role;
use crate::decide::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::encrypted_records::read_clear;
use crate::error::{Error, InvalidRequest, ShareRefusalReason};
use crate::policy::{Permit, ProveShare, RoleKind};
use crate::record::{Collection, RecordKey, RecordView, Table, TenantTag};
use crate::time::UnixMs;
use crate::txn::{Precondition, Put, Txn};
use std::collections::BTreeSet;

const TRANSCRIPT_RECORDS: Collection = Collection { table: Table::Transcript, tenant: TenantTag([0; 16]) };

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProveShareRequest {
    /// The timestamp that the custodian signed as part of the proof.
    pub time: UnixMs,
    /// Signed with the share, over [`share_verification::digest_to_sign`].
    pub proof: Consent,
}

/// The holders of the shares, and when each share was last verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareStatus {
    pub custodians: Custodians,
    pub proven: ShareVerification,
    /// Shares that cannot be offered, because their holders have lost the custodian role.
    pub barred: BTreeSet<u8>,
}

/// Records that a custodian has a working share. The outcome shows when each share was last verified.
///
/// # Errors
/// `BadRequest` without custodians; the reason if the signature does not count.
pub fn verify_and_record_share_proof(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ProveShare>,
    req: &ProveShareRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<ShareStatus>, Error> {
    let ShareStatus { custodians, proven, barred } = read_share_status(txn_ctx.view)?;
    let bearer = permit.caller().identity()?;
    let index = req.proof.index;

    if crate::decide::clamp_display_time(txn_ctx.now, txn_ctx.clock).0.abs_diff(req.time.0) > PROOF_TIME_SKEW_MS_MAX {
        return Err(
            consent::build_share_refusal(&custodians.holders, index, bearer, ShareRefusalReason::Expired).into()
        );
    }
    let subject = share_verification::digest_to_sign(&txn_ctx.lineage, &custodians, req.time);
    consent::verify_and_add(&subject, &custodians, &mut Vec::new(), bearer, req.proof.clone())?;

    let proven = proven.with_shares_proven_at([index], txn_ctx.display_time());
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.require_unchanged(&RecordKey::singleton(Table::Custodians));
    draft.put_clear(RecordKey::singleton(Table::Proven), &proven);
    Ok(draft.finish_into_decision(metadata, &[], ShareStatus { custodians, proven, barred }, drbg))
}

/// Stores the transcript of an unseal ceremony, and marks the shares used in it as verified. Deletes the oldest
/// transcript if there are more than [`TRANSCRIPTS_MAX`]. Returns None if the transcript is already stored.
pub fn store_transcript_and_mark_shares(
    txn_ctx: &TxnContext<'_>,
    transcript: &Transcript,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, Error> {
    let record_key = transcript.record_key();
    if txn_ctx.view.record(&record_key).is_some() {
        return Ok(None);
    }

    let mut puts = vec![Put { key: record_key, value: transcript.to_bytes() }];

    // Sort by record version, oldest first, and ignore the hosts' clocks. Unreadable transcripts are deleted first, because nothing
    // else would delete them.
    let mut kept = txn_ctx.view.scan_collection(&TRANSCRIPT_RECORDS, None, usize::MAX);
    kept.sort_unstable_by_key(|(_, record)| (Transcript::from_bytes(&record.value).is_ok(), record.version));
    let evicted = kept.iter().take((kept.len() + 1).saturating_sub(TRANSCRIPTS_MAX)).map(|(record_key, _)| *record_key);

    let ShareStatus { custodians, proven, .. } = read_share_status(txn_ctx.view)?;
    let holders = RecordKey::singleton(Table::Custodians);
    let preconditions = vec![
        Precondition::Exact(holders, txn_ctx.view.version(&holders)),
        Precondition::Members(TRANSCRIPT_RECORDS, txn_ctx.view.collection_version(&TRANSCRIPT_RECORDS)),
    ];

    // Do not mark shares that have been replaced since the ceremony.
    if custodians == transcript.custodians {
        let proven =
            proven.with_shares_proven_at(transcript.shares.iter().map(|one| one.index), txn_ctx.display_time());
        puts.push(Put { key: RecordKey::singleton(Table::Proven), value: proven.to_bytes() });
    }

    Ok(Some(build_background_txn(txn_ctx, preconditions, puts, evicted.collect(), drbg)))
}

/// The stored transcripts, oldest first. Skips those that cannot be read.
pub fn read_transcripts(view: &dyn RecordView) -> Vec<Transcript> {
    let mut kept = view.scan_collection(&TRANSCRIPT_RECORDS, None, usize::MAX);
    kept.sort_unstable_by_key(|(_, record)| record.version);
    kept.iter().filter_map(|(_, record)| Transcript::from_bytes(&record.value).ok()).collect()
}

/// The holders of the shares, and when each share was last verified.
///
/// # Errors
/// `BadRequest` without custodians.
pub fn read_share_status(view: &dyn RecordView) -> Result<ShareStatus, Error> {
    let custodians = read_custodians(view)?;
    let proven = read_share_verification(view, &custodians)?;

    let mut barred = BTreeSet::new();
    for ShareHolder { index, keys, .. } in &custodians.holders {
        if !has_role(view, &keys.identity, RoleKind::Custodian)? {
            barred.insert(*index);
        }
    }
    Ok(ShareStatus { custodians, proven, barred })
}

/// Reads when the current shares were verified. Ignores verifications from an earlier share epoch.
fn read_share_verification(view: &dyn RecordView, custodians: &Custodians) -> Result<ShareVerification, Error> {
    let none_verified =
        ShareVerification { epoch: custodians.epoch, allow_unverified_shares: false, shares: Vec::new() };
    let stored = read_clear::<ShareVerification>(view, &RecordKey::singleton(Table::Proven))?.map(|(proven, _)| proven);
    Ok(stored.filter(|proven| proven.epoch == custodians.epoch).unwrap_or(none_verified))
}

/// Fails until every custodian has verified their share, unless the cluster was initialized with `allow_unverified_shares`. A share
/// that was sealed to the wrong key would be missing at the next unseal, and every key in the cluster could be lost. Resharing does
/// not need this check, because new shares replace the old ones only after all are verified.
///
/// # Errors
/// `SharesUnproven`.
pub fn check_shares_verified(view: &dyn RecordView) -> Result<(), Error> {
    let Some((custodians, _)) = read_clear::<Custodians>(view, &RecordKey::singleton(Table::Custodians))? else {
        return Ok(());
    };

    let proven = read_share_verification(view, &custodians)?;
    let missing = custodians.holders.len().saturating_sub(proven.shares.len());
    if missing == 0 || proven.allow_unverified_shares {
        Ok(())
    } else {
        Err(InvalidRequest::SharesUnproven(missing).into())
    }
}

#[cfg(test)]
mod tests;
