//! Decides from a status which nodes can answer calls that use keys, and says why the others cannot.

use super::GatheredStatus;
use crate::commands::members::table::{NO_DATA_LABEL, member_state_label};
use crate::display::format_nodes;
use claviger_client::v1::{self, MemberRole, SealState};
use std::collections::{BTreeMap, BTreeSet};

/// The reason code for a member whose state has diverged. Other nodes report it, because the member itself might be unaware of it.
const DIVERGED: &str = "diverged";

/// Returns why the node cannot answer, or None if it can. A node before 0.3.0 does not report this, and counts as serving while it is
/// open.
fn not_serving_reason(state: SealState, serving: Option<bool>, given: &str) -> Option<&str> {
    match (serving, state) {
        (Some(true), _) | (None, SealState::Open) => None,
        (Some(false), _) => Some(given),
        (None, SealState::Uninitialized) => Some("not_founded"),
        (None, _) => Some("sealed"),
    }
}

pub fn self_reported_not_serving_reason(status: &v1::GetSealStatusResponse) -> Option<&str> {
    not_serving_reason(status.state(), status.serving, &status.not_serving_reason)
}

pub fn is_working_witness(status: &v1::GetSealStatusResponse) -> bool {
    status.witness && status.state() == SealState::Sealed
}

/// Translates a reason code from `docs/errors.md` into plain words.
pub fn not_serving_reason_in_words(reason: &str) -> &str {
    match reason {
        "not_founded" => "not initialized",
        "no_quorum" => "no majority of the voters confirms a leader",
        "peer_certificate_expired" => "the certificate in [tls.peers] has expired",
        "server_certificate_expired" => "the certificate in [tls.clients] has expired",
        "cut_off" => "cut off, and using keys without a leader",
        "not_reached_by_peers" => "restarted, and not yet reached by all other voters",
        "behind" => "not caught up with the others",
        "book_full" => "the disk is full or has failed, see the runbook disk-full",
        DIVERGED => "its state differs from the cluster's",
        other => other,
    }
}

impl GatheredStatus {
    /// The present members, as the newest report on the cluster lists them.
    pub fn members(&self) -> impl Iterator<Item = &v1::NodeStatus> {
        self.newest_cluster_status()
            .into_iter()
            .flat_map(|cluster| &cluster.nodes)
            .filter(|node| node.wanted() != MemberRole::Retired)
    }

    fn is_retired(&self, node: u64) -> bool {
        let mut all = self.newest_cluster_status().into_iter().flat_map(|cluster| &cluster.nodes);
        all.any(|one| one.node == node && one.wanted() == MemberRole::Retired)
    }

    fn has_answered(&self, node: u64) -> bool {
        self.seal_statuses().any(|status| status.node == node)
    }

    /// Returns the status of each node that an asked node can reach, as that asked node reports it.
    fn nodes_reached_by_peers(&self) -> impl Iterator<Item = &v1::NodeStatus> {
        self.views.iter().flat_map(|view| &view.nodes).filter(|node| node.reachable)
    }

    /// The members that have missed a change, as the newest report on the cluster shows. They may still answer callers.
    pub fn diverged_members(&self) -> BTreeSet<u64> {
        self.members().filter(|node| node.not_serving_reason == DIVERGED).map(|node| node.node).collect()
    }

    /// Maps each known member to the reason why it cannot answer, or to None if it can answer. A member's own report overrides the
    /// reports of other nodes, unless the member has diverged.
    fn not_serving_reasons(&self) -> BTreeMap<u64, Option<&str>> {
        let others = self
            .nodes_reached_by_peers()
            .map(|node| (node.node, not_serving_reason(node.state(), node.serving, &node.not_serving_reason)));
        let own = self.seal_statuses().map(|status| (status.node, self_reported_not_serving_reason(status)));
        let diverged = self.diverged_members().into_iter().map(|node| (node, Some(DIVERGED)));

        let mut reasons = BTreeMap::new();
        reasons.extend(others.chain(own).chain(diverged).filter(|(node, _)| !self.is_retired(*node)));
        reasons
    }

    /// Lists the members that cannot answer, grouped by reason: "nodes 1 and 2: sealed; node 3: stopping". Returns None if all known
    /// members can answer.
    pub fn describe_not_serving(&self) -> Option<String> {
        let mut by_reason = BTreeMap::<&str, Vec<u64>>::new();
        for (node, reason) in self.not_serving_reasons() {
            if let Some(reason) = reason.filter(|reason| *reason != "witness") {
                by_reason.entry(reason).or_default().push(node);
            }
        }

        let parts = by_reason
            .iter()
            .map(|(reason, nodes)| format!("{}: {}", format_nodes(nodes.iter()), not_serving_reason_in_words(reason)));
        Some(parts.collect::<Vec<_>>().join("; ")).filter(|text| !text.is_empty())
    }

