//! Grants are rights to the keys and objects of a tenant. All grants of one grantee are stored in one sealed record.

use crate::codec::{Canonical, Malformed, Reader, Writer, labeled_enum};
use crate::error::InvalidRequest;
use crate::feature_level::FeatureLevel;
use crate::name::{BadName, KeyName, Segment, ShortKeyName};
use crate::spiffe::Grantee;
use std::fmt;

/// Maximum number of grants per grantee.
pub const GRANTS_MAX: usize = 256;

const FORMAT: u16 = 1;
/// This format stores a set of uses, where format 1 has two booleans.
const FORMAT_WITH_USES: u16 = 2;
/// This format adds all kinds of grantees, key name prefixes, and the rights `reencrypt` and `administer`.
const FORMAT_OF_TEAMS: u16 = 3;

const BAD_RESOURCE: BadName = BadName(
    "tenants/{tenant}/keys/{key} or tenants/{tenant}/objects/*; the key can also be a prefix such as orders-*, or *",
);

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
        /// Allows `ReEncrypt` if the key and the context stay the same.
        Reencrypt = 9 "reencrypt",
        /// Administers the whole tenant.
        Administer = 10 "administer",
    }
}

impl GrantUse {
    pub fn is_for_objects(self) -> bool {
        UseSet::FOR_OBJECTS.contains(self)
    }

    /// The first level at which every member knows this right.
    fn feature_level(self) -> FeatureLevel {
        match self {
            GrantUse::Encrypt | GrantUse::Decrypt => FeatureLevel::FIRST,
            GrantUse::Sign | GrantUse::Verify => FeatureLevel::KEY_LIFECYCLE,
            GrantUse::Manage
            | GrantUse::CreateObjects
            | GrantUse::UseObjects
            | GrantUse::ExportObjects
            | GrantUse::DestroyObjects => FeatureLevel::OBJECTS,
            GrantUse::Reencrypt | GrantUse::Administer => FeatureLevel::TEAMS,
        }
    }
}

/// A set of rights. It is stored in 16 bits, so that more rights can be added without a new format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UseSet(u16);

impl UseSet {
    const FOR_OBJECTS: UseSet = UseSet(0b1111 << GrantUse::CreateObjects as u8);
    /// The rights that cannot be expressed in the messages of `SetRole`, `GetRole` and `ListRoles`.
    pub const UNKNOWN_TO_ROLES: UseSet = UseSet(0b11 << GrantUse::Reencrypt as u8);

    pub fn from_uses(uses: &[GrantUse]) -> Self {
        uses.iter().copied().collect()
    }
    /// Builds the set from the two booleans that format 1 stores.
    pub fn from_encrypt_decrypt(encrypt: bool, decrypt: bool) -> Self {
        UseSet(u16::from(encrypt) | u16::from(decrypt) << 1)
    }
    pub fn contains(self, usage: GrantUse) -> bool {
        self.0 & 1 << usage as u8 != 0
    }
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
    #[must_use]
    pub fn union(self, other: UseSet) -> Self {
        UseSet(self.0 | other.0)
    }
    #[must_use]
    pub fn intersection(self, other: UseSet) -> Self {
        UseSet(self.0 & other.0)
    }
    #[must_use]
    pub fn difference(self, other: UseSet) -> Self {
        UseSet(self.0 & !other.0)
    }
    pub fn iter(self) -> impl Iterator<Item = GrantUse> {
        GrantUse::ALL.iter().copied().filter(move |usage| self.contains(*usage))
    }
    /// Returns the lowest feature level at which every member can read this set.
    pub fn required_feature_level(self) -> FeatureLevel {
        self.iter().map(GrantUse::feature_level).max().unwrap_or(FeatureLevel::FIRST)
    }
}

impl FromIterator<GrantUse> for UseSet {
    fn from_iter<I: IntoIterator<Item = GrantUse>>(uses: I) -> Self {
        UseSet(uses.into_iter().fold(0, |bits, usage| bits | 1 << usage as u8))
    }
}

/// Selects the keys of a tenant that a grant covers, including keys that are created later.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeySelector {
    All,
    Key(ShortKeyName),
    /// The keys whose names begin with this text, or equal it.
    Prefix(ShortKeyName),
}

impl KeySelector {
    pub fn matches(&self, key: &ShortKeyName) -> bool {
        self.matches_text(key.as_str())
    }

    pub fn matches_text(&self, text: &str) -> bool {
        match self {
            KeySelector::All => true,
            KeySelector::Key(name) => name.as_str() == text,
            KeySelector::Prefix(prefix) => text.starts_with(prefix.as_str()),
        }
    }
}

impl fmt::Display for KeySelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeySelector::All => f.write_str("*"),
            KeySelector::Key(name) => name.fmt(f),
            KeySelector::Prefix(prefix) => write!(f, "{prefix}*"),
        }
    }
}

