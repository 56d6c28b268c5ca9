//! The life cycle of keys: `claviger.v1.Keys`.

use super::{GrpcApi, GrpcResult, convert};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, keys_server::Keys};
use tonic::{Request, async_trait};

#[async_trait]
impl Keys for GrpcApi {
    async fn create_key(&self, request: Request<v1::CreateKeyRequest>) -> GrpcResult<v1::CreateKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::CreateKey);
        let answer = async {
            self.service
                .create_key(ctx.authenticated()?, convert::parse_create_key(req)?)
                .await
                .map(convert::create_key_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn get_key(&self, request: Request<v1::GetKeyRequest>) -> GrpcResult<v1::GetKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetKey);
        let answer = async {
            self.service
                .get_key(ctx.authenticated()?, convert::parse_get_key(req)?)
                .await
                .map(convert::get_key_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn list_keys(&self, request: Request<v1::ListKeysRequest>) -> GrpcResult<v1::ListKeysResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListKeys);
        let answer = async {
            self.service
                .list_keys(ctx.authenticated()?, convert::parse_list_keys(req)?)
                .await
                .map(convert::list_keys_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn update_key(&self, request: Request<v1::UpdateKeyRequest>) -> GrpcResult<v1::UpdateKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::UpdateKey);
        let answer = async {
            self.service
                .update_key(ctx.authenticated()?, convert::parse_update_key(req)?)
                .await
                .map(convert::update_key_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn enable_key(&self, request: Request<v1::EnableKeyRequest>) -> GrpcResult<v1::EnableKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::EnableKey);
        let answer = async {
            self.service
                .enable_key(ctx.authenticated()?, convert::parse_enable_key(req)?)
                .await
                .map(convert::enable_key_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn disable_key(&self, request: Request<v1::DisableKeyRequest>) -> GrpcResult<v1::DisableKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::DisableKey);
        let answer = async {
            self.service
                .disable_key(ctx.authenticated()?, convert::parse_disable_key(req)?)
                .await
                .map(convert::disable_key_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn rotate_key(&self, request: Request<v1::RotateKeyRequest>) -> GrpcResult<v1::RotateKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RotateKey);
        let answer = async {
            self.service
                .rotate_key(ctx.authenticated()?, convert::parse_rotate_key(req)?)
                .await
                .map(convert::rotate_key_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn prepare_key_version(
        &self,
        request: Request<v1::PrepareKeyVersionRequest>,
    ) -> GrpcResult<v1::PrepareKeyVersionResponse> {
        let (ctx, req) = self.begin_request(request, Operation::PrepareKeyVersion);
        let answer = async {
            self.service
                .prepare_key_version(ctx.authenticated()?, convert::parse_prepare_key_version(req)?)
                .await
                .map(convert::prepare_key_version_response)
        }
        .await;
        self.audit_and_respond(ctx, answer).await
    }

    async fn get_public_key(&self, request: Request<v1::GetPublicKeyRequest>) -> GrpcResult<v1::GetPublicKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetPublicKey);
        let answer =
            async { self.service.get_public_key(ctx.authenticated()?, convert::parse_get_public_key(req)?).await }
                .await;
        self.audit_and_respond(ctx, answer.map(convert::get_public_key_response)).await
    }

    async fn get_public_key_set(
        &self,
        request: Request<v1::GetPublicKeySetRequest>,
    ) -> GrpcResult<v1::GetPublicKeySetResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetPublicKeySet);
        let answer = async {
            self.service.get_public_key_set(ctx.authenticated()?, convert::parse_get_public_key_set(req)?).await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(convert::get_public_key_set_response)).await
    }

    async fn enable_key_version(
        &self,
        request: Request<v1::EnableKeyVersionRequest>,
    ) -> GrpcResult<v1::EnableKeyVersionResponse> {
        let (ctx, req) = self.begin_request(request, Operation::EnableKeyVersion);
        let answer = async {
            self.service.enable_key_version(ctx.authenticated()?, convert::parse_enable_key_version(req)?).await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(convert::enable_key_version_response)).await
    }

    async fn disable_key_version(
        &self,
        request: Request<v1::DisableKeyVersionRequest>,
    ) -> GrpcResult<v1::DisableKeyVersionResponse> {
        let (ctx, req) = self.begin_request(request, Operation::DisableKeyVersion);
        let answer = async {
            self.service.disable_key_version(ctx.authenticated()?, convert::parse_disable_key_version(req)?).await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(convert::disable_key_version_response)).await
    }

    async fn destroy_key_version(
        &self,
        request: Request<v1::DestroyKeyVersionRequest>,
    ) -> GrpcResult<v1::DestroyKeyVersionResponse> {
        let (ctx, req) = self.begin_request(request, Operation::DestroyKeyVersion);
        let answer = async {
            self.service.destroy_key_version(ctx.authenticated()?, convert::parse_destroy_key_version(req)?).await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(convert::destroy_key_version_response)).await
    }

    async fn restore_key_version(
        &self,
        request: Request<v1::RestoreKeyVersionRequest>,
    ) -> GrpcResult<v1::RestoreKeyVersionResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RestoreKeyVersion);
        let answer = async {
            self.service.restore_key_version(ctx.authenticated()?, convert::parse_restore_key_version(req)?).await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(convert::restore_key_version_response)).await
    }

    async fn import_key(&self, request: Request<v1::ImportKeyRequest>) -> GrpcResult<v1::ImportKeyResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ImportKey);
        let answer =
            async { self.service.import_key(ctx.authenticated()?, convert::parse_import_key(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::import_key_response)).await
    }

    async fn export_key_version(
        &self,
        request: Request<v1::ExportKeyVersionRequest>,
    ) -> GrpcResult<v1::ExportKeyVersionResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ExportKeyVersion);
        let answer = async {
            self.service.export_key_version(ctx.authenticated()?, convert::parse_export_key_version(req)?).await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(convert::export_key_version_response)).await
    }

    async fn list_tenants(&self, request: Request<v1::ListTenantsRequest>) -> GrpcResult<v1::ListTenantsResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListTenants);
        let answer =
            async { self.service.list_tenants(ctx.authenticated()?, convert::parse_list_tenants(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::list_tenants_response)).await
    }

    async fn get_tenant(&self, request: Request<v1::GetTenantRequest>) -> GrpcResult<v1::GetTenantResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetTenant);
        let answer =
            async { self.service.get_tenant(ctx.authenticated()?, convert::parse_get_tenant(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::get_tenant_response)).await
    }

    async fn update_tenant(&self, request: Request<v1::UpdateTenantRequest>) -> GrpcResult<v1::UpdateTenantResponse> {
        let (ctx, req) = self.begin_request(request, Operation::UpdateTenant);
        let answer =
            async { self.service.update_tenant(ctx.authenticated()?, convert::parse_update_tenant(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::update_tenant_response)).await
    }
}
