//! The raw keys and secrets of KMIP clients: `claviger.v1.Objects`.

use crate::call::{Client, Repeat};
use crate::error::Error;
use claviger_proto::v1::{self, objects_client::ObjectsClient};

/// Names have the form `tenants/{tenant}/objects/{id}`. Each change gets a `request_id` here unless you give one.
impl Client {
    /// Generates a symmetric key.
    pub async fn create_object(&self, mut ask: v1::CreateObjectRequest) -> Result<v1::CreateObjectResponse, Error> {
        ask.request_id = self.request_id(ask.request_id);
        self.call(
            Repeat::Always,
            ask,
            |channel, ask| async move { ObjectsClient::new(channel).create_object(ask).await },
        )
        .await
    }

    /// Stores your material.
    pub async fn register_object(
        &self,
        mut ask: v1::RegisterObjectRequest,
    ) -> Result<v1::RegisterObjectResponse, Error> {
        ask.request_id = self.request_id(ask.request_id);
        self.call(
            Repeat::Always,
            ask,
            |channel, ask| async move { ObjectsClient::new(channel).register_object(ask).await },
        )
        .await
    }

    /// Replaces all names and attributes.
    pub async fn update_object(&self, mut ask: v1::UpdateObjectRequest) -> Result<v1::UpdateObjectResponse, Error> {
        ask.request_id = self.request_id(ask.request_id);
        self.call(
            Repeat::Always,
            ask,
            |channel, ask| async move { ObjectsClient::new(channel).update_object(ask).await },
        )
        .await
    }

    /// Lets a pre-active object encrypt.
    pub async fn activate_object(
        &self,
        mut ask: v1::ActivateObjectRequest,
    ) -> Result<v1::ActivateObjectResponse, Error> {
        ask.request_id = self.request_id(ask.request_id);
        self.call(
            Repeat::Always,
            ask,
            |channel, ask| async move { ObjectsClient::new(channel).activate_object(ask).await },
        )
        .await
    }

    /// Stops nodes from encrypting with an object, for good.
    pub async fn revoke_object(&self, mut ask: v1::RevokeObjectRequest) -> Result<v1::RevokeObjectResponse, Error> {
        ask.request_id = self.request_id(ask.request_id);
        self.call(
            Repeat::Always,
            ask,
            |channel, ask| async move { ObjectsClient::new(channel).revoke_object(ask).await },
        )
        .await
    }

    /// Ends an object that is not active. Its material is deleted after the wait of its tenant.
    pub async fn destroy_object(&self, mut ask: v1::DestroyObjectRequest) -> Result<v1::DestroyObjectResponse, Error> {
        ask.request_id = self.request_id(ask.request_id);
        self.call(
            Repeat::Always,
            ask,
            |channel, ask| async move { ObjectsClient::new(channel).destroy_object(ask).await },
        )
        .await
    }

    /// Brings a destroyed object back, while its material is kept.
    pub async fn restore_object(&self, mut ask: v1::RestoreObjectRequest) -> Result<v1::RestoreObjectResponse, Error> {
        ask.request_id = self.request_id(ask.request_id);
        let send = |channel, ask| async move { ObjectsClient::new(channel).restore_object(ask).await };
        self.call_confirmed("Objects/RestoreObject", ask, send).await
    }

    /// One page of a tenant's destroyed objects that can be restored.
    pub async fn list_restorable_objects(
        &self,
        ask: v1::ListRestorableObjectsRequest,
    ) -> Result<v1::ListRestorableObjectsResponse, Error> {
        let send = |channel, ask| async move { ObjectsClient::new(channel).list_restorable_objects(ask).await };
        self.call(Repeat::Always, ask, send).await
    }

    /// Limits the number of a tenant's objects.
    pub async fn set_object_quota(
        &self,
        mut ask: v1::SetObjectQuotaRequest,
    ) -> Result<v1::SetObjectQuotaResponse, Error> {
        ask.request_id = self.request_id(ask.request_id);
        let send = |channel, ask| async move { ObjectsClient::new(channel).set_object_quota(ask).await };
        self.call(Repeat::Always, ask, send).await
    }

    /// One object, without its material.
    pub async fn get_object(&self, ask: v1::GetObjectRequest) -> Result<v1::GetObjectResponse, Error> {
        self.call(Repeat::Always, ask, |channel, ask| async move { ObjectsClient::new(channel).get_object(ask).await })
            .await
    }

    /// One page of a tenant's objects.
    pub async fn list_objects(&self, ask: v1::ListObjectsRequest) -> Result<v1::ListObjectsResponse, Error> {
        self.call(
            Repeat::Always,
            ask,
            |channel, ask| async move { ObjectsClient::new(channel).list_objects(ask).await },
        )
        .await
    }

    /// The material in clear.
    pub async fn export_object(&self, ask: v1::ExportObjectRequest) -> Result<v1::ExportObjectResponse, Error> {
        self.call(
            Repeat::Always,
            ask,
            |channel, ask| async move { ObjectsClient::new(channel).export_object(ask).await },
        )
        .await
    }

    /// Encrypts with plain AES.
    pub async fn encrypt_raw(&self, ask: v1::EncryptRawRequest) -> Result<v1::EncryptRawResponse, Error> {
        self.call(Repeat::Always, ask, |channel, ask| async move { ObjectsClient::new(channel).encrypt_raw(ask).await })
            .await
    }

    /// Decrypts with plain AES.
    pub async fn decrypt_raw(&self, ask: v1::DecryptRawRequest) -> Result<v1::DecryptRawResponse, Error> {
        self.call(Repeat::Always, ask, |channel, ask| async move { ObjectsClient::new(channel).decrypt_raw(ask).await })
            .await
    }

    /// Computes or verifies an HMAC.
    pub async fn mac_raw(&self, ask: v1::MacRawRequest) -> Result<v1::MacRawResponse, Error> {
        self.call(Repeat::Always, ask, |channel, ask| async move { ObjectsClient::new(channel).mac_raw(ask).await })
            .await
    }
}
