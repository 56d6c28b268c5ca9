//! Checks the audit logs. Every response has its own audit record, which is checked when the response leaves the node.
//! Durable records stay. Every log verifies across all its files, whatever crashes have cut off.
//!
//! A node's log must keep all records up to the highest one that is known to be durable. That is known if a strict
//! node, which syncs before it responds, has responded with it; if a signed head in the ledger covers it; or if it was
//! seen in the synced part of a file. While no fault slows a node, the record of a response must be synced within
//! [`SYNC_DELAY_MAX`].

use super::{Invariant, Violations};
use crate::disk::{AUDIT_FILE_PREFIX, SimDisk};
use claviger_core::audit::{AuditLogError, AuditLogReader, AuditRecord, OutcomeCode, SignedHead};
use claviger_core::codec::Canonical;
use claviger_core::crypto::sha256;
use claviger_core::name::{Digest, NodeId, VerifyingKey};
use claviger_core::policy::Operation;
use claviger_core::record::TenantTag;
use claviger_core::spiffe::SpiffeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Longest time until a record is synced on a node that no fault slows: the node's own 100 ms, a sync in flight and the
/// next one at up to 100 ms each, and a margin.
pub const SYNC_DELAY_MAX: Duration = Duration::from_secs(1);
/// The domain of a frame's hash, followed by the frame kind of a record (docs/formats.md).
const RECORD_DOMAIN: &[u8] = b"claviger/v1/book\0\x02";

/// Tracks the audit records of responses, and verifies the audit logs.
pub struct AuditChecker {
    violations: Arc<Violations>,
    logs: Mutex<BTreeMap<NodeId, AuditLogModel>>,
}

/// A response at the moment when it leaves a node.
#[derive(Clone, Copy)]
pub struct AuditedResponse<'a> {
    /// The responding node.
    pub node: NodeId,
    /// The node's incarnation.
    pub incarnation: u64,
    /// The caller.
    pub caller: &'a SpiffeId,
    /// The address that the call came from, if the node was given one.
    pub address: Option<IpAddr>,
    /// The requested operation.
    pub operation: Operation,
    /// The outcome of the call.
    pub outcome: OutcomeCode,
    /// Whether the node syncs the record before it responds.
    pub strict: bool,
    /// When the response leaves, since the start of the run.
    pub at: Duration,
}

impl AuditedResponse<'_> {
    fn matches_record(&self, record: &AuditRecord) -> bool {
        (record.operation, record.outcome) == (Some(self.operation), self.outcome)
            && (record.caller.as_ref(), record.details.address) == (Some(self.caller), self.address)
    }
}

/// A batch of `ReadAudit`, at the moment when it leaves a node.
pub struct FeedBatch<'a> {
    /// The node.
    pub node: NodeId,
    /// The tenant whose records were asked for. `None` for all records.
    pub tenant: Option<TenantTag>,
    /// The numbers of the records between the previous cursor and that of this batch.
    pub numbers: Range<u64>,
    /// The records that were sent.
    pub records: Vec<&'a AuditRecord>,
}

/// A running node and its disk, at the moment of a check.
#[derive(Clone, Copy)]
pub struct AuditLogProbe<'a> {
    /// The node.
    pub node: NodeId,
    /// Its incarnation.
    pub incarnation: u64,
    /// The key that verifies its signatures.
    pub key: &'a VerifyingKey,
    /// The disk with its audit log.
    pub disk: &'a SimDisk,
    /// True if it can no longer write audit records.
    pub failed: bool,
    /// When, since the start of the run.
    pub at: Duration,
}

/// What the checker knows about one node's audit log.
#[derive(Default)]
struct AuditLogModel {
    /// True if its disk was wiped or corrupted. The log is then no longer checked.
    is_exempt: bool,
    incarnation: u64,
    /// The records that responses have claimed, by number.
    claimed: BTreeMap<u64, ClaimedRecord>,
    /// Every record up to this number must exist from now on, and the reason for that.
    durable: u64,
    reason: &'static str,
    /// The newest signed head of this log in the ledger.
    head: Option<SignedHead>,
    /// The record number of the newest head that was observed.
    head_number: u64,
    /// Every record that was seen durable, in order from number 1.
    durable_records: Vec<DurableRecord>,
    cursor: Option<AuditLogCursor>,
    /// The number of active faults that slow the node, and until when ended faults may still delay its syncs.
    active_slowdowns: u64,
    slow_until: Duration,
}

