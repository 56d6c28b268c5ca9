//! Requests and answers about keys.

use super::{
    ConvertResult, bad_field, bad_request, duration_to_proto, parse_duration_ms, parse_key_name, parse_labels,
    parse_name, parse_page_size, parse_page_token, parse_read_options, take_idempotency_key, timestamp_to_proto,
};
use crate::service::{
    CreateKeyParams, KeyDetails, KeyPage, KeyRequest, KeyWithRevision, ListKeysParams, ReadOptions, UpdateKeyParams,
};
use claviger_core::crypto::hsm_key::{HsmExport, hsm_label};
use claviger_core::decide::{KeyOptions, UpdateKeyRequest};
use claviger_core::keys::key::{Algorithm, KeyRecord, KeyState, KeyVersion, LastUse, UseKind, VersionState};
use claviger_core::keys::material::Origin;
use claviger_core::name::{KeyName, Revision};
use claviger_proto::v1;

pub(in crate::api) fn parse_create_key(mut req: v1::CreateKeyRequest) -> ConvertResult<CreateKeyParams> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let algorithm = if req.algorithm == 0 { Algorithm::Aes256Gcm } else { parse_algorithm(req.algorithm)? };
    let options = KeyOptions {
        rotation_period_ms: parse_duration_ms("rotation_period", req.rotation_period)?,
        next_rotation: None,
        destroy_wait_ms: parse_duration_ms("destroy_scheduled_duration", req.destroy_scheduled_duration)?,
        protected: req.deletion_protected,
        exportable: req.exportable,
        in_hsm: false,
        transit_move: None,
    };

    Ok(CreateKeyParams {
        name: parse_key_name(&req.name)?,
        algorithm,
        labels: parse_labels(req.labels)?,
        options,
        idempotency_key,
    })
}

pub(in crate::api) fn create_key_response(key: KeyRecord, revision: Revision) -> v1::CreateKeyResponse {
    v1::CreateKeyResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(in crate::api) fn parse_get_key(req: v1::GetKeyRequest) -> ConvertResult<(KeyName, ReadOptions)> {
    Ok((parse_key_name(&req.name)?, parse_read_options(req.read)))
}

pub(in crate::api) fn get_key_response(details: KeyDetails) -> v1::GetKeyResponse {
    let KeyDetails { key, key_revision, revision, last_use, annotations, mut attached } = details;
    let mut key = key_to_proto(key, key_revision);

    for version in &mut key.versions {
        version.last_use_time = last_use.last_used_day(version.number, UseKind::Any).map(timestamp_to_proto);
    }
    add_old_signatures(&mut key, &last_use);

    for object in &mut key.hsm_objects {
        if let Some(reference) = attached.remove(&object.version) {
            object.id = reference.id.into();
            object.exportable_under_wrap = reference.export == HsmExport::UnderWrap;
        }
    }

    v1::GetKeyResponse {
        key: Some(key),
        revision: revision.0,
        annotations: Some(super::annotations::annotations_to_proto(annotations)),
    }
}

fn add_old_signatures(key: &mut v1::Key, last_use: &LastUse) {
    for version in &mut key.versions {
        let day = last_use.last_used_day(version.number, UseKind::OldSignature);
        version.last_old_signature_time = day.map(timestamp_to_proto);
    }
}

pub(in crate::api) fn parse_list_keys(req: v1::ListKeysRequest) -> ConvertResult<ListKeysParams> {
    let tenant =
        req.parent.strip_prefix("tenants/").ok_or(bad_request("parent must have the form tenants/{tenant}"))?;
    let after = parse_page_token(&req.page_token)?;

    Ok(ListKeysParams {
        tenant: parse_name("parent", tenant)?,
        limit: parse_page_size(req.page_size)?,
        after,
        read: parse_read_options(req.read),
    })
}

pub(in crate::api) fn list_keys_response(page: KeyPage) -> v1::ListKeysResponse {
    let to_proto = |(record, revision): KeyWithRevision| {
        let last_use = page.last_uses.get(&record.name);
        let mut key = key_to_proto(record, revision);
        if let Some(last_use) = last_use {
            add_old_signatures(&mut key, last_use);
        }
        key
    };

    v1::ListKeysResponse {
        keys: page.keys.into_iter().map(to_proto).collect(),
        next_page_token: page.next.map_or_else(Vec::new, |n| n.to_vec()).into(),
        revision: page.revision.0,
        unreadable_keys: page.unreadable,
        waiting_rotations: page.waiting_rotations.iter().map(KeyName::to_string).collect(),
    }
}

pub(in crate::api) fn parse_update_key(mut req: v1::UpdateKeyRequest) -> ConvertResult<UpdateKeyParams> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(UpdateKeyParams {
        name: parse_key_name(&req.name)?,
        change: UpdateKeyRequest {
            labels: req.labels.map(|l| parse_labels(l.labels)).transpose()?,
            min_decrypt: req.min_decrypt_version,
            expected: (req.expected_revision > 0).then_some(req.expected_revision),
            rotation_period_ms: parse_duration_ms("rotation_period", req.rotation_period)?,
            next_rotation: None,
            protected: req.deletion_protected,
        },
        idempotency_key,
    })
}

