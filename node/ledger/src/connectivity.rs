//! Finds out which members can call each other, and transfers leadership to a voter that is connected with more members.
//!
//! Raft keeps a leader as long as the leader can call a majority. But a member can serve clients only if the member and the leader can
//! call each other. So a leader behind a firewall rule, or without a route to one region, would stop some members from serving forever.
//!
//! Nodes notice at different times that a member has stopped or returned. This difference must not cause a leadership transfer. So the
//! leader counts each of its connections until that connection is lost, but a voter counts only its steady connections.
//!
//! A witness transfers leadership to an open voter that is connected with at least as many members as the witness. So a witness stays
//! leader only while it is the only link between two regions.

use crate::first_contact::FirstContact;
use crate::leader_sightings::LeaderSightings;
use crate::peers::Peers;
use crate::propose::Proposer;
use crate::raft::Raft;
use crate::read_index::ReadIndex;
use crate::successor::Replication;
use crate::timers::{
    CHECK_INTERVAL, LOST_AFTER, RECOVERED_AFTER, REPEATED_TRANSFER_PAUSE, STEADY_AFTER, STEADY_PAUSE_MAX,
    TRANSFER_PAUSE, UNCALLED_AFTER,
};
use claviger_core::mutation;
use claviger_core::name::NodeId;
use claviger_env::network::PeerCallFailed;
use claviger_env::runtime::{self, Instant};
use claviger_proto::peer::v1 as pb;
use futures_util::future::join_all;
use openraft_rt::WatchReceiver;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

type Reports = BTreeMap<NodeId, Report>;

/// A member's answer to a ping.
struct Report {
    /// The members with which the answering member has a steady connection.
    connected: BTreeSet<NodeId>,
    is_open: bool,
}

pub(crate) struct Connectivity {
    peers: Arc<Peers>,
    raft: Raft,
    read_index: Arc<ReadIndex>,
    proposer: Arc<Proposer>,
    connections: Mutex<BTreeMap<NodeId, MemberConnection>>,
    sightings: Mutex<LeaderSightings>,
    first_contact: Mutex<FirstContact>,
}

/// The calls between this node and one member: outbound calls that the member answered, and inbound calls.
struct MemberConnection {
    outbound: CallStreak,
    inbound: CallStreak,
    /// When the member last refused a call. A node refuses while it starts, or if it runs an older release.
    refused_at: Option<Instant>,
}

/// What this node remembers about its past periods as leader.
#[derive(Default)]
struct LeadHistory {
    leading_since: Option<Instant>,
    transferred_at: Option<Instant>,
    /// The members that this node was disconnected from when it last transferred leadership. The set is cleared once this node is the
    /// leader again and has a steady connection to one of these members.
    lost: BTreeSet<NodeId>,
}

/// The times of the first and the last call in a series of calls without a long pause.
#[derive(Clone, Copy)]
struct CallStreak {
    first: Instant,
    last: Instant,
}

impl CallStreak {
    fn record_call(&mut self, now: Instant) {
        let first = if now - self.last > STEADY_PAUSE_MAX { now } else { self.first };
        *self = CallStreak { first, last: now };
    }

    fn is_steady(&self, now: Instant) -> bool {
        now - self.last <= STEADY_PAUSE_MAX && self.last - self.first >= STEADY_AFTER
    }

    fn is_lost(&self, now: Instant) -> bool {
        now - self.last > LOST_AFTER
    }
}

impl Connectivity {
    pub fn new(peers: Arc<Peers>, raft: Raft, read_index: Arc<ReadIndex>, proposer: Arc<Proposer>) -> Connectivity {
        let sightings = Mutex::new(LeaderSightings::new());
        let first_contact = Mutex::new(FirstContact::new(runtime::now()));
        Connectivity { peers, raft, read_index, proposer, connections: Mutex::default(), sightings, first_contact }
    }

    /// Returns false while this node, as a restarted voter, still waits for the first calls from the other voters.
    pub fn is_found_by_voters(&self) -> bool {
        self.first_contact.lock().is_complete()
    }

    /// Returns the time since any reachable member last had a leader with a majority.
    pub fn time_without_leader_at_peers(&self) -> Duration {
        self.sightings.lock().time_without_leader()
    }

    /// Records a ping from a member, and returns the reply.
    pub fn handle_ping(&self, from: NodeId) -> pb::ConnectivityReply {
        let now = runtime::now();
        if let Some(connection) = self.connections.lock().get_mut(&from) {
            connection.inbound.record_call(now);
        }
        self.first_contact.lock().record_call(from);

        let steady = self.connected_members(|streak| streak.is_steady(now));
        pb::ConnectivityReply {
            envelope: None,
            connected: steady.iter().map(|node| node.0).collect(),
            leader_confirmed_ms_ago: self.read_index.time_since_leader_confirmed().map(|age| age.as_millis() as u64),
            open: self.proposer.can_sign(),
        }
    }

