//! Searches this node's audit log, and adds the names that the records hold only as tags. A caller that may read the log may also list keys
//! and roles, so the names disclose nothing new.

use super::{AuditManager, Tail};
use crate::audit::{FoundRecords, SearchPlace, TagNames};
use crate::service::{Admitted, ReadOptions, RequestContext};
use claviger_core::audit::{AuditRecord, RecordFilter, ResourceTag, subject};
use claviger_core::decide::{self, Named};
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
    pub about: Vec<String>,
    /// Where the previous page of results ended.
    pub place: Option<SearchPlace>,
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
pub struct Searched {
    /// The node whose log is searched.
    pub node: NodeId,
    /// How many records were checked.
    pub looked_at: u64,
    /// Where to continue, if there may be more.
    pub next: Option<SearchPlace>,
}

/// The texts whose tags a record about this key may hold: its name, and every right to use it.
pub(crate) fn about_key(key: &KeyName) -> Vec<String> {
    let (name, all) = (key.to_string(), subject::keys_of(&key.tenant));
    let rights = subject::rights_to(&name).chain(subject::rights_to(&all)).collect::<Vec<_>>();
    [vec![name], rights].concat()
}

impl AuditManager {
    pub(super) async fn search_audit(&self, ctx: &RequestContext, req: SearchRequest) -> Result<Tail, Error> {
        let place = self.search_place(ctx).await?;
        let (_admitted, reading) = self.service.long_call(ctx, ReadOptions::default()).await?;
        drop(self.service.permit::<TailAudit>(ctx.caller()?, Cluster, &reading)?);
        drop(reading);
        if req.place.is_some_and(|place| !place.is_of(self.service.config.node)) {
            return Err(InvalidRequest::BadRequest("the page token of this node's answer before").into());
        }
        let tags = match req.about.is_empty() {
            true => None,
            false => Some(self.tags_of(&req.about)?),
        };
        let filter = RecordFilter { tags, ..req.filter };
        let found =
            self.service.audit_log.search(&filter, req.place, &self.service.config.identity).await.map_err(|why| {
                tracing::error!(%why, "the audit log cannot be searched");
                InternalError("the audit log cannot be read back")
            })?;
        let FoundRecords { records, looked_at, next } = found;
        let pages = self.with_names(records.into_iter().map(Arc::new).collect()).await?.into();
        // The search may have taken long. The caller gets the names only if it may still read the log.
        ctx.rests_on(&self.service.admitted::<TailAudit>(ctx).await?);
        let searched = Some(Searched { node: self.service.config.node, looked_at, next });
        Ok(Tail { pages, next: 0, follow: None, reader: ctx.caller()?.clone(), searched, _place: Some(place) })
    }

    /// Waits until the caller is below its limit of unsent search responses.
    async fn search_place(&self, ctx: &RequestContext) -> Result<Admitted, Error> {
        let entering = self.searches.enter(*ctx.caller()?.key_hash());
        Ok(runtime::timeout(self.service.config.request_wait, entering)
            .await
            .map_err(|_| UnavailableReason::Overloaded)??)
    }

    /// The tags of these texts under every audit key.
    fn tags_of(&self, texts: &[String]) -> Result<BTreeSet<ResourceTag>, Error> {
        let opened = self.service.seal.opened()?;
        let keys: BTreeSet<u32> = opened.keyring.audit_keys().collect();
        Ok(texts.iter().flat_map(|text| tags(&opened.keyring, &keys, text)).collect())
    }

    fn cached_names(&self, tags: &BTreeSet<ResourceTag>) -> Result<TagNames, Error> {
        let opened = self.service.seal.opened()?;
        let mut names = opened.tags.names(tags);
        names.extend(tags.iter().filter_map(|tag| Some((*tag, opened.key_cache.name_of(tag)?.to_string()))));
        Ok(names)
    }

    /// Adds only the names that this node has used recently.
    pub(super) fn with_late_names(&self, records: Vec<Arc<AuditRecord>>) -> Result<Vec<NamedRecord>, Error> {
        let names = self.cached_names(&Unnamed::of(&records).tags)?;
        Ok(named(records, &names))
    }

