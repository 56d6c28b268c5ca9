//! Sends frames to other nodes and checks their frames. Each frame has an envelope. Before anything else is read, both ends check that
//! the certificate, the claimed node number and the disk match the member list.

use crate::divergence::{DivergenceSign, ReplicaProgress};
use crate::machine::{ConfigChain, compute_lineage, verify_batch};
use crate::raft::Membership;
use crate::raft::shared_state::SharedState;
use crate::timers::LEADER_SILENCE;
use bytes::Bytes;
use claviger_core::cluster::address::AddressAnnouncement;
use claviger_core::cluster::config::SignedConfig;
use claviger_core::cluster::member_list::{ACTIVE_MEMBERS_MAX, Genesis, Member, MemberList, MemberRole};
use claviger_core::custody::mandate::SignedMandate;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::mutation;
use claviger_core::name::{DiskId, Lineage, NodeId, Segment, VerifyingKey};
use claviger_core::record::generation_base_revision;
use claviger_core::txn::SignedBatch;
use claviger_env::network::{FRAME_BYTES_MAX, Frame, FrameKind, Network, PeerCallFailed, PeerCertificate, PortState};
use claviger_env::runtime;
use claviger_env::runtime::Instant;
use claviger_proto::peer::v1 as pb;
use parking_lot::RwLock;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Minimum throughput of a link, in bytes per millisecond (4 Mbit/s). The traffic to all other members may share one such link.
const LINK_BYTES_PER_MS_MIN: u64 = 500;

/// Why a frame was refused. The reason can safely be sent back: either the sender belongs to this cluster, or the reason reveals
/// nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameRejection {
    NotInitialized,
    Unreadable,
    OtherCluster,
    OtherTarget,
    OtherNumber,
    NotMember,
    Retired,
    OtherKey,
    OtherDisk,
    OlderRelease,
    UnexpectedMembership,
    Unsigned,
    ImplausibleVote,
    OtherHistory,
    BusyWithSnapshot,
    RollbackCheckPending,
    InRecovery,
    Stopped,
}

impl fmt::Display for FrameRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FrameRejection::NotInitialized => "this node has no genesis yet",
            FrameRejection::Unreadable => "the frame cannot be read",
            FrameRejection::OtherCluster => "the frame belongs to another cluster",
            FrameRejection::OtherTarget => "the frame is for another node",
            FrameRejection::OtherNumber => "the peer's certificate and the message name different sender nodes",
            FrameRejection::NotMember => "the sender is not in the member list",
            FrameRejection::Retired => "the sender is retired",
            FrameRejection::OtherKey => "the certificate's key is not the one in the member list",
            FrameRejection::OtherDisk => "the sender's disk is not the one in the member list",
            FrameRejection::OlderRelease => {
                "the sender's release does not support the cluster's feature level: upgrade the sender"
            }
            FrameRejection::UnexpectedMembership => "a membership names nodes that are not in the member list",
            FrameRejection::Unsigned => "the batch is not signed by this cluster",
            FrameRejection::ImplausibleVote => "a vote does not belong to the sender, or has an impossible term",
            FrameRejection::OtherHistory => "the sender's log contradicts entries that this node has committed",
            FrameRejection::BusyWithSnapshot => "this node is still storing a snapshot",
            FrameRejection::RollbackCheckPending => {
                "this node has just started, and still asks the other nodes whether its disk is an old copy"
            }
            FrameRejection::InRecovery => "this node continues alone, by the custodians' mandate",
            FrameRejection::Stopped => "this node has stopped",
        })
    }
}

/// A message that travels in an envelope.
pub(crate) trait Enveloped: Message + Default {
    const KIND: FrameKind;
    fn envelope(&mut self) -> &mut Option<pb::Envelope>;
}

macro_rules! enveloped {
    ($($message:ident: $kind:ident),*) => {$(
        impl Enveloped for pb::$message {
            const KIND: FrameKind = FrameKind::$kind;
            fn envelope(&mut self) -> &mut Option<pb::Envelope> {
                &mut self.envelope
            }
        }
    )*};
}

