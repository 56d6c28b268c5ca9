//! `keys`: create, read, list, rotate, configure, delete. A key counts as deleted once all its versions are scheduled for destruction.

use crate::PAGES_MAX;
use crate::crypto::derived_if_new_key_would_serve;
use crate::fields::RequestFields;
use crate::key_format::{is_convergent, is_derived};
use crate::key_type::{has_public_keys, is_asymmetric_signing_key, key_size_bytes, key_type_name, parse_key_type};
use crate::public_keys;
use crate::reply::{RouteResult, TransitReply};
use claviger_core::algorithm::{Family, Purpose};
use claviger_core::decide::{KeyOptions, UpdateKeyRequest};
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_core::keys::key::{Algorithm, KEY_SIZE_LABEL, KeyRecord, KeyVersion, Labels, MIN_ENCRYPTION_LABEL};
use claviger_core::name::{KeyName, Segment};
use claviger_server::ServiceError;
use claviger_server::service::{
    CreateKeyParams, DERIVED_LABEL, KeyRequest, KeyVersionRequest, KeyWithRevision, ListKeysParams, ReadOptions,
    UpdateKeyParams,
};
use claviger_server::{Session, call};
use serde_json::{Map, Value, json};

const PAGE: usize = 256;
const KEY_EXISTS: &str = "the key exists already, and was not changed";

/// What a request to create a key asks for.
struct NewKeyOptions {
    algorithm: Algorithm,
    derived: bool,
    rotation_period_ms: Option<u64>,
}

/// As in Vault, a key that exists is no error, and a new key cannot be deleted.
pub async fn create_or_return_existing_key(
    session: &Session,
    name: KeyName,
    fields: &mut RequestFields,
) -> RouteResult {
    let options = match parse_new_key_options(fields) {
        Ok(options) => options,
        Err(refusal) => return reply_with_imported_key(session, name, refusal).await,
    };
    if let Some(key) = create_key_unless_it_exists(session, &name, &options).await? {
        return Ok(changed_key_reply(session, &key).await);
    }

    let refused = |message| Err(TransitReply::error(400, message));
    match get_undeleted_key(session, name).await? {
        Some((key, _)) if options.derived && key.algorithm.is_transit() && !is_derived(&key) => {
            refused("the key exists, and is not derived, so it ignores the context: choose another name")
        }
        Some((key, _)) if options.derived && !is_derived(&key) => refused(
            "the key exists, and is not derived: choose another name, or see `claviger key update --label transit-derived=true`",
        ),
        Some((key, _)) => {
            let is_same_type = key.algorithm == options.algorithm
                || (key.is_imported() && key_type_name(key.algorithm) == key_type_name(options.algorithm));
            let other_type = if is_same_type { "" } else { ": it has another type" };
            Ok(key_reply(session, &key).await?.with_warning(Some(format!("{KEY_EXISTS}{other_type}"))))
        }
        None => refused(
            "a deleted key keeps its name, or an alias has it: choose another, or see `claviger key restore KEY --all --enable` and `claviger key alias list`",
        ),
    }
}

fn parse_new_key_options(fields: &mut RequestFields) -> Result<NewKeyOptions, InvalidRequest> {
    let algorithm = fields.take_word("type")?.map_or(Ok(Algorithm::Aes256Gcm), |name| parse_key_type(&name))?;
    let derived = fields.take_bool("derived")? == Some(true);
    if derived && algorithm != Algorithm::Aes256Gcm {
        return Err(BadField("derived", "is only for keys of type aes256-gcm96"));
    }

    fields.refuse_unsupported_if_set(&["convergent_encryption", "exportable", "allow_plaintext_backup"])?;
    if fields.take_word("protection_level")?.is_some_and(|level| !level.eq_ignore_ascii_case("software")) {
        return Err(BadField("protection_level", "must be software here; use `claviger key create --protection hsm`"));
    }
    // Vault needs `key_size` for the type hmac, so its clients send it.
    if fields.take_number("key_size")?.is_some_and(|size| size != 0 && Some(size) != key_size_bytes(algorithm)) {
        return Err(BadField("key_size", "must be 32 for the type hmac, and left out for others"));
    }

    Ok(NewKeyOptions { algorithm, derived, rotation_period_ms: fields.take_duration_ms("auto_rotate_period")? })
}

/// Many programs create their key each time they start. That must still succeed after an import, even with options that no new
/// key can have here.
async fn reply_with_imported_key(session: &Session, name: KeyName, refusal: InvalidRequest) -> RouteResult {
    if !session.service.has_imported_key(&session.caller()?, &name) {
        return Err(refusal.into());
    }

    let (key, _) = get_undeleted_key(session, name).await?.ok_or(refusal)?;
    Ok(key_reply(session, &key).await?.with_warning(Some(KEY_EXISTS.into())))
}

/// As in Vault, `encrypt` creates a missing key if its caller may do that. The key is derived if the request has a context. Returns a
/// warning if it did: a misspelt name would otherwise go unnoticed.
pub async fn create_missing_key_for_encryption(
    session: &Session,
    name: &KeyName,
    fields: &mut RequestFields,
) -> Result<Option<String>, TransitReply> {
    let key_type = fields.take_word("type")?;
    if !session.service.may_create_missing_key(&session.caller()?, name) {
        return Ok(None);
    }
    // A key keeps its name for ever, so a request that is refused must not leave one behind.
    let Some(derived) = derived_if_new_key_would_serve(name, fields.clone()) else { return Ok(None) };
    if key_type.is_some_and(|name| parse_key_type(&name) != Ok(Algorithm::Aes256Gcm)) {
        return Err(BadField("type", "must be aes256-gcm96 for a key that encrypt creates").into());
    }
    let options = NewKeyOptions { algorithm: Algorithm::Aes256Gcm, derived, rotation_period_ms: None };
    let created = create_key_unless_it_exists(session, name, &options).await?;
    Ok(created.map(|_| format!("the key {} did not exist, and was created", name.key)))
}

