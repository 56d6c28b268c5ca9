//! `claviger audit search --by`: counts the calls of each caller, key or address.

use super::record_format::csv_row;
use crate::display::{audit_record_subjects, is_refusal_outcome, to_unix_ms};
use crate::output::format_table;
use crate::output_format::OutputFormat;
use clap::ValueEnum;
use claviger_client::v1;
use claviger_core::audit::OutcomeCode;
use claviger_core::time::UnixMs;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CountBy {
    Caller,
    Key,
    Address,
}

pub struct CallCounts {
    by: CountBy,
    /// The counts by caller, key or address. Records that lack this field are counted under the empty name.
    by_name: BTreeMap<String, CallCount>,
}

#[derive(Default)]
struct CallCount {
    calls: u64,
    refused: u64,
    last_time: UnixMs,
    /// When the caller's certificate expires, from the last record that has this field.
    certificate_expire_time: Option<UnixMs>,
}

impl CallCounts {
    pub fn new(by: CountBy) -> CallCounts {
        CallCounts { by, by_name: BTreeMap::new() }
    }

    /// Counts one record. Records must be added in chronological order.
    pub fn add_record(&mut self, record: &v1::AuditPage) {
        // Skip a removal record: its `count` is the number of removed records, not of calls.
        if record.outcome == OutcomeCode::Removed.to_string() {
            return;
        }

        let name = match (self.by, audit_record_subjects(record)) {
            (CountBy::Caller, _) => record.caller.clone(),
            (CountBy::Address, _) => record.address.clone(),
            (CountBy::Key, [subject, _]) if subject.starts_with("tenants/") || subject.starts_with('#') => subject,
            (CountBy::Key, _) => String::new(),
        };

        let count = self.by_name.entry(name).or_default();
        count.calls += record.count;
        count.refused += if is_refusal_outcome(&record.outcome) { record.count } else { 0 };
        count.last_time = to_unix_ms(record.time.as_ref());
        let expires = record.certificate_expire_time.map(|time| to_unix_ms(Some(&time)));
        count.certificate_expire_time = expires.or(count.certificate_expire_time);
    }

    pub fn total_calls(&self) -> u64 {
        self.by_name.values().map(|count| count.calls).sum()
    }

    /// Formats one line per name, sorted by the number of calls, highest first.
    pub fn format(&self, format: OutputFormat) -> String {
        let columns: &[&str] = match self.by {
            CountBy::Caller => &["caller", "calls", "refused", "last_time", "certificate_expire_time"],
            CountBy::Key => &["key", "calls", "refused", "last_time"],
            CountBy::Address => &["address", "calls", "refused", "last_time"],
        };

        let mut counts: Vec<_> = self.by_name.iter().collect();
        counts.sort_by_key(|(_, count)| Reverse(count.calls));
        let rows = counts.into_iter().map(|(name, count)| {
            let expires = count.certificate_expire_time.map(|time| time.to_string());
            let cells = [
                json!(name),
                json!(count.calls),
                json!(count.refused),
                json!(count.last_time.to_string()),
                json!(expires),
            ];
            columns.iter().copied().zip(cells)
        });

        let text = |(_, cell): (&str, Value), empty: &str| match cell {
            Value::String(text) if !text.is_empty() => text,
            Value::Number(number) => number.to_string(),
            _ => empty.to_owned(),
        };

        match format {
            OutputFormat::Json => rows.map(|row| format!("{}\n", Value::from_iter(row))).collect(),
            OutputFormat::Csv => {
                let rows = rows.map(|row| csv_row(&row.map(|cell| text(cell, "")).collect::<Vec<_>>()));
                [columns.join(",")].into_iter().chain(rows).map(|line| line + "\r\n").collect()
            }
            OutputFormat::Table => {
                let rows: Vec<Vec<String>> = rows.map(|row| row.map(|cell| text(cell, "-")).collect()).collect();
                format_table(columns, &rows) + "\n"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::display::to_timestamp;

    #[test]
    fn counts_are_sums_with_the_certificate_last_seen() {
        let record = |caller: &str, outcome: &str, count, expires: Option<u64>| v1::AuditPage {
            caller: caller.into(),
            outcome: outcome.into(),
            count,
            resource_name: if caller == "a" { "tenants/t/keys/k" } else { "spiffe://x/y" }.into(),
            certificate_expire_time: expires.map(|ms| to_timestamp(UnixMs(ms))),
            ..Default::default()
        };
        let records = [
            record("=b", "ok", 3, None),
            record("a", "ok", 5, Some(9_000)),
            record("a", "denied", 2, Some(4_000)),
            record("a", "no_quorum", 1, None),
            record("", "removed", 900, None),
        ];
        let format = |by, format| {
            let mut counts = CallCounts::new(by);
            records.iter().for_each(|record| counts.add_record(record));
            counts.format(format).replace("1970-01-01T00:00:", "")
        };
        assert_eq!(
            format(CountBy::Caller, OutputFormat::Csv),
            "caller,calls,refused,last_time,certificate_expire_time\r\na,8,2,00.000Z,04.000Z\r\n'=b,3,0,00.000Z,\r\n"
        );
        let by_key = format(CountBy::Key, OutputFormat::Json);
        let by_key: Vec<Value> = by_key.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(by_key[0], json!({ "key": "tenants/t/keys/k", "calls": 8, "refused": 2, "last_time": "00.000Z" }));
        assert_eq!((by_key.len(), &by_key[1]["key"]), (2, &json!("")));
    }
}
