//! The policy of a tenant: defaults for its keys, and its quota.

use crate::codec::{Canonical, Malformed, Reader, Writer};

/// The highest quota. Setting one counts the tenant's keys, or its objects, in one step.
pub const KEYS_MAX: u32 = 100_000;
const FORMAT: u16 = 1;
/// Adds the quota of objects. Written only if there is one.
const FORMAT_WITH_OBJECTS: u16 = 2;

/// 0 means "not set" in every field. A tenant without a record has none set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TenantPolicy {
    /// For new AES keys.
    pub rotation_period_ms: u64,
    /// The default for new keys, and the minimum for all.
    pub destroy_wait_ms: u64,
    pub keys_max: u32,
    /// Counted only while `keys_max` is set, because counting allows only one key of the tenant to be created at a
    /// time.
    pub keys: u32,
    pub objects_max: u32,
    /// Counted like `keys`. Destroyed objects do not count.
    pub objects: u32,
}

impl Canonical for TenantPolicy {
    fn write(&self, w: &mut Writer) {
        w.u16(if self.objects_max > 0 { FORMAT_WITH_OBJECTS } else { FORMAT });
        w.u64(self.rotation_period_ms).u64(self.destroy_wait_ms).u32(self.keys_max).u32(self.keys);
        if self.objects_max > 0 {
            w.u32(self.objects_max).u32(self.objects);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format = r.u16()?;
        let (rotation_period_ms, destroy_wait_ms, keys_max, keys) = (r.u64()?, r.u64()?, r.u32()?, r.u32()?);
        let (objects_max, objects) = if format == FORMAT_WITH_OBJECTS { (r.u32()?, r.u32()?) } else { (0, 0) };
        if format != FORMAT && objects_max == 0 {
            return Err(Malformed::Unknown);
        }
        Ok(TenantPolicy { rotation_period_ms, destroy_wait_ms, keys_max, keys, objects_max, objects })
    }
}
