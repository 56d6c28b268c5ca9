//! The simulated cluster: machines with their disks, credentials and clocks. It starts each node as the daemon does,
//! crashes it as a power cut does, and restarts it as a supervisor would.

mod addresses;
mod exits;
mod machine;

use self::machine::SimMachine;
use crate::clock::SkewedClock;
use crate::disk::SimDisk;
use crate::entropy::SeededEntropy;
use crate::hsm_token::{SharedToken, SimHsm};
use crate::invariants::audit::AuditChecker;
use crate::invariants::restart::{ClearRecords, RestartChecker};
use crate::invariants::{Invariant, Violations};
use crate::network::{SimEndpoint, SimNetwork};
use crate::plan::RunPlan;
use crate::prng::{Prng, derive_u64};
use crate::simulation::InvariantCheckers;
use crate::trace::Trace;
use bytes::Bytes;
use claviger_core::cluster::ticket::JoinTicket;
use claviger_core::crypto::SigningKey;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Identity, NodeId};
use claviger_core::time::UnixMs;
use claviger_env::disk::BoxFuture;
use claviger_env::fakes::SoftHsm;
use claviger_env::network::{Frame, PeerCertificate, PeerListener};
use claviger_env::runtime::NodeContext;
use claviger_server::{LedgerEnv, Node, NodeConfig, NodeHsm, UnsealMethod};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// The wall-clock time at which every run starts.
pub const SIMULATION_START: UnixMs = UnixMs(1_750_000_000_000);
/// The reason for the loss of a node that is retired.
const LOST_BY_RETIREMENT: &str = "it is being retired";
/// A start that takes longer than this is a liveness violation.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Listens at a node's address. It refuses frames until the node has started, and then forwards them.
#[derive(Default)]
struct StartupListener(Mutex<Option<Arc<dyn PeerListener>>>);

impl PeerListener for StartupListener {
    fn handle(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
        match &*self.0.lock() {
            Some(node) => node.handle(from, frame),
            None => Box::pin(async { Err("starting".into()) }),
        }
    }
}

/// A node's process, from its start until it crashes or exits.
#[derive(Clone)]
pub struct SimProcess {
    /// The node's id.
    pub id: NodeId,
    /// How often the node has been started, including this time.
    pub incarnation: u64,
    /// The runtime context that owns the process's tasks.
    pub context: Arc<NodeContext>,
    /// The node.
    pub node: Arc<Node>,
    /// Its clock.
    pub clock: Arc<SkewedClock>,
    /// Audit records with lower numbers come from earlier processes, or from the start of this one.
    pub first_audit_record: u64,
}

impl SimProcess {
    /// True if the node has applied the feature level of teams. Below it, audit records name older operations, and
    /// have no addresses or key versions.
    pub fn supports_teams(&self) -> bool {
        self.node.ledger().view().feature_level() >= FeatureLevel::TEAMS
    }
}

/// All machines of a run, and their network.
pub struct SimCluster {
    /// The plan that the seed gave.
    pub plan: RunPlan,
    /// The trace of the run.
    pub trace: Arc<Trace>,
    /// Collects the violations of invariants.
    pub violations: Arc<Violations>,
    /// The checker of the audit logs.
    pub audit: Arc<AuditChecker>,
    /// The simulated network.
    pub network: Arc<SimNetwork>,
    /// The signing keys that the HSMs of all nodes share.
    pub hsm_token: Arc<SharedToken>,
    restart: Arc<RestartChecker>,
    founder: Identity,
    machines: Mutex<BTreeMap<NodeId, SimMachine>>,
    prng: Prng,
    /// True while restarted nodes may still change their address.
    addresses_may_change: AtomicBool,
}

impl SimCluster {
    /// Creates all machines. No node runs yet.
    pub fn new(
        plan: &RunPlan,
        trace: Arc<Trace>,
        invariants: &Arc<InvariantCheckers>,
        violations: Arc<Violations>,
        network: Arc<SimNetwork>,
        founder: Identity,
    ) -> Arc<SimCluster> {
        let machine = |n| SimMachine::new(plan, &trace, n, n <= plan.nodes);
        let machines = (1..=plan.highest_node_id()).map(|n| (NodeId(n), machine(n))).collect();
        let prng = Prng::new(plan.seed, "house");
        Arc::new(SimCluster {
            plan: plan.clone(),
            hsm_token: SharedToken::new(plan.seed, trace.clone(), invariants.clone()),
            trace,
            violations,
            audit: invariants.audit.clone(),
            restart: invariants.restart.clone(),
            network,
            founder,
            machines: Mutex::new(machines),
            prng,
            addresses_may_change: AtomicBool::new(plan.address_change_once_in > 0),
        })
    }

