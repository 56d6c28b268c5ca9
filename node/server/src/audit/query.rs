//! A query of the audit log, and the page that collects its results.

use super::merge::MergedRecords;
use claviger_core::audit::{AuditRecord, RecordFilter};
use claviger_core::record::TenantTag;
use claviger_core::time::UnixMs;
use std::num::NonZeroU64;

/// A page ends after this many records. It can have a few more, because it includes all matches from the last piece of the file that
/// was read.
const RECORDS_FOUND_MAX: usize = 1_000;
/// Like [`RECORDS_FOUND_MAX`], but for bulk readers. The limit is higher because a larger page has more similar records, which can be
/// sent in a shorter form.
const BULK_RECORDS_FOUND_MAX: usize = 10_000;
/// This many merged records fit into one message of 4 MiB, even with the longest names.
const RECORDS_IN_MESSAGE_MAX: usize = 2_500;
/// Maximum number of bytes read for one page.
const BYTES_READ_MAX: usize = 16 << 20;
/// Records are ordered by when they were written, not by their timestamps: a node's clock may have been set back. A
/// search tolerates a step back of this many milliseconds at most.
pub(super) const CLOCK_SET_BACK_MS_MAX: u64 = 86_400_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordQuery<'a> {
    pub filter: &'a RecordFilter,
    /// Selects the records of this tenant, and hides the fields that belong to other tenants.
    pub tenant: Option<TenantTag>,
    /// If set, similar records may be merged within each period of this length: see [`MergedRecords`].
    pub merge_period_ms: Option<NonZeroU64>,
}

impl RecordQuery<'_> {
    /// If the record matches, returns it in the form that the reader may see.
    pub(super) fn select(&self, record: AuditRecord) -> Option<AuditRecord> {
        let visible = match self.tenant {
            Some(tenant) => restrict_to_tenant(record, tenant)?,
            None => record,
        };
        self.filter.matches(&visible).then_some(visible)
    }
}

/// The matching records from a bounded part of the log.
pub(super) struct ResultPage<'a> {
    pub query: RecordQuery<'a>,
    records: Vec<AuditRecord>,
    merged: Option<MergedRecords>,
    records_max: usize,
    is_one_message: bool,
    pub bytes_left: usize,
    /// True if no later record can match.
    pub is_past_end: bool,
}

impl<'a> ResultPage<'a> {
    /// A page that is sent record by record.
    pub fn for_stream(query: RecordQuery<'a>, is_bulk: bool) -> Self {
        let records_max = if is_bulk { BULK_RECORDS_FOUND_MAX } else { RECORDS_FOUND_MAX };
        ResultPage { records_max, is_one_message: false, ..ResultPage::for_one_message(query) }
    }

    pub fn for_one_message(query: RecordQuery<'a>) -> Self {
        ResultPage {
            query,
            records: Vec::new(),
            merged: query.merge_period_ms.map(MergedRecords::new),
            records_max: RECORDS_FOUND_MAX,
            is_one_message: true,
            bytes_left: BYTES_READ_MAX,
            is_past_end: false,
        }
    }

    /// Adds the record if it matches.
    pub fn offer(&mut self, record: AuditRecord) {
        self.note_time(record.time);
        if let Some(record) = self.query.select(record) {
            self.add(record);
        }
    }

    fn add(&mut self, record: AuditRecord) {
        match &mut self.merged {
            Some(merged) => merged.add(record),
            None => self.records.push(record),
        }
    }

    /// Notes that the log has a record with this timestamp at or before the current read position.
    pub fn note_time(&mut self, time: UnixMs) {
        self.is_past_end |= self.query.filter.until.is_some_and(|until| time >= until.plus_ms(CLOCK_SET_BACK_MS_MAX));
    }

    pub fn count_bytes_read(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
    }

    pub fn is_complete(&self) -> bool {
        self.len() >= self.records_max || self.bytes_left == 0 || self.is_past_end
    }

    /// Adds all merged records of a file. Adds nothing if they do not all fit, because a cursor cannot point into the middle of them.
    pub fn try_add_all(&mut self, mut records: Vec<AuditRecord>) -> bool {
        if let Some(period_ms) = self.query.merge_period_ms.filter(|_| self.is_one_message) {
            let mut merged = MergedRecords::new(period_ms);
            for record in records {
                merged.add(record);
            }
            if self.len() + merged.len() > RECORDS_IN_MESSAGE_MAX {
                return false;
            }
            records = merged.to_records();
        }

        for record in records {
            self.add(record);
        }
        true
    }

    /// Returns true if the page has room for 2,000 more merged records.
    pub fn wants_another_file(&self) -> bool {
        !self.is_complete() && self.len() <= RECORDS_IN_MESSAGE_MAX / 5
    }

    fn len(&self) -> usize {
        self.merged.as_ref().map_or(self.records.len(), MergedRecords::len)
    }

    /// Returns the records, sorted by record number.
    pub fn into_records(self) -> Vec<AuditRecord> {
        self.merged.map_or(self.records, |merged| merged.to_records())
    }
}

/// Returns the record as this tenant may see it, or None if the record is not about this tenant. If a call involves two tenants, each
/// tenant sees only its own key.
fn restrict_to_tenant(mut record: AuditRecord, tenant: TenantTag) -> Option<AuditRecord> {
    let details = &mut record.details;
    if !details.tenants.contains(&Some(tenant)) {
        return None;
    }

    let [source_is_foreign, destination_is_foreign] = details.tenants.map(|tag| tag.is_some_and(|tag| tag != tenant));
    let [source_version, destination_version] = &mut details.key_versions;
    if source_is_foreign {
        record.resource = None;
        *source_version = 0;
        details.context = None;
    }
    if destination_is_foreign {
        record.destination = None;
        *destination_version = 0;
    }

    details.tenants = [Some(tenant), None];
    Some(record)
}
