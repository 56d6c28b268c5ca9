//! Lists tenants, and shows and changes their policies.

use crate::service::change::ReplayableResult;
use crate::service::{OptionalIdempotencyKey, ReadOptions, RequestContext, Service};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, TenantList, UpdateTenantRequest, subject};
use claviger_core::error::Error;
use claviger_core::keys::key::TenantPolicy;
use claviger_core::name::{Revision, Segment};
use claviger_core::policy::{Cluster, GetTenant, ListKeys, ListTenants};
use claviger_core::record::TenantTag;

/// Tenants per page.
const TENANTS_PER_PAGE: usize = 256;

pub struct TenantWithRevision {
    pub tenant: Segment,
    pub policy: TenantPolicy,
    /// The revision of the answer.
    pub revision: Revision,
}

impl ReplayableResult for TenantPolicy {
    fn from_stored_bytes(stored: &[u8]) -> Option<TenantPolicy> {
        TenantPolicy::from_bytes(stored).ok()
    }
}

impl Service {
    /// Returns one page of tenants, and the revision that the answer reflects.
    pub async fn list_tenants(&self, ctx: &RequestContext, after: TenantTag) -> Result<(TenantList, Revision), Error> {
        let (_admission, read_view) = self.admit_long_call_with_read_view(ctx, ReadOptions::default()).await?;
        drop(self.authorize::<ListTenants>(ctx.caller()?, Cluster, &read_view)?);
        ctx.bind_answer_to_read_view(&read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        Ok((decide::list_tenants(&txn_ctx, after, TENANTS_PER_PAGE)?, read_view.revision()))
    }

    /// As [`Service::list_tenants`], but also serves a caller who may not list tenants. That caller gets a single page with the tenants
    /// in which it has rights to keys.
    pub async fn list_visible_tenants(
        &self,
        ctx: &RequestContext,
        after: TenantTag,
    ) -> Result<(Vec<Segment>, Option<TenantTag>), Error> {
        match self.list_tenants(ctx, after).await {
            Err(Error::Denied) => {}
            all => return all.map(|(list, _)| (list.with_keys, list.next)),
        }

        let caller = ctx.caller()?;
        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        let records = decide::read_grants_with_patterns_above(&txn_ctx, &caller.id().clone().into())?;

        let grants = records.into_iter().flat_map(|record| record.grants);
        let mut names: Vec<Segment> = grants.map(|grant| grant.tenant).collect();
        names.sort_unstable();
        names.dedup();
        names.retain(|tenant| self.authorize::<ListKeys>(caller, tenant.clone(), &read_view).is_ok());
        if names.is_empty() {
            return Err(Error::Denied);
        }

        ctx.bind_answer_to_read_view(&read_view);
        Ok((names, None))
    }

    pub async fn get_tenant(
        &self,
        ctx: &RequestContext,
        tenant: Segment,
        read: ReadOptions,
    ) -> Result<TenantWithRevision, Error> {
        ctx.set_audit_subject(subject::for_tenant_keys(&tenant));

        let read_view = ctx.await_read_view(read).await?;
        let tenant = self.authorize::<GetTenant>(ctx.caller()?, tenant, &read_view)?.into_scope();
        ctx.bind_answer_to_read_view(&read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        let policy = decide::read_tenant_policy(&txn_ctx, &tenant)?;
        Ok(TenantWithRevision { tenant, policy, revision: read_view.revision() })
    }

    pub async fn set_object_quota(
        &self,
        ctx: &RequestContext,
        tenant: Segment,
        objects_max: u32,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<TenantWithRevision, Error> {
        ctx.set_audit_subject(subject::for_tenant_objects(&tenant));

        let changed = self.commit_change(ctx, tenant.clone(), idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide::set_object_quota(txn_ctx, permit, objects_max, metadata, drbg)
        });
        changed.await.map(|(policy, revision)| TenantWithRevision { tenant, policy, revision })
    }

    pub async fn update_tenant(
        &self,
        ctx: &RequestContext,
        tenant: Segment,
        req: UpdateTenantRequest,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<TenantWithRevision, Error> {
        ctx.set_audit_subject(subject::for_tenant_keys(&tenant));
        ctx.set_audit_details(subject::for_tenant_update(&req));
        self.check_rotation_and_destroy_periods(req.rotation_period_ms, req.destroy_wait_ms.filter(|ms| *ms > 0))?;

        let changed = self.commit_change(ctx, tenant.clone(), idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide::update_tenant_policy(txn_ctx, permit, req, metadata, drbg)
        });
        changed.await.map(|(policy, revision)| TenantWithRevision { tenant, policy, revision })
    }
}
