//! Reads an issuer's JSON Web Key Set (RFC 7517). If the file holds something else, the error says what it holds.

use crate::display::quote_unless_plain;
use crate::failure::Failure;
use crate::input::InputSource;
use claviger_core::crypto::sha256;
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// The size of the largest key set that nodes accept.
const KEY_SET_BYTES_MAX: usize = 64 << 10;
/// A file may be larger than the key set that is sent, because white space and, if necessary, certificates are removed first.
const FILE_BYTES_MAX: usize = 1 << 20;

/// Reads the keys from the file or from `-`, and returns them as compact JSON. All other JSON members are dropped, because they can change
/// while the call waits for approval, as a SPIFFE bundle's counter does. An approved call must be repeated with exactly the same content.
pub async fn read(file: &Path) -> Result<String, Failure> {
    if file.to_string_lossy().trim_start().starts_with('{') && !file.exists() {
        return Err(Failure::new("the keys must be in a file, not in an argument")
            .with_next_step("name the file, or give `-` and send the keys to the standard input"));
    }

    let mut source = InputSource::open(Some(file))?;
    let bytes = source.read_up_to(FILE_BYTES_MAX + 1).await?;
    extract_keys(&bytes)
        .map_err(|failure| Failure { message: format!("{}: {}", source.name, failure.message), ..failure })
}

fn extract_keys(file: &[u8]) -> Result<String, Failure> {
    let refuse = |what: &str, next: &str| Err(Failure::new(what).with_next_step(next));
    let text = file.strip_prefix(b"\xef\xbb\xbf").unwrap_or(file).trim_ascii();
    match text {
        _ if file.len() > FILE_BYTES_MAX => {
            return Err(Failure::new("is longer than 1 MiB, the limit for a key set file"));
        }
        [] => return refuse("is empty", "check the command that fetches the keys"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => return refuse("is UTF-16 text", "save it as UTF-8"),
        [b'<', ..] => return refuse("is HTML or XML, not a key set", "check the address from which it was fetched"),
        [b'-', b'-', b'-', ..] => {
            let next = "JWTs name their key by a `kid`, which PEM lacks. Fetch the issuer's key set from its `jwks_uri`, or with `kubectl get \
                        --raw /openid/v1/jwks`, or `spire-server bundle show -format spiffe`";
            return refuse("is PEM, not a JSON Web Key Set", next);
        }
        _ => {}
    }

    // Do not show the parser's own error message, because it could quote a secret.
    let json: Value = serde_json::from_slice(text).map_err(|error| {
        Failure::new(format!("is not JSON, or is cut off: line {}, column {}", error.line(), error.column()))
    })?;
    let Some(keys) = json["keys"].as_array() else {
        return match json["jwks_uri"].as_str() {
            Some(uri) => refuse(
                "is an OIDC discovery document, not a key set",
                &format!("the keys are at its jwks_uri, {}", quote_unless_plain(uri)),
            ),
            None if json["kty"].is_string() => refuse("is one key, not a set", "wrap it: jq '{keys: [.]}' FILE"),
            None if json["trust_domains"].is_object() => {
                refuse("is a SPIFFE bundle map", "choose one bundle: jq '.trust_domains[\"example.org\"]' FILE")
            }
            None => {
                refuse("is not a JSON Web Key Set: it has no \"keys\" list", "check the command that fetches the keys")
            }
        };
    };

    // Check for private keys here. Nodes refuse them too, but a secret should not leave this machine. Empty values are allowed, because
    // some issuers publish the private JSON members with empty values.
    let is_filled = |member: &Value| !member.is_null() && member.as_str() != Some("");
    if keys.iter().any(|key| is_filled(&key["d"]) || is_filled(&key["k"])) {
        return refuse("holds a private or symmetric key; nothing was sent", "give the issuer's public keys");
    }
    if keys.is_empty() {
        return refuse("holds no keys", "check the command that fetches the keys");
    }

    let mut keys = keys.clone();
    if json!({ "keys": keys }).to_string().len() > KEY_SET_BYTES_MAX {
        // Drop the certificates: nodes do not read them, and they take up most of a set.
        for key in keys.iter_mut().filter_map(Value::as_object_mut) {
            key.remove("x5c");
        }
    }

    let set = json!({ "keys": keys }).to_string();
    if set.len() > KEY_SET_BYTES_MAX {
        return Err(Failure::new("has more than 64 KiB of keys, the limit of a key set"));
    }
    Ok(set)
}

/// Describes each key for custodians, with its id, type and thumbprint (RFC 7638).
pub fn describe_keys(set: &str) -> Vec<String> {
    let set: Value = serde_json::from_str(set).unwrap_or_default();
    let describe = |key: &Value| {
        let [kid, kty] = ["kid", "kty"].map(|name| quote_unless_plain(key[name].as_str().unwrap_or_default()));
        let members: &[&str] = match kty.as_str() {
            "RSA" => &["e", "kty", "n"],
            "EC" => &["crv", "kty", "x", "y"],
            _ => &["crv", "kty", "x"],
        };

        let required: BTreeMap<&str, &Value> = members.iter().map(|name| (*name, &key[*name])).collect();
        let digest = sha256(&[json!(required).to_string().as_bytes()]);
        format!("key {kid}: {kty}, thumbprint {}", BASE64URL_NOPAD.encode(&digest.0))
    };

    set["keys"].as_array().into_iter().flatten().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_set_is_read_as_people_have_it() {
        let plain = r#"{"keys":[{"kty":"EC"}]}"#;
        let bundle = "\u{feff}{\r\n \"keys\": [ { \"kty\": \"EC\" } ],\r\n \"spiffe_sequence\": 7\r\n}\r\n";
        assert_eq!(extract_keys(bundle.as_bytes()).unwrap(), plain);
        assert!(extract_keys(br#"{"keys":[{"kty":"EC","d":null,"k":""}]}"#).is_ok());
        let with_long =
            |name: &str| json!({ "keys": [{ "kty": "EC", name: "A".repeat(KEY_SET_BYTES_MAX) }] }).to_string();
        assert_eq!(extract_keys(with_long("x5c").as_bytes()).unwrap(), plain);
        for (file, cause) in [
            (&b"\n"[..], "is empty"),
            (b"\xff\xfe{\0", "UTF-16"),
            (b"<!DOCTYPE html>", "HTML"),
            (b"-----BEGIN PUBLIC KEY-----", "is PEM"),
            (br#"{"keys":[{"kty""#, "cut off"),
            (br#"{"issuer":"https://a.example","jwks_uri":"https://a.example/keys"}"#, "discovery document"),
            (br#"{"kty":"EC"}"#, "one key"),
            (br#"{"trust_domains":{}}"#, "bundle map"),
            (b"[1]", "is not a JSON Web Key Set"),
            (br#"{"keys":[]}"#, "no keys"),
            (br#"{"keys":[{"kty":"EC","d":"AA"}]}"#, "private"),
            (br#"{"keys":[{"kty":"oct","k":"AA"}]}"#, "symmetric"),
            (&vec![b' '; FILE_BYTES_MAX + 1][..], "1 MiB"),
            (with_long("n").as_bytes(), "64 KiB"),
        ] {
            let message = extract_keys(file).unwrap_err().message;
            assert!(message.contains(cause), "{cause}: {message}");
        }
    }

    #[test]
    fn thumbprint_is_that_of_rfc_8037_a_3() {
        let set =
            r#"{"keys":[{"kid":"a","kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;
        assert_eq!(describe_keys(set), ["key a: OKP, thumbprint kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k"]);
    }
}
