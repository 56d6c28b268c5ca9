//! Tests with SoftHSM.

use super::*;
use crate::softhsm::{block_on, settings_with_pin, test_entropy, tokens_folder};
use crate::{Pkcs11Hsm, generate_key, softhsm};
use claviger_env::contract;
use claviger_env::hsm::{Hsm, HsmFailed};

fn run_token_child_test(test_name: &str) {
    softhsm::run_child_test(&format!("token::tests::{test_name}"));
}

#[test]
fn token_meets_the_hsm_contract() {
    run_token_child_test("child_checks_contract_with_a_new_key");
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_checks_contract_with_a_new_key() {
    let hsm = Pkcs11Hsm::start(settings_with_pin("1234"), test_entropy()).unwrap();
    let Err(HsmFailed::Unavailable(why)) = block_on(hsm.probe()) else { panic!("there is no key yet") };
    assert!(why.contains("no AES key \"root\""), "{why}");
    generate_key(settings_with_pin("1234"), test_entropy()).unwrap();
    assert!(generate_key(settings_with_pin("1234"), test_entropy()).is_err(), "it is there");
    let lock = || block_on(hsm.lock(SecretBytes::from_vec(vec![7; 32]), b"one".to_vec())).unwrap();
    assert_ne!(lock()[1..13], lock()[1..13], "no nonce comes twice");
    block_on(contract::check_hsm(&hsm));
}

#[test]
fn extractable_key_is_not_used() {
    run_token_child_test("child_rejects_an_extractable_key");
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_rejects_an_extractable_key() {
    let (settings_there, pin) = (settings_with_pin("1234"), SecretBytes::from_vec("1234".into()));
    let library = Pkcs11Library::load(&settings_there.module).unwrap_or_else(|why| panic!("{why}"));
    let made = library
        .initialize_and_check_login_is_safe(&settings_there, true)
        .and_then(|()| library.log_in(&settings_there, &pin))
        .and_then(|raw| {
            let mut template = non_extractable_key_template("root", KeyUsage::Encrypt);
            template.retain(|one| !matches!(one, Attribute::Extractable(_) | Attribute::Sensitive(_)));
            template.extend([Attribute::Sensitive(false), Attribute::Extractable(true)]);
            Ok(raw.generate_key(&Mechanism::AesKeyGen, &template)?)
        });
    assert!(made.is_ok());
    library.finalize();
    let hsm = Pkcs11Hsm::start(settings_with_pin("1234"), test_entropy()).unwrap();
    let Err(HsmFailed::Unavailable(why)) = block_on(hsm.probe()) else { panic!("whoever has the PIN could copy it") };
    assert!(why.contains("can leave the token"), "{why}");
}

#[test]
fn hsm_works_again_after_its_token_is_removed_and_returned() {
    run_token_child_test("child_removes_and_returns_the_token");
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_removes_and_returns_the_token() {
    generate_key(settings_with_pin("1234"), test_entropy()).unwrap();
    let hsm = Pkcs11Hsm::start(settings_with_pin("1234"), test_entropy()).unwrap();
    let locked = block_on(hsm.lock(SecretBytes::from_vec(vec![7; 32]), b"one".to_vec())).unwrap();
    let (tokens, away) = (tokens_folder(), tokens_folder().with_extension("away"));
    std::fs::rename(&tokens, &away).unwrap();
    std::fs::create_dir(&tokens).unwrap();
    for _ in 0..2 {
        assert!(matches!(block_on(hsm.probe()), Err(HsmFailed::Unavailable(_))));
    }
    std::fs::remove_dir(&tokens).unwrap();
    std::fs::rename(&away, &tokens).unwrap();
    assert_eq!(block_on(hsm.probe()), Ok(()));
    assert!(block_on(hsm.unlock(locked, b"one".to_vec())).is_ok_and(|secret| secret.expose() == [7; 32]));
}

#[test]
fn no_pin_is_tried_that_could_lock_the_token() {
    let check = |locked, final_try, one_was_wrong, early| {
        check_login_is_safe(&PinFlags { locked, final_try, one_was_wrong }, early)
    };
    assert!(check(false, false, false, true).is_ok());
    assert!(check(false, false, true, false).is_ok(), "it was somebody else, some time ago");
    for early in [true, false] {
        let Err(SessionFailed::Locked(why)) = check(true, false, true, early) else { panic!("nobody can enter") };
        assert!(why.contains("unlock it"), "{why}");
        let Err(SessionFailed::Locked(why)) = check(false, true, true, early) else {
            panic!("the last try is a person's")
        };
        assert!(why.contains("by hand"), "{why}");
    }
    // `Module` errors are retried automatically.
    assert!(matches!(check(false, false, true, true), Err(SessionFailed::Module(_))));
}

#[test]
fn a_wrong_pin_is_tried_once() {
    run_token_child_test("child_tries_a_wrong_pin_once");
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_tries_a_wrong_pin_once() {
    generate_key(settings_with_pin("1234"), test_entropy()).unwrap();
    let (sender, receiver) = std::sync::mpsc::channel();
    let on_pin_refused = Box::new(move || sender.send(()).unwrap());
    let hsm = Pkcs11Hsm::start(Pkcs11Settings { on_pin_refused, ..settings_with_pin("4321") }, test_entropy()).unwrap();
    let Err(HsmFailed::NeedsOperator(first)) = block_on(hsm.probe()) else { panic!("it is wrong") };
    assert_eq!(receiver.try_iter().count(), 1, "whoever starts the node next will know");
    assert!(first.contains("refused the PIN"), "{first}");
    let Err(HsmFailed::Unavailable(why)) =
        block_on(Pkcs11Hsm::start(settings_with_pin("1234"), test_entropy()).unwrap().probe())
    else {
        panic!("a node that has just started leaves the token alone")
    };
    assert!(why.contains("a wrong PIN was tried at the token"), "{why}");
    // The token is gone, so a real call would return another error.
    std::fs::rename(tokens_folder(), tokens_folder().with_extension("away")).unwrap();
    assert_eq!(block_on(hsm.probe()), Err(HsmFailed::NeedsOperator(first)));
}

#[test]
fn a_token_is_found_beside_one_that_cannot_be_read() {
    softhsm::run_child_test_on_device("token::tests::child_checks_contract_with_a_new_key", Some("beside"));
}
