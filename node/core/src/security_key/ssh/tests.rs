//! Tests against the output of `ssh-keygen`, and a signer for other tests.

use super::*;
use crate::decide::test_cluster::signing_key_from_seed;
use crate::security_key::samples::{MESSAGE, keys_and_signatures};

pub const TOUCH_AND_PIN: u8 = USER_PRESENT | USER_VERIFIED;

pub fn test_public_key(seed: u8) -> SshPublicKey {
    SshPublicKey { point: Point::Ed25519(signing_key_from_seed(seed).public_key()), application: b"ssh:".to_vec() }
}

/// A signature by the key of this seed.
pub fn make_ssh_signature(seed: u8, flags: u8, message: &str) -> Vec<u8> {
    let (mut wrapped, mut inner, mut whole) = (Writer::default(), Writer::default(), Writer::default());
    wrapped
        .raw(MAGIC)
        .len_prefixed(NAMESPACE)
        .len_prefixed(b"")
        .len_prefixed(b"sha256")
        .len_prefixed(&sha256(&[message.as_bytes()]).0);
    let data = [&sha256(&[b"ssh:"]).0[..], &[flags, 0, 0, 0, 0], &sha256(&[wrapped.as_slice()]).0].concat();
    inner
        .len_prefixed(ED25519.as_bytes())
        .len_prefixed(&crypto::sign(&signing_key_from_seed(seed), &data).0)
        .u8(flags)
        .u32(0);
    whole
        .raw(MAGIC)
        .u32(1)
        .len_prefixed(&test_public_key(seed).to_blob())
        .len_prefixed(NAMESPACE)
        .len_prefixed(b"")
        .len_prefixed(b"sha256")
        .len_prefixed(inner.as_slice());
    whole.into_bytes()
}

#[test]
fn keys_and_signatures_from_ssh_keygen_parse_and_verify() {
    let fingerprints =
        ["SHA256:7zaKtHERuHe1UMqvD9ezE8kwO70eEQoTgMm/yv3ITdk", "SHA256:+u4/jE2WbpLt8wYAqhqoGbTAR5o+fGpN31HpvsF1xeY"];
    for ((key, signature), fingerprint) in keys_and_signatures().into_iter().zip(fingerprints) {
        assert_eq!(key.fingerprint(), fingerprint);
        assert_eq!(format!("{key} ann at <home>\r\n").parse(), Ok(key.clone()));
        assert_eq!(
            SshPublicKey::verify_signed_by_any_with_touch_and_pin(
                [&test_public_key(1), &key].into_iter(),
                MESSAGE,
                &signature
            ),
            Ok(())
        );
    }
}

#[test]
fn refuses_a_signature_with_any_changed_bit() {
    for (key, signature) in keys_and_signatures() {
        let verify = |message, signature: &[u8]| {
            SshPublicKey::verify_signed_by_any_with_touch_and_pin([&key].into_iter(), message, signature)
        };
        for bit in 0..signature.len() * 8 {
            let mut changed = signature.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(verify(MESSAGE, &changed).is_err(), "bit {bit}");
            assert!(verify(MESSAGE, &signature[..bit / 8]).is_err(), "{} bytes", bit / 8);
        }
        assert_eq!(verify(b"another call\n", &signature), Err(ConfirmationRefused::OtherCall));
    }
}

#[test]
fn short_ecdsa_numbers_are_padded() {
    let mut w = Writer::default();
    w.len_prefixed(&[7; 31]).len_prefixed(&[&[0][..], &[0x80; 32]].concat());
    assert_eq!(parse_ecdsa_signature(w.as_slice()).unwrap()[..], [&[0][..], &[7; 31], &[0x80; 32]].concat());
}

#[test]
fn refuses_ordinary_ssh_keys() {
    let mut ordinary = Writer::default();
    ordinary.len_prefixed(b"ssh-ed25519").len_prefixed(&[9; 32]);
    let (ordinary, ours) = (BASE64.encode(ordinary.as_slice()), BASE64.encode(&test_public_key(1).to_blob()));
    for line in [format!("ssh-ed25519 {ordinary}"), format!("{ED25519} {ordinary}"), format!("{P256} {ours}"), ours] {
        assert!(line.parse::<SshPublicKey>().is_err(), "{line}");
    }
}
