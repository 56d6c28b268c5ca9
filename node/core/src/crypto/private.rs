//! Signatures, MACs, RSA-OAEP and key agreement with users' keys.
//!
//! RSA, ECDSA and ML-DSA take randomness from aws-lc, so the simulator cannot repeat them.

use super::key_encoding::subject_public_key_info;
use crate::algorithm::{Algorithm, Curve, Family, Hash, MlDsaSet, RsaScheme};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::secret::{Secret, SecretBytes};
use aws_lc_rs::encoding::{AsDer, EcPrivateKeyRfc5915Der, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::{self, OaepAlgorithm, OaepPrivateDecryptingKey, OaepPublicEncryptingKey, PrivateDecryptingKey};
use aws_lc_rs::signature::{self as sig, KeyPair, UnparsedPublicKey, VerificationAlgorithm};
use aws_lc_rs::{agreement, digest, hmac};
use ml_kem::{Decapsulate, KeyExport, MlKem768, MlKem1024};
use x_wing::TryDecapsulate;
use x_wing::kem::Decapsulator;
use zeroize::Zeroize;

/// Longest data to sign, in bytes.
pub const DATA_BYTES_MAX: usize = 65_536;
/// Longest signature, encapsulation, public key or wrapped key that a caller may send, in bytes.
pub const VALUE_BYTES_MAX: usize = 8_192;

const FAILED: InternalError = InternalError("the cryptographic library refused a valid key");
const UNCHECKED: InternalError = InternalError("a key was used without a check of its algorithm");

/// What is signed.
#[derive(Clone)]
pub enum SignInput {
    Data(Vec<u8>),
    /// A digest made with the algorithm's [`Algorithm::prehash`].
    Digest(Vec<u8>),
}

/// A key that is parsed and ready for use. aws-lc wipes its memory when it is dropped.
pub struct PrivateKey {
    algorithm: Algorithm,
    parsed: Parsed,
    public: Vec<u8>,
}

enum Parsed {
    Hmac(Box<hmac::Key>),
    Ed25519(sig::Ed25519KeyPair),
    Ecdsa(sig::EcdsaKeyPair),
    MlDsa(sig::PqdsaKeyPair),
    RsaSign(rsa::KeyPair, &'static dyn sig::RsaEncoding),
    RsaOaep(OaepPrivateDecryptingKey, OaepPublicEncryptingKey, &'static OaepAlgorithm),
    Ecdh(agreement::PrivateKey),
    MlKem768(Box<ml_kem::DecapsulationKey<MlKem768>>),
    MlKem1024(Box<ml_kem::DecapsulationKey<MlKem1024>>),
    XWing(Box<x_wing::DecapsulationKeyRejectNonContrib>),
}

/// The secret of a new key, as it is stored: its bytes, a seed or a scalar. None for RSA: see [`generate_rsa`].
pub fn generate(algorithm: Algorithm, drbg: &mut Drbg) -> Option<SecretBytes> {
    fn draw<const N: usize>(drbg: &mut Drbg) -> SecretBytes {
        SecretBytes::take(Secret::<N>::of(drbg.fresh()).expose().to_vec())
    }
    Some(match algorithm.family() {
        Family::Aes
        | Family::Hmac(Hash::Sha256)
        | Family::Ed25519
        | Family::MlDsa(_)
        | Family::XWing
        | Family::X25519 => draw::<32>(drbg),
        Family::Hmac(Hash::Sha384) => draw::<48>(drbg),
        Family::Hmac(Hash::Sha512) | Family::MlKem768 | Family::MlKem1024 => draw::<64>(drbg),
        // Rejection sampling (FIPS 186-5 §A.2.2): the scalar must be below the order of the group, and not 0.
        Family::Ecdsa(curve) | Family::Ecdh(curve) => loop {
            let scalar = if curve == Curve::P256 { draw::<32>(drbg) } else { draw::<48>(drbg) };
            if agreement::PrivateKey::from_private_key(curve.group(), scalar.expose()).is_ok() {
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
        _ => return Err(UNCHECKED),
    };
    let der: Pkcs8V1Der = rsa::KeyPair::generate(size).and_then(|key| key.as_der()).map_err(|_| FAILED)?;
    Ok(SecretBytes::take(der.as_ref().to_vec()))
}

impl PrivateKey {
    /// None if `secret` is not a stored secret of that algorithm, and for AES.
    pub fn parse(algorithm: Algorithm, secret: &SecretBytes) -> Option<PrivateKey> {
        let parsed = Parsed::new(algorithm.family(), secret.expose())?;
        let public = match &parsed {
            Parsed::Hmac(_) => Vec::new(),
            Parsed::Ed25519(key) => x509(key.public_key())?,
            Parsed::Ecdsa(key) => x509(key.public_key())?,
            Parsed::MlDsa(key) => x509(key.public_key())?,
            Parsed::RsaSign(key, _) => x509(key.public_key())?,
            Parsed::RsaOaep(..) => x509(&PrivateDecryptingKey::from_pkcs8(secret.expose()).ok()?.public_key())?,
            Parsed::Ecdh(key) => x509(&key.compute_public_key().ok()?)?,
            Parsed::MlKem768(key) => subject_public_key_info(algorithm, &key.encapsulation_key().to_bytes())?,
            Parsed::MlKem1024(key) => subject_public_key_info(algorithm, &key.encapsulation_key().to_bytes())?,
            Parsed::XWing(key) => subject_public_key_info(algorithm, &key.encapsulation_key().to_bytes())?,
        };
        Some(PrivateKey { algorithm, parsed, public })
    }

    /// A SubjectPublicKeyInfo in DER (RFC 5280 §4.1). Empty for HMAC.
    pub fn public_key(&self) -> &[u8] {
        &self.public
    }

    /// ECDSA signatures are in DER. The salt of PSS is as long as the digest. ML-DSA has an empty context.
    pub fn sign(&self, input: &SignInput) -> Result<Vec<u8>, Error> {
        let signed = match &self.parsed {
            Parsed::Hmac(key) => Ok(hmac::sign(key, input.data()?).as_ref().to_vec()),
            Parsed::Ed25519(key) => key.try_sign(input.data()?).map(|signature| signature.as_ref().to_vec()),
            Parsed::Ecdsa(key) => {
                key.sign_digest(&input.digest(self.algorithm)?).map(|signature| signature.as_ref().to_vec())
            }
            Parsed::MlDsa(key) => {
                let mut signature = vec![0; key.algorithm().signature_len()];
                key.sign(input.data()?, &mut signature).map(|_| signature)
            }
            Parsed::RsaSign(key, padding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign_digest(*padding, &input.digest(self.algorithm)?, &mut signature).map(|()| signature)
            }
            _ => return Err(UNCHECKED.into()),
        };
        Ok(signed.map_err(|_| FAILED)?)
    }

    pub fn verify(&self, input: &SignInput, signature: &[u8]) -> Result<(), Error> {
        match &self.parsed {
            Parsed::Hmac(key) => {
                Ok(hmac::verify(key, input.data()?, signature).map_err(|_| InvalidRequest::BadSignature)?)
            }
            _ => verify_with(self.algorithm, &self.public, input, signature),
        }
    }

    /// RSA-OAEP with an empty label, and the same hash for MGF1.
    pub fn encrypt(&self, plaintext: &SecretBytes) -> Result<Vec<u8>, Error> {
        let Parsed::RsaOaep(_, key, padding) = &self.parsed else { return Err(UNCHECKED.into()) };
        let most = key.max_plaintext_size(padding);
        if plaintext.size_bytes() > most {
            return Err(InvalidRequest::FieldTooLong("plaintext", most).into());
        }
        let mut ciphertext = vec![0; key.ciphertext_size()];
        key.encrypt(padding, plaintext.expose(), &mut ciphertext, None).map_err(|_| FAILED)?;
        Ok(ciphertext)
    }

    /// Returns the same error for every invalid ciphertext: distinct errors would let callers decrypt (Manger, CRYPTO
    /// 2001).
    pub fn decrypt(&self, ciphertext: &[u8]) -> Result<SecretBytes, Error> {
        let Parsed::RsaOaep(key, _, padding) = &self.parsed else { return Err(UNCHECKED.into()) };
        let mut buffer = zeroize::Zeroizing::new(vec![0; key.min_output_size()]);
        let plaintext =
            key.decrypt(padding, ciphertext, &mut buffer, None).map_err(|_| InvalidRequest::Undecryptable)?;
        Ok(SecretBytes::take(plaintext.to_vec()))
    }

    /// The raw shared secret. For ECDH, `ciphertext` is the other party's public key.
    pub fn decapsulate(&self, ciphertext: &[u8]) -> Result<SecretBytes, Error> {
        let shared = match &self.parsed {
            Parsed::Ecdh(key) => {
                let theirs = agreement::UnparsedPublicKey::new(key.algorithm(), ciphertext);
                let bad = InvalidRequest::BadField("ciphertext", "must be a valid public key on the curve of this key");
                return Ok(agreement::agree(key, theirs, bad, |shared| Ok(SecretBytes::take(shared.to_vec())))?);
            }
            Parsed::MlKem768(key) => ciphertext.try_into().ok().map(|ciphertext| key.decapsulate(ciphertext)),
            Parsed::MlKem1024(key) => ciphertext.try_into().ok().map(|ciphertext| key.decapsulate(ciphertext)),
            Parsed::XWing(key) => {
                ciphertext.try_into().ok().and_then(|ciphertext| key.try_decapsulate(ciphertext).ok())
            }
            _ => return Err(UNCHECKED.into()),
        };
        let mut shared =
            shared.ok_or(InvalidRequest::BadField("ciphertext", "is not an encapsulation of this algorithm"))?;
        let secret = SecretBytes::take(shared.to_vec());
        shared.as_mut_slice().zeroize();
        Ok(secret)
    }
}

impl Parsed {
    fn new(family: Family, secret: &[u8]) -> Option<Parsed> {
        let ecdh = |group| agreement::PrivateKey::from_private_key(group, secret).ok();
        Some(match family {
            Family::Aes => return None,
            Family::Hmac(hash) => Parsed::Hmac(Box::new(hmac::Key::new(hash.hmac(), secret))),
            Family::Ed25519 => Parsed::Ed25519(sig::Ed25519KeyPair::from_seed_unchecked(secret).ok()?),
            Family::Ecdsa(curve) => {
                let der: EcPrivateKeyRfc5915Der = ecdh(curve.group())?.as_der().ok()?;
                Parsed::Ecdsa(sig::EcdsaKeyPair::from_private_key_der(curve.ecdsa().0, der.as_ref()).ok()?)
            }
            Family::MlDsa(set) => Parsed::MlDsa(sig::PqdsaKeyPair::from_seed(ml_dsa(set).0, secret).ok()?),
            Family::Rsa(scheme @ (RsaScheme::Pss | RsaScheme::Pkcs1), _, hash) => {
                Parsed::RsaSign(rsa::KeyPair::from_pkcs8(secret).ok()?, rsa_padding(scheme, hash)?.0)
            }
            Family::Rsa(RsaScheme::Oaep | RsaScheme::KeyWrap, _, hash) => {
                let key = PrivateDecryptingKey::from_pkcs8(secret).ok()?;
                let public = OaepPublicEncryptingKey::new(key.public_key()).ok()?;
                Parsed::RsaOaep(OaepPrivateDecryptingKey::new(key).ok()?, public, hash.oaep())
            }
            Family::X25519 => Parsed::Ecdh(ecdh(&agreement::X25519)?),
            Family::Ecdh(curve) => Parsed::Ecdh(ecdh(curve.group())?),
            Family::MlKem768 => {
                Parsed::MlKem768(Box::new(ml_kem::DecapsulationKey::from_seed(secret.try_into().ok()?)))
            }
            Family::MlKem1024 => {
                Parsed::MlKem1024(Box::new(ml_kem::DecapsulationKey::from_seed(secret.try_into().ok()?)))
            }
            Family::XWing => Parsed::XWing(Box::new(<[u8; 32]>::try_from(secret).ok()?.into())),
        })
    }
}

pub(super) fn verify_with(
    algorithm: Algorithm,
    public: &[u8],
    input: &SignInput,
    signature: &[u8],
) -> Result<(), Error> {
    let verifier: Verifier = match algorithm.family() {
        Family::Ed25519 => &sig::ED25519,
        Family::Ecdsa(curve) => curve.ecdsa().1,
        Family::MlDsa(set) => ml_dsa(set).1,
        Family::Rsa(scheme, _, hash) => rsa_padding(scheme, hash).ok_or(UNCHECKED)?.1,
        _ => return Err(UNCHECKED.into()),
    };
    let key = UnparsedPublicKey::new(verifier, public);
    let verified = match algorithm.prehash() {
        Some(_) => key.verify_digest(&input.digest(algorithm)?, signature),
        None => key.verify(input.data()?, signature),
    };
    Ok(verified.map_err(|_| InvalidRequest::BadSignature)?)
}

impl SignInput {
    fn data(&self) -> Result<&[u8], InvalidRequest> {
        match self {
            SignInput::Data(data) => Ok(data),
            SignInput::Digest(_) => {
                Err(InvalidRequest::BadField("digest", "is only for ECDSA and RSA keys; send the data"))
            }
        }
    }

    fn digest(&self, algorithm: Algorithm) -> Result<digest::Digest, Error> {
        let hash = algorithm.prehash().ok_or(UNCHECKED)?.digest();
        let other =
            InvalidRequest::BadField("digest", "must be as long as the hash in the name of the key's algorithm");
        match self {
            SignInput::Data(data) => Ok(digest::digest(hash, data)),
            SignInput::Digest(given) => digest::Digest::import_less_safe(given, hash).map_err(|_| other.into()),
        }
    }
}

fn x509(key: &impl AsDer<PublicKeyX509Der<'static>>) -> Option<Vec<u8>> {
    Some(key.as_der().ok()?.as_ref().to_vec())
}

type Verifier = &'static dyn VerificationAlgorithm;

fn ml_dsa(set: MlDsaSet) -> (&'static sig::PqdsaSigningAlgorithm, Verifier) {
    match set {
        MlDsaSet::Set44 => (&sig::ML_DSA_44_SIGNING, &sig::ML_DSA_44),
        MlDsaSet::Set65 => (&sig::ML_DSA_65_SIGNING, &sig::ML_DSA_65),
        MlDsaSet::Set87 => (&sig::ML_DSA_87_SIGNING, &sig::ML_DSA_87),
    }
}

fn rsa_padding(scheme: RsaScheme, hash: Hash) -> Option<(&'static dyn sig::RsaEncoding, Verifier)> {
    match (scheme, hash) {
        (RsaScheme::Pss, Hash::Sha256) => Some((&sig::RSA_PSS_SHA256, &sig::RSA_PSS_2048_8192_SHA256)),
        (RsaScheme::Pss, Hash::Sha512) => Some((&sig::RSA_PSS_SHA512, &sig::RSA_PSS_2048_8192_SHA512)),
        (RsaScheme::Pkcs1, Hash::Sha256) => Some((&sig::RSA_PKCS1_SHA256, &sig::RSA_PKCS1_2048_8192_SHA256)),
        (RsaScheme::Pkcs1, Hash::Sha512) => Some((&sig::RSA_PKCS1_SHA512, &sig::RSA_PKCS1_2048_8192_SHA512)),
        (RsaScheme::Oaep | RsaScheme::KeyWrap, _) | (_, Hash::Sha384) => None,
    }
}

impl Curve {
    pub(super) fn group(self) -> &'static agreement::Algorithm {
        match self {
            Curve::P256 => &agreement::ECDH_P256,
            Curve::P384 => &agreement::ECDH_P384,
        }
    }

    fn ecdsa(self) -> (&'static sig::EcdsaSigningAlgorithm, Verifier) {
        match self {
            Curve::P256 => (&sig::ECDSA_P256_SHA256_ASN1_SIGNING, &sig::ECDSA_P256_SHA256_ASN1),
            Curve::P384 => (&sig::ECDSA_P384_SHA384_ASN1_SIGNING, &sig::ECDSA_P384_SHA384_ASN1),
        }
    }
}

impl Hash {
    /// Starts an incremental hash, for data that comes in pieces.
    pub fn begin(self) -> digest::Context {
        digest::Context::new(self.digest())
    }

    fn digest(self) -> &'static digest::Algorithm {
        self.hmac().digest_algorithm()
    }

    fn hmac(self) -> hmac::Algorithm {
        match self {
            Hash::Sha256 => hmac::HMAC_SHA256,
            Hash::Sha384 => hmac::HMAC_SHA384,
            Hash::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn oaep(self) -> &'static OaepAlgorithm {
        match self {
            Hash::Sha256 => &rsa::OAEP_SHA256_MGF1SHA256,
            Hash::Sha384 => &rsa::OAEP_SHA384_MGF1SHA384,
            Hash::Sha512 => &rsa::OAEP_SHA512_MGF1SHA512,
        }
    }
}
