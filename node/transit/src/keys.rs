//! `keys`: create, read, list, rotate, configure, delete. A key counts as deleted once all its versions are scheduled for destruction.

use crate::PAGES_MAX;
use crate::fields::Fields;
use crate::reply::{Outcome, Reply};
use claviger_core::decide::{KeyOptions, UpdateKeyRequest};
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_core::key::{Algorithm, KeyRecord, KeyVersion, Labels};
use claviger_core::name::{KeyName, Segment};
use claviger_server::service::{
    CreateRequest, DERIVED_LABEL, KeyAt, KeyRequest, ListRequest, ReadOptions, UpdateRequest, VersionRequest,
};
use claviger_server::{Session, call};
use serde_json::{Map, Value, json};

const AES: &str = "aes256-gcm96";
const PAGE: usize = 256;
/// The label that keeps `min_encryption_version`, only for clients that read it back: older versions never encrypt.
const MIN_ENCRYPTION: &str = "transit-min-encryption-version";

/// As in Vault, a key that exists is no error, and a new key cannot be deleted.
pub async fn create(session: &Session, name: KeyName, fields: &mut Fields) -> Outcome {
    let mut labels = Labels::new();
    let created = call!(session, CreateKey, |service, ctx| {
        if fields.flag("derived")? == Some(true) {
            labels.insert(label(DERIVED_LABEL), label("true"));
        }
        fields.refuse(&["convergent_encryption", "exportable", "allow_plaintext_backup", "key_size"])?;
        if fields.text("type")?.is_some_and(|kind| kind != AES) {
            return Err(BadField("type", "must be aes256-gcm96: other keys are not served through Transit").into());
        }
        let options = KeyOptions {
            rotation_period_ms: fields.milliseconds("auto_rotate_period")?,
            protected: true,
            ..KeyOptions::default()
        };
        service
            .create_key(
                ctx,
                CreateRequest {
                    name: name.clone(),
                    algorithm: Algorithm::Aes256Gcm,
                    labels: labels.clone(),
                    options,
                    request: None,
                },
            )
            .await
    });
    match created {
        Err(failed) if failed.error == InvalidRequest::AlreadyExists.into() => match get(session, name).await? {
            Some((key, _)) if is_derived(&labels) && !is_derived(&key.labels) => Err(Reply::error(
                400,
                "the key exists, and is not derived: choose another name, or see `claviger key update --label transit-derived=true`",
            )),
            Some((key, _)) => Ok(shown(&key).with_warning(Some("the key exists already, and was not changed".into()))),
            None => {
                Err(Reply::error(400, "a deleted key keeps its name: choose another, or see `claviger key restore`"))
            }
        },
        created => Ok(shown(&created?.0)),
    }
}

async fn get(session: &Session, name: KeyName) -> Result<Option<KeyAt>, Reply> {
    match call!(session, GetKey, |service, ctx| service.get_key(ctx, (name, ReadOptions::default())).await) {
        Err(failed) if failed.error == InvalidRequest::NotFound.into() => Ok(None),
        found => Ok(Some(found?.0).filter(|(key, _)| key.versions.iter().any(is_kept))),
    }
}

/// Clients take a 404 without errors for "absent", and one with errors for a failure.
fn absent() -> Reply {
    Reply { status: 404, json: json!({ "errors": [] }) }
}

pub async fn read(session: &Session, name: KeyName) -> Outcome {
    Ok(get(session, name).await?.map_or_else(absent, |(key, _)| shown(&key)))
}

pub async fn list(session: &Session, tenant: Segment, query: &mut Fields) -> Outcome {
    let (after_name, limit) = (query.text("after")?.unwrap_or_default(), query.limit()?);
    let (mut names, mut after) = (Vec::new(), None);
    for _ in 0..PAGES_MAX {
        let req = ListRequest { tenant: tenant.clone(), limit: PAGE, after, read: ReadOptions::default() };
        let page = call!(session, ListKeys, |service, ctx| service.list_keys(ctx, req).await)?;
        names.extend(
            page.keys
                .iter()
                .filter(|(key, _)| key.name.key.as_str() > after_name.as_str() && key.versions.iter().any(is_kept))
                .map(|(key, _)| key.name.key.to_string()),
        );
        after = page.next;
        if after.is_none() {
            names.sort_unstable();
            names.truncate(limit);
            return Ok(if names.is_empty() { absent() } else { Reply::data(json!({ "keys": names })) });
        }
    }
    Err(InvalidRequest::TooMany("keys for one answer: use `claviger key list`").into())
}

