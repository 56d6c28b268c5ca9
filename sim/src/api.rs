//! The simulator's API: a thin adapter, like the gRPC one, that creates a request context, calls the service and closes
//! the context. It also simulates the path between client and node: latency, lost responses and timeouts.

mod chunks;
mod stream;

pub use chunks::{ChunkLine, ChunkRequest, Heard};
pub use stream::{ItemVisited, Line};

use crate::dice::Dice;
use crate::history::Moment;
use crate::invariants::Invariant;
use crate::invariants::audit::Answered;
use crate::papers::Guest;
use crate::scene::Scene;
use crate::test_cluster::{Life, TestCluster};
use claviger_core::audit::OutcomeWord;
use claviger_core::ciphertext::StreamHeader;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use claviger_env::disk::BoxFuture;
use claviger_server::service::{Audited, PipelineDone, RequestContext};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// An operator's timeout. It is long because a leader transfer takes time.
const PATIENCE: Duration = Duration::from_secs(60);
/// How often an operator polls for the effect of a request.
pub const LOOK: Duration = Duration::from_millis(500);

/// The result of one call to one node.
pub struct Visited<T> {
    /// The node that was called.
    pub node: NodeId,
    /// When the node received the request, if it did.
    pub received: Option<Moment>,
    /// When the node sent its response, if it did.
    pub handed: Option<Moment>,
    /// The response. `None` if it was lost or late, or if the node crashed first.
    pub answer: Option<Result<T, Error>>,
    /// True if the node returned success, even if the response was then lost.
    pub served: bool,
}

/// One call to a node, through the service that all APIs share.
pub struct Errand<'a> {
    /// The cluster.
    pub cluster: &'a Arc<TestCluster>,
    /// The caller.
    pub guest: &'a Guest,
    /// The operation, as it is authorized and audited.
    pub operation: Operation,
    /// How long the caller waits for the response.
    pub patience: Duration,
    /// The caller's generator. It decides latency and lost responses.
    pub dice: &'a Dice,
}

impl<'a> Errand<'a> {
    /// A call by the root operator.
    pub fn of_root(scene: &'a Scene, operation: Operation, dice: &'a Dice) -> Errand<'a> {
        Errand { cluster: &scene.cluster, guest: &scene.root, operation, patience: PATIENCE, dice }
    }
}

impl Errand<'_> {
    /// Runs `handler` on `node`.
    pub async fn run<T, F>(&self, node: NodeId, req: F) -> Visited<T>
    where
        T: Send + 'static,
        F: for<'v> FnOnce(Life, &'v RequestContext) -> BoxFuture<'v, Result<T, Error>> + Send + 'static,
    {
        self.run_items(node, req, |_| Vec::new()).await
    }

    /// Like [`ApiCall::run`], for a batch. `item_outcomes` lists the outcomes that the audit log must contain.
    pub async fn run_items<T, F>(&self, node: NodeId, req: F, items: ItemsOf<T>) -> Visited<T>
    where
        T: Send + 'static,
        F: for<'v> FnOnce(Life, &'v RequestContext) -> BoxFuture<'v, Result<T, Error>> + Send + 'static,
    {
        let nothing = Visited { node, received: None, handed: None, answer: None, served: false };
        tokio::time::sleep(self.hop()).await;
        let Some(life) = self.cluster.life(node) else { return nothing };
        let received = self.cluster.trace.moment();
        let visiting = ctx(self.cluster.clone(), life.clone(), self.guest.clone(), self.operation, req, items);
        let mut visiting = life.context.spawn(visiting);
        let visited = tokio::time::timeout(self.patience, &mut visiting).await;
        let nothing = Visited { received: Some(received), ..nothing };
        match visited {
            Ok(Ok((handed, answer))) => {
                let served = answer.is_ok();
                tokio::time::sleep(self.hop()).await;
                let lost = self.dice.once_in(self.cluster.plan.answer_lost_once_in);
                let answer = if lost { None } else { Some(answer) };
                Visited { handed: Some(handed), answer, served, ..nothing }
            }
            Ok(Err(_)) => nothing,
            // The caller timed out and cancels, so the node drops the request.
            Err(_) => {
                visiting.abort();
                nothing
            }
        }
    }

    /// Opens a pipeline stream to `node`. `on_response` runs on the node for each successful item, at the moment the
    /// response is sent. Returns `None` if the node is down.
    pub async fn open<L>(&self, node: NodeId, look: L) -> Option<Line>
    where
        L: Fn(&Life, u64, &PipelineDone) + Send + 'static,
    {
        tokio::time::sleep(self.hop()).await;
        let life = self.cluster.life(node)?;
        let (asks, frames) = mpsc::unbounded_channel();
        let (heard, answers) = mpsc::unbounded_channel();
        let serving = stream::serve(self.cluster.clone(), life.clone(), self.guest.clone(), (frames, heard), look);
        let serving = life.context.spawn(serving);
        Some(Line { asks, answers, serving })
    }

    /// Opens a chunk stream to `node`. If it encrypts, `on_header` runs on the node when the stream starts. Returns
    /// `None` if the node is down.
    pub async fn open_chunks<L>(&self, node: NodeId, req: ChunkRequest, look: L) -> Option<ChunkLine>
    where
        L: Fn(&Life, &StreamHeader) + Send + 'static,
    {
        tokio::time::sleep(self.hop()).await;
        let life = self.cluster.life(node)?;
        let (pieces, frames) = mpsc::unbounded_channel();
        let (hears, heard) = mpsc::unbounded_channel();
        let host = (self.cluster.clone(), life.clone(), self.guest.clone());
        let serving = life.context.spawn(chunks::serve(host, req, (frames, hears), look));
        Some(ChunkLine { pieces, heard, serving })
    }

    /// A random one-way latency between client and node.
    pub fn hop(&self) -> Duration {
        Duration::from_micros(self.dice.roll(100..3_000))
    }
}

