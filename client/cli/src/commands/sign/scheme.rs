//! The options of `sign` and `verify` that choose hash and padding.

use clap::{Args, ValueEnum};
use claviger_client::{message, v1};
use claviger_core::algorithm::{Algorithm, HashAlgorithm};

/// A signature's scheme.
#[derive(Args)]
pub struct SchemeArgs {
    /// The hash, for ECDSA keys and for rsa_sign_2048, _3072 and _4096 [default: the key's own, or sha256].
    #[arg(long, value_name = "ALGORITHM", ignore_case = true)]
    hash: Option<HashArg>,
    /// The padding, for rsa_sign_2048, _3072 and _4096 [default: pss].
    #[arg(long, value_name = "KIND", ignore_case = true)]
    padding: Option<PaddingArg>,
    /// The length of the salt in PSS, for those keys [default: digest].
    #[arg(long, value_name = "KIND", ignore_case = true)]
    salt_length: Option<SaltLengthArg>,
}

#[derive(Clone, Copy, ValueEnum)]
enum HashArg {
    #[value(alias = "sha-256")]
    Sha256 = v1::SignatureHash::Sha256 as isize,
    #[value(alias = "sha-384")]
    Sha384 = v1::SignatureHash::Sha384 as isize,
    #[value(alias = "sha-512")]
    Sha512 = v1::SignatureHash::Sha512 as isize,
}

#[derive(Clone, Copy, ValueEnum)]
enum PaddingArg {
    #[value(alias = "pkcs1v15")]
    Pkcs1 = v1::SignaturePadding::Pkcs1 as isize,
    Pss = v1::SignaturePadding::Pss as isize,
}

#[derive(Clone, Copy, ValueEnum)]
enum SaltLengthArg {
    Digest = v1::SaltLength::Digest as isize,
    Max = v1::SaltLength::Max as isize,
}

impl SchemeArgs {
    /// Returns the hash to sign with. Returns None if the algorithm signs the data itself instead of a digest.
    pub fn hash_for(&self, algorithm: Algorithm) -> Option<HashAlgorithm> {
        algorithm.prehash_algorithm().map(|own| match self.hash {
            None => own,
            Some(HashArg::Sha256) => HashAlgorithm::Sha256,
            Some(HashArg::Sha384) => HashAlgorithm::Sha384,
            Some(HashArg::Sha512) => HashAlgorithm::Sha512,
        })
    }

    /// Returns None if no option is set. The command can then use the calls that older nodes support.
    pub fn to_proto(&self) -> Option<v1::SignatureScheme> {
        let scheme = message!(v1::SignatureScheme {
            hash: self.hash.map_or(0, |hash| hash as i32),
            padding: self.padding.map_or(0, |padding| padding as i32),
            salt_length: self.salt_length.map_or(0, |length| length as i32),
        });
        (scheme != v1::SignatureScheme::default()).then_some(scheme)
    }
}
