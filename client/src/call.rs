//! The client, and the path of every call: choose a node, send, check the outcome, then retry or return.

use crate::attempt::{AnyAnswer, SendAttempt, erase_types};
use crate::channel::{NodeChannel, OpenChannel};
use crate::config::{Config, Endpoint, Endpoints, TokenConfig};
use crate::error::{AttemptFailure, Error, Why};
use crate::error_details;
use crate::health::{check_health_with_current_data, is_node_serving};
use crate::hsm_wait::wait_for_end_of_attempt;
use crate::random::random_bytes;
use crate::renewal::ReloadingCredentials;
use crate::retry_state::RetryState;
use crate::revision_floor::RevisionFloor;
use crate::shared_stream::SharedStream;
use crate::tls::TlsFiles;
use crate::token_file::{BearerToken, TokenFile};
use claviger_proto::v1::{
    GetClusterStatusRequest, ReadOptions, RetryPolicy, cluster_client::ClusterClient, crypto_server,
};
use std::future::Future;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Response, Status, transport::Channel};
use tonic_health::pb::HealthCheckRequest;

/// The server's deadline is this much longer than ours, in milliseconds, so that ours ends first.
const GRACE_MS: u64 = 100;

/// While it uses a far or cut-off node, the client checks at this interval whether a better node is available again. In milliseconds.
const NEAR_PROBE_INTERVAL_MS: u64 = 10_000;

/// Marks the error of a cut-off node that lacks the requested revision.
const CUT_OFF_METADATA_KEY: &str = "cut_off";

/// A client of a cluster. Cheap to clone: clones share connections and the newest revision seen.
#[derive(Clone)]
pub struct Client {
    shared: Arc<ClientState>,
    /// The index of the only node that this client may ask. If this is None, any node may be asked.
    only: Option<usize>,
    signer: Option<ConfirmationSigner>,
    /// The time until which a signing call may wait for an HSM. It is set only in the temporary copy of the client that makes that call.
    signing_ends_at: Option<Instant>,
    /// An extra header from `claviger_proto::headers` that this copy of the client adds to its calls.
    header: Option<(&'static str, AsciiMetadataValue)>,
}

struct ClientState {
    endpoints: Endpoints,
    nodes: Vec<NodeChannel>,
    /// How many nodes at the start of the list are near nodes.
    near: usize,
    /// The last time that the client checked whether a near node is available again, while it was using a far node.
    last_near_probe: Mutex<Option<Instant>>,
    tls: Arc<ReloadingCredentials>,
    /// None if the caller has a certificate.
    token_file: Option<TokenFile>,
    /// The only URI in the caller's certificate.
    identity: String,
    deadline: Duration,
    connect_timeout: Duration,
    floor: RevisionFloor,
    /// The node to ask first, usually the one that answered last.
    preferred: AtomicUsize,
    /// A random offset into the node list, so that many clients spread over the nodes.
    random_offset: usize,
    shared_stream: SharedStream,
}

/// A call that the cluster carries out only after the caller has confirmed it with a security key.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Unconfirmed {
    /// The RPC, such as `claviger.v1.Keys/EnableKey`.
    pub rpc: String,
    /// The protobuf-encoded request, so that it can be shown to the person who confirms the call.
    pub request: Vec<u8>,
    /// The text to sign. It names the cluster, the caller, the RPC, the digest of the request, and the time.
    pub statement: String,
}

/// See [`Client::with_security_key`].
pub(crate) type ConfirmationSigner = Arc<dyn Fn(&Unconfirmed) -> Result<Vec<u8>, String> + Send + Sync>;

impl Client {
    /// Reads the files, but does not connect yet. The files are read again before each new connection, so a renewed
    /// certificate needs no restart. The first call goes to a random near node, so that many clients spread over the
    /// nodes. Later calls go to the node that answered last. Far nodes are asked only while no near one answers.
    pub fn new(config: &Config) -> Result<Self, Error> {
        let tls = ReloadingCredentials::load(TlsFiles::Mutual(config.files.clone()), config.domain.as_deref())?;
        Ok(Client::assemble(config.endpoints.clone(), tls, None, config.deadline, config.connect))
    }

