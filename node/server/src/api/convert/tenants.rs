//! The policies of tenants.

use super::{
    ConvertResult, bad_field, duration_to_proto, parse_duration_ms, parse_name, parse_page_token, parse_read_options,
    take_idempotency_key,
};
use crate::service::{OptionalIdempotencyKey, ReadOptions, TenantWithRevision};
use claviger_core::decide::{TenantList, UpdateTenantRequest};
use claviger_core::keys::key::TransitMove;
use claviger_core::name::{Revision, Segment};
use claviger_core::record::TenantTag;
use claviger_proto::v1;

pub(in crate::api) fn parse_list_tenants(req: v1::ListTenantsRequest) -> ConvertResult<TenantTag> {
    Ok(parse_page_token(&req.page_token)?.map(TenantTag).unwrap_or_default())
}

pub(in crate::api) fn list_tenants_response(list: TenantList, revision: Revision) -> v1::ListTenantsResponse {
    let full_names = |names: &[Segment]| names.iter().map(|tenant| format!("tenants/{tenant}")).collect();
    v1::ListTenantsResponse {
        names: full_names(&list.with_keys),
        names_with_only_objects: full_names(&list.with_only_objects),
        next_page_token: list.next.map_or_else(Vec::new, |tag| tag.0.to_vec()).into(),
        revision: revision.0,
    }
}

pub(in crate::api) fn parse_get_tenant(req: v1::GetTenantRequest) -> ConvertResult<(Segment, ReadOptions)> {
    Ok((parse_tenant_name(&req.name)?, parse_read_options(req.read)))
}

pub(in crate::api) fn get_tenant_response(tenant: TenantWithRevision) -> v1::GetTenantResponse {
    v1::GetTenantResponse { revision: tenant.revision.0, tenant: Some(tenant_to_proto(tenant)) }
}

pub(in crate::api) fn parse_update_tenant(
    mut req: v1::UpdateTenantRequest,
) -> ConvertResult<(Segment, UpdateTenantRequest, OptionalIdempotencyKey)> {
    let change = UpdateTenantRequest {
        rotation_period_ms: parse_duration_ms("rotation_period", req.rotation_period)?,
        destroy_wait_ms: parse_duration_ms("destroy_scheduled_duration", req.destroy_scheduled_duration)?,
        keys_max: req.keys_max,
    };
    Ok((parse_tenant_name(&req.name)?, change, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn update_tenant_response(tenant: TenantWithRevision) -> v1::UpdateTenantResponse {
    v1::UpdateTenantResponse { revision: tenant.revision.0, tenant: Some(tenant_to_proto(tenant)) }
}

pub(in crate::api) fn parse_set_object_quota(
    mut req: v1::SetObjectQuotaRequest,
) -> ConvertResult<(Segment, u32, OptionalIdempotencyKey)> {
    let tenant = super::objects::parse_tenant_from_parent_field(&req.parent)?;
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok((tenant, req.objects_max, idempotency_key))
}

pub(in crate::api) fn set_object_quota_response(tenant: TenantWithRevision) -> v1::SetObjectQuotaResponse {
    v1::SetObjectQuotaResponse { revision: tenant.revision.0, tenant: Some(tenant_to_proto(tenant)) }
}

fn parse_tenant_name(name: &str) -> ConvertResult<Segment> {
    parse_name("name", name.strip_prefix("tenants/").ok_or(bad_field("name", "must have the form tenants/{tenant}"))?)
}

fn tenant_to_proto(TenantWithRevision { tenant, policy, .. }: TenantWithRevision) -> v1::Tenant {
    let transit_move = match policy.transit_move {
        TransitMove::None => v1::TransitMove::Unspecified,
        TransitMove::Shared => v1::TransitMove::Shared,
        TransitMove::Finished => v1::TransitMove::Finished,
    };

    v1::Tenant {
        name: format!("tenants/{tenant}"),
        rotation_period: duration_to_proto(policy.rotation_period_ms),
        destroy_scheduled_duration: duration_to_proto(policy.destroy_wait_ms),
        keys_max: policy.keys_max,
        keys: policy.keys,
        objects_max: policy.objects_max,
        objects: policy.objects,
        key_rules: super::key_policy::key_rules_to_proto(policy.rules),
        rule_change_times: super::key_policy::rule_dates_to_proto(policy.rule_dates),
        stops_when_cut_off: policy.stops_when_cut_off,
        transit_move: transit_move.into(),
    }
}
