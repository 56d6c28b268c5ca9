//! One run, in four phases: initialization, load with faults, liveness checks without faults, and the final checks.

mod final_checks;
mod interrupted;

pub use self::interrupted::{
    CustodyChange, EVENT_CUT_AFTER_CHANGE, EVENT_REENCRYPTION_WRITE, Interruption, PowerCutTarget,
};
use crate::aliases::run_alias_workload;
use crate::approvals::{check_add_grants_waits_like_set_role, run_approval_workload};
use crate::attacker::{Attacker, CapturedProposals};
use crate::audit_feed::run_audit_feed_workload;
use crate::audit_search::run_audit_search_workload;
use crate::ceremonies::{initialize_cluster_and_create_oracle, run_unseal_operator};
use crate::clients::{Protocol, SimClient, run_revocation_workload};
use crate::cluster::{SimCluster, SimProcess};
use crate::credentials::SimPrincipal;
use crate::faults::{AFTEREFFECT_MAX, baseline_disk_options, baseline_network_options, inject_faults};
use crate::history::{ClientOperation, ClientOutcome};
use crate::hsm::run_hsm_workload;
use crate::hsm_keys::run_hsm_key_workload;
use crate::invariants::{Invariant, Violation, Violations};
use crate::key_lifecycle::run_key_lifecycle_workload;
use crate::leadership::maybe_cut_links_and_check_leadership;
use crate::local_answers::run_local_answer_workload;
use crate::membership::run_membership_workload;
use crate::missed_recovery::maybe_recover_while_old_generation_goes_on;
use crate::monitor::{MonitorTap, check_nodes_periodically};
use crate::mutation_testing::remove_workloads_unrelated_to;
use crate::network::{NetworkFaultOptions, SimNetwork};
use crate::objects::run_object_workload;
use crate::plan::RunPlan;
use crate::prng::derive_u64;
use crate::recovery::{
    check_revived_node_learns_of_removal, maybe_lose_quorum_and_recover, maybe_split_brain_and_check_both_stop,
};
use crate::regions::maybe_add_regions_and_cut_them_off;
use crate::resharing::run_resharing_workload;
use crate::root_rotation::run_root_rotation_workload;
use crate::safe_rotation::maybe_rotate_and_recover;
use crate::share_verification::run_share_verification_workload;
use crate::simulation::{InvariantCheckers, RunStats, Simulation};
use crate::snapshot_restore::{maybe_destroy_all_and_restore_snapshot, maybe_save_one_snapshot_during_load};
use crate::teams::{TENANTS, run_team_workload};
use crate::tokens::run_token_workload;
use crate::trace::{Trace, TraceEvent};
use claviger_core::mutants::Mutant;
use claviger_core::name::NodeId;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinHandle;

/// After faults end, every node that is not lost must be open and respond within this time.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(180);
/// How often a liveness condition is polled.
const LIVENESS_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Most attempts of a call after faults end. This is enough to hit the one node of seven that may be left.
const LIVENESS_ATTEMPTS_MAX: usize = 40;
/// How many ciphertexts every voter must decrypt at the end.
const FINAL_CIPHERTEXT_SAMPLE_SIZE: usize = 40;

/// The options of one run.
#[derive(Clone, Debug, Default)]
pub struct RunOptions {
    /// The seed.
    pub seed: u64,
    /// A bug to plant.
    pub mutant: Option<Mutant>,
    /// Makes this the control run for a bug: the same run, without planting it.
    pub control_for: Option<Mutant>,
    /// The numbers of the planned faults to skip.
    pub skipped_faults: BTreeSet<usize>,
    /// Overrides the planned duration of load and faults.
    pub length: Option<Duration>,
    /// Replaces the planned load and faults with one change that a power cut interrupts.
    pub interrupt: Option<Interruption>,
    /// Reports a fake violation, to test that violations are reported.
    pub canary: bool,
    /// Ends the run as soon as this invariant is violated.
    pub stop_on: Option<Invariant>,
    /// A file that receives every line of the trace.
    pub trace_file: Option<std::path::PathBuf>,
}