    /// Like [`Client::new`], but authenticates with a token instead of a certificate. The caller can use and manage the keys and objects
    /// that its grants cover. A new token in the file is used within a second, and at once if a node refuses the old one. An open
    /// [`Client::pipeline`] keeps the token that it was opened with, and ends when that token is no longer valid.
    pub fn with_token(config: &TokenConfig) -> Result<Self, Error> {
        let tls = ReloadingCredentials::load(TlsFiles::Authorities(config.ca.clone()), config.domain.as_deref())?;
        let token_file = Some(TokenFile::load(&config.token_file)?);
        Ok(Client::assemble(config.endpoints.clone(), tls, token_file, config.deadline, config.connect))
    }

    /// Returns a copy of this client that has the same settings and credentials, but shares no other state. This method reads no files. A
    /// forked child can use the copy, provided that no thread of the parent was using the copy during the fork.
    #[must_use]
    pub fn copy_without_connections(&self) -> Self {
        let ClientState { endpoints, tls, token_file, deadline, connect_timeout, .. } = &*self.shared;
        Client::assemble(
            endpoints.clone(),
            tls.copy(),
            token_file.as_ref().map(TokenFile::copy),
            *deadline,
            *connect_timeout,
        )
    }

    fn assemble(
        endpoints: Endpoints,
        tls: ReloadingCredentials,
        token_file: Option<TokenFile>,
        deadline: Duration,
        connect_timeout: Duration,
    ) -> Self {
        let nodes: Vec<NodeChannel> = endpoints.as_slice().iter().cloned().map(NodeChannel::new).collect();
        let near = endpoints.near().len();
        let random_offset = usize::from(random_bytes::<1>()[0]);

        let shared = ClientState {
            endpoints,
            nodes,
            near,
            last_near_probe: Mutex::new(None),
            identity: tls.current().identity.clone(),
            tls: Arc::new(tls),
            token_file,
            deadline,
            connect_timeout,
            floor: RevisionFloor::default(),
            preferred: AtomicUsize::new(random_offset % near),
            random_offset,
            shared_stream: SharedStream::new(),
        };
        Client { shared: Arc::new(shared), only: None, signer: None, signing_ends_at: None, header: None }
    }

    /// Sets the function that confirms dangerous calls if the cluster requires a security key. Without such a function, these calls are
    /// refused as `unconfirmed`.
    ///
    /// `sign` shows the call to the person, and signs the call's statement as `ssh-keygen -Y sign -n claviger` does. It returns the
    /// signature without its armor, or an error message with which the call then fails. `sign` may block, and its time does not count
    /// towards the deadline.
    #[must_use]
    pub fn with_security_key(
        self,
        sign: impl Fn(&Unconfirmed) -> Result<Vec<u8>, String> + Send + Sync + 'static,
    ) -> Self {
        Client { signer: Some(Arc::new(sign)), ..self }
    }

    pub(crate) fn for_one_signature(&self) -> Client {
        Client { signing_ends_at: Some(Instant::now() + self.deadline()), ..self.clone() }
    }

    /// Returns a client that retires and destroys key versions even if a cut-off learner may still encrypt with them. Data that the
    /// learner encrypts can become unreadable, so use this only for a version that has leaked.
    #[must_use]
    pub fn for_leaked_versions(&self) -> Client {
        self.with_header(claviger_proto::headers::LEAKED, AsciiMetadataValue::from_static("true"))
    }

    /// Returns a client whose imports keep the creation time that the version had on another server, in seconds since 1970. Nodes
    /// before 0.6.0 ignore this.
    #[must_use]
    pub fn with_creation_time(&self, seconds: u64) -> Client {
        self.with_header(claviger_proto::headers::CREATED, seconds.into())
    }

