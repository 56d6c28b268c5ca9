//! Sets, deletes and lists roles, and denies certificates.

use super::change::RequestStamp;
use super::{ReadOptions, RequestContext, Service};
use claviger_core::audit::subject;
use claviger_core::decide::{self, Decision, Role, RoleCursor};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{Identity, KeyHash};
use claviger_core::policy::action::{
    AllowCertificate, DeleteRole, DenyCertificate, GetRole, ListDeniedCertificates, ListRoles, SetRole,
};
use claviger_core::policy::{Cluster, DeniedRecord};
use claviger_core::record::Version;

/// The roles of an identity, and the version at which they were written.
pub type RoleAt = (Role, Version);

pub struct SetRoleRequest {
    /// Replaces all rights of the identity.
    pub role: Role,
    /// Refuses the change unless the identity's rights are at this version, if given; 0 if it must have none.
    pub expected: Option<Version>,
    pub request: RequestStamp,
}

pub struct DeleteRoleRequest {
    pub identity: Identity,
    /// As in [`SetRoleRequest`].
    pub expected: Option<Version>,
    pub request: RequestStamp,
}

/// Refuses the change if the rights have changed since the caller read them.
fn check_version(expected: Option<Version>, before: Option<&RoleAt>) -> Result<(), InvalidRequest> {
    let version = before.map_or(0, |(_, version)| *version);
    if expected.is_some_and(|expected| expected != version) { Err(InvalidRequest::Stale) } else { Ok(()) }
}

pub struct RolePage {
    pub roles: Vec<RoleAt>,
    /// Where the next page begins, if there is one.
    pub next: Option<RoleCursor>,
    /// The revision that it reflects.
    pub sequence: u64,
}

impl Service {
    /// Replaces the roles and keys of an identity.
    pub async fn set_role(&self, ctx: &RequestContext, req: SetRoleRequest) -> Result<RoleAt, Error> {
        let SetRoleRequest { role, expected, request } = req;
        ctx.concerns(role.identity.to_string());
        let (_, version) = self
            .change::<SetRole, ()>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
                let before = decide::read_role(txn_ctx, &role.identity)?;
                check_version(expected, before.as_ref())?;
                ctx.changes(subject::changed_rights(before.as_ref().map(|(role, _)| role), Some(&role)));
                let Decision { txn, .. } = decide::set_role(txn_ctx, permit, role.clone(), stamp, drbg)?;
                Ok(Decision { txn, outcome: () })
            })
            .await?;
        Ok((role, version))
    }

    /// Removes all rights of an identity.
    pub async fn delete_role(&self, ctx: &RequestContext, req: DeleteRoleRequest) -> Result<u64, Error> {
        let DeleteRoleRequest { identity: who, expected, request } = req;
        ctx.concerns(who.to_string());
        let (_, version) = self
            .change::<DeleteRole, _>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
                let before = decide::read_role(txn_ctx, &who)?;
                check_version(expected, before.as_ref())?;
                ctx.changes(subject::changed_rights(before.as_ref().map(|(role, _)| role), None));
                decide::delete_role(txn_ctx, permit, &who, stamp, drbg)
            })
            .await?;
        Ok(version)
    }

    /// Denies every certificate with this key.
    pub async fn deny_certificate(
        &self,
        ctx: &RequestContext,
        (key, request): (KeyHash, RequestStamp),
    ) -> Result<u64, Error> {
        ctx.concerns(subject::certificate(&key));
        let (_, version) = self
            .change::<DenyCertificate, _>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
                decide::deny_certificate(txn_ctx, permit, key, stamp, drbg)
            })
            .await?;
        Ok(version)
    }

    /// Removes a denial.
    pub async fn allow_certificate(
        &self,
        ctx: &RequestContext,
        (key, request): (KeyHash, RequestStamp),
    ) -> Result<u64, Error> {
        ctx.concerns(subject::certificate(&key));
        let (_, version) = self
            .change::<AllowCertificate, _>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
                decide::allow_certificate(txn_ctx, permit, key, stamp, drbg)
            })
            .await?;
        Ok(version)
    }

    /// Also returns the revision that the answer reflects.
    pub async fn get_role(&self, ctx: &RequestContext, who: Identity) -> Result<(RoleAt, u64), Error> {
        ctx.concerns(who.to_string());
        let reading = self.admitted::<GetRole>(ctx).await?;
        ctx.rests_on(&reading);
        let role = decide::read_role(&reading.opened()?.txn_ctx(&reading.view, self.env.clock.now()), &who)?;
        Ok((role.ok_or(InvalidRequest::NotFound)?, reading.sequence()))
    }

    pub async fn list_roles(
        &self,
        ctx: &RequestContext,
        (limit, after): (usize, Option<RoleCursor>),
    ) -> Result<RolePage, Error> {
        let (_admitted, reading) = self.long_call(ctx, ReadOptions::default()).await?;
        drop(self.permit::<ListRoles>(ctx.caller()?, Cluster, &reading)?);
        ctx.rests_on(&reading);
        let list = decide::list_roles(&reading.opened()?.txn_ctx(&reading.view, self.env.clock.now()), after, limit)?;
        Ok(RolePage { roles: list.roles, next: list.next, sequence: reading.sequence() })
    }

    pub async fn list_denied_certificates(
        &self,
        ctx: &RequestContext,
        (): (),
    ) -> Result<(Vec<DeniedRecord>, u64), Error> {
        let (_admitted, reading) = self.long_call(ctx, ReadOptions::default()).await?;
        drop(self.permit::<ListDeniedCertificates>(ctx.caller()?, Cluster, &reading)?);
        ctx.rests_on(&reading);
        Ok((decide::list_denied(&reading.view)?, reading.sequence()))
    }
}
