//! Tests: ciphertexts open only with their own material and context.

use super::*;
use crate::crypto::hmac_sha256;
use crate::crypto::hsm_key::{HsmExport, HsmKey, compute_check_value};
use crate::keys::material::{Algorithm, MaterialContext, Origin, UsageMask};
use crate::secret::Secret32;
use proptest::prelude::*;

fn material_context() -> MaterialContext {
    MaterialContext {
        tenant: TenantTag([1; 16]),
        key: KeyId([2; 16]),
        version: 3,
        material: MaterialId([4; 8]),
        algorithm: Algorithm::Aes256Gcm,
        usage: UsageMask::ENCRYPT_DECRYPT,
        exportable: false,
        origin: Origin::Generated,
    }
}

fn test_material(byte: u8) -> Material {
    Material::generate(material_context(), Fresh::from_entropy([byte; 32]))
}

fn context_from_pairs(pairs: &[(&str, &str)]) -> EncryptionContext {
    EncryptionContext::new(pairs).unwrap()
}

fn encrypt_message(plaintext: &[u8], context: &EncryptionContext) -> Vec<u8> {
    encrypt(&test_material(5), plaintext, context, Fresh::from_entropy([6; 32]), Fresh::from_entropy([7; 12])).unwrap()
}

fn try_decrypt(material: &Material, bytes: &[u8], context: &EncryptionContext) -> Option<Vec<u8>> {
    let ciphertext = Ciphertext::parse(bytes).ok()?;
    decrypt(material, &ciphertext, context).ok().map(|p| p.expose().to_vec())
}

proptest! {
    #[test]
    fn message_round_trips(
        plaintext in prop::collection::vec(any::<u8>(), 0..2_000),
        context: std::collections::BTreeMap<String, String>,
        salt: [u8; 32],
        nonce: [u8; 12],
    ) {
        let pairs: Vec<_> = context.into_iter().take(CONTEXT_PAIRS_MAX).collect();
        let context = EncryptionContext::new(&pairs).unwrap();
        let bytes = encrypt(&test_material(5), &plaintext, &context, Fresh::from_entropy(salt), Fresh::from_entropy(nonce)).unwrap();
        prop_assert_eq!(bytes.len(), plaintext.len() + OVERHEAD_BYTES);
        prop_assert_eq!(try_decrypt(&test_material(5), &bytes, &context), Some(plaintext));
    }
}

#[test]
fn message_key_encrypts_many_messages_under_one_salt() {
    let key = MessageKey::for_encryption(&test_material(5), Fresh::from_entropy([6; 32]));
    let empty = EncryptionContext::empty();
    let first = key.seal(b"first", &empty, Fresh::from_entropy([1; 12])).unwrap();
    let second = key.seal(b"second", &empty, Fresh::from_entropy([2; 12])).unwrap();
    let theirs = MessageKey::for_decryption(&test_material(5), Ciphertext::parse(&first).unwrap().header()).unwrap();
    for (bytes, plaintext) in [(&first, &b"first"[..]), (&second, b"second")] {
        let opened = theirs.open(&Ciphertext::parse(bytes).unwrap(), &empty);
        assert_eq!(opened.map(|p| p.expose().to_vec()), Ok(plaintext.to_vec()));
    }
}

#[test]
fn refuses_a_cached_key_for_another_salt() {
    let bytes = encrypt_message(b"m", &EncryptionContext::empty());
    let other = MessageKey::for_encryption(&test_material(5), Fresh::from_entropy([8; 32]));
    assert_eq!(other.open(&Ciphertext::parse(&bytes).unwrap(), &EncryptionContext::empty()).err(), Some(Undecryptable));
}

