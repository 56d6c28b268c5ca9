//! Transfers the root key from an open node to peers that prove their identity.

use super::Unsealer;
use crate::seal::MISSED_ROOT_RETRY_WINDOW;
use crate::service::ReadOptions;
use crate::service::peer_calls::{ANSWER_WAIT, decode_body, to_wire_ms};
use crate::task::spawn_detached;
use bytes::Bytes;
use claviger_core::audit::OpenedBy;
use claviger_core::cluster::member_list::{Member, MemberRole};
use claviger_core::codec::Canonical;
use claviger_core::crypto::kem::{KemPublic, KemSecret};
use claviger_core::custody::key_slot::RootKey;
use claviger_core::custody::key_transport::{self, OneTimeKey};
use claviger_core::mutation;
use claviger_core::name::{Lineage, NodeId, Signature};
use claviger_core::secret::Secret32;
use claviger_env::network::FrameKind;
use claviger_env::{entropy, runtime};
use claviger_proto::peer::v1 as peer;
use claviger_proto::peer::v1::{root_request, root_response};
use prost::Message;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Number of attempts to send a peer the root key while the caller who offered the last share waits for an answer.
const ATTEMPTS: u32 = 3;
/// How long this node keeps retrying to send the root key after a ceremony. A peer that has just joined, or was unreachable, is usually
/// found within seconds.
pub(super) const TRANSFER_RETRY_WINDOW: Duration = Duration::from_secs(30);
/// Shares that were offered up to this long before a node started may still open it. This allows for clock differences and network delay.
const START_GRACE: Duration = Duration::from_secs(3);
/// Longest wait for a peer's one-time key. It is also a safety margin: shares open a node only if they were offered at least this long
/// after its last seal.
pub(super) const HELLO_WAIT: Duration = Duration::from_secs(2);
/// How long a custodian's call waits for a member that has not responded for several seconds. After that, the attempts continue in the
/// background.
const SILENT_MEMBER_WAIT: Duration = Duration::from_millis(750);
/// Pause between two attempts. It grows up to [`RETRY_DELAY_MAX`].
const RETRY_DELAY: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
const CUT_OFF_RETRY_DELAY: Duration = Duration::from_millis(50);

/// An unused one-time key that this node has signed for a peer. Only the newest key for each peer is valid.
pub struct PendingTransfer {
    key: OneTimeKey,
    secret: KemSecret,
    /// The age of the shares that opened the sending node.
    share_age: ShareAge,
    /// This node's seal count. It is read before the node checks that it may open, or before it asks a peer to open it.
    seal_count: u64,
    /// True if this node asked for the root key.
    requested: bool,
}

/// When the first and the last share of a set were offered. The times are stored as ages at `moment` on this node's monotonic clock,
/// because that clock may have started after the shares were offered.
#[derive(Clone, Copy)]
pub struct ShareAge {
    first: Duration,
    last: Duration,
    moment: Duration,
}

impl ShareAge {
    /// The share age of a node that was opened by an HSM, without shares. A root key from such a node cannot open a peer that an operator
    /// has sealed, or a peer that has started since.
    pub const NEVER: ShareAge = ShareAge { first: Duration::MAX, last: Duration::MAX, moment: Duration::ZERO };

    /// Returns the age of a set of shares that were all offered at `moment`.
    pub fn offered_at(moment: Duration) -> Self {
        ShareAge { first: Duration::ZERO, last: Duration::ZERO, moment }
    }

    /// Returns the age after one more share is added. For a share that another host forwarded, `passed_on` is the age that the other
    /// host reports. A forwarded share is accepted only after a custodian has offered a share on this node.
    pub(super) fn with_added_share(
        before: Option<ShareAge>,
        passed_on: Option<Duration>,
        now: Duration,
    ) -> Option<ShareAge> {
        let first =
            before.map_or(Duration::ZERO, |before| before.first_share_age(now)).max(passed_on.unwrap_or_default());
        let last = if passed_on.is_some() { before?.last_share_age(now) } else { Duration::ZERO };
        Some(ShareAge { first, last, moment: now })
    }

