//! KMIP managed objects: raw keys and secrets that a client uploads or fetches. Objects are stored separately from keys, and a key
//! never becomes an object. The numbers of kinds, states, algorithms and usages are defined in KMIP 1.4 §9.1.3.

use crate::codec::{Canonical, Malformed, Reader, Writer, labeled_enum};
use crate::error::InvalidRequest;
use crate::name::{BadName, ObjectId, Segment};
use crate::time::UnixMs;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

pub const MATERIAL_BYTES_MAX: usize = 32 << 10;
pub const NAMES_MAX: usize = 8;
pub const NAME_BYTES_MAX: usize = 255;
pub const ATTRIBUTES_MAX: usize = 64;
/// Maximum size of one attribute: 1 KiB, plus the tag, type and length that KMIP puts before the value.
pub const ATTRIBUTE_BYTES_MAX: usize = 1_032;
/// Maximum total size of the names and values of all attributes of one object.
pub const ATTRIBUTES_BYTES_MAX: usize = 16 << 10;
pub const FRAME_BYTES_MAX: usize = 2 << 10;

pub const AES: u32 = 3;
pub const RSA: u32 = 4;

const FORMAT: u16 = 1;

labeled_enum! {
    ObjectKind {
        Certificate = 1 "certificate",
        SymmetricKey = 2 "symmetric_key",
        PublicKey = 3 "public_key",
        PrivateKey = 4 "private_key",
        SplitKey = 5 "split_key",
        SecretData = 7 "secret_data",
        Opaque = 8 "opaque",
    }
}

impl ObjectKind {
    pub fn is_secret_key(self) -> bool {
        matches!(self, ObjectKind::SymmetricKey | ObjectKind::PrivateKey | ObjectKind::SplitKey)
    }

    pub fn from_number(number: i64) -> Option<ObjectKind> {
        ObjectKind::ALL.iter().copied().find(|kind| *kind as i64 == number)
    }
}

labeled_enum! {
    /// The lifecycle state of an object (NIST SP 800-57 part 1 §7). An object never returns to an earlier state.
    ObjectState {
        PreActive = 1 "pre_active",
        Active = 2 "active",
        Deactivated = 3 "deactivated",
        Compromised = 4 "compromised",
        Destroyed = 5 "destroyed",
    }
}

/// An operation that a node performs with an object for a caller. Each variant's number is its bit in a usage mask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectUse {
    Encrypt = 0x4,
    Decrypt = 0x8,
    MacGenerate = 0x80,
    MacVerify = 0x100,
}

/// `tenants/{tenant}/objects/{id}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectPath {
    pub tenant: Segment,
    pub id: ObjectId,
}

impl FromStr for ObjectPath {
    type Err = BadName;
    fn from_str(s: &str) -> Result<Self, BadName> {
        let bad = BadName("tenants/{tenant}/objects/{32 hexadecimal digits}");
        let (tenant, id) = s.strip_prefix("tenants/").and_then(|rest| rest.split_once("/objects/")).ok_or(bad)?;
        Ok(ObjectPath { tenant: tenant.parse()?, id: id.parse().map_err(|_| bad)? })
    }
}

impl fmt::Display for ObjectPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "tenants/{}/objects/{}", self.tenant, self.id)
    }
}

/// The fixed properties of an object. They never change, and the encryption of the material is bound to them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectSpec {
    pub kind: ObjectKind,
    /// The KMIP algorithm number, or 0 if the object has no algorithm.
    pub algorithm: u32,
    /// The length in bits, or 0 if no length is set.
    pub length_bits: u32,
    /// The KMIP usage mask. A mask of 0 allows every use, because MongoDB's drivers send 0.
    pub usage: u32,
    /// The client has encrypted the material under another key, so a node cannot use it.
    pub wrapped: bool,
    /// The KMIP structure in which the client sent the material. The client expects the same structure when it fetches the object.
    /// Empty if the material is raw bytes.
    pub frame: Vec<u8>,
}

impl ObjectSpec {
    pub fn for_raw_bytes(kind: ObjectKind, algorithm: u32, length_bits: u32, usage: u32) -> ObjectSpec {
        ObjectSpec { kind, algorithm, length_bits, usage, wrapped: false, frame: Vec::new() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectAttribute {
    pub name: String,
    /// The attribute's value, which this crate does not interpret.
    pub value: Vec<u8>,
}

/// The parts of an object that clients can change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectMetadata {
    /// Each name is unique among the tenant's objects.
    pub names: Vec<String>,
    pub attributes: Vec<ObjectAttribute>,
}

impl ObjectMetadata {
    pub fn validate(&self) -> Result<(), InvalidRequest> {
        let is_name = |name: &String| (1..=NAME_BYTES_MAX).contains(&name.len());
        let ObjectMetadata { names, attributes } = self;
        if names.len() > NAMES_MAX || !names.iter().all(is_name) || BTreeSet::from_iter(names).len() < names.len() {
            return Err(InvalidRequest::BadField("names", "must be up to 8 different strings of 1 to 255 bytes"));
        }

        let bytes: usize = attributes.iter().map(|one| one.name.len() + one.value.len()).sum();
        let each_fits = attributes.iter().all(|one| is_name(&one.name) && one.value.len() <= ATTRIBUTE_BYTES_MAX);
        if attributes.len() > ATTRIBUTES_MAX || bytes > ATTRIBUTES_BYTES_MAX || !each_fits {
            return Err(InvalidRequest::BadField(
                "attributes",
                "must each have a name, and are limited to 64 entries, 1 KiB each and 16 KiB in total",
            ));
        }
        Ok(())
    }
}

/// An object without its material.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectRecord {
    pub path: ObjectPath,
    pub spec: ObjectSpec,
    pub metadata: ObjectMetadata,
    pub created: UnixMs,
    pub updated: UnixMs,
    /// The states that the object has entered after `PreActive`, oldest first, each with its time.
    pub history: Vec<(ObjectState, UnixMs)>,
}

impl ObjectRecord {
    pub fn state(&self) -> ObjectState {
        self.history.last().map_or(ObjectState::PreActive, |(state, _)| *state)
    }

