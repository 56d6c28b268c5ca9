//! `keys`: read, list, rotate, configure, delete. A key counts as deleted once all its versions are scheduled for destruction.

use crate::PAGES_MAX;
use crate::fields::RequestFields;
use crate::key_format::{is_convergent, is_derived};
use crate::key_type::{has_public_keys, is_asymmetric_signing_key, key_size_bytes, key_type_name};
use crate::public_keys;
use crate::reply::{RouteResult, TransitReply};
use claviger_core::algorithm::{Family, Purpose};
use claviger_core::decide::UpdateKeyRequest;
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_core::keys::key::{KEY_SIZE_LABEL, KeyRecord, KeyVersion, Labels, MIN_ENCRYPTION_LABEL, TransitMove};
use claviger_core::name::{KeyName, Segment};
use claviger_server::service::{
    KeyRequest, KeyVersionRequest, KeyWithRevision, ListKeysParams, ReadOptions, UpdateKeyParams,
};
use claviger_server::{ServiceError, Session, call};
use serde_json::{Map, Value, json};

const PAGE: usize = 256;

/// Adds a hint to set `auto_rotate_period`. Terraform's provider sends 0 (no rotation) unless its configuration sets a period.
pub fn suggest_auto_rotate_period(failed: ServiceError) -> ServiceError {
    failed.suggest_rotation_setting(|longest| format!("for example, auto_rotate_period = {}", longest.as_secs()))
}

/// Returns the tenant's migration state. A sealed node cannot read records, so it returns the default. The next service call then
/// fails and is audited.
pub fn read_transit_move(session: &Session, name: &KeyName) -> TransitMove {
    session.service.read_local_transit_move(&name.tenant).unwrap_or_default()
}

/// Rejects export settings, because this API cannot export keys. In a tenant that migrated from Vault, the settings are ignored
/// with a warning instead, because programs had to set them in Vault before their keys could be imported.
pub fn check_export_settings(transit_move: TransitMove, fields: &mut RequestFields) -> Result<(), InvalidRequest> {
    for name in ["exportable", "allow_plaintext_backup"] {
        if transit_move == TransitMove::None || !fields.is_true(name) {
            fields.refuse_unsupported_if_set(&[name])?;
        }
    }
    Ok(())
}

pub async fn get_undeleted_key(session: &Session, name: KeyName) -> Result<Option<KeyWithRevision>, TransitReply> {
    match call!(session, GetKey, |service, ctx| service.get_key(ctx, name, ReadOptions::default()).await) {
        Err(failed) if failed.error == InvalidRequest::NotFound.into() => Ok(None),
        found => {
            let found = found?;
            if !found.key.versions.iter().any(is_undeleted_version) {
                session.check_absence_is_final()?;
                return Ok(None);
            }
            Ok(Some((found.key, found.key_revision)))
        }
    }
}

/// Clients treat a 404 without `errors` as "not found", and a 404 with `errors` as a failure.
fn not_found_reply() -> TransitReply {
    TransitReply::new(404, json!({ "errors": [] }))
}

pub async fn read_key_metadata(session: &Session, name: KeyName, user_agent: &[u8]) -> RouteResult {
    let Some((key, _)) = get_undeleted_key(session, name).await? else { return Ok(not_found_reply()) };
    let mut reply = key_reply(session, &key).await?;

    // Vault's Transit has no field `algorithm`. If jsign sees that field, it assumes Vault's Google Cloud KMS engine.
    if user_agent.starts_with(b"Jsign")
        && let Some(data) = reply.json["data"].as_object_mut()
    {
        data.remove("algorithm");
    }
    Ok(reply)
}

pub async fn list(session: &Session, tenant: Segment, query: &mut RequestFields) -> RouteResult {
    let after_name = query.take_text("after")?.unwrap_or_default();
    let limit = query.take_limit()?;

    let mut names = read_key_names_after(session, &tenant, &after_name).await?;
    names.sort_unstable();
    names.truncate(limit);

    if names.is_empty() {
        session.check_absence_is_final()?;
        return Ok(not_found_reply());
    }
    Ok(TransitReply::with_data(json!({ "keys": names })))
}

