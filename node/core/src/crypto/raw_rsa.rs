//! Encodings and RSA-OAEP for RSA keys that are stored as managed objects.
//!
//! Clients register keys in any of the usual encodings, and often name the wrong one. So the encoding is detected from the bytes.

use super::key_encoding::{decode_der_pair, to_der};
use crate::error::InvalidRequest::{self, FailedPrecondition, FieldTooLong, Undecryptable};
use crate::object::{ObjectKind, ObjectRecord, ObjectUse, RSA};
use crate::secret::{SecretBytes, StackUse, with_wiped_stack};
use aws_lc_rs::rsa::{
    self, OaepAlgorithm, OaepPrivateDecryptingKey, OaepPublicEncryptingKey, PrivateDecryptingKey, PublicEncryptingKey,
};
use pkcs8::der::asn1::{AnyRef, BitStringRef, OctetStringRef, UintRef};
use pkcs8::der::{Decode, Reader};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};
use zeroize::Zeroizing;

/// RFC 8017 §A.1.
const RSA_ENCRYPTION: AlgorithmIdentifierRef<'static> = AlgorithmIdentifierRef {
    oid: ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1"),
    parameters: Some(AnyRef::NULL),
};

const NOT_PUBLIC_KEY: InvalidRequest = FailedPrecondition(
    "RSA encryption needs a DER-encoded public key of 2,048 to 8,192 bits: use the public key of the key pair",
);
const NOT_PRIVATE_KEY: InvalidRequest = FailedPrecondition(
    "RSA decryption needs a DER-encoded private key of 2,048 to 8,192 bits: use the private key of the key pair",
);

/// A public key, read from PKCS #1 or from a SubjectPublicKeyInfo.
pub struct RsaPublicKeyRef<'a> {
    pub pkcs1: &'a [u8],
    /// Big-endian, without leading zeros.
    pub modulus: &'a [u8],
    pub exponent: &'a [u8],
}

impl<'a> RsaPublicKeyRef<'a> {
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let pkcs1 = match SubjectPublicKeyInfoRef::from_der(der) {
            Ok(info) if info.algorithm.oid == RSA_ENCRYPTION.oid => info.subject_public_key.as_bytes()?,
            _ => der,
        };
        let [modulus, exponent] = decode_der_pair::<UintRef<'a>>(pkcs1).ok()?;

        Some(RsaPublicKeyRef { pkcs1, modulus: modulus.as_bytes(), exponent: exponent.as_bytes() })
    }

    pub fn to_x509(&self) -> Option<Vec<u8>> {
        let subject_public_key = BitStringRef::from_bytes(self.pkcs1).ok()?;
        to_der(&SubjectPublicKeyInfoRef { algorithm: RSA_ENCRYPTION, subject_public_key })
    }
}

/// A private key, read from PKCS #1 or PKCS #8. Parsing does not check that its numbers form a valid RSA key.
pub struct RsaPrivateKeyRef<'a> {
    pkcs1: &'a [u8],
    public: [UintRef<'a>; 2],
}

impl<'a> RsaPrivateKeyRef<'a> {
    pub fn parse(der: &'a SecretBytes) -> Option<Self> {
        let pkcs1 = match PrivateKeyInfoRef::from_der(der.expose()) {
            Ok(info) if info.algorithm.oid == RSA_ENCRYPTION.oid => info.private_key.as_bytes(),
            _ => der.expose(),
        };

        let public = AnyRef::from_der(pkcs1).ok()?.sequence(|reader| {
            let _version = UintRef::decode(reader)?;
            let public = [UintRef::decode(reader)?, UintRef::decode(reader)?];
            reader.drain(reader.remaining_len())?;
            Ok::<_, pkcs8::der::Error>(public)
        });
        Some(RsaPrivateKeyRef { pkcs1, public: public.ok()? })
    }

    pub fn modulus_bytes(&self) -> usize {
        let [modulus, _] = self.public;
        modulus.as_bytes().len()
    }

    pub fn to_pkcs1(&self) -> SecretBytes {
        SecretBytes::from_vec(self.pkcs1.to_vec())
    }

