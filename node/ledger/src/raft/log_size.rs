//! Tracks the size of the log. A running total for each entry makes it fast to find the longest suffix of the log that fits a bound.

use std::collections::VecDeque;

/// An amount of log, in entries and in bytes. When this type is used as a limit, a log must stay within both numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogExtent {
    pub entries: u64,
    pub bytes: u64,
}

/// The sizes of all entries from `first` on.
#[derive(Default)]
pub(crate) struct LogSize {
    first: u64,
    /// Total size of all entries before `first`, in bytes.
    before: u64,
    /// Total size up to and including each entry, in bytes.
    ends: VecDeque<u64>,
}

impl LogSize {
    /// An empty log. The next entry has the index `first`.
    pub fn starting_at(first: u64) -> LogSize {
        LogSize { first, ..LogSize::default() }
    }

    /// Adds an entry. If `index` does not directly follow the last index, all previous entries are dropped.
    pub fn push(&mut self, index: u64, bytes: usize) {
        if index != self.next_index() {
            *self = LogSize::starting_at(index);
        }
        self.ends.push_back(self.cumulative_bytes() + bytes as u64);
    }

    /// Removes the entries from `index` on.
    pub fn truncate_from(&mut self, index: u64) {
        self.ends.truncate(usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX));
    }

    /// Removes the entries before `index`.
    pub fn purge_before(&mut self, index: u64) {
        while self.first < index {
            let Some(end) = self.ends.pop_front() else {
                self.first = index;
                return;
            };
            self.first += 1;
            self.before = end;
        }
    }

    pub fn size(&self) -> LogExtent {
        LogExtent { entries: self.ends.len() as u64, bytes: self.cumulative_bytes() - self.before }
    }

    /// Returns the first index of the longest suffix of the log that fits `bound`.
    pub fn first_index_that_fits(&self, bound: LogExtent) -> u64 {
        let by_entries = self.next_index().saturating_sub(bound.entries);
        let over = self.cumulative_bytes().saturating_sub(bound.bytes);

        let starts_before = if self.before >= over { 0 } else { 1 + self.ends.partition_point(|end| *end < over) };
        let by_bytes = self.first + starts_before as u64;
        by_entries.max(by_bytes).clamp(self.first, self.next_index())
    }

    fn next_index(&self) -> u64 {
        self.first + self.ends.len() as u64
    }

    fn cumulative_bytes(&self) -> u64 {
        self.ends.back().copied().unwrap_or(self.before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_with_entry_sizes(sizes: &[usize]) -> LogSize {
        let mut log_size = LogSize::starting_at(10);
        sizes.iter().zip(10..).for_each(|(size, index)| log_size.push(index, *size));
        log_size
    }

    fn first_index_that_fits(log_size: &LogSize, entries: u64, bytes: u64) -> u64 {
        log_size.first_index_that_fits(LogExtent { entries, bytes })
    }

    #[test]
    fn finds_the_longest_log_suffix_within_a_bound() {
        let log = log_with_entry_sizes(&[100, 1, 50, 50]);
        assert_eq!(log.size(), LogExtent { entries: 4, bytes: 201 });
        assert_eq!([99, 4, 3, 1, 0].map(|entries| first_index_that_fits(&log, entries, 999)), [10, 10, 11, 13, 14]);
        assert_eq!(
            [201, 200, 101, 100, 99, 50, 49, 0].map(|b| first_index_that_fits(&log, 99, b)),
            [10, 11, 11, 12, 13, 13, 14, 14]
        );
        assert_eq!(first_index_that_fits(&log, 1, 100), 13, "whichever is reached first");
    }

    #[test]
    fn size_follows_truncations_and_purges() {
        let mut log = log_with_entry_sizes(&[5; 10]);
        log.purge_before(13);
        log.truncate_from(17);
        assert_eq!((log.first, log.size()), (13, LogExtent { entries: 4, bytes: 20 }));
        assert_eq!(
            (
                first_index_that_fits(&log, 99, 10),
                first_index_that_fits(&log, 99, 11),
                first_index_that_fits(&log, 99, 99)
            ),
            (15, 15, 13)
        );

        log.push(17, 7);
        assert_eq!(log.size().bytes, 27);

        log.purge_before(99);
        assert_eq!((log.first, log.size()), (99, LogExtent { entries: 0, bytes: 0 }));

        log.push(99, 1);
        log.truncate_from(0);
        assert_eq!(log.size().entries, 0);

        log.push(500, 3);
        assert_eq!(
            (log.first, log.size()),
            (500, LogExtent { entries: 1, bytes: 3 }),
            "a snapshot has skipped the entries in between"
        );
    }
}
