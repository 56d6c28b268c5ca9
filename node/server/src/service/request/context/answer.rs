//! Ends a request: writes its audit records, and only then releases the answer.

use super::{Audited, PendingResponse, RequestContext, records};
use crate::audit::{AuditLogFailed, ResolvedIntent};
use crate::error_detail::Explanation;
use crate::service::{Service, soften_refusal};
use crate::service_error::ServiceError;
use claviger_core::audit::OutcomeCode;
use claviger_core::error::{Error, InvalidRequest, UnavailableKind, UnavailableReason};
use claviger_core::{buggify, mutation};
use claviger_env::runtime;
use std::time::Duration;

/// For a planted bug: how long after the answer the audit record is written.
const LATE_RECORD_DELAY: Duration = Duration::from_millis(100);
/// How long the simulator delays an answer: longer than any read view stays valid.
const SIMULATED_ANSWER_DELAY: Duration = Duration::from_secs(5);

impl RequestContext {
    /// Writes the audit records of items of one stream, in one batch. Items with equal records share one. If the audit
    /// log cannot be written, each answer becomes an error.
    pub(crate) async fn audit_batch<T>(service: &Service, pending: &mut [PendingResponse<T>]) {
        for response in pending.iter_mut() {
            response.ctx.audited = true;
        }

        let mut records = records::build_merged_records(service, pending);
        let written = if service.audit_log.charge_and_strip_if_over_rate_limit(&mut records, service.boottime()) {
            service.audit_log.buffer_until_next_flood_flush(records).await
        } else {
            service.audit_log.append_records(records)
        };
        let written = match written {
            Ok(()) if service.config.strict_audit => service.audit_log.sync().await,
            other => other,
        };

        if buggify!("answers of a stream are held up") {
            runtime::sleep(SIMULATED_ANSWER_DELAY).await;
        }

        if written.is_err() {
            for response in pending {
                response.answer = Err(UnavailableReason::AuditLogFull.into());
            }
        }
    }

    /// Writes the audit record and returns the answer to send. If the audit log cannot be written, the answer becomes an error, unless
    /// the request seals the node or the cluster.
    pub async fn audit_answer<T>(mut self, answer: Result<T, Error>) -> Audited<Result<T, Error>> {
        self.audited = true;
        if mutation!(PageAfterAnswer) {
            return self.planted_bug_audit_after_answering(answer);
        }

        let outcome = OutcomeCode::from_result(&answer);
        let written = match self.write_audit_records(outcome).await {
            Ok(()) if self.service.config.strict_audit => self.service.audit_log.sync().await,
            other => other,
        };

        if !self.is_seal_operation() && buggify!("an answer is held up") {
            runtime::sleep(SIMULATED_ANSWER_DELAY).await;
        }

        // Check staleness last, because a sync may take a long time, and the node may be sealed meanwhile.
        let now = self.service.boottime();
        let is_cut_off = self.is_cut_off();
        let answer = match (written, self.stale_reason_at(now)) {
            (Err(_), _) if !self.is_seal_operation() => Err(Error::Unavailable(UnavailableReason::AuditLogFull)),
            (Ok(()) | Err(_), Some(error)) => Err(Error::Unavailable(error)),
            (Ok(()) | Err(_), None) if is_cut_off => answer.map_err(soften_refusal),
            (Ok(()) | Err(_), None) => answer,
        };

        self.observe_latency(now);
        Audited { answer, recorded_outcome: outcome, is_cut_off }
    }

