//! A stream of items from one caller. Items that arrive together share one read view, taken after they arrived. Each
//! item is authorized, executed and audited on its own.
//!
//! Items are processed only while gRPC asks for the next answer, a few at a time; an answer that became too old before
//! it was sent is computed again. So a caller that stops reading stops its stream, and the stream costs no more than
//! its limits. No key is held between two answers.

mod gather;
mod room;

pub use self::room::{PIPELINE_BYTES_MAX, PIPELINE_ITEMS_MAX};

use self::gather::Gather;
use self::room::Room;
use super::caller_access::CallerAccess;
use super::crypto::{ATTEMPTS_MAX, DecryptRequest, EncryptRequest, KeyUse, ReEncryptRequest};
use super::idle::{Touched, Watched};
use super::items::Keys;
use super::request_context::{Audited, Made};
use super::workers::compute_in_turns;
use super::{AgeLimit, ReadOptions, Reading, RequestContext, Service, answered_as};
use crate::key_cache::{Decrypted, Encrypted, ReEncrypted};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::policy::action::Pipeline as MayPipeline;
use claviger_core::policy::{Caller, Cluster, Operation, SealView};
use claviger_env::disk::BoxFuture;
use claviger_env::runtime;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll};
use std::time::Duration;

/// How long a caller may leave answers unread while the stream holds items, in milliseconds.
pub(crate) const ANSWERS_UNREAD_MS_MAX: u64 = 30_000;
const UNREAD: Error = Error::InvalidRequest(InvalidRequest::TooMany(
    "unread answers on this stream: read them while you send, within 30 seconds",
));

/// Most items that are answered and recorded in one batch.
pub(crate) const ITEMS_TOGETHER: usize = 64;
/// A batch ends once its plaintexts and ciphertexts reach this many bytes, so that other callers get their turn.
const BYTES_TOGETHER: usize = 256 << 10;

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

pub enum PipelineDone {
    Encrypted(Encrypted),
    Decrypted(Decrypted),
    ReEncrypted(ReEncrypted),
}

pub struct PipelineAnswer {
    pub id: u64,
    pub operation: Operation,
    /// The result. Its audit record is already written.
    pub outcome: ItemOutcome,
}

/// The result of an item, and the revision that it reflects.
pub type ItemOutcome = Audited<Result<(PipelineDone, u64), Error>>;

/// Proof that this caller may open a pipeline.
pub struct Pipeline {
    caller: Caller,
}

/// An item that was received and waits to be computed.
struct Item {
    id: u64,
    req: Box<PipelineRequest>,
    ctx: Box<RequestContext>,
    bytes: usize,
    /// How often it was computed already.
    times: usize,
}

/// Items that arrived together, in order.
struct Group {
    items: VecDeque<Item>,
    read: ReadOptions,
    /// The result of their shared read index round. If it is an error, each item is answered with it.
    limit: Result<AgeLimit, Error>,
    readings: usize,
}

/// A computed item, kept until its answer is sent.
struct Through {
    id: u64,
    req: Box<PipelineRequest>,
    bytes: usize,
    times: usize,
    made: Made<(PipelineDone, u64)>,
}

/// Items of one group that were computed together, and the rest of the group.
type Answered = (Vec<Through>, Group);

/// The answers of a pipeline. The stream ends without an error when the caller has sent its last item. Otherwise it
/// answers the items under way, and then returns the error that ended it.
struct Answers<S> {
    service: Arc<Service>,
    caller: Caller,
    /// None once no more input is accepted.
    items: Option<Pin<Box<S>>>,
    /// Groups that arrived while others were under way. One read view serves them all once those are answered.
    come: Vec<Group>,
    gather: Gather,
    /// Groups that wait for their read view.
    reading: FuturesUnordered<BoxFuture<'static, Group>>,
    /// Groups that have their read view.
    read: VecDeque<Group>,
    answering: Option<BoxFuture<'static, Answered>>,
    done: VecDeque<Through>,
    room: Room,
    /// Runs from when the caller last took an answer, while other answers wait.
    read_at: Touched,
    /// True if an answer was returned since gRPC last had to wait for one. gRPC takes all available answers before it sends them, so they
    /// are sent once it waits again.
    given: bool,
    stopping: BoxFuture<'static, ()>,
    end: Option<Error>,
}

impl Service {
    pub async fn open_pipeline(&self, ctx: &RequestContext, (): ()) -> Result<Pipeline, Error> {
        let reading = self.admitted::<MayPipeline>(ctx).await?;
        ctx.rests_on(&reading);
        Ok(Pipeline { caller: ctx.caller()?.clone() })
    }

