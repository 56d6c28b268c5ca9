//! Management of keys: `claviger.v1.Keys`.

use crate::call::Client;
use crate::error::Error;
use crate::message;
use claviger_proto::rpc::{self, Rpc};
use claviger_proto::v1;
use claviger_proto::v1::RetryPolicy;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A node waits this long for a backup of the new version, if the attempt's deadline allows it.
const ROTATION_WAIT_MAX: Duration = Duration::from_secs(15);
/// Do not retry with less time left than this: the call might fail with a timeout instead of the node's reason.
const ROTATION_TIME_LEFT_MIN: Duration = Duration::from_millis(1_500);
const ROTATION_PAUSE: Duration = Duration::from_millis(250);

fn is_rsa(algorithm: v1::Algorithm) -> bool {
    algorithm.as_str_name().contains("RSA")
}

/// Names have the form `tenants/{tenant}/keys/{key}`. The client adds a `request_id` to each change unless you set one. So the client
/// can retry after any failure, and the change is applied only once.
impl Client {
    /// Creates a key with its first version. Fails with `AlreadyExists` if the name is taken. A node can take several
    /// seconds for an RSA key: give the client a longer deadline for that.
    pub async fn create_key(&self, request: v1::CreateKeyRequest) -> Result<v1::CreateKeyResponse, Error> {
        self.create_key_by::<rpc::CreateKey>(is_rsa(request.algorithm()), request).await
    }

    /// Like [`Client::create_key`], but also sets a description, tags and a protection level. Creating a key in an HSM can take as long
    /// as creating an RSA key.
    pub async fn create_key_with_options(
        &self,
        request: v1::CreateKeyWithOptionsRequest,
    ) -> Result<v1::CreateKeyResponse, Error> {
        let algorithm = request.key.as_ref().map(v1::CreateKeyRequest::algorithm).unwrap_or_default();
        let is_slow = is_rsa(algorithm) || request.protection_level() == v1::ProtectionLevel::Hsm;
        self.create_key_by::<rpc::CreateKeyWithOptions>(is_slow, request).await
    }

    async fn create_key_by<R: Rpc>(&self, is_slow: bool, request: R::Request) -> Result<R::Response, Error> {
        // Generating a slow key takes seconds. Do not hedge, because a second node would repeat that work.
        let retry_policy = if is_slow { RetryPolicy::Sequential } else { R::RETRY };
        self.call_unchanged::<R>(self.deadline(), retry_policy, self.complete_request::<R>(request)).await
    }

    /// Changes a key's description, and sets or removes single tags.
    pub async fn update_key_annotations(
        &self,
        request: v1::UpdateKeyAnnotationsRequest,
    ) -> Result<v1::UpdateKeyAnnotationsResponse, Error> {
        self.call(rpc::UpdateKeyAnnotations, request).await
    }

    /// Gives `key` a second name for the AWS KMS API. `name` is `tenants/{tenant}/aliases/{alias}`.
    pub async fn create_alias(&self, name: &str, key: &str) -> Result<v1::CreateAliasResponse, Error> {
        self.call(rpc::CreateAlias, message!(v1::CreateAliasRequest { name: name.into(), key: key.into() })).await
    }

    /// Points an alias to another key of the same type and usage.
    pub async fn update_alias(&self, name: &str, key: &str) -> Result<v1::UpdateAliasResponse, Error> {
        self.call(rpc::UpdateAlias, message!(v1::UpdateAliasRequest { name: name.into(), key: key.into() })).await
    }

    /// Deletes an alias, and keeps its key.
    pub async fn delete_alias(&self, name: &str) -> Result<v1::DeleteAliasResponse, Error> {
        self.call(rpc::DeleteAlias, message!(v1::DeleteAliasRequest { name: name.into() })).await
    }

    /// Returns one page of a tenant's aliases, limited to those whose keys the caller may see.
    pub async fn list_aliases(&self, request: v1::ListAliasesRequest) -> Result<v1::ListAliasesResponse, Error> {
        self.call(rpc::ListAliases, request).await
    }

