//! Nodes tell each other who the members are and where they listen. A node that was away, or has just joined, learns the config chain
//! from any node that it can reach: the chain proves itself from the pinned lineage on.

use crate::leaders::Leaders;
use crate::machine::{ConfigChain, lineage_of};
use crate::node_files::NodeFiles;
use crate::peers::{Ahead, Peers, Turned};
use crate::raft::Raft;
use crate::raft::log::Log;
use crate::raft::snapshot::place_of;
use crate::raft::store::SharedState;
use crate::{Fatal, Halt, LedgerView, Proof};
use bytes::Bytes;
use claviger_core::address::Announcement;
use claviger_core::audit::SignedHead;
use claviger_core::cluster_config::SignedConfig;
use claviger_core::codec::Canonical;
use claviger_core::crypto::sha256;
use claviger_core::member_list::{MemberList, PRESENT_MAX, Role, SignedGenesis};
use claviger_core::name::{Lineage, NodeId};
use claviger_core::record::{RecordKey, Table, View};
use claviger_core::snapshot::LogPlace;
use claviger_env::network::{CallFailed, FRAME_BYTES_MAX, FrameKind, PeerCertificate};
use claviger_env::runtime;
use claviger_proto::peer::v1 as pb;
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How often this node asks one of the others.
const ASK_EACH: Duration = Duration::from_secs(1);
/// Longest wait for an answer.
pub(crate) const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// Longest time for learning from one node, however many configs it sends.
const ASK_WAIT: Duration = Duration::from_secs(60);
/// Maximum number of configs in one answer.
const LINKS_AT_ONCE: u64 = 256;
/// Maximum number of answers that are requested in a row: enough for a million configs.
const PAGES_MAX: usize = 4_096;

pub(crate) struct Discovery {
    pub peers: Arc<Peers>,
    pub shared_state: Arc<SharedState>,
    pub log: Log,
    pub raft: Raft,
    pub leaders: Leaders,
    pub files: Arc<NodeFiles>,
    pub halt: Halt,
    /// Held while this node checks the chain of a node that reports a split (`torn`): one check at a time.
    pub looking_back: tokio::sync::Mutex<()>,
    /// Held while this node asks a node that it does not know yet: one at a time.
    pub asking_back: tokio::sync::Mutex<()>,
    /// What the last check before a recovery found.
    pub member_answers: parking_lot::Mutex<Vec<crate::MemberAnswer>>,
}

/// A cluster that this node does not belong to yet, and the addresses of its members.
pub(crate) struct Discovered {
    pub ahead: Ahead,
    pub announced: Vec<Announcement>,
}

/// The node that answered at an address, and the addresses that it reported.
#[derive(Default)]
struct Told {
    by: Option<PeerCertificate>,
    announced: Vec<Announcement>,
}

impl Discovery {
    /// Asks the other nodes in turn.
    pub async fn run(self: Arc<Self>) {
        let mut last = self.peers.node();
        let mut kept = self.peers.worth_keeping();
        let mut silent = BTreeSet::new();
        loop {
            runtime::sleep(ASK_EACH).await;
            if self.peers.lineage().is_none() {
                continue;
            }
            let others = self.peers.neighbours();
            let next = others.range(NodeId(last.0 + 1)..).next().or(others.first()).copied();
            let Some(next) = next else { continue };
            last = next;
            // A node that cannot be reached is asked again in its turn.
            let answer = self.ask(next).await;
            self.log_silence(&mut silent, next, &answer);
            self.keep_announced(&mut kept).await;
        }
    }

    /// Logs once that a member does not answer, and once that it does again.
    fn log_silence(&self, silent: &mut BTreeSet<NodeId>, node: NodeId, answer: &Result<(), CallFailed>) {
        if !self.peers.members().contains(&node) {
            silent.remove(&node);
        } else if matches!(answer, Ok(()) | Err(CallFailed::Refused(_))) {
            if silent.remove(&node) {
                tracing::info!(node = node.0, "the node answers again");
            }
        } else if silent.insert(node) {
            tracing::warn!(node = node.0, "the node does not answer: it is down or cannot be reached");
        }
    }

    /// Stores the addresses of the other nodes when they have changed, for a start at which no node reports them.
    async fn keep_announced(&self, kept: &mut Vec<Announcement>) {
        let announced = self.peers.worth_keeping();
        if announced == *kept {
            return;
        }
        if let Err(failed) = self.files.keep_announced(&announced).await {
            self.halt.halt(Fatal::Disk(failed));
        }
        *kept = announced;
    }