/// The result of one run.
#[derive(Clone, Debug)]
pub struct RunReport {
    /// The seed.
    pub seed: u64,
    /// The plan that the seed gave.
    pub plan: RunPlan,
    /// The hash of the whole trace.
    pub trace_hash: String,
    /// The number of lines in the trace.
    pub trace_lines: u64,
    /// The duration of the run, in simulated time.
    pub simulated_time: Duration,
    /// Counts of calls, faults and changes.
    pub stats: RunStats,
    /// How often each invariant was checked.
    pub check_counts: BTreeMap<Invariant, u64>,
    /// The violations found.
    pub violations: Vec<Violation>,
    /// How often each of the three kinds of revocation check ran.
    pub revocation_checks: [u64; 3],
    /// The number of keys whose history was too large for the linearizability search.
    pub unsearched_keys: u64,
    /// How often the planted bug was executed.
    pub mutant_executions: u64,
    /// For each `buggify!` branch: whether it was enabled, and how often it was reached and forced.
    pub buggify_counts: BTreeMap<&'static str, (bool, u64, u64)>,
    /// The latest events, for the failure report.
    pub events: Vec<TraceEvent>,
}

impl RunReport {
    /// True if the run had enough simulated time, calls, faults and ceremonies to count towards `--at-least`.
    pub fn has_enough_activity_to_count(&self) -> bool {
        let faults: u64 = self.stats.faults.values().sum();
        self.simulated_time >= Duration::from_secs(600)
            && self.stats.answered >= 500
            && faults >= 5
            && self.stats.ceremonies >= 1
    }
}

thread_local! {
    /// The panics on this thread since the run began.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// True while a run is in progress on this thread. Outside a run, panics are printed as usual.
    static RUNNING: Cell<bool> = const { Cell::new(false) };
}

/// Installs a panic hook that records the panics of a run instead of printing them. Call this once, before the first
/// run.
pub fn install_panic_hook() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        PANICS.with_borrow_mut(|panics| panics.push(info.to_string()));
        // During a run, tokio catches the panic of a task, and the report shows it.
        if !RUNNING.get() || tokio::task::try_id().is_none() {
            default_hook(info);
        }
    }));
}

/// Runs one seed to its end, on this thread, in a new runtime with simulated time.
pub fn run(options: &RunOptions) -> RunReport {
    PANICS.take();
    configure_mutants(options);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime can be made");
    RUNNING.set(true);
    let report = runtime.block_on(run_all_phases_and_report(options.clone()));
    RUNNING.set(false);
    report
}

#[cfg(feature = "mutants")]
fn configure_mutants(options: &RunOptions) {
    claviger_core::mutants::begin_run(options.mutant, options.control_for, derive_u64(options.seed, "rare branches"));
    // A run that interrupts a change has no random faults. `buggify!` branches would only multiply the steps to
    // interrupt.
    if options.interrupt.is_some() {
        disable_buggify();
    }
}

#[cfg(not(feature = "mutants"))]
fn configure_mutants(options: &RunOptions) {
    assert!(options.mutant.is_none(), "this build has no planted bugs");
}

/// Stops forcing `buggify!` branches.
fn disable_buggify() {
    #[cfg(feature = "mutants")]
    claviger_core::mutants::stop_rare_branches();
}

#[cfg(feature = "mutants")]
fn mutant_stats() -> (u64, BTreeMap<&'static str, (bool, u64, u64)>) {
    let (executed, rare) = claviger_core::mutants::run_stats();
    (executed, rare.into_iter().map(|(name, branch)| (name, (branch.on, branch.reached, branch.taken))).collect())
}

#[cfg(not(feature = "mutants"))]
fn mutant_stats() -> (u64, BTreeMap<&'static str, (bool, u64, u64)>) {
    (0, BTreeMap::new())
}