impl Canonical for KeySelector {
    fn write(&self, w: &mut Writer) {
        match self {
            KeySelector::All => _ = w.u8(0),
            KeySelector::Key(name) => name.write(w.u8(1)),
            KeySelector::Prefix(prefix) => prefix.write(w.u8(2)),
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match r.u8()? {
            0 => Ok(KeySelector::All),
            1 => ShortKeyName::read(r).map(KeySelector::Key),
            2 => ShortKeyName::read(r).map(KeySelector::Prefix),
            _ => Err(Malformed::Unknown("a grant has an unknown kind of key selector")),
        }
    }
}

/// Rights to some keys of a tenant, or to all its objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyGrant {
    pub tenant: Segment,
    pub keys: KeySelector,
    pub uses: UseSet,
}

impl KeyGrant {
    /// The inverse of [`for_grant_scope`](crate::decide::subject::for_grant_scope).
    ///
    /// # Errors
    /// Returns `BadName` if the resource is not valid. Returns `BadRequest` if there is no right, or if a right does not apply to
    /// the resource.
    pub fn parse(resource: &str, uses: UseSet) -> Result<KeyGrant, InvalidRequest> {
        if uses.is_empty() {
            return Err(InvalidRequest::BadRequest("a grant has no rights; give at least one right for every key"));
        }

        let (tenant, keys) = parse_resource(resource).map_err(InvalidRequest::BadName)?;
        if uses.iter().any(|usage| usage.is_for_objects() != keys.is_none()) {
            return Err(InvalidRequest::BadRequest(
                "a right does not fit its resource; create, use, export and destroy are for \
                 tenants/{tenant}/objects/*, and the other rights are for keys",
            ));
        }

        let keys = keys.unwrap_or(KeySelector::All);
        if uses.contains(GrantUse::Administer) && keys != KeySelector::All {
            return Err(InvalidRequest::BadRequest(
                "the right `administer` applies only to a whole tenant; grant it on tenants/{tenant}/keys/*",
            ));
        }
        Ok(KeyGrant { tenant, keys, uses })
    }

    pub fn covers_key(&self, name: &KeyName) -> bool {
        self.tenant == name.tenant && self.keys.matches(&name.key) && !self.is_for_objects()
    }

    /// Returns true if the grant is for the tenant's objects. Such a grant has [`KeySelector::All`], but gives no rights to keys.
    pub fn is_for_objects(&self) -> bool {
        !self.uses.intersection(UseSet::FOR_OBJECTS).is_empty()
    }

    pub fn allows(&self, usage: GrantUse) -> bool {
        self.uses.contains(usage)
    }

    /// Returns the tenant, the selected keys, and whether the grant is for objects. These values are unique among a grantee's
    /// grants.
    pub fn resource(&self) -> (&Segment, &KeySelector, bool) {
        (&self.tenant, &self.keys, self.is_for_objects())
    }

    /// Returns a grant for the same resource with the rights `uses`. Returns None if `uses` is empty.
    pub fn with_uses(&self, uses: UseSet) -> Option<KeyGrant> {
        (!uses.is_empty()).then(|| KeyGrant { uses, ..self.clone() })
    }

    fn required_feature_level(&self) -> FeatureLevel {
        match &self.keys {
            KeySelector::Key(name) | KeySelector::Prefix(name) if name.is_wide() => FeatureLevel::WIDE_KEY_NAMES,
            KeySelector::Prefix(_) => FeatureLevel::TEAMS,
            KeySelector::All | KeySelector::Key(_) => self.uses.required_feature_level(),
        }
    }
}

/// Returns the tenant and the selected keys. The keys are None if the resource is the tenant's objects.
fn parse_resource(resource: &str) -> Result<(Segment, Option<KeySelector>), BadName> {
    let (tenant, rest) = resource.strip_prefix("tenants/").and_then(|rest| rest.split_once('/')).ok_or(BAD_RESOURCE)?;
    if rest == "objects/*" {
        return Ok((tenant.parse()?, None));
    }

    let key = rest.strip_prefix("keys/").ok_or(BAD_RESOURCE)?;
    let keys = match key.split_once('*') {
        None => KeySelector::Key(key.parse()?),
        Some(("", "")) => KeySelector::All,
        Some((prefix, "")) => KeySelector::Prefix(prefix.parse()?),
        Some(_) => return Err(BAD_RESOURCE),
    };
    Ok((tenant.parse()?, Some(keys)))
}

/// The grants of one grantee, in all tenants: plaintext of a record of the grant table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantRecord {
    pub grantee: Grantee,
    /// 1 to [`GRANTS_MAX`].
    pub grants: Vec<KeyGrant>,
}

impl GrantRecord {
    /// Returns the lowest feature level at which every member can read this record.
    pub fn required_feature_level(&self) -> FeatureLevel {
        let of_grantee = if self.grantee.as_identity().is_some() { FeatureLevel::FIRST } else { FeatureLevel::TEAMS };
        self.grants.iter().map(KeyGrant::required_feature_level).fold(of_grantee, FeatureLevel::max)
    }

    fn lowest_format_that_fits(&self) -> u16 {
        match self.required_feature_level() {
            FeatureLevel::FIRST => FORMAT,
            level if level < FeatureLevel::TEAMS => FORMAT_WITH_USES,
            _ => FORMAT_OF_TEAMS,
        }
    }
}