    /// Learns from one node what this node does not know yet.
    pub async fn ask(&self, to: NodeId) -> Result<(), CallFailed> {
        runtime::timeout(ASK_WAIT, self.ask_at_leisure(to)).await.unwrap_or(Err(CallFailed::Late))
    }

    /// Asks at the announced address. If that node does not answer there, also asks at the configured one: when a whole cluster has moved, all
    /// earlier announcements are outdated.
    async fn ask_at_leisure(&self, to: NodeId) -> Result<(), CallFailed> {
        let mut came = Err(CallFailed::Unreachable);
        for address in self.peers.places(to) {
            let learnt = self.learn_at(&address).await;
            let found = learnt.as_ref().is_ok_and(|by| by.as_ref().is_some_and(|by| self.is_it(to, by)));
            came = came.or(learnt.map(drop));
            if found {
                break;
            }
        }
        came
    }

    /// True if the certificate belongs to `node`. The key counts too, once a member list names it.
    fn is_it(&self, node: NodeId, by: &PeerCertificate) -> bool {
        by.claims == node && self.peers.member(node).is_none_or(|line| line.key == by.key)
    }

    /// Learns from the node that listens at `address`, and returns its certificate.
    async fn learn_at(&self, address: &str) -> Result<Option<PeerCertificate>, CallFailed> {
        let lineage = self.peers.lineage().ok_or(CallFailed::Unreachable)?;
        if self.peers.is_rehearsal() {
            return self.end_rehearsal(address, lineage).await;
        }
        let base = (*self.peers.chain()).clone();
        let mut told = Told::default();
        match self.gather(address, lineage, base, &mut told).await {
            Ok(Some(ahead)) => self.believe(ahead).await?,
            Ok(None) => (),
            Err(failed @ CallFailed::Refused(_)) => {
                self.unless_parted(address, lineage).await?;
                return Err(failed);
            }
            Err(failed) => return Err(failed),
        }
        told.announced.into_iter().for_each(|said| self.peers.handle_address(said));
        self.unless_retired();
        Ok(told.by)
    }

    /// A node that rehearses a restore must halt when it reaches the original cluster.
    async fn end_rehearsal(&self, address: &str, lineage: Lineage) -> Result<Option<PeerCertificate>, CallFailed> {
        let found = self.living_at(address.to_owned(), lineage).await.ok_or(CallFailed::Unreachable)?;
        self.halt.halt(Fatal::Rehearsal);
        Ok(Some(found))
    }

    /// Called when the other node's chain does not continue this one. Custodians may have begun a later generation without this node: then it
    /// is retired, like all nodes except the survivor and those that stayed with it. Or they have begun one generation twice, and an operator
    /// must choose a cluster: then this node tells the other one before it halts.
    async fn unless_parted(&self, address: &str, lineage: Lineage) -> Result<(), CallFailed> {
        let Some(fatal) = self.parted_from(address, lineage).await? else { return Ok(()) };
        if matches!(fatal, Fatal::Torn { .. }) {
            self.tell_torn(address, lineage).await;
        }
        self.halt.halt(fatal);
        Ok(())
    }

    /// Why this node cannot continue beside the chain that the node at `address` proves. `None` if it can.
    async fn parted_from(&self, address: &str, lineage: Lineage) -> Result<Option<Fatal>, CallFailed> {
        let mut told = Told::default();
        let other = self.gather(address, lineage, ConfigChain::default(), &mut told).await?;
        Ok(other.and_then(|theirs| parted(self.peers.node(), &self.peers.chain(), &theirs)))
    }

    /// Asks the other node to check this node's chain. This node halts whether that succeeds or not.
    async fn tell_torn(&self, address: &str, lineage: Lineage) {
        let announcements = self.peers.announcements().iter().map(|said| said.to_bytes().into()).collect();
        let links = self.peers.chain().length();
        let request = pb::AcquaintRequest { lineage: lineage.0.to_vec().into(), links, announcements, torn: true };
        let told: Result<(_, pb::AcquaintReply), _> =
            self.peers.call_plain(address, FrameKind::Discovery, &request, ANSWER_WAIT).await;
        if let Err(failed) = told {
            tracing::warn!(%failed, address, "the other node that continues alone could not be told about this one");
        }
    }

