//! The vectors of Project Wycheproof, through our own choice of parameters and encodings.

use super::private::{PrivateKey, SignInput, verify_with_public_key};
use super::scheme::SignaturePadding::{Pkcs1, Pss};
use super::scheme::{OaepHash, SignatureScheme};
use super::{key_encoding, key_wrap};
use crate::algorithm::Algorithm::{self, *};
use crate::algorithm::HashAlgorithm::{Sha256, Sha384, Sha512};
use crate::secret::SecretBytes;
use wycheproof::TestResult;

/// Runs `check` on every vector of each set. It returns whether the vector gave the right result, or None to pass over it.
macro_rules! each_vector {
    ($module:ident: $($set:ident => $of:expr),+; |$algorithm:pat_param, $group:ident, $test:ident| $check:expr) => {
        for (name, $algorithm) in [$((wycheproof::$module::TestName::$set, $of)),+] {
            let mut valid = 0;
            for $group in wycheproof::$module::TestSet::load(name).unwrap().test_groups {
                for $test in $group.tests.iter().filter(|test| test.result != TestResult::Acceptable) {
                    let outcome: Option<bool> = $check;
                    let Some(passed) = outcome else { continue };
                    assert_eq!(passed, $test.result == TestResult::Valid, "{name:?} {}: {}", $test.tc_id, $test.comment);
                    valid += usize::from(passed);
                }
            }
            assert!(valid >= 5, "{name:?}: only {valid} valid vectors ran");
        }
    };
}

fn parse_key(algorithm: Algorithm, secret: &[u8]) -> Option<PrivateKey> {
    PrivateKey::parse(algorithm, &SecretBytes::from_vec(secret.to_vec()))
}

/// True if there is a result. It must be the expected one.
fn check_result_if_some(result: Option<SecretBytes>, expected: &[u8]) -> bool {
    result.inspect(|secret| assert_eq!(secret.expose(), expected)).is_some()
}

#[test]
fn signature_verification_matches_vectors() {
    let good = |algorithm, der: &[u8], data: &[u8], signature: &[u8]| {
        Some(
            verify_with_public_key(
                algorithm,
                der,
                &SignInput::Data(data.to_vec()),
                SignatureScheme::default_for(algorithm),
                signature,
            )
            .is_ok(),
        )
    };
    each_vector!(eddsa: Ed25519 => EcSignEd25519; |a, group, test| good(a, &group.der, &test.msg, &test.sig));
    each_vector!(ecdsa: EcdsaSecp256r1Sha256 => EcSignP256Sha256, EcdsaSecp384r1Sha384 => EcSignP384Sha384,
        EcdsaSecp521r1Sha512 => EcSignP521Sha512, EcdsaSecp256k1Sha256 => EcSignSecp256k1Sha256;
        |a, group, test| good(a, &group.der, &test.msg, &test.sig));
    each_vector!(rsa_pkcs1_verify: Rsa2048Sha256 => RsaSignPkcs12048Sha256, Rsa3072Sha256 => RsaSignPkcs13072Sha256,
        Rsa4096Sha256 => RsaSignPkcs14096Sha256, Rsa4096Sha512 => RsaSignPkcs14096Sha512;
        |a, group, test| good(a, &group.der, &test.msg, &test.sig));
    each_vector!(rsa_pss_verify: RsaPss2048Sha256Mgf1SaltLen32 => RsaSignPss2048Sha256, RsaPss3072Sha256Mgf1SaltLen32 => RsaSignPss3072Sha256,
        RsaPss4096Sha256Mgf1SaltLen32 => RsaSignPss4096Sha256, RsaPss4096Sha512Mgf1SaltLen64 => RsaSignPss4096Sha512;
        |a, group, test| good(a, &group.der, &test.msg, &test.sig));
    each_vector!(mldsa_verify: MlDsa44Verify => PqSignMlDsa44, MlDsa65Verify => PqSignMlDsa65, MlDsa87Verify => PqSignMlDsa87;
        |a, group, test| good(a, &group.der, &test.msg, &test.sig).filter(|_| test.ctx.is_none()));
}