    /// Answers the items of a stream, in any order, until the caller sends no more, an item cannot be received, the caller loses the right
    /// to use keys, leaves answers unread for too long, or the node stops.
    pub fn pipeline<S>(
        self: &Arc<Self>,
        pipeline: Pipeline,
        items: S,
    ) -> impl Stream<Item = Result<PipelineAnswer, Error>> + Send + Unpin + use<S>
    where
        S: Stream<Item = Result<PipelineItem, Error>> + Send + 'static,
    {
        let (read_at, of_caller) =
            (Touched::now(), self.items_of_callers.get(*pipeline.caller.key_hash(), AtomicUsize::default));
        let mut stopping = self.stopping.subscribe();
        let stopped = async move { stopping.until(|stops| stops.then_some(())).await };
        let answers = Answers {
            service: self.clone(),
            caller: pipeline.caller,
            items: Some(Box::pin(items)),
            come: Vec::new(),
            gather: Gather::default(),
            reading: FuturesUnordered::new(),
            read: VecDeque::new(),
            answering: None,
            done: VecDeque::new(),
            room: Room::new(of_caller),
            read_at: read_at.clone(),
            given: false,
            // The stream also ends if the service is dropped.
            stopping: Box::pin(stopped.map(drop)),
            end: None,
        };
        Watched::new(answers, read_at, Duration::from_millis(ANSWERS_UNREAD_MS_MAX), UNREAD)
    }

    /// Ends all streams: no more input is accepted, items under way are answered.
    pub(crate) fn end_streams(&self) {
        self.stopping.replace(true);
    }

    async fn read_group(self: Arc<Self>, mut group: Group) -> Group {
        group.readings += 1;
        group.limit = self.freshness(group.read, self.patience()).await;
        group
    }

    /// Computes some items of a group with the records as they are now, and writes their audit records in one batch.
    async fn answer_some(self: Arc<Self>, caller: Caller, mut group: Group) -> Answered {
        let together = group.together();
        let (mut made, mut asks) = (Vec::with_capacity(together), Vec::with_capacity(together));
        let items = group.items.drain(..together).collect();
        let (answers, items) = self.compute_items(&caller, (group.limit.clone(), group.read), items).await;
        for (Item { id, req, ctx, bytes, times }, answer) in items.into_iter().zip(answers) {
            made.push(Made { ctx, answer });
            asks.push((id, req, bytes, times + 1));
        }
        RequestContext::close_together(&self, &mut made).await;
        let through = |((id, req, bytes, times), made)| Through { id, req, bytes, times, made };
        (asks.into_iter().zip(made).map(through).collect(), group)
    }

    /// Computes in place, or on a worker if an item is slow.
    async fn compute_items(
        self: &Arc<Self>,
        caller: &Caller,
        (limit, read): (Result<AgeLimit, Error>, ReadOptions),
        items: Vec<Item>,
    ) -> (Vec<Result<(PipelineDone, u64), Error>>, Vec<Item>) {
        let each = |items: &[Item], reading: &Reading, access: &CallerAccess<'_>| -> Vec<_> {
            items.iter().map(|item| answer_item(&item.ctx, &item.req, reading, access)).collect()
        };
        let refused = |why: Error, items: Vec<Item>| (items.iter().map(|_| Err(why.clone())).collect(), items);
        let limit = match limit {
            Ok(limit) => limit,
            Err(why) => return refused(why, items),
        };
        let reading = self.read_now(limit);
        if let Some(answers) =
            CallerAccess::new(self, caller, &reading).if_fast(|access| each(&items, &reading, access))
        {
            return (answers, items);
        }
        drop(reading);
        // A task of its own: a stream that its caller does not read is not polled, and must hold neither a worker nor the keys.
        let (service, caller) = (self.clone(), caller.clone());
        let slow = runtime::spawn(async move {
            let answer = |item: &Item, reading: &Reading, access: &CallerAccess<'_>| {
                answer_item(&item.ctx, &item.req, reading, access)
            };
            match compute_in_turns(&service, &caller, (limit, read), service.config.request_wait, items, answer).await {
                (Ok(answers), items, _) => (answers, items),
                (Err(why), items, _) => refused(why, items),
            }
        });
        slow.await.unwrap_or_default()
    }

    fn arrival(&self) -> Arrival {
        Arrival { came: self.now(), seal: self.seal_view() }
    }

    /// True if the caller may no longer open pipelines, according to the records that this node has applied. These are
    /// at least as new as the records that just denied an item.
    fn shuts_out(&self, caller: &Caller) -> bool {
        let (view, opened) = (self.ledger.view(), self.seal.opened().ok());
        let leave = self.authorizer.authorise::<MayPipeline>(caller, Cluster, &view, opened.as_deref());
        matches!(leave, Err(Error::Denied))
    }
}

/// When items arrived, and this node's seal state then: shared by all items that are received at once.
#[derive(Clone, Copy)]
struct Arrival {
    /// In boottime.
    came: Duration,
    seal: SealView,
}

