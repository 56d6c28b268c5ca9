//! The client, and the path of every call: choose a node, send, check the outcome, then go on or stop.

use crate::channel::{Borrowed, Line};
use crate::config::{Config, Endpoint};
use crate::confirmation::{Signer, Unconfirmed};
use crate::dated::Dated;
use crate::error::{Attempt, Error, Why};
use crate::renewal::Renewed;
use crate::retry_state::RetryState;
use crate::shared_stream::SharedStream;
use bytes::Bytes;
use claviger_proto::v1::{
    GetClusterStatusRequest, GetClusterStatusResponse, ReadOptions, SealState, cluster_client::ClusterClient,
};
use std::future::Future;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status, transport::Channel};

/// The server's deadline is this much longer than ours, in milliseconds, so that ours ends first.
const GRACE_MS: u64 = 100;
/// Longest answer with the whole cluster config chain, in bytes. The chain grows by 360 bytes with each change of
/// members, slots and root keys. A client that cannot read it cannot open the cluster.
pub(crate) const PROOF_BYTES_MAX: usize = 256 << 20;

/// While a far node answers, the client checks this often whether a near one can answer again, in milliseconds.
const LOOK_NEAR_MS: u64 = 10_000;

/// A client of a cluster. Cheap to clone: clones share connections and the newest revision seen.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    /// The only node that may be asked. None: all of them.
    only: Option<usize>,
    signer: Option<Signer>,
}

struct Shared {
    lines: Vec<Line>,
    /// The first `near` of them are near nodes.
    near: usize,
    /// When the near nodes were last checked while a far one answered.
    looked_near: Mutex<Option<Instant>>,
    tls: Arc<Renewed>,
    /// The only URI in the caller's certificate.
    identity: String,
    deadline: Duration,
    connect: Duration,
    /// The newest revision in any answer.
    seen: AtomicU64,
    /// The node to ask first, usually the one that answered last.
    preferred: AtomicUsize,
    /// Random, so that many clients spread over the nodes.
    lot: usize,
    shared_stream: SharedStream,
}

/// Whether a call may be sent twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// A read, or a change with a request id. Two nodes may have it at once.
    Always,
    /// Only after the previous attempt has ended: the call is slow by nature, or two nodes would each begin something.
    InTurn,
    /// Only if it is certain that no node has done anything.
    Unsent,
}

impl Client {
    /// Reads the files, but does not connect yet. The files are read again before each new connection, so a renewed
    /// certificate needs no restart. The first call goes to a random near node, so that many clients spread over the
    /// nodes. Later calls go to the node that answered last. Far nodes are asked only while no near one answers.
    pub fn new(config: &Config) -> Result<Self, Error> {
        let lines: Vec<Line> = config.endpoints.as_slice().iter().cloned().map(Line::new).collect();
        let near = config.endpoints.near().len();
        let tls = Arc::new(Renewed::read_first(&config.files, config.domain.as_deref())?);
        let lot = usize::from(draw::<1>()[0]);
        let shared = Shared {
            lines,
            near,
            looked_near: Mutex::new(None),
            identity: tls.newest().identity.clone(),
            tls,
            deadline: config.deadline,
            connect: config.connect,
            seen: AtomicU64::new(0),
            preferred: AtomicUsize::new(lot % near),
            lot,
            shared_stream: SharedStream::new(),
        };
        Ok(Client { shared: Arc::new(shared), only: None, signer: None })
    }

    /// Confirms dangerous calls where the cluster requires a security key. Without this they are refused as `unconfirmed`.
    ///
    /// `sign` shows the call to the person, and signs its statement as `ssh-keygen -Y sign -n claviger` does. It returns the signature
    /// without its armor, or the message of the call's error. It may block; its time does not count towards the deadline.
    #[must_use]
    pub fn with_security_key(
        self,
        sign: impl Fn(&Unconfirmed) -> Result<Vec<u8>, String> + Send + Sync + 'static,
    ) -> Self {
        Client { signer: Some(Arc::new(sign)), ..self }
    }

    pub(crate) fn signer(&self) -> Option<Signer> {
        self.signer.clone()
    }

    /// The URI in the caller's own certificate.
    pub fn identity(&self) -> &str {
        &self.shared.identity
    }

    /// The newest revision in any answer to this client or its clones.
    pub fn revision(&self) -> u64 {
        self.shared.seen.load(Ordering::Acquire)
    }

    /// From now on, every answer reflects at least `revision`. Use this for a revision that another program has seen.
    /// If the cluster never had that revision, calls fail with `INVALID_ARGUMENT`.
    pub fn at_least(&self, revision: u64) {
        self.saw(revision);
    }

    /// One client for each node that this client may ask, in the order of the configuration: for calls that concern a
    /// single node.
    pub fn each(&self) -> Vec<(Endpoint, Client)> {
        let one = |i: usize| (self.shared.lines[i].endpoint.clone(), Client { only: Some(i), ..self.clone() });
        self.indexes().map(one).collect()
    }