    /// Adds all names that the cluster knows.
    pub(super) async fn with_names(&self, records: Vec<Arc<AuditRecord>>) -> Result<Vec<NamedRecord>, Error> {
        let mut left = Unnamed::of(&records);
        let mut names = self.cached_names(&left.tags)?;
        names.keys().for_each(|tag| _ = left.tags.remove(tag));
        let nodes = self.service.ledger.roster().map_or_else(Vec::new, |roster| roster.members);
        let mut after = None;
        while !left.tags.is_empty() {
            let next = {
                let (opened, view) = (self.service.seal.opened()?, self.service.ledger.view());
                if after.is_none() {
                    let nodes = nodes.iter().map(|member| subject::node(member.node));
                    let versions = (1..=VERSIONS_MAX as u32).map(Some).chain([None]).map(subject::version);
                    let versions = versions.take(if left.versions { usize::MAX } else { 0 });
                    let settings = subject::settings().take(if left.settings { usize::MAX } else { 0 });
                    subject::roles()
                        .chain(settings)
                        .chain(nodes)
                        .chain(versions)
                        .for_each(|text| left.try_name(&opened.keyring, text, &mut names));
                }
                let (some, next) = decide::names(&opened.txn_ctx(&view, self.service.env.clock.now()), after)?;
                some.iter().for_each(|one| left.try_all(&opened.keyring, one, &mut names));
                next
            };
            runtime::yield_now().await;
            match next {
                Some(_) => after = next,
                None => break,
            }
        }
        Ok(named(records, &names))
    }
}

fn named(records: Vec<Arc<AuditRecord>>, names: &TagNames) -> Vec<NamedRecord> {
    let name = |tag: &Option<ResourceTag>| tag.as_ref().and_then(|tag| names.get(tag).cloned());
    let with_names = |record: Arc<AuditRecord>| NamedRecord {
        resource: name(&record.resource),
        destination: name(&record.destination),
        record,
    };
    records.into_iter().map(with_names).collect()
}

/// The tags of a text under each of these audit keys.
fn tags<'a>(keyring: &'a Keyring, keys: &'a BTreeSet<u32>, text: &'a str) -> impl Iterator<Item = ResourceTag> + 'a {
    let tag = |key: &u32| Some(ResourceTag { key: *key, tag: keyring.audit_tag_by(*key, text.as_bytes())? });
    keys.iter().filter_map(tag)
}

/// Tags without a known name yet.
struct Unnamed {
    tags: BTreeSet<ResourceTag>,
    /// The audit keys that made them.
    keys: BTreeSet<u32>,
    /// True if some tags may stand for rights. Each key has many such texts.
    rights: bool,
    /// True if some tags may stand for versions of keys.
    versions: bool,
    /// True if some tags may stand for settings that an update changed.
    settings: bool,
    /// Tenants whose rights to all keys were tried already.
    tenants: BTreeSet<String>,
}

impl Unnamed {
    fn of(records: &[Arc<AuditRecord>]) -> Unnamed {
        let tags = records.iter().flat_map(|record| record.resource.into_iter().chain(record.destination));
        let tags: BTreeSet<ResourceTag> = tags.collect();
        let changes = [Some(Operation::SetRole), Some(Operation::DeleteRole)];
        let rights = records.iter().any(|record| changes.contains(&record.operation));
        let versions =
            records.iter().filter_map(|record| record.operation).any(|call| call.word().ends_with("KeyVersion"));
        let updates = [Some(Operation::UpdateKey), Some(Operation::UpdateTenant)];
        let settings = records.iter().any(|record| updates.contains(&record.operation) && record.destination.is_some());
        Unnamed {
            versions,
            settings,
            keys: tags.iter().map(|tag| tag.key).collect(),
            tags,
            rights,
            tenants: BTreeSet::new(),
        }
    }

    fn try_all(&mut self, keyring: &Keyring, named: &Named, names: &mut TagNames) {
        match named {
            Named::Key(key) => {
                self.try_name(keyring, key.to_string(), names);
                self.try_rights(keyring, &key.to_string(), names);
                self.try_tenant(keyring, subject::keys_of(&key.tenant), names);
            }
            Named::Object(path) => {
                self.try_name(keyring, path.to_string(), names);
                self.try_tenant(keyring, subject::objects_of(&path.tenant), names);
            }
            Named::Holder(identity) => self.try_name(keyring, identity.to_string(), names),
            Named::Grant(grant) => self.try_rights(keyring, &subject::granted(grant), names),
            Named::Certificate(key) => self.try_name(keyring, subject::certificate(key), names),
        }
    }

    /// `all`: the text for all keys or all objects of a tenant.
    fn try_tenant(&mut self, keyring: &Keyring, all: String, names: &mut TagNames) {
        if self.tenants.insert(all.clone()) {
            self.try_rights(keyring, &all, names);
            self.try_name(keyring, all, names);
        }
    }

    fn try_rights(&mut self, keyring: &Keyring, key: &str, names: &mut TagNames) {
        if self.rights {
            subject::rights_to(key).for_each(|text| self.try_name(keyring, text, names));
        }
    }

    fn try_name(&mut self, keyring: &Keyring, text: String, names: &mut TagNames) {
        for tag in tags(keyring, &self.keys, &text) {
            if self.tags.remove(&tag) {
                names.insert(tag, text.clone());
            }
        }
    }
}