struct ClaimedRecord {
    record: Digest,
    at: Duration,
    /// The responses that have claimed it: at most the record's count.
    claims: u64,
}

/// A record that was seen durable: its digest, its hash in the chain, and its tenants.
#[derive(Clone, Copy, PartialEq, Eq)]
struct DurableRecord {
    record: Digest,
    chained: Digest,
    tenants: [Option<TenantTag>; 2],
}

/// How far the durable part of a log was read in one incarnation.
struct AuditLogCursor {
    reader: AuditLogReader,
    file: String,
    offset: usize,
    records: u64,
    chained: Digest,
}

impl AuditChecker {
    /// A checker that has observed nothing yet.
    pub fn new(violations: Arc<Violations>) -> Self {
        AuditChecker { violations, logs: Mutex::default() }
    }

    /// Records a new incarnation of a node. Call it before any other event of that incarnation: its first records may
    /// reuse the numbers of lost ones.
    pub fn on_node_start(&self, node: NodeId, incarnation: u64) {
        self.logs.lock().entry(node).or_default().enter_incarnation(incarnation);
    }

    /// Checks that a response has its own record among `records`, which were written since its request arrived.
    pub fn check_response_has_own_record(&self, response: &AuditedResponse<'_>, records: &[AuditRecord]) {
        let claimed = self.logs.lock().entry(response.node).or_default().claim_record_for_response(response, records);
        let AuditedResponse { node, caller, operation, outcome, .. } = response;
        self.violations.report_unless(Invariant::Audit, claimed, || {
            format!("node {node} answered {operation:?} of {caller} ({outcome}) without an audit record of its own")
        });
    }

    /// Checks that `records` cover `count` items of a response, all with the same operation and outcome.
    pub fn check_records_cover_response_items(
        &self,
        response: &AuditedResponse<'_>,
        count: u64,
        records: &[AuditRecord],
    ) {
        let counted = self
            .logs
            .lock()
            .entry(response.node)
            .or_default()
            .claim_records_for_response_items(response, count, records);
        let AuditedResponse { node, caller, operation, outcome, .. } = response;
        self.violations.report_unless(Invariant::Audit, counted >= count, || {
            format!("node {node} answered {count} items of {operation:?} of {caller} ({outcome}), but audit records cover only {counted}")
        });
    }

    /// Checks that one of the response's possible `records` names the key version of the response.
    pub fn check_record_has_key_version(&self, response: &AuditedResponse<'_>, version: u32, records: &[AuditRecord]) {
        let has_version = |record| response.matches_record(record) && record.details.key_versions[0] == version;
        let AuditedResponse { node, caller, operation, .. } = response;
        self.violations.report_unless(Invariant::Audit, records.iter().any(has_version), || {
            format!(
                "node {node} answered {operation:?} of {caller} with version {version}, which no audit record names"
            )
        });
    }

    /// Checks that a batch has exactly the durable records between its cursors. Those can no longer be lost unnoticed.
    /// Call [`AuditChecker::check_synced_part_of_log`] first.
    pub fn check_feed_batch(&self, batch: &FeedBatch<'_>) {
        let problem = self.logs.lock().entry(batch.node).or_default().find_problem_in_feed_batch(batch);
        self.violations.report_unless(Invariant::Audit, problem.is_none(), || {
            format!("the feed of node {}, records {:?}: {}", batch.node, batch.numbers, problem.unwrap_or_default())
        });
    }