#[test]
fn chosen_schemes_match_vectors() {
    let good = |(algorithm, hash, padding), der: &[u8], data: &[u8], signature: &[u8]| {
        let scheme = SignatureScheme { hash: Some(hash), padding }.complete_for(algorithm).unwrap();
        Some(verify_with_public_key(algorithm, der, &SignInput::Data(data.to_vec()), scheme, signature).is_ok())
    };
    each_vector!(ecdsa: EcdsaSecp256r1Sha512 => (EcSignP256Sha256, Sha512, None), EcdsaSecp384r1Sha256 => (EcSignP384Sha384, Sha256, None),
        EcdsaSecp384r1Sha512 => (EcSignP384Sha384, Sha512, None); |a, group, test| good(a, &group.der, &test.msg, &test.sig));
    each_vector!(rsa_pkcs1_verify: Rsa2048Sha512 => (RsaSign2048, Sha512, Some(Pkcs1)), Rsa3072Sha384 => (RsaSign3072, Sha384, Some(Pkcs1)),
        Rsa4096Sha256 => (RsaSign4096, Sha256, Some(Pkcs1)); |a, group, test| good(a, &group.der, &test.msg, &test.sig));
    each_vector!(rsa_pss_verify: RsaPss2048Sha384Mgf1SaltLen48 => (RsaSign2048, Sha384, Some(Pss)),
        RsaPss3072Sha256Mgf1SaltLen32 => (RsaSign3072, Sha256, None), RsaPss4096Sha512Mgf1SaltLen64 => (RsaSign4096, Sha512, None);
        |a, group, test| good(a, &group.der, &test.msg, &test.sig));
    each_vector!(rsa_oaep: Rsa2048Sha1Mgf1Sha1 => [OaepHash::Sha1, OaepHash::KeyDefault],
        Rsa2048Sha256Mgf1Sha256 => [OaepHash::KeyDefault, OaepHash::Sha1]; |[hash, other], group, test| {
        let key = parse_key(RsaDecryptOaep2048, &group.pkcs8).unwrap();
        assert!(key.decrypt(&test.ct, other).is_err());
        test.label.is_empty().then(|| check_result_if_some(key.decrypt(&test.ct, hash).ok(), &test.pt))
    });
}

#[test]
fn hmac_matches_vectors_and_rejects_truncated_tags() {
    each_vector!(mac: HmacSha256 => HmacSha256, HmacSha384 => HmacSha384, HmacSha512 => HmacSha512; |a, group, test| {
        let good = parse_key(a, &test.key).unwrap().verify(&SignInput::Data(test.msg.to_vec()), SignatureScheme::default(), &test.tag).is_ok();
        let is_full = a.as_str().ends_with(&group.tag_size.to_string());
        assert!(is_full || !good, "a truncated MAC was accepted");
        is_full.then_some(good)
    });
}

#[test]
fn rsa_oaep_with_imported_keys_matches_vectors() {
    each_vector!(rsa_oaep: Rsa2048Sha256Mgf1Sha256 => RsaDecryptOaep2048Sha256, Rsa3072Sha256Mgf1Sha256 => RsaDecryptOaep3072Sha256,
        Rsa4096Sha256Mgf1Sha256 => RsaDecryptOaep4096Sha256, Rsa4096Sha512Mgf1Sha512 => RsaDecryptOaep4096Sha512; |a, group, test| {
        let secret = key_encoding::decode(a, &SecretBytes::from_vec(group.pkcs8.to_vec())).unwrap();
        test.label.is_empty().then(|| check_result_if_some(PrivateKey::parse(a, &secret).unwrap().decrypt(&test.ct, OaepHash::KeyDefault).ok(), &test.pt))
    });
}

#[test]
fn key_agreement_matches_vectors_and_rejects_off_curve_points() {
    each_vector!(ecdh: EcdhSecp256r1Ecpoint => (EcdhP256, 32), EcdhSecp384r1Ecpoint => (EcdhP384, 48); |(a, width), group, test| {
        let scalar = [&[0; 48], &test.private_key[..]].concat();
        Some(check_result_if_some(parse_key(a, &scalar[scalar.len() - width..]).unwrap().decapsulate(&test.public_key).ok(), &test.shared_secret))
    });
    each_vector!(xdh: X25519 => EcdhX25519;
        |a, group, test| Some(check_result_if_some(parse_key(a, &test.private_key).unwrap().decapsulate(&test.public_key).ok(), &test.shared_secret)));
    each_vector!(mlkem: MlKem768 => MlKem768, MlKem1024 => MlKem1024; |a, group, test| {
        let key = parse_key(a, test.seed.as_ref().unwrap());
        assert!(key.iter().zip(&test.encaps_key).all(|(key, public)| key.public_key().ends_with(public)));
        let shared = key.and_then(|key| key.decapsulate(test.ct.as_ref()?).ok());
        Some(check_result_if_some(shared, test.shared_secret.as_ref().map_or(&[], |expected| expected)))
    });
}

#[test]
fn aes_key_wrap_with_padding_matches_vectors() {
    each_vector!(keywrap: AesKeyWrapWithPadding => ();
        |(), group, test| (group.key_size == 256).then(|| check_result_if_some(key_wrap::unwrap_kwp(&test.key, &test.ct), &test.pt)));
}

/// Wycheproof has no vectors for it; `tests/vectors/` compares `kem` with those of the draft.
#[test]
fn x_wing_user_key_matches_the_kem_of_ceremonies() {
    let (key, public) = (
        parse_key(KemXwing, &[7; 32]).unwrap(),
        crate::crypto::kem::KemSecret::from_seed(crate::secret::Secret::filled_by(|seed| seed.fill(7))).public_key(),
    );
    assert!(key.public_key().ends_with(&public.0));
    let (ciphertext, shared) =
        x_wing::EncapsulationKey::try_from(&public.0[..]).unwrap().encapsulate_deterministic(&[9; 64].into());
    assert!(check_result_if_some(key.decapsulate(&ciphertext).ok(), &shared));
}
