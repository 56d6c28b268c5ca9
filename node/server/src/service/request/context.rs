//! One request, from its arrival to its audit record. No answer is sent before its record is written.

mod answer;
mod in_doubt;
mod records;
mod span;

use crate::call_origin::CallOrigin;
use crate::connection::ClientConnection;
use crate::service::auditing::items::{AuditItems, AuditedKeys, KeyNames};
use crate::service::auditing::versions::UsedVersions;
use crate::service::{AgeLimit, CallOptions, OptionalIdempotencyKey, ReadOptions, ReadTimeouts, ReadView, Service};
use crate::service::{continues_when_cut_off, may_read_stale, soften_refusal};
use claviger_core::audit::{AuditRecord, OutcomeCode, ResourceTag};
use claviger_core::decide::{ChangeRequest, IdempotencyKey};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::mutation;
use claviger_core::name::{Digest, KeyName, RequestId, Revision, TxnId};
use claviger_core::policy::{Caller, Operation};
use claviger_core::record::TenantTag;
use claviger_core::security_key::Confirmation;
use claviger_env::runtime::{self, Instant};
use claviger_ledger::ReadScope;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// A call stops waiting this long before the caller's deadline, so that the caller still receives the reason for the failure. The margin
/// is at most half of the caller's timeout. Our own client stops waiting 100 ms before the deadline that it sends.
const DEADLINE_MARGIN: Duration = Duration::from_millis(300);

/// A request that has no answer yet. If it is dropped (the caller left, or its deadline passed), it is audited with the outcome
/// `Deadline`. If it had proposed a change, it is audited with the outcome of that change instead.
pub struct RequestContext {
    pub(in crate::service) service: Arc<Service>,
    operation: Operation,
    origin: Arc<CallOrigin>,
    /// The state is boxed, because each future that the request is moved into holds a copy of this struct.
    state: Box<Mutex<RequestState>>,
    /// When the request arrived, in boottime. None if the duration is not measured because the caller controls it, as with a stream.
    arrived_at: Option<Duration>,
    /// When the request must be answered. None if the caller sent no deadline.
    deadline: Option<Instant>,
    confirmation: Option<Box<Confirmation>>,
    /// The staleness that the node's setting allows for this request, in milliseconds.
    pub(in crate::service) allow_stale_ms: u32,
    audited: bool,
}

/// The facts that are collected while the request is served.
#[derive(Default)]
struct RequestState {
    keys: AuditedKeys,
    items: AuditItems,
    /// The subject if it is not a key, and the details that change. Each detail gets an audit record of its own.
    subject: Option<String>,
    details: Vec<String>,
    /// The `request_id` of a change.
    change_id: Option<RequestId>,
    /// The digest of the change's effect, for approvals. It is boxed, because few calls have one.
    effect: Option<Box<Digest>>,
    /// Chunks of a stream that were sent.
    chunks_sent: u64,
    proposed: Option<(TxnId, Digest)>,
    /// The tags of the proposed transaction's key or subject, and of its tenant. They are kept because the node can no longer compute
    /// them if it is sealed before it writes the audit record.
    proposed_tags: (Option<ResourceTag>, Option<TenantTag>),
    /// If the request is dropped, this channel passes it to the task that awaits the outcome of its transaction.
    handover: Option<oneshot::Sender<RequestContext>>,
    revision: Revision,
    age_limit: Option<AgeLimit>,
    /// True if the answer was made with the node's keys.
    used_keys: bool,
    /// True if the call has read the records of a cut-off node.
    is_cut_off: bool,
    options: CallOptions,
}

impl RequestState {
    fn bind_to_read_view(&mut self, read_view: &ReadView) {
        self.revision = read_view.revision();
        self.age_limit = Some(read_view.age_limit());
        self.used_keys = read_view.opened.is_some();
        self.is_cut_off |= read_view.age_limit().is_cut_off();
    }
}

/// An answer whose audit record is written.
#[must_use]
pub struct Audited<T> {
    answer: T,
    recorded_outcome: OutcomeCode,
    is_cut_off: bool,
}

