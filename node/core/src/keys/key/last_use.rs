//! The day on which each version of a key was last used. It is a separate record, so that updating it does not evict the key from
//! caches.

use super::VERSIONS_MAX;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::time::{DAY_MS, UnixMs};
use std::collections::BTreeMap;

const FORMAT: u16 = 1;
/// Adds the old signatures. This format is written only if an old signature was recorded.
const FORMAT_WITH_OLD_SIGNATURES: u16 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UseKind {
    Any,
    /// A signature or a MAC made with a version older than the primary version. A caller that asks for an older version keeps using that
    /// version after the key is rotated.
    OldSignature,
}

/// Maps a version number to a day, counted since 1970 in UTC.
type DaysByVersion = BTreeMap<u32, u32>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LastUse {
    any: DaysByVersion,
    old_signatures: DaysByVersion,
}

impl LastUse {
    pub fn day_number(time: UnixMs) -> u32 {
        (time.0 / DAY_MS).try_into().unwrap_or(u32::MAX)
    }

    /// The start of the day on which this version was last used in this way.
    pub fn last_used_day(&self, version: u32, kind: UseKind) -> Option<UnixMs> {
        let days = match kind {
            UseKind::Any => &self.any,
            UseKind::OldSignature => &self.old_signatures,
        };
        days.get(&version).map(|day| UnixMs(u64::from(*day) * DAY_MS))
    }

    /// Returns true if the record has changed. If the record exceeds its limit, the least recently used version is dropped.
    pub fn record_use(&mut self, version: u32, kind: UseKind, day: u32) -> bool {
        let days = match kind {
            UseKind::Any => &mut self.any,
            UseKind::OldSignature => &mut self.old_signatures,
        };
        if days.get(&version).is_some_and(|known| *known >= day) {
            return false;
        }

        days.insert(version, day);
        if days.len() > VERSIONS_MAX
            && let Some((&oldest, _)) = days.iter().min_by_key(|(_, day)| **day)
        {
            days.remove(&oldest);
        }
        true
    }
}

impl Canonical for LastUse {
    fn write(&self, w: &mut Writer) {
        let format = if self.old_signatures.is_empty() { FORMAT } else { FORMAT_WITH_OLD_SIGNATURES };
        w.u16(format);
        write_days(&self.any, w);
        if format == FORMAT_WITH_OLD_SIGNATURES {
            write_days(&self.old_signatures, w);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match r.u16()? {
            FORMAT => Ok(LastUse { any: read_days(r)?, old_signatures: DaysByVersion::new() }),
            FORMAT_WITH_OLD_SIGNATURES => Ok(LastUse { any: read_days(r)?, old_signatures: read_days(r)? }),
            _ => Err(Malformed::Unknown("the last use record of a key has an unknown format")),
        }
    }
}

fn write_days(days: &DaysByVersion, w: &mut Writer) {
    w.u32(u32::try_from(days.len()).expect("versions are bounded"));
    for (version, day) in days {
        w.u32(*version).u32(*day);
    }
}

fn read_days(r: &mut Reader<'_>) -> Result<DaysByVersion, Malformed> {
    (0..r.u32()?).map(|_| Ok((r.u32()?, r.u32()?))).collect()
}
