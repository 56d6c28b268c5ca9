//! The rights of one caller at one revision, with the records that they were read from.

use super::caller::Caller;
use super::grant::{GrantRecord, GrantUse, KeyGrant, KeySelector};
use super::permit::DenialReason;
use super::role::{DeniedRecord, RoleBinding, RoleKind, RoleSet};
use crate::encrypted_records::{self, EncryptedRecords};
use crate::error::InternalError;
use crate::mutation;
use crate::name::{Identity, KeyName, Segment};
use crate::record::{RecordKey, RecordView};
use crate::spiffe::Grantee;
use crate::txn::Precondition;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The rights of one caller. Cheap to clone. A cache may keep them while [`Rights::is_current`] is true.
#[derive(Clone, Debug)]
pub struct Rights(Arc<RightsInner>);

#[derive(Debug)]
struct RightsInner {
    caller: Caller,
    /// If set, the reason why the caller may do nothing at all.
    barred: Option<DenialReason>,
    founder: bool,
    roles: RoleSet,
    /// The caller's own grants, and the grants of each pattern that covers the caller. The caller has the union of these rights.
    records: Vec<GrantRecord>,
    preconditions: Vec<Precondition>,
}

impl Rights {
    /// Reads the caller's rights. `encrypted_records` is None on a sealed node, which cannot read grants.
    ///
    /// # Errors
    /// If any record cannot be read. Rights are never computed from only some of the records.
    pub fn read(
        view: &dyn RecordView,
        encrypted_records: Option<&EncryptedRecords<'_>>,
        caller: &Caller,
    ) -> Result<Rights, InternalError> {
        let mut preconditions = Vec::new();
        let mut rely = |key: RecordKey| {
            preconditions.push(Precondition::Exact(key, view.version(&key)));
            key
        };

        let denied = rely(DeniedRecord::record_key(caller.key_hash()));
        let roles = match caller.id().as_identity() {
            Some(identity) => read_cluster_roles(view, &rely(RoleBinding::record_key(identity)), identity)?,
            None => RoleSet::default(),
        };

        let mut records = Vec::new();
        if let Some(encrypted_records) = encrypted_records {
            for grantee in Grantee::One(caller.id().clone()).with_patterns_above() {
                let key = encrypted_records.keyring.grant_record_key(&grantee);
                if !(matches!(grantee, Grantee::Pattern(_)) && mutation!(PatternNotWatched)) {
                    rely(key);
                }
                let grants = read_grants(encrypted_records, view, &key, &grantee)?;
                if !grants.is_empty() {
                    records.push(GrantRecord { grantee, grants });
                }
            }
        }

        let is_watched = !mutation!(CredentialNotWatched);
        if is_watched {
            for (key, _) in caller.credential_records().iter() {
                rely(*key);
            }
        }

        let administers_tenant =
            || records.iter().flat_map(|record| &record.grants).any(|grant| grant.allows(GrantUse::Administer));
        let barred = if view.record(&denied).is_some() {
            Some(DenialReason::Certificate)
        } else if is_watched && caller.is_credential_deleted(view) {
            Some(DenialReason::CredentialDeleted)
        } else if is_watched && !caller.is_authentication_current(view) {
            Some(DenialReason::IssuersChanged)
        } else if caller.has_token() && (!roles.is_empty() || administers_tenant()) {
            // Refuse the token instead of just ignoring the roles. If the roles were ignored, an administrator who also has grants could
            // use keys by presenting a token.
            Some(DenialReason::NeedsCertificate)
        } else {
            None
        };

        Ok(Rights(Arc::new(RightsInner {
            caller: caller.clone(),
            barred,
            founder: false,
            roles,
            records,
            preconditions,
        })))
    }

    /// Returns the rights of a caller before the cluster is initialized. Only the founders in the node's configuration have any
    /// rights.
    pub fn for_uninitialized_cluster(founders: &[Identity], caller: &Caller) -> Rights {
        Rights(Arc::new(RightsInner {
            caller: caller.clone(),
            barred: None,
            founder: founders.iter().any(|founder| caller.id() == founder),
            roles: RoleSet::default(),
            records: Vec::new(),
            preconditions: Vec::new(),
        }))
    }

    pub fn caller(&self) -> &Caller {
        &self.0.caller
    }

    /// True if the caller has a cluster role or a grant, in addition to the rights that every holder of a trusted certificate has. On a
    /// sealed node, grants do not count.
    pub fn has_any_right(&self) -> bool {
        self.has_cluster_role() || !self.0.records.is_empty()
    }

