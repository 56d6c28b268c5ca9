//! The nodes' addresses. A node can restart at a new address, and another node can take over its old one. A node's
//! configuration may be its only way to find the others.

use super::SimCluster;
use super::machine::SimMachine;
use crate::prng::Prng;
use claviger_core::name::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

impl SimCluster {
    /// The address at which a node listens, or will listen when it is up.
    pub fn address_of_node(&self, id: NodeId) -> String {
        self.machines.lock()[&id].address().to_owned()
    }

    /// Keeps all addresses as they are from now on.
    pub fn freeze_addresses(&self) {
        self.addresses_may_change.store(false, Ordering::Relaxed);
    }

    /// Sometimes gives a crashed node another address: a new one, or one that another node has left. Its configuration
    /// gets the current addresses of the others, but it must announce its own address itself.
    pub(super) fn maybe_change_address(&self, id: NodeId) {
        let prng = Prng::new(self.plan.seed, &format!("moves of node {id} at {:?}", self.trace.elapsed()));
        if !self.addresses_may_change.load(Ordering::Relaxed) || !prng.is_true_once_in(self.plan.address_change_once_in)
        {
            return;
        }
        let mut machines = self.machines.lock();
        let taken: BTreeSet<&str> = machines.values().map(SimMachine::address).collect();
        let own = &machines[&id].addresses;
        let vacated =
            machines.values().flat_map(|d| &d.addresses).filter(|a| !taken.contains(a.as_str()) && !own.contains(a));
        let vacated: BTreeSet<String> = vacated.cloned().collect();
        let new = format!("node-{id}-{}", own.len());
        let to = prng.pick(&Vec::from_iter(vacated)).filter(|_| prng.is_true_once_in(2)).cloned().unwrap_or(new);
        self.trace.log_and_keep_for_report(id.0, &format!("moves to {to}"));
        machines.entry(id).and_modify(|machine| machine.addresses.push(to));
    }

    /// The current addresses of the nodes in the configuration of `node`. Initial nodes list each other. Nodes that
    /// join later list only themselves, and the restore machine lists all earlier nodes. If addresses can change, all
    /// members are listed: otherwise a node that is down while all others move could not find them.
    pub(super) fn addresses_in_config_of_node(
        &self,
        node: NodeId,
        machines: &BTreeMap<NodeId, SimMachine>,
    ) -> BTreeMap<NodeId, String> {
        let others = match node.0 {
            founder if founder <= self.plan.nodes => self.plan.nodes,
            newcomer if newcomer <= self.plan.highest_node_id() => 0,
            _ if machines[&node].ticket.is_some() => 0,
            last => last - 1,
        };
        let moves = self.plan.address_change_once_in > 0;
        let knows = |(n, d): &(&NodeId, &SimMachine)| **n == node || n.0 <= others || (moves && d.in_cluster);
        machines.iter().filter(knows).map(|(n, d)| (*n, d.address().to_owned())).collect()
    }
}
