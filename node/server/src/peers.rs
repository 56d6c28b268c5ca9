//! Answers messages from other nodes, and forwards Raft messages to the ledger. All messages arrive over mutual TLS. The sender is
//! checked against the member list, or against the configuration if the cluster is not initialized.

use crate::service::peer_calls::decode_body;
use crate::unsealer::Unsealer;
use bytes::Bytes;
use claviger_env::disk::BoxFuture;
use claviger_env::network::{Frame, FrameKind, PeerCertificate, PeerListener};
use claviger_proto::peer::v1 as peer;
use prost::Message;
use std::sync::Arc;
use tracing::{Instrument, Level};

pub(crate) struct NodePeerHandler(pub(crate) Arc<Unsealer>);

impl PeerListener for NodePeerHandler {
    fn handle(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
        // Every client call causes frames of these kinds. Create no tracing span for them below debug logging, because it would slow down
        // each call.
        let is_frequent = matches!(frame.kind, FrameKind::Raft | FrameKind::Propose | FrameKind::ReadIndex);
        if is_frequent && !tracing::enabled!(Level::DEBUG) {
            return self.dispatch(from, frame);
        }

        let span = tracing::error_span!("peer", node = from.claimed_id.0, kind = ?frame.kind);
        Box::pin(self.dispatch(from, frame).instrument(span))
    }
}

impl NodePeerHandler {
    fn dispatch(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
        let unsealer = self.0.clone();
        let service = unsealer.service.clone();

        // Nodes of the real cluster must learn nothing from a node that rehearses a restore, not even its generation.
        if service.ledger.is_restore_rehearsal() {
            return Box::pin(async { Err("this node only rehearses a restore".into()) });
        }
        // A node in recovery mode accepts no shares, keys or members from the cluster that it has left.
        if frame.kind != FrameKind::Discovery && service.ledger.pending_mandate().is_some() {
            return Box::pin(async { Err("this node continues alone, by the custodians' mandate".into()) });
        }

        match frame.kind {
            FrameKind::Raft
            | FrameKind::Propose
            | FrameKind::ReadIndex
            | FrameKind::Compare
            | FrameKind::Discovery
            | FrameKind::Connectivity
            | FrameKind::RollbackCheck => service.ledger.handle_frame(from, frame),
            FrameKind::Join => Box::pin(async move { unsealer.membership.handle_join(from, frame.body).await }),
            FrameKind::Init => Box::pin(async move { unsealer.handle_init_step_from_peer(from, frame.body).await }),
            FrameKind::Ceremony => Box::pin(async move {
                service.check_peer_is_member(&from)?;
                unsealer.handle_peer_ceremony_find_or_offer(frame.body).await
            }),
            FrameKind::Root => Box::pin(async move {
                service.check_peer_is_member(&from)?;
                unsealer.handle_root_protocol_step(from.claimed_id, frame.body).await
            }),
            FrameKind::Status => Box::pin(async move {
                // Skip the membership check if this node has no cluster, that is, before initialization or after its disk was wiped. Such
                // a node has no member list and nothing to hide.
                if service.ledger.member_list().is_some() {
                    service.check_peer_is_member(&from)?;
                }

                let request = decode_body::<peer::StatusRequest>(frame.body)?;
                if request.end_lease {
                    service.stop_relying_on_lease();
                }
                if request.forget_lost_configs {
                    unsealer.forget_lost_configs_if_leaderless().await;
                }
                Ok(service.own_status().encode_to_vec().into())
            }),
        }
    }
}
