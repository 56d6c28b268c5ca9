//! Reads the caller's timeout from the gRPC headers.

use std::time::Duration;
use tonic::metadata::MetadataMap;

/// Parses the header `grpc-timeout`, which has up to eight digits and a unit. Returns None if the header is missing or malformed.
pub(super) fn from_metadata(metadata: &MetadataMap) -> Option<Duration> {
    let header = metadata.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = header.split_at_checked(header.len().checked_sub(1)?)?;
    let number: u64 = digits.parse().ok().filter(|_| digits.len() <= 8)?;

    match unit {
        "H" => Some(Duration::from_secs(number * 3_600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeout_is_parsed_in_every_unit_and_ignored_if_malformed() {
        let parse = |header: &'static str| {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", header.parse().unwrap());
            super::from_metadata(&metadata)
        };
        let units = ["2H", "3M", "4S", "99999999m", "3300000u", "7n"];
        let expected_nanos = [7_200_000_000_000, 180_000_000_000, 4_000_000_000, 99_999_999_000_000, 3_300_000_000, 7];
        assert_eq!(units.map(parse), expected_nanos.map(|nanos| Some(Duration::from_nanos(nanos))));
        assert_eq!(["", "S", "5", "5s", "-5S", "100000000S"].map(parse), [None; 6]);
        assert_eq!(super::from_metadata(&MetadataMap::new()), None);
        let mut request = tonic::Request::new(());
        request.set_timeout(Duration::from_millis(3_433));
        assert_eq!(super::from_metadata(request.metadata()), Some(Duration::from_millis(3_433)), "as tonic writes it");
    }
}
