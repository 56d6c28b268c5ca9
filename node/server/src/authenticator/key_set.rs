//! Parses the JSON Web Key Set of an issuer (RFC 7517), or a SPIFFE bundle.

use super::jwt::text_member;
use claviger_core::credential::{IssuerKey, IssuerKeyType};
use claviger_core::error::InvalidRequest;
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Map, Value};

const KEY_SET_BYTES_MAX: usize = 64 << 10;

pub struct KeySet {
    /// Sorted by id; at least one.
    pub keys: Vec<IssuerKey>,
    /// How many keys have another type or use.
    pub skipped: u32,
}

fn bad_keys(reason: &'static str) -> InvalidRequest {
    InvalidRequest::BadField("keys", reason)
}

impl KeySet {
    pub fn parse(json: &str) -> Result<KeySet, InvalidRequest> {
        if json.len() > KEY_SET_BYTES_MAX {
            return Err(InvalidRequest::FieldTooLong("keys", KEY_SET_BYTES_MAX));
        }
        let not_a_set =
            || bad_keys("must be a JSON Web Key Set: an object with a list `keys`, as at an issuer's `jwks_uri`");
        let set: Value = serde_json::from_str(json).map_err(|_| not_a_set())?;
        let listed = set.get("keys").and_then(Value::as_array).ok_or_else(not_a_set)?;
        let (mut keys, mut skipped) = (Vec::new(), 0);
        for key in listed {
            match parse_key(key.as_object().ok_or_else(not_a_set)?)? {
                Some(key) => keys.push(key),
                None => skipped += 1,
            }
        }
        if keys.is_empty() {
            return Err(bad_keys("has no signing key of the types RSA, P-256, P-384 or Ed25519"));
        }
        keys.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(KeySet { keys, skipped })
    }
}

/// None for a key of another type or use.
fn parse_key(jwk: &Map<String, Value>) -> Result<Option<IssuerKey>, InvalidRequest> {
    let text = |name| text_member(jwk, name);
    if ["d", "p", "q", "k", "priv"].iter().any(|secret| jwk.contains_key(*secret)) {
        return Err(bad_keys("has a private or symmetric key: give only the public keys"));
    }
    let key_type = match (text("kty"), text("crv")) {
        _ if !matches!(text("use"), "" | "sig" | "jwt-svid") => return Ok(None),
        ("RSA", _) => IssuerKeyType::Rsa,
        ("EC", "P-256") => IssuerKeyType::P256,
        ("EC", "P-384") => IssuerKeyType::P384,
        ("OKP", "Ed25519") => IssuerKeyType::Ed25519,
        _ => return Ok(None),
    };
    // Some issuers pad their base64, or keep the zero byte before a modulus, against RFC 7518.
    let bytes = |name| {
        let decoded = BASE64URL_NOPAD.decode(text(name).trim_end_matches('=').as_bytes());
        decoded.map_err(|_| bad_keys("has a key whose numbers are not in base64url"))
    };
    let number = |name| bytes(name).map(|bytes| bytes.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
    let (public, exponent) = match key_type {
        IssuerKeyType::Rsa => (number("n")?, number("e")?),
        IssuerKeyType::P256 | IssuerKeyType::P384 => ([vec![4], bytes("x")?, bytes("y")?].concat(), Vec::new()),
        IssuerKeyType::Ed25519 => (bytes("x")?, Vec::new()),
    };
    let key = IssuerKey { id: text("kid").to_owned(), key_type, algorithm: text("alg").to_owned(), public, exponent };
    key.validate().map(|()| Some(key))
}