impl<T> Audited<T> {
    pub fn into_inner(self) -> T {
        self.answer
    }

    /// Returns the outcome in the audit record, which can differ from the answer. If the answer became too old or the node was sealed
    /// after the record was written, the record says `ok` but the caller receives an error.
    pub fn recorded_outcome(&self) -> OutcomeCode {
        self.recorded_outcome
    }

    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    pub(crate) fn get_ref(&self) -> &T {
        &self.answer
    }

    pub fn map<U>(self, make: impl FnOnce(T) -> U) -> Audited<U> {
        Audited { answer: make(self.answer), recorded_outcome: self.recorded_outcome, is_cut_off: self.is_cut_off }
    }
}

/// One of several requests that were computed together.
pub(crate) struct PendingResponse<T> {
    /// The request. Its audit record is written by [`RequestContext::audit_batch`].
    pub ctx: RequestContext,
    pub answer: Result<T, Error>,
}

impl<T> PendingResponse<T> {
    /// Checks whether the answer may still be sent, and returns the time of that check too. Call this last.
    pub(crate) fn check_staleness_before_sending(&self) -> FinalCheck {
        let now = self.ctx.service.boottime();
        FinalCheck { now, stale_reason: self.ctx.stale_reason_at(now) }
    }

    /// The answer to send, or the error that the final check found.
    pub(crate) fn into_audited(self, final_check: FinalCheck) -> Audited<Result<T, Error>> {
        assert!(self.ctx.audited, "no answer without its audit record");

        let recorded_outcome = OutcomeCode::from_result(&self.answer);
        let is_cut_off = self.ctx.is_cut_off();
        let answer = match final_check.stale_reason {
            Some(reason) => Err(reason.into()),
            None if is_cut_off => self.answer.map_err(soften_refusal),
            None => self.answer,
        };

        self.ctx.observe_latency(final_check.now);
        Audited { answer, recorded_outcome, is_cut_off }
    }
}

/// The last check before an answer is sent. Nothing may be awaited after it.
pub(crate) struct FinalCheck {
    now: Duration,
    /// Set if the answer must not be sent.
    pub stale_reason: Option<UnavailableReason>,
}

impl Service {
    /// Begins a request of the caller that presented this certificate.
    pub fn begin_request_for_certificate(
        self: &Arc<Self>,
        leaf_der: Option<&[u8]>,
        operation: Operation,
    ) -> RequestContext {
        self.begin_request(CallOrigin::new(leaf_der, None).into(), operation)
    }

    /// Like [`Service::begin_request_for_certificate`], but also stores the caller's address for the audit log.
    pub fn begin_request_from_address(
        self: &Arc<Self>,
        leaf_der: Option<&[u8]>,
        address: IpAddr,
        operation: Operation,
    ) -> RequestContext {
        self.begin_request(CallOrigin::new(leaf_der, Some(address)).into(), operation)
    }

    /// Begins a request of the caller of this connection.
    pub fn begin_request_on_connection(
        self: &Arc<Self>,
        connection: &ClientConnection,
        operation: Operation,
    ) -> RequestContext {
        self.begin_request(connection.origin_of_request(None), operation)
    }

    /// Begins a request that arrived over a stream, for the caller that opened the stream.
    pub(crate) fn begin_stream_item_request(
        self: &Arc<Self>,
        origin: &Arc<CallOrigin>,
        operation: Operation,
        arrived_at: Duration,
    ) -> RequestContext {
        RequestContext::new(self.clone(), origin.clone(), operation, Some(arrived_at))
    }

    /// Begins a request, even if its caller could not be authenticated.
    pub(crate) fn begin_request(self: &Arc<Self>, origin: Arc<CallOrigin>, operation: Operation) -> RequestContext {
        let origin = self.refuse_workload_below_teams_level(origin);
        RequestContext::new(self.clone(), origin, operation, Some(self.boottime()))
    }

    /// Monotonic time that also counts while the machine is suspended.
    pub(crate) fn boottime(&self) -> Duration {
        self.env.clock.boottime()
    }
}

