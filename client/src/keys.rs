//! Management of keys: `claviger.v1.Keys`.

use crate::call::{Client, RetryPolicy};
use crate::error::Error;
use claviger_proto::v1::{self, keys_client::KeysClient};

/// Names have the form `tenants/{tenant}/keys/{key}`. Each change gets a `request_id` here unless you give one. So the
/// client can repeat it after any failure, and it is made only once.
impl Client {
    /// Creates a key with its first version. Fails with `AlreadyExists` if the name is taken. A node can take several
    /// seconds for an RSA key: give the client a longer deadline for that.
    pub async fn create_key(&self, mut request: v1::CreateKeyRequest) -> Result<v1::CreateKeyResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        // An RSA key takes seconds, which a second node would spend as well.
        let retry_policy = if request.algorithm().as_str_name().contains("RSA") {
            RetryPolicy::Sequential
        } else {
            RetryPolicy::Always
        };
        self.call_with_failover(retry_policy, request, |channel, request| async move {
            KeysClient::new(channel).create_key(request).await
        })
        .await
    }

    /// One key, without its material.
    pub async fn get_key(&self, name: &str) -> Result<v1::GetKeyResponse, Error> {
        let request = v1::GetKeyRequest { name: name.into(), read: self.read_options_with_seen_revision(None) };
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            KeysClient::new(channel).get_key(request).await
        })
        .await
    }

    /// One page of a tenant's keys, as far as the caller may see them. `parent` is `tenants/{tenant}`.
    pub async fn list_keys(&self, mut request: v1::ListKeysRequest) -> Result<v1::ListKeysResponse, Error> {
        request.read = self.read_options_with_seen_revision(request.read);
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            KeysClient::new(channel).list_keys(request).await
        })
        .await
    }

    /// Changes labels, the lowest version that decrypts, rotation or protection. Fails with `Aborted` if the key is not at the
    /// expected revision.
    pub async fn update_key(&self, mut request: v1::UpdateKeyRequest) -> Result<v1::UpdateKeyResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        self.call_confirming_if_asked("Keys/UpdateKey", request, |channel, request| async move {
            KeysClient::new(channel).update_key(request).await
        })
        .await
    }

    /// Enables a disabled key.
    pub async fn enable_key(&self, name: &str) -> Result<v1::EnableKeyResponse, Error> {
        let request =
            v1::EnableKeyRequest { name: name.into(), request_id: self.request_id_or_new(Default::default()) };
        self.call_confirming_if_asked("Keys/EnableKey", request, |channel, request| async move {
            KeysClient::new(channel).enable_key(request).await
        })
        .await
    }

    /// Disables a key. Every node refuses requests that it receives after the answer.
    pub async fn disable_key(&self, name: &str) -> Result<v1::DisableKeyResponse, Error> {
        let request =
            v1::DisableKeyRequest { name: name.into(), request_id: self.request_id_or_new(Default::default()) };
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            KeysClient::new(channel).disable_key(request).await
        })
        .await
    }

    /// Adds a version, which encrypts from now on. Older versions still decrypt. For RSA, see [`Client::create_key`].
    pub async fn rotate_key(&self, name: &str) -> Result<v1::RotateKeyResponse, Error> {
        let request =
            v1::RotateKeyRequest { name: name.into(), request_id: self.request_id_or_new(Default::default()) };
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            KeysClient::new(channel).rotate_key(request).await
        })
        .await
    }

    /// Gives a signing key a next version, whose public key can be published before a rotation lets it sign.
    pub async fn prepare_key_version(&self, name: &str) -> Result<v1::PrepareKeyVersionResponse, Error> {
        let request =
            v1::PrepareKeyVersionRequest { name: name.into(), request_id: self.request_id_or_new(Default::default()) };
        let send = |channel, request| async move { KeysClient::new(channel).prepare_key_version(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// The public keys of the newest 16 versions that verify, the next one included, as a JWK Set.
    pub async fn get_public_key_set(&self, name: &str) -> Result<v1::GetPublicKeySetResponse, Error> {
        let request =
            v1::GetPublicKeySetRequest { name: name.into(), read: self.read_options_with_seen_revision(None) };
        let send = |channel, request| async move { KeysClient::new(channel).get_public_key_set(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// The public key of a version, or of the primary one for 0, in PEM.
    pub async fn get_public_key(&self, name: &str, version: u32) -> Result<v1::GetPublicKeyResponse, Error> {
        let request =
            v1::GetPublicKeyRequest { name: name.into(), version, read: self.read_options_with_seen_revision(None) };
        let send = |channel, request| async move { KeysClient::new(channel).get_public_key(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// Enables a disabled version.
    pub async fn enable_key_version(&self, name: &str, version: u32) -> Result<v1::EnableKeyVersionResponse, Error> {
        let request = v1::EnableKeyVersionRequest {
            name: name.into(),
            version,
            request_id: self.request_id_or_new(Default::default()),
        };
        let send = |channel, request| async move { KeysClient::new(channel).enable_key_version(request).await };
        self.call_confirming_if_asked("Keys/EnableKeyVersion", request, send).await
    }

    /// Disables one version on every node.
    pub async fn disable_key_version(&self, name: &str, version: u32) -> Result<v1::DisableKeyVersionResponse, Error> {
        let request = v1::DisableKeyVersionRequest {
            name: name.into(),
            version,
            request_id: self.request_id_or_new(Default::default()),
        };
        let send = |channel, request| async move { KeysClient::new(channel).disable_key_version(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// Stops one version or all, and schedules the deletion of their material.
    pub async fn destroy_key_version(
        &self,
        mut request: v1::DestroyKeyVersionRequest,
    ) -> Result<v1::DestroyKeyVersionResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        let send = |channel, request| async move { KeysClient::new(channel).destroy_key_version(request).await };
        self.call_confirming_if_asked("Keys/DestroyKeyVersion", request, send).await
    }

    /// Takes a scheduled destruction back. The versions are disabled then.
    pub async fn restore_key_version(
        &self,
        mut request: v1::RestoreKeyVersionRequest,
    ) -> Result<v1::RestoreKeyVersionResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        let send = |channel, request| async move { KeysClient::new(channel).restore_key_version(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// Creates a key from wrapped material, or adds a version to a key that was created so.
    pub async fn import_key(&self, mut request: v1::ImportKeyRequest) -> Result<v1::ImportKeyResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        let send = |channel, request| async move { KeysClient::new(channel).import_key(request).await };
        self.call_confirming_if_asked("Keys/ImportKey", request, send).await
    }

    /// Wraps a version of an exportable key for an RSA public key in PEM. Refused as `unapproved` until custodians have approved it.
    pub async fn export_key_version(
        &self,
        name: &str,
        version: u32,
        public_key: &str,
    ) -> Result<v1::ExportKeyVersionResponse, Error> {
        let request = v1::ExportKeyVersionRequest {
            name: name.into(),
            version,
            public_key: public_key.into(),
            request_id: self.request_id_or_new(Default::default()),
        };
        let send = |channel, request| async move { KeysClient::new(channel).export_key_version(request).await };
        self.call_confirming_if_asked("Keys/ExportKeyVersion", request, send).await
    }

    /// One page of the tenants that have keys. The first page has an empty token.
    pub async fn list_tenants(&self, page_token: bytes::Bytes) -> Result<v1::ListTenantsResponse, Error> {
        let send = |channel, request| async move { KeysClient::new(channel).list_tenants(request).await };
        self.call_with_failover(RetryPolicy::Always, v1::ListTenantsRequest { page_token }, send).await
    }

    /// The policy of `tenants/{tenant}`.
    pub async fn get_tenant(&self, name: &str) -> Result<v1::GetTenantResponse, Error> {
        let request = v1::GetTenantRequest { name: name.into(), read: self.read_options_with_seen_revision(None) };
        let send = |channel, request| async move { KeysClient::new(channel).get_tenant(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// Changes those fields of a tenant's policy that are present.
    pub async fn update_tenant(&self, mut request: v1::UpdateTenantRequest) -> Result<v1::UpdateTenantResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        let send = |channel, request| async move { KeysClient::new(channel).update_tenant(request).await };
        self.call_confirming_if_asked("Keys/UpdateTenant", request, send).await
    }
}
