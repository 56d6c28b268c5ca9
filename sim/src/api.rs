//! The simulator's API: a thin adapter, like the gRPC one, that creates a request context, calls the service and closes
//! the context. It also simulates the path between client and node: latency, lost responses and timeouts.

mod chunks;
mod pipeline;
mod retry;

pub use chunks::{ChunkConnection, ChunkEvent, ChunkStreamRequest};
pub use pipeline::{PipelineConnection, PipelineItemResult};

use crate::cluster::{SimCluster, SimProcess};
use crate::credentials::SimPrincipal;
use crate::history::Timestamp;
use crate::invariants::Invariant;
use crate::invariants::audit::AuditedResponse;
use crate::prng::Prng;
use crate::simulation::Simulation;
use claviger_core::audit::OutcomeCode;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::keys::ciphertext::StreamHeader;
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use claviger_env::disk::BoxFuture;
use claviger_server::service::{Audited, PipelineOutput, RequestContext};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// An operator's timeout. It is long because a leader transfer takes time.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(60);
/// How often an operator polls for the effect of a request.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The result of one call to one node.
pub struct CallResult<T> {
    /// The node that was called.
    pub node: NodeId,
    /// When the node received the request, if it did.
    pub received: Option<Timestamp>,
    /// When the node sent its response, if it did.
    pub responded: Option<Timestamp>,
    /// The response. `None` if it was lost or late, or if the node crashed first.
    pub answer: Option<Result<T, Error>>,
    /// True if the node returned success, even if the response was then lost.
    pub served: bool,
}

/// One call to a node, through the service that all APIs share.
pub struct ApiCall<'a> {
    /// The cluster.
    pub cluster: &'a Arc<SimCluster>,
    /// The caller.
    pub principal: &'a SimPrincipal,
    /// The operation, as it is authorized and audited.
    pub operation: Operation,
    /// How long the caller waits for the response.
    pub timeout: Duration,
    /// The caller's generator. It decides latency and lost responses.
    pub prng: &'a Prng,
}

impl<'a> ApiCall<'a> {
    /// A call by the root operator.
    pub fn as_root(sim: &'a Simulation, operation: Operation, prng: &'a Prng) -> ApiCall<'a> {
        ApiCall { cluster: &sim.cluster, principal: &sim.root, operation, timeout: OPERATOR_TIMEOUT, prng }
    }
}

