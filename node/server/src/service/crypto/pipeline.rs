//! A stream of items from one caller. Items that arrive together share one read view, taken after they arrived. Each
//! item is authorized, executed and audited on its own.
//!
//! Items are processed only while gRPC asks for the next answer, a few at a time; an answer that became too old before
//! it was sent is computed again. So a caller that stops reading stops its stream, and the stream costs no more than
//! its limits. No key is held between two answers, except for the message keys of items that have waited for the HSM.

mod coalescer;
mod limits;

pub use self::limits::{PIPELINE_BYTES_MAX, PIPELINE_ITEMS_MAX};

use self::coalescer::ItemCoalescer;
use self::limits::PipelineUsage;
use super::caller_access::CallerAccess;
use super::encryption::{COMPUTE_ATTEMPTS_MAX, DecryptRequest, EncryptRequest, KeyOperation, ReEncryptRequest};
use super::idle_timeout::{IdleTimeoutStream, IdleTimer};
use super::workers::{Freshness, compute_items_on_workers};
use crate::call_origin::CallOrigin;
use crate::key_cache::{DecryptOutput, EncryptOutput, HsmMessageKeys, ReEncryptOutput, WAITS_FOR_HSM};
use crate::service::auditing::items::AuditedKeys;
use crate::service::auditing::versions::VersionedOutput;
use crate::service::hsm::derivation::DERIVATION_WAIT;
use crate::service::request::context::{Audited, PendingResponse};
use crate::service::{AgeLimit, ReadOptions, ReadView, RequestContext, Service, check_seal_state_allows};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::policy::action::Pipeline as MayPipeline;
use claviger_core::policy::{Caller, Cluster, NodeSealState, Operation};
use claviger_env::disk::BoxFuture;
use claviger_env::runtime;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// How long a caller may leave answers unread while the stream holds items, in milliseconds.
pub(crate) const ANSWERS_UNREAD_MS_MAX: u64 = 30_000;
const UNREAD_ANSWERS_ERROR: Error = Error::InvalidRequest(InvalidRequest::TooMany(
    "unread answers on this stream: read them while you send, within 30 seconds",
));

/// Most items that are answered and recorded in one batch.
pub(crate) const ITEMS_PER_BATCH_MAX: usize = 64;
/// A batch ends once its plaintexts and ciphertexts reach this many bytes, so that other callers get their turn.
const BYTES_PER_BATCH_MAX: usize = 256 << 10;

pub struct PipelineItem {
    /// Chosen by the caller; its answer has the same one.
    pub id: u64,
    pub req: PipelineRequest,
}

/// A request that could not be parsed holds the error: the item is answered with it, and recorded.
pub enum PipelineRequest {
    Encrypt(Result<EncryptRequest, Error>),
    Decrypt(Result<DecryptRequest, Error>),
    ReEncrypt(Result<ReEncryptRequest, Error>),
}

pub enum PipelineOutput {
    Encrypted(EncryptOutput),
    Decrypted(DecryptOutput),
    ReEncrypted(ReEncryptOutput),
}

pub struct PipelineItemAnswer {
    pub id: u64,
    pub operation: Operation,
    /// The result. Its audit record is already written.
    pub outcome: ItemOutcome,
}

/// The result of an item, and the revision that it reflects.
pub type ItemOutcome = Audited<Result<(PipelineOutput, u64), Error>>;

/// Proof that this caller may open a pipeline.
pub struct PipelinePermit {
    caller: Caller,
    origin: Arc<CallOrigin>,
}

/// An item that was received and waits to be computed.
struct QueuedItem {
    id: u64,
    req: Box<PipelineRequest>,
    ctx: RequestContext,
    bytes: usize,
    /// How often it was computed already.
    attempts: usize,
}

/// Items that arrived together, in order.
struct ItemGroup {
    items: VecDeque<QueuedItem>,
    read: ReadOptions,
    /// The result of their shared read index round. If it is an error, each item is answered with it.
    limit: Result<AgeLimit, Error>,
    read_attempts: usize,
    hsm_keys: HsmMessageKeys,
}

/// A computed item, kept until its answer is sent.
struct ComputedItem {
    id: u64,
    req: Box<PipelineRequest>,
    bytes: usize,
    attempts: usize,
    pending: PendingResponse<(PipelineOutput, u64)>,
}