    /// Checks a signed head that the ledger holds. The records that it covers must be durable.
    pub fn verify_and_track_signed_head(&self, head: &SignedHead, key: &VerifyingKey) {
        let node = head.head.node;
        {
            let mut logs = self.logs.lock();
            let model = logs.entry(node).or_default();
            if model.is_exempt || model.head_number >= head.head.number {
                return;
            }
            (model.head, model.head_number) = (Some(*head), head.head.number);
            model.mark_required_durable_up_to(head.head.number, "a head in the ledger covers it");
        }
        let good = head.is_signed_by(key);
        self.violations.report_unless(Invariant::Audit, good, || {
            format!("the ledger has a head of node {node} that it did not sign")
        });
    }

    /// Checks the durable part of a node's log, from where the last check in this incarnation stopped.
    pub fn check_synced_part_of_log(&self, probe: &AuditLogProbe<'_>) {
        let problems = self.logs.lock().entry(probe.node).or_default().find_problems_in_synced_log(probe);
        self.violations.count_check(Invariant::Audit);
        for problem in problems {
            self.violations.report(Invariant::Audit, format!("the audit log of node {}: {problem}", probe.node));
        }
    }

    /// Stops checking a node's log, because its disk was wiped or corrupted.
    pub fn stop_checking_log_of_node(&self, node: NodeId) {
        self.logs.lock().entry(node).or_default().is_exempt = true;
    }

    /// Records the start of a fault that may delay a node's syncs.
    pub fn record_slowdown_start(&self, node: NodeId) {
        self.logs.lock().entry(node).or_default().active_slowdowns += 1;
    }

    /// Records the end of such a fault. It may still delay syncs until `until`, since the start of the run.
    pub fn record_slowdown_end(&self, node: NodeId, until: Duration) {
        let mut logs = self.logs.lock();
        let model = logs.entry(node).or_default();
        model.active_slowdowns = model.active_slowdowns.saturating_sub(1);
        model.slow_until = model.slow_until.max(until);
    }

    /// Records the end of all such faults. They may still delay syncs until `until`.
    pub fn record_end_of_all_slowdowns(&self, until: Duration) {
        for model in self.logs.lock().values_mut() {
            (model.active_slowdowns, model.slow_until) = (0, model.slow_until.max(until));
        }
    }

    /// Checks that a log which a fault has changed fails verification.
    pub fn check_tampering_detected(&self, node: NodeId, files: &[(String, Vec<u8>)], key: &VerifyingKey) {
        let refused = verify_files_and_count_records(&sorted_audit_files(files), key).is_err();
        self.violations.report_unless(Invariant::Audit, refused, || {
            format!("the audit log of node {node} was changed, but still verifies")
        });
    }

    /// Verifies a node's whole log, from its files in any order. Returns the number of records.
    pub fn verify_whole_log_and_count_records(
        &self,
        node: NodeId,
        files: &[(String, Vec<u8>)],
        key: &VerifyingKey,
    ) -> u64 {
        match verify_files_and_count_records(&sorted_audit_files(files), key) {
            Ok(records) => {
                self.violations.report_unless(Invariant::Audit, true, String::new);
                records
            }
            Err(error) => {
                self.violations.report(Invariant::Audit, format!("the audit log of node {node}: {error}"));
                0
            }
        }
    }
}

impl AuditLogModel {
    /// Claims the first record that matches the response and has fewer claims than its count. An earlier response may
    /// claim the record of a later one. That is harmless: a record is left for the later one, and no claimed record is
    /// newer than the newest of their own, which is just as durable.
    fn claim_record_for_response(&mut self, response: &AuditedResponse<'_>, records: &[AuditRecord]) -> bool {
        self.claim_records_for_response_items(response, 1, records) == 1
    }

    /// As [`AuditLogModel::claim_record_for_response`], for `count` equal items, on as many records as needed. Returns how many
    /// items are covered.
    fn claim_records_for_response_items(
        &mut self,
        response: &AuditedResponse<'_>,
        count: u64,
        records: &[AuditRecord],
    ) -> u64 {
        self.enter_incarnation(response.incarnation);
        let mut counted = 0;
        for record in records.iter().filter(|record| response.matches_record(record)) {
            if counted == count {
                break;
            }
            let new = ClaimedRecord { record: record_digest(record), at: response.at, claims: 0 };
            let claimed = self.claimed.entry(record.number).or_insert(new);
            let more = (count - counted).min(record.count.saturating_sub(claimed.claims));
            claimed.claims += more;
            counted += more;
            if more > 0 && response.strict && !self.is_exempt {
                self.mark_required_durable_up_to(record.number, "a strict response depends on it");
            }
        }
        counted
    }

