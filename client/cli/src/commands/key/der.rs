//! Recognizes the DER structures that hold keys, and converts the structures that nodes do not accept.

use crate::failure::Failure;
use crate::text_encoding::WipedBytes;
use claviger_core::algorithm::{Algorithm, Family, HashAlgorithm, RsaScheme};
use claviger_core::crypto::key_encoding;
use claviger_core::crypto::private::PrivateKey;
use claviger_core::secret::SecretBytes;
use claviger_host::x509::CertificateFields;
use pkcs8::der::asn1::{AnyRef, BitStringRef, UintRef};
use pkcs8::der::{Decode, Encode, Reader, Tag, Tagged};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};
use zeroize::Zeroizing;

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const RSA_PSS: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.10");
const SHA_256: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.2.1");
const SHA_512: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.2.3");

/// Known key types. Each entry holds the OID of a curve or algorithm, a description of the key, and whether Claviger supports it.
const KINDS: &[(&str, &str, bool)] = &[
    ("1.2.840.10045.3.1.7", "a P-256 key", true),
    ("1.3.132.0.34", "a P-384 key", true),
    ("1.3.101.110", "an X25519 key", true),
    ("1.3.101.112", "an Ed25519 key", true),
    ("1.3.132.0.33", "a P-224 key", false),
    ("1.3.132.0.35", "a P-521 key", true),
    ("1.3.132.0.10", "a secp256k1 key", true),
    ("1.3.101.111", "an X448 key", false),
    ("1.3.101.113", "an Ed448 key", false),
    ("1.2.840.10040.4.1", "a DSA key", false),
    ("2.16.840.1.101.3.4.3.17", "an ML-DSA-44 key", true),
    ("2.16.840.1.101.3.4.3.18", "an ML-DSA-65 key", true),
    ("2.16.840.1.101.3.4.3.19", "an ML-DSA-87 key", true),
    ("2.16.840.1.101.3.4.4.2", "an ML-KEM-768 key", true),
    ("2.16.840.1.101.3.4.4.3", "an ML-KEM-1024 key", true),
    ("1.3.6.1.4.1.62253.25722", "an X-Wing key", true),
];

pub enum DerStructure {
    /// PKCS #8, PKCS #1 or SEC 1.
    PrivateKey,
    /// A PKCS #8 private key that is encrypted with a passphrase.
    Encrypted,
    /// A SubjectPublicKeyInfo.
    PublicKey,
    /// An RSA public key in PKCS #1 format.
    RsaPublicKey,
    Certificate,
    Pkcs12,
    JavaKeyStore,
    Unknown,
}

pub fn detect_structure(bytes: &[u8]) -> DerStructure {
    use Tag::{BitString, Integer, OctetString, Sequence};
    match (bytes, &parse_sequence(bytes).iter().map(Tagged::tag).collect::<Vec<_>>()[..]) {
        // A PKCS #12 file starts with the version number 3. It may be BER-encoded with an indefinite length (0x80).
        ([0x30, 0x80, 2, 1, 3, 0x30, ..] | [0x30, 0x82, _, _, 2, 1, 3, 0x30, ..], _) => DerStructure::Pkcs12,
        ([0xfe, 0xed, 0xfe, 0xed, 0, 0, 0, ..] | [0xce, 0xce, 0xce, 0xce, 0, 0, 0, ..], _) => {
            DerStructure::JavaKeyStore
        }
        (_, [Integer, Integer]) => DerStructure::RsaPublicKey,
        (_, [Integer, _, ..]) => DerStructure::PrivateKey,
        (_, [Sequence, OctetString]) => DerStructure::Encrypted,
        (_, [Sequence, BitString]) => DerStructure::PublicKey,
        (_, [Sequence, Sequence, BitString]) => DerStructure::Certificate,
        _ => DerStructure::Unknown,
    }
}

