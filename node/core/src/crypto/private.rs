//! Signatures, MACs, RSA-OAEP and key agreement with users' keys.
//!
//! RSA, ECDSA and ML-DSA take randomness from aws-lc, so the simulator cannot reproduce their results.

use super::key_encoding::encode_subject_public_key_info;
use super::low_s;
use super::scheme::{OaepHash, SignatureScheme};
use super::transit::TransitKey;
use crate::algorithm::{Algorithm, Curve, Family, HashAlgorithm, MlDsaSet, RsaScheme, TransitCipher};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::secret::{Secret, SecretBytes, StackUse, with_wiped_stack};
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::{self, OaepAlgorithm, OaepPrivateDecryptingKey, OaepPublicEncryptingKey, PrivateDecryptingKey};
use aws_lc_rs::signature::{self as sig, KeyPair, UnparsedPublicKey, VerificationAlgorithm};
use aws_lc_rs::{agreement, digest, hmac};
use ml_kem::{Decapsulate, KeyExport, MlKem768, MlKem1024};
use x_wing::TryDecapsulate;
use x_wing::kem::Decapsulator;

/// Longest data to sign, in bytes.
pub const DATA_BYTES_MAX: usize = 65_536;
/// Longest signature, encapsulation, public key or wrapped key that a caller may send, in bytes.
pub const VALUE_BYTES_MAX: usize = 8_192;

const LIBRARY_FAILED: InternalError = InternalError("the cryptographic library refused a valid key");
const ALGORITHM_UNCHECKED: InternalError =
    InternalError("a key was used for an operation that its algorithm does not support");

/// What is signed.
#[derive(Clone)]
pub enum SignInput {
    Data(Vec<u8>),
    /// A digest made with the hash of the signature's scheme.
    Digest(Vec<u8>),
}

/// A key that is parsed and ready for use. aws-lc wipes its memory when it is dropped.
pub struct PrivateKey {
    algorithm: Algorithm,
    parsed: Box<ParsedPrivateKey>,
    public: Vec<u8>,
}

enum ParsedPrivateKey {
    Hmac(Box<hmac::Key>),
    Transit(Box<TransitKey>),
    Ed25519(sig::Ed25519KeyPair),
    Ecdsa(sig::EcdsaKeyPair),
    MlDsa(sig::PqdsaKeyPair),
    RsaSign(rsa::KeyPair),
    RsaOaep(OaepPrivateDecryptingKey, OaepPublicEncryptingKey, &'static OaepAlgorithm),
    Ecdh(agreement::PrivateKey),
    MlKem768(Box<ml_kem::DecapsulationKey<MlKem768>>),
    MlKem1024(Box<ml_kem::DecapsulationKey<MlKem1024>>),
    XWing(Box<x_wing::DecapsulationKeyRejectNonContrib>),
}

/// Generates the secret of a new key in its stored form: raw key bytes, a seed or a scalar. Returns None for RSA: see [`generate_rsa`].
pub fn generate_non_rsa_secret(algorithm: Algorithm, drbg: &mut Drbg) -> Option<SecretBytes> {
    fn random_secret<const N: usize>(drbg: &mut Drbg) -> SecretBytes {
        SecretBytes::from_vec(Secret::<N>::from_fresh(drbg.fresh()).expose().to_vec())
    }

    Some(match algorithm.family() {
        Family::Aes
        | Family::Hmac(HashAlgorithm::Sha256)
        | Family::TransitHmac
        | Family::Ed25519
        | Family::MlDsa(_)
        | Family::XWing
        | Family::X25519 => random_secret::<32>(drbg),
        Family::Hmac(HashAlgorithm::Sha384) => random_secret::<48>(drbg),
        Family::Hmac(HashAlgorithm::Sha512) | Family::MlKem768 | Family::MlKem1024 => random_secret::<64>(drbg),
        // A Transit secret is the cipher key followed by the HMAC key.
        Family::Transit(TransitCipher::Aes128Gcm, _) => random_secret::<48>(drbg),
        Family::Transit(TransitCipher::Aes256Gcm | TransitCipher::ChaCha20Poly1305, _) => random_secret::<64>(drbg),
        // Rejection sampling (FIPS 186-5 §A.2.2): the scalar must be below the order of the group, and not 0.
        Family::Ecdsa(curve) | Family::Ecdh(curve) => loop {
            let scalar = match curve {
                Curve::P256 | Curve::Secp256k1 => random_secret::<32>(drbg),
                Curve::P384 => random_secret::<48>(drbg),
                Curve::P521 => {
                    let mut bytes = random_secret::<66>(drbg).expose_owned();
                    bytes[0] &= 1;
                    SecretBytes::from_vec(bytes)
                }
            };
            if with_wiped_stack(StackUse::Medium, || curve.parse_scalar(scalar.expose()).is_some()) {
                break scalar;
            }
        },
        Family::Rsa(..) => return None,
    })
}

/// A new RSA key in PKCS #8. This can take seconds.
pub fn generate_rsa(algorithm: Algorithm) -> Result<SecretBytes, InternalError> {
    let size = match algorithm.family() {
        Family::Rsa(_, 2048, _) => rsa::KeySize::Rsa2048,
        Family::Rsa(_, 3072, _) => rsa::KeySize::Rsa3072,
        Family::Rsa(_, 4096, _) => rsa::KeySize::Rsa4096,
        _ => return Err(ALGORITHM_UNCHECKED),
    };

    let der = with_wiped_stack(StackUse::Medium, || rsa::KeyPair::generate(size).and_then(|key| key.as_der()));
    let der: Pkcs8V1Der = der.map_err(|_| LIBRARY_FAILED)?;
    Ok(SecretBytes::from_vec(der.as_ref().to_vec()))
}

impl PrivateKey {
    /// Returns None for AES, or if `secret` is not a valid stored secret for `algorithm`.
    pub fn parse(algorithm: Algorithm, secret: &SecretBytes) -> Option<PrivateKey> {
        // Always wipe a large area: the optimizer uses one stack frame for all algorithms, so each uses as much stack as ML-KEM.
        with_wiped_stack(StackUse::Large, || PrivateKey::parse_unwiped(algorithm, secret))
    }

