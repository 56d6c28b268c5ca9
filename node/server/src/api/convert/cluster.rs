//! The cluster's status, its members and snapshots.

use super::{ConvertResult, bad_request, take_idempotency_key};
use crate::audit_manager::DiskBudget;
use crate::membership::{ClusterView, MemberListChange};
use crate::service::{BackupStatus, NodeStatusView, OptionalIdempotencyKey, SnapshotConfirmation};
use crate::unsealer::{RetireMemberRequest, RetireOutcome};
use bytes::Bytes;
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::cluster::ticket::JoinTicket;
use claviger_core::crypto::sha256;
use claviger_core::decide::{BackupPoint, BackupProblem, JoinTicketRequest, MemberRoleRequest};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Lineage, NodeId, Revision};
use claviger_core::time::UnixMs;
use claviger_ledger::RestoredSnapshot;
use claviger_proto::peer::v1::{PeerSeal, StatusResponse};
use claviger_proto::{message, v1};

pub(in crate::api) fn get_cluster_status_response(cluster: ClusterView) -> v1::GetClusterStatusResponse {
    let without_host = |node| v1::NodeStatus {
        address: String::new(),
        pid: 0,
        key_hash: Bytes::new(),
        disk: Bytes::new(),
        auto_unseal: String::new(),
        unlocked_slots: Vec::new(),
        hsm_keys_missing: None,
        ..node
    };
    let nodes = cluster.nodes.into_iter().map(node_status_to_proto);

    v1::GetClusterStatusResponse {
        lineage: cluster.lineage.map_or_else(Vec::new, |l| l.0.to_vec()).into(),
        node: cluster.raft_status.node.0,
        leader: cluster.raft_status.leader.map_or(0, |n| n.0),
        term: cluster.raft_status.term,
        nodes: if cluster.shows_hosts { nodes.collect() } else { nodes.map(without_host).collect() },
        revision: cluster.raft_status.position.revision.0,
        roster_epoch: cluster.member_list_epoch,
        moving: cluster.raft_status.in_joint_consensus,
        feature_level: cluster.feature_level.0,
        serve_cut_off: super::duration_to_proto(cluster.serve_cut_off.as_millis() as u64),
        disk_budget: cluster.disk_budget.map(disk_budget_to_proto),
        second_region: cluster.second_region.map(|region| v1::SecondRegion {
            nodes: region.nodes.iter().map(|node| node.0).collect(),
            revision: region.revision.0,
        }),
    }
}

pub(in crate::api) fn save_snapshot_response(data: Vec<u8>) -> v1::SaveSnapshotResponse {
    v1::SaveSnapshotResponse { data: data.into() }
}

pub(in crate::api) fn parse_confirm_snapshot(req: v1::ConfirmSnapshotRequest) -> ConvertResult<SnapshotConfirmation> {
    let lineage = req.lineage[..].try_into().map(Lineage).map_err(|_| bad_request("lineage must have 32 bytes"))?;
    let point = req.point.map(|point| BackupPoint {
        generation: point.generation,
        revision: Revision(point.revision),
        share_epoch: point.share_epoch,
    });

    let problem = match v1::BackupProblem::try_from(req.problem) {
        Ok(v1::BackupProblem::Unspecified) => None,
        Ok(v1::BackupProblem::LostChanges) => Some(BackupProblem::LostChanges),
        Ok(v1::BackupProblem::EarlierBackupsGone) => Some(BackupProblem::EarlierBackupsGone),
        Err(_) => return Err(bad_request("`problem` has a value that this node does not know")),
    };

    Ok(SnapshotConfirmation { lineage, point, problem })
}

pub(in crate::api) fn confirm_snapshot_response(recorded: bool) -> v1::ConfirmSnapshotResponse {
    v1::ConfirmSnapshotResponse { recorded }
}

pub(in crate::api) fn get_backup_status_response(status: BackupStatus) -> v1::GetBackupStatusResponse {
    let to_proto = |BackupPoint { generation, revision, share_epoch }| {
        message!(v1::BackupPoint { generation, revision: revision.0, share_epoch })
    };

    v1::GetBackupStatusResponse {
        confirmed: status.coverage.confirmed.map(to_proto),
        material_revision: status.coverage.material_revision.0,
        slots_revision: status.coverage.slots_revision.0,
        share_epoch: status.coverage.share_epoch,
        generation: status.generation,
        key_policy: Some(super::key_policy::key_policy_to_proto(status.key_policy)),
        revision: status.revision.0,
    }
}

pub(in crate::api) fn snapshot_frame_data(frame: v1::RestoreSnapshotRequest) -> bytes::Bytes {
    frame.data
}

pub(in crate::api) fn restore_snapshot_response(
    restored: RestoredSnapshot,
    node: NodeId,
) -> v1::RestoreSnapshotResponse {
    let header = restored.header;
    v1::RestoreSnapshotResponse {
        lineage: header.lineage.0.to_vec().into(),
        generation: header.generation,
        revision: header.revision,
        image: header.snapshot_id().0.to_vec().into(),
        node: node.0,
    }
}

fn disk_budget_to_proto(budget: DiskBudget) -> v1::DiskBudget {
    let (top_caller, top_caller_ratio) = budget.top_caller.unzip();
    v1::DiskBudget {
        reserve_bytes: budget.reserve_bytes,
        reserve_in_use: budget.is_reserve_in_use,
        days_until_full: budget.days_until_full,
        audit_bytes: budget.audit_bytes,
        audit_bytes_per_day: budget.audit_bytes_per_day,
        history_days: budget.history_days,
        top_caller: top_caller.map(|caller| caller.to_string()).unwrap_or_default(),
        top_caller_ratio: top_caller_ratio.unwrap_or_default(),
        keep_bytes: budget.retention.keep_bytes.unwrap_or_default(),
        keep_days: budget.retention.keep_days.unwrap_or_default(),
        keep_days_min: budget.retention.keep_days_min,
    }
}