/// Returns the elements of `der`, or nothing if `der` is not a single sequence.
fn parse_sequence(der: &[u8]) -> Vec<AnyRef<'_>> {
    AnyRef::from_der(der).map(sequence_elements).unwrap_or_default()
}

fn sequence_elements(sequence: AnyRef<'_>) -> Vec<AnyRef<'_>> {
    let all = sequence.sequence(|reader| {
        let mut all = Vec::new();
        while !reader.is_finished() {
            all.push(AnyRef::decode(reader)?);
        }
        Ok::<_, pkcs8::der::Error>(all)
    });
    all.unwrap_or_default()
}

/// Returns the OID of the key's curve or algorithm, and the inner key. Accepts a private key or a SubjectPublicKeyInfo.
fn split_oid_and_key(der: &[u8]) -> Option<(ObjectIdentifier, &[u8])> {
    let kind = |algorithm: AlgorithmIdentifierRef<'_>| algorithm.parameters_oid().unwrap_or(algorithm.oid);
    if let Ok(info) = PrivateKeyInfoRef::from_der(der) {
        return Some((kind(info.algorithm), info.private_key.as_bytes()));
    }
    if let Ok(info) = SubjectPublicKeyInfoRef::from_der(der) {
        return Some((kind(info.algorithm), info.subject_public_key.raw_bytes()));
    }
    match parse_sequence(der)[..] {
        [_, scalar, curve, ..] if scalar.tag() == Tag::OctetString => {
            Some((ObjectIdentifier::from_der(curve.value()).ok()?, der))
        }
        ref numbers => (numbers.len() >= 9).then_some((RSA, der)),
    }
}

fn key_type_name_and_support(oid: ObjectIdentifier) -> Option<(&'static str, bool)> {
    KINDS.iter().find(|(known, ..)| *known == oid.to_string()).map(|(_, name, supported)| (*name, *supported))
}

/// Returns a description such as "an RSA key of 2048 bits".
pub fn describe_key(der: &[u8]) -> Option<String> {
    let (oid, key) = split_oid_and_key(der)?;
    if oid != RSA && oid != RSA_PSS {
        return Some(
            key_type_name_and_support(oid).map_or(format!("a key of the type {oid}"), |(name, _)| name.into()),
        );
    }
    // The modulus is the first integer of a public key. In a private key it is the second, after the version number.
    let numbers = parse_sequence(key);
    let modulus = numbers.get(usize::from(numbers.len() > 2))?.decode_as::<UintRef<'_>>().ok()?.as_bytes();
    let bits = modulus.len() * 8 - modulus.first()?.leading_zeros() as usize;
    Some(format!("an {} key of {bits} bits", if oid == RSA { "RSA" } else { "RSA-PSS" }))
}

/// Says why Claviger does not support a private key, even though the key may be valid.
pub fn unsupported_reason(der: &[u8]) -> Option<&'static str> {
    let (oid, key) = split_oid_and_key(der)?;
    match key_type_name_and_support(oid) {
        None if oid == RSA => {
            let has_size = |bits| describe_key(der).is_some_and(|what| what.ends_with(&format!(" {bits} bits")));
            match [2048, 3072, 4096].into_iter().any(has_size) {
                true => (parse_sequence(key).len() > 9).then_some("holds a key with more than two primes"),
                false => Some("must hold an RSA key of 2048, 3072 or 4096 bits"),
            }
        }
        None | Some((_, false)) => Some("holds a type of key that Claviger does not support"),
        Some((name, true)) => (name.contains("ML-") && key.first() == Some(&0x04))
            .then_some("holds only the expanded key, and Claviger needs its seed"),
    }
}