    /// Returns the age of the first share. These shares do not open a node that was sealed after the first share was offered.
    pub(super) fn first_share_age(self, now: Duration) -> Duration {
        self.first.saturating_add(now.saturating_sub(self.moment))
    }

    /// Age of the last share.
    pub(super) fn last_share_age(self, now: Duration) -> Duration {
        self.last.saturating_add(now.saturating_sub(self.moment))
    }
}

/// Why a peer receives a root key. The reason determines what the peer must prove first.
#[derive(Clone, Copy)]
pub(super) enum TransferReason<'a> {
    /// Custodians have opened this node, and their shares open every member. There is one exception: if the ceremony was held because
    /// this node had restarted, a member that an operator has sealed stays sealed.
    Ceremony { after_restart: bool },
    /// The peer asked for the root key, and the configuration lets peers open each other.
    PeerRequest,
    /// The next root key, for a peer that is open.
    NextRoot(&'a RootKey),
    /// The current root key, for a peer that was unreachable when this key was introduced.
    MissedRoot,
}

impl TransferReason<'_> {
    /// Returns true if the peer must prove that it had the present root key or an earlier one.
    fn requires_possession_proof(self) -> bool {
        matches!(self, TransferReason::NextRoot(_) | TransferReason::MissedRoot)
    }
}

/// The history of this node's seals since it started. Shares that were offered before the last seal do not open the node again, even if
/// another node sends the root key. A seal-all is recognized by its seal epoch instead.
pub struct SealHistory {
    count: u64,
    /// True if one of the seals was requested, rather than caused by a missing root key or HSM.
    requested: bool,
    last_node_seal: Option<Duration>,
    /// When the node started, or None once it has been opened. The start time matters because seals before a restart are unknown.
    started: Option<Duration>,
    /// When the shares that last opened the node were offered. If there were no such shares, this is the node's start time.
    opening_share_age: ShareAge,
}

impl SealHistory {
    /// Creates the history for a node that starts at `now` on its monotonic clock. `by_hand` is true if an operator sealed the node
    /// before the start, which counts as a seal at `now`.
    pub fn new(now: Duration, by_hand: bool) -> Self {
        SealHistory {
            count: 0,
            requested: false,
            last_node_seal: by_hand.then_some(now),
            started: Some(now),
            opening_share_age: ShareAge::offered_at(now),
        }
    }

    /// Counts a requested seal. `alone` holds the time of the seal if only this node is sealed, not the whole region.
    pub fn record_requested_seal(&mut self, alone: Option<Duration>) {
        self.count += 1;
        self.requested = true;
        self.last_node_seal = alone.or(self.last_node_seal);
    }

    /// Counts a seal caused by a missing root key or HSM.
    pub fn record_automatic_seal(&mut self) {
        self.count += 1;
    }

    /// Notes that a seal was requested while the node was sealed already.
    pub fn record_repeated_seal_request(&mut self) {
        self.requested = true;
    }

    /// Returns true if a seal was requested.
    pub fn was_seal_requested(&self) -> bool {
        self.requested
    }

    /// Records that the node was opened by shares offered after its last seal. Earlier seals no longer matter after that.
    pub fn record_opening(&mut self, by: ShareAge) {
        self.last_node_seal = None;
        self.started = None;
        self.opening_share_age = by;
    }

    /// Returns when the shares that last opened the node were offered, or the node's start time if there were no such shares.
    pub fn opening_share_age(&self) -> ShareAge {
        self.opening_share_age
    }

    pub fn seals_since_start(&self) -> u64 {
        self.count
    }

    /// Returns true if this node was sealed individually after the first of these shares was offered, or if it started well after the
    /// last share was offered.
    pub(super) fn was_sealed_or_started_after_shares(&self, share_age: ShareAge, now: Duration) -> bool {
        let ago = |moment: Duration| now.saturating_sub(moment);
        self.last_node_seal.is_some_and(|last| ago(last) <= share_age.first_share_age(now))
            || self.started.is_some_and(|start| ago(start) + START_GRACE <= share_age.last_share_age(now))
    }
}