    fn parse_unwiped(algorithm: Algorithm, secret: &SecretBytes) -> Option<PrivateKey> {
        let parsed = Box::new(ParsedPrivateKey::new(algorithm.family(), secret.expose())?);
        let public = match &*parsed {
            ParsedPrivateKey::Hmac(_) | ParsedPrivateKey::Transit(_) => Vec::new(),
            ParsedPrivateKey::Ed25519(key) => to_x509_der(key.public_key())?,
            ParsedPrivateKey::Ecdsa(key) => to_x509_der(key.public_key())?,
            ParsedPrivateKey::MlDsa(key) => to_x509_der(key.public_key())?,
            ParsedPrivateKey::RsaSign(key) => to_x509_der(key.public_key())?,
            ParsedPrivateKey::RsaOaep(..) => {
                to_x509_der(&PrivateDecryptingKey::from_pkcs8(secret.expose()).ok()?.public_key())?
            }
            ParsedPrivateKey::Ecdh(key) => to_x509_der(&key.compute_public_key().ok()?)?,
            ParsedPrivateKey::MlKem768(key) => {
                encode_subject_public_key_info(algorithm, &key.encapsulation_key().to_bytes())?
            }
            ParsedPrivateKey::MlKem1024(key) => {
                encode_subject_public_key_info(algorithm, &key.encapsulation_key().to_bytes())?
            }
            ParsedPrivateKey::XWing(key) => {
                encode_subject_public_key_info(algorithm, &key.encapsulation_key().to_bytes())?
            }
        };

        Some(PrivateKey { algorithm, parsed, public })
    }

    /// A SubjectPublicKeyInfo in DER (RFC 5280 §4.1). Empty for symmetric keys.
    pub fn public_key(&self) -> &[u8] {
        &self.public
    }

    /// Returns None if this is not a Transit key.
    pub fn as_transit_key(&self) -> Option<&TransitKey> {
        if let ParsedPrivateKey::Transit(key) = &*self.parsed { Some(key) } else { None }
    }

