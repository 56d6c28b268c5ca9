//! The names that can hold rights: Claviger's own identities, the SPIFFE IDs of workloads, and patterns for workloads. A name is
//! accepted or rejected, but never normalized. It is stored as text.
//!
//! Only an [`Identity`] can have a role, hold a share or be a member, so a workload can do none of these.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::sha256;
use crate::name::{BadName, IDENTITY_BYTES_MAX, Identity, KeyHash};
use std::{fmt, str::FromStr, sync::Arc};

/// Maximum number of path segments in a pattern. It is small, because each segment costs one read when a caller's rights are looked
/// up.
pub const PATTERN_SEGMENTS_MAX: usize = 6;

const SCHEME: &str = "spiffe://";
/// The first segment of Claviger's own identities.
const OWN_SEGMENT: &str = "claviger";
const PATTERN_END: &str = "/*";

const BAD_PATTERN: BadName = BadName(
    "a pattern such as spiffe://example.org/ns/shop/*, with one to six whole segments before the /*, and not under \
     /claviger/",
);

/// Checks a trust domain by SPIFFE-ID §2.1.
pub fn check_trust_domain(domain: &str) -> Result<(), BadName> {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'_' | b'-');
    if domain.is_empty() || !domain.bytes().all(is_allowed) {
        return Err(BadName("a trust domain of a-z, 0-9 and . _ -, without capitals or a port, such as example.org"));
    }
    Ok(())
}

/// The trust domain and the path, without the slash between them.
fn split_domain_and_path(uri: &str) -> Option<(&str, &str)> {
    uri.strip_prefix(SCHEME)?.split_once('/')
}

fn has_own_path(uri: &str) -> bool {
    split_domain_and_path(uri).is_some_and(|(_, path)| path.split('/').next() == Some(OWN_SEGMENT))
}

/// `spiffe://{domain}/{path}` (SPIFFE-ID §2), where the path does not begin with `/claviger`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkloadId(Arc<str>);

impl WorkloadId {
    pub fn trust_domain(&self) -> &str {
        split_domain_and_path(&self.0).map_or("", |(domain, _)| domain)
    }
}

impl FromStr for WorkloadId {
    type Err = BadName;
    fn from_str(uri: &str) -> Result<Self, BadName> {
        if uri.len() > IDENTITY_BYTES_MAX {
            return Err(BadName("a SPIFFE ID of up to 255 bytes"));
        }

        let (domain, path) = split_domain_and_path(uri)
            .ok_or(BadName("spiffe://{domain}/claviger/{kind}/{name}, or a workload's spiffe://{domain}/{path}"))?;
        check_trust_domain(domain)?;

        if has_own_path(uri) {
            return Err(BadName("a workload's path that is not under /claviger/"));
        }
        if path.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
            return Err(BadName("a path without empty segments, . or .., and without a slash at its end"));
        }
        if !path.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'/' | b'.' | b'_' | b'-')) {
            return Err(BadName("a path of letters, digits and . _ -, such as spiffe://example.org/ns/shop/sa/api"));
        }
        Ok(WorkloadId(uri.into()))
    }
}

impl fmt::Display for WorkloadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A prefix of workload IDs, followed by `/*`. It covers all workloads below the prefix, at any depth, but not the prefix itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkloadPattern(Arc<str>);

impl WorkloadPattern {
    /// The text before the star. It ends with a slash.
    fn start(&self) -> &str {
        self.0.trim_end_matches('*')
    }
}

impl FromStr for WorkloadPattern {
    type Err = BadName;
    fn from_str(text: &str) -> Result<Self, BadName> {
        let start = text.strip_suffix(PATTERN_END).filter(|start| !start.contains('*')).ok_or(BAD_PATTERN)?;
        let (_, path) = split_domain_and_path(start).ok_or(BAD_PATTERN)?;
        if has_own_path(start) || path.split('/').count() > PATTERN_SEGMENTS_MAX {
            return Err(BAD_PATTERN);
        }
        // Validate the shortest ID that the pattern covers. That ID has the same length as the pattern.
        format!("{start}/x").parse::<WorkloadId>()?;
        Ok(WorkloadPattern(text.into()))
    }
}

impl fmt::Display for WorkloadPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The name in a caller's certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SpiffeId {
    Claviger(Identity),
    Workload(WorkloadId),
}

