//! Known-answer tests of the algorithms of users' keys and managed objects, through the functions that serve callers. The head of
//! `known_answers.txt` says where the answers come from.

#[cfg(all(test, target_os = "linux"))]
mod stack_tests;

use crate::algorithm::{Algorithm, Family, HashAlgorithm, RsaScheme};
use crate::crypto::key_wrap::{self, WrapRecipient};
use crate::crypto::private::{PrivateKey, SignInput};
use crate::crypto::raw::{self, CipherInput, CipherMode, MacInput};
use crate::crypto::scheme::{OaepHash, SignatureScheme};
use crate::crypto::sha256;
use crate::crypto::transit::TransitContext;
use crate::drbg::Fresh;
use crate::error::InternalError;
use crate::name::ObjectId;
use crate::object::{AES, ObjectKind, ObjectMetadata, ObjectPath, ObjectRecord, ObjectSpec, ObjectState};
use crate::secret::SecretBytes;
use crate::time::UnixMs;
use data_encoding::HEXLOWER;
use std::sync::LazyLock;

const ANSWERS: &str = include_str!("known_answers.txt");
/// The modulus length of the wrapping key. A wrapped key starts with an OAEP block of this length. That block is randomized, so the
/// test compares only the bytes after it.
const MODULUS_BYTES: usize = 512;

/// Runs the tests only once per process, because the simulator and the test suite open thousands of nodes.
pub(super) fn test_user_algorithms_once() -> Result<(), InternalError> {
    static OUTCOME: LazyLock<Result<(), String>> =
        LazyLock::new(|| all_cases().into_iter().try_for_each(|case| case.run(ANSWERS)));
    OUTCOME.as_ref().copied().map_err(|error| InternalError(error))
}

#[derive(Clone, Copy)]
enum KnownAnswerCase {
    Key(Algorithm),
    /// The number is the key length in bits.
    RawAes(u32, CipherMode),
}

/// Tests the first algorithm of each family, so a new family fails the test until it has a known answer. One RSA length is enough,
/// because all lengths use the same code. The parent module tests AES-256-GCM.
fn all_cases() -> Vec<KnownAnswerCase> {
    let family = |algorithm: &Algorithm| match algorithm.family() {
        Family::Rsa(scheme, _, hash) => Family::Rsa(scheme, 0, hash),
        other => other,
    };
    let is_first = |one: &Algorithm| Algorithm::ALL.iter().find(|other| family(other) == family(one)) == Some(one);
    let keys = Algorithm::ALL.iter().copied().filter(|one| one.family() != Family::Aes && is_first(one));

    let modes =
        |bits| [CipherMode::Gcm, CipherMode::CbcPkcs7, CipherMode::Cbc].map(|mode| KnownAnswerCase::RawAes(bits, mode));
    keys.map(KnownAnswerCase::Key).chain([128, 192, 256].into_iter().flat_map(modes)).collect()
}

impl KnownAnswerCase {
    fn name(self) -> String {
        match self {
            KnownAnswerCase::Key(algorithm) => algorithm.as_str().to_owned(),
            KnownAnswerCase::RawAes(bits, CipherMode::Gcm) => format!("RAW_AES_{bits}_GCM"),
            KnownAnswerCase::RawAes(bits, CipherMode::CbcPkcs7) => format!("RAW_AES_{bits}_CBC_PKCS7"),
            KnownAnswerCase::RawAes(bits, CipherMode::Cbc) => format!("RAW_AES_{bits}_CBC"),
        }
    }

    fn run(self, answers: &str) -> Result<(), String> {
        let name = self.name();
        let answer = KnownAnswer::find(answers, &name).ok_or_else(|| format!("{name} has no known answer"))?;
        let good = match self {
            KnownAnswerCase::Key(algorithm) => answer.test_key_algorithm(algorithm),
            KnownAnswerCase::RawAes(bits, mode) => answer.test_raw_aes(bits, mode),
        };
        if good == Some(true) { Ok(()) } else { Err(format!("{name} does not give its known answer")) }
    }
}

/// One line of `known_answers.txt`. Its tests return None if an operation fails.
struct KnownAnswer {
    secret: SecretBytes,
    parameter: Vec<u8>,
    input: Vec<u8>,
    output: Vec<u8>,
}

impl KnownAnswer {
    fn find(answers: &str, name: &str) -> Option<KnownAnswer> {
        let line = answers.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        let mut fields = line.split(' ');
        let mut next = || HEXLOWER.decode(fields.next()?.as_bytes()).ok();
        Some(KnownAnswer {
            secret: SecretBytes::from_vec(next()?),
            parameter: next()?,
            input: next()?,
            output: next()?,
        })
    }

    fn test_key_algorithm(&self, algorithm: Algorithm) -> Option<bool> {
        let key = PrivateKey::parse(algorithm, &self.secret)?;
        let good = match algorithm.family() {
            Family::Aes => return None,
            Family::Transit(..) => return self.test_transit_cipher(&key),
            Family::TransitHmac => self.verify_known_and_make_new_signature(&key)? == self.output,
            Family::Hmac(hash) => {
                self.verify_known_and_make_new_signature(&key)? == self.output && self.test_raw_mac(hash)?
            }
            Family::Ed25519 | Family::Rsa(RsaScheme::Pkcs1, ..) => {
                self.verify_known_and_make_new_signature(&key)? == self.output
            }
            // These signatures are randomized, so they cannot be compared with a known answer.
            Family::Ecdsa(_) | Family::MlDsa(_) | Family::Rsa(RsaScheme::Pss, ..) => {
                self.verify_known_and_make_new_signature(&key).is_some()
            }
            Family::Rsa(RsaScheme::Oaep, ..) => self.test_oaep(&key)?,
            Family::Rsa(RsaScheme::KeyWrap, ..) => self.test_key_wrap(&key)?,
            Family::MlKem768 | Family::MlKem1024 | Family::XWing | Family::X25519 | Family::Ecdh(_) => {
                key.decapsulate(&self.input).ok()?.expose() == self.output
            }
        };

        Some(good && sha256(&[key.public_key()]).0[..] == self.parameter)
    }

