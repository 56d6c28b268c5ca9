//! Determines the hash and the padding for a sign or verify request.
//!
//! Vault takes the hash and the padding from the request. Some Claviger keys support only one hash and one padding. Such a key
//! rejects a request that asks for a different hash or padding, either explicitly or through Vault's defaults. Otherwise the
//! caller's verifiers would reject the signature.

use crate::fields::RequestFields;
use claviger_core::algorithm::HashAlgorithm::{self, Sha256, Sha384, Sha512};
use claviger_core::algorithm::{Algorithm, Family, Purpose, RsaScheme};
use claviger_core::crypto::private::SignInput;
use claviger_core::crypto::scheme::{SignaturePadding, SignatureScheme};
use claviger_core::error::InvalidRequest::{self, BadField};

const DEFAULT_HASH: &str = "sha2-256";
const BAD_DIGEST: InvalidRequest =
    BadField("input", "must be a digest if prehashed is set: use the chosen hash algorithm, and base64");

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SignatureRoute {
    Sign,
    Hmac,
    Verify,
}

pub struct SigningKey {
    pub algorithm: Algorithm,
    /// True if the key must produce the same output as Vault does for the same request.
    pub is_from_vault: bool,
    /// True if using the key needs neither a worker thread nor the HSM.
    pub is_fast: bool,
    /// The key's `min_encryption_version`.
    pub min_version: u32,
}

/// The fields that hold for all items of a request.
pub struct SignatureOptions {
    route: SignatureRoute,
    hash_in_path: Option<String>,
    hash_algorithm: Option<String>,
    /// The field `algorithm`, which also names a hash.
    algorithm: Option<String>,
    /// None means the key's own padding.
    padding: Option<String>,
    salt_length: String,
    prehashed: bool,
    /// If true, ECDSA signatures use the JWS format, and all signatures use URL-safe base64.
    pub is_jws: bool,
    /// 0 means the primary version.
    pub version: u32,
}

impl SignatureOptions {
    /// Parses the options of a request. Missing fields get the same defaults as in Vault.
    pub fn parse(
        route: SignatureRoute,
        hash_in_path: Option<&str>,
        fields: &mut RequestFields,
    ) -> Result<Self, InvalidRequest> {
        let mut options = SignatureOptions {
            route,
            hash_in_path: hash_in_path.map(String::from),
            hash_algorithm: fields.take_word("hash_algorithm")?,
            algorithm: fields.take_word("algorithm")?,
            // Use the default padding only for signing. cosign names the padding when it signs, but not when it verifies.
            padding: (route == SignatureRoute::Sign).then(|| "pss".into()),
            salt_length: "auto".into(),
            prehashed: false,
            is_jws: false,
            version: 0,
        };

        if route != SignatureRoute::Verify {
            options.version = fields.take_number("key_version")?.unwrap_or(0);
        }
        if route != SignatureRoute::Hmac {
            options.padding = fields.take_word("signature_algorithm")?.or(options.padding);
            options.salt_length = fields.take_word("salt_length")?.unwrap_or(options.salt_length);
            options.prehashed = fields.take_bool("prehashed")?.unwrap_or(false);
            options.is_jws = match fields.take_word("marshaling_algorithm")?.as_deref() {
                None | Some("asn1") => false,
                Some("jws") => true,
                Some(_) => return Err(BadField("marshaling_algorithm", "must be asn1 or jws")),
            };
        }
        Ok(options)
    }

    /// Returns a warning if the request sets an option that the caller may rely on, but that has no effect with this key.
    pub fn ignored_options_warning(&self, key: &SigningKey) -> Option<String> {
        if self.prehashed && key.algorithm.prehash_algorithm().is_none() {
            return Some("prehashed was ignored, as in Vault: this key takes the input as the message".into());
        }

        let ignores_hash = self.hash_name(key, None) != self.requested_hash();
        ignores_hash.then(|| "hash_algorithm was ignored, as in Vault: set the field algorithm instead".into())
    }

