//! Operations on managed objects. Each object has a main record, a record for its material, and one record per name. When an object
//! is destroyed, its main record moves out of the tenant's collection. Searches then skip the object, but its audit records can
//! still be matched to its name.

use super::draft::TxnDraft;
use super::key_policy::rely_on_key_rules;
use super::tenants::{ObjectCountChange, adjust_object_counts, charge_object_quota};
use super::{Decision, LIST_PAGE_BYTES_MAX, TxnContext, TxnMetadata};
use crate::codec::Canonical;
use crate::crypto::raw_rsa::RsaPrivateKeyRef;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::keys::key::DESTROY_WAIT_MS;
use crate::keys::rules::ObjectProperties;
use crate::name::{ObjectId, Segment};
use crate::object::{
    AES, FRAME_BYTES_MAX, MATERIAL_BYTES_MAX, NAME_BYTES_MAX, ObjectKind, ObjectMetadata, ObjectPath, ObjectRecord,
    ObjectSpec, ObjectState, RSA, RestorableObject,
};
use crate::policy::{
    Action, ActivateObject, CreateObject, DestroyObject, ListObjects, Operation, Permit, RegisterObject, RevokeObject,
    UpdateObject,
};
use crate::record::{Collection, RecordKey, Table};
use crate::secret::{Secret, SecretBytes};
use crate::time::UnixMs;

const GENERATED_BYTES_MAX: usize = 128;

#[derive(Clone, Debug)]
pub struct NewObject {
    pub spec: ObjectSpec,
    pub metadata: ObjectMetadata,
    pub active: bool,
}

type ObjectDecision = Result<Decision<ObjectRecord>, Error>;

