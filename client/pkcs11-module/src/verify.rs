//! Verifies a signature locally with the key's public key. The signature is not sent to a node.

use crate::error::Result;
use crate::key::{KeyKind, PublicKey};
use crate::mechanism::{Family, HASHES, SHA256, SHA384};
use crate::sign::SignRequest;
use aws_lc_rs::digest::Digest;
use aws_lc_rs::signature::{self, RsaParameters, UnparsedPublicKey, VerificationAlgorithm};
use claviger_client::v1::{SaltLength, SignaturePadding};
use cryptoki_sys::*;

/// Verifies `signature` over the input in `request`. The request has the same form as a signing request to a node.
pub fn verify(kind: KeyKind, public_key: &PublicKey, request: &SignRequest, signature: &[u8]) -> Result<()> {
    if signature.len() != kind.signature_bytes() {
        return Err(CKR_SIGNATURE_LEN_RANGE.into());
    }

    let SignRequest { message: request, scheme } = request;
    let digest = request.digest.as_deref().unwrap_or_default();
    let hash = HASHES.into_iter().find(|hash| hash.digest_bytes() == digest.len());

    let algorithm: &'static dyn VerificationAlgorithm = match (kind, hash) {
        (KeyKind::Ed25519, _) => &signature::ED25519,
        (KeyKind::Ec(curve), _) => curve.verifier,
        (KeyKind::Rsa { scheme: own, .. }, Some(hash)) => {
            let is_pss = scheme.is_some_and(|scheme| scheme.padding() == SignaturePadding::Pss)
                || own.is_some_and(|(family, _)| family == Family::RsaPss);
            let has_longest_salt = scheme.is_some_and(|scheme| scheme.salt_length() == SaltLength::Max);

            let [with_sha256, with_sha384, with_sha512] = choose_rsa_verifiers(is_pss, has_longest_salt);
            match hash {
                _ if *hash == SHA256 => with_sha256,
                _ if *hash == SHA384 => with_sha384,
                _ => with_sha512,
            }
        }
        (KeyKind::Rsa { .. }, None) => return Err(CKR_DATA_LEN_RANGE.into()),
    };

    let key = UnparsedPublicKey::new(algorithm, &public_key.info);
    let verified = match hash {
        Some(hash) => {
            Digest::import_less_safe(digest, hash.algorithm).and_then(|digest| key.verify_digest(&digest, signature))
        }
        None => key.verify(request.data.as_deref().unwrap_or_default(), signature),
    };
    verified.map_err(|_| CKR_SIGNATURE_INVALID.into())
}

/// Returns the verifiers for SHA-256, SHA-384 and SHA-512, in this order.
fn choose_rsa_verifiers(is_pss: bool, has_longest_salt: bool) -> [&'static RsaParameters; 3] {
    use signature::*;
    const LONGEST: RsaPssSaltLength = RsaPssSaltLength::Max;

    match (is_pss, has_longest_salt) {
        (false, _) => [&RSA_PKCS1_2048_8192_SHA256, &RSA_PKCS1_2048_8192_SHA384, &RSA_PKCS1_2048_8192_SHA512],
        (true, false) => [&RSA_PSS_2048_8192_SHA256, &RSA_PSS_2048_8192_SHA384, &RSA_PSS_2048_8192_SHA512],
        (true, true) => [
            &const { RSA_PSS_2048_8192_SHA256.with_pss_salt_length(LONGEST) },
            &const { RSA_PSS_2048_8192_SHA384.with_pss_salt_length(LONGEST) },
            &const { RSA_PSS_2048_8192_SHA512.with_pss_salt_length(LONGEST) },
        ],
    }
}
