//! Binds, starts and stops the listeners of a node.

use crate::{
    clock::MachineClock,
    config::{DaemonConfig, LimitsSection},
    in_flight::InFlightLimit,
    listen::{self, ListenerConfig, StopSignal},
    metrics_server, peer, peer_framing, process_metrics,
    protocols::{self, CallerStream, token_grpc::TokenGrpcPort},
    tls::{ListenerKind, LiveTls, parse_peer_certificate},
    traffic::ListenerMetrics,
    wiring::{Hooks, run_watchdog_pings},
};
use claviger_env::network::PeerCertificate;
use claviger_rocks::RocksDisk;
use claviger_server::{ClientConnection, Node, Session};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{net::TcpListener, sync::watch, task::JoinHandle, time::timeout};

/// How long a stopping node waits for caller requests to finish, in milliseconds.
pub const DRAIN_MS_MAX: u64 = 5_000;
/// How long to wait for the node to hand over its leadership and seal itself, in milliseconds.
const SHUTDOWN_MS_MAX: u64 = 15_000;
/// Maximum peer requests in flight: in total, and per certificate. The second limit keeps one peer from blocking the votes of others.
const PEER_REQUESTS_MAX: usize = 4_096;
const PEER_REQUESTS_PER_KEY_MAX: usize = 512;

/// The listening sockets. They are bound before the node touches its data folder.
pub struct Sockets {
    clients: TcpListener,
    peers: TcpListener,
    metrics: TcpListener,
    kmip: Option<TcpListener>,
    transit: Option<TcpListener>,
    token_transit: Option<TcpListener>,
    token_grpc: Option<TcpListener>,
    token_aws: Option<TcpListener>,
}

/// The addresses that were actually bound. They differ from the configured addresses where the configured port is 0.
pub struct BoundAddresses {
    pub clients: SocketAddr,
    pub peers: SocketAddr,
    pub metrics: SocketAddr,
}

impl Sockets {
    pub fn bind(config: &DaemonConfig) -> std::io::Result<Sockets> {
        let DaemonConfig { listen, protocols, .. } = config;
        let bind = |address: Option<SocketAddr>| address.map(listen::bind).transpose();

        Ok(Sockets {
            clients: listen::bind(listen.clients)?,
            peers: listen::bind(listen.peers)?,
            metrics: listen::bind(listen.metrics)?,
            kmip: bind(protocols.kmip)?,
            transit: bind(protocols.transit)?,
            token_transit: bind(protocols.tokens.transit)?,
            token_grpc: bind(protocols.tokens.grpc)?,
            token_aws: bind(protocols.tokens.aws)?,
        })
    }

    pub fn bound_addresses(&self) -> std::io::Result<BoundAddresses> {
        Ok(BoundAddresses {
            clients: self.clients.local_addr()?,
            peers: self.peers.local_addr()?,
            metrics: self.metrics.local_addr()?,
        })
    }
}

/// The running listeners. The caller listeners stop before the peer listener, so that peers can still take over from this node.
pub struct RunningListeners {
    callers: ListenerGroup,
    peers: ListenerGroup,
    others: Vec<JoinHandle<()>>,
}

impl RunningListeners {
    pub fn start(
        config: &DaemonConfig,
        node: &Arc<Node>,
        tls: &Arc<LiveTls>,
        disk: Arc<RocksDisk>,
        sockets: Sockets,
        hooks: Hooks,
    ) -> RunningListeners {
        let (stop_callers, callers_stopped) = watch::channel(false);
        let (stop_peers, peers_stopped) = watch::channel(false);

        let names = ["clients", "peers", "kmip", "transit", "tokens_transit", "tokens_grpc", "tokens_aws"];
        let [of_callers, of_peers, of_kmip, of_transit, of_token_transit, of_token_grpc, of_token_aws] =
            node.metrics().with_prefixed_registry(|r| ListenerMetrics::register_for_each_listener(r, names));
        let with_google = |routes| {
            if config.protocols.google { claviger_google::add_routes(routes, node.service().clone()) } else { routes }
        };

        let mut callers =
            CallerListeners { node, tls, limits: config.limits, stop: callers_stopped, tasks: Vec::new() };
        callers.tasks.push(tokio::spawn(listen::serve_grpc(
            sockets.clients,
            callers.listener_config(ListenerKind::Clients, of_callers.clone()),
            with_google((hooks.routes)(node.routes(), node)),
            InFlightLimit::new(config.limits.requests_in_flight, Some(node.service().clone()), of_callers),
            callers.stop.clone(),
        )));

        let kmip = protocols::kmip::serve_connection;
        let transit = protocols::transit::serve_connection;
        let aws = protocols::aws::serve_connection;
        callers.start("KMIP", sockets.kmip, ListenerKind::Kmip, of_kmip, kmip);
        callers.start("Transit", sockets.transit, ListenerKind::Transit, of_transit, transit);
        callers.start(
            "Transit with tokens",
            sockets.token_transit,
            ListenerKind::TokenTransit,
            of_token_transit,
            transit,
        );
        callers.start("AWS KMS", sockets.token_aws, ListenerKind::TokenAws, of_token_aws, aws);

        let port = TokenGrpcPort { routes: with_google(node.routes_for_tokens()).prepare(), limits: config.limits };
        let grpc =
            move |stream, session, in_flight, stop| port.clone().serve_connection(stream, session, in_flight, stop);
        callers.start("gRPC with tokens", sockets.token_grpc, ListenerKind::TokenGrpc, of_token_grpc, grpc);

        let peers = spawn_peer_listener(sockets.peers, node, tls, config.limits, of_peers, peers_stopped.clone());

        let page = process_metrics::metrics_renderer(node.clone(), tls.clone(), disk);
        let mut others = vec![tokio::spawn(metrics_server::serve(sockets.metrics, page, peers_stopped))];
        if let Some(within) = sd_notify::watchdog_enabled() {
            others.push(tokio::spawn(run_watchdog_pings(within / 2)));
        }

        RunningListeners {
            callers: ListenerGroup { stop: stop_callers, tasks: callers.tasks },
            peers: ListenerGroup { stop: stop_peers, tasks: vec![peers] },
            others,
        }
    }