    /// Signs `input`. ECDSA signatures are in DER, and secp256k1 signatures use the low-s form. ML-DSA signs with an empty context.
    pub fn sign(&self, input: &SignInput, scheme: SignatureScheme) -> Result<Vec<u8>, Error> {
        with_wiped_stack(stack_use(self.algorithm), || self.sign_unwiped(input, scheme))
    }

    fn sign_unwiped(&self, input: &SignInput, scheme: SignatureScheme) -> Result<Vec<u8>, Error> {
        let scheme = scheme.complete_for(self.algorithm)?;

        let signed = match &*self.parsed {
            ParsedPrivateKey::Hmac(key) => Ok(hmac::sign(key, input.require_unhashed_data()?).as_ref().to_vec()),
            ParsedPrivateKey::Transit(key) => {
                Ok(hmac::sign(&key.hmac_key(scheme.hash), input.require_unhashed_data()?).as_ref().to_vec())
            }
            ParsedPrivateKey::Ed25519(key) => {
                key.try_sign(input.require_unhashed_data()?).map(|signature| signature.as_ref().to_vec())
            }
            ParsedPrivateKey::Ecdsa(key) => {
                key.sign_digest(&input.digest(self.algorithm, scheme)?).map(|signature| signature.as_ref().to_vec())
            }
            ParsedPrivateKey::MlDsa(key) => {
                let mut signature = vec![0; key.algorithm().signature_len()];
                key.sign(input.require_unhashed_data()?, &mut signature).map(|_| signature)
            }
            ParsedPrivateKey::RsaSign(key) => {
                let (padding, _) = scheme.rsa_parameters().ok_or(ALGORITHM_UNCHECKED)?;
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign_digest(padding, &input.digest(self.algorithm, scheme)?, &mut signature).map(|()| signature)
            }
            _ => return Err(ALGORITHM_UNCHECKED.into()),
        };
        let signature = signed.map_err(|_| LIBRARY_FAILED)?;

        Ok(low_s::normalize(self.algorithm, signature).ok_or(LIBRARY_FAILED)?)
    }

    pub fn verify(&self, input: &SignInput, scheme: SignatureScheme, signature: &[u8]) -> Result<(), Error> {
        let scheme = scheme.complete_for(self.algorithm)?;
        let verify_hmac = |key: &hmac::Key| {
            let verified = hmac::verify(key, input.require_unhashed_data()?, signature);
            Ok(verified.map_err(|_| InvalidRequest::BadSignature)?)
        };

        match &*self.parsed {
            ParsedPrivateKey::Hmac(key) => with_wiped_stack(StackUse::Small, || verify_hmac(key)),
            ParsedPrivateKey::Transit(key) => {
                with_wiped_stack(StackUse::Small, || verify_hmac(&key.hmac_key(scheme.hash)))
            }
            _ => verify_with_public_key(self.algorithm, &self.public, input, scheme, signature),
        }
    }

    /// Encrypts with RSA-OAEP. The label is empty, and OAEP and MGF1 use the same hash.
    pub fn encrypt(&self, plaintext: &SecretBytes, hash: OaepHash) -> Result<Vec<u8>, Error> {
        let ParsedPrivateKey::RsaOaep(_, key, default) = &*self.parsed else { return Err(ALGORITHM_UNCHECKED.into()) };
        let padding = self.choose_oaep(default, hash)?;
        let plaintext_bytes_max = key.max_plaintext_size(padding);
        if plaintext.size_bytes() > plaintext_bytes_max {
            return Err(InvalidRequest::FieldTooLong("plaintext", plaintext_bytes_max).into());
        }

        let mut ciphertext = vec![0; key.ciphertext_size()];
        let encrypted =
            with_wiped_stack(StackUse::Medium, || key.encrypt(padding, plaintext.expose(), &mut ciphertext, None));
        encrypted.map_err(|_| LIBRARY_FAILED)?;
        Ok(ciphertext)
    }