impl ApiCall<'_> {
    /// Runs `handler` on `node`.
    pub async fn run_on_node<T, F>(&self, node: NodeId, handler: F) -> CallResult<T>
    where
        T: Send + 'static,
        F: for<'v> FnOnce(SimProcess, &'v RequestContext) -> BoxFuture<'v, Result<T, Error>> + Send + 'static,
    {
        self.run_batch_on_node(node, handler, |_| Vec::new()).await
    }

    /// Like [`ApiCall::run_on_node`], for a use of a key. The audit record must have the answer's `key_version`.
    pub async fn run_key_use_on_node<T, F>(
        &self,
        node: NodeId,
        handler: F,
        key_version: impl Fn(&T) -> u32,
    ) -> CallResult<T>
    where
        T: Send + 'static,
        F: for<'v> FnOnce(SimProcess, &'v RequestContext) -> BoxFuture<'v, Result<T, Error>> + Send + 'static,
    {
        let before = self.cluster.running_process(node).filter(SimProcess::supports_teams);
        let before = before.map(|process| (process.incarnation, process.node.next_audit_record_number()));
        let result = self.run_on_node(node, handler).await;
        if let (Some((incarnation, first_record)), Some(Ok(answer))) = (before, &result.answer)
            && let Some(process) = self.cluster.running_process(node).filter(|now| now.incarnation == incarnation)
        {
            self.cluster.audit.check_record_has_key_version(
                &build_audited_response(self.cluster, &process, self.principal, self.operation, OutcomeCode::Ok),
                key_version(answer),
                &process.node.audit_records_from(first_record),
            );
        }
        result
    }

    /// Like [`ApiCall::run_on_node`], for a batch. `batch_item_outcomes_as_text` lists the outcomes that the audit log must contain.
    pub async fn run_batch_on_node<T, F>(
        &self,
        node: NodeId,
        handler: F,
        item_outcomes: ItemOutcomesFn<T>,
    ) -> CallResult<T>
    where
        T: Send + 'static,
        F: for<'v> FnOnce(SimProcess, &'v RequestContext) -> BoxFuture<'v, Result<T, Error>> + Send + 'static,
    {
        let no_response = CallResult { node, received: None, responded: None, answer: None, served: false };
        tokio::time::sleep(self.random_latency()).await;
        let Some(process) = self.cluster.running_process(node) else { return no_response };
        let received = self.cluster.trace.next_unique_timestamp();
        let task = serve_request_and_check_audit(
            self.cluster.clone(),
            process.clone(),
            self.principal.clone(),
            self.operation,
            handler,
            item_outcomes,
        );
        let mut task = process.context.spawn(task);
        let result = tokio::time::timeout(self.timeout, &mut task).await;
        let no_response = CallResult { received: Some(received), ..no_response };
        match result {
            Ok(Ok((responded, answer))) => {
                let served = answer.is_ok();
                tokio::time::sleep(self.random_latency()).await;
                let lost = self.prng.is_true_once_in(self.cluster.plan.answer_lost_once_in);
                let answer = if lost { None } else { Some(answer) };
                CallResult { responded: Some(responded), answer, served, ..no_response }
            }
            Ok(Err(_)) => no_response,
            // The caller timed out and cancels, so the node drops the request.
            Err(_) => {
                task.abort();
                no_response
            }
        }
    }

    /// Opens a pipeline stream to `node`. `on_response` runs on the node for each successful item, at the moment the
    /// response is sent. Returns `None` if the node is down.
    pub async fn open_pipeline<L>(&self, node: NodeId, on_response: L) -> Option<PipelineConnection>
    where
        L: Fn(&SimProcess, u64, &PipelineOutput) + Send + 'static,
    {
        tokio::time::sleep(self.random_latency()).await;
        let process = self.cluster.running_process(node)?;
        let (requests, frames) = mpsc::unbounded_channel();
        let (sender, responses) = mpsc::unbounded_channel();
        let server_task = pipeline::serve_pipeline_stream(
            self.cluster.clone(),
            process.clone(),
            self.principal.clone(),
            (frames, sender),
            on_response,
        );
        let server_task = process.context.spawn(server_task);
        Some(PipelineConnection { requests, responses, server_task })
    }

    /// Opens a chunk stream to `node`. If it encrypts, `on_header` runs on the node when the stream starts. Returns
    /// `None` if the node is down.
    pub async fn open_chunk_stream<L>(
        &self,
        node: NodeId,
        request: ChunkStreamRequest,
        on_header: L,
    ) -> Option<ChunkConnection>
    where
        L: Fn(&SimProcess, &StreamHeader) + Send + 'static,
    {
        tokio::time::sleep(self.random_latency()).await;
        let process = self.cluster.running_process(node)?;
        let (pieces, frames) = mpsc::unbounded_channel();
        let (sender, events) = mpsc::unbounded_channel();
        let stream_context = (self.cluster.clone(), process.clone(), self.principal.clone());
        let server_task =
            process.context.spawn(chunks::serve_chunk_stream(stream_context, request, (frames, sender), on_header));
        Some(ChunkConnection { pieces, events, server_task })
    }

    /// A random one-way latency between client and node.
    pub fn random_latency(&self) -> Duration {
        Duration::from_micros(self.prng.in_range(100..3_000))
    }
}

/// Returns, for each item of a batch response, the operation that it is audited as, and its outcome.
type ItemOutcomesFn<T> = fn(&T) -> Vec<(Operation, OutcomeCode)>;

