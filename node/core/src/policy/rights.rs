//! The rights of one caller at one revision, with the records that they were read from.

use super::caller::Caller;
use super::role::{DeniedRecord, GrantRecord, GrantUse, KeyGrant, RoleBinding, RoleKind, RoleSet};
use crate::error::InternalError;
use crate::name::{Identity, KeyName, Segment};
use crate::record::{RecordKey, RecordView};
use crate::sealed_records::{self, SealedRecords};
use crate::txn::Precondition;
use std::sync::Arc;

/// The rights of one caller. Cheap to clone. A cache may keep them while [`Rights::is_current`] is true.
#[derive(Clone, Debug)]
pub struct Rights(Arc<RightsInner>);

#[derive(Debug)]
struct RightsInner {
    caller: Caller,
    denied: bool,
    founder: bool,
    roles: RoleSet,
    grants: Vec<KeyGrant>,
    preconditions: Vec<Precondition>,
}

impl Rights {
    /// `sealed_records` is none on a sealed node, which cannot read grants.
    ///
    /// # Errors
    /// Any record that cannot be read: rights are never taken from only some of the records.
    pub fn read(
        view: &dyn RecordView,
        sealed_records: Option<&SealedRecords<'_>>,
        caller: &Caller,
    ) -> Result<Rights, InternalError> {
        let mut preconditions = Vec::new();
        let mut rely = |key: RecordKey| {
            preconditions.push(Precondition::Exact(key, view.version(&key)));
            key
        };
        let denied = rely(DeniedRecord::record_key(caller.key_hash()));
        let role_binding = rely(RoleBinding::record_key(caller.identity()));
        let grant = sealed_records.map(|b| (b, rely(b.keyring.grant_record_key(caller.identity()))));
        let grants = match grant {
            Some((sealed_records, key)) => read_grants(sealed_records, view, &key, caller.identity())?,
            None => Vec::new(),
        };
        Ok(Rights(Arc::new(RightsInner {
            caller: caller.clone(),
            denied: view.record(&denied).is_some(),
            founder: false,
            roles: read_cluster_roles(view, &role_binding, caller.identity())?,
            grants,
            preconditions,
        })))
    }

    /// The rights of a caller before the cluster is initialized: none, except for the founders that the configuration
    /// names.
    pub fn for_uninitialized_cluster(founders: &[Identity], caller: &Caller) -> Rights {
        Rights(Arc::new(RightsInner {
            caller: caller.clone(),
            denied: false,
            founder: founders.contains(caller.identity()),
            roles: RoleSet::default(),
            grants: Vec::new(),
            preconditions: Vec::new(),
        }))
    }

    pub fn caller(&self) -> &Caller {
        &self.0.caller
    }

    /// True if the caller may do more than every holder of a trusted certificate. On a sealed node, grants do not
    /// count.
    pub fn has_any_right(&self) -> bool {
        self.0.founder || !self.0.roles.is_empty() || !self.0.grants.is_empty()
    }

    /// The tenants in which the caller has rights to objects.
    pub fn tenants_with_object_rights(&self) -> Vec<Segment> {
        self.0.grants.iter().filter(|grant| grant.is_for_objects()).map(|grant| grant.tenant.clone()).collect()
    }

    /// One for each record that the rights were read from, also for missing records.
    pub fn preconditions(&self) -> &[Precondition] {
        &self.0.preconditions
    }

    /// True if these rights are still current in `view`. For rights that a sealed node read, without grants.
    pub fn is_current(&self, view: &dyn RecordView) -> bool {
        self.0.preconditions.iter().all(|precondition| match precondition {
            Precondition::Exact(key, version) => view.version(key) == *version,
            Precondition::AtLeast(_) | Precondition::Members(..) => false,
        })
    }

    pub(super) fn is_certificate_denied(&self) -> bool {
        self.0.denied
    }

    pub(super) fn is_founder(&self) -> bool {
        self.0.founder
    }

    pub(super) fn has_role(&self, kind: RoleKind) -> bool {
        self.0.roles.contains(kind)
    }

    pub(super) fn grants(&self) -> &[KeyGrant] {
        &self.0.grants
    }

    pub(super) fn can_use_key(&self, key: &KeyName, usage: GrantUse) -> bool {
        self.0.grants.iter().any(|g| g.covers_key(key) && g.allows(usage))
    }

    /// True if the caller may learn that the key exists.
    pub(super) fn can_see_key(&self, key: &KeyName) -> bool {
        let all = self.has_role(RoleKind::Administrator) || self.has_role(RoleKind::Auditor);
        all || self.0.grants.iter().any(|g| g.covers_key(key))
    }
}

fn read_cluster_roles(view: &dyn RecordView, key: &RecordKey, identity: &Identity) -> Result<RoleSet, InternalError> {
    match sealed_records::read_clear::<RoleBinding>(view, key)? {
        None => Ok(RoleSet::default()),
        Some((record, _)) if record.identity == *identity => Ok(record.roles),
        Some(_) => Err(InternalError("a steward record stands in another's place")),
    }
}

fn read_grants(
    sealed_records: &SealedRecords<'_>,
    view: &dyn RecordView,
    key: &RecordKey,
    identity: &Identity,
) -> Result<Vec<KeyGrant>, InternalError> {
    match sealed_records.read_and_decrypt::<GrantRecord>(view, key)? {
        None => Ok(Vec::new()),
        Some((record, _)) if record.identity == *identity => Ok(record.grants),
        Some(_) => Err(InternalError("a grant record stands in another's place")),
    }
}
