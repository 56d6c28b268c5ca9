//! One request, from its arrival to its audit record. No answer is sent before its record is written.

use super::audit_record::Entry;
use super::items::{Alike, Items, Keys};
use super::{AgeLimit, Patience, ReadOptions, Reading, Service};
use crate::audit::{AuditLogFailed, Closed};
use crate::authorizer;
use crate::session::CallFailed;
use claviger_core::audit::{AuditRecord, OutcomeWord, ResourceTag};
use claviger_core::decide::{IdempotencyKey, Requested};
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
const RECORD_LATE: Duration = Duration::from_millis(100);
/// How long the simulator delays an answer: longer than any read view stays valid.
const HELD_UP: Duration = Duration::from_secs(5);
/// A call is answered this long before the caller's deadline, so that the caller receives the reason. The margin is at
/// most half of the caller's timeout. Our own client stops waiting 100 ms before the deadline that it sends.
const EARLIER: Duration = Duration::from_millis(300);

/// A request that has no answer yet. If it is dropped (the caller left, or its deadline passed), it is audited with the
/// outcome `Deadline`; or, if it has proposed a change, with the outcome of that change.
pub struct RequestContext {
    pub(super) service: Arc<Service>,
    operation: Operation,
    caller: Result<Caller, Unauthenticated>,
    notes: Mutex<Notes>,
    /// When the request arrived, in boottime. None if the caller decides how long it takes.
    came: Option<Duration>,
    /// When it must be answered. None if the caller sent no deadline.
    due: Option<Instant>,
    confirmation: Option<Box<Confirmation>>,
    closed: bool,
}

/// The facts that are collected while the request is served.
#[derive(Default)]
struct Notes {
    keys: Keys,
    items: Items,
    /// The subject if it is not a key, and the details that change. Each detail gets an audit record of its own.
    subject: Option<String>,
    details: Vec<String>,
    /// Chunks of a stream that were sent.
    chunks: u64,
    proposed: Option<(TxnId, Digest)>,
    /// The key or subject of the proposed transaction. It is kept because a node that is sealed before it writes the
    /// audit record can no longer compute the tag.
    proposed_resource: Option<ResourceTag>,
    /// Hands the request, if it is dropped, to the task that awaits the outcome of its transaction.
    successor: Option<oneshot::Sender<RequestContext>>,
    revision: u64,
    rests_on: Option<AgeLimit>,
    /// True if the answer was made with the node's keys.
    with_keys: bool,
}

/// An answer whose audit record is written.
#[must_use]
pub struct Audited<T> {
    answer: T,
    written: OutcomeWord,
}

impl<T> Audited<T> {
    pub fn into_inner(self) -> T {
        self.answer
    }

    /// The outcome in the audit record. If the answer became too old, or the node was sealed, after the record was written, the record says
    /// `ok` but the caller receives the error.
    pub fn written(&self) -> OutcomeWord {
        self.written
    }

    pub(crate) fn look(&self) -> &T {
        &self.answer
    }

    pub fn map<U>(self, make: impl FnOnce(T) -> U) -> Audited<U> {
        Audited { answer: make(self.answer), written: self.written }
    }
}

/// One of several requests that were computed together.
pub(crate) struct Made<T> {
    /// Its audit record is written by [`RequestContext::audit_batch`].
    pub ctx: Box<RequestContext>,
    pub answer: Result<T, Error>,
}

impl<T> Made<T> {
    /// Checks whether the answer may still be sent, and returns the time of that check too. Call this last.
    pub(crate) fn overtaken(&self) -> Last {
        let now = self.ctx.service.now();
        Last { now, overtaken: self.ctx.overtaken_at(now) }
    }

    fn outcome(&self) -> OutcomeWord {
        OutcomeWord::of(&self.answer)
    }

    /// True if both have the same audit record.
    fn is_like(&self, other: &Self) -> bool {
        let same = self.ctx.operation == other.ctx.operation && self.outcome() == other.outcome();
        same && self.ctx.caller == other.ctx.caller && {
            let (one, other) = (self.ctx.notes.lock(), other.ctx.notes.lock());
            let alone = one.proposed.is_none() && other.proposed.is_none();
            alone && one.revision == other.revision && one.keys == other.keys
        }
    }

    /// The answer to send, or the error that the final check found.
    pub(crate) fn hand_over(self, last: Last) -> Audited<Result<T, Error>> {
        debug_assert!(self.ctx.closed, "no page, no answer");
        let written = OutcomeWord::of(&self.answer);
        let answer = last.overtaken.map_or(self.answer, |why| Err(why.into()));
        self.ctx.took(last.now);
        Audited { answer, written }
    }
}