    /// One key, without its material.
    pub async fn get_key(&self, name: &str) -> Result<v1::GetKeyResponse, Error> {
        self.call(rpc::GetKey, v1::GetKeyRequest { name: name.into(), ..Default::default() }).await
    }

    /// Returns one page of the tenant's keys that the caller may see. `parent` is `tenants/{tenant}`.
    pub async fn list_keys(&self, request: v1::ListKeysRequest) -> Result<v1::ListKeysResponse, Error> {
        self.call(rpc::ListKeys, request).await
    }

    /// Changes a key's labels, minimum decryption version, rotation period or deletion protection. Fails with `Aborted` if the key is
    /// not at the expected revision.
    pub async fn update_key(&self, request: v1::UpdateKeyRequest) -> Result<v1::UpdateKeyResponse, Error> {
        self.call(rpc::UpdateKey, request).await
    }

    /// Enables a disabled key.
    pub async fn enable_key(&self, name: &str) -> Result<v1::EnableKeyResponse, Error> {
        self.call(rpc::EnableKey, v1::EnableKeyRequest { name: name.into(), ..Default::default() }).await
    }

    /// Disables a key. Once this call has returned, every node refuses new requests that use the key.
    pub async fn disable_key(&self, name: &str) -> Result<v1::DisableKeyResponse, Error> {
        self.call(rpc::DisableKey, v1::DisableKeyRequest { name: name.into(), ..Default::default() }).await
    }

