//! Chooses the calls that change a grantee's rights. Uses as few calls as possible, because each call is atomic and needs its own
//! approval.

use crate::rights::{Right, RightSet, filter_rights, tenants_of};
use claviger_client::v1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RightsCall {
    /// Sets the role. An empty set is sent as `DeleteRole` with a revision. That call has the same effect as `SetRole` with no rights.
    SetRole(RightSet),
    /// Adds rights in one tenant. The string is the tenant's name.
    AddGrants(String, RightSet),
    RemoveGrants(String, RightSet),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallChoice {
    /// Use only `AddGrants` and `RemoveGrants`, because the command has not read the grantee's rights in other tenants.
    OnlyGrants,
    /// Use a single `AddGrants` or `RemoveGrants` call if that call can make the whole change.
    Fewest,
    /// Use `SetRole` for all rights that it supports.
    PreferRole,
}

impl RightsCall {
    /// The grantee's rights after this call.
    pub fn apply_to(&self, has: &RightSet) -> RightSet {
        match self {
            RightsCall::SetRole(role) if role.contains(&Right::Role(v1::RoleKind::Administrator)) => role.clone(),
            RightsCall::SetRole(role) => role | &filter_rights(has, |right| !right.fits_in_role_message()),
            RightsCall::AddGrants(_, added) => has | added,
            RightsCall::RemoveGrants(_, removed) => has - removed,
        }
    }
}

/// Returns the calls that change the rights from `has` to `wanted`, in order. If only some of the calls have been made, planning again
/// returns the remaining calls. So a command that waits for approvals can be run again.
pub fn plan_calls(has: &RightSet, wanted: &RightSet, choice: CallChoice) -> Vec<RightsCall> {
    let changed = has ^ wanted;
    let role = filter_rights(wanted, Right::fits_in_role_message);
    let changes_role = changed.iter().any(Right::fits_in_role_message);
    let is_in_one_tenant = changed.iter().all(|right| right.tenant().is_some()) && tenants_of(&changed).len() == 1;
    let needs_role_call = match choice {
        CallChoice::OnlyGrants => false,
        CallChoice::Fewest => changes_role && !is_in_one_tenant,
        CallChoice::PreferRole => changes_role || (changed.is_empty() && !role.is_empty()),
    };

    // Keep a `DeleteRole` call first, because any earlier call would make its revision stale. This order is safe: `DeleteRole` adds no
    // rights, so no conflicting right has to be removed before it.
    let front = usize::from(needs_role_call && role.is_empty());
    let role_call = RightsCall::SetRole(role);
    let then = if needs_role_call { role_call.apply_to(has) } else { has.clone() };
    let mut calls = Vec::from_iter(needs_role_call.then_some(role_call));

    let mut last = Vec::new();
    for tenant in tenants_of(&(&then ^ wanted)) {
        let in_tenant = |rights: &RightSet| filter_rights(rights, |right| right.tenant() == Some(&tenant));
        let added = in_tenant(&(wanted - &then));
        let removed = in_tenant(&(&then - wanted));

        // Removals come last, so that nothing is taken away if an addition is refused. The exception is `administer`: it conflicts
        // with most other rights, so the removal must come first.
        let makes_room = in_tenant(&changed).iter().any(Right::is_administer) && !in_tenant(&(wanted - has)).is_empty();
        if !added.is_empty() {
            calls.push(RightsCall::AddGrants(tenant.clone(), added));
        }
        if removed.is_empty() {
            continue;
        }
        if makes_room {
            calls.insert(front, RightsCall::RemoveGrants(tenant, removed));
        } else {
            last.push(RightsCall::RemoveGrants(tenant, removed));
        }
    }

    calls.extend(last);
    calls
}

#[cfg(test)]
mod tests {
    use super::CallChoice::{Fewest, OnlyGrants, PreferRole};
    use super::*;
    use crate::rights::parse::parse_role;
    use claviger_core::policy::GrantUse;

    /// Roles, and `TENANT=USE` for all keys of a tenant.
    fn rights(words: &str) -> RightSet {
        let right = |word: &str| match word.split_once('=') {
            Some((tenant, usage)) => {
                Right::Key(GrantUse::from_label(usage).unwrap(), format!("tenants/{tenant}/keys/*"))
            }
            None => parse_role(word).unwrap(),
        };
        words.split_whitespace().map(right).collect()
    }

    #[test]
    fn plan_reaches_the_wanted_rights_with_the_fewest_calls_and_can_be_resumed() {
        for (has, wanted, choice, expected) in [
            ("auditor", "auditor a=encrypt a=reencrypt", Fewest, "AddGrants"),
            ("a=encrypt b=encrypt", "b=encrypt", Fewest, "RemoveGrants"),
            ("a=encrypt", "a=encrypt", Fewest, ""),
            ("", "a=encrypt b=encrypt", Fewest, "SetRole"),
            ("", "auditor a=encrypt", Fewest, "SetRole"),
            ("", "auditor a=administer", Fewest, "SetRole AddGrants"),
            ("a=encrypt b=reencrypt", "", Fewest, "SetRole RemoveGrants"),
            ("auditor a=administer", "a=administer", Fewest, "SetRole"),
            ("a=administer", "administrator", Fewest, "SetRole"),
            ("", "a=encrypt b=encrypt", OnlyGrants, "AddGrants AddGrants"),
            ("a=encrypt", "a=decrypt", OnlyGrants, "AddGrants RemoveGrants"),
            ("a=encrypt", "a=administer", OnlyGrants, "RemoveGrants AddGrants"),
            ("a=encrypt", "a=decrypt", PreferRole, "SetRole"),
            ("a=encrypt", "a=encrypt", PreferRole, "SetRole"),
            ("a=reencrypt", "a=decrypt", PreferRole, "SetRole RemoveGrants"),
            ("a=administer", "a=decrypt", PreferRole, "RemoveGrants SetRole"),
            ("a=decrypt", "a=reencrypt", PreferRole, "SetRole AddGrants"),
            ("auditor a=administer", "a=reencrypt", PreferRole, "SetRole RemoveGrants AddGrants"),
            ("", "a=administer", PreferRole, "AddGrants"),
        ] {
            let (mut now, goal) = (rights(has), rights(wanted));
            let calls = plan_calls(&now, &goal, choice);
            let name = |call| format!("{call:?}").split('(').next().unwrap().to_owned();
            assert_eq!(calls.iter().map(name).collect::<Vec<_>>().join(" "), expected, "{has} -> {wanted}");
            for (done, call) in calls.iter().enumerate() {
                assert_eq!(plan_calls(&now, &goal, choice), calls[done..], "{has} -> {wanted}, after {done} calls");
                now = call.apply_to(&now);
            }
            assert_eq!(now, goal);
        }
    }
}
