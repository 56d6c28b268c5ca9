//! The life cycle of keys: `claviger.v1.Keys`.

use super::{GrpcApi, Reply, convert};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, keys_server::Keys};
use tonic::{Request, async_trait};

#[async_trait]
impl Keys for GrpcApi {
    async fn create_key(&self, request: Request<v1::CreateKeyRequest>) -> Reply<v1::CreateKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::CreateKey);
        let answer = async {
            self.service.create_key(ctx.known()?, convert::create_key(req)?).await.map(convert::create_key_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn get_key(&self, request: Request<v1::GetKeyRequest>) -> Reply<v1::GetKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::GetKey);
        let answer =
            async { self.service.get_key(ctx.known()?, convert::get_key(req)?).await.map(convert::get_key_done) }.await;
        self.close(ctx, answer).await
    }

    async fn list_keys(&self, request: Request<v1::ListKeysRequest>) -> Reply<v1::ListKeysResponse> {
        let (ctx, req) = self.admit(request, Operation::ListKeys);
        let answer =
            async { self.service.list_keys(ctx.known()?, convert::list_keys(req)?).await.map(convert::list_keys_done) }
                .await;
        self.close(ctx, answer).await
    }

    async fn update_key(&self, request: Request<v1::UpdateKeyRequest>) -> Reply<v1::UpdateKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::UpdateKey);
        let answer = async {
            self.service.update_key(ctx.known()?, convert::update_key(req)?).await.map(convert::update_key_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn enable_key(&self, request: Request<v1::EnableKeyRequest>) -> Reply<v1::EnableKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::EnableKey);
        let answer = async {
            self.service.enable_key(ctx.known()?, convert::enable_key(req)?).await.map(convert::enable_key_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn disable_key(&self, request: Request<v1::DisableKeyRequest>) -> Reply<v1::DisableKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::DisableKey);
        let answer = async {
            self.service.disable_key(ctx.known()?, convert::disable_key(req)?).await.map(convert::disable_key_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn rotate_key(&self, request: Request<v1::RotateKeyRequest>) -> Reply<v1::RotateKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::RotateKey);
        let answer = async {
            self.service.rotate_key(ctx.known()?, convert::rotate_key(req)?).await.map(convert::rotate_key_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn prepare_key_version(
        &self,
        request: Request<v1::PrepareKeyVersionRequest>,
    ) -> Reply<v1::PrepareKeyVersionResponse> {
        let (ctx, req) = self.admit(request, Operation::PrepareKeyVersion);
        let answer = async {
            self.service
                .prepare_key_version(ctx.known()?, convert::prepare_key_version(req)?)
                .await
                .map(convert::prepare_key_version_done)
        }
        .await;
        self.close(ctx, answer).await
    }

    async fn get_public_key(&self, request: Request<v1::GetPublicKeyRequest>) -> Reply<v1::GetPublicKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::GetPublicKey);
        let answer = async { self.service.get_public_key(ctx.known()?, convert::get_public_key(req)?).await }.await;
        self.close(ctx, answer.map(convert::get_public_key_done)).await
    }

    async fn get_public_key_set(
        &self,
        request: Request<v1::GetPublicKeySetRequest>,
    ) -> Reply<v1::GetPublicKeySetResponse> {
        let (ctx, req) = self.admit(request, Operation::GetPublicKeySet);
        let answer =
            async { self.service.get_public_key_set(ctx.known()?, convert::get_public_key_set(req)?).await }.await;
        self.close(ctx, answer.map(convert::get_public_key_set_done)).await
    }

    async fn enable_key_version(
        &self,
        request: Request<v1::EnableKeyVersionRequest>,
    ) -> Reply<v1::EnableKeyVersionResponse> {
        let (ctx, req) = self.admit(request, Operation::EnableKeyVersion);
        let answer =
            async { self.service.enable_key_version(ctx.known()?, convert::enable_key_version(req)?).await }.await;
        self.close(ctx, answer.map(convert::enable_key_version_done)).await
    }

    async fn disable_key_version(
        &self,
        request: Request<v1::DisableKeyVersionRequest>,
    ) -> Reply<v1::DisableKeyVersionResponse> {
        let (ctx, req) = self.admit(request, Operation::DisableKeyVersion);
        let answer =
            async { self.service.disable_key_version(ctx.known()?, convert::disable_key_version(req)?).await }.await;
        self.close(ctx, answer.map(convert::disable_key_version_done)).await
    }

    async fn destroy_key_version(
        &self,
        request: Request<v1::DestroyKeyVersionRequest>,
    ) -> Reply<v1::DestroyKeyVersionResponse> {
        let (ctx, req) = self.admit(request, Operation::DestroyKeyVersion);
        let answer =
            async { self.service.destroy_key_version(ctx.known()?, convert::destroy_key_version(req)?).await }.await;
        self.close(ctx, answer.map(convert::destroy_key_version_done)).await
    }

    async fn restore_key_version(
        &self,
        request: Request<v1::RestoreKeyVersionRequest>,
    ) -> Reply<v1::RestoreKeyVersionResponse> {
        let (ctx, req) = self.admit(request, Operation::RestoreKeyVersion);
        let answer =
            async { self.service.restore_key_version(ctx.known()?, convert::restore_key_version(req)?).await }.await;
        self.close(ctx, answer.map(convert::restore_key_version_done)).await
    }

    async fn import_key(&self, request: Request<v1::ImportKeyRequest>) -> Reply<v1::ImportKeyResponse> {
        let (ctx, req) = self.admit(request, Operation::ImportKey);
        let answer = async { self.service.import_key(ctx.known()?, convert::import_key(req)?).await }.await;
        self.close(ctx, answer.map(convert::import_key_done)).await
    }

    async fn export_key_version(
        &self,
        request: Request<v1::ExportKeyVersionRequest>,
    ) -> Reply<v1::ExportKeyVersionResponse> {
        let (ctx, req) = self.admit(request, Operation::ExportKeyVersion);
        let answer =
            async { self.service.export_key_version(ctx.known()?, convert::export_key_version(req)?).await }.await;
        self.close(ctx, answer.map(convert::export_key_version_done)).await
    }

    async fn list_tenants(&self, request: Request<v1::ListTenantsRequest>) -> Reply<v1::ListTenantsResponse> {
        let (ctx, req) = self.admit(request, Operation::ListTenants);
        let answer = async { self.service.list_tenants(ctx.known()?, convert::list_tenants(req)?).await }.await;
        self.close(ctx, answer.map(convert::list_tenants_done)).await
    }

    async fn get_tenant(&self, request: Request<v1::GetTenantRequest>) -> Reply<v1::GetTenantResponse> {
        let (ctx, req) = self.admit(request, Operation::GetTenant);
        let answer = async { self.service.get_tenant(ctx.known()?, convert::get_tenant(req)?).await }.await;
        self.close(ctx, answer.map(convert::get_tenant_done)).await
    }

    async fn update_tenant(&self, request: Request<v1::UpdateTenantRequest>) -> Reply<v1::UpdateTenantResponse> {
        let (ctx, req) = self.admit(request, Operation::UpdateTenant);
        let answer = async { self.service.update_tenant(ctx.known()?, convert::update_tenant(req)?).await }.await;
        self.close(ctx, answer.map(convert::update_tenant_done)).await
    }
}
