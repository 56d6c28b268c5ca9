//! Requests and answers about keys.

use super::{
    Parsed, array, bad_field, duration, key_name, labels, milliseconds, named, read, rows, stamp, timestamp, wanted,
};
use crate::service::{CreateRequest, KeyAt, KeyPage, KeyRequest, ListRequest, ReadOptions, UpdateRequest};
use claviger_core::decide::{KeyOptions, UpdateKeyRequest};
use claviger_core::key::{Algorithm, KeyState, KeyVersion, LastUse, VersionState};
use claviger_core::material::Origin;
use claviger_core::name::KeyName;
use claviger_proto::v1;

pub(in crate::api) fn create_key(mut req: v1::CreateKeyRequest) -> Parsed<CreateRequest> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    let algorithm = if req.algorithm == 0 { Algorithm::Aes256Gcm } else { algorithm(req.algorithm)? };
    let options = KeyOptions {
        rotation_period_ms: milliseconds("rotation_period", req.rotation_period)?,
        next_rotation: None,
        destroy_wait_ms: milliseconds("destroy_scheduled_duration", req.destroy_scheduled_duration)?,
        protected: req.deletion_protected,
        exportable: req.exportable,
    };
    Ok(CreateRequest { name: key_name(&req.name)?, algorithm, labels: labels(req.labels)?, options, request })
}

pub(in crate::api) fn create_key_done(key: KeyAt) -> v1::CreateKeyResponse {
    v1::CreateKeyResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(in crate::api) fn get_key(req: v1::GetKeyRequest) -> Parsed<(KeyName, ReadOptions)> {
    Ok((key_name(&req.name)?, read(req.read)))
}

pub(in crate::api) fn get_key_done((key, revision, last_use): (KeyAt, u64, LastUse)) -> v1::GetKeyResponse {
    let mut key = key_out(key);
    for version in &mut key.versions {
        version.last_use_time = last_use.of(version.number).map(timestamp);
    }
    v1::GetKeyResponse { key: Some(key), revision }
}

pub(in crate::api) fn list_keys(req: v1::ListKeysRequest) -> Parsed<ListRequest> {
    let tenant = req.parent.strip_prefix("tenants/").ok_or(wanted("a parent as tenants/{tenant}"))?;
    let after = match req.page_token.is_empty() {
        true => None,
        false => Some(array(&req.page_token, "the page token that the page before gave")?),
    };
    Ok(ListRequest { tenant: named("parent", tenant)?, limit: rows(req.page_size)?, after, read: read(req.read) })
}

pub(in crate::api) fn list_keys_done(page: KeyPage) -> v1::ListKeysResponse {
    v1::ListKeysResponse {
        keys: page.keys.into_iter().map(key_out).collect(),
        next_page_token: page.next.map_or_else(Vec::new, |n| n.to_vec()).into(),
        revision: page.sequence,
    }
}

pub(in crate::api) fn update_key(mut req: v1::UpdateKeyRequest) -> Parsed<UpdateRequest> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    Ok(UpdateRequest {
        name: key_name(&req.name)?,
        change: UpdateKeyRequest {
            labels: req.labels.map(|l| labels(l.labels)).transpose()?,
            min_decrypt: req.min_decrypt_version,
            expected: (req.expected_revision > 0).then_some(req.expected_revision),
            rotation_period_ms: milliseconds("rotation_period", req.rotation_period)?,
            next_rotation: None,
            protected: req.deletion_protected,
        },
        request,
    })
}

pub(in crate::api) fn update_key_done(key: KeyAt) -> v1::UpdateKeyResponse {
    v1::UpdateKeyResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(in crate::api) fn enable_key(mut req: v1::EnableKeyRequest) -> Parsed<KeyRequest> {
    Ok(KeyRequest { name: key_name(&req.name)?, request: stamp(&mut req, |req| &mut req.request_id)? })
}

pub(in crate::api) fn enable_key_done(key: KeyAt) -> v1::EnableKeyResponse {
    v1::EnableKeyResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(in crate::api) fn disable_key(mut req: v1::DisableKeyRequest) -> Parsed<KeyRequest> {
    Ok(KeyRequest { name: key_name(&req.name)?, request: stamp(&mut req, |req| &mut req.request_id)? })
}

pub(in crate::api) fn disable_key_done(key: KeyAt) -> v1::DisableKeyResponse {
    v1::DisableKeyResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(in crate::api) fn rotate_key(mut req: v1::RotateKeyRequest) -> Parsed<KeyRequest> {
    Ok(KeyRequest { name: key_name(&req.name)?, request: stamp(&mut req, |req| &mut req.request_id)? })
}

pub(in crate::api) fn rotate_key_done(key: KeyAt) -> v1::RotateKeyResponse {
    v1::RotateKeyResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(in crate::api) fn prepare_key_version(mut req: v1::PrepareKeyVersionRequest) -> Parsed<KeyRequest> {
    Ok(KeyRequest { name: key_name(&req.name)?, request: stamp(&mut req, |req| &mut req.request_id)? })
}

pub(in crate::api) fn prepare_key_version_done(key: KeyAt) -> v1::PrepareKeyVersionResponse {
    v1::PrepareKeyVersionResponse { revision: key.1, key: Some(key_out(key)) }
}

pub(super) fn key_out((key, revision): KeyAt) -> v1::Key {
    let state = match key.state {
        KeyState::Enabled => v1::KeyState::Enabled,
        KeyState::Disabled => v1::KeyState::Disabled,
    };
    v1::Key {
        name: key.name.to_string(),
        id: key.id.0.to_vec().into(),
        algorithm: key.algorithm as i32,
        state: state.into(),
        primary_version: key.primary,
        min_decrypt_version: key.min_decrypt,
        versions: key.versions.iter().map(version_out).collect(),
        labels: key.labels.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        create_time: Some(timestamp(key.created)),
        update_time: Some(timestamp(key.updated)),
        revision,
        rotation_period: key.policy.rotation.and_then(|rotation| duration(rotation.period_ms)),
        next_rotation_time: key.policy.rotation.map(|rotation| timestamp(rotation.next)),
        destroy_scheduled_duration: duration(key.policy.destroy_wait_ms),
        deletion_protected: key.policy.protected,
        exportable: key.policy.exportable,
    }
}

fn version_out(version: &KeyVersion) -> v1::KeyVersion {
    let (state, destroy_time) = match version.state {
        VersionState::Enabled => (v1::KeyVersionState::Enabled, None),
        VersionState::Disabled => (v1::KeyVersionState::Disabled, None),
        VersionState::DestroyScheduled(at) => (v1::KeyVersionState::DestroyScheduled, Some(timestamp(at))),
        VersionState::Destroyed(at) => (v1::KeyVersionState::Destroyed, Some(timestamp(at))),
    };
    v1::KeyVersion {
        number: version.number,
        create_time: Some(timestamp(version.created)),
        state: state.into(),
        destroy_time,
        imported: version.origin == Origin::Imported,
        last_use_time: None,
    }
}

pub(super) fn algorithm(number: i32) -> Parsed<Algorithm> {
    Algorithm::from_number(number).ok_or(bad_field("algorithm", "must be a known algorithm"))
}