/// Returns the names of the undeleted keys that sort after `after_name`. The result is not sorted.
async fn read_key_names_after(
    session: &Session,
    tenant: &Segment,
    after_name: &str,
) -> Result<Vec<String>, TransitReply> {
    let mut names = Vec::new();
    let mut after = None;

    for _ in 0..PAGES_MAX {
        let req = ListKeysParams { tenant: tenant.clone(), limit: PAGE, after, read: ReadOptions::default() };
        let page = call!(session, ListKeys, |service, ctx| service.list_keys(ctx, req).await)?;
        for (key, _) in &page.keys {
            if key.name.key.as_str() > after_name && key.versions.iter().any(is_undeleted_version) {
                names.push(key.name.key.to_string());
            }
        }

        after = page.next;
        if after.is_none() {
            return Ok(names);
        }
    }
    Err(InvalidRequest::TooMany("there are too many keys for one response; use `claviger key list`").into())
}

pub async fn rotate(session: &Session, name: KeyName) -> RouteResult {
    let req = KeyRequest { name, idempotency_key: None };
    let (key, _) = call!(session, RotateKey, |service, ctx| service.rotate_key(ctx, req).await)?;
    Ok(changed_key_reply(session, &key).await)
}

pub async fn update_changed_key_settings(session: &Session, name: KeyName, fields: &mut RequestFields) -> RouteResult {
    check_export_settings(read_transit_move(session, &name), fields)?;
    let (key, version) = get_undeleted_key(session, name.clone()).await?.ok_or(InvalidRequest::NotFound)?;

    // Terraform sends all settings each time. Only a real change should need rights and approvals.
    let period_ms = key.rotation_period_ms();
    let labels = match fields.take_number("min_encryption_version")?.filter(|new| *new != min_encryption_version(&key))
    {
        Some(new) if new > key.primary => {
            return Err(BadField("min_encryption_version", "is above the key's latest_version").into());
        }
        new => new.map(|new| with_min_encryption_version(&key, new)),
    };

    let change = UpdateKeyRequest {
        next_rotation: None,
        // This replaces all labels, so check the revision to avoid overwriting a concurrent change.
        expected: labels.is_some().then_some(version.0),
        labels,
        min_decrypt: fields
            .take_number("min_decryption_version")?
            .map(|new| new.max(1))
            .filter(|new| *new != key.min_decrypt),
        rotation_period_ms: fields.take_duration_ms("auto_rotate_period")?.filter(|new| *new != period_ms),
        protected: fields
            .take_bool("deletion_allowed")?
            .map(|allowed| !allowed)
            .filter(|new| *new != key.policy.protected),
    };
    if change == UpdateKeyRequest::default() {
        return key_reply(session, &key).await;
    }

    let req = UpdateKeyParams { name, change: change.clone(), idempotency_key: None };
    let (updated, _) = call!(session, UpdateKey, |service, ctx| service.update_key(ctx, req).await)
        .map_err(|failed| suggest_auto_rotate_period(failed.suggest_key_update(&key.name, &change)))?;

    Ok(changed_key_reply(session, &updated).await)
}

pub async fn schedule_key_destruction(session: &Session, name: KeyName) -> RouteResult {
    let req = KeyVersionRequest { name: name.clone(), version: None, idempotency_key: None };
    match call!(session, DestroyKeyVersion, |service, ctx| service.destroy_key_version(ctx, req).await) {
        Ok(_) => Ok(TransitReply::empty()),
        Err(failed) if failed.error == InvalidRequest::Protected.into() => {
            Err(TransitReply::error(400, "the key is protected: set deletion_allowed in its config first"))
        }
        Err(failed) => Err(failed.suggest_command(&format!("key destroy {name} --all")).into()),
    }
}

pub fn parse_label(text: &str) -> Segment {
    text.parse().expect("a constant or a number")
}