    /// Makes a new signature, and returns it if three checks pass: the new signature verifies, the known signature verifies, and
    /// the known signature is rejected for a different message.
    fn verify_known_and_make_new_signature(&self, key: &PrivateKey) -> Option<Vec<u8>> {
        let message = SignInput::Data(self.input.clone());
        let scheme = SignatureScheme::default();

        let produced = key.sign(&message, scheme).ok()?;
        key.verify(&message, scheme, &self.output).ok()?;
        key.verify(&message, scheme, &produced).ok()?;
        key.verify(&SignInput::Data(Vec::new()), scheme, &self.output).is_err().then_some(produced)
    }

    fn test_transit_cipher(&self, key: &PrivateKey) -> Option<bool> {
        let (ciphertext, mac) = self.output.split_last_chunk::<32>()?;
        let nonce = Fresh::from_entropy(*self.parameter.first_chunk()?);
        let context = TransitContext { derivation: self.parameter.clone(), associated_data: Vec::new() };
        let cipher = key.as_transit_key()?;

        key.verify(&SignInput::Data(self.input.clone()), SignatureScheme::default(), mac).ok()?;
        let produced = cipher.encrypt(&self.input, &context, nonce).ok()?;
        Some(produced == ciphertext && cipher.decrypt(ciphertext, &context).ok()?.expose() == self.input)
    }

    fn test_oaep(&self, key: &PrivateKey) -> Option<bool> {
        let opens = |ciphertext: &[u8]| {
            key.decrypt(ciphertext, OaepHash::KeyDefault).is_ok_and(|opened| opened.expose() == self.output)
        };
        let produced = key.encrypt(&SecretBytes::from_vec(self.output.clone()), OaepHash::KeyDefault).ok()?;
        Some(opens(&self.input) && opens(&produced))
    }

    fn test_key_wrap(&self, key: &PrivateKey) -> Option<bool> {
        let (one_time, inner) = self.output.split_first_chunk()?;
        let opened = key_wrap::unwrap(key, &self.input)?;
        let produced =
            WrapRecipient::parse(key.public_key()).ok()?.wrap(&opened, Fresh::from_entropy(*one_time)).ok()?;
        Some(opened.expose() == inner && produced.get(MODULUS_BYTES..)? == self.input.get(MODULUS_BYTES..)?)
    }

    fn test_raw_mac(&self, hash: HashAlgorithm) -> Option<bool> {
        let input = MacInput { hash: Some(hash), data: self.input.clone(), expected: None };
        Some(raw::compute_or_verify_mac(&active_aes_object(256)?, &self.secret, &input).ok()? == self.output)
    }

    fn test_raw_aes(&self, bits: u32, mode: CipherMode) -> Option<bool> {
        let input = |data: &[u8]| CipherInput {
            mode,
            iv: self.parameter.clone(),
            associated_data: if mode == CipherMode::Gcm { self.parameter.clone() } else { Vec::new() },
            data: SecretBytes::from_vec(data.to_vec()),
        };
        let object = active_aes_object(bits)?;

        let produced = raw::encrypt(&object, &self.secret, &input(&self.input), Fresh::from_entropy([0; 16])).ok()?;
        let opened = raw::decrypt(&object, &self.secret, &input(&self.output)).ok()?;
        Some(produced.ciphertext == self.output && opened.expose() == self.input)
    }
}

/// An active key that allows every use.
fn active_aes_object(bits: u32) -> Option<ObjectRecord> {
    Some(ObjectRecord {
        path: ObjectPath { tenant: "default".parse().ok()?, id: ObjectId([0; 16]) },
        spec: ObjectSpec::for_raw_bytes(ObjectKind::SymmetricKey, AES, bits, 0),
        metadata: ObjectMetadata::default(),
        created: UnixMs(0),
        updated: UnixMs(0),
        history: vec![(ObjectState::Active, UnixMs(0))],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_family_has_a_known_answer_and_every_answer_is_tested() {
        let mut tested: Vec<String> = all_cases().into_iter().map(KnownAnswerCase::name).collect();
        let lines = ANSWERS.lines().filter(|line| !line.starts_with('#'));
        let mut known: Vec<&str> = lines.map(|line| line.split(' ').next().unwrap()).collect();
        tested.sort();
        known.sort();
        assert_eq!(tested, known, "add the answer to docs/vectors/known_answers.py");
        assert_eq!(KnownAnswerCase::Key(Algorithm::MlKem768).run(""), Err("ML_KEM_768 has no known answer".to_owned()));
    }

    #[test]
    fn one_wrong_digit_in_any_field_fails_the_test_and_names_the_algorithm() {
        for case in all_cases() {
            let name = case.name();
            let line = ANSWERS.lines().find(|line| line.starts_with(&format!("{name} "))).unwrap();
            assert_eq!(case.run(line), Ok(()));
            for field in 1..=4 {
                let mut fields: Vec<String> = line.split(' ').map(String::from).collect();
                // In the first half: the second half of an ML-KEM seed only serves to reject ciphertexts.
                let at = fields[field].len() / 3;
                let other = if fields[field].as_bytes()[at] == b'0' { "1" } else { "0" };
                fields[field].replace_range(at..=at, other);
                let wrong = Err(format!("{name} does not give its known answer"));
                assert_eq!(case.run(&fields.join(" ")), wrong, "field {field}");
            }
        }
    }
}