enveloped!(
    RaftRequest: Raft, RaftReply: Raft, ProposeRequest: Propose, ProposeReply: Propose,
    BarrierRequest: ReadIndex, BarrierReply: ReadIndex, CompareRequest: Compare, CompareReply: Compare,
    RecallRequest: RollbackCheck, RecallReply: RollbackCheck,
    ConnectivityRequest: Connectivity, ConnectivityReply: Connectivity
);

pub(crate) struct Peers {
    own: LocalMember,
    network: Arc<dyn Network>,
    /// Configured addresses, for nodes that have not announced one.
    addresses: BTreeMap<NodeId, String>,
    announced: RwLock<BTreeMap<NodeId, AddressAnnouncement>>,
    /// This node's own announcement. Other nodes receive it once this node is a member.
    own_announcement: RwLock<Option<AddressAnnouncement>>,
    /// Locations that the nodes report, including this one. No decision depends on them.
    locations: RwLock<BTreeMap<NodeId, Segment>>,
    genesis: RwLock<Option<(Lineage, Genesis)>>,
    /// The mandate that this disk has carried out, if any.
    mandate: Option<SignedMandate>,
    /// A verified config chain from peers. It may be newer than the chain in this node's records.
    newer_chain: RwLock<Option<NewerChain>>,
    /// When this node last forgot `newer_chain`.
    forgot_chain_at: RwLock<Option<Instant>>,
    shared_state: Arc<SharedState>,
}

/// A config chain that is newer than the chain in the records, with all of its configs.
#[derive(Clone)]
pub(crate) struct NewerChain {
    pub chain: Arc<ConfigChain>,
    pub configs: Vec<SignedConfig>,
}

/// What this node says about itself in each envelope.
pub(crate) struct LocalMember {
    pub node: NodeId,
    pub disk: DiskId,
    /// The highest feature level that this node reports as supported.
    pub supported_level: FeatureLevel,
}

/// An answer without an envelope, and the certificate of the node that sent it.
pub(crate) struct PeerReply<A> {
    pub from: PeerCertificate,
    pub reply: A,
}

impl Peers {
    pub fn new(
        own: LocalMember,
        network: Arc<dyn Network>,
        addresses: BTreeMap<NodeId, String>,
        genesis: Option<Genesis>,
        mandate: Option<SignedMandate>,
        shared_state: Arc<SharedState>,
    ) -> Peers {
        Peers {
            own,
            network,
            addresses,
            announced: RwLock::default(),
            own_announcement: RwLock::default(),
            locations: RwLock::default(),
            genesis: RwLock::new(genesis.map(|genesis| (compute_lineage(&genesis), genesis))),
            mandate,
            newer_chain: RwLock::default(),
            forgot_chain_at: RwLock::default(),
            shared_state,
        }
    }

    /// Returns the mandate that makes this node the only voter, or `None` once the mandate's generation has begun. While a mandate is
    /// pending, this node exchanges only discovery frames with other nodes.
    pub fn pending_mandate(&self) -> Option<&SignedMandate> {
        let chain = self.shared_state.view.read().0.chain.clone();
        let generation = chain.newest_config().map_or(0, |signed_config| signed_config.config.generation);
        self.mandate.as_ref().filter(|signed| generation < signed.mandate.generation)
    }

    /// Returns true if this node is only rehearsing a restore. Such a node looks for other nodes only so that it can halt if it finds
    /// any.
    pub fn is_restore_rehearsal(&self) -> bool {
        self.newest_chain().is_rehearsal() || self.pending_mandate().is_some_and(|signed| signed.mandate.is_rehearsal())
    }

    pub fn own_node_id(&self) -> NodeId {
        self.own.node
    }

    pub fn lineage(&self) -> Option<Lineage> {
        self.genesis.read().as_ref().map(|(lineage, _)| *lineage)
    }

    /// Replaces the pinned genesis, here and in the state machine.
    pub fn set_pinned_genesis(&self, genesis: Option<Genesis>) {
        let pinned = genesis.map(|g| (compute_lineage(&g), g));
        self.shared_state.machine.lock().pin_lineage(pinned.as_ref().map(|(lineage, _)| *lineage));
        *self.genesis.write() = pinned;
    }

