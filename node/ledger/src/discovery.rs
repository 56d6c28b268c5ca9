//! Nodes tell each other who the members are and where they listen. A node that was away, or has just joined, learns the config
//! chain from any node that it can reach. The sender need not be trusted, because the chain is verified starting from the pinned
//! lineage.

use crate::leader_tracker::LeaderTracker;
use crate::machine::{ConfigChain, compute_lineage};
use crate::node_files::NodeFiles;
use crate::peers::{FrameRejection, NewerChain, PeerReply, Peers};
use crate::raft::Raft;
use crate::raft::log::RaftLog;
use crate::raft::shared_state::SharedState;
use crate::raft::snapshot::log_id_to_header_form;
use crate::timers::{ANSWER_WAIT, BACKGROUND_INTERVAL, CONFIG_SYNC_WAIT};
use crate::{ClusterProof, FatalError, HaltHandle, LedgerView};
use bytes::Bytes;
use claviger_core::audit::SignedHead;
use claviger_core::cluster::address::AddressAnnouncement;
use claviger_core::cluster::config::SignedConfig;
use claviger_core::cluster::member_list::{ACTIVE_MEMBERS_MAX, MemberList, MemberRole, SignedGenesis};
use claviger_core::codec::Canonical;
use claviger_core::crypto::sha256;
use claviger_core::custody::mandate::SnapshotLogId;
use claviger_core::name::{Lineage, NodeId};
use claviger_core::record::{RecordKey, RecordView, Table};
use claviger_env::network::{FRAME_BYTES_MAX, FrameKind, PeerCallFailed, PeerCertificate};
use claviger_env::runtime;
use claviger_proto::peer::v1 as pb;
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of configs in one answer.
const CONFIGS_PER_PAGE: u64 = 256;
/// Maximum number of config pages that are requested in a row. This is enough for a million configs.
const PAGES_MAX: usize = 4_096;

pub(crate) struct Discovery {
    pub peers: Arc<Peers>,
    pub shared_state: Arc<SharedState>,
    pub log: RaftLog,
    pub raft: Raft,
    pub leaders: LeaderTracker,
    pub files: Arc<NodeFiles>,
    pub halt: HaltHandle,
    /// Held while this node checks the config chain of a node that reports a split brain (`torn`), so that only one such check runs at
    /// a time.
    pub split_check_lock: tokio::sync::Mutex<()>,
    /// Held while this node queries an unknown node, so that only one such query runs at a time.
    pub unknown_node_lock: tokio::sync::Mutex<()>,
    /// What the last pre-recovery check found at each member's address.
    pub member_answers: parking_lot::Mutex<Vec<crate::MemberAnswer>>,
}

/// A cluster that this node does not belong to yet, and the addresses of its members.
pub(crate) struct DiscoveredCluster {
    pub newer_chain: NewerChain,
    pub announced: Vec<AddressAnnouncement>,
}

/// The node that answered at an address, and the addresses that it reported.
#[derive(Default)]
struct PeerReport {
    responder: Option<PeerCertificate>,
    announced: Vec<AddressAnnouncement>,
}

/// What a node tells others about its config chain and its log.
pub(crate) struct NodeStanding {
    pub chain: Arc<ConfigChain>,
    /// The generation that the node has a mandate to begin, or 0 if the node has no pending mandate.
    pub mandated: u64,
    pub log_end: SnapshotLogId,
}

/// The leader that a node last heard from, as the node reports it to others.
pub(crate) struct LeaderSighting {
    /// The leader's node id, or 0 if the node has not heard from a leader since it started. A leader reports its own id.
    pub leader: u64,
    pub ms_ago: u64,
}

impl Discovery {
    /// Periodically fetches new configs and addresses from the other nodes, one node at a time.
    pub async fn sync_from_peers_forever(self: Arc<Self>) {
        let mut last = self.peers.own_node_id();
        let mut stored = self.peers.announcements_to_persist();
        let mut silent = BTreeSet::new();

        loop {
            runtime::sleep(BACKGROUND_INTERVAL).await;
            if self.peers.lineage().is_none() {
                continue;
            }

            let others = self.peers.discovery_targets();
            let next = others.range(NodeId(last.0 + 1)..).next().or(others.first()).copied();
            let Some(next) = next else { continue };
            last = next;

            // If the node cannot be reached, a later round asks it again.
            let answer = self.sync_from_node(next).await;
            self.log_reachability_change(&mut silent, next, &answer);
            self.store_announcements_if_changed(&mut stored).await;
        }
    }

