//! The policies of tenants.

use super::{Parsed, array, bad_field, duration, milliseconds, named, read, stamp};
use crate::service::{ReadOptions, RequestStamp, TenantAt};
use claviger_core::decide::UpdateTenantRequest;
use claviger_core::name::Segment;
use claviger_core::record::TenantTag;
use claviger_proto::v1;

pub(in crate::api) fn list_tenants(req: v1::ListTenantsRequest) -> Parsed<TenantTag> {
    match req.page_token.is_empty() {
        true => Ok(TenantTag::default()),
        false => array(&req.page_token, "the page token that the page before gave").map(TenantTag),
    }
}

pub(in crate::api) fn list_tenants_done(
    (names, next, revision): (Vec<Segment>, Option<TenantTag>, u64),
) -> v1::ListTenantsResponse {
    let names = names.iter().map(|tenant| format!("tenants/{tenant}")).collect();
    v1::ListTenantsResponse {
        names,
        next_page_token: next.map_or_else(Vec::new, |tag| tag.0.to_vec()).into(),
        revision,
    }
}

pub(in crate::api) fn get_tenant(req: v1::GetTenantRequest) -> Parsed<(Segment, ReadOptions)> {
    Ok((tenant(&req.name)?, read(req.read)))
}

pub(in crate::api) fn get_tenant_done(tenant: TenantAt) -> v1::GetTenantResponse {
    v1::GetTenantResponse { revision: tenant.2, tenant: Some(tenant_out(tenant)) }
}

pub(in crate::api) fn update_tenant(
    mut req: v1::UpdateTenantRequest,
) -> Parsed<(Segment, UpdateTenantRequest, RequestStamp)> {
    let change = UpdateTenantRequest {
        rotation_period_ms: milliseconds("rotation_period", req.rotation_period)?,
        destroy_wait_ms: milliseconds("destroy_scheduled_duration", req.destroy_scheduled_duration)?,
        keys_max: req.keys_max,
    };
    Ok((tenant(&req.name)?, change, stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn update_tenant_done(tenant: TenantAt) -> v1::UpdateTenantResponse {
    v1::UpdateTenantResponse { revision: tenant.2, tenant: Some(tenant_out(tenant)) }
}

pub(in crate::api) fn set_object_quota(mut req: v1::SetObjectQuotaRequest) -> Parsed<(Segment, u32, RequestStamp)> {
    Ok((super::objects::parent(&req.parent)?, req.objects_max, stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn set_object_quota_done(tenant: TenantAt) -> v1::SetObjectQuotaResponse {
    v1::SetObjectQuotaResponse { revision: tenant.2, tenant: Some(tenant_out(tenant)) }
}

fn tenant(name: &str) -> Parsed<Segment> {
    named("name", name.strip_prefix("tenants/").ok_or(bad_field("name", "must have the form tenants/{tenant}"))?)
}

fn tenant_out((tenant, policy, _): TenantAt) -> v1::Tenant {
    v1::Tenant {
        name: format!("tenants/{tenant}"),
        rotation_period: duration(policy.rotation_period_ms),
        destroy_scheduled_duration: duration(policy.destroy_wait_ms),
        keys_max: policy.keys_max,
        keys: policy.keys,
        objects_max: policy.objects_max,
        objects: policy.objects,
    }
}