    /// Calls a member and reads its answer, which must come from that member in an envelope for this node.
    pub async fn call_member<Q: Enveloped, A: Enveloped>(
        &self,
        to: NodeId,
        mut request: Q,
        deadline: Duration,
    ) -> Result<A, PeerCallFailed> {
        if self.member(to).is_none_or(|member| member.role == MemberRole::Retired) {
            return Err(PeerCallFailed::Refused(FrameRejection::Retired.to_string()));
        }

        let address = self.address(to).ok_or(PeerCallFailed::Unreachable)?;
        *request.envelope() = Some(self.envelope_for(to).ok_or(PeerCallFailed::Unreachable)?);
        let frame = Frame { kind: Q::KIND, body: Bytes::from(request.encode_to_vec()) };

        let answer = runtime::timeout(deadline, self.network.call(&address, frame, deadline)).await;
        let answer = answer.map_err(|_| PeerCallFailed::TimedOut)??;

        let (from, reply) = self
            .verify_envelope_and_decode::<A>(answer.from, answer.body)
            .map_err(|t| PeerCallFailed::Refused(t.to_string()))?;
        if from == to { Ok(reply) } else { Err(PeerCallFailed::Refused(FrameRejection::OtherNumber.to_string())) }
    }

    /// Calls the node at `address` without an envelope. Use this only for content that can be verified on its own.
    pub async fn call_without_envelope<Q: Message, A: Message + Default>(
        &self,
        address: &str,
        kind: FrameKind,
        request: &Q,
        deadline: Duration,
    ) -> Result<PeerReply<A>, PeerCallFailed> {
        let frame = Frame { kind, body: Bytes::from(request.encode_to_vec()) };
        let answer = runtime::timeout(deadline, self.network.call(address, frame, deadline)).await;
        let answer = answer.map_err(|_| PeerCallFailed::TimedOut)??;

        let reply =
            A::decode(answer.body).map_err(|_| PeerCallFailed::Refused(FrameRejection::Unreadable.to_string()))?;
        Ok(PeerReply { from: answer.from, reply })
    }

    /// Returns the address that a node has announced, or its configured address if it has announced none.
    pub fn address(&self, node: NodeId) -> Option<String> {
        let announced = self.announced.read().get(&node).map(|announcement| announcement.address.clone());
        announced.or_else(|| self.addresses.get(&node).cloned())
    }

    /// Addresses where a node may listen: the announced one, and the configured one if it differs.
    pub fn candidate_addresses(&self, node: NodeId) -> Vec<String> {
        let mut addresses = Vec::from_iter(self.address(node));
        addresses.extend(self.addresses.get(&node).filter(|address| !addresses.contains(address)).cloned());
        addresses
    }

    pub async fn wait_until_disconnected(&self, address: &str) {
        self.network.disconnected(address).await;
    }

    pub async fn probe_port(&self, address: &str, deadline: Duration) -> PortState {
        self.network.probe(address, deadline).await
    }

    /// Stores the location that a node reports. `None` removes it.
    pub fn set_location(&self, node: NodeId, location: Option<Segment>) {
        let mut locations = self.locations.write();
        match location {
            Some(location) => locations.insert(node, location),
            None => locations.remove(&node),
        };
    }

    pub fn location(&self, node: NodeId) -> Option<Segment> {
        self.locations.read().get(&node).cloned()
    }

    /// Sets this node's own announcement.
    pub fn set_own_announcement(&self, announcement: AddressAnnouncement) {
        *self.own_announcement.write() = Some(announcement);
    }

    /// Stores a member's announcement if it is the latest one.
    pub fn store_announcement_if_from_member(&self, announcement: AddressAnnouncement) {
        if let Some(member) = self.member(announcement.node).filter(|member| member.role != MemberRole::Retired) {
            self.store_announcement_if_newer(announcement, &member);
        }
    }

    /// Restores an announcement that was stored before this node restarted. After a recovery, this also accepts announcements of the
    /// nodes that the new generation left behind.
    pub fn restore_persisted_announcement(&self, announcement: AddressAnnouncement) {
        let was_recovered = self.newest_chain().generation() > 1;
        if let Some(member) =
            self.member(announcement.node).filter(|member| was_recovered || member.role != MemberRole::Retired)
        {
            self.store_announcement_if_newer(announcement, &member);
        }
    }