/// The last check before an answer is sent. Nothing may be awaited after it.
pub(crate) struct Last {
    now: Duration,
    /// Why the answer may not be sent, if so.
    pub overtaken: Option<UnavailableReason>,
}

impl Service {
    /// Begins a request of the caller that presented this certificate.
    pub fn ctx(self: &Arc<Self>, leaf_der: Option<&[u8]>, operation: Operation) -> RequestContext {
        self.attempt(authorizer::authenticate(leaf_der), operation)
    }

    /// Begins a request that arrived over a stream, for the caller that opened the stream.
    pub(crate) fn stream_item_ctx(
        self: &Arc<Self>,
        caller: &Caller,
        operation: Operation,
        came: Duration,
    ) -> RequestContext {
        self.attempt_at(Ok(caller.clone()), operation, came)
    }

    /// Begins the request that stands for all chunks of a stream. Its duration depends on the caller, so it is not measured.
    pub(crate) fn chunk_stream_ctx(self: &Arc<Self>, caller: &Caller, operation: Operation) -> RequestContext {
        let mut ctx = self.stream_item_ctx(caller, operation, Duration::ZERO);
        ctx.came = None;
        ctx
    }

    /// Begins a request, also of a caller that could not be authenticated.
    pub(crate) fn attempt(
        self: &Arc<Self>,
        caller: Result<Caller, Unauthenticated>,
        operation: Operation,
    ) -> RequestContext {
        self.attempt_at(caller, operation, self.now())
    }

    fn attempt_at(
        self: &Arc<Self>,
        caller: Result<Caller, Unauthenticated>,
        operation: Operation,
        came: Duration,
    ) -> RequestContext {
        let (service, notes) = (self.clone(), Mutex::default());
        RequestContext {
            service,
            operation,
            caller,
            notes,
            came: Some(came),
            due: None,
            confirmation: None,
            closed: false,
        }
    }

    /// Monotonic time that also counts while the machine is suspended.
    pub(crate) fn now(&self) -> Duration {
        self.env.clock.awake_and_asleep()
    }
}

impl RequestContext {
    /// Sets the caller's deadline, if it sent one.
    pub(crate) fn within(mut self, limit: Option<Duration>) -> Self {
        self.due = limit.map(|limit| runtime::now() + limit.saturating_sub(EARLIER.min(limit / 2)));
        self
    }

    /// Sets the signature of a security key, if the caller sent one.
    pub(crate) fn confirmed_by(mut self, confirmation: Option<Confirmation>) -> Self {
        self.confirmation = confirmation.map(Box::new);
        self
    }