    /// Returns the same error for every invalid ciphertext. Distinct errors would give callers a padding oracle (Manger, CRYPTO 2001).
    pub fn decrypt(&self, ciphertext: &[u8], hash: OaepHash) -> Result<SecretBytes, Error> {
        let ParsedPrivateKey::RsaOaep(key, _, default) = &*self.parsed else { return Err(ALGORITHM_UNCHECKED.into()) };
        let padding = self.choose_oaep(default, hash)?;

        let mut buffer = zeroize::Zeroizing::new(vec![0; key.min_output_size()]);
        let plaintext = with_wiped_stack(StackUse::Medium, || key.decrypt(padding, ciphertext, &mut buffer, None));
        Ok(SecretBytes::from_vec(plaintext.map_err(|_| InvalidRequest::Undecryptable)?.to_vec()))
    }

    fn choose_oaep(
        &self,
        default: &'static OaepAlgorithm,
        hash: OaepHash,
    ) -> Result<&'static OaepAlgorithm, InternalError> {
        match hash {
            OaepHash::KeyDefault => Ok(default),
            OaepHash::Sha1 if self.algorithm.has_several_schemes() => Ok(&rsa::OAEP_SHA1_MGF1SHA1),
            OaepHash::Sha1 => Err(ALGORITHM_UNCHECKED),
        }
    }

    /// Returns the raw shared secret. For ECDH, `ciphertext` is the other party's public key.
    pub fn decapsulate(&self, ciphertext: &[u8]) -> Result<SecretBytes, Error> {
        with_wiped_stack(StackUse::Large, || self.decapsulate_unwiped(ciphertext))
    }

    fn decapsulate_unwiped(&self, ciphertext: &[u8]) -> Result<SecretBytes, Error> {
        let shared = match &*self.parsed {
            ParsedPrivateKey::Ecdh(key) => {
                let theirs = agreement::UnparsedPublicKey::new(key.algorithm(), ciphertext);
                let bad = InvalidRequest::BadField("ciphertext", "must be a valid public key on the curve of this key");
                return Ok(agreement::agree(key, theirs, bad, |shared| Ok(SecretBytes::from_vec(shared.to_vec())))?);
            }
            ParsedPrivateKey::MlKem768(key) => ciphertext.try_into().ok().map(|ciphertext| key.decapsulate(ciphertext)),
            ParsedPrivateKey::MlKem1024(key) => {
                ciphertext.try_into().ok().map(|ciphertext| key.decapsulate(ciphertext))
            }
            ParsedPrivateKey::XWing(key) => {
                ciphertext.try_into().ok().and_then(|ciphertext| key.try_decapsulate(ciphertext).ok())
            }
            _ => return Err(ALGORITHM_UNCHECKED.into()),
        };

        let shared = shared
            .ok_or(InvalidRequest::BadField("ciphertext", "is not a valid encapsulation for this key's algorithm"))?;
        Ok(SecretBytes::from_vec(shared.to_vec()))
    }
}

fn stack_use(algorithm: Algorithm) -> StackUse {
    match algorithm.family() {
        Family::Aes | Family::Hmac(_) | Family::Transit(..) | Family::TransitHmac => StackUse::Small,
        Family::Ed25519 | Family::X25519 | Family::Ecdsa(_) | Family::Ecdh(_) | Family::Rsa(..) => StackUse::Medium,
        Family::MlDsa(_) | Family::MlKem768 | Family::MlKem1024 | Family::XWing => StackUse::Large,
    }
}

