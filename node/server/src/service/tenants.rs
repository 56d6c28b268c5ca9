//! Lists tenants, and shows and changes their policies.

use super::change::Replay;
use super::{ReadOptions, RequestContext, RequestStamp, Service};
use claviger_core::audit::subject;
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, UpdateTenantRequest};
use claviger_core::error::Error;
use claviger_core::key::TenantPolicy;
use claviger_core::name::Segment;
use claviger_core::policy::{Cluster, GetTenant, ListKeys, ListTenants};
use claviger_core::record::TenantTag;

/// Tenants per page.
const PAGE: usize = 256;

/// A tenant, its policy, and the revision of the answer.
pub type TenantAt = (Segment, TenantPolicy, u64);

impl Replay for TenantPolicy {
    fn replay(kept: &[u8]) -> Option<TenantPolicy> {
        TenantPolicy::from_bytes(kept).ok()
    }
}

impl Service {
    /// One page, where the next one begins, and the revision that the answer reflects.
    pub async fn list_tenants(
        &self,
        ctx: &RequestContext,
        after: TenantTag,
    ) -> Result<(Vec<Segment>, Option<TenantTag>, u64), Error> {
        let (_admitted, reading) = self.long_call(ctx, ReadOptions::default()).await?;
        drop(self.permit::<ListTenants>(ctx.caller()?, Cluster, &reading)?);
        ctx.rests_on(&reading);
        let txn_ctx = reading.opened()?.txn_ctx(&reading.view, self.env.clock.now());
        let (names, next) = decide::list_tenants(&txn_ctx, after, PAGE)?;
        Ok((names, next, reading.sequence()))
    }

    /// As [`Service::list_tenants`]. A caller without that right gets the tenants in which it has rights to keys, on one page.
    pub async fn list_visible_tenants(
        &self,
        ctx: &RequestContext,
        after: TenantTag,
    ) -> Result<(Vec<Segment>, Option<TenantTag>), Error> {
        match self.list_tenants(ctx, after).await {
            Err(Error::Denied) => {}
            all => return all.map(|(names, next, _)| (names, next)),
        }
        let (caller, reading) = (ctx.caller()?, ctx.reading(ReadOptions::default()).await?);
        let txn_ctx = reading.opened()?.txn_ctx(&reading.view, self.env.clock.now());
        let grants = decide::read_role(&txn_ctx, caller.identity())?.into_iter().flat_map(|(role, _)| role.grants);
        let mut names: Vec<Segment> = grants.map(|grant| grant.tenant).collect();
        names.sort_unstable();
        names.dedup();
        names.retain(|tenant| self.permit::<ListKeys>(caller, tenant.clone(), &reading).is_ok());
        if names.is_empty() {
            return Err(Error::Denied);
        }
        ctx.rests_on(&reading);
        Ok((names, None))
    }

    pub async fn get_tenant(
        &self,
        ctx: &RequestContext,
        (tenant, read): (Segment, ReadOptions),
    ) -> Result<TenantAt, Error> {
        ctx.concerns(subject::keys_of(&tenant));
        let reading = ctx.reading(read).await?;
        let tenant = self.permit::<GetTenant>(ctx.caller()?, tenant, &reading)?.spend();
        ctx.rests_on(&reading);
        let policy = decide::read_tenant(&reading.opened()?.txn_ctx(&reading.view, self.env.clock.now()), &tenant)?;
        Ok((tenant, policy, reading.sequence()))
    }

    pub async fn set_object_quota(
        &self,
        ctx: &RequestContext,
        (tenant, most, request): (Segment, u32, RequestStamp),
    ) -> Result<TenantAt, Error> {
        ctx.concerns(subject::objects_of(&tenant));
        let changed = self.change(ctx, tenant.clone(), request, |txn_ctx, permit, stamp, drbg| {
            decide::set_object_quota(txn_ctx, permit, most, stamp, drbg)
        });
        changed.await.map(|(policy, revision)| (tenant, policy, revision))
    }

    pub async fn update_tenant(
        &self,
        ctx: &RequestContext,
        (tenant, req, request): (Segment, UpdateTenantRequest, RequestStamp),
    ) -> Result<TenantAt, Error> {
        ctx.concerns(subject::keys_of(&tenant));
        ctx.changes(subject::tenant_settings(&req));
        self.check_periods(req.rotation_period_ms, req.destroy_wait_ms.filter(|ms| *ms > 0))?;
        let changed = self.change(ctx, tenant.clone(), request, |txn_ctx, permit, stamp, drbg| {
            decide::update_tenant(txn_ctx, permit, req, stamp, drbg)
        });
        changed.await.map(|(policy, revision)| (tenant, policy, revision))
    }
}