    /// Returns a client that creates access keys with this login lifetime, up to 32 days. Nodes before 0.6.0 ignore this.
    #[must_use]
    pub fn with_login_lifetime(&self, lifetime: std::time::Duration) -> Client {
        self.with_header(claviger_proto::headers::LOGIN_LIFETIME, lifetime.as_secs().into())
    }

    pub(crate) fn with_header(&self, name: &'static str, value: AsciiMetadataValue) -> Client {
        Client { header: Some((name, value)), ..self.clone() }
    }

    pub(crate) fn confirmation_signer(&self) -> Option<ConfirmationSigner> {
        self.signer.clone()
    }

    /// None if the caller has a certificate.
    pub(crate) fn current_token(&self) -> Option<BearerToken> {
        self.shared.token_file.as_ref().map(TokenFile::current)
    }

    /// Returns the URI in the caller's own certificate. It is empty if the caller uses a token; use [`Client::caller`] in that case.
    pub fn identity(&self) -> &str {
        &self.shared.identity
    }

    /// The newest revision in any answer to this client or its clones.
    pub fn revision(&self) -> u64 {
        self.shared.floor.newest_seen()
    }

    /// Makes every later answer reflect at least `revision`. Use this for a revision that another program has seen. If the cluster never
    /// had that revision, calls fail with `INVALID_ARGUMENT`.
    pub fn at_least(&self, revision: u64) {
        self.shared.floor.require(revision);
    }

    /// Returns one client for each node that this client may ask, in the configured order. Use these clients for calls that concern a
    /// single node.
    pub fn each(&self) -> Vec<(Endpoint, Client)> {
        let one = |i: usize| (self.shared.nodes[i].endpoint.clone(), Client { only: Some(i), ..self.clone() });
        self.node_indexes().map(one).collect()
    }

    /// The nodes that this client may ask.
    pub(crate) fn node_indexes(&self) -> Range<usize> {
        self.only.map_or(0..self.shared.nodes.len(), |index| index..index + 1)
    }

    pub(crate) fn node_channel(&self, index: usize) -> &NodeChannel {
        &self.shared.nodes[index]
    }

    pub(crate) fn is_far(&self, index: usize) -> bool {
        index >= self.shared.near
    }

    /// The node that the next call asks first.
    pub(crate) fn preferred_node(&self) -> usize {
        self.shared.preferred.load(Ordering::Relaxed)
    }

    /// Sends `request` with `send` until a node answers, no node can answer, or the deadline has passed.
    pub(crate) async fn call_with_failover<Req, Resp, SendFn, Fut>(
        &self,
        retry_policy: RetryPolicy,
        request: Req,
        send: SendFn,
    ) -> Result<Resp, Error>
    where
        Req: Clone + Send + Sync,
        Resp: Send + 'static,
        SendFn: Fn(Channel, Request<Req>) -> Fut + Send + Sync,
        Fut: Future<Output = Result<Response<Resp>, Status>> + Send,
    {
        self.call_with_deadline(self.shared.deadline, retry_policy, request, send).await
    }

    /// Like [`Client::call_with_failover`], but uses `deadline` instead of the client's deadline.
    pub(crate) async fn call_with_deadline<Req, Resp, SendFn, Fut>(
        &self,
        deadline: Duration,
        retry_policy: RetryPolicy,
        request: Req,
        send: SendFn,
    ) -> Result<Resp, Error>
    where
        Req: Clone + Send + Sync,
        Resp: Send + 'static,
        SendFn: Fn(Channel, Request<Req>) -> Fut + Send + Sync,
        Fut: Future<Output = Result<Response<Resp>, Status>> + Send,
    {
        let send = erase_types(request, send);
        self.call_nodes_in_order(deadline, retry_policy, &send).await.map(AnyAnswer::into_typed)
    }

