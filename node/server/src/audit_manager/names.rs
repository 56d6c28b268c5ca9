//! Finds the names that audit records hold only as tags. A caller that may read a record may also list its keys and
//! roles, so the names disclose nothing new.

use super::AuditManager;
use crate::audit::TagNames;
use crate::service::Service;
use claviger_core::audit::{AuditRecord, ResourceTag};
use claviger_core::decide::{self, AuditableName, subject};
use claviger_core::error::Error;
use claviger_core::keyring::Keyring;
use claviger_core::keys::key::VERSIONS_MAX;
use claviger_core::name::Segment;
use claviger_core::policy::Operation;
use claviger_env::runtime;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A reader's cache of names is cleared when it reaches this size.
const KNOWN_TAGS_MAX: usize = 4_096;

/// A record with the names for its tags, if they are known.
pub struct NamedRecord {
    pub record: Arc<AuditRecord>,
    /// The name that the record's `resource` tag stands for.
    pub resource: Option<String>,
    /// The name that the record's `destination` tag stands for.
    pub destination: Option<String>,
    /// The tenant that the record's first tenant tag stands for. It is taken from the resource or destination name, so it is set only
    /// if that name is known.
    pub tenant: Option<Segment>,
}

/// The names that one reader has found so far.
#[derive(Default)]
pub(super) struct KnownNames {
    names: TagNames,
    /// Tags for which a lookup found no name. They are not looked up again.
    nameless: BTreeSet<ResourceTag>,
}

impl AuditManager {
    /// Returns the tags of these texts, computed with each of the audit keys.
    pub(super) fn tags_of_texts(&self, texts: &[String]) -> Result<BTreeSet<ResourceTag>, Error> {
        let opened = self.service.seal.unsealed_keys()?;
        let keys: BTreeSet<u32> = opened.keyring.audit_key_numbers().collect();
        Ok(texts.iter().flat_map(|text| tags_of_text(&opened.keyring, &keys, text)).collect())
    }

    /// Adds only the names that this node has used recently.
    pub(super) fn attach_cached_names(&self, records: Vec<Arc<AuditRecord>>) -> Result<Vec<NamedRecord>, Error> {
        let mut names = KnownNames::default();
        names.add_cached_and_find_unknown(&self.service, &records)?;
        Ok(names.attach_to(records))
    }

    /// Adds all names that the cluster knows.
    pub(super) async fn resolve_tags_and_attach_names(
        &self,
        records: Vec<Arc<AuditRecord>>,
    ) -> Result<Vec<NamedRecord>, Error> {
        let mut names = KnownNames::default();
        let unknown = names.add_cached_and_find_unknown(&self.service, &records)?;
        names.look_up(&self.service, unknown).await?;
        Ok(names.attach_to(records))
    }
}

impl KnownNames {
    /// Adds the cached names for the tags in these records. Returns the remaining tags that are worth looking up.
    pub(super) fn add_cached_and_find_unknown(
        &mut self,
        service: &Service,
        records: &[Arc<AuditRecord>],
    ) -> Result<UnresolvedTags, Error> {
        if self.names.len() + self.nameless.len() >= KNOWN_TAGS_MAX {
            *self = KnownNames::default();
        }

        let opened = service.seal.unsealed_keys()?;
        let mut unknown = UnresolvedTags::from_records(records);
        unknown.tags.retain(|tag| !self.names.contains_key(tag));

        let mut cached = opened.tags.names_of_tags(&unknown.tags);
        let key_name = |tag: &ResourceTag| Some((*tag, opened.key_cache.key_name_of_tag(tag)?.to_string()));
        cached.extend(unknown.tags.iter().filter_map(key_name));
        unknown.tags.retain(|tag| !cached.contains_key(tag) && !self.nameless.contains(tag));
        self.names.extend(cached);
        Ok(unknown)
    }

