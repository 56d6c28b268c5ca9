//! Calls other nodes, and checks that a calling node is a member.

use super::Service;
use bytes::Bytes;
use claviger_core::cluster::address::AddressAnnouncement;
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::name::NodeId;
use claviger_env::network::{Frame, FrameKind, PeerCallFailed, PeerCertificate};
use claviger_proto::peer::v1 as peer;
use prost::Message;
use std::time::Duration;

/// Longest wait for another node's answer during an initialization or a ceremony.
pub(crate) const ANSWER_WAIT: Duration = Duration::from_secs(10);

pub(crate) const STATUS_REQUEST: peer::StatusRequest =
    peer::StatusRequest { end_lease: false, forget_lost_configs: false };

impl Service {
    /// Refuses a peer unless the member list has its number and key.
    pub(crate) fn check_peer_is_member(&self, from: &PeerCertificate) -> Result<(), String> {
        let member_list = self.ledger.member_list().ok_or("this node belongs to no cluster yet")?;
        let member = member_list.member(from.claimed_id).filter(|m| m.key == from.key && m.role != MemberRole::Retired);
        if member.is_none() {
            return Err("the certificate does not belong to a member".into());
        }
        Ok(())
    }

    /// Sends a request to a node, and parses the answer.
    pub(crate) async fn call_peer<Q: Message, A: Message + Default>(
        &self,
        to: NodeId,
        kind: FrameKind,
        request: &Q,
        wait: Duration,
    ) -> Result<(PeerCertificate, A), PeerCallFailed> {
        let address = self.ledger.address_of_node(to).ok_or(PeerCallFailed::Unreachable)?;
        self.call_peer_at_address(to, &address, kind, request, wait).await
    }

    /// Sends a request to a node at the given address. Refuses the answer if another node listens there.
    pub(crate) async fn call_peer_at_address<Q: Message, A: Message + Default>(
        &self,
        to: NodeId,
        address: &str,
        kind: FrameKind,
        request: &Q,
        wait: Duration,
    ) -> Result<(PeerCertificate, A), PeerCallFailed> {
        let frame = Frame { kind, body: request.encode_to_vec().into() };
        let answer = self.env.network.call(address, frame, wait).await?;

        let key = self.ledger.member_list().and_then(|r| r.member(to).map(|m| m.key));
        if answer.from.claimed_id != to || key.is_some_and(|key| key != answer.from.key) {
            return Err(PeerCallFailed::Refused("another node answers at that address".into()));
        }

        let response = A::decode(answer.body)
            .map_err(|_| PeerCallFailed::Refused("the peer's answer cannot be decoded".into()))?;
        Ok((answer.from, response))
    }

    /// Sets the location and address that this node announces to members. The location is sent in this node's answers. Its own requests
    /// also carry the address.
    pub(crate) fn set_own_address_announcement(&self) {
        let Some(address) = self.config.addresses.get(&self.config.node) else { return };
        self.ledger.set_own_location(self.config.location.clone());

        let member = self.own_member_entry();
        let incarnation = self.ledger.start_count();
        self.ledger.set_own_announcement(AddressAnnouncement::sign(
            &member,
            incarnation,
            address,
            &self.config.identity,
        ));
    }

    /// All configured nodes except this one.
    pub(crate) fn configured_peers(&self) -> Vec<NodeId> {
        self.config.addresses.keys().copied().filter(|n| *n != self.config.node).collect()
    }
}

/// Converts a duration to milliseconds, the unit used in messages between nodes.
pub(crate) fn to_wire_ms(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

pub(crate) fn decode_body<M: Message + Default>(body: Bytes) -> Result<M, String> {
    M::decode(body).map_err(|_| "the frame cannot be read".into())
}