    async fn call_nodes_in_order(
        &self,
        deadline: Duration,
        retry_policy: RetryPolicy,
        send: &SendAttempt<'_>,
    ) -> Result<AnyAnswer, Error> {
        let node_order = self.node_order();
        let first = node_order[0];
        let retry = RetryState::new(node_order, deadline, retry_policy);

        match self.race_attempts(retry, retry_policy, send).await {
            Ok((index, answer)) => {
                self.record_preferred_node(first, index);
                if answer.is_cut_off {
                    self.look_for_current_node();
                }
                Ok(answer)
            }
            Err(error) => {
                if matches!(error, Error::Unavailable { .. }) {
                    self.prefer_other_region(first);
                }
                Err(self.blame_own_certificate_if_invalid(error))
            }
        }
    }

    /// Connects to one node and sends the request once, without retries.
    pub(crate) async fn connect_and_send_once<Req, Resp, SendFn, Fut>(
        &self,
        index: usize,
        limit: Duration,
        retry_policy: RetryPolicy,
        request: &Req,
        send: &SendFn,
    ) -> Result<Resp, AttemptFailure>
    where
        Req: Clone + Send + Sync,
        Resp: Send + 'static,
        SendFn: Fn(Channel, Request<Req>) -> Fut + Send + Sync,
        Fut: Future<Output = Result<Response<Resp>, Status>> + Send,
    {
        let connection = self.connection_for_attempt(index, limit, retry_policy).await?;
        let send = erase_types(request.clone(), send);

        self.send_on_connection(index, &connection, limit, &send).await.map(AnyAnswer::into_typed)
    }

    pub(crate) async fn send_on_connection(
        &self,
        index: usize,
        connection: &OpenChannel,
        limit: Duration,
        send: &SendAttempt<'_>,
    ) -> Result<AnyAnswer, AttemptFailure> {
        let node = self.node_channel(index);
        let sent = Instant::now();

        let mut request = Request::new(());
        let node_limit = self.signing_ends_at.map_or(limit, |end| limit.max(end.saturating_duration_since(sent)));
        request.set_timeout(node_limit + Duration::from_millis(GRACE_MS));

        let token = self.current_token();
        if let Some(token) = &token {
            token.add_to(&mut request);
        }
        if let Some((name, value)) = &self.header {
            request.metadata_mut().insert(*name, value.clone());
        }

        let answer = send(connection.channel.clone(), request);
        let answer = match self.signing_ends_at {
            None => timeout(limit, answer).await.ok(),
            Some(call_end) => tokio::select! {
                biased;
                answer = answer => Some(answer),
                // Boxed, so that the futures of other calls stay small.
                () = Box::pin(wait_for_end_of_attempt(node, connection, token.as_ref(), sent + limit, call_end)) => None,
            },
        };

        if let Some(Err(status)) = &answer
            && error_details::decode_error_info(status).metadata.contains_key(CUT_OFF_METADATA_KEY)
        {
            self.shared.floor.record_refusal_by_cut_off_node();
        }

        let outcome = match answer {
            Some(Ok(answer)) => {
                node.record_answer_latency(sent);
                return Ok(answer);
            }
            Some(Err(status)) => match self.shared.token_file.as_ref().zip(token) {
                Some((file, sent_token)) => {
                    // A node closes the connection after a refused token.
                    if status.code() == Code::Unauthenticated {
                        node.forget_connection(connection);
                    }
                    classify_failure_with_token(&status, file, &sent_token)
                }
                None => AttemptFailure::from_status(&status),
            },
            None => AttemptFailure::timed_out(),
        };

        if !outcome.is_connection_broken() {
            return Err(outcome);
        }
        node.forget_connection(connection);

        // If the node refused our certificate, it has not executed the call. Another node may accept the certificate.
        let refused = connection.alert.get().and_then(|alert| {
            self.shared.tls.current().own.as_ref()?.denied_error_for_tls_alert(&node.endpoint, *alert)
        });
        Err(refused.map_or(outcome, AttemptFailure::Fallback))
    }