impl Unsealer {
    /// Sends the root key to every other member that proves its identity, and returns the members that are open afterwards. For the
    /// remaining members, attempts continue in the background for `retry_window`.
    pub(super) async fn send_root_to_all_members(
        self: &Arc<Self>,
        reason: TransferReason<'static>,
        share_age: ShareAge,
        retry_window: Duration,
    ) -> Vec<NodeId> {
        let until = self.service.env.clock.boottime() + retry_window;

        let given = self.other_members_that_can_open().into_iter().map(|member| async move {
            let node = member.node;
            let unsealer = self.clone();
            let mut giving = runtime::spawn(async move {
                unsealer.send_root_with_retries(&member, share_age, reason).await.unwrap_or_else(|why| {
                    tracing::warn!(node = node.0, why, "another node is not open yet; trying again");
                    spawn_detached(retry_send_root_until(Arc::downgrade(&unsealer), member, reason, share_age, until));
                    false
                })
            });

            loop {
                match runtime::timeout(SILENT_MEMBER_WAIT, &mut giving).await {
                    Ok(open) => return open.is_ok_and(|open| open).then_some(node),
                    Err(_) if self.service.ledger.is_peer_silent(node) => return None,
                    Err(_) => {}
                }
            }
        });

        futures_util::future::join_all(given).await.into_iter().flatten().collect()
    }

    fn other_members_that_can_open(&self) -> Vec<Member> {
        let mut members = self.other_active_members();
        members.retain(may_get_root);
        members
    }

    /// All other members that have not left the cluster.
    pub(crate) fn other_active_members(&self) -> Vec<Member> {
        let members = self.service.ledger.view().member_list().map(|r| r.members.clone()).unwrap_or_default();
        members.into_iter().filter(|m| m.node != self.service.config.node && m.role != MemberRole::Retired).collect()
    }

    /// Gives a peer the present or the next root key, and returns whether the peer has it. Tries a few times, because the peer may be
    /// starting or electing a leader.
    pub(super) async fn send_root_with_retries(
        &self,
        member: &Member,
        share_age: ShareAge,
        reason: TransferReason<'_>,
    ) -> Result<bool, String> {
        if !may_get_root(member) {
            return Ok(false);
        }

        let mut given = self.try_send_root_key_once(member, share_age, reason).await;
        for _ in 1..ATTEMPTS {
            if given.is_ok() {
                break;
            }
            runtime::sleep(RETRY_DELAY).await;
            given = self.try_send_root_key_once(member, share_age, reason).await;
        }
        given
    }