async fn run_all_phases_and_report(options: RunOptions) -> RunReport {
    let mut plan = RunPlan::from_seed(options.seed);
    if options.interrupt.is_some() {
        plan = plan.without_faults(options.interrupt.is_some_and(|interrupt| interrupt.change.needs_hsms()));
    }
    if let Some(mutant) = options.mutant.or(options.control_for) {
        remove_workloads_unrelated_to(mutant, &mut plan);
    }
    plan.length = options.length.unwrap_or(plan.length);
    let file = options.trace_file.as_ref().map(|path| std::fs::File::create(path).expect("a file can be made there"));
    let trace = Arc::new(Trace::new(options.seed, file));
    let runner = SimRunner::new(&plan, &trace).await;
    let all_phases = async {
        if runner.initialize_cluster_and_check_success().await {
            match options.interrupt {
                Some(interrupt) => runner.run_interrupted_change(interrupt).await,
                None => runner.run_load_and_faults(options.skipped_faults).await,
            }
            runner.check_keys_change_and_voters_decrypt().await;
            check_add_grants_waits_like_set_role(&runner.sim).await;
            runner.run_final_checks().await;
            maybe_cut_links_and_check_leadership(&runner.sim).await;
            if options.interrupt.is_none() && !Box::pin(maybe_add_regions_and_cut_them_off(&runner.sim)).await {
                runner.run_disaster_scenarios().await;
            }
        }
    };
    match options.stop_on {
        None => all_phases.await,
        Some(invariant) => tokio::select! {
            () = all_phases => {}
            () = runner.wait_until_invariant_is_violated(invariant) => {}
        },
    }
    if options.canary {
        runner
            .sim
            .violations
            .report(Invariant::NoNodeFailure, "the canary: a fake violation that must be reported".into());
    }
    runner.into_report(&trace)
}

/// Drives a run through its phases.
struct SimRunner {
    sim: Arc<Simulation>,
    captured: Arc<CapturedProposals>,
    supervisor: JoinHandle<()>,
    monitor: JoinHandle<()>,
}

impl SimRunner {
    async fn new(plan: &RunPlan, trace: &Arc<Trace>) -> SimRunner {
        let violations = Violations::new(trace.clone());
        let network =
            SimNetwork::with_seed(trace.clone(), derive_u64(plan.seed, "network"), NetworkFaultOptions::NO_FAULTS);
        network.set_bandwidth(plan.link_bytes_per_ms);
        let root = SimPrincipal::new(plan.seed, "operator", "root");
        let (invariants, captured) =
            (Arc::new(InvariantCheckers::new(plan, &violations)), Arc::new(CapturedProposals::default()));
        network.add_tap(MonitorTap::new(invariants.clone(), captured.clone()));
        let cluster = SimCluster::new(plan, trace.clone(), &invariants, violations, network, root.identity().clone());
        cluster
            .network
            .set_remote_region(cluster.remote_region_node_ids().into_iter().collect(), plan.remote_latency_us);
        let sim = Simulation::new(cluster.clone(), invariants, root);
        for id in cluster.node_ids() {
            cluster.start_node(id).await;
        }
        let (supervisor, monitor) =
            (tokio::spawn(cluster.keep_restarting_down_nodes()), tokio::spawn(check_nodes_periodically(sim.clone())));
        SimRunner { sim, captured, supervisor, monitor }
    }

    /// Completes when `invariant` is violated.
    async fn wait_until_invariant_is_violated(&self, invariant: Invariant) {
        while !self.sim.violations.to_vec().iter().any(|violation| violation.invariant == invariant) {
            tokio::time::sleep(LIVENESS_POLL_INTERVAL).await;
        }
    }

    async fn initialize_cluster_and_check_success(&self) -> bool {
        let initialized = initialize_cluster_and_create_oracle(&self.sim).await;
        self.sim.violations.report_unless(Invariant::Liveness, initialized, || {
            "the cluster cannot be initialized, even without faults".into()
        });
        initialized
    }