    /// The nodes that this client may ask.
    pub(crate) fn indexes(&self) -> Range<usize> {
        self.only.map_or(0..self.shared.lines.len(), |index| index..index + 1)
    }

    pub(crate) fn line(&self, index: usize) -> &Line {
        &self.shared.lines[index]
    }

    pub(crate) fn is_far(&self, index: usize) -> bool {
        index >= self.shared.near
    }

    /// The node that the next call asks first.
    pub(crate) fn preferred(&self) -> usize {
        self.shared.preferred.load(Ordering::Relaxed)
    }

    /// Sends `request` with `send` until a node answers, no node can answer, or the deadline has passed.
    pub(crate) async fn call<Ask, Answer, Send, Sent>(
        &self,
        repeat: Repeat,
        ask: Ask,
        send: Send,
    ) -> Result<Answer, Error>
    where
        Ask: Clone,
        Answer: Dated,
        Send: Fn(Channel, Request<Ask>) -> Sent,
        Sent: Future<Output = Result<Response<Answer>, Status>>,
    {
        self.call_for(self.shared.deadline, repeat, ask, send).await
    }

    /// As [`Client::call`], with a deadline of its own.
    pub(crate) async fn call_for<Ask, Answer, Send, Sent>(
        &self,
        deadline: Duration,
        repeat: Repeat,
        ask: Ask,
        send: Send,
    ) -> Result<Answer, Error>
    where
        Ask: Clone,
        Answer: Dated,
        Send: Fn(Channel, Request<Ask>) -> Sent,
        Sent: Future<Output = Result<Response<Answer>, Status>>,
    {
        let choices = self.choices();
        let first = choices[0];
        match self.race_attempts(RetryState::begin(choices, deadline, repeat), repeat, &ask, &send).await {
            Ok((index, answer)) => Ok(self.note(first, index, answer)),
            Err(error) => {
                if matches!(error, Error::Unavailable { .. }) {
                    self.change_region(first);
                }
                Err(self.explained(error))
            }
        }
    }

    /// Asks one node once.
    pub(crate) async fn attempt<Ask, Answer, Send, Sent>(
        &self,
        index: usize,
        limit: Duration,
        repeat: Repeat,
        ask: &Ask,
        send: &Send,
    ) -> Result<Answer, Attempt>
    where
        Ask: Clone,
        Send: Fn(Channel, Request<Ask>) -> Sent,
        Sent: Future<Output = Result<Response<Answer>, Status>>,
    {
        let connection = self.connect(index, limit, repeat).await?;
        self.send_on(index, connection, limit, ask, send).await
    }

    pub(crate) async fn send_on<Ask, Answer, Send, Sent>(
        &self,
        index: usize,
        connection: Borrowed,
        limit: Duration,
        ask: &Ask,
        send: &Send,
    ) -> Result<Answer, Attempt>
    where
        Ask: Clone,
        Send: Fn(Channel, Request<Ask>) -> Sent,
        Sent: Future<Output = Result<Response<Answer>, Status>>,
    {
        let (line, sent) = (self.line(index), Instant::now());
        let mut request = Request::new(ask.clone());
        request.set_timeout(limit + Duration::from_millis(GRACE_MS));
        let outcome = match timeout(limit, send(connection.channel.clone(), request)).await {
            Ok(Ok(response)) => {
                line.record_answer(sent);
                return Ok(response.into_inner());
            }
            Ok(Err(status)) => Attempt::of(&status),
            Err(_) => Attempt::late(),
        };
        if !outcome.broke_the_connection() {
            return Err(outcome);
        }
        line.discard(&connection);
        // A node that refuses our certificate has done nothing. Another node may accept it.
        let refused =
            connection.alert.get().and_then(|alert| self.shared.tls.newest().own.refused(&line.endpoint, *alert));
        Err(refused.map_or(outcome, Attempt::Behind))
    }

    /// A call that must not be sent twice gets a new connection: a kept one may be dead without our knowledge.
    pub(crate) async fn connect(&self, index: usize, limit: Duration, repeat: Repeat) -> Result<Borrowed, Attempt> {
        let (line, limit) = (self.line(index), limit.min(self.shared.connect));
        let opened = match repeat {
            Repeat::Always | Repeat::InTurn => line.open(&self.shared.tls, self.shared.connect, limit).await,
            Repeat::Unsent => line.open_new(&self.shared.tls, limit).await,
        };
        opened.map_err(|failure| Attempt::unconnected(&failure))
    }

    /// A node that refuses our certificate closes the connection, and its alert may be lost. If our certificate is not
    /// valid now, that is the reason.
    fn explained(&self, error: Error) -> Error {
        let tls = self.shared.tls.newest();
        match error {
            Error::Unavailable { why: Why::Unreachable, .. } if !tls.own.is_in_time() => {
                Error::Denied { message: format!("your certificate is not valid: {}", tls.own.dates()) }
            }
            error => error,
        }
    }