impl Canonical for GrantRecord {
    fn write(&self, w: &mut Writer) {
        let format = self.lowest_format_that_fits();
        w.u16(format);
        self.grantee.write(w);

        w.u32(u32::try_from(self.grants.len()).expect("grants are bounded"));
        for grant in &self.grants {
            grant.tenant.write(w);
            grant.keys.write(w);
            match format {
                FORMAT => w.bool(grant.allows(GrantUse::Encrypt)).bool(grant.allows(GrantUse::Decrypt)),
                _ => w.u16(grant.uses.0),
            };
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format = r.u16()?;
        if !(FORMAT..=FORMAT_OF_TEAMS).contains(&format) {
            return Err(Malformed::Unknown("a grant record has an unknown format"));
        }

        let grantee = Grantee::read(r)?;
        let count = r.u32()? as usize;
        if count > GRANTS_MAX {
            return Err(Malformed::Oversize);
        }

        let grant = |_| {
            let tenant = Segment::read(r)?;
            let keys = KeySelector::read(r)?;
            let uses =
                if format == FORMAT { UseSet::from_encrypt_decrypt(r.bool()?, r.bool()?) } else { UseSet(r.u16()?) };
            if uses == uses.iter().collect() {
                Ok(KeyGrant { tenant, keys, uses })
            } else {
                Err(Malformed::Unknown("a grant has an unknown right"))
            }
        };
        let record = GrantRecord { grantee, grants: (0..count).map(grant).collect::<Result<_, _>>()? };

        if record.lowest_format_that_fits() == format {
            Ok(record)
        } else {
            Err(Malformed::Invalid("a grant record's format does not match its fields"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::subject::for_grant_scope;

    fn parse(resource: &str, usage: GrantUse) -> Result<KeyGrant, InvalidRequest> {
        KeyGrant::parse(&format!("tenants/shop/{resource}"), UseSet::from_uses(&[usage]))
    }

    #[test]
    fn prefix_covers_the_keys_that_begin_with_it_in_its_tenant() {
        let grant = parse("keys/orders-*", GrantUse::Reencrypt).unwrap();
        assert_eq!(for_grant_scope(&grant), "tenants/shop/keys/orders-*");
        let covers = |name: &str| grant.covers_key(&format!("tenants/{name}").parse().unwrap());
        assert!(covers("shop/keys/orders-eu") && covers("shop/keys/orders-"));
        assert!(!covers("shop/keys/orders") && !covers("shop/keys/old-orders-eu") && !covers("bank/keys/orders-eu"));
    }

    #[test]
    fn star_is_refused_unless_it_ends_the_key() {
        for resource in ["keys/a*b", "keys/*b", "keys/a**", "objects/a*", "*"] {
            assert_eq!(parse(resource, GrantUse::Encrypt), Err(InvalidRequest::BadName(BAD_RESOURCE)), "{resource}");
        }
        assert!(KeyGrant::parse("tenants/*/keys/a", UseSet::from_uses(&[GrantUse::Encrypt])).is_err());
    }

    #[test]
    fn administer_needs_all_keys_of_a_tenant() {
        assert!(!parse("keys/*", GrantUse::Administer).unwrap().is_for_objects());
        assert!(["keys/a", "keys/a*", "objects/*"].iter().all(|part| parse(part, GrantUse::Administer).is_err()));
    }

    #[test]
    fn right_that_is_newer_than_0_3_0_needs_a_newer_feature_level() {
        let level = |usage: &GrantUse| UseSet::from_uses(&[*usage]).required_feature_level().0;
        let levels: Vec<u32> = GrantUse::ALL.iter().map(level).collect();
        let released = [1, 1, 4, 4, 5, 5, 5, 5, 5, 7, 7];
        assert_eq!(levels[..released.len()], released);
        assert!(levels[released.len()..].iter().all(|level| *level > 7));
    }

    #[test]
    fn record_has_format_3_only_if_older_releases_cannot_read_it() {
        let format = |path: &str, resource: &str, usage| {
            let grantee = format!("spiffe://d{path}").parse().unwrap();
            let record = GrantRecord { grantee, grants: vec![parse(resource, usage).unwrap()] };
            assert_eq!(GrantRecord::from_bytes(&record.to_bytes()).as_ref(), Ok(&record));
            record.to_bytes()[1]
        };
        let own = "/claviger/service/a";
        assert_eq!(format(own, "keys/a", GrantUse::Encrypt), 1);
        assert_eq!(format(own, "objects/*", GrantUse::DestroyObjects), 2);
        assert_eq!(format(own, "keys/a*", GrantUse::Encrypt), 3);
        assert_eq!(format(own, "keys/a", GrantUse::Reencrypt), 3);
        assert_eq!(format("/ns/a", "keys/a", GrantUse::Encrypt), 3);
        assert_eq!(format("/ns/*", "keys/a", GrantUse::Encrypt), 3);
    }
}
