//! Custodians verify their shares. The cluster keeps the time of each custodian's last verification.

use super::reshare::custodians;
use crate::codec::Canonical;
use crate::custody::ceremony::ShareWhy;
use crate::custody::consent::{self, Consent};
use crate::custody::share_verification::{self, REHEARSAL_MS, ShareVerification};
use crate::custody::transcript::{TRANSCRIPTS_MAX, Transcript};
use crate::decide::draft::{Draft, unasked};
use crate::decide::roles::has_role;
use crate::decide::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::error::{Error, InvalidRequest};
use crate::member_list::{Custodians, Holder};
use crate::policy::{Permit, ProveShare, RoleKind};
use crate::record::{Collection, RecordKey, Table, TenantTag, View};
use crate::sealed_records::read_open;
use crate::time::UnixMs;
use crate::txn::{Precondition, Put, Txn};
use std::collections::BTreeSet;

const OPENINGS: Collection = Collection { table: Table::Transcript, tenant: TenantTag([0; 16]) };

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProveShareRequest {
    /// The signed time.
    pub time: UnixMs,
    /// Signed with the share, over [`share_verification::matter`].
    pub proof: Consent,
}

/// The holders of the shares, and when each share was last verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shares {
    pub custodians: Custodians,
    pub proven: ShareVerification,
    /// Shares whose holders have lost the custodian role, so that they cannot offer them.
    pub barred: BTreeSet<u8>,
}

/// Records that a custodian has a working share. The outcome shows when each share was last verified.
///
/// # Errors
/// `BadRequest` without custodians; the reason if the signature does not count.
pub fn prove_share(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ProveShare>,
    req: &ProveShareRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<Shares>, Error> {
    let Shares { custodians, proven, barred } = shares(txn_ctx.view)?;
    let (bearer, index) = (permit.caller().identity(), req.proof.index);
    if crate::decide::date(txn_ctx.now, txn_ctx.clock).0.abs_diff(req.time.0) > REHEARSAL_MS {
        return Err(consent::refusal(&custodians.holders, index, bearer, ShareWhy::Expired).into());
    }
    let matter = share_verification::matter(&txn_ctx.lineage, &custodians, req.time);
    consent::add(&matter, &custodians, &mut Vec::new(), bearer, req.proof.clone())?;
    let proven = proven.with([index], txn_ctx.date());
    let mut draft = Draft::by(txn_ctx, &permit);
    draft.rely(&RecordKey::only(Table::Custodians));
    draft.put_open(RecordKey::only(Table::Proven), &proven);
    Ok(draft.finish(metadata, &[], Shares { custodians, proven, barred }, drbg))
}

/// Stores the transcript of an unseal ceremony, and marks the shares used in it as verified. Deletes the oldest
/// transcript if there are more than [`TRANSCRIPTS_MAX`]. None if it is stored already.
pub fn note_opening(txn_ctx: &TxnContext<'_>, opening: &Transcript, drbg: &mut Drbg) -> Result<Option<Txn>, Error> {
    let place = opening.record();
    if txn_ctx.view.record(&place).is_some() {
        return Ok(None);
    }
    let mut puts = vec![Put { key: place, value: opening.to_bytes() }];
    // Oldest first by record version, not by their hosts' clocks. Transcripts that cannot be read go first: nothing
    // else would delete them.
    let mut kept = txn_ctx.view.members(&OPENINGS, None, usize::MAX);
    kept.sort_unstable_by_key(|(_, record)| (Transcript::from_bytes(&record.value).is_ok(), record.version));
    let gone = kept.iter().take((kept.len() + 1).saturating_sub(TRANSCRIPTS_MAX)).map(|(place, _)| *place);
    let Shares { custodians, proven, .. } = shares(txn_ctx.view)?;
    let holders = RecordKey::only(Table::Custodians);
    let preconditions = vec![
        Precondition::Exact(holders, txn_ctx.view.version(&holders)),
        Precondition::Members(OPENINGS, txn_ctx.view.members_version(&OPENINGS)),
    ];
    // Shares that were replaced since are not marked.
    if custodians == opening.custodians {
        let proven = proven.with(opening.shares.iter().map(|one| one.index), txn_ctx.date());
        puts.push(Put { key: RecordKey::only(Table::Proven), value: proven.to_bytes() });
    }
    Ok(Some(unasked(txn_ctx, preconditions, puts, gone.collect(), drbg)))
}

/// The stored transcripts, oldest first. Skips those that cannot be read.
pub fn transcripts(view: &dyn View) -> Vec<Transcript> {
    let mut kept = view.members(&OPENINGS, None, usize::MAX);
    kept.sort_unstable_by_key(|(_, record)| record.version);
    kept.iter().filter_map(|(_, record)| Transcript::from_bytes(&record.value).ok()).collect()
}

/// The holders of the shares, and when each share was last verified.
///
/// # Errors
/// `BadRequest` without custodians.
pub fn shares(view: &dyn View) -> Result<Shares, Error> {
    let custodians = custodians(view)?;
    let never = ShareVerification { epoch: custodians.epoch, unproven: false, shares: Vec::new() };
    let noted = read_open::<ShareVerification>(view, &RecordKey::only(Table::Proven))?.map(|(proven, _)| proven);
    // Verifications of older shares do not count.
    let proven = noted.filter(|proven| proven.epoch == custodians.epoch).unwrap_or(never);
    let mut barred = BTreeSet::new();
    for Holder { index, keys, .. } in &custodians.holders {
        if !has_role(view, &keys.identity, RoleKind::Custodian)? {
            barred.insert(*index);
        }
    }
    Ok(Shares { custodians, proven, barred })
}

/// Refuses until every custodian has verified their share, unless the cluster was initialized with
/// `allow_unverified_shares`. A share that was sealed to the wrong key would be missing at the next unseal, and with it
/// every key in the cluster. Resharing does not need this check: new shares replace old ones only after all are
/// verified.
///
/// # Errors
/// `SharesUnproven`.
pub fn check_shares_verified(view: &dyn View) -> Result<(), Error> {
    if view.record(&RecordKey::only(Table::Custodians)).is_none() {
        return Ok(());
    }
    let Shares { custodians, proven, .. } = shares(view)?;
    let missing = custodians.holders.len().saturating_sub(proven.shares.len());
    if missing == 0 || proven.unproven { Ok(()) } else { Err(InvalidRequest::SharesUnproven(missing).into()) }
}

#[cfg(test)]
mod tests;
