//! Lets nodes that are already open unseal a restarted peer without custodians, if the configuration allows it.
//!
//! An attacker can pose as a node and receive the root key. For that, the attacker needs the node's identity key, which is stored in a
//! file, and must answer at the node's address. That is why the setting is called `clone-risk`. Three rules limit the risk: two open
//! peers must agree, each peer opens a node at most once in ten minutes, and a node that an operator sealed does not ask to be opened.
//!
//! The setting is local to each node instead of a replicated policy, because the root user on an open host can read the root key whatever
//! a policy says.

use super::Unsealer;
use super::auto_unseal::BLOCKED_BY_MANUAL_SEAL;
use super::handover::{HELLO_WAIT, ShareAge, TransferReason};
use crate::service::ReadOptions;
use crate::service::peer_calls::ANSWER_WAIT;
use claviger_core::cluster::member_list::{Member, MemberRole};
use claviger_core::decide;
use claviger_core::name::NodeId;
use claviger_core::record::{RecordKey, RecordView, Table};
use claviger_proto::peer::v1 as peer;
use claviger_proto::peer::v1::{root_request, root_response};
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// A peer opens the same node at most once in this time.
const REOPEN_INTERVAL_MIN: Duration = Duration::from_secs(600);
/// After this node has agreed that one peer opens another, it accepts the report of that opening for this long.
const AGREEMENT_VALID_FOR: Duration = Duration::from_secs(60);
const OPENED_RECENTLY: &str = "other nodes have opened it less than ten minutes ago";
const NOT_RESTARTED_SINCE: &str = "other nodes have opened it, and it has not been started again since";
/// Maximum number of characters of a peer's answer that are repeated in this node's status.
const PEER_MESSAGE_CHARS_MAX: usize = 200;

/// Requests between this node and its peers to open each other.
#[derive(Default)]
pub struct PeerUnsealState {
    /// The peer that this node is asking to open it, and this node's seal count from before the request.
    pending_request: Mutex<Option<(NodeId, u64)>>,
    /// The last time that peers opened each node.
    opened: Mutex<BTreeMap<NodeId, PeerOpening>>,
    /// Maps a pair of nodes to the time when this node agreed that the first may open the second.
    agreed: Mutex<BTreeMap<(NodeId, NodeId), Duration>>,
}

/// An opening of a node by its peers.
struct PeerOpening {
    /// When the node was opened, on this node's monotonic clock.
    at: Duration,
    /// Identifies the peer's process that received the root key. None if it is not certain that the peer received the key.
    got: Option<PeerRun>,
}

/// One run of a peer's process, under one root key.
#[derive(Clone, Copy)]
struct PeerRun {
    /// How often the peer has started.
    starts: u64,
    /// The root key's number.
    root: u32,
}

impl PeerUnsealState {
    /// Returns this node's seal count from before it asked `peer`. Returns None if this node is not asking `peer`.
    pub fn seal_count_before_request_to(&self, peer: NodeId) -> Option<u64> {
        self.pending_request.lock().filter(|(asked, _)| *asked == peer).map(|(_, seal_count)| seal_count)
    }

    /// Notes that a node is given the root key. Call this before the key is sent, because an attacker posing as the node might not confirm
    /// receipt. As a result, the attempt counts even if the key never arrives, and the node must then wait ten minutes or for custodians.
    pub fn record_root_sent(&self, node: NodeId, now: Duration) {
        self.opened.lock().insert(node, PeerOpening { at: now, got: None });
    }

    fn record_root_received(&self, node: NodeId, run: PeerRun) {
        if let Some(opening) = self.opened.lock().get_mut(&node) {
            opening.got = Some(run);
        }
    }

