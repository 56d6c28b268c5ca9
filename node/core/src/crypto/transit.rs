//! The ciphertexts and HMACs of Vault's Transit engine, for keys that were imported from it. Section 9 of `docs/formats.md`
//! describes the format. A ciphertext in this format does not identify its key or key version, and is not key-committing.

use super::{NONCE_BYTES, TAG_BYTES};
use crate::algorithm::{Family, HashAlgorithm, TransitCipher, TransitMode};
use crate::drbg::Fresh;
use crate::error::InvalidRequest::{self, BadField};
use crate::error::{Error, InternalError};
use crate::secret::{SecretBytes, StackUse, with_wiped_stack};
use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, hmac};
use data_encoding::BASE64;
use std::ops::RangeInclusive;
use zeroize::Zeroizing;

/// Longest Transit plaintext, in bytes. The limit is higher than for our own format, because Vault has no such limit. Users have
/// therefore stored longer ciphertexts, and `rewrap` must be able to encrypt them again.
pub const PLAINTEXT_BYTES_MAX: usize = 1 << 20;
/// Length of the HMAC key, which follows the cipher key in a stored secret. The key for convergent nonces has the same length.
pub const HMAC_KEY_BYTES: usize = 32;
/// The lengths that Vault allows for a key of the type `hmac`.
const HMAC_ONLY_KEY_BYTES: RangeInclusive<usize> = 32..=512;

const NO_CIPHER: InternalError = InternalError("an HMAC key was used as a cipher");
const LIBRARY_FAILED: InternalError = InternalError("the cryptographic library refused a valid Transit key");

/// One version of a key.
pub struct TransitKey {
    /// None if the key has Transit's type `hmac`, which has no cipher.
    cipher: Option<CipherKey>,
    hmac_key: SecretBytes,
}

enum CipherKey {
    Plain(LessSafeKey),
    Derived { cipher: TransitCipher, root: hkdf::Prk, is_convergent: bool },
}

/// The two fields of a Transit request that a ciphertext is bound to. A field is empty if the request did not set it.
#[derive(Default)]
pub struct TransitContext {
    /// The request's `context` field, which is used for key derivation.
    pub derivation: Vec<u8>,
    pub associated_data: Vec<u8>,
}

/// The keys for one context.
struct DerivedKey {
    cipher: LessSafeKey,
    /// Only for convergent keys.
    nonce_key: Option<hmac::Key>,
}

impl TransitKey {
    /// Returns None if `secret` is not a valid stored secret of this family. The caller must wipe the stack.
    pub(super) fn parse(family: Family, secret: &[u8]) -> Option<TransitKey> {
        let (cipher, hmac_key) = match family {
            Family::TransitHmac if HMAC_ONLY_KEY_BYTES.contains(&secret.len()) => (None, secret),
            Family::Transit(cipher, mode) if secret.len() == cipher.key_bytes() + HMAC_KEY_BYTES => {
                let (cipher_key, hmac_key) = secret.split_at(cipher.key_bytes());
                (Some(CipherKey::new(cipher, mode, cipher_key)?), hmac_key)
            }
            _ => return None,
        };

        Some(TransitKey { cipher, hmac_key: SecretBytes::from_vec(hmac_key.to_vec()) })
    }