    /// One attempt to give a peer the present or the next root key.
    pub(super) async fn try_send_root_key_once(
        &self,
        member: &Member,
        share_age: ShareAge,
        reason: TransferReason<'_>,
    ) -> Result<bool, String> {
        let (lineage, seal_epoch) = {
            let opened = self.service.seal.unsealed_keys().map_err(|e| e.to_string())?;
            (opened.lineage, opened.seal_epoch)
        };
        let asked_for = matches!(reason, TransferReason::PeerRequest);

        let nonce: [u8; 32] = entropy::draw_fresh(&*self.service.env.entropy).into_bytes();
        let now = self.service.env.clock.boottime();
        let first_age_ms = to_wire_ms(share_age.first_share_age(now));
        let age_ms = to_wire_ms(share_age.last_share_age(now));
        let nonce_bytes = nonce.to_vec().into();
        let after_restart = matches!(reason, TransferReason::Ceremony { after_restart: true });
        let hello = root_request::Step::Hello(peer::Hello {
            nonce: nonce_bytes,
            age_ms,
            asked_for,
            first_age_ms,
            after_restart,
        });
        let root_response::Step::Key(response) =
            self.call_peer_with_root_protocol_step(member, hello, HELLO_WAIT).await?
        else {
            return Err("the peer sent an unexpected response".into());
        };

        let key = verify_one_time_key(&response, lineage, seal_epoch, member, nonce)
            .ok_or("the peer's one-time key does not have the peer's signature")?;
        if reason.requires_possession_proof()
            && !self.service.seal.is_valid_possession_proof(&key, response.root, &response.holding)
        {
            return Err("it has not proved that it held the previous root key".into());
        }

        if matches!(reason, TransferReason::MissedRoot)
            && response.root == self.service.seal.unsealed_keys().map_err(|e| e.to_string())?.root.number()
        {
            // The peer already has the current root key. Stop trying, because further attempts could disturb the transfer of the next
            // root key.
            return Ok(true);
        }

        let sealed = self.encrypt_root_for_member(member, &key, reason)?;
        let give = root_request::Step::Give(peer::Give { sealed_root: sealed.into() });
        if asked_for {
            self.service.audit_root_key_given_to_peer(&member.key).map_err(|e| e.to_string())?;
            self.service.metrics.peers_reopened.inc();
            tracing::warn!(
                node = member.node.0,
                "giving the root key to another node because it asked for it; no custodian takes part"
            );
            self.reopening.record_root_sent(member.node, self.service.env.clock.boottime());
        }

        match self.call_peer_with_root_protocol_step(member, give, ANSWER_WAIT).await? {
            root_response::Step::Opened(response) => Ok(response.open),
            root_response::Step::Key(_)
            | root_response::Step::Unlocked(_)
            | root_response::Step::HsmKeyTested(_)
            | root_response::Step::HsmGenerates(_) => Err("the peer sent an unexpected response".into()),
        }
    }

    /// Returns true if the member still belongs to the cluster with the same key.
    fn is_still_member(&self, member: &Member) -> bool {
        self.other_active_members().iter().any(|there| there.node == member.node && there.key == member.key)
    }

    /// Returns the root key, encrypted for a peer. Fails unless this node is still open in the seal epoch of the peer's one-time key.
    fn encrypt_root_for_member(
        &self,
        member: &Member,
        key: &OneTimeKey,
        reason: TransferReason<'_>,
    ) -> Result<Vec<u8>, String> {
        let opened = self.service.seal.unsealed_keys().map_err(|e| e.to_string())?;
        // Check membership after reading `opened`, so that the member list is at least as new as the root key. A member that left before
        // this root key was introduced is then always refused.
        if !self.is_still_member(member) {
            return Err("it has left the cluster".into());
        }
        if !may_get_root(member) {
            return Err("the peer is a witness".into());
        }
        if opened.seal_epoch != key.seal_epoch {
            return Err("the region was sealed meanwhile".into());
        }

        let root = if let TransferReason::NextRoot(next) = reason { next } else { &opened.root };
        let sealed =
            key_transport::seal_root_to_one_time_key(root, key, &mut entropy::new_drbg(&*self.service.env.entropy));
        sealed.ok_or_else(|| "the peer's one-time key is not a valid public key".into())
    }

    pub(crate) async fn call_peer_with_root_protocol_step(
        &self,
        member: &Member,
        step: root_request::Step,
        wait: Duration,
    ) -> Result<root_response::Step, String> {
        let request = peer::RootRequest { step: Some(step) };
        let result =
            self.service.call_peer::<_, peer::RootResponse>(member.node, FrameKind::Root, &request, wait).await;
        let (from, response) = result.map_err(|e| e.to_string())?;

        if from.key != member.key {
            return Err("the peer's certificate does not belong to the expected member".into());
        }
        response.step.ok_or_else(|| "the peer's answer is empty".into())
    }