async fn serve_request_and_check_audit<T, F>(
    cluster: Arc<SimCluster>,
    process: SimProcess,
    principal: SimPrincipal,
    operation: Operation,
    handler: F,
    item_outcomes: ItemOutcomesFn<T>,
) -> (Timestamp, Result<T, Error>)
where
    F: for<'v> FnOnce(SimProcess, &'v RequestContext) -> BoxFuture<'v, Result<T, Error>>,
{
    let first_record = process.node.next_audit_record_number();
    let ctx = match principal.begin_request(process.node.service(), operation).await {
        Ok(ctx) => ctx,
        Err(error) => return (cluster.trace.next_unique_timestamp(), Err(error)),
    };
    let answer = match ctx.authenticated() {
        Ok(ctx) => handler(process.clone(), ctx).await,
        Err(error) => Err(error),
    };
    if let Err(Error::Internal(cause)) = &answer {
        cluster.violations.report(
            Invariant::NoNodeFailure,
            format!("node {} fails {operation:?} with an internal error: {cause}", process.id),
        );
    }
    let answer = check_response_audited(
        &cluster,
        &process,
        &principal,
        (operation, first_record),
        ctx.audit_answer(answer).await,
    );
    if let Ok(answer) = &answer {
        check_items_audited(&cluster, &process, &principal, first_record, &item_outcomes(answer));
    }
    (cluster.trace.next_unique_timestamp(), answer)
}

/// Checks, at the moment a response is sent, that the audit log has its record. `call` holds the operation, and the
/// number of the next audit record when the call began. If the audit log cannot be written, sealing succeeds without a
/// record, and all other calls are refused.
fn check_response_audited<T>(
    cluster: &SimCluster,
    process: &SimProcess,
    principal: &SimPrincipal,
    call: (Operation, u64),
    audited: Audited<Result<T, Error>>,
) -> Result<T, Error> {
    let ((operation, first_record), written) = (call, audited.recorded_outcome());
    let answer = audited.into_inner();
    let seals = matches!(operation, Operation::SealNode | Operation::SealAll);
    let unwritten = seals && process.node.is_audit_log_unwritable();
    if unwritten || matches!(answer, Err(Error::Unavailable(UnavailableReason::AuditLogFull))) {
        return answer;
    }
    cluster.violations.report_unless(Invariant::Audit, matches_audit_outcome(&answer, written), || {
        format!(
            "node {} answers {operation:?} with {}, but its audit record says {written}",
            process.id,
            OutcomeCode::from_result(&answer)
        )
    });
    cluster.audit.check_response_has_own_record(
        &build_audited_response(cluster, process, principal, operation, written),
        &process.node.audit_records_from(first_record),
    );
    answer
}

/// True if the response matches its audit record. A response that grew too old after its record was written, or whose
/// node was sealed since, is replaced by an error. So is a refusal of a cut-off node. That counts as a match.
fn matches_audit_outcome<T>(answer: &Result<T, Error>, written: OutcomeCode) -> bool {
    use UnavailableReason::{CutOff, Overloaded, Sealed};
    let is_withheld = matches!(answer, Err(Error::Unavailable(Overloaded | Sealed | CutOff)));
    is_withheld || OutcomeCode::from_result(answer) == written
}

/// Checks that every item has an audit record. Items with the same operation and outcome may share one record, which
/// counts them.
fn check_items_audited(
    cluster: &SimCluster,
    process: &SimProcess,
    principal: &SimPrincipal,
    first_record: u64,
    items: &[(Operation, OutcomeCode)],
) {
    let records = process.node.audit_records_from(first_record);
    for (nth, (operation, outcome)) in items.iter().enumerate() {
        let count_equal =
            |of: &[(Operation, OutcomeCode)]| of.iter().filter(|one| **one == (*operation, *outcome)).count();
        if count_equal(&items[..nth]) == 0 {
            let count = count_equal(items) as u64;
            cluster.audit.check_records_cover_response_items(
                &build_audited_response(cluster, process, principal, *operation, *outcome),
                count,
                &records,
            );
        }
    }
}

fn build_audited_response<'a>(
    cluster: &SimCluster,
    process: &SimProcess,
    principal: &'a SimPrincipal,
    operation: Operation,
    outcome: OutcomeCode,
) -> AuditedResponse<'a> {
    AuditedResponse {
        node: process.id,
        incarnation: process.incarnation,
        caller: &principal.id,
        address: principal.address,
        operation,
        outcome,
        strict: cluster.plan.strict_audit,
        at: cluster.trace.elapsed(),
    }
}
