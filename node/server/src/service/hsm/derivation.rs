//! Fetches message keys from the HSM. A call waits for the device without holding a thread or a read view.

use super::signing::{await_hsm, no_module};
use crate::key_cache::{DerivationRequest, DerivationResult, FetchedKey, HsmMessageKeys};
use crate::service::request::caller_limit::CallsMax;
use crate::service::{CallerLimit, PerCaller, RequestContext, Service};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::name::{Digest, KeyHash};
use claviger_core::policy::Caller;
use claviger_env::hsm::{HSM_SIGN_WAIT, HsmKeyFailed};
use claviger_env::runtime::{self, Instant};
use futures_util::stream::{self, StreamExt};
use std::time::Duration;
use tokio::sync::OnceCell;

/// Limits the calls that wait for message keys. This limit is well above the limit for signatures, because once per second all
/// encryptions with one key wait for a new message key at the same time.
const WAITING_CALLS: CallsMax = CallsMax { per_key: 256, per_id: 448, node: 512 };
/// Maximum number of concurrent derivations for one call. It equals the number of requests that the HSM works on at once. A higher value
/// would only put a batch's requests in the queue ahead of other calls.
const DERIVATIONS_PER_CALL: usize = 4;
pub(in crate::service) const DERIVATION_WAIT: Duration = HSM_SIGN_WAIT;
pub(in crate::service) const HSM_AWAY: Error = Error::Unavailable(UnavailableReason::HsmCannotSign);

pub(crate) struct HsmDerivations {
    callers: CallerLimit,
    /// The next message key of each key version that is used to encrypt. An entry exists only while calls wait for that message key.
    next_message_keys: PerCaller<OnceCell<DerivationResult>>,
}

impl HsmDerivations {
    pub(crate) fn new() -> Self {
        HsmDerivations { callers: CallerLimit::new(WAITING_CALLS), next_message_keys: PerCaller::default() }
    }
}

impl Service {
    /// Fetches the message keys for a call that has a single result. Fails if the HSM could not answer.
    pub(in crate::service) async fn fetch_keys_for_call(
        &self,
        ctx: &RequestContext,
        keys: &HsmMessageKeys,
    ) -> Result<(), Error> {
        let failure = self.fetch_message_keys(ctx.caller()?, keys, ctx.time_left_up_to(DERIVATION_WAIT)).await;
        failure.map_or(Ok(()), Err)
    }

    /// Stores a message key or an error for each request in `keys`. Returns one of the `Unavailable` errors, if there are any. An error
    /// that a bad ciphertext caused is stored but not returned.
    pub(in crate::service) async fn fetch_message_keys(
        &self,
        caller: &Caller,
        keys: &HsmMessageKeys,
        wait: Duration,
    ) -> Option<Error> {
        let end = runtime::now() + wait;
        let admission = self.hsm_derivations.callers.try_admit(caller);
        let refusal = admission.as_ref().err().copied();

        let fetch = |(fingerprint, request)| async move {
            match refusal {
                Some(reason) => (fingerprint, Err(reason.into())),
                None => (fingerprint, self.fetch_message_key(fingerprint, request, end).await),
            }
        };
        let mut answers = stream::iter(keys.take_requests()).map(fetch).buffer_unordered(DERIVATIONS_PER_CALL);

        let mut failure = None;
        while let Some((fingerprint, answer)) = answers.next().await {
            if let Err(Error::Unavailable(reason)) = answer {
                failure = Some(reason.into());
            }
            keys.add_answer(fingerprint, answer);
        }
        failure
    }

    /// If the call that asks the HSM for a shared key is cancelled, the next waiting call takes over.
    async fn fetch_message_key(
        &self,
        fingerprint: Digest,
        request: DerivationRequest,
        end: Instant,
    ) -> DerivationResult {
        if !request.derivation.is_for_new_message() {
            return self.derive_in_hsm(request, end.remaining()).await;
        }

        let shared = self.hsm_derivations.next_message_keys.get_or_create(KeyHash(fingerprint.0), OnceCell::new);
        let answer = shared.get_or_init(|| self.derive_in_hsm(request, DERIVATION_WAIT));
        runtime::timeout(end.remaining(), answer).await.map_or(Err(HSM_AWAY), Clone::clone)
    }

    async fn derive_in_hsm(&self, request: DerivationRequest, wait: Duration) -> DerivationResult {
        let DerivationRequest { name, key, derivation } = request;
        let id = key.id.clone();
        let derived = match self.hsm_signer() {
            Some(signer) => await_hsm(wait, signer.derive(key, derivation)).await,
            None => Err(no_module()),
        };

        match derived {
            Ok(Some(key)) => Ok(FetchedKey::new(key)),
            Ok(None) => Err(InvalidRequest::Undecryptable.into()),
            Err(why) => {
                self.hsm_signing.log_failure(&id, &why);
                if !matches!(why, HsmKeyFailed::Unavailable(_)) {
                    self.hsm_inventory.check_soon(&name);
                }
                Err(HSM_AWAY)
            }
        }
    }
}