    /// A call that must not be sent twice gets a new connection, because an existing connection may have died unnoticed.
    pub(crate) async fn connection_for_attempt(
        &self,
        index: usize,
        limit: Duration,
        retry_policy: RetryPolicy,
    ) -> Result<OpenChannel, AttemptFailure> {
        let node = self.node_channel(index);
        let limit = limit.min(self.shared.connect_timeout);

        let opened = match retry_policy {
            RetryPolicy::Always | RetryPolicy::Sequential => {
                node.get_or_connect(&self.shared.tls, self.shared.connect_timeout, limit).await
            }
            RetryPolicy::OnlyIfUnsent | RetryPolicy::Unspecified => node.connect_new(&self.shared.tls, limit).await,
        };
        opened.map_err(|failure| AttemptFailure::from_connect_failure(&failure))
    }

    /// A node that refuses our certificate closes the connection, and its TLS alert may be lost. So if our certificate is not valid
    /// now, report the certificate as the cause.
    fn blame_own_certificate_if_invalid(&self, error: Error) -> Error {
        let tls = self.shared.tls.current();
        match (error, &tls.own) {
            (Error::Unavailable { why: Why::Unreachable, .. }, Some(own)) if !own.is_valid_now() => {
                Error::Denied { message: format!("your certificate is not valid: {}", own.describe_validity()) }
            }
            (error, _) => error,
        }
    }

    /// Makes the node that answered (`index`) the preferred node, if a different node (`first`) was asked first.
    fn record_preferred_node(&self, first: usize, index: usize) {
        // If the caller chose a far node explicitly, do not prefer it afterwards. Its answer does not show that the near nodes are down.
        if index != first || (self.only.is_some() && !self.is_far(index)) {
            self.shared.preferred.store(index, Ordering::Relaxed);
        }
        if self.is_far(index) && self.only.is_none() {
            self.prefer_node_that_serves(0..self.shared.near);
        }
    }

    /// Looks for an up-to-date node after a cut-off node has answered. The client prefers an up-to-date node, even a far one.
    pub(crate) fn look_for_current_node(&self) {
        if self.only.is_none() {
            self.prefer_node_that_serves(0..self.shared.nodes.len());
        }
    }

    /// Probes these nodes, and prefers one that can serve calls. The probes run in the background, so an unresponsive node does not delay
    /// calls.
    fn prefer_node_that_serves(&self, indexes: Range<usize>) {
        let mut last_probe = self.shared.last_near_probe.lock().unwrap_or_else(PoisonError::into_inner);
        if last_probe.is_some_and(|at| at.elapsed() < Duration::from_millis(NEAR_PROBE_INTERVAL_MS)) {
            return;
        }
        *last_probe = Some(Instant::now());

        let near_node_serves = Arc::new(AtomicBool::new(false));

        for index in indexes {
            let client = self.clone();
            let near_node_serves = near_node_serves.clone();
            tokio::spawn(async move {
                if !client.ask_once_if_serving(index).await {
                    return;
                }

                let is_near = !client.is_far(index);
                if !near_node_serves.fetch_or(is_near, Ordering::Relaxed) || is_near {
                    client.shared.preferred.store(index, Ordering::Relaxed);
                }
            });
        }
    }

    /// A caller with a token uses the health check, because it is not allowed to read the cluster's status. Other callers use
    /// the status, because the health check of a node before 0.3.0 ignores the quorum.
    async fn ask_once_if_serving(&self, index: usize) -> bool {
        let limit = self.deadline();
        let policy = RetryPolicy::Always;

        if self.shared.token_file.is_some() {
            let send = check_health_with_current_data;
            let request = HealthCheckRequest { service: crypto_server::SERVICE_NAME.into() };
            return self.connect_and_send_once(index, limit, policy, &request, &send).await.unwrap_or(false);
        }

        let send = |channel, request| async move { ClusterClient::new(channel).get_cluster_status(request).await };
        let status = self.connect_and_send_once(index, limit, policy, &GetClusterStatusRequest {}, &send).await;
        status.is_ok_and(|status| is_node_serving(&status))
    }

