//! Requests and answers about managed objects.

use super::{Parsed, array, bad_field, named, rows, stamp, timestamp, wanted};
use crate::service::{NewObjectRequest, RequestStamp};
use bytes::Bytes;
use claviger_core::crypto::raw::{self, CipherInput, CipherMode, MacInput, RawCiphertext};
use claviger_core::decide::{NewObject, ObjectList, ObjectQuery, RestorableObjectList};
use claviger_core::error::InvalidRequest;
use claviger_core::name::Segment;
use claviger_core::object::{
    ObjectAttribute, ObjectKind, ObjectMetadata, ObjectPath, ObjectRecord, ObjectSpec, RestorableObject,
};
use claviger_core::secret::SecretBytes;
use claviger_proto::v1;

pub(in crate::api) fn create_object(mut req: v1::CreateObjectRequest) -> Parsed<NewObjectRequest> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    Ok(NewObjectRequest { tenant: parent(&req.parent)?, new: new_object(req.object)?, request })
}

pub(in crate::api) fn register_object(mut req: v1::RegisterObjectRequest) -> Parsed<(NewObjectRequest, SecretBytes)> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    let new = NewObjectRequest { tenant: parent(&req.parent)?, new: new_object(req.object)?, request };
    Ok((new, SecretBytes::take(req.material.into())))
}

pub(in crate::api) trait Edit: Fn(&mut ObjectMetadata) -> Result<(), InvalidRequest> {}
impl<F: Fn(&mut ObjectMetadata) -> Result<(), InvalidRequest>> Edit for F {}

pub(in crate::api) fn update_object(
    mut req: v1::UpdateObjectRequest,
) -> Parsed<((ObjectPath, RequestStamp), impl Edit)> {
    let target = (named("name", &req.name)?, stamp(&mut req, |req| &mut req.request_id)?);
    let new = metadata(req.names, req.attributes)?;
    Ok((target, move |old: &mut ObjectMetadata| {
        old.clone_from(&new);
        Ok(())
    }))
}

