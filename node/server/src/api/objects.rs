//! Managed objects: `claviger.v1.Objects`.

use super::{GrpcApi, Reply, convert};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, objects_server::Objects};
use tonic::{Request, async_trait};

#[async_trait]
impl Objects for GrpcApi {
    async fn create_object(&self, request: Request<v1::CreateObjectRequest>) -> Reply<v1::CreateObjectResponse> {
        let (ctx, req) = self.admit(request, Operation::CreateObject);
        let answer = async { self.service.create_object(ctx.known()?, convert::create_object(req)?).await }.await;
        self.close(ctx, answer.map(convert::create_object_done)).await
    }

    async fn register_object(&self, request: Request<v1::RegisterObjectRequest>) -> Reply<v1::RegisterObjectResponse> {
        let (ctx, req) = self.admit(request, Operation::RegisterObject);
        let answer = async { self.service.register_object(ctx.known()?, convert::register_object(req)?).await }.await;
        self.close(ctx, answer.map(convert::register_object_done)).await
    }

    async fn update_object(&self, request: Request<v1::UpdateObjectRequest>) -> Reply<v1::UpdateObjectResponse> {
        let (ctx, req) = self.admit(request, Operation::UpdateObject);
        let answer = async {
            let (ctx, (target, edit)) = (ctx.known()?, convert::update_object(req)?);
            self.service.update_object(ctx, target, edit).await
        }
        .await;
        self.close(ctx, answer.map(convert::update_object_done)).await
    }

    async fn activate_object(&self, request: Request<v1::ActivateObjectRequest>) -> Reply<v1::ActivateObjectResponse> {
        let (ctx, req) = self.admit(request, Operation::ActivateObject);
        let answer = async { self.service.activate_object(ctx.known()?, convert::activate_object(req)?).await }.await;
        self.close(ctx, answer.map(convert::activate_object_done)).await
    }

    async fn revoke_object(&self, request: Request<v1::RevokeObjectRequest>) -> Reply<v1::RevokeObjectResponse> {
        let (ctx, req) = self.admit(request, Operation::RevokeObject);
        let answer = async { self.service.revoke_object(ctx.known()?, convert::revoke_object(req)?).await }.await;
        self.close(ctx, answer.map(convert::revoke_object_done)).await
    }

    async fn destroy_object(&self, request: Request<v1::DestroyObjectRequest>) -> Reply<v1::DestroyObjectResponse> {
        let (ctx, req) = self.admit(request, Operation::DestroyObject);
        let answer = async { self.service.destroy_object(ctx.known()?, convert::destroy_object(req)?).await }.await;
        self.close(ctx, answer.map(convert::destroy_object_done)).await
    }

    async fn restore_object(&self, request: Request<v1::RestoreObjectRequest>) -> Reply<v1::RestoreObjectResponse> {
        let (ctx, req) = self.admit(request, Operation::RestoreObject);
        let answer = async { self.service.restore_object(ctx.known()?, convert::restore_object(req)?).await }.await;
        self.close(ctx, answer.map(convert::restore_object_done)).await
    }

    async fn list_restorable_objects(
        &self,
        request: Request<v1::ListRestorableObjectsRequest>,
    ) -> Reply<v1::ListRestorableObjectsResponse> {
        let (ctx, req) = self.admit(request, Operation::ListRestorableObjects);
        let answer =
            async { self.service.list_restorable_objects(ctx.known()?, convert::list_restorable_objects(req)?).await }
                .await;
        self.close(ctx, answer.map(convert::list_restorable_objects_done)).await
    }

    async fn set_object_quota(&self, request: Request<v1::SetObjectQuotaRequest>) -> Reply<v1::SetObjectQuotaResponse> {
        let (ctx, req) = self.admit(request, Operation::SetObjectQuota);
        let answer = async { self.service.set_object_quota(ctx.known()?, convert::set_object_quota(req)?).await }.await;
        self.close(ctx, answer.map(convert::set_object_quota_done)).await
    }

    async fn get_object(&self, request: Request<v1::GetObjectRequest>) -> Reply<v1::GetObjectResponse> {
        let (ctx, req) = self.admit(request, Operation::GetObject);
        let answer = async { self.service.get_object(ctx.known()?, convert::get_object(req)?).await }.await;
        self.close(ctx, answer.map(convert::get_object_done)).await
    }

    async fn list_objects(&self, request: Request<v1::ListObjectsRequest>) -> Reply<v1::ListObjectsResponse> {
        let (ctx, req) = self.admit(request, Operation::ListObjects);
        let answer = async { self.service.list_objects(ctx.known()?, convert::list_objects(req)?).await }.await;
        self.close(ctx, answer.map(convert::list_objects_done)).await
    }

    async fn export_object(&self, request: Request<v1::ExportObjectRequest>) -> Reply<v1::ExportObjectResponse> {
        let (ctx, req) = self.admit(request, Operation::ExportObject);
        let answer = async { self.service.export_object(ctx.known()?, convert::export_object(req)?).await }.await;
        self.close(ctx, answer.map(convert::export_object_done)).await
    }

    async fn encrypt_raw(&self, request: Request<v1::EncryptRawRequest>) -> Reply<v1::EncryptRawResponse> {
        let (ctx, req) = self.admit(request, Operation::EncryptRaw);
        let answer = async { self.service.encrypt_raw(ctx.known()?, convert::encrypt_raw(req)?).await }.await;
        self.close(ctx, answer.map(convert::encrypt_raw_done)).await
    }

    async fn decrypt_raw(&self, request: Request<v1::DecryptRawRequest>) -> Reply<v1::DecryptRawResponse> {
        let (ctx, req) = self.admit(request, Operation::DecryptRaw);
        let answer = async { self.service.decrypt_raw(ctx.known()?, convert::decrypt_raw(req)?).await }.await;
        self.close(ctx, answer.map(convert::decrypt_raw_done)).await
    }

    async fn mac_raw(&self, request: Request<v1::MacRawRequest>) -> Reply<v1::MacRawResponse> {
        let (ctx, req) = self.admit(request, Operation::MacRaw);
        let answer = async { self.service.mac_raw(ctx.known()?, convert::mac_raw(req)?).await }.await;
        self.close(ctx, answer.map(convert::mac_raw_done)).await
    }
}
