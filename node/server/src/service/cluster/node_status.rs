//! The status that nodes report to each other.

use crate::service::peer_calls::{STATUS_REQUEST, to_wire_ms};
use crate::service::{Service, not_serving_reason};
use claviger_core::cluster::member_list::{Custodians, Member, MemberRole};
use claviger_core::codec::Canonical;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::mutation;
use claviger_core::name::{NodeId, Segment};
use claviger_core::policy::NodeSealState;
use claviger_core::record::{RecordKey, RecordView, Table, generation_base_revision};
use claviger_env::network::{DialFailure, FrameKind, PeerCallFailed};
use claviger_ledger::{LedgerView, RaftRole, ReplicaProgress};
use claviger_proto::peer::v1 as peer;
use futures_util::future::join_all;
use std::time::Duration;

/// Longest wait for the status of another node.
pub(in crate::service) const STATUS_WAIT: Duration = Duration::from_secs(1);
/// Longest wait for other nodes to confirm that they have the same state.
const STATE_CONFIRMATION_WAIT: Duration = Duration::from_secs(2);
/// The not-serving reason of a member whose state has diverged. It overrides the member's own report that it is serving.
pub(super) const DIVERGED: &str = "diverged";

/// The status of one node, as it reports itself, or as unreachable.
#[derive(Clone, Debug)]
pub struct NodeStatusView {
    pub node: NodeId,
    /// The node's peer address, either announced by the node or taken from the configuration.
    pub address: String,
    /// Its location, as it last announced.
    pub location: Option<Segment>,
    /// Its entry in the newest member list, once the cluster is initialized.
    pub member: Option<Member>,
    /// Whether the node is a voter in the Raft membership that this node knows. None if the node is not in that membership.
    pub votes: Option<bool>,
    /// The log index up to which the node's log matches the leader's log. Only the leader knows this value.
    pub matched: Option<u64>,
    /// Its own report, if it answered in time.
    pub report: Option<peer::StatusResponse>,
    /// True if the node is reachable, but refuses calls from this node.
    pub refuses: bool,
    /// Why the connection to the node failed, if the reason is known.
    pub dial_failure: Option<DialFailure>,
    /// How long the node's lease lets it use keys without a leader, according to the local records.
    pub lease_ms_left: Option<u64>,
}

impl NodeStatusView {
    pub(crate) fn is_witness(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.disk.is_witness())
    }

    /// Returns true if the node answers and can take part in Raft. A voter with a wiped disk answers, but cannot vote.
    pub(crate) fn is_reachable_and_not_wiped(&self) -> bool {
        // A node that has just joined reports the same seal state as a wiped node. The term tells them apart: a new node's term is above 0
        // once the node has heard from a leader.
        let wiped = |report: &peer::StatusResponse| {
            report.seal() == peer::PeerSeal::Unfounded && (self.votes == Some(true) || report.term == 0)
        };
        self.report.as_ref().is_some_and(|report| !wiped(report))
    }
}

impl Service {
    pub(crate) fn read_custodians_record(&self, view: &LedgerView) -> Option<Custodians> {
        let record = view.record(&RecordKey::singleton(Table::Custodians))?;
        Custodians::from_bytes(&record.value).ok()
    }

    /// Returns true if this node never gets the root key.
    pub(crate) fn is_witness(&self) -> bool {
        self.ledger.disk_id().is_witness()
    }

    /// This node's entry in a member list.
    pub(crate) fn own_member_entry(&self) -> Member {
        let node = self.config.node;
        let key = self.config.identity.public_key();
        Member { node, key, disk: self.ledger.disk_id(), role: MemberRole::Voter }
    }

    /// Refuses unless this node's state is confirmed. A state received as a snapshot must be compared with other nodes before the node is
    /// opened with it.
    pub(crate) async fn require_state_confirmed_by_voters(&self) -> Result<(), Error> {
        if self.ledger.confirm_state_with_voters(STATE_CONFIRMATION_WAIT).await {
            Ok(())
        } else {
            Err(UnavailableReason::Unproven.into())
        }
    }

