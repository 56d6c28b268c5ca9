//! Measures a process's memory, and searches it as root.

use crate::error::{ErrorContext, Result};
use memchr::memmem;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// Bytes read at once.
const PIECE_BYTES: usize = 1 << 20;
const PAGE_BYTES: usize = 4_096;
static ZEROES: [u8; PIECE_BYTES] = [0; PIECE_BYTES];

/// Searches the writable memory of a process. Returns one list of addresses for each value in `wanted`.
pub fn find_values_in_process_memory(pid: u32, wanted: &[[u8; 32]]) -> Result<Vec<Vec<u64>>> {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).context("the process' maps")?;
    let memory = File::open(format!("/proc/{pid}/mem")).context("the process' memory: only root reads it")?;
    let (mut found, mut read) = (vec![Vec::new(); wanted.len()], 0);
    for (start, end) in maps.lines().filter_map(parse_writable_range) {
        read += search_range(&memory, (start, end), wanted, &mut found);
    }
    (read > 0).then_some(found).context("nothing of the process' memory could be read")
}

/// The address range in a line of `maps` ("7f00-7f10 rw-p ..."), if it is writable.
fn parse_writable_range(line: &str) -> Option<(u64, u64)> {
    let mut fields = line.split_whitespace();
    let (range, rights) = (fields.next()?, fields.next()?);
    let (start, end) = range.split_once('-')?;
    let range = (u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?);
    rights.starts_with("rw").then_some(range)
}

/// Returns how many bytes could be read.
fn search_range(memory: &File, (start, end): (u64, u64), wanted: &[[u8; 32]], found: &mut [Vec<u64>]) -> usize {
    // Pieces overlap, so a value that spans two pieces is found in the second.
    let (mut at, mut read, mut piece) = (start, 0, vec![0; PIECE_BYTES]);
    while at < end {
        let length = PIECE_BYTES.min((end - at) as usize);
        read += read_piece_zeroing_unreadable(memory, at, &mut piece[..length]);
        search_piece(&piece[..length], at, wanted, found);
        at += if length == PIECE_BYTES { (PIECE_BYTES - 31) as u64 } else { length as u64 };
    }
    read
}

/// Reads a piece. If that fails, reads it page by page, and fills unreadable pages with zeroes. Returns how many bytes
/// were read.
fn read_piece_zeroing_unreadable(memory: &File, at: u64, piece: &mut [u8]) -> usize {
    if memory.read_exact_at(piece, at).is_ok() {
        return piece.len();
    }
    let mut read = 0;
    for (number, page) in piece.chunks_mut(PAGE_BYTES).enumerate() {
        match memory.read_exact_at(page, at + (number * PAGE_BYTES) as u64) {
            Ok(()) => read += page.len(),
            Err(_) => page.fill(0),
        }
    }
    read
}

fn search_piece(piece: &[u8], base: u64, wanted: &[[u8; 32]], found: &mut [Vec<u64>]) {
    // Most of a node's address space was never used.
    if piece == &ZEROES[..piece.len()] {
        return;
    }

    for (one, places) in wanted.iter().zip(found) {
        places.extend(memmem::find_iter(piece, one).map(|at| base + at as u64));
    }
}

/// Resident memory of a process, in bytes (proc(5), `VmRSS` of `status`).
pub fn resident_bytes(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).context("memory")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("memory")?;
    let kib: u64 = line.trim().strip_suffix(" kB").context("memory")?.parse().context("memory")?;
    Ok(kib << 10)
}

/// Peak resident memory of a process, in KiB. `None` once it has exited.
pub fn peak_resident_kib(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    line.trim().strip_suffix(" kB")?.parse().ok()
}
