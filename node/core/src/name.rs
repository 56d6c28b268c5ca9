//! Names and ids. They are validated once, when they are parsed.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use std::{fmt, str::FromStr, sync::Arc};

pub const SEGMENT_BYTES_MAX: usize = 63;
pub const KEY_NAME_BYTES_MAX: usize = 128;
/// Maximum length of an alias name. Together with the prefix `alias/`, this equals AWS's limit of 256.
pub const ALIAS_BYTES_MAX: usize = 250;
/// Longest identity URI, in bytes (SPIFFE-ID §2.3 allows 2048; ours are short).
pub const IDENTITY_BYTES_MAX: usize = 255;

/// The text is not a valid name. The value describes the valid form and completes the phrase "it must be". It never contains input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadName(pub &'static str);

impl fmt::Display for BadName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not a valid name; it must be {}", self.0)
    }
}

impl std::error::Error for BadName {}

/// Defines a validated string type. A text is accepted or rejected, but never normalized. The type is cheap to clone, because a
/// request's names are copied into its permit, its audit record and elsewhere. `$form` describes the valid texts in errors.
macro_rules! text_name {
    ($(#[$doc:meta])* $name:ident, $bytes_max:ident, $is_valid:ident, $form:literal) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl $name {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = BadName;
            fn from_str(s: &str) -> Result<Self, BadName> {
                if s.len() <= $bytes_max && $is_valid(s.as_bytes()) { Ok($name(s.into())) } else { Err(BadName($form)) }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl Canonical for $name {
            fn write(&self, w: &mut Writer) {
                w.len_prefixed(self.0.as_bytes());
            }
            fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
                r.text($bytes_max)?.parse().map_err(|_| Malformed::Invalid("a name is not valid"))
            }
        }
    };
}

text_name!(
    /// The name of a tenant, a label, a cluster or a part of an identity.
    Segment,
    SEGMENT_BYTES_MAX,
    is_segment,
    "1 to 63 characters from a-z, 0-9 and . _ -, starting with a letter or digit"
);
text_name!(
    /// The name of a key within its tenant. Case counts.
    ShortKeyName,
    KEY_NAME_BYTES_MAX,
    is_key_name,
    "1 to 128 characters from A-Z, a-z, 0-9 and . _ -, starting with a letter or digit"
);
text_name!(
    /// The name of an alias within its tenant, without `alias/`.
    ShortAliasName,
    ALIAS_BYTES_MAX,
    is_alias,
    "1 to 250 characters from A-Z, a-z, 0-9 and / _ -, not starting with aws/"
);

fn is_alias(bytes: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'/' | b'_' | b'-');
    !bytes.is_empty() && bytes.iter().all(is_allowed) && !bytes.starts_with(b"aws/")
}

fn is_key_name(bytes: &[u8]) -> bool {
    let is_inner = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    bytes.first().is_some_and(u8::is_ascii_alphanumeric) && bytes.iter().all(is_inner)
}

fn is_segment(bytes: &[u8]) -> bool {
    is_key_name(bytes) && !bytes.iter().any(u8::is_ascii_uppercase)
}

impl ShortKeyName {
    /// True if releases before 0.4.0 cannot read the name, because it is not a [`Segment`].
    pub fn is_wide(&self) -> bool {
        self.0.len() > SEGMENT_BYTES_MAX || !is_segment(self.0.as_bytes())
    }
}

/// The full name of a key: `tenants/{t}/keys/{k}`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyName {
    pub tenant: Segment,
    pub key: ShortKeyName,
}

impl KeyName {
    /// True if `s` is the text of this name. Cheaper than parsing, for callers that read the same name many times.
    pub fn equals_text(&self, s: &str) -> bool {
        let rest = s.strip_prefix(TENANTS).and_then(|rest| rest.strip_prefix(self.tenant.as_str()));
        rest.and_then(|rest| rest.strip_prefix(KEYS)) == Some(self.key.as_str())
    }
}

const TENANTS: &str = "tenants/";
const KEYS: &str = "/keys/";

impl FromStr for KeyName {
    type Err = BadName;
    fn from_str(s: &str) -> Result<Self, BadName> {
        let bad = BadName("tenants/{tenant}/keys/{key}");
        let (tenant, key) = s.strip_prefix(TENANTS).and_then(|r| r.split_once(KEYS)).ok_or(bad)?;
        Ok(KeyName { tenant: tenant.parse()?, key: key.parse()? })
    }
}

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{TENANTS}{}{KEYS}{}", self.tenant, self.key)
    }
}

impl Canonical for KeyName {
    fn write(&self, w: &mut Writer) {
        self.tenant.write(w);
        self.key.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(KeyName { tenant: Segment::read(r)?, key: ShortKeyName::read(r)? })
    }
}

