//! The raw keys and secrets of KMIP clients: `claviger.v1.Objects`.

use crate::call::{Client, RetryPolicy};
use crate::error::Error;
use claviger_proto::v1::{self, objects_client::ObjectsClient};

/// Names have the form `tenants/{tenant}/objects/{id}`. Each change gets a `request_id` here unless you give one.
impl Client {
    /// Generates a symmetric key.
    pub async fn create_object(&self, mut request: v1::CreateObjectRequest) -> Result<v1::CreateObjectResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).create_object(request).await
        })
        .await
    }

    /// Stores your material.
    pub async fn register_object(
        &self,
        mut request: v1::RegisterObjectRequest,
    ) -> Result<v1::RegisterObjectResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).register_object(request).await
        })
        .await
    }

    /// Replaces all names and attributes.
    pub async fn update_object(&self, mut request: v1::UpdateObjectRequest) -> Result<v1::UpdateObjectResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).update_object(request).await
        })
        .await
    }

    /// Lets a pre-active object encrypt.
    pub async fn activate_object(
        &self,
        mut request: v1::ActivateObjectRequest,
    ) -> Result<v1::ActivateObjectResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).activate_object(request).await
        })
        .await
    }

    /// Stops nodes from encrypting with an object, for good.
    pub async fn revoke_object(&self, mut request: v1::RevokeObjectRequest) -> Result<v1::RevokeObjectResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).revoke_object(request).await
        })
        .await
    }

    /// Ends an object that is not active. Its material is deleted after the wait of its tenant.
    pub async fn destroy_object(
        &self,
        mut request: v1::DestroyObjectRequest,
    ) -> Result<v1::DestroyObjectResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).destroy_object(request).await
        })
        .await
    }

    /// Brings a destroyed object back, while its material is kept.
    pub async fn restore_object(
        &self,
        mut request: v1::RestoreObjectRequest,
    ) -> Result<v1::RestoreObjectResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        let send = |channel, request| async move { ObjectsClient::new(channel).restore_object(request).await };
        self.call_confirming_if_asked("Objects/RestoreObject", request, send).await
    }

    /// One page of a tenant's destroyed objects that can be restored.
    pub async fn list_restorable_objects(
        &self,
        request: v1::ListRestorableObjectsRequest,
    ) -> Result<v1::ListRestorableObjectsResponse, Error> {
        let send = |channel, request| async move { ObjectsClient::new(channel).list_restorable_objects(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// Limits the number of a tenant's objects.
    pub async fn set_object_quota(
        &self,
        mut request: v1::SetObjectQuotaRequest,
    ) -> Result<v1::SetObjectQuotaResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        let send = |channel, request| async move { ObjectsClient::new(channel).set_object_quota(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// One object, without its material.
    pub async fn get_object(&self, request: v1::GetObjectRequest) -> Result<v1::GetObjectResponse, Error> {
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).get_object(request).await
        })
        .await
    }

    /// One page of a tenant's objects.
    pub async fn list_objects(&self, request: v1::ListObjectsRequest) -> Result<v1::ListObjectsResponse, Error> {
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).list_objects(request).await
        })
        .await
    }

    /// The material in clear.
    pub async fn export_object(&self, request: v1::ExportObjectRequest) -> Result<v1::ExportObjectResponse, Error> {
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).export_object(request).await
        })
        .await
    }

    /// Encrypts with plain AES.
    pub async fn encrypt_raw(&self, request: v1::EncryptRawRequest) -> Result<v1::EncryptRawResponse, Error> {
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).encrypt_raw(request).await
        })
        .await
    }

    /// Decrypts with plain AES.
    pub async fn decrypt_raw(&self, request: v1::DecryptRawRequest) -> Result<v1::DecryptRawResponse, Error> {
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).decrypt_raw(request).await
        })
        .await
    }

    /// Computes or verifies an HMAC.
    pub async fn mac_raw(&self, request: v1::MacRawRequest) -> Result<v1::MacRawResponse, Error> {
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            ObjectsClient::new(channel).mac_raw(request).await
        })
        .await
    }
}
