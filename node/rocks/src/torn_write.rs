//! Distinguishes a torn write, caused by a power cut, from other damage. Each write is synced before the next begins, so a torn write
//! is always the last write in the write-ahead log.

use std::{fs, io, path::Path};

/// Size of a fragment's header in RocksDB's log (`db/log_format.h`). The header holds the checksum, the length and the type.
const HEADER_BYTES: usize = 7;
/// Offset of the length.
const LENGTH_AT: usize = 4;
/// Offset of the type. The checksum covers the bytes from here on.
const TYPE_AT: usize = 6;
/// The fragment types that begin a write. Type 1 holds a complete write, and type 2 is the first of several fragments.
const FIRST_FRAGMENT_TYPES: [u8; 2] = [1, 2];
/// A write begins with the sequence number of its first change (8 bytes), followed by the count of its changes (4 bytes).
const WRITE_BYTES: usize = 12;
/// Upper limit for the number of changes in the logs.
const CHANGES_MAX: u64 = 1 << 24;

/// Returns true if no write follows the torn write in the database's logs. `last` is the sequence number of the last change before
/// the torn write.
pub(crate) fn wal_has_no_write_after_torn_one(tables: &Path, last: u64) -> io::Result<bool> {
    for entry in fs::read_dir(tables)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == "log") && contains_later_write(&fs::read(path)?, last) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns true if `log` contains a write after the torn write. `last` is the sequence number of the last change before the torn
/// write. The search tries every offset, because a damaged fragment's length field may be damaged too. Stored data can look like a
/// fragment, but only a real fragment has a valid checksum.
fn contains_later_write(log: &[u8], last: u64) -> bool {
    let later = last + 2..last + CHANGES_MAX;
    let counts = 1..CHANGES_MAX;
    let begins = |bytes: &[u8]| {
        let (first, count) = bytes[HEADER_BYTES..].split_at(size_of::<u64>());
        FIRST_FRAGMENT_TYPES.contains(&bytes[TYPE_AT])
            && later.contains(&decode_little_endian(first))
            && counts.contains(&decode_little_endian(count))
    };

    let mut starts = log.windows(HEADER_BYTES + WRITE_BYTES).enumerate();
    starts.any(|(at, bytes)| begins(bytes) && starts_with_valid_fragment(&log[at..]))
}

/// True if `log` begins with a fragment whose checksum is valid.
fn starts_with_valid_fragment(log: &[u8]) -> bool {
    let length = decode_little_endian(&log[LENGTH_AT..TYPE_AT]) as usize;
    let covered = log.get(TYPE_AT..HEADER_BYTES + length);
    covered.is_some_and(|covered| decode_little_endian(&log[..LENGTH_AT]) == u64::from(mask_crc(crc32c(covered))))
}

/// Decodes a little-endian number.
fn decode_little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Masks a checksum in the same way as RocksDB does before storing it (`util/crc32c.h`).
fn mask_crc(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}

/// Computes CRC-32C bit by bit. A lookup table is not worth it for a few fragments.
fn crc32c(bytes: &[u8]) -> u32 {
    let step = |crc: u32, _| if crc & 1 == 1 { crc >> 1 ^ 0x82f6_3b78 } else { crc >> 1 };
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc32c_matches_the_standard_check_value() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
    }
}
