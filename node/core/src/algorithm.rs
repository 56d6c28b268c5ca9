//! Key algorithms. A key's algorithm determines which operations the key supports.

use crate::codec::{Canonical, Malformed, Reader, Writer, labeled_enum};
use Family::*;
use HashAlgorithm::*;
use TransitMode::*;
use std::fmt;

/// Defines `Algorithm`. Each input line gives one algorithm's number (used in records and in `keys.proto`), name and parameters.
macro_rules! algorithms {
    ($($code:literal $variant:ident $word:literal $family:expr;)+) => {
        labeled_enum! {
            /// If Google Cloud KMS has the same algorithm, the name here matches Google's name.
            Algorithm { $($variant = $code $word),+ }
        }

        impl Algorithm {
            pub fn family(self) -> Family {
                match self { $(Algorithm::$variant => $family),+ }
            }
        }
    };
}

algorithms! {
    1  Aes256Gcm                "AES_256_GCM"                  Aes;
    2  HmacSha256               "HMAC_SHA256"                  Hmac(Sha256);
    3  HmacSha384               "HMAC_SHA384"                  Hmac(Sha384);
    4  HmacSha512               "HMAC_SHA512"                  Hmac(Sha512);
    5  EcSignEd25519            "EC_SIGN_ED25519"              Ed25519;
    6  EcSignP256Sha256         "EC_SIGN_P256_SHA256"          Ecdsa(Curve::P256);
    7  EcSignP384Sha384         "EC_SIGN_P384_SHA384"          Ecdsa(Curve::P384);
    8  PqSignMlDsa44            "PQ_SIGN_ML_DSA_44"            MlDsa(MlDsaSet::Set44);
    9  PqSignMlDsa65            "PQ_SIGN_ML_DSA_65"            MlDsa(MlDsaSet::Set65);
    10 PqSignMlDsa87            "PQ_SIGN_ML_DSA_87"            MlDsa(MlDsaSet::Set87);
    11 RsaSignPss2048Sha256     "RSA_SIGN_PSS_2048_SHA256"     Rsa(RsaScheme::Pss, 2048, Sha256);
    12 RsaSignPss3072Sha256     "RSA_SIGN_PSS_3072_SHA256"     Rsa(RsaScheme::Pss, 3072, Sha256);
    13 RsaSignPss4096Sha256     "RSA_SIGN_PSS_4096_SHA256"     Rsa(RsaScheme::Pss, 4096, Sha256);
    14 RsaSignPss4096Sha512     "RSA_SIGN_PSS_4096_SHA512"     Rsa(RsaScheme::Pss, 4096, Sha512);
    15 RsaSignPkcs12048Sha256   "RSA_SIGN_PKCS1_2048_SHA256"   Rsa(RsaScheme::Pkcs1, 2048, Sha256);
    16 RsaSignPkcs13072Sha256   "RSA_SIGN_PKCS1_3072_SHA256"   Rsa(RsaScheme::Pkcs1, 3072, Sha256);
    17 RsaSignPkcs14096Sha256   "RSA_SIGN_PKCS1_4096_SHA256"   Rsa(RsaScheme::Pkcs1, 4096, Sha256);
    18 RsaSignPkcs14096Sha512   "RSA_SIGN_PKCS1_4096_SHA512"   Rsa(RsaScheme::Pkcs1, 4096, Sha512);
    19 RsaDecryptOaep2048Sha256 "RSA_DECRYPT_OAEP_2048_SHA256" Rsa(RsaScheme::Oaep, 2048, Sha256);
    20 RsaDecryptOaep3072Sha256 "RSA_DECRYPT_OAEP_3072_SHA256" Rsa(RsaScheme::Oaep, 3072, Sha256);
    21 RsaDecryptOaep4096Sha256 "RSA_DECRYPT_OAEP_4096_SHA256" Rsa(RsaScheme::Oaep, 4096, Sha256);
    22 RsaDecryptOaep4096Sha512 "RSA_DECRYPT_OAEP_4096_SHA512" Rsa(RsaScheme::Oaep, 4096, Sha512);
    23 MlKem768                 "ML_KEM_768"                   MlKem768;
    24 MlKem1024                "ML_KEM_1024"                  MlKem1024;
    25 KemXwing                 "KEM_XWING"                    XWing;
    26 EcdhX25519               "ECDH_X25519"                  X25519;
    27 EcdhP256                 "ECDH_P256"                    Ecdh(Curve::P256);
    28 EcdhP384                 "ECDH_P384"                    Ecdh(Curve::P384);
    29 RsaOaep4096Sha256Aes256  "RSA_OAEP_4096_SHA256_AES_256" Rsa(RsaScheme::KeyWrap, 4096, Sha256);
    30 RsaSign2048              "RSA_SIGN_2048"                Rsa(RsaScheme::Pss, 2048, Sha256);
    31 RsaSign3072              "RSA_SIGN_3072"                Rsa(RsaScheme::Pss, 3072, Sha256);
    32 RsaSign4096              "RSA_SIGN_4096"                Rsa(RsaScheme::Pss, 4096, Sha256);
    33 RsaDecryptOaep2048       "RSA_DECRYPT_OAEP_2048"        Rsa(RsaScheme::Oaep, 2048, Sha256);
    34 RsaDecryptOaep3072       "RSA_DECRYPT_OAEP_3072"        Rsa(RsaScheme::Oaep, 3072, Sha256);
    35 RsaDecryptOaep4096       "RSA_DECRYPT_OAEP_4096"        Rsa(RsaScheme::Oaep, 4096, Sha256);
    36 EcSignP521Sha512         "EC_SIGN_P521_SHA512"          Ecdsa(Curve::P521);
    37 EcSignSecp256k1Sha256    "EC_SIGN_SECP256K1_SHA256"     Ecdsa(Curve::Secp256k1);

    38 TransitAes128Gcm                  "TRANSIT_AES_128_GCM"                  Transit(TransitCipher::Aes128Gcm, Plain);
    39 TransitAes128GcmDerived           "TRANSIT_AES_128_GCM_DERIVED"          Transit(TransitCipher::Aes128Gcm, Derived);
    40 TransitAes128GcmConvergent        "TRANSIT_AES_128_GCM_CONVERGENT"       Transit(TransitCipher::Aes128Gcm, Convergent);
    41 TransitAes256Gcm                  "TRANSIT_AES_256_GCM"                  Transit(TransitCipher::Aes256Gcm, Plain);
    42 TransitAes256GcmDerived           "TRANSIT_AES_256_GCM_DERIVED"          Transit(TransitCipher::Aes256Gcm, Derived);
    43 TransitAes256GcmConvergent        "TRANSIT_AES_256_GCM_CONVERGENT"       Transit(TransitCipher::Aes256Gcm, Convergent);
    44 TransitChacha20Poly1305           "TRANSIT_CHACHA20_POLY1305"            Transit(TransitCipher::ChaCha20Poly1305, Plain);
    45 TransitChacha20Poly1305Derived    "TRANSIT_CHACHA20_POLY1305_DERIVED"    Transit(TransitCipher::ChaCha20Poly1305, Derived);
    46 TransitChacha20Poly1305Convergent "TRANSIT_CHACHA20_POLY1305_CONVERGENT" Transit(TransitCipher::ChaCha20Poly1305, Convergent);
    47 TransitHmac                       "TRANSIT_HMAC"                         TransitHmac;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    Aes,
    Hmac(HashAlgorithm),
    Ed25519,
    Ecdsa(Curve),
    MlDsa(MlDsaSet),
    /// The `usize` is the modulus length in bits. The other two fields give the padding scheme and the hash. For keys whose callers may
    /// choose the padding and the hash, these two fields are only the defaults.
    Rsa(RsaScheme, usize, HashAlgorithm),
    MlKem768,
    MlKem1024,
    XWing,
    X25519,
    Ecdh(Curve),
    /// A cipher with the format of Vault's Transit engine. Each version also has an HMAC key.
    Transit(TransitCipher, TransitMode),
    /// A key of Vault Transit's type `hmac`. The same key works with every hash algorithm.
    TransitHmac,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransitCipher {
    Aes128Gcm,
    Aes256Gcm,
    ChaCha20Poly1305,
}

/// How a Transit key derives its encryption keys and nonces. The mode must never change, or the key could repeat a nonce. So the
/// mode is part of the algorithm instead of a key label, which callers can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransitMode {
    Plain,
    /// Each context has a key of its own.
    Derived,
    /// Like `Derived`, but equal plaintexts also give equal ciphertexts.
    Convergent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashAlgorithm {
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Curve {
    P256,
    P384,
    P521,
    Secp256k1,
}

impl Curve {
    /// Returns the length in bytes of a private key, of a point coordinate, and of each signature value (r and s).
    pub fn scalar_bytes(self) -> usize {
        match self {
            Curve::P256 | Curve::Secp256k1 => 32,
            Curve::P384 => 48,
            Curve::P521 => 66,
        }
    }

    /// Returns the curve's name in JOSE (RFC 7518 §6.2.1.1, RFC 8812 §3.1).
    pub fn name(self) -> &'static str {
        match self {
            Curve::P256 => "P-256",
            Curve::P384 => "P-384",
            Curve::P521 => "P-521",
            Curve::Secp256k1 => "secp256k1",
        }
    }
}

/// The parameter sets of FIPS 204 §4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MlDsaSet {
    Set44,
    Set65,
    Set87,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RsaScheme {
    Pss,
    Pkcs1,
    Oaep,
    /// Unwraps imported keys. It must never decrypt for a caller, because the caller could then read the imported keys.
    KeyWrap,
}

labeled_enum! {
    /// An operation that a key can be asked to perform. Each label completes the error message "this key cannot ...".
    Purpose {
        Encrypt = 1 "encrypt or decrypt",
        Envelope = 2 "make data keys, or encrypt more than 64 KiB",
        Sign = 3 "sign or verify",
        Decapsulate = 4 "decapsulate",
        PublicKey = 5 "give a public key",
        Unwrap = 6 "unwrap imported keys",
    }
}

impl Algorithm {
    pub fn from_number(number: i32) -> Option<Algorithm> {
        Algorithm::ALL.iter().copied().find(|algorithm| *algorithm as i32 == number)
    }

    /// True for the RSA keys whose callers may choose hash and padding.
    pub fn has_several_schemes(self) -> bool {
        use Algorithm::*;
        matches!(
            self,
            RsaSign2048 | RsaSign3072 | RsaSign4096 | RsaDecryptOaep2048 | RsaDecryptOaep3072 | RsaDecryptOaep4096
        )
    }

    /// True for the symmetric keys in the format of Vault's Transit engine.
    pub fn is_transit(self) -> bool {
        matches!(self.family(), Transit(..) | TransitHmac)
    }

    /// True if a key that is imported from Vault's Transit engine can have this algorithm.
    pub fn exists_in_vault(self) -> bool {
        match self.family() {
            Transit(..) | TransitHmac | Ed25519 => true,
            Ecdsa(curve) => curve != Curve::Secp256k1,
            Rsa(RsaScheme::Pss, ..) => self.has_several_schemes(),
            Rsa(RsaScheme::Oaep, _, hash) => hash == Sha256 && !self.has_several_schemes(),
            _ => false,
        }
    }

    pub fn is_wrapping_key(self) -> bool {
        self.purposes().contains(&Purpose::Unwrap)
    }

    /// True if outputs stay readable after a rotation, because each output names its key version in its header or Transit prefix.
    pub fn names_version_in_outputs(self) -> bool {
        self == Algorithm::Aes256Gcm || self.is_transit()
    }

    pub fn purposes(self) -> &'static [Purpose] {
        match self.family() {
            Aes => &[Purpose::Encrypt, Purpose::Envelope],
            Transit(..) => &[Purpose::Encrypt, Purpose::Sign],
            Hmac(_) | TransitHmac => &[Purpose::Sign],
            Ed25519 | Ecdsa(_) | MlDsa(_) | Rsa(RsaScheme::Pss | RsaScheme::Pkcs1, ..) => {
                &[Purpose::Sign, Purpose::PublicKey]
            }
            Rsa(RsaScheme::Oaep, ..) => &[Purpose::Encrypt, Purpose::PublicKey],
            Rsa(RsaScheme::KeyWrap, ..) => &[Purpose::Unwrap, Purpose::PublicKey],
            MlKem768 | MlKem1024 | XWing | X25519 | Ecdh(_) => &[Purpose::Decapsulate, Purpose::PublicKey],
        }
    }

    /// Returns the hash whose digest a caller may send instead of the data to sign, or None if the algorithm needs the data itself.
    pub fn prehash_algorithm(self) -> Option<HashAlgorithm> {
        match self.family() {
            Ecdsa(Curve::P256 | Curve::Secp256k1) => Some(Sha256),
            Ecdsa(Curve::P384) => Some(Sha384),
            Ecdsa(Curve::P521) => Some(Sha512),
            Rsa(RsaScheme::Pss | RsaScheme::Pkcs1, _, hash) => Some(hash),
            Aes | Hmac(_) | Ed25519 | MlDsa(_) | Rsa(..) | MlKem768 | MlKem1024 | XWing | X25519 | Ecdh(_) => None,
            Transit(..) | TransitHmac => None,
        }
    }

    /// True if one operation costs several times as much as the rest of the call. Such operations run on separate threads, because
    /// a few thousand of them would delay Raft's heartbeats.
    pub fn is_slow(self) -> bool {
        !matches!(self.family(), Aes | Hmac(_) | Ed25519 | Ecdsa(Curve::P256) | X25519 | Transit(..) | TransitHmac)
    }
}

