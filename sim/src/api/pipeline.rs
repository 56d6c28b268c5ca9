//! The API for pipeline streams. It feeds the caller's items into the service, and checks each response like that of a
//! single call, at the moment it is sent.

use super::check_response_audited;
use crate::cluster::{SimCluster, SimProcess};
use crate::credentials::SimPrincipal;
use crate::history::Timestamp;
use crate::invariants::Invariant;
use claviger_core::error::Error;
use claviger_core::policy::Operation;
use claviger_server::service::{PipelineItem, PipelineItemAnswer, PipelineOutput, PipelinePermit, PipelineRequest};
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::task::JoinHandle;

/// The caller's end of an open pipeline stream. Dropping it half-closes the stream.
pub struct PipelineConnection {
    /// Sends items to the node. Each has its own id.
    pub requests: UnboundedSender<PipelineItem>,
    /// Receives the responses, in any order.
    pub responses: UnboundedReceiver<PipelineItemResult>,
    pub(super) server_task: JoinHandle<()>,
}

impl PipelineConnection {
    /// Breaks the connection. The node drops the work in progress.
    pub fn disconnect(self) {
        self.server_task.abort();
    }
}

/// The result of one item of a pipeline.
pub struct PipelineItemResult {
    /// The item's id.
    pub id: u64,
    /// When the node received the item.
    pub received: Timestamp,
    /// When the node sent its response.
    pub responded: Timestamp,
    /// The response, and the revision that it was computed from.
    pub answer: Result<(PipelineOutput, u64), Error>,
}

/// Items that the node has received but not answered. Each has its arrival time, its operation, and the number of the
/// next audit record at that time.
#[derive(Default)]
struct InFlightItems(Mutex<BTreeMap<u64, (Timestamp, Operation, u64)>>);

type PipelineChannels = (UnboundedReceiver<PipelineItem>, UnboundedSender<PipelineItemResult>);

/// Serves one stream on a node until the caller disconnects or the node ends it.
pub(super) async fn serve_pipeline_stream<L>(
    cluster: Arc<SimCluster>,
    process: SimProcess,
    principal: SimPrincipal,
    (frames, sender): PipelineChannels,
    on_response: L,
) where
    L: Fn(&SimProcess, u64, &PipelineOutput) + Send + 'static,
{
    let Ok(pipeline) = open_pipeline_and_check_audit(&cluster, &process, &principal).await else { return };
    let in_flight = Arc::new(InFlightItems::default());
    let items = item_stream_recording_arrivals(cluster.clone(), process.clone(), frames, in_flight.clone());
    let mut answers = process.node.service().run_pipeline(pipeline, items);
    while let Some(Ok(PipelineItemAnswer { id, outcome, .. })) = answers.next().await {
        let Some((received, operation, first_record)) = in_flight.0.lock().remove(&id) else { continue };
        // Each item has its own audit record, like any other call.
        let answer = check_response_audited(&cluster, &process, &principal, (operation, first_record), outcome);
        if let Err(Error::Internal(cause)) = &answer {
            cluster.violations.report(
                Invariant::NoNodeFailure,
                format!("node {} fails {operation:?} with an internal error: {cause}", process.id),
            );
        }
        if let Ok((done, _)) = &answer {
            on_response(&process, id, done);
        }
        let answer = answer.map(|(output, revision)| (output, revision.0));
        let result = PipelineItemResult { id, received, responded: cluster.trace.next_unique_timestamp(), answer };
        if sender.send(result).is_err() {
            return;
        }
    }
}

async fn open_pipeline_and_check_audit(
    cluster: &SimCluster,
    process: &SimProcess,
    principal: &SimPrincipal,
) -> Result<PipelinePermit, Error> {
    let (first_record, service) = (process.node.next_audit_record_number(), process.node.service());
    let ctx = principal.begin_request(service, Operation::Pipeline).await?;
    let answer = match ctx.authenticated() {
        Ok(ctx) => service.authorize_pipeline(ctx).await,
        Err(error) => Err(error),
    };
    check_response_audited(
        cluster,
        process,
        principal,
        (Operation::Pipeline, first_record),
        ctx.audit_answer(answer).await,
    )
}

/// Turns the caller's items into a stream, and records when the node reads each.
fn item_stream_recording_arrivals(
    cluster: Arc<SimCluster>,
    process: SimProcess,
    frames: UnboundedReceiver<PipelineItem>,
    in_flight: Arc<InFlightItems>,
) -> impl Stream<Item = Result<PipelineItem, Error>> + Send {
    stream::unfold(frames, move |mut frames| {
        let (cluster, process, in_flight) = (cluster.clone(), process.clone(), in_flight.clone());
        async move {
            let item = frames.recv().await?;
            let operation = match &item.req {
                PipelineRequest::Encrypt(_) => Operation::Encrypt,
                PipelineRequest::Decrypt(_) => Operation::Decrypt,
                PipelineRequest::ReEncrypt(_) => Operation::ReEncrypt,
            };
            let arrival = (cluster.trace.next_unique_timestamp(), operation, process.node.next_audit_record_number());
            in_flight.0.lock().insert(item.id, arrival);
            Some((Ok(item), frames))
        }
    })
}
