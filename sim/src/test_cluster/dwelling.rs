//! The simulator's record of one node, whether it is up or down.

use super::Life;
use crate::dice::number_of;
use crate::disk::SimDisk;
use crate::entropy::SeededEntropy;
use crate::papers::node_papers;
use crate::plan::Plan;
use crate::trace::Trace;
use claviger_core::crypto::SigningKey;
use claviger_core::name::NodeId;
use claviger_env::runtime::Context;
use claviger_env::stand_ins::SoftHsm;
use std::sync::Arc;

/// The host of one node: everything that outlives a crash, and what the simulator expects of the node.
pub(super) struct Dwelling {
    pub disk: SimDisk,
    pub hsm: Arc<SoftHsm>,
    pub key: SigningKey,
    pub der: Arc<[u8]>,
    /// All addresses that it has had. The last is the current one.
    pub addresses: Vec<String>,
    pub life: Option<Life>,
    /// The runtime context of a process that is still starting.
    pub nascent: Option<Arc<Context>>,
    /// True during a power cut. A new process must not start before the disk has lost its unsynced data.
    pub falling: bool,
    pub lives: u64,
    /// Why the node is permanently lost, if it is.
    pub lost: Option<String>,
    /// True if its disk was wiped. A process on that disk is not a member.
    pub wiped: bool,
    /// True if its disk was rolled back. The node must exit with that reason as soon as it reaches its peers.
    pub set_back: bool,
    /// True while a fault keeps the node down.
    pub off: bool,
    /// True if a disk fault allows the node to exit or to fail its start. A successful start clears this.
    pub excused: bool,
    /// The log entry after which a bit flipped in its memory. A successful start or an installed snapshot clears this.
    pub astray: Option<u64>,
    /// True if its disk was corrupted or rolled back. The node may then refuse to start for any reason.
    pub hurt: bool,
    /// True if it is a member, or is joining.
    pub belongs: bool,
    /// True if it is a voter, as far as the membership workload knows. At most a minority of the voters may be lost.
    pub counts: bool,
    /// True if it has joined as a permanent learner.
    pub follows: bool,
    /// Its join ticket.
    pub ticket: Option<String>,
    /// True if it may exit to carry out a mandate.
    pub inherits: bool,
    /// True if it can reach another node that was recovered separately.
    pub torn: bool,
    /// True if it was lost with the quorum and then revived. It must learn that it was removed.
    pub back: bool,
    /// True if it may refuse a snapshot, because a bit flipped in its staged snapshot or in the memory of a possible
    /// sender.
    pub may_refuse: bool,
}

impl Dwelling {
    /// A machine with an empty disk, whose node is down.
    pub fn new(plan: &Plan, trace: &Arc<Trace>, number: u64, belongs: bool) -> Dwelling {
        let (key, der) = node_papers(plan.seed, NodeId(number));
        let disk = SimDisk::seeded(trace.clone(), number_of(plan.seed, &format!("disk {number}")));
        disk.delay_syncs(plan.sync_us);
        Dwelling {
            disk,
            hsm: SoftHsm::new(SeededEntropy::new(number_of(plan.seed, &format!("HSM {number}")))),
            key,
            der,
            addresses: vec![format!("node-{number}")],
            life: None,
            nascent: None,
            falling: false,
            lives: 0,
            lost: None,
            wiped: false,
            set_back: false,
            off: false,
            excused: false,
            astray: None,
            hurt: false,
            belongs,
            counts: belongs,
            follows: false,
            ticket: None,
            inherits: false,
            torn: false,
            back: false,
            may_refuse: false,
        }
    }

    /// Its current address.
    pub fn address(&self) -> &str {
        self.addresses.last().expect("a machine always has an address")
    }

    /// True if the node is not permanently lost, nor about to be.
    pub fn is_sound(&self) -> bool {
        self.lost.is_none() && self.on_its_own_disk() && self.astray.is_none()
    }

    /// True if its disk was neither wiped nor rolled back.
    pub fn on_its_own_disk(&self) -> bool {
        !self.wiped && !self.set_back
    }
}