    /// Makes the next call start with another node, even if no node answers the current call.
    pub(crate) fn prefer_next_node(&self, index: usize) {
        let ours = self.region_nodes(index);
        let next = if index + 1 == ours.end { ours.start } else { index + 1 };
        let _ = self.shared.preferred.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Makes the next call start in the other region. This is used after a call got no answer, because that call may have run out of time
    /// before it asked the other region. Does nothing if another call has changed the region already.
    fn prefer_other_region(&self, first: usize) {
        let others = self.other_region_nodes(first);
        let preferred = self.preferred_node();

        if self.only.is_none() && !others.is_empty() && !others.contains(&preferred) {
            self.shared.preferred.store(others.start + self.shared.random_offset % others.len(), Ordering::Relaxed);
        }
    }

    /// Returns the nodes in the same region as node `index`: either all near nodes or all far nodes.
    fn region_nodes(&self, index: usize) -> Range<usize> {
        let near = self.shared.near;
        if index < near { 0..near } else { near..self.shared.nodes.len() }
    }

    /// The nodes of the other region.
    fn other_region_nodes(&self, index: usize) -> Range<usize> {
        let near = self.shared.near;
        if index < near { near..self.shared.nodes.len() } else { 0..near }
    }

    /// Records the revision from an answer, so that later reads can require at least this revision.
    pub(crate) fn observe_revision(&self, revision: u64) {
        self.shared.floor.observe(revision);
    }

    pub(crate) fn floor(&self) -> &RevisionFloor {
        &self.shared.floor
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.shared.deadline
    }

    pub(crate) fn shared_stream(&self) -> &SharedStream {
        &self.shared.shared_stream
    }

    pub(crate) fn is_pinned_to_node(&self) -> bool {
        self.only.is_some()
    }

    /// Returns the node indexes in the order in which the nodes are asked. The node that answered last comes first, then the other nodes
    /// of its region, then the nodes of the other region.
    pub(crate) fn node_order(&self) -> Vec<usize> {
        if let Some(index) = self.only {
            return vec![index];
        }

        let first = self.preferred_node();
        let ours = self.region_nodes(first);
        let ours_in_order = (first..ours.end).chain(ours.start..first);

        let others = self.other_region_nodes(first);
        let first_other = others.start + self.shared.random_offset % others.len().max(1);
        let others_in_order = (first_other..others.end).chain(others.start..first_other);

        ours_in_order.chain(others_in_order).collect()
    }

    /// Read options that require at least the newest revision that this client has seen.
    pub(crate) fn read_options_with_seen_revision(&self, options: Option<ReadOptions>) -> Option<ReadOptions> {
        let mut read = options.unwrap_or_default();
        read.min_revision = read.min_revision.max(self.shared.floor.min_revision());
        Some(read)
    }
}

/// A denied call is retried if the token file now holds a different token.
fn classify_failure_with_token(status: &Status, file: &TokenFile, sent: &BearerToken) -> AttemptFailure {
    match AttemptFailure::from_status(status) {
        AttemptFailure::Final(Error::Denied { message }) => match file.reread() {
            Ok(newest) if newest == *sent => AttemptFailure::Final(Error::Denied { message }),
            Ok(_) => AttemptFailure::Retryable { why: Why::Other, message, sent: false, broken: false },
            Err(cause) => AttemptFailure::Final(Error::Denied {
                message: format!(
                    "{message}; the client sent an earlier token, because the token file cannot be used now: {cause}"
                ),
            }),
        },
        AttemptFailure::Fallback(Error::Refused { code: Code::Unimplemented, .. }) => {
            AttemptFailure::Fallback(Error::Denied { message: "this call needs a certificate, not a token".into() })
        }
        other => other,
    }
}
