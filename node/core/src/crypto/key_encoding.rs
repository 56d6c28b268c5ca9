//! Converts a key's stored secret to and from the formats of other software: raw bytes for AES and HMAC, PKCS #8 for all other keys.

use super::transit::TransitKey;
use crate::algorithm::{Algorithm, Family, MlDsaSet};
use crate::secret::{Secret32, SecretBytes, StackUse, with_wiped_stack};
use aws_lc_rs::encoding::{AsBigEndian, AsDer, EcPrivateKeyBin, Pkcs8V1Der};
use aws_lc_rs::rsa;
use aws_lc_rs::signature::{EcdsaKeyPair, KeyPair};
use pkcs8::der::asn1::{AnyRef, BitStringRef, OctetStringRef, UintRef};
use pkcs8::der::{Decode, Encode};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};

const INVALID_KEY_MESSAGE: &str = "does not hold a valid private key of this algorithm in PKCS #8";

/// Length of the seed rho. An ML-DSA public key and an expanded ML-DSA key both begin with rho (FIPS 204 §7.2).
const ML_DSA_RHO_BYTES: usize = 32;
/// The seed of ML-KEM has two halves, d and z (FIPS 203 §6.1).
const ML_KEM_HALF_SEED_BYTES: usize = 32;
/// An expanded ML-KEM key ends with the public key and a trailer of this length. The trailer holds the public key's hash and z, the
/// second half of the seed.
const ML_KEM_TRAILER_BYTES: usize = 32 + ML_KEM_HALF_SEED_BYTES;

/// Decodes an imported key into the secret to store. The error text is meant to follow the name of the file or field.
pub fn decode(algorithm: Algorithm, encoded: &SecretBytes) -> Result<SecretBytes, &'static str> {
    with_wiped_stack(StackUse::Medium, || decode_by_family(algorithm, encoded.expose()))
}

fn decode_by_family(algorithm: Algorithm, bytes: &[u8]) -> Result<SecretBytes, &'static str> {
    match algorithm.family() {
        Family::Aes if bytes.len() != 32 => Err("must hold exactly 32 raw bytes for an AES key"),
        Family::Hmac(_) if !(32..=128).contains(&bytes.len()) => Err("must hold 32 to 128 raw bytes for an HMAC key"),
        Family::Aes | Family::Hmac(_) => Ok(copy_secret(bytes)),
        family @ (Family::Transit(..) | Family::TransitHmac) => match TransitKey::parse(family, bytes) {
            Some(_) => Ok(copy_secret(bytes)),
            None if family == Family::TransitHmac => Err("must hold 32 to 512 raw bytes for a Transit HMAC key"),
            None => Err("must hold the raw key of the cipher, followed by an HMAC key of 32 bytes"),
        },
        Family::Ecdsa(curve) | Family::Ecdh(curve) => {
            let key = EcdsaKeyPair::from_private_key_der(curve.ecdsa_signing_algorithm(), bytes)
                .map_err(|_| INVALID_KEY_MESSAGE)?;
            let scalar: EcPrivateKeyBin = key.private_key().as_be_bytes().map_err(|_| INVALID_KEY_MESSAGE)?;
            Ok(copy_secret(scalar.as_ref()))
        }
        Family::Rsa(_, bits, _) => rsa_key_to_checked_pkcs8(bits, bytes),
        _ => {
            let seed = SeedForm::for_algorithm(algorithm)
                .and_then(|form| form.extract_seed(bytes))
                .map(copy_secret)
                .ok_or(INVALID_KEY_MESSAGE)?;

            if !seed_matches_rest_of_key(algorithm, bytes, &seed).ok_or(INVALID_KEY_MESSAGE)? {
                return Err("is damaged: its seed does not belong to the rest of the key");
            }
            Ok(seed)
        }
    }
}

