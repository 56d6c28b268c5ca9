//! Types for a single right and for all rights of one grantee. They convert between the API form and the text that commands show.

pub mod parse;
pub mod read;

use crate::display::ROLES;
use claviger_client::v1;
use claviger_core::policy::GrantUse;
use claviger_core::spiffe::{Grantee, SpiffeId};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// A role. It is never `KeyUser`, because that role is derived from the grantee's other rights.
    Role(v1::RoleKind),
    /// The right to use a resource in one way. The resource is one key, a prefix, all keys of a tenant, or all objects of a tenant.
    Key(GrantUse, String),
}

pub type RightSet = BTreeSet<Right>;

impl Right {
    pub fn resource(&self) -> Option<&str> {
        match self {
            Right::Key(_, resource) => Some(resource),
            Right::Role(_) => None,
        }
    }

    pub fn tenant(&self) -> Option<&str> {
        self.resource()?.split('/').nth(1)
    }

    pub fn is_administer(&self) -> bool {
        matches!(self, Right::Key(GrantUse::Administer, _))
    }

    /// False for the rights that `SetRole`, `GetRole` and `ListRoles` do not know.
    pub fn fits_in_role_message(&self) -> bool {
        !matches!(self, Right::Key(GrantUse::Reencrypt | GrantUse::Administer, _))
    }

    /// True if one grantee cannot have both rights in a tenant. A tenant's administrators can manage its keys, but cannot use them.
    pub fn excludes(&self, other: &Right) -> bool {
        let is_use = |right: &Right| !matches!(right, Right::Key(GrantUse::Administer | GrantUse::Manage, _));
        (self.is_administer() && is_use(other)) || (other.is_administer() && is_use(self))
    }

    /// Converts `administer` to `manage`, which is what `administer` allows on keys. Returns all other rights unchanged.
    pub fn as_use(&self) -> Right {
        match self {
            Right::Key(GrantUse::Administer, resource) => Right::Key(GrantUse::Manage, resource.clone()),
            other => other.clone(),
        }
    }

    /// Returns true if both rights allow the same use of at least one common key.
    pub fn overlaps(&self, other: &Right) -> bool {
        let Right::Key(usage, ours) = self else { return false };
        let Right::Key(other_usage, theirs) = other else { return false };
        usage == other_usage && (resource_covers(ours, theirs) || resource_covers(theirs, ours))
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Right::Role(kind) => f.write_str(role_label(*kind)),
            Right::Key(usage, resource) => write!(f, "{} with {resource}", usage.as_str()),
        }
    }
}

/// True if `resource` equals `name`, or is a prefix of `name` followed by `*`. Workload patterns match in the same way.
pub fn resource_covers(resource: &str, name: &str) -> bool {
    resource == name || resource.strip_suffix('*').is_some_and(|start| name.starts_with(start))
}

pub fn format_rights(rights: &RightSet) -> String {
    rights.iter().map(Right::to_string).collect::<Vec<_>>().join(", ")
}

pub fn tenants_of(rights: &RightSet) -> BTreeSet<String> {
    rights.iter().filter_map(Right::tenant).map(str::to_owned).collect()
}

pub fn filter_rights(rights: &RightSet, is_wanted: impl Fn(&Right) -> bool) -> RightSet {
    rights.iter().filter(|right| is_wanted(right)).cloned().collect()
}

/// Formats the uses as a comma-separated list, such as `encrypt,decrypt`.
pub fn format_uses(uses: &[GrantUse]) -> String {
    uses.iter().map(|usage| usage.as_str()).collect::<Vec<_>>().join(",")
}

fn role_label(kind: v1::RoleKind) -> &'static str {
    ROLES.iter().find(|(known, _)| *known == kind).map_or("unknown", |(_, word)| word)
}

pub fn uses_by_resource(rights: &RightSet) -> BTreeMap<&str, Vec<GrantUse>> {
    let mut grants = BTreeMap::<_, Vec<_>>::new();
    for right in rights {
        if let Right::Key(usage, resource) = right {
            grants.entry(resource.as_str()).or_default().push(*usage);
        }
    }
    grants
}

fn to_proto_right(usage: GrantUse) -> v1::Right {
    match usage {
        GrantUse::Encrypt => v1::Right::Encrypt,
        GrantUse::Decrypt => v1::Right::Decrypt,
        GrantUse::Sign => v1::Right::Sign,
        GrantUse::Verify => v1::Right::Verify,
        GrantUse::Manage => v1::Right::Manage,
        GrantUse::CreateObjects => v1::Right::CreateObjects,
        GrantUse::UseObjects => v1::Right::UseObjects,
        GrantUse::ExportObjects => v1::Right::ExportObjects,
        GrantUse::DestroyObjects => v1::Right::DestroyObjects,
        GrantUse::Reencrypt => v1::Right::Reencrypt,
        GrantUse::Administer => v1::Right::Administer,
    }
}