/// `tenants/{t}/aliases/{a}`. The keys and aliases of a tenant share one namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AliasName {
    pub tenant: Segment,
    pub alias: ShortAliasName,
}

impl AliasName {
    /// The alias with the same short name, if an alias can have that name.
    pub fn of_key_name(name: &KeyName) -> Option<AliasName> {
        Some(AliasName { tenant: name.tenant.clone(), alias: name.key.as_str().parse().ok()? })
    }

    /// The key with the same short name, if a key can have that name.
    pub fn to_key_name(&self) -> Option<KeyName> {
        let fits = self.alias.0.len() <= KEY_NAME_BYTES_MAX && is_key_name(self.alias.0.as_bytes());
        fits.then(|| KeyName { tenant: self.tenant.clone(), key: ShortKeyName(self.alias.0.clone()) })
    }
}

impl FromStr for AliasName {
    type Err = BadName;
    fn from_str(s: &str) -> Result<Self, BadName> {
        let bad = BadName("tenants/{tenant}/aliases/{alias}");
        let (tenant, alias) = s.strip_prefix(TENANTS).and_then(|r| r.split_once("/aliases/")).ok_or(bad)?;
        Ok(AliasName { tenant: tenant.parse()?, alias: alias.parse()? })
    }
}

impl fmt::Display for AliasName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{TENANTS}{}/aliases/{}", self.tenant, self.alias)
    }
}

/// The kind of an identity. The kind in a certificate is only a claim; rights come from roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IdentityKind {
    /// A node of the cluster.
    Node,
    /// A person who runs the cluster.
    Operator,
    /// A person who holds a share.
    Custodian,
    /// A program that uses keys.
    Service,
}

impl IdentityKind {
    /// The kind as written in the URI.
    pub fn as_str(self) -> &'static str {
        match self {
            IdentityKind::Node => "node",
            IdentityKind::Operator => "operator",
            IdentityKind::Custodian => "custodian",
            IdentityKind::Service => "service",
        }
    }
}

impl FromStr for IdentityKind {
    type Err = BadName;
    fn from_str(s: &str) -> Result<Self, BadName> {
        use IdentityKind::*;
        let all = [Node, Operator, Custodian, Service];
        all.into_iter().find(|k| k.as_str() == s).ok_or(BadName("one of node, operator, custodian, service"))
    }
}

/// `spiffe://{domain}/claviger/{kind}/{name}`: an identity, as given by the only URI in its certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Identity {
    pub domain: Segment,
    pub kind: IdentityKind,
    /// Unique within kind and domain.
    pub name: Segment,
}

impl FromStr for Identity {
    type Err = BadName;
    fn from_str(s: &str) -> Result<Self, BadName> {
        let bad = BadName("spiffe://{domain}/claviger/{kind}/{name}");
        let rest = s.strip_prefix("spiffe://").ok_or(bad)?;
        let mut parts = rest.split('/');
        let [Some(domain), Some("claviger"), Some(kind), Some(name), None] = std::array::from_fn(|_| parts.next())
        else {
            return Err(bad);
        };
        Ok(Identity { domain: domain.parse()?, kind: kind.parse()?, name: name.parse()? })
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "spiffe://{}/claviger/{}/{}", self.domain, self.kind.as_str(), self.name)
    }
}

impl Canonical for Identity {
    fn write(&self, w: &mut Writer) {
        w.len_prefixed(self.to_string().as_bytes());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        r.text(IDENTITY_BYTES_MAX)?.parse().map_err(|_| Malformed::Invalid("an identity is not valid"))
    }
}

/// Defines a public value of fixed width, such as an ID, a hash or a public key. It is displayed in lowercase hexadecimal.
macro_rules! bytes_name {
    ($(#[$doc:meta])* $name:ident, $n:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; $n]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut digits = [0; 2 * $n];
                hex::encode_to_slice(self.0, &mut digits).map_err(|_| fmt::Error)?;
                f.write_str(str::from_utf8(&digits).map_err(|_| fmt::Error)?)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = BadName;
            fn from_str(s: &str) -> Result<Self, BadName> {
                from_lowercase_hex(s).map($name).ok_or(BadName("lowercase hexadecimal of the right length"))
            }
        }

        impl Canonical for $name {
            fn write(&self, w: &mut Writer) {
                w.raw(&self.0);
            }
            fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
                Ok($name(r.array()?))
            }
        }
    };
}

