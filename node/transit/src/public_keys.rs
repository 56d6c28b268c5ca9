//! Returns the public keys of an asymmetric key's versions, for key descriptions and for `export/public-key`.

use crate::fields::RequestFields;
use crate::key_type::{has_public_keys, is_asymmetric_signing_key, key_type_name, public_key_name};
use crate::keys::get_undeleted_key;
use crate::reply::{RouteResult, TransitReply};
use claviger_core::algorithm::Family;
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_core::keys::key::{Algorithm, KeyRecord, KeyVersion};
use claviger_core::name::KeyName;
use claviger_server::service::{KeyVersionRef, ReadOptions};
use claviger_server::{Session, call};
use data_encoding::BASE64;
use pem::{EncodeConfig, LineEnding, Pem};
use serde_json::{Map, Value, json};
use std::time::{Duration, UNIX_EPOCH};

/// Maximum versions per response. Each version needs a service call, and an RSA key is slow to open.
const VERSIONS_MAX: usize = 16;
/// The raw key is in the last bytes of its SubjectPublicKeyInfo (RFC 8410 §4).
const ED25519_KEY_BYTES: usize = 32;

/// The parameter `format`.
#[derive(Clone, Copy)]
enum PublicKeyFormat {
    /// PEM, except that an Ed25519 key is the raw key in base64, as Vault's clients expect.
    Default,
    Pem,
    Der,
}

fn newest_usable_versions(key: &KeyRecord) -> impl Iterator<Item = &KeyVersion> {
    // A version that is newer than the primary version is published only if the key is a signing key.
    let is_published =
        |version: &&KeyVersion| version.number <= key.primary || is_asymmetric_signing_key(key.algorithm);
    let is_usable = |version: &&KeyVersion| key.version_for_decryption(version.number).is_ok();
    key.versions.iter().rev().filter(is_published).filter(is_usable).take(VERSIONS_MAX)
}

/// Builds the response field `keys` for an asymmetric key.
pub async fn describe_versions(session: &Session, key: &KeyRecord) -> Result<Map<String, Value>, TransitReply> {
    let mut versions = Map::new();
    for version in newest_usable_versions(key) {
        let created = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(version.created.0));
        let described = json!({
            "name": public_key_name(key.algorithm), "creation_time": created.to_string(), "certificate_chain": "",
            "public_key": fetch_public_key(session, &key.name, version.number, PublicKeyFormat::Default).await?,
        });
        versions.insert(version.number.to_string(), described);
    }
    Ok(versions)
}

/// `version` is a number or `latest`. If it is None, the newest usable versions are exported.
pub async fn export(session: &Session, name: KeyName, version: Option<&str>, query: &mut RequestFields) -> RouteResult {
    let (key, _) = get_undeleted_key(session, name).await?.ok_or(InvalidRequest::NotFound)?;
    if !has_public_keys(key.algorithm) {
        return Err(BadField("the key", "must be an asymmetric signing key, or an RSA key").into());
    }

    let format = if key.answers_like_vault() { take_format(query)? } else { PublicKeyFormat::Default };
    let numbers: Vec<u32> = match version.map(|version| version.trim_start_matches('v')) {
        None => newest_usable_versions(&key).map(|version| version.number).collect(),
        Some("latest") => vec![key.primary],
        Some(number) => {
            let number = number.parse().ok().filter(|number| *number > 0);
            vec![number.ok_or(BadField("the version", "must be a positive number, or latest"))?]
        }
    };
    if numbers.is_empty() {
        // No version is usable. This call returns the reason as an error.
        key.version_for_decryption(key.primary)?;
    }

    // In this response, Vault ends the PEM with a line break only for RSA keys.
    let is_trimmed = key.answers_like_vault() && !matches!(key.algorithm.family(), Family::Rsa(..));
    let mut keys = Map::new();
    for number in numbers {
        let text = fetch_public_key(session, &key.name, number, format).await?;
        keys.insert(number.to_string(), if is_trimmed { text.trim_end() } else { &text }.into());
    }

    let name = key.name.key.as_str();
    let key_type = key_type_name(key.algorithm);
    Ok(TransitReply::with_data(json!({ "name": name, "type": key_type, "keys": keys })))
}

fn take_format(query: &mut RequestFields) -> Result<PublicKeyFormat, InvalidRequest> {
    match query.take_word("format")?.as_deref() {
        None | Some("raw") => Ok(PublicKeyFormat::Default),
        Some("pem") => Ok(PublicKeyFormat::Pem),
        Some("der") => Ok(PublicKeyFormat::Der),
        Some(_) => Err(BadField("format", "must be pem, der or raw")),
    }
}

async fn fetch_public_key(
    session: &Session,
    name: &KeyName,
    version: u32,
    format: PublicKeyFormat,
) -> Result<String, TransitReply> {
    let req = KeyVersionRef { name: name.clone(), version, read: ReadOptions::default() };
    let (key, _) = call!(session, GetPublicKey, |service, ctx| service.get_public_key(ctx, req).await)?;

    let bare = key.der.last_chunk::<ED25519_KEY_BYTES>().filter(|_| key.algorithm == Algorithm::EcSignEd25519);
    Ok(match (format, bare) {
        (PublicKeyFormat::Default, Some(bare)) => BASE64.encode(bare),
        (PublicKeyFormat::Der, _) => BASE64.encode(&key.der),
        (PublicKeyFormat::Default | PublicKeyFormat::Pem, _) => {
            pem::encode_config(&Pem::new("PUBLIC KEY", key.der), EncodeConfig::new().set_line_ending(LineEnding::LF))
        }
    })
}
