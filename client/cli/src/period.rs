//! Rotation periods and waits, as people type and read them.

use prost_types::Duration;
use serde::{Deserialize, Deserializer, de};

const UNITS: [(char, &str, i64); 4] =
    [('d', "day", 86_400), ('h', "hour", 3_600), ('m', "minute", 60), ('s', "second", 1)];

/// Reads `90` and `90d` as days, also `36h` and `5s`.
pub fn parse(text: &str) -> Result<Duration, String> {
    // Not `m`: people would mean months.
    let with_unit = UNITS
        .iter()
        .filter(|unit| unit.0 != 'm')
        .find_map(|(letter, _, seconds)| Some((text.strip_suffix(*letter)?, *seconds)));
    let (count, unit) = with_unit.unwrap_or((text, UNITS[0].2));
    let count: u32 = count.parse().map_err(|_| "write a number of days, such as 90, or hours, such as 36h")?;
    Ok(Duration { seconds: i64::from(count) * unit, nanos: 0 })
}

/// The same, and `never` as 0.
pub fn parse_or_never(text: &str) -> Result<Duration, String> {
    parse(if text == "never" { "0" } else { text })
}

/// In the largest unit that divides it: "90 days".
pub fn to_text(period: Duration) -> String {
    let (_, word, unit) = UNITS.into_iter().find(|(.., unit)| period.seconds % unit == 0).unwrap_or(UNITS[3]);
    format!("{} {word}{}", period.seconds / unit, if period.seconds == unit { "" } else { "s" })
}

/// Rounded up to a unit that people read at a glance.
pub fn to_rounded_text(period: Duration) -> String {
    let seconds = period.seconds.unsigned_abs() + u64::from(period.nanos > 0);
    let unit = match seconds {
        0..120 => 1,
        120..7_200 => 60,
        _ => 3_600,
    };
    to_text(from_ms(seconds.max(1).next_multiple_of(unit).saturating_mul(1_000)))
}

/// Reads `12` and `12h` as hours, also `30m` and `10s`.
pub fn parse_hours(text: &str) -> Result<Duration, String> {
    let with_unit = UNITS[1..].iter().find_map(|(letter, _, seconds)| Some((text.strip_suffix(*letter)?, *seconds)));
    let (count, unit) = with_unit.unwrap_or((text, UNITS[1].2));
    let count: u32 = count.parse().map_err(|_| "write a whole number of hours, such as 12, or minutes, such as 30m")?;
    Ok(Duration { seconds: i64::from(count) * unit, nanos: 0 })
}

pub fn to_seconds(period: Option<Duration>) -> Option<i64> {
    period.map(|period| period.seconds)
}

/// Whole seconds only, as people write them. 0 for none.
pub fn to_ms(period: Option<Duration>) -> u64 {
    period.map_or(0, |period| period.seconds.unsigned_abs().saturating_mul(1_000))
}

pub fn from_ms(ms: u64) -> Duration {
    Duration { seconds: (ms / 1_000).cast_signed(), nanos: 0 }
}

/// As [`parse`] reads it.
pub fn to_argument(ms: u64) -> String {
    match ms / 1_000 {
        seconds if seconds.is_multiple_of(86_400) => (seconds / 86_400).to_string(),
        seconds if seconds.is_multiple_of(3_600) => format!("{}h", seconds / 3_600),
        seconds => format!("{seconds}s"),
    }
}

/// As [`PeriodSetting`] reads it.
pub fn to_toml(ms: u64) -> toml::Value {
    let text = to_argument(ms);
    text.parse().map_or(toml::Value::String(text), toml::Value::Integer)
}

/// A period in a TOML file: a number of days, or a string for [`parse_or_never`].
#[derive(Clone, Copy)]
pub struct PeriodSetting {
    pub ms: u64,
}

impl<'de> Deserialize<'de> for PeriodSetting {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = match toml::Value::deserialize(from)? {
            toml::Value::String(text) => text,
            other => other.to_string(),
        };

        let invalid = |_| {
            de::Error::custom("this is not a period; write a number of days, such as 90, or hours, such as \"36h\"")
        };
        Ok(PeriodSetting { ms: to_ms(Some(parse_or_never(&text).map_err(invalid)?)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_alone_means_days() {
        let shown = ["90", "90d", "24h", "36h", "5s", "never"].map(|typed| to_text(parse_or_never(typed).unwrap()));
        assert_eq!(shown, ["90 days", "90 days", "1 day", "36 hours", "5 seconds", "0 days"]);
        assert!(["", "d", "-1", "1.5", "3m", "never", "99999999999"].iter().all(|typed| parse(typed).is_err()));
    }

    #[test]
    fn time_without_a_leader_is_typed_in_hours_and_shown_rounded_up() {
        let shown = ["12", "12h", "30m", "10s", "7201s"].map(|typed| to_rounded_text(parse_hours(typed).unwrap()));
        assert_eq!(shown, ["12 hours", "12 hours", "30 minutes", "10 seconds", "3 hours"]);
        assert!(["", "1d", "-1", "1.5"].iter().all(|typed| parse_hours(typed).is_err()));
    }
}