/// Items of one group that were computed together.
struct ComputedBatch {
    computed: Vec<ComputedItem>,
    /// The items that lack a message key from the HSM.
    needs_hsm: Option<ItemGroup>,
    /// The items that the batch had no room for.
    rest: ItemGroup,
}

/// The answers of a pipeline. The stream ends without an error when the caller has sent its last item. Otherwise it
/// answers the items under way, and then returns the error that ended it.
struct PipelineStream<S> {
    service: Arc<Service>,
    caller: Caller,
    /// That of the call which opened the stream.
    origin: Arc<CallOrigin>,
    /// None once no more input is accepted.
    items: Option<Pin<Box<S>>>,
    /// Groups that arrived while others were under way. One read view serves them all once those are answered.
    arrived: Vec<ItemGroup>,
    coalescer: ItemCoalescer,
    /// Groups that wait for their read view.
    awaiting_read_index: FuturesUnordered<BoxFuture<'static, ItemGroup>>,
    /// Other items overtake these groups, so that a slow HSM delays only its own keys.
    awaiting_hsm: FuturesUnordered<BoxFuture<'static, ItemGroup>>,
    /// Groups that have their read view.
    ready: VecDeque<ItemGroup>,
    computing: Option<BoxFuture<'static, ComputedBatch>>,
    computed: VecDeque<ComputedItem>,
    usage: PipelineUsage,
    /// Runs from when the caller last took an answer, while other answers wait.
    idle_timer: IdleTimer,
    /// True if an answer was returned since gRPC last had to wait for one. gRPC takes all available answers before it sends them, so they
    /// are sent once it waits again.
    has_unflushed_answers: bool,
    stopping: BoxFuture<'static, ()>,
    final_error: Option<Error>,
}

impl Service {
    pub async fn authorize_pipeline(&self, ctx: &RequestContext) -> Result<PipelinePermit, Error> {
        let read_view = self.await_view_and_authorize_cluster_call::<MayPipeline>(ctx).await?;
        ctx.bind_answer_to_read_view(&read_view);
        Ok(PipelinePermit { caller: ctx.caller()?.clone(), origin: ctx.origin().clone() })
    }

    /// Answers the items of a stream, in any order, until the caller sends no more, an item cannot be received, the caller loses the right
    /// to use keys, leaves answers unread for too long, or the node stops.
    pub fn run_pipeline<S>(
        self: &Arc<Self>,
        pipeline: PipelinePermit,
        items: S,
    ) -> impl Stream<Item = Result<PipelineItemAnswer, Error>> + Send + Unpin + use<S>
    where
        S: Stream<Item = Result<PipelineItem, Error>> + Send + 'static,
    {
        let idle_timer = IdleTimer::start();
        let usage = PipelineUsage::new(&self.limits.pipeline_bytes_per_caller, &pipeline.caller);

        let answers = PipelineStream {
            service: self.clone(),
            caller: pipeline.caller,
            origin: pipeline.origin,
            items: Some(Box::pin(items)),
            arrived: Vec::new(),
            coalescer: ItemCoalescer::default(),
            awaiting_read_index: FuturesUnordered::new(),
            awaiting_hsm: FuturesUnordered::new(),
            ready: VecDeque::new(),
            computing: None,
            computed: VecDeque::new(),
            usage,
            idle_timer: idle_timer.clone(),
            has_unflushed_answers: false,
            stopping: self.await_stop(),
            final_error: None,
        };
        IdleTimeoutStream::new(answers, idle_timer, Duration::from_millis(ANSWERS_UNREAD_MS_MAX), UNREAD_ANSWERS_ERROR)
    }

    /// Ends all streams: no more input is accepted, items under way are answered.
    pub(crate) fn end_streams(&self) {
        self.stopping.replace(true);
    }

