//! AWS's names for our algorithms.

use crate::key_state::prefer_pending_deletion;
use crate::reply::Refusal;
use claviger_core::algorithm::{Algorithm, Family, HashAlgorithm, Purpose};
use claviger_core::crypto::scheme::{OaepHash, SignaturePadding, SignatureScheme};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::name::KeyName;
use claviger_server::service::{RequestContext, Service};

pub const SYMMETRIC: &str = "SYMMETRIC_DEFAULT";
/// The only version of an asymmetric or HMAC key that this API uses. In AWS such keys have no versions, and clients cache a public
/// key forever.
pub const ONLY_VERSION: u32 = 1;
const OAEP_SHA_1: &str = "RSAES_OAEP_SHA_1";
const RSA_SIGNING_ALGORITHMS: [&str; 6] = [
    "RSASSA_PKCS1_V1_5_SHA_256",
    "RSASSA_PKCS1_V1_5_SHA_384",
    "RSASSA_PKCS1_V1_5_SHA_512",
    "RSASSA_PSS_SHA_256",
    "RSASSA_PSS_SHA_384",
    "RSASSA_PSS_SHA_512",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyUsage {
    Encrypt,
    Sign,
    Mac,
    Agree,
}

impl KeyUsage {
    pub fn as_str(self) -> &'static str {
        match self {
            KeyUsage::Encrypt => "ENCRYPT_DECRYPT",
            KeyUsage::Sign => "SIGN_VERIFY",
            KeyUsage::Mac => "GENERATE_VERIFY_MAC",
            KeyUsage::Agree => "KEY_AGREEMENT",
        }
    }

    /// Returns the name of the request field that holds the algorithm. In key metadata, the field name ends with an extra `s`.
    pub fn algorithm_field(self) -> &'static str {
        match self {
            KeyUsage::Encrypt => "EncryptionAlgorithm",
            KeyUsage::Sign => "SigningAlgorithm",
            KeyUsage::Mac => "MacAlgorithm",
            KeyUsage::Agree => "KeyAgreementAlgorithm",
        }
    }

    fn purpose(self) -> Purpose {
        match self {
            KeyUsage::Encrypt => Purpose::Encrypt,
            KeyUsage::Sign | KeyUsage::Mac => Purpose::Sign,
            KeyUsage::Agree => Purpose::Decapsulate,
        }
    }
}

pub struct KeySpec {
    pub name: &'static str,
    pub usage: KeyUsage,
    pub algorithms: &'static [&'static str],
}

