//! Public keys and signatures in the forms of JSON Web Tokens (RFC 7517, RFC 7518).

use super::UNCOMPRESSED_POINT_TAG;
use super::key_encoding::decode_der_pair;
use crate::algorithm::{Algorithm, Curve, Family, HashAlgorithm, RsaScheme};
use crate::name::KeyName;
use data_encoding::BASE64URL_NOPAD;
use pkcs8::SubjectPublicKeyInfoRef;
use pkcs8::der::Decode;
use pkcs8::der::asn1::UintRef;

/// Converts a SubjectPublicKeyInfo to a JSON Web Key (RFC 7518 §6, RFC 8037 §2). Returns None if the algorithm has no JWK form.
pub fn to_jwk(name: &KeyName, version: u32, algorithm: Algorithm, der: &[u8]) -> Option<String> {
    let raw = SubjectPublicKeyInfoRef::from_der(der).ok()?.subject_public_key.raw_bytes();
    let text = |bytes: &[u8]| BASE64URL_NOPAD.encode(bytes);

    let mut members: Vec<(&str, String)> = match algorithm.family() {
        Family::Ed25519 => vec![("kty", "OKP".into()), ("crv", "Ed25519".into()), ("x", text(raw))],
        Family::X25519 => vec![("kty", "OKP".into()), ("crv", "X25519".into()), ("x", text(raw))],
        Family::Ecdsa(curve) | Family::Ecdh(curve) => {
            let coordinates = raw.strip_prefix(&[UNCOMPRESSED_POINT_TAG])?;
            let (x, y) = coordinates.split_at_checked(raw.len() / 2)?;
            vec![("kty", "EC".into()), ("crv", curve.name().into()), ("x", text(x)), ("y", text(y))]
        }
        Family::Rsa(..) => {
            let [n, e] = decode_der_pair::<UintRef<'_>>(raw).ok()?.map(|number| text(number.as_bytes()));
            vec![("kty", "RSA".into()), ("n", n), ("e", e)]
        }
        Family::Aes | Family::Hmac(_) | Family::MlDsa(_) | Family::MlKem768 | Family::MlKem1024 | Family::XWing => {
            return None;
        }
        Family::Transit(..) | Family::TransitHmac => return None,
    };

    members.push(("kid", format!("{name}/versions/{version}")));
    if let Some(alg) = jws_algorithm_name(algorithm.family()) {
        if !algorithm.has_several_schemes() {
            members.push(("alg", alg.into()));
        }
        members.push(("use", "sig".into()));
    }

    // No escaping is needed: key names and Base64 contain no characters that JSON must escape.
    let members: Vec<String> = members.iter().map(|(name, value)| format!("\"{name}\":\"{value}\"")).collect();
    Some(format!("{{{}}}", members.join(",")))
}

fn jws_algorithm_name(family: Family) -> Option<&'static str> {
    Some(match family {
        Family::Ed25519 => "EdDSA",
        Family::Ecdsa(Curve::P256) => "ES256",
        Family::Ecdsa(Curve::P384) => "ES384",
        Family::Ecdsa(Curve::P521) => "ES512",
        Family::Ecdsa(Curve::Secp256k1) => "ES256K",
        Family::Rsa(RsaScheme::Pss, _, HashAlgorithm::Sha256) => "PS256",
        Family::Rsa(RsaScheme::Pss, _, HashAlgorithm::Sha512) => "PS512",
        Family::Rsa(RsaScheme::Pkcs1, _, HashAlgorithm::Sha256) => "RS256",
        Family::Rsa(RsaScheme::Pkcs1, _, HashAlgorithm::Sha512) => "RS512",
        _ => return None,
    })
}

/// Returns the length in bytes of each signature value (r and s), or None if the algorithm is not ECDSA.
fn ecdsa_scalar_length(algorithm: Algorithm) -> Option<usize> {
    match algorithm.family() {
        Family::Ecdsa(curve) => Some(curve.scalar_bytes()),
        _ => None,
    }
}

/// Converts a signature to the form used in JWTs (RFC 7518 §3.4). Only ECDSA signatures change. Returns None if an ECDSA signature
/// is not in DER.
pub fn signature_to_jws(algorithm: Algorithm, signature: &[u8]) -> Option<Vec<u8>> {
    let Some(width) = ecdsa_scalar_length(algorithm) else { return Some(signature.to_vec()) };

    let mut fixed = Vec::with_capacity(2 * width);
    for number in decode_der_pair::<UintRef<'_>>(signature).ok()? {
        fixed.extend(std::iter::repeat_n(0, width.checked_sub(number.as_bytes().len())?));
        fixed.extend_from_slice(number.as_bytes());
    }
    Some(fixed)
}

/// Converts the ECDSA signature of a JWT to DER. None for every other signature.
pub fn signature_from_jws(algorithm: Algorithm, signature: &[u8]) -> Option<Vec<u8>> {
    let width = ecdsa_scalar_length(algorithm).filter(|width| signature.len() == 2 * width)?;
    if decode_der_pair::<UintRef<'_>>(signature).is_ok() {
        return None;
    }

    let (r, s) = signature.split_at(width);
    super::key_encoding::to_der(&[UintRef::new(r).ok()?, UintRef::new(s).ok()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ecdsa_signature_with_short_and_high_scalars_round_trips_through_jws() {
        let algorithm = Algorithm::EcSignP256Sha256;
        let der = [&[0x30, 38, 2, 33, 0][..], &[0xff; 32], &[2, 1, 7]].concat();
        let jws = [&[0xff; 32][..], &[0; 31], &[7]].concat();
        assert_eq!(signature_to_jws(algorithm, &der), Some(jws.clone()));
        assert_eq!(signature_from_jws(algorithm, &jws), Some(der.clone()));
        assert_eq!([signature_to_jws(algorithm, &jws), signature_from_jws(algorithm, &der)], [None, None]);
    }
}
