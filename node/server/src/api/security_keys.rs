//! The security keys of administrators: `claviger.v1.SecurityKeys`.

use super::convert::*;
use claviger_proto::v1::security_keys_server::SecurityKeys;

implement_service! {
    SecurityKeys {
        ListSecurityKeys list_security_keys:
            parse_empty => service.list_security_keys() => list_security_keys_response(record, revision);
        AddSecurityKey add_security_key:
            parse_add_security_key => service.add_security_key(holder, public, idempotency_key)
            => add_security_key_response;
        RemoveSecurityKey remove_security_key:
            parse_remove_security_key => service.remove_security_key(holder, fingerprint, idempotency_key)
            => remove_security_key_response;
        ReplaceSecurityKeys replace_security_keys:
            parse_replace_security_keys => service.replace_security_keys(holder, public, idempotency_key)
            => replace_security_keys_response;
        SetSecurityKeyPolicy set_security_key_policy:
            parse_set_security_key_policy => service.set_security_key_policy(required, idempotency_key)
            => set_security_key_policy_response;
    }
}
