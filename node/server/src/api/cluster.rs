//! The cluster as its operator sees it: `claviger.v1.Cluster`.

use super::{GrpcResult, convert::*, status, stream};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, cluster_server::Cluster};
use futures_util::StreamExt;
use std::pin::Pin;
use tonic::{Request, Status, Streaming};

type SnapshotStream = Pin<Box<dyn futures_util::Stream<Item = Result<v1::SaveSnapshotResponse, Status>> + Send>>;

implement_service! {
    Cluster {
        ConfirmSnapshot confirm_snapshot:
            parse_confirm_snapshot => service.confirm_snapshot => confirm_snapshot_response;
        GetClusterStatus get_cluster_status:
            parse_empty => membership.get_cluster_status() => get_cluster_status_response;
        TransferLeader transfer_leader: parse_empty => membership.transfer_leader() => transfer_leader_response;
        CreateJoinTicket create_join_ticket:
            parse_create_join_ticket => membership.create_join_ticket(req, idempotency_key)
            => create_join_ticket_response(ticket, revision);
        SetMemberRole set_member_role:
            parse_set_member_role => membership.set_member_role(req, idempotency_key) => set_member_role_response;
        RetireMember retire_member: parse_retire_member => unsealer.retire_member => retire_member_response;
    }

    async fn get_backup_status(
        &self,
        request: Request<v1::GetBackupStatusRequest>,
    ) -> GrpcResult<v1::GetBackupStatusResponse> {
        let (ctx, _) = self.begin_request(request, Operation::GetBackupStatus);
        let ctx = ctx.without_audit_on_drop();
        let answer = async { self.service.get_backup_status(ctx.authenticated()?).await }.await;
        self.respond_to_poll(ctx, answer.map(get_backup_status_response)).await
    }

    type SaveSnapshotStream = SnapshotStream;

    async fn save_snapshot(&self, request: Request<v1::SaveSnapshotRequest>) -> GrpcResult<SnapshotStream> {
        let (ctx, req) = self.begin_request(request, Operation::SaveSnapshot);
        let answer = async {
            let ctx = ctx.authenticated()?;
            parse_empty(req)?;

            // A witness cannot serve its audit log, so no auditor would learn of the download.
            self.unsealer.refuse_on_witness()?;
            self.service.begin_snapshot_export(ctx).await
        }
        .await;
        let to_stream = |file| -> SnapshotStream {
            Box::pin(
                stream::snapshot_pieces(file)
                    .map(|piece| piece.map(save_snapshot_response).map_err(status::from_error)),
            )
        };
        self.audit_and_respond(ctx, answer.map(to_stream)).await
    }

    async fn restore_snapshot(
        &self,
        request: Request<Streaming<v1::RestoreSnapshotRequest>>,
    ) -> GrpcResult<v1::RestoreSnapshotResponse> {
        let (ctx, frames) = self.begin_request_without_confirmation(request, Operation::RestoreSnapshot);
        let answer = async {
            self.unsealer
                .stage_snapshot_for_recovery(ctx.authenticated()?, stream::snapshot_bytes_from_frames(frames))
                .await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(|restored| restore_snapshot_response(restored, self.service.config.node))).await
    }
}