impl RequestContext {
    fn new(service: Arc<Service>, origin: Arc<CallOrigin>, operation: Operation, arrived_at: Option<Duration>) -> Self {
        let state = Box::default();
        RequestContext {
            service,
            operation,
            origin,
            state,
            arrived_at,
            deadline: None,
            confirmation: None,
            allow_stale_ms: 0,
            audited: false,
        }
    }

    /// Begins a part of this request that has its own audit record, such as all chunks of a stream. Its duration is not measured.
    pub(in crate::service) fn begin_part(&self, operation: Operation) -> RequestContext {
        let ctx = RequestContext::new(self.service.clone(), self.origin.clone(), operation, None);
        ctx.set_audited_key_use(self.state.lock().keys.clone());
        ctx
    }

    /// Sets the caller's deadline, if it sent one.
    pub(crate) fn with_timeout(mut self, limit: Option<Duration>) -> Self {
        self.deadline = limit.map(|limit| runtime::now() + limit.saturating_sub(DEADLINE_MARGIN.min(limit / 2)));
        self
    }

    /// Marks a request that did not arrive through our own gRPC. If it uses a key, `[protocols] allow_stale_ms` applies to it.
    pub fn for_other_protocol(mut self) -> Self {
        if may_read_stale(self.operation) {
            self.allow_stale_ms = self.service.config.allow_stale_ms;
        }
        self
    }

    /// Sets the signature of a security key, if the caller sent one.
    pub(crate) fn with_confirmation(mut self, confirmation: Option<Confirmation>) -> Self {
        self.confirmation = confirmation.map(Box::new);
        self
    }

    pub(crate) fn with_options(mut self, options: Option<CallOptions>) -> Self {
        self.state.get_mut().options = options.unwrap_or_default();
        self
    }

    pub(crate) fn options(&self) -> CallOptions {
        self.state.lock().options
    }