    /// Ends when the node stops, or when the service is dropped.
    pub(super) fn await_stop(&self) -> BoxFuture<'static, ()> {
        let mut stopping = self.stopping.subscribe();
        let stopped = async move { stopping.wait_for(|stops| stops.then_some(())).await };
        Box::pin(stopped.map(drop))
    }

    async fn await_group_freshness(self: Arc<Self>, mut group: ItemGroup) -> ItemGroup {
        group.read_attempts += 1;
        group.limit = self.await_freshness(group.read, self.default_read_timeouts()).await;
        group
    }

    async fn await_message_keys(self: Arc<Self>, caller: Caller, group: ItemGroup) -> ItemGroup {
        // A task of its own: other calls may wait for the same key, and a stream that its caller does not read is not polled.
        let service = self.clone();
        let hsm_keys = group.hsm_keys.clone();
        let wait = self.config.request_wait.min(DERIVATION_WAIT);
        let fetched = runtime::spawn(async move { service.fetch_message_keys(&caller, &hsm_keys, wait).await }).await;

        match (fetched, &group.limit) {
            (Err(_), _) => ItemGroup { limit: Err(UnavailableReason::Stopping.into()), ..group },
            (Ok(_), Ok(limit)) if limit.has_half_of_max_age_left(self.boottime()) => group,
            (Ok(_), _) => self.await_group_freshness(group).await,
        }
    }

    /// Computes some items of a group with the records as they are now, and writes their audit records in one batch.
    async fn compute_and_audit_batch(self: Arc<Self>, caller: Caller, mut group: ItemGroup) -> ComputedBatch {
        let batch_size = group.next_batch_size();
        let items = group.items.drain(..batch_size).collect();
        let (answers, items) = self.compute_items(&caller, &group, items).await;

        let mut pending = Vec::with_capacity(batch_size);
        let mut requests = Vec::with_capacity(batch_size);
        let mut needs_hsm = VecDeque::new();
        for (item, answer) in items.into_iter().zip(answers) {
            if answer.as_ref().err() == Some(&WAITS_FOR_HSM) {
                needs_hsm.push_back(item);
                continue;
            }
            pending.push(PendingResponse { ctx: item.ctx, answer });
            requests.push((item.id, item.req, item.bytes, item.attempts + 1));
        }

        if !pending.is_empty() {
            RequestContext::audit_batch(&self, &mut pending).await;
        }

        let needs_hsm = (!needs_hsm.is_empty()).then(|| ItemGroup {
            items: needs_hsm,
            read: group.read,
            limit: group.limit.clone(),
            read_attempts: 0,
            hsm_keys: std::mem::take(&mut group.hsm_keys),
        });
        let to_computed = |((id, req, bytes, attempts), pending)| ComputedItem { id, req, bytes, attempts, pending };
        ComputedBatch { computed: requests.into_iter().zip(pending).map(to_computed).collect(), needs_hsm, rest: group }
    }

    /// Computes in place, or on a worker if an item is slow.
    async fn compute_items(
        self: &Arc<Self>,
        caller: &Caller,
        group: &ItemGroup,
        items: Vec<QueuedItem>,
    ) -> (Vec<Result<(PipelineOutput, u64), Error>>, Vec<QueuedItem>) {
        let execute_all = |items: &[QueuedItem], read_view: &ReadView, access: &CallerAccess<'_>| -> Vec<_> {
            items.iter().map(|item| execute_item(&item.ctx, &item.req, read_view, access)).collect()
        };
        let fail_all =
            |error: Error, items: Vec<QueuedItem>| (items.iter().map(|_| Err(error.clone())).collect(), items);
        let limit = match group.limit.clone() {
            Ok(limit) => limit,
            Err(error) => return fail_all(error, items),
        };

        let read_view = self.current_read_view(limit);
        if let Some(answers) = CallerAccess::new(self, caller, &read_view, &group.hsm_keys)
            .run_inline_unless_slow(|access| execute_all(&items, &read_view, access))
        {
            return (answers, items);
        }
        drop(read_view);

        // A task of its own: a stream that its caller does not read is not polled, and must hold neither a worker nor the keys.
        let service = self.clone();
        let caller = caller.clone();
        let hsm_keys = group.hsm_keys.clone();
        let freshness = Freshness { limit, read: group.read };

        let slow = runtime::spawn(async move {
            let answer = |item: &QueuedItem, read_view: &ReadView, access: &CallerAccess<'_>| {
                execute_item(&item.ctx, &item.req, read_view, access)
            };
            let wait = service.config.request_wait;
            let computed = compute_items_on_workers(&service, &caller, freshness, wait, &hsm_keys, items, answer).await;
            match computed.answers {
                Ok(answers) => (answers, computed.items),
                Err(error) => fail_all(error, computed.items),
            }
        });
        slow.await.unwrap_or_default()
    }

    fn current_time_and_seal_state(&self) -> Arrival {
        Arrival { arrived_at: self.boottime(), seal: self.current_seal_state() }
    }

    /// Why the caller may no longer open pipelines, if so, according to the records that this node has applied. These are
    /// at least as new as the records that just refused an item.
    fn pipeline_refusal(&self, caller: &Caller) -> Option<Error> {
        let view = self.ledger.view();
        let opened = self.seal.unsealed_keys().ok();
        self.authorizer.authorize::<MayPipeline>(caller, Cluster, &view, opened.as_deref()).err().filter(refuses_caller)
    }
}

