//! Requests and answers about single versions of keys: their states, import and export.

use super::keys::{key_to_proto, parse_algorithm};
use super::{
    ConvertResult, bad_field, parse_bounded_bytes, parse_key_name, parse_labels, parse_name, take_idempotency_key,
};
use crate::key_cache::ExportedKeyVersion;
use crate::service::{AttachKeyParams, ConfirmHsmBackupParams, ExportRequest, ImportRequest, KeyVersionRequest};
use claviger_core::algorithm::Algorithm;
use claviger_core::codec::Canonical;
use claviger_core::crypto::hsm_key::{HSM_ID_BYTES_MAX, HsmExport, HsmKeyType};
use claviger_core::crypto::key_wrap::WrapRecipient;
use claviger_core::crypto::private::VALUE_BYTES_MAX;
use claviger_core::decide::{AttachKeyRequest, ImportKeyRequest, ImportOutcome, VersionId};
use claviger_core::keys::ciphertext::CiphertextSample;
use claviger_core::keys::key::KeyRecord;
use claviger_core::name::Revision;
use claviger_proto::v1;

fn require_nonzero_version(version: u32) -> ConvertResult<u32> {
    if version > 0 { Ok(version) } else { Err(bad_field("version", "must be given; versions count from 1")) }
}

/// Returns None if the request selects all versions. The request must set `all_versions` for this, so that a missing `version` cannot
/// select all versions by accident.
fn parse_version_or_all(version: u32, all: bool) -> ConvertResult<Option<u32>> {
    match (version, all) {
        (0, true) => Ok(None),
        (_, true) => Err(bad_field("version", "must not be given together with all_versions")),
        (_, false) => require_nonzero_version(version).map(Some),
    }
}

pub(in crate::api) fn parse_enable_key_version(
    mut req: v1::EnableKeyVersionRequest,
) -> ConvertResult<KeyVersionRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(KeyVersionRequest {
        name: parse_key_name(&req.name)?,
        version: Some(require_nonzero_version(req.version)?),
        idempotency_key,
    })
}

pub(in crate::api) fn enable_key_version_response(key: KeyRecord, revision: Revision) -> v1::EnableKeyVersionResponse {
    v1::EnableKeyVersionResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(in crate::api) fn parse_disable_key_version(
    mut req: v1::DisableKeyVersionRequest,
) -> ConvertResult<KeyVersionRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(KeyVersionRequest {
        name: parse_key_name(&req.name)?,
        version: Some(require_nonzero_version(req.version)?),
        idempotency_key,
    })
}

pub(in crate::api) fn disable_key_version_response(
    key: KeyRecord,
    revision: Revision,
) -> v1::DisableKeyVersionResponse {
    v1::DisableKeyVersionResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(in crate::api) fn parse_destroy_key_version(
    mut req: v1::DestroyKeyVersionRequest,
) -> ConvertResult<KeyVersionRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(KeyVersionRequest {
        name: parse_key_name(&req.name)?,
        version: parse_version_or_all(req.version, req.all_versions)?,
        idempotency_key,
    })
}

pub(in crate::api) fn destroy_key_version_response(
    key: KeyRecord,
    revision: Revision,
) -> v1::DestroyKeyVersionResponse {
    v1::DestroyKeyVersionResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(in crate::api) fn parse_restore_key_version(
    mut req: v1::RestoreKeyVersionRequest,
) -> ConvertResult<KeyVersionRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(KeyVersionRequest {
        name: parse_key_name(&req.name)?,
        version: parse_version_or_all(req.version, req.all_versions)?,
        idempotency_key,
    })
}

