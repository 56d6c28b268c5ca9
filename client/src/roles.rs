//! Roles, grants, and denied certificates: `claviger.v1.Roles`.

use crate::call::Client;
use crate::error::Error;
use bytes::Bytes;
use claviger_proto::{rpc, v1};
use tonic::Code;

/// Identities are URIs. Certificates are named by the SHA-256 of their SubjectPublicKeyInfo.
impl Client {
    /// Replaces the roles and keys of an identity. The identity keeps its rights `reencrypt` and `administer`, because
    /// [`v1::Role`] cannot express them.
    pub async fn set_role(&self, role: v1::Role) -> Result<v1::SetRoleResponse, Error> {
        self.send_set_role(role, None).await
    }

    /// Like [`Client::set_role`], but the call is refused as `stale` if the identity's roles have changed since `expected_revision`.
    /// Pass the [`v1::Role::revision`] that you read, or 0 if the identity had no roles.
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
        self.call(rpc::SetRole, v1::SetRoleRequest { role: Some(role), expected_revision, ..Default::default() }).await
    }

    /// The roles and keys of an identity.
    pub async fn get_role(&self, identity: &str) -> Result<v1::GetRoleResponse, Error> {
        self.call(rpc::GetRole, v1::GetRoleRequest { identity: identity.into() }).await
    }

    /// One page of all roles.
    pub async fn list_roles(&self, request: v1::ListRolesRequest) -> Result<v1::ListRolesResponse, Error> {
        self.call(rpc::ListRoles, request).await
    }

    /// Removes all roles and keys of an identity.
    pub async fn delete_role(&self, identity: &str) -> Result<v1::DeleteRoleResponse, Error> {
        self.send_delete_role(identity, None).await
    }

    /// Like [`Client::delete_role`], but the call is refused as `stale` if the identity's roles have changed since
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
        let request = v1::DeleteRoleRequest { identity: identity.into(), expected_revision, ..Default::default() };
        self.call(rpc::DeleteRole, request).await
    }

    /// Adds rights in one tenant to an identity, a workload or a pattern, and leaves its other rights as they are. For
    /// administrators of the cluster or of that tenant. Needs feature level 7.
    pub async fn add_grants(&self, request: v1::AddGrantsRequest) -> Result<v1::AddGrantsResponse, Error> {
        self.call(rpc::AddGrants, request).await
    }

    /// Removes rights in one tenant. Rights that the grantee does not have under exactly this resource are skipped. The grantee may
    /// still hold a right through a prefix or a pattern. Needs feature level 7.
    pub async fn remove_grants(&self, request: v1::RemoveGrantsRequest) -> Result<v1::RemoveGrantsResponse, Error> {
        self.call(rpc::RemoveGrants, request).await
    }

    /// Returns one page of grants, for one tenant or for all tenants. If a grantee is given, it returns the grants of that grantee and
    /// of the patterns that cover it. Needs feature level 7.
    pub async fn list_grants(&self, request: v1::ListGrantsRequest) -> Result<v1::ListGrantsResponse, Error> {
        self.call(rpc::ListGrants, request).await
    }

    /// Returns the caller's own roles and rights, with the patterns that grant them. The call needs no role. It fails with
    /// [`Error::Refused`] only below feature level 7.
    pub async fn caller(&self) -> Result<v1::GetCallerResponse, Error> {
        // Stop at the first node that does not know the call, because one old node proves that the feature level is too low. If the
        // client asked more nodes, the error of a sealed node could hide that cause.
        let answer = self.call_if_implemented(rpc::GetCaller, v1::GetCallerRequest {}).await?;
        answer.ok_or_else(|| Error::Refused {
            code: Code::Unimplemented,
            reason: String::new(),
            message: "the node that was asked does not know this call: upgrade it".into(),
        })
    }

    /// Denies a certificate. Renewed certificates with the same key are denied too.
    pub async fn deny_certificate(&self, key_hash: [u8; 32]) -> Result<v1::DenyCertificateResponse, Error> {
        let key_hash = Bytes::copy_from_slice(&key_hash);
        self.call(rpc::DenyCertificate, v1::DenyCertificateRequest { key_hash, ..Default::default() }).await
    }

    /// Removes the denial of a certificate.
    pub async fn allow_certificate(&self, key_hash: [u8; 32]) -> Result<v1::AllowCertificateResponse, Error> {
        let key_hash = Bytes::copy_from_slice(&key_hash);
        self.call(rpc::AllowCertificate, v1::AllowCertificateRequest { key_hash, ..Default::default() }).await
    }

    /// The key hashes of all denied certificates.
    pub async fn denied_certificates(&self) -> Result<v1::ListDeniedCertificatesResponse, Error> {
        self.call(rpc::ListDeniedCertificates, v1::ListDeniedCertificatesRequest {}).await
    }
}
