//! Sets and deletes the issuers of JWTs, and replaces their keys.

use super::credentials::{CREDENTIALS, list_credentials};
use super::draft::TxnDraft;
use super::names::keep_former_name;
use super::{Decision, TxnContext, TxnMetadata};
use crate::codec::Canonical;
use crate::credential::{CREDENTIALS_MAX, Issuer, IssuerKey, Issuers};
use crate::decide::subject;
use crate::drbg::Drbg;
use crate::encrypted_records::EncryptedRecords;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::name::Segment;
use crate::policy::{DeleteIssuer, Permit, SetIssuer, SetIssuerKeys};
use crate::record::RecordView;
use crate::txn::Precondition;

pub fn read_issuers(encrypted_records: &EncryptedRecords<'_>, view: &dyn RecordView) -> Result<Issuers, InternalError> {
    let found = encrypted_records.read_and_decrypt(view, &Issuers::record_key())?;
    Ok(found.map(|(issuers, _)| issuers).unwrap_or_default())
}

/// Creates or replaces an issuer. If `issuer` lists no keys, the stored keys are kept. This allows the issuer's refresher to replace
/// the keys while this call waits for approvals.
///
/// # Errors
/// `FailedPrecondition` if the call keeps the stored keys but changes `iss` or the refresher, or if it changes the subject claim
/// while the issuer has subjects.
pub fn set_issuer(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SetIssuer>,
    issuer: &Issuer,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    txn_ctx.require_feature_level(FeatureLevel::CREDENTIALS)?;

    let issuers = read_issuers(&txn_ctx.encrypted_records(), txn_ctx.view)?;
    let mut issuer = issuer.clone();
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);

    if let Some(stored) = issuers.find(&issuer.name) {
        if stored.subject_claim != issuer.subject_claim {
            let reason = "the subject claim cannot change while the issuer has subjects: keep the current claim, or \
                          delete the subjects' credentials first";
            require_no_subjects(txn_ctx, &mut draft, &issuer.name, reason)?;
        }

        if issuer.keys.is_empty() {
            if stored.iss != issuer.iss || (stored.refresher.is_some() && stored.refresher != issuer.refresher) {
                let reason = "give the issuer's keys too: the stored keys are not kept when `iss` changes, or when \
                              their refresher is replaced or removed";
                return Err(InvalidRequest::FailedPrecondition(reason).into());
            }
            issuer.keys.clone_from(&stored.keys);
        }

        draft.changes_nothing = sort_lists(stored.clone()) == sort_lists(issuer.clone());
    }

    store_issuer(txn_ctx, draft, issuers, issuer, metadata, drbg)
}

/// Sorts the issuer's audiences and keys. Their order has no meaning, and some issuers shuffle their key sets.
fn sort_lists(mut issuer: Issuer) -> Issuer {
    issuer.audiences.sort();
    issuer.keys.sort_by(|a, b| a.id.cmp(&b.id));
    issuer
}

fn require_no_subjects(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    issuer: &Segment,
    reason: &'static str,
) -> Result<(), Error> {
    draft.add_precondition(Precondition::Members(CREDENTIALS, txn_ctx.view.collection_version(&CREDENTIALS)));

    let all = list_credentials(txn_ctx, None, CREDENTIALS_MAX)?.credentials;
    let has_subjects =
        all.iter().filter_map(|(credential, _)| credential.subject.as_ref()).any(|subject| subject.issuer == *issuer);
    if has_subjects { Err(InvalidRequest::FailedPrecondition(reason).into()) } else { Ok(()) }
}

/// Returns the issuer if the caller is its refresher, which is the identity that may replace its keys.
///
/// # Errors
/// `Denied` if the caller is not the refresher, or if there is no such issuer.
pub fn issuer_of_refresher<'a>(
    issuers: &'a Issuers,
    permit: &Permit<SetIssuerKeys>,
    name: &Segment,
) -> Result<&'a Issuer, Error> {
    issuers.find(name).filter(|issuer| issuer.refresher.as_ref() == Some(permit.caller().id())).ok_or(Error::Denied)
}

pub fn set_issuer_keys(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SetIssuerKeys>,
    name: &Segment,
    keys: &[IssuerKey],
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let issuers = read_issuers(&txn_ctx.encrypted_records(), txn_ctx.view)?;
    let issuer = Issuer { keys: keys.to_vec(), ..issuer_of_refresher(&issuers, &permit, name)?.clone() };
    store_issuer(txn_ctx, TxnDraft::from_permit(txn_ctx, &permit), issuers, issuer, metadata, drbg)
}

fn store_issuer(
    txn_ctx: &TxnContext<'_>,
    mut draft: TxnDraft<'_, '_>,
    mut issuers: Issuers,
    issuer: Issuer,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    if issuer.keys.len() > Issuer::keys_max(FeatureLevel::from_view(txn_ctx.view)) {
        txn_ctx.require_feature_level(FeatureLevel::NESTED_CLAIMS)?;
    }

    issuers.upsert(issuer)?;
    draft.put_sealed(Issuers::record_key(), &issuers.to_bytes(), drbg);
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// # Errors
/// `NotFound`; `FailedPrecondition` while the issuer has subjects, because a later issuer with the same name would inherit them.
pub fn delete_issuer(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<DeleteIssuer>,
    name: &Segment,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let mut issuers = read_issuers(&txn_ctx.encrypted_records(), txn_ctx.view)?;
    let index = issuers.0.iter().position(|issuer| issuer.name == *name).ok_or(InvalidRequest::NotFound)?;
    issuers.0.remove(index);

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let reason =
        "this issuer still has subjects: delete their credentials first; `claviger credential list` shows them";
    require_no_subjects(txn_ctx, &mut draft, name, reason)?;

    draft.put_sealed(Issuers::record_key(), &issuers.to_bytes(), drbg);
    keep_former_name(txn_ctx, &mut draft, subject::for_issuer(name), drbg);
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}
