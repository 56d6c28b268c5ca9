//! Tests with SoftHSM.

use crate::softhsm::{block_on, run_child_test, settings_with_pin, test_entropy, tokens_folder};
use crate::{Pkcs11Hsm, generate_key};
use claviger_core::algorithm::Algorithm;
use claviger_core::crypto::hsm_key::{HsmKey, HsmKeyType, HsmSignRequest};
use claviger_core::name::MaterialId;
use claviger_env::hsm::{Hsm, HsmKeyFailed};

fn start_logged_in() -> Pkcs11Hsm {
    generate_key(settings_with_pin("1234"), test_entropy()).unwrap();
    let hsm = Pkcs11Hsm::start(settings_with_pin("1234"), test_entropy()).unwrap();
    block_on(hsm.probe()).unwrap();
    hsm
}

fn generate(hsm: &Pkcs11Hsm, algorithm: Algorithm, id: u8) -> HsmKey {
    block_on(hsm.signer().unwrap().generate(HsmKeyType::for_algorithm(algorithm).unwrap(), MaterialId([id; 8])))
        .unwrap()
}

fn sign(hsm: &Pkcs11Hsm, algorithm: Algorithm, key: &HsmKey) -> Result<(), HsmKeyFailed> {
    block_on(hsm.signer().unwrap().sign(HsmSignRequest::for_test(key.clone(), algorithm, [7; 32]).unwrap())).map(drop)
}

#[test]
fn each_key_type_is_generated_found_used_and_discarded() {
    run_child_test("signing_keys::tests::child_uses_each_key_type");
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_uses_each_key_type() {
    use Algorithm::*;
    let hsm = start_logged_in();
    let signer = hsm.signer().unwrap();
    for algorithm in [EcSignEd25519, EcSignP256Sha256, EcSignP521Sha512, RsaSign2048, RsaSignPkcs12048Sha256] {
        let (key, other) = (generate(&hsm, algorithm, 1), generate(&hsm, algorithm, 2));
        let read =
            block_on(signer.read_public_key(HsmKeyType::for_algorithm(algorithm).unwrap(), key.id.clone(), key.export));
        assert_eq!((read.as_ref(), sign(&hsm, algorithm, &key)), (Ok(&key.public_key), Ok(())));
        let swapped = HsmKey { id: other.id.clone(), ..key.clone() };
        assert_eq!(sign(&hsm, algorithm, &swapped), Err(HsmKeyFailed::WrongSignature));

        block_on(signer.discard(MaterialId([1; 8]))).unwrap();
        assert_eq!((sign(&hsm, algorithm, &key), sign(&hsm, algorithm, &other)), (Err(HsmKeyFailed::Missing), Ok(())));
        // A deletion runs although nothing awaits it, and before the next generation.
        drop(signer.discard(MaterialId([2; 8])));
    }
}

#[test]
fn keys_sign_again_after_the_token_has_returned() {
    run_child_test("signing_keys::tests::child_removes_and_returns_the_token");
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_removes_and_returns_the_token() {
    let (hsm, algorithm) = (start_logged_in(), Algorithm::EcSignP256Sha256);
    let key = generate(&hsm, algorithm, 1);
    sign(&hsm, algorithm, &key).unwrap();
    let (tokens, away) = (tokens_folder(), tokens_folder().with_extension("away"));
    std::fs::rename(&tokens, &away).unwrap();
    std::fs::create_dir(&tokens).unwrap();
    assert!(block_on(hsm.probe()).is_err());
    assert!(matches!(sign(&hsm, algorithm, &key), Err(HsmKeyFailed::Unavailable(_))));
    std::fs::rename(&away, &tokens).unwrap();
    assert_eq!((block_on(hsm.probe()), sign(&hsm, algorithm, &key)), (Ok(()), Ok(())));
}
