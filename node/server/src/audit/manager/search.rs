//! Searches this node's audit log, and adds the names that the records hold only as tags. A caller that may read the log may also list keys
//! and roles, so the names disclose nothing new.

use super::{AuditManager, AuditTailState};
use crate::audit::{FoundRecords, SearchCursor, TagNames};
use crate::service::{Admission, ReadOptions, RequestContext};
use claviger_core::audit::{AuditRecord, RecordFilter, ResourceTag, subject};
use claviger_core::decide::{self, AuditableName};
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::key::VERSIONS_MAX;
use claviger_core::keyring::Keyring;
use claviger_core::name::{KeyName, NodeId};
use claviger_core::policy::action::TailAudit;
use claviger_core::policy::{Cluster, Operation};
use claviger_env::runtime;
use std::collections::BTreeSet;
use std::sync::Arc;

pub enum TailRequest {
    /// The newest records.
    Last {
        /// At most this many.
        last: usize,
        /// Whether to continue with each new record.
        follow: bool,
    },
    /// Records of any age.
    Search(Box<SearchRequest>),
}

/// A search of the audit log by names, not by tags.
pub struct SearchRequest {
    /// The conditions that each record must match. The search fills in the tags from `subjects`.
    pub filter: RecordFilter,
    /// Each record must be about one of these texts, if there are any.
    pub subjects: Vec<String>,
    /// Where the previous page of results ended.
    pub cursor: Option<SearchCursor>,
}

/// A record with the names for its tags, if they are known.
pub struct NamedRecord {
    pub record: Arc<AuditRecord>,
    /// The name for its `resource` tag.
    pub resource: Option<String>,
    /// The name for its `destination` tag.
    pub destination: Option<String>,
}

/// How far a search has come.
pub struct SearchProgress {
    /// The node whose log is searched.
    pub node: NodeId,
    /// How many records were checked.
    pub records_scanned: u64,
    /// Where to continue, if there may be more.
    pub next: Option<SearchCursor>,
}

/// The texts whose tags a record about this key may hold: its name, and every right to use it.
pub(crate) fn audit_subject_texts_of_key(key: &KeyName) -> Vec<String> {
    let (name, all) = (key.to_string(), subject::for_tenant_keys(&key.tenant));
    let rights = subject::all_key_right_texts(&name).chain(subject::all_key_right_texts(&all)).collect::<Vec<_>>();
    [vec![name], rights].concat()
}

impl AuditManager {
    pub(super) async fn search_audit(&self, ctx: &RequestContext, req: SearchRequest) -> Result<AuditTailState, Error> {
        let search_admission = self.await_callers_search_admission(ctx).await?;
        let (_admission, read_view) = self.service.admit_long_call_with_read_view(ctx, ReadOptions::default()).await?;
        drop(self.service.authorize::<TailAudit>(ctx.caller()?, Cluster, &read_view)?);
        drop(read_view);
        if req.cursor.is_some_and(|cursor| !cursor.may_belong_to_node(self.service.config.node)) {
            return Err(InvalidRequest::BadRequest("the page token of this node's answer before").into());
        }
        let tags = match req.subjects.is_empty() {
            true => None,
            false => Some(self.tags_of_texts(&req.subjects)?),
        };
        let filter = RecordFilter { tags, ..req.filter };
        let found =
            self.service.audit_log.search(&filter, req.cursor, &self.service.config.identity).await.map_err(|why| {
                tracing::error!(%why, "the audit log cannot be searched");
                InternalError("the audit log cannot be read back")
            })?;
        let FoundRecords { records, records_scanned, next } = found;
        let named_records =
            self.resolve_tags_and_attach_names(records.into_iter().map(Arc::new).collect()).await?.into();
        // The search may have taken long. The caller gets the names only if it may still read the log.
        ctx.bind_answer_to_read_view(&self.service.await_view_and_authorize_cluster_call::<TailAudit>(ctx).await?);
        let progress = Some(SearchProgress { node: self.service.config.node, records_scanned, next });
        Ok(AuditTailState {
            records: named_records,
            next: 0,
            follow: None,
            reader: ctx.caller()?.clone(),
            search_progress: progress,
            _admission: Some(search_admission),
        })
    }

    /// Waits until the caller is below its limit of unsent search responses.
    async fn await_callers_search_admission(&self, ctx: &RequestContext) -> Result<Admission, Error> {
        let entering = self.searches.await_admission(*ctx.caller()?.key_hash());
        Ok(runtime::timeout(self.service.config.request_wait, entering)
            .await
            .map_err(|_| UnavailableReason::Overloaded)??)
    }

    /// The tags of these texts under every audit key.
    fn tags_of_texts(&self, texts: &[String]) -> Result<BTreeSet<ResourceTag>, Error> {
        let opened = self.service.seal.unsealed_keys()?;
        let keys: BTreeSet<u32> = opened.keyring.audit_key_numbers().collect();
        Ok(texts.iter().flat_map(|text| tags_of_text(&opened.keyring, &keys, text)).collect())
    }

    fn cached_names_of_tags(&self, tags: &BTreeSet<ResourceTag>) -> Result<TagNames, Error> {
        let opened = self.service.seal.unsealed_keys()?;
        let mut names = opened.tags.names_of_tags(tags);
        names.extend(tags.iter().filter_map(|tag| Some((*tag, opened.key_cache.key_name_of_tag(tag)?.to_string()))));
        Ok(names)
    }

    /// Adds only the names that this node has used recently.
    pub(super) fn attach_cached_names(&self, records: Vec<Arc<AuditRecord>>) -> Result<Vec<NamedRecord>, Error> {
        let names = self.cached_names_of_tags(&UnresolvedTags::from_records(&records).tags)?;
        Ok(attach_names(records, &names))
    }

