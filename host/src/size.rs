//! Parses sizes in settings. Deployment plans and nodes share this parser, so that they accept the same syntax.

/// Parses a size such as `7GiB`, `10Gi` or `500MB` into a number of bytes.
pub fn parse_size(text: &str) -> Option<u64> {
    let digits_end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, unit) = text.split_at(digits_end);

    let unit_bytes: u64 = match unit.trim_start() {
        "" => 1,
        "KiB" | "Ki" => 1 << 10,
        "MiB" | "Mi" => 1 << 20,
        "GiB" | "Gi" => 1 << 30,
        "TiB" | "Ti" => 1 << 40,
        "kB" => 1_000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        "TB" => 1_000_000_000_000,
        _ => return None,
    };
    unit_bytes.checked_mul(digits.parse().ok()?)
}