    /// Returns the nonce, the ciphertext and the tag. A convergent key does not use `random_nonce`.
    pub fn encrypt(
        &self,
        plaintext: &[u8],
        context: &TransitContext,
        random_nonce: Fresh<NONCE_BYTES>,
    ) -> Result<Vec<u8>, Error> {
        if plaintext.len() > PLAINTEXT_BYTES_MAX {
            return Err(InvalidRequest::FieldTooLong("plaintext", PLAINTEXT_BYTES_MAX).into());
        }

        self.with_cipher(context, |cipher, nonce_key| {
            let nonce = match nonce_key {
                Some(nonce_key) => convergent_nonce(nonce_key, plaintext, context)?,
                None => random_nonce.into_bytes(),
            };

            let mut sealed = Zeroizing::new(Vec::with_capacity(NONCE_BYTES + plaintext.len() + TAG_BYTES));
            sealed.extend_from_slice(&nonce);
            sealed.extend_from_slice(plaintext);

            let aad = Aad::from(&context.associated_data);
            let tag =
                cipher.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), aad, &mut sealed[NONCE_BYTES..]);
            sealed.extend_from_slice(tag.map_err(|_| LIBRARY_FAILED)?.as_ref());
            Ok(std::mem::take(&mut *sealed))
        })
    }

    pub fn decrypt(&self, ciphertext: &[u8], context: &TransitContext) -> Result<SecretBytes, Error> {
        self.with_cipher(context, |cipher, _| {
            let (nonce, sealed) = ciphertext.split_first_chunk().ok_or(InvalidRequest::Undecryptable)?;
            let aad = Aad::from(&context.associated_data);

            let mut buffer = Zeroizing::new(sealed.to_vec());
            let opened = cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), aad, &mut buffer);
            let plaintext_bytes = opened.map_err(|_| InvalidRequest::Undecryptable)?.len();
            buffer.truncate(plaintext_bytes);
            Ok(SecretBytes::from_vec(std::mem::take(&mut *buffer)))
        })
    }

    /// Returns the HMAC key for `hash`, or for SHA-256 if `hash` is None. The HMAC key does not depend on a context.
    pub(super) fn hmac_key(&self, hash: Option<HashAlgorithm>) -> hmac::Key {
        hmac::Key::new(hash.unwrap_or(HashAlgorithm::Sha256).hmac_algorithm(), self.hmac_key.expose())
    }

    fn with_cipher<T>(
        &self,
        context: &TransitContext,
        work: impl FnOnce(&LessSafeKey, Option<&hmac::Key>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let key = self.cipher.as_ref().ok_or(NO_CIPHER)?;

        with_wiped_stack(StackUse::Small, || match key {
            // Ignore the context for a key that is not derived. Vault does the same, so existing ciphertexts do not depend on it.
            CipherKey::Plain(cipher) => work(cipher, None),
            CipherKey::Derived { .. } if context.derivation.is_empty() => {
                Err(BadField("context", "is missing or empty, and a derived key needs one").into())
            }
            CipherKey::Derived { cipher, root, is_convergent } => {
                let derived = derive_key(*cipher, root, *is_convergent, &context.derivation).ok_or(LIBRARY_FAILED)?;
                work(&derived.cipher, derived.nonce_key.as_ref())
            }
        })
    }
}

impl CipherKey {
    fn new(cipher: TransitCipher, mode: TransitMode, key: &[u8]) -> Option<CipherKey> {
        Some(match mode {
            TransitMode::Plain => CipherKey::Plain(cipher.new_key(key)?),
            TransitMode::Derived | TransitMode::Convergent => CipherKey::Derived {
                cipher,
                root: hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(key),
                is_convergent: mode == TransitMode::Convergent,
            },
        })
    }
}

impl TransitContext {
    /// Builds the Transit fields from the pairs `context` and `associated_data` of an encryption context. Their values are in Base64.
    pub fn from_pairs<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Result<TransitContext, InvalidRequest> {
        const BAD: InvalidRequest = BadField(
            "context",
            "can have only the pairs `context` and `associated_data` for a Transit key, with their values in Base64",
        );

        let mut parsed = TransitContext::default();
        for (name, value) in pairs {
            let field = match name {
                "context" => &mut parsed.derivation,
                "associated_data" => &mut parsed.associated_data,
                _ => return Err(BAD),
            };
            *field = BASE64.decode(value.as_bytes()).map_err(|_| BAD)?;
        }
        Ok(parsed)
    }
}

impl TransitCipher {
    pub fn key_bytes(self) -> usize {
        self.aead_algorithm().key_len()
    }

    fn new_key(self, key: &[u8]) -> Option<LessSafeKey> {
        UnboundKey::new(self.aead_algorithm(), key).ok().map(LessSafeKey::new)
    }

    fn aead_algorithm(self) -> &'static aead::Algorithm {
        match self {
            TransitCipher::Aes128Gcm => &aead::AES_128_GCM,
            TransitCipher::Aes256Gcm => &aead::AES_256_GCM,
            TransitCipher::ChaCha20Poly1305 => &aead::CHACHA20_POLY1305,
        }
    }
}