impl Arrival {
    /// Makes the checks that need no read view, before the item waits for a quorum that may not exist. The seal state
    /// is checked again with the read view.
    fn may_begin(&self, ctx: &RequestContext, req: &PipelineRequest) -> Result<(), Error> {
        ctx.known()?;
        req.refused().map_or(Ok(()), Err)?;
        answered_as(ctx.operation(), self.seal)
    }
}

fn answer_item(
    ctx: &RequestContext,
    req: &PipelineRequest,
    reading: &Reading,
    access: &CallerAccess<'_>,
) -> Result<(PipelineDone, u64), Error> {
    let done = match req {
        PipelineRequest::Encrypt(Ok(req)) => PipelineDone::Encrypted(req.attempt(access)?),
        PipelineRequest::Decrypt(Ok(req)) => PipelineDone::Decrypted(req.attempt(access)?),
        PipelineRequest::ReEncrypt(Ok(req)) => PipelineDone::ReEncrypted(req.attempt(access)?),
        PipelineRequest::Encrypt(Err(why))
        | PipelineRequest::Decrypt(Err(why))
        | PipelineRequest::ReEncrypt(Err(why)) => {
            return Err(why.clone());
        }
    };
    ctx.rests_on(reading);
    Ok((done, reading.sequence()))
}

struct Outline {
    operation: Operation,
    keys: Keys,
    bytes: usize,
    read: ReadOptions,
}

impl Outline {
    fn of<U: KeyUse>(req: &Result<U, Error>) -> Self {
        let operation = U::OPERATION;
        match req {
            Ok(req) => {
                Outline { operation, keys: req.keys(), bytes: req.bytes() + req.context_bytes(), read: read_of(req) }
            }
            Err(_) => Outline { operation, keys: Keys::default(), bytes: 0, read: ReadOptions::default() },
        }
    }
}

fn read_of<U: KeyUse>(req: &U) -> ReadOptions {
    req.read()
}

impl PipelineRequest {
    fn outline(&self) -> Outline {
        match self {
            PipelineRequest::Encrypt(req) => Outline::of(req),
            PipelineRequest::Decrypt(req) => Outline::of(req),
            PipelineRequest::ReEncrypt(req) => Outline::of(req),
        }
    }

    /// The parse error, if there is one.
    fn refused(&self) -> Option<Error> {
        match self {
            PipelineRequest::Encrypt(req) => req.as_ref().err().cloned(),
            PipelineRequest::Decrypt(req) => req.as_ref().err().cloned(),
            PipelineRequest::ReEncrypt(req) => req.as_ref().err().cloned(),
        }
    }
}

impl Group {
    fn of(item: Item, read: ReadOptions) -> Self {
        Group { items: VecDeque::from([item]), read, limit: Err(UnavailableReason::Overloaded.into()), readings: 0 }
    }

    /// How many items are computed in one batch, at least one. Only one if its answer became too old before: a larger batch could be late
    /// again, and each attempt is recorded in the audit log.
    fn together(&self) -> usize {
        if self.items.front().is_some_and(|first| first.times > 0) {
            return 1;
        }
        let mut bytes = 0;
        let fits = |item: &&Item| {
            let fits = bytes < BYTES_TOGETHER;
            bytes += item.bytes;
            fits
        };
        self.items.iter().take(ITEMS_TOGETHER).take_while(fits).count()
    }
}

