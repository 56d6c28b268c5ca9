//! The day on which each version of a key was last used. It has a record of its own, so that writing it drops no key from a cache.

use super::VERSIONS_MAX;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::time::{DAY_MS, UnixMs};
use std::collections::BTreeMap;

const FORMAT: u16 = 1;

/// Days since 1970 in UTC, by version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LastUse(BTreeMap<u32, u32>);

impl LastUse {
    pub fn day_number(time: UnixMs) -> u32 {
        (time.0 / DAY_MS).try_into().unwrap_or(u32::MAX)
    }

    /// The start of the day on which this version was last used.
    pub fn last_used_day(&self, version: u32) -> Option<UnixMs> {
        self.0.get(&version).map(|day| UnixMs(u64::from(*day) * DAY_MS))
    }

    /// True if the record has changed. Above the limit, it forgets the version that was not used for longest.
    pub fn record_use(&mut self, version: u32, day: u32) -> bool {
        if self.0.get(&version).is_some_and(|known| *known >= day) {
            return false;
        }
        self.0.insert(version, day);
        if self.0.len() > VERSIONS_MAX
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, day)| **day)
        {
            self.0.remove(&oldest);
        }
        true
    }
}

impl Canonical for LastUse {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u32(u32::try_from(self.0.len()).expect("versions are bounded"));
        for (version, day) in &self.0 {
            w.u32(*version).u32(*day);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the last use of a key has an unknown format"));
        }
        (0..r.u32()?).map(|_| Ok((r.u32()?, r.u32()?))).collect::<Result<_, _>>().map(LastUse)
    }
}
