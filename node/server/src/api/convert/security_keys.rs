//! The security keys of administrators.

use super::{ConvertResult, bad_field, parse_name, take_idempotency_key, timestamp_to_proto};
use crate::service::OptionalIdempotencyKey;
use claviger_core::name::{Identity, Revision};
use claviger_core::security_key::{SecurityKey, SecurityKeys, SshPublicKey};
use claviger_proto::v1;

pub(in crate::api) fn list_security_keys_response(
    record: SecurityKeys,
    revision: Revision,
) -> v1::ListSecurityKeysResponse {
    let key_to_proto = |key: &SecurityKey| v1::SecurityKey {
        identity: key.holder.to_string(),
        public_key: key.public.to_string(),
        fingerprint: key.public.fingerprint(),
        added_by: key.added_by.to_string(),
        add_time: Some(timestamp_to_proto(key.added)),
    };

    let keys = record.keys.iter().map(key_to_proto).collect();
    v1::ListSecurityKeysResponse { keys, required_time: record.required.map(timestamp_to_proto), revision: revision.0 }
}

pub(in crate::api) fn parse_add_security_key(
    mut req: v1::AddSecurityKeyRequest,
) -> ConvertResult<(Identity, SshPublicKey, OptionalIdempotencyKey)> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok((parse_name("identity", &req.identity)?, parse_name("public_key", &req.public_key)?, idempotency_key))
}

pub(in crate::api) fn parse_remove_security_key(
    mut req: v1::RemoveSecurityKeyRequest,
) -> ConvertResult<(Identity, String, OptionalIdempotencyKey)> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok((parse_name("identity", &req.identity)?, req.fingerprint, idempotency_key))
}

pub(in crate::api) fn parse_replace_security_keys(
    mut req: v1::ReplaceSecurityKeysRequest,
) -> ConvertResult<(Identity, SshPublicKey, OptionalIdempotencyKey)> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok((parse_name("identity", &req.identity)?, parse_name("public_key", &req.public_key)?, idempotency_key))
}

pub(in crate::api) fn parse_set_security_key_policy(
    mut req: v1::SetSecurityKeyPolicyRequest,
) -> ConvertResult<(bool, OptionalIdempotencyKey)> {
    let required = req.required.ok_or(bad_field("required", "must be set"))?;
    Ok((required, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn add_security_key_response(revision: Revision) -> v1::AddSecurityKeyResponse {
    v1::AddSecurityKeyResponse { revision: revision.0 }
}

pub(in crate::api) fn remove_security_key_response(revision: Revision) -> v1::RemoveSecurityKeyResponse {
    v1::RemoveSecurityKeyResponse { revision: revision.0 }
}

pub(in crate::api) fn replace_security_keys_response(revision: Revision) -> v1::ReplaceSecurityKeysResponse {
    v1::ReplaceSecurityKeysResponse { revision: revision.0 }
}

pub(in crate::api) fn set_security_key_policy_response(revision: Revision) -> v1::SetSecurityKeyPolicyResponse {
    v1::SetSecurityKeyPolicyResponse { revision: revision.0 }
}
