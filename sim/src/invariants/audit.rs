//! Checks the audit logs. Every response has its own audit record, which is checked when the response leaves the node.
//! Durable records stay. Every log verifies across all its files, whatever crashes have cut off.
//!
//! A node's log must keep all records up to the highest one that is known to be durable. That is known if a strict
//! node, which syncs before it responds, has responded with it; if a signed head in the ledger covers it; or if it was
//! seen in the synced part of a file. While no fault slows a node, the record of a response must be synced within
//! [`SYNC_DELAY_MAX`].

use super::{Board, Invariant};
use crate::disk::SimDisk;
use claviger_core::audit::{AuditLogBroken, AuditLogReader, AuditRecord, OutcomeWord, SignedHead};
use claviger_core::codec::Canonical;
use claviger_core::crypto::sha256;
use claviger_core::name::{Digest, Identity, NodeId, VerifyingKey};
use claviger_core::policy::Operation;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Longest time until a record is synced on a node that no fault slows: the node's own 100 ms, a sync in flight and the
/// next one at up to 100 ms each, and a margin.
pub const SYNCED_WITHIN: Duration = Duration::from_secs(1);
/// What an audit file's name begins with.
const PREFIX: &str = "audit-";
/// The domain of a frame's hash, followed by the frame kind of a record (docs/formats.md).
const PAGE_DOMAIN: &[u8] = b"claviger/v1/book\0\x02";

/// Tracks the audit records of responses, and verifies the audit logs.
pub struct Audit {
    board: Arc<Board>,
    sealed_records: Mutex<BTreeMap<NodeId, Kept>>,
}

/// A response at the moment when it leaves a node.
#[derive(Clone, Copy)]
pub struct Answered<'a> {
    /// The responding node.
    pub node: NodeId,
    /// The node's incarnation.
    pub life: u64,
    /// The caller.
    pub caller: &'a Identity,
    /// The requested operation.
    pub operation: Operation,
    /// The outcome of the call.
    pub outcome: OutcomeWord,
    /// Whether the node syncs the record before it responds.
    pub strict: bool,
    /// When the response leaves, since the start of the run.
    pub at: Duration,
}

/// A running node and its disk, at the moment of a check.
#[derive(Clone, Copy)]
pub struct Looked<'a> {
    /// The node.
    pub node: NodeId,
    /// Its incarnation.
    pub life: u64,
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
struct Kept {
    /// True if its disk was wiped or corrupted. The log is then no longer checked.
    excused: bool,
    life: u64,
    /// The records that responses have claimed, by number.
    rested: BTreeMap<u64, Rested>,
    /// Every record up to this number must exist from now on, and the reason for that.
    durable: u64,
    why: &'static str,
    /// The newest signed head of this log in the ledger.
    head: Option<SignedHead>,
    /// The record number of the newest head that was observed.
    headed: u64,
    /// Every record that was seen durable, in order from number 1.
    found: Vec<Found>,
    reading: Option<Reading>,
    /// The number of active faults that slow the node, and until when ended faults may still delay its syncs.
    hindrances: u64,
    hindered_until: Duration,
}

struct Rested {
    page: Digest,
    at: Duration,
    /// The responses that have claimed it: at most the record's count.
    answers: u64,
}

/// A record that was seen durable: its digest, and its hash in the chain.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Found {
    page: Digest,
    chained: Digest,
}

/// How far the durable part of a log was read in one incarnation.
struct Reading {
    reader: AuditLogReader,
    file: String,
    offset: usize,
    pages: u64,
    chained: Digest,
}

impl Audit {
    /// A checker that has observed nothing yet.
    pub fn new(board: Arc<Board>) -> Self {
        Audit { board, sealed_records: Mutex::default() }
    }

    /// Records a new incarnation of a node. Call it before any other event of that incarnation: its first records may
    /// reuse the numbers of lost ones.
    pub fn begins(&self, node: NodeId, life: u64) {
        self.sealed_records.lock().entry(node).or_default().live(life);
    }

    /// Checks that a response has its own record among `records`, which were written since its request arrived.
    pub fn answered(&self, answer: &Answered<'_>, pages: &[AuditRecord]) {
        let rested = self.sealed_records.lock().entry(answer.node).or_default().rest(answer, pages);
        let Answered { node, caller, operation, outcome, .. } = answer;
        self.board.expect(Invariant::Audit, rested, || {
            format!("node {node} answered {operation:?} of {caller} ({outcome}) without an audit record of its own")
        });
    }

    /// Checks that `records` cover `count` items of a response, all with the same operation and outcome.
    pub fn items_answered(&self, answer: &Answered<'_>, count: u64, pages: &[AuditRecord]) {
        let counted = self.sealed_records.lock().entry(answer.node).or_default().rest_items(answer, count, pages);
        let Answered { node, caller, operation, outcome, .. } = answer;
        self.board.expect(Invariant::Audit, counted >= count, || {
            format!("node {node} answered {count} items of {operation:?} of {caller} ({outcome}), but audit records cover only {counted}")
        });
    }