    /// Describes the call for the checks of approvals and security keys.
    pub(super) fn requested<'a>(
        &'a self,
        operation: Operation,
        asked: Option<&'a IdempotencyKey>,
    ) -> Result<Requested<'a>, Error> {
        Ok(Requested { by: self.caller()?.identity(), operation, asked, confirmation: self.confirmation.as_deref() })
    }

    /// For the node's own work: the request gets an audit record only if it is finished, and none if it is dropped.
    pub(crate) fn optional(mut self) -> Self {
        self.closed = true;
        self
    }

    /// How long one step of the request may wait.
    pub(super) fn time_left(&self) -> Duration {
        let most = self.service.config.request_wait;
        self.due.map_or(most, |due| due.remaining().min(most))
    }

    /// Waits until this node's records are as fresh as `read` asks. Refuses at once if this node cannot serve the operation in its seal
    /// state.
    pub(crate) async fn reading(&self, read: ReadOptions) -> Result<Reading, Error> {
        self.freshness(read).await.map(|limit| self.service.read_now(limit))
    }

    /// As [`RequestContext::await_read_view`], but returns only how old an answer may become.
    pub(super) async fn freshness(&self, read: ReadOptions) -> Result<AgeLimit, Error> {
        self.service.answered(self.operation)?;
        let patience = Patience { whole: self.time_left(), ..self.service.patience() };
        let limit = self.service.freshness(read, patience).await?;
        // `GenerateFileKey` also works at lower feature levels.
        if self.operation.feature_level() >= FeatureLevel::KEY_LIFECYCLE && self.operation != Operation::GenerateFileKey
        {
            Box::pin(self.service.await_level(self.operation.feature_level())).await?;
        }
        Ok(limit)
    }

    /// Refuses callers that are not authenticated, and every request if the audit log cannot be written; sealing is never refused for that.
    pub fn known(&self) -> Result<&RequestContext, Error> {
        self.caller()?;
        if self.service.audit_log.failed() && !self.seals() {
            return Err(UnavailableReason::AuditLogFull.into());
        }
        Ok(self)
    }

    fn seals(&self) -> bool {
        matches!(self.operation, Operation::SealNode | Operation::SealAll)
    }

    pub fn caller(&self) -> Result<&Caller, Error> {
        self.caller.as_ref().map_err(|why| Error::Unauthenticated(*why))
    }

    /// For a call about keys: a message for `NotFound` or `AlreadyExists` that names the keys.
    pub(crate) fn names_key(&self, refused: &InvalidRequest) -> Option<String> {
        let notes = self.notes.lock();
        match (refused, &notes.keys.resource, &notes.keys.destination) {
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
    pub fn about(&self, name: &KeyName) {
        self.is_about(Keys::one(name));
    }

    /// Sets the subject of a request that is not about a key: a text of [`claviger_core::audit::subject`].
    pub(crate) fn concerns(&self, subject: String) {
        self.notes.lock().subject = Some(subject);
    }

    /// Sets what the request changes in its subject, as texts of [`claviger_core::audit::subject`].
    pub(crate) fn changes(&self, details: Vec<String>) {
        self.notes.lock().details = details;
    }

    /// Sets the keys that the request is about.
    pub(crate) fn is_about(&self, keys: Keys) {
        self.notes.lock().keys = keys;
    }

    /// Sets the items of a batch. Each is counted in an audit record, whatever the outcome of the call.
    pub(crate) fn holds(&self, items: Items) {
        self.notes.lock().items = items;
    }

    /// Sets the outcome of each item, in order.
    pub(crate) fn items_came_to(&self, outcomes: impl Iterator<Item = OutcomeWord>) {
        self.notes.lock().items.came_to(outcomes);
    }

    /// Counts a chunk that was sent. The audit record holds the count.
    pub(crate) fn chunk_came_through(&self) {
        self.notes.lock().chunks += 1;
    }

    /// True if an answer made from the newest read view may be sent now.
    pub(crate) fn still_stands(&self) -> bool {
        self.overtaken().is_none()
    }

    /// Sets the revision that the answer reflects.
    pub fn reflects(&self, revision: u64) {
        self.notes.lock().revision = revision;
    }

    /// Sets the read view that the answer was computed from. If the view becomes too old, the answer is not sent.
    pub(crate) fn rests_on(&self, reading: &Reading) {
        let mut notes = self.notes.lock();
        notes.revision = reading.sequence();
        notes.rests_on = Some(reading.age_limit());
        notes.with_keys = reading.opened.is_some();
    }

    /// Clears the read view, for an answer that discloses nothing: such an answer cannot become too old.
    pub(crate) fn rests_on_nothing(&self) {
        let mut notes = self.notes.lock();
        (notes.rests_on, notes.with_keys) = (None, false);
    }

    /// Why the answer may no longer be sent, if so.
    fn overtaken(&self) -> Option<UnavailableReason> {
        self.overtaken_at(self.service.now())
    }

    fn overtaken_at(&self, now: Duration) -> Option<UnavailableReason> {
        let notes = self.notes.lock();
        let stale = notes.rests_on.is_some_and(|limit| !limit.covers(now));
        let sealed = notes.with_keys && !self.service.seal.is_open() && !mutation!(SealedStillAnswers);
        if sealed { Some(UnavailableReason::Sealed) } else { stale.then_some(UnavailableReason::Overloaded) }
    }

    /// The audit record that is stored with the transaction, before the outcome is known.
    pub fn intent(&self) -> AuditRecord {
        let notes = self.notes.lock();
        let entry = self.entry(&notes, OutcomeWord::Pending);
        // The details are known only later, when the transaction is decided.
        self.service.audit_record(&Entry { revision: 0, proposed: None, detail: None, ..entry })
    }

    /// Records that an earlier attempt of the same request succeeded. Any transaction that this attempt proposed was
    /// refused.
    pub(crate) fn was_done_before(&self, revision: u64) {
        self.notes.lock().proposed = None;
        self.reflects(revision);
    }

    /// Sets the proposed transaction, and the audit record that is stored with it.
    pub fn proposed(&self, txn: TxnId, intent: &AuditRecord) {
        let mut notes = self.notes.lock();
        (notes.proposed, notes.proposed_resource) = (Some((txn, intent.intent_hash())), intent.resource);
    }

    /// Returns a receiver that gets this request if it is dropped without an audit record. The receiver must then audit
    /// it. Replaces an earlier receiver.
    pub(super) fn if_abandoned(&self) -> oneshot::Receiver<RequestContext> {
        let (successor, abandoned) = oneshot::channel();
        self.notes.lock().successor = Some(successor);
        abandoned
    }

    /// Writes the audit records of requests that were computed together, in one batch. Requests with equal records share one. If the audit
    /// log cannot be written, each answer becomes an error.
    pub(crate) async fn close_together<T>(service: &Service, made: &mut [Made<T>]) {
        let mut records: Vec<AuditRecord> = Vec::new();
        let mut first_of: Vec<usize> = Vec::new();
        for n in 0..made.len() {
            made[n].ctx.closed = true;
            let (ctx, outcome) = (&made[n].ctx, made[n].outcome());
            match first_of.iter().position(|first| made[*first].is_like(&made[n])) {
                Some(alike) => records[alike].count += 1,
                None => {
                    first_of.push(n);
                    records.push(ctx.record(&ctx.notes.lock(), outcome));
                }
            }
        }
        for (record, first) in records.iter().zip(&first_of) {
            service.metrics.answered(made[*first].ctx.operation, record.outcome, record.count);
        }
        let written = match service.audit_log.is_flood(&mut records, service.now()) {
            true => service.audit_log.write_with_next_second(records).await,
            false => service.audit_log.write_all(records),
        };
        let written = match written {
            Ok(()) if service.config.strict_audit => service.audit_log.sync().await,
            other => other,
        };
        if buggify!("answers of a stream are held up") {
            runtime::sleep(HELD_UP).await;
        }
        if written.is_err() {
            made.iter_mut().for_each(|made| made.answer = Err(UnavailableReason::AuditLogFull.into()));
        }
    }

    /// Writes the audit record and returns the answer to send. If the audit log cannot be written, the answer becomes an error, except for
    /// sealing.
    pub async fn close<T>(mut self, answer: Result<T, Error>) -> Audited<Result<T, Error>> {
        self.closed = true;
        if mutation!(PageAfterAnswer) {
            return self.close_later(answer);
        }
        let outcome = OutcomeWord::of(&answer);
        let written = match self.write(outcome).await {
            Ok(()) if self.service.config.strict_audit => self.service.audit_log.sync().await,
            other => other,
        };
        if !self.seals() && buggify!("an answer is held up") {
            runtime::sleep(HELD_UP).await;
        }
        // Checked last: a sync may take long, and the node may be sealed meanwhile.
        let now = self.service.now();
        let answer = match (written, self.overtaken_at(now)) {
            (Err(_), _) if !self.seals() => Err(Error::Unavailable(UnavailableReason::AuditLogFull)),
            (Ok(()) | Err(_), Some(why)) => Err(Error::Unavailable(why)),
            (Ok(()) | Err(_), None) => answer,
        };
        self.took(now);
        Audited { answer, written: outcome }
    }

    /// As [`RequestContext::audit_answer`], with an error message that names the caller or the key.
    pub async fn finish<T>(self, answer: Result<T, Error>) -> Result<T, CallFailed> {
        let words = match &answer {
            Err(Error::Denied) => {
                let keys = self.notes.lock().keys.clone();
                self.caller().ok().map(|caller| self.service.denial(caller, self.operation, &keys))
            }
            Err(Error::InvalidRequest(refused)) => self.names_key(refused),
            Ok(_) | Err(_) => None,
        };
        self.close(answer).await.into_inner().map_err(|error| {
            // If writing the audit record failed, the error is a different one, and `message` does not describe it.
            CallFailed { words: words.filter(|_| matches!(error, Error::Denied | Error::InvalidRequest(_))), error }
        })
    }

    /// Measures how long the request took until `now`.
    fn took(&self, now: Duration) {
        if let Some(came) = self.came {
            self.service.metrics.took(self.operation, now.saturating_sub(came));
        }
    }

    /// For a planted bug: the answer is sent before the record is written.
    fn close_later<T>(self, answer: Result<T, Error>) -> Audited<Result<T, Error>> {
        let answer = self.overtaken().map_or(answer, |why| Err(Error::Unavailable(why)));
        let outcome = OutcomeWord::of(&answer);
        runtime::spawn(async move {
            runtime::sleep(RECORD_LATE).await;
            // The answer is already sent, so an error cannot be returned.
            let _ = self.write(outcome).await;
        });
        Audited { answer, written: outcome }
    }

    /// Shares one write to the file with other requests: a write costs as much as an encryption.
    async fn write(&self, outcome: OutcomeWord) -> Result<(), AuditLogFailed> {
        self.service.audit_log.write_down(self.records(outcome), self.service.now()).await?;
        // The intent is resolved only if the transaction was certainly accepted. Otherwise it stays in the ledger, and
        // is checked when the node opens again.
        let proposed = self.notes.lock().proposed;
        if let (Some((txn, _)), OutcomeWord::Ok) = (proposed, outcome) {
            self.service.audit_log.closed.lock().add(Closed::In(txn));
        }
        Ok(())
    }

    /// All audit records of the request, which are also counted in the metrics. Those of its items come before its own: if one cannot be
    /// written, there is no answer.
    ///
    /// A chunk stream that ended well has one record, which counts its chunks. One that failed has a record for the chunks that were sent,
    /// and one for the failure.
    fn records(&self, outcome: OutcomeWord) -> Vec<AuditRecord> {
        let notes = self.notes.lock();
        let broke_off = outcome != OutcomeWord::Ok && notes.chunks > 0;
        let own = if broke_off { 1 } else { notes.chunks.max(1) };
        let mut records = self.records_of_items(&notes, outcome);
        if broke_off {
            let through = Entry { outcome: OutcomeWord::Ok, proposed: None, ..self.entry(&notes, outcome) };
            records.push(AuditRecord { count: notes.chunks, ..self.service.audit_record(&through) });
        }
        records.push(AuditRecord { count: own, ..self.record(&notes, outcome) });
        for record in &records {
            self.service.metrics.answered(record.operation.unwrap_or(self.operation), record.outcome, record.count);
        }
        records.splice(0..0, self.records_of_details(&notes, outcome));
        records
    }

    /// One record for each detail except the last, which is in the request's own record.
    fn records_of_details(&self, notes: &Notes, outcome: OutcomeWord) -> Vec<AuditRecord> {
        let entry = |detail| Entry { detail: Some(detail), proposed: None, ..self.entry(notes, outcome) };
        let others = notes.details.split_last().map_or(&[][..], |(_, others)| others);
        others.iter().map(|detail| self.service.audit_record(&entry(detail))).collect()
    }

    fn entry<'a>(&'a self, notes: &'a Notes, outcome: OutcomeWord) -> Entry<'a> {
        Entry {
            operation: self.operation,
            caller: self.caller.as_ref().ok(),
            keys: &notes.keys,
            subject: notes.subject.as_ref(),
            detail: notes.details.last(),
            outcome,
            revision: notes.revision,
            proposed: notes.proposed,
        }
    }

    fn record(&self, notes: &Notes, outcome: OutcomeWord) -> AuditRecord {
        let record = self.service.audit_record(&self.entry(notes, outcome));
        AuditRecord { resource: record.resource.or(notes.proposed_resource), ..record }
    }

    fn records_of_items(&self, notes: &Notes, whole: OutcomeWord) -> Vec<AuditRecord> {
        let of_alike = |alike: Alike| {
            let (operation, outcome) = (alike.operation, alike.outcome);
            let entry = Entry { operation, keys: &alike.keys, proposed: None, ..self.entry(notes, outcome) };
            AuditRecord { count: alike.count, ..self.service.audit_record(&entry) }
        };
        notes.items.gathered(whole).into_iter().map(of_alike).collect()
    }
}

impl Drop for RequestContext {
    fn drop(&mut self) {
        if self.closed {
            return;
        }
        if let Some(successor) = self.notes.get_mut().successor.take() {
            let (service, caller, notes) =
                (self.service.clone(), self.caller.clone(), Mutex::new(std::mem::take(self.notes.get_mut())));
            let (operation, came) = (self.operation, self.came);
            // If the task is gone, the moved request is dropped here, and recorded as below.
            drop(successor.send(RequestContext {
                service,
                operation,
                caller,
                notes,
                came,
                due: None,
                confirmation: None,
                closed: false,
            }));
        } else {
            let late: Result<(), Error> = Err(UnavailableReason::Deadline.into());
            self.service.audit_log.write_down_late(self.records(OutcomeWord::of(&late)), self.service.now());
            self.took(self.service.now());
        }
    }
}

#[cfg(test)]
mod tests;