    /// Returns true for administrators, operators, auditors and custodians. Before initialization, returns true for the founders.
    /// This also works on a sealed node.
    pub fn has_cluster_role(&self) -> bool {
        self.0.founder || !self.0.roles.is_empty()
    }

    /// The tenants in which the caller has rights to objects, each once.
    pub fn tenants_with_object_rights(&self) -> Vec<Segment> {
        let for_objects = self.grants().filter(|grant| grant.is_for_objects());
        for_objects.map(|grant| grant.tenant.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The tenants in which the caller has any right, each once.
    pub fn tenants_in_grants(&self) -> Vec<Segment> {
        self.grants().map(|grant| grant.tenant.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns one precondition for each record that the rights were read from, including records that do not exist.
    pub fn preconditions(&self) -> &[Precondition] {
        &self.0.preconditions
    }

    /// Returns true if the records that these rights were read from are unchanged in `view`. Rights that a sealed node read do not
    /// include grants.
    pub fn is_current(&self, view: &dyn RecordView) -> bool {
        self.0.preconditions.iter().all(|precondition| match precondition {
            Precondition::Exact(key, version) => view.version(key) == *version,
            Precondition::AtLeast(_) | Precondition::Members(..) => false,
        })
    }

    /// Returns the reason if the caller may do nothing at all.
    pub fn barred_reason(&self) -> Option<DenialReason> {
        self.0.barred
    }

    pub(super) fn is_founder(&self) -> bool {
        self.0.founder
    }

    pub(super) fn has_role(&self, kind: RoleKind) -> bool {
        self.0.roles.contains(kind)
    }

    pub(super) fn roles(&self) -> RoleSet {
        self.0.roles
    }

    pub(super) fn grant_records(&self) -> &[GrantRecord] {
        &self.0.records
    }

    pub(super) fn grants(&self) -> impl Iterator<Item = &KeyGrant> {
        self.0.records.iter().flat_map(|record| &record.grants)
    }

    pub(super) fn is_tenant_administrator(&self, tenant: &Segment) -> bool {
        self.grants().any(|grant| grant.allows(GrantUse::Administer) && grant.tenant == *tenant)
    }

    /// True for administrators of the cluster or of this tenant.
    pub(super) fn administers(&self, tenant: Option<&Segment>) -> bool {
        self.has_role(RoleKind::Administrator) || tenant.is_some_and(|tenant| self.is_tenant_administrator(tenant))
    }

    /// Returns true if a grant allows this use of the key. Always returns false for the key's administrators, even if they have
    /// such a grant.
    pub(super) fn can_use_key(&self, key: &KeyName, usage: GrantUse) -> bool {
        !self.administers(Some(&key.tenant)) && self.grants().any(|grant| grant.allows(usage) && grant.covers_key(key))
    }

    pub(super) fn has_grant_for_all_keys(&self, tenant: &Segment, usage: GrantUse) -> bool {
        self.grants().any(|grant| grant.allows(usage) && grant.tenant == *tenant && grant.keys == KeySelector::All)
    }

    /// The keys of a tenant whose existence the caller may learn.
    pub(super) fn visible_keys(&self, tenant: &Segment) -> Vec<KeySelector> {
        if self.has_role(RoleKind::Administrator) || self.has_role(RoleKind::Auditor) {
            return vec![KeySelector::All];
        }
        let for_keys = self.grants().filter(|grant| grant.tenant == *tenant && !grant.is_for_objects());
        for_keys.map(|grant| grant.keys.clone()).collect()
    }
}

fn read_cluster_roles(view: &dyn RecordView, key: &RecordKey, identity: &Identity) -> Result<RoleSet, InternalError> {
    match encrypted_records::read_clear::<RoleBinding>(view, key)? {
        None => Ok(RoleSet::default()),
        Some((record, _)) if record.identity == *identity => Ok(record.roles),
        Some(_) => Err(InternalError("a role binding is stored under the wrong identity")),
    }
}

/// Reads a grantee's grants from the record at `key`. The result is empty if there is no such record.
pub(crate) fn read_grants(
    encrypted_records: &EncryptedRecords<'_>,
    view: &dyn RecordView,
    key: &RecordKey,
    grantee: &Grantee,
) -> Result<Vec<KeyGrant>, InternalError> {
    match encrypted_records.read_and_decrypt::<GrantRecord>(view, key)? {
        None => Ok(Vec::new()),
        Some((record, _)) if record.grantee == *grantee => Ok(record.grants),
        Some(_) => Err(InternalError("a grant record is stored under the wrong grantee")),
    }
}
