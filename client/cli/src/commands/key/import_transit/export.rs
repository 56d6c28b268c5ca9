//! Reads the secrets of a key from the old server, and checks that they produce the same results here as on the old server.

use super::KeyError;
use super::old_server::{OldServer, OldServerError};
use super::plan::{KeyPlan, OldKey};
use crate::commands::key::key_file::parse_private_key;
use crate::random;
use claviger_core::algorithm::{Algorithm, Family, HashAlgorithm, Purpose};
use claviger_core::crypto::private::{PrivateKey, SignInput};
use claviger_core::crypto::scheme::{OaepHash, SignaturePadding, SignatureScheme};
use claviger_core::crypto::transit::TransitContext;
use claviger_core::crypto::{key_encoding, sha256_of_secret};
use claviger_core::secret::SecretBytes;
use data_encoding::BASE64;
use serde::{Deserialize, Deserializer};
use serde_json::json;
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// The test data for all probes, which compare results with the old server. It is the plaintext, the context and the message to sign.
const PROBE: &[u8] = b"claviger key import-transit: a test of this key's format";

pub struct ExportedKey {
    /// The secret of each version, in the form that `ImportKey` accepts.
    pub secrets: BTreeMap<u32, SecretBytes>,
    /// True if the key could not be tested, because the token does not allow using the key on the old server.
    pub is_unchecked: bool,
    /// The versions that have no HMAC key on the old server. Vault before 0.6.2 created no HMAC keys, and newer releases add a missing
    /// HMAC key only to a key's latest version.
    pub versions_without_hmac_key: Vec<u32>,
}

#[derive(Deserialize)]
struct ExportAnswer {
    keys: BTreeMap<u32, ExportedText>,
}

/// Base64 or PEM. Empty if the version has no such key.
struct ExportedText(SecretBytes);

impl<'de> Deserialize<'de> for ExportedText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|text| ExportedText(SecretBytes::from_vec(text.into_bytes())))
    }
}

