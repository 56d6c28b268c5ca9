//! Known-answer tests: before a node is unsealed, each algorithm must reproduce an example of its standard, or of another
//! implementation. A processor, a library or a build that computes wrongly must not touch a key, because its output could never be
//! read again.

mod user_algorithms;

use crate::codec::Canonical;
use crate::crypto::{AWS_LC, Algorithms, sha256};
use crate::custody::share::{self, ShareContext};
use crate::drbg::{Drbg, Fresh};
use crate::error::InternalError;
use crate::kdf::{Ctx, label};
use crate::kem::{self, KemSecret};
use crate::lthash::LtHash;
use crate::mutants::unplanted;
use crate::name::{Digest, Lineage};
use crate::secret::Secret32;

/// Tests every algorithm that a node uses. Takes some tens of milliseconds the first time, then about one.
///
/// # Errors
/// Which algorithm gives a wrong answer. This machine must then hold no keys.
pub fn self_test() -> Result<(), InternalError> {
    unplanted(|| {
        table(&AWS_LC)?;
        x_wing()?;
        shamir()?;
        state_hash()?;
        user_algorithms::test_once()
    })
}

/// Tests each algorithm of the table with an example of its standard.
fn table(algorithms: &Algorithms) -> Result<(), InternalError> {
    hashes(algorithms)?;
    aead(algorithms)?;
    signatures(algorithms)
}