fn node_status_to_proto(node: NodeStatusView) -> v1::NodeStatus {
    let reachable = node.report.is_some();
    let witness = node.is_witness();
    let report = node.report.unwrap_or_else(|| StatusResponse { role: "unknown".into(), ..StatusResponse::default() });
    let state = match report.seal() {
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
        auto_unseal: report.auto_unseal,
        unlocked_slots: report.unlocked_slots,
        hsm_keys_missing: report.hsm_keys_missing,
        allow_stale_ms: report.allow_stale_ms,
        clock_time: (report.clock_ms > 0).then(|| super::timestamp_to_proto(UnixMs(report.clock_ms))),
        unreadable_records: report.unreadable_records,
        role: report.role,
        term: report.term,
        last_log_index: report.last_log_index,
        applied_index: report.applied_index,
        revision: report.revision,
        version: report.version,
        commit: report.commit,
        reload_failed: report.reload_failed,
        serving: report.serving,
        not_serving_reason: report.not_serving_reason,
        pid: report.pid,
        wanted: node
            .member
            .as_ref()
            .map_or(v1::MemberRole::Unspecified, |member| member_role_to_proto(member.role))
            .into(),
        seated: node.votes.is_some(),
        votes: node.votes.unwrap_or(false),
        matched_index: node.matched.unwrap_or(0),
        key_hash: node.member.as_ref().map_or_else(Vec::new, |member| sha256(&[&member.key.0]).0.to_vec()).into(),
        disk: node.member.as_ref().map_or_else(Vec::new, |member| member.disk.0.to_vec()).into(),
        links: report.links,
        feature_level: if reachable { FeatureLevel::from_reported(report.feature_level).0 } else { 0 },
        disk_sync_us: report.disk_sync_us,
        feature_level_max: report.feature_level_max.unwrap_or(0),
        refuses: node.refuses,
        unreachable_cause: node.dial_failure.map_or("", |failure| failure.describe()).into(),
        cut_off_time_left: report.cut_off_ms_left.or(node.lease_ms_left).and_then(super::duration_to_proto),
        witness,
        location: node.location.map_or_else(String::new, |location| location.to_string()),
    }
}

fn member_role_to_proto(role: MemberRole) -> v1::MemberRole {
    match role {
        MemberRole::Voter => v1::MemberRole::Voter,
        MemberRole::Learner => v1::MemberRole::Learner,
        MemberRole::Retired => v1::MemberRole::Retired,
    }
}

pub(in crate::api) fn parse_create_join_ticket(
    mut req: v1::CreateJoinTicketRequest,
) -> ConvertResult<(JoinTicketRequest, OptionalIdempotencyKey)> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let good_for_ms = u64::from(req.good_for_seconds) * 1_000;
    Ok((JoinTicketRequest { node: NodeId(req.node), good_for_ms, is_for_witness: false }, idempotency_key))
}

pub(in crate::api) fn create_join_ticket_response(
    ticket: JoinTicket,
    revision: Revision,
) -> v1::CreateJoinTicketResponse {
    v1::CreateJoinTicketResponse { ticket: ticket.to_text(), expires_ms: ticket.expires.0, revision: revision.0 }
}

pub(in crate::api) fn parse_set_member_role(
    mut req: v1::SetMemberRoleRequest,
) -> ConvertResult<(MemberRoleRequest, OptionalIdempotencyKey)> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let role = match req.role() {
        v1::MemberRole::Voter => MemberRole::Voter,
        v1::MemberRole::Learner => MemberRole::Learner,
        v1::MemberRole::Unspecified | v1::MemberRole::Retired => {
            return Err(bad_request("the role of a member must be voter or learner"));
        }
    };

    let nodes = merge_node_fields(req.node, req.nodes);
    let in_place_of = merge_node_fields(req.in_place_of, req.in_place_of_nodes);
    Ok((MemberRoleRequest { nodes, role, in_place_of }, idempotency_key))
}

/// Merges the two ways in which a request can name nodes: a single field (0 means none) and a list.
fn merge_node_fields<C: FromIterator<NodeId>>(single: u64, list: Vec<u64>) -> C {
    let single = (single != 0).then_some(single);
    single.into_iter().chain(list).map(NodeId).collect()
}

pub(in crate::api) fn set_member_role_response(change: MemberListChange) -> v1::SetMemberRoleResponse {
    v1::SetMemberRoleResponse { roster_epoch: change.epoch, revision: change.revision.0 }
}

pub(in crate::api) fn parse_retire_member(mut req: v1::RetireMemberRequest) -> ConvertResult<RetireMemberRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(RetireMemberRequest { node: NodeId(req.node), idempotency_key })
}

pub(in crate::api) fn retire_member_response(retired: RetireOutcome) -> v1::RetireMemberResponse {
    let unconfirmed = retired.unconfirmed.iter().map(|node| node.0).collect();
    v1::RetireMemberResponse { roster_epoch: retired.epoch, unconfirmed, revision: retired.revision.0 }
}

pub(in crate::api) fn transfer_leader_response(node: NodeId) -> v1::TransferLeaderResponse {
    v1::TransferLeaderResponse { node: node.0 }
}