pub fn to_proto_grants(rights: &RightSet) -> Vec<v1::Grant> {
    let grant = |(resource, uses): (&str, Vec<GrantUse>)| v1::Grant {
        resource: resource.into(),
        rights: uses.into_iter().map(|usage| to_proto_right(usage).into()).collect(),
    };
    uses_by_resource(rights).into_iter().map(grant).collect()
}

fn flags_by_use_mut(grant: &mut v1::KeyGrant) -> [(GrantUse, &mut bool); 9] {
    [
        (GrantUse::Encrypt, &mut grant.encrypt),
        (GrantUse::Decrypt, &mut grant.decrypt),
        (GrantUse::Sign, &mut grant.sign),
        (GrantUse::Verify, &mut grant.verify),
        (GrantUse::Manage, &mut grant.manage),
        (GrantUse::CreateObjects, &mut grant.create_objects),
        (GrantUse::UseObjects, &mut grant.use_objects),
        (GrantUse::ExportObjects, &mut grant.export_objects),
        (GrantUse::DestroyObjects, &mut grant.destroy_objects),
    ]
}

/// The roles and grants of an identity, a workload or a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GranteeRights {
    pub grantee: String,
    pub rights: RightSet,
    /// The revision at which the rights were last changed. 0 if the call that read them does not report it.
    pub revision: u64,
    /// The resources of the grantee's role, in the order in which the node lists them. JSON output keeps this order, because scripts may
    /// pick a grant by its position.
    pub stored_order: Vec<String>,
}

impl GranteeRights {
    /// Column names of [`GranteeRights::to_row`].
    pub const COLUMNS: [&str; 3] = ["identity", "roles", "keys"];

    pub fn without_rights(grantee: &str) -> Self {
        GranteeRights { grantee: grantee.into(), ..Default::default() }
    }

    pub fn from_role(role: v1::Role) -> Self {
        let mut rights: RightSet =
            role.kinds().filter(|kind| *kind != v1::RoleKind::KeyUser).map(Right::Role).collect();
        let stored_order = role.keys.iter().map(|grant| grant.key.clone()).collect();

        for mut grant in role.keys {
            let resource = std::mem::take(&mut grant.key);
            let allowed = flags_by_use_mut(&mut grant).into_iter().filter(|(_, flag)| **flag);
            rights.extend(allowed.map(|(usage, _)| Right::Key(usage, resource.clone())));
        }
        GranteeRights { grantee: role.identity, rights, revision: role.revision, stored_order }
    }

    pub fn from_grants(answer: &v1::GranteeGrants) -> Self {
        let mut rights = RightSet::new();
        for grant in &answer.grants {
            let allowed = GrantUse::ALL.iter().filter(|usage| grant.rights.contains(&to_proto_right(**usage).into()));
            rights.extend(allowed.map(|usage| Right::Key(*usage, grant.resource.clone())));
        }
        GranteeRights { rights, ..GranteeRights::without_rights(&answer.grantee) }
    }

    /// Every right must [fit in a role message](Right::fits_in_role_message).
    pub fn to_role(&self) -> v1::Role {
        let key_grant = |(resource, uses): (&str, Vec<GrantUse>)| {
            let mut grant = v1::KeyGrant { key: resource.into(), ..Default::default() };
            for (usage, flag) in flags_by_use_mut(&mut grant) {
                *flag = uses.contains(&usage);
            }
            grant
        };

        v1::Role {
            identity: self.grantee.clone(),
            kinds: self.kinds().map(i32::from).collect(),
            keys: self.grants().into_iter().map(key_grant).collect(),
            revision: 0,
        }
    }

    pub fn grants(&self) -> BTreeMap<&str, Vec<GrantUse>> {
        uses_by_resource(&self.rights)
    }

    /// The right `administer` alone does not make the grantee a key user.
    pub fn has_role(&self, kind: v1::RoleKind) -> bool {
        match kind {
            v1::RoleKind::KeyUser => {
                self.rights.iter().any(|right| right.resource().is_some() && !right.is_administer())
            }
            _ => self.rights.contains(&Right::Role(kind)),
        }
    }

