//! Keys that stay in an HSM. This module defines the stored reference to such a key, builds signing requests for the HSM, and checks
//! the signatures that the HSM returns.

use super::kdf::{self, KdfContext, label};
use super::key_encoding::{check_exponent_and_count_modulus_bits, encode_subject_public_key_info, to_der};
use super::private::{SignInput, verify_with_public_key};
use super::scheme::{SignaturePadding, SignatureScheme};
use super::{UNCOMPRESSED_POINT_TAG, jose, low_s};
use crate::algorithm::{Algorithm, Curve, Family, HashAlgorithm, RsaScheme};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::error::{Error, InternalError, InvalidRequest};
use crate::name::MaterialId;
use crate::secret::Secret32;
use pkcs8::der::Decode;
use pkcs8::der::asn1::{AnyRef, BitStringRef, OctetStringRef, UintRef};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, SubjectPublicKeyInfoRef};

/// The longest `CKA_ID`.
pub const HSM_ID_BYTES_MAX: usize = 255;
const PUBLIC_KEY_BYTES_MAX: usize = 1_024;
const CHECK_VALUE_BYTES: usize = 32;
const ED25519_POINT_BYTES: usize = 32;

const EC_PUBLIC_KEY: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const RSA_ENCRYPTION: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");

const NOT_FOR_HSM: InternalError =
    InternalError("a key in an HSM has an algorithm that is not supported for HSM signing");

/// The reference to a key in an HSM. It is stored in place of a version's material, and holds no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HsmKey {
    /// The object's `CKA_ID`.
    pub id: Vec<u8>,
    /// A SubjectPublicKeyInfo in DER. For an encryption key, this field holds the key's [check value](compute_check_value) instead.
    pub public_key: Vec<u8>,
    pub export: HsmExport,
}

/// How a key may leave its HSM. Each variant's value is also the format number of the stored key reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HsmExport {
    Never = 1,
    /// The key may leave the HSM only when wrapped with another key of that HSM. Some HSMs can back up only keys that allow this.
    UnderWrap = 2,
}

impl Canonical for HsmKey {
    fn write(&self, w: &mut Writer) {
        w.u16(self.export as u16).len_prefixed(&self.id).len_prefixed(&self.public_key);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let export = match r.u16()? {
            1 => HsmExport::Never,
            2 => HsmExport::UnderWrap,
            _ => return Err(Malformed::Unknown("a reference to an HSM key has an unknown format")),
        };

        let id = r.len_prefixed(HSM_ID_BYTES_MAX)?.to_vec();
        let public_key = r.len_prefixed(PUBLIC_KEY_BYTES_MAX)?.to_vec();
        Ok(HsmKey { id, public_key, export })
    }
}

impl HsmKey {
    pub fn verify(
        &self,
        algorithm: Algorithm,
        (input, scheme): (&SignInput, SignatureScheme),
        signature: &[u8],
    ) -> Result<(), Error> {
        let scheme = scheme.complete_for(algorithm)?;
        verify_with_public_key(algorithm, &self.public_key, input, scheme, signature)
    }
}

/// Returns the `CKA_LABEL` of a generated key. The label does not reveal the key's name, and can still be computed for a destroyed
/// version.
pub fn hsm_label(material: &MaterialId) -> String {
    format!("claviger-{material}")
}

/// Returns a value that identifies the secret of an encryption key without revealing anything about the secret. `hmac` must compute
/// HMAC-SHA256 with that secret.
pub fn compute_check_value<E>(hmac: &impl Fn(&[u8]) -> Result<Secret32, E>) -> Result<Vec<u8>, E> {
    let mut check_value = vec![0; CHECK_VALUE_BYTES];
    kdf::derive_with_hmac(hmac, label::HSM_CHECK, KdfContext::new().as_slice(), &mut check_value)?;
    Ok(check_value)
}

/// The key types that an HSM can hold for us.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HsmKeyType {
    Ec(Curve),
    Ed25519,
    /// An RSA key. The value is the length of the modulus, in bits.
    Rsa(usize),
    /// The HMAC secret behind an AES key. The secret never encrypts directly: it is used only to derive the encryption keys.
    Hmac,
}

