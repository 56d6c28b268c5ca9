//! Sets, deletes and lists roles, and denies certificates.

use crate::service::change::OptionalIdempotencyKey;
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::decide::{self, CallerRoles, RoleCursor, RoleDeletion, subject};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{KeyHash, Revision};
use claviger_core::policy::action::{
    AllowCertificate, DeleteRole, DenyCertificate, GetRole, ListDeniedCertificates, ListRoles, SetRole,
};
use claviger_core::policy::{Cluster, DeniedRecord, RoleKind};
use claviger_core::record::Version;
use claviger_core::spiffe::Grantee;

/// The roles of an identity, and the revision at which they were written.
pub type RoleWithRevision = (CallerRoles, Revision);

pub struct SetRoleRequest {
    /// Replaces all rights of the identity.
    pub role: CallerRoles,
    /// If set, the change is refused unless the identity's rights are at this revision. 0 means that the identity must have no rights.
    pub expected: Option<Revision>,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct DeleteRoleRequest {
    pub grantee: Grantee,
    /// Works as in [`SetRoleRequest`]. If this field is set, the deletion does not remove the rights `reencrypt` and `administer`.
    pub expected: Option<Revision>,
    pub idempotency_key: OptionalIdempotencyKey,
}

/// Refuses the change if the rights have changed since the caller read them.
fn check_role_has_expected_revision(
    expected: Option<Revision>,
    before: Option<&(CallerRoles, Version)>,
) -> Result<(), InvalidRequest> {
    let revision = before.and_then(hide_rights_unknown_to_roles).map_or(Revision::ZERO, |(_, revision)| revision);
    if expected.is_some_and(|expected| expected != revision) { Err(InvalidRequest::Stale) } else { Ok(()) }
}

fn hide_rights_unknown_to_roles(stored: &(CallerRoles, Version)) -> Option<RoleWithRevision> {
    let (role, version) = stored;
    Some((role.without_rights_unknown_to_roles()?, Revision(*version)))
}

pub struct RolePage {
    pub roles: Vec<RoleWithRevision>,
    /// Where the next page begins, if there is one.
    pub next: Option<RoleCursor>,
    /// The revision that this page reflects.
    pub revision: Revision,
}

impl Service {
    /// Replaces the roles and keys of an identity.
    pub async fn set_role(&self, ctx: &RequestContext, req: SetRoleRequest) -> Result<RoleWithRevision, Error> {
        let SetRoleRequest { role, expected, idempotency_key } = req;
        ctx.set_audit_subject(role.grantee.to_string());

        let (_, revision) = self
            .commit_change::<SetRole, ()>(ctx, Cluster, idempotency_key, |txn_ctx, permit, metadata, drbg| {
                // Custodians are not allowed to read roles. So they are not allowed to set `expected` either, because they could use it to
                // probe the revision of a role.
                if expected.is_some() && !permit.has_role(RoleKind::Administrator) {
                    return Err(Error::Denied);
                }

                let before = decide::read_roles_and_grants(txn_ctx, &role.grantee)?;
                check_role_has_expected_revision(expected, before.as_ref())?;
                let before = before.map(|(role, _)| role);
                // Set the requested rights as audit details now, so that the audit record shows them even if the change is refused.
                let known = before.as_ref().and_then(CallerRoles::without_rights_unknown_to_roles);
                ctx.set_audit_details(subject::changed_right_texts(known.as_ref(), Some(&role)));

                let decision = decide::set_role(txn_ctx, permit, role.clone(), metadata, drbg)?;
                ctx.set_audit_details(subject::changed_right_texts(before.as_ref(), Some(&decision.outcome)));
                ctx.set_effect_for_approval(
                    expected.map(|_| decide::digest_rights_change(before.as_ref(), &decision.outcome)),
                );
                Ok(decision.map_outcome(drop))
            })
            .await?;
        Ok((role, revision))
    }