    fn store_announcement_if_newer(&self, announcement: AddressAnnouncement, member: &Member) {
        if announcement.node == self.own.node {
            return;
        }

        let mut announced = self.announced.write();
        let newer = announced.get(&announcement.node).is_none_or(|old| old.incarnation < announcement.incarnation);
        if newer && announcement.is_signed_by(member) {
            announced.insert(announcement.node, announcement);
        }
    }

    /// Returns the announcements to store on disk, because after a restart there may be no node that sends them. The result covers the
    /// members. It also covers nodes that a recovery left behind, because those nodes may have continued as a separate cluster.
    pub fn announcements_to_persist(&self) -> Vec<AddressAnnouncement> {
        let mut kept = self.active_member_announcements();
        if self.newest_chain().generation() > 1 {
            let present: BTreeSet<NodeId> = kept.iter().map(|announcement| announcement.node).collect();
            let announced = self.announced.read();
            // Prefer the newest nodes. Nodes that left long ago have already been contacted, or no longer exist.
            kept.extend(announced.values().rev().filter(|announcement| !present.contains(&announcement.node)).cloned());
            kept.truncate(ACTIVE_MEMBERS_MAX);
        }
        kept
    }

    /// Announcements of the members in the newest member list.
    pub fn active_member_announcements(&self) -> Vec<AddressAnnouncement> {
        let present = self.member_list().map(|member_list| member_list.voters_and_learners()).unwrap_or_default();
        let announced = self.announced.read();
        let own = self.own_announcement.read();
        announced
            .values()
            .chain(own.iter())
            .filter(|announcement| present.contains(&announcement.node))
            .cloned()
            .collect()
    }

    /// Returns the extra time to allow for a call with this many bytes. A call that times out before its bytes have arrived is
    /// repeated, and the bytes still in transit delay the retry even more.
    pub fn transfer_time_max(&self, bytes: usize) -> Duration {
        let alone = Duration::from_millis(bytes as u64 / LINK_BYTES_PER_MS_MIN);
        if alone.is_zero() { alone } else { alone * self.other_members().len().max(1) as u32 }
    }

    /// Nodes that this node could ask: the members, and configured nodes that are not retired.
    pub fn other_members_and_configured_nodes(&self) -> BTreeSet<NodeId> {
        if self.pending_mandate().is_some() || self.is_restore_rehearsal() {
            return BTreeSet::new();
        }

        let mut all: BTreeSet<NodeId> = self.addresses.keys().copied().collect();
        if let Some(member_list) = self.member_list() {
            let gone = |node: &NodeId| member_list.member(*node).is_some_and(|m| m.role == MemberRole::Retired);
            all.retain(|node| !gone(node));
            all.extend(member_list.voters_and_learners());
        }

        all.remove(&self.own.node);
        all
    }

    /// All other nodes that are configured or have announced themselves, including retired nodes.
    pub fn nodes_with_known_address(&self) -> BTreeSet<NodeId> {
        let announced = self.announced.read();
        self.addresses.keys().chain(announced.keys()).filter(|node| **node != self.own.node).copied().collect()
    }

    /// Like [`Peers::other_members_and_configured_nodes`]. After a recovery, the result also includes the nodes that were left
    /// behind, if their addresses are known, because they may have received a mandate too.
    pub fn discovery_targets(&self) -> BTreeSet<NodeId> {
        let mut all = self.other_members_and_configured_nodes();
        if self.newest_chain().generation() > 1 && self.pending_mandate().is_none() {
            all.extend(self.nodes_with_known_address());
        }
        all
    }

    /// Returns the other members in the newest verified member list. Calls with an envelope can go only to these nodes.
    pub fn other_members(&self) -> BTreeSet<NodeId> {
        if self.pending_mandate().is_some() {
            return BTreeSet::new();
        }

        let mut members = self.member_list().map(|member_list| member_list.voters_and_learners()).unwrap_or_default();
        members.remove(&self.own.node);
        members
    }

