//! Roles and denied certificates.

use super::{
    ConvertResult, bad_request, parse_fixed_length_bytes, parse_name, parse_page_cursor, parse_page_size,
    take_idempotency_key, timestamp_to_proto,
};
use crate::service::{DeleteRoleRequest, OptionalIdempotencyKey, RolePage, RoleWithRevision, SetRoleRequest};
use claviger_core::codec::Canonical;
use claviger_core::decide::{CallerRoles, RoleCursor, subject};
use claviger_core::error::InvalidRequest;
use claviger_core::name::{KeyHash, Revision};
use claviger_core::policy::{DeniedRecord, GRANTS_MAX, GrantUse, KeyGrant, RoleKind, RoleSet, UseSet};
use claviger_core::spiffe::Grantee;
use claviger_proto::v1;

pub(in crate::api) fn parse_set_role(mut req: v1::SetRoleRequest) -> ConvertResult<SetRoleRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let role = req.role.ok_or(bad_request("role is missing; set it in the request"))?;
    if role.keys.len() > GRANTS_MAX {
        return Err(InvalidRequest::TooManyInRequest(
            "the role has too many keys (the limit is 256); use a prefix, such as orders-*",
        )
        .into());
    }

    let kinds = role.kinds.iter().map(|number| parse_role_kind(*number)).collect::<ConvertResult<RoleSet>>()?;
    let grants = role.keys.iter().map(parse_key_grant).collect::<ConvertResult<_>>()?;
    let role = CallerRoles { grantee: parse_name("role.identity", &role.identity)?, kinds, grants };
    Ok(SetRoleRequest { role, expected: req.expected_revision.map(Revision), idempotency_key })
}

/// Parses a role from its raw enum number, because the generated accessor for the list would silently skip unknown numbers.
fn parse_role_kind(number: i32) -> ConvertResult<RoleKind> {
    match v1::RoleKind::try_from(number) {
        Err(_) | Ok(v1::RoleKind::Unspecified) => Err(bad_request(
            "a role is unspecified, or this node does not know it; use administrator, operator, custodian, auditor or \
             key_user",
        )),
        Ok(v1::RoleKind::Administrator) => Ok(RoleKind::Administrator),
        Ok(v1::RoleKind::Operator) => Ok(RoleKind::Operator),
        Ok(v1::RoleKind::Custodian) => Ok(RoleKind::Custodian),
        Ok(v1::RoleKind::Auditor) => Ok(RoleKind::Auditor),
        Ok(v1::RoleKind::KeyUser) => Ok(RoleKind::KeyUser),
    }
}

fn parse_key_grant(grant: &v1::KeyGrant) -> ConvertResult<KeyGrant> {
    let flags = [
        (GrantUse::Encrypt, grant.encrypt),
        (GrantUse::Decrypt, grant.decrypt),
        (GrantUse::Sign, grant.sign),
        (GrantUse::Verify, grant.verify),
        (GrantUse::Manage, grant.manage),
        (GrantUse::CreateObjects, grant.create_objects),
        (GrantUse::UseObjects, grant.use_objects),
        (GrantUse::ExportObjects, grant.export_objects),
        (GrantUse::DestroyObjects, grant.destroy_objects),
    ];
    let uses: UseSet = flags.into_iter().filter_map(|(usage, is_set)| is_set.then_some(usage)).collect();
    parse_resource("role.keys.key", &grant.key, uses)
}

/// If a name is invalid, the error mentions `field`.
pub(super) fn parse_resource(field: &'static str, resource: &str, uses: UseSet) -> ConvertResult<KeyGrant> {
    KeyGrant::parse(resource, uses).map_err(|error| match error {
        InvalidRequest::BadName(bad) => InvalidRequest::BadNameIn(field, bad).into(),
        other => other.into(),
    })
}

pub(super) fn role_kind_to_proto(kind: RoleKind) -> i32 {
    match kind {
        RoleKind::Administrator => v1::RoleKind::Administrator,
        RoleKind::Operator => v1::RoleKind::Operator,
        RoleKind::Custodian => v1::RoleKind::Custodian,
        RoleKind::Auditor => v1::RoleKind::Auditor,
        RoleKind::KeyUser => v1::RoleKind::KeyUser,
    }
    .into()
}

