//! Key rings, keys and versions. Only AES keys are visible. Key rings are not stored: every ring name is treated as existing.

use crate::names::{KeyPath, KeyRingPath};
use crate::{CallResult, v1};
use claviger_core::decide::{KeyOptions, UpdateKeyRequest};
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_core::keys::key::{Algorithm, KeyRecord, KeyState, KeyVersion, LABELS_MAX, Labels, VersionState};
use claviger_core::name::Digest;
use claviger_core::time::UnixMs;
use claviger_server::service::{
    CreateKeyParams, KeyPage, KeyRequest, KeyVersionRequest, ListKeysParams, ReadOptions, UpdateKeyParams,
};
use claviger_server::{Session, call};
use std::time::{Duration, UNIX_EPOCH};

/// The value of a field that is not set, in each of Google's enums.
pub const UNSPECIFIED: i32 = 0;
/// Values of Google's enums ProtectionLevel, CryptoKeyPurpose, CryptoKeyVersionAlgorithm and CryptoKeyVersionState.
pub const SOFTWARE: i32 = 1;
const ENCRYPT_DECRYPT: i32 = 1;
const SYMMETRIC_ENCRYPTION: i32 = 1;
const ENABLED: i32 = 1;
const DISABLED: i32 = 2;
const DESTROYED: i32 = 3;
const DESTROY_SCHEDULED: i32 = 4;

const PAGE_MAX: usize = 256;
/// Maximum number of pages that are read to count a tenant's keys (about 10,000 keys). For a larger tenant, `total_size` is not
/// reported, so that the first page still arrives in time.
const COUNTED_PAGES_MAX: usize = 40;
/// The end of the year 9999, where the range of a protobuf Timestamp ends.
const TIMESTAMP_SECONDS_MAX: i64 = 253_402_300_799;

pub const NOT_SYMMETRIC: InvalidRequest =
    InvalidRequest::FailedPrecondition("only AES keys are served through Google's API");
pub const ONLY_NEWEST: InvalidRequest = InvalidRequest::FailedPrecondition(
    "only the primary version encrypts, and only a finished rotation makes a version primary; use the key's primary version",
);
const KEY_DISABLED: InvalidRequest = InvalidRequest::FailedPrecondition(
    "the whole key is disabled: an administrator must run `claviger key enable` first",
);
const RETIRED: InvalidRequest = InvalidRequest::FailedPrecondition(
    "this version is retired: an administrator must first lower the minimum with `claviger key update \
     --min-decrypt-version`",
);
const BAD_TOKEN: InvalidRequest = BadField("page_token", "must be the next_page_token of the previous page");

type ParseResult<T> = Result<T, InvalidRequest>;

pub async fn create_key_ring(session: &Session, req: v1::CreateKeyRingRequest) -> CallResult<v1::KeyRing> {
    get_key_ring(session, v1::GetRequest { name: format!("{}/keyRings/{}", req.parent, req.key_ring_id) }).await
}

pub async fn get_key_ring(session: &Session, req: v1::GetRequest) -> CallResult<v1::KeyRing> {
    session.caller()?;
    Ok(v1::KeyRing { name: KeyRingPath::parse(&req.name)?.path })
}

pub async fn create_crypto_key(session: &Session, req: v1::CreateCryptoKeyRequest) -> CallResult<v1::CryptoKey> {
    call!(session, CreateKey, |service, ctx| {
        let (path, service_request) = parse_create_request(req)?;
        let (key, _) = service.create_key(ctx, service_request).await?;
        Ok(key_to_proto(&path, &key))
    })
}

