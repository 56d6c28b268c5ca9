//! Each operation with a secret must leave its thread's stack wiped. The tests read the stack right after the operation, before later
//! calls overwrite what it left.

use super::*;
use crate::algorithm::Purpose;
use crate::credential::CredentialSecret;
use crate::crypto::kdf::{self, KdfContext, label};
use crate::crypto::kem::{self, KemSecret};
use crate::crypto::raw_rsa::{self, OaepDigest, OaepInput};
use crate::crypto::{self, AWS_LC, RUST_CRYPTO, SigningKey, key_encoding, private};
use crate::custody::share::{self, ShareContext};
use crate::drbg::Drbg;
use crate::error::InvalidRequest;
use crate::name::Lineage;
use crate::object::RSA;
use crate::secret::Secret32;
use std::fs::File;
use std::hint::black_box;
use std::os::unix::fs::FileExt;

const SEARCHED_BYTES: usize = 1 << 20;
/// The frames between the test and the wiping, which may hold public values.
const TOP_BYTES: usize = if cfg!(debug_assertions) { 24 << 10 } else { 8 << 10 };
/// The wiping itself calls a function, which leaves a few addresses behind.
const STRAY_BYTES_MAX: usize = 256;
const PIECE_BYTES: usize = 16;

/// The stack below the caller after `operation`, from the lowest address up.
fn read_stack_after<T>(operation: impl FnOnce() -> T) -> (T, Vec<u8>) {
    #[inline(never)]
    fn run<T>(operation: impl FnOnce() -> T) -> Box<T> {
        Box::new(operation())
    }

    let memory = File::open("/proc/self/mem").unwrap();
    let mut stack = vec![0; SEARCHED_BYTES];
    let top = black_box(&raw const memory).addr();

    zeroize::zeroize_stack::<{ SEARCHED_BYTES + 4_096 }>();
    let output = run(operation);
    memory.read_exact_at(&mut stack, (top - SEARCHED_BYTES) as u64).unwrap();

    (*output, stack)
}

/// Also finds a piece as a little-endian number, and in the pads of HMAC.
fn holds_piece_of(stack: &[u8], secret: &[u8]) -> bool {
    let top = &stack[stack.iter().position(|byte| *byte != 0).unwrap_or(0)..];
    let xor = |pad: u8| secret.iter().map(|byte| byte ^ pad).collect::<Vec<u8>>();
    let forms = [secret.to_vec(), secret.iter().rev().copied().collect(), xor(0x36), xor(0x5c)];
    let pieces: Vec<&[u8; PIECE_BYTES]> = forms.iter().flat_map(|form| form.as_chunks().0).collect();

    top.array_windows::<PIECE_BYTES>().any(|window| window[0] | window[1] != 0 && pieces.contains(&window))
}

#[track_caller]
fn assert_wiped(name: &str, stack: &[u8], secret: &[u8]) {
    let left = stack[..SEARCHED_BYTES - TOP_BYTES].iter().filter(|byte| **byte != 0).count();
    let depth = SEARCHED_BYTES - stack.iter().position(|byte| *byte != 0).unwrap();

    assert!(left <= STRAY_BYTES_MAX, "{name} used {depth} bytes of stack, and left {left} of them");
    assert!(!holds_piece_of(stack, secret), "{name} left its secret on the stack");
}

#[track_caller]
fn run_expecting_wipe<T>(name: &str, secret: &[u8], operation: impl FnOnce() -> T) -> T {
    let (output, stack) = read_stack_after(operation);
    assert_wiped(name, &stack, secret);
    output
}

fn new_drbg() -> Drbg {
    Drbg::from_seed(Fresh::from_entropy([1; 32]))
}

fn new_key() -> Secret32 {
    Secret32::from_fresh(new_drbg().fresh())
}

#[test]
fn a_copy_on_the_stack_is_found() {
    #[inline(never)]
    fn copy_deep_into_stack(key: &Secret32) {
        let mut frame = [[0; 32]; 128];
        frame[0] = *key.expose();
        black_box(&frame);
    }

    let key = new_key();
    let ((), stack) = read_stack_after(|| copy_deep_into_stack(&key));

    assert!(holds_piece_of(&stack, key.expose()));
}

#[test]
fn both_implementations_wipe_the_stack() {
    let key = new_key();
    let key = key.expose();

    for algorithms in [&AWS_LC, &RUST_CRYPTO] {
        let check = |name: &str, operation: &dyn Fn()| {
            run_expecting_wipe(&format!("{name} of {}", algorithms.name), key, operation);
        };

        check("sealing", &|| _ = (algorithms.aead_seal)(key, &[0; 12], &[], &mut vec![0; 2_000]));
        check("opening", &|| _ = (algorithms.aead_open)(key, &[0; 12], &[], &vec![0; 2_000]));
        check("the public key", &|| _ = (algorithms.ed25519_public)(key));
        check("signing", &|| _ = (algorithms.ed25519_sign)(key, b"message"));
        check("HMAC", &|| _ = (algorithms.hmac_sha256)(key, &[b"message"]));
        check("HKDF", &|| (algorithms.hkdf_expand)(key, &[b"info"], &mut [0; 32]));
    }
}

#[test]
fn new_secrets_do_not_stay_on_the_stack() {
    let mut drbg = new_drbg();
    let key = new_key();

    let (drawn, stack) = read_stack_after(|| Secret32::from_fresh(drbg.fresh()));
    assert_wiped("drawing", &stack, drawn.expose());

    let (derived, stack) = read_stack_after(|| kdf::derive::<32>(&key, label::MESSAGE, &KdfContext::new()));
    assert_wiped("deriving", &stack, derived.expose());

    let (credential, stack) = read_stack_after(|| CredentialSecret::from_fresh(drbg.fresh()));
    assert_wiped("a new credential", &stack, credential.to_secret_bytes().expose());

    for algorithm in Algorithm::ALL {
        if let (Some(secret), stack) = read_stack_after(|| private::generate_non_rsa_secret(*algorithm, &mut drbg)) {
            assert_wiped(&format!("a new {}", algorithm.as_str()), &stack, secret.expose());
        }
    }
}

