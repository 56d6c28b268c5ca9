//! Roles, grants and denied certificates: `claviger.v1.Roles`.

use super::{GrpcApi, GrpcResult, convert};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, roles_server::Roles};
use tonic::{Request, async_trait};

#[async_trait]
impl Roles for GrpcApi {
    async fn set_role(&self, request: Request<v1::SetRoleRequest>) -> GrpcResult<v1::SetRoleResponse> {
        let (ctx, req) = self.begin_request(request, Operation::SetRole);
        let answer = async {
            self.service
                .set_role(ctx.authenticated()?, convert::parse_set_role(req)?)
                .await
                .map(convert::set_role_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn get_role(&self, request: Request<v1::GetRoleRequest>) -> GrpcResult<v1::GetRoleResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetRole);
        let answer = async {
            self.service
                .get_role(ctx.authenticated()?, convert::parse_get_role(req)?)
                .await
                .map(convert::get_role_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn list_roles(&self, request: Request<v1::ListRolesRequest>) -> GrpcResult<v1::ListRolesResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListRoles);
        let answer = async {
            self.service
                .list_roles(ctx.authenticated()?, convert::parse_list_roles(req)?)
                .await
                .map(convert::list_roles_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn delete_role(&self, request: Request<v1::DeleteRoleRequest>) -> GrpcResult<v1::DeleteRoleResponse> {
        let (ctx, req) = self.begin_request(request, Operation::DeleteRole);
        let answer = async {
            self.service
                .delete_role(ctx.authenticated()?, convert::parse_delete_role(req)?)
                .await
                .map(convert::delete_role_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn deny_certificate(
        &self,
        request: Request<v1::DenyCertificateRequest>,
    ) -> GrpcResult<v1::DenyCertificateResponse> {
        let (ctx, req) = self.begin_request(request, Operation::DenyCertificate);
        let answer = async {
            self.service
                .deny_certificate(ctx.authenticated()?, convert::parse_deny_certificate(req)?)
                .await
                .map(convert::deny_certificate_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn allow_certificate(
        &self,
        request: Request<v1::AllowCertificateRequest>,
    ) -> GrpcResult<v1::AllowCertificateResponse> {
        let (ctx, req) = self.begin_request(request, Operation::AllowCertificate);
        let answer = async {
            self.service
                .remove_certificate_denial(ctx.authenticated()?, convert::parse_allow_certificate(req)?)
                .await
                .map(convert::allow_certificate_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn list_denied_certificates(
        &self,
        request: Request<v1::ListDeniedCertificatesRequest>,
    ) -> GrpcResult<v1::ListDeniedCertificatesResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListDeniedCertificates);
        let answer = async {
            self.service
                .list_denied_certificates(ctx.authenticated()?, convert::parse_list_denied_certificates(req)?)
                .await
                .map(convert::list_denied_certificates_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn add_grants(&self, request: Request<v1::AddGrantsRequest>) -> GrpcResult<v1::AddGrantsResponse> {
        let (ctx, req) = self.begin_request(request, Operation::AddGrants);
        let answer =
            async { self.service.add_grants(ctx.authenticated()?, convert::parse_add_grants(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::add_grants_response)).await
    }

    async fn remove_grants(&self, request: Request<v1::RemoveGrantsRequest>) -> GrpcResult<v1::RemoveGrantsResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RemoveGrants);
        let answer =
            async { self.service.remove_grants(ctx.authenticated()?, convert::parse_remove_grants(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::remove_grants_response)).await
    }

    async fn list_grants(&self, request: Request<v1::ListGrantsRequest>) -> GrpcResult<v1::ListGrantsResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListGrants);
        let answer =
            async { self.service.list_grants(ctx.authenticated()?, convert::parse_list_grants(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::list_grants_response)).await
    }

    async fn get_caller(&self, request: Request<v1::GetCallerRequest>) -> GrpcResult<v1::GetCallerResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetCaller);
        let answer =
            async { self.service.get_caller(ctx.authenticated()?, convert::parse_get_caller(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::get_caller_response)).await
    }
}