    /// Runs the workloads and faults for the planned duration. Then it ends the faults, stops the load, and may recover
    /// from a lost quorum.
    async fn run_load_and_faults(&self, skipped_faults: BTreeSet<usize>) {
        let sim = &self.sim;
        let operator_count = if sim.plan.actors.two_operators { 2 } else { 1 };
        let operators: Vec<_> =
            (0..operator_count).map(|n| tokio::spawn(run_unseal_operator(sim.clone(), n))).collect();
        self.wait_all_unsealed().await;
        sim.cluster.network.set_fault_options(baseline_network_options(sim));
        sim.cluster
            .node_ids()
            .into_iter()
            .for_each(|id| sim.cluster.disk(id).set_latency_and_stalls(baseline_disk_options(sim)));
        let clients = (0..sim.clients.len() as u64)
            .map(|n| tokio::spawn(SimClient::new(sim, n, "at work").run_until_load_ends()));
        let mut workloads: Vec<_> = clients.collect();
        workloads.push(tokio::spawn(run_revocation_workload(sim.clone())));
        if sim.plan.actors.attacker {
            workloads.push(tokio::spawn(Attacker::new(sim, self.captured.clone()).attack_until_load_ends()));
        }
        workloads.push(tokio::spawn(maybe_save_one_snapshot_during_load(sim.clone())));
        workloads.push(tokio::spawn(run_root_rotation_workload(sim.clone())));
        workloads.push(tokio::spawn(run_key_lifecycle_workload(sim.clone())));
        workloads.push(tokio::spawn(run_object_workload(sim.clone())));
        workloads.push(tokio::spawn(run_resharing_workload(sim.clone())));
        workloads.push(tokio::spawn(run_share_verification_workload(sim.clone())));
        workloads.push(tokio::spawn(run_approval_workload(sim.clone())));
        workloads.push(tokio::spawn(run_hsm_workload(sim.clone())));
        if sim.plan.teams {
            workloads.extend([0, 1].map(|team| tokio::spawn(run_team_workload(sim.clone(), team))));
            workloads.extend([None, Some(TENANTS[0])].map(|of| tokio::spawn(run_audit_feed_workload(sim.clone(), of))));
        }
        if sim.plan.aliases {
            workloads.push(tokio::spawn(run_alias_workload(sim.clone())));
        }
        if sim.plan.audit_summaries {
            workloads.push(tokio::spawn(run_audit_search_workload(sim.clone())));
        }
        if sim.plan.allow_stale_ms > 0 {
            workloads.push(tokio::spawn(run_local_answer_workload(sim.clone())));
        }
        if sim.plan.tokens {
            workloads.push(tokio::spawn(run_token_workload(sim.clone())));
        }
        if sim.plan.hsm_keys {
            workloads.push(tokio::spawn(run_hsm_key_workload(sim.clone())));
        }
        let membership = tokio::spawn(run_membership_workload(sim.clone()));
        let injector = tokio::spawn(inject_faults(sim.clone(), skipped_faults));
        tokio::time::sleep(sim.plan.length).await;
        injector.abort();
        membership.abort();
        self.maybe_crash_spare_voter_for_good().await;
        self.heal_all_faults().await;
        self.wait_all_unsealed().await;
        self.check_diverged_nodes_stop().await;
        // A node that missed a seal-all stays open until it has applied it.
        self.wait_all_caught_up().await;
        self.wait_all_unsealed().await;
        self.stop_workloads_and_wait_unsealed(workloads).await;
        if maybe_lose_quorum_and_recover(sim).await {
            self.wait_all_unsealed().await;
            check_revived_node_learns_of_removal(sim).await;
            self.wait_all_unsealed().await;
        }
        operators.iter().for_each(JoinHandle::abort);
    }