impl ParsedPrivateKey {
    fn new(family: Family, secret: &[u8]) -> Option<ParsedPrivateKey> {
        let ecdh = |group| agreement::PrivateKey::from_private_key(group, secret).ok();

        Some(match family {
            Family::Aes => return None,
            Family::Hmac(hash) => ParsedPrivateKey::Hmac(Box::new(hmac::Key::new(hash.hmac_algorithm(), secret))),
            Family::Transit(..) | Family::TransitHmac => {
                ParsedPrivateKey::Transit(Box::new(TransitKey::parse(family, secret)?))
            }
            Family::Ed25519 => ParsedPrivateKey::Ed25519(sig::Ed25519KeyPair::from_seed_unchecked(secret).ok()?),
            Family::Ecdsa(curve) => ParsedPrivateKey::Ecdsa(curve.parse_scalar(secret)?),
            Family::MlDsa(set) => {
                ParsedPrivateKey::MlDsa(sig::PqdsaKeyPair::from_seed(ml_dsa_signing_algorithm(set), secret).ok()?)
            }
            Family::Rsa(RsaScheme::Pss | RsaScheme::Pkcs1, ..) => {
                ParsedPrivateKey::RsaSign(rsa::KeyPair::from_pkcs8(secret).ok()?)
            }
            Family::Rsa(RsaScheme::Oaep | RsaScheme::KeyWrap, _, hash) => {
                let key = PrivateDecryptingKey::from_pkcs8(secret).ok()?;
                let public = OaepPublicEncryptingKey::new(key.public_key()).ok()?;
                ParsedPrivateKey::RsaOaep(OaepPrivateDecryptingKey::new(key).ok()?, public, hash.oaep_algorithm())
            }
            Family::X25519 => ParsedPrivateKey::Ecdh(ecdh(&agreement::X25519)?),
            Family::Ecdh(curve) => ParsedPrivateKey::Ecdh(ecdh(curve.agreement_algorithm()?)?),
            Family::MlKem768 => {
                ParsedPrivateKey::MlKem768(Box::new(ml_kem::DecapsulationKey::from_seed(secret.try_into().ok()?)))
            }
            Family::MlKem1024 => {
                ParsedPrivateKey::MlKem1024(Box::new(ml_kem::DecapsulationKey::from_seed(secret.try_into().ok()?)))
            }
            Family::XWing => ParsedPrivateKey::XWing(Box::new(<[u8; 32]>::try_from(secret).ok()?.into())),
        })
    }
}

/// Verifies a signature. The caller must already have filled in the key's defaults in `scheme`.
pub(super) fn verify_with_public_key(
    algorithm: Algorithm,
    public: &[u8],
    input: &SignInput,
    scheme: SignatureScheme,
    signature: &[u8],
) -> Result<(), Error> {
    let verifier: Verifier = match algorithm.family() {
        Family::Ed25519 => &sig::ED25519,
        Family::Ecdsa(curve) => curve.ecdsa_verifier(),
        Family::MlDsa(set) => ml_dsa_verifier(set),
        Family::Rsa(..) => {
            let (_, verifier) = scheme.rsa_parameters().ok_or(ALGORITHM_UNCHECKED)?;
            verifier
        }
        _ => return Err(ALGORITHM_UNCHECKED.into()),
    };

    let key = UnparsedPublicKey::new(verifier, public);
    let verified = match algorithm.prehash_algorithm() {
        Some(_) => key.verify_digest(&input.digest(algorithm, scheme)?, signature),
        None => key.verify(input.require_unhashed_data()?, signature),
    };
    Ok(verified.map_err(|_| InvalidRequest::BadSignature)?)
}

impl SignInput {
    pub(super) fn require_unhashed_data(&self) -> Result<&[u8], InvalidRequest> {
        match self {
            SignInput::Data(data) => Ok(data),
            SignInput::Digest(_) => {
                Err(InvalidRequest::BadField("digest", "is only for ECDSA and RSA keys; send the data"))
            }
        }
    }

    pub(super) fn digest(&self, algorithm: Algorithm, scheme: SignatureScheme) -> Result<digest::Digest, Error> {
        let (hash, own) = scheme.hash.zip(algorithm.prehash_algorithm()).ok_or(ALGORITHM_UNCHECKED)?;
        let digest = match self {
            SignInput::Data(data) => digest::digest(hash.digest_algorithm(), data),
            SignInput::Digest(given) => {
                digest::Digest::import_less_safe(given, hash.digest_algorithm()).map_err(|_| {
                    InvalidRequest::BadField(
                        "digest",
                        "must have the output length of the hash that the key's algorithm or the chosen scheme uses",
                    )
                })?
            }
        };

        if hash == own || !matches!(algorithm.family(), Family::Ecdsa(_)) {
            return Ok(digest);
        }

        // ECDSA reads a digest as a number, and ignores bits beyond the length of the curve's order (FIPS 186-5 §6.4.1).
        let bytes = digest.as_ref();
        let length = own.digest_algorithm().output_len();
        let leading_zeros = vec![0; length.saturating_sub(bytes.len())];
        let fitted = [leading_zeros.as_slice(), &bytes[..length.min(bytes.len())]].concat();
        Ok(digest::Digest::import_less_safe(&fitted, own.digest_algorithm()).map_err(|_| LIBRARY_FAILED)?)
    }
}

