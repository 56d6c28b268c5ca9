//! Distinguishes a write that a power cut has torn from other damage. Each write is synced before the next begins, so a
//! torn write is the last one in the write-ahead log.

use std::{fs, io, path::Path};

/// Bytes before the content of a fragment in RocksDB's log (`db/log_format.h`): checksum, length, type.
const HEADER_BYTES: usize = 7;
/// Offset of the length.
const LENGTH_AT: usize = 4;
/// Offset of the type. The checksum covers the bytes from here on.
const TYPE_AT: usize = 6;
/// Types of fragments that begin a write: a complete one, and the first of several.
const FIRST_FRAGMENT_TYPES: [u8; 2] = [1, 2];
/// A write begins with the number of its first change (8 bytes) and the number of changes (4 bytes).
const WRITE_BYTES: usize = 12;
/// Upper limit for the number of changes in the logs.
const CHANGES_MAX: u64 = 1 << 24;

/// True if the torn write is the last write in the database's logs. The torn write is the write that follows change number `last`.
pub(crate) fn wal_has_no_write_after_torn_one(tables: &Path, last: u64) -> io::Result<bool> {
    for entry in fs::read_dir(tables)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == "log") && contains_later_write(&fs::read(path)?, last) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// True if `log` contains a write after the torn write, which is the write that follows change number `last`. Tries every offset,
/// because the length of a damaged fragment may be damaged too. Stored data can look like a fragment, but only a real fragment has a
/// valid checksum.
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

/// The form in which RocksDB stores a checksum (`util/crc32c.h`).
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
