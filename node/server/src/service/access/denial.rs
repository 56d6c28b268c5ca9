//! The message for a denied caller. It depends on the call and the caller's own roles, never on whether a key exists.

use crate::service::Service;
use crate::service::auditing::items::KeyNames;
use claviger_core::name::KeyName;
use claviger_core::policy::action::{EnableKey, GetSealStatus};
use claviger_core::policy::{
    AccessRule, AllowedCallers, Caller, Cluster, DenialReason, Operation, RoleKind, describe_required_right,
};

impl Service {
    /// Names the caller, what it asked for, and the right or role that this needs.
    pub(in crate::service) fn denial_message(&self, caller: &Caller, operation: Operation, keys: &KeyNames) -> String {
        let identity = caller.id();
        let view = self.ledger.view();
        let opened = self.seal.unsealed_keys().ok();
        let rights = self.authorizer.rights_of(caller, &view, opened.as_deref());
        let key = caller.key_hash();

        match rights.as_ref().ok().and_then(|rights| rights.barred_reason()) {
            Some(DenialReason::Certificate) => {
                let kind = if caller.has_token() { "credential" } else { "certificate" };
                return format!("denied: an administrator has denied the {kind} of {identity} with the key hash {key}");
            }
            Some(DenialReason::NeedsCertificate) => {
                return format!(
                    "denied: {identity} has a cluster role or administers a tenant, so it needs a certificate"
                );
            }
            _ => {}
        }

        // Every caller with a certificate gets this permit.
        let permit = rights.and_then(|rights| rights.authorize::<GetSealStatus>(Cluster));

        let is_for_users = AccessRule::for_operation(operation).is_some_and(|rule| {
            matches!(
                rule.callers,
                AllowedCallers::Users(_)
                    | AllowedCallers::ReEncrypters
                    | AllowedCallers::KeyUsers
                    | AllowedCallers::ObjectUsers(_)
            )
        });
        let administers_key = |key: &KeyName| {
            self.authorizer.authorize::<EnableKey>(caller, key.clone(), &view, opened.as_deref()).is_ok()
        };
        let is_administrator = permit.is_ok_and(|permit| permit.has_role(RoleKind::Administrator));
        let is_excluded = is_for_users && (is_administrator || keys.resource.as_ref().is_some_and(administers_key));

        let key_phrase = match (&keys.resource, &keys.destination) {
            (Some(key), None) => format!(" for {key}"),
            (Some(key), Some(to)) => format!(" from {key} to {to}"),
            (None, _) => String::new(),
        };
        let excluded = if is_excluded { ", and an administrator cannot use keys" } else { "" };

        format!(
            "denied: {identity} may not call {}{key_phrase}: that needs {}{excluded}",
            operation.as_str(),
            describe_required_right(operation)
        )
    }
}