    /// Removes all rights of an identity.
    pub async fn delete_role(&self, ctx: &RequestContext, req: DeleteRoleRequest) -> Result<Revision, Error> {
        let DeleteRoleRequest { grantee, expected, idempotency_key } = req;
        let deletion = if expected.is_some() { RoleDeletion::RightsKnownToRoles } else { RoleDeletion::Everything };
        ctx.set_audit_subject(grantee.to_string());

        let (_, revision) = self
            .commit_change::<DeleteRole, _>(ctx, Cluster, idempotency_key, |txn_ctx, permit, metadata, drbg| {
                let before = decide::read_roles_and_grants(txn_ctx, &grantee)?;
                check_role_has_expected_revision(expected, before.as_ref())?;
                let before = before.map(|(role, _)| role);
                ctx.set_audit_details(subject::changed_right_texts(before.as_ref(), None));

                let decision = decide::delete_role(txn_ctx, permit, &grantee, deletion, metadata, drbg)?;
                ctx.set_audit_details(subject::changed_right_texts(before.as_ref(), Some(&decision.outcome)));
                ctx.set_effect_for_approval(
                    expected.map(|_| decide::digest_rights_change(before.as_ref(), &decision.outcome)),
                );
                Ok(decision.map_outcome(drop))
            })
            .await?;
        Ok(revision)
    }

    /// Denies every certificate with this key.
    pub async fn deny_certificate(
        &self,
        ctx: &RequestContext,
        key: KeyHash,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<Revision, Error> {
        ctx.set_audit_subject(subject::for_certificate(&key));

        let (_, revision) = self
            .commit_change::<DenyCertificate, _>(ctx, Cluster, idempotency_key, |txn_ctx, permit, metadata, drbg| {
                decide::deny_certificate(txn_ctx, permit, key, metadata, drbg)
            })
            .await?;
        Ok(revision)
    }

    /// Removes a denial.
    pub async fn remove_certificate_denial(
        &self,
        ctx: &RequestContext,
        key: KeyHash,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<Revision, Error> {
        ctx.set_audit_subject(subject::for_certificate(&key));

        let (_, revision) = self
            .commit_change::<AllowCertificate, _>(ctx, Cluster, idempotency_key, |txn_ctx, permit, metadata, drbg| {
                decide::lift_certificate_denial(txn_ctx, permit, key, metadata, drbg)
            })
            .await?;
        Ok(revision)
    }

    /// Also returns the revision that the answer reflects.
    pub async fn get_role(
        &self,
        ctx: &RequestContext,
        grantee: Grantee,
    ) -> Result<(RoleWithRevision, Revision), Error> {
        ctx.set_audit_subject(grantee.to_string());
        let read_view = self.await_view_and_authorize_cluster_call::<GetRole>(ctx).await?;
        ctx.bind_answer_to_read_view(&read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        let role = decide::read_roles_and_grants(&txn_ctx, &grantee)?;
        let role = role.as_ref().and_then(hide_rights_unknown_to_roles).ok_or(InvalidRequest::NotFound)?;
        Ok((role, read_view.revision()))
    }

    pub async fn list_roles(
        &self,
        ctx: &RequestContext,
        limit: usize,
        after: Option<RoleCursor>,
    ) -> Result<RolePage, Error> {
        let (_admission, read_view) = self.admit_long_call_with_read_view(ctx, ReadOptions::default()).await?;
        drop(self.authorize::<ListRoles>(ctx.caller()?, Cluster, &read_view)?);
        ctx.bind_answer_to_read_view(&read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        let list = decide::list_roles(&txn_ctx, after, limit)?;
        let roles = list.roles.iter().filter_map(hide_rights_unknown_to_roles).collect();
        Ok(RolePage { roles, next: list.next, revision: read_view.revision() })
    }

    pub async fn list_denied_certificates(&self, ctx: &RequestContext) -> Result<(Vec<DeniedRecord>, Revision), Error> {
        let (_admission, read_view) = self.admit_long_call_with_read_view(ctx, ReadOptions::default()).await?;
        drop(self.authorize::<ListDeniedCertificates>(ctx.caller()?, Cluster, &read_view)?);
        ctx.bind_answer_to_read_view(&read_view);

        Ok((decide::list_denied_certificates(&read_view.ledger)?, read_view.revision()))
    }
}