pub(in crate::api) fn restore_key_version_response(
    key: KeyRecord,
    revision: Revision,
) -> v1::RestoreKeyVersionResponse {
    v1::RestoreKeyVersionResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(in crate::api) fn parse_import_key(mut req: v1::ImportKeyRequest) -> ConvertResult<ImportRequest> {
    let sample = CiphertextSample::parse(&req.version_id).ok();
    let version_id = if req.version_id.is_empty() || sample.is_some() {
        None
    } else {
        let expected = "must be the 36-byte id from the export (28 bytes if release 0.2.0 made the export), or a ciphertext sample";
        Some(VersionId::from_bytes(&req.version_id).map_err(|_| bad_field("version_id", expected))?)
    };

    Ok(ImportRequest {
        name: parse_key_name(&req.name)?,
        key: ImportKeyRequest {
            algorithm: parse_algorithm(req.algorithm)?,
            labels: parse_labels(req.labels.clone())?,
            version_id,
            sample,
            created: None,
        },
        wrapping_key: parse_name("wrapping_key", &req.wrapping_key)?,
        wrapped: parse_bounded_bytes("wrapped_key", req.wrapped_key.clone(), VALUE_BYTES_MAX)?,
        make_idempotency_key: Box::new(move |fingerprint| {
            req.wrapped_key = fingerprint.to_vec().into();
            take_idempotency_key(&mut req, |req| &mut req.request_id)
        }),
    })
}

pub(in crate::api) fn import_key_response(outcome: ImportOutcome, revision: Revision) -> v1::ImportKeyResponse {
    let key_revision = outcome.existing.map_or(revision, |existing| existing.key_revision);
    v1::ImportKeyResponse {
        key: Some(key_to_proto(outcome.key, key_revision)),
        revision: revision.0,
        existing_version: outcome.existing.map_or(0, |existing| existing.number),
    }
}

pub(in crate::api) fn parse_attach_key(mut req: v1::AttachKeyRequest) -> ConvertResult<AttachKeyParams> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let algorithm = parse_algorithm(req.algorithm)?;
    let key_type = HsmKeyType::for_algorithm(algorithm)?;
    if req.hsm_id.is_empty() {
        return Err(bad_field("hsm_id", "must be the CKA_ID of the private or secret key"));
    }

    let public_key = (!req.public_key.is_empty()).then(|| parse_one_pem_block(req.public_key)).transpose()?;
    if public_key.as_ref().is_some_and(|der| !key_type.is_type_of(der)) {
        return Err(bad_field("public_key", "is not a public key of this algorithm"));
    }

    let sample = parse_sample(&req.sample, algorithm)?;
    let version = (req.version > 0).then_some(req.version);
    let sample_version = sample.map(|sample| sample.header.version);
    if version.zip(sample_version).is_some_and(|(given, of_sample)| given != of_sample) {
        return Err(bad_field("version", "differs from the version of the sample; leave it out"));
    }

    Ok(AttachKeyParams {
        name: parse_key_name(&req.name)?,
        key: AttachKeyRequest {
            version: version.or(sample_version),
            sample,
            algorithm,
            labels: parse_labels(req.labels)?,
            export: if req.exportable_under_wrap { HsmExport::UnderWrap } else { HsmExport::Never },
        },
        id: parse_bounded_bytes("hsm_id", req.hsm_id, HSM_ID_BYTES_MAX)?,
        public_key,
        idempotency_key,
    })
}

fn parse_sample(bytes: &[u8], algorithm: Algorithm) -> ConvertResult<Option<CiphertextSample>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    if algorithm != Algorithm::Aes256Gcm {
        return Err(bad_field("sample", "is only for AES_256_GCM; test a signing key with public_key"));
    }
    CiphertextSample::parse(bytes).map(Some).map_err(|_| bad_field("sample", "must be the start of a ciphertext"))
}

pub(in crate::api) fn attach_key_response(key: KeyRecord, revision: Revision) -> v1::AttachKeyResponse {
    v1::AttachKeyResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(in crate::api) fn parse_confirm_hsm_backup(
    mut req: v1::ConfirmHsmBackupRequest,
) -> ConvertResult<ConfirmHsmBackupParams> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(ConfirmHsmBackupParams {
        name: parse_key_name(&req.name)?,
        version: require_nonzero_version(req.version)?,
        idempotency_key,
    })
}

pub(in crate::api) fn confirm_hsm_backup_response(key: KeyRecord, revision: Revision) -> v1::ConfirmHsmBackupResponse {
    v1::ConfirmHsmBackupResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

/// Parses a public key in PEM. Requires exactly one PEM block, so that the key that custodians are shown is also the key that is used.
fn parse_one_pem_block(public_key: String) -> ConvertResult<Vec<u8>> {
    let text = parse_bounded_bytes("public_key", public_key.into(), VALUE_BYTES_MAX)?;
    let blocks = pem::parse_many(text).unwrap_or_default();
    let [block] = &blocks[..] else { return Err(bad_field("public_key", "must be one public key in PEM")) };
    Ok(block.contents().to_vec())
}

pub(in crate::api) fn parse_export_key_version(mut req: v1::ExportKeyVersionRequest) -> ConvertResult<ExportRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let public_key = parse_one_pem_block(req.public_key)?;
    let recipient = WrapRecipient::parse(&public_key).map_err(|reason| bad_field("public_key", reason))?;

    Ok(ExportRequest {
        name: parse_key_name(&req.name)?,
        version: require_nonzero_version(req.version)?,
        recipient,
        idempotency_key,
    })
}

pub(in crate::api) fn export_key_version_response(
    key: ExportedKeyVersion,
    revision: Revision,
) -> v1::ExportKeyVersionResponse {
    v1::ExportKeyVersionResponse {
        wrapped_key: key.wrapped.into(),
        algorithm: key.algorithm as i32,
        version_id: key.id.to_bytes().into(),
        revision: revision.0,
    }
}
