//! Estimates which caller writes most of the audit log. It samples the newest records, so it adds no cost to calls.

use super::AuditLog;
use claviger_core::spiffe::SpiffeId;
use std::collections::BTreeMap;

const TRACKED_CALLERS_MAX: usize = 256;

/// Record counts that decay with a half-life of one day.
#[derive(Default)]
pub(crate) struct CallerVolumes {
    by_caller: BTreeMap<SpiffeId, f64>,
    /// Includes records without a caller.
    total: f64,
    /// None before the first sample.
    last_number: Option<u64>,
    last_day: f64,
}

impl CallerVolumes {
    /// Uses the new records that are still in memory as a sample of all records since the last call. `day` is in boottime.
    pub fn sample(&mut self, log: &AuditLog, day: f64) {
        let records = log.in_memory_records_from(self.last_number.map_or(0, |number| number + 1));
        let Some(newest) = records.last() else { return };
        let new_records = self.last_number.map_or(records.len() as u64, |last| newest.number - last) as f64;

        // Apply at most one day of decay. Otherwise, after a long idle period, a few status calls would outweigh all earlier calls.
        let decay = 0.5_f64.powf((day - self.last_day).min(1.0));
        self.by_caller.values_mut().for_each(|count| *count *= decay);
        self.total = self.total * decay + new_records;
        self.last_number = Some(newest.number);
        self.last_day = day;

        for caller in records.iter().filter_map(|record| record.caller.clone()) {
            *self.by_caller.entry(caller).or_default() += new_records / records.len() as f64;
        }

        if self.by_caller.len() > TRACKED_CALLERS_MAX {
            let mut callers = Vec::from_iter(std::mem::take(&mut self.by_caller));
            callers.sort_by(|a, b| b.1.total_cmp(&a.1));
            // Keep only the top half of the callers, so that a new caller has room to accumulate a count.
            self.by_caller.extend(callers.into_iter().take(TRACKED_CALLERS_MAX / 2));
        }
    }

    /// Returns the caller with the most records, and its fraction of all records.
    pub fn top_caller(&self) -> Option<(SpiffeId, f64)> {
        let (caller, count) = self.by_caller.iter().max_by(|a, b| a.1.total_cmp(b.1))?;
        Some((caller.clone(), (count / self.total).min(1.0)))
    }
}