    /// In half of all runs, loses one more voter permanently, if a quorum remains. Liveness must hold with just a
    /// quorum.
    async fn maybe_crash_spare_voter_for_good(&self) {
        let (cluster, prng) = (&self.sim.cluster, self.sim.new_prng_for_purpose("who stays away"));
        let healthy = cluster.voters_not_lost();
        let can_lose = cluster.lost_voter_count() < self.sim.plan.tolerated_voter_losses();
        let Some(spare) = prng.pick(&healthy).filter(|_| prng.is_true_once_in(2) && can_lose) else { return };
        cluster.crash_node(*spare).await;
        cluster.mark_permanently_lost(*spare, "it stays down after the faults end");
    }

    /// Heals all links, disks, HSMs and processes, and lets crashed nodes restart.
    async fn heal_all_faults(&self) {
        let (cluster, network) = (&self.sim.cluster, &self.sim.cluster.network);
        self.sim.trace.log_and_keep_for_report(0, "faults end");
        cluster.freeze_addresses();
        network.heal_partitions();
        network.heal_slow_links();
        network.unblock_raft(&cluster.node_ids());
        network.set_link_cuts_on_snapshot_chunks(0, 0);
        network.set_fault_options(NetworkFaultOptions::NO_FAULTS);
        cluster.hsm_token.heal();
        for id in cluster.node_ids() {
            cluster.disk(id).clear_full();
            cluster.disk(id).set_hung(false);
            cluster.disk(id).set_compaction_failures(Vec::new());
            cluster.disk(id).set_latency_and_stalls(Default::default());
            cluster.set_kept_down(id, false);
        }
        for process in cluster.running_processes() {
            process.context.resume();
            process.context.starve(0, 0);
        }
        self.sim.invariants.audit.record_end_of_all_slowdowns(self.sim.trace.elapsed() + AFTEREFFECT_MAX);
    }

    /// Waits until every healthy voter is up and unsealed.
    async fn wait_all_unsealed(&self) {
        let cluster = &self.sim.cluster;
        let since = self.sim.trace.elapsed();
        let not_open = || {
            let open = |id: &NodeId| cluster.running_process(*id).is_some_and(|process| process.node.is_open());
            cluster.voters_not_lost().into_iter().filter(|id| !open(id)).collect::<Vec<_>>()
        };
        while !not_open().is_empty() && self.sim.trace.elapsed() - since < LIVENESS_TIMEOUT {
            tokio::time::sleep(LIVENESS_POLL_INTERVAL).await;
        }
        self.sim.violations.report_unless(Invariant::Liveness, not_open().is_empty(), || {
            format!("nodes {:?} are not open {LIVENESS_TIMEOUT:?} after the last fault", not_open())
        });
    }

    /// Stops the workloads, and waits until all nodes are unsealed again. A custodian may have been sealing them until
    /// now.
    async fn stop_workloads_and_wait_unsealed(&self, workloads: Vec<JoinHandle<()>>) {
        self.sim.stop_requested.store(true, Ordering::Relaxed);
        self.sim.trace.log_and_keep_for_report(0, "clients stop");
        self.join_workloads(workloads).await;
        drop(self.sim.seal_in_progress.write().await);
        self.wait_all_caught_up().await;
        self.wait_all_unsealed().await;
    }

    /// Waits for all workloads to finish.
    async fn join_workloads(&self, workloads: Vec<JoinHandle<()>>) {
        let count = workloads.len();
        let all = async {
            for workload in workloads {
                if let Err(panic) = workload.await {
                    self.sim.violations.report(Invariant::NoNodeFailure, format!("a client panicked: {panic}"));
                }
            }
        };
        let drained = tokio::time::timeout(LIVENESS_TIMEOUT, all).await.is_ok();
        self.sim
            .violations
            .report_unless(Invariant::Liveness, drained, || format!("{count} workloads do not all finish"));
    }