impl KeySpec {
    /// Returns None if no call of this API can use a key with this algorithm.
    pub fn for_algorithm(algorithm: Algorithm) -> Option<KeySpec> {
        use Algorithm::*;
        use KeyUsage::*;

        let (name, usage, algorithms): (_, _, &[_]) = match algorithm {
            Aes256Gcm => (SYMMETRIC, Encrypt, &[SYMMETRIC]),
            HmacSha256 => ("HMAC_256", Mac, &["HMAC_SHA_256"]),
            HmacSha384 => ("HMAC_384", Mac, &["HMAC_SHA_384"]),
            HmacSha512 => ("HMAC_512", Mac, &["HMAC_SHA_512"]),
            EcSignEd25519 => ("ECC_NIST_EDWARDS25519", Sign, &["ED25519_SHA_512"]),
            EcSignP256Sha256 => ("ECC_NIST_P256", Sign, &["ECDSA_SHA_256"]),
            EcSignP384Sha384 => ("ECC_NIST_P384", Sign, &["ECDSA_SHA_384"]),
            EcSignP521Sha512 => ("ECC_NIST_P521", Sign, &["ECDSA_SHA_512"]),
            EcSignSecp256k1Sha256 => ("ECC_SECG_P256K1", Sign, &["ECDSA_SHA_256"]),
            PqSignMlDsa44 => ("ML_DSA_44", Sign, &["ML_DSA_SHAKE_256"]),
            PqSignMlDsa65 => ("ML_DSA_65", Sign, &["ML_DSA_SHAKE_256"]),
            PqSignMlDsa87 => ("ML_DSA_87", Sign, &["ML_DSA_SHAKE_256"]),
            RsaSignPss2048Sha256 => ("RSA_2048", Sign, &["RSASSA_PSS_SHA_256"]),
            RsaSignPss3072Sha256 => ("RSA_3072", Sign, &["RSASSA_PSS_SHA_256"]),
            RsaSignPss4096Sha256 => ("RSA_4096", Sign, &["RSASSA_PSS_SHA_256"]),
            RsaSignPss4096Sha512 => ("RSA_4096", Sign, &["RSASSA_PSS_SHA_512"]),
            RsaSignPkcs12048Sha256 => ("RSA_2048", Sign, &["RSASSA_PKCS1_V1_5_SHA_256"]),
            RsaSignPkcs13072Sha256 => ("RSA_3072", Sign, &["RSASSA_PKCS1_V1_5_SHA_256"]),
            RsaSignPkcs14096Sha256 => ("RSA_4096", Sign, &["RSASSA_PKCS1_V1_5_SHA_256"]),
            RsaSignPkcs14096Sha512 => ("RSA_4096", Sign, &["RSASSA_PKCS1_V1_5_SHA_512"]),
            RsaDecryptOaep2048Sha256 => ("RSA_2048", Encrypt, &["RSAES_OAEP_SHA_256"]),
            RsaDecryptOaep3072Sha256 => ("RSA_3072", Encrypt, &["RSAES_OAEP_SHA_256"]),
            RsaDecryptOaep4096Sha256 => ("RSA_4096", Encrypt, &["RSAES_OAEP_SHA_256"]),
            RsaSign2048 => ("RSA_2048", Sign, &RSA_SIGNING_ALGORITHMS),
            RsaSign3072 => ("RSA_3072", Sign, &RSA_SIGNING_ALGORITHMS),
            RsaSign4096 => ("RSA_4096", Sign, &RSA_SIGNING_ALGORITHMS),
            RsaDecryptOaep2048 => ("RSA_2048", Encrypt, &[OAEP_SHA_1, "RSAES_OAEP_SHA_256"]),
            RsaDecryptOaep3072 => ("RSA_3072", Encrypt, &[OAEP_SHA_1, "RSAES_OAEP_SHA_256"]),
            RsaDecryptOaep4096 => ("RSA_4096", Encrypt, &[OAEP_SHA_1, "RSAES_OAEP_SHA_256"]),
            EcdhP256 => ("ECC_NIST_P256", Agree, &["ECDH"]),
            EcdhP384 => ("ECC_NIST_P384", Agree, &["ECDH"]),
            RsaDecryptOaep4096Sha512 | MlKem768 | MlKem1024 | KemXwing | EcdhX25519 | RsaOaep4096Sha256Aes256 => {
                return None;
            }
            TransitAes128Gcm | TransitAes128GcmDerived | TransitAes128GcmConvergent => return None,
            TransitAes256Gcm | TransitAes256GcmDerived | TransitAes256GcmConvergent => return None,
            TransitChacha20Poly1305 | TransitChacha20Poly1305Derived | TransitChacha20Poly1305Convergent => {
                return None;
            }
            TransitHmac => return None,
        };
        Some(KeySpec { name, usage, algorithms })
    }

    /// Returns the algorithms that CreateKey offers. RSA algorithms that support only one scheme are omitted, because such keys
    /// would behave differently from AWS's RSA keys.
    pub fn all_creatable() -> impl Iterator<Item = (Algorithm, KeySpec)> {
        let offered =
            Algorithm::ALL.iter().filter(|one| one.has_several_schemes() || !matches!(one.family(), Family::Rsa(..)));
        offered.filter_map(|algorithm| Some((*algorithm, KeySpec::for_algorithm(*algorithm)?)))
    }

