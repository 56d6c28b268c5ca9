//! Records of roles, grants and denied certificates. Role bindings and denials are stored in clear, grants are sealed.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto;
use crate::error::labeled_enum;
use crate::feature_level::FeatureLevel;
use crate::name::{Identity, KeyHash, KeyName, Segment};
use crate::record::{RecordKey, Table};
use crate::time::UnixMs;

pub const GRANTS_MAX: usize = 256;

const FORMAT: u16 = 1;
/// Of grants: a set of uses in place of two booleans.
const FORMAT_WITH_USES: u16 = 2;

labeled_enum! {
    RoleKind {
        /// Manages roles, denied certificates and keys; never sees plaintext or ciphertext.
        Administrator = 1 "administrator",
        /// Ceremonies, sealing, status, leader transfer.
        Operator = 2 "operator",
        /// Offers a share in ceremonies.
        Custodian = 3 "custodian",
        /// Reads the audit log, roles and key metadata.
        Auditor = 4 "auditor",
        /// Uses the keys of its grants.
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
    /// The tag is the SHA-256 of the identity's URI.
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
            return Err(Malformed::Unknown);
        }
        let (identity, bits) = (Identity::read(r)?, r.u8()?);
        let roles: RoleSet = RoleKind::ALL.iter().copied().filter(|k| RoleSet(bits).contains(*k)).collect();
        let good = roles.0 == bits && !roles.is_empty() && !roles.contains(RoleKind::KeyUser);
        if good { Ok(RoleBinding { identity, roles }) } else { Err(Malformed::Unknown) }
    }
}

labeled_enum! {
    /// What a grant allows. The number is its bit in a [`UseSet`].
    GrantUse {
        Encrypt = 0 "encrypt",
        Decrypt = 1 "decrypt",
        Sign = 2 "sign",
        Verify = 3 "verify",
        Manage = 4 "manage",
        CreateObjects = 5 "create",
        UseObjects = 6 "use",
        ExportObjects = 7 "export",
        DestroyObjects = 8 "destroy",
    }
}

impl GrantUse {
    pub fn is_for_objects(self) -> bool {
        self >= GrantUse::CreateObjects
    }
}

/// Stored in 16 bits, so that further rights need no other format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UseSet(u16);

impl UseSet {
    pub fn from_uses(uses: &[GrantUse]) -> Self {
        uses.iter().copied().collect()
    }
    /// The sets that format 1 holds.
    pub fn from_encrypt_decrypt(encrypt: bool, decrypt: bool) -> Self {
        UseSet(u16::from(encrypt) | u16::from(decrypt) << 1)
    }
    pub fn contains(self, usage: GrantUse) -> bool {
        self.0 & 1 << usage as u8 != 0
    }
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
    pub fn iter(self) -> impl Iterator<Item = GrantUse> {
        GrantUse::ALL.iter().copied().filter(move |usage| self.contains(*usage))
    }
    /// The level from which on every member reads it.
    pub fn required_feature_level(self) -> FeatureLevel {
        match self.iter().max() {
            None | Some(GrantUse::Encrypt | GrantUse::Decrypt) => FeatureLevel::FIRST,
            Some(GrantUse::Sign | GrantUse::Verify) => FeatureLevel::KEY_LIFECYCLE,
            Some(_) => FeatureLevel::OBJECTS,
        }
    }
}

impl FromIterator<GrantUse> for UseSet {
    fn from_iter<I: IntoIterator<Item = GrantUse>>(uses: I) -> Self {
        UseSet(uses.into_iter().fold(0, |bits, usage| bits | 1 << usage as u8))
    }
}

/// A right to use one key, all keys of a tenant, or all its objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyGrant {
    pub tenant: Segment,
    /// None: all keys of the tenant, future ones too.
    pub key: Option<Segment>,
    pub uses: UseSet,
}

impl KeyGrant {
    pub fn covers_key(&self, name: &KeyName) -> bool {
        self.tenant == name.tenant && self.key.as_ref().is_none_or(|key| *key == name.key) && !self.is_for_objects()
    }

    /// Such a grant has no `key`, and no rights to keys.
    pub fn is_for_objects(&self) -> bool {
        self.uses.0 >> GrantUse::CreateObjects as u8 != 0
    }

    pub fn allows(&self, usage: GrantUse) -> bool {
        self.uses.contains(usage)
    }
}

/// The grants of one key user: plaintext of a record of the grant table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantRecord {
    pub identity: Identity,
    /// 1 to [`GRANTS_MAX`].
    pub grants: Vec<KeyGrant>,
}

impl GrantRecord {
    /// The lowest format that holds the record.
    fn lowest_format_that_fits(&self) -> u16 {
        if self.grants.iter().all(|grant| grant.uses.required_feature_level() == FeatureLevel::FIRST) {
            FORMAT
        } else {
            FORMAT_WITH_USES
        }
    }
}

impl Canonical for GrantRecord {
    fn write(&self, w: &mut Writer) {
        let format = self.lowest_format_that_fits();
        w.u16(format);
        self.identity.write(w);
        w.u32(u32::try_from(self.grants.len()).expect("grants are bounded"));
        for grant in &self.grants {
            grant.tenant.write(w);
            w.option(grant.key.as_ref());
            match format {
                FORMAT => w.bool(grant.allows(GrantUse::Encrypt)).bool(grant.allows(GrantUse::Decrypt)),
                _ => w.u16(grant.uses.0),
            };
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (format, identity, count) = (r.u16()?, Identity::read(r)?, r.u32()? as usize);
        if count > GRANTS_MAX {
            return Err(Malformed::Oversize);
        }
        let grant = |_| {
            let (tenant, key) = (Segment::read(r)?, r.option()?);
            let uses =
                if format == FORMAT { UseSet::from_encrypt_decrypt(r.bool()?, r.bool()?) } else { UseSet(r.u16()?) };
            if uses == uses.iter().collect() { Ok(KeyGrant { tenant, key, uses }) } else { Err(Malformed::Unknown) }
        };
        let record = GrantRecord { identity, grants: (0..count).map(grant).collect::<Result<_, _>>()? };
        if record.lowest_format_that_fits() == format { Ok(record) } else { Err(Malformed::Unknown) }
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
            return Err(Malformed::Unknown);
        }
        Ok(DeniedRecord { key_hash: KeyHash::read(r)?, denied_by: Identity::read(r)?, since: UnixMs(r.u64()?) })
    }
}
