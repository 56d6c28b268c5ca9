//! Rotation periods and waits, as people type and read them.

use prost_types::Duration;
use serde::{Deserialize, Deserializer, de};

#[derive(Clone, Copy)]
struct PeriodUnit {
    letter: char,
    word: &'static str,
    seconds: i64,
}

const DAY: PeriodUnit = PeriodUnit { letter: 'd', word: "day", seconds: 86_400 };
const HOUR: PeriodUnit = PeriodUnit { letter: 'h', word: "hour", seconds: 3_600 };
const MINUTE: PeriodUnit = PeriodUnit { letter: 'm', word: "minute", seconds: 60 };
const SECOND: PeriodUnit = PeriodUnit { letter: 's', word: "second", seconds: 1 };

/// Parses a period in days (`90` or `90d`), hours (`36h`) or seconds (`5s`).
pub fn parse(text: &str) -> Result<Duration, String> {
    // Do not accept the unit `m` for minutes, because users would take it to mean months.
    parse_with_units(text, &[DAY, HOUR, SECOND], DAY)
        .ok_or_else(|| "write a number of days, such as 90, or hours, such as 36h".into())
}

/// Reads a number, followed by the letter of one of `units`. A number alone has the unit `default`.
fn parse_with_units(text: &str, units: &[PeriodUnit], default: PeriodUnit) -> Option<Duration> {
    let with_unit = units.iter().find_map(|unit| Some((text.strip_suffix(unit.letter)?, *unit)));
    let (count, unit) = with_unit.unwrap_or((text, default));

    let count: u32 = count.parse().ok()?;
    Some(Duration { seconds: i64::from(count) * unit.seconds, nanos: 0 })
}

/// Parses a period or the word `never`, which is read as 0.
pub fn parse_or_never(text: &str) -> Result<Duration, String> {
    parse(if text == "never" { "0" } else { text })
}

/// Formats the period in the largest unit that divides it evenly: "90 days".
pub fn to_text(period: Duration) -> String {
    let unit = [DAY, HOUR, MINUTE].into_iter().find(|unit| period.seconds % unit.seconds == 0).unwrap_or(SECOND);
    let count = period.seconds / unit.seconds;
    format!("{count} {}{}", unit.word, if count == 1 { "" } else { "s" })
}

/// Formats the period, rounded up to a unit that is easy to read.
pub fn to_rounded_text(period: Duration) -> String {
    let seconds = period.seconds.unsigned_abs() + u64::from(period.nanos > 0);
    let unit = match seconds {
        0..120 => 1,
        120..7_200 => 60,
        _ => 3_600,
    };
    to_text(from_ms(seconds.max(1).next_multiple_of(unit).saturating_mul(1_000)))
}

/// Parses a period in hours (`12` or `12h`), minutes (`30m`) or seconds (`10s`).
pub fn parse_hours(text: &str) -> Result<Duration, String> {
    parse_with_units(text, &[HOUR, MINUTE, SECOND], HOUR)
        .ok_or_else(|| "write a whole number of hours, such as 12, or minutes, such as 30m".into())
}

pub fn to_seconds(period: Option<Duration>) -> Option<i64> {
    period.map(|period| period.seconds)
}

/// Converts a period to milliseconds, or returns 0 for None. Fractions of a second are dropped, because users never enter them.
pub fn to_ms(period: Option<Duration>) -> u64 {
    period.map_or(0, |period| period.seconds.unsigned_abs().saturating_mul(1_000))
}

pub fn from_ms(ms: u64) -> Duration {
    Duration { seconds: (ms / 1_000).cast_signed(), nanos: 0 }
}

/// Formats the period in the form that [`parse`] accepts.
pub fn to_argument(ms: u64) -> String {
    match ms / 1_000 {
        seconds if seconds.is_multiple_of(86_400) => (seconds / 86_400).to_string(),
        seconds if seconds.is_multiple_of(3_600) => format!("{}h", seconds / 3_600),
        seconds => format!("{seconds}s"),
    }
}

/// Formats the period in the form that [`PeriodSetting`] accepts.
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
