//! The status that nodes report to each other.

use super::{Service, reason_word};
use crate::peers::STATUS;
use claviger_core::codec::Canonical;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::member_list::{Custodians, Member, Role};
use claviger_core::name::{NodeId, Segment};
use claviger_core::policy::SealView;
use claviger_core::record::{RecordKey, Table, View};
use claviger_env::network::{CallFailed, FrameKind};
use claviger_ledger::{LedgerView, RaftRole};
use claviger_proto::peer::v1 as peer;
use futures_util::future::join_all;
use std::time::Duration;

/// Longest wait for the status of another node.
const STATUS_WAIT: Duration = Duration::from_secs(1);
/// Longest wait for other nodes to confirm that they have the same state.
const VOUCH_WAIT: Duration = Duration::from_secs(2);

/// The status of one node, as it reports itself, or as unreachable.
#[derive(Clone, Debug)]
pub struct NodeView {
    pub node: NodeId,
    /// Its address for peers, as it announced or as configured.
    pub address: String,
    /// Its location, as it last announced.
    pub location: Option<Segment>,
    /// Its entry in the newest member list, once the cluster is initialized.
    pub line: Option<Member>,
    /// True if it is a voter in Raft's membership as this node knows it; none if it is not in that membership.
    pub votes: Option<bool>,
    /// The log index up to which its log matches the leader's. Known only if the leader is asked.
    pub matched: Option<u64>,
    /// Its own report, if it answered in time.
    pub said: Option<peer::StatusResponse>,
    /// True if the node is reachable, but refuses calls from this node.
    pub refuses: bool,
}

impl NodeView {
    /// True if the node answers and can take part in Raft. A voter with a wiped disk answers, but cannot vote.
    pub(crate) fn takes_part(&self) -> bool {
        // A node that has just joined has heard a leader, and so has a term.
        let wiped = |said: &peer::StatusResponse| {
            said.seal() == peer::PeerSeal::Unfounded && (self.votes == Some(true) || said.term == 0)
        };
        self.said.as_ref().is_some_and(|said| !wiped(said))
    }
}

impl Service {
    pub(crate) fn custodians(&self, view: &LedgerView) -> Option<Custodians> {
        let record = view.record(&RecordKey::only(Table::Custodians))?;
        Custodians::from_bytes(&record.value).ok()
    }

    /// This node's entry in a member list.
    pub(crate) fn own_member(&self) -> Member {
        let (node, key) = (self.config.node, self.config.identity.public());
        Member { node, key, disk: self.ledger.disk_id(), role: Role::Voter }
    }

    /// Refuses unless this node's state is confirmed. A state received as a snapshot must be compared with other nodes before the node is
    /// opened with it.
    pub(crate) async fn believed(&self) -> Result<(), Error> {
        if self.ledger.vouch(VOUCH_WAIT).await { Ok(()) } else { Err(UnavailableReason::Unproven.into()) }
    }

    pub(crate) async fn node_status(&self, node: NodeId) -> NodeView {
        let (address, own) = (self.ledger.address(node).unwrap_or_default(), self.ledger.status());
        let line = self.ledger.roster().and_then(|roster| roster.member(node).cloned());
        let votes = own.members.iter().find(|(member, _)| *member == node).map(|(_, votes)| *votes);
        let (location, matched) = (self.ledger.location(node), own.matched.get(&node).copied());
        let seen = NodeView { node, address, location, line, votes, matched, said: None, refuses: false };
        let gone = seen.line.as_ref().is_some_and(|line| line.role == Role::Retired);
        if node == self.config.node {
            return NodeView { said: Some(self.own_status()), ..seen };
        }
        if gone {
            return seen;
        }
        match self.ask::<_, peer::StatusResponse>(node, FrameKind::Status, &STATUS, STATUS_WAIT).await {
            Ok((_, said)) => NodeView { said: Some(said), ..seen },
            Err(CallFailed::Refused(_)) => NodeView { refuses: true, ..seen },
            Err(CallFailed::Unreachable | CallFailed::Late) => seen,
        }
    }

    /// True if the node reports at any of its known addresses that it is open. All are asked, because an attacker with the node's key could
    /// announce a false address.
    pub(crate) async fn is_open_somewhere(&self, node: NodeId) -> bool {
        let places = self.ledger.places(node);
        let req = |place| self.ask_at((node, place), FrameKind::Status, &STATUS, STATUS_WAIT);
        let open = |(_, said): (_, peer::StatusResponse)| said.seal() == peer::PeerSeal::Open;
        join_all(places.iter().map(|place| req(place))).await.into_iter().flatten().any(open)
    }

    /// What this node reports of itself to its peers.
    pub(crate) fn own_status(&self) -> peer::StatusResponse {
        let (status, end, clock) = (self.ledger.status(), self.ledger.log_end(), self.clock_watch.read());
        let state = match self.seal.view(&self.ledger.view()) {
            SealView::Uninitialized => peer::PeerSeal::Unfounded,
            SealView::Sealed => peer::PeerSeal::Sealed,
            SealView::Open => peer::PeerSeal::Open,
        };
        let health = self.check_health();
        peer::StatusResponse {
            seal: state.into(),
            role: role_word(status.role).into(),
            term: status.term,
            last_log_index: end.map_or(0, |end| end.index),
            applied_index: status.applied_index,
            revision: status.revision.sequence,
            version: self.config.version.into(),
            commit: self.config.commit.into(),
            reload_failed: self.reload_failed.load(std::sync::atomic::Ordering::Relaxed),
            pid: self.config.process,
            links: status.links,
            last_log_term: end.map_or(0, |end| end.term),
            last_log_leader: end.map_or(0, |end| end.leader),
            feature_level: self.config.feature_level.0,
            clock_ms: clock.now.0,
            clock_leapt: clock.since_leap.is_some(),
            serving: Some(health.is_ok()),
            not_serving_reason: reason_word(health).into(),
        }
    }
}

fn role_word(role: RaftRole) -> &'static str {
    match role {
        RaftRole::Leader => "leader",
        RaftRole::Candidate => "candidate",
        RaftRole::Follower => "follower",
        RaftRole::Learner => "learner",
        RaftRole::Stopped => "stopped",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_with_an_empty_disk_takes_no_part() {
        let view = |votes, seal: Option<peer::PeerSeal>, term| NodeView {
            node: NodeId(3),
            address: String::new(),
            location: None,
            line: None,
            votes,
            matched: None,
            said: seal.map(|seal| peer::StatusResponse { seal: seal.into(), term, ..Default::default() }),
            refuses: false,
        };
        use peer::PeerSeal::{Open, Sealed, Unfounded};
        for (votes, seal, term, takes_part) in [
            (Some(true), Some(Open), 5, true),
            (Some(true), Some(Sealed), 5, true),
            (Some(true), Some(Unfounded), 5, false),
            (Some(false), Some(Unfounded), 5, true),
            (Some(false), Some(Unfounded), 0, false),
            (None, Some(Unfounded), 5, true),
            (Some(true), None, 5, false),
        ] {
            assert_eq!(view(votes, seal, term).takes_part(), takes_part, "{votes:?} {seal:?} {term}");
        }
    }
}