    /// Checks that the object is an unwrapped symmetric key, and that its state and usage mask allow this use.
    pub fn check_use_is_allowed(&self, usage: ObjectUse) -> Result<(), InvalidRequest> {
        if self.spec.kind != ObjectKind::SymmetricKey || self.spec.wrapped {
            return Err(InvalidRequest::FailedPrecondition("the object is not a symmetric key that the node can read"));
        }
        self.check_state_and_usage_mask(usage)
    }

    /// Only an active key protects new data. A revoked one still decrypts and verifies.
    pub(crate) fn check_state_and_usage_mask(&self, usage: ObjectUse) -> Result<(), InvalidRequest> {
        let protects = matches!(usage, ObjectUse::Encrypt | ObjectUse::MacGenerate);
        Err(InvalidRequest::FailedPrecondition(match self.state() {
            _ if self.spec.usage != 0 && self.spec.usage & usage as u32 == 0 => {
                "the usage mask of the object does not allow this"
            }
            ObjectState::PreActive => "the object is not active yet: activate it",
            ObjectState::Active => return Ok(()),
            _ if protects => "the object is revoked: it can only be used to decrypt and verify",
            _ => return Ok(()),
        }))
    }

    /// True if a caller may learn the material's SHA-256 without the right to export the material.
    ///
    /// A digest would let a caller guess a password or a short key. A long key is at risk too: HMAC replaces a key of more than 64
    /// bytes with the key's digest (RFC 2104 §2), so the digest works as the key.
    pub fn is_digest_harmless(&self, material_bytes: usize) -> bool {
        match self.spec.kind {
            ObjectKind::Certificate | ObjectKind::PublicKey | ObjectKind::PrivateKey => true,
            ObjectKind::SymmetricKey => (16..=64).contains(&material_bytes),
            ObjectKind::SplitKey | ObjectKind::SecretData | ObjectKind::Opaque => false,
        }
    }
}

/// An object as it was before its destruction. Its material is deleted only after a wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorableObject {
    pub object: ObjectRecord,
    /// An administrator can restore the object at least until this time.
    pub until: UnixMs,
}

impl Canonical for RestorableObject {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u64(self.until.0);
        self.object.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a destroyed object has an unknown format"));
        }
        Ok(RestorableObject { until: UnixMs::read(r)?, object: ObjectRecord::read(r)? })
    }
}

impl Canonical for ObjectSpec {
    fn write(&self, w: &mut Writer) {
        w.u8(self.kind as u8)
            .u32(self.algorithm)
            .u32(self.length_bits)
            .u32(self.usage)
            .bool(self.wrapped)
            .len_prefixed(&self.frame);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let raw = ObjectSpec::for_raw_bytes(ObjectKind::read(r)?, r.u32()?, r.u32()?, r.u32()?);
        Ok(ObjectSpec { wrapped: r.bool()?, frame: r.len_prefixed(FRAME_BYTES_MAX)?.to_vec(), ..raw })
    }
}

impl Canonical for ObjectAttribute {
    fn write(&self, w: &mut Writer) {
        w.len_prefixed(self.name.as_bytes()).len_prefixed(&self.value);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(ObjectAttribute {
            name: r.text(NAME_BYTES_MAX)?.into(),
            value: r.len_prefixed(ATTRIBUTE_BYTES_MAX)?.to_vec(),
        })
    }
}

impl Canonical for (ObjectState, UnixMs) {
    fn write(&self, w: &mut Writer) {
        w.u8(self.0 as u8).u64(self.1.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok((ObjectState::read(r)?, UnixMs(r.u64()?)))
    }
}

impl Canonical for ObjectRecord {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).len_prefixed(self.path.tenant.as_str().as_bytes()).raw(&self.path.id.0);
        self.spec.write(w);
        w.u8(u8::try_from(self.metadata.names.len()).expect("names are bounded"));
        for name in &self.metadata.names {
            w.len_prefixed(name.as_bytes());
        }
        w.list(&self.metadata.attributes).u64(self.created.0).u64(self.updated.0).list(&self.history);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("an object has an unknown format"));
        }

        let path = ObjectPath { tenant: Segment::read(r)?, id: ObjectId::read(r)? };
        let spec = ObjectSpec::read(r)?;
        let names = (0..r.u8()?).map(|_| r.text(NAME_BYTES_MAX).map(String::from)).collect::<Result<_, _>>()?;
        let metadata = ObjectMetadata { names, attributes: r.list(ATTRIBUTES_MAX)? };
        let created = UnixMs(r.u64()?);
        let updated = UnixMs(r.u64()?);
        let history = r.list(ObjectState::ALL.len())?;

        Ok(ObjectRecord { path, spec, metadata, created, updated, history })
    }
}
