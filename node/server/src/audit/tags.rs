//! Caches the tags that stand for names in audit records. A tag is an HMAC, and stays the same as long as its key.
//!
//! Must not contain: names from before the node was last opened. The cache is dropped when the node is sealed.

use claviger_core::audit::ResourceTag;
use claviger_core::keyring::Keyring;
use claviger_core::name::KeyName;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// Tags cached at most: this many of key names, and this many of other texts.
const TAGS_KEPT_MAX: usize = 16_384;

/// The name that each tag stands for.
pub(crate) type TagNames = BTreeMap<ResourceTag, String>;

/// The tags that were computed with the keyring since the node was opened.
#[derive(Default)]
pub(crate) struct Tags {
    keys: Kept<KeyName>,
    others: Kept<String>,
}

struct Kept<N>(RwLock<Both<N>>);

/// Maps in both directions: a reader who follows the audit log looks up the same few names again and again.
struct Both<N> {
    tags: BTreeMap<N, ResourceTag>,
    names: BTreeMap<ResourceTag, N>,
}

impl<N> Default for Kept<N> {
    fn default() -> Self {
        Kept(RwLock::new(Both { tags: BTreeMap::new(), names: BTreeMap::new() }))
    }
}

impl Tags {
    /// The tag of a key's name. `keyring` must be the keyring that this cache was created for.
    pub fn of(&self, keyring: &Keyring, name: &KeyName) -> ResourceTag {
        self.keys.tag(keyring, name)
    }

    /// The tag of a text of [`claviger_core::audit::subject`].
    pub fn of_text(&self, keyring: &Keyring, text: &String) -> ResourceTag {
        self.others.tag(keyring, text)
    }

    /// Empties the cache, as sealing and opening the node does.
    #[cfg(test)]
    pub fn forget(&self) {
        *self.keys.0.write() = Kept::default().0.into_inner();
        *self.others.0.write() = Kept::default().0.into_inner();
    }

    /// The names of those `tags` that are still cached.
    pub fn names(&self, tags: &BTreeSet<ResourceTag>) -> TagNames {
        let mut names = self.keys.names(tags);
        names.append(&mut self.others.names(tags));
        names
    }
}

impl<N: Ord + Clone + Display> Kept<N> {
    fn tag(&self, keyring: &Keyring, name: &N) -> ResourceTag {
        if let Some(tag) = self.0.read().tags.get(name) {
            return *tag;
        }
        let (key, tag) = keyring.audit_tag(name.to_string().as_bytes());
        let tag = ResourceTag { key, tag };
        let mut kept = self.0.write();
        if kept.tags.len() >= TAGS_KEPT_MAX
            && let Some((_, first)) = kept.tags.pop_first()
        {
            kept.names.remove(&first);
        }
        kept.tags.insert(name.clone(), tag);
        kept.names.insert(tag, name.clone());
        tag
    }

    fn names(&self, tags: &BTreeSet<ResourceTag>) -> TagNames {
        let kept = self.0.read();
        tags.iter().filter_map(|tag| Some((*tag, kept.names.get(tag)?.to_string()))).collect()
    }
}