    /// Logs once when a member stops answering, and once when it answers again.
    fn log_reachability_change(
        &self,
        silent: &mut BTreeSet<NodeId>,
        node: NodeId,
        answer: &Result<(), PeerCallFailed>,
    ) {
        if !self.peers.other_members().contains(&node) {
            silent.remove(&node);
        } else if matches!(answer, Ok(()) | Err(PeerCallFailed::Refused(_))) {
            if silent.remove(&node) {
                tracing::info!(node = node.0, "the node answers again");
            }
        } else if silent.insert(node) {
            tracing::warn!(node = node.0, "the node does not answer: it is down or cannot be reached");
        }
    }

    /// Stores the other nodes' addresses if they have changed, because after a restart there may be no reachable node that reports
    /// them.
    async fn store_announcements_if_changed(&self, stored: &mut Vec<AddressAnnouncement>) {
        let announced = self.peers.announcements_to_persist();
        if announced == *stored {
            return;
        }

        if let Err(failed) = self.files.store_announcements(&announced).await {
            self.halt.halt(FatalError::Disk(failed));
        }
        *stored = announced;
    }

    /// Fetches new configs and addresses from the node `to`.
    pub async fn sync_from_node(&self, to: NodeId) -> Result<(), PeerCallFailed> {
        runtime::timeout(CONFIG_SYNC_WAIT, self.sync_from_node_without_timeout(to))
            .await
            .unwrap_or(Err(PeerCallFailed::TimedOut))
    }

    /// Asks at the node's announced address. If the node does not answer there, also tries its configured address, because all
    /// earlier announcements are outdated after a whole cluster has moved.
    async fn sync_from_node_without_timeout(&self, to: NodeId) -> Result<(), PeerCallFailed> {
        let mut result = Err(PeerCallFailed::Unreachable);
        for address in self.peers.candidate_addresses(to) {
            let learnt = self.sync_from_address(&address).await;
            let found = learnt.as_ref().is_ok_and(|by| by.as_ref().is_some_and(|by| self.is_certificate_of(to, by)));
            result = result.or(learnt.map(drop));
            if found {
                break;
            }
        }

        result
    }

    /// True if the certificate belongs to `node`. Once a member list names the node's key, the key must match too.
    fn is_certificate_of(&self, node: NodeId, certificate: &PeerCertificate) -> bool {
        certificate.claimed_id == node && self.peers.member(node).is_none_or(|member| member.key == certificate.key)
    }

    /// Fetches new configs and addresses from the node that listens at `address`. Returns that node's certificate.
    async fn sync_from_address(&self, address: &str) -> Result<Option<PeerCertificate>, PeerCallFailed> {
        let lineage = self.peers.lineage().ok_or(PeerCallFailed::Unreachable)?;
        if self.peers.is_restore_rehearsal() {
            return self.halt_rehearsal_if_original_answers(address, lineage).await;
        }

        let base = (*self.peers.newest_chain()).clone();
        let mut report = PeerReport::default();
        match self.fetch_configs_after(address, lineage, base, &mut report).await {
            Ok(Some(newer_chain)) => self.adopt_chain(newer_chain).await?,
            Ok(None) => (),
            Err(failed @ PeerCallFailed::Refused(_)) => {
                self.halt_if_chains_diverged(address, lineage).await?;
                return Err(failed);
            }
            Err(failed) => return Err(failed),
        }

        for announcement in report.announced {
            self.peers.store_announcement_if_from_member(announcement);
        }
        self.halt_if_retired();
        Ok(report.responder)
    }

    /// A node that rehearses a restore must halt when it reaches the original cluster.
    async fn halt_rehearsal_if_original_answers(
        &self,
        address: &str,
        lineage: Lineage,
    ) -> Result<Option<PeerCertificate>, PeerCallFailed> {
        let found =
            self.cluster_node_at_address(address.to_owned(), lineage).await.ok_or(PeerCallFailed::Unreachable)?;
        self.halt.halt(FatalError::Rehearsal);
        Ok(Some(found))
    }

    /// Called when the other node's chain does not extend this node's chain. There are two possible causes.
    ///
    /// First, custodians may have begun a later generation without this node. This node is then retired, because a recovery keeps only
    /// the survivor and the nodes that stayed with the survivor.
    ///
    /// Second, custodians may have begun the same generation twice, so an operator must choose a cluster. This node then reports the
    /// split brain to the other node, and halts.
    async fn halt_if_chains_diverged(&self, address: &str, lineage: Lineage) -> Result<(), PeerCallFailed> {
        let Some(fatal) = self.fetch_divergence_reason(address, lineage).await? else { return Ok(()) };

        if matches!(fatal, FatalError::SplitBrain { .. }) {
            self.report_split_brain_to_peer(address, lineage).await;
        }

        self.halt.halt(fatal);
        Ok(())
    }