    /// Refuses a node that was opened within the last ten minutes, or that has not restarted since it was opened. No restart is required
    /// if the root key was replaced, because a node that missed the new key has sealed itself.
    fn check_reopen_limit(&self, node: NodeId, now: Duration, run: PeerRun) -> Result<(), &'static str> {
        match self.opened.lock().get(&node) {
            Some(last) if now.saturating_sub(last.at) < REOPEN_INTERVAL_MIN => Err(OPENED_RECENTLY),
            Some(last) if last.got.is_some_and(|got| got.starts >= run.starts && got.root == run.root) => {
                Err(NOT_RESTARTED_SINCE)
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl Unsealer {
    /// Asks the peers one after the other to open this node, unless an operator has sealed it.
    pub(super) async fn request_unseal_from_peers(&self) {
        // Read the seal count first, because a seal increments it before it wipes the keys.
        let seal_count = self.seal_history.lock().seals_since_start();
        if !self.can_request_peer_unseal().await {
            return;
        }

        let mut last_error = None;
        for member in &self.other_active_members() {
            let peer = member.node;
            *self.reopening.pending_request.lock() = Some((peer, seal_count));
            let result = self
                .call_peer_with_root_protocol_step(member, root_request::Step::Reopen(peer::Reopen {}), ANSWER_WAIT)
                .await;
            *self.reopening.pending_request.lock() = None;

            if self.service.seal.is_open() {
                return tracing::warn!(peer = peer.0, "other nodes have opened this node, without custodians");
            }
            if let Err(why) = result {
                tracing::debug!(peer = peer.0, why, "a peer does not open this node");
                last_error = Some(why);
            }
        }

        // On a node with an HSM, do not overwrite the message that says why the HSM did not open the node.
        if let Some(why) = last_error.filter(|_| self.service.config.hsm.is_none()) {
            let why: String = why.chars().filter(|c| !c.is_control()).take(PEER_MESSAGE_CHARS_MAX).collect();
            self.auto_unseal.set_blocked_reason(format!("other nodes do not open it: {why}"));
        }
    }

    /// Returns true if the cluster can be opened and nothing on this node prevents it.
    async fn can_request_peer_unseal(&self) -> bool {
        if self.auto_unseal.requires_custodians() {
            self.auto_unseal.set_blocked_reason(BLOCKED_BY_MANUAL_SEAL.into());
            return false;
        }

        let has_nothing_to_open =
            self.service.ledger.view().newest_config().is_none() || self.service.ledger.pending_mandate().is_some();
        if has_nothing_to_open || *self.service.stopping.borrow() {
            return false;
        }

        self.service.await_read_view(ReadOptions::default()).await.is_ok() && self.check_ready_to_open().await.is_ok()
    }

    /// Opens a peer that asks for it, if another open node agrees, and informs the others.
    pub(super) async fn unseal_peer_if_another_node_agrees(&self, node: NodeId) -> Result<bool, String> {
        self.check_may_reopen_peer(node).await?;
        let (members, others): (Vec<Member>, _) =
            self.other_active_members().into_iter().partition(|member| member.node == node);
        let member = members.first().ok_or("it does not belong to the cluster")?;

        let ask_others = |step: root_request::Step| {
            join_all(
                others.iter().map(move |other| self.call_peer_with_root_protocol_step(other, step.clone(), HELLO_WAIT)),
            )
        };
        let agreed = ask_others(root_request::Step::Agree(peer::Agree { node: node.0 })).await;
        if !agreed.iter().any(|said| matches!(said, Ok(root_response::Step::Opened(said)) if said.open)) {
            return Err("no other open node agrees".into());
        }

        let open = self.try_send_root_key_once(member, ShareAge::NEVER, TransferReason::PeerRequest).await;
        if open == Ok(true) {
            self.record_peer_received_root(node);
        }

        if self.check_peer_reopen_limit(node).is_err() {
            ask_others(root_request::Step::Reopened(peer::Reopened { node: node.0, open: open == Ok(true) })).await;
        }
        open
    }

    /// Decides whether to agree that the peer `from` may open `node`.
    pub(super) async fn agree_that_peer_unseals_node(&self, from: NodeId, node: NodeId) -> Result<(), String> {
        self.check_may_reopen_peer(node).await?;
        self.reopening.agreed.lock().insert((from, node), self.service.env.clock.boottime());
        Ok(())
    }

    /// Records that a peer has opened a node, if this node agreed to that shortly before. The report is trusted. A member that sends a
    /// false report can keep peers from opening a node for ten minutes at a time, but cannot block custodians. Asking the opened node
    /// instead would let an attacker who poses as that node hide the opening.
    pub(super) fn record_reported_peer_unseal_if_agreed(&self, from: NodeId, node: NodeId, open: bool) -> bool {
        let agreed = self.reopening.agreed.lock().remove(&(from, node));
        let now = self.service.env.clock.boottime();
        let lately = agreed.is_some_and(|at| now.saturating_sub(at) < AGREEMENT_VALID_FOR);

        if lately {
            self.reopening.record_root_sent(node, now);
        }
        if lately && open {
            self.record_peer_received_root(node);
        }
        lately
    }

    fn record_peer_received_root(&self, node: NodeId) {
        self.reopening.record_root_received(node, self.current_run_of_peer(node));
    }

    fn current_run_of_peer(&self, node: NodeId) -> PeerRun {
        let starts = self.service.ledger.known_start_count_of_peer(node);
        let root = self.service.ledger.view().newest_config().map_or(0, |signed_config| signed_config.config.root);
        PeerRun { starts, root }
    }

    fn check_peer_reopen_limit(&self, node: NodeId) -> Result<(), &'static str> {
        self.reopening.check_reopen_limit(node, self.service.env.clock.boottime(), self.current_run_of_peer(node))
    }

    /// Runs all local checks before this node opens `node`, or agrees that another peer opens it.
    async fn check_may_reopen_peer(&self, node: NodeId) -> Result<(), String> {
        if !self.service.config.by_peers {
            return Err("only custodians open nodes in this cluster".into());
        }
        if !self.service.seal.is_open() {
            return Err("the node that was asked is also sealed".into());
        }

        let view = self.service.ledger.view();
        let member = view.member_list().and_then(|member_list| member_list.member(node).cloned());
        // Peers reopen only a node that was open before, which shows in its audit head in the ledger. A node that has just joined must
        // wait for custodians.
        let was_open = view.record(&RecordKey::from_number(Table::AuditHead, node.0)).is_some();
        if !was_open || member.is_none_or(|member| member.role == MemberRole::Retired) {
            return Err("it has never been open, or has left the cluster".into());
        }

        if decide::requires_custodians_and_hsm(&decide::read_slots(&view).map_err(|e| e.to_string())?) {
            return Err("only custodians and an HSM together open this cluster".into());
        }

        self.check_peer_reopen_limit(node)?;
        if self.service.is_peer_unsealed_at_any_address(node).await {
            return Err("it is open already: another process may use a copy of its key".into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{
        TEST_TIMEOUT, TestCluster, deterministic_signing_key, run_with_paused_clock, unseal_with_shares,
    };
    use claviger_env::network::{Frame, FrameKind, PeerCertificate};
    use claviger_env::runtime;
    use prost::Message;

    async fn wait_until_open(cluster: &TestCluster, n: u64) -> bool {
        let mut open = cluster.node(n).service().seal.subscribe();
        runtime::timeout(TEST_TIMEOUT, open.wait_for(|open| open.then_some(()))).await.is_ok()
    }

    async fn start_unsealed_cluster(by_peers: bool) -> TestCluster {
        unseal(TestCluster::start_initialized_with_peer_unseal(by_peers).await).await
    }

    async fn unseal(cluster: TestCluster) -> TestCluster {
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        cluster.wait_for_audit_heads().await;
        cluster
    }

    async fn restart_node(cluster: &TestCluster, n: u64) {
        cluster.kill_node(n);
        cluster.start_node(n).await;
    }

    #[test]
    fn two_open_peers_reopen_restarted_node_at_most_once_in_ten_minutes() {
        run_with_paused_clock(async {
            let cluster = unseal(TestCluster::start_initialized_with_slow_heartbeats(true).await).await;
            restart_node(&cluster, 3).await;
            assert!(wait_until_open(&cluster, 3).await);
            restart_node(&cluster, 3).await;
            assert!(!wait_until_open(&cluster, 3).await);
            assert!(cluster.seal_status(3).await.sealed_reason.contains("less than ten minutes ago"), "it says why");
            runtime::sleep(REOPEN_INTERVAL_MIN).await;
            assert!(wait_until_open(&cluster, 3).await);
        });
    }

    #[test]
    fn peer_unseal_needs_two_open_peers_and_the_setting() {
        run_with_paused_clock(async {
            let cluster = start_unsealed_cluster(true).await;
            restart_node(&cluster, 2).await;
            cluster.seal_node_manually(3).await;
            assert!(!wait_until_open(&cluster, 2).await);
            let cluster = start_unsealed_cluster(false).await;
            restart_node(&cluster, 2).await;
            assert!(!wait_until_open(&cluster, 2).await);
        });
    }

    #[test]
    fn peers_do_not_open_manually_sealed_node() {
        run_with_paused_clock(async {
            let cluster = start_unsealed_cluster(true).await;
            cluster.seal_node_manually(3).await;
            assert!(!wait_until_open(&cluster, 3).await);
            restart_node(&cluster, 3).await;
            assert!(!wait_until_open(&cluster, 3).await);
        });
    }

    /// The answer of node 1 to an attacker with the certificate and the key of node 3.
    async fn refusal_of_reopen_request_as_node_3(cluster: &TestCluster) -> String {
        let from = PeerCertificate { key: deterministic_signing_key(3).public_key(), claimed_id: NodeId(3) };
        let req = peer::RootRequest { step: Some(root_request::Step::Reopen(peer::Reopen {})) };
        let frame = Frame { kind: FrameKind::Root, body: req.encode_to_vec().into() };
        cluster.node(1).peer_listener().handle(from, frame).await.unwrap_err()
    }

    #[test]
    fn copied_identity_key_gets_no_root_while_node_is_open_or_not_restarted() {
        run_with_paused_clock(async {
            let cluster = unseal(TestCluster::start_initialized_with_slow_heartbeats(true).await).await;
            assert!(refusal_of_reopen_request_as_node_3(&cluster).await.contains("may use a copy of its key"));
            restart_node(&cluster, 3).await;
            assert!(wait_until_open(&cluster, 3).await);
            runtime::sleep(REOPEN_INTERVAL_MIN).await;
            cluster.seal_node_manually(3).await;
            assert!(refusal_of_reopen_request_as_node_3(&cluster).await.contains("not been started again since"));
        });
    }
}
