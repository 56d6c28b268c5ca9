//! Known-answer tests. Before a node is unsealed, each algorithm must reproduce a test vector from its standard or from another
//! implementation. A faulty CPU, library or build must never use a key, because data that it encrypts could never be decrypted.

mod user_algorithms;

use crate::codec::Canonical;
use crate::crypto::kdf::{KdfContext, label};
use crate::crypto::kem::{self, KemSecret};
use crate::crypto::lthash::LtHash;
use crate::crypto::{AWS_LC, Algorithms, RUST_CRYPTO, sha256};
use crate::custody::share::{self, ShareContext};
use crate::drbg::{Drbg, Fresh};
use crate::error::InternalError;
use crate::mutants::unplanted;
use crate::name::{Digest, Lineage};
use crate::secret::Secret32;

/// Tests every algorithm that a node uses. The first call takes tens of milliseconds, and later calls take about one millisecond.
///
/// # Errors
/// The error names the algorithm that gave a wrong answer. After such an error, this machine must not hold keys.
pub fn self_test_all_algorithms() -> Result<(), InternalError> {
    unplanted(|| {
        test_algorithm_table(&AWS_LC)?;
        test_algorithm_table(&RUST_CRYPTO)?;
        compare_implementations(&AWS_LC, &RUST_CRYPTO)?;
        test_x_wing()?;
        test_shamir()?;
        test_state_hash()?;
        user_algorithms::test_user_algorithms_once()
    })
}

/// Tests each algorithm of the table with an example of its standard.
fn test_algorithm_table(algorithms: &Algorithms) -> Result<(), InternalError> {
    test_hashes(algorithms)?;
    test_aead(algorithms)?;
    test_ed25519(algorithms)
}

/// Compares two implementations on longer input. The standards' test vectors are too short to reach the code that processes many
/// blocks at once.
fn compare_implementations(one: &Algorithms, other: &Algorithms) -> Result<(), InternalError> {
    let seal_and_sign = |algorithms: &Algorithms| {
        let mut text = vec![0x5a; 2_053];
        let tag = (algorithms.aead_seal)(&[1; 32], &[2; 12], &[3; 77], &mut text);
        (tag, (algorithms.ed25519_sign)(&[4; 32], &text))
    };

    ensure_known_answer(
        seal_and_sign(one) == seal_and_sign(other),
        "the two implementations of AES-256-GCM or Ed25519 disagree",
    )
}

