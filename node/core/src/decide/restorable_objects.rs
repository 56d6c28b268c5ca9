//! Destroyed objects whose material is still kept. An administrator can restore such an object during the waiting period. After that
//! period, a scheduled task deletes the material.

use super::draft::TxnDraft;
use super::objects::{delete_object_material, set_metadata_and_name_records, write_object_and_finish};
use super::tenants::{ObjectCountChange, adjust_object_counts};
use super::{Decision, LIST_PAGE_BYTES_MAX, TxnContext, TxnMetadata, VoterClocks};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::object::{ObjectPath, ObjectRecord, RestorableObject};
use crate::policy::{ListRestorableObjects, Operation, Permit, RestoreObject};
use crate::record::{Collection, RecordKey, Table};
use crate::txn::Txn;

/// Maximum number of objects on one page.
const PAGE_OBJECTS_MAX: usize = 256;

/// Restores an object to its state before destruction, except for names that other objects have taken since. The quota never blocks
/// a restore.
pub fn restore_destroyed_object(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RestoreObject>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<ObjectRecord>, Error> {
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let path = permit.scope();
    let gone = InvalidRequest::FailedPrecondition(
        "this object cannot be restored: either it is not destroyed, or its material is deleted already",
    );
    let mut object = read_restorable_object(txn_ctx, path)?.ok_or(gone)?.object;

    draft.delete(txn_ctx.keyring.restorable_object_record_key(path));
    draft.delete(txn_ctx.keyring.destroyed_object_record_key(path));
    adjust_object_counts(txn_ctx, &mut draft, &path.tenant, ObjectCountChange { live: 1, restorable: -1 }, drbg)?;

    let mut kept = std::mem::take(&mut object.metadata);
    kept.names
        .retain(|name| txn_ctx.view.record(&txn_ctx.keyring.object_name_record_key(&path.tenant, name)).is_none());
    set_metadata_and_name_records(txn_ctx, &mut draft, &mut object, kept, drbg)?;
    write_object_and_finish(txn_ctx, draft, object, metadata, drbg)
}

pub struct RestorableObjectList {
    pub objects: Vec<RestorableObject>,
    /// Where the next page begins, if there may be one.
    pub next: Option<[u8; 32]>,
}

/// Lists restorable objects. Skips unreadable records, so that the other objects can still be found and restored.
pub fn list_restorable_objects(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ListRestorableObjects>,
    after: Option<[u8; 32]>,
) -> RestorableObjectList {
    let all = Collection { table: Table::RestorableObject, tenant: txn_ctx.keyring.tenant_tag(permit.scope()) };

    let mut objects = Vec::new();
    let mut bytes = 0;
    for (count, (record_key, record)) in (1..).zip(txn_ctx.view.scan_collection(&all, after, PAGE_OBJECTS_MAX)) {
        objects.extend(txn_ctx.decrypt_or_skip(&record_key, &record).ok().flatten());
        bytes += record.value.len();
        if count == PAGE_OBJECTS_MAX || bytes >= LIST_PAGE_BYTES_MAX {
            return RestorableObjectList { objects, next: Some(record_key.tag) };
        }
    }
    RestorableObjectList { objects, next: None }
}

/// Returns up to `limit` restorable objects from all tenants, each with its record key. An unreadable record is returned as None.
pub fn scan_all_tenants_restorable_objects(
    txn_ctx: &TxnContext<'_>,
    after: Option<RecordKey>,
    limit: usize,
) -> Vec<(RecordKey, Option<RestorableObject>)> {
    let found = txn_ctx.view.scan_all(Some(&after.unwrap_or(RecordKey::singleton(Table::RestorableObject))), limit);
    let objects = found.iter().take_while(|(record_key, _)| record_key.table == Table::RestorableObject);
    objects
        .map(|(record_key, record)| {
            (*record_key, txn_ctx.encrypted_records().decrypt_and_parse(record_key, record).ok())
        })
        .collect()
}

/// Deletes the material of a destroyed object. Returns None if the object's waiting period is not over.
pub fn delete_object_material_if_due(
    txn_ctx: &TxnContext<'_>,
    path: &ObjectPath,
    clocks: VoterClocks,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, InternalError> {
    if read_restorable_object(txn_ctx, path)?.is_none_or(|restorable| restorable.until > clocks.earliest) {
        return Ok(None);
    }

    let mut draft = TxnDraft::for_scheduled_change(txn_ctx, Operation::DestroyObject);
    draft.delete(txn_ctx.keyring.restorable_object_record_key(path));
    delete_object_material(txn_ctx, &mut draft, path, drbg);

    // Ignore errors: a damaged tenant record must not prevent the deletion of the material.
    let _ =
        adjust_object_counts(txn_ctx, &mut draft, &path.tenant, ObjectCountChange { live: 0, restorable: -1 }, drbg);
    Ok(Some(draft.finish_into_decision(metadata, &[], (), drbg).txn))
}

fn read_restorable_object(
    txn_ctx: &TxnContext<'_>,
    path: &ObjectPath,
) -> Result<Option<RestorableObject>, InternalError> {
    let found = txn_ctx
        .encrypted_records()
        .read_and_decrypt(txn_ctx.view, &txn_ctx.keyring.restorable_object_record_key(path))?;
    Ok(found.map(|(restorable, _)| restorable))
}
