//! A stream of items from one caller. Items that arrive together share one read view, taken after they arrived. Each
//! item is authorized, executed and audited on its own.
//!
//! Items are processed a few at a time, and only while gRPC asks for the next answer. So a caller that stops reading stops its stream,
//! and the stream never uses more than its limits allow. An answer that became too old before it was sent is computed again. No key is
//! held between two answers, except for the message keys of items that have waited for the HSM.

mod coalescer;
mod limits;
mod stream;

pub use self::limits::{PIPELINE_BYTES_MAX, PIPELINE_ITEMS_MAX};

use super::caller_access::CallerAccess;
use super::encryption::{DecryptRequest, EncryptRequest, KeyOperation, ReEncryptRequest};
use super::workers::{Freshness, compute_items_on_workers};
use crate::call_origin::CallOrigin;
use crate::key_cache::{DecryptOutput, EncryptOutput, HsmMessageKeys, ReEncryptOutput, WAITS_FOR_HSM};
use crate::service::auditing::items::AuditedKeys;
use crate::service::auditing::versions::VersionedOutput;
use crate::service::hsm::derivation::DERIVATION_WAIT;
use crate::service::request::context::{Audited, PendingResponse};
use crate::service::{AgeLimit, ReadOptions, ReadView, RequestContext, Service, check_seal_state_allows};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::Revision;
use claviger_core::policy::action::Pipeline as MayPipeline;
use claviger_core::policy::{Caller, Cluster, NodeSealState, Operation};
use claviger_env::disk::BoxFuture;
use claviger_env::runtime;
use futures_util::FutureExt;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// How long a caller may leave answers unread while the stream holds items, in milliseconds.
pub(crate) const ANSWERS_UNREAD_MS_MAX: u64 = 30_000;

/// Maximum number of items that are answered and audited in one batch.
pub(crate) const ITEMS_PER_BATCH_MAX: usize = 64;
/// A batch ends once its plaintexts and ciphertexts reach this many bytes, so that other callers get their turn.
const BYTES_PER_BATCH_MAX: usize = 256 << 10;

pub struct PipelineItem {
    /// Chosen by the caller. The item's answer has the same id.
    pub id: u64,
    pub req: PipelineRequest,
}

/// The request of one item. If it could not be parsed, it holds the parse error, and the item is answered and audited with that error.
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
pub type ItemOutcome = Audited<Result<(PipelineOutput, Revision), Error>>;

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
    /// How many times the item has been computed so far.
    attempts: usize,
}

/// Items that arrived together, in order.
struct ItemGroup {
    items: VecDeque<QueuedItem>,
    read: ReadOptions,
    /// The result of the read index round that the items share. If it is an error, each item is answered with that error.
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
    pending: PendingResponse<(PipelineOutput, Revision)>,
}

/// Items of one group that were computed together.
struct ComputedBatch {
    computed: Vec<ComputedItem>,
    /// The items that lack a message key from the HSM.
    needs_hsm: Option<ItemGroup>,
    /// The items that the batch had no room for.
    rest: ItemGroup,
}

impl Service {
    pub async fn authorize_pipeline(&self, ctx: &RequestContext) -> Result<PipelinePermit, Error> {
        let read_view = self.await_view_and_authorize_cluster_call::<MayPipeline>(ctx).await?;
        ctx.bind_answer_to_read_view(&read_view);
        Ok(PipelinePermit { caller: ctx.caller()?.clone(), origin: ctx.origin().clone() })
    }

    /// Ends all streams: no more input is accepted, items in flight are answered.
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
        group.limit = self.await_freshness_unless_cut_off(group.read, self.default_read_timeouts()).await;
        for item in &group.items {
            item.ctx.note_if_cut_off(&group.limit);
        }
        group
    }

    async fn await_message_keys(self: Arc<Self>, caller: Caller, group: ItemGroup) -> ItemGroup {
        // Fetch in a separate task, because a stream is not polled while its caller does not read. A fetch inside the stream would then
        // stall, along with other calls that wait for the same key.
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

    /// Computes the items on this thread, or on a worker thread if an item is slow.
    async fn compute_items(
        self: &Arc<Self>,
        caller: &Caller,
        group: &ItemGroup,
        items: Vec<QueuedItem>,
    ) -> (Vec<Result<(PipelineOutput, Revision), Error>>, Vec<QueuedItem>) {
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

        // Use a separate task. A stream is not polled while its caller does not read, so the stream itself must not hold a worker or the
        // keys.
        let service = self.clone();
        let caller = caller.clone();
        let hsm_keys = group.hsm_keys.clone();
        let freshness = Freshness { limit, read: group.read, continues_when_cut_off: true };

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

    /// Returns an error if the caller may no longer open pipelines. This is called after an item was refused. It uses this node's applied
    /// records, which are at least as new as the records that caused the refusal.
    fn pipeline_refusal(&self, caller: &Caller) -> Option<Error> {
        let view = self.ledger.view();
        let opened = self.seal.unsealed_keys().ok();
        self.authorizer.authorize::<MayPipeline>(caller, Cluster, &view, opened.as_deref()).err().filter(refuses_caller)
    }
}

/// Returns true for the errors of a caller that has lost its rights, or whose token must be checked again.
fn refuses_caller(error: &Error) -> bool {
    matches!(error, Error::Denied | Error::Unauthenticated(_) | Error::Unavailable(UnavailableReason::Contended))
}

/// The arrival time of items, and this node's seal state at that time. All items that are received together share one value.
#[derive(Clone, Copy)]
struct Arrival {
    /// When the items arrived, in boottime.
    arrived_at: Duration,
    seal: NodeSealState,
}

impl Arrival {
    /// Makes the checks that need no read view. They run before the item waits for a quorum, because the cluster might have no quorum. The
    /// seal state is checked again with the read view.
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
) -> Result<(PipelineOutput, Revision), Error> {
    let output = match req {
        PipelineRequest::Encrypt(Ok(req)) => PipelineOutput::Encrypted(req.execute(access)?),
        PipelineRequest::Decrypt(Ok(req)) => PipelineOutput::Decrypted(req.execute(access)?),
        PipelineRequest::ReEncrypt(Ok(_)) if read_view.age_limit().is_cut_off() => {
            return Err(UnavailableReason::NoQuorum.into());
        }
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

    /// Returns how many items to compute in the next batch, at least one. If an item's previous answer became too old to send, the item
    /// is computed alone. A larger batch could be too slow again, and each attempt is recorded in the audit log.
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
