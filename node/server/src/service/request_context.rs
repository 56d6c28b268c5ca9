//! One request, from its arrival to its audit record. No answer is sent before its record is written.

use super::audit_items::{AuditItemGroup, AuditItems, KeyNames};
use super::audit_record::AuditRecordFields;
use super::{AgeLimit, ReadOptions, ReadTimeouts, ReadView, Service};
use crate::audit::{AuditLogFailed, ResolvedIntent};
use crate::authorizer;
use crate::session::ServiceError;
use claviger_core::audit::{AuditRecord, OutcomeCode, ResourceTag};
use claviger_core::decide::{ChangeRequest, IdempotencyKey};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Digest, KeyName, TxnId};
use claviger_core::policy::{Caller, Operation, Unauthenticated};
use claviger_core::security_key::Confirmation;
use claviger_core::{buggify, mutation};
use claviger_env::runtime::{self, Instant};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// For a planted bug: how long after the answer the audit record is written.
const LATE_RECORD_DELAY: Duration = Duration::from_millis(100);
/// How long the simulator delays an answer: longer than any read view stays valid.
const SIMULATED_ANSWER_DELAY: Duration = Duration::from_secs(5);
/// A call is answered this long before the caller's deadline, so that the caller receives the reason. The margin is at
/// most half of the caller's timeout. Our own client stops waiting 100 ms before the deadline that it sends.
const DEADLINE_MARGIN: Duration = Duration::from_millis(300);

/// A request that has no answer yet. If it is dropped (the caller left, or its deadline passed), it is audited with the
/// outcome `Deadline`; or, if it has proposed a change, with the outcome of that change.
pub struct RequestContext {
    pub(super) service: Arc<Service>,
    operation: Operation,
    caller: Result<Caller, Unauthenticated>,
    state: Mutex<RequestState>,
    /// When the request arrived, in boottime. None if the caller decides how long it takes.
    arrived_at: Option<Duration>,
    /// When it must be answered. None if the caller sent no deadline.
    deadline: Option<Instant>,
    confirmation: Option<Box<Confirmation>>,
    audited: bool,
}

/// The facts that are collected while the request is served.
#[derive(Default)]
struct RequestState {
    keys: KeyNames,
    items: AuditItems,
    /// The subject if it is not a key, and the details that change. Each detail gets an audit record of its own.
    subject: Option<String>,
    details: Vec<String>,
    /// Chunks of a stream that were sent.
    chunks_sent: u64,
    proposed: Option<(TxnId, Digest)>,
    /// The key or subject of the proposed transaction. It is kept because a node that is sealed before it writes the
    /// audit record can no longer compute the tag.
    proposed_resource: Option<ResourceTag>,
    /// Hands the request, if it is dropped, to the task that awaits the outcome of its transaction.
    handover: Option<oneshot::Sender<RequestContext>>,
    revision: u64,
    age_limit: Option<AgeLimit>,
    /// True if the answer was made with the node's keys.
    used_keys: bool,
}

/// An answer whose audit record is written.
#[must_use]
pub struct Audited<T> {
    answer: T,
    recorded_outcome: OutcomeCode,
}

impl<T> Audited<T> {
    pub fn into_inner(self) -> T {
        self.answer
    }

    /// The outcome in the audit record. If the answer became too old, or the node was sealed, after the record was written, the record says
    /// `ok` but the caller receives the error.
    pub fn recorded_outcome(&self) -> OutcomeCode {
        self.recorded_outcome
    }

    pub(crate) fn get_ref(&self) -> &T {
        &self.answer
    }

    pub fn map<U>(self, make: impl FnOnce(T) -> U) -> Audited<U> {
        Audited { answer: make(self.answer), recorded_outcome: self.recorded_outcome }
    }
}

/// One of several requests that were computed together.
pub(crate) struct PendingResponse<T> {
    /// Its audit record is written by [`RequestContext::audit_batch`].
    pub ctx: Box<RequestContext>,
    pub answer: Result<T, Error>,
}