/// Checks that the public key and the expanded key, if present, both match the seed. Claviger stores only the seed, but another tool
/// may have used the other parts of the file. If those parts did not match the seed, the two tools would be using different keys.
fn seed_matches_rest_of_key(algorithm: Algorithm, der: &[u8], seed: &SecretBytes) -> Option<bool> {
    let info = PrivateKeyInfoRef::from_der(der).ok()?;
    let expanded =
        decode_der_pair::<&OctetStringRef>(info.private_key.as_bytes()).ok().map(|[_, expanded]| expanded.as_bytes());
    if info.public_key.is_none() && expanded.is_none() {
        return Some(true);
    }

    let key = super::private::PrivateKey::parse(algorithm, seed)?;
    let public = SubjectPublicKeyInfoRef::from_der(key.public_key()).ok()?.subject_public_key.raw_bytes();
    let matches_seed = |expanded: &[u8]| match algorithm.family() {
        Family::MlDsa(_) => expanded.get(..ML_DSA_RHO_BYTES) == public.get(..ML_DSA_RHO_BYTES),
        Family::MlKem768 | Family::MlKem1024 => {
            let public_key_end = expanded.len().checked_sub(ML_KEM_TRAILER_BYTES);
            public_key_end.is_some_and(|end| expanded[..end].ends_with(public))
                && expanded.ends_with(&seed.expose()[ML_KEM_HALF_SEED_BYTES..])
        }
        _ => false,
    };

    let public_key_matches = info.public_key.is_none_or(|given| given.raw_bytes() == public);
    Some(public_key_matches && expanded.is_none_or(matches_seed))
}

/// The reverse of [`decode`]. Returns None if `secret` is not a valid secret for `algorithm`.
pub fn encode(algorithm: Algorithm, secret: &SecretBytes) -> Option<SecretBytes> {
    with_wiped_stack(StackUse::Medium, || encode_by_family(algorithm, secret))
}

fn encode_by_family(algorithm: Algorithm, secret: &SecretBytes) -> Option<SecretBytes> {
    match algorithm.family() {
        Family::Aes | Family::Hmac(_) | Family::Rsa(..) | Family::Transit(..) | Family::TransitHmac => {
            Some(copy_secret(secret.expose()))
        }
        Family::Ecdsa(curve) | Family::Ecdh(curve) => {
            // Rebuild the key with its public key. Otherwise the PKCS #8 output would lack the public key, and some tools refuse
            // such files.
            let bare = curve.parse_scalar(secret.expose())?;
            let signing = curve.ecdsa_signing_algorithm();
            let key =
                EcdsaKeyPair::from_private_key_and_public_key(signing, secret.expose(), bare.public_key().as_ref());
            Some(copy_secret(key.ok()?.to_pkcs8v1().ok()?.as_ref()))
        }
        _ => {
            let form = SeedForm::for_algorithm(algorithm)?;
            let inner = SecretBytes::from_vec([form.prefix, secret.expose()].concat());
            to_der(&PrivateKeyInfoRef::new(form.identifier, OctetStringRef::new(inner.expose()).ok()?))
                .map(SecretBytes::from_vec)
        }
    }
}

/// The seed of an Ed25519 key in PKCS #8 (RFC 8410 §7), of version 1 or 2.
pub fn ed25519_seed_from_pkcs8(der: &[u8]) -> Option<Secret32> {
    Secret32::copy_from(SeedForm::for_algorithm(Algorithm::EcSignEd25519)?.extract_seed(der)?)
}

/// An Ed25519 key in version 1 of PKCS #8.
pub fn ed25519_seed_to_pkcs8(seed: &[u8; 32]) -> SecretBytes {
    encode(Algorithm::EcSignEd25519, &copy_secret(seed)).expect("any 32 bytes are a seed")
}