fn role_to_proto((role, revision): RoleWithRevision) -> v1::Role {
    let grant = |grant: &KeyGrant| v1::KeyGrant {
        key: subject::for_grant_scope(grant),
        encrypt: grant.allows(GrantUse::Encrypt),
        decrypt: grant.allows(GrantUse::Decrypt),
        sign: grant.allows(GrantUse::Sign),
        verify: grant.allows(GrantUse::Verify),
        manage: grant.allows(GrantUse::Manage),
        create_objects: grant.allows(GrantUse::CreateObjects),
        use_objects: grant.allows(GrantUse::UseObjects),
        export_objects: grant.allows(GrantUse::ExportObjects),
        destroy_objects: grant.allows(GrantUse::DestroyObjects),
    };

    v1::Role {
        identity: role.grantee.to_string(),
        kinds: role.kinds.iter().map(role_kind_to_proto).collect(),
        keys: role.grants.iter().map(grant).collect(),
        revision: revision.0,
    }
}

pub(in crate::api) fn set_role_response(role: CallerRoles, revision: Revision) -> v1::SetRoleResponse {
    v1::SetRoleResponse { role: Some(role_to_proto((role, revision))), revision: revision.0 }
}

pub(in crate::api) fn parse_get_role(req: v1::GetRoleRequest) -> ConvertResult<Grantee> {
    parse_name("identity", &req.identity)
}

pub(in crate::api) fn get_role_response(role: RoleWithRevision, revision: Revision) -> v1::GetRoleResponse {
    v1::GetRoleResponse { role: Some(role_to_proto(role)), revision: revision.0 }
}

pub(in crate::api) fn parse_list_roles(req: v1::ListRolesRequest) -> ConvertResult<(usize, Option<RoleCursor>)> {
    let after = parse_page_cursor(&req.page_token)?;
    Ok((parse_page_size(req.page_size)?, after))
}

pub(in crate::api) fn list_roles_response(page: RolePage) -> v1::ListRolesResponse {
    v1::ListRolesResponse {
        roles: page.roles.into_iter().map(role_to_proto).collect(),
        next_page_token: page.next.map_or_else(Vec::new, |n| n.to_bytes()).into(),
        revision: page.revision.0,
    }
}

pub(in crate::api) fn parse_delete_role(mut req: v1::DeleteRoleRequest) -> ConvertResult<DeleteRoleRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(DeleteRoleRequest {
        grantee: parse_name("identity", &req.identity)?,
        expected: req.expected_revision.map(Revision),
        idempotency_key,
    })
}

pub(in crate::api) fn delete_role_response(revision: Revision) -> v1::DeleteRoleResponse {
    v1::DeleteRoleResponse { revision: revision.0 }
}

fn parse_key_hash(bytes: &[u8]) -> ConvertResult<KeyHash> {
    Ok(KeyHash(parse_fixed_length_bytes(bytes, "the key hash must have 32 bytes")?))
}

pub(in crate::api) fn parse_deny_certificate(
    mut req: v1::DenyCertificateRequest,
) -> ConvertResult<(KeyHash, OptionalIdempotencyKey)> {
    Ok((parse_key_hash(&req.key_hash)?, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn deny_certificate_response(revision: Revision) -> v1::DenyCertificateResponse {
    v1::DenyCertificateResponse { revision: revision.0 }
}

pub(in crate::api) fn parse_allow_certificate(
    mut req: v1::AllowCertificateRequest,
) -> ConvertResult<(KeyHash, OptionalIdempotencyKey)> {
    Ok((parse_key_hash(&req.key_hash)?, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn allow_certificate_response(revision: Revision) -> v1::AllowCertificateResponse {
    v1::AllowCertificateResponse { revision: revision.0 }
}

pub(in crate::api) fn list_denied_certificates_response(
    denied: Vec<DeniedRecord>,
    revision: Revision,
) -> v1::ListDeniedCertificatesResponse {
    let key_hashes = denied.iter().map(|one| one.key_hash.0.to_vec().into()).collect();
    let certificate = |one: &DeniedRecord| v1::DeniedCertificate {
        key_hash: one.key_hash.0.to_vec().into(),
        denied_by: one.denied_by.to_string(),
        deny_time: Some(timestamp_to_proto(one.since)),
    };

    v1::ListDeniedCertificatesResponse {
        key_hashes,
        revision: revision.0,
        certificates: denied.iter().map(certificate).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_an_unknown_role_kind() {
        let parse_kinds = |kinds: &[i32]| {
            let identity = "spiffe://acme.example/claviger/operator/ann".to_owned();
            let role = Some(v1::Role { identity, kinds: kinds.to_vec(), ..Default::default() });
            parse_set_role(v1::SetRoleRequest { role, ..Default::default() }).map(|req| req.role.kinds.iter().count())
        };
        let (operator, auditor) = (v1::RoleKind::Operator.into(), v1::RoleKind::Auditor.into());
        assert_eq!(parse_kinds(&[operator, auditor]).ok(), Some(2));
        for unknown in [0, 99, -1] {
            assert!(parse_kinds(&[operator, unknown]).is_err(), "{unknown}");
        }
    }
}