impl SpiffeId {
    /// Returns a hash of this ID, so that a limit can count all certificate keys and credentials of the ID together. The hash is
    /// never stored.
    pub fn limit_hash(&self) -> KeyHash {
        KeyHash(sha256(&[&self.to_bytes()]).0)
    }

    /// Returns None if this is the ID of a workload.
    pub fn as_identity(&self) -> Option<&Identity> {
        match self {
            SpiffeId::Claviger(identity) => Some(identity),
            SpiffeId::Workload(_) => None,
        }
    }
}

impl From<Identity> for SpiffeId {
    fn from(identity: Identity) -> Self {
        SpiffeId::Claviger(identity)
    }
}

impl PartialEq<Identity> for SpiffeId {
    fn eq(&self, identity: &Identity) -> bool {
        self.as_identity() == Some(identity)
    }
}

impl FromStr for SpiffeId {
    type Err = BadName;
    fn from_str(uri: &str) -> Result<Self, BadName> {
        if has_own_path(uri) { uri.parse().map(SpiffeId::Claviger) } else { uri.parse().map(SpiffeId::Workload) }
    }
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SpiffeId::Claviger(identity) => identity.fmt(f),
            SpiffeId::Workload(workload) => workload.fmt(f),
        }
    }
}

impl Canonical for SpiffeId {
    fn write(&self, w: &mut Writer) {
        match self {
            SpiffeId::Claviger(identity) => identity.write(w),
            SpiffeId::Workload(workload) => _ = w.len_prefixed(workload.0.as_bytes()),
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        r.text(IDENTITY_BYTES_MAX)?.parse().map_err(|_| Malformed::Invalid("a SPIFFE ID is not valid"))
    }
}

/// The holder of grants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Grantee {
    One(SpiffeId),
    Pattern(WorkloadPattern),
}

impl Grantee {
    /// Returns None if the grantee is a workload or a pattern.
    pub fn as_identity(&self) -> Option<&Identity> {
        match self {
            Grantee::One(id) => id.as_identity(),
            Grantee::Pattern(_) => None,
        }
    }

    /// Returns true if this grantee's grants apply to the caller `id`.
    pub fn covers(&self, id: &SpiffeId) -> bool {
        self.includes(&Grantee::One(id.clone()))
    }

    /// True if this grantee covers every caller that `other` covers.
    pub fn includes(&self, other: &Grantee) -> bool {
        match (self, other.workload_text()) {
            (Grantee::Pattern(pattern), Some(text)) => text.starts_with(pattern.start()),
            _ => self == other,
        }
    }

    /// This grantee, and then every pattern that includes it, the narrowest first.
    pub fn with_patterns_above(&self) -> Vec<Grantee> {
        let text = self.workload_text().unwrap_or_default();
        // Skip the first three slashes: two belong to the scheme, and one ends the trust domain.
        let starts = text.match_indices('/').skip(3).take(PATTERN_SEGMENTS_MAX).map(|(at, _)| &text[..at]);
        let patterns = starts.map(|start| Grantee::Pattern(WorkloadPattern(format!("{start}{PATTERN_END}").into())));
        let mut all: Vec<Grantee> = patterns.filter(|pattern| pattern != self).chain([self.clone()]).collect();
        all.reverse();
        all
    }

    fn workload_text(&self) -> Option<&str> {
        match self {
            Grantee::One(SpiffeId::Claviger(_)) => None,
            Grantee::One(SpiffeId::Workload(WorkloadId(text))) | Grantee::Pattern(WorkloadPattern(text)) => Some(text),
        }
    }
}

impl From<SpiffeId> for Grantee {
    fn from(id: SpiffeId) -> Self {
        Grantee::One(id)
    }
}

impl From<Identity> for Grantee {
    fn from(identity: Identity) -> Self {
        Grantee::One(identity.into())
    }
}

impl FromStr for Grantee {
    type Err = BadName;
    fn from_str(text: &str) -> Result<Self, BadName> {
        if text.contains('*') { text.parse().map(Grantee::Pattern) } else { text.parse().map(Grantee::One) }
    }
}

impl fmt::Display for Grantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Grantee::One(id) => id.fmt(f),
            Grantee::Pattern(pattern) => pattern.fmt(f),
        }
    }
}