pub fn generate_symmetric_key_object(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<CreateObject>,
    id: ObjectId,
    new: &NewObject,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> ObjectDecision {
    let material = generate_symmetric_material(&new.spec, drbg)?;
    store_new_object(txn_ctx, &permit, id, new, &material, txn_metadata, drbg)
}

pub(super) fn generate_symmetric_material(spec: &ObjectSpec, drbg: &mut Drbg) -> Result<SecretBytes, InvalidRequest> {
    let bits = spec.length_bits as usize;
    let fits = match (spec.kind, spec.algorithm) {
        // 512 bits: two keys for XTS.
        (ObjectKind::SymmetricKey, AES) => [128, 192, 256, 512].contains(&bits),
        // KMIP's numbers for the HMACs, the ciphers from Blowfish to Twofish, and ChaCha20. Any random bytes are a valid key for these.
        (ObjectKind::SymmetricKey, 0x07..=0x0b | 0x10..=0x19 | 0x1c | 0x1e) => {
            bits.is_multiple_of(8) && (16..=GENERATED_BYTES_MAX).contains(&(bits / 8))
        }
        _ => return Err(InvalidRequest::BadField("algorithm", "must be a symmetric algorithm, such as AES")),
    };
    if !fits {
        return Err(InvalidRequest::BadField("length_bits", "is not a valid key length for the algorithm: try 256"));
    }

    Ok(SecretBytes::from_vec(Secret::<GENERATED_BYTES_MAX>::from_fresh(drbg.fresh()).expose()[..bits / 8].to_vec()))
}

pub fn store_object_with_given_material(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RegisterObject>,
    id: ObjectId,
    new: &NewObject,
    material: &SecretBytes,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> ObjectDecision {
    store_new_object(txn_ctx, &permit, id, new, material, txn_metadata, drbg)
}

fn store_new_object<A: Action<On = Segment>>(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<A>,
    id: ObjectId,
    new: &NewObject,
    material: &SecretBytes,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> ObjectDecision {
    if !(1..=MATERIAL_BYTES_MAX).contains(&material.size_bytes()) {
        return Err(InvalidRequest::BadField("material", "must have 1 byte to 32 KiB").into());
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, permit);
    let mut object = begin_new_object(txn_ctx, permit, id, new)?;
    check_object_against_rules(txn_ctx, &mut draft, permit, &new.spec, measure_length_bits(&new.spec, material))?;
    charge_object_quota(txn_ctx, &mut draft, permit.scope(), 1, drbg)?;
    set_metadata_and_name_records(txn_ctx, &mut draft, &mut object, new.metadata.clone(), drbg)?;

    write_object_material(txn_ctx, &mut draft, &object, material, drbg);
    write_object_and_finish(txn_ctx, draft, object, txn_metadata, drbg)
}

/// Returns the key length in bits, measured from the material. A client can claim any length when it registers a key, so the claimed
/// length is used only if the material does not show the length.
fn measure_length_bits(spec: &ObjectSpec, material: &SecretBytes) -> u32 {
    let bits = match spec.kind {
        _ if spec.wrapped => None,
        ObjectKind::SymmetricKey => Some(8 * material.size_bytes()),
        ObjectKind::PrivateKey if spec.algorithm == RSA => {
            RsaPrivateKeyRef::parse(material).map(|key| 8 * key.modulus_bytes())
        }
        _ => None,
    };
    bits.and_then(|bits| bits.try_into().ok()).unwrap_or(spec.length_bits)
}

pub(super) fn check_object_against_rules<A: Action<On = Segment>>(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    permit: &Permit<A>,
    spec: &ObjectSpec,
    length_bits: u32,
) -> Result<(), Error> {
    let is_imported = A::OPERATION == Operation::RegisterObject;
    let properties = ObjectProperties { kind: spec.kind, algorithm: spec.algorithm, length_bits, is_imported };

    let rules = rely_on_key_rules(txn_ctx, draft, permit.scope())?;
    rules.find_rules_broken_by_object(properties).next().map_or(Ok(()), |rule| Err(rule.into()))
}

/// Builds the record of a new object. The returned record has no metadata yet.
pub(super) fn begin_new_object<A: Action<On = Segment>>(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<A>,
    id: ObjectId,
    new: &NewObject,
) -> Result<ObjectRecord, Error> {
    if new.spec.frame.len() > FRAME_BYTES_MAX {
        return Err(InvalidRequest::FieldTooLong("the object without its material", FRAME_BYTES_MAX).into());
    }
    txn_ctx.check_shares_verified_for_new_keys()?;

    let path = ObjectPath { tenant: permit.scope().clone(), id };
    if read_live_or_destroyed_object(txn_ctx, &path)?.is_some() {
        return Err(InternalError("a newly generated random object id is already in use").into());
    }

    let now = txn_ctx.display_time();
    Ok(ObjectRecord {
        path,
        spec: new.spec.clone(),
        metadata: ObjectMetadata::default(),
        created: now,
        updated: now,
        history: if new.active { vec![(ObjectState::Active, now)] } else { Vec::new() },
    })
}

pub(super) fn write_object_material(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    object: &ObjectRecord,
    material: &SecretBytes,
    drbg: &mut Drbg,
) {
    // This precondition also marks the transaction as one that needs a backup: see `Txn::adds_key_material`.
    draft.require_unchanged(&txn_ctx.keyring.wrapping_keys_record_key());

    let sealed = txn_ctx.wrapping_keys.seal_object_material(object, material, drbg.fresh());
    draft.put_sealed(txn_ctx.keyring.object_material_record_key(&object.path), &sealed, drbg);
}

pub fn update_object_metadata(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<UpdateObject>,
    edit: impl FnOnce(&mut ObjectMetadata) -> Result<(), InvalidRequest>,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> ObjectDecision {
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let mut object = read_live_object(txn_ctx, permit.scope())?;
    let mut metadata = object.metadata.clone();
    edit(&mut metadata)?;

    set_metadata_and_name_records(txn_ctx, &mut draft, &mut object, metadata, drbg)?;
    write_object_and_finish(txn_ctx, draft, object, txn_metadata, drbg)
}

pub fn activate_object(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ActivateObject>,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> ObjectDecision {
    advance_object_state(txn_ctx, &permit, ObjectState::Active, txn_metadata, drbg)
}

pub fn revoke_object(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RevokeObject>,
    compromised: bool,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> ObjectDecision {
    let state = if compromised { ObjectState::Compromised } else { ObjectState::Deactivated };
    advance_object_state(txn_ctx, &permit, state, txn_metadata, drbg)
}

/// Changes an object's state. Setting the current state again is not an error, because KMIP has no request ids and a client repeats
/// a call if the response was lost.
fn advance_object_state<A: Action<On = ObjectPath>>(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<A>,
    state: ObjectState,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> ObjectDecision {
    let mut object = read_live_object(txn_ctx, permit.scope())?;
    if object.state() > state {
        return Err(InvalidRequest::FailedPrecondition("the object is revoked, and that cannot be undone").into());
    }

    if object.state() < state {
        object.history.push((state, txn_ctx.display_time()));
    }
    write_object_and_finish(txn_ctx, TxnDraft::from_permit(txn_ctx, permit), object, txn_metadata, drbg)
}

/// Destroys the object and frees its names. Clients see the destruction at once, as KMIP requires. The material is kept for the
/// tenant's waiting period, which begins at `from`. If the feature level is too low for that, the material is deleted at once.
pub fn destroy_object(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<DestroyObject>,
    from: UnixMs,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> ObjectDecision {
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let mut object = read_live_object(txn_ctx, permit.scope())?;
    if object.state() == ObjectState::Active {
        return Err(InvalidRequest::FailedPrecondition("the object is active: revoke it first").into());
    }

    for name in &object.metadata.names {
        draft.delete(txn_ctx.keyring.object_name_record_key(&object.path.tenant, name));
    }
    draft.delete(txn_ctx.keyring.object_record_key(&object.path));
    let change = ObjectCountChange { live: -1, restorable: 1 };
    let tenant = adjust_object_counts(txn_ctx, &mut draft, &object.path.tenant, change, drbg)?;

    if txn_ctx.require_feature_level(FeatureLevel::RESTORABLE_OBJECTS).is_ok() {
        let wait_ms = if tenant.destroy_wait_ms > 0 { tenant.destroy_wait_ms } else { DESTROY_WAIT_MS };
        let wait_ms = wait_ms.max(rely_on_key_rules(txn_ctx, &mut draft, &object.path.tenant)?.destroy_wait_min_ms);
        let restorable = RestorableObject { object: object.clone(), until: from.plus_ms(wait_ms) };
        draft.put_sealed(txn_ctx.keyring.restorable_object_record_key(&object.path), &restorable.to_bytes(), drbg);
    } else {
        delete_object_material(txn_ctx, &mut draft, &object.path, drbg);
    }

    object.metadata.attributes.clear();
    object.spec.frame.clear();
    object.history.push((ObjectState::Destroyed, txn_ctx.display_time()));
    write_object_and_finish(txn_ctx, draft, object, txn_metadata, drbg)
}

pub(super) fn delete_object_material(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    path: &ObjectPath,
    drbg: &mut Drbg,
) {
    draft.delete(txn_ctx.keyring.object_material_record_key(path));
    draft.put_sealed(RecordKey::last_destruction_marker(), &[], drbg);
}

pub(super) fn set_metadata_and_name_records(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    object: &mut ObjectRecord,
    new: ObjectMetadata,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    new.validate()?;

    let name_record_key = |name: &String| txn_ctx.keyring.object_name_record_key(&object.path.tenant, name);
    for added in new.names.iter().filter(|name| !object.metadata.names.contains(name)).map(name_record_key) {
        if txn_ctx.view.record(&added).is_some() {
            return Err(InvalidRequest::AlreadyExists.into());
        }
        draft.put_sealed(added, &object.path.id.0, drbg);
    }
    for removed in object.metadata.names.iter().filter(|name| !new.names.contains(name)) {
        draft.delete(name_record_key(removed));
    }

    object.metadata = new;
    Ok(())
}

pub(super) fn write_object_and_finish(
    txn_ctx: &TxnContext<'_>,
    mut draft: TxnDraft<'_, '_>,
    mut object: ObjectRecord,
    txn_metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> ObjectDecision {
    object.updated = txn_ctx.display_time();
    let record_key = match object.state() {
        ObjectState::Destroyed => txn_ctx.keyring.destroyed_object_record_key(&object.path),
        _ => txn_ctx.keyring.object_record_key(&object.path),
    };

    let bytes = object.to_bytes();
    draft.put_sealed(record_key, &bytes, drbg);
    Ok(draft.finish_into_decision(txn_metadata, &bytes, object, drbg))
}

/// Reads an object's record, even if the object is destroyed.
pub fn read_live_or_destroyed_object(
    txn_ctx: &TxnContext<'_>,
    path: &ObjectPath,
) -> Result<Option<ObjectRecord>, InternalError> {
    let read = |record_key| {
        Ok(txn_ctx.encrypted_records().read_and_decrypt(txn_ctx.view, &record_key)?.map(|(object, _)| object))
    };
    match read(txn_ctx.keyring.object_record_key(path))? {
        None => read(txn_ctx.keyring.destroyed_object_record_key(path)),
        found => Ok(found),
    }
}

pub(super) fn read_live_object(txn_ctx: &TxnContext<'_>, path: &ObjectPath) -> Result<ObjectRecord, Error> {
    let found = read_live_or_destroyed_object(txn_ctx, path)?.filter(|object| object.state() != ObjectState::Destroyed);
    Ok(found.ok_or(InvalidRequest::NotFound)?)
}

/// Reads the object that the permit names, together with its material.
pub fn read_object_with_material<A: Action<On = ObjectPath>>(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<A>,
) -> Result<(ObjectRecord, SecretBytes), Error> {
    const LOST: InternalError = InternalError("the material of an object is missing or cannot be decrypted");
    let object = read_live_object(txn_ctx, permit.scope())?;

    let record_key = txn_ctx.keyring.object_material_record_key(permit.scope());
    let sealed = txn_ctx.encrypted_records().decrypt(&record_key, &txn_ctx.view.record(&record_key).ok_or(LOST)?)?;
    let material = txn_ctx.wrapping_keys.open_object_material(&object, sealed.expose()).ok_or(LOST)?;
    Ok((object, material))
}

/// Which objects of a tenant to list.
#[derive(Clone)]
pub enum ObjectQuery {
    ByName(String),
    /// One page of objects, in no meaningful order. The fields are the maximum count and the tag at which the previous page ended.
    Page(usize, Option<[u8; 32]>),
}

pub struct ObjectList {
    pub objects: Vec<ObjectRecord>,
    /// Where the next page begins, if there may be one.
    pub next: Option<[u8; 32]>,
    /// Objects that this page leaves out, because their records cannot be read.
    pub unreadable: u32,
}

pub fn list_objects(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ListObjects>,
    query: &ObjectQuery,
) -> Result<ObjectList, Error> {
    let tenant = permit.into_scope();
    let sealed = txn_ctx.encrypted_records();
    let mut objects = Vec::new();
    let mut unreadable = 0;

    match query {
        ObjectQuery::ByName(name) if name.len() > NAME_BYTES_MAX => {}
        ObjectQuery::ByName(name) => {
            if let Some((id, _)) =
                sealed.read_and_decrypt(txn_ctx.view, &txn_ctx.keyring.object_name_record_key(&tenant, name))?
            {
                objects.push(read_live_object(txn_ctx, &ObjectPath { tenant, id })?);
            }
        }
        ObjectQuery::Page(limit, after) => {
            let all = Collection { table: Table::Material, tenant: txn_ctx.keyring.tenant_tag(&tenant) };
            let mut bytes = 0;
            for (count, (record_key, record)) in (1..).zip(txn_ctx.view.scan_collection(&all, *after, *limit)) {
                match txn_ctx.decrypt_or_skip(&record_key, &record)? {
                    Some(object) => objects.push(object),
                    None => unreadable += 1,
                }

                bytes += record.value.len();
                if count == *limit || bytes >= LIST_PAGE_BYTES_MAX {
                    return Ok(ObjectList { objects, next: Some(record_key.tag), unreadable });
                }
            }
        }
    }

    Ok(ObjectList { objects, next: None, unreadable })
}
