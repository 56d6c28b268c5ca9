//! The raw keys and secrets of KMIP clients: `claviger.v1.Objects`.

use crate::call::Client;
use crate::error::Error;
use claviger_proto::{rpc, v1};

/// Names have the form `tenants/{tenant}/objects/{id}`. The client adds a `request_id` to each change unless you set one.
impl Client {
    /// Generates a symmetric key.
    pub async fn create_object(&self, request: v1::CreateObjectRequest) -> Result<v1::CreateObjectResponse, Error> {
        self.call(rpc::CreateObject, request).await
    }

    /// Stores key material or a secret that the caller provides, as a new object.
    pub async fn register_object(
        &self,
        request: v1::RegisterObjectRequest,
    ) -> Result<v1::RegisterObjectResponse, Error> {
        self.call(rpc::RegisterObject, request).await
    }

    /// Replaces all names and attributes.
    pub async fn update_object(&self, request: v1::UpdateObjectRequest) -> Result<v1::UpdateObjectResponse, Error> {
        self.call(rpc::UpdateObject, request).await
    }

    /// Activates an object that is in the KMIP state Pre-Active, so that it can encrypt.
    pub async fn activate_object(
        &self,
        request: v1::ActivateObjectRequest,
    ) -> Result<v1::ActivateObjectResponse, Error> {
        self.call(rpc::ActivateObject, request).await
    }

    /// Revokes an object. Nodes never encrypt with it again.
    pub async fn revoke_object(&self, request: v1::RevokeObjectRequest) -> Result<v1::RevokeObjectResponse, Error> {
        self.call(rpc::RevokeObject, request).await
    }

    /// Destroys an object that is not active. Its material is deleted after the tenant's waiting period.
    pub async fn destroy_object(&self, request: v1::DestroyObjectRequest) -> Result<v1::DestroyObjectResponse, Error> {
        self.call(rpc::DestroyObject, request).await
    }

    /// Restores a destroyed object. This is possible only until its material is deleted.
    pub async fn restore_object(&self, request: v1::RestoreObjectRequest) -> Result<v1::RestoreObjectResponse, Error> {
        self.call(rpc::RestoreObject, request).await
    }

    /// One page of a tenant's destroyed objects that can be restored.
    pub async fn list_restorable_objects(
        &self,
        request: v1::ListRestorableObjectsRequest,
    ) -> Result<v1::ListRestorableObjectsResponse, Error> {
        self.call(rpc::ListRestorableObjects, request).await
    }

    /// Limits the number of a tenant's objects.
    pub async fn set_object_quota(
        &self,
        request: v1::SetObjectQuotaRequest,
    ) -> Result<v1::SetObjectQuotaResponse, Error> {
        self.call(rpc::SetObjectQuota, request).await
    }

    /// One object, without its material.
    pub async fn get_object(&self, request: v1::GetObjectRequest) -> Result<v1::GetObjectResponse, Error> {
        self.call(rpc::GetObject, request).await
    }

    /// One page of a tenant's objects.
    pub async fn list_objects(&self, request: v1::ListObjectsRequest) -> Result<v1::ListObjectsResponse, Error> {
        self.call(rpc::ListObjects, request).await
    }

    /// Returns the object's material in plaintext.
    pub async fn export_object(&self, request: v1::ExportObjectRequest) -> Result<v1::ExportObjectResponse, Error> {
        self.call(rpc::ExportObject, request).await
    }

    /// Encrypts with plain AES.
    pub async fn encrypt_raw(&self, request: v1::EncryptRawRequest) -> Result<v1::EncryptRawResponse, Error> {
        self.call(rpc::EncryptRaw, request).await
    }

    /// Decrypts with plain AES.
    pub async fn decrypt_raw(&self, request: v1::DecryptRawRequest) -> Result<v1::DecryptRawResponse, Error> {
        self.call(rpc::DecryptRaw, request).await
    }

    /// Computes or verifies an HMAC.
    pub async fn mac_raw(&self, request: v1::MacRawRequest) -> Result<v1::MacRawResponse, Error> {
        self.call(rpc::MacRaw, request).await
    }
}
