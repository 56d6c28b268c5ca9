//! The signing mechanisms, and their hash functions.

use aws_lc_rs::digest;
use claviger_client::v1::SignatureHash;
use cryptoki_sys::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    Ecdsa,
    Eddsa,
    RsaPkcs1,
    RsaPss,
}

#[derive(Clone, Copy)]
pub struct Mechanism {
    pub id: CK_MECHANISM_TYPE,
    pub family: Family,
    /// The hash function that the module applies to the input. None if the module does not hash the input.
    pub hash: Option<&'static Hash>,
}

pub const MECHANISMS: [Mechanism; 13] = [
    Mechanism { id: CKM_ECDSA, family: Family::Ecdsa, hash: None },
    Mechanism { id: CKM_ECDSA_SHA256, family: Family::Ecdsa, hash: Some(&SHA256) },
    Mechanism { id: CKM_ECDSA_SHA384, family: Family::Ecdsa, hash: Some(&SHA384) },
    Mechanism { id: CKM_ECDSA_SHA512, family: Family::Ecdsa, hash: Some(&SHA512) },
    Mechanism { id: CKM_EDDSA, family: Family::Eddsa, hash: None },
    Mechanism { id: CKM_RSA_PKCS, family: Family::RsaPkcs1, hash: None },
    Mechanism { id: CKM_SHA256_RSA_PKCS, family: Family::RsaPkcs1, hash: Some(&SHA256) },
    Mechanism { id: CKM_SHA384_RSA_PKCS, family: Family::RsaPkcs1, hash: Some(&SHA384) },
    Mechanism { id: CKM_SHA512_RSA_PKCS, family: Family::RsaPkcs1, hash: Some(&SHA512) },
    Mechanism { id: CKM_RSA_PKCS_PSS, family: Family::RsaPss, hash: None },
    Mechanism { id: CKM_SHA256_RSA_PKCS_PSS, family: Family::RsaPss, hash: Some(&SHA256) },
    Mechanism { id: CKM_SHA384_RSA_PKCS_PSS, family: Family::RsaPss, hash: Some(&SHA384) },
    Mechanism { id: CKM_SHA512_RSA_PKCS_PSS, family: Family::RsaPss, hash: Some(&SHA512) },
];

#[derive(Debug, PartialEq, Eq)]
pub struct Hash {
    pub name: &'static str,
    pub algorithm: &'static digest::Algorithm,
    pub in_request: SignatureHash,
    /// The values of `hashAlg` and `mgf` in PSS parameters.
    pub in_pss: (CK_MECHANISM_TYPE, CK_RSA_PKCS_MGF_TYPE),
    /// The last number (x) of the hash function's object identifier, 2.16.840.1.101.3.4.2.x.
    oid_suffix: u8,
}

pub const SHA256: Hash = Hash {
    name: "SHA-256",
    algorithm: &digest::SHA256,
    in_request: SignatureHash::Sha256,
    in_pss: (CKM_SHA256, CKG_MGF1_SHA256),
    oid_suffix: 1,
};
pub const SHA384: Hash = Hash {
    name: "SHA-384",
    algorithm: &digest::SHA384,
    in_request: SignatureHash::Sha384,
    in_pss: (CKM_SHA384, CKG_MGF1_SHA384),
    oid_suffix: 2,
};
pub const SHA512: Hash = Hash {
    name: "SHA-512",
    algorithm: &digest::SHA512,
    in_request: SignatureHash::Sha512,
    in_pss: (CKM_SHA512, CKG_MGF1_SHA512),
    oid_suffix: 3,
};
pub const HASHES: [&Hash; 3] = [&SHA256, &SHA384, &SHA512];

impl Hash {
    pub fn digest_bytes(&self) -> usize {
        self.algorithm.output_len()
    }

    /// The bytes of a DigestInfo before the digest (RFC 8017 §9.2, note 1).
    pub fn digest_info_prefix(&self) -> [u8; 19] {
        let length = self.digest_bytes() as u8;
        [0x30, 17 + length, 0x30, 13, 6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, self.oid_suffix, 5, 0, 4, length]
    }
}
