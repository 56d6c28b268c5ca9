//! Signs with keys in the HSM. A call waits for the device without holding a thread or a read view.

use crate::service::request::caller_limit::CallsMax;
use crate::service::{CallerLimit, RequestContext, Service};
use claviger_core::algorithm::Algorithm;
use claviger_core::crypto::hsm_key::{HsmKey, HsmKeyType, HsmSignRequest, VerifiedSignature};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::name::KeyName;
use claviger_env::entropy;
use claviger_env::hsm::{HSM_SIGN_WAIT, HsmKeyFailed, HsmKeyFuture, HsmSigner};
use claviger_env::runtime::{self, Instant};
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tracing::Instrument;

/// Limits the calls that wait for an HSM signature, so that one caller cannot fill the queue.
const WAITING_CALLS: CallsMax = CallsMax { per_key: 48, per_id: 56, node: 64 };
/// Longest wait for an HSM signature, unless the caller's deadline is shorter.
const CALLER_WAIT_MAX: Duration = Duration::from_secs(60);
/// Shortest wait for an HSM signature. Normally the wait ends before the caller's deadline, to leave time for sending an error. With a
/// short deadline, that time is better spent waiting for the HSM.
const CALLER_WAIT_MIN: Duration = Duration::from_millis(1_500);
/// The same failure is logged only this often. A broken HSM fails every call, and would otherwise flood the log.
const LOG_FAILURE_EVERY: Duration = Duration::from_secs(10);

pub(crate) struct HsmSigning {
    callers: CallerLimit,
    waiting_calls: AtomicUsize,
    /// The failure that was logged last.
    logged: Mutex<Option<(HsmKeyFailed, Instant)>>,
}

/// Counts a call that waits for the HSM, until it is dropped.
struct WaitingCall<'a>(&'a AtomicUsize);

impl<'a> WaitingCall<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        WaitingCall(count)
    }
}

impl Drop for WaitingCall<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl HsmSigning {
    pub(crate) fn new() -> Self {
        HsmSigning {
            callers: CallerLimit::new(WAITING_CALLS),
            waiting_calls: AtomicUsize::new(0),
            logged: Mutex::default(),
        }
    }

    pub(super) fn log_failure(&self, id: &[u8], why: &HsmKeyFailed) {
        let mut logged = self.logged.lock();
        if logged.as_ref().is_none_or(|(last, at)| last != why || runtime::now().since(*at) >= LOG_FAILURE_EVERY) {
            tracing::warn!(id = HEXLOWER.encode(id), %why, "this node cannot use a key in the HSM");
            *logged = Some((why.clone(), runtime::now()));
        }
    }
}

impl Service {
    pub(super) fn hsm_signer(&self) -> Option<&dyn HsmSigner> {
        self.config.hsm.as_ref()?.hsm.signer()
    }

    /// Returns true while this node is serving and a call is waiting for an HSM signature. Trying another node would not help, because
    /// that node would ask the same HSM.
    pub(crate) fn is_waiting_for_hsm(&self) -> bool {
        self.hsm_signing.waiting_calls.load(Ordering::Relaxed) > 0 && self.check_can_answer().is_ok()
    }

    /// The caller's right and the key's state must be checked first. If that check becomes too old while the HSM signs, this function
    /// awaits `check_again`, and returns the output of `check_again` with the signature.
    pub(in crate::service) async fn sign_in_hsm<T>(
        &self,
        ctx: &RequestContext,
        name: &KeyName,
        request: HsmSignRequest,
        check_again: impl Future<Output = Result<T, Error>>,
    ) -> Result<(Vec<u8>, Option<T>), Error> {
        let _admission = self.hsm_signing.callers.try_admit(ctx.caller()?)?;
        let _waiting = WaitingCall::new(&self.hsm_signing.waiting_calls);

        let signed = self.await_signature_for_caller(ctx, name, request).await;
        if signed.is_ok() && ctx.has_time_to_send() {
            return Ok((signed?, None));
        }

        // Skip the staleness check of the old read view. Otherwise any error would reach the caller as `overloaded`.
        ctx.exempt_answer_from_staleness_check();
        Ok((signed?, Some(check_again.await?)))
    }

    async fn await_signature_for_caller(
        &self,
        ctx: &RequestContext,
        name: &KeyName,
        request: HsmSignRequest,
    ) -> Result<Vec<u8>, Error> {
        let wait = ctx.time_left_up_to(CALLER_WAIT_MAX).max(CALLER_WAIT_MIN);

        match self.request_hsm_signature(request, wait).instrument(ctx.span()).await {
            Ok(signature) => Ok(signature.into_bytes()),
            Err(why @ HsmKeyFailed::Unsupported(_)) => {
                self.hsm_inventory.check_soon(name);
                Err(InvalidRequest::FailedPrecondition(why.explanation()).into())
            }
            Err(HsmKeyFailed::Unavailable(_)) => Err(UnavailableReason::HsmCannotSign.into()),
            Err(_) => {
                self.hsm_inventory.check_soon(name);
                Err(UnavailableReason::HsmCannotSign.into())
            }
        }
    }

    /// Makes the HSM object sign a message, or compute its check value. The signature never leaves this function.
    pub(super) async fn test_hsm_object(&self, algorithm: Algorithm, key: &HsmKey) -> Result<(), HsmKeyFailed> {
        if algorithm == Algorithm::Aes256Gcm {
            return self.compare_check_value(key).await.inspect_err(|why| self.hsm_signing.log_failure(&key.id, why));
        }

        let nonce = entropy::draw_fresh(&*self.env.entropy).into_bytes();
        let request = HsmSignRequest::for_test(key.clone(), algorithm, nonce);
        let request = request.map_err(|error| HsmKeyFailed::Unsupported(error.to_string()))?;
        self.request_hsm_signature(request, HSM_SIGN_WAIT).await.map(drop)
    }

    async fn compare_check_value(&self, key: &HsmKey) -> Result<(), HsmKeyFailed> {
        let signer = self.hsm_signer().ok_or_else(no_module)?;
        let found =
            await_hsm(HSM_SIGN_WAIT, signer.read_public_key(HsmKeyType::Hmac, key.id.clone(), key.export)).await?;
        if found == key.public_key { Ok(()) } else { Err(HsmKeyFailed::WrongCheckValue) }
    }

    /// Asks the HSM for a signature, and logs a failure.
    async fn request_hsm_signature(
        &self,
        request: HsmSignRequest,
        wait: Duration,
    ) -> Result<VerifiedSignature, HsmKeyFailed> {
        let id = request.key.id.clone();
        let result = match self.hsm_signer() {
            Some(signer) => await_hsm(wait, signer.sign(request)).await,
            None => Err(no_module()),
        };

        result.inspect_err(|why| {
            self.hsm_signing.log_failure(&id, why);
            if !matches!(why, HsmKeyFailed::Unavailable(_)) {
                self.hsm_inventory.suspect(&id);
            }
        })
    }
}

pub(super) fn no_module() -> HsmKeyFailed {
    HsmKeyFailed::Unavailable("this node has no PKCS #11 module under [hsm]".into())
}

/// The HSM may still work on a call that has timed out.
pub(super) async fn await_hsm<T>(wait: Duration, call: HsmKeyFuture<T>) -> Result<T, HsmKeyFailed> {
    let late = |_| Err(HsmKeyFailed::Unavailable("it does not respond in time".into()));
    runtime::timeout(wait, call).await.unwrap_or_else(late)
}
