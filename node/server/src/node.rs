//! Builds a running node from an environment and a configuration. The only place that connects the parts.

use crate::api::{self, GrpcHealth};
use crate::audit::{AuditLog, AuditLogFailed, DiskUsage};
use crate::audit_manager::AuditManager;
use crate::authorizer::Authorizer;
use crate::background;
use crate::config::NodeConfig;
use crate::connection::ClientConnection;
use crate::ledger_observer::LedgerObserver;
use crate::membership::Membership;
use crate::metrics::{Metrics, NodeMetricsSample};
use crate::node_exit::NodeExit;
use crate::peers::NodePeerHandler;
use crate::seal::Seal;
use crate::service::{
    CallLimits, ClockWatch, ClusterProbe, CopyLag, FeatureLevelWatch, HsmDerivations, HsmSigning, Service,
    ServiceParts, ValidityPeriod, WorkerPool,
};
use crate::unsealer::{InitOutcome, InitRequest, Unsealer};
use claviger_core::audit::AuditRecord;
use claviger_core::error::Error;
use claviger_core::name::{KeyHash, VerifyingKey};
use claviger_core::policy::DeniedRecord;
use claviger_core::record::RecordView;
use claviger_env::network::PeerListener;
use claviger_env::runtime;
use claviger_env::watch;
use claviger_ledger::LedgerEnv;
use claviger_ledger::{Ledger, LedgerConfig, RaftRole, StartFailed as LedgerFailed};
use claviger_proto::DESCRIPTOR_SET;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tonic::service::Routes;

/// Longest time that a stopping node waits to store its last audit head, and to transfer its leadership.
const SHUTDOWN_STEP_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub enum NodeStartFailed {
    /// The ledger does not start with this disk or configuration.
    Ledger(LedgerFailed),
    /// The access policy has no rule that says who may call this RPC.
    Matrix(String),
    /// The audit log does not verify, or cannot be written.
    AuditLog(AuditLogFailed),
    /// The member list has another identity key for this node.
    IdentityKeyMismatch,
    /// The node is a witness, and has an HSM or a static key.
    WitnessHasSlotKey,
}

impl fmt::Display for NodeStartFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeStartFailed::Ledger(why) => why.fmt(f),
            NodeStartFailed::Matrix(rpc) => write!(f, "the access policy has no rule for who may call {rpc}"),
            NodeStartFailed::AuditLog(why) => write!(f, "the audit log: {why}"),
            NodeStartFailed::IdentityKeyMismatch => f.write_str(
                "the key in [tls.peers] is not the key of this data folder, and a node cannot change its key: put the old key back, \
                 and do not stop nodes that still run (runbook renew-certificates)",
            ),
            NodeStartFailed::WitnessHasSlotKey => {
                f.write_str("this node is a witness, which must have no way to the root key: remove [hsm] and any static key")
            }
        }
    }
}

impl std::error::Error for NodeStartFailed {}

impl NodeStartFailed {
    /// Returns true if restarting will keep failing in the same way until an operator has checked the disk.
    pub fn needs_operator(&self) -> bool {
        match self {
            NodeStartFailed::Ledger(why) => why.needs_operator(),
            NodeStartFailed::AuditLog(why) => matches!(why, AuditLogFailed::Broken(_)),
            NodeStartFailed::IdentityKeyMismatch | NodeStartFailed::WitnessHasSlotKey => true,
            NodeStartFailed::Matrix(_) => false,
        }
    }
}

pub struct Node {
    service: Arc<Service>,
    unsealer: Arc<Unsealer>,
    pub(crate) audit: Arc<AuditManager>,
    membership: Arc<Membership>,
    health: GrpcHealth,
    exit: watch::Receiver<Option<NodeExit>>,
}