/// Returns, for each item of a batch response, the operation that it is audited as, and its outcome.
type ItemsOf<T> = fn(&T) -> Vec<(Operation, OutcomeWord)>;

async fn ctx<T, F>(
    cluster: Arc<TestCluster>,
    life: Life,
    guest: Guest,
    operation: Operation,
    req: F,
    items: ItemsOf<T>,
) -> (Moment, Result<T, Error>)
where
    F: for<'v> FnOnce(Life, &'v RequestContext) -> BoxFuture<'v, Result<T, Error>>,
{
    let next = life.node.next_audit_record();
    let ctx = life.node.service().ctx(Some(&guest.der), operation);
    let answer = match ctx.known() {
        Ok(ctx) => req(life.clone(), ctx).await,
        Err(why) => Err(why),
    };
    if let Err(Error::Internal(cause)) = &answer {
        cluster
            .board
            .broke(Invariant::Sound, format!("node {} fails {operation:?} with an internal error: {cause}", life.id));
    }
    let answer = paged(&cluster, &life, &guest, (operation, next), ctx.close(answer).await);
    if let Ok(answer) = &answer {
        items_paged(&cluster, &life, &guest, next, &items(answer));
    }
    (cluster.trace.moment(), answer)
}

/// Checks, at the moment a response is sent, that the audit log has its record. `call` holds the operation, and the
/// number of the next audit record when the call began. If the audit log cannot be written, sealing succeeds without a
/// record, and all other calls are refused.
fn paged<T>(
    cluster: &TestCluster,
    life: &Life,
    guest: &Guest,
    asked: (Operation, u64),
    audited: Audited<Result<T, Error>>,
) -> Result<T, Error> {
    let ((operation, next), written) = (asked, audited.written());
    let answer = audited.into_inner();
    let seals = matches!(operation, Operation::SealNode | Operation::SealAll);
    let unwritten = seals && life.node.audit_log_failed();
    if unwritten || matches!(answer, Err(Error::Unavailable(UnavailableReason::AuditLogFull))) {
        return answer;
    }
    cluster.board.expect(Invariant::Audit, says_the_same(&answer, written), || {
        format!(
            "node {} answers {operation:?} with {}, but its audit record says {written}",
            life.id,
            OutcomeWord::of(&answer)
        )
    });
    cluster.audit.answered(&handed(cluster, life, guest, operation, written), &life.node.audit_records_from(next));
    answer
}

/// True if the response matches its audit record. A response that grew too old after its record was written, or whose
/// node was sealed since, is replaced by an error. That counts as a match.
fn says_the_same<T>(answer: &Result<T, Error>, written: OutcomeWord) -> bool {
    let overtaken =
        matches!(answer, Err(Error::Unavailable(UnavailableReason::Overloaded | UnavailableReason::Sealed)));
    overtaken || OutcomeWord::of(answer) == written
}

/// Checks that every item has an audit record. Items with the same operation and outcome may share one record, which
/// counts them.
fn items_paged(cluster: &TestCluster, life: &Life, guest: &Guest, next: u64, items: &[(Operation, OutcomeWord)]) {
    let pages = life.node.audit_records_from(next);
    for (nth, (operation, outcome)) in items.iter().enumerate() {
        let alike = |of: &[(Operation, OutcomeWord)]| of.iter().filter(|one| **one == (*operation, *outcome)).count();
        if alike(&items[..nth]) == 0 {
            let count = alike(items) as u64;
            cluster.audit.items_answered(&handed(cluster, life, guest, *operation, *outcome), count, &pages);
        }
    }
}

fn handed<'a>(
    cluster: &TestCluster,
    life: &Life,
    guest: &'a Guest,
    operation: Operation,
    outcome: OutcomeWord,
) -> Answered<'a> {
    let (caller, strict, at) = (&guest.identity, cluster.plan.strict_audit, cluster.trace.elapsed());
    Answered { node: life.id, life: life.number, caller, operation, outcome, strict, at }
}
