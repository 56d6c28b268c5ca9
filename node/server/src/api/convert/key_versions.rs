//! Requests and answers about single versions of keys: their states, import and export.

use super::keys::{algorithm, key_out};
use super::{Parsed, bad_field, bounded, key_name, labels, named, stamp};
use crate::key_cache::Exported;
use crate::service::{ExportRequest, ImportRequest, KeyAt, VersionRequest};
use claviger_core::codec::Canonical;
use claviger_core::crypto::key_wrap::WrapRecipient;
use claviger_core::crypto::private::VALUE_BYTES_MAX;
use claviger_core::decide::{ImportKeyRequest, VersionId};
use claviger_proto::v1;

fn one(version: u32) -> Parsed<u32> {
    if version > 0 { Ok(version) } else { Err(bad_field("version", "must be given; versions count from 1")) }
}

/// None means all versions. That needs `all_versions`, so that a missing `version` cannot select all of them by
/// accident.
fn one_or_all(version: u32, all: bool) -> Parsed<Option<u32>> {
    match (version, all) {
        (0, true) => Ok(None),
        (_, true) => Err(bad_field("version", "must not be given together with all_versions")),
        (_, false) => one(version).map(Some),
    }
}

pub(in crate::api) fn enable_key_version(mut req: v1::EnableKeyVersionRequest) -> Parsed<VersionRequest> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    Ok(VersionRequest { name: key_name(&req.name)?, version: Some(one(req.version)?), request })
}

pub(in crate::api) fn enable_key_version_done(key: KeyAt) -> v1::EnableKeyVersionResponse {
    v1::EnableKeyVersionResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(in crate::api) fn disable_key_version(mut req: v1::DisableKeyVersionRequest) -> Parsed<VersionRequest> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    Ok(VersionRequest { name: key_name(&req.name)?, version: Some(one(req.version)?), request })
}

pub(in crate::api) fn disable_key_version_done(key: KeyAt) -> v1::DisableKeyVersionResponse {
    v1::DisableKeyVersionResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(in crate::api) fn destroy_key_version(mut req: v1::DestroyKeyVersionRequest) -> Parsed<VersionRequest> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    Ok(VersionRequest { name: key_name(&req.name)?, version: one_or_all(req.version, req.all_versions)?, request })
}

pub(in crate::api) fn destroy_key_version_done(key: KeyAt) -> v1::DestroyKeyVersionResponse {
    v1::DestroyKeyVersionResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(in crate::api) fn restore_key_version(mut req: v1::RestoreKeyVersionRequest) -> Parsed<VersionRequest> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    Ok(VersionRequest { name: key_name(&req.name)?, version: one_or_all(req.version, req.all_versions)?, request })
}

pub(in crate::api) fn restore_key_version_done(key: KeyAt) -> v1::RestoreKeyVersionResponse {
    v1::RestoreKeyVersionResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(in crate::api) fn import_key(mut req: v1::ImportKeyRequest) -> Parsed<ImportRequest> {
    let version_id = (!req.version_id.is_empty()).then(|| VersionId::from_bytes(&req.version_id)).transpose();
    let version_id = version_id
        .map_err(|_| bad_field("version_id", "must be the 36 bytes that the export gave, or the 28 of 0.2.0"))?;
    Ok(ImportRequest {
        name: key_name(&req.name)?,
        key: ImportKeyRequest { algorithm: algorithm(req.algorithm)?, labels: labels(req.labels.clone())?, version_id },
        wrapping_key: named("wrapping_key", &req.wrapping_key)?,
        wrapped: bounded("wrapped_key", req.wrapped_key.clone(), VALUE_BYTES_MAX)?,
        request: Box::new(move |fingerprint| {
            req.wrapped_key = fingerprint.to_vec().into();
            stamp(&mut req, |req| &mut req.request_id)
        }),
    })
}

pub(in crate::api) fn import_key_done(key: KeyAt) -> v1::ImportKeyResponse {
    v1::ImportKeyResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(in crate::api) fn export_key_version(mut req: v1::ExportKeyVersionRequest) -> Parsed<ExportRequest> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    // Requires exactly one PEM block, so that custodians cannot be shown a different key from the one that is used.
    let blocks = pem::parse_many(bounded("public_key", req.public_key.into(), VALUE_BYTES_MAX)?).unwrap_or_default();
    let [block] = &blocks[..] else { return Err(bad_field("public_key", "must be one public key in PEM")) };
    let to = WrapRecipient::parse(block.contents()).map_err(|why| bad_field("public_key", why))?;
    Ok(ExportRequest { name: key_name(&req.name)?, version: one(req.version)?, to, request })
}

pub(in crate::api) fn export_key_version_done((key, revision): (Exported, u64)) -> v1::ExportKeyVersionResponse {
    v1::ExportKeyVersionResponse {
        wrapped_key: key.wrapped.into(),
        algorithm: key.algorithm as i32,
        version_id: key.id.to_bytes().into(),
        revision,
    }
}
