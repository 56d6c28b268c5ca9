//! Requests and answers about managed objects.

use super::{
    ConvertResult, bad_field, bad_request, parse_name, parse_page_size, parse_page_token, take_idempotency_key,
    timestamp_to_proto,
};
use crate::service::{NewObjectRequest, OptionalIdempotencyKey};
use bytes::Bytes;
use claviger_core::crypto::raw::{self, CipherInput, CipherMode, MacInput, RawCiphertext};
use claviger_core::decide::{NewObject, ObjectList, ObjectQuery, RestorableObjectList};
use claviger_core::error::InvalidRequest;
use claviger_core::name::{Revision, Segment};
use claviger_core::object::{
    ObjectAttribute, ObjectKind, ObjectMetadata, ObjectPath, ObjectRecord, ObjectSpec, RestorableObject,
};
use claviger_core::secret::SecretBytes;
use claviger_proto::v1;

pub(in crate::api) fn parse_create_object(mut req: v1::CreateObjectRequest) -> ConvertResult<NewObjectRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(NewObjectRequest {
        tenant: parse_tenant_from_parent_field(&req.parent)?,
        new: parse_new_object(req.object)?,
        idempotency_key,
    })
}

pub(in crate::api) fn parse_register_object(
    mut req: v1::RegisterObjectRequest,
) -> ConvertResult<(NewObjectRequest, SecretBytes)> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let new = NewObjectRequest {
        tenant: parse_tenant_from_parent_field(&req.parent)?,
        new: parse_new_object(req.object)?,
        idempotency_key,
    };
    Ok((new, SecretBytes::from_vec(req.material.into())))
}

pub(in crate::api) trait MetadataEdit: Fn(&mut ObjectMetadata) -> Result<(), InvalidRequest> {}
impl<F: Fn(&mut ObjectMetadata) -> Result<(), InvalidRequest>> MetadataEdit for F {}

pub(in crate::api) fn parse_update_object(
    mut req: v1::UpdateObjectRequest,
) -> ConvertResult<(ObjectPath, OptionalIdempotencyKey, impl MetadataEdit)> {
    let path = parse_name("name", &req.name)?;
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;

    let new = parse_object_metadata(req.names, req.attributes)?;
    let edit = move |old: &mut ObjectMetadata| -> Result<(), InvalidRequest> {
        old.clone_from(&new);
        Ok(())
    };
    Ok((path, idempotency_key, edit))
}

