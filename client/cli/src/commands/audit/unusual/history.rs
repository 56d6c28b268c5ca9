//! Turns audit records into counts. It counts each record once, and notices records that are missing.

use crate::display::{audit_record_subjects, is_refusal_outcome, to_unix_ms};
use claviger_client::v1;
use claviger_core::policy::{AuditCategory, Operation};
use claviger_core::time::UnixMs;
use claviger_unusual::{Hour, Usage, UsageEvent};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const HOUR_MS: u64 = 3_600_000;

pub fn to_hour(time: UnixMs) -> Hour {
    // Cap the hour at a quarter of the type's range (still 120,000 years), so that adding days cannot overflow.
    (time.0 / HOUR_MS).min(u64::from(Hour::MAX / 4)) as Hour
}

pub fn hour_start(hour: Hour) -> UnixMs {
    UnixMs(u64::from(hour) * HOUR_MS)
}

#[derive(Default, Serialize, Deserialize)]
pub struct UsageHistory {
    pub usage: Usage,
    /// The hour of the newest record.
    pub newest: Hour,
    /// For each node, the ranges of record numbers that were counted, as a map from first to last number.
    counted: BTreeMap<u64, BTreeMap<u64, u64>>,
}

impl UsageHistory {
    pub fn add_record(&mut self, record: &v1::AuditPage) {
        if self.mark_if_new(record.node, record.number) {
            self.add_merged_record(record);
        }
    }

    /// Counts a merged record, which may stand for several records of the same hour. This method cannot detect gaps or duplicates.
    pub fn add_merged_record(&mut self, record: &v1::AuditPage) {
        let hour = to_hour(to_unix_ms(record.time.as_ref()));
        let caller = &record.caller;
        let [subject, _] = &audit_record_subjects(record);
        let gives_rights =
            matches!(Operation::from_name(&record.operation), Some(Operation::SetRole | Operation::AddGrants));

        let event = match record.outcome.as_str() {
            // Ignore refused handshakes: anyone who can reach the port can cause them.
            _ if record.operation.is_empty() && record.key_hash.is_empty() => UsageEvent::Other,
            outcome if is_refusal_outcome(outcome) => UsageEvent::Refused { caller, calls: record.count },
            "ok" if subject.is_empty() => UsageEvent::Other,
            "ok" => match AuditCategory::of_name(&record.operation) {
                AuditCategory::Decryption => UsageEvent::Used { caller, key: subject, decryptions: record.count },
                AuditCategory::Encryption => UsageEvent::Used { caller, key: subject, decryptions: 0 },
                AuditCategory::Signing => UsageEvent::Signed { caller, key: subject, signatures: record.count },
                AuditCategory::KeyCreation => UsageEvent::KeyCreated { key: subject },
                AuditCategory::RoleChange | AuditCategory::GrantChange if gives_rights => {
                    UsageEvent::RightsChanged { identity: subject }
                }
                AuditCategory::RoleChange
                | AuditCategory::GrantChange
                | AuditCategory::CredentialChange
                | AuditCategory::SecurityKeyChange
                | AuditCategory::Other => UsageEvent::Other,
            },
            _ => UsageEvent::Other,
        };

        self.usage.record_event(hour, event);
        self.newest = self.newest.max(hour);
    }

    /// Marks the record number as counted. Returns false if it was already counted.
    fn mark_if_new(&mut self, node: u64, number: u64) -> bool {
        let runs = self.counted.entry(node).or_default();
        let before = runs.range(..=number).next_back().map(|(first, last)| (*first, *last));
        if before.is_some_and(|(_, last)| number <= last) {
            return false;
        }

        let first = before.filter(|(_, last)| last + 1 == number).map_or(number, |(first, _)| first);
        let last = number.checked_add(1).and_then(|next| runs.remove(&next)).unwrap_or(number);
        runs.insert(first, last);
        true
    }

    pub fn nodes(&self) -> impl Iterator<Item = &u64> {
        self.counted.keys()
    }

    /// Describes the gaps in the numbers of the counted records, if there are any. Then forgets the gaps, so that each is reported
    /// only once.
    pub fn take_gap_description(&mut self) -> Option<String> {
        let mut gaps = Vec::new();
        for (node, runs) in &mut self.counted {
            gaps.extend(runs.values().zip(runs.keys().skip(1)).map(|(last, next)| (*node, last + 1, next - 1)));
            *runs = runs.keys().next().copied().zip(runs.values().next_back().copied()).into_iter().collect();
        }

        let (node, first, last) = gaps.first()?;
        let more = if gaps.len() > 1 { format!(" (the first of {} gaps)", gaps.len()) } else { String::new() };
        if first == last {
            Some(format!("record {first} of node {node} is missing{more}"))
        } else {
            Some(format!("records {first} to {last} of node {node} are missing{more}"))
        }
    }
}