    /// Checks a signed head that the ledger holds. The records that it covers must be durable.
    pub fn head(&self, head: &SignedHead, key: &VerifyingKey) {
        let node = head.head.node;
        {
            let mut sealed_records = self.sealed_records.lock();
            let kept = sealed_records.entry(node).or_default();
            if kept.excused || kept.headed >= head.head.number {
                return;
            }
            (kept.head, kept.headed) = (Some(*head), head.head.number);
            kept.must_keep(head.head.number, "a head in the ledger covers it");
        }
        let good = head.verify(key);
        self.board
            .expect(Invariant::Audit, good, || format!("the ledger has a head of node {node} that it did not sign"));
    }

    /// Checks the durable part of a node's log, from where the last check in this incarnation stopped.
    pub fn look(&self, looked: &Looked<'_>) {
        let wrong = self.sealed_records.lock().entry(looked.node).or_default().look(looked);
        self.board.checked(Invariant::Audit);
        for what in wrong {
            self.board.broke(Invariant::Audit, format!("the audit log of node {}: {what}", looked.node));
        }
    }

    /// Stops checking a node's log, because its disk was wiped or corrupted.
    pub fn excuse(&self, node: NodeId) {
        self.sealed_records.lock().entry(node).or_default().excused = true;
    }

    /// Records the start of a fault that may delay a node's syncs.
    pub fn hinder(&self, node: NodeId) {
        self.sealed_records.lock().entry(node).or_default().hindrances += 1;
    }

    /// Records the end of such a fault. It may still delay syncs until `until`, since the start of the run.
    pub fn relieve(&self, node: NodeId, felt: Duration) {
        let mut sealed_records = self.sealed_records.lock();
        let kept = sealed_records.entry(node).or_default();
        kept.hindrances = kept.hindrances.saturating_sub(1);
        kept.hindered_until = kept.hindered_until.max(felt);
    }

    /// Records the end of all such faults. They may still delay syncs until `until`.
    pub fn relieve_all(&self, felt: Duration) {
        for kept in self.sealed_records.lock().values_mut() {
            (kept.hindrances, kept.hindered_until) = (0, kept.hindered_until.max(felt));
        }
    }

    /// Checks that a log which a fault has changed fails verification.
    pub fn changed_book(&self, node: NodeId, files: &[(String, Vec<u8>)], key: &VerifyingKey) {
        let refused = read(&sorted(files), key).is_err();
        self.board.expect(Invariant::Audit, refused, || {
            format!("the audit log of node {node} was changed, but still verifies")
        });
    }

    /// Verifies a node's whole log, from its files in any order. Returns the number of records.
    pub fn audit_log(&self, node: NodeId, files: &[(String, Vec<u8>)], key: &VerifyingKey) -> u64 {
        match read(&sorted(files), key) {
            Ok(pages) => {
                self.board.expect(Invariant::Audit, true, String::new);
                pages
            }
            Err(why) => {
                self.board.broke(Invariant::Audit, format!("the audit log of node {node}: {why}"));
                0
            }
        }
    }
}

impl Kept {
    /// Claims the first record that matches the response and has fewer claims than its count. An earlier response may
    /// claim the record of a later one. That is harmless: a record is left for the later one, and no claimed record is
    /// newer than the newest of their own, which is just as durable.
    fn rest(&mut self, answer: &Answered<'_>, pages: &[AuditRecord]) -> bool {
        self.rest_items(answer, 1, pages) == 1
    }

    /// As [`AuditLogModel::claim_record`], for `count` equal items, on as many records as needed. Returns how many
    /// items are covered.
    fn rest_items(&mut self, answer: &Answered<'_>, count: u64, pages: &[AuditRecord]) -> u64 {
        self.live(answer.life);
        let fits = |page: &&AuditRecord| {
            page.operation == Some(answer.operation)
                && page.caller.as_ref() == Some(answer.caller)
                && page.outcome == answer.outcome
        };
        let mut counted = 0;
        for page in pages.iter().filter(fits) {
            if counted == count {
                break;
            }
            let new = Rested { page: digest(page), at: answer.at, answers: 0 };
            let rested = self.rested.entry(page.number).or_insert(new);
            let more = (count - counted).min(page.count.saturating_sub(rested.answers));
            rested.answers += more;
            counted += more;
            if more > 0 && answer.strict && !self.excused {
                self.must_keep(page.number, "a strict response depends on it");
            }
        }
        counted
    }

    /// Starts a new incarnation, unless this one is current. Only durable records carry over.
    fn live(&mut self, life: u64) {
        if self.life == life {
            return;
        }
        self.life = life;
        self.reading = None;
        let durable = self.durable;
        self.rested.retain(|number, _| *number <= durable);
    }

    fn must_keep(&mut self, number: u64, why: &'static str) {
        if number > self.durable {
            (self.durable, self.why) = (number, why);
        }
    }