    /// Fetches and verifies the chain of the node at `address`. Returns why this node must halt, or `None` if it can continue.
    async fn fetch_divergence_reason(
        &self,
        address: &str,
        lineage: Lineage,
    ) -> Result<Option<FatalError>, PeerCallFailed> {
        let mut report = PeerReport::default();
        let other = self.fetch_configs_after(address, lineage, ConfigChain::default(), &mut report).await?;
        Ok(other.and_then(|theirs| divergence_reason(self.peers.own_node_id(), &self.peers.newest_chain(), &theirs)))
    }

    /// Asks the other node to check this node's config chain. This node halts even if the request fails.
    async fn report_split_brain_to_peer(&self, address: &str, lineage: Lineage) {
        let announcements = self.encode_announcements();
        let chain_length = self.peers.newest_chain().config_count();
        let request =
            pb::AcquaintRequest { lineage: lineage.0.to_vec().into(), links: chain_length, announcements, torn: true };

        let result: Result<PeerReply<pb::AcquaintReply>, _> =
            self.peers.call_without_envelope(address, FrameKind::Discovery, &request, ANSWER_WAIT).await;
        if let Err(failed) = result {
            tracing::warn!(%failed, address, "could not report the split brain to the other node");
        }
    }

    /// Checks the config chain of a node that reports a split brain (`torn`). This node halts only if the chain proves the split,
    /// because the report alone is not trusted.
    pub async fn halt_if_reported_split_is_proven(&self, from: &PeerCertificate, body: &Bytes) {
        let Ok(request) = pb::AcquaintRequest::decode(body.clone()) else { return };
        let Some(lineage) = self.peers.lineage().filter(|ours| request.torn && request.lineage[..] == ours.0) else {
            return;
        };

        let announcement = decode_announcements(&request.announcements)
            .into_iter()
            .find(|announcement| self.is_announcement_signed_by(announcement, from));
        let address =
            announcement.map(|announcement| announcement.address).or_else(|| self.peers.address(from.claimed_id));
        let Some(address) = address else { return };
        let Ok(_guard) = self.split_check_lock.try_lock() else { return };

        // A slow node would block other checks, so this check has a timeout.
        let result = runtime::timeout(CONFIG_SYNC_WAIT, self.fetch_divergence_reason(&address, lineage)).await;
        if let Ok(Ok(Some(fatal))) = result {
            self.halt.halt(fatal);
        }
    }

    /// Returns the sender's address if the sender is not a known member but reports a longer chain. Such a sender is worth asking,
    /// because all members that this node knows may have been replaced while this node was away.
    pub fn address_of_unknown_node_with_longer_chain(&self, from: &PeerCertificate, body: &Bytes) -> Option<String> {
        let request = pb::AcquaintRequest::decode(body.clone()).ok()?;
        let ours = self.peers.lineage().is_some_and(|lineage| request.lineage[..] == lineage.0);
        // A node that runs the pre-recovery check sends `u64::MAX` as a marker. Do not treat that value as a chain length.
        let further = request.links > self.peers.newest_chain().config_count() && request.links < u64::MAX;
        let stranger = self.peers.member(from.claimed_id).is_none() && self.peers.pending_mandate().is_none();

        if !ours || !further || !stranger || request.torn {
            return None;
        }

        let mut announcements = decode_announcements(&request.announcements).into_iter();
        let own = announcements.find(|announcement| announcement.node == from.claimed_id)?;
        Some(own.address)
    }

    /// Fetches configs and addresses from the unknown node at `address`. Accepts only data that can be verified.
    pub async fn sync_from_unknown_node(&self, address: &str) {
        if let Ok(_guard) = self.unknown_node_lock.try_lock() {
            // If this fails, the other node will contact this node again.
            let _ = runtime::timeout(CONFIG_SYNC_WAIT, self.sync_from_address(address)).await;
        }
    }

    /// Returns true if the owner of the certificate has signed the announcement. The owner may be a retired member.
    fn is_announcement_signed_by(&self, announcement: &AddressAnnouncement, from: &PeerCertificate) -> bool {
        let member = self
            .peers
            .member(announcement.node)
            .filter(|member| member.key == from.key && announcement.node == from.claimed_id);
        member.is_some_and(|member| announcement.is_signed_by(&member))
    }