pub fn parse_create_request(req: v1::CreateCryptoKeyRequest) -> ParseResult<(KeyPath, CreateKeyParams)> {
    let path = KeyRingPath::parse(&req.parent)?.key_path(&req.crypto_key_id)?;
    let key = req.crypto_key.unwrap_or_default();
    let template = key.version_template.unwrap_or_default();

    if key.purpose != ENCRYPT_DECRYPT {
        return Err(BadField("purpose", "must be ENCRYPT_DECRYPT"));
    }
    refuse_unsupported_fields([
        ("this protection_level", ![UNSPECIFIED, SOFTWARE].contains(&template.protection_level)),
        ("this algorithm", ![UNSPECIFIED, SYMMETRIC_ENCRYPTION].contains(&template.algorithm)),
        ("import_only", key.import_only),
        ("crypto_key_backend", !key.crypto_key_backend.is_empty()),
        ("key_access_justifications_policy", key.key_access_justifications_policy.is_some()),
        ("skip_initial_version_creation", req.skip_initial_version_creation),
        ("trusted_wrapping_enabled", req.trusted_wrapping_enabled),
    ])?;

    let options = KeyOptions {
        rotation_period_ms: parse_duration_ms("rotation_period", key.rotation_period)?,
        next_rotation: parse_next_rotation(&key)?,
        destroy_wait_ms: parse_duration_ms("destroy_scheduled_duration", key.destroy_scheduled_duration)?,
        ..KeyOptions::default()
    };
    let service_request = CreateKeyParams {
        name: path.name.clone(),
        algorithm: Algorithm::Aes256Gcm,
        labels: parse_labels(&key)?,
        options,
        idempotency_key: None,
    };
    Ok((path, service_request))
}

async fn get_aes_key(session: &Session, path: &KeyPath) -> CallResult<KeyRecord> {
    call!(session, GetKey, |service, ctx| {
        let key = service.get_key(ctx, path.name.clone(), ReadOptions::default()).await?.key;
        if key.algorithm == Algorithm::Aes256Gcm { Ok(key) } else { Err(NOT_SYMMETRIC.into()) }
    })
}

pub async fn get_crypto_key(session: &Session, req: v1::GetRequest) -> CallResult<v1::CryptoKey> {
    let path = KeyPath::parse(&req.name)?;
    Ok(key_to_proto(&path, &get_aes_key(session, &path).await?))
}

/// Lists the keys of a ring. Each page is read from the whole tenant and then filtered by ring, so a page may be empty although more
/// pages follow.
pub async fn list_crypto_keys(session: &Session, req: v1::ListRequest) -> CallResult<v1::ListCryptoKeysResponse> {
    call!(session, ListKeys, |service, ctx| {
        let ring = KeyRingPath::parse(&req.parent)?;
        let (limit, token) = parse_paging::<KeysPageToken>(&req)?;
        let read = |limit, after| {
            let params = ListKeysParams { tenant: ring.tenant.clone(), limit, after, read: ReadOptions::default() };
            service.list_keys(ctx, params)
        };

        let page = read(limit, token.as_ref().map(|token| token.after.0)).await?;
        let crypto_keys: Vec<_> = keys_in_ring(&ring, &page).map(|(path, key)| key_to_proto(&path, key)).collect();

        let total_size = match token {
            Some(token) => token.total_size,
            None => {
                let mut count = crypto_keys.len();
                let mut next = page.next;
                for _ in 0..COUNTED_PAGES_MAX {
                    let Some(after) = next else { break };
                    let more = read(PAGE_MAX, Some(after)).await?;
                    count += keys_in_ring(&ring, &more).count();
                    next = more.next;
                }
                if next.is_none() { count as i32 } else { 0 }
            }
        };

        let next_page_token = page.next.map(|tag| format!("{}.{total_size}", Digest(tag))).unwrap_or_default();
        Ok(v1::ListCryptoKeysResponse { crypto_keys, next_page_token, total_size })
    })
}

fn keys_in_ring<'a>(ring: &'a KeyRingPath, page: &'a KeyPage) -> impl Iterator<Item = (KeyPath, &'a KeyRecord)> {
    let keys = page.keys.iter().filter(|(key, _)| key.algorithm == Algorithm::Aes256Gcm);
    keys.filter_map(|(key, _)| Some((ring.path_if_in_ring(&key.name)?, key)))
}

/// The page token includes the total key count, so that only the first page has to read the whole tenant.
struct KeysPageToken {
    after: Digest,
    total_size: i32,
}

impl std::str::FromStr for KeysPageToken {
    type Err = ();

    /// Also accepts a page token from version 0.2.0, which does not include the key count.
    fn from_str(text: &str) -> Result<KeysPageToken, ()> {
        let (after, total_size) = text.split_once('.').unwrap_or((text, "0"));
        Ok(KeysPageToken { after: after.parse().map_err(drop)?, total_size: total_size.parse().map_err(drop)? })
    }
}