    pub(crate) async fn query_node_status(&self, node: NodeId) -> NodeStatusView {
        let address = self.ledger.address_of_node(node).unwrap_or_default();
        let own = self.ledger.status();
        let generation = self.ledger.config_chain().generation();
        let member = self.ledger.member_list().and_then(|member_list| member_list.member(node).cloned());
        let votes = own.members.iter().find(|(id, _)| *id == node).map(|(_, votes)| *votes);
        let location = self.ledger.location_of_node(node);
        let matched = own.matched.get(&node).copied();
        let lease = self.find_lease_of(node).filter(|_| !mutation!(LeaseNotReported));
        let lease_ms_left = lease.map(|lease| lease.time_left_ms(own.position.cluster_time));
        let view = NodeStatusView {
            node,
            address,
            location,
            member,
            votes,
            matched,
            report: None,
            refuses: false,
            dial_failure: None,
            lease_ms_left,
        };

        let is_retired = view.member.as_ref().is_some_and(|member| member.role == MemberRole::Retired);
        if node == self.config.node {
            return NodeStatusView { report: Some(self.own_status()), ..view };
        }
        if is_retired {
            return view;
        }

        match self.call_peer::<_, peer::StatusResponse>(node, FrameKind::Status, &STATUS_REQUEST, STATUS_WAIT).await {
            Ok((_, mut report)) => {
                let progress = ReplicaProgress { index: own.position.index, revision: own.position.revision.0 };
                if has_diverged(&report, progress, generation) {
                    self.ledger.record_diverged_member(node);
                    report.serving = Some(false);
                    report.not_serving_reason = DIVERGED.into();
                }
                NodeStatusView { report: Some(report), ..view }
            }
            Err(PeerCallFailed::Refused(_)) => NodeStatusView { refuses: true, ..view },
            Err(PeerCallFailed::Unreachable | PeerCallFailed::TimedOut) => {
                NodeStatusView { dial_failure: self.find_dial_failure(node), ..view }
            }
        }
    }

    pub(crate) fn find_dial_failure(&self, node: NodeId) -> Option<DialFailure> {
        self.env.network.dial_failure(&self.ledger.address_of_node(node)?)
    }

    /// Returns true if the node reports at any of its known addresses that it is open. All addresses are asked, because an attacker with
    /// the node's key could announce a false address.
    pub(crate) async fn is_peer_unsealed_at_any_address(&self, node: NodeId) -> bool {
        let addresses = self.ledger.peer_addresses(node);
        let queries = addresses
            .iter()
            .map(|address| self.call_peer_at_address(node, address, FrameKind::Status, &STATUS_REQUEST, STATUS_WAIT));
        let answers = join_all(queries).await;

        answers
            .into_iter()
            .flatten()
            .any(|(_, report): (_, peer::StatusResponse)| report.seal() == peer::PeerSeal::Open)
    }

    /// Returns 0 while the node is sealed.
    pub(crate) fn count_unreadable_records(&self) -> usize {
        self.seal.unsealed_keys().map_or(0, |opened| opened.unreadable_records.count(&self.ledger.view()))
    }

