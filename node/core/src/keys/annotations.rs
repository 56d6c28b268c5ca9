//! A key's description, tags and aliases. They decide nothing, and have their own record, so that using a key never reads them.
//! The limits are those of AWS KMS.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::error::InvalidRequest::{self, BadField};
use crate::name::ShortAliasName;
use std::collections::{BTreeMap, BTreeSet};

const FORMAT: u16 = 1;
pub const ALIASES_PER_KEY_MAX: usize = 50;
const TAGS_MAX: usize = 50;
const DESCRIPTION_CHARS_MAX: usize = 8_192;
const TAG_NAME_CHARS_MAX: usize = 128;
const TAG_VALUE_CHARS_MAX: usize = 256;
const TEXT_BYTES_MAX: usize = 4 * DESCRIPTION_CHARS_MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyAnnotations {
    pub description: String,
    pub tags: BTreeMap<String, String>,
    /// The aliases that point to the key.
    pub aliases: BTreeSet<ShortAliasName>,
}

/// Leaves all other tags as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnnotationChange {
    pub description: Option<String>,
    pub set_tags: BTreeMap<String, String>,
    pub remove_tags: Vec<String>,
}

impl KeyAnnotations {
    /// # Errors
    /// `BadField` for `description` or `tags`.
    pub fn with_change(mut self, change: &AnnotationChange) -> Result<KeyAnnotations, InvalidRequest> {
        if change.remove_tags.iter().any(|name| change.set_tags.contains_key(name)) {
            return Err(BadField("tags", "cannot be set and removed in one call"));
        }
        self.description = change.description.clone().unwrap_or(self.description);
        self.tags.retain(|name, _| !change.remove_tags.contains(name));
        self.tags.extend(change.set_tags.clone());
        self.check_limits().map(|()| self)
    }

    fn check_limits(&self) -> Result<(), InvalidRequest> {
        let fits = |(name, value): (&String, &String)| {
            (1..=TAG_NAME_CHARS_MAX).contains(&name.chars().count()) && value.chars().count() <= TAG_VALUE_CHARS_MAX
        };
        if self.description.chars().count() > DESCRIPTION_CHARS_MAX {
            Err(BadField("description", "can have up to 8,192 characters"))
        } else if self.tags.len() > TAGS_MAX {
            Err(BadField("tags", "are limited to 50 for each key"))
        } else if !self.tags.iter().all(fits) {
            Err(BadField("tags", "need a name of 1 to 128 characters, and a value of up to 256"))
        } else if self.tags.keys().any(|name| name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case("aws:"))) {
            Err(BadField("tags", "cannot have a name that starts with aws:"))
        } else {
            Ok(())
        }
    }
}

/// Tags and aliases are ascending and unique, so that equal annotations have equal bytes.
impl Canonical for KeyAnnotations {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT)
            .len_prefixed(self.description.as_bytes())
            .u32(self.tags.len().try_into().expect("tags are bounded"));
        for (name, value) in &self.tags {
            w.len_prefixed(name.as_bytes()).len_prefixed(value.as_bytes());
        }
        w.list(&Vec::from_iter(self.aliases.iter().cloned()));
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        let (description, mut tags) = (r.text(TEXT_BYTES_MAX)?.to_owned(), Vec::new());
        for _ in 0..r.u32()? {
            tags.push((r.text(TEXT_BYTES_MAX)?.to_owned(), r.text(TEXT_BYTES_MAX)?.to_owned()));
        }
        let aliases: Vec<ShortAliasName> = r.list(ALIASES_PER_KEY_MAX)?;
        let is_sorted = tags.is_sorted_by(|a, b| a.0 < b.0) && aliases.is_sorted_by(|a, b| a < b);
        let read =
            KeyAnnotations { description, tags: tags.into_iter().collect(), aliases: aliases.into_iter().collect() };
        if is_sorted && read.check_limits().is_ok() { Ok(read) } else { Err(Malformed::Unknown) }
    }
}