pub(in crate::api) fn activate_object(mut req: v1::ActivateObjectRequest) -> Parsed<(ObjectPath, RequestStamp)> {
    Ok((named("name", &req.name)?, stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn revoke_object(mut req: v1::RevokeObjectRequest) -> Parsed<(ObjectPath, bool, RequestStamp)> {
    Ok((named("name", &req.name)?, req.compromised, stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn destroy_object(mut req: v1::DestroyObjectRequest) -> Parsed<(ObjectPath, RequestStamp)> {
    Ok((named("name", &req.name)?, stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn get_object(req: v1::GetObjectRequest) -> Parsed<ObjectPath> {
    named("name", &req.name)
}

pub(in crate::api) fn restore_object(mut req: v1::RestoreObjectRequest) -> Parsed<(ObjectPath, RequestStamp)> {
    Ok((named("name", &req.name)?, stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn list_restorable_objects(
    req: v1::ListRestorableObjectsRequest,
) -> Parsed<(Segment, Option<[u8; 32]>)> {
    Ok((parent(&req.parent)?, page_start(&req.page_token)?))
}

pub(in crate::api) fn list_restorable_objects_done(
    (list, revision): (RestorableObjectList, u64),
) -> v1::ListRestorableObjectsResponse {
    let out = |one: RestorableObject| v1::RestorableObject {
        object: Some(object_out(one.object)),
        delete_time: Some(timestamp(one.until)),
    };
    let next_page_token = list.next.map_or_else(Vec::new, Vec::from).into();
    v1::ListRestorableObjectsResponse {
        objects: list.objects.into_iter().map(out).collect(),
        next_page_token,
        revision,
    }
}

fn page_start(token: &[u8]) -> Parsed<Option<[u8; 32]>> {
    (!token.is_empty()).then(|| array(token, "the page token that the page before gave")).transpose()
}

pub(in crate::api) fn list_objects(req: v1::ListObjectsRequest) -> Parsed<(Segment, ObjectQuery)> {
    let page = ObjectQuery::Page(rows(req.page_size)?, page_start(&req.page_token)?);
    Ok((parent(&req.parent)?, if req.named.is_empty() { page } else { ObjectQuery::Named(req.named) }))
}

pub(in crate::api) fn list_objects_done((list, revision): (ObjectList, u64)) -> v1::ListObjectsResponse {
    let next_page_token = list.next.map_or_else(Vec::new, Vec::from).into();
    v1::ListObjectsResponse { objects: list.objects.into_iter().map(object_out).collect(), next_page_token, revision }
}

pub(in crate::api) fn export_object(req: v1::ExportObjectRequest) -> Parsed<ObjectPath> {
    named("name", &req.name)
}

pub(in crate::api) fn export_object_done(
    ((object, material), revision): ((ObjectRecord, SecretBytes), u64),
) -> v1::ExportObjectResponse {
    v1::ExportObjectResponse { object: Some(object_out(object)), material: material.expose_owned().into(), revision }
}

pub(in crate::api) fn encrypt_raw(req: v1::EncryptRawRequest) -> Parsed<(ObjectPath, CipherInput)> {
    Ok((named("name", &req.name)?, cipher_input(req.mode(), [req.iv, req.associated_data, req.data])?))
}

pub(in crate::api) fn encrypt_raw_done((made, revision): (RawCiphertext, u64)) -> v1::EncryptRawResponse {
    v1::EncryptRawResponse { data: made.ciphertext.into(), iv: made.iv.into(), revision }
}

pub(in crate::api) fn decrypt_raw(req: v1::DecryptRawRequest) -> Parsed<(ObjectPath, CipherInput)> {
    Ok((named("name", &req.name)?, cipher_input(req.mode(), [req.iv, req.associated_data, req.data])?))
}

pub(in crate::api) fn decrypt_raw_done((plaintext, revision): (SecretBytes, u64)) -> v1::DecryptRawResponse {
    v1::DecryptRawResponse { data: plaintext.expose_owned().into(), revision }
}

pub(in crate::api) fn mac_raw(req: v1::MacRawRequest) -> Parsed<(ObjectPath, MacInput)> {
    let hash = (req.algorithm != 0).then(|| raw::hash_of_hmac(req.algorithm).ok_or(raw::NOT_HMAC)).transpose()?;
    Ok((named("name", &req.name)?, MacInput { hash, data: req.data.into(), expected: req.expected.map(Vec::from) }))
}

pub(in crate::api) fn mac_raw_done((mac, revision): (Vec<u8>, u64)) -> v1::MacRawResponse {
    v1::MacRawResponse { mac: mac.into(), revision }
}

/// Defines the converters for the responses that hold one object.
macro_rules! with_object {
    ($($done:ident $answer:ident,)+) => {$(
        pub(in crate::api) fn $done((object, revision): (ObjectRecord, u64)) -> v1::$answer {
            v1::$answer { object: Some(object_out(object)), revision }
        }
    )+};
}

with_object! {
    create_object_done CreateObjectResponse,
    register_object_done RegisterObjectResponse,
    update_object_done UpdateObjectResponse,
    activate_object_done ActivateObjectResponse,
    revoke_object_done RevokeObjectResponse,
    destroy_object_done DestroyObjectResponse,
    restore_object_done RestoreObjectResponse,
    get_object_done GetObjectResponse,
}

pub(super) fn parent(name: &str) -> Parsed<Segment> {
    named("parent", name.strip_prefix("tenants/").ok_or(wanted("a parent as tenants/{tenant}"))?)
}

fn new_object(object: Option<v1::Object>) -> Parsed<NewObject> {
    let object = object.ok_or(bad_field("object", "is missing"))?;
    // The other kinds need a format, which only KMIP can name.
    let Some(kind @ (ObjectKind::SymmetricKey | ObjectKind::SecretData | ObjectKind::Opaque)) =
        ObjectKind::from_number(object.kind.into())
    else {
        return Err(bad_field("object.kind", "must be a symmetric key, secret data, or opaque"));
    };
    if !(0..=v1::ObjectState::Active as i32).contains(&object.state) {
        return Err(bad_field("object.state", "must be pre-active or active"));
    }
    Ok(NewObject {
        spec: ObjectSpec::raw(kind, object.algorithm, object.length_bits, object.usage_mask),
        active: object.state() == v1::ObjectState::Active,
        metadata: metadata(object.names, object.attributes)?,
    })
}

fn metadata(names: Vec<String>, attributes: Vec<v1::ObjectAttribute>) -> Parsed<ObjectMetadata> {
    let attributes =
        attributes.into_iter().map(|one| ObjectAttribute { name: one.name, value: one.value.into() }).collect();
    let metadata = ObjectMetadata { names, attributes };
    metadata.check()?;
    Ok(metadata)
}

fn cipher_input(mode: v1::CipherMode, fields: [Bytes; 3]) -> Parsed<CipherInput> {
    let mode = match mode {
        v1::CipherMode::Unspecified => return Err(bad_field("mode", "must be GCM or CBC")),
        v1::CipherMode::Gcm => CipherMode::Gcm,
        v1::CipherMode::CbcPkcs7 => CipherMode::CbcPkcs7,
        v1::CipherMode::Cbc => CipherMode::Cbc,
    };
    let [iv, associated_data, data] = fields.map(Vec::from);
    Ok(CipherInput { mode, iv, associated_data, data: SecretBytes::take(data) })
}

fn object_out(object: ObjectRecord) -> v1::Object {
    let attribute = |one: ObjectAttribute| v1::ObjectAttribute { name: one.name, value: one.value.into() };
    v1::Object {
        name: object.path.to_string(),
        kind: object.spec.kind as i32,
        state: object.state() as i32,
        algorithm: object.spec.algorithm,
        length_bits: object.spec.length_bits,
        usage_mask: object.spec.usage,
        names: object.metadata.names,
        attributes: object.metadata.attributes.into_iter().map(attribute).collect(),
        create_time: Some(timestamp(object.created)),
        update_time: Some(timestamp(object.updated)),
    }
}
