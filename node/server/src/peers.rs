//! Answers messages of other nodes; those of Raft go on to the ledger. All messages come over mutual TLS. The sender is checked against the
//! member list, and before the initialization against the configuration.

use crate::service::Service;
use crate::unsealer::Unsealer;
use bytes::Bytes;
use claviger_core::address::Announcement;
use claviger_core::member_list::Role;
use claviger_core::name::NodeId;
use claviger_env::disk::BoxFuture;
use claviger_env::network::{CallFailed, Frame, FrameKind, Listener, PeerCertificate};
use claviger_proto::peer::v1 as peer;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for another node's answer during an initialization or a ceremony.
pub(crate) const ANSWER_WAIT: Duration = Duration::from_secs(10);

pub(crate) struct PeerHandler(pub(crate) Arc<Unsealer>);

impl Listener for PeerHandler {
    fn handle(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
        let unsealer = self.0.clone();
        let service = unsealer.service.clone();
        // Nodes of the real cluster must learn nothing from a rehearsal, not even its generation.
        if service.ledger.is_rehearsal() {
            return Box::pin(async { Err("this node only rehearses a restore".into()) });
        }
        // A node in recovery mode accepts no shares, keys or members from the cluster that it has left.
        if frame.kind != FrameKind::Discovery && service.ledger.recovery_grant().is_some() {
            return Box::pin(async { Err("this node continues alone, by the custodians' mandate".into()) });
        }
        match frame.kind {
            FrameKind::Raft
            | FrameKind::Propose
            | FrameKind::ReadIndex
            | FrameKind::Compare
            | FrameKind::Discovery
            | FrameKind::Connectivity
            | FrameKind::RollbackCheck => service.ledger.handle(from, frame),
            FrameKind::Join => Box::pin(async move { unsealer.membership.handle_join(from, frame.body).await }),
            FrameKind::Init => Box::pin(async move { unsealer.handle_init(from, frame.body).await }),
            FrameKind::Ceremony => Box::pin(async move {
                service.known_peer(&from)?;
                unsealer.handle_ceremony(frame.body).await
            }),
            FrameKind::Root => Box::pin(async move {
                service.known_peer(&from)?;
                unsealer.handle_root(from.claims, frame.body).await
            }),
            FrameKind::Status => Box::pin(async move {
                // A node without a cluster has no member list and nothing to hide: before an initialization, or after its disk was wiped.
                if service.ledger.roster().is_some() {
                    service.known_peer(&from)?;
                }
                Ok(service.own_status().encode_to_vec().into())
            }),
        }
    }
}

impl Service {
    /// Refuses a peer unless the member list has its number and key.
    pub(crate) fn known_peer(&self, from: &PeerCertificate) -> Result<(), String> {
        let roster = self.ledger.roster().ok_or("this node belongs to no cluster yet")?;
        let member = roster.member(from.claims).filter(|m| m.key == from.key && m.role != Role::Retired);
        member.map(|_| ()).ok_or_else(|| "the certificate is not that of a member".into())
    }

    /// Sends a request to a node, and parses the answer.
    pub(crate) async fn ask<Q: Message, A: Message + Default>(
        &self,
        to: NodeId,
        kind: FrameKind,
        question: &Q,
        wait: Duration,
    ) -> Result<(PeerCertificate, A), CallFailed> {
        let address = self.ledger.address(to).ok_or(CallFailed::Unreachable)?;
        self.ask_at((to, &address), kind, question, wait).await
    }

    /// The same for a given address. Refuses the answer if another node listens there.
    pub(crate) async fn ask_at<Q: Message, A: Message + Default>(
        &self,
        (to, address): (NodeId, &str),
        kind: FrameKind,
        question: &Q,
        wait: Duration,
    ) -> Result<(PeerCertificate, A), CallFailed> {
        let frame = Frame { kind, body: question.encode_to_vec().into() };
        let answer = self.env.network.call(address, frame, wait).await?;
        let key = self.ledger.roster().and_then(|r| r.member(to).map(|m| m.key));
        if answer.from.claims != to || key.is_some_and(|key| key != answer.from.key) {
            return Err(CallFailed::Refused("another node answers at that address".into()));
        }
        let said = A::decode(answer.body).map_err(|_| CallFailed::Refused("its answer cannot be read".into()))?;
        Ok((answer.from, said))
    }

    /// Announces this node's location to members that ask, and its address also to those that it asks.
    pub(crate) fn announce(&self) {
        let Some(address) = self.config.addresses.get(&self.config.node) else { return };
        self.ledger.locate(self.config.location.clone());
        let (line, incarnation) = (self.own_member(), self.ledger.incarnation());
        self.ledger.announce(Announcement::make(&line, incarnation, address, &self.config.identity));
    }

    /// All configured nodes except this one.
    pub(crate) fn configured_others(&self) -> Vec<NodeId> {
        self.config.addresses.keys().copied().filter(|n| *n != self.config.node).collect()
    }
}

/// Milliseconds, as in the messages between nodes.
pub(crate) fn wire_ms(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

pub(crate) fn read<M: Message + Default>(body: Bytes) -> Result<M, String> {
    M::decode(body).map_err(|_| "the frame cannot be read".into())
}

pub(crate) const STATUS: peer::StatusRequest = peer::StatusRequest {};
