//! The simulator's record of one node, whether it is up or down.

use super::{SimCluster, SimProcess};
use crate::clock::SkewedClock;
use crate::credentials::node_key_and_certificate;
use crate::disk::SimDisk;
use crate::entropy::SeededEntropy;
use crate::plan::RunPlan;
use crate::prng::derive_u64;
use crate::trace::Trace;
use claviger_core::crypto::SigningKey;
use claviger_core::name::NodeId;
use claviger_env::fakes::SoftHsm;
use claviger_env::runtime::NodeContext;
use std::sync::Arc;

/// The host of one node: everything that outlives a crash, and what the simulator expects of the node.
pub(super) struct SimMachine {
    pub disk: SimDisk,
    pub hsm: Arc<SoftHsm>,
    pub key: SigningKey,
    pub der: Arc<[u8]>,
    /// All addresses that it has had. The last is the current one.
    pub addresses: Vec<String>,
    /// The clocks of all its processes so far.
    pub clocks: Vec<Arc<SkewedClock>>,
    pub process: Option<SimProcess>,
    /// The runtime context of a process that is still starting.
    pub starting: Option<Arc<NodeContext>>,
    /// True during a power cut. A new process must not start before the disk has lost its unsynced data.
    pub is_crashing: bool,
    pub start_count: u64,
    /// Why the node is permanently lost, if it is.
    pub lost_reason: Option<String>,
    /// True if its disk was wiped. A process on that disk is not a member.
    pub is_wiped: bool,
    /// True if its disk was rolled back. The node must exit with that reason as soon as it reaches its peers.
    pub is_rolled_back: bool,
    /// True while a fault keeps the node down.
    pub is_kept_down: bool,
    /// True if a disk fault allows the node to exit or to fail its start. A successful start clears this.
    pub expects_disk_failure: bool,
    /// The log entry after which a bit flipped in its memory. A successful start or an installed snapshot clears this.
    pub diverged_after: Option<u64>,
    /// True if its disk was corrupted or rolled back. The node may then refuse to start for any reason.
    pub is_corrupted: bool,
    /// True if it is a member, or is joining.
    pub in_cluster: bool,
    /// True if it is a voter, as far as the membership workload knows. At most a minority of the voters may be lost.
    pub is_voter: bool,
    /// True if it has joined as a permanent learner.
    pub is_learner: bool,
    /// Its join ticket.
    pub ticket: Option<String>,
    /// True if it may exit to carry out a mandate.
    pub expects_recovery_exit: bool,
    /// True if it stays in a recovery that it misses.
    pub expects_missed_recovery: bool,
    /// True if it can reach another node that was recovered separately.
    pub expects_split_brain: bool,
    /// True if it was lost with the quorum and then revived. It must learn that it was removed.
    pub is_revived: bool,
    /// True if it may refuse a snapshot, because a bit flipped in its staged snapshot or in the memory of a possible
    /// sender.
    pub may_refuse_snapshot: bool,
}

impl SimMachine {
    /// A machine with an empty disk, whose node is down.
    pub fn new(plan: &RunPlan, trace: &Arc<Trace>, number: u64, in_cluster: bool) -> SimMachine {
        let (key, der) = node_key_and_certificate(plan.seed, NodeId(number));
        let disk = SimDisk::with_seed(trace.clone(), derive_u64(plan.seed, &format!("disk {number}")));
        disk.set_extra_latency(plan.disk_extra_latency_us);
        SimMachine {
            disk,
            hsm: SoftHsm::new(SeededEntropy::new(derive_u64(plan.seed, &format!("HSM {number}")))),
            key,
            der,
            addresses: vec![format!("node-{number}")],
            clocks: Vec::new(),
            process: None,
            starting: None,
            is_crashing: false,
            start_count: 0,
            lost_reason: None,
            is_wiped: false,
            is_rolled_back: false,
            is_kept_down: false,
            expects_disk_failure: false,
            diverged_after: None,
            is_corrupted: false,
            in_cluster,
            is_voter: in_cluster,
            is_learner: false,
            ticket: None,
            expects_recovery_exit: false,
            expects_missed_recovery: false,
            expects_split_brain: false,
            is_revived: false,
            may_refuse_snapshot: false,
        }
    }

    /// Its current address.
    pub fn address(&self) -> &str {
        self.addresses.last().expect("a machine always has an address")
    }

    /// True if the node is not permanently lost, nor about to be.
    pub fn is_not_lost_or_damaged(&self) -> bool {
        self.lost_reason.is_none() && self.has_original_disk() && self.diverged_after.is_none()
    }

    /// True if its disk was neither wiped nor rolled back.
    pub fn has_original_disk(&self) -> bool {
        !self.is_wiped && !self.is_rolled_back
    }
}

impl SimCluster {
    /// Adds a new machine on which to restore a snapshot. It is configured with the addresses of all earlier nodes.
    pub fn add_machine_for_snapshot_restore(&self) -> NodeId {
        let number = self.plan.highest_node_id() + 1;
        let machine = SimMachine::new(&self.plan, &self.trace, number, true);
        self.machines.lock().insert(NodeId(number), machine);
        NodeId(number)
    }

    /// Adds a machine beyond the plan. It starts when it has a join ticket.
    pub fn add_machine_for_join(&self) -> NodeId {
        let mut machines = self.machines.lock();
        let id = NodeId(machines.len() as u64 + 1);
        machines.insert(id, SimMachine::new(&self.plan, &self.trace, id.0, false));
        id
    }
}