fn min_encryption_version(key: &KeyRecord) -> u32 {
    key.number_in_label(MIN_ENCRYPTION_LABEL).unwrap_or(0)
}

fn with_min_encryption_version(key: &KeyRecord, version: u32) -> Labels {
    let mut labels = key.labels.clone();
    match version {
        // The service does not allow removing the label from an imported Transit key, so such a key gets the label value 0 instead.
        0 if !key.algorithm.is_transit() => labels.remove(&parse_label(MIN_ENCRYPTION_LABEL)),
        _ => labels.insert(parse_label(MIN_ENCRYPTION_LABEL), parse_label(&version.to_string())),
    };
    labels
}

fn is_undeleted_version(version: &KeyVersion) -> bool {
    !version.state.is_scheduled_for_destruction() && !version.state.is_destroyed()
}

/// Builds the response after a key was changed. This never returns an error, because the change is already committed, and an error
/// would make the client repeat it.
pub async fn changed_key_reply(session: &Session, key: &KeyRecord) -> TransitReply {
    key_reply(session, key).await.unwrap_or_else(|_| {
        let warning = "the key was changed, but its public keys cannot be read now: read the key again";
        describe_key(key, Map::new()).with_warning(Some(warning.into()))
    })
}

pub async fn key_reply(session: &Session, key: &KeyRecord) -> RouteResult {
    // Clients treat the highest entry as the latest version, so omit a version that is still waiting for a backup.
    let listed = key.min_decrypt..=key.primary;
    let usable =
        key.versions.iter().filter(|version| is_undeleted_version(version) && listed.contains(&version.number));

    let versions: Map<String, Value> = if has_public_keys(key.algorithm) {
        public_keys::describe_versions(session, key).await?
    } else {
        usable.map(|version| (version.number.to_string(), (version.created.0 / 1_000).into())).collect()
    };
    Ok(describe_key(key, versions))
}

fn describe_key(key: &KeyRecord, versions: Map<String, Value>) -> TransitReply {
    let encrypts = key.algorithm.check_purpose(Purpose::Encrypt).is_ok();
    let is_cipher = matches!(key.algorithm.family(), Family::Aes | Family::Transit(..));
    let mut data = json!({
        "name": key.name.key.as_str(), "type": key_type_name(key.algorithm), "algorithm": key.algorithm.as_str(), "keys": versions,
        "latest_version": key.primary, "min_decryption_version": key.min_decrypt,
        "min_encryption_version": min_encryption_version(key),
        "min_available_version": 0, "deletion_allowed": !key.policy.protected,
        "auto_rotate_period": key.rotation_period_ms() / 1_000,
        "derived": is_derived(key), "convergent_encryption": is_convergent(key.algorithm),
        "exportable": false, "allow_plaintext_backup": false,
        "supports_encryption": encrypts, "supports_decryption": encrypts, "supports_derivation": is_cipher,
        "protection_level": if key.is_in_hsm() { "hsm" } else { "software" },
        "supports_signing": is_asymmetric_signing_key(key.algorithm),
    });

    // Terraform's provider panics if an HMAC key lacks this field.
    if let Some(size) = key_size_bytes(key.algorithm) {
        data["key_size"] = key.number_in_label(KEY_SIZE_LABEL).unwrap_or(size).into();
    }

    if key.answers_like_vault() {
        add_fields_of_vault(key, &mut data);
    }
    TransitReply::with_data(data)
}

/// Adds the fields that Vault returned for this key before the migration. Vault generated the key, so it is not reported as
/// imported.
fn add_fields_of_vault(key: &KeyRecord, data: &mut Value) {
    data["imported_key"] = false.into();
    data["soft_deleted"] = false.into();

    if key.algorithm.is_transit() && is_derived(key) {
        data["kdf"] = "hkdf_sha256".into();
    }
    if is_convergent(key.algorithm) {
        // Vault uses -1 to say that each version of the key records its own convergence scheme.
        data["convergent_encryption_version"] = (-1).into();
    }
}
