//! Orders the grants and revocations of one tenant. If a caller has a right both before and after `apply`, the order ensures that the
//! caller also has the right in between.

use super::file::TenantGrants;
use super::step::{Change, GranteeChange, is_excluded};
use crate::rights::RightSet;
use std::collections::BTreeMap;

/// The phases in which grants and revocations run. A tenant's administrator cannot use the tenant's keys. So if an identity changes
/// from administrator to key user, or the reverse, its old rights must be revoked before the new rights are granted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Grant,
    RevokeExcluded,
    GrantExcluded,
    Revoke,
}

/// Identifies a group of rights that are sent in one call. `administer` gets its own call, because only a cluster administrator may
/// change it. Rights that a new grant replaces are also revoked in a separate call. That call may have to wait for custodians to
/// approve the new grant, and must not delay the other revocations.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Call<'a> {
    phase: Phase,
    grantee: &'a str,
    is_administer: bool,
    is_replaced: bool,
}

pub fn plan_grants(current: &TenantGrants, wanted: &TenantGrants) -> Vec<Change> {
    let none = RightSet::new();
    let mut calls = BTreeMap::<Call<'_>, RightSet>::new();

    let mut additions = Vec::new();
    for (grantee, rights) in wanted {
        let own = current.get(grantee).unwrap_or(&none);
        for right in rights.difference(own) {
            let phase = if is_excluded(right, own) { Phase::GrantExcluded } else { Phase::Grant };
            let call = Call { phase, grantee, is_administer: right.is_administer(), is_replaced: false };
            calls.entry(call).or_default().insert(right.clone());
        }
        if !rights.is_subset(own) {
            additions.push(GranteeChange { grantee: grantee.clone(), rights: rights - own });
        }
    }

    for (grantee, rights) in current {
        let kept = wanted.get(grantee).unwrap_or(&none);
        for right in rights.difference(kept) {
            let phase = if is_excluded(right, kept) { Phase::RevokeExcluded } else { Phase::Revoke };
            let is_replaced = additions.iter().any(|addition| addition.replaces(grantee, right));
            let call = Call { phase, grantee, is_administer: right.is_administer(), is_replaced };
            calls.entry(call).or_default().insert(right.clone());
        }
    }

    let to_change = |(call, rights): (Call<'_>, RightSet)| {
        let change = GranteeChange { grantee: call.grantee.to_owned(), rights };
        match call.phase {
            Phase::Grant | Phase::GrantExcluded => Change::Grant(change),
            Phase::RevokeExcluded | Phase::Revoke => Change::Revoke(change),
        }
    };
    calls.into_iter().map(to_change).collect()
}