    /// Returns true if the member has neither answered nor called this node for several seconds. Calls to such a member can use a short
    /// timeout.
    pub fn is_silent(&self, node: NodeId) -> bool {
        let now = runtime::now();
        let connections = self.connections.lock();
        let Some(both) = connections.get(&node) else { return false };

        let signs = [Some(both.outbound.last), Some(both.inbound.last), both.refused_at];
        signs.into_iter().flatten().all(|at| now - at > LOST_AFTER)
    }

    pub async fn ping_and_transfer_lead_forever(self: Arc<Self>) {
        if self.fellow_voters().is_empty() {
            self.first_contact.lock().skip();
        }

        let mut history = LeadHistory::default();
        loop {
            let round_start = runtime::now();
            let next_round = round_start + CHECK_INTERVAL;
            let reports = self.ping_members().await;
            self.sightings.lock().record_end_of_round();
            self.update_first_contact(&reports, round_start);
            self.update_lead_history(&mut history);
            self.transfer_lead_if_poorly_connected(reports, &mut history).await;

            runtime::sleep(next_round.remaining()).await;
        }
    }

    async fn ping_members(&self) -> Reports {
        let members = self.peers.other_members();
        self.sync_tracked_members(&members);

        let call = async |node: NodeId| {
            let reply = self.peers.call_member(node, pb::ConnectivityRequest::default(), CHECK_INTERVAL).await;
            if let Some(connection) = self.connections.lock().get_mut(&node) {
                match reply {
                    Ok(_) => connection.outbound.record_call(runtime::now()),
                    Err(PeerCallFailed::Refused(_)) => connection.refused_at = Some(runtime::now()),
                    Err(PeerCallFailed::Unreachable | PeerCallFailed::TimedOut) => {}
                }
            }

            let reply: pb::ConnectivityReply = reply.ok()?;
            if let Some(ms_ago) = reply.leader_confirmed_ms_ago {
                self.sightings.lock().record_report(Duration::from_millis(ms_ago));
            }

            let is_member =
                |other: &NodeId| *other != node && (members.contains(other) || *other == self.peers.own_node_id());
            let connected = reply.connected.into_iter().map(NodeId).filter(is_member).collect();
            Some((node, Report { connected, is_open: reply.open }))
        };

        join_all(members.iter().copied().map(call)).await.into_iter().flatten().collect()
    }

    /// Returns the other voters, or an empty set if this node is not a voter.
    fn fellow_voters(&self) -> BTreeSet<NodeId> {
        let mut voters = self.peers.member_list().map(|member_list| member_list.voters()).unwrap_or_default();
        if voters.remove(&self.peers.own_node_id()) { voters } else { BTreeSet::new() }
    }

    fn update_first_contact(&self, reports: &Reports, round_start: Instant) {
        if self.is_found_by_voters() {
            return;
        }

        let voters = self.fellow_voters();
        let reported = reports.values().flat_map(|report| &report.connected);
        let running: BTreeSet<NodeId> =
            reports.keys().chain(reported).copied().filter(|node| voters.contains(node)).collect();

        // Nodes of old releases refuse pings and never send any. So count a refusal as a response, but await no ping from that node.
        let is_refused =
            self.connections.lock().values().any(|both| both.refused_at.is_some_and(|at| at >= round_start));
        let is_known = !running.is_empty() || is_refused || voters.is_empty();

        let leader = self.raft.server_metrics().borrow_watched().current_leader.map(NodeId);
        self.first_contact.lock().record_round(is_known.then_some(running), leader, runtime::now());
    }

    /// Keeps one connection entry for each member. A new connection starts as neither steady nor lost.
    fn sync_tracked_members(&self, members: &BTreeSet<NodeId>) {
        let now = runtime::now();
        let new = CallStreak { first: now, last: now };

        let mut connections = self.connections.lock();
        connections.retain(|node, _| members.contains(node));
        for node in members {
            connections.entry(*node).or_insert(MemberConnection { outbound: new, inbound: new, refused_at: None });
        }
    }

    /// Returns the members whose inbound and outbound calls both satisfy `works`.
    fn connected_members(&self, works: impl Fn(&CallStreak) -> bool) -> BTreeSet<NodeId> {
        let connections = self.connections.lock();
        let connected = connections.iter().filter(|(_, both)| works(&both.outbound) && works(&both.inbound));
        connected.map(|(node, _)| *node).collect()
    }

    fn update_lead_history(&self, history: &mut LeadHistory) {
        let now = runtime::now();
        history.leading_since = self.raft.is_leader().then(|| history.leading_since.unwrap_or(now));

        if history.leading_since.is_some_and(|since| now - since >= RECOVERED_AFTER) {
            let steady = self.connected_members(|streak| streak.is_steady(now));
            if history.lost.iter().any(|node| steady.contains(node)) {
                history.lost.clear();
            }
        }
    }

