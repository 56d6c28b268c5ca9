//! Records of roles and denied certificates. Both are stored in clear, so that a sealed node can read them.

use crate::codec::{Canonical, Malformed, Reader, Writer, labeled_enum};
use crate::crypto;
use crate::name::{Identity, KeyHash};
use crate::record::{RecordKey, Table};
use crate::time::UnixMs;

const FORMAT: u16 = 1;

labeled_enum! {
    RoleKind {
        /// Manages roles, denied certificates and keys; never sees plaintext or ciphertext.
        Administrator = 1 "administrator",
        /// Runs ceremonies, seals nodes, reads the status, and transfers leadership.
        Operator = 2 "operator",
        /// Offers a share in ceremonies.
        Custodian = 3 "custodian",
        /// Reads the audit log, roles and key metadata.
        Auditor = 4 "auditor",
        /// Uses the keys that its grants cover.
        KeyUser = 5 "key_user",
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoleSet(u8);

impl RoleSet {
    pub fn from_kinds(kinds: &[RoleKind]) -> Self {
        kinds.iter().copied().collect()
    }
    pub fn contains(self, kind: RoleKind) -> bool {
        self.0 & Self::bit(kind) != 0
    }
    #[must_use]
    pub fn with(self, kind: RoleKind) -> Self {
        RoleSet(self.0 | Self::bit(kind))
    }
    #[must_use]
    pub fn without(self, kind: RoleKind) -> Self {
        RoleSet(self.0 & !Self::bit(kind))
    }
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
    pub fn iter(self) -> impl Iterator<Item = RoleKind> {
        RoleKind::ALL.iter().copied().filter(move |kind| self.contains(*kind))
    }
    fn bit(kind: RoleKind) -> u8 {
        1 << (kind as u8)
    }
}

impl FromIterator<RoleKind> for RoleSet {
    fn from_iter<I: IntoIterator<Item = RoleKind>>(kinds: I) -> Self {
        kinds.into_iter().fold(RoleSet::default(), RoleSet::with)
    }
}

/// The roles of an identity apart from `KeyUser`. Stored in clear, so that a sealed node can authorize calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleBinding {
    pub identity: Identity,
    /// At least one, and never `KeyUser`.
    pub roles: RoleSet,
}

impl RoleBinding {
    /// Returns the record key of an identity's role binding. The key's tag is the SHA-256 of the identity's URI.
    pub fn record_key(identity: &Identity) -> RecordKey {
        RecordKey::from_hash(Table::RoleBinding, crypto::sha256(&[identity.to_string().as_bytes()]).0)
    }
}

impl Canonical for RoleBinding {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT);
        self.identity.write(w);
        w.u8(self.roles.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a role binding has an unknown format"));
        }

        let identity = Identity::read(r)?;
        let bits = r.u8()?;
        let roles: RoleSet = RoleKind::ALL.iter().copied().filter(|k| RoleSet(bits).contains(*k)).collect();
        if roles.0 != bits {
            return Err(Malformed::Unknown("a role binding has an unknown role"));
        }

        if roles.is_empty() || roles.contains(RoleKind::KeyUser) {
            return Err(Malformed::Invalid("a role binding has an invalid set of roles"));
        }
        Ok(RoleBinding { identity, roles })
    }
}

/// A denied certificate key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeniedRecord {
    /// SHA-256 of the public key, so renewed certificates with the same key are denied too.
    pub key_hash: KeyHash,
    pub denied_by: Identity,
    /// The date of the denial, as shown to people.
    pub since: UnixMs,
}

impl DeniedRecord {
    pub fn record_key(key_hash: &KeyHash) -> RecordKey {
        RecordKey::from_hash(Table::Denied, key_hash.0)
    }
}

impl Canonical for DeniedRecord {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).raw(&self.key_hash.0);
        self.denied_by.write(w);
        w.u64(self.since.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the record of a denied certificate has an unknown format"));
        }
        Ok(DeniedRecord { key_hash: KeyHash::read(r)?, denied_by: Identity::read(r)?, since: UnixMs(r.u64()?) })
    }
}
