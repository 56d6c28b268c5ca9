//! Connects the node to the real machine: opens, starts, watches and stops everything, in this order.

use crate::{
    clock::MachineClock,
    config::{Config, Hsm, Limits, Unseal},
    data_folder::{self, FolderGone},
    dev::Home,
    entropy::MachineEntropy,
    hardening, identity_file,
    in_flight::InFlight,
    line,
    listen::{self, ListenerConfig, Stop},
    network::PeerNetwork,
    peer,
    pin::{self, Pin},
    process_metrics, protocols, scrape,
    tls::{self, LiveTls, Port, peer_certificate},
    traffic::Traffic,
};
use claviger_core::crypto::SigningKey;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::ticket::Ticket;
use claviger_env::disk::Disk;
use claviger_env::network::{Network, PeerCertificate};
use claviger_pkcs11::Pkcs11Hsm;
use claviger_rocks::Rocks;
use claviger_server::{Connection, Env, Module, Node, NodeConfig, Timings};
use rustls::crypto::aws_lc_rs;
use sd_notify::NotifyState;
use std::{error::Error, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
    task::JoinHandle,
    time::timeout,
};
use tonic::service::Routes;

/// Longest wait for requests of callers when the node stops, in milliseconds.
const DRAIN_MS_MAX: u64 = 5_000;
/// Longest wait until the node has handed over its leadership and sealed itself, in milliseconds.
const PARTING_MS_MAX: u64 = 15_000;
/// Requests of peers under way, in all and with one certificate: one peer leaves room for the votes of others.
const PEER_REQUESTS_MAX: usize = 4_096;
const PEER_REQUESTS_OF_ONE_MAX: usize = 512;

const DAY_SECONDS: u64 = 86_400;

type StartError = Box<dyn Error>;

/// Hooks for tests and measurements. By default they change nothing.
#[derive(Clone, Copy)]
pub struct Hooks {
    pub disk: fn(Arc<dyn Disk>) -> Arc<dyn Disk>,
    pub network: fn(Arc<dyn Network>) -> Arc<dyn Network>,
    /// Services that this adds have the same TLS and limits, but the node does not authorize their callers.
    pub routes: fn(Routes, &Arc<Node>) -> Routes,
}

impl Default for Hooks {
    fn default() -> Self {
        Hooks { disk: |disk| disk, network: |network| network, routes: |routes, _| routes }
    }
}

/// Runs a node until a signal or an error ends it.
///
/// # Errors
/// Why the node could not start, or had to end.
pub fn run(config: Config, home: Option<Home>, ticket: Option<Ticket>, hooks: Hooks) -> Result<(), StartError> {
    hardening::keep_out_of_swap();
    // Chosen here: otherwise a library might choose another provider.
    aws_lc_rs::default_provider().install_default().map_err(|_| "a TLS provider was installed before ours")?;
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if config.limits.threads > 0 {
        builder.worker_threads(config.limits.threads);
    }
    let runtime = builder.enable_all().build()?;
    let done = runtime.block_on(live(config, home, ticket, hooks));
    // Tasks that wait for a disk or a peer must not keep the process from ending.
    runtime.shutdown_timeout(Duration::from_millis(DRAIN_MS_MAX));
    done
}

/// The sockets, bound before the data folder is touched.
struct Sockets {
    clients: TcpListener,
    peers: TcpListener,
    metrics: TcpListener,
    kmip: Option<TcpListener>,
    transit: Option<TcpListener>,
}

impl Sockets {
    fn bind(config: &Config) -> std::io::Result<Sockets> {
        let listen = &config.listen;
        let (clients, peers) = (listen::bind(listen.clients)?, listen::bind(listen.peers)?);
        let [kmip, transit] =
            [config.protocols.kmip, config.protocols.transit].map(|at| at.map(listen::bind).transpose());
        Ok(Sockets { clients, peers, metrics: listen::bind(listen.metrics)?, kmip: kmip?, transit: transit? })
    }

    fn addresses(&self) -> std::io::Result<[SocketAddr; 3]> {
        Ok([self.clients.local_addr()?, self.peers.local_addr()?, self.metrics.local_addr()?])
    }
}