pub async fn export_and_check(server: &OldServer, plan: &KeyPlan, old: &OldKey) -> Result<ExportedKey, KeyError> {
    let mut exported = export_secrets(server, plan, old).await?;
    if exported.secrets.last_key_value().is_none_or(|(newest, _)| *newest != old.latest_version) {
        return Err(KeyError::Skipped("the old server has just rotated this key; run the command again".into()));
    }

    for (&version, secret) in &exported.secrets {
        let stored = key_encoding::decode(plan.algorithm, secret).ok();
        let key =
            stored.and_then(|stored| PrivateKey::parse(plan.algorithm, &stored)).ok_or_else(|| malformed(version))?;
        // Do not test a version below `min_encryption_version`: the old server would refuse to use it.
        if version < old.min_encryption_version {
            continue;
        }

        let probe = Probe { server, plan, old, key, version };
        let lacks_hmac_key = exported.versions_without_hmac_key.contains(&version);
        for route in ProbeRoute::all_for(plan.algorithm) {
            match probe.gives_same_result(route).await {
                Ok(true) => {}
                Ok(false) => {
                    let path = route.path();
                    return Err(KeyError::Skipped(format!(
                        "version {version} has an unknown format: with the exported key, `{path}` gives a different result than on the old server"
                    )));
                }
                // If the token forbids the test, import the key untested, unless its type is `hmac`. Vault before 1.14 exports the wrong
                // key for that type, and only the test detects this.
                Err(OldServerError::Forbidden(_)) if plan.algorithm != Algorithm::TransitHmac => {
                    exported.is_unchecked = true
                }
                // This refusal is expected. It confirms that the version has no HMAC key, and so has never produced an HMAC.
                Err(OldServerError::Refused { .. }) if lacks_hmac_key && matches!(route, ProbeRoute::Hmac) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(exported)
}

async fn export_secrets(server: &OldServer, plan: &KeyPlan, old: &OldKey) -> Result<ExportedKey, KeyError> {
    let kinds: &[&str] = match plan.algorithm.family() {
        Family::Transit(..) => &["encryption-key", "hmac-key"],
        Family::TransitHmac => &["hmac-key"],
        _ if plan.algorithm.check_purpose(Purpose::Encrypt).is_ok() => &["encryption-key"],
        _ => &["signing-key"],
    };
    let mut exports = Vec::new();
    for kind in kinds {
        exports.push(server.read::<ExportAnswer>(&["export", kind, plan.name.key.as_str()]).await?.keys);
    }

    let mut secrets = BTreeMap::new();
    let mut versions_without_hmac_key = Vec::new();
    for (&version, _) in exports[0].range(old.usable_versions().start()..) {
        let parts = Vec::from_iter(exports.iter().filter_map(|export| Some(export.get(&version)?.0.expose())));
        let mut secret = decode_secret(plan.algorithm, version, &parts)?;

        if let [_, []] = parts[..] {
            secret = append_hmac_key(&secret);
            versions_without_hmac_key.push(version);
        }
        secrets.insert(version, secret);
    }
    Ok(ExportedKey { secrets, is_unchecked: false, versions_without_hmac_key })
}

/// Derives the HMAC key from the cipher key, so that a repeated import produces the same secret.
fn append_hmac_key(cipher_key: &SecretBytes) -> SecretBytes {
    let hmac_key = Zeroizing::new(sha256_of_secret(&[b"claviger/v1/transit-hmac-key\0", cipher_key.expose()]).0);
    SecretBytes::from_vec([cipher_key.expose(), &hmac_key[..]].concat())
}

fn decode_secret(algorithm: Algorithm, version: u32, parts: &[&[u8]]) -> Result<SecretBytes, KeyError> {
    if !algorithm.is_transit() {
        if parts[0].is_empty() {
            let reason =
                format!("version {version} is only a public key; get its private key, and use `claviger key import`");
            return Err(KeyError::Skipped(reason));
        }
        return parse_private_key(parts[0], algorithm, false).map_err(|_| malformed(version));
    }

    // The buffer never grows, so no copy of the secret is left in memory.
    let mut secret = Zeroizing::new(Vec::with_capacity(parts.iter().map(|part| part.len()).sum()));
    for part in parts {
        secret.extend_from_slice(&Zeroizing::new(BASE64.decode(part).map_err(|_| malformed(version))?));
    }
    Ok(SecretBytes::from_vec(std::mem::take(&mut *secret)))
}

fn malformed(version: u32) -> KeyError {
    KeyError::Skipped(format!("the export of version {version} is incomplete, or is not a valid key of this type"))
}

#[derive(Clone, Copy)]
enum ProbeRoute {
    Encrypt,
    Hmac,
    Sign,
}

impl ProbeRoute {
    fn all_for(algorithm: Algorithm) -> Vec<ProbeRoute> {
        let route_of = |purpose: &Purpose| match purpose {
            Purpose::Encrypt => Some(ProbeRoute::Encrypt),
            Purpose::Sign if algorithm.is_transit() => Some(ProbeRoute::Hmac),
            Purpose::Sign => Some(ProbeRoute::Sign),
            _ => None,
        };
        algorithm.purposes().iter().filter_map(route_of).collect()
    }

    fn path(self) -> &'static str {
        match self {
            ProbeRoute::Encrypt => "encrypt",
            ProbeRoute::Hmac => "hmac",
            ProbeRoute::Sign => "sign",
        }
    }
}

/// A test that one key version gives the same results on the old server and in this program.
struct Probe<'a> {
    server: &'a OldServer,
    plan: &'a KeyPlan,
    old: &'a OldKey,
    key: PrivateKey,
    version: u32,
}

impl Probe<'_> {
    async fn gives_same_result(&self, route: ProbeRoute) -> Result<bool, OldServerError> {
        let probe = BASE64.encode(PROBE);
        let (mut body, field) = match route {
            ProbeRoute::Encrypt if self.old.derived => (json!({ "plaintext": probe, "context": probe }), "ciphertext"),
            ProbeRoute::Encrypt => (json!({ "plaintext": probe }), "ciphertext"),
            ProbeRoute::Hmac => (json!({ "input": probe }), "hmac"),
            ProbeRoute::Sign => (json!({ "input": probe, "signature_algorithm": "pkcs1v15" }), "signature"),
        };
        body["key_version"] = self.version.into();

        let answer = self.server.post(&[route.path(), self.plan.name.key.as_str()], &body).await?;
        let encoded = answer[field].as_str().and_then(|text| text.strip_prefix(&format!("vault:v{}:", self.version)));
        let Some(result) = encoded.and_then(|encoded| BASE64.decode(encoded.as_bytes()).ok()) else { return Ok(false) };

        Ok(match route {
            ProbeRoute::Encrypt => self.check_ciphertext(&result).unwrap_or(false),
            ProbeRoute::Hmac | ProbeRoute::Sign => self.check_signature(&result),
        })
    }

    fn check_ciphertext(&self, ciphertext: &[u8]) -> Option<bool> {
        let Some(cipher) = self.key.as_transit_key() else {
            return Some(self.key.decrypt(ciphertext, OaepHash::KeyDefault).ok()?.expose() == PROBE);
        };

        let context = TransitContext { derivation: PROBE.to_vec(), associated_data: Vec::new() };
        Some(match self.old.convergent_encryption {
            true => cipher.encrypt(PROBE, &context, random::fresh_random_bytes()).ok()? == ciphertext,
            false => cipher.decrypt(ciphertext, &context).ok()?.expose() == PROBE,
        })
    }

    fn check_signature(&self, signature: &[u8]) -> bool {
        let algorithm = self.plan.algorithm;
        // Vault's default hash is SHA-256 for all curves.
        let scheme = SignatureScheme {
            hash: algorithm.prehash_algorithm().map(|_| HashAlgorithm::Sha256),
            padding: algorithm.has_several_schemes().then_some(SignaturePadding::Pkcs1),
        };
        self.key.verify(&SignInput::Data(PROBE.to_vec()), scheme, signature).is_ok()
    }
}