impl Node {
    pub async fn start(env: LedgerEnv, config: NodeConfig) -> Result<Node, NodeStartFailed> {
        api::check_every_rpc_has_rule(DESCRIPTOR_SET).map_err(NodeStartFailed::Matrix)?;
        let clock_watch = ClockWatch::load(env.clock.clone(), env.disk.clone())
            .map_err(|why| NodeStartFailed::Ledger(LedgerFailed::Disk(why)))?;

        let (watcher, exit) = LedgerObserver::new();
        let ledger = Ledger::start(
            LedgerConfig {
                node: config.node,
                cluster: config.cluster.clone(),
                addresses: config.addresses.clone(),
                timings: config.timings,
                feature_level: config.feature_level,
                is_witness: config.is_witness || config.ticket.as_ref().is_some_and(|ticket| ticket.is_for_witness),
            },
            env.clone(),
            watcher.clone(),
        )
        .await
        .map_err(NodeStartFailed::Ledger)?;

        if ledger.disk_id().is_witness() && (config.hsm.is_some() || config.unseal.static_key().is_some()) {
            ledger.shutdown().await;
            return Err(NodeStartFailed::WitnessHasSlotKey);
        }

        // Check this before opening the audit log: with a different key, the log would be reported as damaged.
        if ledger.member_list().is_some_and(|member_list| {
            member_list.member(config.node).is_some_and(|own| own.key != config.identity.public_key())
        }) {
            ledger.shutdown().await;
            return Err(NodeStartFailed::IdentityKeyMismatch);
        }

        // Open the audit log only after the ledger has checked that the data folder belongs to this node. If the folder belongs to
        // another node, its audit log must not be changed or reported as broken.
        let audit_log =
            match AuditLog::open(env.disk.clone(), config.node, &config.identity, config.audit_summary_limits) {
                Ok(audit_log) => audit_log,
                Err(why) => {
                    ledger.shutdown().await;
                    return Err(NodeStartFailed::AuditLog(why));
                }
            };

        let service = Arc::new(Service::new(ServiceParts {
            authorizer: Authorizer::new(config.founders.clone()),
            seal: Seal::new(ledger.clone()),
            audit_log,
            metrics: Metrics::new(env.clock.now()),
            workers: WorkerPool::new(),
            feature_level: FeatureLevelWatch::new(ledger.clone()),
            limits: CallLimits::new(),
            probe: ClusterProbe::new(ledger.clone(), env.clock.clone()),
            cut_off: Default::default(),
            lease: Default::default(),
            certificate_status: Default::default(),
            disk_usage: Default::default(),
            clock_watch,
            copy_lag: CopyLag::new(env.clock.boottime()),
            clocks_compared_at: tokio::sync::Mutex::default(),
            draining: Default::default(),
            stopping: watch::channel(false).0,
            hsm_findings: Default::default(),
            hsm_signing: HsmSigning::new(),
            hsm_derivations: HsmDerivations::new(),
            hsm_inventory: Default::default(),
            config,
            env,
            ledger,
        }));

        let audit = AuditManager::new(service.clone());
        let membership = Membership::new(service.clone(), audit.clone());
        let unsealer = Unsealer::new(service.clone(), audit.clone(), membership.clone());
        watcher.set_unsealer(&unsealer);
        let health = GrpcHealth::new_with_data_plane_not_serving().await;

        // If the audit log does not match the ledger, log that now, before custodians meet for a ceremony. Such a node still votes and
        // stores data, but refuses to be opened.
        let _ = audit.check_log_against_ledger_head(&service.ledger.view());
        service.set_own_address_announcement();
        background::spawn_periodic_tasks(&unsealer, health.clone());
        Ok(Node { service, unsealer, audit, membership, health, exit })
    }

    /// The gRPC services for callers.
    pub fn routes(&self) -> Routes {
        api::build_routes(&self.unsealer, &self.health, self.service.config.reflection)
    }

    /// The gRPC services for callers with tokens.
    pub fn routes_for_tokens(&self) -> Routes {
        api::build_routes_for_tokens(&self.unsealer, &self.health)
    }

    /// Returns the service, for callers inside this process.
    pub fn service(&self) -> &Arc<Service> {
        &self.service
    }

