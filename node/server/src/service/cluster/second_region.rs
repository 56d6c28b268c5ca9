//! Finds the members that would take over if the voters' region were lost, and asks which revision they have reached.

use super::node_status::DIVERGED;
use crate::service::{NodeStatusView, Service};
use claviger_core::cluster::member_list::{Member, MemberRole};
use claviger_core::name::{NodeId, Revision, Segment};
use futures_util::future::join_all;

pub struct SecondRegion {
    pub nodes: Vec<NodeId>,
    /// The highest revision among these members, because a takeover continues from the most up-to-date node.
    pub revision: Revision,
}

struct PlacedMember {
    node: NodeId,
    votes: bool,
    location: Option<Segment>,
}

impl Service {
    /// Returns None if the cluster has only one region.
    pub(crate) fn find_second_region(&self, statuses: &[NodeStatusView]) -> Option<SecondRegion> {
        let nodes = self.list_far_members();
        if nodes.is_empty() {
            return None;
        }

        let reports =
            statuses.iter().filter(|status| nodes.contains(&status.node)).filter_map(|status| status.report.as_ref());
        let revision =
            reports.filter(|report| report.not_serving_reason != DIVERGED).map(|report| report.revision).max();
        Some(SecondRegion { nodes, revision: Revision(revision.unwrap_or(0)) })
    }

    /// The value for `TxnContext::second_region_revision`.
    pub(crate) async fn query_second_region_revision(&self) -> Revision {
        let statuses = join_all(self.list_far_members().into_iter().map(|node| self.query_node_status(node))).await;
        self.find_second_region(&statuses).map_or(Revision::MAX, |region| region.revision)
    }

    pub(in crate::service) fn has_second_region(&self) -> bool {
        !self.list_far_members().is_empty()
    }

    fn list_far_members(&self) -> Vec<NodeId> {
        let Some(list) = self.ledger.member_list() else { return Vec::new() };
        let counts = |member: &&Member| match member.role {
            MemberRole::Voter => true,
            MemberRole::Learner => !member.disk.is_witness(),
            MemberRole::Retired => false,
        };
        let present = list.members.iter().filter(counts);
        let placed = present.map(|member| PlacedMember {
            node: member.node,
            votes: member.role == MemberRole::Voter,
            location: self.ledger.location_of_node(member.node),
        });

        // A witness cannot take over.
        let mut far = choose_far_members(&Vec::from_iter(placed));
        far.retain(|node| !list.is_witness(*node));
        far
    }
}

/// Chooses the members that count as far, that is, as part of the second region. A learner is far unless it is known to share a location
/// with a voter. If no learner is far, this looks for a location that holds a majority of the voters, and so can commit changes alone.
/// If there is such a location, the members that are known to be outside it are far.
fn choose_far_members(members: &[PlacedMember]) -> Vec<NodeId> {
    let voters = || members.iter().filter(|member| member.votes);
    let count_voters_beside = |member: &PlacedMember| {
        voters().filter(|voter| voter.location.is_some() && voter.location == member.location).count()
    };

    let learners = members.iter().filter(|member| !member.votes && count_voters_beside(member) == 0);
    let far_learners = Vec::from_iter(learners.map(|member| member.node));
    if !far_learners.is_empty() {
        return far_learners;
    }

    let Some(main) = voters().find(|voter| count_voters_beside(voter) > voters().count() / 2) else {
        return Vec::new();
    };
    let outside = members.iter().filter(|member| member.location.is_some() && member.location != main.location);
    outside.map(|member| member.node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn far_members(voters: [&str; 3], learners: &[&str]) -> Vec<u64> {
        let place = |(node, location): (u64, &&str)| PlacedMember {
            node: NodeId(node),
            votes: node <= 3,
            location: location.parse().ok(),
        };
        let members = Vec::from_iter((1..).zip(voters.iter().chain(learners)).map(place));
        choose_far_members(&members).iter().map(|node| node.0).collect()
    }

    #[test]
    fn second_region_is_what_survives_the_voters() {
        assert_eq!(far_members(["a", "a", "a"], &["a", "b", "b"]), [5, 6]);
        assert_eq!(far_members(["", "", ""], &[""]), [4]);
        assert_eq!(far_members(["a", "b", "c"], &["d"]), [4]);
        assert_eq!(far_members(["a", "a", "b"], &[]), [3]);
        assert!(far_members(["a", "b", "c"], &["a"]).is_empty());
        assert!(far_members(["", "", ""], &[]).is_empty());
    }
}