pub async fn update_crypto_key(session: &Session, req: v1::UpdateCryptoKeyRequest) -> CallResult<v1::CryptoKey> {
    let key = req.crypto_key.unwrap_or_default();
    let mut change = UpdateKeyRequest::default();
    let mut clears_time = false;

    for field in req.update_mask.unwrap_or_default().paths {
        match field.as_str() {
            "labels" => change.labels = Some(parse_labels(&key)?),
            "rotation_period" => {
                change.rotation_period_ms = parse_duration_ms("rotation_period", key.rotation_period)?.or(Some(0))
            }
            "next_rotation_time" => {
                change.next_rotation = parse_next_rotation(&key)?;
                clears_time = change.next_rotation.is_none();
            }
            _ => return Err(BadField("update_mask", "may name labels, rotation_period and next_rotation_time").into()),
        }
    }

    if clears_time && change.rotation_period_ms.is_none() {
        return Err(BadField("next_rotation_time", "can only be cleared together with rotation_period").into());
    }

    let path = KeyPath::parse(&key.name)?;
    let name = get_aes_key(session, &path).await?.name;

    let service_request = UpdateKeyParams { name, change: change.clone(), idempotency_key: None };
    let (key, _) = call!(session, UpdateKey, |service, ctx| service.update_key(ctx, service_request).await)
        .map_err(|failed| failed.suggest_key_update(&path.name, &change))?;

    Ok(key_to_proto(&path, &key))
}

/// The new version immediately becomes the primary version.
pub async fn create_crypto_key_version(
    session: &Session,
    req: v1::CreateCryptoKeyVersionRequest,
) -> CallResult<v1::CryptoKeyVersion> {
    let path = KeyPath::parse(&req.parent)?;
    let version = req.crypto_key_version.unwrap_or_default();
    refuse_unsupported_fields([
        ("this state", ![UNSPECIFIED, ENABLED].contains(&version.state)),
        ("this protection_level", ![UNSPECIFIED, SOFTWARE].contains(&version.protection_level)),
        ("this algorithm", ![UNSPECIFIED, SYMMETRIC_ENCRYPTION].contains(&version.algorithm)),
        ("external_protection_level_options", version.external_protection_level_options.is_some()),
        ("trusted_wrapping_enabled", version.trusted_wrapping_enabled),
    ])?;

    let service_request = KeyRequest { name: get_aes_key(session, &path).await?.name, idempotency_key: None };
    let (key, _) = call!(session, RotateKey, |service, ctx| service.rotate_key(ctx, service_request).await)?;
    Ok(key_to_proto(&path, &key).primary.unwrap_or_default())
}

pub async fn get_crypto_key_version(session: &Session, req: v1::GetRequest) -> CallResult<v1::CryptoKeyVersion> {
    let KeyWithVersion { path, key, number } = get_key_by_version_path(session, &req.name).await?;
    find_version_as_proto(&path, &key, number)
}

/// A key, and the number of one of its versions.
struct KeyWithVersion {
    path: KeyPath,
    key: KeyRecord,
    number: u32,
}

async fn get_key_by_version_path(session: &Session, name: &str) -> CallResult<KeyWithVersion> {
    let (path, number) = KeyPath::parse_with_optional_version(name)?;
    let number = number.ok_or(BadField("name", "must name a version"))?;
    let key = get_aes_key(session, &path).await?;

    if key.find_version(number).is_none() {
        session.check_absence_is_final()?;
        return Err(InvalidRequest::NotFound.into());
    }
    Ok(KeyWithVersion { path, key, number })
}

