//! Roles and denied certificates.

use super::{Parsed, array, named, rows, stamp, timestamp, wanted};
use crate::service::{DeleteRoleRequest, RequestStamp, RoleAt, RolePage, SetRoleRequest};
use claviger_core::audit::subject;
use claviger_core::codec::Canonical;
use claviger_core::decide::{Role, RoleCursor};
use claviger_core::error::InvalidRequest;
use claviger_core::name::{Identity, KeyHash, KeyName};
use claviger_core::policy::{DeniedRecord, GRANTS_MAX, KeyGrant, RoleKind, RoleSet, Use, UseSet};
use claviger_proto::v1;

pub(in crate::api) fn set_role(mut req: v1::SetRoleRequest) -> Parsed<SetRoleRequest> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    let role = req.role.ok_or(wanted("a role"))?;
    if role.keys.len() > GRANTS_MAX {
        return Err(InvalidRequest::TooManyInRequest("keys: 256 at most").into());
    }
    let kinds = role.kinds.iter().map(|number| kind(*number)).collect::<Parsed<RoleSet>>()?;
    let grants = role.keys.iter().map(grant).collect::<Parsed<_>>()?;
    let role = Role { identity: named("role.identity", &role.identity)?, kinds, grants };
    Ok(SetRoleRequest { role, expected: req.expected_revision, request })
}

/// Converts the number itself: the generated accessor of the list skips unknown numbers.
fn kind(number: i32) -> Parsed<RoleKind> {
    match v1::RoleKind::try_from(number) {
        Err(_) | Ok(v1::RoleKind::Unspecified) => Err(wanted("a known role")),
        Ok(v1::RoleKind::Administrator) => Ok(RoleKind::Administrator),
        Ok(v1::RoleKind::Operator) => Ok(RoleKind::Operator),
        Ok(v1::RoleKind::Custodian) => Ok(RoleKind::Custodian),
        Ok(v1::RoleKind::Auditor) => Ok(RoleKind::Auditor),
        Ok(v1::RoleKind::KeyUser) => Ok(RoleKind::KeyUser),
    }
}

fn grant(grant: &v1::KeyGrant) -> Parsed<KeyGrant> {
    let asked = [
        (Use::Encrypt, grant.encrypt),
        (Use::Decrypt, grant.decrypt),
        (Use::Sign, grant.sign),
        (Use::Verify, grant.verify),
        (Use::Manage, grant.manage),
        (Use::CreateObjects, grant.create_objects),
        (Use::UseObjects, grant.use_objects),
        (Use::ExportObjects, grant.export_objects),
        (Use::DestroyObjects, grant.destroy_objects),
    ];
    let uses: UseSet = asked.into_iter().filter_map(|(usage, is_asked)| is_asked.then_some(usage)).collect();
    if uses.is_empty() {
        return Err(wanted("at least one right for every key"));
    }
    let objects = grant.key.strip_suffix("/objects/*");
    if uses.iter().any(|usage| usage.is_for_objects() != objects.is_some()) {
        return Err(wanted(
            "create, use, export and destroy for tenants/{tenant}/objects/*, and the other rights for keys",
        ));
    }
    if let Some(tenant) = objects.or(grant.key.strip_suffix("/keys/*")) {
        let tenant = tenant.strip_prefix("tenants/").ok_or(wanted("tenants/{tenant}/keys/{key}, or /keys/*"))?;
        return Ok(KeyGrant { tenant: named("role.keys.key", tenant)?, key: None, uses });
    }
    let name: KeyName = named("role.keys.key", &grant.key)?;
    Ok(KeyGrant { tenant: name.tenant, key: Some(name.key), uses })
}

fn role_out((role, revision): RoleAt) -> v1::Role {
    let kind = |kind: RoleKind| -> i32 {
        match kind {
            RoleKind::Administrator => v1::RoleKind::Administrator,
            RoleKind::Operator => v1::RoleKind::Operator,
            RoleKind::Custodian => v1::RoleKind::Custodian,
            RoleKind::Auditor => v1::RoleKind::Auditor,
            RoleKind::KeyUser => v1::RoleKind::KeyUser,
        }
        .into()
    };
    let grant = |grant: &KeyGrant| v1::KeyGrant {
        key: subject::granted(grant),
        encrypt: grant.allows(Use::Encrypt),
        decrypt: grant.allows(Use::Decrypt),
        sign: grant.allows(Use::Sign),
        verify: grant.allows(Use::Verify),
        manage: grant.allows(Use::Manage),
        create_objects: grant.allows(Use::CreateObjects),
        use_objects: grant.allows(Use::UseObjects),
        export_objects: grant.allows(Use::ExportObjects),
        destroy_objects: grant.allows(Use::DestroyObjects),
    };
    v1::Role {
        identity: role.identity.to_string(),
        kinds: role.kinds.iter().map(kind).collect(),
        keys: role.grants.iter().map(grant).collect(),
        revision,
    }
}