    /// Checks that, without faults, every key can be changed and every healthy voter decrypts.
    async fn check_keys_change_and_voters_decrypt(&self) {
        disable_buggify();
        let sim = &self.sim;
        sim.stop_requested.store(false, Ordering::Relaxed);
        let mut client = SimClient::new(sim, 0, "in the end");
        for key in 0..sim.keys.len() as u64 {
            let (mut outcome, mut succeeded) = (ClientOutcome::NotDone, false);
            // Some of the nodes that the client tries may be permanently lost.
            for _ in 0..LIVENESS_ATTEMPTS_MAX {
                if !succeeded {
                    outcome = client.change_key_with_retries(key, ClientOperation::Enable).await;
                    succeeded = matches!(outcome, ClientOutcome::Key(_) | ClientOutcome::NotFound);
                }
            }
            sim.violations.report_unless(Invariant::Liveness, succeeded, || {
                format!("key {key} cannot be enabled after faults end: {outcome:?}")
            });
        }
        self.wait_all_caught_up().await;
        self.wait_membership_converged().await;
        let sample = sim.invariants.ciphertexts.sample_ciphertexts_evenly(FINAL_CIPHERTEXT_SAMPLE_SIZE);
        // Nodes that are joining or leaving were not waited for, so only healthy voters are checked.
        let cluster = &sim.cluster;
        for process in cluster.voters_not_lost().into_iter().filter_map(|id| cluster.running_process(id)) {
            for stored in &sample {
                let owner = stored.key / sim.plan.keys_per_group * sim.plan.clients_per_group;
                let mut client = SimClient::new(sim, owner, &format!("in the end at {}", process.id));
                let mut outcome = ClientOutcome::NotDone;
                // Responses to clients can still be lost after faults end.
                for _ in 0..LIVENESS_ATTEMPTS_MAX {
                    outcome = client
                        .decrypt_on_node_and_check(process.id, stored.clone(), Protocol::LINEARIZABLE, false)
                        .await;
                    if outcome == ClientOutcome::Decrypted {
                        break;
                    }
                }
                sim.violations.report_unless(Invariant::Liveness, outcome == ClientOutcome::Decrypted, || {
                    format!("node {} does not decrypt after faults end: {outcome:?}", process.id)
                });
            }
        }
        sim.stop_requested.store(true, Ordering::Relaxed);
    }

    /// After the final checks, may restore from a snapshot or fork the cluster, and then checks request expiry.
    /// These scenarios rewind or fork the state, so the monitor stops and only their own checks apply.
    async fn run_disaster_scenarios(&self) {
        self.monitor.abort();
        let operators = tokio::spawn(run_unseal_operator(self.sim.clone(), 2));
        if !maybe_destroy_all_and_restore_snapshot(&self.sim).await
            && !maybe_recover_while_old_generation_goes_on(&self.sim).await
            && !maybe_split_brain_and_check_both_stop(&self.sim).await
        {
            Box::pin(maybe_rotate_and_recover(&self.sim)).await;
        }
        operators.abort();
        crate::request_expiry::maybe_check_expired_requests_removed(&self.sim).await;
    }

    /// Waits until the leader has made Raft's membership match the member list. It does not wait for a future voter
    /// that was lost before it caught up.
    async fn wait_membership_converged(&self) {
        let cluster = &self.sim.cluster;
        let is_available =
            |node: &NodeId| cluster.running_process(*node).is_some() && !cluster.lost_nodes().contains(node);
        let converged =
            || cluster.running_processes().iter().any(|process| has_membership_converged(process, is_available));
        let since = self.sim.trace.elapsed();
        while !converged() && self.sim.trace.elapsed() - since < LIVENESS_TIMEOUT {
            tokio::time::sleep(LIVENESS_POLL_INTERVAL).await;
        }
        self.sim.violations.report_unless(Invariant::Liveness, converged(), || {
            "Raft's membership does not converge to the member list".to_string()
        });
    }

    /// Waits until every node has applied all entries that any node has applied so far.
    async fn wait_all_caught_up(&self) {
        let processes = self.sim.cluster.running_processes();
        let furthest = processes.iter().map(|process| process.node.ledger().view().applied_position().index).max();
        self.wait_all_applied_index(furthest.unwrap_or(0)).await;
    }