    /// Adds a version, which encrypts from now on. Older versions still decrypt. For RSA, see [`Client::create_key`].
    ///
    /// Under the rule `rotate_after_backup`, the call waits for a backup of the new version. If no backup is made within the deadline,
    /// the call is refused with `rotation_waiting`. Repeating the call then adds no further version.
    pub async fn rotate_key(&self, name: &str) -> Result<v1::RotateKeyResponse, Error> {
        let request = v1::RotateKeyRequest { name: name.into(), ..Default::default() };
        let request = self.complete_request::<rpc::RotateKey>(request);
        let started = Instant::now();
        let repeat_for = self.deadline().min(ROTATION_WAIT_MAX).saturating_sub(ROTATION_TIME_LEFT_MIN);

        // Repeat the call while the rotation waits for a backup. Each attempt gets only a part of the deadline, and a backup may take
        // longer.
        loop {
            let time_left = self.deadline().saturating_sub(started.elapsed());
            match self.call_unchanged::<rpc::RotateKey>(time_left, rpc::RotateKey::RETRY, request.clone()).await {
                Err(Error::Refused { reason, .. })
                    if reason == "rotation_waiting" && started.elapsed() < repeat_for =>
                {
                    sleep(ROTATION_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// Like [`Client::rotate_key`], but overrides the rule `rotate_after_backup`. Only cluster administrators may call this.
    pub async fn force_rotate_key(&self, name: &str) -> Result<v1::RotateKeyResponse, Error> {
        self.call(rpc::ForceRotateKey, message!(v1::ForceRotateKeyRequest { name: name.into() })).await
    }

    /// Changes the rules for all keys of the cluster. [`Client::backup_status`] returns them.
    pub async fn update_key_policy(
        &self,
        request: v1::UpdateKeyPolicyRequest,
    ) -> Result<v1::UpdateKeyPolicyResponse, Error> {
        self.call(rpc::UpdateKeyPolicy, request).await
    }

    /// Creates the next version of a signing key without using it yet. You can then publish its public key before a rotation makes it the
    /// signing version.
    pub async fn prepare_key_version(&self, name: &str) -> Result<v1::PrepareKeyVersionResponse, Error> {
        let request = v1::PrepareKeyVersionRequest { name: name.into(), ..Default::default() };
        // Do not hedge this call. With two attempts in flight, two nodes would each generate a key in the HSM.
        let request = self.complete_request::<rpc::PrepareKeyVersion>(request);
        self.call_unchanged::<rpc::PrepareKeyVersion>(self.deadline(), RetryPolicy::Sequential, request).await
    }

    /// Returns a JWK Set with the public keys of the newest 16 versions that can verify. The set includes a prepared next version.
    pub async fn get_public_key_set(&self, name: &str) -> Result<v1::GetPublicKeySetResponse, Error> {
        self.call(rpc::GetPublicKeySet, v1::GetPublicKeySetRequest { name: name.into(), ..Default::default() }).await
    }

    /// Returns the public key of a version, in PEM. Version 0 means the primary version.
    pub async fn get_public_key(&self, name: &str, version: u32) -> Result<v1::GetPublicKeyResponse, Error> {
        let request = v1::GetPublicKeyRequest { name: name.into(), version, ..Default::default() };
        self.call(rpc::GetPublicKey, request).await
    }

    /// Enables a disabled version.
    pub async fn enable_key_version(&self, name: &str, version: u32) -> Result<v1::EnableKeyVersionResponse, Error> {
        let request = v1::EnableKeyVersionRequest { name: name.into(), version, ..Default::default() };
        self.call(rpc::EnableKeyVersion, request).await
    }

    /// Disables one version on every node.
    pub async fn disable_key_version(&self, name: &str, version: u32) -> Result<v1::DisableKeyVersionResponse, Error> {
        let request = v1::DisableKeyVersionRequest { name: name.into(), version, ..Default::default() };
        self.call(rpc::DisableKeyVersion, request).await
    }

    /// Takes one version or all versions of a key out of use, and schedules the deletion of their key material.
    pub async fn destroy_key_version(
        &self,
        request: v1::DestroyKeyVersionRequest,
    ) -> Result<v1::DestroyKeyVersionResponse, Error> {
        self.call(rpc::DestroyKeyVersion, request).await
    }

    /// Cancels a scheduled destruction. The restored versions are disabled.
    pub async fn restore_key_version(
        &self,
        request: v1::RestoreKeyVersionRequest,
    ) -> Result<v1::RestoreKeyVersionResponse, Error> {
        self.call(rpc::RestoreKeyVersion, request).await
    }

    /// Creates a key from wrapped material, or adds a version to a key that was imported.
    pub async fn import_key(&self, request: v1::ImportKeyRequest) -> Result<v1::ImportKeyResponse, Error> {
        self.call(rpc::ImportKey, request).await
    }

    /// Creates a key from a private key that already exists in the nodes' HSM. If the key exists and is in the HSM, adds the private key
    /// as its next version.
    pub async fn attach_key(&self, request: v1::AttachKeyRequest) -> Result<v1::AttachKeyResponse, Error> {
        self.call(rpc::AttachKey, request).await
    }

    /// Allows a version of an AES key in an HSM to encrypt. Call this only after you have made an HSM backup that contains this version.
    pub async fn confirm_hsm_backup(&self, name: &str, version: u32) -> Result<v1::ConfirmHsmBackupResponse, Error> {
        self.call(rpc::ConfirmHsmBackup, message!(v1::ConfirmHsmBackupRequest { name: name.into(), version })).await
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
            ..Default::default()
        };
        self.call(rpc::ExportKeyVersion, request).await
    }

    /// Returns one page of the tenants that have keys. Pass an empty token for the first page.
    pub async fn list_tenants(&self, page_token: bytes::Bytes) -> Result<v1::ListTenantsResponse, Error> {
        self.call(rpc::ListTenants, v1::ListTenantsRequest { page_token }).await
    }

    /// The policy of `tenants/{tenant}`.
    pub async fn get_tenant(&self, name: &str) -> Result<v1::GetTenantResponse, Error> {
        self.call(rpc::GetTenant, v1::GetTenantRequest { name: name.into(), ..Default::default() }).await
    }

    /// Changes a tenant's policy. Only the fields that are set in the request are changed.
    pub async fn update_tenant(&self, request: v1::UpdateTenantRequest) -> Result<v1::UpdateTenantResponse, Error> {
        self.call(rpc::UpdateTenant, request).await
    }
}
