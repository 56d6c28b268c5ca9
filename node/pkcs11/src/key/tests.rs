//! Tests with devices that differ from SoftHSM.

use super::*;
use crate::softhsm::{entropy, settings, tells, tells_at, waits};
use crate::token::{Library, Purpose, make_key};
use crate::{Pkcs11Hsm, generate_key};
use claviger_env::contract;
use claviger_env::hsm::{Hsm, HsmFailed};

/// Runs the contract test of an HSM with a new key, and returns data that the key has locked.
fn locked_by_a_new_key() -> Vec<u8> {
    generate_key(settings("1234"), entropy()).unwrap();
    let hsm = Pkcs11Hsm::start(settings("1234"), entropy()).unwrap();
    waits(contract::hsm(&hsm));
    waits(hsm.lock(SecretBytes::take(vec![7; 32]), b"one".to_vec())).unwrap()
}

#[test]
fn a_device_may_choose_the_nonce() {
    for device in ["overwrites", "zeroes", "appends"] {
        tells_at("key::tests::child_locks_with_a_12_byte_nonce", Some(device));
    }
    tells_at("key::tests::child_locks_with_a_16_byte_nonce", Some("none"));
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn with_a_nonce_of_12_bytes() {
    assert_eq!(locked_by_a_new_key()[0], GCM);
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn with_a_nonce_of_16_bytes() {
    assert_eq!(locked_by_a_new_key()[..2], [GCM_OTHER_NONCE, 16]);
}

#[test]
fn a_device_without_gcm_wraps_by_the_number_that_it_knows() {
    for device in ["vendor-wrap", "standard-wrap"] {
        tells_at("key::tests::child_locks_with_key_wrap", Some(device));
    }
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn with_key_wrap_alone() {
    assert_eq!(locked_by_a_new_key()[0], KEY_WRAP);
}

#[test]
fn refuses_to_make_a_key_that_does_not_unlock_what_it_locks() {
    tells_at("key::tests::child_makes_no_key_if_the_device_hides_its_nonce", Some("forgets"));
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn with_a_nonce_that_nobody_knows() {
    let Err(HsmFailed::Away(why)) = generate_key(settings("1234"), entropy()) else { panic!("it was made") };
    assert!(why.contains("no key was made") && why.contains("cannot decrypt what it has encrypted"), "{why}");
    assert!(why.contains("answers C_") && !why.contains('\n') && why.len() < 600, "it fits a screen: {why}");
    let Err(HsmFailed::Away(why)) = waits(Pkcs11Hsm::start(settings("1234"), entropy()).unwrap().probe()) else {
        panic!("it has stayed in the token")
    };
    assert!(why.contains("no AES key"), "{why}");
}

#[test]
fn what_the_first_release_locked_opens() {
    for story in ["child_unlocks_first_release_gcm", "child_unlocks_first_release_key_wrap"] {
        tells(&format!("key::tests::{story}"));
    }
}

/// Generates a key, locks 32 bytes with `lock`, and unlocks them.
fn opens(purpose: Purpose, lock: impl Fn(&Raw, ObjectHandle) -> Vec<u8>) {
    let (settings, pin) = (settings("1234"), SecretBytes::take("1234".into()));
    let library = Library::load(&settings.module).unwrap();
    library.begin(&settings, true).unwrap();
    let raw = library.log_in(&settings, &pin).unwrap();
    make_key(&raw, &settings.key, purpose, &*entropy()).unwrap();
    let handle = raw.find_objects(&[Attribute::Label(b"root".to_vec())]).unwrap()[0];
    let locked = lock(&raw, handle);
    let key = Key::tested(&raw, handle, &*entropy()).unwrap();
    assert_eq!(key.unlock(&raw, &locked, b"one").unwrap().expose(), [7; 32]);
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn with_gcm_as_the_first_release() {
    opens(Purpose::Encrypt, |raw, key| {
        let mut nonce = [9; 12];
        let mechanism = Mechanism::AesGcm(GcmParams::new(&mut nonce, b"one", 128.into()).unwrap());
        let sealed = raw.encrypt(&mechanism, key, &[7; 32]).unwrap();
        [&[1], &[9; 12][..], &sealed].concat()
    });
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn with_key_wrap_as_the_first_release() {
    opens(Purpose::Wrap, |raw, key| {
        let mut template = passing();
        template.push(Attribute::Value([&sha256(&[b"one"]).0[..], &[32], &[7; 32]].concat()));
        let object = raw.create_object(&template).unwrap();
        [&[2], &raw.wrap_key(&Mechanism::AesKeyWrapPad, key, object).unwrap()[..]].concat()
    });
}