    pub fn to_pkcs8(&self) -> Option<SecretBytes> {
        to_der(&PrivateKeyInfoRef::new(RSA_ENCRYPTION, OctetStringRef::new(self.pkcs1).ok()?))
            .map(SecretBytes::from_vec)
    }

    pub fn public_key_to_pkcs1(&self) -> Option<Vec<u8>> {
        to_der(&self.public)
    }
}

/// The hash that RSA-OAEP uses, both for its label and for MGF1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OaepDigest {
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

pub struct OaepInput {
    pub digest: OaepDigest,
    pub label: Vec<u8>,
    pub data: SecretBytes,
}

impl OaepDigest {
    fn algorithm(self) -> &'static OaepAlgorithm {
        match self {
            OaepDigest::Sha1 => &rsa::OAEP_SHA1_MGF1SHA1,
            OaepDigest::Sha256 => &rsa::OAEP_SHA256_MGF1SHA256,
            OaepDigest::Sha384 => &rsa::OAEP_SHA384_MGF1SHA384,
            OaepDigest::Sha512 => &rsa::OAEP_SHA512_MGF1SHA512,
        }
    }
}

pub fn encrypt(object: &ObjectRecord, material: &SecretBytes, input: &OaepInput) -> Result<Vec<u8>, InvalidRequest> {
    let key = is_usable_as(object, ObjectKind::PublicKey).then(|| load_public_key(material)).flatten();
    let key = key.ok_or(NOT_PUBLIC_KEY)?;
    object.check_state_and_usage_mask(ObjectUse::Encrypt)?;

    let padding = input.digest.algorithm();
    let data_bytes_max = key.max_plaintext_size(padding);
    if input.data.size_bytes() > data_bytes_max {
        return Err(FieldTooLong("data", data_bytes_max));
    }

    let mut ciphertext = vec![0; key.ciphertext_size()];
    let encrypted = with_wiped_stack(StackUse::Medium, || {
        key.encrypt(padding, input.data.expose(), &mut ciphertext, Some(&input.label))
    });
    encrypted.map_err(|_| NOT_PUBLIC_KEY)?;
    Ok(ciphertext)
}

/// Returns the same error for every invalid ciphertext. Distinct errors would give callers a padding oracle (Manger, CRYPTO 2001).
pub fn decrypt(
    object: &ObjectRecord,
    material: &SecretBytes,
    input: &OaepInput,
) -> Result<SecretBytes, InvalidRequest> {
    with_wiped_stack(StackUse::Medium, || decrypt_unwiped(object, material, input))
}

fn decrypt_unwiped(
    object: &ObjectRecord,
    material: &SecretBytes,
    input: &OaepInput,
) -> Result<SecretBytes, InvalidRequest> {
    let key = is_usable_as(object, ObjectKind::PrivateKey).then(|| load_private_key(material)).flatten();
    let key = key.ok_or(NOT_PRIVATE_KEY)?;
    object.check_state_and_usage_mask(ObjectUse::Decrypt)?;

    let mut buffer = Zeroizing::new(vec![0; key.min_output_size()]);
    let plaintext = key.decrypt(input.digest.algorithm(), input.data.expose(), &mut buffer, Some(&input.label));
    Ok(SecretBytes::from_vec(plaintext.map_err(|_| Undecryptable)?.to_vec()))
}

fn is_usable_as(object: &ObjectRecord, kind: ObjectKind) -> bool {
    object.spec.kind == kind && object.spec.algorithm == RSA && !object.spec.wrapped
}

fn load_public_key(material: &SecretBytes) -> Option<OaepPublicEncryptingKey> {
    let x509 = RsaPublicKeyRef::parse(material.expose())?.to_x509()?;
    OaepPublicEncryptingKey::new(PublicEncryptingKey::from_der(&x509).ok()?).ok()
}

fn load_private_key(material: &SecretBytes) -> Option<OaepPrivateDecryptingKey> {
    let pkcs8 = RsaPrivateKeyRef::parse(material)?.to_pkcs8()?;
    OaepPrivateDecryptingKey::new(PrivateDecryptingKey::from_pkcs8(pkcs8.expose()).ok()?).ok()
}