async fn live(config: Config, home: Option<Home>, ticket: Option<Ticket>, hooks: Hooks) -> Result<(), StartError> {
    let mut ends = Ends::listen()?;
    // From the start, because a SIGHUP without a handler ends the process.
    let hangup = signal(SignalKind::hangup())?;
    crate::removal::check(&config.node.data_dir)?;
    let clock = Arc::new(MachineClock);
    let tls = LiveTls::load(&config, clock.clone())?;
    let identity = tls.now().identity;
    // If the file cannot be read, opening the folder says why.
    identity_file::compare(&config, &identity).unwrap_or(Ok(()))?;
    let sockets = Sockets::bind(&config)?;
    let addresses = sockets.addresses()?;
    let disk = Arc::new(Rocks::open(&config.node.data_dir, Box::new(end_at_once))?);
    let env = Env {
        disk: (hooks.disk)(disk.clone()),
        network: (hooks.network)(Arc::new(PeerNetwork::new(tls.clone(), clock.clone()))),
        clock,
        entropy: Arc::new(MachineEntropy),
    };
    let is_told_how_to_begin = home.is_some() || ticket.is_some();
    let mut node_config = node_config(&config, ticket)?;
    if home.as_ref().is_some_and(|home| home.short_periods) {
        node_config.period_min = Duration::from_secs(1);
        node_config.timings.old_keys_quiet_ms = 1_000;
    }
    let node = Arc::new(Node::start(env, node_config).await?);
    identity_file::write(&config, &identity);
    let running = Running::start(&config, &node, &tls, disk.clone(), sockets, hooks);
    let told = node.clone();
    let following = tokio::spawn(tls.follow(hangup, move |failed| told.set_reload_failed(failed)));
    if let Some(home) = &home {
        node.init(home.init_request()).await.map_or_else(Home::initialized_before, |_| Ok(()))?;
        home.tell(addresses[0], addresses[2])?;
    }
    tracing::info!(clients = %addresses[0], peers = %addresses[1], metrics = %addresses[2], "node is up");
    if let Some(why) = config.told_elsewhere() {
        tracing::warn!("{why}");
    }
    if !is_told_how_to_begin && node.ledger().lineage().is_none() {
        tracing::info!(
            "this node belongs to no cluster yet: `claviger operator init` starts a new one; to add the node to an \
             existing one, start it with --join TICKET"
        );
    }
    let status = format!("node {}: callers on {}, peers on {}", config.node.id, addresses[0], addresses[1]);
    notify(&[NotifyState::Ready, NotifyState::Status(&status)]);
    let why = ends.first(&node, disk).await;
    if why.as_ref().is_err_and(|why| why.downcast_ref::<claviger_server::Ended>().is_some_and(|ended| ended.removed)) {
        crate::removal::note(&config.node.data_dir);
    }
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
    if why.as_ref().is_err_and(|why| why.is::<FolderGone>()) {
        // No orderly stop: the node could vote meanwhile, and would lose that vote.
        return why;
    }
    following.abort();
    running.stop(&node).await;
    why
}

fn node_config(config: &Config, ticket: Option<Ticket>) -> Result<NodeConfig, StartError> {
    let (node, raft) = (&config.node, &config.raft);
    Ok(NodeConfig {
        node: node.id,
        cluster: node.cluster.clone(),
        region: node.region.clone(),
        location: node.location.clone(),
        addresses: config.peers.clone(),
        identity: SigningKey::from_seed(tls::identity_seed(&config.tls_peers)?),
        founders: config.administrators.clone(),
        unseal: match &config.unseal {
            Unseal::Custodians => claviger_server::Unseal::Custodians,
            Unseal::Static(file) => claviger_server::Unseal::Static(tls::static_slot(file)?),
        },
        by_peers: config.by_peers,
        hsm: config.hsm.as_ref().map(|hsm| module(hsm, config)).transpose()?,
        timings: Timings {
            heartbeat_ms: raft.heartbeat_ms,
            election_min_ms: raft.election_min_ms,
            election_max_ms: raft.election_max_ms,
            snapshot_entries: raft.snapshot_entries,
            snapshot_chunk_bytes: raft.snapshot_chunk_bytes as usize,
            log_entries_kept: raft.keep_entries,
            log_bytes_kept: raft.keep_bytes,
            log_entries_max: raft.keep_entries_max,
            log_bytes_max: raft.keep_bytes_max,
            ..Timings::default()
        },
        strict_audit: config.strict_audit,
        audit_kept: (config.audit_keep_days > 0).then(|| Duration::from_secs(config.audit_keep_days * DAY_SECONDS)),
        reflection: config.listen.reflection,
        process: std::process::id(),
        period_min: NodeConfig::PERIOD_MIN,
        request_wait: NodeConfig::REQUEST_WAIT,
        // An election takes two or three election timeouts.
        leader_wait: NodeConfig::LEADER_WAIT.max(Duration::from_millis(4 * raft.election_max_ms)),
        version: claviger_version::VERSION,
        commit: claviger_version::COMMIT,
        feature_level: FeatureLevel::SUPPORTED,
        ticket,
    })
}

