//! Roles, grants and denied certificates: `claviger.v1.Roles`.

use super::convert::*;
use claviger_proto::v1::roles_server::Roles;

implement_service! {
    Roles {
        SetRole set_role: parse_set_role => service.set_role => set_role_response(role, revision);
        GetRole get_role: parse_get_role => service.get_role => get_role_response(role, revision);
        ListRoles list_roles: parse_list_roles => service.list_roles(limit, after) => list_roles_response;
        DeleteRole delete_role: parse_delete_role => service.delete_role => delete_role_response;
        DenyCertificate deny_certificate:
            parse_deny_certificate => service.deny_certificate(key, idempotency_key) => deny_certificate_response;
        AllowCertificate allow_certificate:
            parse_allow_certificate => service.remove_certificate_denial(key, idempotency_key)
            => allow_certificate_response;
        ListDeniedCertificates list_denied_certificates:
            parse_empty => service.list_denied_certificates() => list_denied_certificates_response(denied, revision);
        AddGrants add_grants: parse_add_grants => service.add_grants => add_grants_response(record, revision);
        RemoveGrants remove_grants:
            parse_remove_grants => service.remove_grants => remove_grants_response(record, revision);
        ListGrants list_grants: parse_list_grants => service.list_grants => list_grants_response(list, revision);
        GetCaller get_caller: parse_empty => service.get_caller() => get_caller_response;
    }
}