    pub async fn stop_callers_node_then_peers(self, node: &Node) {
        node.end_streams();
        stop_listeners("callers", self.callers).await;

        crate::logs::mute_raft();
        if timeout(Duration::from_millis(SHUTDOWN_MS_MAX), node.stop()).await.is_err() {
            tracing::warn!("the node did not shut down in time and is exiting anyway");
        }

        stop_listeners("peers", self.peers).await;
        self.others.iter().for_each(JoinHandle::abort);
        tracing::info!("node has stopped");
    }
}

/// Listeners that stop together.
struct ListenerGroup {
    stop: watch::Sender<bool>,
    tasks: Vec<ListenerTask>,
}

async fn stop_listeners(who: &str, group: ListenerGroup) {
    group.stop.send_replace(true);

    let deadline = tokio::time::Instant::now() + Duration::from_millis(DRAIN_MS_MAX);
    for task in group.tasks {
        match tokio::time::timeout_at(deadline, task).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(e))) => tracing::warn!(who, error = %e, "a listener failed"),
            Ok(Err(e)) => tracing::warn!(who, error = %e, "a listener failed"),
            Err(_) => tracing::info!(who, "some requests were not finished in time, and were cut off"),
        }
    }
}

type ListenerTask = JoinHandle<Result<(), tonic::transport::Error>>;

/// The listeners of all protocols for callers.
struct CallerListeners<'a> {
    node: &'a Arc<Node>,
    tls: &'a Arc<LiveTls>,
    limits: LimitsSection,
    stop: StopSignal,
    tasks: Vec<ListenerTask>,
}

impl CallerListeners<'_> {
    /// Starts a listener if it has a socket.
    fn start<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        name: &str,
        socket: Option<TcpListener>,
        port: ListenerKind,
        traffic: ListenerMetrics,
        serve_connection: impl Fn(CallerStream, Session, InFlightLimit, StopSignal) -> F + Send + 'static,
    ) {
        let Some(socket) = socket else { return };
        tracing::info!(address = socket.local_addr().ok().map(display), "serving {name}");

        let config = self.listener_config(port, traffic);
        let service = self.node.service().clone();
        let serving =
            protocols::accept_and_serve_connections(socket, config, service, self.stop.clone(), serve_connection);
        self.tasks.push(tokio::spawn(serving));
    }

    fn listener_config(&self, port: ListenerKind, traffic: ListenerMetrics) -> ListenerConfig<ClientConnection> {
        let node = self.node.clone();
        let answering = self.node.clone();
        let service = self.node.service();
        let is_grpc = matches!(port, ListenerKind::Clients | ListenerKind::TokenGrpc);

        ListenerConfig {
            tls: self.tls.clone(),
            port,
            protocol: if is_grpc { listen::HTTP2 } else { listen::NO_ALPN },
            // Turn away KMIP connections while the node is unhealthy, because a KMIP client tries its next server only if it cannot
            // connect.
            only_while_healthy: (port == ListenerKind::Kmip).then(|| service.clone()),
            service: Some(service.clone()),
            admit: Box::new(move |leaf, address| {
                if port.is_for_tokens() {
                    Some(ClientConnection::for_stranger(address))
                } else {
                    Some(ClientConnection::from_certificate_and_address(&leaf, address))
                }
            }),
            close_reason: Box::new(move |caller| reason_to_close(&node, port, caller)),
            more_follows: Box::new(move || is_grpc && answering.has_pending_responses()),
            clock: Arc::new(MachineClock),
            limits: self.limits,
            traffic,
        }
    }
}

fn reason_to_close(node: &Node, port: ListenerKind, caller: &ClientConnection) -> Option<&'static str> {
    if caller.send_tracker().is_client_stalled() {
        Some("the client does not read its answers")
    } else if node.is_certificate_denied(caller) {
        Some("the certificate or credential of this connection is denied")
    } else {
        let is_deleted = port.is_for_tokens() && node.service().is_credential_deleted(caller);
        is_deleted.then_some("the credential of this connection is deleted")
    }
}

fn spawn_peer_listener(
    listener: TcpListener,
    node: &Arc<Node>,
    tls: &Arc<LiveTls>,
    limits: LimitsSection,
    traffic: ListenerMetrics,
    stop: StopSignal,
) -> ListenerTask {
    let in_flight =
        InFlightLimit::with_per_key_max(PEER_REQUESTS_MAX, PEER_REQUESTS_PER_KEY_MAX, None, traffic.clone());

    let domain = tls.configs().domain.clone();
    let members = node.clone();
    let listener_config = ListenerConfig {
        tls: tls.clone(),
        port: ListenerKind::Peers,
        protocol: peer_framing::PROTOCOL,
        only_while_healthy: None,
        service: None,
        admit: Box::new(move |leaf, _| parse_peer_certificate(&leaf, &domain).ok()),
        close_reason: Box::new(move |peer: &PeerCertificate| {
            members.is_key_of_retired_member(&peer.key).then_some("the peer on this connection has left the cluster")
        }),
        more_follows: Box::new(|| false),
        clock: Arc::new(MachineClock),
        limits,
        traffic,
    };

    let node = node.peer_listener();
    tokio::spawn(async move {
        peer::serve_peer_connections(listener, listener_config, node, in_flight, stop).await;
        Ok(())
    })
}