/// True for the errors of a caller that has lost its rights, or whose token must be checked again.
fn refuses_caller(error: &Error) -> bool {
    matches!(error, Error::Denied | Error::Unauthenticated(_) | Error::Unavailable(UnavailableReason::Contended))
}

/// When items arrived, and this node's seal state then: shared by all items that are received at once.
#[derive(Clone, Copy)]
struct Arrival {
    /// In boottime.
    arrived_at: Duration,
    seal: NodeSealState,
}

impl Arrival {
    /// Makes the checks that need no read view, before the item waits for a quorum that may not exist. The seal state
    /// is checked again with the read view.
    fn precheck_item(&self, ctx: &RequestContext, req: &PipelineRequest) -> Result<(), Error> {
        ctx.authenticated()?;
        if let Some(error) = req.parse_error() {
            return Err(error);
        }
        check_seal_state_allows(ctx.operation(), self.seal)
    }
}

fn execute_item(
    ctx: &RequestContext,
    req: &PipelineRequest,
    read_view: &ReadView,
    access: &CallerAccess<'_>,
) -> Result<(PipelineOutput, u64), Error> {
    let output = match req {
        PipelineRequest::Encrypt(Ok(req)) => PipelineOutput::Encrypted(req.execute(access)?),
        PipelineRequest::Decrypt(Ok(req)) => PipelineOutput::Decrypted(req.execute(access)?),
        PipelineRequest::ReEncrypt(Ok(req)) => PipelineOutput::ReEncrypted(req.execute(access)?),
        PipelineRequest::Encrypt(Err(error))
        | PipelineRequest::Decrypt(Err(error))
        | PipelineRequest::ReEncrypt(Err(error)) => {
            return Err(error.clone());
        }
    };
    ctx.bind_output_to_read_view(read_view, output.used_versions());
    Ok((output, read_view.revision()))
}

struct RequestSummary {
    operation: Operation,
    keys: AuditedKeys,
    bytes: usize,
    read: ReadOptions,
}

impl RequestSummary {
    fn from_request<U: KeyOperation>(req: &Result<U, Error>, service: &Service) -> Self {
        let operation = U::OPERATION;
        match req {
            Ok(req) => RequestSummary {
                operation,
                keys: req.audited_keys(service),
                bytes: req.payload_bytes() + req.context_bytes(),
                read: req.read_options(),
            },
            Err(_) => {
                RequestSummary { operation, keys: AuditedKeys::default(), bytes: 0, read: ReadOptions::default() }
            }
        }
    }
}

impl PipelineRequest {
    fn summary(&self, service: &Service) -> RequestSummary {
        match self {
            PipelineRequest::Encrypt(req) => RequestSummary::from_request(req, service),
            PipelineRequest::Decrypt(req) => RequestSummary::from_request(req, service),
            PipelineRequest::ReEncrypt(req) => RequestSummary::from_request(req, service),
        }
    }

    /// The parse error, if there is one.
    fn parse_error(&self) -> Option<Error> {
        match self {
            PipelineRequest::Encrypt(req) => req.as_ref().err().cloned(),
            PipelineRequest::Decrypt(req) => req.as_ref().err().cloned(),
            PipelineRequest::ReEncrypt(req) => req.as_ref().err().cloned(),
        }
    }
}

impl ItemGroup {
    fn with_first_item(item: QueuedItem, read: ReadOptions) -> Self {
        ItemGroup {
            items: VecDeque::from([item]),
            read,
            limit: Err(UnavailableReason::Overloaded.into()),
            read_attempts: 0,
            hsm_keys: HsmMessageKeys::default(),
        }
    }