    /// Transfers leadership if this node is the leader and another voter is better connected.
    async fn transfer_lead_if_poorly_connected(&self, mut reports: Reports, history: &mut LeadHistory) {
        let now = runtime::now();
        let is_called = self.connections.lock().values().any(|both| now - both.inbound.last <= UNCALLED_AFTER);
        let own = self.connected_members(|streak| is_called && (!streak.is_lost(now) || mutation!(CutLeaderStays)));
        let lost: BTreeSet<NodeId> = self.peers.other_members().difference(&own).copied().collect();

        // Some faults, such as dropped large packets, affect whichever node is the leader. A transfer does not fix such a fault, so
        // wait longer if the same connections are lost again.
        let is_repeat = is_called && !lost.is_disjoint(&history.lost);
        let pause = if is_repeat { REPEATED_TRANSFER_PAUSE } else { TRANSFER_PAUSE };
        if history.transferred_at.is_some_and(|at| now - at < pause) {
            return;
        }

        if !is_called {
            for report in reports.values_mut() {
                report.connected.remove(&self.peers.own_node_id());
            }
        }
        let Some(replication) = self.settled_replication() else { return };
        let is_witness = self.peers.is_witness(self.peers.own_node_id());
        let successor = if let Some(successor) = choose_better_connected_voter(&replication, own.len(), &reports) {
            tracing::warn!(
                lost = ?lost.iter().map(|node| node.0).collect::<Vec<_>>(),
                successor = successor.0,
                "transferring leadership to a better connected node, because calls between this leader and these members fail"
            );
            successor
        } else if is_witness && let Some(successor) = choose_open_voter(&replication, own.len(), &reports) {
            tracing::info!(successor = successor.0, "this witness passes the lead to an open voter");
            successor
        } else {
            return;
        };

        history.transferred_at = Some(now);
        history.lost = if is_called && !is_witness { lost } else { BTreeSet::new() };
        // Fails only if Raft has stopped.
        let _ = self.raft.trigger().transfer_leader(successor.0).await;
    }

    /// Returns `None` if this node is not the leader, or if the voters are changing.
    fn settled_replication(&self) -> Option<Replication> {
        let wanted = self.peers.member_list()?.voters();
        let replication = Replication::from_metrics(&self.raft.metrics().borrow_watched())?;
        (replication.voter_sets == [wanted]).then_some(replication)
    }
}

/// Returns the best connected voter that can win an election. Returns `None` unless that voter is connected with more members than the
/// leader is (`own_count`).
fn choose_better_connected_voter(replication: &Replication, own_count: usize, reports: &Reports) -> Option<NodeId> {
    let voters = replication.voter_sets.last()?;

    replication.choose_successor(|voter| {
        let connected = &reports.get(&voter)?.connected;
        let can_win = connected.intersection(voters).count() >= voters.len() / 2;
        (can_win && connected.len() > own_count).then_some(connected.len())
    })
}

/// Returns an open (unsealed) voter that is connected with at least `own_count` members.
fn choose_open_voter(replication: &Replication, own_count: usize, reports: &Reports) -> Option<NodeId> {
    replication.choose_successor(|voter| {
        let report = reports.get(&voter)?;
        (report.is_open && report.connected.len() >= own_count).then_some(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::successor::tests::{node_set, replication};

    /// Node 1 leads, nodes 1 to 3 vote.
    fn successor_for_reports(own_count: usize, reports: &[(u64, &[u64])], caught_up: &[u64]) -> Option<u64> {
        let to_report = |connected| Report { connected: node_set(connected), is_open: true };
        let reports = reports.iter().map(|(node, connected)| (NodeId(*node), to_report(connected))).collect();
        let replication = replication(&[&[1, 2, 3]], &[1, 2, 3, 4, 5, 6], caught_up);
        choose_better_connected_voter(&replication, own_count, &reports).map(|node| node.0)
    }

    #[test]
    fn successor_is_the_voter_with_the_most_connections() {
        assert_eq!(successor_for_reports(2, &[(2, &[1, 3, 4, 5]), (3, &[1, 2, 4])], &[2, 3]), Some(2));
        assert_eq!(successor_for_reports(2, &[(2, &[1, 3]), (3, &[1, 2])], &[2, 3]), None, "it is no better");
    }

    #[test]
    fn witness_keeps_the_lead_while_it_is_the_only_link_or_no_voter_is_open() {
        let replication = replication(&[&[1, 2, 3]], &[1, 2, 3], &[2, 3]);
        let successor = |connected: &[u64], is_open| {
            let reports = Reports::from([(NodeId(2), Report { connected: node_set(connected), is_open })]);
            choose_open_voter(&replication, 2, &reports)
        };

        assert_eq!(successor(&[1, 3], true), Some(NodeId(2)));
        assert_eq!(successor(&[1], true), None);
        assert_eq!(successor(&[1, 3], false), None);
    }

    #[test]
    fn successor_must_be_able_to_win_the_election() {
        assert_eq!(successor_for_reports(1, &[(4, &[1, 2, 3])], &[4]), None, "a learner");
        assert_eq!(successor_for_reports(1, &[(2, &[1, 3])], &[3]), None, "its log is behind");
        assert_eq!(successor_for_reports(1, &[(2, &[4, 5, 6])], &[2]), None, "it is connected with no other voter");
    }
}