    /// Starts a new incarnation, unless this one is current. Only durable records carry over.
    fn enter_incarnation(&mut self, incarnation: u64) {
        if self.incarnation == incarnation {
            return;
        }
        self.incarnation = incarnation;
        self.cursor = None;
        let durable = self.durable;
        self.claimed.retain(|number, _| *number <= durable);
    }

    fn mark_required_durable_up_to(&mut self, number: u64, reason: &'static str) {
        if number > self.durable {
            (self.durable, self.reason) = (number, reason);
        }
    }

    fn find_problems_in_synced_log(&mut self, probe: &AuditLogProbe<'_>) -> Vec<String> {
        if self.is_exempt {
            return Vec::new();
        }
        self.enter_incarnation(probe.incarnation);
        let mut cursor = self.cursor.take().unwrap_or_else(|| AuditLogCursor::new(probe.key));
        let mut problems = Vec::new();
        let read = cursor.read_newly_synced_records(probe.disk, &mut |record, chained| {
            problems.extend(self.check_record_unchanged_and_in_order(&record, chained))
        });
        // Report this only once: nothing after the error can be read.
        self.is_exempt |= read.is_err();
        problems.extend(read.err().map(|error| error.to_string()));
        problems.extend(self.check_no_durable_record_lost(cursor.records));
        problems.extend(self.check_synced_in_time(cursor.records, probe));
        problems.extend(self.check_signed_head_matches_log());
        self.mark_required_durable_up_to(cursor.records, "it was seen synced");
        self.cursor = Some(cursor);
        problems
    }

    /// Checks a record that was read from the disk. Returns the problem, if there is one.
    fn check_record_unchanged_and_in_order(&mut self, record: &AuditRecord, chained: Digest) -> Option<String> {
        let number = record.number;
        let found = DurableRecord { record: record_digest(record), chained, tenants: record.details.tenants };
        let claimed = self.claimed.get(&number).is_some_and(|claimed| claimed.record != found.record);
        let known = self.durable_records.len() as u64;
        match self.durable_records.get(number as usize - 1).copied() {
            Some(before) if before != found => Some(format!("record {number} has changed")),
            None if number > known + 1 => Some(format!("record {number} follows record {known}")),
            Some(_) | None if claimed => Some(format!("record {number} is not the one that a response claimed")),
            Some(_) => None,
            None => {
                self.durable_records.push(found);
                None
            }
        }
    }

    fn find_problem_in_feed_batch(&self, batch: &FeedBatch<'_>) -> Option<String> {
        if self.is_exempt {
            return None;
        }
        let Range { start, end } = batch.numbers;
        let Some(durable) = self.durable_records.get(start as usize - 1..end as usize - 1) else {
            return Some(format!("only {} records are synced", self.durable_records.len()));
        };
        let is_wanted = |record: &DurableRecord| batch.tenant.is_none() || record.tenants.contains(&batch.tenant);
        let expected: Vec<_> = (start..).zip(durable).filter(|(_, record)| is_wanted(record)).collect();
        // A tenant gets its records without the parts of other tenants, so their digests differ.
        let is_same = |((number, durable), sent): (&(u64, &DurableRecord), &&AuditRecord)| {
            *number == sent.number && (batch.tenant.is_some() || durable.record == record_digest(sent))
        };
        let holds = expected.len() == batch.records.len() && expected.iter().zip(&batch.records).all(is_same);
        (!holds)
            .then(|| format!("the {} that it sends are not the {} on the disk", batch.records.len(), expected.len()))
    }

    /// Reports, once, that durable records are missing.
    fn check_no_durable_record_lost(&mut self, records: u64) -> Option<String> {
        let (durable, reason) = (self.durable, self.reason);
        if records >= durable {
            return None;
        }
        (self.durable, self.head) = (records, None);
        self.durable_records.truncate(records as usize);
        self.claimed.retain(|number, _| *number <= records);
        Some(format!("{records} records are durable, but record {durable} must be: {reason}"))
    }