pub async fn update_crypto_key_version(
    session: &Session,
    req: v1::UpdateCryptoKeyVersionRequest,
) -> CallResult<v1::CryptoKeyVersion> {
    if req.update_mask.unwrap_or_default().paths != ["state"] {
        return Err(BadField("update_mask", "must contain only the field `state`").into());
    }

    let version = req.crypto_key_version.unwrap_or_default();
    let KeyWithVersion { path, key, number } = get_key_by_version_path(session, &version.name).await?;
    let service_request = KeyVersionRequest { name: key.name, version: Some(number), idempotency_key: None };

    let (key, _) = match version.state {
        // Refuse to enable a version if its key is not enabled or the version is retired, because the version would still be
        // unusable.
        ENABLED if key.state != KeyState::Enabled => return Err(KEY_DISABLED.into()),
        ENABLED if number < key.min_decrypt => return Err(RETIRED.into()),
        ENABLED => {
            call!(session, EnableKeyVersion, |service, ctx| service.enable_key_version(ctx, service_request).await)
                .map_err(|failed| failed.suggest_command(&format!("key enable {} --version {number}", path.name)))?
        }
        DISABLED => {
            call!(session, DisableKeyVersion, |service, ctx| service.disable_key_version(ctx, service_request).await)?
        }
        _ => return Err(BadField("state", "must be ENABLED or DISABLED").into()),
    };

    find_version_as_proto(&path, &key, number)
}

pub async fn destroy_crypto_key_version(session: &Session, req: v1::GetRequest) -> CallResult<v1::CryptoKeyVersion> {
    let KeyWithVersion { path, key, number } = get_key_by_version_path(session, &req.name).await?;
    let service_request = KeyVersionRequest { name: key.name, version: Some(number), idempotency_key: None };
    // Choose the flag for the suggested command. The primary version is destroyed last, and the `claviger` tool destroys it only as
    // part of the whole key.
    let selection = if number == key.primary { "--all".into() } else { format!("--version {number}") };

    let (key, _) = call!(session, DestroyKeyVersion, |service, ctx| {
        service.destroy_key_version_including_last(ctx, service_request).await
    })
    .map_err(|failed| failed.suggest_command(&format!("key destroy {} {selection}", path.name)))?;

    find_version_as_proto(&path, &key, number)
}

pub async fn restore_crypto_key_version(session: &Session, req: v1::GetRequest) -> CallResult<v1::CryptoKeyVersion> {
    let KeyWithVersion { path, key, number } = get_key_by_version_path(session, &req.name).await?;
    let service_request = KeyVersionRequest { name: key.name, version: Some(number), idempotency_key: None };
    let (key, _) =
        call!(session, RestoreKeyVersion, |service, ctx| service.restore_key_version(ctx, service_request).await)?;
    find_version_as_proto(&path, &key, number)
}

pub async fn list_crypto_key_versions(
    session: &Session,
    req: v1::ListRequest,
) -> CallResult<v1::ListCryptoKeyVersionsResponse> {
    let path = KeyPath::parse(&req.parent)?;
    let (limit, from) = parse_paging::<u32>(&req)?;

    let key = get_aes_key(session, &path).await?;
    let mut rest = key.versions.iter().filter(|version| Some(version.number) >= from);
    Ok(v1::ListCryptoKeyVersionsResponse {
        crypto_key_versions: rest.by_ref().take(limit).map(|version| version_to_proto(&path, &key, version)).collect(),
        next_page_token: rest.next().map(|version| version.number.to_string()).unwrap_or_default(),
        total_size: key.versions.len() as i32,
    })
}

pub async fn update_crypto_key_primary_version(
    session: &Session,
    req: v1::UpdateCryptoKeyPrimaryVersionRequest,
) -> CallResult<v1::CryptoKey> {
    let path = KeyPath::parse(&req.name)?;
    let key = get_aes_key(session, &path).await?;
    if req.crypto_key_version_id.parse() == Ok(key.primary) {
        Ok(key_to_proto(&path, &key))
    } else {
        Err(ONLY_NEWEST.into())
    }
}

