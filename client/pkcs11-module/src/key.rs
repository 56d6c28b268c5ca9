//! The versions of signing keys, and their public keys.

use crate::mechanism::{Family, Hash, Mechanism, SHA256, SHA512};
use aws_lc_rs::signature::{self, EcdsaVerificationAlgorithm};
use claviger_client::v1::{self, Algorithm, KeyState, KeyVersionState};
use rustls_pki_types::{SubjectPublicKeyInfoDer, pem::PemObject};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};

#[derive(Clone, Copy)]
pub enum KeyKind {
    Ec(&'static Curve),
    Ed25519,
    /// An RSA key. `scheme` is set if the key's algorithm allows only one padding and one hash.
    Rsa {
        bits: usize,
        scheme: Option<(Family, &'static Hash)>,
    },
}

pub struct Curve {
    /// The curve's object identifier, in DER.
    pub oid: &'static [u8],
    pub order_bytes: usize,
    /// The length of the digest that the nodes expect by default.
    pub digest_bytes: usize,
    pub verifier: &'static EcdsaVerificationAlgorithm,
}

const P256: Curve = Curve {
    oid: &[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7],
    order_bytes: 32,
    digest_bytes: 32,
    verifier: &signature::ECDSA_P256_SHA256_FIXED,
};
const P384: Curve = Curve {
    oid: &[6, 5, 0x2b, 0x81, 4, 0, 0x22],
    order_bytes: 48,
    digest_bytes: 48,
    verifier: &signature::ECDSA_P384_SHA384_FIXED,
};
const P521: Curve = Curve {
    oid: &[6, 5, 0x2b, 0x81, 4, 0, 0x23],
    order_bytes: 66,
    digest_bytes: 64,
    verifier: &signature::ECDSA_P521_SHA512_FIXED,
};
const SECP256K1: Curve = Curve {
    oid: &[6, 5, 0x2b, 0x81, 4, 0, 0x0a],
    order_bytes: 32,
    digest_bytes: 32,
    verifier: &signature::ECDSA_P256K1_SHA256_FIXED,
};

impl KeyKind {
    /// Returns None if the module cannot sign with keys of this algorithm.
    fn from_algorithm(algorithm: Algorithm) -> Option<KeyKind> {
        let rsa = |bits, scheme| KeyKind::Rsa { bits, scheme };
        Some(match algorithm {
            Algorithm::EcSignEd25519 => KeyKind::Ed25519,
            Algorithm::EcSignP256Sha256 => KeyKind::Ec(&P256),
            Algorithm::EcSignP384Sha384 => KeyKind::Ec(&P384),
            Algorithm::EcSignP521Sha512 => KeyKind::Ec(&P521),
            Algorithm::EcSignSecp256k1Sha256 => KeyKind::Ec(&SECP256K1),
            Algorithm::RsaSign2048 => rsa(2048, None),
            Algorithm::RsaSign3072 => rsa(3072, None),
            Algorithm::RsaSign4096 => rsa(4096, None),
            Algorithm::RsaSignPss2048Sha256 => rsa(2048, Some((Family::RsaPss, &SHA256))),
            Algorithm::RsaSignPss3072Sha256 => rsa(3072, Some((Family::RsaPss, &SHA256))),
            Algorithm::RsaSignPss4096Sha256 => rsa(4096, Some((Family::RsaPss, &SHA256))),
            Algorithm::RsaSignPss4096Sha512 => rsa(4096, Some((Family::RsaPss, &SHA512))),
            Algorithm::RsaSignPkcs12048Sha256 => rsa(2048, Some((Family::RsaPkcs1, &SHA256))),
            Algorithm::RsaSignPkcs13072Sha256 => rsa(3072, Some((Family::RsaPkcs1, &SHA256))),
            Algorithm::RsaSignPkcs14096Sha256 => rsa(4096, Some((Family::RsaPkcs1, &SHA256))),
            Algorithm::RsaSignPkcs14096Sha512 => rsa(4096, Some((Family::RsaPkcs1, &SHA512))),
            _ => return None,
        })
    }

    pub fn allows(self, mechanism: &Mechanism) -> bool {
        match self {
            KeyKind::Ec(_) => mechanism.family == Family::Ecdsa,
            KeyKind::Ed25519 => mechanism.family == Family::Eddsa,
            KeyKind::Rsa { scheme: None, .. } => matches!(mechanism.family, Family::RsaPkcs1 | Family::RsaPss),
            KeyKind::Rsa { scheme: Some((family, hash)), .. } => {
                mechanism.family == family && mechanism.hash.is_none_or(|wanted| wanted == hash)
            }
        }
    }

    pub fn signature_bytes(self) -> usize {
        match self {
            KeyKind::Ec(curve) => 2 * curve.order_bytes,
            KeyKind::Ed25519 => 64,
            KeyKind::Rsa { bits, .. } => bits / 8,
        }
    }
}

/// One version of a key, as it was last listed. Key names are never reused, so a label always refers to the same public key.
pub struct KeyVersion {
    /// `tenants/{tenant}/keys/{key}`
    pub name: String,
    pub number: u32,
    /// The PKCS #11 label. For a key named `web`, it is `web` for version 1 and `web@2` for version 2.
    pub label: String,
    /// The key's ID, followed by the version's number.
    pub id: Vec<u8>,
    pub algorithm: Algorithm,
    pub kind: KeyKind,
    /// False while the key or the version is disabled or retired.
    pub can_sign: bool,
    pub is_imported: bool,
    pub is_exportable: bool,
}

impl KeyVersion {
    /// Returns the versions up to the primary version, except destroyed ones. The list is empty if the module cannot sign with the key.
    pub fn list(key: &v1::Key) -> Vec<KeyVersion> {
        let Some(kind) = KeyKind::from_algorithm(key.algorithm()) else { return Vec::new() };
        let short_name = key.name.rsplit('/').next().unwrap_or_default();

        let is_listed = |version: &&v1::KeyVersion| {
            version.number <= key.primary_version && version.state() != KeyVersionState::Destroyed
        };
        let convert = |version: &v1::KeyVersion| KeyVersion {
            name: key.name.clone(),
            number: version.number,
            label: if version.number == 1 { short_name.into() } else { format!("{short_name}@{}", version.number) },
            id: [&key.id[..], &version.number.to_be_bytes()].concat(),
            algorithm: key.algorithm(),
            kind,
            can_sign: key.state() != KeyState::Disabled
                && version.number >= key.min_decrypt_version
                && matches!(version.state(), KeyVersionState::Enabled | KeyVersionState::Unspecified),
            is_imported: version.imported
                || key.hsm_objects.iter().any(|one| one.version == version.number && one.attached),
            is_exportable: key.exportable,
        };

        key.versions.iter().filter(is_listed).map(convert).collect()
    }

    /// Returns the algorithm's name as the command line writes it, such as `rsa_sign_2048`.
    pub fn algorithm_name(&self) -> String {
        self.algorithm.as_str_name().trim_start_matches("ALGORITHM_").to_ascii_lowercase()
    }
}

pub struct PublicKey {
    /// The SubjectPublicKeyInfo, in DER.
    pub info: Vec<u8>,
    /// The public key without the algorithm identifier. For an elliptic-curve key, this is the point.
    pub raw: Vec<u8>,
    pub rsa: Option<RsaNumbers>,
}

/// The numbers of an RSA public key, in big-endian order and without leading zeros.
pub struct RsaNumbers {
    pub modulus: Vec<u8>,
    pub exponent: Vec<u8>,
}

impl PublicKey {
    pub fn from_pem(pem: &str) -> Option<PublicKey> {
        let der = SubjectPublicKeyInfoDer::from_pem_slice(pem.as_bytes()).ok()?;
        let (_, info) = SubjectPublicKeyInfo::from_der(&der).ok()?;

        let unsigned = |number: &[u8]| number.iter().copied().skip_while(|byte| *byte == 0).collect();
        let rsa = match info.parsed() {
            Ok(x509_parser::public_key::PublicKey::RSA(key)) => {
                Some(RsaNumbers { modulus: unsigned(key.modulus), exponent: unsigned(key.exponent) })
            }
            _ => None,
        };
        Some(PublicKey { info: der.to_vec(), raw: info.subject_public_key.data.to_vec(), rsa })
    }
}