    /// Like [`RequestContext::audit_answer`], but can add an error message that names the caller or the key.
    pub async fn finish<T>(self, answer: Result<T, Error>) -> Result<T, ServiceError> {
        let answer = answer.map_err(|error| match error {
            Error::Unavailable(reason) => self.service.name_expired_peer_certificate(reason).into(),
            other => other,
        });

        let explanation = answer.as_ref().err().and_then(|error| self.explain(error));
        let message = match (&explanation, &answer) {
            (Some(explanation), _) => Some(explanation.to_string()),
            (None, Err(Error::InvalidRequest(refused))) => self.error_message_with_key_name(refused),
            (None, _) => None,
        };

        let refusal_if_cut_off = answer.as_ref().err().filter(|_| self.is_cut_off()).map(Error::to_string);

        self.audit_answer(answer).await.into_inner().map_err(|error| match error {
            Error::Denied | Error::InvalidRequest(_) => ServiceError { error, detailed_message: message, explanation },
            Error::Unavailable(UnavailableReason::CutOff) => {
                let detailed_message = message.or(refusal_if_cut_off).map(|refusal| format!("{error} ({refusal})"));
                ServiceError { error, detailed_message, explanation: None }
            }
            // `message` does not apply to other errors, such as a failure to write the audit record.
            _ => error.into(),
        })
    }

    fn explain(&self, error: &Error) -> Option<Box<Explanation>> {
        let keys = self.state.lock().keys.names.clone();
        let explanation = match error {
            Error::Denied => self.service.explain_denial(self.caller().ok()?, self.operation, &keys),
            Error::InvalidRequest(InvalidRequest::NotFound) => {
                Explanation::KeyNotFound { key: keys.resource?, destination: keys.destination }
            }
            _ => return None,
        };
        Some(Box::new(explanation))
    }

    /// Measures how long the request took until `now`.
    pub(super) fn observe_latency(&self, now: Duration) {
        if let Some(arrived_at) = self.arrived_at {
            self.service.metrics.observe_duration(self.operation, now.saturating_sub(arrived_at));
        }
    }

    /// For a planted bug: the answer is sent before the record is written.
    fn planted_bug_audit_after_answering<T>(self, answer: Result<T, Error>) -> Audited<Result<T, Error>> {
        let answer = self.stale_reason().map_or(answer, |error| Err(Error::Unavailable(error)));
        let outcome = OutcomeCode::from_result(&answer);

        runtime::spawn(async move {
            runtime::sleep(LATE_RECORD_DELAY).await;
            // The answer is already sent, so an error cannot be returned.
            let _ = self.write_audit_records(outcome).await;
        });

        Audited { answer, recorded_outcome: outcome, is_cut_off: false }
    }

    /// Writes the request's audit records. Several requests share one file write, because a write costs as much as an encryption.
    async fn write_audit_records(&self, outcome: OutcomeCode) -> Result<(), AuditLogFailed> {
        let proposed = self.state.lock().proposed;
        if let Some((txn, _)) = proposed
            && outcome == OutcomeCode::Unavailable(UnavailableKind::Unknown)
        {
            self.follow_in_doubt_txn(txn);
        }

        self.service.audit_log.write_rate_limited(self.build_audit_records(outcome), self.service.boottime()).await?;

        // An intent that is not resolved stays in the ledger, and is checked after the node's next start.
        if let Some((txn, _)) = proposed
            && outcome == OutcomeCode::Ok
        {
            self.service.audit_log.resolved_intents.lock().add(ResolvedIntent::ByTxn(txn));
        }

        Ok(())
    }
}

impl Drop for RequestContext {
    fn drop(&mut self) {
        if self.audited {
            return;
        }

        if let Some(handover) = self.state.get_mut().handover.take() {
            let mut moved =
                RequestContext::new(self.service.clone(), self.origin.clone(), self.operation, self.arrived_at);
            std::mem::swap(&mut moved.state, &mut self.state);
            // If the task no longer exists, the moved request is dropped here. That drop writes its audit record in the `else` branch
            // below.
            drop(handover.send(moved));
        } else {
            let late: Result<(), Error> = Err(UnavailableReason::Deadline.into());
            let records = self.build_audit_records(OutcomeCode::from_result(&late));
            self.service.audit_log.write_for_abandoned_request(records, self.service.boottime());
            self.observe_latency(self.service.boottime());
        }
    }
}