    fn kinds(&self) -> impl Iterator<Item = v1::RoleKind> {
        ROLES.into_iter().map(|(kind, _)| kind).filter(|kind| self.has_role(*kind))
    }

    pub fn is_tenant_administrator(&self) -> bool {
        self.rights.iter().any(Right::is_administer)
    }

    pub fn is_pattern(&self) -> bool {
        matches!(self.grantee.parse(), Ok(Grantee::Pattern(_)))
    }

    pub fn is_workload(&self) -> bool {
        matches!(self.grantee.parse(), Ok(SpiffeId::Workload(_)))
    }

    /// The roles, separated by blanks.
    pub fn roles_text(&self) -> String {
        let tenant_role = self.is_tenant_administrator().then_some("tenant_administrator");
        self.kinds().map(role_label).chain(tenant_role).collect::<Vec<_>>().join(" ")
    }

    /// Formats each grant in the syntax that `role grant` accepts.
    pub fn grant_texts(&self) -> Vec<String> {
        self.grants().iter().map(|(resource, uses)| format!("{resource}={}", format_uses(uses))).collect()
    }

    pub fn to_row(&self) -> Vec<String> {
        vec![self.grantee.clone(), self.roles_text(), self.grant_texts().join(" ")]
    }

    pub fn to_json(&self) -> Value {
        let grant_json = |(resource, uses): (&str, Vec<GrantUse>)| {
            let mut json = json!({ "key": resource });
            for usage in GrantUse::ALL {
                let suffix = if usage.is_for_objects() { "_objects" } else { "" };
                json[format!("{}{suffix}", usage.as_str())] = uses.contains(usage).into();
            }
            json
        };

        let mut grants: Vec<_> = self.grants().into_iter().collect();
        grants.sort_by_key(|(resource, _)| {
            self.stored_order.iter().position(|one| one == resource).unwrap_or(usize::MAX)
        });

        json!({
            "identity": self.grantee, "kinds": self.kinds().map(role_label).collect::<Vec<_>>(),
            "keys": grants.into_iter().map(grant_json).collect::<Vec<_>>(), "revision": self.revision,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_right_survives_the_messages_that_can_hold_it() {
        let all: RightSet =
            GrantUse::ALL.iter().map(|usage| Right::Key(*usage, format!("r{}", *usage as u8 % 3))).collect();
        let answer = v1::GranteeGrants { grantee: "a".into(), grants: to_proto_grants(&all) };
        assert_eq!(GranteeRights::from_grants(&answer).rights, all);
        let mut rights = filter_rights(&all, Right::fits_in_role_message);
        rights.insert(Right::Role(v1::RoleKind::Auditor));
        let before = GranteeRights { rights, ..GranteeRights::without_rights("a") };
        assert_eq!(before.to_role().kinds().collect::<Vec<_>>(), [v1::RoleKind::Auditor, v1::RoleKind::KeyUser]);
        assert_eq!(GranteeRights::from_role(before.to_role()).rights, before.rights);
    }

    #[test]
    fn json_keeps_the_released_fields_and_adds_the_new_rights() {
        let rights = [GrantUse::Encrypt, GrantUse::Reencrypt].map(|usage| Right::Key(usage, "tenants/a/keys/k".into()));
        let grant = json!({
            "key": "tenants/a/keys/k", "encrypt": true, "decrypt": false, "sign": false, "verify": false, "manage": false,
            "create_objects": false, "use_objects": false, "export_objects": false, "destroy_objects": false,
            "reencrypt": true, "administer": false,
        });
        assert_eq!(
            GranteeRights { rights: rights.into(), revision: 7, ..GranteeRights::without_rights("a") }.to_json(),
            json!({ "identity": "a", "kinds": ["key_user"], "keys": [grant], "revision": 7 })
        );
    }

    #[test]
    fn rights_overlap_if_they_allow_the_same_use_of_some_key() {
        let decrypt = |rest: &str| Right::Key(GrantUse::Decrypt, format!("tenants/{rest}"));
        let prefix = decrypt("a/keys/orders-*");
        for other in ["a/keys/*", "a/keys/o*", "a/keys/orders-*", "a/keys/orders-eu*", "a/keys/orders-eu"] {
            assert!(prefix.overlaps(&decrypt(other)), "{other}");
        }
        for other in ["a/keys/orders", "a/keys/p*", "ab/keys/*"] {
            assert!(!prefix.overlaps(&decrypt(other)), "{other}");
        }
        assert!(!prefix.overlaps(&Right::Key(GrantUse::Encrypt, "tenants/a/keys/*".into())));
    }
}
