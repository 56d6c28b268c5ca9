//! The interface to a hardware security module (HSM), which encrypts small secrets with a key that never leaves it.

use crate::disk::BoxFuture;
use claviger_core::secret::SecretBytes;
use std::fmt;

/// Longest secret that can be locked, in bytes.
pub const HSM_SECRET_BYTES_MAX: usize = 128;

/// A node's HSM.
///
/// Contract, tested by [`crate::contract::check_hsm`]: a locked secret can be unlocked only with the same key and the
/// same context, also after the HSM was disconnected.
pub trait Hsm: Send + Sync + 'static {
    /// Locks a secret of at most [`HSM_SECRET_BYTES_MAX`] bytes. The result may be the same for the same secret and
    /// context.
    fn lock(&self, secret: SecretBytes, context: Vec<u8>) -> BoxFuture<'static, Result<Vec<u8>, HsmFailed>>;

    /// Unlocks the output of [`Hsm::lock`].
    fn unlock(&self, locked: Vec<u8>, context: Vec<u8>) -> BoxFuture<'static, Result<SecretBytes, HsmFailed>>;

    /// Checks that the HSM can use its key now.
    fn probe(&self) -> BoxFuture<'static, Result<(), HsmFailed>>;
}

/// Why an HSM operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HsmFailed {
    /// The data was locked with another key or context, or was changed.
    CannotDecrypt,
    /// The HSM does not work at the moment; the caller may try again. With its message.
    Unavailable(String),
    /// An operator must act: the PIN is wrong, or there is no such key. Says what to do.
    NeedsOperator(String),
}

impl fmt::Display for HsmFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HsmFailed::CannotDecrypt => f.write_str("its key cannot decrypt this"),
            HsmFailed::Unavailable(why) | HsmFailed::NeedsOperator(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for HsmFailed {}