    /// The ids of all nodes that are members, or are joining or leaving.
    pub fn node_ids(&self) -> Vec<NodeId> {
        self.machines.lock().iter().filter(|(_, d)| d.in_cluster).map(|(id, _)| *id).collect()
    }

    /// The nodes that the plan has join later as voters.
    pub fn planned_newcomer_ids(&self) -> Vec<NodeId> {
        (self.plan.nodes + 1..=self.plan.nodes + self.plan.newcomers).map(NodeId).collect()
    }

    /// The nodes of the remote region, whether they have joined or not.
    pub fn remote_region_node_ids(&self) -> Vec<NodeId> {
        (1..=self.plan.highest_node_id()).skip((self.plan.nodes + self.plan.newcomers) as usize).map(NodeId).collect()
    }

    /// Records that a node has joined as a permanent learner, and must keep up from now on.
    pub fn mark_learner(&self, id: NodeId) {
        self.update_machine(id, |machine| machine.is_learner = true);
    }

    /// The voters and permanent learners that are healthy. All of them must catch up in the end.
    pub fn members_not_lost(&self) -> Vec<NodeId> {
        let machines = self.machines.lock();
        let is_healthy_member = |d: &SimMachine| (d.is_voter || d.is_learner) && d.is_not_lost_or_damaged();
        machines.iter().filter(|(_, d)| is_healthy_member(d)).map(|(id, _)| *id).collect()
    }

    /// The voters, including lost ones.
    pub fn voters(&self) -> Vec<NodeId> {
        self.machines.lock().iter().filter(|(_, d)| d.is_voter).map(|(id, _)| *id).collect()
    }

    /// The nodes that are permanently lost or wiped.
    pub fn lost_nodes(&self) -> Vec<NodeId> {
        self.machines.lock().iter().filter(|(_, d)| d.lost_reason.is_some() || d.is_wiped).map(|(id, _)| *id).collect()
    }

    /// The number of voters that are permanently lost, or about to be.
    pub fn lost_voter_count(&self) -> u64 {
        self.voters().len().saturating_sub(self.voters_not_lost().len()) as u64
    }

    /// Gives a newcomer a join ticket, so that the supervisor starts it.
    pub fn give_join_ticket(&self, id: NodeId, ticket: &str) {
        self.update_machine(id, |machine| (machine.in_cluster, machine.ticket) = (true, Some(ticket.to_owned())));
    }

    /// Records whether a node is a voter.
    pub fn set_voter(&self, id: NodeId, votes: bool) {
        self.update_machine(id, |machine| machine.is_voter = votes);
    }

    /// Records that a node is about to be retired. It may then exit, and is not restarted.
    pub fn mark_retiring(&self, id: NodeId) {
        self.mark_permanently_lost(id, LOST_BY_RETIREMENT);
    }

    /// Crashes a node and removes it, with its disk, from the simulation.
    pub async fn destroy_node(&self, id: NodeId) {
        self.crash_node(id).await;
        self.mark_permanently_lost(id, "destroyed together with all other nodes");
        self.update_machine(id, |machine| (machine.in_cluster, machine.is_voter) = (false, false));
    }

    /// A node's current generation. `None` if it is down or belongs to no cluster.
    pub fn generation_of_node(&self, id: NodeId) -> Option<u64> {
        let process = self.running_process(id)?;
        process.node.ledger().view().newest_config().map(|signed_config| signed_config.config.generation)
    }

    /// Records that two separately recovered nodes are about to meet. Each may then exit, and is not restarted.
    pub fn allow_split_brain_exit(&self, survivors: [NodeId; 2]) {
        survivors.into_iter().for_each(|id| self.update_machine(id, |machine| machine.expects_split_brain = true));
    }

    /// True if the node is marked as lost, as it is after it has detected a split brain and exited.
    pub fn is_marked_lost(&self, id: NodeId) -> bool {
        self.machines.lock().get(&id).is_some_and(|machine| machine.lost_reason.is_some())
    }