impl<T> PendingResponse<T> {
    /// Checks whether the answer may still be sent, and returns the time of that check too. Call this last.
    pub(crate) fn check_staleness_before_sending(&self) -> FinalCheck {
        let now = self.ctx.service.boottime();
        FinalCheck { now, stale_reason: self.ctx.stale_reason_at(now) }
    }

    fn outcome(&self) -> OutcomeCode {
        OutcomeCode::from_result(&self.answer)
    }

    /// True if both have the same audit record.
    fn has_same_audit_record(&self, other: &Self) -> bool {
        let same = self.ctx.operation == other.ctx.operation && self.outcome() == other.outcome();
        same && self.ctx.caller == other.ctx.caller && {
            let (one, other) = (self.ctx.state.lock(), other.ctx.state.lock());
            let neither_proposed = one.proposed.is_none() && other.proposed.is_none();
            neither_proposed && one.revision == other.revision && one.keys == other.keys
        }
    }

    /// The answer to send, or the error that the final check found.
    pub(crate) fn into_audited(self, final_check: FinalCheck) -> Audited<Result<T, Error>> {
        debug_assert!(self.ctx.audited, "no answer without its audit record");
        let recorded_outcome = OutcomeCode::from_result(&self.answer);
        let answer = final_check.stale_reason.map_or(self.answer, |error| Err(error.into()));
        self.ctx.observe_latency(final_check.now);
        Audited { answer, recorded_outcome }
    }
}

/// The last check before an answer is sent. Nothing may be awaited after it.
pub(crate) struct FinalCheck {
    now: Duration,
    /// Why the answer may not be sent, if so.
    pub stale_reason: Option<UnavailableReason>,
}

impl Service {
    /// Begins a request of the caller that presented this certificate.
    pub fn begin_request_for_certificate(
        self: &Arc<Self>,
        leaf_der: Option<&[u8]>,
        operation: Operation,
    ) -> RequestContext {
        self.begin_request(authorizer::caller_from_leaf_certificate(leaf_der), operation)
    }

    /// Begins a request that arrived over a stream, for the caller that opened the stream.
    pub(crate) fn begin_stream_item_request(
        self: &Arc<Self>,
        caller: &Caller,
        operation: Operation,
        arrived_at: Duration,
    ) -> RequestContext {
        self.begin_request_at(Ok(caller.clone()), operation, arrived_at)
    }

    /// Begins the request that stands for all chunks of a stream. Its duration depends on the caller, so it is not measured.
    pub(crate) fn begin_chunk_stream_request(
        self: &Arc<Self>,
        caller: &Caller,
        operation: Operation,
    ) -> RequestContext {
        let mut ctx = self.begin_stream_item_request(caller, operation, Duration::ZERO);
        ctx.arrived_at = None;
        ctx
    }

    /// Begins a request, also of a caller that could not be authenticated.
    pub(crate) fn begin_request(
        self: &Arc<Self>,
        caller: Result<Caller, Unauthenticated>,
        operation: Operation,
    ) -> RequestContext {
        self.begin_request_at(caller, operation, self.boottime())
    }

    fn begin_request_at(
        self: &Arc<Self>,
        caller: Result<Caller, Unauthenticated>,
        operation: Operation,
        arrived_at: Duration,
    ) -> RequestContext {
        let (service, state) = (self.clone(), Mutex::default());
        // An older release does not start on an audit log that names a workload.
        let caller = caller.and_then(|caller| {
            let is_known =
                caller.id().as_identity().is_some() || self.ledger.view().feature_level() >= FeatureLevel::TEAMS;
            if is_known { Ok(caller) } else { Err(Unauthenticated::WorkloadNeedsUpgrade) }
        });
        RequestContext {
            service,
            operation,
            caller,
            state,
            arrived_at: Some(arrived_at),
            deadline: None,
            confirmation: None,
            audited: false,
        }
    }

    /// Monotonic time that also counts while the machine is suspended.
    pub(crate) fn boottime(&self) -> Duration {
        self.env.clock.boottime()
    }
}

