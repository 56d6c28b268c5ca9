//! Locks secrets with the token's key. Devices differ in who chooses the nonce of AES-GCM, and some lack AES-GCM.
//!
//! | first byte | what follows |
//! |---|---|
//! | 1 | AES-GCM (NIST SP 800-38D) with the context as associated data: nonce of 12 bytes, ciphertext, tag of 16 |
//! | 2 | AES key wrap with padding (RFC 5649) of the SHA-256 of the context, a length byte and the secret |
//! | 3 | as 1, but the device chose a nonce of another length than 12 bytes: a length byte comes before the nonce |
//! | 5, 6 | RSA-OAEP with SHA-256 or SHA-1, of the SHA-256 of the context and the secret |

use crate::rsa_key::OaepHash;
use crate::token::{SessionFailed, SessionResult, join_distinct};
use claviger_core::crypto::{constant_time_eq, sha256};
use claviger_core::secret::{SecretBytes, StackUse, with_wiped_stack};
use claviger_env::entropy::{Entropy, draw_fresh};
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::mechanism::vendor_defined::{CKM_VENDOR_DEFINED, VendorDefinedMechanism};
use cryptoki::mechanism::{Mechanism, MechanismType};
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::Session as Raw;
use cryptoki_sys::{CK_GCM_PARAMS, CK_MECHANISM_TYPE, CKM_AES_KEY_WRAP_KWP};
use std::ptr::null_mut;
use zeroize::Zeroize;

const GCM: u8 = 1;
const KEY_WRAP: u8 = 2;
const GCM_OTHER_NONCE: u8 = 3;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;

/// Who chooses the AES-GCM nonce. A nonce must never repeat, so the node refuses a device that does not return its nonce, or returns
/// only zeroes.
#[derive(Clone, Copy)]
enum NonceSource {
    /// The node generates the nonce. The device may still use a different nonce, and return that nonce.
    Given,
    /// The device requires a nonce of 12 zero bytes, and overwrites them with its own nonce. Examples: AWS CloudHSM, and
    /// ProtectServer 3 in FIPS mode.
    Overwritten,
    /// The device accepts no nonce, and appends its own nonce to the ciphertext. Example: Luna in FIPS mode.
    Appended,
}

#[derive(Clone, Copy)]
enum Cipher {
    Gcm(NonceSource),
    KeyWrap(MechanismType),
    RsaOaep(OaepHash),
}

/// `CKM_AES_KWP` of Luna.
const LUNA_KWP: CK_MECHANISM_TYPE = CKM_VENDOR_DEFINED | 0x171;

/// Returns the mechanism numbers that devices use for RFC 5649 key wrap. Since PKCS #11 v3.0, the standard number is 0x210B. SoftHSM
/// uses 0x210A. That number is tried last, because it means something else on other devices.
fn key_wrap_mechanisms() -> [MechanismType; 3] {
    let luna = MechanismType::new_vendor_defined(LUNA_KWP).expect("a vendor's number");
    [standard_key_wrap_mechanism(), luna, MechanismType::AES_KEY_WRAP_PAD]
}

#[allow(unsafe_code, reason = "cryptoki has no name for this mechanism, and takes no number but those of vendors")]
fn standard_key_wrap_mechanism() -> MechanismType {
    // SAFETY: `MechanismType` is a `repr(transparent)` wrapper of `CK_MECHANISM_TYPE`, and every number is a valid value.
    unsafe { std::mem::transmute::<CK_MECHANISM_TYPE, MechanismType>(CKM_AES_KEY_WRAP_KWP) }
}

/// A key in the token that has passed a test: it locked test data and unlocked that data again.
pub(crate) struct TokenKey {
    handle: ObjectHandle,
    cipher: Cipher,
    /// Locked test data. Unlocking it shows whether the key still works.
    witness: Vec<u8>,
}

/// This value is both the source of the test data and the context for locking that data.
const WITNESS: &[u8] = b"claviger/v1/hsm-witness";

impl TokenKey {
    /// Tries each cipher with the key, and uses the first cipher that can lock and unlock test data.
    pub fn with_working_cipher(session: &Raw, handle: ObjectHandle, entropy: &dyn Entropy) -> SessionResult<TokenKey> {
        let secret = SecretBytes::from_vec(sha256(&[WITNESS]).0.to_vec());
        let attempt = |cipher| {
            let mut key = TokenKey { handle, cipher, witness: Vec::new() };
            key.witness = key.encrypt_or_wrap_secret(session, &secret, WITNESS, entropy)?;
            key.check_still_decrypts(session).map(|()| key)
        };

        let gcm = [NonceSource::Given, NonceSource::Overwritten, NonceSource::Appended].map(Cipher::Gcm);
        let is_rsa = session.get_attributes(handle, &[AttributeType::KeyType])? == [Attribute::KeyType(KeyType::RSA)];
        let ciphers = if is_rsa {
            OaepHash::ALL.map(Cipher::RsaOaep).to_vec()
        } else {
            [gcm, key_wrap_mechanisms().map(Cipher::KeyWrap)].concat()
        };

        let mut failures = Vec::new();
        for cipher in ciphers {
            match attempt(cipher) {
                Ok(key) => return Ok(key),
                Err(error) => failures.push(error.to_string()),
            }
        }
        Err(SessionFailed::Module(format!("the key cannot decrypt what it has encrypted: {}", join_distinct(failures))))
    }