impl<S> Answers<S>
where
    S: Stream<Item = Result<PipelineItem, Error>>,
{
    /// Receives the items that have arrived, as far as the limits allow. Their read index rounds begin afterwards.
    fn take_in(&mut self, cx: &mut Context<'_>) {
        if self.items.is_some() && self.stopping.poll_unpin(cx).is_ready() {
            return self.end_with(UnavailableReason::Stopping.into());
        }
        let mut arrival = None;
        while !self.room.is_full() {
            let Some(items) = &mut self.items else { break };
            match items.poll_next_unpin(cx) {
                Poll::Ready(Some(Ok(item))) => {
                    let arrival = *arrival.get_or_insert_with(|| self.service.arrival());
                    self.begin(item, arrival);
                }
                Poll::Ready(Some(Err(why))) => self.end_with(why),
                Poll::Ready(None) => self.items = None,
                Poll::Pending => break,
            }
        }
    }

    /// Begins one read index round for all items that have arrived, once earlier ones are answered: a round costs the
    /// same for one item and for many.
    fn read_together(&mut self, cx: &mut Context<'_>) {
        let busy = !self.reading.is_empty() || !self.read.is_empty() || self.answering.is_some();
        let come: usize = self.come.iter().map(|group| group.items.len()).sum();
        let more = self.items.is_some() && !self.room.is_full();
        if !busy && come > 0 && self.gather.is_over(come, more, cx) {
            std::mem::take(&mut self.come).into_iter().for_each(|group| self.begin_reading(group));
        }
    }

    fn begin_reading(&self, group: Group) {
        self.reading.push(Box::pin(self.service.clone().read_group(group)));
    }

    /// From here on the item has an audit record, even if the stream ends before the item is computed.
    fn begin(&mut self, PipelineItem { id, req }: PipelineItem, arrival: Arrival) {
        let (read, item) = self.item(id, Box::new(req), 0, arrival.came);
        self.room.take(item.bytes);
        self.join(read, item, arrival);
    }

    fn item(&self, id: u64, req: Box<PipelineRequest>, times: usize, came: Duration) -> (ReadOptions, Item) {
        let Outline { operation, keys, bytes, read } = req.outline();
        let ctx = Box::new(self.service.stream_item_ctx(&self.caller, operation, came));
        ctx.is_about(keys);
        (read, Item { id, req, ctx, bytes, times })
    }

    /// Items that ask for the same freshness share a read view; items refused without one do not wait.
    fn join(&mut self, read: ReadOptions, item: Item, arrival: Arrival) {
        if let Err(why) = arrival.may_begin(&item.ctx, &item.req) {
            return self.refuse(why, read, item);
        }
        match self.come.last_mut() {
            Some(group) if group.read == read => group.items.push_back(item),
            Some(_) | None => self.come.push(Group::of(item, read)),
        }
    }

    /// Items refused for the same reason are recorded together.
    fn refuse(&mut self, why: Error, read: ReadOptions, item: Item) {
        match self.read.back_mut() {
            Some(group) if group.limit.as_ref().err() == Some(&why) => group.items.push_back(item),
            Some(_) | None => self.read.push_back(Group { limit: Err(why), ..Group::of(item, read) }),
        }
    }

    /// Accepts no more input. The caller receives the first error.
    fn end_with(&mut self, why: Error) {
        self.items = None;
        self.end.get_or_insert(why);
    }

    /// Continues with the next group. None if no progress is possible now.
    fn answer_next(&mut self, cx: &mut Context<'_>) -> Option<()> {
        while let Poll::Ready(Some(group)) = self.reading.poll_next_unpin(cx) {
            self.read.push_back(group);
        }
        if self.answering.is_none() {
            let mut group = self.read.pop_front()?;
            let old = group.limit.as_ref().is_ok_and(|limit| !self.service.within(*limit));
            if old && group.readings < ATTEMPTS_MAX {
                self.begin_reading(group);
                return Some(());
            }
            if old {
                group.limit = Err(UnavailableReason::Overloaded.into());
            }
            self.answering = Some(Box::pin(self.service.clone().answer_some(self.caller.clone(), group)));
        }
        let Poll::Ready((through, mut rest)) = self.answering.as_mut()?.poll_unpin(cx) else { return None };
        self.answering = None;
        self.done.extend(through);
        if !rest.items.is_empty() {
            // The group has made progress, so its remaining items get the full number of read attempts again.
            rest.readings = 0;
            self.read.push_front(rest);
        }
        Some(())
    }

    /// The answer, if it may still be sent. An answer that became too old is computed again.
    fn hand_over(&mut self, through: Through) -> Option<PipelineAnswer> {
        let Through { id, req, bytes, times, made } = through;
        let last = made.overtaken();
        if times < ATTEMPTS_MAX && matches!(last.overtaken, Some(UnavailableReason::Overloaded)) {
            let arrival = self.service.arrival();
            let (read, item) = self.item(id, req, times, arrival.came);
            self.join(read, item, arrival);
            return None;
        }
        self.room.give_back(bytes);
        let operation = made.ctx.operation();
        let outcome = made.hand_over(last);
        if matches!(outcome.look(), Err(Error::Denied)) && self.service.shuts_out(&self.caller) {
            self.end_with(Error::Denied);
        }
        Some(PipelineAnswer { id, operation, outcome })
    }
}

impl<S> Stream for Answers<S>
where
    S: Stream<Item = Result<PipelineItem, Error>>,
{
    type Item = Result<PipelineAnswer, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            while let Some(through) = this.done.pop_front() {
                if let Some(answer) = this.hand_over(through) {
                    if this.room.is_empty() {
                        this.read_at.rest();
                    }
                    this.given = true;
                    return Poll::Ready(Some(Ok(answer)));
                }
            }
            this.take_in(cx);
            this.read_together(cx);
            if this.answer_next(cx).is_none() {
                if !std::mem::take(&mut this.given) || this.room.is_empty() {
                    // The stream waits for input, not for the caller to read answers.
                    this.read_at.rest();
                }
                let over = this.items.is_none() && this.room.is_empty();
                return if over { Poll::Ready(this.end.take().map(Err)) } else { Poll::Pending };
            }
        }
    }
}