    /// Like [`KeySpec::for_algorithm`], but returns an error for the caller instead of None.
    pub fn require_for_algorithm(algorithm: Algorithm) -> Result<KeySpec, Refusal> {
        let unsupported = crate::reply::ErrorCode::UnsupportedOperationException;
        KeySpec::for_algorithm(algorithm).ok_or_else(|| Refusal::new(unsupported, describe_only_use(algorithm)))
    }
}

/// Returns the scheme of an RSA signing algorithm, and the default scheme for any other `algorithm`. Only RSA keys have more than
/// one scheme in this API.
pub fn parse_signature_scheme(algorithm: &str) -> SignatureScheme {
    use HashAlgorithm::{Sha256, Sha384, Sha512};
    use SignaturePadding::{Pkcs1, Pss};

    let (padding, hash) = match algorithm {
        "RSASSA_PKCS1_V1_5_SHA_256" => (Pkcs1, Sha256),
        "RSASSA_PKCS1_V1_5_SHA_384" => (Pkcs1, Sha384),
        "RSASSA_PKCS1_V1_5_SHA_512" => (Pkcs1, Sha512),
        "RSASSA_PSS_SHA_256" => (Pss, Sha256),
        "RSASSA_PSS_SHA_384" => (Pss, Sha384),
        "RSASSA_PSS_SHA_512" => (Pss, Sha512),
        _ => return SignatureScheme::default(),
    };
    SignatureScheme { hash: Some(hash), padding: Some(padding) }
}

pub fn parse_oaep_hash(algorithm: &str) -> OaepHash {
    if algorithm == OAEP_SHA_1 { OaepHash::Sha1 } else { OaepHash::KeyDefault }
}

/// True if AWS has such an algorithm for this usage.
fn is_known_algorithm(usage: KeyUsage, name: &str) -> bool {
    let only_at_aws = ["HMAC_SHA_224", "ED25519_PH_SHA_512", "SM2DSA", "SM2PKE"];
    only_at_aws.contains(&name)
        || KeySpec::all_creatable().any(|(_, spec)| spec.usage == usage && spec.algorithms.contains(&name))
}

/// Returns the error message for a request whose usage or algorithm does not match the key.
pub fn describe_only_use(algorithm: Algorithm) -> String {
    let ours = algorithm.as_str();
    match KeySpec::for_algorithm(algorithm) {
        Some(KeySpec { usage, algorithms, .. }) => format!(
            "the request does not fit the key: a key of the algorithm {ours} is only for {}, with the {} {}",
            usage.as_str(),
            usage.algorithm_field(),
            algorithms.join(" or ")
        ),
        None => format!("a key of the algorithm {ours} cannot be used through this API: use `claviger` or gRPC"),
    }
}

/// Runs `work` only if the key has the `usage` and the `algorithm` that the request expects. On success, `algorithm` is known to be
/// a valid name, so it is safe to include in the response.
pub async fn run_if_key_fits<T>(
    service: &Service,
    ctx: &RequestContext,
    name: &KeyName,
    usage: KeyUsage,
    algorithm: &str,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let Some(key_algorithm) = service.key_algorithm(ctx, name).await? else {
        // The key is missing or hidden, so run `work` to get the service's error. If `work` succeeds, the key was created just now
        // and has not been checked, so make the client retry.
        return work.await.and(Err(UnavailableReason::Contended.into()));
    };

    let fits = KeySpec::for_algorithm(key_algorithm)
        .is_some_and(|spec| spec.usage == usage && spec.algorithms.contains(&algorithm));
    if fits {
        return prefer_pending_deletion(service, ctx, name, work.await).await;
    }

    ctx.set_audited_key(name);
    if !is_known_algorithm(usage, algorithm) {
        let problem = "is unknown: DescribeKey lists the key's algorithms";
        return Err(InvalidRequest::BadField(usage.algorithm_field(), problem).into());
    }
    Err(InvalidRequest::WrongPurpose(key_algorithm, usage.purpose()).into())
}
