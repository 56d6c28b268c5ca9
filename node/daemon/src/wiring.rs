//! Connects the node to the real machine: opens, starts, watches and stops everything, in this order.

use crate::{
    clock::MachineClock,
    config::{DaemonConfig, HsmSection, UnsealSection},
    data_folder::{self, FolderGone},
    dev::DevFolder,
    entropy::MachineEntropy,
    hardening, identity_file,
    key_program::{KeyProgram, RUN_TIME_MAX},
    listeners::{BoundAddresses, DRAIN_MS_MAX, RunningListeners, Sockets},
    network::PeerNetwork,
    pin::{self, PinSource},
    tls::{self, LiveTls},
};
use claviger_core::cluster::ticket::JoinTicket;
use claviger_core::crypto::SigningKey;
use claviger_core::feature_level::FeatureLevel;
use claviger_env::disk::Disk;
use claviger_env::network::Network;
use claviger_pkcs11::Pkcs11Hsm;
use claviger_rocks::RocksDisk;
use claviger_server::{LedgerEnv, LedgerTimings, Node, NodeConfig, NodeExit, NodeHsm};
use rustls::crypto::aws_lc_rs;
use sd_notify::NotifyState;
use std::{error::Error, sync::Arc, time::Duration};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tonic::service::Routes;

type StartError = Box<dyn Error>;

/// How long systemd lets the node take to stop after draining. This equals `TimeoutStopSec` in our unit file.
const STOP_TIME_MAX: Duration = Duration::from_secs(45);

