//! Verifies the signatures of JWTs (RFC 7518 §3, RFC 8037). The stored key determines which algorithms are allowed, so a token
//! cannot select `none` or an HMAC algorithm.

use crate::credential::{IssuerKey, IssuerKeyType};
use aws_lc_rs::signature::{self as lc, ParsedPublicKey, RsaParameters, RsaPublicKeyComponents, VerificationAlgorithm};

const RSA_BITS: std::ops::RangeInclusive<usize> = 2_048..=8_192;

fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &lc::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &lc::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &lc::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &lc::RSA_PSS_2048_8192_SHA256,
        "PS384" => &lc::RSA_PSS_2048_8192_SHA384,
        "PS512" => &lc::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

/// Returns None if `algorithm` does not match the key's curve.
fn parse_curve_key(key: &IssuerKey, algorithm: &str) -> Option<ParsedPublicKey> {
    let verifier: &'static dyn VerificationAlgorithm = match (key.key_type, algorithm, key.public.len()) {
        (IssuerKeyType::P256, "ES256", 65) => &lc::ECDSA_P256_SHA256_FIXED,
        (IssuerKeyType::P384, "ES384", 97) => &lc::ECDSA_P384_SHA384_FIXED,
        (IssuerKeyType::Ed25519, "EdDSA" | "Ed25519", 32) => &lc::ED25519,
        _ => return None,
    };
    ParsedPublicKey::new(verifier, &key.public).ok()
}

/// True if the key is well formed, strong enough, and fits its own `alg`.
pub fn is_usable_key(key: &IssuerKey) -> bool {
    let fits = |algorithm: &str| match key.key_type {
        IssuerKeyType::Rsa => {
            let bits = key.public.first().map_or(0, |first| key.public.len() * 8 - first.leading_zeros() as usize);
            let has_odd_exponent = key.exponent.last().is_some_and(|last| last % 2 == 1) && key.exponent != [1];
            RSA_BITS.contains(&bits) && has_odd_exponent && rsa_parameters(algorithm).is_some()
        }
        _ => parse_curve_key(key, algorithm).is_some(),
    };
    if key.algorithm.is_empty() {
        ["RS256", "ES256", "ES384", "EdDSA"].into_iter().any(fits)
    } else {
        fits(&key.algorithm)
    }
}

/// True if `signature` is a valid signature of `message` for `key`. `algorithm` is the `alg` value from the token's header.
pub fn verify(key: &IssuerKey, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
    if !key.algorithm.is_empty() && key.algorithm != algorithm {
        return false;
    }
    match key.key_type {
        IssuerKeyType::Rsa => rsa_parameters(algorithm).is_some_and(|parameters| {
            RsaPublicKeyComponents { n: &key.public, e: &key.exponent }.verify(parameters, message, signature).is_ok()
        }),
        _ => parse_curve_key(key, algorithm).is_some_and(|public| public.verify_sig(message, signature).is_ok()),
    }
}
