//! Rebuilds full audit records from the short form in which a node sends a record that repeats an earlier one.

use crate::error::Error;
use claviger_proto::v1;
use prost_types::Timestamp;
use std::collections::VecDeque;

/// The records that one call of a search has found, sorted by number.
#[derive(Default)]
pub struct AuditMatches {
    full: Vec<v1::AuditPage>,
    /// The position in `full` of the first record that was not returned yet.
    next_full: usize,
    repeats: VecDeque<Repeat>,
}

struct Repeat {
    /// The position in `full` of the record that this one repeats.
    like: usize,
    number: u64,
    time: Timestamp,
    count: u64,
    revision: u64,
    request_id: String,
}

impl AuditMatches {
    pub(crate) fn with_repeats(full: Vec<v1::AuditPage>, lists: Vec<v1::AuditRepeats>) -> Result<AuditMatches, Error> {
        let mut repeats = VecDeque::with_capacity(lists.iter().map(|list| list.like.len()).sum());

        for v1::AuditRepeats { like, numbers, times_ms, counts, revisions, request_ids } in lists {
            let lengths = [numbers.len(), times_ms.len(), counts.len(), revisions.len(), request_ids.len()];
            if lengths != [like.len(); 5] || like.iter().any(|like| *like as usize >= full.len()) {
                return Err(Error::Broken { message: "its list of repeated audit records is malformed".into() });
            }

            repeats.extend(request_ids.into_iter().enumerate().map(|(at, request_id)| Repeat {
                like: like[at] as usize,
                number: numbers[at],
                time: to_timestamp(times_ms[at]),
                count: counts[at],
                revision: revisions[at],
                request_id,
            }));
        }

        Ok(AuditMatches { full, next_full: 0, repeats })
    }
}

fn to_timestamp(time_ms: u64) -> Timestamp {
    Timestamp { seconds: (time_ms / 1_000).cast_signed(), nanos: (time_ms % 1_000) as i32 * 1_000_000 }
}

impl From<Vec<v1::AuditPage>> for AuditMatches {
    fn from(full: Vec<v1::AuditPage>) -> AuditMatches {
        AuditMatches { full, ..AuditMatches::default() }
    }
}

impl Iterator for AuditMatches {
    type Item = v1::AuditPage;

    fn next(&mut self) -> Option<v1::AuditPage> {
        let full_number = self.full.get(self.next_full).map(|record| record.number);
        let is_repeat_next =
            self.repeats.front().is_some_and(|repeat| full_number.is_none_or(|number| repeat.number < number));
        if is_repeat_next {
            let Repeat { like, number, time, count, revision, request_id } = self.repeats.pop_front()?;
            return Some(v1::AuditPage {
                number,
                time: Some(time),
                count,
                revision,
                request_id,
                ..self.full[like].clone()
            });
        }

        let record = self.full.get_mut(self.next_full)?;
        self.next_full += 1;
        // Clone the record if repeats remain, because a later repeat may be rebuilt from this record.
        Some(if self.repeats.is_empty() { std::mem::take(record) } else { record.clone() })
    }
}