    /// True if some node can answer calls that use keys.
    pub fn is_serving(&self) -> bool {
        self.voter_counts_if_majority_lost().is_none() && self.not_serving_reasons().values().any(Option::is_none)
    }

    /// Returns the number of lost voters and the number of all voters, if no majority is left. A voter is lost if it has lost its
    /// data, or if neither this program nor any asked node can reach it.
    pub fn voter_counts_if_majority_lost(&self) -> Option<(usize, usize)> {
        // If the leader is serving but was not asked, assume that it has a majority. It may reach voters that the asked nodes cannot.
        let leader = self.newest_cluster_status()?.leader;
        if !self.has_answered(leader)
            && self.nodes_reached_by_peers().any(|node| node.node == leader && node.serving == Some(true))
        {
            return None;
        }

        let voters: Vec<_> = self.newest_cluster_status()?.nodes.iter().filter(|node| node.votes).collect();
        let is_lost = |voter: &&&v1::NodeStatus| {
            let silent =
                !self.has_answered(voter.node) && !self.nodes_reached_by_peers().any(|node| node.node == voter.node);
            // A node with an empty disk answers, but does not vote.
            silent || voter.state() == SealState::Uninitialized
        };

        let lost = voters.iter().filter(is_lost).count();
        (lost > 0 && lost * 2 >= voters.len()).then_some((lost, voters.len()))
    }

    /// Returns the members that this asked node cannot reach, or None if the node has not reported them.
    pub fn members_unreachable_from(&self, node: u64) -> Option<BTreeSet<u64>> {
        let view = self.views.iter().find(|view| view.node == node)?;
        let silent = view.nodes.iter().filter(|other| !other.reachable && !self.is_retired(other.node));
        Some(silent.map(|other| other.node).collect())
    }

    /// One sentence for each asked node that cannot reach some member.
    pub fn describe_broken_links(&self) -> Vec<String> {
        let asked: BTreeSet<u64> = self.seal_statuses().map(|status| status.node).collect();
        let sentence = |node: u64| {
            let silent = self.members_unreachable_from(node).filter(|silent| !silent.is_empty())?;
            Some(format!("Node {node} cannot reach {}.", format_nodes(silent.iter())))
        };
        asked.into_iter().filter_map(sentence).collect()
    }

    /// Says why asked nodes cannot connect to members. Returns one sentence per member and cause.
    pub fn describe_unreachable_causes(&self) -> BTreeSet<String> {
        let reports = self.views.iter().flat_map(|view| &view.nodes);
        let explained = reports.filter(|node| !node.unreachable_cause.is_empty() && !self.is_retired(node.node));
        explained.map(|node| format!("Node {}: {}.", node.node, node.unreachable_cause)).collect()
    }

    /// Returns the next step for voters that answer but have no data. Returns None if there are no such voters.
    pub(super) fn describe_empty_disks(&self) -> Option<String> {
        let empty = self.members().filter(|node| member_state_label(node) == NO_DATA_LABEL);
        let empty: Vec<u64> = empty.map(|node| node.node).collect();
        if empty.is_empty() {
            return None;
        }

        Some(format!(
            "No data on {}: check that the disk is mounted at `node.data_dir`, and restart the node. Replace it only if its \
             data is lost (deploy/runbooks/lost-node.md).",
            format_nodes(empty.iter())
        ))
    }

    /// True if every member has answered directly. In that case, any other address belongs to a non-member, such as a retired node.
    pub(super) fn have_all_members_answered(&self) -> bool {
        self.newest_cluster_status().is_some() && self.members().all(|member| self.has_answered(member.node))
    }

    /// Returns the members that were not asked directly, and that other nodes report as not open.
    pub(super) fn unasked_members_not_open(&self) -> impl Iterator<Item = &v1::NodeStatus> {
        let can_open = self.members().filter(|node| node.reachable && !node.witness);
        can_open.filter(|node| node.state() != SealState::Open && !self.has_answered(node.node))
    }

    /// True if every asked member that has answered is serving.
    pub(super) fn are_asked_nodes_serving(&self) -> bool {
        self.seal_statuses()
            .filter(|status| !is_working_witness(status))
            .all(|status| self_reported_not_serving_reason(status).is_none() || self.is_retired(status.node))
    }
}