#[test]
fn refuses_another_context() {
    let bytes = encrypt_message(b"m", &context_from_pairs(&[("a", "b"), ("c", "d")]));
    for wrong in [
        context_from_pairs(&[]),
        context_from_pairs(&[("a", "b")]),
        context_from_pairs(&[("a", "b"), ("c", "d"), ("", "")]),
        context_from_pairs(&[("a", "d"), ("c", "b")]),
        context_from_pairs(&[("a", "bc"), ("", "d")]),
        context_from_pairs(&[("A", "b"), ("c", "d")]),
    ] {
        assert_eq!(try_decrypt(&test_material(5), &bytes, &wrong), None);
    }
    assert!(
        try_decrypt(&test_material(5), &bytes, &context_from_pairs(&[("c", "d"), ("a", "b")])).is_some(),
        "the order of pairs does not matter"
    );
}

#[test]
fn refuses_other_material() {
    let (bytes, empty) = (encrypt_message(b"m", &EncryptionContext::empty()), EncryptionContext::empty());
    assert_eq!(try_decrypt(&test_material(9), &bytes, &empty), None);
    let c = material_context();
    for context in [
        MaterialContext { tenant: TenantTag([9; 16]), ..c },
        MaterialContext { key: KeyId([9; 16]), ..c },
        MaterialContext { version: 4, ..c },
        MaterialContext { material: MaterialId([9; 8]), ..c },
    ] {
        assert_eq!(try_decrypt(&Material::generate(context, Fresh::from_entropy([5; 32])), &bytes, &empty), None);
    }
}

#[test]
fn refuses_every_flipped_bit_cut_and_extension_of_a_ciphertext() {
    let (bytes, context) =
        (encrypt_message(b"message", &context_from_pairs(&[("a", "b")])), context_from_pairs(&[("a", "b")]));
    assert!(try_decrypt(&test_material(5), &bytes, &context).is_some());
    for bit in 0..bytes.len() * 8 {
        let mut changed = bytes.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(try_decrypt(&test_material(5), &changed, &context), None, "bit {bit}");
    }
    assert!((0..bytes.len()).all(|n| try_decrypt(&test_material(5), &bytes[..n], &context).is_none()));
    assert_eq!(try_decrypt(&test_material(5), &[bytes, vec![0]].concat(), &context), None);
}

#[test]
fn refuses_ciphertext_with_wrong_length_or_magic() {
    let bytes = encrypt_message(b"", &EncryptionContext::empty());
    assert_eq!(bytes.len(), OVERHEAD_BYTES);
    assert!(Ciphertext::parse(&bytes).is_ok());
    assert_eq!(Ciphertext::parse(&bytes[..127]).err(), Some(Malformed::Short));
    assert_eq!(Ciphertext::parse(&[]).err(), Some(Malformed::Short));
    let long = [&bytes[..112], &vec![0; PLAINTEXT_BYTES_MAX + TAG_BYTES + 1]].concat();
    assert_eq!(Ciphertext::parse(&long).err(), Some(Malformed::Oversize));
    assert!(Ciphertext::parse(&long[..long.len() - 1]).is_ok());
    for at in 0..8 {
        let mut other = bytes.clone();
        other[at] ^= 2;
        assert!(matches!(Ciphertext::parse(&other).err(), Some(Malformed::Unknown(_))), "byte {at}");
    }
}

#[test]
fn refuses_a_plaintext_over_the_size_limit() {
    let key = MessageKey::for_encryption(&test_material(5), Fresh::from_entropy([6; 32]));
    let seal = |n| key.seal(&vec![0; n], &EncryptionContext::empty(), Fresh::from_entropy([7; 12])).map(|c| c.len());
    assert_eq!(seal(PLAINTEXT_BYTES_MAX), Ok(PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES));
    assert_eq!(seal(PLAINTEXT_BYTES_MAX + 1), Err(Malformed::Oversize));
}