#[test]
fn custody_wipes_the_stack() {
    let mut drbg = new_drbg();
    let key = new_key();
    let secret = key.expose();

    run_expecting_wipe("a digest", secret, || crypto::sha256_of_secret(&[secret]));
    run_expecting_wipe("a signing key", secret, || SigningKey::from_seed(Secret32::copy_from(secret).unwrap()));

    let sharing = ShareContext::new(Lineage([0; 32]), "north".parse().unwrap(), 1, 2, 3).unwrap();
    let shares = run_expecting_wipe("dealing", secret, || share::deal(&key, &sharing, &mut drbg));
    run_expecting_wipe("combining", secret, || share::interpolate(&shares[..2]));

    let pair = KemSecret::from_seed(Secret32::copy_from(secret).unwrap());
    let public = run_expecting_wipe("an X-Wing key", secret, || pair.public_key());
    let context = KdfContext::new();
    let sealed = kem::seal_to_public_key(&public, label::SLOT_ROOT, &context, secret, drbg.fresh(), drbg.fresh());
    let sealed = sealed.unwrap();
    run_expecting_wipe("opening a box", secret, || kem::open_sealed_box(&pair, label::SLOT_ROOT, &context, &sealed));
}

#[test]
fn every_algorithm_of_users_wipes_the_stack() {
    for case in all_cases() {
        let answer = KnownAnswer::find(ANSWERS, &case.name()).unwrap();
        match case {
            KnownAnswerCase::Key(algorithm) => check_key(algorithm, &answer),
            KnownAnswerCase::RawAes(bits, mode) => check_object(bits, mode, &answer),
        }
    }
}

#[test]
fn decrypting_with_an_rsa_object_wipes_the_stack() {
    let key = private::generate_rsa(Algorithm::RsaSignPss3072Sha256).unwrap();
    let spec = ObjectSpec::for_raw_bytes(ObjectKind::PrivateKey, RSA, 3_072, 0);
    let object = ObjectRecord { spec, ..active_aes_object(256).unwrap() };
    let input = OaepInput { digest: OaepDigest::Sha256, label: Vec::new(), data: SecretBytes::from_vec(vec![1; 384]) };
    let private_half = &key.expose()[key.size_bytes() / 2..];

    let refusal = run_expecting_wipe("decrypting", private_half, || raw_rsa::decrypt(&object, &key, &input).err());

    assert_eq!(refusal, Some(InvalidRequest::Undecryptable));
}

fn check_key(algorithm: Algorithm, answer: &KnownAnswer) {
    // The first half of an RSA key is public.
    let secret = answer.secret.expose();
    let secret = if matches!(algorithm.family(), Family::Rsa(..)) { &secret[secret.len() / 2..] } else { secret };
    let name = |operation: &str| format!("{operation} with {}", algorithm.as_str());
    let check = |operation: &str, work: &dyn Fn()| run_expecting_wipe(&name(operation), secret, work);

    let key = run_expecting_wipe(&name("parsing"), secret, || PrivateKey::parse(algorithm, &answer.secret).unwrap());
    let encoded = run_expecting_wipe(&name("export"), secret, || key_encoding::encode(algorithm, &answer.secret));
    check("import", &|| _ = key_encoding::decode(algorithm, encoded.as_ref().unwrap()));

    let message = SignInput::Data(answer.input.clone());
    let scheme = SignatureScheme::default();
    let context = TransitContext { derivation: vec![1], associated_data: Vec::new() };
    let encrypt = || key.as_transit_key().unwrap().encrypt(b"text", &context, Fresh::from_entropy([0; 12])).unwrap();

    for purpose in algorithm.purposes() {
        match purpose {
            Purpose::Sign => check("signing", &|| _ = key.sign(&message, scheme).unwrap()),
            Purpose::Encrypt if algorithm.is_transit() => check("encrypting", &|| _ = encrypt()),
            Purpose::Encrypt => check("decrypting", &|| _ = key.decrypt(&answer.input, OaepHash::KeyDefault).unwrap()),
            Purpose::Decapsulate => check("decapsulating", &|| _ = key.decapsulate(&answer.input).unwrap()),
            Purpose::Unwrap => check("unwrapping", &|| _ = key_wrap::unwrap(&key, &answer.input).unwrap()),
            Purpose::Envelope | Purpose::PublicKey => {}
        }
    }
    if key.public_key().is_empty() {
        check("verifying", &|| _ = key.verify(&message, scheme, &[0; 32]));
    }
}

fn check_object(bits: u32, mode: CipherMode, answer: &KnownAnswer) {
    let object = active_aes_object(bits).unwrap();
    let key = &answer.secret;
    let data = SecretBytes::from_vec(vec![0; 2_048]);
    let input = CipherInput { mode, iv: answer.parameter.clone(), associated_data: Vec::new(), data };
    let mac = MacInput { hash: Some(HashAlgorithm::Sha512), data: Vec::new(), expected: None };
    let check = |name: &str, work: &dyn Fn()| run_expecting_wipe(&format!("{name} in {mode:?}"), key.expose(), work);

    check("encrypting", &|| _ = raw::encrypt(&object, key, &input, Fresh::from_entropy([0; 16])).unwrap());
    check("decrypting", &|| _ = raw::decrypt(&object, key, &input));
    check("a MAC", &|| _ = raw::compute_or_verify_mac(&object, key, &mac).unwrap());
}