    /// Resolves tags by computing the tag of every name in the cluster. If a tag matches no name, this reads the whole state.
    pub(super) async fn look_up(&mut self, service: &Service, mut unresolved: UnresolvedTags) -> Result<(), Error> {
        let nodes = service.ledger.member_list().map_or_else(Vec::new, |member_list| member_list.members);
        let mut after = None;

        while !unresolved.is_empty() {
            let next = {
                let opened = service.seal.unsealed_keys()?;
                let view = service.ledger.view();
                if after.is_none() {
                    let nodes = nodes.iter().map(|member| subject::for_node(member.node));
                    unresolved.resolve_fixed_texts(&opened.keyring, nodes, &mut self.names);
                }

                let decide::AuditableNameList { names: page, next } =
                    decide::list_auditable_names(&opened.txn_ctx(&view, service.env.clock.now()), after)?;
                for entity in &page {
                    unresolved.resolve_tags_of_auditable_name(&opened.keyring, entity, &mut self.names);
                }
                next
            };

            runtime::yield_now().await;
            match next {
                Some(_) => after = next,
                None => break,
            }
        }

        self.nameless.append(&mut unresolved.tags);
        Ok(())
    }

    pub(super) fn attach_to(&self, records: Vec<Arc<AuditRecord>>) -> Vec<NamedRecord> {
        let name = |tag: &Option<ResourceTag>| tag.as_ref().and_then(|tag| self.names.get(tag).cloned());
        let with_names = |record: Arc<AuditRecord>| {
            let resource = name(&record.resource);
            let destination = name(&record.destination);
            let tenant_in = |name: &Option<String>| subject::tenant_named_in(name.as_ref()?);

            let tenant = match record.details.tenants {
                [None, _] => None,
                [Some(_), Some(_)] => tenant_in(&resource),
                // In a record about a change of rights, the resource is the grantee, so the tenant may be in the destination instead.
                [Some(_), None] => tenant_in(&resource).or_else(|| tenant_in(&destination)),
            };
            NamedRecord { record, resource, destination, tenant }
        };
        records.into_iter().map(with_names).collect()
    }
}

/// The tags of a text under each of these audit keys.
fn tags_of_text<'a>(
    keyring: &'a Keyring,
    keys: &'a BTreeSet<u32>,
    text: &'a str,
) -> impl Iterator<Item = ResourceTag> + 'a {
    let tag = |key: &u32| Some(ResourceTag { key: *key, tag: keyring.audit_tag_with_key(*key, text.as_bytes())? });
    keys.iter().filter_map(tag)
}

/// The tags in audit records whose names have not been found yet.
pub(super) struct UnresolvedTags {
    tags: BTreeSet<ResourceTag>,
    /// The audit keys that the tags were computed with.
    audit_keys: BTreeSet<u32>,
    /// True if some tags may stand for rights on a key. Trying these is expensive, because each key has many possible texts for rights.
    may_be_rights: bool,
    /// True if some tags may stand for versions of keys.
    may_be_versions: bool,
    /// True if some tags may stand for settings that an update changed.
    may_be_settings: bool,
    /// True if some tags may stand for the old or new key of an alias.
    may_be_alias_targets: bool,
    /// The tenants whose wildcard texts (such as rights to all keys of the tenant) have already been tried.
    tried_tenants: BTreeSet<String>,
}

