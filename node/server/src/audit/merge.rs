//! Merges similar audit records into one record for each period, for readers that only count calls.

use claviger_core::audit::{AuditRecord, CallDetails, OutcomeCode, ResourceTag};
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::name::{KeyHash, NodeId};
use claviger_core::policy::Operation;
use claviger_core::record::TenantTag;
use claviger_core::spiffe::SpiffeId;
use claviger_core::time::UnixMs;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU64;

/// A set of audit records in which records are merged if they have the same origin, subject, operation, outcome and period.
///
/// A merged record has the sum of the counts, and the number and time of its last record. It lacks the fields that differ from
/// call to call: revision, transaction, key versions, request id and context.
pub(super) struct MergedRecords {
    /// Periods begin at multiples of this length since 1970.
    period_ms: NonZeroU64,
    origins: Dictionary<Origin>,
    subjects: Dictionary<Subject>,
    groups: BTreeMap<Group, Total>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Origin {
    key_hash: Option<KeyHash>,
    address: Option<IpAddr>,
    certificate_end: Option<UnixMs>,
    caller: Option<SpiffeId>,
    node: NodeId,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Subject {
    resource: Option<ResourceTag>,
    destination: Option<ResourceTag>,
    tenants: [Option<TenantTag>; 2],
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    subject: u32,
    origin: u32,
    period: u64,
    operation: Option<Operation>,
    outcome: OutcomeCode,
    /// The record's number if the record must never be merged, otherwise 0.
    single: u64,
}

#[derive(Clone, Copy)]
struct Total {
    count: u64,
    last_number: u64,
    last_time: UnixMs,
}

impl MergedRecords {
    pub fn new(period_ms: NonZeroU64) -> MergedRecords {
        MergedRecords {
            period_ms,
            origins: Dictionary(BTreeMap::new()),
            subjects: Dictionary(BTreeMap::new()),
            groups: BTreeMap::new(),
        }
    }

    pub fn period_ms(&self) -> NonZeroU64 {
        self.period_ms
    }

    pub fn len(&self) -> usize {
        self.groups.len()
    }

    /// Adds a record. The record may already be a merged record, provided that `period_ms` is a multiple of the period that it was
    /// merged with.
    pub fn add(&mut self, record: AuditRecord) {
        let single = if may_merge(&record) { 0 } else { record.number };
        let AuditRecord { node, caller, key_hash, resource, destination, operation, outcome, .. } = record;
        let CallDetails { address, certificate_end, tenants, .. } = record.details;

        let group = Group {
            subject: self.subjects.index_of(Subject { resource, destination, tenants }),
            origin: self.origins.index_of(Origin { key_hash, address, certificate_end, caller, node }),
            period: 0,
            operation,
            outcome,
            single,
        };
        self.add_total(group, Total { count: record.count, last_number: record.number, last_time: record.time });
    }

    /// Merges the groups further. `period_ms` must be a multiple of the present period.
    pub fn lengthen_period(&mut self, period_ms: NonZeroU64) {
        self.period_ms = period_ms;
        for (group, total) in std::mem::take(&mut self.groups) {
            self.add_total(group, total);
        }
    }

    fn add_total(&mut self, group: Group, new: Total) {
        let group = Group { period: new.last_time.0 / self.period_ms, ..group };
        let total = self.groups.entry(group).or_insert(Total { count: 0, ..new });
        let last = if new.last_number > total.last_number { new } else { *total };
        *total = Total { count: total.count.saturating_add(new.count), ..last };
    }

    /// Returns the merged records, sorted by record number.
    pub fn to_records(&self) -> Vec<AuditRecord> {
        let origins = self.origins.by_index();
        let subjects = self.subjects.by_index();
        let to_record = |(group, total): (&Group, &Total)| {
            build_record(origins[group.origin as usize], subjects[group.subject as usize], group, total)
        };

        let mut records: Vec<AuditRecord> = self.groups.iter().map(to_record).collect();
        records.sort_unstable_by_key(|record| record.number);
        records
    }

    /// Encodes the records in the form that [`decode_merged_records`] reads.
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::default();
        self.origins.write(&mut w);
        self.subjects.write(&mut w);

        w.u32(self.groups.len() as u32);
        for (group, total) in &self.groups {
            w.u32(group.origin).u32(group.subject).option(group.operation.as_ref());
            group.outcome.write(&mut w);
            w.u64(total.count).u64(total.last_number).u64(total.last_time.0);
        }
        w.into_bytes()
    }
}

/// The records that [`MergedRecords::encode`] wrote, in no particular order.
pub(super) fn decode_merged_records(bytes: &[u8]) -> Result<Vec<AuditRecord>, Malformed> {
    let mut r = Reader::new(bytes);
    let origins = r.list::<Origin>(bytes.len())?;
    let subjects = r.list::<Subject>(bytes.len())?;
    let count = r.u32()?;

    let read_record = |_| {
        let origin = r.u32()?;
        let subject = r.u32()?;
        let operation = r.option()?;
        let outcome = OutcomeCode::read(&mut r)?;
        let total = Total { count: r.u64()?, last_number: r.u64()?, last_time: UnixMs(r.u64()?) };
        let group = Group { subject, origin, period: 0, operation, outcome, single: 0 };

        let missing = || Malformed::Invalid("a merged audit record names a missing caller or subject");
        let origin = origins.get(origin as usize).ok_or_else(missing)?;
        let subject = subjects.get(subject as usize).ok_or_else(missing)?;
        Ok(build_record(origin, subject, &group, &total))
    };

    (0..count).map(read_record).collect()
}

/// Returns false for records that must stay separate. Access changes are not merged, because a report lists each of them. Records about
/// removed audit records are not merged, because their count is a running total, not a number of calls.
fn may_merge(record: &AuditRecord) -> bool {
    match record.outcome {
        OutcomeCode::Ok => !record.operation.is_some_and(|operation| operation.audit_category().changes_access()),
        outcome => outcome != OutcomeCode::Removed,
    }
}

fn build_record(origin: &Origin, subject: &Subject, group: &Group, total: &Total) -> AuditRecord {
    let details = CallDetails {
        address: origin.address,
        certificate_end: origin.certificate_end,
        tenants: subject.tenants,
        ..CallDetails::default()
    };

    AuditRecord {
        number: total.last_number,
        caller: origin.caller.clone(),
        key_hash: origin.key_hash,
        operation: group.operation,
        resource: subject.resource,
        destination: subject.destination,
        count: total.count,
        details,
        ..AuditRecord::new(origin.node, total.last_time, group.outcome)
    }
}

/// Gives each distinct value a number, starting at 0, so that each value is stored once.
struct Dictionary<T>(BTreeMap<T, u32>);

impl<T: Ord + Canonical> Dictionary<T> {
    fn index_of(&mut self, value: T) -> u32 {
        let next = self.0.len() as u32;
        *self.0.entry(value).or_insert(next)
    }