    /// Checks the chain of a node that reports a split (`torn`). Only what that chain proves counts.
    pub async fn look_back(&self, from: &PeerCertificate, body: &Bytes) {
        let Ok(request) = pb::AcquaintRequest::decode(body.clone()) else { return };
        let Some(lineage) = self.peers.lineage().filter(|ours| request.torn && request.lineage[..] == ours.0) else {
            return;
        };
        let said = announcements(&request.announcements).into_iter().find(|said| self.is_of(said, from));
        let address = said.map(|said| said.address).or_else(|| self.peers.address(from.claims));
        let Some((address, _turn)) = address.zip(self.looking_back.try_lock().ok()) else { return };
        // A slow node blocks other checks meanwhile, so there is a limit.
        let looked = runtime::timeout(ASK_WAIT, self.parted_from(&address, lineage)).await;
        if let Ok(Ok(Some(fatal))) = looked {
            self.halt.halt(fatal);
        }
    }

    /// The address of a sender that is no known member but reports a longer chain. It is worth asking, because all members that this node knows
    /// may have been replaced while it was away.
    pub fn stranger_ahead(&self, from: &PeerCertificate, body: &Bytes) -> Option<String> {
        let request = pb::AcquaintRequest::decode(body.clone()).ok()?;
        let ours = self.peers.lineage().is_some_and(|lineage| request.lineage[..] == lineage.0);
        // A recovery check sends `u64::MAX`, which is not the length of a chain.
        let further = request.links > self.peers.chain().length() && request.links < u64::MAX;
        let stranger = self.peers.member(from.claims).is_none() && self.peers.recovery_grant().is_none();
        let said = announcements(&request.announcements).into_iter().find(|said| said.node == from.claims);
        said.filter(|_| ours && further && stranger && !request.torn).map(|said| said.address)
    }

    /// Learns from the node at `address`. Only what it proves counts.
    pub async fn ask_back(&self, address: &str) {
        if let Ok(_turn) = self.asking_back.try_lock() {
            // If this fails, the other node reports itself again.
            let _ = runtime::timeout(ASK_WAIT, self.learn_at(address)).await;
        }
    }

    /// True if the owner of this certificate has signed the announcement. It may be a retired member.
    fn is_of(&self, said: &Announcement, from: &PeerCertificate) -> bool {
        let line = self.peers.member(said.node).filter(|line| line.key == from.key && said.node == from.claims);
        line.is_some_and(|line| said.is_by(&line))
    }

    /// Learns about a cluster that this node does not belong to yet, from the node at `address`.
    pub async fn meet(&self, address: &str, lineage: Lineage) -> Result<Discovered, CallFailed> {
        let mut told = Told::default();
        let ahead = self.gather(address, lineage, ConfigChain::default(), &mut told).await?;
        Ok(Discovered { ahead: ahead.ok_or_else(unreadable)?, announced: told.announced })
    }

    /// Fetches and verifies all configs that follow `base`. `None` if there are none.
    async fn gather(
        &self,
        address: &str,
        lineage: Lineage,
        base: ConfigChain,
        told: &mut Told,
    ) -> Result<Option<Ahead>, CallFailed> {
        let (mut chain, mut came) = (base.clone(), Vec::new());
        for _ in 0..PAGES_MAX {
            let (from, reply) = self.page(address, lineage, base.length() + came.len() as u64).await?;
            *told = Told { by: Some(from), announced: announcements(&reply.announcements) };
            if self.is_it(from.claims, &from) {
                self.peers.locate(from.claims, reply.location.parse().ok());
            }
            let mut links = read_all::<SignedConfig>(&reply.links)?;
            if links.is_empty() {
                return if self.is_ours(&reply, &base) { Ok(None) } else { Err(no_part()) };
            }
            came.extend(links.iter().cloned());
            if chain.signed_genesis().is_none() {
                chain = begun(&reply.founding, links.remove(0), lineage)?;
            }
            chain = chain.longer(links).ok_or_else(unreadable)?;
            if !reply.roster.is_empty() {
                let roster = MemberList::from_bytes(&reply.roster).map_err(|_| unreadable())?;
                let chain = Arc::new(chain.named(roster).ok_or_else(unreadable)?);
                // A rehearsal may have begun this node's generation, or the next one. That is no reason to halt.
                if chain.is_rehearsal() {
                    return Err(CallFailed::Refused(REHEARSAL.into()));
                }
                let mut links = self.links(0, base.length());
                links.extend(came);
                return Ok(Some(Ahead { chain, links }));
            }
        }
        Err(unreadable())
    }

