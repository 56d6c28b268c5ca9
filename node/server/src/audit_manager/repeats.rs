//! Finds the records in a page that repeat an earlier record, so that the node does not have to send the same names and hashes again.

use claviger_core::audit::{AuditRecord, AuditedRequestId, CallDetails};
use claviger_core::time::UnixMs;
use std::collections::BTreeMap;

/// A record that equals an earlier record in all fields except the fields listed here.
pub struct RepeatedRecord {
    /// The index of the earlier record in the list of records that are sent in full.
    pub like: u32,
    pub number: u64,
    pub time: UnixMs,
    pub count: u64,
    pub revision: u64,
    pub request_id: Option<AuditedRequestId>,
}

/// Splits the records into those that must be sent in full, and repeats. Both lists keep the original order.
pub(super) fn split_off_repeats(records: Vec<AuditRecord>) -> (Vec<AuditRecord>, Vec<RepeatedRecord>) {
    let mut full: Vec<AuditRecord> = Vec::new();
    let mut repeats = Vec::with_capacity(records.len());
    let mut last_of_kind = BTreeMap::new();

    for record in records {
        let AuditRecord { resource, destination, key_hash, operation, outcome, .. } = record;
        let kind = (resource, destination, key_hash, operation, outcome, record.details.address);
        let like = last_of_kind.entry(kind).or_insert(full.len());

        if full.get(*like).is_some_and(|earlier| has_same_details(earlier, &record)) {
            let AuditRecord { number, time, count, revision, details, .. } = record;
            repeats.push(RepeatedRecord {
                like: *like as u32,
                number,
                time,
                count,
                revision,
                request_id: details.request_id,
            });
        } else {
            *like = full.len();
            full.push(record);
        }
    }
    (full, repeats)
}

/// Compares the remaining fields that a reader sees. It skips the fields in the `kind` key of `split_off_repeats`, and the fields that
/// [`RepeatedRecord`] carries.
fn has_same_details(one: &AuditRecord, other: &AuditRecord) -> bool {
    let CallDetails { address: _, request_id: _, certificate_end, key_versions, tenants, context, is_cut_off } =
        &one.details;
    let details = &other.details;

    one.node == other.node
        && one.caller == other.caller
        && *certificate_end == details.certificate_end
        && *key_versions == details.key_versions
        && *tenants == details.tenants
        && *context == details.context
        && *is_cut_off == details.is_cut_off
}