    /// Records the revision of an answer, and the node that gave it if another one was asked first.
    fn note<Answer: Dated>(&self, first: usize, index: usize, answer: Answer) -> Answer {
        self.saw(answer.revision());
        // An answer from a far node that was asked directly does not show that the near nodes are down.
        if index != first || (self.only.is_some() && !self.is_far(index)) {
            self.shared.preferred.store(index, Ordering::Relaxed);
        }
        if self.is_far(index) && self.only.is_none() {
            self.look_near();
        }
        answer
    }

    /// Checks the near nodes in the background, so that a silent one does not delay calls.
    fn look_near(&self) {
        let mut looked = self.shared.looked_near.lock().unwrap_or_else(PoisonError::into_inner);
        if looked.is_some_and(|at| at.elapsed() < Duration::from_millis(LOOK_NEAR_MS)) {
            return;
        }
        *looked = Some(Instant::now());
        for index in 0..self.shared.near {
            let client = self.clone();
            tokio::spawn(async move {
                let send = |channel, ask| async move { ClusterClient::new(channel).get_cluster_status(ask).await };
                let ask = GetClusterStatusRequest {};
                let status = client.attempt(index, client.deadline(), Repeat::Always, &ask, &send).await;
                if status.is_ok_and(|status| can_answer(&status)) {
                    client.shared.preferred.store(index, Ordering::Relaxed);
                }
            });
        }
    }

    /// Lets the next call begin with another node, even if no node answers this one.
    pub(crate) fn pass_over(&self, index: usize) {
        let ours = self.region(index);
        let next = if index + 1 == ours.end { ours.start } else { index + 1 };
        let _ = self.shared.preferred.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// After a call without any answer, the next one begins with the other region, which this call may have had no time
    /// to ask. Does nothing if another call has changed the region already.
    fn change_region(&self, first: usize) {
        let (others, now) = (self.others(first), self.shared.preferred.load(Ordering::Relaxed));
        if self.only.is_none() && !others.is_empty() && !others.contains(&now) {
            self.shared.preferred.store(others.start + self.shared.lot % others.len(), Ordering::Relaxed);
        }
    }

    /// The nodes of the same region: all near ones, or all far ones.
    fn region(&self, index: usize) -> Range<usize> {
        let near = self.shared.near;
        if index < near { 0..near } else { near..self.shared.lines.len() }
    }

    /// The nodes of the other region.
    fn others(&self, index: usize) -> Range<usize> {
        let near = self.shared.near;
        if index < near { near..self.shared.lines.len() } else { 0..near }
    }

    /// Records a revision that an answer reflected.
    pub(crate) fn saw(&self, revision: u64) {
        self.shared.seen.fetch_max(revision, Ordering::AcqRel);
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.shared.deadline
    }

    pub(crate) fn shared_stream(&self) -> &SharedStream {
        &self.shared.shared_stream
    }

    /// The caller's request id, or a new one. All attempts of one logical call have the same id.
    pub(crate) fn request_id(&self, given: Bytes) -> Bytes {
        if !given.is_empty() {
            return given;
        }
        Bytes::copy_from_slice(&draw::<16>())
    }

    pub(crate) fn is_of_one_node(&self) -> bool {
        self.only.is_some()
    }

    /// Indexes of the nodes in the order in which they are asked: the one that answered last, the others of its region,
    /// then the other region.
    pub(crate) fn choices(&self) -> Vec<usize> {
        if let Some(index) = self.only {
            return vec![index];
        }
        let first = self.shared.preferred.load(Ordering::Relaxed);
        let (ours, others) = (self.region(first), self.others(first));
        let next = others.start + self.shared.lot % others.len().max(1);
        let others = (next..others.end).chain(others.start..next);
        (first..ours.end).chain(ours.start..first).chain(others).collect()
    }

    /// Read options that require at least the newest revision that this client has seen.
    pub(crate) fn fresh_enough(&self, asked: Option<ReadOptions>) -> Option<ReadOptions> {
        let mut read = asked.unwrap_or_default();
        read.min_revision = read.min_revision.max(self.revision());
        Some(read)
    }
}

/// Whether the node that sent this status can answer calls that use a key. A node before 0.3.0 does not say so: it must be open,
/// and reach a majority of the voters.
fn can_answer(status: &GetClusterStatusResponse) -> bool {
    if let Some(serving) = status.nodes.iter().find(|node| node.node == status.node).and_then(|node| node.serving) {
        return serving;
    }
    let is_open = status.nodes.iter().any(|node| node.node == status.node && node.state() == SealState::Open);
    let voters = || status.nodes.iter().filter(|node| node.votes);
    let unreachable = voters().filter(|node| !node.reachable).count();
    is_open && (unreachable == 0 || 2 * unreachable < voters().count())
}

/// `N` random bytes from the TLS provider's generator.
pub(crate) fn draw<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let generator = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    generator.fill(&mut bytes).expect("the system has randomness");
    bytes
}