fn module(hsm: &Hsm, config: &Config) -> Result<Module, StartError> {
    let identity = SigningKey::from_seed(tls::identity_seed(&config.tls_peers)?);
    let entered = pin::entered(hsm, Pin::file(hsm.pin_file.clone()), &config.node.data_dir, identity);
    let started = Pkcs11Hsm::start(entered, Arc::new(MachineEntropy))?;
    Ok(Module { hsm: Arc::new(started), needed: hsm.needed })
}

/// After a failed write it is unknown what the disk holds. No further answer may leave, so there is no orderly stop.
fn end_at_once(failure: &claviger_env::disk::DiskFailed) {
    tracing::error!(error = %failure, "the disk failed; the process ends at once, so that no answer depends on that \
                                       write");
    notify(&[NotifyState::Status(&format!("ended: {failure}"))]);
    std::process::abort();
}

/// Signals that end the process.
struct Ends {
    terminate: Signal,
    interrupt: Signal,
}

impl Ends {
    fn listen() -> std::io::Result<Ends> {
        Ok(Ends { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    async fn first(&mut self, node: &Node, disk: Arc<Rocks>) -> Result<(), StartError> {
        tokio::select! {
            biased;
            why = node.ended() => Err(why.into()),
            gone = data_folder::gone(node, disk) => Err(gone.into()),
            _ = self.terminate.recv() => Ok(()),
            _ = self.interrupt.recv() => Ok(()),
        }
    }
}

/// The listeners. Callers are stopped first, while peers can still take over.
struct Running {
    callers: (watch::Sender<bool>, Vec<Serving>),
    peers: (watch::Sender<bool>, Vec<Serving>),
    others: Vec<JoinHandle<()>>,
}

impl Running {
    fn start(
        config: &Config,
        node: &Arc<Node>,
        tls: &Arc<LiveTls>,
        disk: Arc<Rocks>,
        sockets: Sockets,
        hooks: Hooks,
    ) -> Running {
        let (stop_callers, callers_stopped) = watch::channel(false);
        let (stop_peers, peers_stopped) = watch::channel(false);
        let [of_callers, of_peers, of_kmip, of_transit] =
            node.metrics().register(|r| Traffic::register(r, ["clients", "peers", "kmip", "transit"]));
        let mut routes = (hooks.routes)(node.routes(), node);
        if config.protocols.google {
            routes = claviger_google::add_to(routes, node.service().clone());
        }
        let mut callers =
            vec![callers(sockets.clients, (node, routes), tls, (config.limits, of_callers), callers_stopped.clone())];
        if let Some(socket) = sockets.kmip {
            tracing::info!(address = socket.local_addr().ok().map(display), "serving KMIP");
            let (tls, service) = (tls.clone(), node.service().clone());
            let mut listener = for_callers(node, tls, Port::Kmip, (config.limits, of_kmip));
            // A KMIP client tries its next server only when it cannot connect.
            listener.only_while_healthy = Some(service.clone());
            callers.push(tokio::spawn(protocols::serve(
                socket,
                listener,
                service,
                callers_stopped.clone(),
                protocols::kmip::talk,
            )));
        }
        if let Some(socket) = sockets.transit {
            tracing::info!(address = socket.local_addr().ok().map(display), "serving Transit");
            let (tls, service) = (tls.clone(), node.service().clone());
            let listener = for_callers(node, tls, Port::Transit, (config.limits, of_transit));
            callers.push(tokio::spawn(protocols::serve(
                socket,
                listener,
                service,
                callers_stopped,
                protocols::transit::talk,
            )));
        }
        let peers = peers(sockets.peers, node, tls, (config.limits, of_peers), peers_stopped.clone());
        let page = process_metrics::page(node.clone(), tls.clone(), disk);
        let mut others = vec![tokio::spawn(scrape::serve(sockets.metrics, page, peers_stopped))];
        others.extend(sd_notify::watchdog_enabled().map(|within| tokio::spawn(bark(within / 2))));
        Running { callers: (stop_callers, callers), peers: (stop_peers, vec![peers]), others }
    }

    async fn stop(self, node: &Node) {
        node.end_streams();
        end("callers", self.callers).await;
        if timeout(Duration::from_millis(PARTING_MS_MAX), node.stop()).await.is_err() {
            tracing::warn!("the node did not finish its work in time, and ends anyway");
        }
        end("peers", self.peers).await;
        self.others.iter().for_each(JoinHandle::abort);
        tracing::info!("node has stopped");
    }
}

async fn end(who: &str, (stop, tasks): (watch::Sender<bool>, Vec<Serving>)) {
    stop.send_replace(true);
    let deadline = tokio::time::Instant::now() + Duration::from_millis(DRAIN_MS_MAX);
    for task in tasks {
        match tokio::time::timeout_at(deadline, task).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(e))) => tracing::warn!(who, error = %e, "a listener failed"),
            Ok(Err(e)) => tracing::warn!(who, error = %e, "a listener failed"),
            Err(_) => tracing::info!(who, "some requests were not finished in time, and were cut off"),
        }
    }
}