    fn by_index(&self) -> Vec<&T> {
        let mut entries = Vec::from_iter(&self.0);
        entries.sort_unstable_by_key(|(_, index)| **index);
        entries.into_iter().map(|(value, _)| value).collect()
    }

    fn write(&self, w: &mut Writer) {
        w.u32(self.0.len() as u32);
        for value in self.by_index() {
            value.write(w);
        }
    }
}

impl Canonical for Origin {
    fn write(&self, w: &mut Writer) {
        let details =
            CallDetails { address: self.address, certificate_end: self.certificate_end, ..Default::default() };
        details.write(w.u64(self.node.0).option(self.caller.as_ref()).option(self.key_hash.as_ref()));
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let node = NodeId::read(r)?;
        let caller = r.option()?;
        let key_hash = r.option()?;
        let CallDetails { address, certificate_end, .. } = CallDetails::read(r)?;
        Ok(Origin { key_hash, address, certificate_end, caller, node })
    }
}

impl Canonical for Subject {
    fn write(&self, w: &mut Writer) {
        let details = CallDetails { tenants: self.tenants, ..Default::default() };
        details.write(w.option(self.resource.as_ref()).option(self.destination.as_ref()));
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Subject { resource: r.option()?, destination: r.option()?, tenants: CallDetails::read(r)?.tenants })
    }
}
