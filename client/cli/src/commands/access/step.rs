//! One change of a plan, and the changes that it must wait for.

use crate::rights::{Right, RightSet, resource_covers};
use claviger_client::v1;
use claviger_core::keys::rules::KeyRulesChange;

pub struct Step {
    pub tenant: String,
    /// `file:line` of the entry that causes the step.
    pub location: String,
    pub description: String,
    pub change: Change,
}

/// A change to the cluster. Each change is a single call, so that an interruption cannot leave a change half done.
pub enum Change {
    SetRules(KeyRulesChange),
    UpdateTenant(v1::UpdateTenantRequest),
    SetObjectQuota(u32),
    CreateKey(v1::CreateKeyRequest, v1::ProtectionLevel),
    /// Gives a signing key a next version. Holds the key's full name.
    PrepareKey(String),
    UpdateKey(v1::UpdateKeyRequest),
    AddSubject(v1::CreateCredentialRequest),
    Grant(GranteeChange),
    Revoke(GranteeChange),
    /// A difference that only a person can resolve. The step's description says how.
    Conflict,
    /// A conflict: the JWTs of a subject still act as this identity, but the file names a different identity.
    MovedSubject(String),
}

pub struct GranteeChange {
    pub grantee: String,
    pub rights: RightSet,
}

impl Change {
    /// Returns the name of this change in the JSON output.
    pub fn action(&self) -> &'static str {
        match self {
            Change::SetRules(_) | Change::UpdateTenant(_) | Change::SetObjectQuota(_) => "set_policy",
            Change::CreateKey(..) => "create_key",
            Change::PrepareKey(_) | Change::UpdateKey(_) => "update_key",
            Change::AddSubject(_) => "add_subject",
            Change::Grant(_) => "grant",
            Change::Revoke(_) => "revoke",
            Change::Conflict | Change::MovedSubject(_) => "conflict",
        }
    }

    pub fn needs_cluster_administrator(&self) -> bool {
        match self {
            Change::SetRules(_) | Change::UpdateTenant(_) | Change::SetObjectQuota(_) | Change::AddSubject(_) => true,
            Change::CreateKey(_, protection) => *protection == v1::ProtectionLevel::Hsm,
            Change::Grant(change) | Change::Revoke(change) => change.rights.iter().any(Right::is_administer),
            Change::PrepareKey(_) | Change::UpdateKey(_) | Change::Conflict | Change::MovedSubject(_) => false,
        }
    }

    /// True if this change must wait until `earlier` is done.
    pub fn depends_on(&self, earlier: &Change) -> bool {
        match (self, earlier) {
            (Change::Revoke(old), Change::Grant(new)) => {
                old.rights.iter().any(|right| new.replaces(&old.grantee, right))
            }
            (Change::Grant(new), Change::Revoke(old)) => {
                new.grantee == old.grantee && new.rights.iter().any(|right| is_excluded(right, &old.rights))
            }
            (Change::Revoke(old), Change::MovedSubject(identity)) => resource_covers(&old.grantee, identity),
            // A key that is created before the tenant is updated would get the old defaults.
            (Change::CreateKey(..), Change::UpdateTenant(defaults)) => {
                defaults.rotation_period.is_some() || defaults.destroy_scheduled_duration.is_some()
            }
            _ => self.key_name().is_some() && self.key_name() == earlier.key_name(),
        }
    }

    fn key_name(&self) -> Option<&str> {
        match self {
            Change::CreateKey(request, _) => Some(&request.name),
            Change::PrepareKey(name) => Some(name),
            Change::UpdateKey(request) => Some(&request.name),
            _ => None,
        }
    }
}

impl GranteeChange {
    /// Returns true if these rights overlap `right` of `grantee`. Two rights overlap if both allow the same action to the same
    /// caller.
    pub fn replaces(&self, grantee: &str, right: &Right) -> bool {
        let has_common_caller = resource_covers(&self.grantee, grantee) || resource_covers(grantee, &self.grantee);
        has_common_caller && self.rights.iter().any(|own| own.as_use().overlaps(&right.as_use()))
    }
}

/// Returns true if the nodes would refuse to grant `right` to a grantee that already has the rights in `others`.
pub fn is_excluded(right: &Right, others: &RightSet) -> bool {
    others.iter().any(|other| right.excludes(other))
}