    /// Adds all names that the cluster knows.
    pub(super) async fn resolve_tags_and_attach_names(
        &self,
        records: Vec<Arc<AuditRecord>>,
    ) -> Result<Vec<NamedRecord>, Error> {
        let mut unresolved = UnresolvedTags::from_records(&records);
        let mut names = self.cached_names_of_tags(&unresolved.tags)?;
        names.keys().for_each(|tag| _ = unresolved.tags.remove(tag));
        let nodes = self.service.ledger.member_list().map_or_else(Vec::new, |member_list| member_list.members);
        let mut after = None;
        while !unresolved.tags.is_empty() {
            let next = {
                let (opened, view) = (self.service.seal.unsealed_keys()?, self.service.ledger.view());
                if after.is_none() {
                    let nodes = nodes.iter().map(|member| subject::for_node(member.node));
                    let versions = (1..=VERSIONS_MAX as u32).map(Some).chain([None]).map(subject::for_key_version);
                    let versions = versions.take(if unresolved.may_be_versions { usize::MAX } else { 0 });
                    let settings =
                        subject::all_setting_texts().take(if unresolved.may_be_settings { usize::MAX } else { 0 });
                    subject::all_role_texts()
                        .chain(settings)
                        .chain(nodes)
                        .chain(versions)
                        .for_each(|text| unresolved.resolve_tags_matching_text(&opened.keyring, text, &mut names));
                }
                let (page, next) =
                    decide::list_auditable_names(&opened.txn_ctx(&view, self.service.env.clock.now()), after)?;
                page.iter()
                    .for_each(|entity| unresolved.resolve_tags_of_auditable_name(&opened.keyring, entity, &mut names));
                next
            };
            runtime::yield_now().await;
            match next {
                Some(_) => after = next,
                None => break,
            }
        }
        Ok(attach_names(records, &names))
    }
}

fn attach_names(records: Vec<Arc<AuditRecord>>, names: &TagNames) -> Vec<NamedRecord> {
    let name = |tag: &Option<ResourceTag>| tag.as_ref().and_then(|tag| names.get(tag).cloned());
    let with_names = |record: Arc<AuditRecord>| NamedRecord {
        resource: name(&record.resource),
        destination: name(&record.destination),
        record,
    };
    records.into_iter().map(with_names).collect()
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

/// Tags without a known name yet.
struct UnresolvedTags {
    tags: BTreeSet<ResourceTag>,
    /// The audit keys that made them.
    audit_keys: BTreeSet<u32>,
    /// True if some tags may stand for rights. Each key has many such texts.
    may_be_rights: bool,
    /// True if some tags may stand for versions of keys.
    may_be_versions: bool,
    /// True if some tags may stand for settings that an update changed.
    may_be_settings: bool,
    /// Tenants whose rights to all keys were tried already.
    tried_tenants: BTreeSet<String>,
}

impl UnresolvedTags {
    fn from_records(records: &[Arc<AuditRecord>]) -> UnresolvedTags {
        let tags = records.iter().flat_map(|record| record.resource.into_iter().chain(record.destination));
        let tags: BTreeSet<ResourceTag> = tags.collect();
        let changes = [Some(Operation::SetRole), Some(Operation::DeleteRole)];
        let may_be_rights = records.iter().any(|record| changes.contains(&record.operation));
        let may_be_versions =
            records.iter().filter_map(|record| record.operation).any(|call| call.as_str().ends_with("KeyVersion"));
        let updates = [Some(Operation::UpdateKey), Some(Operation::UpdateTenant)];
        let may_be_settings =
            records.iter().any(|record| updates.contains(&record.operation) && record.destination.is_some());
        UnresolvedTags {
            may_be_versions,
            may_be_settings,
            audit_keys: tags.iter().map(|tag| tag.key).collect(),
            tags,
            may_be_rights,
            tried_tenants: BTreeSet::new(),
        }
    }

    fn resolve_tags_of_auditable_name(&mut self, keyring: &Keyring, entity: &AuditableName, names: &mut TagNames) {
        match entity {
            AuditableName::Key(key) => {
                self.resolve_tags_matching_text(keyring, key.to_string(), names);
                self.resolve_tags_of_rights_on_key(keyring, &key.to_string(), names);
                self.resolve_tenant_wildcard_tags_once(keyring, subject::for_tenant_keys(&key.tenant), names);
            }
            AuditableName::Object(path) => {
                self.resolve_tags_matching_text(keyring, path.to_string(), names);
                self.resolve_tenant_wildcard_tags_once(keyring, subject::for_tenant_objects(&path.tenant), names);
            }
            AuditableName::Holder(identity) => self.resolve_tags_matching_text(keyring, identity.to_string(), names),
            AuditableName::Grant(grant) => {
                self.resolve_tags_of_rights_on_key(keyring, &subject::for_grant_scope(grant), names)
            }
            AuditableName::Certificate(key) => {
                self.resolve_tags_matching_text(keyring, subject::for_certificate(key), names)
            }
        }
    }

    /// `all`: the text for all keys or all objects of a tenant.
    fn resolve_tenant_wildcard_tags_once(&mut self, keyring: &Keyring, all: String, names: &mut TagNames) {
        if self.tried_tenants.insert(all.clone()) {
            self.resolve_tags_of_rights_on_key(keyring, &all, names);
            self.resolve_tags_matching_text(keyring, all, names);
        }
    }

    fn resolve_tags_of_rights_on_key(&mut self, keyring: &Keyring, key: &str, names: &mut TagNames) {
        if self.may_be_rights {
            subject::all_key_right_texts(key).for_each(|text| self.resolve_tags_matching_text(keyring, text, names));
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