pub async fn rotate(session: &Session, name: KeyName) -> Outcome {
    let req = KeyRequest { name, request: None };
    Ok(shown(&call!(session, RotateKey, |service, ctx| service.rotate_key(ctx, req).await)?.0))
}

pub async fn configure(session: &Session, name: KeyName, fields: &mut Fields) -> Outcome {
    fields.refuse(&["exportable", "allow_plaintext_backup"])?;
    let (key, version) = get(session, name.clone()).await?.ok_or(InvalidRequest::NotFound)?;
    // Terraform sends all settings each time. Only a real change should need rights and approvals.
    let period_ms = key.policy.rotation.map_or(0, |rotation| rotation.period_ms);
    let labels = match fields.number("min_encryption_version")?.filter(|new| *new != min_encryption(&key.labels)) {
        Some(new) if new > key.primary => {
            return Err(BadField("min_encryption_version", "is above the newest version").into());
        }
        new => new.map(|new| with_min_encryption(key.labels.clone(), new)),
    };
    let change = UpdateKeyRequest {
        next_rotation: None,
        // All labels are replaced, so a change since they were read must not be lost.
        expected: labels.is_some().then_some(version),
        labels,
        min_decrypt: fields
            .number("min_decryption_version")?
            .map(|new| new.max(1))
            .filter(|new| *new != key.min_decrypt),
        rotation_period_ms: fields.milliseconds("auto_rotate_period")?.filter(|new| *new != period_ms),
        protected: fields.flag("deletion_allowed")?.map(|allowed| !allowed).filter(|new| *new != key.policy.protected),
    };
    if change == UpdateKeyRequest::default() {
        return Ok(shown(&key));
    }
    let req = UpdateRequest { name, change, request: None };
    Ok(shown(&call!(session, UpdateKey, |service, ctx| service.update_key(ctx, req).await)?.0))
}

pub async fn delete(session: &Session, name: KeyName) -> Outcome {
    let req = VersionRequest { name, version: None, request: None };
    match call!(session, DestroyKeyVersion, |service, ctx| service.destroy_key_version(ctx, req).await) {
        Ok(_) => Ok(Reply::empty()),
        Err(failed) if failed.error == InvalidRequest::Protected.into() => {
            Err(Reply::error(400, "the key is protected: set deletion_allowed in its config first"))
        }
        Err(failed) => Err(failed.into()),
    }
}

fn label(text: &str) -> Segment {
    text.parse().expect("a constant or a number")
}

fn is_derived(labels: &Labels) -> bool {
    labels.get(&label(DERIVED_LABEL)).is_some_and(|value| value.as_str() == "true")
}

fn min_encryption(labels: &Labels) -> u32 {
    labels.get(&label(MIN_ENCRYPTION)).and_then(|number| number.as_str().parse().ok()).unwrap_or(0)
}

fn with_min_encryption(mut labels: Labels, version: u32) -> Labels {
    match version {
        0 => labels.remove(&label(MIN_ENCRYPTION)),
        _ => labels.insert(label(MIN_ENCRYPTION), label(&version.to_string())),
    };
    labels
}

fn is_kept(version: &KeyVersion) -> bool {
    !version.state.is_scheduled() && !version.state.is_destroyed()
}

fn shown(key: &KeyRecord) -> Reply {
    let usable = key.versions.iter().filter(|version| is_kept(version) && version.number >= key.min_decrypt);
    let versions: Map<String, Value> =
        usable.map(|version| (version.number.to_string(), (version.created.0 / 1_000).into())).collect();
    let is_aes = key.algorithm == Algorithm::Aes256Gcm;
    Reply::data(json!({
        "name": key.name.key.as_str(), "type": if is_aes { AES } else { key.algorithm.word() }, "keys": versions,
        "latest_version": key.primary, "min_decryption_version": key.min_decrypt,
        "min_encryption_version": min_encryption(&key.labels),
        "min_available_version": 0, "deletion_allowed": !key.policy.protected,
        "auto_rotate_period": key.policy.rotation.map_or(0, |rotation| rotation.period_ms / 1_000),
        "derived": is_derived(&key.labels), "convergent_encryption": false, "exportable": false, "allow_plaintext_backup": false,
        "supports_encryption": is_aes, "supports_decryption": is_aes, "supports_derivation": is_aes, "supports_signing": false,
    }))
}
