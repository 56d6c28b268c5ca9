//! Explains to a caller why its call was denied. The explanation depends on the call and the caller's own roles, never on whether a key
//! exists.

use crate::error_detail::Explanation;
use crate::service::Service;
use crate::service::auditing::items::KeyNames;
use claviger_core::name::KeyName;
use claviger_core::policy::action::{EnableKey, GetSealStatus};
use claviger_core::policy::{AccessRule, AllowedCallers, Caller, Cluster, DenialReason, Operation, RoleKind};

impl Service {
    /// Returns an explanation that names the caller, the requested operation, and the right or role that the operation needs.
    pub(in crate::service) fn explain_denial(
        &self,
        caller: &Caller,
        operation: Operation,
        keys: &KeyNames,
    ) -> Explanation {
        let identity = caller.id().to_string();
        let view = self.ledger.view();
        let opened = self.seal.unsealed_keys().ok();
        let rights = self.authorizer.rights_of(caller, &view, opened.as_deref());

        match rights.as_ref().ok().and_then(|rights| rights.barred_reason()) {
            Some(DenialReason::Certificate) => {
                let key_hash = caller.key_hash().to_string();
                return match caller.has_token() {
                    true => Explanation::CredentialDenied { caller: identity, key_hash },
                    false => Explanation::CertificateDenied { caller: identity, key_hash },
                };
            }
            Some(DenialReason::NeedsCertificate) => return Explanation::NeedsCertificate { caller: identity },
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

        Explanation::MissingRight {
            caller: identity,
            operation,
            key: keys.resource.clone(),
            destination: keys.destination.clone(),
            is_excluded,
        }
    }
}