/// A public key, as the attributes of a PKCS #11 object give it.
pub enum PublicKeyAttributes<'a> {
    /// `CKA_EC_POINT`. The standard asks for an octet string in DER, but some devices give the bare point.
    Point(&'a [u8]),
    Rsa {
        modulus: &'a [u8],
        exponent: &'a [u8],
    },
}

impl HsmKeyType {
    pub fn for_algorithm(algorithm: Algorithm) -> Result<HsmKeyType, InvalidRequest> {
        match algorithm.family() {
            Family::Ecdsa(curve) => Ok(HsmKeyType::Ec(curve)),
            Family::Ed25519 => Ok(HsmKeyType::Ed25519),
            Family::Rsa(RsaScheme::Pss | RsaScheme::Pkcs1, bits, _) => Ok(HsmKeyType::Rsa(bits)),
            Family::Aes => Ok(HsmKeyType::Hmac),
            _ => Err(InvalidRequest::BadField(
                "algorithm",
                "must be AES_256_GCM, or an EC_SIGN or RSA_SIGN algorithm for a key in an HSM",
            )),
        }
    }

    /// `CKA_EC_PARAMS`: the curve's object identifier in DER. None for other types.
    pub fn curve_parameters(self) -> Option<Vec<u8>> {
        match self {
            HsmKeyType::Ec(curve) => to_der(&curve_identifier(curve)),
            HsmKeyType::Ed25519 => to_der(&ED25519),
            HsmKeyType::Rsa(_) | HsmKeyType::Hmac => None,
        }
    }

    /// A SubjectPublicKeyInfo in DER. None if the attributes do not fit this type.
    pub fn encode_public_key(self, attributes: &PublicKeyAttributes<'_>) -> Option<Vec<u8>> {
        let encode = |oid, parameters, key: &[u8]| {
            let algorithm = AlgorithmIdentifierRef { oid, parameters: Some(parameters) };
            to_der(&SubjectPublicKeyInfoRef { algorithm, subject_public_key: BitStringRef::from_bytes(key).ok()? })
        };

        match (self, attributes) {
            (HsmKeyType::Ec(curve), PublicKeyAttributes::Point(point)) => {
                let point_bytes = 1 + 2 * curve.scalar_bytes();
                let point = unwrap_point(point, point_bytes).filter(|point| point[0] == UNCOMPRESSED_POINT_TAG)?;
                encode(EC_PUBLIC_KEY, AnyRef::from(&curve_identifier(curve)), point)
            }
            (HsmKeyType::Ed25519, PublicKeyAttributes::Point(point)) => {
                encode_subject_public_key_info(Algorithm::EcSignEd25519, unwrap_point(point, ED25519_POINT_BYTES)?)
            }
            (HsmKeyType::Rsa(bits), PublicKeyAttributes::Rsa { modulus, exponent }) => {
                let key = to_der(&[UintRef::new(modulus).ok()?, UintRef::new(exponent).ok()?])?;
                if check_exponent_and_count_modulus_bits(&key) != Ok(bits) {
                    return None;
                }
                encode(RSA_ENCRYPTION, AnyRef::NULL, &key)
            }
            _ => None,
        }
    }

    /// True if `der` is a SubjectPublicKeyInfo of this key type, in the same encoding that [`HsmKeyType::encode_public_key`] produces.
    pub fn is_type_of(self, der: &[u8]) -> bool {
        let encode_again = || {
            let key = SubjectPublicKeyInfoRef::from_der(der).ok()?.subject_public_key.raw_bytes();
            let HsmKeyType::Rsa(_) = self else { return self.encode_public_key(&PublicKeyAttributes::Point(key)) };
            let [modulus, exponent] = super::key_encoding::decode_der_pair::<UintRef<'_>>(key).ok()?;
            self.encode_public_key(&PublicKeyAttributes::Rsa {
                modulus: modulus.as_bytes(),
                exponent: exponent.as_bytes(),
            })
        };

        encode_again().is_some_and(|encoded| encoded == der)
    }
}