impl RequestContext {
    /// Sets the caller's deadline, if it sent one.
    pub(crate) fn with_timeout(mut self, limit: Option<Duration>) -> Self {
        self.deadline = limit.map(|limit| runtime::now() + limit.saturating_sub(DEADLINE_MARGIN.min(limit / 2)));
        self
    }

    /// Sets the signature of a security key, if the caller sent one.
    pub(crate) fn with_confirmation(mut self, confirmation: Option<Confirmation>) -> Self {
        self.confirmation = confirmation.map(Box::new);
        self
    }

    /// Describes the call for the checks of approvals and security keys.
    pub(super) fn to_change_request_for_approval_check<'a>(
        &'a self,
        operation: Operation,
        idempotency_key: Option<&'a IdempotencyKey>,
    ) -> Result<ChangeRequest<'a>, Error> {
        Ok(ChangeRequest {
            requester: self.caller()?.id(),
            operation,
            idempotency_key,
            confirmation: self.confirmation.as_deref(),
        })
    }

    /// For the node's own work: the request gets an audit record only if it is finished, and none if it is dropped.
    pub(crate) fn without_audit_on_drop(mut self) -> Self {
        self.audited = true;
        self
    }

    /// How long one step of the request may wait.
    pub(super) fn time_left(&self) -> Duration {
        let wait_max = self.service.config.request_wait;
        self.deadline.map_or(wait_max, |deadline| deadline.remaining().min(wait_max))
    }

    /// Waits until this node's records are as fresh as `read` asks. Refuses at once if this node cannot serve the operation in its seal
    /// state.
    pub(crate) async fn await_read_view(&self, read: ReadOptions) -> Result<ReadView, Error> {
        self.await_freshness(read).await.map(|limit| self.service.current_read_view(limit))
    }

    /// As [`RequestContext::await_read_view`], but returns only how old an answer may become.
    pub(super) async fn await_freshness(&self, read: ReadOptions) -> Result<AgeLimit, Error> {
        self.service.check_seal_state_permits_operation(self.operation)?;
        let timeouts = ReadTimeouts { total: self.time_left(), ..self.service.default_read_timeouts() };
        let limit = self.service.await_freshness(read, timeouts).await?;
        // `GenerateFileKey` also works at lower feature levels.
        if self.operation.feature_level() >= FeatureLevel::KEY_LIFECYCLE && self.operation != Operation::GenerateFileKey
        {
            Box::pin(self.service.await_feature_level(self.operation.feature_level())).await?;
        }
        Ok(limit)
    }

    /// Refuses callers that are not authenticated, and every request if the audit log cannot be written; sealing is never refused for that.
    pub fn authenticated(&self) -> Result<&RequestContext, Error> {
        self.caller()?;
        if self.service.audit_log.is_unwritable() && !self.is_seal_operation() {
            return Err(UnavailableReason::AuditLogFull.into());
        }
        Ok(self)
    }

    fn is_seal_operation(&self) -> bool {
        matches!(self.operation, Operation::SealNode | Operation::SealAll)
    }

    pub fn caller(&self) -> Result<&Caller, Error> {
        self.caller.as_ref().map_err(|error| Error::Unauthenticated(*error))
    }

    /// For a call about keys: a message for `NotFound` or `AlreadyExists` that names the keys.
    pub(crate) fn error_message_with_key_name(&self, refused: &InvalidRequest) -> Option<String> {
        let state = self.state.lock();
        match (refused, &state.keys.resource, &state.keys.destination) {
            (InvalidRequest::NotFound, Some(key), None) => Some(format!("refused: there is no key {key}")),
            (InvalidRequest::NotFound, Some(key), Some(to)) => {
                Some(format!("refused: there is no key {key}, or no key {to}"))
            }
            (InvalidRequest::AlreadyExists, Some(key), _) => Some(format!("refused: there is a key {key} already")),
            _ => None,
        }
    }

    pub fn operation(&self) -> Operation {
        self.operation
    }

    /// Sets the key that the request is about.
    pub fn set_audited_key(&self, name: &KeyName) {
        self.set_audited_keys(KeyNames::single(name));
    }

    /// Sets the subject of a request that is not about a key: a text of [`claviger_core::audit::subject`].
    pub(crate) fn set_audit_subject(&self, subject: String) {
        self.state.lock().subject = Some(subject);
    }

    /// Sets what the request changes in its subject, as texts of [`claviger_core::audit::subject`].
    pub(crate) fn set_audit_details(&self, details: Vec<String>) {
        self.state.lock().details = details;
    }

    /// Sets the keys that the request is about.
    pub(crate) fn set_audited_keys(&self, keys: KeyNames) {
        self.state.lock().keys = keys;
    }

    /// Sets the items of a batch. Each is counted in an audit record, whatever the outcome of the call.
    pub(crate) fn set_audited_batch_items(&self, items: AuditItems) {
        self.state.lock().items = items;
    }

    /// Sets the outcome of each item, in order.
    pub(crate) fn set_item_outcomes(&self, outcomes: impl Iterator<Item = OutcomeCode>) {
        self.state.lock().items.set_outcomes(outcomes);
    }

    /// Counts a chunk that was sent. The audit record holds the count.
    pub(crate) fn count_sent_chunk(&self) {
        self.state.lock().chunks_sent += 1;
    }

    /// True if an answer made from the newest read view may be sent now.
    pub(crate) fn is_answer_fresh_and_node_open(&self) -> bool {
        self.stale_reason().is_none()
    }

    /// Sets the revision that the answer reflects.
    pub fn set_answer_revision(&self, revision: u64) {
        self.state.lock().revision = revision;
    }

    /// Sets the read view that the answer was computed from. If the view becomes too old, the answer is not sent.
    pub(crate) fn bind_answer_to_read_view(&self, read_view: &ReadView) {
        let mut state = self.state.lock();
        state.revision = read_view.revision();
        state.age_limit = Some(read_view.age_limit());
        state.used_keys = read_view.opened.is_some();
    }

    /// Clears the read view, for an answer that discloses nothing: such an answer cannot become too old.
    pub(crate) fn exempt_answer_from_staleness_check(&self) {
        let mut state = self.state.lock();
        (state.age_limit, state.used_keys) = (None, false);
    }

    /// Why the answer may no longer be sent, if so.
    fn stale_reason(&self) -> Option<UnavailableReason> {
        self.stale_reason_at(self.service.boottime())
    }

    fn stale_reason_at(&self, now: Duration) -> Option<UnavailableReason> {
        let state = self.state.lock();
        let stale = state.age_limit.is_some_and(|limit| !limit.is_fresh_at(now));
        let sealed = state.used_keys && !self.service.seal.is_open() && !mutation!(SealedStillAnswers);
        if sealed { Some(UnavailableReason::Sealed) } else { stale.then_some(UnavailableReason::Overloaded) }
    }

    /// The audit record that is stored with the transaction, before the outcome is known.
    pub fn build_intent_audit_record(&self) -> AuditRecord {
        let state = self.state.lock();
        let fields = self.audit_fields(&state, OutcomeCode::Pending);
        // The details are known only later, when the transaction is decided.
        self.service.build_audit_record(&AuditRecordFields { revision: 0, proposed: None, detail: None, ..fields })
    }

    /// Records that an earlier attempt of the same request succeeded. Any transaction that this attempt proposed was
    /// refused.
    pub(crate) fn mark_as_replay_of_earlier_result(&self, revision: u64) {
        self.state.lock().proposed = None;
        self.set_answer_revision(revision);
    }

    /// Sets the proposed transaction, and the audit record that is stored with it.
    pub fn set_proposed_txn(&self, txn: TxnId, intent: &AuditRecord) {
        let mut state = self.state.lock();
        (state.proposed, state.proposed_resource) = (Some((txn, intent.intent_hash())), intent.resource);
    }

    /// Returns a receiver that gets this request if it is dropped without an audit record. The receiver must then audit
    /// it. Replaces an earlier receiver.
    pub(super) fn receive_context_if_dropped_unaudited(&self) -> oneshot::Receiver<RequestContext> {
        let (handover, abandoned) = oneshot::channel();
        self.state.lock().handover = Some(handover);
        abandoned
    }

    /// Writes the audit records of requests that were computed together, in one batch. Requests with equal records share one. If the audit
    /// log cannot be written, each answer becomes an error.
    pub(crate) async fn audit_batch<T>(service: &Service, pending: &mut [PendingResponse<T>]) {
        let mut records: Vec<AuditRecord> = Vec::new();
        let mut first_of: Vec<usize> = Vec::new();
        for n in 0..pending.len() {
            pending[n].ctx.audited = true;
            let (ctx, outcome) = (&pending[n].ctx, pending[n].outcome());
            match first_of.iter().position(|first| pending[*first].has_same_audit_record(&pending[n])) {
                Some(index) => records[index].count += 1,
                None => {
                    first_of.push(n);
                    records.push(ctx.build_main_audit_record(&ctx.state.lock(), outcome));
                }
            }
        }
        for (record, first) in records.iter().zip(&first_of) {
            service.metrics.count_responses(pending[*first].ctx.operation, record.outcome, record.count);
        }
        let written = match service.audit_log.charge_and_strip_if_over_rate_limit(&mut records, service.boottime()) {
            true => service.audit_log.buffer_until_next_flood_flush(records).await,
            false => service.audit_log.append_records(records),
        };
        let written = match written {
            Ok(()) if service.config.strict_audit => service.audit_log.sync().await,
            other => other,
        };
        if buggify!("answers of a stream are held up") {
            runtime::sleep(SIMULATED_ANSWER_DELAY).await;
        }
        if written.is_err() {
            pending.iter_mut().for_each(|pending| pending.answer = Err(UnavailableReason::AuditLogFull.into()));
        }
    }

    /// Writes the audit record and returns the answer to send. If the audit log cannot be written, the answer becomes an error, except for
    /// sealing.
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
        // Checked last: a sync may take long, and the node may be sealed meanwhile.
        let now = self.service.boottime();
        let answer = match (written, self.stale_reason_at(now)) {
            (Err(_), _) if !self.is_seal_operation() => Err(Error::Unavailable(UnavailableReason::AuditLogFull)),
            (Ok(()) | Err(_), Some(error)) => Err(Error::Unavailable(error)),
            (Ok(()) | Err(_), None) => answer,
        };
        self.observe_latency(now);
        Audited { answer, recorded_outcome: outcome }
    }

    /// As [`RequestContext::audit_answer`], with an error message that names the caller or the key.
    pub async fn finish<T>(self, answer: Result<T, Error>) -> Result<T, ServiceError> {
        let message = match &answer {
            Err(Error::Denied) => {
                let keys = self.state.lock().keys.clone();
                self.caller().ok().map(|caller| self.service.denial_message(caller, self.operation, &keys))
            }
            Err(Error::InvalidRequest(refused)) => self.error_message_with_key_name(refused),
            Ok(_) | Err(_) => None,
        };
        self.audit_answer(answer).await.into_inner().map_err(|error| {
            // If writing the audit record failed, the error is a different one, and `message` does not describe it.
            ServiceError {
                detailed_message: message.filter(|_| matches!(error, Error::Denied | Error::InvalidRequest(_))),
                error,
            }
        })
    }

    /// Measures how long the request took until `now`.
    fn observe_latency(&self, now: Duration) {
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
        Audited { answer, recorded_outcome: outcome }
    }

    /// Shares one write to the file with other requests: a write costs as much as an encryption.
    async fn write_audit_records(&self, outcome: OutcomeCode) -> Result<(), AuditLogFailed> {
        self.service.audit_log.write_rate_limited(self.build_audit_records(outcome), self.service.boottime()).await?;
        // The intent is resolved only if the transaction was certainly accepted. Otherwise it stays in the ledger, and
        // is checked when the node opens again.
        let proposed = self.state.lock().proposed;
        if let (Some((txn, _)), OutcomeCode::Ok) = (proposed, outcome) {
            self.service.audit_log.resolved_intents.lock().add(ResolvedIntent::ByTxn(txn));
        }
        Ok(())
    }

    /// All audit records of the request, which are also counted in the metrics. Those of its items come before its own: if one cannot be
    /// written, there is no answer.
    ///
    /// A chunk stream that ended well has one record, which counts its chunks. One that failed has a record for the chunks that were sent,
    /// and one for the failure.
    fn build_audit_records(&self, outcome: OutcomeCode) -> Vec<AuditRecord> {
        let state = self.state.lock();
        let broke_off = outcome != OutcomeCode::Ok && state.chunks_sent > 0;
        let own = if broke_off { 1 } else { state.chunks_sent.max(1) };
        let mut records = self.build_item_records(&state, outcome);
        if broke_off {
            let sent_chunks =
                AuditRecordFields { outcome: OutcomeCode::Ok, proposed: None, ..self.audit_fields(&state, outcome) };
            records.push(AuditRecord { count: state.chunks_sent, ..self.service.build_audit_record(&sent_chunks) });
        }
        records.push(AuditRecord { count: own, ..self.build_main_audit_record(&state, outcome) });
        for record in &records {
            self.service.metrics.count_responses(
                record.operation.unwrap_or(self.operation),
                record.outcome,
                record.count,
            );
        }
        records.splice(0..0, self.build_detail_records(&state, outcome));
        records
    }

    /// One record for each detail except the last, which is in the request's own record.
    fn build_detail_records(&self, state: &RequestState, outcome: OutcomeCode) -> Vec<AuditRecord> {
        let fields =
            |detail| AuditRecordFields { detail: Some(detail), proposed: None, ..self.audit_fields(state, outcome) };
        let others = state.details.split_last().map_or(&[][..], |(_, others)| others);
        others.iter().map(|detail| self.service.build_audit_record(&fields(detail))).collect()
    }

    fn audit_fields<'a>(&'a self, state: &'a RequestState, outcome: OutcomeCode) -> AuditRecordFields<'a> {
        AuditRecordFields {
            operation: self.operation,
            caller: self.caller.as_ref().ok(),
            keys: &state.keys,
            subject: state.subject.as_ref(),
            detail: state.details.last(),
            outcome,
            revision: state.revision,
            proposed: state.proposed,
        }
    }

    fn build_main_audit_record(&self, state: &RequestState, outcome: OutcomeCode) -> AuditRecord {
        let record = self.service.build_audit_record(&self.audit_fields(state, outcome));
        AuditRecord { resource: record.resource.or(state.proposed_resource), ..record }
    }

    fn build_item_records(&self, state: &RequestState, call_outcome: OutcomeCode) -> Vec<AuditRecord> {
        let to_record = |group: AuditItemGroup| {
            let (operation, outcome) = (group.operation, group.outcome);
            let fields =
                AuditRecordFields { operation, keys: &group.keys, proposed: None, ..self.audit_fields(state, outcome) };
            AuditRecord { count: group.count, ..self.service.build_audit_record(&fields) }
        };
        state.items.group_equal_items(call_outcome).into_iter().map(to_record).collect()
    }
}

impl Drop for RequestContext {
    fn drop(&mut self) {
        if self.audited {
            return;
        }
        if let Some(handover) = self.state.get_mut().handover.take() {
            let (service, caller, state) =
                (self.service.clone(), self.caller.clone(), Mutex::new(std::mem::take(self.state.get_mut())));
            let (operation, arrived_at) = (self.operation, self.arrived_at);
            // If the task is gone, the moved request is dropped here, and recorded as below.
            drop(handover.send(RequestContext {
                service,
                operation,
                caller,
                state,
                arrived_at,
                deadline: None,
                confirmation: None,
                audited: false,
            }));
        } else {
            let late: Result<(), Error> = Err(UnavailableReason::Deadline.into());
            self.service.audit_log.write_for_abandoned_request(
                self.build_audit_records(OutcomeCode::from_result(&late)),
                self.service.boottime(),
            );
            self.observe_latency(self.service.boottime());
        }
    }
}

#[cfg(test)]
mod tests;
