//! Tests with SoftHSM.

use super::*;
use crate::softhsm::{entropy, settings, tokens, waits};
use crate::{Pkcs11Hsm, generate_key, softhsm};
use claviger_env::contract;
use claviger_env::hsm::{Hsm, HsmFailed};

fn tells(story: &str) {
    softhsm::tells(&format!("token::tests::{story}"));
}

#[test]
fn a_token_keeps_the_contract_of_an_hsm() {
    tells("child_checks_contract_with_a_new_key");
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn with_a_new_key() {
    let hsm = Pkcs11Hsm::start(settings("1234"), entropy()).unwrap();
    let Err(HsmFailed::Away(why)) = waits(hsm.probe()) else { panic!("there is no key yet") };
    assert!(why.contains("no AES key \"root\""), "{why}");
    generate_key(settings("1234"), entropy()).unwrap();
    assert!(generate_key(settings("1234"), entropy()).is_err(), "it is there");
    let lock = || waits(hsm.lock(SecretBytes::take(vec![7; 32]), b"one".to_vec())).unwrap();
    assert_ne!(lock()[1..13], lock()[1..13], "no nonce comes twice");
    waits(contract::hsm(&hsm));
}

#[test]
fn a_key_that_can_be_taken_out_is_not_used() {
    tells("child_rejects_an_extractable_key");
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn with_a_key_that_does_not_stay() {
    let (settings_there, pin) = (settings("1234"), SecretBytes::take("1234".into()));
    let library = Library::load(&settings_there.module).unwrap_or_else(|why| panic!("{why}"));
    let made =
        library.begin(&settings_there, true).and_then(|()| library.log_in(&settings_there, &pin)).and_then(|raw| {
            let mut template = staying(&settings_there.key, Purpose::Encrypt);
            template.retain(|one| !matches!(one, Attribute::Extractable(_) | Attribute::Sensitive(_)));
            template.extend([Attribute::Sensitive(false), Attribute::Extractable(true)]);
            Ok(raw.generate_key(&Mechanism::AesKeyGen, &template)?)
        });
    assert!(made.is_ok());
    library.end();
    let hsm = Pkcs11Hsm::start(settings("1234"), entropy()).unwrap();
    let Err(HsmFailed::Away(why)) = waits(hsm.probe()) else { panic!("whoever has the PIN could copy it") };
    assert!(why.contains("can leave the token"), "{why}");
}

#[test]
fn a_token_may_go_and_come_back() {
    tells("child_removes_and_returns_the_token");
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn while_it_is_used() {
    generate_key(settings("1234"), entropy()).unwrap();
    let hsm = Pkcs11Hsm::start(settings("1234"), entropy()).unwrap();
    let locked = waits(hsm.lock(SecretBytes::take(vec![7; 32]), b"one".to_vec())).unwrap();
    let (tokens, away) = (tokens(), tokens().with_extension("away"));
    std::fs::rename(&tokens, &away).unwrap();
    std::fs::create_dir(&tokens).unwrap();
    for _ in 0..2 {
        assert!(matches!(waits(hsm.probe()), Err(HsmFailed::Away(_))));
    }
    std::fs::remove_dir(&tokens).unwrap();
    std::fs::rename(&away, &tokens).unwrap();
    assert_eq!(waits(hsm.probe()), Ok(()));
    assert!(waits(hsm.unlock(locked, b"one".to_vec())).is_ok_and(|secret| secret.expose() == [7; 32]));
}

#[test]
fn no_pin_is_tried_that_could_lock_the_token() {
    let said = |locked, last, one_was_wrong, early| may_try(&Tries { locked, last, one_was_wrong }, early);
    assert!(said(false, false, false, true).is_ok());
    assert!(said(false, false, true, false).is_ok(), "it was somebody else, some time ago");
    for early in [true, false] {
        let Err(SessionFailed::Pin(why)) = said(true, false, true, early) else { panic!("nobody can enter") };
        assert!(why.contains("unlock it"), "{why}");
        let Err(SessionFailed::Pin(why)) = said(false, true, true, early) else { panic!("the last try is a person's") };
        assert!(why.contains("by hand"), "{why}");
    }
    // `Module` errors are retried automatically.
    assert!(matches!(said(false, false, true, true), Err(SessionFailed::Module(_))));
}

#[test]
fn a_wrong_pin_is_tried_once() {
    tells("child_tries_a_wrong_pin_once");
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn with_a_wrong_pin() {
    generate_key(settings("1234"), entropy()).unwrap();
    let (told, hear) = std::sync::mpsc::channel();
    let refused = Box::new(move || told.send(()).unwrap());
    let hsm = Pkcs11Hsm::start(Settings { refused, ..settings("4321") }, entropy()).unwrap();
    let Err(HsmFailed::ForPeople(first)) = waits(hsm.probe()) else { panic!("it is wrong") };
    assert_eq!(hear.try_iter().count(), 1, "whoever starts the node next will know");
    assert!(first.contains("refused the PIN"), "{first}");
    let Err(HsmFailed::Away(why)) = waits(Pkcs11Hsm::start(settings("1234"), entropy()).unwrap().probe()) else {
        panic!("a node that has just started leaves the token alone")
    };
    assert!(why.contains("a wrong PIN was tried at the token"), "{why}");
    // The token is gone, so a real call would return another error.
    std::fs::rename(tokens(), tokens().with_extension("away")).unwrap();
    assert_eq!(waits(hsm.probe()), Err(HsmFailed::ForPeople(first)));
}

#[test]
fn a_token_is_found_beside_one_that_cannot_be_read() {
    softhsm::tells_at("token::tests::child_checks_contract_with_a_new_key", Some("beside"));
}
