//! The API for pipeline streams. It feeds the caller's items into the service, and checks each response like that of a
//! single call, at the moment it is sent.

use super::paged;
use crate::history::Moment;
use crate::invariants::Invariant;
use crate::papers::Guest;
use crate::test_cluster::{Life, TestCluster};
use claviger_core::error::Error;
use claviger_core::policy::Operation;
use claviger_server::service::{Pipeline, PipelineAnswer, PipelineDone, PipelineItem, PipelineRequest};
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::task::JoinHandle;

/// The caller's end of an open pipeline stream. Dropping it half-closes the stream.
pub struct Line {
    /// Sends items to the node. Each has its own id.
    pub asks: UnboundedSender<PipelineItem>,
    /// Receives the responses, in any order.
    pub answers: UnboundedReceiver<ItemVisited>,
    pub(super) serving: JoinHandle<()>,
}

impl Line {
    /// Breaks the connection. The node drops the work in progress.
    pub fn break_off(self) {
        self.serving.abort();
    }
}

/// The result of one item of a pipeline.
pub struct ItemVisited {
    /// The item's id.
    pub id: u64,
    /// When the node received the item.
    pub received: Moment,
    /// When the node sent its response.
    pub handed: Moment,
    /// The response, and the revision that it was computed from.
    pub answer: Result<(PipelineDone, u64), Error>,
}

/// Items that the node has received but not answered. Each has its arrival time, its operation, and the number of the
/// next audit record at that time.
#[derive(Default)]
struct Taken(Mutex<BTreeMap<u64, (Moment, Operation, u64)>>);

type Ends = (UnboundedReceiver<PipelineItem>, UnboundedSender<ItemVisited>);

/// Serves one stream on a node until the caller disconnects or the node ends it.
pub(super) async fn serve<L>(cluster: Arc<TestCluster>, life: Life, guest: Guest, (frames, heard): Ends, look: L)
where
    L: Fn(&Life, u64, &PipelineDone) + Send + 'static,
{
    let Ok(pipeline) = open(&cluster, &life, &guest).await else { return };
    let taken = Arc::new(Taken::default());
    let items = items(cluster.clone(), life.clone(), frames, taken.clone());
    let mut answers = life.node.service().pipeline(pipeline, items);
    while let Some(Ok(PipelineAnswer { id, outcome, .. })) = answers.next().await {
        let Some((received, operation, next)) = taken.0.lock().remove(&id) else { continue };
        // Each item has its own audit record, like any other call.
        let answer = paged(&cluster, &life, &guest, (operation, next), outcome);
        if let Err(Error::Internal(cause)) = &answer {
            cluster.board.broke(
                Invariant::Sound,
                format!("node {} fails {operation:?} with an internal error: {cause}", life.id),
            );
        }
        if let Ok((done, _)) = &answer {
            look(&life, id, done);
        }
        let visited = ItemVisited { id, received, handed: cluster.trace.moment(), answer };
        if heard.send(visited).is_err() {
            return;
        }
    }
}

async fn open(cluster: &TestCluster, life: &Life, guest: &Guest) -> Result<Pipeline, Error> {
    let (next, service) = (life.node.next_audit_record(), life.node.service());
    let ctx = service.ctx(Some(&guest.der), Operation::Pipeline);
    let answer = match ctx.known() {
        Ok(ctx) => service.open_pipeline(ctx, ()).await,
        Err(why) => Err(why),
    };
    paged(cluster, life, guest, (Operation::Pipeline, next), ctx.close(answer).await)
}

/// Turns the caller's items into a stream, and records when the node reads each.
fn items(
    cluster: Arc<TestCluster>,
    life: Life,
    frames: UnboundedReceiver<PipelineItem>,
    taken: Arc<Taken>,
) -> impl Stream<Item = Result<PipelineItem, Error>> + Send {
    stream::unfold(frames, move |mut frames| {
        let (cluster, life, taken) = (cluster.clone(), life.clone(), taken.clone());
        async move {
            let item = frames.recv().await?;
            let operation = match &item.req {
                PipelineRequest::Encrypt(_) => Operation::Encrypt,
                PipelineRequest::Decrypt(_) => Operation::Decrypt,
                PipelineRequest::ReEncrypt(_) => Operation::ReEncrypt,
            };
            let noted = (cluster.trace.moment(), operation, life.node.next_audit_record());
            taken.0.lock().insert(item.id, noted);
            Some((Ok(item), frames))
        }
    })
}