    /// Returns the input to sign, and at least one scheme. Signing uses the first scheme, and `verify` tries all of them.
    /// `mac_bytes` is the length of the HMAC to verify, if any.
    pub fn prepare(
        &self,
        key: &SigningKey,
        input: Vec<u8>,
        mac_bytes: Option<usize>,
    ) -> Result<(SignInput, Vec<SignatureScheme>), InvalidRequest> {
        let algorithm = key.algorithm;
        let is_mac = self.route == SignatureRoute::Hmac || mac_bytes.is_some();

        // Clients also send a hash for Ed25519 and a padding for ECDSA. Ignore these values, as Vault does.
        let Some(own_hash) = find_own_hash(algorithm, is_mac)? else {
            if self.prehashed && algorithm.family() != Family::Ed25519 {
                return Err(BadField(
                    "prehashed",
                    "is only for ECDSA and RSA keys: send the data itself instead of a digest",
                ));
            }
            return Ok((SignInput::Data(input), vec![SignatureScheme::default()]));
        };

        let is_digest = self.prehashed && !is_mac;
        if is_digest && key.is_from_vault && matches!(algorithm.family(), Family::Ecdsa(_)) {
            return Ok((SignInput::Digest(fit_ecdsa_digest(&input, own_hash)?), vec![SignatureScheme::default()]));
        }

        let hash = choose_hash(self.hash_name(key, mac_bytes), algorithm, own_hash)?;
        if is_digest && input.len() != digest_bytes(hash) {
            return Err(BAD_DIGEST);
        }

        let paddings = self.choose_paddings(key, digest_bytes(hash))?;
        let hash = (!is_mac || algorithm.is_transit()).then_some(hash);
        let schemes = paddings.into_iter().map(|padding| SignatureScheme { hash, padding }).collect();
        Ok((if is_digest { SignInput::Digest(input) } else { SignInput::Data(input) }, schemes))
    }

    fn requested_hash(&self) -> &str {
        let named = self.hash_in_path.as_ref().or(self.hash_algorithm.as_ref()).or(self.algorithm.as_ref());
        named.map_or(DEFAULT_HASH, String::as_str)
    }

    /// Vault's `hmac` route ignores `hash_algorithm`, but Claviger 0.5.0 used it. `verify` accepts HMACs made either way, and tells
    /// them apart by their length.
    fn hash_name(&self, key: &SigningKey, mac_bytes: Option<usize>) -> &str {
        let of_vault = self.hash_in_path.as_ref().or(self.algorithm.as_ref()).map_or(DEFAULT_HASH, String::as_str);
        let fits_mac = mac_bytes.is_some() && parse_hash(of_vault).map(digest_bytes) == mac_bytes;

        if key.is_from_vault && (self.route == SignatureRoute::Hmac || fits_mac) {
            of_vault
        } else {
            self.requested_hash()
        }
    }

    /// With `auto`, Vault signs with the longest salt. Claviger's own keys use a salt as long as the digest, which more verifiers accept.
    fn choose_paddings(
        &self,
        key: &SigningKey,
        digest_bytes: usize,
    ) -> Result<Vec<Option<SignaturePadding>>, InvalidRequest> {
        use SignaturePadding::{Pkcs1, Pss, PssMaxSalt};

        let Family::Rsa(own, bits, _) = key.algorithm.family() else { return Ok(vec![None]) };
        let takes_all = key.algorithm.has_several_schemes();
        let salt = self.salt_length.to_ascii_lowercase();

        // In Go, the salt length 0 means `auto`, and -1 means `hash`.
        let is_automatic = salt == "auto" || salt == "0";
        let is_digest_salt = salt == "hash" || salt == "-1" || salt == digest_bytes.to_string();
        // RFC 8017 §9.1.1.
        let is_longest_salt = salt == (bits / 8 - digest_bytes - 2).to_string();

        let refuse = |problem| Err(BadField("signature_algorithm", problem));
        let paddings: &[SignaturePadding] = match (own, self.padding.as_deref()) {
            (RsaScheme::Pss, None | Some("pss")) => match takes_all {
                true if is_automatic && key.is_from_vault => &[PssMaxSalt, Pss],
                true if is_automatic => &[Pss, PssMaxSalt],
                true if is_longest_salt => &[PssMaxSalt],
                _ if is_automatic || is_digest_salt => &[Pss],
                _ => return Err(BadField("salt_length", "must be auto or hash")),
            },
            (_, None | Some("pkcs1v15")) if takes_all || own == RsaScheme::Pkcs1 => &[Pkcs1],
            _ if takes_all => return refuse("must be pss or pkcs1v15"),
            (RsaScheme::Pss, _) => {
                return refuse(
                    "must be pss for this key; for pkcs1v15, create a key of a type such as RSA_SIGN_PKCS1_2048_SHA256, or RSA_SIGN_2048 for both",
                );
            }
            _ => return refuse("must be pkcs1v15 for this key; for pss, create a key of a type such as RSA_SIGN_2048"),
        };
        Ok(paddings.iter().copied().map(Some).collect())
    }
}

