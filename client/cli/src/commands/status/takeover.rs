//! Determines the progress of a takeover from a status, and names the next command.

use super::GatheredStatus;
use crate::display::{format_nodes, join_with_commas};
use crate::period;
use claviger_client::v1::{MemberRole, NodeStatus, SealState};

pub struct TakeoverStep {
    /// The current situation, in complete sentences.
    pub situation: String,
    pub command: String,
}

impl GatheredStatus {
    /// Returns the next step of the takeover, or None if the cluster needs no takeover.
    pub fn next_takeover_step(&self) -> Option<TakeoverStep> {
        if let Some(node) = self.node_that_asks_for_mandate() {
            let situation =
                format!("Node {node} asks for a mandate to continue the cluster, and waits for custodians.");
            return Some(TakeoverStep { situation, command: "claviger custodian consent".into() });
        }

        if self.voter_counts_if_majority_lost().is_some() {
            let situation = "If the missing voters can come back soon, wait for them. If custodians have just signed a \
                             mandate, start its node. Otherwise shut the missing voters down, and request a takeover.";
            return Some(TakeoverStep { situation: situation.into(), command: "claviger operator recover".into() });
        }

        let has_recovered = self.seal_statuses().any(|seal| seal.generation > 1);
        let voters = Vec::from_iter(self.members().filter(|node| node.wanted() == MemberRole::Voter));
        let [survivor] = voters[..] else { return None };
        let is_near_learner =
            |node: &&NodeStatus| node.node != survivor.node && node.reachable && node.location == survivor.location;
        let learners = Vec::from_iter(self.members().filter(is_near_learner).map(|node| node.node));

        (has_recovered && !learners.is_empty()).then(|| TakeoverStep {
            situation: format!("Only node {} votes, so the cluster stops if that node fails.", survivor.node),
            command: format!("claviger operator promote {}", join_with_commas(&learners)),
        })
    }

    pub fn node_that_asks_for_mandate(&self) -> Option<u64> {
        self.seal_statuses().find(|seal| seal.has_recovery == Some(true) && !self.is_serving()).map(|seal| seal.node)
    }

    /// Returns the members that are cut off from the leader, but still serve calls that use keys.
    pub fn cut_off_members(&self) -> impl Iterator<Item = &NodeStatus> {
        let says_so =
            |node: u64| self.seal_statuses().any(|seal| seal.node == node && seal.not_serving_reason == "cut_off");
        self.members().filter(move |node| {
            says_so(node.node) || (node.state() == SealState::Open && node.not_serving_reason == "cut_off")
        })
    }

    /// What programs can still do while no node has a leader.
    pub fn describe_use_of_keys_without_leader(&self) -> String {
        let nodes = Vec::from_iter(self.cut_off_members().map(|node| node.node));
        let Some(seconds) = self.cut_off_members().filter_map(|node| period::to_seconds(node.cut_off_time_left)).max()
        else {
            return "Nothing is encrypted or decrypted.".into();
        };

        format!(
            "Changes wait. Programs keep using keys at {} (cut off) for up to {}.",
            format_nodes(nodes.iter()),
            period::to_rounded_text(prost_types::Duration { seconds, nanos: 0 })
        )
    }
}
