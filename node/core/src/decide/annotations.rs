//! Reads and changes the descriptions and tags of keys.

use super::draft::TxnDraft;
use super::keys::{draft_new_key, read_existing_key, write_key_and_finish};
use super::{CreateKeyRequest, Decision, TxnContext, TxnMetadata};
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError};
use crate::keys::annotations::{AnnotationChange, KeyAnnotations};
use crate::keys::key::KeyRecord;
use crate::name::KeyName;
use crate::policy::{CreateKeyWithOptions, Permit, UpdateKeyAnnotations};

/// Reads a key's annotations. Returns empty annotations if the key has none.
pub fn read_annotations(txn_ctx: &TxnContext<'_>, name: &KeyName) -> Result<KeyAnnotations, InternalError> {
    let found =
        txn_ctx.encrypted_records().read_and_decrypt(txn_ctx.view, &txn_ctx.keyring.annotations_record_key(name))?;
    Ok(found.map(|(annotations, _)| annotations).unwrap_or_default())
}

pub(super) fn write_annotations(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    name: &KeyName,
    annotations: &KeyAnnotations,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    txn_ctx.require_feature_level(annotations.feature_level())?;
    draft.put_sealed(txn_ctx.keyring.annotations_record_key(name), &annotations.to_bytes(), drbg);
    Ok(())
}

/// Like [`super::create_key`], but also writes the key's annotations in the same transaction.
pub fn create_annotated_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<CreateKeyWithOptions>,
    req: CreateKeyRequest,
    change: &AnnotationChange,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let annotations = KeyAnnotations::default().with_change(change)?;
    write_annotations(txn_ctx, &mut draft, permit.key_name(), &annotations, drbg)?;

    let key = draft_new_key(txn_ctx, &mut draft, &permit, req, drbg)?;
    write_key_and_finish(draft, txn_ctx, key, metadata, drbg)
}

/// # Errors
/// `NotFound`, `BadField`, `NeedsUpgrade`.
pub fn update_annotations(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<UpdateKeyAnnotations>,
    change: &AnnotationChange,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    // A key's record is never deleted, so this needs no precondition.
    read_existing_key(txn_ctx, &permit)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let name = permit.key_name();
    let annotations = read_annotations(txn_ctx, name)?.with_change(change)?;
    write_annotations(txn_ctx, &mut draft, name, &annotations, drbg)?;
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}