    /// Allows a node to exit in order to carry out a mandate.
    pub fn allow_recovery_exit(&self, id: NodeId) {
        self.update_machine(id, |machine| machine.expects_recovery_exit = true);
    }

    /// The nodes that were lost with the quorum, know the survivor, and have an intact disk and state.
    pub fn restartable_lost_nodes(&self) -> Vec<NodeId> {
        let machines = self.machines.lock();
        let is_restartable = |d: &SimMachine| {
            d.lost_reason.as_deref() == Some(LOST_WITH_QUORUM) && d.has_original_disk() && !d.is_corrupted
        };
        machines.iter().filter(|(_, d)| is_restartable(d) && d.diverged_after.is_none()).map(|(id, _)| *id).collect()
    }

    /// Lets a lost node restart, although the cluster has recovered without it.
    pub fn allow_lost_node_to_restart(&self, id: NodeId) {
        self.update_machine(id, |machine| {
            (machine.lost_reason, machine.is_revived, machine.is_voter, machine.is_learner) =
                (None, true, false, false);
        });
    }

    /// True if the node was revived and has not yet learned that it was removed.
    pub fn is_unaware_of_removal(&self, id: NodeId) -> bool {
        self.machines.lock().get(&id).is_some_and(|machine| machine.is_revived)
    }

    /// The node's process, if it runs on a disk that was neither wiped nor rolled back.
    pub fn running_process(&self, id: NodeId) -> Option<SimProcess> {
        self.machines.lock().get(&id).filter(|d| d.has_original_disk())?.process.clone()
    }

    /// All running processes, except those on wiped or rolled-back disks.
    pub fn running_processes(&self) -> Vec<SimProcess> {
        self.machines.lock().values().filter(|d| d.has_original_disk()).filter_map(|d| d.process.clone()).collect()
    }

    /// The running nodes that support teams.
    pub fn nodes_that_support_teams(&self) -> Vec<NodeId> {
        self.running_processes().iter().filter(|process| process.supports_teams()).map(|process| process.id).collect()
    }

    /// For each node: how often it was started, and whether it runs, on any disk.
    pub fn start_counts_and_running_flags(&self) -> BTreeMap<NodeId, (u64, bool)> {
        self.machines.lock().iter().map(|(id, d)| (*id, (d.start_count, d.process.is_some()))).collect()
    }