    /// Answers a peer's message about the root key.
    pub(crate) async fn handle_root_protocol_step(&self, from: NodeId, body: Bytes) -> Result<Bytes, String> {
        let step = decode_body::<peer::RootRequest>(body)?.step.ok_or("the frame is empty")?;

        let answer = match step {
            root_request::Step::Hello(hello) => {
                root_response::Step::Key(self.issue_one_time_key_for_root_transfer(from, &hello)?)
            }
            root_request::Step::Give(give) => root_response::Step::Opened(peer::Opened {
                open: self.open_with_received_root_or_keep_it(from, &give).await?,
            }),
            root_request::Step::Reopen(peer::Reopen {}) => {
                root_response::Step::Opened(peer::Opened { open: self.unseal_peer_if_another_node_agrees(from).await? })
            }
            root_request::Step::Agree(peer::Agree { node }) => {
                self.agree_that_peer_unseals_node(from, NodeId(node)).await?;
                root_response::Step::Opened(peer::Opened { open: true })
            }
            root_request::Step::Reopened(peer::Reopened { node, open }) => root_response::Step::Opened(peer::Opened {
                open: self.record_reported_peer_unseal_if_agreed(from, NodeId(node), open),
            }),
            root_request::Step::Unlocks(peer::Unlocks {}) => {
                let slots = self.slots_unlockable_by_hsm().await.map_err(|e| e.to_string())?;
                root_response::Step::Unlocked(peer::Unlocked { slots })
            }
            root_request::Step::TestHsmKey(test) => {
                root_response::Step::HsmKeyTested(self.service.answer_hsm_key_test(&test).await)
            }
            root_request::Step::HsmGenerates(notice) => {
                self.service.hsm_findings.note_generation();
                root_response::Step::HsmGenerates(notice)
            }
        };

        Ok(peer::RootResponse { step: Some(answer) }.encode_to_vec().into())
    }

    fn issue_one_time_key_for_root_transfer(
        &self,
        from: NodeId,
        hello: &peer::Hello,
    ) -> Result<peer::OneTimeKey, String> {
        self.refuse_on_witness().map_err(|e| e.to_string())?;

        // Read both values under one lock, so that a later seal is noticed when the root key arrives.
        let (seal_count, open) = {
            let seal_history = self.seal_history.lock();
            (seal_history.seals_since_start(), self.service.seal.is_open())
        };
        let lineage = self.service.ledger.lineage().ok_or("this node belongs to no cluster yet")?;
        let nonce: [u8; 32] = hello.nonce.as_ref().try_into().map_err(|_| "the nonce is not 32 bytes long")?;

        let now = self.service.env.clock.boottime();
        // The sender measured the ages when it sent this message. Add the longest time that the message may have been in transit.
        let age = |ms| Duration::from_millis(ms).saturating_add(HELLO_WAIT);
        let first = age(hello.first_age_ms.max(hello.age_ms));
        let last = age(hello.age_ms);
        let share_age = ShareAge { first, last, moment: now };

        let asked = hello.asked_for.then(|| self.reopening.seal_count_before_request_to(from)).flatten();
        let late =
            !open && asked.is_none() && self.seal_history.lock().was_sealed_or_started_after_shares(share_age, now);
        if late {
            return Err("this node was sealed or started after the custodians offered their shares".into());
        }

        if !open && hello.after_restart && self.auto_unseal.requires_custodians() {
            return Err(
                "an operator has sealed this node, and the custodians offered their shares to open a different node"
                    .into(),
            );
        }

        let secret = KemSecret::from_seed(Secret32::from_fresh(entropy::draw_fresh(&*self.service.env.entropy)));
        let seal_epoch =
            self.service.ledger.view().newest_config().ok_or("this node has not caught up")?.config.seal_epoch;
        let key = OneTimeKey { lineage, to: self.service.config.node, seal_epoch, nonce, public: secret.public_key() };
        let signature = key.sign(&self.service.config.identity);

        let (root, holding) = self
            .service
            .seal
            .prove_root_possession(&key)
            .map_or((0, Vec::new()), |(root, shown)| (root, shown.to_vec()));
        let public = key.public.0.to_vec().into();
        let signature = signature.0.to_vec().into();
        let response = peer::OneTimeKey { public, signature, root, holding: holding.into() };

        let seal_count = asked.unwrap_or(seal_count);
        let requested = asked.is_some();
        self.pending_transfer.lock().insert(from, PendingTransfer { key, secret, share_age, seal_count, requested });
        Ok(response)
    }