bytes_name!(
    /// A key's id. Never changes.
    KeyId,
    16
);
bytes_name!(
    /// One version's key material. Its first 12 bits choose the bucket that wraps it.
    MaterialId,
    8
);
bytes_name!(
    /// A managed object's id. Its first 12 bits choose the bucket that wraps its material.
    ObjectId,
    16
);
bytes_name!(
    /// A transaction's id, drawn at random by its author.
    TxnId,
    16
);
bytes_name!(
    /// The caller's id for one logical call.
    RequestId,
    16
);
bytes_name!(
    /// A ceremony's id.
    CeremonyId,
    16
);
bytes_name!(
    /// A disk's id, drawn when its data folder is created.
    DiskId,
    16
);
bytes_name!(
    /// SHA-256 of the genesis. Identifies the cluster.
    Lineage,
    32
);
bytes_name!(
    /// SHA-256 of a certificate's SubjectPublicKeyInfo (RFC 5280 §4.1.2.7).
    KeyHash,
    32
);
bytes_name!(
    /// An Ed25519 public key (RFC 8032 §5.1.5).
    VerifyingKey,
    32
);
bytes_name!(
    /// An Ed25519 signature (RFC 8032 §5.1.6).
    Signature,
    64
);
bytes_name!(
    /// A SHA-256 digest.
    Digest,
    32
);

/// The prefix that marks a disk ID as belonging to a witness. The mark is permanent, because the disk ID is in the signed member
/// list and never changes. Putting the mark in the ID leaves the list's format unchanged, so programs of release 0.5.0 can still
/// read the list. Custodians and backups depend on that compatibility.
const WITNESS_MARK: &[u8; 8] = b"witness\0";

impl DiskId {
    #[must_use]
    pub fn marked_as_witness(mut self) -> DiskId {
        self.0[..WITNESS_MARK.len()].copy_from_slice(WITNESS_MARK);
        self
    }

    /// True if the node with this disk never gets the root key.
    pub fn is_witness(&self) -> bool {
        self.0.starts_with(WITNESS_MARK)
    }
}

/// A node's number. Never used twice in a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl Canonical for NodeId {
    fn write(&self, w: &mut Writer) {
        w.u64(self.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(NodeId(r.u64()?))
    }
}

/// A point in the history of the cluster's state. Each accepted transaction raises the revision. The records that the
/// transaction writes get that revision as their [`Version`](crate::record::Version). A revision is not a Raft log index.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision before the first transaction.
    pub const ZERO: Revision = Revision(0);
    pub const MAX: Revision = Revision(u64::MAX);
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// Decodes exactly `N` bytes. Upper case is rejected, so that each name has only one spelling.
fn from_lowercase_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.contains(char::is_uppercase)).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_malformed_names() {
        for bad in ["", "A", "-a", ".a", "a b", "a/b", "ä", "a\n", &"a".repeat(64)] {
            assert!(bad.parse::<Segment>().is_err(), "{bad:?}");
        }
        assert!("a".repeat(63).parse::<Segment>().is_ok());
        for bad in ["tenants/a/keys/", "tenants/a/keys/b/keys/c", "tenants//keys/b", "keys/b", "/tenants/a/keys/b"] {
            assert!(bad.parse::<KeyName>().is_err(), "{bad:?}");
        }
        for bad in [
            "spiffe://d/claviger/root/x",
            "spiffe://d/other/node/x",
            "spiffe://d/claviger/node/x/",
            "spiffe:///claviger/node/x",
        ] {
            assert!(bad.parse::<Identity>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn key_name_equals_only_its_exact_text() {
        let names =
            ["tenants/a/keys/b", "tenants/a/keys/bb", "tenants/aa/keys/b", "tenants/b/keys/a", "tenants/a/keys/b-a"];
        for name in names {
            let key: KeyName = name.parse().unwrap();
            assert!(names.iter().all(|other| key.equals_text(other) == (*other == name)), "{name}");
            for cut in 0..name.len() {
                assert!(!key.equals_text(&name[..cut]) && !key.equals_text(&name[cut + 1..]), "{name} {cut}");
            }
            assert!(!key.equals_text(&format!("{name}/")) && !key.equals_text(&name.to_uppercase()));
        }
    }

    #[test]
    fn names_round_trip_through_text() {
        let key = "tenants/acme/keys/invoice-2024";
        assert_eq!(key.parse::<KeyName>().unwrap().to_string(), key);
        let who = "spiffe://example.org/claviger/custodian/alice";
        assert_eq!(who.parse::<Identity>().unwrap().to_string(), who);
        let id = "00112233445566778899aabbccddeeff";
        assert_eq!(id.parse::<KeyId>().unwrap().to_string(), id);
        assert!("0011AA".parse::<KeyId>().is_err());
    }
}