    /// True if the node is a voter. A node that is still joining need not have all data.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.machines.lock().get(&id).is_some_and(|machine| machine.is_voter)
    }

    /// The processes that run on a wiped disk.
    pub fn processes_on_wiped_disks(&self) -> Vec<SimProcess> {
        self.machines.lock().values().filter(|d| d.is_wiped).filter_map(|d| d.process.clone()).collect()
    }

    /// The voters that are not permanently lost, nor about to be. They may be down for now.
    pub fn voters_not_lost(&self) -> Vec<NodeId> {
        self.machines
            .lock()
            .iter()
            .filter(|(_, d)| d.is_voter && d.is_not_lost_or_damaged())
            .map(|(id, _)| *id)
            .collect()
    }

    /// A node's disk.
    pub fn disk(&self, id: NodeId) -> SimDisk {
        self.machines.lock()[&id].disk.clone()
    }

    /// Every HSM.
    pub fn hsms(&self) -> Vec<Arc<SoftHsm>> {
        self.machines.lock().values().map(|machine| machine.hsm.clone()).collect()
    }

    /// A node's HSM.
    pub fn hsm(&self, id: NodeId) -> Option<Arc<SoftHsm>> {
        self.machines.lock().get(&id).map(|machine| machine.hsm.clone())
    }

    /// The public half of a node's identity key.
    pub fn public_key(&self, id: NodeId) -> claviger_core::name::VerifyingKey {
        self.machines.lock()[&id].key.public_key()
    }

    /// The secret half of a node's identity key, for the secret-leak checker.
    pub fn secret_identity_key_seed(&self, id: NodeId) -> [u8; 32] {
        *self.machines.lock()[&id].key.seed().expose()
    }

    /// A node's certificate, in DER.
    pub fn certificate(&self, id: NodeId) -> Arc<[u8]> {
        self.machines.lock()[&id].der.clone()
    }

    /// The first node that considers itself the leader.
    pub fn leader(&self) -> Option<NodeId> {
        let leads = |process: &SimProcess| process.node.ledger().status().leader == Some(process.id);
        self.running_processes().into_iter().find(leads).map(|process| process.id)
    }

    /// The latest time that any process of a node has read from its clock.
    pub fn highest_clock_reading(&self, id: NodeId) -> UnixMs {
        self.machines.lock()[&id].clocks.iter().map(|clock| clock.highest_reading()).max().unwrap_or_default()
    }

    fn update_machine(&self, id: NodeId, change: impl FnOnce(&mut SimMachine)) {
        self.machines.lock().get_mut(&id).map(change);
    }

    /// Records that a disk fault allows a node to exit, or to fail its start.
    pub fn allow_exit_on_disk_failure(&self, id: NodeId) {
        self.update_machine(id, |machine| machine.expects_disk_failure = true);
    }

    /// Marks a node as permanently lost, so that it is not restarted.
    pub fn mark_permanently_lost(&self, id: NodeId, reason: &str) {
        self.trace.log_and_keep_for_report(id.0, &format!("permanently lost: {reason}"));
        self.update_machine(id, |machine| machine.lost_reason = Some(reason.to_owned()));
    }

    /// Records that a bit flipped in a node's memory after log entry `after`.
    pub fn mark_diverged(&self, id: NodeId, after: u64) {
        self.trace.log_and_keep_for_report(id.0, "diverges: a bit flips in its memory");
        let mut machines = self.machines.lock();
        machines.entry(id).and_modify(|machine| machine.diverged_after = Some(after));
        machines.values_mut().for_each(|machine| machine.may_refuse_snapshot = true);
    }

    /// Records that a snapshot has replaced the state of a diverged node.
    pub fn clear_diverged(&self, id: NodeId) {
        self.trace.log_and_keep_for_report(id.0, "a snapshot has repaired its state");
        self.update_machine(id, |machine| machine.diverged_after = None);
    }

    /// The running nodes that have diverged without noticing, each with the log entry after which it diverged.
    pub fn diverged_nodes(&self) -> BTreeMap<NodeId, u64> {
        let machines = self.machines.lock();
        machines
            .iter()
            .filter(|(_, d)| d.process.is_some())
            .filter_map(|(id, d)| Some((*id, d.diverged_after?)))
            .collect()
    }

    /// Tries to start a node on its corrupted disk, and then marks it as lost. Returns true if it started.
    pub async fn try_corrupt_start_then_mark_lost(self: &Arc<Self>, id: NodeId, reason: &str) -> bool {
        self.update_machine(id, |machine| machine.is_corrupted = true);
        self.start_node(id).await;
        // `running_process` hides a process on a rolled-back disk, but here it counts.
        let starts = self.machines.lock().get(&id).is_some_and(|machine| machine.process.is_some());
        self.crash_node(id).await;
        self.mark_permanently_lost(id, reason);
        starts
    }

    /// Records that a bit flipped in a snapshot that the node has staged, so it may refuse that snapshot.
    pub fn allow_snapshot_refusal(&self, id: NodeId) {
        self.update_machine(id, |machine| machine.may_refuse_snapshot = true);
    }

    /// True if a fault gave the node a reason to refuse a snapshot.
    pub fn may_refuse_snapshot(&self, id: NodeId) -> bool {
        self.machines.lock().get(&id).is_some_and(|machine| machine.may_refuse_snapshot)
    }

    /// Records that a node's disk was rolled back.
    pub fn mark_rolled_back(&self, id: NodeId) {
        self.update_machine(id, |machine| (machine.is_rolled_back, machine.is_corrupted) = (true, true));
    }

    /// The nodes whose disk was rolled back, and that have not reported it.
    pub fn nodes_with_undetected_rollback(&self) -> Vec<NodeId> {
        let machines = self.machines.lock();
        machines.iter().filter(|(_, d)| d.is_rolled_back && d.lost_reason.is_none()).map(|(id, _)| *id).collect()
    }

    /// Records that a node's disk was wiped.
    pub fn mark_wiped(&self, id: NodeId) {
        self.trace.log_and_keep_for_report(id.0, "disk wiped");
        self.update_machine(id, |machine| machine.is_wiped = true);
    }

    /// Sets whether the supervisor must leave a node down.
    pub fn set_kept_down(&self, id: NodeId, down: bool) {
        self.update_machine(id, |machine| machine.is_kept_down = down);
    }

    /// Starts a node, unless it is running, kept down or lost.
    pub async fn start_node(self: &Arc<Self>, id: NodeId) {
        let Some((incarnation, context)) = self.mark_starting_and_create_context(id) else { return };
        let now = SIMULATION_START.plus_ms(self.trace.elapsed().as_millis() as u64 + self.prng.in_range(0..600));
        let Ok(clock) = context.spawn(async move { Arc::new(SkewedClock::new(now)) }).await else { return };
        self.update_machine(id, |machine| machine.clocks.push(clock.clone()));
        let listener = Arc::new(StartupListener::default());
        self.network.listen(&self.address_of_node(id), self.certificate(id), listener.clone(), context.clone());
        let (env, config) = self.build_env_and_config(id, incarnation, clock.clone());
        let starting = context.spawn(async move { Node::start(env, config).await });
        match tokio::time::timeout(START_TIMEOUT, starting).await {
            Ok(Ok(Ok(node))) => {
                *listener.0.lock() = Some(node.peer_listener());
                let (first_audit_record, node) = (node.next_audit_record_number(), Arc::new(node));
                self.record_started_process(SimProcess { id, incarnation, context, node, clock, first_audit_record });
            }
            Ok(Ok(Err(error))) => self.clean_up_and_check_failed_start(id, &context, &error),
            // The node lost power while it was starting.
            Ok(Err(join_error)) if join_error.is_cancelled() => {}
            Ok(Err(panic)) => {
                self.violations.report(Invariant::NoNodeFailure, format!("node {id} panicked at its start: {panic}"))
            }
            Err(_) => self.violations.report(Invariant::Liveness, format!("node {id} hangs during its start")),
        }
    }

    fn mark_starting_and_create_context(&self, id: NodeId) -> Option<(u64, Arc<NodeContext>)> {
        let mut machines = self.machines.lock();
        let machine = machines.get_mut(&id)?;
        let is_running = machine.process.is_some() || machine.starting.is_some() || machine.is_crashing;
        if is_running || machine.lost_reason.is_some() || machine.is_kept_down {
            return None;
        }
        machine.start_count += 1;
        let seed = derive_u64(self.plan.seed, &format!("node {id} life {}", machine.start_count));
        let drift = self.plan.drift_ppm_max as i64;
        let rate = self.prng.in_range(0..2 * drift as u64 + 1) as i64 - drift;
        let context = NodeContext::new(id.0, seed, rate, Duration::from_millis(self.prng.in_range(0..5_000)));
        machine.starting = Some(context.clone());
        Some((machine.start_count, context))
    }

    fn build_env_and_config(&self, id: NodeId, incarnation: u64, clock: Arc<SkewedClock>) -> (LedgerEnv, NodeConfig) {
        let machines = self.machines.lock();
        let machine = &machines[&id];
        let seed = derive_u64(self.plan.seed, &format!("entropy of node {id} life {incarnation}"));
        let env = LedgerEnv {
            disk: Arc::new(machine.disk.clone()),
            network: Arc::new(SimEndpoint::new(self.network.clone(), machine.der.clone())),
            clock,
            entropy: Arc::new(SeededEntropy::new(seed)),
        };
        let identity = crate::credentials::signing_key_from_seed(*machine.key.seed().expose());
        let own = (machine.hsm.clone(), machine.ticket.as_deref());
        let config = self.node_config(id, identity, own, self.addresses_in_config_of_node(id, &machines));
        // Nodes that join later run the newest release from the start.
        let first = self.plan.upgrade && incarnation == 1 && machine.ticket.is_none();
        let feature_level = if first { FeatureLevel::FIRST } else { FeatureLevel::SUPPORTED };
        (env, NodeConfig { feature_level, ..config })
    }

    fn record_started_process(self: &Arc<Self>, process: SimProcess) {
        let mut machines = self.machines.lock();
        let Some(machine) = machines.get_mut(&process.id) else { return };
        machine.starting = None;
        // The node lost power right after its start completed.
        if process.context.is_killed() {
            return;
        }
        self.trace.log_and_keep_for_report(process.id.0, &format!("started, incarnation {}", process.incarnation));
        machine.expects_disk_failure = false;
        // The node started, so no bit flip in its memory had reached its disk.
        machine.diverged_after = None;
        machine.process = Some(process.clone());
        drop(machines);
        self.audit.on_node_start(process.id, process.incarnation);
        self.restart.check_start(process.id, &ClearRecords::read(&process.node.ledger().view()));
        self.spawn_exit_watcher(process);
    }

    fn node_config(
        &self,
        node: NodeId,
        identity: SigningKey,
        (device, ticket): (Arc<SoftHsm>, Option<&str>),
        addresses: BTreeMap<NodeId, String>,
    ) -> NodeConfig {
        let hsm = Arc::new(SimHsm { node, device, token: self.hsm_token.clone() });
        let ticket = ticket.and_then(|text| JoinTicket::from_text(text).ok());
        let has_hsm = self.plan.hsms && !ticket.as_ref().is_some_and(|ticket| ticket.is_for_witness);
        NodeConfig {
            node,
            cluster: "sim".parse().expect("a good name"),
            region: "here".parse().expect("a good name"),
            location: None,
            is_witness: false,
            addresses,
            identity,
            founders: vec![self.founder.clone()],
            unseal: UnsealMethod::Custodians,
            by_peers: self.plan.unseal_by_peers,
            hsm: has_hsm.then(|| NodeHsm { hsm, required: false, extra_wait: Duration::ZERO }),
            timings: self.plan.timings,
            strict_audit: self.plan.strict_audit,
            audit_retention: Default::default(),
            audit_summary_limits: match self.plan.audit_summaries {
                true => crate::audit_search::SMALL_SUMMARY_LIMITS,
                false => claviger_server::SUMMARY_LIMITS,
            },
            audit_context: Vec::new(),
            allow_stale_ms: self.plan.allow_stale_ms,
            reflection: false,
            version: "simulated",
            commit: "",
            process_id: node.0 as u32,
            request_wait: self.plan.request_wait,
            leader_wait: self.plan.request_wait,
            feature_level: FeatureLevel::SUPPORTED,
            feature_level_max: None,
            period_min: crate::key_lifecycle::SCHEDULE_SCAN_INTERVAL,
            ticket,
        }
    }

    /// Cuts a node's power.
    pub async fn crash_node(&self, id: NodeId) {
        let context = {
            let mut machines = self.machines.lock();
            let Some(machine) = machines.get_mut(&id) else { return };
            if let Some(process) = &machine.process {
                self.restart.record_crash(id, ClearRecords::read(&process.node.ledger().view()));
            }
            let process = machine.process.take().map(|process| process.context);
            let context = process.or(machine.starting.take());
            machine.is_crashing |= context.is_some();
            context
        };
        let Some(context) = context else { return };
        let guard = CrashGuard(self, id);
        self.network.unbind(&self.address_of_node(id));
        context.kill();
        // A paused process also dies in a power cut.
        context.resume();
        // Yield, so that the runtime drops the aborted tasks.
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
        self.trace.log_and_keep_for_report(id.0, "crashed");
        drop(guard);
        self.maybe_change_address(id);
    }

    /// Restarts every node that is down and should be up, until the task is aborted.
    pub async fn keep_restarting_down_nodes(self: Arc<Self>) {
        loop {
            tokio::time::sleep(Duration::from_millis(self.prng.in_range(300..3_000))).await;
            // A node that cannot write its audit log reports that in its health, and its supervisor restarts it.
            for process in self.running_processes().into_iter().filter(|process| process.node.audit_log_needs_restart())
            {
                self.trace.log_and_keep_for_report(process.id.0, "restarts, because it cannot write its audit log");
                self.crash_node(process.id).await;
            }
            for id in self.node_ids() {
                self.start_node(id).await;
            }
        }
    }
}

/// Completes a power cut. On drop, the disk loses its unsynced data, even if the task that crashed the node was
/// aborted.
struct CrashGuard<'a>(&'a SimCluster, NodeId);

impl Drop for CrashGuard<'_> {
    fn drop(&mut self) {
        self.0.disk(self.1).simulate_power_cut();
        self.0.update_machine(self.1, |machine| machine.is_crashing = false);
    }
}

/// The reason for the loss of a node that went down with the quorum.
pub const LOST_WITH_QUORUM: &str = "lost together with the quorum";
/// The same for a node that cannot find the survivor.
pub const LOST_WITHOUT_CONTACT: &str = "lost together with the quorum, and does not know the survivor";