    /// Asks the node at `address` to describe its cluster, which this node does not belong to yet.
    pub async fn discover_cluster(&self, address: &str, lineage: Lineage) -> Result<DiscoveredCluster, PeerCallFailed> {
        let mut report = PeerReport::default();
        let newer_chain = self.fetch_configs_after(address, lineage, ConfigChain::default(), &mut report).await?;
        Ok(DiscoveredCluster {
            newer_chain: newer_chain.ok_or_else(unreadable_reply_error)?,
            announced: report.announced,
        })
    }

    /// Fetches and verifies all configs that follow `base`. `None` if there are none.
    async fn fetch_configs_after(
        &self,
        address: &str,
        lineage: Lineage,
        base: ConfigChain,
        report: &mut PeerReport,
    ) -> Result<Option<NewerChain>, PeerCallFailed> {
        let mut chain = base.clone();
        let mut fetched = Vec::new();

        for _ in 0..PAGES_MAX {
            let first_config = base.config_count() + fetched.len() as u64;
            let PeerReply { from, reply } = self.fetch_config_page(address, lineage, first_config).await?;
            *report = PeerReport { responder: Some(from), announced: decode_announcements(&reply.announcements) };
            if self.is_certificate_of(from.claimed_id, &from) {
                self.peers.set_location(from.claimed_id, reply.location.parse().ok());
            }

            let mut configs = decode_all::<SignedConfig>(&reply.links)?;
            if configs.is_empty() {
                return if self.is_consistent_with_chain(&reply, &base) {
                    Ok(None)
                } else {
                    Err(diverged_chain_error())
                };
            }

            fetched.extend(configs.iter().cloned());
            if chain.signed_genesis().is_none() {
                chain = chain_from_genesis(&reply.founding, configs.remove(0), lineage)?;
            }
            chain = chain.with_configs(configs).ok_or_else(unreadable_reply_error)?;

            if !reply.roster.is_empty() {
                let member_list = MemberList::from_bytes(&reply.roster).map_err(|_| unreadable_reply_error())?;
                let chain = Arc::new(chain.with_member_list(member_list).ok_or_else(unreadable_reply_error)?);
                // A node that rehearses a restore may have begun the same generation as this node, or the next generation. This node
                // must not halt because of a rehearsal.
                if chain.is_rehearsal() {
                    return Err(PeerCallFailed::Refused(REHEARSAL.into()));
                }

                let mut configs = self.configs_in_range(0, base.config_count());
                configs.extend(fetched);
                return Ok(Some(NewerChain { chain, configs }));
            }
        }

        Err(unreadable_reply_error())
    }

    /// Returns false if the length, head or generation that the other node reports for its chain contradicts `base`.
    fn is_consistent_with_chain(&self, reply: &pb::AcquaintReply, base: &ConfigChain) -> bool {
        // There is nothing to compare if the other node has no configs (length 0), or has a longer chain. If only a part of a longer
        // chain has arrived, the chain is requested again.
        let Some(last) = reply.length.checked_sub(1).filter(|_| reply.length <= base.config_count()) else {
            return true;
        };

        let own = self.configs_in_range(last, reply.length).pop();
        let same = own.is_none_or(|signed_config| sha256(&[&signed_config.to_bytes()]).0[..] == reply.head[..]);
        same && reply.generation <= base.generation()
    }

    async fn fetch_config_page(
        &self,
        address: &str,
        lineage: Lineage,
        first_config: u64,
    ) -> Result<PeerReply<pb::AcquaintReply>, PeerCallFailed> {
        let announcements = self.encode_announcements();
        let request =
            pb::AcquaintRequest { lineage: lineage.0.to_vec().into(), links: first_config, announcements, torn: false };
        self.peers.call_without_envelope(address, FrameKind::Discovery, &request, ANSWER_WAIT).await
    }

    fn encode_announcements(&self) -> Vec<Bytes> {
        let announcements = self.peers.active_member_announcements();
        announcements.iter().map(|announcement| announcement.to_bytes().into()).collect()
    }

    /// Switches to a verified chain. Also stores the chain if the records do not hold a chain yet.
    async fn adopt_chain(&self, newer_chain: NewerChain) -> Result<(), PeerCallFailed> {
        if self.shared_state.view.read().0.chain.newest_config().is_none() {
            self.files.store_chain(&newer_chain).await.map_err(|failed| {
                self.halt.halt(FatalError::Disk(failed));
                PeerCallFailed::Unreachable
            })?;
        }
        self.peers.set_chain_if_newer(newer_chain);
        Ok(())
    }