    /// How many items are computed in one batch, at least one. Only one if its answer became too old before: a larger batch could be late
    /// again, and each attempt is recorded in the audit log.
    fn next_batch_size(&self) -> usize {
        if self.items.front().is_some_and(|first| first.attempts > 0) {
            return 1;
        }

        let mut bytes = 0;
        let fits = |item: &&QueuedItem| {
            let fits = bytes < BYTES_PER_BATCH_MAX;
            bytes += item.bytes;
            fits
        };
        self.items.iter().take(ITEMS_PER_BATCH_MAX).take_while(fits).count()
    }
}

impl<S> PipelineStream<S>
where
    S: Stream<Item = Result<PipelineItem, Error>>,
{
    /// Receives the items that have arrived, as far as the limits allow. Their read index rounds begin afterwards.
    fn receive_items(&mut self, cx: &mut Context<'_>) {
        if self.items.is_some() && self.stopping.poll_unpin(cx).is_ready() {
            return self.stop_input_with_error(UnavailableReason::Stopping.into());
        }

        let mut arrival = None;
        while !self.usage.is_full() {
            let Some(items) = &mut self.items else { break };
            match items.poll_next_unpin(cx) {
                Poll::Ready(Some(Ok(item))) => {
                    let arrival = *arrival.get_or_insert_with(|| self.service.current_time_and_seal_state());
                    self.accept_item(item, arrival);
                }
                Poll::Ready(Some(Err(error))) => self.stop_input_with_error(error),
                Poll::Ready(None) => self.items = None,
                Poll::Pending => break,
            }
        }
    }

    /// Begins one read index round for all items that have arrived, once earlier ones are answered: a round costs the
    /// same for one item and for many.
    fn begin_read_index_rounds_if_idle(&mut self, cx: &mut Context<'_>) {
        let busy = !self.awaiting_read_index.is_empty() || !self.ready.is_empty() || self.computing.is_some();
        let arrived: usize = self.arrived.iter().map(|group| group.items.len()).sum();
        let accepts_more = self.items.is_some() && !self.usage.is_full();

        if !busy && arrived > 0 && self.coalescer.poll_batch_ready(arrived, accepts_more, cx) {
            for group in std::mem::take(&mut self.arrived) {
                self.begin_read_index_round_for_group(group);
            }
        }
    }

    fn begin_read_index_round_for_group(&self, group: ItemGroup) {
        self.awaiting_read_index.push(Box::pin(self.service.clone().await_group_freshness(group)));
    }

    /// From here on the item has an audit record, even if the stream ends before the item is computed.
    fn accept_item(&mut self, PipelineItem { id, req }: PipelineItem, arrival: Arrival) {
        let (read, item) = self.new_item_with_request_context(id, Box::new(req), 0, arrival.arrived_at);
        self.usage.add_item(item.bytes);
        self.enqueue_item(read, item, arrival);
    }

    fn new_item_with_request_context(
        &self,
        id: u64,
        req: Box<PipelineRequest>,
        attempts: usize,
        arrived_at: Duration,
    ) -> (ReadOptions, QueuedItem) {
        let RequestSummary { operation, keys, bytes, read } = req.summary(&self.service);
        let ctx = self.service.begin_stream_item_request(&self.origin, operation, arrived_at);
        ctx.set_audited_key_use(keys);
        (read, QueuedItem { id, req, ctx, bytes, attempts })
    }

    /// Items that ask for the same freshness share a read view; items refused without one do not wait.
    fn enqueue_item(&mut self, read: ReadOptions, item: QueuedItem, arrival: Arrival) {
        if let Err(error) = arrival.precheck_item(&item.ctx, &item.req) {
            return self.enqueue_refused_item(error, read, item);
        }

        match self.arrived.last_mut() {
            Some(group) if group.read == read => group.items.push_back(item),
            Some(_) | None => self.arrived.push(ItemGroup::with_first_item(item, read)),
        }
    }

    /// Items refused for the same reason are recorded together.
    fn enqueue_refused_item(&mut self, error: Error, read: ReadOptions, item: QueuedItem) {
        match self.ready.back_mut() {
            Some(group) if group.limit.as_ref().err() == Some(&error) => group.items.push_back(item),
            Some(_) | None => {
                self.ready.push_back(ItemGroup { limit: Err(error), ..ItemGroup::with_first_item(item, read) })
            }
        }
    }

    /// Accepts no more input. The caller receives the first error.
    fn stop_input_with_error(&mut self, error: Error) {
        self.items = None;
        self.final_error.get_or_insert(error);
    }

    /// Continues with the next group. False if no progress is possible now.
    fn poll_and_compute_next_group(&mut self, cx: &mut Context<'_>) -> bool {
        while let Poll::Ready(Some(group)) = self.awaiting_read_index.poll_next_unpin(cx) {
            self.ready.push_back(group);
        }
        while let Poll::Ready(Some(group)) = self.awaiting_hsm.poll_next_unpin(cx) {
            self.ready.push_back(group);
        }

        if self.computing.is_none() {
            let Some(mut group) = self.ready.pop_front() else { return false };
            let is_stale = group.limit.as_ref().is_ok_and(|limit| !self.service.is_still_fresh(*limit));
            if is_stale && group.read_attempts < COMPUTE_ATTEMPTS_MAX {
                self.begin_read_index_round_for_group(group);
                return true;
            }
            if is_stale {
                group.limit = Err(UnavailableReason::Overloaded.into());
            }
            self.computing = Some(Box::pin(self.service.clone().compute_and_audit_batch(self.caller.clone(), group)));
        }

        let Some(computing) = &mut self.computing else { return false };
        let Poll::Ready(batch) = computing.poll_unpin(cx) else { return false };
        let ComputedBatch { computed, needs_hsm, mut rest } = batch;
        self.computing = None;
        self.computed.extend(computed);

        if let Some(group) = needs_hsm {
            self.awaiting_hsm.push(Box::pin(self.service.clone().await_message_keys(self.caller.clone(), group)));
        }
        if !rest.items.is_empty() {
            // The group has made progress, so its remaining items get the full number of read attempts again.
            rest.read_attempts = 0;
            self.ready.push_front(rest);
        }
        true
    }

    /// The answer, if it may still be sent. An answer that became too old is computed again.
    fn release_answer_or_requeue_if_stale(&mut self, computed: ComputedItem) -> Option<PipelineItemAnswer> {
        let ComputedItem { id, req, bytes, attempts, pending } = computed;
        let final_check = pending.check_staleness_before_sending();
        if attempts < COMPUTE_ATTEMPTS_MAX && matches!(final_check.stale_reason, Some(UnavailableReason::Overloaded)) {
            let arrival = self.service.current_time_and_seal_state();
            let (read, item) = self.new_item_with_request_context(id, req, attempts, arrival.arrived_at);
            self.enqueue_item(read, item, arrival);
            return None;
        }

        self.usage.remove_item(bytes);
        let operation = pending.ctx.operation();
        let outcome = pending.into_audited(final_check);

        if outcome.get_ref().as_ref().is_err_and(refuses_caller)
            && let Some(error) = self.service.pipeline_refusal(&self.caller)
        {
            self.stop_input_with_error(error);
        }

        Some(PipelineItemAnswer { id, operation, outcome })
    }
}

impl<S> Stream for PipelineStream<S>
where
    S: Stream<Item = Result<PipelineItem, Error>>,
{
    type Item = Result<PipelineItemAnswer, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            while let Some(computed) = this.computed.pop_front() {
                if let Some(answer) = this.release_answer_or_requeue_if_stale(computed) {
                    if this.usage.is_empty() {
                        this.idle_timer.pause();
                    }
                    this.has_unflushed_answers = true;
                    return Poll::Ready(Some(Ok(answer)));
                }
            }

            this.receive_items(cx);
            this.begin_read_index_rounds_if_idle(cx);
            if !this.poll_and_compute_next_group(cx) {
                if !std::mem::take(&mut this.has_unflushed_answers) || this.usage.is_empty() {
                    // The stream waits for input, not for the caller to read answers.
                    this.idle_timer.pause();
                }

                let is_finished = this.items.is_none() && this.usage.is_empty();
                return if is_finished { Poll::Ready(this.final_error.take().map(Err)) } else { Poll::Pending };
            }
        }
    }
}