    /// Waits until every healthy node has applied log entry `index`. If a snapshot was lost in transfer, it is sent
    /// again after half a minute.
    async fn wait_all_applied_index(&self, index: u64) {
        let cluster = &self.sim.cluster;
        for process in cluster.members_not_lost().into_iter().filter_map(|id| cluster.running_process(id)) {
            let mut position = process.node.ledger().subscribe_to_applied_position();
            let applied = process
                .context
                .spawn(async move { position.wait_for(|r| (r.index >= index).then_some(())).await.is_ok() });
            let applied = tokio::time::timeout(LIVENESS_TIMEOUT, applied).await;
            self.sim.violations.report_unless(Invariant::Liveness, matches!(applied, Ok(Ok(true))), || {
                format!("node {} does not apply entry {index} after faults end", process.id)
            });
        }
    }

    /// Forces checkpoints, and checks that every node with corrupted memory detects its divergence.
    async fn check_diverged_nodes_stop(&self) {
        let cluster = &self.sim.cluster;
        let since = self.sim.trace.elapsed();
        let had_diverged = !cluster.diverged_nodes().is_empty();
        while !cluster.diverged_nodes().is_empty() && self.sim.trace.elapsed() - since < LIVENESS_TIMEOUT {
            for process in cluster.voters_not_lost().into_iter().filter_map(|id| cluster.running_process(id)) {
                // If this node crashes or has no majority yet, the next one tries.
                let _ = try_propose_checkpoint(&process).await;
            }
            tokio::time::sleep(LIVENESS_POLL_INTERVAL).await;
        }
        let diverged = cluster.diverged_nodes();
        if had_diverged {
            self.sim.violations.report_unless(Invariant::StateAgreement, diverged.is_empty(), || {
                format!("nodes {:?} have diverged, and keep running after checkpoints", diverged.keys())
            });
        }
    }

    fn into_report(self, trace: &Arc<Trace>) -> RunReport {
        self.supervisor.abort();
        self.monitor.abort();
        for panic in PANICS.take() {
            self.sim.violations.report(Invariant::NoNodeFailure, panic);
        }
        let (trace_hash, trace_lines) = trace.hash_and_line_count();
        let (mutant_executions, buggify_counts) = mutant_stats();
        RunReport {
            seed: self.sim.plan.seed,
            plan: self.sim.plan.clone(),
            trace_hash,
            trace_lines,
            simulated_time: trace.elapsed(),
            stats: self.sim.stats(),
            check_counts: self.sim.violations.check_counts(),
            violations: self.sim.violations.to_vec(),
            revocation_checks: self.sim.invariants.revocation.check_counts_per_case(),
            unsearched_keys: self.sim.invariants.linearizable.inconclusive_key_count(),
            mutant_executions,
            buggify_counts,
            events: trace.recent_events(),
        }
    }
}

/// True if this node leads and Raft's voters match the member list, or if a missing voter is unavailable.
fn has_membership_converged(process: &SimProcess, is_available: impl Fn(&NodeId) -> bool) -> bool {
    let (status, member_list) = (process.node.ledger().status(), process.node.ledger().member_list());
    let raft_voters: BTreeSet<NodeId> =
        status.members.iter().filter(|(_, votes)| *votes).map(|(node, _)| *node).collect();
    let wanted = member_list.map(|member_list| member_list.voters()).unwrap_or_default();
    let is_blocked = wanted.iter().any(|node| !raft_voters.contains(node) && !is_available(node));
    status.leader == Some(process.id) && ((!status.in_joint_consensus && raft_voters == wanted) || is_blocked)
}

/// Asks a node for a checkpoint. Returns true on success.
async fn try_propose_checkpoint(process: &SimProcess) -> bool {
    let node = process.node.clone();
    let task = process.context.spawn(async move { node.ledger().propose_checkpoint(Duration::from_secs(10)).await });
    matches!(task.await, Ok(Ok(_)))
}
