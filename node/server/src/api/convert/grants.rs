//! The grants of a tenant, and a caller's own rights.

use super::roles::{parse_resource, role_kind_to_proto};
use super::{
    ConvertResult, bad_request, parse_name, parse_optional_name, parse_page_size, parse_page_token,
    take_idempotency_key,
};
use crate::service::{CallerSummary, ChangeGrantsRequest, ListGrantsRequest};
use claviger_core::decide::{GrantChange, GrantList, subject};
use claviger_core::error::InvalidRequest;
use claviger_core::name::Revision;
use claviger_core::policy::{GRANTS_MAX, GrantRecord, GrantUse, KeyGrant};
use claviger_proto::v1;

pub(in crate::api) fn parse_add_grants(mut req: v1::AddGrantsRequest) -> ConvertResult<ChangeGrantsRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let change = parse_change(&req.grantee, &req.grants)?;
    Ok(ChangeGrantsRequest { tenant: parse_name("tenant", &req.tenant)?, change, idempotency_key })
}

pub(in crate::api) fn parse_remove_grants(mut req: v1::RemoveGrantsRequest) -> ConvertResult<ChangeGrantsRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let change = parse_change(&req.grantee, &req.grants)?;
    Ok(ChangeGrantsRequest { tenant: parse_name("tenant", &req.tenant)?, change, idempotency_key })
}

fn parse_change(grantee: &str, grants: &[v1::Grant]) -> ConvertResult<GrantChange> {
    if grants.len() > GRANTS_MAX {
        return Err(InvalidRequest::TooManyInRequest("there are too many grants; send up to 256 in one request").into());
    }

    let parse_grant = |grant: &v1::Grant| {
        let uses = grant.rights.iter().map(|number| parse_right(*number)).collect::<ConvertResult<_>>()?;
        parse_resource("grants.resource", &grant.resource, uses)
    };
    Ok(GrantChange {
        grantee: parse_name("grantee", grantee)?,
        grants: grants.iter().map(parse_grant).collect::<ConvertResult<_>>()?,
    })
}

fn parse_right(number: i32) -> ConvertResult<GrantUse> {
    GrantUse::ALL
        .iter()
        .copied()
        .find(|usage| right_to_proto(*usage) == number)
        .ok_or(bad_request("a grant has a right that this node does not know; correct it, or upgrade the nodes"))
}

fn right_to_proto(usage: GrantUse) -> i32 {
    match usage {
        GrantUse::Encrypt => v1::Right::Encrypt,
        GrantUse::Decrypt => v1::Right::Decrypt,
        GrantUse::Sign => v1::Right::Sign,
        GrantUse::Verify => v1::Right::Verify,
        GrantUse::Manage => v1::Right::Manage,
        GrantUse::CreateObjects => v1::Right::CreateObjects,
        GrantUse::UseObjects => v1::Right::UseObjects,
        GrantUse::ExportObjects => v1::Right::ExportObjects,
        GrantUse::DestroyObjects => v1::Right::DestroyObjects,
        GrantUse::Reencrypt => v1::Right::Reencrypt,
        GrantUse::Administer => v1::Right::Administer,
    }
    .into()
}

fn grants_to_proto(grants: &[KeyGrant]) -> Vec<v1::Grant> {
    let to_proto = |grant: &KeyGrant| v1::Grant {
        resource: subject::for_grant_scope(grant),
        rights: grant.uses.iter().map(right_to_proto).collect(),
    };
    grants.iter().map(to_proto).collect()
}

fn grantee_to_proto(record: &GrantRecord) -> v1::GranteeGrants {
    v1::GranteeGrants { grantee: record.grantee.to_string(), grants: grants_to_proto(&record.grants) }
}

pub(in crate::api) fn add_grants_response(record: GrantRecord, revision: Revision) -> v1::AddGrantsResponse {
    v1::AddGrantsResponse { grants: grants_to_proto(&record.grants), revision: revision.0 }
}

pub(in crate::api) fn remove_grants_response(record: GrantRecord, revision: Revision) -> v1::RemoveGrantsResponse {
    v1::RemoveGrantsResponse { grants: grants_to_proto(&record.grants), revision: revision.0 }
}

pub(in crate::api) fn parse_list_grants(req: v1::ListGrantsRequest) -> ConvertResult<ListGrantsRequest> {
    if !req.grantee.is_empty() && !req.page_token.is_empty() {
        return Err(bad_request("the request has both a grantee and a page token; send only one of them"));
    }

    Ok(ListGrantsRequest {
        tenant: parse_optional_name("tenant", &req.tenant)?,
        grantee: parse_optional_name("grantee", &req.grantee)?,
        limit: parse_page_size(req.page_size)?,
        after: parse_page_token(&req.page_token)?,
    })
}

pub(in crate::api) fn list_grants_response(list: GrantList, revision: Revision) -> v1::ListGrantsResponse {
    v1::ListGrantsResponse {
        grantees: list.records.iter().map(grantee_to_proto).collect(),
        next_page_token: list.next.map_or_else(Vec::new, Vec::from).into(),
        revision: revision.0,
    }
}

pub(in crate::api) fn get_caller_response(summary: CallerSummary) -> v1::GetCallerResponse {
    v1::GetCallerResponse {
        identity: summary.caller.id().to_string(),
        key_hash: summary.caller.key_hash().0.to_vec().into(),
        kinds: summary.roles.iter().map(role_kind_to_proto).collect(),
        grantees: summary.records.iter().map(grantee_to_proto).collect(),
        revision: summary.revision.0,
        cut_off_time_left: super::duration_to_proto(summary.cut_off_ms_left),
    }
}
