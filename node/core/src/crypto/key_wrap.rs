//! Wraps keys for import and export, in the format of PKCS #11's `CKM_RSA_AES_KEY_WRAP`. The output has two parts: a one-time
//! AES-256 key encrypted with RSA-OAEP and SHA-256, and then the target key wrapped with that AES key using AES-KWP (RFC 5649).

use super::key_encoding::check_exponent_and_count_modulus_bits;
use super::private::PrivateKey;
use super::scheme::OaepHash;
use crate::drbg::Fresh;
use crate::error::InternalError;
use crate::secret::{Secret32, SecretBytes, StackUse, with_wiped_stack};
use aws_lc_rs::key_wrap::{AES_256, AesKek, KeyWrapPadded};
use aws_lc_rs::rsa::{OAEP_SHA256_MGF1SHA256, OaepPublicEncryptingKey, PublicEncryptingKey};
use pkcs8::SubjectPublicKeyInfoRef;
use zeroize::Zeroizing;

/// The modulus length of our own wrapping keys, which have 4096 bits.
const MODULUS_BYTES: usize = 512;
const RECIPIENT_BITS_MIN: usize = 3_072;
/// AES-KWP pads to a multiple of 8 bytes, and adds 8 more bytes.
const KWP_EXTRA_BYTES_MAX: usize = 15;

/// A recipient's public key that is strong enough for key wrapping.
pub struct WrapRecipient(PublicEncryptingKey);

impl WrapRecipient {
    /// Parses a SubjectPublicKeyInfo in DER. The error text is meant to follow the name of the file or field.
    pub fn parse(der: &[u8]) -> Result<WrapRecipient, &'static str> {
        const WANTED: &str = "must hold an RSA public key of 3072 to 8192 bits";
        let key = PublicEncryptingKey::from_der(der).map_err(|_| WANTED)?;
        let info = SubjectPublicKeyInfoRef::try_from(der).map_err(|_| WANTED)?;

        let bits = check_exponent_and_count_modulus_bits(info.subject_public_key.raw_bytes())?;
        if bits >= RECIPIENT_BITS_MIN { Ok(WrapRecipient(key)) } else { Err(WANTED) }
    }

    pub fn wrap(&self, key: &SecretBytes, one_time: Fresh<32>) -> Result<Vec<u8>, InternalError> {
        with_wiped_stack(StackUse::Medium, || {
            let failed = |_| InternalError("a key could not be wrapped");
            let one_time = Secret32::from_fresh(one_time);
            let public = OaepPublicEncryptingKey::new(self.0.clone()).map_err(failed)?;

            let mut wrapped = vec![0; public.ciphertext_size() + key.size_bytes() + KWP_EXTRA_BYTES_MAX];
            let (front, rest) = wrapped.split_at_mut(public.ciphertext_size());
            public.encrypt(&OAEP_SHA256_MGF1SHA256, one_time.expose(), front, None).map_err(failed)?;

            let kek = AesKek::new(&AES_256, one_time.expose()).map_err(failed)?;
            let wrapped_key_bytes = kek.wrap_with_padding(key.expose(), rest).map_err(failed)?.len();
            let length = front.len() + wrapped_key_bytes;
            wrapped.truncate(length);
            Ok(wrapped)
        })
    }
}

/// None if `wrapped` is damaged, or was made for another wrapping key.
pub fn unwrap(wrapping_key: &PrivateKey, wrapped: &[u8]) -> Option<SecretBytes> {
    let (front, rest) = wrapped.split_at_checked(MODULUS_BYTES)?;
    unwrap_kwp(wrapping_key.decrypt(front, OaepHash::KeyDefault).ok()?.expose(), rest)
}

pub(super) fn unwrap_kwp(kek: &[u8], wrapped: &[u8]) -> Option<SecretBytes> {
    with_wiped_stack(StackUse::Small, || {
        let mut buffer = Zeroizing::new(vec![0; wrapped.len()]);
        let key = AesKek::new(&AES_256, kek).ok()?.unwrap_with_padding(wrapped, &mut buffer).ok()?;
        Some(SecretBytes::from_vec(key.to_vec()))
    })
}
