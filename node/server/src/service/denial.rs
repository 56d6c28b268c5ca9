//! The message for a denied caller. It depends on the call and the caller's own roles, never on whether a key exists.

use super::Service;
use super::items::Keys;
use claviger_core::error::Error;
use claviger_core::policy::action::GetSealStatus;
use claviger_core::policy::{Caller, Cluster, Operation, RoleKind, Rule, Who, requirement};

impl Service {
    /// Names the caller, what it asked for, and the right or role that this needs.
    pub(super) fn denial(&self, caller: &Caller, operation: Operation, keys: &Keys) -> String {
        let (who, view, opened) = (caller.identity(), self.ledger.view(), self.seal.opened().ok());
        // Every caller gets this permit, unless its certificate is denied.
        let permit = self.authorizer.authorise::<GetSealStatus>(caller, Cluster, &view, opened.as_deref());
        if matches!(permit, Err(Error::Denied)) {
            let key = caller.key_hash();
            return format!("denied: an administrator has denied the certificate of {who} with the key hash {key}");
        }
        let about = match (&keys.resource, &keys.destination) {
            (Some(key), None) => format!(" for {key}"),
            (Some(key), Some(to)) => format!(" from {key} to {to}"),
            (None, _) => String::new(),
        };
        let is_for_users = Rule::of(operation)
            .is_some_and(|rule| matches!(rule.who, Who::Users(_) | Who::KeyUsers | Who::ObjectUsers(_)));
        let is_excluded = is_for_users && permit.is_ok_and(|permit| permit.has_role(RoleKind::Administrator));
        let excluded = if is_excluded { ", and an administrator cannot use keys" } else { "" };
        format!(
            "denied: {who} may not call {}{about}: that needs {}{excluded}",
            operation.word(),
            requirement(operation)
        )
    }
}
