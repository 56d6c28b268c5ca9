//! Tests with devices that differ from SoftHSM.

use super::*;
use crate::softhsm::{block_on, run_child_test, run_child_test_on_device, settings_with_pin, test_entropy};
use crate::token::{KeyUsage, Pkcs11Library, generate_and_test_key};
use crate::{Pkcs11Hsm, generate_key};
use claviger_env::contract;
use claviger_env::hsm::{Hsm, HsmFailed};

/// Runs the contract test of an HSM with a new key, and returns data that the key has locked.
fn check_contract_and_lock_with_new_key() -> Vec<u8> {
    generate_key(settings_with_pin("1234"), test_entropy()).unwrap();
    let hsm = Pkcs11Hsm::start(settings_with_pin("1234"), test_entropy()).unwrap();
    block_on(contract::check_hsm(&hsm));
    block_on(hsm.lock(SecretBytes::from_vec(vec![7; 32]), b"one".to_vec())).unwrap()
}

#[test]
fn a_device_may_choose_the_nonce() {
    for device in ["overwrites", "zeroes", "appends"] {
        run_child_test_on_device("key::tests::child_locks_with_a_12_byte_nonce", Some(device));
    }
    run_child_test_on_device("key::tests::child_locks_with_a_16_byte_nonce", Some("none"));
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_locks_with_a_12_byte_nonce() {
    assert_eq!(check_contract_and_lock_with_new_key()[0], GCM);
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_locks_with_a_16_byte_nonce() {
    assert_eq!(check_contract_and_lock_with_new_key()[..2], [GCM_OTHER_NONCE, 16]);
}

#[test]
fn device_without_gcm_uses_the_key_wrap_mechanism_it_supports() {
    for device in ["vendor-wrap", "standard-wrap"] {
        run_child_test_on_device("key::tests::child_locks_with_key_wrap", Some(device));
    }
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_locks_with_key_wrap() {
    assert_eq!(check_contract_and_lock_with_new_key()[0], KEY_WRAP);
}

#[test]
fn device_without_aes_locks_with_rsa() {
    run_child_test_on_device("key::tests::child_locks_with_rsa", Some("no-aes"));
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_locks_with_rsa() {
    let locked = check_contract_and_lock_with_new_key();
    assert!(matches!((locked[0], locked.len()), (5 | 6, 257)), "the device has no longer keys");
}

#[test]
fn refuses_to_make_a_key_that_does_not_unlock_what_it_locks() {
    run_child_test_on_device("key::tests::child_makes_no_key_if_the_device_hides_its_nonce", Some("forgets"));
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_makes_no_key_if_the_device_hides_its_nonce() {
    let Err(HsmFailed::Unavailable(why)) = generate_key(settings_with_pin("1234"), test_entropy()) else {
        panic!("it was made")
    };
    assert!(why.contains("no key was made") && why.contains("cannot decrypt what it has encrypted"), "{why}");
    assert!(why.contains("answers C_") && !why.contains('\n') && why.len() < 600, "it fits a screen: {why}");
    let Err(HsmFailed::Unavailable(why)) =
        block_on(Pkcs11Hsm::start(settings_with_pin("1234"), test_entropy()).unwrap().probe())
    else {
        panic!("it has stayed in the token")
    };
    assert!(why.contains("no AES key"), "{why}");
}

#[test]
fn secrets_locked_by_the_first_release_still_unlock() {
    for test_name in ["child_unlocks_first_release_gcm", "child_unlocks_first_release_key_wrap"] {
        run_child_test(&format!("key::tests::{test_name}"));
    }
}

/// Generates a key, locks 32 bytes with `lock`, and unlocks them.
fn assert_unlocks_output_of(purpose: KeyUsage, lock: impl Fn(&Raw, ObjectHandle) -> Vec<u8>) {
    let (settings, pin) = (settings_with_pin("1234"), SecretBytes::from_vec("1234".into()));
    let library = Pkcs11Library::load(&settings.module).unwrap();
    library.initialize_and_check_login_is_safe(&settings, true).unwrap();
    let raw = library.log_in(&settings, &pin).unwrap();
    generate_and_test_key(&raw, "root", purpose, &*test_entropy()).unwrap();
    let handle = raw.find_objects(&[Attribute::Label(b"root".to_vec())]).unwrap()[0];
    let locked = lock(&raw, handle);
    let key = TokenKey::with_working_cipher(&raw, handle, &*test_entropy()).unwrap();
    assert_eq!(key.decrypt_or_unwrap_secret(&raw, &locked, b"one").unwrap().expose(), [7; 32]);
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_unlocks_first_release_gcm() {
    assert_unlocks_output_of(KeyUsage::Encrypt, |raw, key| {
        let mut nonce = [9; 12];
        let mechanism = Mechanism::AesGcm(GcmParams::new(&mut nonce, b"one", 128.into()).unwrap());
        let sealed = raw.encrypt(&mechanism, key, &[7; 32]).unwrap();
        [&[1], &[9; 12][..], &sealed].concat()
    });
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_unlocks_first_release_key_wrap() {
    assert_unlocks_output_of(KeyUsage::Wrap, |raw, key| {
        let mut template = temporary_secret_template();
        template.push(Attribute::Value([&sha256(&[b"one"]).0[..], &[32], &[7; 32]].concat()));
        let object = raw.create_object(&template).unwrap();
        [&[2], &raw.wrap_key(&Mechanism::AesKeyWrapPad, key, object).unwrap()[..]].concat()
    });
}
