//! Cuts the power in the middle of a change of keys, shares or slots, while clients work. Tests repeat this with a
//! growing delay, to interrupt every step of the change.

use super::SimRunner;
use crate::ceremonies::run_unseal_operator;
use crate::clients::SimClient;
use crate::hsm::{add_hsm_slot, remove_random_hsm_slot, set_unseal_needs_custodians_and_hsm};
use crate::invariants::Invariant;
use crate::resharing::try_one_resharing;
use crate::root_rotation::{rotate_barrier_key, rotate_root_key};
use crate::simulation::Simulation;
use claviger_core::name::NodeId;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The event that is logged if the change had finished before the power cut.
pub const EVENT_CUT_AFTER_CHANGE: &str = "power cut after the change has finished";
/// The event that is logged for each write while records are re-encrypted under a new barrier term.
pub const EVENT_REENCRYPTION_WRITE: &str = "a write during re-encryption";
/// How long clients work before the change starts.
const WARM_UP: Duration = Duration::from_secs(5);
/// Most attempts to repeat the change after all nodes are unsealed again.
const ATTEMPTS_MAX: usize = 20;
/// How long re-encrypting all records under a new barrier term may take.
const REENCRYPTION_TIMEOUT: Duration = Duration::from_secs(600);
/// The pause between two attempts. A new barrier term is refused until all records use the previous one.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The node that receives the request for the change.
const CALLED_NODE: NodeId = NodeId(1);

/// The change to interrupt.
#[derive(Clone, Copy, Debug)]
pub enum CustodyChange {
    /// Rotates the root key, which also starts a new barrier term.
    RootKey,
    /// Starts a new barrier term.
    BarrierTerm,
    /// Starts a new barrier term, and waits until all records are re-encrypted and the old term is dropped. No clients
    /// run.
    Reencryption,
    /// Deals new shares, to the same custodians or to others.
    Shares,
    /// Adds an HSM slot, and removes one.
    Slots,
    /// Makes unsealing require both custodians and an HSM, and then either.
    UnsealRequirement,
}

impl CustodyChange {
    /// Makes attempt number `nth` of the change. Returns true if it is known to have completed.
    async fn try_perform_change(self, sim: Arc<Simulation>, nth: usize) -> bool {
        let prng = sim.new_prng_for_purpose(&format!("change {nth}"));
        match self {
            CustodyChange::RootKey => rotate_root_key(&sim, CALLED_NODE, &prng).await,
            CustodyChange::BarrierTerm => rotate_barrier_key(&sim, CALLED_NODE, &prng).await,
            CustodyChange::Reencryption => {
                rotate_barrier_key(&sim, CALLED_NODE, &prng).await && wait_for_reencryption(&sim).await
            }
            CustodyChange::Shares => try_one_resharing(&sim, &prng).await,
            CustodyChange::Slots => {
                add_hsm_slot(&sim, CALLED_NODE, &prng).await && remove_random_hsm_slot(&sim, CALLED_NODE, &prng).await
            }
            CustodyChange::UnsealRequirement => {
                // This is refused if both are already required, which is just as good.
                set_unseal_needs_custodians_and_hsm(&sim, CALLED_NODE, true, &prng).await;
                set_unseal_needs_custodians_and_hsm(&sim, CALLED_NODE, false, &prng).await
            }
        }
    }

    /// True if the change needs an HSM with a slot on every node.
    pub fn needs_hsms(self) -> bool {
        matches!(self, CustodyChange::Slots | CustodyChange::UnsealRequirement)
    }
}

/// Waits until all records use one barrier term. The called node may restart meanwhile: re-encryption must resume by
/// itself.
async fn wait_for_reencryption(sim: &Simulation) -> bool {
    let (since, oracle) = (sim.trace.elapsed(), sim.oracle.get().expect("the cluster is initialized"));
    let is_done = || {
        sim.cluster
            .running_process(CALLED_NODE)
            .is_some_and(|process| oracle.barrier_term_count(&process.node.ledger().view()) == 1)
    };
    while !is_done() && sim.trace.elapsed() - since < REENCRYPTION_TIMEOUT {
        let mut position = sim
            .cluster
            .running_process(CALLED_NODE)
            .map(|process| process.node.ledger().subscribe_to_applied_position());
        let written = async {
            if let Some(position) = &mut position { position.changed().await.is_ok() } else { pending().await }
        };
        // A node that crashes sends no notification, so the wait needs a timeout.
        if tokio::time::timeout(RETRY_DELAY, written).await == Ok(true) {
            sim.trace.log_and_keep_for_report(CALLED_NODE.0, EVENT_REENCRYPTION_WRITE);
        }
    }
    sim.violations.report_unless(Invariant::Liveness, is_done(), || {
        "records are not re-encrypted under the newest barrier term".to_owned()
    });
    is_done()
}