pub(in crate::api) fn update_key_response(key: KeyRecord, revision: Revision) -> v1::UpdateKeyResponse {
    v1::UpdateKeyResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(in crate::api) fn parse_enable_key(mut req: v1::EnableKeyRequest) -> ConvertResult<KeyRequest> {
    Ok(KeyRequest {
        name: parse_key_name(&req.name)?,
        idempotency_key: take_idempotency_key(&mut req, |req| &mut req.request_id)?,
    })
}

pub(in crate::api) fn enable_key_response(key: KeyRecord, revision: Revision) -> v1::EnableKeyResponse {
    v1::EnableKeyResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(in crate::api) fn parse_disable_key(mut req: v1::DisableKeyRequest) -> ConvertResult<KeyRequest> {
    Ok(KeyRequest {
        name: parse_key_name(&req.name)?,
        idempotency_key: take_idempotency_key(&mut req, |req| &mut req.request_id)?,
    })
}

pub(in crate::api) fn disable_key_response(key: KeyRecord, revision: Revision) -> v1::DisableKeyResponse {
    v1::DisableKeyResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(in crate::api) fn parse_rotate_key(mut req: v1::RotateKeyRequest) -> ConvertResult<KeyRequest> {
    Ok(KeyRequest {
        name: parse_key_name(&req.name)?,
        idempotency_key: take_idempotency_key(&mut req, |req| &mut req.request_id)?,
    })
}

pub(in crate::api) fn parse_force_rotate_key(req: v1::ForceRotateKeyRequest) -> ConvertResult<KeyRequest> {
    parse_rotate_key(v1::RotateKeyRequest { name: req.name, request_id: req.request_id })
}

pub(in crate::api) fn rotate_key_response(key: KeyRecord, revision: Revision) -> v1::RotateKeyResponse {
    v1::RotateKeyResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(in crate::api) fn parse_prepare_key_version(mut req: v1::PrepareKeyVersionRequest) -> ConvertResult<KeyRequest> {
    Ok(KeyRequest {
        name: parse_key_name(&req.name)?,
        idempotency_key: take_idempotency_key(&mut req, |req| &mut req.request_id)?,
    })
}

pub(in crate::api) fn prepare_key_version_response(
    key: KeyRecord,
    revision: Revision,
) -> v1::PrepareKeyVersionResponse {
    v1::PrepareKeyVersionResponse { key: Some(key_to_proto(key, revision)), revision: revision.0 }
}

pub(super) fn key_to_proto(key: KeyRecord, revision: Revision) -> v1::Key {
    let state = match key.state {
        KeyState::Enabled => v1::KeyState::Enabled,
        KeyState::Disabled => v1::KeyState::Disabled,
    };
    let protection_level = if key.is_in_hsm() { v1::ProtectionLevel::Hsm } else { v1::ProtectionLevel::Software };

    v1::Key {
        name: key.name.to_string(),
        id: key.id.0.to_vec().into(),
        algorithm: key.algorithm as i32,
        state: state.into(),
        primary_version: key.primary,
        min_decrypt_version: key.min_decrypt,
        versions: key.versions.iter().map(key_version_to_proto).collect(),
        labels: key.labels.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        create_time: Some(timestamp_to_proto(key.created)),
        update_time: Some(timestamp_to_proto(key.updated)),
        revision: revision.0,
        rotation_period: key.policy.rotation.and_then(|rotation| duration_to_proto(rotation.period_ms)),
        next_rotation_time: key.policy.rotation.map(|rotation| timestamp_to_proto(rotation.next)),
        destroy_scheduled_duration: duration_to_proto(key.policy.destroy_wait_ms),
        deletion_protected: key.policy.protected,
        exportable: key.policy.exportable,
        protection_level: protection_level.into(),
        exempt_time: key.policy.exempt_since.map(timestamp_to_proto),
        hsm_objects: key
            .versions
            .iter()
            .filter(|version| version.origin.is_in_hsm())
            .map(hsm_object_to_proto)
            .collect(),
    }
}

fn key_version_to_proto(version: &KeyVersion) -> v1::KeyVersion {
    let (state, destroy_time) = match version.state {
        VersionState::Enabled => (v1::KeyVersionState::Enabled, None),
        VersionState::Disabled => (v1::KeyVersionState::Disabled, None),
        VersionState::DestroyScheduled(at) => (v1::KeyVersionState::DestroyScheduled, Some(timestamp_to_proto(at))),
        VersionState::Destroyed(at) => (v1::KeyVersionState::Destroyed, Some(timestamp_to_proto(at))),
    };

    v1::KeyVersion {
        number: version.number,
        create_time: Some(timestamp_to_proto(version.created)),
        state: state.into(),
        destroy_time,
        imported: version.origin == Origin::Imported,
        last_use_time: None,
        last_old_signature_time: None,
    }
}

fn hsm_object_to_proto(version: &KeyVersion) -> v1::HsmObject {
    let generated = (version.origin == Origin::GeneratedInHsm).then_some(&version.material);
    v1::HsmObject {
        version: version.number,
        id: generated.map(|material| material.0.to_vec()).unwrap_or_default().into(),
        label: generated.map(hsm_label).unwrap_or_default(),
        attached: version.origin == Origin::AttachedInHsm,
        exportable_under_wrap: false,
        awaits_backup: version.awaits_hsm_backup,
    }
}

pub(super) fn parse_algorithm(number: i32) -> ConvertResult<Algorithm> {
    Algorithm::from_number(number).ok_or(bad_field("algorithm", "must be a known algorithm"))
}