    /// Halts this node if the member list says that it is retired, because other nodes refuse the frames of a retired node.
    fn halt_if_retired(&self) {
        let own = self.peers.member(self.peers.own_node_id());
        if own.is_some_and(|member| member.role == MemberRole::Retired) {
            self.halt.halt(FatalError::Retired);
        }
    }

    /// Answers a discovery request from any sender. This is safe because the answer contains no secret and can be verified on its own.
    pub fn handle_discovery_request(&self, body: Bytes) -> Result<Bytes, FrameRejection> {
        if body.len() > FRAME_BYTES_MAX {
            return Err(FrameRejection::Unreadable);
        }
        let request = pb::AcquaintRequest::decode(body).map_err(|_| FrameRejection::Unreadable)?;
        let lineage = self.peers.lineage().ok_or(FrameRejection::NotInitialized)?;
        if request.lineage[..] != lineage.0 {
            return Err(FrameRejection::OtherCluster);
        }

        for announcement in decode_announcements(&request.announcements) {
            self.peers.store_announcement_if_from_member(announcement);
        }

        let NodeStanding { chain, mandated, log_end } = self.own_standing();
        let sighting = self.last_heard_leader();

        let page_end = chain.config_count().min(request.links.saturating_add(CONFIGS_PER_PAGE));
        let configs = self.configs_in_range(request.links, page_end);
        let whole = request.links + configs.len() as u64 >= chain.config_count();
        let first = request.links == 0 && !configs.is_empty();

        let bytes = |value: Option<Vec<u8>>| value.unwrap_or_default().into();
        let reply = pb::AcquaintReply {
            founding: bytes(chain.signed_genesis().filter(|_| first).map(Canonical::to_bytes)),
            roster: bytes(chain.member_list().filter(|_| whole && !configs.is_empty()).map(Canonical::to_bytes)),
            links: configs.iter().map(|signed_config| signed_config.to_bytes().into()).collect(),
            announcements: self.encode_announcements(),
            generation: chain.generation(),
            length: chain.config_count(),
            head: bytes(chain.newest_config_digest().map(|head| head.0.to_vec())),
            mandated,
            last_log_term: log_end.term,
            last_log_leader: log_end.leader,
            last_log_index: log_end.index,
            location: self
                .peers
                .location(self.peers.own_node_id())
                .map_or_else(String::new, |location| location.to_string()),
            leader: sighting.leader,
            leader_ms_ago: sighting.ms_ago,
            committed_index: self.leaders.committed_index(),
        };
        Ok(reply.encode_to_vec().into())
    }

    pub(crate) fn own_standing(&self) -> NodeStanding {
        let mandated = self.peers.pending_mandate().map_or(0, |signed| signed.mandate.generation);
        let chain = self.peers.newest_chain();
        let log_end = match self.log.last_log_id() {
            Some(last) => log_id_to_header_form(&last),
            None => SnapshotLogId { term: 0, leader: 0, index: 0 },
        };

        NodeStanding { chain, mandated, log_end }
    }

    pub(crate) fn last_heard_leader(&self) -> LeaderSighting {
        if self.raft.is_leader() {
            return LeaderSighting { leader: self.peers.own_node_id().0, ms_ago: 0 };
        }

        let heard = self.leaders.last_heard();
        let age = runtime::now() - heard.at;
        LeaderSighting {
            leader: heard.leader.map_or(0, |node| node.0),
            ms_ago: age.as_millis().try_into().unwrap_or(u64::MAX),
        }
    }

    /// Returns a proof of the newest cluster config that this node has verified.
    pub fn cluster_proof(&self) -> Option<ClusterProof> {
        let chain = self.peers.newest_chain();
        let signed_genesis = chain.signed_genesis()?.clone();
        let member_list = chain.member_list()?.clone();

        let configs = self.configs_in_range(0, chain.config_count());
        let audit_heads = self.audit_heads(&member_list);
        if configs.len() as u64 != chain.config_count() {
            return None;
        }

        Some(ClusterProof { signed_genesis, configs, member_list, audit_heads })
    }

    /// Audit log heads of all present members.
    fn audit_heads(&self, member_list: &MemberList) -> Vec<SignedHead> {
        let view: LedgerView = self.shared_state.view.read().clone();
        let head = |node: NodeId| view.record(&RecordKey::from_number(Table::AuditHead, node.0));

        let all = member_list.voters_and_learners().into_iter().filter_map(head);
        all.filter_map(|record| SignedHead::from_bytes(&record.value).ok()).collect()
    }