/// Checks an RSA private key and returns it in PKCS #8. The input may also be in PKCS #1, which older `openssl genrsa` versions write.
fn rsa_key_to_checked_pkcs8(bits: usize, bytes: &[u8]) -> Result<SecretBytes, &'static str> {
    let key = rsa::KeyPair::from_pkcs8(bytes).or_else(|_| rsa::KeyPair::from_der(bytes));
    let key = key.map_err(|_| "does not hold a valid RSA private key of at least 2048 bits")?;
    if check_exponent_and_count_modulus_bits(key.public_key().as_ref())? != bits {
        return Err("holds an RSA key whose length does not match the algorithm");
    }

    let der: Pkcs8V1Der = key.as_der().map_err(|_| INVALID_KEY_MESSAGE)?;
    Ok(copy_secret(der.as_ref()))
}

/// The length of the modulus in an RSAPublicKey (RFC 8017 §A.1.1). Refuses the small exponents that FIPS 186-5 §5.4 forbids.
pub(super) fn check_exponent_and_count_modulus_bits(public: &[u8]) -> Result<usize, &'static str> {
    let [modulus, exponent] = decode_der_pair::<UintRef<'_>>(public).map_err(|_| "does not hold an RSA key")?;
    if exponent.as_bytes().len() < 3 {
        return Err("holds an RSA key with a public exponent below 65,537");
    }

    let modulus = modulus.as_bytes();
    Ok(modulus.len() * 8 - modulus.first().map_or(0, |byte| byte.leading_zeros() as usize))
}

/// Encodes the public keys that aws-lc-rs cannot encode.
pub(super) fn encode_subject_public_key_info(algorithm: Algorithm, raw: &[u8]) -> Option<Vec<u8>> {
    let subject_public_key = BitStringRef::from_bytes(raw).ok()?;
    to_der(&SubjectPublicKeyInfoRef { algorithm: SeedForm::for_algorithm(algorithm)?.identifier, subject_public_key })
}

/// Describes how a private key's seed is encoded in PKCS #8.
struct SeedForm {
    identifier: AlgorithmIdentifierRef<'static>,
    /// Tag and length in front of the seed.
    prefix: &'static [u8],
    seed_bytes: usize,
}

impl SeedForm {
    fn for_algorithm(algorithm: Algorithm) -> Option<SeedForm> {
        let (oid, prefix, seed_bytes): (_, &[u8], _) = match algorithm.family() {
            Family::X25519 => ("1.3.101.110", &[0x04, 32], 32),
            Family::Ed25519 => ("1.3.101.112", &[0x04, 32], 32),
            Family::MlDsa(MlDsaSet::Set44) => ("2.16.840.1.101.3.4.3.17", &[0x80, 32], 32),
            Family::MlDsa(MlDsaSet::Set65) => ("2.16.840.1.101.3.4.3.18", &[0x80, 32], 32),
            Family::MlDsa(MlDsaSet::Set87) => ("2.16.840.1.101.3.4.3.19", &[0x80, 32], 32),
            Family::MlKem768 => ("2.16.840.1.101.3.4.4.2", &[0x80, 64], 64),
            Family::MlKem1024 => ("2.16.840.1.101.3.4.4.3", &[0x80, 64], 64),
            Family::XWing => ("1.3.6.1.4.1.62253.25722", &[], 32),
            Family::Aes | Family::Hmac(_) | Family::Ecdsa(_) | Family::Ecdh(_) | Family::Rsa(..) => return None,
            Family::Transit(..) | Family::TransitHmac => return None,
        };

        let identifier = AlgorithmIdentifierRef { oid: ObjectIdentifier::new(oid).ok()?, parameters: None };
        Some(SeedForm { identifier, prefix, seed_bytes })
    }

    fn extract_seed<'a>(&self, der: &'a [u8]) -> Option<&'a [u8]> {
        let info = PrivateKeyInfoRef::from_der(der).ok().filter(|info| info.algorithm == self.identifier)?;
        let inner = info.private_key.as_bytes();

        // OpenSSL writes ML-DSA and ML-KEM keys as a sequence of the seed and the expanded key.
        let seed_from_pair = || decode_der_pair::<&OctetStringRef>(inner).ok().map(|[seed, _]| seed.as_bytes());
        inner.strip_prefix(self.prefix).or_else(seed_from_pair).filter(|seed| seed.len() == self.seed_bytes)
    }
}

