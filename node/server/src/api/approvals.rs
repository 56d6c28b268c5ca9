//! Calls that wait until custodians approve them: `claviger.v1.Approvals`.

use super::{GrpcApi, GrpcResult, convert};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, approvals_server::Approvals};
use tonic::{Request, async_trait};

#[async_trait]
impl Approvals for GrpcApi {
    async fn list_approvals(
        &self,
        request: Request<v1::ListApprovalsRequest>,
    ) -> GrpcResult<v1::ListApprovalsResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListApprovals);
        let answer = async {
            self.service
                .list_approvals(ctx.authenticated()?, convert::parse_list_approvals(req)?)
                .await
                .map(convert::list_approvals_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn approve_request(
        &self,
        request: Request<v1::ApproveRequestRequest>,
    ) -> GrpcResult<v1::ApproveRequestResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ApproveRequest);
        let answer = async {
            self.service
                .approve_request(ctx.authenticated()?, convert::parse_approve_request(req)?)
                .await
                .map(convert::approve_request_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn withdraw_request(
        &self,
        request: Request<v1::WithdrawRequestRequest>,
    ) -> GrpcResult<v1::WithdrawRequestResponse> {
        let (ctx, req) = self.begin_request(request, Operation::WithdrawRequest);
        let answer = async {
            self.service
                .withdraw_request(ctx.authenticated()?, convert::parse_withdraw_request(req)?)
                .await
                .map(convert::withdraw_request_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn set_approval_policy(
        &self,
        request: Request<v1::SetApprovalPolicyRequest>,
    ) -> GrpcResult<v1::SetApprovalPolicyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::SetApprovalPolicy);
        let answer = async {
            self.service
                .set_approval_policy(ctx.authenticated()?, convert::parse_set_approval_policy(req)?)
                .await
                .map(convert::set_approval_policy_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }
}