    /// True unless the other node's chain contradicts `base`, by the length, head and generation that it reports.
    fn is_ours(&self, reply: &pb::AcquaintReply, base: &ConfigChain) -> bool {
        // A node without configs reports length 0. If only a part of a longer chain arrived, it is requested again.
        let Some(last) = reply.length.checked_sub(1).filter(|_| reply.length <= base.length()) else { return true };
        let own = self.links(last, reply.length).pop();
        let same = own.is_none_or(|link| sha256(&[&link.to_bytes()]).0[..] == reply.head[..]);
        same && reply.generation <= base.generation()
    }

    async fn page(
        &self,
        address: &str,
        lineage: Lineage,
        links: u64,
    ) -> Result<(PeerCertificate, pb::AcquaintReply), CallFailed> {
        let announcements = self.peers.announcements().iter().map(|said| said.to_bytes().into()).collect();
        let request = pb::AcquaintRequest { lineage: lineage.0.to_vec().into(), links, announcements, torn: false };
        self.peers.call_plain(address, FrameKind::Discovery, &request, ANSWER_WAIT).await
    }

    /// Uses a verified chain from now on, and stores it if the records do not hold one yet.
    async fn believe(&self, ahead: Ahead) -> Result<(), CallFailed> {
        if self.shared_state.view.read().0.chain.head().is_none() {
            self.files.keep_chain(&ahead).await.map_err(|failed| {
                self.halt.halt(Fatal::Disk(failed));
                CallFailed::Unreachable
            })?;
        }
        self.peers.run_ahead(ahead);
        Ok(())
    }

    /// Halts this node if the member list says that it is retired: other nodes refuse its frames.
    fn unless_retired(&self) {
        let own = self.peers.member(self.peers.node());
        if own.is_some_and(|line| line.role == Role::Retired) {
            self.halt.halt(Fatal::Retired);
        }
    }

    /// Answers every sender: the answer proves itself and contains no secret.
    pub fn handle(&self, body: Bytes) -> Result<Bytes, Turned> {
        if body.len() > FRAME_BYTES_MAX {
            return Err(Turned::Unreadable);
        }
        let request = pb::AcquaintRequest::decode(body).map_err(|_| Turned::Unreadable)?;
        let lineage = self.peers.lineage().ok_or(Turned::NotInitialized)?;
        if request.lineage[..] != lineage.0 {
            return Err(Turned::OtherCluster);
        }
        announcements(&request.announcements).into_iter().for_each(|said| self.peers.handle_address(said));
        let (chain, mandated, end) = self.stands();
        let (leader, leader_ms_ago) = self.leader();
        let links = self.links(request.links, chain.length().min(request.links.saturating_add(LINKS_AT_ONCE)));
        let whole = request.links + links.len() as u64 >= chain.length();
        let first = request.links == 0 && !links.is_empty();
        let bytes = |value: Option<Vec<u8>>| value.unwrap_or_default().into();
        let reply = pb::AcquaintReply {
            founding: bytes(chain.signed_genesis().filter(|_| first).map(Canonical::to_bytes)),
            roster: bytes(chain.roster().filter(|_| whole && !links.is_empty()).map(Canonical::to_bytes)),
            links: links.iter().map(|link| link.to_bytes().into()).collect(),
            announcements: self.peers.announcements().iter().map(|said| said.to_bytes().into()).collect(),
            generation: chain.generation(),
            length: chain.length(),
            head: bytes(chain.head_digest().map(|head| head.0.to_vec())),
            mandated,
            last_log_term: end.term,
            last_log_leader: end.leader,
            last_log_index: end.index,
            location: self.peers.location(self.peers.node()).map_or_else(String::new, |location| location.to_string()),
            leader,
            leader_ms_ago,
            committed_index: self.leaders.committed(),
        };
        Ok(reply.encode_to_vec().into())
    }

    /// This node's config chain, the generation that it has a mandate for but has not begun (or 0), and the end of its
    /// log.
    pub(crate) fn stands(&self) -> (Arc<ConfigChain>, u64, LogPlace) {
        let nothing = LogPlace { term: 0, leader: 0, index: 0 };
        let mandated = self.peers.recovery_grant().map_or(0, |signed| signed.mandate.generation);
        (self.peers.chain(), mandated, self.log.last().as_ref().map_or(nothing, place_of))
    }

    /// The leader that this node heard last, and how many milliseconds ago. The node itself while it leads. Node 0 if it has heard none since
    /// its start.
    pub(crate) fn leader(&self) -> (u64, u64) {
        if self.raft.is_leader() {
            return (self.peers.node().0, 0);
        }
        let (leader, ago) = self.leaders.last();
        (leader.map_or(0, |node| node.0), ago.as_millis().try_into().unwrap_or(u64::MAX))
    }

