//! Time as a value. This crate never reads a clock.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use std::fmt;

/// Milliseconds since 1970-01-01T00:00:00Z.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMs(pub u64);

impl UnixMs {
    /// Stops at the largest value instead of overflowing.
    pub fn plus_ms(self, ms: u64) -> Self {
        UnixMs(self.0.saturating_add(ms))
    }

    /// Returns the milliseconds since `earlier`, or 0 if `earlier` is not before this time.
    pub fn ms_since(self, earlier: UnixMs) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl Canonical for UnixMs {
    fn write(&self, w: &mut Writer) {
        w.u64(self.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(UnixMs(r.u64()?))
    }
}

impl fmt::Display for UnixMs {
    /// RFC 3339 in UTC, with milliseconds.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, day) = date_from_days_since_1970(self.0 / 86_400_000);
        let ms = self.0 % 86_400_000;
        let hour = ms / 3_600_000;
        let minute = ms / 60_000 % 60;
        let second = ms / 1_000 % 60;

        // Format the digits by hand for speed. An audit log export prints two timestamps per record, and the standard zero-padded
        // formatting took a quarter of the export's formatting time.
        let mut text = *b"0000-00-00T00:00:00.000Z";
        let fields = [
            (year, 0..4),
            (month, 5..7),
            (day, 8..10),
            (hour, 11..13),
            (minute, 14..16),
            (second, 17..19),
            (ms, 20..23),
        ];
        for (mut value, digits) in fields {
            for digit in text[digits].iter_mut().rev() {
                *digit = b'0' + (value % 10) as u8;
                value /= 10;
            }
        }

        if year >= 10_000 {
            write!(f, "{}", year / 10_000)?;
        }
        f.write_str(str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

/// Year, month and day from the number of days since 1970-01-01 (proleptic Gregorian calendar, years counted from March).
fn date_from_days_since_1970(days: u64) -> (u64, u64, u64) {
    // An era has 400 years. Years begin on 1 March here, so that a leap day is the last day of its year.
    const DAYS_PER_ERA: u64 = 146_097;
    const DAYS_BEFORE_1970: u64 = 719_468;

    let days = days + DAYS_BEFORE_1970;
    let era = days / DAYS_PER_ERA;
    let day_of_era = days % DAYS_PER_ERA;
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let months_since_march = (5 * day_of_year + 2) / 153;

    let day = day_of_year - (153 * months_since_march + 2) / 5 + 1;
    let month = if months_since_march < 10 { months_since_march + 3 } else { months_since_march - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    (year, month, day)
}

pub const DAY_MS: u64 = 86_400_000;

/// A disk counts as slow if its syncs take longer than this. The alert ClavigerDiskSlow has the same limit.
pub const SLOW_SYNC: std::time::Duration = std::time::Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_dates_as_rfc_3339_does() {
        assert_eq!(UnixMs(253_402_300_800_007).to_string(), "10000-01-01T00:00:00.007Z");
        assert_eq!(UnixMs(0).to_string(), "1970-01-01T00:00:00.000Z");
        assert_eq!(UnixMs(951_782_400_123).to_string(), "2000-02-29T00:00:00.123Z");
        assert_eq!(UnixMs(4_107_542_399_999).to_string(), "2100-02-28T23:59:59.999Z");
    }
}
