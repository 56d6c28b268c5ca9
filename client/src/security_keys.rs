//! The security keys of administrators: `claviger.v1.SecurityKeys`.

use crate::call::{Client, RetryPolicy};
use crate::error::Error;
use bytes::Bytes;
use claviger_proto::v1::{self, security_keys_client::SecurityKeysClient};

/// A public key is the line of an OpenSSH `.pub` file. To confirm calls with a key, see [`Client::with_security_key`].
impl Client {
    /// All registered keys, and whether they are required.
    pub async fn security_keys(&self) -> Result<v1::ListSecurityKeysResponse, Error> {
        let send = |channel, request| async move { SecurityKeysClient::new(channel).list_security_keys(request).await };
        self.call_with_failover(RetryPolicy::Always, v1::ListSecurityKeysRequest {}, send).await
    }

    /// Registers a key for an administrator.
    pub async fn add_security_key(
        &self,
        identity: &str,
        public_key: &str,
    ) -> Result<v1::AddSecurityKeyResponse, Error> {
        let request_id = self.request_id_or_new(Bytes::new());
        let request =
            v1::AddSecurityKeyRequest { identity: identity.into(), public_key: public_key.into(), request_id };
        let send = |channel, request| async move { SecurityKeysClient::new(channel).add_security_key(request).await };
        self.call_confirming_if_asked("SecurityKeys/AddSecurityKey", request, send).await
    }

    /// Removes a key of an administrator, by its [`v1::SecurityKey::fingerprint`].
    pub async fn remove_security_key(
        &self,
        identity: &str,
        fingerprint: &str,
    ) -> Result<v1::RemoveSecurityKeyResponse, Error> {
        let request_id = self.request_id_or_new(Bytes::new());
        let request =
            v1::RemoveSecurityKeyRequest { identity: identity.into(), fingerprint: fingerprint.into(), request_id };
        let send =
            |channel, request| async move { SecurityKeysClient::new(channel).remove_security_key(request).await };
        self.call_confirming_if_asked("SecurityKeys/RemoveSecurityKey", request, send).await
    }

    /// Replaces all keys of an administrator by this one. Refused as `unapproved` until custodians have approved it.
    pub async fn replace_security_keys(
        &self,
        identity: &str,
        public_key: &str,
    ) -> Result<v1::ReplaceSecurityKeysResponse, Error> {
        let request_id = self.request_id_or_new(Bytes::new());
        let request =
            v1::ReplaceSecurityKeysRequest { identity: identity.into(), public_key: public_key.into(), request_id };
        let send =
            |channel, request| async move { SecurityKeysClient::new(channel).replace_security_keys(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// Sets whether dangerous calls need a security key. `false` is refused as `unapproved` until custodians have approved it.
    pub async fn set_security_key_policy(&self, required: bool) -> Result<v1::SetSecurityKeyPolicyResponse, Error> {
        let request = v1::SetSecurityKeyPolicyRequest {
            required: Some(required),
            request_id: self.request_id_or_new(Bytes::new()),
        };
        let send =
            |channel, request| async move { SecurityKeysClient::new(channel).set_security_key_policy(request).await };
        self.call_confirming_if_asked("SecurityKeys/SetSecurityKeyPolicy", request, send).await
    }
}
