//! Reads the log entries that the state machine has not applied yet.

use super::StoredMembership;
use super::log::RaftLog;
use super::store::to_voter_sets;
use crate::machine::UnappliedEntry;
use openraft::entry::EntryPayload;

/// The entries after `applied_index`, up to the first one that cannot be read.
pub(crate) fn read_unapplied_entries(log: &RaftLog, applied_index: u64) -> Vec<UnappliedEntry> {
    let mut next = applied_index + 1;
    let end = log.last_log_id().map_or(0, |last| last.index + 1);
    let mut found = Vec::new();

    while next < end {
        let entries = log.read_entries_up_to_byte_limit(next, end).unwrap_or_default();
        if entries.first().is_none_or(|first| first.log_id.index != next) {
            break;
        }

        for entry in entries {
            next = entry.log_id.index + 1;
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(proposal) => found.push(UnappliedEntry::Batch(entry.log_id.index, proposal.0)),
                EntryPayload::Membership(membership) => {
                    let voter_sets = to_voter_sets(&StoredMembership::new(Some(entry.log_id), membership));
                    found.push(UnappliedEntry::Membership(voter_sets));
                }
            }
        }
    }

    found
}
