//! The cluster's status, its members and snapshots.

use super::{Parsed, stamp, wanted};
use crate::membership::ClusterView;
use crate::service::{NodeView, RequestStamp};
use crate::unsealer::Retired;
use bytes::Bytes;
use claviger_core::crypto::sha256;
use claviger_core::decide::{JoinTicketRequest, MemberRoleRequest};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::member_list::Role;
use claviger_core::name::NodeId;
use claviger_core::ticket::Ticket;
use claviger_ledger::Restored;
use claviger_proto::peer::v1::{PeerSeal, StatusResponse};
use claviger_proto::v1;

pub(in crate::api) fn get_cluster_status(_: v1::GetClusterStatusRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn get_cluster_status_done(cluster: ClusterView) -> v1::GetClusterStatusResponse {
    let without_host =
        |node| v1::NodeStatus { address: String::new(), pid: 0, key_hash: Bytes::new(), disk: Bytes::new(), ..node };
    let nodes = cluster.nodes.into_iter().map(node_out);
    v1::GetClusterStatusResponse {
        lineage: cluster.lineage.map_or_else(Vec::new, |l| l.0.to_vec()).into(),
        node: cluster.own.node.0,
        leader: cluster.own.leader.map_or(0, |n| n.0),
        term: cluster.own.term,
        nodes: if cluster.shows_hosts { nodes.collect() } else { nodes.map(without_host).collect() },
        revision: cluster.own.revision.sequence,
        roster_epoch: cluster.roster_epoch,
        moving: cluster.own.moving,
        feature_level: cluster.feature_level.0,
    }
}

pub(in crate::api) fn save_snapshot(_: v1::SaveSnapshotRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn snapshot_piece(data: Vec<u8>) -> v1::SaveSnapshotResponse {
    v1::SaveSnapshotResponse { data: data.into() }
}

pub(in crate::api) fn restored_piece(frame: v1::RestoreSnapshotRequest) -> bytes::Bytes {
    frame.data
}

pub(in crate::api) fn restore_snapshot_done(restored: Restored) -> v1::RestoreSnapshotResponse {
    let header = restored.header;
    v1::RestoreSnapshotResponse {
        lineage: header.lineage.0.to_vec().into(),
        generation: header.generation,
        revision: header.sequence,
        image: header.image().0.to_vec().into(),
    }
}

fn node_out(node: NodeView) -> v1::NodeStatus {
    let reachable = node.said.is_some();
    let said = node.said.unwrap_or_else(|| StatusResponse { role: "unknown".into(), ..StatusResponse::default() });
    let state = match said.seal() {
        PeerSeal::Unspecified => v1::SealState::Unspecified,
        PeerSeal::Unfounded => v1::SealState::Uninitialized,
        PeerSeal::Sealed => v1::SealState::Sealed,
        PeerSeal::Open => v1::SealState::Open,
    };
    v1::NodeStatus {
        node: node.node.0,
        address: node.address,
        reachable,
        state: state.into(),
        role: said.role,
        term: said.term,
        last_log_index: said.last_log_index,
        applied_index: said.applied_index,
        revision: said.revision,
        version: said.version,
        commit: said.commit,
        reload_failed: said.reload_failed,
        serving: said.serving,
        not_serving_reason: said.not_serving_reason,
        pid: said.pid,
        wanted: node.line.as_ref().map_or(v1::MemberRole::Unspecified, |line| role_out(line.role)).into(),
        seated: node.votes.is_some(),
        votes: node.votes.unwrap_or(false),
        matched_index: node.matched.unwrap_or(0),
        key_hash: node.line.as_ref().map_or_else(Vec::new, |line| sha256(&[&line.key.0]).0.to_vec()).into(),
        disk: node.line.as_ref().map_or_else(Vec::new, |line| line.disk.0.to_vec()).into(),
        links: said.links,
        feature_level: if reachable { FeatureLevel::reported(said.feature_level).0 } else { 0 },
        refuses: node.refuses,
        location: node.location.map_or_else(String::new, |location| location.to_string()),
    }
}

fn role_out(role: Role) -> v1::MemberRole {
    match role {
        Role::Voter => v1::MemberRole::Voter,
        Role::Learner => v1::MemberRole::Learner,
        Role::Retired => v1::MemberRole::Retired,
    }
}

pub(in crate::api) fn create_join_ticket(
    mut req: v1::CreateJoinTicketRequest,
) -> Parsed<(JoinTicketRequest, RequestStamp)> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    let good_for_ms = u64::from(req.good_for_seconds) * 1_000;
    Ok((JoinTicketRequest { node: NodeId(req.node), good_for_ms }, request))
}

pub(in crate::api) fn create_join_ticket_done((ticket, revision): (Ticket, u64)) -> v1::CreateJoinTicketResponse {
    v1::CreateJoinTicketResponse { ticket: ticket.to_text(), expires_ms: ticket.expires.0, revision }
}

pub(in crate::api) fn set_member_role(mut req: v1::SetMemberRoleRequest) -> Parsed<(MemberRoleRequest, RequestStamp)> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    let role = match req.role() {
        v1::MemberRole::Voter => Role::Voter,
        v1::MemberRole::Learner => Role::Learner,
        v1::MemberRole::Unspecified | v1::MemberRole::Retired => return Err(wanted("voter or learner")),
    };
    let all =
        |one: u64, more: Vec<u64>| Some(one).filter(|one| *one != 0).into_iter().chain(more).map(NodeId).collect();
    let (nodes, in_place_of) = (all(req.node, req.nodes), all(req.in_place_of, req.in_place_of_nodes));
    Ok((MemberRoleRequest { nodes, role, in_place_of }, request))
}

pub(in crate::api) fn set_member_role_done((roster_epoch, revision): (u64, u64)) -> v1::SetMemberRoleResponse {
    v1::SetMemberRoleResponse { roster_epoch, revision }
}

pub(in crate::api) fn retire_member(mut req: v1::RetireMemberRequest) -> Parsed<(NodeId, RequestStamp)> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    Ok((NodeId(req.node), request))
}

pub(in crate::api) fn retire_member_done(retired: Retired) -> v1::RetireMemberResponse {
    let unconfirmed = retired.unconfirmed.iter().map(|node| node.0).collect();
    v1::RetireMemberResponse { roster_epoch: retired.epoch, unconfirmed, revision: retired.sequence }
}

pub(in crate::api) fn transfer_leader(_: v1::TransferLeaderRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn transfer_leader_done((): ()) -> v1::TransferLeaderResponse {
    v1::TransferLeaderResponse {}
}
