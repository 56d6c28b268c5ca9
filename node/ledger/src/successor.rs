//! Chooses the voter that a leader transfers leadership to. All kinds of transfer use this module.

use crate::raft::Types;
use claviger_core::name::NodeId;
use openraft::RaftMetrics;
use std::collections::{BTreeMap, BTreeSet};

/// A node has caught up when it is at most this many entries behind.
const CAUGHT_UP_WITHIN: u64 = 256;

/// The members and their logs, as the leader sees them.
#[derive(Clone, Debug)]
pub(crate) struct Replication {
    pub leader: NodeId,
    pub last_index: u64,
    /// The old and the new set during joint consensus.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// Every voter and learner, with the last entry that it is known to have stored.
    pub log_ends: BTreeMap<NodeId, Option<u64>>,
}

impl Replication {
    /// Reads the replication state from Raft's metrics. Returns `None` if this node is not the leader.
    pub fn from_metrics(metrics: &RaftMetrics<Types>) -> Option<Replication> {
        let matched = metrics.replication.as_ref()?;
        let log_end = |node: u64| matched.get(&node).copied().flatten().map(|last| last.index);
        let membership = metrics.membership_config.membership();
        let to_nodes = |set: &BTreeSet<u64>| set.iter().copied().map(NodeId).collect();

        Some(Replication {
            leader: NodeId(metrics.id),
            last_index: metrics.last_log_index?,
            voter_sets: membership.get_joint_config().iter().map(to_nodes).collect(),
            log_ends: membership.nodes().map(|(node, _)| (NodeId(*node), log_end(*node))).collect(),
        })
    }

    pub fn has_stored(&self, node: NodeId, index: u64) -> bool {
        self.log_ends.get(&node).is_some_and(|end| *end >= Some(index))
    }

    pub fn has_caught_up(&self, node: NodeId) -> bool {
        self.has_stored(node, self.last_index.saturating_sub(CAUGHT_UP_WITHIN))
    }

    /// Chooses another voter that has caught up, and that remains a voter after any ongoing change of voters. A voter is excluded if
    /// `rank` returns `None` for it. The highest rank wins, and the longest log breaks a tie.
    pub fn choose_successor<R: Ord>(&self, rank: impl Fn(NodeId) -> Option<R>) -> Option<NodeId> {
        let voters = self.voter_sets.last()?.iter().copied();
        let able = voters.filter(|voter| *voter != self.leader && self.has_caught_up(*voter));

        let ranked = able.filter_map(|voter| Some((rank(voter)?, self.log_ends.get(&voter), voter)));
        ranked.max().map(|(_, _, voter)| voter)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn node_set(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    /// Node 1 leads. The logs of `caught_up` get shorter in that order, and the other nodes are far behind.
    pub fn replication(voter_sets: &[&[u64]], nodes: &[u64], caught_up: &[u64]) -> Replication {
        let last_index = 1_000;
        let log_end = |node: &u64| caught_up.iter().position(|other| other == node).map(|at| last_index - at as u64);

        Replication {
            leader: NodeId(1),
            last_index,
            voter_sets: voter_sets.iter().map(|set| node_set(set)).collect(),
            log_ends: nodes.iter().map(|node| (NodeId(*node), log_end(node).or(Some(1)))).collect(),
        }
    }

    #[test]
    fn successor_is_another_future_voter_by_rank_and_then_by_log() {
        let changing = replication(&[&[1, 2, 3], &[1, 3, 4, 5]], &[1, 2, 3, 4, 5, 6], &[1, 2, 6, 3, 4]);

        assert_eq!(changing.choose_successor(|_| Some(0)), Some(NodeId(3)));
        assert_eq!(changing.choose_successor(|voter| Some(voter.0)), Some(NodeId(4)), "node 5 is behind");
        assert_eq!(changing.choose_successor(|voter| (voter.0 <= 2).then_some(0)), None);
    }
}