/// Which nodes lose power.
#[derive(Clone, Copy, Debug)]
pub enum PowerCutTarget {
    /// All nodes at once.
    AllNodes,
    /// The node that received the request.
    CalledNode,
    /// The leader.
    Leader,
}

impl PowerCutTarget {
    /// All targets.
    pub const ALL: [PowerCutTarget; 3] = [PowerCutTarget::AllNodes, PowerCutTarget::CalledNode, PowerCutTarget::Leader];

    fn nodes_that_lose_power(self, sim: &Simulation) -> Vec<NodeId> {
        match self {
            PowerCutTarget::AllNodes => sim.cluster.node_ids(),
            PowerCutTarget::CalledNode => vec![CALLED_NODE],
            PowerCutTarget::Leader => sim.cluster.leader().into_iter().collect(),
        }
    }
}

/// A change, and the power cut that interrupts it.
#[derive(Clone, Copy, Debug)]
pub struct Interruption {
    /// The change to interrupt.
    pub change: CustodyChange,
    /// Which nodes lose power.
    pub target: PowerCutTarget,
    /// The delay between the request for the change and the power cut.
    pub after: Duration,
}

impl Interruption {
    /// Starts the change, and cuts the power after the delay. Returns the task of the change, which keeps running.
    async fn start_change_and_cut_power(self, sim: &Arc<Simulation>) -> JoinHandle<bool> {
        let changing = tokio::spawn(self.change.try_perform_change(sim.clone(), 0));
        tokio::time::sleep(self.after).await;
        sim.trace.log_and_keep_for_report(
            0,
            if changing.is_finished() { EVENT_CUT_AFTER_CHANGE } else { "power cut during the change" },
        );
        for node in self.target.nodes_that_lose_power(sim) {
            sim.cluster.crash_node(node).await;
        }
        changing
    }

    /// Checks that the interrupted change does not block a new attempt.
    async fn check_change_can_be_repeated(self, sim: &Arc<Simulation>) {
        let mut done = false;
        for nth in 1..=ATTEMPTS_MAX {
            if !done {
                tokio::time::sleep(RETRY_DELAY).await;
                done = self.change.try_perform_change(sim.clone(), nth).await;
            }
        }
        sim.violations.report_unless(Invariant::Liveness, done, || {
            format!("{:?} cannot be repeated after the interruption", self.change)
        });
    }
}

impl SimRunner {
    /// Replaces the phase of load and faults: interrupts one change, and then repeats it.
    pub(super) async fn run_interrupted_change(&self, interrupt: Interruption) {
        let sim = &self.sim;
        let operator = tokio::spawn(run_unseal_operator(sim.clone(), 0));
        self.wait_all_unsealed().await;
        if interrupt.change.needs_hsms() {
            let prng = sim.new_prng_for_purpose("slots");
            for node in sim.cluster.node_ids() {
                while !add_hsm_slot(sim, node, &prng).await {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
        let count = if let CustodyChange::Reencryption = interrupt.change { 0 } else { sim.clients.len() as u64 };
        let clients = (0..count).map(|n| tokio::spawn(SimClient::new(sim, n, "at work").run_until_load_ends()));
        let workloads: Vec<_> = clients.collect();
        tokio::time::sleep(WARM_UP).await;
        let changing = interrupt.start_change_and_cut_power(sim).await;
        self.wait_all_unsealed().await;
        if let Err(panic) = changing.await {
            sim.violations
                .report(Invariant::NoNodeFailure, format!("the task that requested the change panicked: {panic}"));
        }
        interrupt.check_change_can_be_repeated(sim).await;
        self.wait_all_unsealed().await;
        self.stop_workloads_and_wait_unsealed(workloads).await;
        operator.abort();
    }
}