impl Canonical for Grantee {
    fn write(&self, w: &mut Writer) {
        w.len_prefixed(self.to_string().as_bytes());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        r.text(IDENTITY_BYTES_MAX)?.parse().map_err(|_| Malformed::Invalid("a grantee is not valid"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grantee(path: &str) -> Grantee {
        format!("spiffe://example.org{path}").parse().unwrap()
    }

    #[test]
    fn ids_of_meshes_are_workloads() {
        let longest = format!("spiffe://d/{}", "a".repeat(IDENTITY_BYTES_MAX - 11));
        for uri in [
            "spiffe://cluster.local/ns/shop/sa/api",
            "spiffe://example.org/spire/agent/k8s_psat/Prod-1/0b5e.1",
            "spiffe://10.0.0.1/a",
            "spiffe://d/clavigers/operator/root",
            "spiffe://d/Claviger/operator/root",
            &longest,
        ] {
            let id: SpiffeId = uri.parse().unwrap();
            assert!(id.as_identity().is_none() && id.to_string() == uri, "{uri}");
            assert_eq!(SpiffeId::from_bytes(&id.to_bytes()), Ok(id));
        }
        assert!(grantee("/claviger/operator/root").as_identity().is_some());
    }

    #[test]
    fn bad_id_is_refused_with_its_rule() {
        let too_long = format!("spiffe://d/{}", "a".repeat(IDENTITY_BYTES_MAX - 10));
        for (uri, rule) in [
            ("spiffe://d/a%2Fb", "letters, digits"),
            ("spiffe://d/a?b", "letters, digits"),
            ("spiffe://d/ä", "letters, digits"),
            ("spiffe://d:443/a", "trust domain"),
            ("spiffe://me@d/a", "trust domain"),
            ("spiffe://Example.org/a", "trust domain"),
            ("spiffe:///a", "trust domain"),
            ("spiffe://d/a//b", "empty segments"),
            ("spiffe://d/a/", "empty segments"),
            ("spiffe://d/", "empty segments"),
            ("spiffe://d/a/../claviger/operator/root", "empty segments"),
            ("spiffe://d", "{path}"),
            ("SPIFFE://d/a", "{path}"),
            ("https://d/a", "{path}"),
            ("spiffe://d/claviger", "{kind}/{name}"),
            ("spiffe://d/claviger/service/a/b", "{kind}/{name}"),
            ("spiffe://d/claviger/root/a", "one of node"),
            (&too_long, "255 bytes"),
        ] {
            let wanted = uri.parse::<Grantee>().unwrap_err().0;
            assert!(wanted.contains(rule), "{uri}: {wanted}");
        }
        assert!("spiffe://d/ns/*".parse::<SpiffeId>().is_err(), "a certificate cannot name a pattern");
    }

    #[test]
    fn bad_pattern_is_refused_with_an_example() {
        for path in ["/ns/sh*", "/*", "/claviger/*", "/claviger/service/*", "/ns/*/sa/*", "/ns/**", "/a/b/c/d/e/f/g/*"]
        {
            assert_eq!(format!("spiffe://d{path}").parse::<Grantee>(), Err(BAD_PATTERN), "{path}");
        }
        assert!("spiffe://d/ns//*".parse::<Grantee>().is_err() && "spiffe://D/ns/*".parse::<Grantee>().is_err());
    }

    #[test]
    fn pattern_includes_whole_segments_below_it() {
        let shop = grantee("/ns/shop/*");
        for below in ["/ns/shop/a", "/ns/shop/sa/api", "/ns/shop/sa/*", "/ns/shop/*"] {
            assert!(shop.includes(&grantee(below)) && grantee(below).with_patterns_above().contains(&shop), "{below}");
        }
        for other in ["/ns/shop", "/ns/shop2/a", "/ns/*", "/x/ns/shop/a", "/claviger/service/shop"] {
            assert!(
                !shop.includes(&grantee(other)) && !grantee(other).with_patterns_above().contains(&shop),
                "{other}"
            );
        }
        assert!(!shop.covers(&"spiffe://example.org.evil/ns/shop/a".parse().unwrap()));
    }

    #[test]
    fn patterns_above_a_workload_come_narrowest_first() {
        let expected = ["/ns/shop/sa/api", "/ns/shop/sa/*", "/ns/shop/*", "/ns/*"].map(grantee);
        assert_eq!(expected[0].with_patterns_above(), expected);
        assert_eq!(expected[2].with_patterns_above(), expected[2..]);
        assert_eq!(grantee("/a/b/c/d/e/f/g/h/i").with_patterns_above().len(), 1 + PATTERN_SEGMENTS_MAX);
    }
}