#[test]
fn refuses_contexts_with_too_many_too_long_or_duplicate_pairs() {
    let many: Vec<(String, &str)> = (0..65).map(|i| (i.to_string(), "")).collect();
    assert_eq!(EncryptionContext::new(&many).err(), Some(ContextError::TooMany));
    assert!(EncryptionContext::new(&many[1..]).is_ok());
    let long = "x".repeat(CONTEXT_BYTES_MAX);
    assert_eq!(EncryptionContext::new(&[("k", &long)]).err(), Some(ContextError::TooLong));
    assert!(EncryptionContext::new(&[("k", &long[1..])]).is_ok());
    assert_eq!(EncryptionContext::new(&[("k", "a"), ("l", ""), ("k", "b")]).err(), Some(ContextError::Duplicate));
    assert_eq!(EncryptionContext::new(&[("k", "a"), ("k", "a")]).err(), Some(ContextError::Duplicate));
    assert!(EncryptionContext::new::<&str, &str>(&[]).unwrap() == EncryptionContext::empty());
}

/// Derives with an object whose secret is 32 times `byte`. The reference is to the secret of `test_material(5)`.
fn derive_in_hsm(derivation: &KeyDerivation, byte: u8) -> HsmDerived {
    let hmac_with = |byte: u8| {
        move |input: &[u8]| Secret32::copy_from(&hmac_sha256(&test_material(byte).aes_key(), &[input])).ok_or(())
    };

    let key = HsmKey { id: vec![1], public_key: compute_check_value(&hmac_with(5)).unwrap(), export: HsmExport::Never };
    derivation.run_in_hsm(&key, hmac_with(byte)).unwrap()
}

#[test]
fn an_hsm_derives_the_same_key_as_software() {
    let derivation = KeyDerivation::for_new_message(&material_context(), Fresh::from_entropy([6; 32]));
    let HsmDerived::Key(derived) = derive_in_hsm(&derivation, 5) else { panic!("the object is the right one") };

    let sealed = MessageKey::new(&derived).seal(b"a card", &EncryptionContext::empty(), Fresh::from_entropy([7; 12]));
    assert_eq!(sealed.unwrap(), encrypt_message(b"a card", &EncryptionContext::empty()));
}

#[test]
fn a_wrong_object_is_told_from_a_damaged_ciphertext() {
    let header = *Ciphertext::parse(&encrypt_message(b"a card", &EncryptionContext::empty())).unwrap().header();
    let new = KeyDerivation::for_new_message(&material_context(), Fresh::from_entropy([6; 32]));
    let sound = KeyDerivation::for_message(&material_context(), &header).unwrap();
    let damaged =
        KeyDerivation::for_message(&material_context(), &CiphertextHeader { salt: [0; 32], ..header }).unwrap();

    assert!(matches!(derive_in_hsm(&sound, 5), HsmDerived::Key(_)));
    assert!(matches!(derive_in_hsm(&damaged, 5), HsmDerived::Undecryptable));
    for derivation in [new, sound, damaged] {
        assert!(matches!(derive_in_hsm(&derivation, 9), HsmDerived::WrongObject));
    }
}

#[test]
fn no_key_for_new_messages_comes_from_one_wrong_hmac() {
    const HMACS_PER_NEW_KEY: u32 = 5;
    let secret = test_material(5).aes_key();
    let hmac = |input: &[u8]| Secret32::copy_from(&hmac_sha256(&secret, &[input])).ok_or(());
    let key = HsmKey { id: vec![1], public_key: compute_check_value(&hmac).unwrap(), export: HsmExport::Never };
    let derivation = KeyDerivation::for_new_message(&material_context(), Fresh::from_entropy([6; 32]));

    for wrong_call in 1..=HMACS_PER_NEW_KEY + 1 {
        let calls = std::cell::Cell::new(0);
        let faulty = |input: &[u8]| {
            calls.update(|count| count + 1);
            hmac(if calls.get() == wrong_call { b"noise" } else { input })
        };

        let is_accepted = matches!(derivation.run_in_hsm(&key, faulty).unwrap(), HsmDerived::Key(_));
        assert_eq!(is_accepted, wrong_call > HMACS_PER_NEW_KEY, "call {wrong_call}");
    }
}
