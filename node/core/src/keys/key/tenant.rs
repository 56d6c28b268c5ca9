//! The policy of a tenant: defaults and rules for its keys, and its quota.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::keys::rules::{KeyRules, RuleDates};

/// The highest quota. It is limited because setting a quota counts all keys or objects of the tenant in one step.
pub const KEYS_MAX: u32 = 100_000;
const FORMAT: u16 = 1;
/// Adds the object quota. This format is written only if that quota is set.
const FORMAT_WITH_OBJECTS: u16 = 2;
/// Adds the counts of restorable objects and of names. Written only if one of the counts is set.
const FORMAT_WITH_COUNTS: u16 = 3;
/// Adds the rules. Written only if a rule is set.
const FORMAT_WITH_RULES: u16 = 4;
/// Adds the dates of the rules, and `stops_when_cut_off`. Written only if one of them is set.
const FORMAT_WITH_DATES: u16 = 5;
/// Adds `transit_move`. Written only if that field is set.
const FORMAT_WITH_MOVE: u16 = 6;

/// The state of a tenant's migration from Vault's Transit engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TransitMove {
    #[default]
    None,
    /// The old server still serves the tenant's keys.
    Shared,
    /// The migration is complete. Keys that are created through the Transit API use Vault's ciphertext format.
    Finished,
}

/// In every field, 0 means "not set". If a tenant has no record, no field is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TenantPolicy {
    /// The default rotation period for new AES keys.
    pub rotation_period_ms: u64,
    /// The wait before destruction. It is the default for new keys, and the minimum for all keys.
    pub destroy_wait_ms: u64,
    pub keys_max: u32,
    /// The number of keys in the tenant. It is updated only while `keys_max` is set, because updating it makes concurrent key
    /// creations conflict.
    pub keys: u32,
    pub objects_max: u32,
    /// The number of objects that are not destroyed. Like `keys`, it is updated only while its quota is set.
    pub objects: u32,
    /// The number of destroyed objects whose material is still kept. None until the first object is created under an object quota.
    pub restorable_objects: Option<u32>,
    /// The number of former names that count against the tenant's limit. They come from its administrators' grants, and from aliases.
    pub granted_names: u32,
    /// These rules apply in addition to the cluster's rules.
    pub rules: KeyRules,
    pub rule_dates: RuleDates,
    /// The tenant has opted out of the cluster's rule `serve_cut_off`.
    pub stops_when_cut_off: bool,
    pub transit_move: TransitMove,
}

impl TenantPolicy {
    fn lowest_format_that_fits(&self) -> u16 {
        if self.transit_move != TransitMove::None {
            FORMAT_WITH_MOVE
        } else if self.rule_dates != RuleDates::default() || self.stops_when_cut_off {
            FORMAT_WITH_DATES
        } else if self.rules != KeyRules::default() {
            FORMAT_WITH_RULES
        } else if self.restorable_objects.is_some() || self.granted_names > 0 {
            FORMAT_WITH_COUNTS
        } else if self.objects_max > 0 {
            FORMAT_WITH_OBJECTS
        } else {
            FORMAT
        }
    }
}

impl Canonical for TenantPolicy {
    fn write(&self, w: &mut Writer) {
        let format = self.lowest_format_that_fits();
        w.u16(format).u64(self.rotation_period_ms).u64(self.destroy_wait_ms).u32(self.keys_max).u32(self.keys);

        if format >= FORMAT_WITH_OBJECTS {
            w.u32(self.objects_max).u32(self.objects);
        }
        if format >= FORMAT_WITH_COUNTS {
            w.bool(self.restorable_objects.is_some());
            if let Some(count) = self.restorable_objects {
                w.u32(count);
            }
            w.u32(self.granted_names);
        }
        if format >= FORMAT_WITH_RULES {
            self.rules.write(w);
        }
        if format >= FORMAT_WITH_DATES {
            self.rule_dates.write(w);
            w.bool(self.stops_when_cut_off);
        }
        if format >= FORMAT_WITH_MOVE {
            w.bool(self.transit_move == TransitMove::Shared);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format = r.u16()?;
        if !(FORMAT..=FORMAT_WITH_MOVE).contains(&format) {
            return Err(Malformed::Unknown("a tenant record has an unknown format"));
        }

        let mut policy = TenantPolicy {
            rotation_period_ms: r.u64()?,
            destroy_wait_ms: r.u64()?,
            keys_max: r.u32()?,
            keys: r.u32()?,
            ..TenantPolicy::default()
        };

        if format >= FORMAT_WITH_OBJECTS {
            policy.objects_max = r.u32()?;
            policy.objects = r.u32()?;
        }
        if format >= FORMAT_WITH_COUNTS {
            policy.restorable_objects = if r.bool()? { Some(r.u32()?) } else { None };
            policy.granted_names = r.u32()?;
        }
        if format >= FORMAT_WITH_RULES {
            policy.rules = KeyRules::read(r)?;
        }
        if format >= FORMAT_WITH_DATES {
            policy.rule_dates = RuleDates::read(r)?;
            policy.stops_when_cut_off = r.bool()?;
        }
        if format >= FORMAT_WITH_MOVE {
            policy.transit_move = if r.bool()? { TransitMove::Shared } else { TransitMove::Finished };
        }

        if policy.lowest_format_that_fits() != format {
            return Err(Malformed::Invalid("a tenant record's format does not match its fields"));
        }
        Ok(policy)
    }
}
