//! Roles, and denied certificates: `claviger.v1.Roles`.

use crate::call::{Client, RetryPolicy};
use crate::error::Error;
use bytes::Bytes;
use claviger_proto::v1::{self, roles_client::RolesClient};

/// Identities are URIs. Certificates are named by the SHA-256 of their SubjectPublicKeyInfo.
impl Client {
    /// Sets the roles and keys of an identity, and replaces its earlier ones.
    pub async fn set_role(&self, role: v1::Role) -> Result<v1::SetRoleResponse, Error> {
        self.send_set_role(role, None).await
    }

    /// As [`Client::set_role`], but refused as `stale` if the identity's roles have changed since `expected_revision`
    /// ([`v1::Role::revision`], or 0 if it had none).
    pub async fn set_role_if_unchanged(
        &self,
        role: v1::Role,
        expected_revision: u64,
    ) -> Result<v1::SetRoleResponse, Error> {
        self.send_set_role(role, Some(expected_revision)).await
    }

    async fn send_set_role(
        &self,
        role: v1::Role,
        expected_revision: Option<u64>,
    ) -> Result<v1::SetRoleResponse, Error> {
        let request_id = self.request_id_or_new(Bytes::new());
        let request = v1::SetRoleRequest { role: Some(role), request_id, expected_revision };
        self.call_confirming_if_asked("Roles/SetRole", request, |channel, request| async move {
            RolesClient::new(channel).set_role(request).await
        })
        .await
    }

    /// The roles and keys of an identity.
    pub async fn get_role(&self, identity: &str) -> Result<v1::GetRoleResponse, Error> {
        let request = v1::GetRoleRequest { identity: identity.into() };
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            RolesClient::new(channel).get_role(request).await
        })
        .await
    }

    /// One page of all roles.
    pub async fn list_roles(&self, request: v1::ListRolesRequest) -> Result<v1::ListRolesResponse, Error> {
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            RolesClient::new(channel).list_roles(request).await
        })
        .await
    }

    /// Removes all roles and keys of an identity.
    pub async fn delete_role(&self, identity: &str) -> Result<v1::DeleteRoleResponse, Error> {
        self.send_delete_role(identity, None).await
    }

    /// As [`Client::delete_role`], but refused as `stale` if the identity's roles have changed since
    /// `expected_revision`.
    pub async fn delete_role_if_unchanged(
        &self,
        identity: &str,
        expected_revision: u64,
    ) -> Result<v1::DeleteRoleResponse, Error> {
        self.send_delete_role(identity, Some(expected_revision)).await
    }

    async fn send_delete_role(
        &self,
        identity: &str,
        expected_revision: Option<u64>,
    ) -> Result<v1::DeleteRoleResponse, Error> {
        let request_id = self.request_id_or_new(Bytes::new());
        let request = v1::DeleteRoleRequest { identity: identity.into(), request_id, expected_revision };
        self.call_confirming_if_asked("Roles/DeleteRole", request, |channel, request| async move {
            RolesClient::new(channel).delete_role(request).await
        })
        .await
    }

    /// Denies a certificate, and renewed ones with the same key.
    pub async fn deny_certificate(&self, key_hash: [u8; 32]) -> Result<v1::DenyCertificateResponse, Error> {
        let key_hash = Bytes::copy_from_slice(&key_hash);
        let request = v1::DenyCertificateRequest { key_hash, request_id: self.request_id_or_new(Bytes::new()) };
        self.call_with_failover(RetryPolicy::Always, request, |channel, request| async move {
            RolesClient::new(channel).deny_certificate(request).await
        })
        .await
    }

    /// Removes the denial of a certificate.
    pub async fn allow_certificate(&self, key_hash: [u8; 32]) -> Result<v1::AllowCertificateResponse, Error> {
        let key_hash = Bytes::copy_from_slice(&key_hash);
        let request = v1::AllowCertificateRequest { key_hash, request_id: self.request_id_or_new(Bytes::new()) };
        self.call_confirming_if_asked("Roles/AllowCertificate", request, |channel, request| async move {
            RolesClient::new(channel).allow_certificate(request).await
        })
        .await
    }

    /// The key hashes of all denied certificates.
    pub async fn denied_certificates(&self) -> Result<v1::ListDeniedCertificatesResponse, Error> {
        let request = v1::ListDeniedCertificatesRequest {};
        let send = |channel, request| async move { RolesClient::new(channel).list_denied_certificates(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }
}