    /// What this node reports of itself to its peers.
    pub(crate) fn own_status(&self) -> peer::StatusResponse {
        let status = self.ledger.status();
        let end = self.ledger.log_end();
        let clock = self.clock_watch.read_and_detect_jump();
        let state = match self.seal.node_seal_state(&self.ledger.view()) {
            NodeSealState::Uninitialized => peer::PeerSeal::Unfounded,
            NodeSealState::Sealed => peer::PeerSeal::Sealed,
            NodeSealState::Open => peer::PeerSeal::Open,
        };
        let auto_unseal = self.auto_unseal_status();
        let health = self.check_health_with_current_data();

        peer::StatusResponse {
            seal: state.into(),
            auto_unseal: auto_unseal.state.map_or("", |state| state.as_str()).into(),
            unlocked_slots: auto_unseal.unlocked_slots,
            hsm_keys_missing: self.count_missing_hsm_versions(),
            allow_stale_ms: self.config.allow_stale_ms,
            unreadable_records: self.count_unreadable_records() as u64,
            role: raft_role_label(status.role).into(),
            term: status.term,
            last_log_index: end.map_or(0, |end| end.index),
            applied_index: status.applied_index,
            revision: status.position.revision.0,
            version: self.config.version.into(),
            commit: self.config.commit.into(),
            reload_failed: self.certificate_status.lock().reload_failed,
            pid: self.config.process_id,
            links: status.config_chain_length,
            last_log_term: end.map_or(0, |end| end.term),
            last_log_leader: end.map_or(0, |end| end.leader),
            feature_level: self.config.feature_level.0,
            disk_sync_us: self.ledger.disk_sync_time().map(|time| time.as_micros() as u64),
            backup_program_silent_ms: Some(self.copy_lag.program_silent_ms(self.boottime())),
            feature_level_max: self.config.feature_level_max.map(|level| level.0),
            cut_off_ms_left: self.cut_off_time_left().map(to_wire_ms),
            clock_ms: clock.now.0,
            clock_leapt: clock.since_jump.is_some(),
            serving: Some(health.is_ok()),
            not_serving_reason: not_serving_reason(health).into(),
        }
    }
}

/// Returns true if a member has missed a change that this node has applied, or still serves a generation that this node has left.
fn has_diverged(report: &peer::StatusResponse, own: ReplicaProgress, own_generation: u64) -> bool {
    let theirs = ReplicaProgress { index: report.applied_index, revision: report.revision };
    let serves_old_generation = report.serving() && report.revision < generation_base_revision(own_generation);
    theirs.lacks_changes_of(own) || serves_old_generation
}

fn raft_role_label(role: RaftRole) -> &'static str {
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
    fn member_that_serves_without_a_change_of_this_node_has_diverged() {
        let second = generation_base_revision(2);
        let own = ReplicaProgress { index: 50, revision: second + 3 };
        for (applied_index, revision, serving, is_diverged) in [
            (50, second + 3, true, false),
            (49, second + 2, true, false),
            (40, 30, false, false),
            (50, second + 2, true, true),
            (50, 30, false, true),
            (40, 30, true, true),
        ] {
            let report = peer::StatusResponse { applied_index, revision, serving: Some(serving), ..Default::default() };
            assert_eq!(has_diverged(&report, own, 2), is_diverged, "{applied_index} {revision} {serving}");
        }
    }

    #[test]
    fn voter_with_an_empty_disk_cannot_participate() {
        let view = |votes, seal: Option<peer::PeerSeal>, term| NodeStatusView {
            node: NodeId(3),
            address: String::new(),
            location: None,
            member: None,
            votes,
            matched: None,
            report: seal.map(|seal| peer::StatusResponse { seal: seal.into(), term, ..Default::default() }),
            refuses: false,
            dial_failure: None,
            lease_ms_left: None,
        };
        use peer::PeerSeal::{Open, Sealed, Unfounded};
        for (votes, seal, term, can_participate) in [
            (Some(true), Some(Open), 5, true),
            (Some(true), Some(Sealed), 5, true),
            (Some(true), Some(Unfounded), 5, false),
            (Some(false), Some(Unfounded), 5, true),
            (Some(false), Some(Unfounded), 0, false),
            (None, Some(Unfounded), 5, true),
            (Some(true), None, 5, false),
        ] {
            assert_eq!(
                view(votes, seal, term).is_reachable_and_not_wiped(),
                can_participate,
                "{votes:?} {seal:?} {term}"
            );
        }
    }
}