impl UnresolvedTags {
    fn from_records(records: &[Arc<AuditRecord>]) -> UnresolvedTags {
        let tags = records.iter().flat_map(|record| record.resource.into_iter().chain(record.destination));
        let tags: BTreeSet<ResourceTag> = tags.collect();

        let changes =
            [Operation::SetRole, Operation::DeleteRole, Operation::AddGrants, Operation::RemoveGrants].map(Some);
        let may_be_rights = records.iter().any(|record| changes.contains(&record.operation));

        let mut operations = records.iter().filter_map(|record| record.operation);
        let may_be_versions = operations.clone().any(|call| call.as_str().ends_with("KeyVersion"));
        let may_be_alias_targets = operations.any(|call| call.as_str().ends_with("Alias"));

        let updates = [Some(Operation::UpdateKey), Some(Operation::UpdateTenant), Some(Operation::UpdateKeyPolicy)];
        let may_be_settings =
            records.iter().any(|record| updates.contains(&record.operation) && record.destination.is_some());

        UnresolvedTags {
            may_be_alias_targets,
            may_be_versions,
            may_be_settings,
            audit_keys: tags.iter().map(|tag| tag.key).collect(),
            tags,
            may_be_rights,
            tried_tenants: BTreeSet::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tags.is_empty()
    }

    /// Matches the tags against the fixed texts, which do not depend on stored names, and against the texts in `nodes`.
    fn resolve_fixed_texts(&mut self, keyring: &Keyring, nodes: impl Iterator<Item = String>, names: &mut TagNames) {
        let mut texts: Vec<String> =
            subject::all_role_texts().chain(subject::all_token_texts()).chain(subject::all_backup_texts()).collect();
        if self.may_be_settings {
            texts.extend(subject::all_setting_texts());
        }
        texts.extend(nodes);
        if self.may_be_versions {
            let numbers = (1..=VERSIONS_MAX as u32).map(Some).chain([None]);
            texts.extend(numbers.map(subject::for_key_version));
        }

        for text in texts {
            self.resolve_tags_matching_text(keyring, text, names);
        }
    }

    fn resolve_tags_of_auditable_name(&mut self, keyring: &Keyring, entity: &AuditableName, names: &mut TagNames) {
        match entity {
            AuditableName::Alias(name) => self.resolve_tags_matching_text(keyring, name.to_string(), names),
            AuditableName::Version(number) => {
                self.resolve_tags_matching_text(keyring, subject::for_key_version(Some(*number)), names)
            }
            AuditableName::Key(key) => {
                let target = self.may_be_alias_targets.then_some(key);
                for text in subject::for_alias_change(target, target) {
                    self.resolve_tags_matching_text(keyring, text, names);
                }
                self.resolve_tags_matching_text(keyring, key.to_string(), names);
                self.resolve_tags_of_rights_on_key(keyring, &key.to_string(), names);
                self.resolve_tenant_wildcard_tags_once(keyring, subject::for_tenant_keys(&key.tenant), names);
            }
            AuditableName::Object(path) => {
                self.resolve_tags_matching_text(keyring, path.to_string(), names);
                self.resolve_tenant_wildcard_tags_once(keyring, subject::for_tenant_objects(&path.tenant), names);
            }
            AuditableName::Holder(grantee) => self.resolve_tags_matching_text(keyring, grantee.to_string(), names),
            AuditableName::Grant(grant) => {
                self.resolve_tenant_wildcard_tags_once(keyring, subject::for_tenant_keys(&grant.tenant), names);
                self.resolve_tags_of_rights_on_key(keyring, &subject::for_grant_scope(grant), names)
            }
            AuditableName::Credential(id) => {
                self.resolve_tags_matching_text(keyring, subject::for_credential(id), names)
            }
            AuditableName::Issuer(name) => self.resolve_tags_matching_text(keyring, subject::for_issuer(name), names),
            AuditableName::Certificate(key) => {
                self.resolve_tags_matching_text(keyring, subject::for_certificate(key), names)
            }
        }
    }

    /// Matches the tags against a tenant's wildcard, once per wildcard. `all` is the text that means all keys, or all objects, of the
    /// tenant.
    fn resolve_tenant_wildcard_tags_once(&mut self, keyring: &Keyring, all: String, names: &mut TagNames) {
        if self.tried_tenants.insert(all.clone()) {
            self.resolve_tags_of_rights_on_key(keyring, &all, names);
            self.resolve_tags_matching_text(keyring, all, names);
        }
    }

    fn resolve_tags_of_rights_on_key(&mut self, keyring: &Keyring, key: &str, names: &mut TagNames) {
        if self.may_be_rights {
            for text in subject::all_key_right_texts(key) {
                self.resolve_tags_matching_text(keyring, text, names);
            }
        }
    }

    fn resolve_tags_matching_text(&mut self, keyring: &Keyring, text: String, names: &mut TagNames) {
        for tag in tags_of_text(keyring, &self.audit_keys, &text) {
            if self.tags.remove(&tag) {
                names.insert(tag, text.clone());
            }
        }
    }
}
