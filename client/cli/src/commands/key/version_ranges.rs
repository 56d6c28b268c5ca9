//! A choice of key versions on the command line, such as `3`, `1-5` or `1-3,7`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

#[derive(Clone, Debug)]
pub struct VersionRanges(Vec<RangeInclusive<u32>>);

impl VersionRanges {
    pub fn from_ascending(numbers: &[u32]) -> VersionRanges {
        let runs = numbers.chunk_by(|a, b| a.checked_add(1) == Some(*b));
        VersionRanges(runs.map(|run| run[0]..=run[run.len() - 1]).collect())
    }

    pub fn contains(&self, number: u32) -> bool {
        self.0.iter().any(|range| range.contains(&number))
    }

    pub fn highest(&self) -> u32 {
        self.0.iter().map(|range| *range.end()).max().unwrap_or_default()
    }

    pub fn as_single(&self) -> Option<u32> {
        match &self.0[..] {
            [only] if only.start() == only.end() => Some(*only.start()),
            _ => None,
        }
    }
}

impl FromStr for VersionRanges {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse_range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let range = first.parse().ok()?..=last.parse().ok()?;
            (*range.start() > 0 && !range.is_empty()).then_some(range)
        };
        let ranges: Option<Vec<_>> = text.split(',').map(parse_range).collect();
        ranges.map(VersionRanges).ok_or("versions start at 1; write one as 3, a range as 1-5, or several as 1-3,7")
    }
}

impl fmt::Display for VersionRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format_range = |range: &RangeInclusive<u32>| match range.start() == range.end() {
            true => range.start().to_string(),
            false => format!("{}-{}", range.start(), range.end()),
        };
        f.write_str(&self.0.iter().map(format_range).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_ranges_select_the_same_versions() {
        let text = VersionRanges::from_ascending(&[1, 2, 3, 7]).to_string();
        assert_eq!(text, "1-3,7");

        let ranges: VersionRanges = text.parse().unwrap();
        assert_eq!(Vec::from_iter((0..9).filter(|number| ranges.contains(*number))), [1, 2, 3, 7]);
    }

    #[test]
    fn refuses_empty_open_and_falling_ranges() {
        for text in ["", "0", "0-2", "3-1", "1-", "-2", "1,", "1-2-3", "4294967296"] {
            assert!(text.parse::<VersionRanges>().is_err(), "{text}");
        }
    }
}