type Serving = JoinHandle<Result<(), tonic::transport::Error>>;

type Bounds = (Limits, Traffic);

fn callers(
    listener: TcpListener,
    (node, routes): (&Arc<Node>, Routes),
    tls: &Arc<LiveTls>,
    (limits, traffic): Bounds,
    stop: Stop,
) -> Serving {
    let (tls, answering) = (tls.clone(), node.clone());
    let bound = InFlight::new(limits.requests_in_flight, traffic.clone());
    let listener_config = ListenerConfig {
        protocol: listen::HTTP2,
        more_follows: Box::new(move || answering.responses_pending()),
        ..for_callers(node, tls, Port::Clients, (limits, traffic))
    };
    tokio::spawn(listen::serve(listener, listener_config, routes, bound, stop))
}

/// What the listeners of all protocols for callers have in common.
fn for_callers(
    node: &Arc<Node>,
    tls: Arc<LiveTls>,
    port: Port,
    (limits, traffic): Bounds,
) -> ListenerConfig<Connection> {
    let roles = node.clone();
    ListenerConfig {
        tls,
        port,
        protocol: listen::NO_ALPN,
        only_while_healthy: None,
        admit: Box::new(|leaf| Some(Connection::of(Some(&leaf)))),
        closes: Box::new(move |caller| match caller.unread().is_stuck() {
            true => Some("the client does not read its answers"),
            false => roles.is_denied(caller).then_some("the certificate of this connection is denied"),
        }),
        more_follows: Box::new(|| false),
        clock: Arc::new(MachineClock),
        limits,
        traffic,
    }
}

fn peers(
    listener: TcpListener,
    node: &Arc<Node>,
    tls: &Arc<LiveTls>,
    (limits, traffic): Bounds,
    stop: Stop,
) -> Serving {
    let bound = InFlight::shared(PEER_REQUESTS_MAX, PEER_REQUESTS_OF_ONE_MAX, traffic.clone());
    let (tls, domain, members) = (tls.clone(), tls.now().domain.clone(), node.clone());
    let listener_config = ListenerConfig {
        tls,
        port: Port::Peers,
        protocol: line::PROTOCOL,
        only_while_healthy: None,
        admit: Box::new(move |leaf| peer_certificate(&leaf, &domain).ok()),
        closes: Box::new(move |peer: &PeerCertificate| {
            members.has_left(&peer.key).then_some("the node of this connection has left the cluster")
        }),
        more_follows: Box::new(|| false),
        clock: Arc::new(MachineClock),
        limits,
        traffic,
    };
    let node = node.listener();
    tokio::spawn(async move {
        peer::serve(listener, listener_config, node, bound, stop).await;
        Ok(())
    })
}

/// Tells systemd's watchdog that the runtime still runs tasks.
async fn bark(every: Duration) {
    let mut beat = tokio::time::interval(every);
    loop {
        beat.tick().await;
        notify(&[NotifyState::Watchdog]);
    }
}

/// Tells systemd. A failure does not matter: the log says the same.
fn notify(state: &[NotifyState<'_>]) {
    if let Err(e) = sd_notify::notify(state) {
        tracing::debug!(error = %e, "systemd could not be told");
    }
}
