//! The hash and the padding that a caller may choose for one operation, and which keys allow which choice.

use crate::algorithm::{Algorithm, Family, HashAlgorithm, RsaScheme};
use crate::error::InvalidRequest::{self, BadField};
use aws_lc_rs::signature::{self as sig, RsaPssSaltLength};

/// The hash and padding of a signature. If a field is None, the key's default is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SignatureScheme {
    pub hash: Option<HashAlgorithm>,
    pub padding: Option<SignaturePadding>,
}

/// MGF1 uses the same hash as the signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignaturePadding {
    Pkcs1,
    /// With a salt that is as long as the digest.
    Pss,
    /// With the longest salt that fits, which is the default of older OpenSSL.
    PssMaxSalt,
}

/// The hash for RSA-OAEP and its MGF1. The caller must say which hash to use. A node does not try both hashes in turn, because that
/// would reveal which of them failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OaepHash {
    KeyDefault,
    /// SHA-1 is allowed only for RSA keys whose callers may choose the hash and padding.
    Sha1,
}

impl SignatureScheme {
    /// Returns the scheme that is used if the caller chooses none. Both fields are None for algorithms that sign the data itself.
    pub fn default_for(algorithm: Algorithm) -> SignatureScheme {
        let padding = match algorithm.family() {
            Family::Rsa(RsaScheme::Pss, ..) => Some(SignaturePadding::Pss),
            Family::Rsa(RsaScheme::Pkcs1, ..) => Some(SignaturePadding::Pkcs1),
            _ => None,
        };
        SignatureScheme { hash: algorithm.prehash_algorithm(), padding }
    }

    /// Fills in the key's defaults, and refuses a choice that the key does not support. Every ECDSA key accepts every hash, because
    /// callers could resize any digest to fit the key anyway.
    pub fn complete_for(self, algorithm: Algorithm) -> Result<SignatureScheme, InvalidRequest> {
        let default = SignatureScheme::default_for(algorithm);
        let chosen = SignatureScheme { hash: self.hash.or(default.hash), padding: self.padding.or(default.padding) };

        match algorithm.family() {
            _ if chosen == default || algorithm.has_several_schemes() => Ok(chosen),
            Family::Ecdsa(_) | Family::Transit(..) | Family::TransitHmac => match chosen.padding {
                None => Ok(chosen),
                Some(_) => Err(BadField("scheme", "can have a padding or a salt length only for RSA keys")),
            },
            Family::Rsa(..) => Err(BadField(
                "scheme",
                "must match the hash and padding in the name of this key's algorithm; to choose them freely, use an \
                 RSA_SIGN_2048, _3072 or _4096 key",
            )),
            _ => Err(BadField("scheme", "is only for ECDSA and RSA keys")),
        }
    }

    /// Returns the RSA parameters for signing and for verifying. Returns None unless both the hash and the padding are set.
    pub(super) fn rsa_parameters(self) -> Option<(&'static dyn sig::RsaEncoding, &'static sig::RsaParameters)> {
        use HashAlgorithm::{Sha256, Sha384, Sha512};
        use SignaturePadding::{Pkcs1, Pss, PssMaxSalt};
        const MAX: RsaPssSaltLength = RsaPssSaltLength::Max;

        Some(match (self.padding?, self.hash?) {
            (Pkcs1, Sha256) => (&sig::RSA_PKCS1_SHA256, &sig::RSA_PKCS1_2048_8192_SHA256),
            (Pkcs1, Sha384) => (&sig::RSA_PKCS1_SHA384, &sig::RSA_PKCS1_2048_8192_SHA384),
            (Pkcs1, Sha512) => (&sig::RSA_PKCS1_SHA512, &sig::RSA_PKCS1_2048_8192_SHA512),
            (Pss, Sha256) => (&sig::RSA_PSS_SHA256, &sig::RSA_PSS_2048_8192_SHA256),
            (Pss, Sha384) => (&sig::RSA_PSS_SHA384, &sig::RSA_PSS_2048_8192_SHA384),
            (Pss, Sha512) => (&sig::RSA_PSS_SHA512, &sig::RSA_PSS_2048_8192_SHA512),
            (PssMaxSalt, Sha256) => (
                &const { sig::RSA_PSS_SHA256.with_pss_salt_length(MAX) },
                &const { sig::RSA_PSS_2048_8192_SHA256.with_pss_salt_length(MAX) },
            ),
            (PssMaxSalt, Sha384) => (
                &const { sig::RSA_PSS_SHA384.with_pss_salt_length(MAX) },
                &const { sig::RSA_PSS_2048_8192_SHA384.with_pss_salt_length(MAX) },
            ),
            (PssMaxSalt, Sha512) => (
                &const { sig::RSA_PSS_SHA512.with_pss_salt_length(MAX) },
                &const { sig::RSA_PSS_2048_8192_SHA512.with_pss_salt_length(MAX) },
            ),
        })
    }
}
