//! The node's HSM, with a time limit on each request.

use claviger_core::secret::SecretBytes;
use claviger_env::disk::BoxFuture;
use claviger_env::hsm::{Hsm, HsmFailed};
use claviger_env::runtime;
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for an answer of the HSM.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// Longest wait for a probe. An HSM without a network connection often does not answer at all.
const PROBE_WAIT: Duration = Duration::from_secs(3);

/// Longest wait for the HSM to generate a key. A small device needs more than a minute for a 4096-bit RSA key.
pub(crate) const GENERATION_WAIT: Duration = Duration::from_secs(300);

pub(crate) type Probe = BoxFuture<'static, Result<(), HsmFailed>>;

pub struct NodeHsm {
    /// Encrypts and decrypts the slots' seeds.
    pub hsm: Arc<dyn Hsm>,
    /// True if the node may be open only while the HSM answers.
    pub required: bool,
    /// Added to each timeout, because an external program needs longer to answer than a device.
    pub extra_wait: Duration,
}

impl NodeHsm {
    /// The prefix of data that was locked with the key of an external program instead of an HSM device.
    pub const LOCKED_BY_PROGRAM: &[u8] = b"\x04program";

    pub(crate) async fn lock(&self, secret: SecretBytes, context: Vec<u8>) -> Result<Vec<u8>, HsmFailed> {
        with_hsm_timeout(ANSWER_WAIT + self.extra_wait, self.hsm.lock(secret, context)).await
    }

    pub(crate) async fn unlock(&self, locked: Vec<u8>, context: Vec<u8>) -> Result<SecretBytes, HsmFailed> {
        with_hsm_timeout(ANSWER_WAIT + self.extra_wait, self.hsm.unlock(locked, context)).await
    }

    /// Returns None if the probe has no answer yet.
    pub(crate) async fn await_probe(&self, probe: &mut Probe) -> Option<Result<(), HsmFailed>> {
        runtime::timeout(PROBE_WAIT + self.extra_wait, probe).await.ok()
    }
}

/// Limits the wait for an answer. The HSM may still work on a call that timed out.
async fn with_hsm_timeout<T>(wait: Duration, call: impl Future<Output = Result<T, HsmFailed>>) -> Result<T, HsmFailed> {
    runtime::timeout(wait, call).await.unwrap_or_else(|_| Err(no_answer_in_time()))
}

pub(crate) fn no_answer_in_time() -> HsmFailed {
    HsmFailed::Unavailable("it does not answer in time".into())
}