fn to_x509_der(key: &impl AsDer<PublicKeyX509Der<'static>>) -> Option<Vec<u8>> {
    Some(key.as_der().ok()?.as_ref().to_vec())
}

type Verifier = &'static dyn VerificationAlgorithm;

fn ml_dsa_signing_algorithm(set: MlDsaSet) -> &'static sig::PqdsaSigningAlgorithm {
    match set {
        MlDsaSet::Set44 => &sig::ML_DSA_44_SIGNING,
        MlDsaSet::Set65 => &sig::ML_DSA_65_SIGNING,
        MlDsaSet::Set87 => &sig::ML_DSA_87_SIGNING,
    }
}

fn ml_dsa_verifier(set: MlDsaSet) -> Verifier {
    match set {
        MlDsaSet::Set44 => &sig::ML_DSA_44,
        MlDsaSet::Set65 => &sig::ML_DSA_65,
        MlDsaSet::Set87 => &sig::ML_DSA_87,
    }
}

impl Curve {
    fn agreement_algorithm(self) -> Option<&'static agreement::Algorithm> {
        match self {
            Curve::P256 => Some(&agreement::ECDH_P256),
            Curve::P384 => Some(&agreement::ECDH_P384),
            Curve::P521 | Curve::Secp256k1 => None,
        }
    }

    /// Returns None unless `scalar` has the curve's length and lies between 0 and the curve's order.
    pub(super) fn parse_scalar(self, scalar: &[u8]) -> Option<sig::EcdsaKeyPair> {
        let length = u8::try_from(scalar.len()).ok().filter(|_| scalar.len() == self.scalar_bytes())?;
        // aws-lc-rs cannot read a bare secp256k1 scalar, so wrap it in a version 1 ECPrivateKey without optional fields (RFC 5915 §3).
        let der = SecretBytes::from_vec([&[0x30, length + 5, 2, 1, 1, 4, length], scalar].concat());
        sig::EcdsaKeyPair::from_private_key_der(self.ecdsa_signing_algorithm(), der.expose()).ok()
    }

    pub(super) fn ecdsa_signing_algorithm(self) -> &'static sig::EcdsaSigningAlgorithm {
        match self {
            Curve::P256 => &sig::ECDSA_P256_SHA256_ASN1_SIGNING,
            Curve::P384 => &sig::ECDSA_P384_SHA384_ASN1_SIGNING,
            Curve::P521 => &sig::ECDSA_P521_SHA512_ASN1_SIGNING,
            Curve::Secp256k1 => &sig::ECDSA_P256K1_SHA256_ASN1_SIGNING,
        }
    }

    fn ecdsa_verifier(self) -> Verifier {
        match self {
            Curve::P256 => &sig::ECDSA_P256_SHA256_ASN1,
            Curve::P384 => &sig::ECDSA_P384_SHA384_ASN1,
            Curve::P521 => &sig::ECDSA_P521_SHA512_ASN1,
            Curve::Secp256k1 => &sig::ECDSA_P256K1_SHA256_ASN1,
        }
    }
}

impl HashAlgorithm {
    /// Starts an incremental hash, for data that comes in pieces.
    pub fn start_incremental_hash(self) -> digest::Context {
        digest::Context::new(self.digest_algorithm())
    }

    fn digest_algorithm(self) -> &'static digest::Algorithm {
        self.hmac_algorithm().digest_algorithm()
    }

    pub(super) fn hmac_algorithm(self) -> hmac::Algorithm {
        match self {
            HashAlgorithm::Sha256 => hmac::HMAC_SHA256,
            HashAlgorithm::Sha384 => hmac::HMAC_SHA384,
            HashAlgorithm::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn oaep_algorithm(self) -> &'static OaepAlgorithm {
        match self {
            HashAlgorithm::Sha256 => &rsa::OAEP_SHA256_MGF1SHA256,
            HashAlgorithm::Sha384 => &rsa::OAEP_SHA384_MGF1SHA384,
            HashAlgorithm::Sha512 => &rsa::OAEP_SHA512_MGF1SHA512,
        }
    }
}