fn curve_identifier(curve: Curve) -> ObjectIdentifier {
    ObjectIdentifier::new_unwrap(match curve {
        Curve::P256 => "1.2.840.10045.3.1.7",
        Curve::P384 => "1.3.132.0.34",
        Curve::P521 => "1.3.132.0.35",
        Curve::Secp256k1 => "1.3.132.0.10",
    })
}

/// Strips the DER octet string header from a point, if there is one. A bare point can begin with the same bytes as an octet string,
/// so the length decides which of the two it is.
fn unwrap_point(attribute: &[u8], point_bytes: usize) -> Option<&[u8]> {
    if attribute.len() == point_bytes {
        return Some(attribute);
    }

    let point = <&OctetStringRef>::from_der(attribute).ok()?.as_bytes();
    (point.len() == point_bytes).then_some(point)
}

/// The PKCS #11 signing mechanisms that we use. Only EdDSA hashes its input; the other mechanisms sign a digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HsmMechanism {
    Ecdsa,
    Eddsa,
    RsaPkcs1,
    RsaPss { hash: HashAlgorithm, salt_bytes: usize },
}

/// A valid request for one signature.
pub struct HsmSignRequest {
    pub key: HsmKey,
    pub algorithm: Algorithm,
    pub input: SignInput,
    pub scheme: SignatureScheme,
    pub mechanism: HsmMechanism,
    /// What `C_Sign` gets: a digest, a DigestInfo, or the data for EdDSA.
    pub mechanism_input: Vec<u8>,
}

/// A signature that has been verified with the key version's public key. ECDSA signatures are in DER.
pub struct VerifiedSignature(Vec<u8>);

impl VerifiedSignature {
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

impl HsmSignRequest {
    /// Builds a signing request. Refuses the same inputs that signing with a software key refuses.
    pub fn new(
        key: HsmKey,
        algorithm: Algorithm,
        (input, scheme): (&SignInput, SignatureScheme),
    ) -> Result<Self, Error> {
        let scheme = scheme.complete_for(algorithm)?;
        let digest = || input.digest(algorithm, scheme).map(|digest| digest.as_ref().to_vec());
        let key_type = HsmKeyType::for_algorithm(algorithm).map_err(|_| NOT_FOR_HSM)?;

        let (mechanism, mechanism_input) = match (key_type, scheme.hash.zip(scheme.padding)) {
            (HsmKeyType::Ed25519, _) => (HsmMechanism::Eddsa, input.require_unhashed_data()?.to_vec()),
            (HsmKeyType::Ec(_), _) => (HsmMechanism::Ecdsa, digest()?),
            (HsmKeyType::Rsa(_), Some((hash, SignaturePadding::Pkcs1))) => {
                (HsmMechanism::RsaPkcs1, encode_digest_info(hash, &digest()?))
            }
            (HsmKeyType::Rsa(bits), Some((hash, padding))) => {
                let digest = digest()?;
                let is_longest = padding == SignaturePadding::PssMaxSalt;
                let salt_bytes = if is_longest { bits / 8 - digest.len() - 2 } else { digest.len() };
                (HsmMechanism::RsaPss { hash, salt_bytes }, digest)
            }
            (HsmKeyType::Rsa(_), None) | (HsmKeyType::Hmac, _) => return Err(NOT_FOR_HSM.into()),
        };

        Ok(HsmSignRequest { key, algorithm, input: input.clone(), scheme, mechanism, mechanism_input })
    }

    /// A request that tests whether an HSM holds the key. Its signature is useless for any other purpose.
    pub fn for_test(key: HsmKey, algorithm: Algorithm, nonce: [u8; 32]) -> Result<Self, Error> {
        let data = SignInput::Data([&b"claviger/v1/hsm-key-test\0"[..], &nonce].concat());
        HsmSignRequest::new(key, algorithm, (&data, SignatureScheme::default()))
    }