pub(in crate::api) fn parse_activate_object(
    mut req: v1::ActivateObjectRequest,
) -> ConvertResult<(ObjectPath, OptionalIdempotencyKey)> {
    Ok((parse_name("name", &req.name)?, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn parse_revoke_object(
    mut req: v1::RevokeObjectRequest,
) -> ConvertResult<(ObjectPath, bool, OptionalIdempotencyKey)> {
    Ok((parse_name("name", &req.name)?, req.compromised, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn parse_destroy_object(
    mut req: v1::DestroyObjectRequest,
) -> ConvertResult<(ObjectPath, OptionalIdempotencyKey)> {
    Ok((parse_name("name", &req.name)?, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn parse_get_object(req: v1::GetObjectRequest) -> ConvertResult<ObjectPath> {
    parse_name("name", &req.name)
}

pub(in crate::api) fn parse_restore_object(
    mut req: v1::RestoreObjectRequest,
) -> ConvertResult<(ObjectPath, OptionalIdempotencyKey)> {
    Ok((parse_name("name", &req.name)?, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn parse_list_restorable_objects(
    req: v1::ListRestorableObjectsRequest,
) -> ConvertResult<(Segment, Option<[u8; 32]>)> {
    Ok((parse_tenant_from_parent_field(&req.parent)?, parse_page_token(&req.page_token)?))
}

pub(in crate::api) fn list_restorable_objects_response(
    list: RestorableObjectList,
    revision: Revision,
) -> v1::ListRestorableObjectsResponse {
    let out = |one: RestorableObject| v1::RestorableObject {
        object: Some(object_to_proto(one.object)),
        delete_time: Some(timestamp_to_proto(one.until)),
    };

    let next_page_token = list.next.map_or_else(Vec::new, Vec::from).into();
    v1::ListRestorableObjectsResponse {
        objects: list.objects.into_iter().map(out).collect(),
        next_page_token,
        revision: revision.0,
    }
}

pub(in crate::api) fn parse_list_objects(req: v1::ListObjectsRequest) -> ConvertResult<(Segment, ObjectQuery)> {
    let page = ObjectQuery::Page(parse_page_size(req.page_size)?, parse_page_token(&req.page_token)?);
    let tenant = parse_tenant_from_parent_field(&req.parent)?;
    let query = if req.named.is_empty() { page } else { ObjectQuery::ByName(req.named) };
    Ok((tenant, query))
}

pub(in crate::api) fn list_objects_response(list: ObjectList, revision: Revision) -> v1::ListObjectsResponse {
    let next_page_token = list.next.map_or_else(Vec::new, Vec::from).into();
    v1::ListObjectsResponse {
        objects: list.objects.into_iter().map(object_to_proto).collect(),
        unreadable_objects: list.unreadable,
        next_page_token,
        revision: revision.0,
    }
}

pub(in crate::api) fn parse_export_object(req: v1::ExportObjectRequest) -> ConvertResult<ObjectPath> {
    parse_name("name", &req.name)
}

pub(in crate::api) fn export_object_response(
    exported: (ObjectRecord, SecretBytes),
    revision: Revision,
) -> v1::ExportObjectResponse {
    let (object, material) = exported;
    v1::ExportObjectResponse {
        object: Some(object_to_proto(object)),
        material: material.expose_owned().into(),
        revision: revision.0,
    }
}

pub(in crate::api) fn parse_encrypt_raw(req: v1::EncryptRawRequest) -> ConvertResult<(ObjectPath, CipherInput)> {
    let path = parse_name("name", &req.name)?;
    let input = parse_cipher_input(req.mode(), req.iv, req.associated_data, req.data)?;
    Ok((path, input))
}

pub(in crate::api) fn encrypt_raw_response(encrypted: RawCiphertext, revision: Revision) -> v1::EncryptRawResponse {
    v1::EncryptRawResponse { data: encrypted.ciphertext.into(), iv: encrypted.iv.into(), revision: revision.0 }
}

pub(in crate::api) fn parse_decrypt_raw(req: v1::DecryptRawRequest) -> ConvertResult<(ObjectPath, CipherInput)> {
    let path = parse_name("name", &req.name)?;
    let input = parse_cipher_input(req.mode(), req.iv, req.associated_data, req.data)?;
    Ok((path, input))
}

pub(in crate::api) fn decrypt_raw_response(plaintext: SecretBytes, revision: Revision) -> v1::DecryptRawResponse {
    v1::DecryptRawResponse { data: plaintext.expose_owned().into(), revision: revision.0 }
}

pub(in crate::api) fn parse_mac_raw(req: v1::MacRawRequest) -> ConvertResult<(ObjectPath, MacInput)> {
    let hash = match req.algorithm {
        0 => None,
        algorithm => Some(raw::hash_of_kmip_hmac_algorithm(algorithm).ok_or(raw::NOT_HMAC)?),
    };

    let path = parse_name("name", &req.name)?;
    let input = MacInput { hash, data: req.data.into(), expected: req.expected.map(Vec::from) };
    Ok((path, input))
}

pub(in crate::api) fn mac_raw_response(mac: Vec<u8>, revision: Revision) -> v1::MacRawResponse {
    v1::MacRawResponse { mac: mac.into(), revision: revision.0 }
}

/// Defines the converters for the responses that hold one object.
macro_rules! with_object {
    ($($done:ident $answer:ident,)+) => {$(
        pub(in crate::api) fn $done(object: ObjectRecord, revision: Revision) -> v1::$answer {
            v1::$answer { object: Some(object_to_proto(object)), revision: revision.0 }
        }
    )+};
}

with_object! {
    create_object_response CreateObjectResponse,
    register_object_response RegisterObjectResponse,
    update_object_response UpdateObjectResponse,
    activate_object_response ActivateObjectResponse,
    revoke_object_response RevokeObjectResponse,
    destroy_object_response DestroyObjectResponse,
    restore_object_response RestoreObjectResponse,
    get_object_response GetObjectResponse,
}

pub(super) fn parse_tenant_from_parent_field(name: &str) -> ConvertResult<Segment> {
    let tenant = name.strip_prefix("tenants/").ok_or(bad_request("parent must have the form tenants/{tenant}"))?;
    parse_name("parent", tenant)
}

fn parse_new_object(object: Option<v1::Object>) -> ConvertResult<NewObject> {
    let object = object.ok_or(bad_field("object", "is missing"))?;
    // The other kinds of object need a key format, and only a KMIP request can specify a format.
    let Some(kind @ (ObjectKind::SymmetricKey | ObjectKind::SecretData | ObjectKind::Opaque)) =
        ObjectKind::from_number(object.kind.into())
    else {
        return Err(bad_field("object.kind", "must be a symmetric key, secret data, or opaque"));
    };
    if !(0..=v1::ObjectState::Active as i32).contains(&object.state) {
        return Err(bad_field("object.state", "must be pre-active or active"));
    }

    Ok(NewObject {
        spec: ObjectSpec::for_raw_bytes(kind, object.algorithm, object.length_bits, object.usage_mask),
        active: object.state() == v1::ObjectState::Active,
        metadata: parse_object_metadata(object.names, object.attributes)?,
    })
}

fn parse_object_metadata(names: Vec<String>, attributes: Vec<v1::ObjectAttribute>) -> ConvertResult<ObjectMetadata> {
    let attributes =
        attributes.into_iter().map(|one| ObjectAttribute { name: one.name, value: one.value.into() }).collect();
    let metadata = ObjectMetadata { names, attributes };
    metadata.validate()?;
    Ok(metadata)
}

fn parse_cipher_input(
    mode: v1::CipherMode,
    iv: Bytes,
    associated_data: Bytes,
    data: Bytes,
) -> ConvertResult<CipherInput> {
    let mode = match mode {
        v1::CipherMode::Unspecified => return Err(bad_field("mode", "must be GCM or CBC")),
        v1::CipherMode::Gcm => CipherMode::Gcm,
        v1::CipherMode::CbcPkcs7 => CipherMode::CbcPkcs7,
        v1::CipherMode::Cbc => CipherMode::Cbc,
    };

    Ok(CipherInput {
        mode,
        iv: Vec::from(iv),
        associated_data: Vec::from(associated_data),
        data: SecretBytes::from_vec(data.into()),
    })
}

fn object_to_proto(object: ObjectRecord) -> v1::Object {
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
        create_time: Some(timestamp_to_proto(object.created)),
        update_time: Some(timestamp_to_proto(object.updated)),
    }
}