    /// Proves the cluster's config, as far as this node has verified it.
    pub fn proof(&self) -> Option<Proof> {
        let chain = self.peers.chain();
        let (founding, roster) = (chain.signed_genesis()?.clone(), chain.roster()?.clone());
        let links = self.links(0, chain.length());
        let audit_heads = self.audit_heads(&roster);
        (links.len() as u64 == chain.length()).then_some(Proof { founding, links, roster, audit_heads })
    }

    /// Audit log heads of all present members.
    fn audit_heads(&self, roster: &MemberList) -> Vec<SignedHead> {
        let view: LedgerView = self.shared_state.view.read().clone();
        let head = |node: NodeId| view.record(&RecordKey::numbered(Table::AuditHead, node.0));
        let all = roster.present().into_iter().filter_map(head);
        all.filter_map(|record| SignedHead::from_bytes(&record.value).ok()).collect()
    }

    /// Configs `from..to`, from the records or from a newer chain that peers have proven. Empty if there are not so many.
    fn links(&self, from: u64, to: u64) -> Vec<SignedConfig> {
        if let Some(ahead) = self.peers.ahead() {
            let range = usize::try_from(from).ok().zip(usize::try_from(to).ok());
            return range.and_then(|(from, to)| ahead.links.get(from..to)).unwrap_or_default().to_vec();
        }
        let view: LedgerView = self.shared_state.view.read().clone();
        let read = |number| {
            let record = view.record(&RecordKey::numbered(Table::ClusterConfig, number))?;
            SignedConfig::from_bytes(&record.value).ok()
        };
        (from..to).map(read).collect::<Option<Vec<_>>>().unwrap_or_default()
    }
}

/// Announcements that can be decoded. Their signatures are checked later, against the member list.
fn announcements(said: &[Bytes]) -> Vec<Announcement> {
    said.iter().take(PRESENT_MAX).filter_map(|bytes| Announcement::from_bytes(bytes).ok()).collect()
}

/// A chain of one config. Fails unless `signed_genesis` is the genesis of `lineage`.
fn begun(founding: &[u8], first: SignedConfig, lineage: Lineage) -> Result<ConfigChain, CallFailed> {
    let founding = SignedGenesis::from_bytes(founding).map_err(|_| unreadable())?;
    let ours = lineage_of(&founding.genesis) == lineage;
    ConfigChain::begin(founding, first).filter(|_| ours).ok_or_else(unreadable)
}

fn read_all<T: Canonical>(values: &[Bytes]) -> Result<Vec<T>, CallFailed> {
    values.iter().map(|bytes| T::from_bytes(bytes).map_err(|_| unreadable())).collect()
}

/// Why a node cannot continue beside another verified chain. `None` if its own chain is a part of the other one: then the refusal had
/// another reason.
pub(crate) fn parted(node: NodeId, own: &ConfigChain, theirs: &Ahead) -> Option<Fatal> {
    if let Some(generation) = own.torn_from(&theirs.chain) {
        return Some(Fatal::Torn { generation });
    }
    let last = own.length().checked_sub(1).and_then(|last| theirs.links.get(usize::try_from(last).ok()?));
    let within = last.map(|link| sha256(&[&link.to_bytes()])) == own.head_digest();
    if within || theirs.chain.generation() <= own.generation() {
        return None;
    }
    let mut mandates = theirs.links.iter().filter_map(|link| link.header.mandate.as_ref());
    let begun = mandates.find(|signed| signed.mandate.generation == own.generation() + 1);
    // The custodians have signed with older shares than those that this node knows. Either the survivor had not heard of the new shares, or
    // an attacker has copied old shares and a state from their time.
    if begun.is_some_and(|signed| signed.custodians.epoch < own.share_epoch()) {
        return Some(Fatal::Forked { generation: own.generation() + 1 });
    }
    let line = theirs.chain.roster().and_then(|roster| roster.member(node));
    // Every node except the survivor has been left behind, even one that was listed to stay but has followed other nodes since. If this node is
    // the survivor, a copy of it has continued too.
    let is_survivor = begun.is_some_and(|signed| signed.mandate.survivor.node == node);
    let left = !is_survivor || line.is_none_or(|line| line.role == Role::Retired);
    Some(if left { Fatal::Retired } else { Fatal::Torn { generation: theirs.chain.generation() } })
}

const REHEARSAL: &str = "the other node only rehearses a restore";

fn no_part() -> CallFailed {
    CallFailed::Refused("its header chain is not part of this node's chain".into())
}

fn unreadable() -> CallFailed {
    CallFailed::Refused(Turned::Unreadable.to_string())
}