/// Returns the hash of the key's algorithm, or None if the key signs the data directly.
fn find_own_hash(algorithm: Algorithm, is_mac: bool) -> Result<Option<HashAlgorithm>, InvalidRequest> {
    let problem = match (algorithm.family(), is_mac) {
        (Family::Hmac(hash), true) => return Ok(Some(hash)),
        (Family::Transit(..) | Family::TransitHmac, true) => return Ok(Some(Sha256)),
        (Family::Transit(..), false) => {
            "does not sign: use the path hmac, and send the result to verify in the field hmac"
        }
        (Family::Hmac(_) | Family::TransitHmac, false) => {
            "is of type hmac: use the path hmac, and send the result to verify in the field hmac"
        }
        (_, true) => "must be of type hmac, or an imported AES or ChaCha20 key: other keys have no HMAC key",
        (_, false) => return algorithm.check_purpose(Purpose::Sign).map(|()| algorithm.prehash_algorithm()),
    };
    Err(BadField("the key", problem))
}

fn parse_hash(name: &str) -> Option<HashAlgorithm> {
    match name {
        "sha2-256" => Some(Sha256),
        "sha2-384" => Some(Sha384),
        "sha2-512" => Some(Sha512),
        _ => None,
    }
}

fn digest_bytes(hash: HashAlgorithm) -> usize {
    match hash {
        Sha256 => 32,
        Sha384 => 48,
        Sha512 => 64,
    }
}

fn choose_hash(name: &str, algorithm: Algorithm, own: HashAlgorithm) -> Result<HashAlgorithm, InvalidRequest> {
    let takes_all =
        algorithm.has_several_schemes() || algorithm.is_transit() || matches!(algorithm.family(), Family::Ecdsa(_));

    parse_hash(name).filter(|hash| takes_all || *hash == own).ok_or(match (algorithm.family(), own) {
        _ if algorithm.is_transit() => BadField("algorithm", "must be sha2-256, sha2-384 or sha2-512"),
        _ if takes_all => BadField("hash_algorithm", "must be sha2-256, sha2-384 or sha2-512"),
        (Family::Rsa(..), Sha512) => BadField(
            "hash_algorithm",
            "must be sha2-512 for this key; the type RSA_SIGN_4096 also accepts other hashes",
        ),
        (Family::Rsa(..), _) => BadField(
            "hash_algorithm",
            "must be sha2-256 for this key; a type such as RSA_SIGN_2048 also accepts other hashes",
        ),
        (_, Sha256) => BadField("algorithm", "must be sha2-256 for this key"),
        (_, Sha384) => BadField("algorithm", "must be sha2-384 for this key"),
        (_, Sha512) => BadField("algorithm", "must be sha2-512 for this key"),
    })
}

/// Pads or truncates a digest, because Vault signs a digest of any length, whichever hash the request names. ECDSA reads the digest
/// as a number, and ignores the bits beyond the length of the curve's order (FIPS 186-5 §6.4.1). For P-521, a digest of more than
/// 512 bits is rejected: truncating it to 512 bits, our longest digest, would drop bits that ECDSA uses.
fn fit_ecdsa_digest(digest: &[u8], own: HashAlgorithm) -> Result<Vec<u8>, InvalidRequest> {
    let length = digest_bytes(own);
    if digest.is_empty() || (own == Sha512 && digest.len() > length) {
        return Err(BAD_DIGEST);
    }

    let mut fitted = vec![0; length.saturating_sub(digest.len())];
    fitted.extend(digest.iter().take(length));
    Ok(fitted)
}