    /// Returns configs `from..to`, from the records or from a newer verified chain from peers. Empty if any config in the range is
    /// missing.
    fn configs_in_range(&self, from: u64, to: u64) -> Vec<SignedConfig> {
        if let Some(newer_chain) = self.peers.chain_if_newer_than_records() {
            let range = usize::try_from(from).ok().zip(usize::try_from(to).ok());
            return range.and_then(|(from, to)| newer_chain.configs.get(from..to)).unwrap_or_default().to_vec();
        }

        let view: LedgerView = self.shared_state.view.read().clone();
        let read = |number| {
            let record = view.record(&RecordKey::from_number(Table::ClusterConfig, number))?;
            SignedConfig::from_bytes(&record.value).ok()
        };
        (from..to).map(read).collect::<Option<Vec<_>>>().unwrap_or_default()
    }
}

/// Returns the announcements that can be decoded. Their signatures are checked later, against the member list.
fn decode_announcements(encoded: &[Bytes]) -> Vec<AddressAnnouncement> {
    encoded.iter().take(ACTIVE_MEMBERS_MAX).filter_map(|bytes| AddressAnnouncement::from_bytes(bytes).ok()).collect()
}

/// Builds a chain that contains only the first config. Fails unless `signed_genesis` is the genesis of `lineage`.
fn chain_from_genesis(
    signed_genesis: &[u8],
    first: SignedConfig,
    lineage: Lineage,
) -> Result<ConfigChain, PeerCallFailed> {
    let signed_genesis = SignedGenesis::from_bytes(signed_genesis).map_err(|_| unreadable_reply_error())?;
    let ours = compute_lineage(&signed_genesis.genesis) == lineage;
    ConfigChain::from_genesis(signed_genesis, first).filter(|_| ours).ok_or_else(unreadable_reply_error)
}

fn decode_all<T: Canonical>(values: &[Bytes]) -> Result<Vec<T>, PeerCallFailed> {
    values.iter().map(|bytes| T::from_bytes(bytes).map_err(|_| unreadable_reply_error())).collect()
}

/// Compares this node's chain with another verified chain, and returns why this node must halt. Returns `None` if this node's chain is
/// a prefix of the other chain, because then the chains have not diverged.
pub(crate) fn divergence_reason(node: NodeId, own: &ConfigChain, theirs: &NewerChain) -> Option<FatalError> {
    if let Some(generation) = own.first_forked_generation(&theirs.chain) {
        return Some(FatalError::SplitBrain { generation });
    }

    let last = own.config_count().checked_sub(1).and_then(|last| theirs.configs.get(usize::try_from(last).ok()?));
    let within = last.map(|signed_config| sha256(&[&signed_config.to_bytes()])) == own.newest_config_digest();
    if within || theirs.chain.generation() <= own.generation() {
        return None;
    }

    let mut mandates = theirs.configs.iter().filter_map(|signed_config| signed_config.config.mandate.as_ref());
    let next_mandate = mandates.find(|signed| signed.mandate.generation == own.generation() + 1);
    // The custodians signed with shares that are older than the newest shares that this node knows. Either the survivor did not know
    // of the new shares, or an attacker has copied old shares and a state from the same period.
    if next_mandate.is_some_and(|signed| signed.custodians.epoch < own.share_epoch()) {
        return Some(FatalError::Forked { generation: own.generation() + 1 });
    }

    let member = theirs.chain.member_list().and_then(|member_list| member_list.member(node));
    // This node has been left behind unless it is the survivor. That holds even if it was listed to stay, because it has followed
    // other nodes since the recovery. If this node is the survivor, then a copy of this node has also continued the cluster.
    let is_survivor = next_mandate.is_some_and(|signed| signed.mandate.survivor.node == node);
    let left = !is_survivor || member.is_none_or(|member| member.role == MemberRole::Retired);
    Some(if left { FatalError::Retired } else { FatalError::SplitBrain { generation: theirs.chain.generation() } })
}

const REHEARSAL: &str = "the other node only rehearses a restore";

fn diverged_chain_error() -> PeerCallFailed {
    PeerCallFailed::Refused("its config chain is not part of this node's chain".into())
}

fn unreadable_reply_error() -> PeerCallFailed {
    PeerCallFailed::Refused(FrameRejection::Unreadable.to_string())
}