async fn create_key_unless_it_exists(
    session: &Session,
    name: &KeyName,
    options: &NewKeyOptions,
) -> Result<Option<KeyRecord>, TransitReply> {
    let NewKeyOptions { algorithm, derived, rotation_period_ms } = *options;
    let labels = derived.then(|| (parse_label(DERIVED_LABEL), parse_label("true"))).into_iter().collect();
    let options = KeyOptions { rotation_period_ms, protected: true, ..KeyOptions::default() };
    let req = CreateKeyParams { name: name.clone(), algorithm, labels, options, idempotency_key: None };
    match call!(session, CreateKey, |service, ctx| service.create_key(ctx, req).await) {
        Err(failed) if failed.error == InvalidRequest::AlreadyExists.into() => Ok(None),
        created => Ok(Some(created.map_err(suggest_auto_rotate_period)?.0)),
    }
}

/// Terraform's provider sends 0, which means no rotation, unless its configuration has a period.
fn suggest_auto_rotate_period(failed: ServiceError) -> ServiceError {
    failed.suggest_rotation_setting(|longest| format!("for example, auto_rotate_period = {}", longest.as_secs()))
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

/// Clients take a 404 without errors for "absent", and one with errors for a failure.
fn not_found_reply() -> TransitReply {
    TransitReply::new(404, json!({ "errors": [] }))
}

pub async fn read_key_metadata(session: &Session, name: KeyName, user_agent: &[u8]) -> RouteResult {
    let Some((key, _)) = get_undeleted_key(session, name).await? else { return Ok(not_found_reply()) };
    let mut reply = key_reply(session, &key).await?;
    // Vault's Transit has no field `algorithm`. jsign takes an answer with it for one of Vault's engine for Google Cloud KMS.
    if user_agent.starts_with(b"Jsign")
        && let Some(data) = reply.json["data"].as_object_mut()
    {
        data.remove("algorithm");
    }
    Ok(reply)
}

pub async fn list(session: &Session, tenant: Segment, query: &mut RequestFields) -> RouteResult {
    let (after_name, limit) = (query.take_text("after")?.unwrap_or_default(), query.take_limit()?);
    let (mut names, mut after) = (Vec::new(), None);
    for _ in 0..PAGES_MAX {
        let req = ListKeysParams { tenant: tenant.clone(), limit: PAGE, after, read: ReadOptions::default() };
        let page = call!(session, ListKeys, |service, ctx| service.list_keys(ctx, req).await)?;
        names.extend(
            page.keys
                .iter()
                .filter(|(key, _)| {
                    key.name.key.as_str() > after_name.as_str() && key.versions.iter().any(is_undeleted_version)
                })
                .map(|(key, _)| key.name.key.to_string()),
        );
        after = page.next;
        if after.is_none() {
            names.sort_unstable();
            names.truncate(limit);
            return Ok(if names.is_empty() {
                session.check_absence_is_final()?;
                not_found_reply()
            } else {
                TransitReply::with_data(json!({ "keys": names }))
            });
        }
    }
    Err(InvalidRequest::TooMany("there are too many keys for one response; use `claviger key list`").into())
}

pub async fn rotate(session: &Session, name: KeyName) -> RouteResult {
    let req = KeyRequest { name, idempotency_key: None };
    Ok(changed_key_reply(session, &call!(session, RotateKey, |service, ctx| service.rotate_key(ctx, req).await)?.0)
        .await)
}

pub async fn update_changed_key_settings(session: &Session, name: KeyName, fields: &mut RequestFields) -> RouteResult {
    fields.refuse_unsupported_if_set(&["exportable", "allow_plaintext_backup"])?;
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
        // All labels are replaced, so a change since they were read must not be lost.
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

fn parse_label(text: &str) -> Segment {
    text.parse().expect("a constant or a number")
}

fn min_encryption_version(key: &KeyRecord) -> u32 {
    key.number_in_label(MIN_ENCRYPTION_LABEL).unwrap_or(0)
}

fn with_min_encryption_version(key: &KeyRecord, version: u32) -> Labels {
    let mut labels = key.labels.clone();
    match version {
        // The service does not let an imported key lose this label.
        0 if !key.algorithm.is_transit() => labels.remove(&parse_label(MIN_ENCRYPTION_LABEL)),
        _ => labels.insert(parse_label(MIN_ENCRYPTION_LABEL), parse_label(&version.to_string())),
    };
    labels
}

fn is_undeleted_version(version: &KeyVersion) -> bool {
    !version.state.is_scheduled_for_destruction() && !version.state.is_destroyed()
}

/// The change is made, so the answer must not be an error: a client would make it again.
async fn changed_key_reply(session: &Session, key: &KeyRecord) -> TransitReply {
    key_reply(session, key).await.unwrap_or_else(|_| {
        let warning = "the key was changed, but its public keys cannot be read now: read the key again";
        describe_key(key, Map::new()).with_warning(Some(warning.into()))
    })
}

async fn key_reply(session: &Session, key: &KeyRecord) -> RouteResult {
    // Clients take the highest entry for the latest version, so a version that waits for a backup is left out.
    let listed = key.min_decrypt..=key.primary;
    let usable =
        key.versions.iter().filter(|version| is_undeleted_version(version) && listed.contains(&version.number));
    let versions: Map<String, Value> = match has_public_keys(key.algorithm) {
        true => public_keys::describe_versions(session, key).await?,
        false => usable.map(|version| (version.number.to_string(), (version.created.0 / 1_000).into())).collect(),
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

    TransitReply::with_data(data)
}