pub(in crate::api) fn set_role_done(role: RoleAt) -> v1::SetRoleResponse {
    v1::SetRoleResponse { revision: role.1, role: Some(role_out(role)) }
}

pub(in crate::api) fn get_role(req: v1::GetRoleRequest) -> Parsed<Identity> {
    named("identity", &req.identity)
}

pub(in crate::api) fn get_role_done((role, revision): (RoleAt, u64)) -> v1::GetRoleResponse {
    v1::GetRoleResponse { role: Some(role_out(role)), revision }
}

pub(in crate::api) fn list_roles(req: v1::ListRolesRequest) -> Parsed<(usize, Option<RoleCursor>)> {
    let after = match req.page_token.is_empty() {
        true => None,
        false => {
            let cursor = RoleCursor::from_bytes(&req.page_token);
            Some(cursor.map_err(|_| wanted("the page token that the page before gave"))?)
        }
    };
    Ok((rows(req.page_size)?, after))
}

pub(in crate::api) fn list_roles_done(page: RolePage) -> v1::ListRolesResponse {
    v1::ListRolesResponse {
        roles: page.roles.into_iter().map(role_out).collect(),
        next_page_token: page.next.map_or_else(Vec::new, |n| n.to_bytes()).into(),
        revision: page.sequence,
    }
}

pub(in crate::api) fn delete_role(mut req: v1::DeleteRoleRequest) -> Parsed<DeleteRoleRequest> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    Ok(DeleteRoleRequest { identity: named("identity", &req.identity)?, expected: req.expected_revision, request })
}

pub(in crate::api) fn delete_role_done(revision: u64) -> v1::DeleteRoleResponse {
    v1::DeleteRoleResponse { revision }
}

fn key_hash(bytes: &[u8]) -> Parsed<KeyHash> {
    Ok(KeyHash(array(bytes, "a key hash of 32 bytes")?))
}

pub(in crate::api) fn deny_certificate(mut req: v1::DenyCertificateRequest) -> Parsed<(KeyHash, RequestStamp)> {
    Ok((key_hash(&req.key_hash)?, stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn deny_certificate_done(revision: u64) -> v1::DenyCertificateResponse {
    v1::DenyCertificateResponse { revision }
}

pub(in crate::api) fn allow_certificate(mut req: v1::AllowCertificateRequest) -> Parsed<(KeyHash, RequestStamp)> {
    Ok((key_hash(&req.key_hash)?, stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn allow_certificate_done(revision: u64) -> v1::AllowCertificateResponse {
    v1::AllowCertificateResponse { revision }
}

pub(in crate::api) fn list_denied_certificates(_: v1::ListDeniedCertificatesRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn list_denied_certificates_done(
    (denied, revision): (Vec<DeniedRecord>, u64),
) -> v1::ListDeniedCertificatesResponse {
    let key_hashes = denied.iter().map(|one| one.key_hash.0.to_vec().into()).collect();
    let certificate = |one: &DeniedRecord| v1::DeniedCertificate {
        key_hash: one.key_hash.0.to_vec().into(),
        denied_by: one.by.to_string(),
        deny_time: Some(timestamp(one.since)),
    };
    v1::ListDeniedCertificatesResponse { key_hashes, revision, certificates: denied.iter().map(certificate).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_a_kind_of_role_that_nobody_knows() {
        let asked = |kinds: &[i32]| {
            let identity = "spiffe://acme.example/claviger/operator/ann".to_owned();
            let role = Some(v1::Role { identity, kinds: kinds.to_vec(), ..Default::default() });
            set_role(v1::SetRoleRequest { role, ..Default::default() }).map(|req| req.role.kinds.iter().count())
        };
        let (operator, auditor) = (v1::RoleKind::Operator.into(), v1::RoleKind::Auditor.into());
        assert_eq!(asked(&[operator, auditor]).ok(), Some(2));
        for unknown in [0, 99, -1] {
            assert!(asked(&[operator, unknown]).is_err(), "{unknown}");
        }
    }
}