    pub fn unsealer(&self) -> &Arc<Unsealer> {
        &self.unsealer
    }

    pub fn audit(&self) -> &Arc<AuditManager> {
        &self.audit
    }

    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Returns the ledger. Use it only for reads: all writes must go through the service.
    pub fn ledger(&self) -> &Ledger {
        &self.service.ledger
    }

    /// The number of the next record in this node's audit log.
    pub fn next_audit_record_number(&self) -> u64 {
        self.service.audit_log.position().next
    }

    /// Returns the in-memory records of this node's audit log from number `from` on. This is meant for the process that runs the node, so
    /// the read is neither authorised nor audited.
    pub fn audit_records_from(&self, from: u64) -> Vec<AuditRecord> {
        self.service.audit_log.in_memory_records_from(from).iter().map(|record| AuditRecord::clone(record)).collect()
    }

    /// Returns true if more responses are about to be sent. The listener can then write them to a connection together.
    pub fn has_pending_responses(&self) -> bool {
        self.service.audit_log.has_pending_responses()
    }

    /// Returns true if the audit log cannot be written. Requests are refused then, and the health check fails.
    pub fn is_audit_log_unwritable(&self) -> bool {
        self.service.audit_log.is_unwritable()
    }

    /// Returns true if the audit log can only be written again after a restart.
    pub fn audit_log_needs_restart(&self) -> bool {
        self.service.audit_log.needs_restart()
    }