    /// Checks the output of `C_Sign`. Returns None if a different key made the signature, or if the device is faulty. The check
    /// matters because a faulty RSA signature would reveal the private key.
    pub fn verify_output(&self, output: &[u8]) -> Option<VerifiedSignature> {
        let signature = match self.mechanism {
            HsmMechanism::Ecdsa => low_s::normalize(self.algorithm, jose::signature_from_jws(self.algorithm, output)?)?,
            _ => output.to_vec(),
        };

        self.key.verify(self.algorithm, (&self.input, self.scheme), &signature).ok()?;
        Some(VerifiedSignature(signature))
    }
}

/// Encodes the DigestInfo for a PKCS #1 v1.5 signature (RFC 8017 §9.2, note 1).
fn encode_digest_info(hash: HashAlgorithm, digest: &[u8]) -> Vec<u8> {
    let (oid_suffix, length) = match hash {
        HashAlgorithm::Sha256 => (1, 32),
        HashAlgorithm::Sha384 => (2, 48),
        HashAlgorithm::Sha512 => (3, 64),
    };

    // SEQUENCE { SEQUENCE { the hash's object identifier, NULL }, OCTET STRING }, up to the digest itself.
    let prefix = [0x30, 17 + length, 0x30, 13, 6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, oid_suffix, 5, 0, 4, length];
    [prefix.as_slice(), digest].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::private::{self, PrivateKey};
    use crate::drbg::{Drbg, Fresh};

    fn software_key(algorithm: Algorithm, seed: u8) -> PrivateKey {
        let secret = private::generate_non_rsa_secret(algorithm, &mut Drbg::from_seed(Fresh::from_entropy([seed; 32])));
        PrivateKey::parse(algorithm, &secret.unwrap_or_else(|| private::generate_rsa(algorithm).unwrap())).unwrap()
    }

    #[test]
    fn a_public_key_has_exactly_one_type() {
        use Algorithm::*;
        let all =
            [EcSignEd25519, EcSignP256Sha256, EcSignSecp256k1Sha256, EcSignP384Sha384, EcSignP521Sha512, RsaSign2048];
        for algorithm in all {
            let key = software_key(algorithm, 1);
            let fits = |other: &Algorithm| HsmKeyType::for_algorithm(*other).unwrap().is_type_of(key.public_key());
            assert_eq!(all.into_iter().chain([RsaSign3072]).filter(fits).collect::<Vec<_>>(), [algorithm]);
        }
    }

    #[test]
    fn a_reference_says_in_its_format_whether_the_key_may_be_wrapped() {
        let read = |format| HsmKey::from_bytes(&[0, format, 0, 0, 0, 1, 7, 0, 0, 0, 1, 9]).map(|key| key.export).ok();
        assert_eq!([1, 2, 3].map(read), [Some(HsmExport::Never), Some(HsmExport::UnderWrap), None]);
    }

    #[test]
    fn a_point_may_be_bare_or_an_octet_string() {
        let (key, key_type) = (software_key(Algorithm::EcSignP256Sha256, 1), HsmKeyType::Ec(Curve::P256));
        let point = key.public_key().last_chunk::<65>().unwrap();
        let encode = |attribute: &[u8]| key_type.encode_public_key(&PublicKeyAttributes::Point(attribute));
        assert_eq!(encode(point).as_deref(), Some(key.public_key()));
        assert_eq!(encode(&[&[4, 65], &point[..]].concat()).as_deref(), Some(key.public_key()));
        assert_eq!((encode(&point[..33]), encode(&[])), (None, None));
    }

    #[test]
    fn only_the_signature_of_the_referenced_key_is_accepted() {
        let algorithm = Algorithm::EcSignP256Sha256;
        let key = HsmKey {
            id: vec![1],
            public_key: software_key(algorithm, 1).public_key().to_vec(),
            export: HsmExport::Never,
        };
        let request = HsmSignRequest::for_test(key, algorithm, [7; 32]).unwrap();
        let is_accepted = |seed| {
            let der = software_key(algorithm, seed).sign(&request.input, request.scheme).unwrap();
            request.verify_output(&jose::signature_to_jws(algorithm, &der).unwrap()).is_some()
        };
        assert_eq!((is_accepted(1), is_accepted(2)), (true, false));
    }
}
