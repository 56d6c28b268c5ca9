//! Managed objects: `claviger.v1.Objects`.

use super::{GrpcResult, convert::*};
use claviger_core::policy::Operation;
use claviger_proto::v1::{self, objects_server::Objects};
use tonic::Request;

implement_service! {
    Objects {
        CreateObject create_object:
            parse_create_object => service.create_object => create_object_response(object, revision);
        RegisterObject register_object:
            parse_register_object => service.register_object(req, material)
            => register_object_response(object, revision);
        ActivateObject activate_object:
            parse_activate_object => service.activate_object(path, idempotency_key)
            => activate_object_response(object, revision);
        RevokeObject revoke_object:
            parse_revoke_object => service.revoke_object(path, compromised, idempotency_key)
            => revoke_object_response(object, revision);
        DestroyObject destroy_object:
            parse_destroy_object => service.destroy_object(path, idempotency_key)
            => destroy_object_response(object, revision);
        RestoreObject restore_object:
            parse_restore_object => service.restore_object(path, idempotency_key)
            => restore_object_response(object, revision);
        ListRestorableObjects list_restorable_objects:
            parse_list_restorable_objects => service.list_restorable_objects(tenant, after)
            => list_restorable_objects_response(list, revision);
        SetObjectQuota set_object_quota:
            parse_set_object_quota => service.set_object_quota(tenant, objects_max, idempotency_key)
            => set_object_quota_response;
        GetObject get_object: parse_get_object => service.get_object => get_object_response(object, revision);
        ListObjects list_objects:
            parse_list_objects => service.list_objects(tenant, query) => list_objects_response(list, revision);
        ExportObject export_object:
            parse_export_object => service.export_object => export_object_response(exported, revision);
        EncryptRaw encrypt_raw:
            parse_encrypt_raw => service.encrypt_raw(path, input) => encrypt_raw_response(encrypted, revision);
        DecryptRaw decrypt_raw:
            parse_decrypt_raw => service.decrypt_raw(path, input) => decrypt_raw_response(plaintext, revision);
        MacRaw mac_raw: parse_mac_raw => service.mac_raw(path, input) => mac_raw_response(mac, revision);
    }

    async fn update_object(&self, request: Request<v1::UpdateObjectRequest>) -> GrpcResult<v1::UpdateObjectResponse> {
        let (ctx, req) = self.begin_request(request, Operation::UpdateObject);
        let answer = async {
            let ctx = ctx.authenticated()?;
            let (path, idempotency_key, edit) = parse_update_object(req)?;
            self.service.update_object(ctx, path, idempotency_key, edit).await
        }
        .await;
        let response = answer.map(|(object, revision)| update_object_response(object, revision));
        self.audit_and_respond(ctx, response).await
    }
}