    /// Records, for the status, whether the newest certificate files failed to load, and which certificates are in use.
    pub fn set_certificate_status(&self, reload_failed: bool, own: Vec<(&'static str, ValidityPeriod)>) {
        let mut status = self.service.certificate_status.lock();
        status.reload_failed = reload_failed;
        status.own = own;
    }

    /// Records how full the data disk is. While only the disk reserve is free, the node refuses calls that use keys. This function may
    /// write to the disk.
    pub fn set_disk_usage(&self, usage: DiskUsage) {
        *self.service.disk_usage.lock() = Some(usage);
        self.service.audit_log.update_reserve(&usage, self.service.boottime());
    }

    /// Returns true if the node's keys are in memory.
    pub fn is_open(&self) -> bool {
        self.service.seal.is_open()
    }

    /// Returns true if the holder of this key has left the cluster: its connections must be closed.
    pub fn is_key_of_retired_member(&self, key: &VerifyingKey) -> bool {
        self.service.ledger.is_retired_key(key)
    }

    /// Returns true if the caller's certificate or credential is denied: its connections must be closed.
    pub fn is_certificate_denied(&self, caller: &ClientConnection) -> bool {
        let denied = DeniedRecord::record_key(&KeyHash(caller.key_hash().0));
        self.service.ledger.view().record(&denied).is_some()
    }

    /// Handles the messages of peers.
    pub fn peer_listener(&self) -> Arc<dyn PeerListener> {
        Arc::new(NodePeerHandler(self.unsealer.clone()))
    }

    /// Returns the node's metrics. Other modules can register their own metrics there.
    pub fn metrics(&self) -> &Metrics {
        &self.service.metrics
    }

    /// All metrics, as of now, in the OpenMetrics text format.
    pub fn metrics_text(&self) -> String {
        let service = &self.service;
        let clock = &service.env.clock;

        let uses_waiting = service.seal.unsealed_keys().map_or(0, |opened| opened.key_cache.unstored_use_count());
        service.metrics.uses_waiting.set(uses_waiting as i64);
        service.metrics.records_unreadable.set(service.count_unreadable_records() as i64);
        service.metrics.backups.update(service.read_backup_coverage());
        service.metrics.credentials.update(&service.sample_credential_metrics().unwrap_or_default(), clock.now());

        service.metrics.encode_text(&NodeMetricsSample {
            ledger: service.ledger.metrics(),
            open: service.seal.is_open(),
            serving: service.check_health().is_ok(),
            cut_off_time_left: service.cut_off_time_left(),
            is_witness: service.is_witness(),
            ceremony_shares: self
                .unsealer
                .ceremony
                .lock()
                .as_ref()
                .and_then(|open| open.accepted_share_count_while_waiting(clock.now())),
            audit_records: service.audit_log.position().next - 1,
            audit_unsigned_records: service.audit_log.unsigned_record_count(),
            audit_log_failed: service.audit_log.is_unwritable(),
            hsm_up: self.unsealer.auto_unseal.last_hsm_probe_succeeded(),
            hsm_opens_node: service.auto_unseal_status().state.map(|state| state.is_working()),
            hsm_keys_missing: service.count_missing_hsm_versions(),
            shares: self.unsealer.share_verification_times(),
            cluster_time: service.ledger.applied_position().cluster_time,
            clock_leapt: service.clock_watch.read_and_detect_jump().since_jump.is_some(),
            barrier_terms: service.seal.unsealed_keys().map_or(0, |opened| opened.keyring.barrier_term_count()),
            barrier_age: service.ledger.last_confirmed_round_start().map(|at| clock.boottime().saturating_sub(at)),
        })
    }

    /// Initializes a cluster without authorizing a caller. This is for development nodes.
    pub async fn init_cluster_without_caller(&self, req: InitRequest) -> Result<InitOutcome, Error> {
        self.unsealer.init_cluster_in_detached_task(req).await
    }

    /// Completes with the reason when the node must exit on its own, for example after a disk failure.
    pub async fn wait_for_exit(&self) -> NodeExit {
        let mut exit = self.exit.clone();
        let dropped = |_| NodeExit { reason: "the node was dropped".into(), needs_operator: false, removed: false };
        exit.wait_for(Clone::clone).await.unwrap_or_else(dropped)
    }

    /// Fails all health checks from now on, so that load balancers drop the node while it still answers calls. Also transfers the
    /// leadership, while this node can still vote for its successor.
    pub async fn begin_draining(&self) {
        self.service.draining.store(true, std::sync::atomic::Ordering::Relaxed);
        self.transfer_leadership_if_leading().await;
    }

    /// Ends the callers' streams. Call this before the listener stops, because the listener waits for open streams. Items in flight are
    /// answered, and no new items are accepted.
    pub fn end_streams(&self) {
        self.service.end_streams();
    }

    /// Transfers the leadership, seals the node, and closes the audit log.
    pub async fn stop(&self) {
        self.end_streams();
        // A node that exits on its own has no leadership to transfer, and often no peer that could take over.
        if self.exit.borrow().is_none() {
            self.sign_audit_head_and_transfer_leadership().await;
        }

        self.service.audit_log.flush_flood_buffer();
        self.service.audit_log.write_refusal_totals();
        self.unsealer.end_ceremony_and_seal_on_request().await;

        if let Err(why) = self.service.audit_log.sync().await {
            tracing::error!(%why, "the audit log could not be synced");
        }
        self.service.ledger.shutdown().await;
    }

    /// Stores the last audit head, and transfers the leadership. Waits only briefly for each step, because both need a majority.
    async fn sign_audit_head_and_transfer_leadership(&self) {
        match runtime::timeout(SHUTDOWN_STEP_WAIT, self.audit.sign_and_store_head()).await {
            Ok(Ok(())) => {}
            Ok(Err(why)) => tracing::warn!(
                %why,
                "the newest signature of the audit log could not be stored in the cluster"
            ),
            Err(_) => tracing::warn!(
                "the newest signature of the audit log could not be stored in the cluster: no majority answers"
            ),
        }

        self.transfer_leadership_if_leading().await;
    }

    async fn transfer_leadership_if_leading(&self) {
        if self.service.ledger.status().role == RaftRole::Leader
            && let Err(why) = self.service.ledger.transfer_leader(SHUTDOWN_STEP_WAIT).await
        {
            tracing::info!(?why, "the leadership could not be handed over before the node stops");
        }
    }
}
