//! Rotation periods and waits, as people type and read them.

use prost_types::Duration;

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
    let count: u32 = count.parse().map_err(|_| "wanted a number of days, such as 90, or of hours, such as 36h")?;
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

pub fn to_seconds(period: Option<Duration>) -> Option<i64> {
    period.map(|period| period.seconds)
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
}
