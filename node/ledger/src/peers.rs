//! Frames to and from other nodes, each in an envelope. Certificate, claimed node number, disk and member list must agree on both ends
//! before anything else is read.

use crate::machine::{ConfigChain, admit, lineage_of};
use crate::raft::Membership;
use crate::raft::store::SharedState;
use bytes::Bytes;
use claviger_core::address::Announcement;
use claviger_core::cluster_config::SignedConfig;
use claviger_core::custody::recovery_grant::SignedRecoveryGrant;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::member_list::{Genesis, Member, MemberList, PRESENT_MAX, Role};
use claviger_core::mutation;
use claviger_core::name::{DiskId, Lineage, NodeId, Segment, VerifyingKey};
use claviger_core::txn::SignedBatch;
use claviger_env::network::{CallFailed, FRAME_BYTES_MAX, Frame, FrameKind, Network, PeerCertificate, PortState};
use claviger_env::runtime;
use claviger_proto::peer::v1 as pb;
use parking_lot::RwLock;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Why a frame was refused. The sender may know the reason: it belongs to this cluster, or learns nothing from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turned {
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
    StrangeMembership,
    Unsigned,
    StrangeVote,
    NotYet,
    Asking,
    InRecovery,
    Stopped,
}

impl fmt::Display for Turned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Turned::NotInitialized => "this node has no genesis yet",
            Turned::Unreadable => "the frame cannot be read",
            Turned::OtherCluster => "the frame is of another cluster",
            Turned::OtherTarget => "the frame is for another node",
            Turned::OtherNumber => "certificate and envelope name different nodes",
            Turned::NotMember => "the sender is not in the roster",
            Turned::Retired => "the sender is retired",
            Turned::OtherKey => "the certificate's key is not the one in the roster",
            Turned::OtherDisk => "the sender's disk is not the one in the roster",
            Turned::OlderRelease => {
                "the sender's release does not read the cluster's feature level: install a newer one on it"
            }
            Turned::StrangeMembership => "a membership names nodes that are not in the roster",
            Turned::Unsigned => "the batch is not signed by this cluster",
            Turned::StrangeVote => "a vote does not belong to the sender, or has an impossible term",
            Turned::NotYet => "this node is still storing a snapshot",
            Turned::Asking => {
                "this node has just started, and still asks the other nodes whether its disk is an old copy"
            }
            Turned::InRecovery => "this node continues alone, by the custodians' mandate",
            Turned::Stopped => "this node has stopped",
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
    node: NodeId,
    disk: DiskId,
    /// The highest feature level that this node reports to read.
    reads: FeatureLevel,
    network: Arc<dyn Network>,
    /// Configured addresses, for nodes that have not announced one.
    addresses: BTreeMap<NodeId, String>,
    announced: RwLock<BTreeMap<NodeId, Announcement>>,
    /// This node's own announcement. Other nodes receive it once this node is a member.
    own: RwLock<Option<Announcement>>,
    /// Locations that the nodes report, including this one. No decision depends on them.
    locations: RwLock<BTreeMap<NodeId, Segment>>,
    genesis: RwLock<Option<(Lineage, Genesis)>>,
    /// The mandate that this disk has carried out, if any.
    mandate: Option<SignedRecoveryGrant>,
    /// A chain that peers have proven and that may be newer than this node's records.
    ahead: RwLock<Option<Ahead>>,
    shared_state: Arc<SharedState>,
}

/// A config chain that is newer than that of the records, with all of its configs.
#[derive(Clone)]
pub(crate) struct Ahead {
    pub chain: Arc<ConfigChain>,
    pub links: Vec<SignedConfig>,
}

impl Peers {
    pub fn new(
        (node, disk, reads): (NodeId, DiskId, FeatureLevel),
        network: Arc<dyn Network>,
        addresses: BTreeMap<NodeId, String>,
        genesis: Option<Genesis>,
        mandate: Option<SignedRecoveryGrant>,
        shared_state: Arc<SharedState>,
    ) -> Peers {
        let genesis = RwLock::new(genesis.map(|g| (lineage_of(&g), g)));
        let (announced, own, locations, ahead) = Default::default();
        Peers {
            node,
            disk,
            reads,
            network,
            addresses,
            announced,
            own,
            locations,
            genesis,
            mandate,
            ahead,
            shared_state,
        }
    }