    pub fn cipher_name(&self) -> &'static str {
        match self.cipher {
            Cipher::Gcm(_) => "AES-GCM",
            Cipher::KeyWrap(_) => "AES key wrap",
            Cipher::RsaOaep(OaepHash::Sha256) => "RSA-OAEP with SHA-256",
            Cipher::RsaOaep(OaepHash::Sha1) => "RSA-OAEP with SHA-1",
        }
    }

    /// Checks that the key still works, by unlocking the stored test data.
    pub fn check_still_decrypts(&self, session: &Raw) -> SessionResult<()> {
        let unlocked = self.decrypt_or_unwrap_secret(session, &self.witness, WITNESS)?;
        if !constant_time_eq(unlocked.expose(), &sha256(&[WITNESS]).0) {
            return Err(SessionFailed::Module("the decrypted test data differs from the original".into()));
        }
        Ok(())
    }

    pub fn encrypt_or_wrap_secret(
        &self,
        session: &Raw,
        secret: &SecretBytes,
        context: &[u8],
        entropy: &dyn Entropy,
    ) -> SessionResult<Vec<u8>> {
        with_wiped_stack(StackUse::Large, || match self.cipher {
            Cipher::Gcm(nonce) => self.encrypt_with_gcm(session, nonce, secret, context, entropy),
            Cipher::KeyWrap(mechanism) => self.encrypt_with_key_wrap(session, mechanism, secret, context),
            Cipher::RsaOaep(hash) => hash.encrypt(session, self.handle, secret, context),
        })
    }

    pub fn decrypt_or_unwrap_secret(&self, session: &Raw, locked: &[u8], context: &[u8]) -> SessionResult<SecretBytes> {
        with_wiped_stack(StackUse::Large, || self.decrypt_unwiped(session, locked, context))
    }

    fn decrypt_unwiped(&self, session: &Raw, locked: &[u8], context: &[u8]) -> SessionResult<SecretBytes> {
        let (how, rest) = locked.split_first().ok_or_else(other_mechanism_error)?;
        if let Some(hash) = OaepHash::ALL.into_iter().find(|hash| *hash as u8 == *how) {
            return hash.decrypt(session, self.handle, rest, context)?.ok_or_else(other_mechanism_error);
        }

        let (nonce_bytes, rest) = match *how {
            GCM => (NONCE_BYTES, rest),
            GCM_OTHER_NONCE => {
                rest.split_first().map(|(bytes, rest)| (usize::from(*bytes), rest)).ok_or_else(other_mechanism_error)?
            }
            KEY_WRAP => return self.unwrap_with_any_mechanism(session, rest, context),
            _ => return Err(other_mechanism_error()),
        };
        let (nonce, sealed) = rest.split_at_checked(nonce_bytes).ok_or_else(other_mechanism_error)?;
        let mut nonce = nonce.to_vec();
        let mechanism = Mechanism::AesGcm(GcmParams::new(&mut nonce, context, tag_bits().into())?);
        Ok(SecretBytes::from_vec(session.decrypt(&mechanism, self.handle, sealed)?))
    }

    fn encrypt_with_gcm(
        &self,
        session: &Raw,
        from: NonceSource,
        secret: &SecretBytes,
        context: &[u8],
        entropy: &dyn Entropy,
    ) -> SessionResult<Vec<u8>> {
        let mut nonce = if let NonceSource::Given = from { draw_fresh(entropy).into_bytes() } else { [0; NONCE_BYTES] };
        let mut sealed = if let NonceSource::Appended = from {
            let params = gcm_params_without_nonce(context)?;
            let mechanism = VendorDefinedMechanism::new(MechanismType::AES_GCM, Some(&params));
            session.encrypt(&Mechanism::VendorDefined(mechanism), self.handle, secret.expose())?
        } else {
            let mechanism = Mechanism::AesGcm(GcmParams::new(&mut nonce, context, tag_bits().into())?);
            session.encrypt(&mechanism, self.handle, secret.expose())?
        };

        // ProtectServer appends the nonce to the ciphertext even if the node has chosen the nonce.
        let appended = sealed.split_off(sealed.len().min(secret.size_bytes() + TAG_BYTES));
        let nonce = if appended.is_empty() { &nonce[..] } else { &appended };
        if nonce.iter().all(|byte| *byte == 0) {
            return Err(SessionFailed::Module("the device does not return the nonce that it used".into()));
        }

        let length =
            u8::try_from(nonce.len()).map_err(|_| SessionFailed::Module("the device's nonce is too long".into()))?;
        let head = if nonce.len() == NONCE_BYTES { vec![GCM] } else { vec![GCM_OTHER_NONCE, length] };
        Ok([&head, nonce, &sealed].concat())
    }

    fn encrypt_with_key_wrap(
        &self,
        session: &Raw,
        mechanism: MechanismType,
        secret: &SecretBytes,
        context: &[u8],
    ) -> SessionResult<Vec<u8>> {
        let length =
            u8::try_from(secret.size_bytes()).map_err(|_| SessionFailed::Module("the secret is too long".into()))?;
        let mut template = temporary_secret_template();
        template.push(Attribute::Value([&sha256(&[context]).0[..], &[length], secret.expose()].concat()));
        let object = session.create_object(&template);
        zeroize_template(template);
        let object = object?;

        let wrapped = session.wrap_key(&mechanism_without_parameter(mechanism), self.handle, object);
        session.destroy_object(object)?;
        Ok([&[KEY_WRAP], &wrapped?[..]].concat())
    }

    /// Tries to unwrap with every mechanism number, because an earlier release wrapped with SoftHSM's number on all devices.
    fn unwrap_with_any_mechanism(&self, session: &Raw, wrapped: &[u8], context: &[u8]) -> SessionResult<SecretBytes> {
        let own = if let Cipher::KeyWrap(own) = self.cipher { Some(own) } else { None };
        let mut failure = other_mechanism_error();
        for mechanism in own.into_iter().chain(key_wrap_mechanisms()) {
            match self.unwrap_with_mechanism(session, mechanism, wrapped, context) {
                Ok(Some(secret)) => return Ok(secret),
                Ok(None) => failure = other_mechanism_error(),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Unwraps a secret with one mechanism. The secret's length is taken from its length byte, because some modules do not remove the
    /// padding.
    fn unwrap_with_mechanism(
        &self,
        session: &Raw,
        mechanism: MechanismType,
        wrapped: &[u8],
        context: &[u8],
    ) -> SessionResult<Option<SecretBytes>> {
        let object = session.unwrap_key(
            &mechanism_without_parameter(mechanism),
            self.handle,
            wrapped,
            &temporary_secret_template(),
        )?;
        let read = session.get_attributes(object, &[AttributeType::Value]);
        session.destroy_object(object)?;

        let Some(Attribute::Value(bound)) = read?.pop() else { return Ok(None) };
        let bound = SecretBytes::from_vec(bound);
        let rest = bound.expose().strip_prefix(&sha256(&[context]).0[..]);
        let secret =
            rest.and_then(|rest| rest.split_first()).and_then(|(length, rest)| rest.get(..usize::from(*length)));
        Ok(secret.map(|secret| SecretBytes::from_vec(secret.to_vec())))
    }
}

fn other_mechanism_error() -> SessionFailed {
    SessionFailed::Module("the data was encrypted with another mechanism".into())
}

/// PKCS #11 gives the length of the tag in bits.
fn tag_bits() -> u64 {
    8 * TAG_BYTES as u64
}

/// Builds parameters for devices that accept no nonce. cryptoki's own parameter type always includes a nonce.
fn gcm_params_without_nonce(context: &[u8]) -> SessionResult<CK_GCM_PARAMS> {
    let length = context.len().try_into().map_err(|_| SessionFailed::Module("the context is too long".into()))?;
    let aad = context.as_ptr().cast_mut();
    Ok(CK_GCM_PARAMS { pIv: null_mut(), ulIvLen: 0, ulIvBits: 0, pAAD: aad, ulAADLen: length, ulTagBits: tag_bits() })
}

fn mechanism_without_parameter(mechanism: MechanismType) -> Mechanism<'static> {
    Mechanism::VendorDefined(VendorDefinedMechanism::new::<()>(mechanism, None))
}

/// Returns the attributes of a temporary secret, which exists in the token only for the duration of one call.
fn temporary_secret_template() -> Vec<Attribute> {
    let mut template = vec![Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::GENERIC_SECRET)];
    template.extend([Attribute::Token(false), Attribute::Private(true)]);
    template.extend([Attribute::Sensitive(false), Attribute::Extractable(true)]);
    template
}

fn zeroize_template(template: Vec<Attribute>) {
    for attribute in template {
        if let Attribute::Value(mut secret) = attribute {
            secret.zeroize();
        }
    }
}

#[cfg(test)]
mod tests;