fn hashes(algorithms: &Algorithms) -> Result<(), InternalError> {
    // FIPS 180-4, "abc".
    let abc = hex("ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    known((algorithms.sha256)(&[b"a", b"bc"]) == abc, "SHA-256 does not give its known answer")?;
    // RFC 4231 §4.2. HMAC pads its key of 20 bytes with zeroes.
    let mut key = [0; 32];
    key[..20].fill(0x0b);
    let tag = hex("b0344c61d8db38535ca8afceaf0bf12b881dc200c9833da726e9376c2e32cff7");
    known((algorithms.hmac_sha256)(&key, &[b"Hi ", b"There"]) == tag, "HMAC-SHA256 does not give its known answer")?;
    // RFC 5869 §A.1.
    let key = hex("077709362c2e32df0ddc3f0dc47bba6390b6c73bb50f9c3122ec844ad7c2b3e5");
    let wanted: [u8; 42] = hex("3cb25f25faacd57a90434f64d0362f2a2d2d0a90cf1a5a4c5db02d56ecc4c5bf34007208d5b887185865");
    let mut out = [0; 42];
    (algorithms.hkdf_expand)(&key, &[&hex::<10>("f0f1f2f3f4f5f6f7f8f9")], &mut out);
    known(out == wanted, "HKDF-Expand does not give its known answer")
}

/// McGrew and Viega, "The Galois/Counter Mode of Operation", test case 16; also with one bit of the tag flipped.
fn aead(algorithms: &Algorithms) -> Result<(), InternalError> {
    let key = hex("feffe9928665731c6d6a8f9467308308feffe9928665731c6d6a8f9467308308");
    let (nonce, aad) = (hex("cafebabefacedbaddecaf888"), hex::<20>("feedfacedeadbeeffeedfacedeadbeefabaddad2"));
    let plaintext: [u8; 60] = hex(
        "d9313225f88406e5a55909c5aff5269a86a7a9531534f7da2e4c303d8a318a721c3c0c95956809532fcf0e2449a6b525b16aedf5aa0de657\
         ba637b39",
    );
    let mut wanted: [u8; 76] = hex(
        "522dc1f099567d07f47f37a32a84427d643a8cdcbfe5c0c97598a2bd2555d1aa8cb08e48590dbb3da7b08b1056828838c5f61e6393ba7a0a\
         bcc9f66276fc6ece0f4e1768cddf8853bb2d551b",
    );
    let mut sealed = plaintext.to_vec();
    let tag = (algorithms.aead_seal)(&key, &nonce, &aad, &mut sealed);
    sealed.extend_from_slice(&tag);
    let opened = (algorithms.aead_open)(&key, &nonce, &aad, &wanted).is_some_and(|p| p.expose() == plaintext);
    wanted[75] ^= 1;
    let refused = (algorithms.aead_open)(&key, &nonce, &aad, &wanted).is_none();
    wanted[75] ^= 1;
    known(sealed == wanted && opened && refused, "AES-256-GCM does not give its known answer")
}

/// RFC 8032 §7.1, test 2; also with another message.
fn signatures(algorithms: &Algorithms) -> Result<(), InternalError> {
    let seed = hex("4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb");
    let public = hex("3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c");
    let signature = hex(
        "92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aee\
         b00d291612bb0c00",
    );
    let signs = (algorithms.ed25519_public)(&seed) == public && (algorithms.ed25519_sign)(&seed, &[0x72]) == signature;
    let verifies = |message| (algorithms.ed25519_verify)(&public, message, &signature);
    known(signs && verifies(&[0x72]) && !verifies(&[0x73]), "Ed25519 does not give its known answer")
}

/// The sealed box in `docs/vectors`. Its X-Wing part matches the draft's own vector.
fn x_wing() -> Result<(), InternalError> {
    let pair = KemSecret::from_seed(secret([0xaa; 32]));
    let (context, plaintext) = (Ctx::new().u32(7), b"a root key");
    let randomness = Fresh::drawn(std::array::from_fn(|at| at as u8));
    let salt = Fresh::drawn([0xbb; 32]);
    let sealed = kem::seal_to(&pair.public(), label::SLOT_ROOT, &context, plaintext, randomness, salt);
    let wanted = Digest(hex("c6eb5d96f87c187d87c292ef722dd13ec9b17bfa1182d79e19b0292c660ad8d2"));
    let good = sealed.is_some_and(|sealed| {
        let opened = kem::open(&pair, label::SLOT_ROOT, &context, &sealed);
        sha256(&[&sealed.to_bytes()]) == wanted && opened.is_some_and(|opened| opened.expose() == plaintext)
    });
    known(good, "X-Wing does not give its known answer")
}

/// The first sharing in `docs/vectors`: three of five.
fn shamir() -> Result<(), InternalError> {
    const WRONG: &str = "Shamir's sharing does not give its known answer";
    let region = "eu-west".parse().map_err(|_| InternalError(WRONG))?;
    let context = ShareContext::new(Lineage([0x11; 32]), region, 1, 3, 5).map_err(|_| InternalError(WRONG))?;
    let whole = std::array::from_fn(|at| at as u8);
    let shares = share::deal(&secret(whole), &context, &mut Drbg::grow(Fresh::drawn([0x33; 32])));
    let third = Digest(hex("b75528f4496a6db60b4de0b8cbca99041a433440a9e9417c9beebf4a5097c376"));
    let dealt = shares.get(2).is_some_and(|share| share.digest() == third);
    let together = shares.get(2..).map(share::interpolate);
    known(dealt && together.is_some_and(|secret| *secret.expose() == whole), WRONG)
}

fn state_hash() -> Result<(), InternalError> {
    let mut hash = LtHash::new();
    [b"a", b"b", b"a", b"c"].iter().for_each(|element| hash.add(*element));
    hash.remove(b"c");
    let wanted = Digest(hex("0660c8e09504c85d1846280161a078bf8062d0b9d259a288da47e686ad0f64ad"));
    known(hash.digest() == wanted, "the state hash does not give its known answer")
}

fn known(good: bool, otherwise: &'static str) -> Result<(), InternalError> {
    if good { Ok(()) } else { Err(InternalError(otherwise)) }
}

fn secret(bytes: [u8; 32]) -> Secret32 {
    Secret32::of(Fresh::drawn(bytes))
}

/// Decodes a constant.
///
/// # Panics
/// If the text is not the hexadecimal form of `N` bytes.
fn hex<const N: usize>(text: &str) -> [u8; N] {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).expect("a constant of the right length");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::RUST_CRYPTO;

    #[test]
    fn this_machine_computes_as_it_should() {
        self_test().unwrap();
        table(&RUST_CRYPTO).unwrap();
    }

    /// Replaces some algorithms of the table, and returns the error of the tests.
    fn broken(change: impl FnOnce(&mut Algorithms)) -> &'static str {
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
        table(&algorithms).map_or_else(|cause| cause.0, |()| "nothing")
    }

    #[test]
    fn an_algorithm_that_errs_is_named() {
        assert_eq!(broken(|_| ()), "nothing");
        assert!(broken(|a| a.sha256 = |_| [0; 32]).starts_with("SHA-256"));
        assert!(broken(|a| a.hmac_sha256 = |_, _| [0; 32]).starts_with("HMAC"));
        assert!(broken(|a| a.hkdf_expand = |_, _, out| out.fill(0)).starts_with("HKDF"));
        assert!(broken(|a| a.aead_seal = |_, _, _, _| [0; 16]).starts_with("AES"));
        assert!(broken(|a| a.aead_open = |_, _, _, _| None).starts_with("AES"));
        assert!(broken(|a| a.ed25519_public = |_| [0; 32]).starts_with("Ed25519"));
        assert!(broken(|a| a.ed25519_sign = |_, _| [0; 64]).starts_with("Ed25519"));
        assert!(broken(|a| a.ed25519_verify = |_, _, _| true).starts_with("Ed25519"));
        assert!(broken(|a| a.ed25519_verify = |_, _, _| false).starts_with("Ed25519"));
    }
}