fn test_hashes(algorithms: &Algorithms) -> Result<(), InternalError> {
    // FIPS 180-4, "abc".
    let abc = decode_hex("ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    ensure_known_answer((algorithms.sha256)(&[b"a", b"bc"]) == abc, "SHA-256 does not give its known answer")?;

    // RFC 4231 §4.2. HMAC pads its key of 20 bytes with zeroes.
    let mut key = [0; 32];
    key[..20].fill(0x0b);
    let tag = decode_hex("b0344c61d8db38535ca8afceaf0bf12b881dc200c9833da726e9376c2e32cff7");
    ensure_known_answer(
        (algorithms.hmac_sha256)(&key, &[b"Hi ", b"There"]) == tag,
        "HMAC-SHA256 does not give its known answer",
    )?;

    // RFC 5869 §A.1.
    let key = decode_hex("077709362c2e32df0ddc3f0dc47bba6390b6c73bb50f9c3122ec844ad7c2b3e5");
    let expected: [u8; 42] =
        decode_hex("3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf34007208d5b887185865");
    let mut out = [0; 42];
    (algorithms.hkdf_expand)(&key, &[&decode_hex::<10>("f0f1f2f3f4f5f6f7f8f9")], &mut out);
    ensure_known_answer(out == expected, "HKDF-Expand does not give its known answer")
}

/// Uses test case 16 from McGrew and Viega, "The Galois/Counter Mode of Operation". Also checks that a tag with a flipped bit is
/// rejected.
fn test_aead(algorithms: &Algorithms) -> Result<(), InternalError> {
    let key = decode_hex("feffe9928665731c6d6a8f9467308308feffe9928665731c6d6a8f9467308308");
    let nonce = decode_hex("cafebabefacedbaddecaf888");
    let aad = decode_hex::<20>("feedfacedeadbeeffeedfacedeadbeefabaddad2");
    let plaintext: [u8; 60] = decode_hex(
        "d9313225f88406e5a55909c5aff5269a86a7a9531534f7da2e4c303d8a318a721c3c0c95956809532fcf0e2449a6b525b16aedf5aa0de657\
         ba637b39",
    );
    let mut expected: [u8; 76] = decode_hex(
        "522dc1f099567d07f47f37a32a84427d643a8cdcbfe5c0c97598a2bd2555d1aa8cb08e48590dbb3da7b08b1056828838c5f61e6393ba7a0a\
         bcc9f66276fc6ece0f4e1768cddf8853bb2d551b",
    );

    let mut sealed = plaintext.to_vec();
    let tag = (algorithms.aead_seal)(&key, &nonce, &aad, &mut sealed);
    sealed.extend_from_slice(&tag);
    let opened = (algorithms.aead_open)(&key, &nonce, &aad, &expected).is_some_and(|p| p.expose() == plaintext);

    expected[75] ^= 1;
    let refused = (algorithms.aead_open)(&key, &nonce, &aad, &expected).is_none();
    expected[75] ^= 1;

    ensure_known_answer(sealed == expected && opened && refused, "AES-256-GCM does not give its known answer")
}

/// Uses test 2 from RFC 8032 §7.1. Also checks that the signature is rejected for a different message.
fn test_ed25519(algorithms: &Algorithms) -> Result<(), InternalError> {
    let seed = decode_hex("4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb");
    let public = decode_hex("3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c");
    let signature = decode_hex(
        "92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aee\
         b00d291612bb0c00",
    );

    let signs = (algorithms.ed25519_public)(&seed) == public && (algorithms.ed25519_sign)(&seed, &[0x72]) == signature;
    let verifies = |message| (algorithms.ed25519_verify)(&public, message, &signature);
    ensure_known_answer(signs && verifies(&[0x72]) && !verifies(&[0x73]), "Ed25519 does not give its known answer")
}

/// The sealed box in `docs/vectors`. Its X-Wing part matches the draft's own vector.
fn test_x_wing() -> Result<(), InternalError> {
    let pair = KemSecret::from_seed(secret_from_bytes([0xaa; 32]));
    let context = KdfContext::new().u32(7);
    let plaintext = b"a root key";
    let randomness = Fresh::from_entropy(std::array::from_fn(|at| at as u8));
    let salt = Fresh::from_entropy([0xbb; 32]);

    let sealed = kem::seal_to_public_key(&pair.public_key(), label::SLOT_ROOT, &context, plaintext, randomness, salt);
    let expected = Digest(decode_hex("c6eb5d96f87c187d87c292ef722dd13ec9b17bfa1182d79e19b0292c660ad8d2"));
    let good = sealed.is_some_and(|sealed| {
        let opened = kem::open_sealed_box(&pair, label::SLOT_ROOT, &context, &sealed);
        sha256(&[&sealed.to_bytes()]) == expected && opened.is_some_and(|opened| opened.expose() == plaintext)
    });
    ensure_known_answer(good, "X-Wing does not give its known answer")
}

/// Uses the first secret sharing vector in `docs/vectors`, which needs three of five shares.
fn test_shamir() -> Result<(), InternalError> {
    const WRONG: &str = "Shamir's sharing does not give its known answer";
    let region = "eu-west".parse().map_err(|_| InternalError(WRONG))?;
    let context = ShareContext::new(Lineage([0x11; 32]), region, 1, 3, 5).map_err(|_| InternalError(WRONG))?;

    let whole = std::array::from_fn(|at| at as u8);
    let shares =
        share::deal(&secret_from_bytes(whole), &context, &mut Drbg::from_seed(Fresh::from_entropy([0x33; 32])));

    let third = Digest(decode_hex("b75528f4496a6db60b4de0b8cbca99041a433440a9e9417c9beebf4a5097c376"));
    let dealt = shares.get(2).is_some_and(|share| share.digest() == third);
    let together = shares.get(2..).map(share::interpolate);
    ensure_known_answer(dealt && together.is_some_and(|secret| *secret.expose() == whole), WRONG)
}

fn test_state_hash() -> Result<(), InternalError> {
    let mut hash = LtHash::new();
    [b"a", b"b", b"a", b"c"].iter().for_each(|element| hash.add(*element));
    hash.remove(b"c");
    let expected = Digest(decode_hex("0660c8e09504c85d1846280161a078bf8062d0b9d259a288da47e686ad0f64ad"));
    ensure_known_answer(hash.digest() == expected, "the state hash does not give its known answer")
}

fn ensure_known_answer(good: bool, otherwise: &'static str) -> Result<(), InternalError> {
    if good { Ok(()) } else { Err(InternalError(otherwise)) }
}

fn secret_from_bytes(bytes: [u8; 32]) -> Secret32 {
    Secret32::from_fresh(Fresh::from_entropy(bytes))
}

/// Decodes a constant.
///
/// # Panics
/// If the text is not the hexadecimal form of `N` bytes.
fn decode_hex<const N: usize>(text: &str) -> [u8; N] {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).expect("a constant of the right length");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::RUST_CRYPTO;

    #[test]
    fn self_test_passes_with_both_implementations() {
        self_test_all_algorithms().unwrap();
        test_algorithm_table(&RUST_CRYPTO).unwrap();
    }

    /// Replaces some algorithms of the table, and returns the error of the tests.
    fn self_test_error_with(change: impl FnOnce(&mut Algorithms)) -> &'static str {
        let a = &AWS_LC;
        let mut algorithms = Algorithms {
            name: "broken",
            aead_seal: a.aead_seal,
            aead_open: a.aead_open,
            ed25519_public: a.ed25519_public,
            ed25519_sign: a.ed25519_sign,
            ed25519_verify: a.ed25519_verify,
            hmac_sha256: a.hmac_sha256,
            sha256: a.sha256,
            hkdf_expand: a.hkdf_expand,
        };
        change(&mut algorithms);
        test_algorithm_table(&algorithms).map_or_else(|cause| cause.0, |()| "nothing")
    }

    #[test]
    fn self_test_names_the_faulty_algorithm() {
        assert_eq!(self_test_error_with(|_| ()), "nothing");
        assert!(self_test_error_with(|a| a.sha256 = |_| [0; 32]).starts_with("SHA-256"));
        assert!(self_test_error_with(|a| a.hmac_sha256 = |_, _| [0; 32]).starts_with("HMAC"));
        assert!(self_test_error_with(|a| a.hkdf_expand = |_, _, out| out.fill(0)).starts_with("HKDF"));
        assert!(self_test_error_with(|a| a.aead_seal = |_, _, _, _| [0; 16]).starts_with("AES"));
        assert!(self_test_error_with(|a| a.aead_open = |_, _, _, _| None).starts_with("AES"));
        assert!(self_test_error_with(|a| a.ed25519_public = |_| [0; 32]).starts_with("Ed25519"));
        assert!(self_test_error_with(|a| a.ed25519_sign = |_, _| [0; 64]).starts_with("Ed25519"));
        assert!(self_test_error_with(|a| a.ed25519_verify = |_, _, _| true).starts_with("Ed25519"));
        assert!(self_test_error_with(|a| a.ed25519_verify = |_, _, _| false).starts_with("Ed25519"));
    }
}
