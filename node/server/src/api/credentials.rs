//! Credentials and issuers: `claviger.v1.Credentials`.

use super::convert::*;
use claviger_proto::v1::credentials_server::Credentials;

implement_service! {
    Credentials {
        CreateCredential create_credential:
            parse_create_credential => service.create_credential(new, idempotency_key) => create_credential_response;
        DeleteCredential delete_credential:
            parse_delete_credential => service.delete_credential(id, idempotency_key) => delete_credential_response;
        ListCredentials list_credentials:
            parse_list_credentials => service.list_credentials(after, limit)
            => list_credentials_response(list, revision);
        SetIssuer set_issuer: parse_set_issuer => service.set_issuer => set_issuer_response(skipped, revision);
        DeleteIssuer delete_issuer:
            parse_delete_issuer => service.delete_issuer(name, idempotency_key) => delete_issuer_response;
        ListIssuers list_issuers: parse_empty => service.list_issuers() => list_issuers_response(issuers, revision);
        SetIssuerKeys set_issuer_keys: parse_set_issuer_keys => service.set_issuer_keys => set_issuer_keys_response;
        Login login: parse_login => service.login => login_response;
    }
}
