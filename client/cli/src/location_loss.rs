//! Works out the effect of losing each location. `plan` uses this for a planned cluster, and `doctor` for the running cluster.

use crate::display::format_nodes;
use crate::period;
use claviger_client::v1::{MemberRole, NodeStatus};
use std::collections::BTreeSet;

/// The placeholder location for nodes that have no location.
const UNNAMED: &str = "the unnamed location";

#[derive(Clone, Copy)]
pub struct PlacedNode<'a> {
    pub node: u64,
    pub location: &'a str,
    pub votes: bool,
    pub is_witness: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossEffect {
    Failover,
    /// Learners in other locations are cut off from the voters, but keep using keys for this many milliseconds.
    CutOff(u64),
    StopUntilTakeover,
    /// All programs stop until a takeover, even though the lost location does not hold a majority of the voters. A better placement of
    /// the voters would avoid this.
    StopsTheOthers,
    OnlyBackupsRemain,
}

pub struct LocationLoss<'a> {
    pub location: &'a str,
    pub effect: LossEffect,
    pub lost_voters: Vec<u64>,
    voters: usize,
    remaining_learners: Vec<u64>,
}

/// Returns the location and role of each member. Uses the role that the member is meant to have, even if its current role differs.
pub fn place_members<'a>(members: impl IntoIterator<Item = &'a NodeStatus>) -> Vec<PlacedNode<'a>> {
    let place = |member: &'a NodeStatus| PlacedNode {
        node: member.node,
        location: if member.location.is_empty() { UNNAMED } else { &member.location },
        votes: member.wanted() == MemberRole::Voter,
        is_witness: member.witness,
    };
    members.into_iter().filter(|member| member.wanted() != MemberRole::Retired).map(place).collect()
}

pub fn list_losses<'a>(nodes: &[PlacedNode<'a>], serve_cut_off_ms: u64) -> Vec<LocationLoss<'a>> {
    let voters = nodes.iter().filter(|node| node.votes).count();
    let locations = BTreeSet::from_iter(nodes.iter().map(|node| node.location));

    let lose = |location: &'a str| {
        let (lost, remaining): (Vec<&PlacedNode<'_>>, Vec<_>) =
            nodes.iter().partition(|node| node.location == location);
        let lost_voters = Vec::from_iter(lost.iter().filter(|node| node.votes).map(|node| node.node));
        let can_open = || remaining.iter().filter(|node| !node.is_witness);
        let remaining_learners = Vec::from_iter(can_open().filter(|node| !node.votes).map(|node| node.node));

        let effect = match (2 * lost_voters.len()).cmp(&voters) {
            _ if can_open().next().is_none() => LossEffect::OnlyBackupsRemain,
            std::cmp::Ordering::Less => LossEffect::Failover,
            std::cmp::Ordering::Equal => LossEffect::StopsTheOthers,
            _ if serve_cut_off_ms > 0 && !remaining_learners.is_empty() => LossEffect::CutOff(serve_cut_off_ms),
            _ => LossEffect::StopUntilTakeover,
        };
        LocationLoss { location, effect, lost_voters, voters, remaining_learners }
    };
    locations.into_iter().map(lose).collect()
}

impl LocationLoss<'_> {
    pub fn stops_programs(&self) -> bool {
        !matches!(self.effect, LossEffect::Failover | LossEffect::CutOff(_))
    }

    pub fn has_learners_elsewhere(&self) -> bool {
        !self.remaining_learners.is_empty()
    }

    pub fn describe(&self) -> String {
        let outcome = match self.effect {
            LossEffect::Failover => "the other nodes keep serving".to_owned(),
            LossEffect::CutOff(ms) => format!(
                "programs keep using keys at {} for up to {}, and changes wait for a takeover",
                format_nodes(self.remaining_learners.iter()),
                period::to_text(period::from_ms(ms))
            ),
            LossEffect::StopUntilTakeover => "all programs stop until custodians approve a takeover".to_owned(),
            LossEffect::StopsTheOthers => format!(
                "every other location stops too, because {} of the {} voters are there",
                self.lost_voters.len(),
                self.voters
            ),
            LossEffect::OnlyBackupsRemain => "all programs stop, and only a backup brings the keys back".to_owned(),
        };

        format!("If {} is lost, {outcome}.", self.location)
    }
}

#[cfg(test)]
mod tests {
    use super::LossEffect::*;
    use super::*;

    /// One word for each location, and one letter for each node: voter, learner or witness.
    fn effects(layout: &str, serve_cut_off_ms: u64) -> Vec<LossEffect> {
        let mut nodes = Vec::new();
        for (location, roles) in ["a", "b", "c"].into_iter().zip(layout.split(' ')) {
            for role in roles.chars() {
                nodes.push(PlacedNode {
                    node: nodes.len() as u64,
                    location,
                    votes: role != 'l',
                    is_witness: role == 'w',
                });
            }
        }
        list_losses(&nodes, serve_cut_off_ms).iter().map(|loss| loss.effect).collect()
    }

    #[test]
    fn each_layout_has_its_effects() {
        assert_eq!(effects("vvv", 0), [OnlyBackupsRemain]);
        assert_eq!(effects("vvv lll", 0), [StopUntilTakeover, Failover]);
        assert_eq!(effects("vvv lll", 9), [CutOff(9), Failover]);
        assert_eq!(effects("vvv vvv", 9), [StopsTheOthers, StopsTheOthers]);
        assert_eq!(effects("vv vv w", 0), [Failover, Failover, Failover]);
        assert_eq!(effects("vvv v w", 9), [StopUntilTakeover, Failover, Failover]);
        assert_eq!(effects("vv w", 0), [OnlyBackupsRemain, Failover]);
    }
}
