//! Reads `[raft]`, and derives its timeouts from the round-trip time.

use super::reader::ConfigReader;
use super::{CHUNK_BYTES, KEEP_BYTES, RaftSection};

pub(super) fn read_raft_section(r: &mut ConfigReader) -> Option<RaftSection> {
    let defaults = RaftSection::default();
    // 0 means that the round-trip time is not specified. A configuration may set the heartbeat and election timeouts directly
    // instead.
    let round_trip_ms = r.read_number("raft", "round_trip_ms", Some(0), 0..=1_000);
    let interval_ms = round_trip_ms.unwrap_or(0).max(defaults.heartbeat_ms);
    let scale = |default_ms: u64| Some(default_ms * interval_ms / defaults.heartbeat_ms);

    let heartbeat_ms = r.read_number("raft", "heartbeat_ms", scale(defaults.heartbeat_ms), 10..=10_000);
    let election_min_ms = r.read_number("raft", "election_min_ms", scale(defaults.election_min_ms), 20..=60_000);
    let election_max_ms = r.read_number("raft", "election_max_ms", scale(defaults.election_max_ms), 30..=120_000);
    let snapshot_entries = r.read_number("raft", "snapshot_entries", Some(defaults.snapshot_entries), 10..=10_000_000);
    let chunk_bytes = r.read_number("raft", "snapshot_chunk_bytes", Some(defaults.snapshot_chunk_bytes), CHUNK_BYTES);
    let keep_entries = r.read_number("raft", "keep_entries", Some(defaults.keep_entries), 0..=10_000_000);
    let keep_bytes = r.read_number("raft", "keep_bytes", Some(defaults.keep_bytes), KEEP_BYTES);
    let keep_entries_max = r.read_number("raft", "keep_entries_max", Some(defaults.keep_entries_max), 0..=10_000_000);
    let keep_bytes_max = r.read_number("raft", "keep_bytes_max", Some(defaults.keep_bytes_max), KEEP_BYTES);
    let raft = RaftSection {
        heartbeat_ms: heartbeat_ms?,
        election_min_ms: election_min_ms?,
        election_max_ms: election_max_ms?,
        snapshot_entries: snapshot_entries?,
        snapshot_chunk_bytes: chunk_bytes?,
        keep_entries: keep_entries?,
        keep_bytes: keep_bytes?,
        keep_entries_max: keep_entries_max?,
        keep_bytes_max: keep_bytes_max?,
    };
    if raft.heartbeat_ms < round_trip_ms? {
        let message = "must be at least round_trip_ms, or no leader can be elected; remove heartbeat_ms, election_min_ms and \
                       election_max_ms, which then become 1, 3 and 6 times round_trip_ms";
        r.reject_value("raft", "heartbeat_ms", message);
        return None;
    }
    if raft.election_min_ms < 2 * raft.heartbeat_ms {
        r.reject_value(
            "raft",
            "election_min_ms",
            "must be at least twice heartbeat_ms, or one lost heartbeat starts an election",
        );
        return None;
    }
    if raft.election_max_ms < raft.election_min_ms + raft.election_min_ms / 4 {
        let message = "must be at least a quarter more than election_min_ms, or elections can fail again and again";
        r.reject_value("raft", "election_max_ms", message);
        return None;
    }
    if raft.keep_entries_max < raft.keep_entries {
        r.reject_value("raft", "keep_entries_max", "must be at least keep_entries");
        return None;
    }
    if raft.keep_bytes_max < raft.keep_bytes {
        r.reject_value("raft", "keep_bytes_max", "must be at least keep_bytes");
        return None;
    }
    Some(raft)
}