    fn look(&mut self, looked: &Looked<'_>) -> Vec<String> {
        if self.excused {
            return Vec::new();
        }
        self.live(looked.life);
        let mut reading = self.reading.take().unwrap_or_else(|| Reading::begin(looked.key));
        let mut wrong = Vec::new();
        let read = reading.read_on(looked.disk, &mut |page, chained| wrong.extend(self.find(&page, chained)));
        // Report this only once: nothing after the error can be read.
        self.excused |= read.is_err();
        wrong.extend(read.err().map(|why| why.to_string()));
        wrong.extend(self.lost(reading.pages));
        wrong.extend(self.late(reading.pages, looked));
        wrong.extend(self.contradicted());
        self.must_keep(reading.pages, "it was seen synced");
        self.reading = Some(reading);
        wrong
    }

    /// Checks a record that was read from the disk. Returns the problem, if there is one.
    fn find(&mut self, page: &AuditRecord, chained: Digest) -> Option<String> {
        let (number, found) = (page.number, Found { page: digest(page), chained });
        let rested = self.rested.get(&number).is_some_and(|rested| rested.page != found.page);
        let known = self.found.len() as u64;
        match self.found.get(number as usize - 1).copied() {
            Some(before) if before != found => Some(format!("record {number} has changed")),
            None if number > known + 1 => Some(format!("record {number} follows record {known}")),
            Some(_) | None if rested => Some(format!("record {number} is not the one that a response claimed")),
            Some(_) => None,
            None => {
                self.found.push(found);
                None
            }
        }
    }

    /// Reports, once, that durable records are missing.
    fn lost(&mut self, pages: u64) -> Option<String> {
        let (durable, why) = (self.durable, self.why);
        if pages >= durable {
            return None;
        }
        (self.durable, self.head) = (pages, None);
        self.found.truncate(pages as usize);
        self.rested.retain(|number, _| *number <= pages);
        Some(format!("{pages} records are durable, but record {durable} must be: {why}"))
    }

    /// Reports, once, a record that should be synced by now.
    fn late(&mut self, pages: u64, looked: &Looked<'_>) -> Option<String> {
        if looked.failed || self.hindrances > 0 {
            return None;
        }
        let free = self.hindered_until;
        let is_late = |rested: &Rested| rested.at >= free && looked.at.saturating_sub(rested.at) > SYNCED_WITHIN;
        let number = self.rested.range(pages + 1..).find(|(_, rested)| is_late(rested)).map(|(number, _)| *number)?;
        let rested = self.rested.remove(&number)?;
        Some(format!("record {number} is not synced {:?} after its response", looked.at - rested.at))
    }

    /// Reports, once, that the head in the ledger contradicts the records.
    fn contradicted(&mut self) -> Option<String> {
        let head = self.head?.head;
        let found = self.found.get(usize::try_from(head.number).ok()?.checked_sub(1)?)?;
        if found.chained == head.hash {
            return None;
        }
        self.head = None;
        Some(format!("the ledger's head of record {} contradicts the audit log", head.number))
    }
}

impl Reading {
    fn begin(key: &VerifyingKey) -> Reading {
        let (file, chained) = (String::new(), Digest([0; 32]));
        Reading { reader: AuditLogReader::new(*key, None), file, offset: 0, pages: 0, chained }
    }

    /// Reads the records that have become durable, each with its hash in the chain. Nothing is durable after a file
    /// that is not synced to its end, because a restart would cut the log there.
    fn read_on(&mut self, disk: &SimDisk, each: &mut dyn FnMut(AuditRecord, Digest)) -> Result<(), AuditLogBroken> {
        for synced in disk.synced_from(PREFIX, &self.file, self.offset) {
            if synced.name != self.file {
                if !self.file.is_empty() {
                    self.reader.next_file()?;
                }
                (self.file, self.offset) = (synced.name, 0);
            }
            self.offset += synced.bytes.len();
            let (pages, chained) = (&mut self.pages, &mut self.chained);
            self.reader.feed(&synced.bytes, &mut |page| {
                (*pages, *chained) = (page.number, sha256(&[PAGE_DOMAIN, &chained.0, &page.to_bytes()]));
                each(page, *chained);
            })?;
            if !synced.whole {
                break;
            }
        }
        Ok(())
    }
}

fn digest(page: &AuditRecord) -> Digest {
    sha256(&[&page.to_bytes()])
}

fn sorted(files: &[(String, Vec<u8>)]) -> Vec<&(String, Vec<u8>)> {
    let mut sealed_records: Vec<_> = files.iter().filter(|(name, _)| name.starts_with(PREFIX)).collect();
    sealed_records.sort();
    sealed_records
}

fn read(sealed_records: &[&(String, Vec<u8>)], key: &VerifyingKey) -> Result<u64, AuditLogBroken> {
    let mut reader = AuditLogReader::new(*key, None);
    let mut pages = 0;
    for (n, (_, bytes)) in sealed_records.iter().enumerate() {
        if n > 0 {
            reader.next_file()?;
        }
        reader.feed(bytes, &mut |_| pages += 1)?;
    }
    reader.finish();
    Ok(pages)
}

#[cfg(test)]
mod tests;