    /// Describes the call for the checks of approvals and security keys.
    pub(in crate::service) fn to_change_request_for_approval_check<'a>(
        &'a self,
        operation: Operation,
        idempotency_key: Option<&'a IdempotencyKey>,
    ) -> Result<ChangeRequest<'a>, Error> {
        Ok(ChangeRequest {
            requester: self.caller()?.id(),
            operation,
            idempotency_key,
            confirmation: self.confirmation.as_deref(),
            effect: self.state.lock().effect.as_deref().copied(),
        })
    }

    /// See [`ChangeRequest::effect`].
    pub(in crate::service) fn set_effect_for_approval(&self, effect: Option<Digest>) {
        self.state.lock().effect = effect.map(Box::new);
    }

    /// Makes the request write an audit record only if it is finished, not if it is dropped. Use this for the node's own work.
    pub(crate) fn without_audit_on_drop(mut self) -> Self {
        self.audited = true;
        self
    }

    /// How long one step of the request may wait.
    pub(in crate::service) fn time_left(&self) -> Duration {
        self.time_left_up_to(self.service.config.request_wait)
    }

    pub(in crate::service) fn time_left_up_to(&self, wait_max: Duration) -> Duration {
        self.deadline.map_or(wait_max, |deadline| deadline.remaining().min(wait_max))
    }

    /// Waits until this node's records are as fresh as `read` asks. Refuses at once if this node cannot serve the operation in its seal
    /// state.
    pub(crate) async fn await_read_view(&self, read: ReadOptions) -> Result<ReadView, Error> {
        self.await_freshness(read).await.map(|limit| self.service.current_read_view(limit))
    }

    /// As [`RequestContext::await_read_view`], but returns only the age limit for the answer.
    pub(in crate::service) async fn await_freshness(&self, read: ReadOptions) -> Result<AgeLimit, Error> {
        self.service.check_seal_state_permits_operation(self.operation)?;

        let timeouts = ReadTimeouts { total: self.time_left(), ..self.service.default_read_timeouts() };
        let limit = if continues_when_cut_off(self.operation) {
            let limit = self.service.await_freshness_unless_cut_off(read, timeouts).await;
            self.note_if_cut_off(&limit);
            limit?
        } else if self.operation.may_read_audit_heads() {
            self.service.await_freshness_of(ReadScope::Everything, read, timeouts).await?
        } else {
            self.service.await_freshness(read, timeouts).await?
        };

        // Wait for the operation's feature level. `GenerateFileKey` is exempt, because it also works at lower levels.
        if self.operation.feature_level() >= FeatureLevel::KEY_LIFECYCLE && self.operation != Operation::GenerateFileKey
        {
            Box::pin(self.service.feature_level.await_level(self.operation.feature_level())).await?;
        }

        Ok(limit)
    }

    pub(in crate::service) fn note_if_cut_off(&self, limit: &Result<AgeLimit, Error>) {
        let is_cut_off = match limit {
            Ok(limit) => limit.is_cut_off(),
            Err(error) => *error == UnavailableReason::CutOffAndBehind.into(),
        };
        if is_cut_off {
            self.state.lock().is_cut_off = true;
        }
    }

    /// Returns true if the call has read the records of a cut-off node.
    pub fn is_cut_off(&self) -> bool {
        self.state.lock().is_cut_off
    }

    /// Refuses unauthenticated callers. Refuses every request except sealing if the audit log cannot be written. While only the disk
    /// reserve is free, also refuses the calls that are not allowed to use the reserve.
    pub fn authenticated(&self) -> Result<&RequestContext, Error> {
        let caller = self.caller()?;

        if self.service.audit_log.is_reserve_in_use() && !self.service.may_use_disk_reserve(caller, self.operation) {
            return Err(UnavailableReason::AuditLogFull.into());
        }
        if self.service.audit_log.is_unwritable() && !self.is_seal_operation() {
            return Err(UnavailableReason::AuditLogFull.into());
        }

        Ok(self)
    }

    fn is_seal_operation(&self) -> bool {
        matches!(self.operation, Operation::SealNode | Operation::SealAll)
    }

    pub fn caller(&self) -> Result<&Caller, Error> {
        self.origin.caller.as_ref().map_err(|error| Error::Unauthenticated(*error))
    }

    pub(in crate::service) fn origin(&self) -> &Arc<CallOrigin> {
        &self.origin
    }

    /// Returns a more specific error message for a call about keys: one for a missing alias, or an `AlreadyExists` message that names the
    /// key.
    pub(crate) fn error_message_with_key_name(&self, refused: &InvalidRequest) -> Option<String> {
        let state = self.state.lock();
        match (refused, &state.keys.names.resource) {
            (InvalidRequest::NotFound, None) => match self.operation {
                Operation::CreateAlias => Some("refused: the alias's key does not exist".into()),
                Operation::UpdateAlias => Some("refused: the alias or its new key does not exist".into()),
                Operation::DeleteAlias => Some("refused: the alias does not exist".into()),
                _ => None,
            },
            (InvalidRequest::AlreadyExists, Some(key)) => {
                Some(format!("refused: there is a key {key} already, or an alias with that name"))
            }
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

    /// Sets the subject of a request that is not about a key: a text of [`claviger_core::decide::subject`].
    pub(crate) fn set_audit_subject(&self, subject: String) {
        self.state.lock().subject = Some(subject);
    }

    /// Sets what the request changes in its subject, as texts of [`claviger_core::decide::subject`].
    pub(crate) fn set_audit_details(&self, details: Vec<String>) {
        self.state.lock().details = details;
    }

    /// Sets the keys that the request is about.
    pub(crate) fn set_audited_keys(&self, keys: KeyNames) {
        self.state.lock().keys.names = keys;
    }

    /// Sets the keys that the request uses, with the recorded pairs of its context.
    pub(in crate::service) fn set_audited_key_use(&self, keys: AuditedKeys) {
        self.state.lock().keys = keys;
    }

    /// Sets the id that is recorded if the caller sent no header `x-request-id`.
    pub(crate) fn set_audited_change_id(&self, idempotency_key: &OptionalIdempotencyKey) {
        // Do not record the id of a `CreateCredential` call. With that id, an attacker who stole the caller's certificate could repeat
        // the call and get the secret.
        let is_public = self.operation != Operation::CreateCredential;
        self.state.lock().change_id = idempotency_key.as_ref().map(|key| key.id).filter(|_| is_public);
    }

    /// Sets the items of a batch. Each is counted in an audit record, whatever the outcome of the call.
    pub(crate) fn set_audited_batch_items(&self, items: AuditItems) {
        self.state.lock().items = items;
    }

    /// Sets the outcome of each item and the key versions that it used, in order.
    pub(crate) fn set_item_outcomes(&self, outcomes: impl Iterator<Item = (OutcomeCode, UsedVersions)>) {
        self.state.lock().items.set_outcomes(outcomes);
    }

    /// Counts a chunk that was sent. The audit record holds the count.
    pub(crate) fn count_sent_chunk(&self) {
        self.state.lock().chunks_sent += 1;
    }

    /// Returns true if an answer made from the newest read view may be sent now.
    pub(crate) fn is_answer_fresh_and_node_open(&self) -> bool {
        self.stale_reason().is_none()
    }

    /// Returns true if an answer from the newest read view will still be fresh after its audit record is written.
    pub(in crate::service) fn has_time_to_send(&self) -> bool {
        self.state.lock().age_limit.is_some_and(|limit| self.service.has_time_to_send(limit))
    }

    /// Sets the revision that the answer reflects.
    pub fn set_answer_revision(&self, revision: Revision) {
        self.state.lock().revision = revision;
    }

    /// Sets the read view that the answer was computed from. If the view becomes too old, the answer is not sent.
    pub(crate) fn bind_answer_to_read_view(&self, read_view: &ReadView) {
        self.state.lock().bind_to_read_view(read_view);
    }

    /// Like [`RequestContext::bind_answer_to_read_view`], but also records the key versions that produced the answer.
    pub(in crate::service) fn bind_output_to_read_view(&self, read_view: &ReadView, versions: UsedVersions) {
        let mut state = self.state.lock();
        state.bind_to_read_view(read_view);
        state.keys.versions = versions;
    }

    /// Clears the read view, so that the answer is never refused as too old. Use this for an answer that discloses nothing.
    pub(crate) fn exempt_answer_from_staleness_check(&self) {
        let mut state = self.state.lock();
        state.age_limit = None;
        state.used_keys = false;
    }

    /// Returns the reason if the answer may no longer be sent.
    fn stale_reason(&self) -> Option<UnavailableReason> {
        self.stale_reason_at(self.service.boottime())
    }

    fn stale_reason_at(&self, now: Duration) -> Option<UnavailableReason> {
        let state = self.state.lock();
        let stale = state.age_limit.is_some_and(|limit| !limit.is_fresh_at(now));
        let sealed = state.used_keys && !self.service.seal.is_open() && !mutation!(SealedStillAnswers);

        if sealed { Some(UnavailableReason::Sealed) } else { stale.then_some(UnavailableReason::Overloaded) }
    }

    /// Records that an earlier attempt of the same request succeeded. Any transaction that this attempt proposed was
    /// refused.
    pub(crate) fn mark_as_replay_of_earlier_result(&self, revision: Revision) {
        self.state.lock().proposed = None;
        self.set_answer_revision(revision);
    }

    /// Sets the proposed transaction, and the audit record that is stored with it.
    pub fn set_proposed_txn(&self, txn: TxnId, intent: &AuditRecord) {
        let hash = intent.intent_hash();
        self.service.audit_log.resolved_intents.lock().note_own_intent(hash);

        let mut state = self.state.lock();
        state.proposed = Some((txn, hash));
        state.proposed_tags = (intent.resource, intent.details.tenants[0]);
    }

    /// Returns a receiver that gets this request if it is dropped without an audit record. The receiver must then audit
    /// it. Replaces an earlier receiver.
    pub(in crate::service) fn receive_context_if_dropped_unaudited(&self) -> oneshot::Receiver<RequestContext> {
        let (handover, abandoned) = oneshot::channel();
        self.state.lock().handover = Some(handover);
        abandoned
    }
}

#[cfg(test)]
mod tests;
