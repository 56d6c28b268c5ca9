//! The nodes' addresses. A node can restart at a new address, and another node can take over its old one. A node's
//! configuration may be its only way to find the others.

use super::TestCluster;
use super::dwelling::Dwelling;
use crate::dice::Dice;
use claviger_core::name::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

impl TestCluster {
    /// The address at which a node listens, or will listen when it is up.
    pub fn address(&self, id: NodeId) -> String {
        self.dwellings.lock()[&id].address().to_owned()
    }

    /// Keeps all addresses as they are from now on.
    pub fn moves_no_more(&self) {
        self.moving.store(false, Ordering::Relaxed);
    }

    /// Sometimes gives a crashed node another address: a new one, or one that another node has left. Its configuration
    /// gets the current addresses of the others, but it must announce its own address itself.
    pub(super) fn may_move(&self, id: NodeId) {
        let dice = Dice::of(self.plan.seed, &format!("moves of node {id} at {:?}", self.trace.elapsed()));
        if !self.moving.load(Ordering::Relaxed) || !dice.once_in(self.plan.moves_once_in) {
            return;
        }
        let mut dwellings = self.dwellings.lock();
        let taken: BTreeSet<&str> = dwellings.values().map(Dwelling::address).collect();
        let own = &dwellings[&id].addresses;
        let left =
            dwellings.values().flat_map(|d| &d.addresses).filter(|a| !taken.contains(a.as_str()) && !own.contains(a));
        let left: BTreeSet<String> = left.cloned().collect();
        let new = format!("node-{id}-{}", own.len());
        let to = dice.pick(&Vec::from_iter(left)).filter(|_| dice.once_in(2)).cloned().unwrap_or(new);
        self.trace.tell(id.0, &format!("moves to {to}"));
        dwellings.entry(id).and_modify(|dwelling| dwelling.addresses.push(to));
    }

    /// The current addresses of the nodes in the configuration of `node`. Initial nodes list each other. Nodes that
    /// join later list only themselves, and the restore machine lists all earlier nodes. If addresses can change, all
    /// members are listed: otherwise a node that is down while all others move could not find them.
    pub(super) fn known(&self, node: NodeId, dwellings: &BTreeMap<NodeId, Dwelling>) -> BTreeMap<NodeId, String> {
        let others = match node.0 {
            founder if founder <= self.plan.nodes => self.plan.nodes,
            newcomer if newcomer <= self.plan.last_node() => 0,
            last => last - 1,
        };
        let moves = self.plan.moves_once_in > 0;
        let knows = |(n, d): &(&NodeId, &Dwelling)| **n == node || n.0 <= others || (moves && d.belongs);
        dwellings.iter().filter(knows).map(|(n, d)| (*n, d.address().to_owned())).collect()
    }
}
