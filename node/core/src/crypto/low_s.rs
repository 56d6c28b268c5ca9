//! The low form of secp256k1 signatures. If (r, s) is a valid signature, so is (r, n - s), where n is the order of the curve. Bitcoin
//! (BIP 146) and Ethereum (EIP-2) accept only the smaller s. Signatures are public, so this code need not take constant time.

use super::jose;
use super::key_encoding::to_der;
use crate::algorithm::{Algorithm, Curve, Family};
use pkcs8::der::asn1::UintRef;

/// The order n of secp256k1, as its upper and lower 128 bits (SEC 2 §2.4.1).
const ORDER: [u128; 2] = [0xffffffff_ffffffff_ffffffff_fffffffe, 0xbaaedce6_af48a03b_bfd25e8c_d0364141];

/// Converts a DER-encoded secp256k1 signature to its low-s form, also in DER. Returns signatures of other algorithms unchanged.
/// Returns None if the signature is malformed.
pub(super) fn normalize(algorithm: Algorithm, signature: Vec<u8>) -> Option<Vec<u8>> {
    if !matches!(algorithm.family(), Family::Ecdsa(Curve::Secp256k1)) {
        return Some(signature);
    }

    let scalars = jose::signature_to_jws(algorithm, &signature)?;
    let (r, s) = scalars.split_at(scalars.len() / 2);
    let negated = subtract_from_order(s)?;

    to_der(&[UintRef::new(r).ok()?, UintRef::new(s.min(negated.as_slice())).ok()?])
}

/// Returns the curve's order minus `scalar`, or None if `scalar` is above the order. Input and output are 32 big-endian bytes.
fn subtract_from_order(scalar: &[u8]) -> Option<Vec<u8>> {
    let (lower, borrow) = ORDER[1].overflowing_sub(u128::from_be_bytes(*scalar.last_chunk()?));
    let upper = (ORDER[0] - u128::from(borrow)).checked_sub(u128::from_be_bytes(*scalar.first_chunk()?))?;

    Some([upper.to_be_bytes(), lower.to_be_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signature_with(s: &str) -> Vec<u8> {
        to_der(&[UintRef::new(&[7]).unwrap(), UintRef::new(&hex::decode(s).unwrap()).unwrap()]).unwrap()
    }

    #[test]
    fn only_an_s_above_half_of_the_order_changes() {
        let half = "7fffffffffffffffffffffffffffffff5d576e7357a4501ddfe92f46681b20a0";

        for (s, expected) in [
            ("01", Some("01")),
            (half, Some(half)),
            ("7fffffffffffffffffffffffffffffff5d576e7357a4501ddfe92f46681b20a1", Some(half)),
            ("fffffffffffffffffffffffffffffffebaaedce6af48a03bbfd25e8cd0364140", Some("01")),
            ("fffffffffffffffffffffffffffffffebaaedce6af48a03bbfd25e8cd0364142", None),
        ] {
            let normalized = normalize(Algorithm::EcSignSecp256k1Sha256, signature_with(s));
            assert_eq!(normalized, expected.map(signature_with), "{s}");
        }
    }
}