/// Hooks for tests and measurements. By default they change nothing.
#[derive(Clone, Copy)]
pub struct Hooks {
    pub disk: fn(Arc<dyn Disk>) -> Arc<dyn Disk>,
    pub network: fn(Arc<dyn Network>) -> Arc<dyn Network>,
    /// Adds gRPC services. They use the same TLS settings and limits, but the node does not authorize their callers.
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
/// Fails if the node cannot start, or if an error forces it to stop.
pub fn build_runtime_and_run_node(
    config: DaemonConfig,
    dev_folder: Option<DevFolder>,
    ticket: Option<JoinTicket>,
    hooks: Hooks,
) -> Result<(), StartError> {
    hardening::try_lock_memory_and_log();
    hardening::check_open_files_limit(config.limits.connections.saturating_add(config.limits.handshakes));
    // Install the TLS crypto provider explicitly. Otherwise a library might choose a different provider.
    aws_lc_rs::default_provider()
        .install_default()
        .map_err(|_| "cannot install the TLS crypto provider: another provider is already installed")?;

    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if config.limits.threads > 0 {
        builder.worker_threads(config.limits.threads);
    }
    let runtime = builder.enable_all().build()?;
    let result = runtime.block_on(run_node(config, dev_folder, ticket, hooks));
    // Tasks that wait for a disk or a peer must not keep the process from ending.
    runtime.shutdown_timeout(Duration::from_millis(DRAIN_MS_MAX));
    result
}

/// Waits for the node to open, because test scripts call a development node as soon as it prints its banner. If the node does not
/// open, startup continues, so that the node's status can say why.
async fn wait_until_open(node: &Node) {
    const WAIT_MAX: Duration = Duration::from_secs(10);
    const CHECK_EVERY: Duration = Duration::from_millis(5);

    let deadline = tokio::time::Instant::now() + WAIT_MAX;
    while !node.is_open() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

async fn run_node(
    config: DaemonConfig,
    dev_folder: Option<DevFolder>,
    ticket: Option<JoinTicket>,
    hooks: Hooks,
) -> Result<(), StartError> {
    let mut shutdown_signals = ShutdownSignals::install_handlers()?;
    // Install the handler first, because a SIGHUP without a handler ends the process.
    let hangup = signal(SignalKind::hangup())?;

    crate::removal::check_not_removed(&config.node.data_dir)?;
    let clock = Arc::new(MachineClock);
    let tls = LiveTls::load(&config, clock.clone())?;
    let identity = tls.configs().identity;
    // Ignore a read error here: opening the data folder reports the cause.
    identity_file::check_key_matches(&config, &identity).unwrap_or(Ok(()))?;

    let sockets = Sockets::bind(&config)?;
    let BoundAddresses { clients, peers, metrics } = sockets.bound_addresses()?;

    let disk = Arc::new(RocksDisk::open(&config.node.data_dir, Box::new(abort_on_disk_failure))?);
    let env = LedgerEnv {
        disk: (hooks.disk)(disk.clone()),
        network: (hooks.network)(Arc::new(PeerNetwork::new(tls.clone(), clock.clone()))),
        clock,
        entropy: Arc::new(MachineEntropy),
    };

    let will_init_or_join = dev_folder.is_some() || ticket.is_some();
    let mut node_config = build_node_config(&config, ticket)?;
    if dev_folder.as_ref().is_some_and(|dev_folder| dev_folder.short_periods) {
        node_config.period_min = Duration::from_secs(1);
        node_config.timings.old_keys_quiet_ms = 1_000;
    }

    let node = Arc::new(Node::start(env, node_config).await?);
    identity_file::save_node_public_key(&config, &identity);
    let running = RunningListeners::start(&config, &node, &tls, disk.clone(), sockets, hooks);
    node.set_certificate_status(false, tls.configs().expiries.clone());

    let reporter = node.clone();
    let reloaded = tls.clone();
    let report_reload = move |failed| reporter.set_certificate_status(failed, reloaded.configs().expiries.clone());
    let tls_watcher = tokio::spawn(tls.reload_on_file_change_or_sighup(hangup, report_reload));
    let disk_tasks = crate::disk_budget::start_tasks(&config, &node, &disk);
    let clock_watcher = tokio::spawn(crate::process_metrics::measure_clock_offset_forever(node.clone()));

    if let Some(dev_folder) = &dev_folder {
        if let Err(error) = node.init_cluster_without_caller(dev_folder.init_request()).await {
            DevFolder::ignore_already_initialized(error)?;
        }
        wait_until_open(&node).await;
        dev_folder.create_keys(&node).await?;
        dev_folder.write_env_files_and_print_banner(clients, metrics)?;
    }

    tracing::info!(%clients, %peers, %metrics, "node is up");
    if let Some(warning) = config.peer_address_mismatch_warning() {
        tracing::warn!("{warning}");
    }
    if !will_init_or_join && node.ledger().lineage().is_none() {
        tracing::info!(
            "this node belongs to no cluster yet: `claviger operator init` starts a new one; to add the node to an \
             existing one, start it with --join TICKET. If the node had data before, check that its disk is mounted at \
             node.data_dir"
        );
    }
    let status = format!("node {}: callers on {clients}, peers on {peers}", config.node.id);
    notify_systemd(&[NotifyState::Ready, NotifyState::Status(&status)]);

    let outcome = shutdown_signals.wait_for_stop_or_node_failure(&node, disk, config.listen.drain_ms).await;
    if let Err(error) = &outcome
        && error.downcast_ref::<NodeExit>().is_some_and(|exit| exit.removed)
    {
        crate::removal::write_removed_marker(&config.node.data_dir);
    }
    notify_systemd(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
    if outcome.as_ref().is_err_and(|error| error.is::<FolderGone>()) {
        // The data folder is gone, so skip the graceful shutdown. The node could cast a vote during the shutdown, and that vote would
        // not be saved.
        return outcome;
    }

    tls_watcher.abort();
    drop(disk_tasks);
    clock_watcher.abort();
    running.stop_callers_node_then_peers(&node).await;
    outcome
}

fn build_node_config(config: &DaemonConfig, ticket: Option<JoinTicket>) -> Result<NodeConfig, StartError> {
    let DaemonConfig { node, raft, .. } = config;

    Ok(NodeConfig {
        node: node.id,
        cluster: node.cluster.clone(),
        region: node.region.clone(),
        location: node.location.clone(),
        is_witness: node.is_witness,
        addresses: config.peers.clone(),
        identity: SigningKey::from_seed(tls::read_identity_seed(&config.tls_peers)?),
        founders: config.administrators.clone(),
        unseal: match &config.unseal {
            UnsealSection::Custodians => claviger_server::UnsealMethod::Custodians,
            UnsealSection::Static(file) => claviger_server::UnsealMethod::Static(tls::read_static_slot_key(file)?),
        },
        by_peers: config.by_peers,
        hsm: config.hsm.as_ref().map(|hsm| start_hsm(hsm, config)).transpose()?,
        timings: LedgerTimings {
            heartbeat_ms: raft.heartbeat_ms,
            election_min_ms: raft.election_min_ms,
            election_max_ms: raft.election_max_ms,
            snapshot_entries: raft.snapshot_entries,
            snapshot_chunk_bytes: raft.snapshot_chunk_bytes as usize,
            log_entries_kept: raft.keep_entries,
            log_bytes_kept: raft.keep_bytes,
            log_entries_max: raft.keep_entries_max,
            log_bytes_max: raft.keep_bytes_max,
            ..LedgerTimings::default()
        },
        strict_audit: config.strict_audit,
        audit_retention: config.audit_retention,
        audit_summary_limits: claviger_server::SUMMARY_LIMITS,
        audit_context: config.audit_context.clone(),
        allow_stale_ms: config.protocols.allow_stale_ms,
        reflection: config.listen.reflection,
        process_id: std::process::id(),
        period_min: NodeConfig::PERIOD_MIN,
        request_wait: NodeConfig::REQUEST_WAIT,
        // An election takes two or three election timeouts.
        leader_wait: NodeConfig::LEADER_WAIT.max(Duration::from_millis(4 * raft.election_max_ms)),
        version: claviger_version::VERSION,
        commit: claviger_version::COMMIT,
        feature_level: FeatureLevel::SUPPORTED,
        feature_level_max: config.node.feature_level_max.map(FeatureLevel),
        ticket,
    })
}

fn start_hsm(hsm: &HsmSection, config: &DaemonConfig) -> Result<NodeHsm, StartError> {
    let hsm = match hsm {
        HsmSection::Pkcs11(hsm) => hsm,
        HsmSection::Program(settings) => {
            let program = KeyProgram::new(settings.clone(), RUN_TIME_MAX, Arc::new(MachineEntropy));
            return Ok(NodeHsm { hsm: Arc::new(program), required: false, extra_wait: RUN_TIME_MAX });
        }
    };

    let identity = SigningKey::from_seed(tls::read_identity_seed(&config.tls_peers)?);
    let settings = pin::pkcs11_settings_with_pin_guard(
        hsm,
        PinSource::from_file(hsm.pin_file.clone()),
        &config.node.data_dir,
        identity,
    );

    let started = Pkcs11Hsm::start(settings, Arc::new(MachineEntropy))?;
    Ok(NodeHsm { hsm: Arc::new(started), required: hsm.needed, extra_wait: Duration::ZERO })
}

/// Aborts the process without a graceful shutdown. After a failed write, the disk's contents are unknown, so the node must not send
/// another response.
fn abort_on_disk_failure(failure: &claviger_env::disk::DiskFailed) {
    tracing::error!(error = %failure, "the disk failed; the process exits at once, so that no response depends on the failed \
                                       write");
    notify_systemd(&[NotifyState::Status(&format!("ended: {failure}"))]);
    std::process::abort();
}

/// Signals that end the process.
struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl ShutdownSignals {
    fn install_handlers() -> std::io::Result<ShutdownSignals> {
        Ok(ShutdownSignals { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    async fn wait_for_stop_or_node_failure(
        &mut self,
        node: &Node,
        disk: Arc<RocksDisk>,
        drain_ms: u64,
    ) -> Result<(), StartError> {
        tokio::select! {
            biased;
            ended = node.wait_for_exit() => Err(ended.into()),
            gone = data_folder::wait_until_gone_unless_only_voter(node, disk) => Err(gone.into()),
            () = drain_after_signal(&mut self.terminate, node, Duration::from_millis(drain_ms)) => Ok(()),
            _ = self.interrupt.recv() => Ok(()),
        }
    }
}

/// Waits for SIGTERM, and then lets the node drain its calls. A second SIGTERM ends the wait early. A sealed node skips the drain,
/// because it gets no calls.
async fn drain_after_signal(terminate: &mut Signal, node: &Node, drain: Duration) {
    terminate.recv().await;
    if drain.is_zero() || !node.is_open() {
        return;
    }

    tracing::info!(ms = drain.as_millis() as u64, "draining: health checks fail, and calls are still answered");
    let stops_within_us = u32::try_from((drain + STOP_TIME_MAX).as_micros()).unwrap_or(u32::MAX);
    notify_systemd(&[NotifyState::Status("draining"), NotifyState::ExtendTimeoutUsec(stops_within_us)]);

    let _ = tokio::join!(node.begin_draining(), tokio::time::timeout(drain, terminate.recv()));
}

/// Tells systemd's watchdog that the runtime still runs tasks.
pub async fn run_watchdog_pings(every: Duration) {
    loop {
        notify_systemd(&[NotifyState::Watchdog]);
        // Sleep instead of using a tokio interval. After a long pause, an interval would send all missed pings to systemd at once.
        tokio::time::sleep(every).await;
    }
}

/// Notifies systemd. Failures are ignored, because the log has the same information.
fn notify_systemd(state: &[NotifyState<'_>]) {
    if let Err(e) = sd_notify::notify(state) {
        tracing::debug!(error = %e, "cannot notify systemd");
    }
}