    /// The newest chain that this node has verified, from its records or from peers.
    pub fn newest_chain(&self) -> Arc<ConfigChain> {
        let own = self.shared_state.view.read().0.chain.clone();
        let newer_chain = self.newer_chain.read().as_ref().map(|newer_chain| newer_chain.chain.clone());
        newer_chain.filter(|newer_chain| newer_chain.precedence_rank() > own.precedence_rank()).unwrap_or(own)
    }

    /// Returns the verified chain from peers, if it is still newer than the chain in the records.
    pub fn chain_if_newer_than_records(&self) -> Option<NewerChain> {
        let own = self.shared_state.view.read().0.chain.precedence_rank();
        self.newer_chain.read().clone().filter(|newer_chain| newer_chain.chain.precedence_rank() > own)
    }

    /// Forgets the configs of the current generation that came from peers and are not in this node's records. A restart has the same
    /// effect.
    pub fn forget_newer_chain(&self) {
        let generation = self.shared_state.view.read().0.chain.generation();
        *self.forgot_chain_at.write() = Some(runtime::now());
        self.newer_chain.write().take_if(|newer| generation > 0 && newer.chain.generation() == generation);
    }

    pub fn is_witness(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.disk.is_witness())
    }

    /// Stores a verified chain if it is newer than the previous one.
    pub fn set_chain_if_newer(&self, newer: NewerChain) {
        // If this node has just forgotten a chain, do not learn it again from remaining nodes that have not forgotten it yet.
        let has_just_forgotten = self.forgot_chain_at.read().is_some_and(|at| runtime::now() - at < LEADER_SILENCE);
        if has_just_forgotten {
            return;
        }

        let mut newer_chain = self.newer_chain.write();
        if newer_chain.as_ref().is_none_or(|before| before.chain.precedence_rank() < newer.chain.precedence_rank()) {
            *newer_chain = Some(newer);
        }
    }

    /// Returns the newest verified member list. Before the cluster init is applied, returns the member list in the genesis.
    pub fn member_list(&self) -> Option<MemberList> {
        let chain = self.newest_chain();
        chain
            .member_list()
            .cloned()
            .or_else(|| self.genesis.read().as_ref().map(|(_, genesis)| genesis.member_list.clone()))
    }

    /// Checks the envelope of a message from the owner of this certificate, and decodes it.
    pub fn verify_envelope_and_decode<M: Enveloped>(
        &self,
        from: PeerCertificate,
        body: Bytes,
    ) -> Result<(NodeId, M), FrameRejection> {
        if body.len() > FRAME_BYTES_MAX {
            return Err(FrameRejection::Unreadable);
        }

        let mut message = M::decode(body).map_err(|_| FrameRejection::Unreadable)?;
        let envelope = message.envelope().take().ok_or(FrameRejection::Unreadable)?;
        let sender = self.verify_envelope(from, &envelope)?;

        self.compare_progress(sender, ReplicaProgress { index: envelope.applied_index, revision: envelope.revision });
        Ok((sender, message))
    }

    fn own_progress(&self) -> ReplicaProgress {
        let position = self.shared_state.view.read().applied_position();
        ReplicaProgress { index: position.index, revision: position.revision.0 }
    }

    /// Compares this node's progress with the sender's progress, to detect whether either node has missed a change.
    fn compare_progress(&self, sender: NodeId, theirs: ReplicaProgress) {
        let own = self.own_progress();
        if own.lacks_changes_of(theirs) {
            let next_generation = self.shared_state.view.read().0.chain.generation() + 1;
            let suggests_later_generation = theirs.revision > generation_base_revision(next_generation);
            let sign = DivergenceSign { index: own.index, witness: Some(sender), suggests_later_generation };
            if suggests_later_generation || !self.shared_state.divergence.is_member_diverged(sender) {
                self.shared_state.divergence.record(sign);
            }
        } else if theirs.lacks_changes_of(own) {
            self.shared_state.divergence.record_diverged_member(sender);
        }
    }

    /// Encodes an answer in an envelope for `to`.
    pub fn encode_enveloped<M: Enveloped>(&self, to: NodeId, mut reply: M) -> Result<Bytes, FrameRejection> {
        *reply.envelope() = Some(self.envelope_for(to).ok_or(FrameRejection::NotInitialized)?);
        Ok(Bytes::from(reply.encode_to_vec()))
    }

    /// Returns true if a signed batch may enter the log. The check runs before the append, so that a peer cannot fill the log with
    /// invalid data.
    pub fn is_batch_admissible(&self, signed: &SignedBatch) -> bool {
        let view = self.shared_state.view.read().clone();
        verify_batch(self.lineage(), &view.0.chain, signed).is_ok()
    }

    /// True if the member list has all of these nodes.
    pub fn are_all_members(&self, mut nodes: impl Iterator<Item = u64>) -> bool {
        nodes.all(|node| self.member(NodeId(node)).is_some())
    }

    /// True if Raft may use this membership. The newest verified member list must contain all of its nodes, and each voter set must
    /// match the list's current or previous epoch. If a majority has already committed the membership (`decided`), the voters may be
    /// of any epoch.
    pub fn is_membership_allowed(&self, membership: &Membership, decided: bool) -> bool {
        let Some(member_list) = self.member_list() else { return false };
        let known = |node: &u64| member_list.member(NodeId(*node)).is_some();
        let is_allowed = |voters: &BTreeSet<u64>| {
            member_list.is_current_or_previous_voter_set(&voters.iter().copied().map(NodeId).collect())
        };

        membership.nodes().all(|(node, _)| known(node))
            && (decided || membership.get_joint_config().iter().all(is_allowed))
    }

    fn envelope_for(&self, target: NodeId) -> Option<pb::Envelope> {
        let ReplicaProgress { index, revision } = self.own_progress();
        Some(pb::Envelope {
            applied_index: index,
            revision,
            lineage: Bytes::copy_from_slice(&self.lineage()?.0),
            sender: self.own.node.0,
            sender_disk: Bytes::copy_from_slice(&self.own.disk.0),
            target: target.0,
            feature_level: self.own.supported_level.0,
        })
    }

    fn verify_envelope(&self, from: PeerCertificate, envelope: &pb::Envelope) -> Result<NodeId, FrameRejection> {
        let lineage = self.lineage().ok_or(FrameRejection::NotInitialized)?;
        let sender = NodeId(envelope.sender);
        if envelope.lineage[..] != lineage.0 {
            return Err(FrameRejection::OtherCluster);
        }
        if envelope.target != self.own.node.0 {
            return Err(FrameRejection::OtherTarget);
        }
        if from.claimed_id != sender {
            return Err(FrameRejection::OtherNumber);
        }

        let member = self.member(sender).ok_or(FrameRejection::NotMember)?;
        if member.role == MemberRole::Retired && !mutation!(RetiredStillHeard) {
            return Err(FrameRejection::Retired);
        }
        if member.key != from.key {
            return Err(FrameRejection::OtherKey);
        }
        if envelope.sender_disk[..] != member.disk.0 {
            return Err(FrameRejection::OtherDisk);
        }
        if !self.is_peer_feature_level_sufficient(envelope.feature_level) {
            return Err(FrameRejection::OlderRelease);
        }

        Ok(sender)
    }

    /// True if a node that reports this feature level can read everything that the cluster may write. A node with a lower level
    /// would skip log entries.
    fn is_peer_feature_level_sufficient(&self, reported: u32) -> bool {
        FeatureLevel::from_reported(reported) >= self.shared_state.view.read().0.feature_level
    }

    /// Looks up a node in the newest verified member list.
    pub fn member(&self, node: NodeId) -> Option<Member> {
        let chain = self.newest_chain();
        if let Some(member_list) = chain.member_list() {
            return member_list.member(node).cloned();
        }
        self.genesis.read().as_ref().and_then(|(_, genesis)| genesis.member_list.member(node).cloned())
    }

    /// True if the node with this key was a member and is retired.
    pub fn is_retired_key(&self, key: &VerifyingKey) -> bool {
        self.newest_chain()
            .member_list()
            .and_then(|member_list| member_list.member_by_key(key))
            .is_some_and(|m| m.role == MemberRole::Retired)
    }
}
