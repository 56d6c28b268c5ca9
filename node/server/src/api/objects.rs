//! Managed objects: `claviger.v1.Objects`.

use super::{GrpcApi, GrpcResult, convert};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, objects_server::Objects};
use tonic::{Request, async_trait};

#[async_trait]
impl Objects for GrpcApi {
    async fn create_object(&self, request: Request<v1::CreateObjectRequest>) -> GrpcResult<v1::CreateObjectResponse> {
        let (ctx, req) = self.begin_request(request, Operation::CreateObject);
        let answer =
            async { self.service.create_object(ctx.authenticated()?, convert::parse_create_object(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::create_object_response)).await
    }

    async fn register_object(
        &self,
        request: Request<v1::RegisterObjectRequest>,
    ) -> GrpcResult<v1::RegisterObjectResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RegisterObject);
        let answer =
            async { self.service.register_object(ctx.authenticated()?, convert::parse_register_object(req)?).await }
                .await;
        self.audit_and_respond(ctx, answer.map(convert::register_object_response)).await
    }

    async fn update_object(&self, request: Request<v1::UpdateObjectRequest>) -> GrpcResult<v1::UpdateObjectResponse> {
        let (ctx, req) = self.begin_request(request, Operation::UpdateObject);
        let answer = async {
            let (ctx, (target, edit)) = (ctx.authenticated()?, convert::parse_update_object(req)?);
            self.service.update_object(ctx, target, edit).await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(convert::update_object_response)).await
    }

    async fn activate_object(
        &self,
        request: Request<v1::ActivateObjectRequest>,
    ) -> GrpcResult<v1::ActivateObjectResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ActivateObject);
        let answer =
            async { self.service.activate_object(ctx.authenticated()?, convert::parse_activate_object(req)?).await }
                .await;
        self.audit_and_respond(ctx, answer.map(convert::activate_object_response)).await
    }

    async fn revoke_object(&self, request: Request<v1::RevokeObjectRequest>) -> GrpcResult<v1::RevokeObjectResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RevokeObject);
        let answer =
            async { self.service.revoke_object(ctx.authenticated()?, convert::parse_revoke_object(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::revoke_object_response)).await
    }

    async fn destroy_object(
        &self,
        request: Request<v1::DestroyObjectRequest>,
    ) -> GrpcResult<v1::DestroyObjectResponse> {
        let (ctx, req) = self.begin_request(request, Operation::DestroyObject);
        let answer =
            async { self.service.destroy_object(ctx.authenticated()?, convert::parse_destroy_object(req)?).await }
                .await;
        self.audit_and_respond(ctx, answer.map(convert::destroy_object_response)).await
    }

    async fn restore_object(
        &self,
        request: Request<v1::RestoreObjectRequest>,
    ) -> GrpcResult<v1::RestoreObjectResponse> {
        let (ctx, req) = self.begin_request(request, Operation::RestoreObject);
        let answer =
            async { self.service.restore_object(ctx.authenticated()?, convert::parse_restore_object(req)?).await }
                .await;
        self.audit_and_respond(ctx, answer.map(convert::restore_object_response)).await
    }

    async fn list_restorable_objects(
        &self,
        request: Request<v1::ListRestorableObjectsRequest>,
    ) -> GrpcResult<v1::ListRestorableObjectsResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListRestorableObjects);
        let answer = async {
            self.service
                .list_restorable_objects(ctx.authenticated()?, convert::parse_list_restorable_objects(req)?)
                .await
        }
        .await;
        self.audit_and_respond(ctx, answer.map(convert::list_restorable_objects_response)).await
    }

    async fn set_object_quota(
        &self,
        request: Request<v1::SetObjectQuotaRequest>,
    ) -> GrpcResult<v1::SetObjectQuotaResponse> {
        let (ctx, req) = self.begin_request(request, Operation::SetObjectQuota);
        let answer =
            async { self.service.set_object_quota(ctx.authenticated()?, convert::parse_set_object_quota(req)?).await }
                .await;
        self.audit_and_respond(ctx, answer.map(convert::set_object_quota_response)).await
    }

    async fn get_object(&self, request: Request<v1::GetObjectRequest>) -> GrpcResult<v1::GetObjectResponse> {
        let (ctx, req) = self.begin_request(request, Operation::GetObject);
        let answer =
            async { self.service.get_object(ctx.authenticated()?, convert::parse_get_object(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::get_object_response)).await
    }

    async fn list_objects(&self, request: Request<v1::ListObjectsRequest>) -> GrpcResult<v1::ListObjectsResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ListObjects);
        let answer =
            async { self.service.list_objects(ctx.authenticated()?, convert::parse_list_objects(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::list_objects_response)).await
    }

    async fn export_object(&self, request: Request<v1::ExportObjectRequest>) -> GrpcResult<v1::ExportObjectResponse> {
        let (ctx, req) = self.begin_request(request, Operation::ExportObject);
        let answer =
            async { self.service.export_object(ctx.authenticated()?, convert::parse_export_object(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::export_object_response)).await
    }

    async fn encrypt_raw(&self, request: Request<v1::EncryptRawRequest>) -> GrpcResult<v1::EncryptRawResponse> {
        let (ctx, req) = self.begin_request(request, Operation::EncryptRaw);
        let answer =
            async { self.service.encrypt_raw(ctx.authenticated()?, convert::parse_encrypt_raw(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::encrypt_raw_response)).await
    }

    async fn decrypt_raw(&self, request: Request<v1::DecryptRawRequest>) -> GrpcResult<v1::DecryptRawResponse> {
        let (ctx, req) = self.begin_request(request, Operation::DecryptRaw);
        let answer =
            async { self.service.decrypt_raw(ctx.authenticated()?, convert::parse_decrypt_raw(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::decrypt_raw_response)).await
    }

    async fn mac_raw(&self, request: Request<v1::MacRawRequest>) -> GrpcResult<v1::MacRawResponse> {
        let (ctx, req) = self.begin_request(request, Operation::MacRaw);
        let answer = async { self.service.mac_raw(ctx.authenticated()?, convert::parse_mac_raw(req)?).await }.await;
        self.audit_and_respond(ctx, answer.map(convert::mac_raw_response)).await
    }
}
