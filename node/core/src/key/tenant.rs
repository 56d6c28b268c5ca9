//! The policy of a tenant: defaults for its keys, and its quota.

use crate::codec::{Canonical, Malformed, Reader, Writer};

/// The highest quota. Setting one counts the tenant's keys in one step.
pub const KEYS_MAX: u32 = 100_000;
const FORMAT: u16 = 1;

/// 0 means "not set" in every field. A tenant without a record has none set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TenantPolicy {
    /// For new AES keys.
    pub rotation_period_ms: u64,
    /// The default for new keys, and the minimum for all.
    pub destroy_wait_ms: u64,
    pub keys_max: u32,
    /// Counted only while `keys_max` is set: the count lets only one key of the tenant be created at a time.
    pub keys: u32,
}

impl Canonical for TenantPolicy {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u64(self.rotation_period_ms).u64(self.destroy_wait_ms).u32(self.keys_max).u32(self.keys);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        Ok(TenantPolicy { rotation_period_ms: r.u64()?, destroy_wait_ms: r.u64()?, keys_max: r.u32()?, keys: r.u32()? })
    }
}