fn derive_key(cipher: TransitCipher, root: &hkdf::Prk, is_convergent: bool, context: &[u8]) -> Option<DerivedKey> {
    let mut buffer = Zeroizing::new([0; 2 * HMAC_KEY_BYTES]);
    let output = &mut buffer[..cipher.key_bytes() + if is_convergent { HMAC_KEY_BYTES } else { 0 }];
    root.expand(&[context], super::aws_lc::OutputLength(output.len())).ok()?.fill(output).ok()?;

    let (cipher_key, nonce_key) = output.split_at(cipher.key_bytes());
    Some(DerivedKey {
        cipher: cipher.new_key(cipher_key)?,
        nonce_key: is_convergent.then(|| hmac::Key::new(hmac::HMAC_SHA256, nonce_key)),
    })
}

/// Derives the nonce for a convergent key. Refuses associated data, because the nonce does not depend on it. Two tags for the same
/// nonce and different associated data would reveal the authentication key (Joux, "Authentication Failures in NIST version of
/// GCM", 2006).
fn convergent_nonce(key: &hmac::Key, plaintext: &[u8], context: &TransitContext) -> Result<[u8; NONCE_BYTES], Error> {
    if !context.associated_data.is_empty() {
        let problem = "cannot be used to encrypt with a convergent key, because that would allow forgeries; put the \
                       value into `context` instead";
        return Err(BadField("associated_data", problem).into());
    }

    Ok(*hmac::sign(key, plaintext).as_ref().first_chunk().ok_or(LIBRARY_FAILED)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::algorithm::Algorithm;

    fn new_key(algorithm: Algorithm) -> TransitKey {
        TransitKey::parse(algorithm.family(), &[7; 64]).unwrap()
    }

    fn encrypt(key: &TransitKey, pairs: &[(&str, &str)], nonce: [u8; 12]) -> Result<Vec<u8>, Error> {
        key.encrypt(b"card", &TransitContext::from_pairs(pairs.iter().copied())?, Fresh::from_entropy(nonce))
    }

    fn decrypt(key: &TransitKey, pairs: &[(&str, &str)], ciphertext: &[u8]) -> Result<Vec<u8>, Error> {
        key.decrypt(ciphertext, &TransitContext::from_pairs(pairs.iter().copied())?).map(SecretBytes::expose_owned)
    }

    #[test]
    fn only_a_derived_key_depends_on_the_context() {
        let plain = new_key(Algorithm::TransitAes256Gcm);
        let sealed = encrypt(&plain, &[("context", "YQ==")], [1; 12]).unwrap();
        assert_eq!(decrypt(&plain, &[], &sealed).unwrap(), b"card");

        let derived = new_key(Algorithm::TransitAes256GcmDerived);
        let sealed = encrypt(&derived, &[("context", "YQ==")], [1; 12]).unwrap();
        assert_eq!(decrypt(&derived, &[("context", "Yg==")], &sealed), Err(InvalidRequest::Undecryptable.into()));
        assert!(encrypt(&derived, &[], [1; 12]).is_err());
    }

    #[test]
    fn convergent_key_ignores_the_random_nonce_and_refuses_associated_data() {
        let key = new_key(Algorithm::TransitChacha20Poly1305Convergent);
        let context = ("context", "YQ==");

        assert_eq!(encrypt(&key, &[context], [1; 12]).unwrap(), encrypt(&key, &[context], [2; 12]).unwrap());
        let refused = encrypt(&key, &[context, ("associated_data", "YQ==")], [1; 12]);
        assert!(matches!(refused, Err(Error::InvalidRequest(BadField("associated_data", _)))));
    }

    #[test]
    fn refuses_every_cut_and_changed_ciphertext_and_other_pairs() {
        let key = new_key(Algorithm::TransitAes256Gcm);
        let sealed = encrypt(&key, &[], [1; 12]).unwrap();

        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(decrypt(&key, &[], &changed), Err(InvalidRequest::Undecryptable.into()));
            assert_eq!(decrypt(&key, &[], &sealed[..at]), Err(InvalidRequest::Undecryptable.into()));
        }
        assert!(encrypt(&key, &[("year", "2026")], [1; 12]).is_err());
        assert!(encrypt(&key, &[("associated_data", "not base64")], [1; 12]).is_err());
    }
}
