//! Parses the JSON Web Key Set of an issuer (RFC 7517), or a SPIFFE bundle.
//!
//! An unusable entry is skipped, as RFC 7517 §5 recommends. If one such entry made the whole set fail, the old set would stay in use, and
//! a key that the issuer has withdrawn would keep working.

use super::jwt::text_member;
use claviger_core::credential::{IssuerKey, IssuerKeyType};
use claviger_core::error::InvalidRequest;
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Map, Value};

const KEY_SET_BYTES_MAX: usize = 64 << 10;
/// The first byte of an uncompressed point (SEC 1 §2.3.3).
const UNCOMPRESSED_POINT: u8 = 4;
const P256_COORDINATE_BYTES: usize = 32;
const P384_COORDINATE_BYTES: usize = 48;

pub struct KeySet {
    /// Sorted by id, and never empty.
    pub keys: Vec<IssuerKey>,
    pub skipped: Vec<SkippedKey>,
}

/// An entry of a set that is not stored.
pub struct SkippedKey {
    /// The entry's position in the list `keys`, starting at 1.
    pub position: u32,
    /// The entry's `kid`, or an empty string if the entry has no valid `kid`.
    pub id: String,
    pub reason: SkipReason,
}

#[derive(Clone, Copy)]
pub struct SkipReason {
    /// Why the key was skipped, worded to follow "the key" in a sentence.
    pub text: &'static str,
    /// The error for a set that has no usable key.
    refusal: &'static str,
}

macro_rules! reason {
    ($text:literal) => {
        SkipReason { text: $text, refusal: concat!("has no signing key that can be used: its last entry ", $text) }
    };
}

fn bad_keys(reason: &'static str) -> InvalidRequest {
    InvalidRequest::BadField("keys", reason)
}

impl KeySet {
    /// Keeps the first `keys_max` usable keys. `is_taken` is true for a `kid` that belongs to another issuer.
    pub fn parse(json: &str, keys_max: usize, is_taken: impl Fn(&str) -> bool) -> Result<KeySet, InvalidRequest> {
        if json.len() > KEY_SET_BYTES_MAX {
            return Err(InvalidRequest::FieldTooLong("keys", KEY_SET_BYTES_MAX));
        }

        let not_a_set =
            || bad_keys("must be a JSON Web Key Set: an object with a list `keys`, as at an issuer's `jwks_uri`");
        let set: Value = serde_json::from_str(json).map_err(|_| not_a_set())?;
        let listed = set.get("keys").and_then(Value::as_array).ok_or_else(not_a_set)?;

        // Refuse the set instead of skipping the entry: the file holds the issuer's secret, and its owner must learn that the secret was
        // sent.
        if listed.iter().any(has_secret) {
            return Err(bad_keys("has a private or symmetric key: give only the public keys"));
        }

        let mut keys: Vec<IssuerKey> = Vec::new();
        let mut skipped = Vec::new();
        for (position, entry) in (1..).zip(listed) {
            let reason = match entry.as_object().ok_or(reason!("is not a JSON object")).and_then(parse_key) {
                Err(reason) => reason,
                Ok(key) if keys.iter().any(|kept| kept.id == key.id) => reason!("has the `kid` of an earlier key"),
                Ok(key) if is_taken(&key.id) => reason!("has a `kid` of another issuer with the same `iss`"),
                Ok(_) if keys.len() >= keys_max => {
                    reason!("is over the limit of 64 signing keys (16 if the feature level is below 8)")
                }
                Ok(key) => {
                    keys.push(key);
                    continue;
                }
            };

            let id = entry.get("kid").and_then(Value::as_str).filter(|id| IssuerKey::is_valid_id(id));
            skipped.push(SkippedKey { position, id: id.unwrap_or_default().to_owned(), reason });
        }

        if keys.is_empty() {
            return Err(bad_keys(skipped.last().map_or("has no signing key", |last| last.reason.refusal)));
        }
        keys.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(KeySet { keys, skipped })
    }
}

/// Some issuers publish the private members of a public key as `null` or as empty strings.
fn has_secret(entry: &Value) -> bool {
    ["d", "p", "q", "k", "priv"].into_iter().any(|name| !entry[name].is_null() && entry[name].as_str() != Some(""))
}

fn parse_key(jwk: &Map<String, Value>) -> Result<IssuerKey, SkipReason> {
    let text = |name| text_member(jwk, name);
    if !is_for_signatures(jwk) {
        return Err(reason!("is not for signing JWTs, according to its `use` or `key_ops`"));
    }

    let key_type = match (text("kty"), text("crv")) {
        ("RSA", _) => IssuerKeyType::Rsa,
        ("EC", "P-256") => IssuerKeyType::P256,
        ("EC", "P-384") => IssuerKeyType::P384,
        ("OKP", "Ed25519") => IssuerKeyType::Ed25519,
        _ => return Err(reason!("is not of the type RSA, P-256, P-384 or Ed25519")),
    };
    if !IssuerKey::is_valid_id(text("kid")) {
        return Err(reason!("has no `kid` of 1 to 256 printable characters"));
    }

    // Contrary to RFC 7518, some issuers pad their base64, put a zero byte before a number, or drop the leading zeros of a coordinate.
    let bytes = |name| {
        let decoded = BASE64URL_NOPAD.decode(text(name).trim_end_matches('=').as_bytes());
        decoded.map_err(|_| reason!("has numbers that are not in base64url"))
    };
    let number = |name| bytes(name).map(|bytes| bytes.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
    let point = |width: usize| -> Result<Vec<u8>, SkipReason> {
        let pad = |number: Vec<u8>| [vec![0; width.saturating_sub(number.len())], number].concat();
        Ok([vec![UNCOMPRESSED_POINT], pad(number("x")?), pad(number("y")?)].concat())
    };

    let (public, exponent) = match key_type {
        IssuerKeyType::Rsa => (number("n")?, number("e")?),
        IssuerKeyType::P256 => (point(P256_COORDINATE_BYTES)?, Vec::new()),
        IssuerKeyType::P384 => (point(P384_COORDINATE_BYTES)?, Vec::new()),
        IssuerKeyType::Ed25519 => (bytes("x")?, Vec::new()),
    };

    let key = IssuerKey { id: text("kid").to_owned(), key_type, algorithm: String::new(), public, exponent };
    key.validate().map_err(|_| reason!("is damaged, or is an RSA key outside 2,048 to 8,192 bits"))?;
    let key = IssuerKey { algorithm: text("alg").to_owned(), ..key };
    key.validate().map_err(|_| reason!("has an `alg` that is not a signature algorithm for its type"))?;
    Ok(key)
}

/// Returns true if the key's `use` and `key_ops` allow verifying signatures (RFC 7517 §4.2 and §4.3). `sign` is accepted too, because
/// some issuers copy it from the private key.
fn is_for_signatures(jwk: &Map<String, Value>) -> bool {
    let operations = match jwk.get("key_ops") {
        Some(Value::Array(all)) => &all[..],
        Some(one @ Value::String(_)) => std::slice::from_ref(one),
        _ => &[],
    };
    let may_verify = operations.is_empty() || operations.iter().any(|one| one == "verify" || one == "sign");
    may_verify && matches!(text_member(jwk, "use"), "" | "sig" | "jwt-svid")
}