    /// Reads the newest records, and opens this node with the root key from a peer. If the node is already open and no cluster config
    /// names this root key yet, keeps the key for later.
    async fn open_with_received_root_or_keep_it(&self, from: NodeId, give: &peer::Give) -> Result<bool, String> {
        let pending_transfer = self.pending_transfer.lock().remove(&from).ok_or("this node expects no root key")?;
        let read_view = self.service.await_read_view(ReadOptions::default()).await.map_err(|e| e.to_string())?;
        let signed_config = read_view.ledger.newest_config().ok_or("this node has not caught up")?;
        if signed_config.config.seal_epoch != pending_transfer.key.seal_epoch {
            return Err("the region was sealed meanwhile".into());
        }

        let root = key_transport::open_root(&give.sealed_root, &pending_transfer.key, &pending_transfer.secret);
        let root =
            root.ok_or("the received root key cannot be decrypted: it was encrypted for a different transfer")?;
        if !pending_transfer.requested
            && root.commitment(&signed_config.config.lineage) == signed_config.config.root_commitment
        {
            self.drop_superseded_ceremony(pending_transfer.share_age);
        }

        self.check_ready_to_open().await.map_err(|e| e.to_string())?;
        if root.number() > signed_config.config.root {
            return Ok(self.service.seal.add_next_root_candidate(from, root));
        }

        let PendingTransfer { seal_count, share_age, requested, .. } = pending_transfer;
        let by = if requested { OpenedBy::Peers } else { OpenedBy::Custodians };
        self.open_unless_sealed_since(root, &read_view.ledger, seal_count, share_age, by).map_err(|e| e.to_string())?;
        Ok(true)
    }
}

fn may_get_root(member: &Member) -> bool {
    !member.disk.is_witness() || mutation!(WitnessOpens)
}

/// Repeats the transfer until the peer has the root key or the time is over.
async fn retry_send_root_until(
    unsealer: Weak<Unsealer>,
    member: Member,
    reason: TransferReason<'static>,
    share_age: ShareAge,
    mut until: Duration,
) {
    let node = member.node.0;
    let mut wait = RETRY_DELAY;
    let holds_lease = |unsealer: Arc<Unsealer>| unsealer.service.find_lease_of(member.node).is_some();
    let may_be_cut_off = matches!(reason, TransferReason::MissedRoot) && unsealer.upgrade().is_some_and(holds_lease);

    loop {
        runtime::sleep(wait).await;
        wait = (wait * 5 / 4).min(RETRY_DELAY_MAX);
        let Some(unsealer) = unsealer.upgrade().filter(|unsealer| unsealer.is_still_member(&member)) else { return };

        // A cut-off learner seals itself as soon as its connection is back, however late that is, and then needs the root key at once. So
        // keep retrying for as long as the learner does not respond.
        if may_be_cut_off && unsealer.service.ledger.is_peer_silent(member.node) {
            until = unsealer.service.boottime() + MISSED_ROOT_RETRY_WINDOW;
            wait = CUT_OFF_RETRY_DELAY;
            continue;
        }

        let late = unsealer.service.env.clock.boottime() > until;
        match unsealer.try_send_root_key_once(&member, share_age, reason).await {
            Ok(_) => return tracing::info!(node, "another node is open now"),
            Err(why) if late => {
                return tracing::warn!(
                    node,
                    why,
                    "another node could not be opened: custodians must offer it their shares"
                );
            }
            Err(_) => {}
        }
    }
}

fn verify_one_time_key(
    response: &peer::OneTimeKey,
    lineage: Lineage,
    seal_epoch: u64,
    member: &Member,
    nonce: [u8; 32],
) -> Option<OneTimeKey> {
    let public = KemPublic::from_bytes(&response.public).ok()?;
    let signature = response.signature.as_ref().try_into().ok().map(Signature)?;
    let key = OneTimeKey { lineage, to: member.node, seal_epoch, nonce, public };
    key.is_signed_by(&member.key, &signature).then_some(key)
}

#[cfg(test)]
mod tests;