    /// Reports, once, a record that should be synced by now.
    fn check_synced_in_time(&mut self, records: u64, probe: &AuditLogProbe<'_>) -> Option<String> {
        if probe.failed || self.active_slowdowns > 0 {
            return None;
        }
        let free = self.slow_until;
        let is_late =
            |claimed: &ClaimedRecord| claimed.at >= free && probe.at.saturating_sub(claimed.at) > SYNC_DELAY_MAX;
        let number =
            self.claimed.range(records + 1..).find(|(_, claimed)| is_late(claimed)).map(|(number, _)| *number)?;
        let claimed = self.claimed.remove(&number)?;
        Some(format!("record {number} is not synced {:?} after its response", probe.at - claimed.at))
    }

    /// Reports, once, that the head in the ledger contradicts the records.
    fn check_signed_head_matches_log(&mut self) -> Option<String> {
        let head = self.head?.head;
        let found = self.durable_records.get(usize::try_from(head.number).ok()?.checked_sub(1)?)?;
        if found.chained == head.hash {
            return None;
        }
        self.head = None;
        Some(format!("the ledger's head of record {} contradicts the audit log", head.number))
    }
}

impl AuditLogCursor {
    fn new(key: &VerifyingKey) -> AuditLogCursor {
        let (file, chained) = (String::new(), Digest([0; 32]));
        AuditLogCursor { reader: AuditLogReader::new(*key, None), file, offset: 0, records: 0, chained }
    }

    /// Reads the records that have become durable, each with its hash in the chain. Nothing is durable after a file
    /// that is not synced to its end, because a restart would cut the log there.
    fn read_newly_synced_records(
        &mut self,
        disk: &SimDisk,
        each: &mut dyn FnMut(AuditRecord, Digest),
    ) -> Result<(), AuditLogError> {
        for synced in disk.synced_files_from(AUDIT_FILE_PREFIX, &self.file, self.offset) {
            if synced.name != self.file {
                if !self.file.is_empty() {
                    self.reader.begin_next_file()?;
                }
                (self.file, self.offset) = (synced.name, 0);
            }
            self.offset += synced.bytes.len();
            let (records, chained) = (&mut self.records, &mut self.chained);
            self.reader.feed(&synced.bytes, &mut |record| {
                (*records, *chained) = (record.number, sha256(&[RECORD_DOMAIN, &chained.0, &record.to_bytes()]));
                each(record, *chained);
            })?;
            if !synced.is_complete {
                break;
            }
        }
        Ok(())
    }
}

fn record_digest(record: &AuditRecord) -> Digest {
    sha256(&[&record.to_bytes()])
}

fn sorted_audit_files(files: &[(String, Vec<u8>)]) -> Vec<&(String, Vec<u8>)> {
    let mut audit_files: Vec<_> = files.iter().filter(|(name, _)| name.starts_with(AUDIT_FILE_PREFIX)).collect();
    audit_files.sort();
    audit_files
}

/// The records of a node's log, from its files in any order, up to the first damage.
pub fn read_intact_records(files: &[(String, Vec<u8>)], key: &VerifyingKey) -> Vec<AuditRecord> {
    let (mut reader, mut records) = (AuditLogReader::new(*key, None), Vec::new());
    for (_, bytes) in sorted_audit_files(files) {
        if reader.feed(bytes, &mut |record| records.push(record)).and_then(|()| reader.begin_next_file()).is_err() {
            break;
        }
    }
    records
}

fn verify_files_and_count_records(
    audit_files: &[&(String, Vec<u8>)],
    key: &VerifyingKey,
) -> Result<u64, AuditLogError> {
    let mut reader = AuditLogReader::new(*key, None);
    let mut records = 0;
    for (n, (_, bytes)) in audit_files.iter().enumerate() {
        if n > 0 {
            reader.begin_next_file()?;
        }
        reader.feed(bytes, &mut |_| records += 1)?;
    }
    reader.finish();
    Ok(records)
}

#[cfg(test)]
mod tests;