/// Reads a sequence of exactly two values.
pub(super) fn decode_der_pair<'a, T: Decode<'a, Error = pkcs8::der::Error>>(
    der: &'a [u8],
) -> pkcs8::der::Result<[T; 2]> {
    AnyRef::from_der(der)?.sequence(|reader| Ok([T::decode(reader)?, T::decode(reader)?]))
}

pub(super) fn to_der(value: &impl Encode) -> Option<Vec<u8>> {
    let mut der = vec![0; value.encoded_len().ok()?.try_into().ok()?];
    value.encode_to_slice(&mut der).ok()?;
    Some(der)
}

fn copy_secret(secret: &[u8]) -> SecretBytes {
    SecretBytes::from_vec(secret.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::private::PrivateKey;

    fn raw_public_key(algorithm: Algorithm, seed: &[u8]) -> Vec<u8> {
        let key = PrivateKey::parse(algorithm, &copy_secret(seed)).unwrap();
        SubjectPublicKeyInfoRef::from_der(key.public_key()).unwrap().subject_public_key.raw_bytes().to_vec()
    }

    fn is_importable(algorithm: Algorithm, inner: &[u8], public: Option<&[u8]>) -> bool {
        let mut info = PrivateKeyInfoRef::new(
            SeedForm::for_algorithm(algorithm).unwrap().identifier,
            OctetStringRef::new(inner).unwrap(),
        );
        info.public_key = public.map(|public| BitStringRef::from_bytes(public).unwrap());
        decode(algorithm, &SecretBytes::from_vec(to_der(&info).unwrap())).is_ok()
    }

    fn encode_seed_and_expanded_key(seed: &[u8], expanded: &[u8]) -> Vec<u8> {
        let inner = [seed, expanded].map(|half| to_der(&OctetStringRef::new(half).unwrap()).unwrap()).concat();
        to_der(&AnyRef::new(pkcs8::der::Tag::Sequence, &inner).unwrap()).unwrap()
    }

    #[test]
    fn scalars_keep_their_leading_zeros_and_must_be_in_range() {
        for &algorithm in Algorithm::ALL {
            let (Family::Ecdsa(curve) | Family::Ecdh(curve)) = algorithm.family() else { continue };
            let [zero, too_large] = [0, 0xff].map(|byte| vec![byte; curve.scalar_bytes()]);
            for bad in [&zero[..], &too_large, &too_large[1..]] {
                assert!(encode(algorithm, &copy_secret(bad)).is_none(), "{algorithm:?}");
            }
            let small = copy_secret(&[&zero[1..], &[7]].concat());
            let der = encode(algorithm, &small).unwrap();
            assert_eq!(decode(algorithm, &der).unwrap().expose(), small.expose());
            assert_eq!(decode(Algorithm::EcSignP256Sha256, &der).is_ok(), curve.name() == "P-256");
        }
    }

    #[test]
    fn refuses_a_key_whose_seed_does_not_match_its_other_parts() {
        let (ed25519, kem, dsa) = (Algorithm::EcSignEd25519, Algorithm::MlKem768, Algorithm::PqSignMlDsa44);
        for (other_half, good) in [(1, true), (2, false)] {
            let inner = [&[0x04, 32][..], &[1; 32]].concat();
            assert_eq!(is_importable(ed25519, &inner, Some(&raw_public_key(ed25519, &[other_half; 32]))), good);
            let expanded =
                [&[0; 1_152][..], &raw_public_key(kem, &[other_half; 64]), &[0; 32], &[other_half; 32]].concat();
            assert_eq!(is_importable(kem, &encode_seed_and_expanded_key(&[1; 64], &expanded), None), good);
            let expanded = [&raw_public_key(dsa, &[other_half; 32])[..32], &[0; 2_528]].concat();
            assert_eq!(is_importable(dsa, &encode_seed_and_expanded_key(&[1; 32], &expanded), None), good);
        }
    }
}