/// A set of algorithms. In memory it has one bit per algorithm number. It is stored as a list in ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AlgorithmSet(u64);

const _: () = assert!((Algorithm::ALL[Algorithm::ALL.len() - 1] as u32) < u64::BITS, "AlgorithmSet needs more bits");

impl AlgorithmSet {
    pub fn contains(self, algorithm: Algorithm) -> bool {
        self.0 & 1 << algorithm as u8 != 0
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    #[must_use]
    pub fn intersection(self, other: AlgorithmSet) -> AlgorithmSet {
        AlgorithmSet(self.0 & other.0)
    }

    pub fn iter(self) -> impl Iterator<Item = Algorithm> {
        Algorithm::ALL.iter().copied().filter(move |algorithm| self.contains(*algorithm))
    }
}

impl FromIterator<Algorithm> for AlgorithmSet {
    fn from_iter<I: IntoIterator<Item = Algorithm>>(algorithms: I) -> Self {
        AlgorithmSet(algorithms.into_iter().fold(0, |bits, algorithm| bits | 1 << algorithm as u8))
    }
}

/// Prints the names in lower case, which is how the command line accepts them.
impl fmt::Display for AlgorithmSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.iter().map(|algorithm| algorithm.as_str().to_lowercase()));
        f.write_str(&names.join(", "))
    }
}

impl Canonical for AlgorithmSet {
    fn write(&self, w: &mut Writer) {
        w.list(&Vec::from_iter(self.iter()));
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let list: Vec<Algorithm> = r.list(Algorithm::ALL.len())?;
        if list.is_sorted_by(|a, b| a < b) {
            Ok(list.into_iter().collect())
        } else {
            Err(Malformed::Invalid("a list of algorithms is not sorted"))
        }
    }
}
