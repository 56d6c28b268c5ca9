//! Caches the tags that replace names in audit records. A tag is an HMAC of a name, so it changes only when the HMAC key changes.
//!
//! Must not contain: names from before the node was last opened. The cache is dropped when the node is sealed.

use claviger_core::audit::ResourceTag;
use claviger_core::decide::subject;
use claviger_core::keyring::Keyring;
use claviger_core::name::KeyName;
use claviger_core::record::TenantTag;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// Maximum number of cached tags. The limit applies separately to key names and to other texts.
const CACHED_TAGS_MAX: usize = 16_384;

/// The name that each tag stands for.
pub(crate) type TagNames = BTreeMap<ResourceTag, String>;

/// The tag of a name, and the tag of its tenant if it has a tenant.
type NameTags = (ResourceTag, Option<TenantTag>);

/// The tags that were computed with the keyring since the node was opened.
#[derive(Default)]
pub(crate) struct TagCache {
    keys: TagTable<KeyName>,
    others: TagTable<String>,
}

struct TagTable<N>(RwLock<TagMaps<N>>);

/// Maps in both directions: a reader who follows the audit log looks up the same few names again and again.
struct TagMaps<N> {
    tags: BTreeMap<N, NameTags>,
    names: BTreeMap<ResourceTag, N>,
}

impl<N> Default for TagTable<N> {
    fn default() -> Self {
        TagTable(RwLock::new(TagMaps { tags: BTreeMap::new(), names: BTreeMap::new() }))
    }
}

impl TagCache {
    /// The tags of a key's name. `keyring` must be the keyring that this cache was created for.
    pub fn tags_of_key(&self, keyring: &Keyring, name: &KeyName) -> NameTags {
        self.keys.get_or_compute_tags(keyring, name)
    }

    /// Returns the tags of a subject text, as built by [`claviger_core::decide::subject`].
    pub fn tags_of_text(&self, keyring: &Keyring, text: &String) -> NameTags {
        self.others.get_or_compute_tags(keyring, text)
    }

    /// Empties the cache, as sealing and opening the node does.
    #[cfg(test)]
    pub fn clear(&self) {
        *self.keys.0.write() = TagTable::default().0.into_inner();
        *self.others.0.write() = TagTable::default().0.into_inner();
    }

    /// The names of those `tags` that are still cached.
    pub fn names_of_tags(&self, tags: &BTreeSet<ResourceTag>) -> TagNames {
        let mut names = self.keys.names_of_tags(tags);
        names.append(&mut self.others.names_of_tags(tags));
        names
    }
}

impl<N: Ord + Clone + Display> TagTable<N> {
    fn get_or_compute_tags(&self, keyring: &Keyring, name: &N) -> NameTags {
        if let Some(tags) = self.0.read().tags.get(name) {
            return *tags;
        }

        let text = name.to_string();
        let (key, tag) = keyring.audit_tag(text.as_bytes());
        let tenant = subject::tenant_named_in(&text).map(|tenant| keyring.tenant_tag(&tenant));
        let tag = ResourceTag { key, tag };

        let mut maps = self.0.write();
        if maps.tags.len() >= CACHED_TAGS_MAX
            && let Some((_, (first, _))) = maps.tags.pop_first()
        {
            maps.names.remove(&first);
        }
        maps.tags.insert(name.clone(), (tag, tenant));
        maps.names.insert(tag, name.clone());
        (tag, tenant)
    }

    fn names_of_tags(&self, tags: &BTreeSet<ResourceTag>) -> TagNames {
        let maps = self.0.read();
        tags.iter().filter_map(|tag| Some((*tag, maps.names.get(tag)?.to_string()))).collect()
    }
}