    /// The mandate under which this node votes alone, until the generation that it allows has begun. Until then, this
    /// node exchanges only discovery frames with others.
    pub fn recovery_grant(&self) -> Option<&SignedRecoveryGrant> {
        let chain = self.shared_state.view.read().0.chain.clone();
        let generation = chain.head().map_or(0, |link| link.header.generation);
        self.mandate.as_ref().filter(|signed| generation < signed.mandate.generation)
    }

    /// True if this node only rehearses a restore. It then looks for other nodes only to halt when it finds one.
    pub fn is_rehearsal(&self) -> bool {
        self.chain().is_rehearsal() || self.recovery_grant().is_some_and(|signed| signed.mandate.is_rehearsal())
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn lineage(&self) -> Option<Lineage> {
        self.genesis.read().as_ref().map(|(lineage, _)| *lineage)
    }

    /// Replaces the pinned genesis, here and in the state machine.
    pub fn pin(&self, genesis: Option<Genesis>) {
        let pinned = genesis.map(|g| (lineage_of(&g), g));
        self.shared_state.machine.lock().pin(pinned.as_ref().map(|(lineage, _)| *lineage));
        *self.genesis.write() = pinned;
    }

    /// Calls a member and reads its answer, which must come from that member in an envelope for this node.
    pub async fn call<Q: Enveloped, A: Enveloped>(
        &self,
        to: NodeId,
        mut request: Q,
        deadline: Duration,
    ) -> Result<A, CallFailed> {
        if self.member(to).is_none_or(|member| member.role == Role::Retired) {
            return Err(CallFailed::Refused(Turned::Retired.to_string()));
        }
        let address = self.address(to).ok_or(CallFailed::Unreachable)?;
        *request.envelope() = Some(self.envelope(to).ok_or(CallFailed::Unreachable)?);
        let frame = Frame { kind: Q::KIND, body: Bytes::from(request.encode_to_vec()) };
        let answer = runtime::timeout(deadline, self.network.call(&address, frame, deadline)).await;
        let answer = answer.map_err(|_| CallFailed::Late)??;
        let (from, reply) = self.open::<A>(answer.from, answer.body).map_err(|t| CallFailed::Refused(t.to_string()))?;
        if from == to { Ok(reply) } else { Err(CallFailed::Refused(Turned::OtherNumber.to_string())) }
    }

    /// Calls the node at `address` without an envelope, for content that proves itself. Also returns the certificate of the node that answered.
    pub async fn call_plain<Q: Message, A: Message + Default>(
        &self,
        address: &str,
        kind: FrameKind,
        request: &Q,
        deadline: Duration,
    ) -> Result<(PeerCertificate, A), CallFailed> {
        let frame = Frame { kind, body: Bytes::from(request.encode_to_vec()) };
        let answer = runtime::timeout(deadline, self.network.call(address, frame, deadline)).await;
        let answer = answer.map_err(|_| CallFailed::Late)??;
        let reply = A::decode(answer.body).map_err(|_| CallFailed::Refused(Turned::Unreadable.to_string()))?;
        Ok((answer.from, reply))
    }

    /// The address where a node listens: as it announced, else as configured.
    pub fn address(&self, node: NodeId) -> Option<String> {
        let announced = self.announced.read().get(&node).map(|said| said.address.clone());
        announced.or_else(|| self.addresses.get(&node).cloned())
    }

    /// Addresses where a node may listen: the announced one, and the configured one if it differs.
    pub fn places(&self, node: NodeId) -> Vec<String> {
        let mut places = Vec::from_iter(self.address(node));
        places.extend(self.addresses.get(&node).filter(|address| !places.contains(address)).cloned());
        places
    }

    pub async fn probe(&self, address: &str, deadline: Duration) -> PortState {
        self.network.probe(address, deadline).await
    }

    /// Stores the location that a node reports. `None` removes it.
    pub fn locate(&self, node: NodeId, location: Option<Segment>) {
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
    pub fn announce(&self, said: Announcement) {
        *self.own.write() = Some(said);
    }

    /// Stores a member's announcement if it is the latest one.
    pub fn handle_address(&self, said: Announcement) {
        if let Some(line) = self.member(said.node).filter(|line| line.role != Role::Retired) {
            self.note_address(said, &line);
        }
    }

    /// Stores an announcement from before this node's restart. It may also be from a node that was left behind when custodians began a new
    /// generation.
    pub fn remember_address(&self, said: Announcement) {
        let begun = self.chain().generation() > 1;
        if let Some(line) = self.member(said.node).filter(|line| begun || line.role != Role::Retired) {
            self.note_address(said, &line);
        }
    }

    fn note_address(&self, said: Announcement, line: &Member) {
        if said.node == self.node {
            return;
        }
        let mut announced = self.announced.write();
        let newer = announced.get(&said.node).is_none_or(|old| old.incarnation < said.incarnation);
        if newer && said.is_by(line) {
            announced.insert(said.node, said);
        }
    }

    /// Announcements to store for a start at which no node sends them: those of the members, and of nodes that were left behind by a recovery,
    /// because they may have continued alone as well.
    pub fn worth_keeping(&self) -> Vec<Announcement> {
        let mut kept = self.announcements();
        if self.chain().generation() > 1 {
            let present: BTreeSet<NodeId> = kept.iter().map(|said| said.node).collect();
            let announced = self.announced.read();
            // The newest nodes first: those that left long ago have been met before, or no longer exist.
            kept.extend(announced.values().rev().filter(|said| !present.contains(&said.node)).cloned());
            kept.truncate(PRESENT_MAX);
        }
        kept
    }

    /// Announcements of the members in the newest member list.
    pub fn announcements(&self) -> Vec<Announcement> {
        let present = self.roster().map(|roster| roster.present()).unwrap_or_default();
        let (announced, own) = (self.announced.read(), self.own.read());
        announced.values().chain(own.iter()).filter(|said| present.contains(&said.node)).cloned().collect()
    }

    /// Nodes that this node could ask: the members, and configured nodes that are not retired.
    pub fn others(&self) -> BTreeSet<NodeId> {
        if self.recovery_grant().is_some() || self.is_rehearsal() {
            return BTreeSet::new();
        }
        let mut all: BTreeSet<NodeId> = self.addresses.keys().copied().collect();
        if let Some(roster) = self.roster() {
            let gone = |node: &NodeId| roster.member(*node).is_some_and(|m| m.role == Role::Retired);
            all.retain(|node| !gone(node));
            all.extend(roster.present());
        }
        all.remove(&self.node);
        all
    }

    /// All nodes that are configured or have announced themselves, even retired ones. Without this node.
    pub fn anybody(&self) -> BTreeSet<NodeId> {
        let announced = self.announced.read();
        self.addresses.keys().chain(announced.keys()).filter(|node| **node != self.node).copied().collect()
    }

    /// As [`Peers::other_nodes`]. After a recovery also the nodes that were left behind, if their addresses are known:
    /// they may have received a mandate as well.
    pub fn neighbours(&self) -> BTreeSet<NodeId> {
        let mut all = self.others();
        if self.chain().generation() > 1 && self.recovery_grant().is_none() {
            all.extend(self.anybody());
        }
        all
    }

    /// The other members of the newest verified member list. Only they can be called in an envelope.
    pub fn members(&self) -> BTreeSet<NodeId> {
        if self.recovery_grant().is_some() {
            return BTreeSet::new();
        }
        let mut members = self.roster().map(|roster| roster.present()).unwrap_or_default();
        members.remove(&self.node);
        members
    }

    /// The newest chain that this node has verified, from its records or from peers.
    pub fn chain(&self) -> Arc<ConfigChain> {
        let own = self.shared_state.view.read().0.chain.clone();
        let ahead = self.ahead.read().as_ref().map(|ahead| ahead.chain.clone());
        ahead.filter(|ahead| ahead.rank() > own.rank()).unwrap_or(own)
    }

    /// The chain that peers have proven, if it is still newer than that of the records.
    pub fn ahead(&self) -> Option<Ahead> {
        let own = self.shared_state.view.read().0.chain.rank();
        self.ahead.read().clone().filter(|ahead| ahead.chain.rank() > own)
    }

    /// Stores a verified chain if it is newer than the previous one.
    pub fn run_ahead(&self, newer: Ahead) {
        let mut ahead = self.ahead.write();
        if ahead.as_ref().is_none_or(|before| before.chain.rank() < newer.chain.rank()) {
            *ahead = Some(newer);
        }
    }

    /// The newest verified member list. Before the cluster init is applied, that of the genesis.
    pub fn roster(&self) -> Option<MemberList> {
        let chain = self.chain();
        chain.roster().cloned().or_else(|| self.genesis.read().as_ref().map(|(_, genesis)| genesis.roster.clone()))
    }

    /// Checks the envelope of a message from the owner of this certificate, and decodes it.
    pub fn open<M: Enveloped>(&self, from: PeerCertificate, body: Bytes) -> Result<(NodeId, M), Turned> {
        if body.len() > FRAME_BYTES_MAX {
            return Err(Turned::Unreadable);
        }
        let mut message = M::decode(body).map_err(|_| Turned::Unreadable)?;
        let envelope = message.envelope().take().ok_or(Turned::Unreadable)?;
        Ok((self.admit(from, &envelope)?, message))
    }

    /// Encodes an answer in an envelope for `to`.
    pub fn seal<M: Enveloped>(&self, to: NodeId, mut reply: M) -> Result<Bytes, Turned> {
        *reply.envelope() = Some(self.envelope(to).ok_or(Turned::NotInitialized)?);
        Ok(Bytes::from(reply.encode_to_vec()))
    }

    /// True if a signed batch may enter the log. Checked before the append, so that no peer can fill the log with other data.
    pub fn admits(&self, signed: &SignedBatch) -> bool {
        let view = self.shared_state.view.read().clone();
        admit(self.lineage(), &view.0.chain, signed).is_ok()
    }

    /// True if the member list has all of these nodes.
    pub fn knows_all(&self, mut nodes: impl Iterator<Item = u64>) -> bool {
        nodes.all(|node| self.member(NodeId(node)).is_some())
    }

    /// True if Raft may have this membership: the newest verified member list has all of its nodes, and each set of voters is that of its epoch or
    /// of the one before. If a majority has already `decided`, the voters may be of any epoch.
    pub fn seats(&self, membership: &Membership, decided: bool) -> bool {
        let Some(roster) = self.roster() else { return false };
        let known = |node: &u64| roster.member(NodeId(*node)).is_some();
        let seated = |voters: &BTreeSet<u64>| roster.seats(&voters.iter().copied().map(NodeId).collect());
        membership.nodes().all(|(node, _)| known(node)) && (decided || membership.get_joint_config().iter().all(seated))
    }

    fn envelope(&self, target: NodeId) -> Option<pb::Envelope> {
        Some(pb::Envelope {
            lineage: Bytes::copy_from_slice(&self.lineage()?.0),
            sender: self.node.0,
            sender_disk: Bytes::copy_from_slice(&self.disk.0),
            target: target.0,
            feature_level: self.reads.0,
        })
    }

    fn admit(&self, from: PeerCertificate, envelope: &pb::Envelope) -> Result<NodeId, Turned> {
        let lineage = self.lineage().ok_or(Turned::NotInitialized)?;
        let sender = NodeId(envelope.sender);
        let checks = [
            (envelope.lineage[..] == lineage.0, Turned::OtherCluster),
            (envelope.target == self.node.0, Turned::OtherTarget),
            (from.claims == sender, Turned::OtherNumber),
        ];
        checks.into_iter().try_for_each(|(good, turned)| if good { Ok(()) } else { Err(turned) })?;
        let member = self.member(sender).ok_or(Turned::NotMember)?;
        let same_disk = envelope.sender_disk[..] == member.disk.0;
        let checks = [
            (member.role != Role::Retired || mutation!(RetiredStillHeard), Turned::Retired),
            (member.key == from.key, Turned::OtherKey),
            (same_disk, Turned::OtherDisk),
            (self.is_readable_by(envelope.feature_level), Turned::OlderRelease),
        ];
        checks.into_iter().try_for_each(|(good, turned)| if good { Ok(()) } else { Err(turned) })?;
        Ok(sender)
    }

    /// True if a node that reports this feature level can read everything that the cluster may write. Otherwise it would skip log entries.
    fn is_readable_by(&self, reported: u32) -> bool {
        FeatureLevel::reported(reported) >= self.shared_state.view.read().0.feature_level
    }

    /// From the newest verified member list.
    pub fn member(&self, node: NodeId) -> Option<Member> {
        let chain = self.chain();
        if let Some(roster) = chain.roster() {
            return roster.member(node).cloned();
        }
        self.genesis.read().as_ref().and_then(|(_, genesis)| genesis.roster.member(node).cloned())
    }

    /// True if the node with this key was a member and is retired.
    pub fn has_left(&self, key: &VerifyingKey) -> bool {
        self.chain().roster().and_then(|roster| roster.member_by_key(key)).is_some_and(|m| m.role == Role::Retired)
    }
}