/// Returns the PKCS #1 key inside an RSA-PSS key (RFC 4055 §3.1), if the key's restrictions allow `algorithm`. Returns other keys
/// unchanged.
pub fn unwrap_rsa_pss_key(der: &[u8], algorithm: Algorithm) -> Result<&[u8], Failure> {
    let Some(info) = PrivateKeyInfoRef::from_der(der).ok().filter(|info| info.algorithm.oid == RSA_PSS) else {
        return Ok(der);
    };
    let hash = match algorithm.family() {
        Family::Rsa(RsaScheme::Pss, _, hash) if !algorithm.has_several_schemes() => hash,
        _ => {
            return Err(Failure::new("holds an RSA-PSS key, which only signs with PSS")
                .with_next_step("give an --algorithm that begins with rsa_sign_pss"));
        }
    };

    let (oid, digest_bytes) = if hash == HashAlgorithm::Sha512 { (SHA_512, 64) } else { (SHA_256, 32) };
    let names_hash = |field: &AnyRef<'_>| field.value().windows(oid.as_bytes().len()).any(|at| at == oid.as_bytes());
    // The key's parameters must name the hash, because the default is SHA-1. Their salt length is a minimum, not an exact length.
    let allows = |limits: AnyRef<'_>| match &sequence_elements(limits)[..] {
        [hash, mask, salt @ ..] => {
            let is_short =
                |salt: &AnyRef<'_>| <u8 as Decode>::from_der(salt.value()).is_ok_and(|bytes| bytes <= digest_bytes);
            names_hash(hash) && names_hash(mask) && salt.first().is_none_or(is_short)
        }
        _ => false,
    };

    if info.algorithm.parameters.is_none_or(|limits| limits.is_null() || allows(limits)) {
        return Ok(info.private_key.as_bytes());
    }
    Err(Failure::new(
        "holds an RSA-PSS key that is limited to a hash, MGF1 hash or salt length, and this algorithm does not meet those limits",
    )
    .with_next_step(
        "verifiers that know these limits will refuse the signatures; \
             to drop the limits, pass the key as <(openssl rsa -in FILE -traditional)",
    ))
}

/// Encodes a sequence of integers, which is the structure of both public and private keys in PKCS #1.
pub fn encode_integer_sequence<const N: usize>(numbers: [&[u8]; N]) -> Option<WipedBytes> {
    let numbers: Vec<_> = numbers.iter().map(|number| UintRef::new(number).ok()).collect::<Option<_>>()?;
    encode(&<[UintRef<'_>; N]>::try_from(numbers).ok()?)
}

/// Converts a PKCS #1 public key to a SubjectPublicKeyInfo.
pub fn rsa_public_key_info(key: &[u8]) -> Option<Vec<u8>> {
    let algorithm = AlgorithmIdentifierRef { oid: RSA, parameters: Some(AnyRef::NULL) };
    let info = SubjectPublicKeyInfoRef { algorithm, subject_public_key: BitStringRef::from_bytes(key).ok()? };
    Some(encode(&info)?.to_vec())
}

pub fn public_key_of_certificate(certificate: &[u8]) -> Option<Vec<u8>> {
    Some(CertificateFields::from_der(certificate)?.public_key_info().to_vec())
}

/// Encodes a seed or a scalar as PKCS #8. Fails unless `public` is the matching raw public key.
pub fn encode_pkcs8_if_public_key_matches(
    algorithm: Algorithm,
    secret: &[u8],
    public: &[u8],
) -> Result<WipedBytes, Failure> {
    let secret = SecretBytes::from_vec(secret.to_vec());
    let is_pair = |key: PrivateKey| split_oid_and_key(key.public_key()).is_some_and(|(_, own)| own == public);
    key_encoding::encode(algorithm, &secret)
        .filter(|_| PrivateKey::parse(algorithm, &secret).is_some_and(is_pair))
        .map(|der| Zeroizing::new(der.expose_owned()))
        .ok_or_else(|| Failure::new("is damaged: its private key does not belong to its public key"))
}

fn encode(value: &impl Encode) -> Option<WipedBytes> {
    let mut der = Zeroizing::new(vec![0; value.encoded_len().ok()?.try_into().ok()?]);
    value.encode_to_slice(&mut der).ok()?;
    Some(der)
}
