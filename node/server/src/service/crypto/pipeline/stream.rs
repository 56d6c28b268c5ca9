//! Moves the items of a pipeline through their stages: received, waiting for a read index or the HSM, computed, answered.

use super::coalescer::ItemCoalescer;
use super::limits::PipelineUsage;
use super::{
    ANSWERS_UNREAD_MS_MAX, Arrival, ComputedBatch, ComputedItem, ItemGroup, PipelineItem, PipelineItemAnswer,
    PipelinePermit, PipelineRequest, QueuedItem, RequestSummary, refuses_caller,
};
use crate::call_origin::CallOrigin;
use crate::service::crypto::encryption::COMPUTE_ATTEMPTS_MAX;
use crate::service::crypto::idle_timeout::{IdleTimeoutStream, IdleTimer};
use crate::service::{ReadOptions, Service};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::policy::Caller;
use claviger_env::disk::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

const UNREAD_ANSWERS_ERROR: Error = Error::InvalidRequest(InvalidRequest::TooMany(
    "there are too many unread answers on this stream; read them while you send, within 30 seconds",
));

/// The answers of a pipeline. The stream ends without an error when the caller has sent its last item. Otherwise it
/// answers the items in flight, and then returns the error that ended it.
struct PipelineStream<S> {
    service: Arc<Service>,
    caller: Caller,
    /// The origin of the call that opened the stream.
    origin: Arc<CallOrigin>,
    /// None once no more input is accepted.
    items: Option<Pin<Box<S>>>,
    /// Groups that arrived while earlier groups were in flight. Once the earlier groups are answered, these groups share one read view.
    arrived: Vec<ItemGroup>,
    coalescer: ItemCoalescer,
    /// Groups that wait for their read view.
    awaiting_read_index: FuturesUnordered<BoxFuture<'static, ItemGroup>>,
    /// Groups that wait for the HSM. Other items overtake them, so that a slow HSM delays only the items that use its keys.
    awaiting_hsm: FuturesUnordered<BoxFuture<'static, ItemGroup>>,
    /// Groups that have their read view.
    ready: VecDeque<ItemGroup>,
    computing: Option<BoxFuture<'static, ComputedBatch>>,
    computed: VecDeque<ComputedItem>,
    usage: PipelineUsage,
    /// Measures the time since the caller last took an answer, while more answers are waiting.
    idle_timer: IdleTimer,
    /// True if an answer was returned since gRPC last had to wait for one. gRPC collects all available answers, and sends them only when
    /// it has to wait again.
    has_unflushed_answers: bool,
    stopping: BoxFuture<'static, ()>,
    final_error: Option<Error>,
}

impl Service {
    /// Answers the items of a stream, in any order. Stops when the caller sends no more items, loses the right to use keys, or leaves
    /// answers unread for too long. Also stops when an item cannot be received, or when the node stops.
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

    /// Begins one read index round for all items that have arrived, once the earlier items are answered. A round costs the same for many
    /// items as for one.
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

    /// Accepts an item. From now on the item gets an audit record, even if the stream ends before the item is computed.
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

    /// Items that ask for the same freshness share a read view. Items that were refused without a read view do not wait.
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

    /// Stops accepting input. If this is called more than once, the caller receives the first error.
    fn stop_input_with_error(&mut self, error: Error) {
        self.items = None;
        self.final_error.get_or_insert(error);
    }

    /// Continues with the next group. Returns false if no progress is possible now.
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

    /// Returns the answer if it may still be sent. If the answer has become too old, queues the item to be computed again.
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
