//! A key's description, tags, aliases and AWS policy. No decision depends on them. They are stored in a separate record, so that
//! using a key never reads them. The limits are the same as in AWS KMS.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::error::InvalidRequest::{self, BadField};
use crate::feature_level::FeatureLevel;
use crate::name::ShortAliasName;
use std::collections::{BTreeMap, BTreeSet};

const FORMAT: u16 = 1;
const FORMAT_WITH_AWS_POLICY: u16 = 2;
pub const ALIASES_PER_KEY_MAX: usize = 50;
const TAGS_MAX: usize = 50;
const DESCRIPTION_CHARS_MAX: usize = 8_192;
const TAG_NAME_CHARS_MAX: usize = 128;
const TAG_VALUE_CHARS_MAX: usize = 256;
const AWS_POLICY_BYTES_MAX: usize = 32_768;
const TEXT_BYTES_MAX: usize = 4 * DESCRIPTION_CHARS_MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyAnnotations {
    pub description: String,
    pub tags: BTreeMap<String, String>,
    /// The aliases that point to the key.
    pub aliases: BTreeSet<ShortAliasName>,
    /// The text of AWS's default key policy as a client wrote it, or empty. It is stored only so that the client can read it back.
    pub aws_policy: String,
}

/// Tags that the change does not mention stay as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnnotationChange {
    pub description: Option<String>,
    pub set_tags: BTreeMap<String, String>,
    pub remove_tags: Vec<String>,
    pub aws_policy: Option<String>,
}

impl KeyAnnotations {
    /// # Errors
    /// Returns `BadField` if the `description`, the `tags` or the policy is invalid.
    pub fn with_change(mut self, change: &AnnotationChange) -> Result<KeyAnnotations, InvalidRequest> {
        if change.remove_tags.iter().any(|name| change.set_tags.contains_key(name)) {
            return Err(BadField("tags", "cannot be set and removed in one call"));
        }
        self.description = change.description.clone().unwrap_or(self.description);
        self.aws_policy = change.aws_policy.clone().unwrap_or(self.aws_policy);
        self.tags.retain(|name, _| !change.remove_tags.contains(name));
        self.tags.extend(change.set_tags.clone());
        self.check_limits().map(|()| self)
    }

    /// Returns the lowest feature level at which every member can read this record.
    pub fn feature_level(&self) -> FeatureLevel {
        if self.aws_policy.is_empty() { FeatureLevel::ANNOTATIONS } else { FeatureLevel::AWS_POLICY_TEXTS }
    }

    fn format(&self) -> u16 {
        if self.aws_policy.is_empty() { FORMAT } else { FORMAT_WITH_AWS_POLICY }
    }

    fn check_limits(&self) -> Result<(), InvalidRequest> {
        let fits = |(name, value): (&String, &String)| {
            (1..=TAG_NAME_CHARS_MAX).contains(&name.chars().count()) && value.chars().count() <= TAG_VALUE_CHARS_MAX
        };

        if self.description.chars().count() > DESCRIPTION_CHARS_MAX {
            Err(BadField("description", "can have up to 8,192 characters"))
        } else if self.aws_policy.len() > AWS_POLICY_BYTES_MAX {
            Err(BadField("the policy", "can have up to 32,768 bytes"))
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
        w.u16(self.format())
            .len_prefixed(self.description.as_bytes())
            .u32(self.tags.len().try_into().expect("tags are bounded"));
        for (name, value) in &self.tags {
            w.len_prefixed(name.as_bytes()).len_prefixed(value.as_bytes());
        }

        w.list(&Vec::from_iter(self.aliases.iter().cloned()));
        if self.format() == FORMAT_WITH_AWS_POLICY {
            w.len_prefixed(self.aws_policy.as_bytes());
        }
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format @ (FORMAT | FORMAT_WITH_AWS_POLICY) = r.u16()? else {
            return Err(Malformed::Unknown("the record of a key's annotations has an unknown format"));
        };

        let description = r.text(TEXT_BYTES_MAX)?.to_owned();
        let mut tags = Vec::new();
        for _ in 0..r.u32()? {
            tags.push((r.text(TEXT_BYTES_MAX)?.to_owned(), r.text(TEXT_BYTES_MAX)?.to_owned()));
        }
        let aliases: Vec<ShortAliasName> = r.list(ALIASES_PER_KEY_MAX)?;
        let aws_policy = if format == FORMAT { String::new() } else { r.text(AWS_POLICY_BYTES_MAX)?.to_owned() };

        let is_sorted = tags.is_sorted_by(|a, b| a.0 < b.0) && aliases.is_sorted_by(|a, b| a < b);
        let read = KeyAnnotations {
            description,
            tags: tags.into_iter().collect(),
            aliases: aliases.into_iter().collect(),
            aws_policy,
        };
        let is_canonical = is_sorted && read.format() == format;

        if is_canonical && read.check_limits().is_ok() {
            Ok(read)
        } else {
            Err(Malformed::Invalid("a key's annotations are not sorted, or are over a limit"))
        }
    }
}
