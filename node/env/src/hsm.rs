//! The interface to a hardware security module (HSM), which encrypts small secrets, and holds keys that never leave it.

use crate::disk::BoxFuture;
use claviger_core::crypto::hsm_key::{HsmExport, HsmKey, HsmKeyType, HsmSignRequest, VerifiedSignature};
use claviger_core::keys::ciphertext::{DerivedKey, KeyDerivation};
use claviger_core::name::MaterialId;
use claviger_core::secret::SecretBytes;
use std::fmt;
use std::time::Duration;

/// Longest secret that can be locked, in bytes.
pub const HSM_SECRET_BYTES_MAX: usize = 128;

/// A node's HSM.
///
/// Contract, tested by [`crate::contract::check_hsm`]: a locked secret can be unlocked only with the same key and the
/// same context, also after the HSM was disconnected.
pub trait Hsm: Send + Sync + 'static {
    /// Locks (encrypts) a secret of up to [`HSM_SECRET_BYTES_MAX`] bytes. Locking the same secret with the same context again may
    /// give the same result.
    fn lock(&self, secret: SecretBytes, context: Vec<u8>) -> BoxFuture<'static, Result<Vec<u8>, HsmFailed>>;

    /// Unlocks the output of [`Hsm::lock`].
    fn unlock(&self, locked: Vec<u8>, context: Vec<u8>) -> BoxFuture<'static, Result<SecretBytes, HsmFailed>>;

    /// Checks that the HSM can use its key now.
    fn probe(&self) -> BoxFuture<'static, Result<(), HsmFailed>>;

    /// Returns false if the HSM holds only the callers' keys, and has no key for locking slots.
    fn has_slot_key(&self) -> bool {
        true
    }

    /// Returns None if the HSM cannot hold the callers' keys.
    fn signer(&self) -> Option<&dyn HsmSigner> {
        None
    }
}

/// The result of a key operation. The call itself queues the work, so the work does not depend on this future being polled.
pub type HsmKeyFuture<T> = BoxFuture<'static, Result<T, HsmKeyFailed>>;

/// Signing keys and HMAC keys in a token that the nodes share. A key is identified by its `CKA_ID`. An extractable key is refused
/// unless the stored reference to that key explicitly allows extractable keys.
pub trait HsmSigner: Send + Sync {
    /// Generates a key with `id` as its `CKA_ID`.
    fn generate(&self, key_type: HsmKeyType, id: MaterialId) -> HsmKeyFuture<HsmKey>;

    /// Deletes what [`HsmSigner::generate`] made for `id`. If the key is still being generated, waits for that to finish first.
    fn discard(&self, id: MaterialId) -> HsmKeyFuture<()>;

    /// Checks that the token holds exactly one key with this type and ID. Does not use the key.
    fn find(&self, key_type: HsmKeyType, id: Vec<u8>, export: HsmExport) -> HsmKeyFuture<()>;

    /// Returns a SubjectPublicKeyInfo in DER, or the check value of an HMAC key.
    fn read_public_key(&self, key_type: HsmKeyType, id: Vec<u8>, export: HsmExport) -> HsmKeyFuture<Vec<u8>>;

    fn sign(&self, request: HsmSignRequest) -> HsmKeyFuture<VerifiedSignature>;

    /// Derives a key from `key` in the token. Returns None if `key` is the right object, but the ciphertext commits to a different
    /// key.
    fn derive(&self, key: HsmKey, derivation: KeyDerivation) -> HsmKeyFuture<Option<DerivedKey>>;

    /// Returns true if the device hangs: a probe, or every signing thread, has been waiting for at least [`HSM_SIGN_WAIT`].
    fn is_stuck(&self) -> bool;
}

/// How long a node waits for its own test signature. A small device needs seconds per signature, and requests of other nodes may be
/// ahead in the queue.
pub const HSM_SIGN_WAIT: Duration = Duration::from_secs(10);

/// Why an operation on a key in the token failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HsmKeyFailed {
    Missing,
    Doubled,
    Extractable,
    WrongSignature,
    WrongCheckValue,
    NoPublicKey,
    /// The device or the key does not support the operation. Contains the device's error.
    Unsupported(String),
    TokenFull,
    /// The HSM does not work at the moment, but the next attempt may succeed. Contains the device's error.
    Unavailable(String),
}

impl HsmKeyFailed {
    /// Returns the reason and the remedy, without the device's error message.
    pub fn explanation(&self) -> &'static str {
        match self {
            HsmKeyFailed::Missing => {
                "the HSM's token has no such key with this ID: check the ID and the algorithm, or copy the key into the token"
            }
            HsmKeyFailed::Doubled => "the HSM's token has several keys with this ID: delete all but the right one",
            HsmKeyFailed::Extractable => {
                "the key could leave the HSM, so it is not used: it must be sensitive, and may be extractable only if it is attached with \
                 --exportable-under-wrap"
            }
            HsmKeyFailed::WrongSignature => {
                "the HSM's signature does not match the public key: the token holds another key under this ID"
            }
            HsmKeyFailed::WrongCheckValue => {
                "the HSM's token holds another key under this ID: replace it with the right one from a backup"
            }
            HsmKeyFailed::NoPublicKey => {
                "the HSM's token has no public key of this algorithm with this ID: check the algorithm, or pass the public key"
            }
            HsmKeyFailed::Unsupported(_) => {
                "the HSM refuses this algorithm, scheme or input for this key: choose another one; the node's log has the HSM's error"
            }
            HsmKeyFailed::TokenFull => "the HSM's token is full: delete the objects of destroyed key versions",
            HsmKeyFailed::Unavailable(_) => "the HSM does not work",
        }
    }
}

impl fmt::Display for HsmKeyFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HsmKeyFailed::Unsupported(why) => write!(f, "the HSM refuses this algorithm, scheme or input: {why}"),
            HsmKeyFailed::Unavailable(why) => write!(f, "the HSM does not work: {why}"),
            other => f.write_str(other.explanation()),
        }
    }
}

/// Why an HSM operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HsmFailed {
    /// The data was locked with another key or context, or was changed.
    CannotDecrypt,
    /// The HSM does not work at the moment. The caller may try again. Contains the HSM's message.
    Unavailable(String),
    /// An operator must act, because the PIN is wrong or the key does not exist. The message says what to do.
    NeedsOperator(String),
}

impl fmt::Display for HsmFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HsmFailed::CannotDecrypt => f.write_str("the HSM's key cannot decrypt this data"),
            HsmFailed::Unavailable(why) | HsmFailed::NeedsOperator(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for HsmFailed {}
