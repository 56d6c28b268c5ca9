//! Maps Vault's key types to Claviger's algorithms.

use claviger_core::algorithm::{Algorithm, Family, HashAlgorithm, RsaScheme, TransitCipher, TransitMode};
use claviger_core::error::InvalidRequest::{self, BadField};

/// In Vault, an RSA key supports every signature scheme. The RSA algorithms in this table support only Vault's default scheme,
/// because Claviger 0.3.0 clients cannot sign with keys that have several schemes.
const TYPES: [(&str, Algorithm); 9] = [
    ("aes256-gcm96", Algorithm::Aes256Gcm),
    ("ed25519", Algorithm::EcSignEd25519),
    ("ecdsa-p256", Algorithm::EcSignP256Sha256),
    ("ecdsa-p384", Algorithm::EcSignP384Sha384),
    ("ecdsa-p521", Algorithm::EcSignP521Sha512),
    ("hmac", Algorithm::HmacSha256),
    ("rsa-2048", Algorithm::RsaSignPss2048Sha256),
    ("rsa-3072", Algorithm::RsaSignPss3072Sha256),
    ("rsa-4096", Algorithm::RsaSignPss4096Sha256),
];

/// Accepts Vault's key type names, and Claviger's names for the algorithms that Transit can use.
pub fn parse_key_type(name: &str) -> Result<Algorithm, InvalidRequest> {
    let vaults = TYPES.iter().find(|(known, _)| *known == name).map(|(_, algorithm)| *algorithm);
    let ours = || Algorithm::ALL.iter().copied().find(|algorithm| algorithm.as_str().eq_ignore_ascii_case(name));
    let is_served = |algorithm: &Algorithm| {
        matches!(algorithm.family(), Family::Aes | Family::Hmac(_)) || is_asymmetric_signing_key(*algorithm)
    };
    vaults.or_else(ours).filter(is_served).ok_or(BadField(
        "type",
        "must be aes256-gcm96, ed25519, ecdsa-p256, ecdsa-p384, ecdsa-p521, rsa-2048, rsa-3072, rsa-4096, hmac, or an algorithm of Claviger that \
         signs, such as RSA_SIGN_2048",
    ))
}

/// Returns the Vault-format algorithm for a tenant that migrated from Vault. Returns None if [`parse_key_type`] should be used instead.
pub fn find_vault_algorithm(name: &str, mode: TransitMode) -> Option<Algorithm> {
    let cipher = match name {
        "aes128-gcm96" => TransitCipher::Aes128Gcm,
        "aes256-gcm96" => TransitCipher::Aes256Gcm,
        "chacha20-poly1305" => TransitCipher::ChaCha20Poly1305,
        "hmac" => return Some(Algorithm::TransitHmac),
        "rsa-2048" => return Some(Algorithm::RsaSign2048),
        "rsa-3072" => return Some(Algorithm::RsaSign3072),
        "rsa-4096" => return Some(Algorithm::RsaSign4096),
        _ => return None,
    };
    Algorithm::ALL.iter().copied().find(|algorithm| algorithm.family() == Family::Transit(cipher, mode))
}

/// Returns Vault's name for the key type, or Claviger's name if Vault has none. Clients use the name to choose a public key parser.
pub fn key_type_name(algorithm: Algorithm) -> &'static str {
    if let Family::Transit(cipher, _) = algorithm.family() {
        return match cipher {
            TransitCipher::Aes128Gcm => "aes128-gcm96",
            TransitCipher::Aes256Gcm => "aes256-gcm96",
            TransitCipher::ChaCha20Poly1305 => "chacha20-poly1305",
        };
    }

    let is_alike = |known: Algorithm| match (known.family(), algorithm.family()) {
        (Family::Rsa(_, bits, _), Family::Rsa(_, other_bits, _)) => bits == other_bits && has_public_keys(algorithm),
        (Family::Hmac(_), Family::Hmac(_) | Family::TransitHmac) => true,
        _ => known == algorithm,
    };
    TYPES.iter().find(|(_, known)| is_alike(*known)).map_or(algorithm.as_str(), |(name, _)| name)
}

/// Returns the `name` field of a version's public key. For ECDSA, this is the curve name.
pub fn public_key_name(algorithm: Algorithm) -> &'static str {
    match algorithm.family() {
        Family::Ecdsa(curve) => curve.name(),
        _ => key_type_name(algorithm),
    }
}

/// Returns `key_size`, the size of a generated version in bytes. Only HMAC keys have it. An imported version can have a different size.
pub fn key_size_bytes(algorithm: Algorithm) -> Option<u32> {
    match algorithm.family() {
        Family::Hmac(HashAlgorithm::Sha256) | Family::TransitHmac => Some(32),
        Family::Hmac(HashAlgorithm::Sha384) => Some(48),
        Family::Hmac(HashAlgorithm::Sha512) => Some(64),
        _ => None,
    }
}

/// True if answers about the key list its public keys, as Vault's do.
pub fn has_public_keys(algorithm: Algorithm) -> bool {
    let is_vaults_oaep = matches!(algorithm.family(), Family::Rsa(RsaScheme::Oaep, _, HashAlgorithm::Sha256));
    is_vaults_oaep || is_asymmetric_signing_key(algorithm)
}

pub fn is_asymmetric_signing_key(algorithm: Algorithm) -> bool {
    matches!(
        algorithm.family(),
        Family::Ed25519 | Family::Ecdsa(_) | Family::MlDsa(_) | Family::Rsa(RsaScheme::Pss | RsaScheme::Pkcs1, ..)
    )
}
