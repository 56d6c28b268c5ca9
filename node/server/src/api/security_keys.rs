//! The security keys of administrators: `claviger.v1.SecurityKeys`.

use super::{GrpcApi, GrpcResult, convert};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, security_keys_server::SecurityKeys};
use tonic::{Request, async_trait};

#[async_trait]
impl SecurityKeys for GrpcApi {
    async fn list_security_keys(
        &self,
        request: Request<v1::ListSecurityKeysRequest>,
    ) -> GrpcResult<v1::ListSecurityKeysResponse> {
        let (ctx, _) = self.begin_request(request, Operation::ListSecurityKeys);
        let answer = async { self.service.list_security_keys(ctx.authenticated()?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::list_security_keys_response)).await
    }

    async fn add_security_key(
        &self,
        request: Request<v1::AddSecurityKeyRequest>,
    ) -> GrpcResult<v1::AddSecurityKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::AddSecurityKey);
        let answer =
            async { self.service.add_security_key(ctx.authenticated()?, convert::parse_add_security_key(req)?).await }
                .await;
        self.audit_and_respond(ctx, answer.map(|revision| v1::AddSecurityKeyResponse { revision })).await
    }

    async fn remove_security_key(
        &self,
        request: Request<v1::RemoveSecurityKeyRequest>,
    ) -> GrpcResult<v1::RemoveSecurityKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RemoveSecurityKey);
        let answer = async {
            self.service.remove_security_key(ctx.authenticated()?, convert::parse_remove_security_key(req)?).await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(|revision| v1::RemoveSecurityKeyResponse { revision })).await
    }

    async fn replace_security_keys(
        &self,
        request: Request<v1::ReplaceSecurityKeysRequest>,
    ) -> GrpcResult<v1::ReplaceSecurityKeysResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ReplaceSecurityKeys);
        let answer = async {
            self.service.replace_security_keys(ctx.authenticated()?, convert::parse_replace_security_keys(req)?).await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(|revision| v1::ReplaceSecurityKeysResponse { revision })).await
    }

    async fn set_security_key_policy(
        &self,
        request: Request<v1::SetSecurityKeyPolicyRequest>,
    ) -> GrpcResult<v1::SetSecurityKeyPolicyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::SetSecurityKeyPolicy);
        let answer = async {
            self.service
                .set_security_key_policy(ctx.authenticated()?, convert::parse_set_security_key_policy(req)?)
                .await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(|revision| v1::SetSecurityKeyPolicyResponse { revision })).await
    }
}