fn refuse_unsupported_fields<const N: usize>(fields: [(&'static str, bool); N]) -> ParseResult<()> {
    match fields.into_iter().find(|(_, is_set)| *is_set) {
        Some((field, _)) => Err(BadField(field, "is not supported")),
        None => Ok(()),
    }
}

/// Returns the page size and the page token.
fn parse_paging<T: std::str::FromStr>(req: &v1::ListRequest) -> ParseResult<(usize, Option<T>)> {
    refuse_unsupported_fields([
        ("filter", !req.filter.is_empty()),
        ("order_by", !req.order_by.is_empty()),
        ("a negative page_size", req.page_size < 0),
    ])?;

    let limit = if req.page_size == 0 { PAGE_MAX } else { PAGE_MAX.min(req.page_size as usize) };
    if req.page_token.is_empty() {
        return Ok((limit, None));
    }

    let token = req.page_token.parse::<T>().map_err(|_| BAD_TOKEN)?;
    Ok((limit, Some(token)))
}

fn parse_labels(key: &v1::CryptoKey) -> ParseResult<Labels> {
    if key.labels.len() > LABELS_MAX {
        return Err(InvalidRequest::TooManyInRequest("there are too many labels; a key can have up to 32"));
    }
    let parsed: Result<Labels, _> =
        key.labels.iter().map(|(name, value)| Ok((name.parse()?, value.parse()?))).collect();
    parsed.map_err(|bad| InvalidRequest::BadNameIn("labels", bad))
}

fn parse_duration_ms(field: &'static str, given: Option<prost_types::Duration>) -> ParseResult<Option<u64>> {
    let ms = |given| Duration::try_from(given).ok()?.as_nanos().div_ceil(1_000_000).try_into().ok();
    given.map(|given| ms(given).ok_or(BadField(field, "must be between 24 hours and 100 years"))).transpose()
}

fn parse_next_rotation(key: &v1::CryptoKey) -> ParseResult<Option<UnixMs>> {
    let Some(at) = key.next_rotation_time else { return Ok(None) };
    if !(0..=TIMESTAMP_SECONDS_MAX).contains(&at.seconds) || !(0..1_000_000_000).contains(&at.nanos) {
        return Err(BadField("next_rotation_time", "must be in the years 1970 to 9999"));
    }
    Ok(Some(UnixMs(at.seconds as u64 * 1_000 + at.nanos as u64 / 1_000_000)))
}

fn to_timestamp(at: UnixMs) -> Option<prost_types::Timestamp> {
    UNIX_EPOCH.checked_add(Duration::from_millis(at.0)).map(Into::into)
}

fn key_to_proto(path: &KeyPath, key: &KeyRecord) -> v1::CryptoKey {
    let duration = |ms| Duration::from_millis(ms).try_into().ok();

    v1::CryptoKey {
        name: path.path.clone(),
        primary: key.find_version(key.primary).map(|version| version_to_proto(path, key, version)),
        purpose: ENCRYPT_DECRYPT,
        create_time: to_timestamp(key.created),
        next_rotation_time: key.policy.rotation.and_then(|rotation| to_timestamp(rotation.next)),
        rotation_period: key.policy.rotation.and_then(|rotation| duration(rotation.period_ms)),
        labels: key.labels.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        version_template: Some(v1::CryptoKeyVersionTemplate {
            protection_level: SOFTWARE,
            algorithm: SYMMETRIC_ENCRYPTION,
        }),
        destroy_scheduled_duration: duration(key.policy.destroy_wait_ms),
        ..Default::default()
    }
}

fn find_version_as_proto(path: &KeyPath, key: &KeyRecord, number: u32) -> CallResult<v1::CryptoKeyVersion> {
    Ok(version_to_proto(path, key, key.find_version(number).ok_or(InvalidRequest::NotFound)?))
}

fn version_to_proto(path: &KeyPath, key: &KeyRecord, version: &KeyVersion) -> v1::CryptoKeyVersion {
    let (state, destroy_time, destroy_event_time) = match version.state {
        VersionState::Enabled if key.state == KeyState::Enabled && version.number >= key.min_decrypt => {
            (ENABLED, None, None)
        }
        VersionState::Enabled | VersionState::Disabled => (DISABLED, None, None),
        VersionState::DestroyScheduled(at) => (DESTROY_SCHEDULED, to_timestamp(at), None),
        VersionState::Destroyed(at) => (DESTROYED, None, to_timestamp(at)),
    };

    v1::CryptoKeyVersion {
        name: path.version_path(version.number),
        state,
        create_time: to_timestamp(version.created),
        destroy_time,
        destroy_event_time,
        protection_level: SOFTWARE,
        algorithm: SYMMETRIC_ENCRYPTION,
        ..Default::default()
    }
}
