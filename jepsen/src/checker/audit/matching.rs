//! Matches calls with audit records, in both directions.
//!
//! Records hold no number of a call, and the nodes' clocks may be wrong. So the revision places a record in time: each call has a range of
//! revisions that its record can have.

use crate::checker::{CheckerVerdict, group_by};
use crate::history::{Call, ClientKind, History, MILLISECOND, ObservedAuditRecord, Operation, Outcome, SECOND};
use crate::lab::operator::{KEEPER, KEEPER_APP};
use crate::run_folder::{Fault, FaultClass, Nanos, NodeId};
use crate::workload::safe_rotation;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const UNSYNCED_MAX: Nanos = 100 * MILLISECOND;
/// From the beginning of a fault until it has hit its last victim.
const ONSET_MAX: Nanos = SECOND;
/// `allow_stale_ms`, and a margin.
const STALE_MAX: Nanos = 3 * SECOND;
/// A read may skip audit heads up to this age. It can then return a lower revision than another node has already returned.
const SKIPPED_HEADS_MAX: Nanos = 5 * SECOND;
/// How long after the end of a fault a node may still carry out a call whose caller has given up.
const LATE_ARRIVAL_MAX: Nanos = 2 * SECOND;
/// The same if the caller's packets were lost: TCP retransmits them after growing pauses.
const RETRANSMISSION_MAX: Nanos = 30 * SECOND;
/// A library sends a call to a second node only after a failure, or after more than this time.
const SINGLE_ATTEMPT_TIME: Nanos = 200 * MILLISECOND;
/// How many nodes may carry out one call of a library.
const ATTEMPTS_MAX: usize = 8;
/// The outcomes of the workloads' answers. Other records are of calls that failed.
const OUTCOMES: [&str; 5] = ["ok", "denied", "disabled", "not_found", "already_exists"];

type Revisions = RangeInclusive<u64>;

pub struct Counts {
    pub answers: usize,
    /// The answers whose record must exist.
    pub checked: usize,
    /// The calls that the records stand for.
    pub records: u64,
}

/// The fields that a call and its record share.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Subject<'a> {
    caller: &'a str,
    operation: Operation,
    key: &'a str,
    /// `None` for a change: a record that a node restores after a crash has no address.
    host: Option<&'a str>,
}

impl<'a> Subject<'a> {
    fn new(caller: &'a str, operation: Operation, key: &'a str, host: &'a str) -> Subject<'a> {
        // A run has one object, and its name is not looked up.
        let key = if operation == Operation::ExportObject { "" } else { key };
        Subject { caller, operation, key, host: (!operation.is_change()).then_some(host) }
    }
}

pub fn check(history: &History, verdict: &mut CheckerVerdict) -> Counts {
    let timeline = RevisionTimeline::new(history);
    let calls =
        group_by(history.calls.iter(), |call| Subject::new(call.caller(), call.operation, &call.key, &call.host));
    let records = history.audit_records().filter(|(_, record)| {
        // The nodes finish some of the keeper's rotations under their own names.
        let is_keepers_rotation =
            record.operation == Operation::RotateKey && safe_rotation::KEYS.contains(&record.key.as_str());
        record.operation != Operation::DestroyKeyVersion
            && !is_keepers_rotation
            && ![KEEPER, KEEPER_APP].contains(&record.caller.as_str())
            && !record.is_adopted
            && OUTCOMES.contains(&record.outcome.as_str())
    });
    let records =
        group_by(records, |(_, record)| Subject::new(&record.caller, record.operation, &record.key, &record.host));
    let mut subjects: Vec<&Subject> = calls.keys().chain(records.keys()).collect();
    subjects.sort_unstable();
    subjects.dedup();

    let (mut unrecorded, mut unexplained) = (Vec::new(), Vec::new());
    for subject in subjects {
        let calls = calls.get(subject).into_iter().flatten().copied();
        // One kind of client uses each key, so either all of its calls name their node, or none does.
        let names_nodes = calls.clone().any(|call| call.node.is_some());
        let calls = group_by(calls, |call| call.node);
        let records = records.get(subject).into_iter().flatten().copied();
        let records = group_by(records, |(node, record)| (names_nodes.then_some(*node), record.outcome.as_str()));
        for (node, calls) in &calls {
            let answers = calls.iter().copied().filter(|call| must_have_record(history, call));
            for (outcome, answers) in group_by(answers, |call| answered_outcome(call).unwrap_or_default()) {
                let mut unclaimed = Unclaimed::new(records.get(&(*node, outcome)).map_or(&[], Vec::as_slice));
                unrecorded
                    .extend(unclaimed.claim(answers.into_iter().map(|call| (timeline.range_of_answer(call), call))));
            }
        }
        for ((node, outcome), records) in &records {
            let calls = calls.get(node).into_iter().flatten();
            let mut unclaimed = Unclaimed::new(records);
            unclaimed.claim(calls.flat_map(|call| timeline.possible_records(call, outcome)).map(|range| (range, ())));
            unexplained.extend(records.iter().filter(|(_, record)| unclaimed.0.contains_key(&record.revision)));
        }
    }
    report(history, unrecorded, unexplained, verdict);
    let answers = history.calls.iter().filter(|call| answered_outcome(call).is_some());
    Counts {
        checked: answers.clone().filter(|call| must_have_record(history, call)).count(),
        answers: answers.count(),
        records: records.values().flatten().map(|(_, record)| record.count).sum(),
    }
}

fn report(
    history: &History,
    unrecorded: Vec<&Call>,
    unexplained: Vec<(NodeId, &ObservedAuditRecord)>,
    verdict: &mut CheckerVerdict,
) {
    for ((node, operation), calls) in group_by(unrecorded.into_iter(), |call| (call.node, call.operation)) {
        verdict.add_violation(format!(
            "{} no record for {} answers to {operation:?}. One is on the key {}, with revision {}, at {}.",
            node.map_or("The audit logs have".into(), |node| format!("The audit log of node {node} has")),
            calls.len(),
            calls[0].key,
            calls[0].revision,
            history.describe_time(calls[0].ended),
        ));
    }
    for ((node, operation), records) in group_by(unexplained.into_iter(), |(node, record)| (*node, record.operation)) {
        let ObservedAuditRecord { number, caller, host, key, outcome, revision, .. } = records[0].1;
        verdict.add_violation(format!(
            "The audit log of node {node} records more {operation:?} calls than were made. {} records are suspect. One is \
             number {number}: {caller} on {host}, key {key}, {outcome}, revision {revision}.",
            records.len(),
        ));
    }
}

/// How many calls the records of each revision still stand for.
struct Unclaimed(BTreeMap<u64, u64>);

impl Unclaimed {
    fn new(records: &[(NodeId, &ObservedAuditRecord)]) -> Unclaimed {
        let mut counts = BTreeMap::new();
        records.iter().for_each(|(_, record)| *counts.entry(record.revision).or_default() += record.count);
        Unclaimed(counts)
    }

    /// Gives a record to as many claims as possible, and returns the others. The range that ends first chooses first, and takes the
    /// lowest revision: that yields a maximum matching.
    fn claim<T>(&mut self, claims: impl Iterator<Item = (Revisions, T)>) -> Vec<T> {
        let mut claims: Vec<_> = claims.collect();
        claims.sort_by_key(|(range, _)| *range.end());
        let mut take_lowest = |range: Revisions| {
            let (&revision, left) = self.0.range_mut(*range.start()..).next().filter(|(at, _)| range.contains(at))?;
            *left -= 1;
            if *left == 0 {
                self.0.remove(&revision);
            }
            Some(())
        };
        claims.into_iter().filter_map(|(range, claim)| take_lowest(range).is_none().then_some(claim)).collect()
    }
}

fn answered_outcome(call: &Call) -> Option<&str> {
    match call.outcome {
        Outcome::Ok => Some("ok"),
        Outcome::Refused => OUTCOMES.into_iter().find(|outcome| *outcome == call.reason),
        Outcome::Failed | Outcome::Unknown => None,
    }
}

fn must_have_record(history: &History, call: &Call) -> bool {
    let may_be_unsynced = history.faults.iter().any(|fault| {
        let hits_node = fault.lost_power.iter().any(|victim| call.node.is_none_or(|node| node == *victim));
        hits_node && fault.began <= call.ended + UNSYNCED_MAX && call.began <= fault.began + ONSET_MAX
    });
    answered_outcome(call).is_some() && !may_be_unsynced
}

/// What the answers reveal about the cluster's revision at each time.
struct RevisionTimeline<'a> {
    history: &'a History,
    /// When an answer ended, and the highest revision of all answers until then.
    reached: Vec<(Nanos, u64)>,
    /// When a linearizable read began, and its revision.
    read: Vec<(Nanos, u64)>,
    /// When a change began, and its revision.
    written: Vec<(Nanos, u64)>,
}

impl<'a> RevisionTimeline<'a> {
    fn new(history: &'a History) -> RevisionTimeline<'a> {
        // A recovery may take the revision back.
        let valid_until = history.recovery().map_or(Nanos::MAX, |(fault, _)| fault.began);
        let answers = history.calls.iter().filter(|call| call.revision != 0 && call.ended < valid_until);
        let mut reached: Vec<_> = answers.clone().map(|call| (call.ended, call.revision)).collect();
        reached.sort_unstable();
        (1..reached.len()).for_each(|at| reached[at].1 = reached[at].1.max(reached[at - 1].1));

        let begun_by = |clients: &[ClientKind]| {
            let calls = answers.clone().filter(|call| clients.contains(&call.client));
            calls.map(|call| (call.began, call.revision)).collect()
        };
        let read = begun_by(&[ClientKind::Probe, ClientKind::LibraryEncrypt]);
        RevisionTimeline { history, reached, read, written: begun_by(&[ClientKind::LibraryWrite]) }
    }

    /// The revisions of a successful record that a node wrote in this period.
    fn range_during(&self, from: Nanos, until: Nanos) -> Revisions {
        let earlier = self.reached.partition_point(|(ended, _)| ended + STALE_MAX < from);
        let lowest = earlier.checked_sub(1).map_or(0, |at| self.reached[at].1);
        let recovery = self.history.recovery().filter(|(fault, _)| until >= fault.began);
        let lowest = recovery.map_or(lowest, |(_, recovery)| lowest.min(recovery.revision));

        let first_after = |calls: &[(Nanos, u64)], time: Nanos| {
            let later = calls.get(calls.partition_point(|(began, _)| *began <= time));
            later.map_or(u64::MAX, |(_, revision)| *revision)
        };
        lowest..=first_after(&self.written, until).min(first_after(&self.read, until.saturating_add(SKIPPED_HEADS_MAX)))
    }

    fn range_of_answer(&self, call: &Call) -> Revisions {
        match (call.outcome, call.revision) {
            (Outcome::Ok, 0) => self.range_during(call.began, call.ended),
            (Outcome::Ok, revision) => revision..=revision,
            _ => 0..=u64::MAX,
        }
    }

    /// One range for each record with this outcome that the call may have caused.
    fn possible_records(&self, call: &Call, outcome: &str) -> Vec<Revisions> {
        let answered = answered_outcome(call);
        let mut ranges = Vec::from_iter((answered == Some(outcome)).then(|| self.range_of_answer(call)));
        for (from, until) in self.periods_of_unanswered_attempts(call) {
            ranges.push(match (outcome, call.request) {
                // A repeated request gets the revision of its first answer.
                ("ok", Some(_)) => self.range_during(0, until),
                ("ok", None) => self.range_during(from, until),
                _ => 0..=u64::MAX,
            });
        }
        ranges
    }

    /// When nodes may have carried out attempts whose answers the caller never got: during the call, or when a fault ended.
    fn periods_of_unanswered_attempts(&self, call: &Call) -> Vec<(Nanos, Nanos)> {
        let end = |fault: &Fault| fault.recovered.unwrap_or(Nanos::MAX);
        let mut faults =
            self.history.faults.iter().filter(|fault| fault.began <= call.ended && call.began <= end(fault));
        let own = (call.began, call.ended + LATE_ARRIVAL_MAX);
        let is_answered = answered_outcome(call).is_some();
        if call.node.is_some() && (is_answered || call.reason.to_lowercase().contains("connection refused")) {
            return Vec::new();
        }
        if call.ended - call.began < SINGLE_ATTEMPT_TIME {
            // A connection can break at any step of an operator's work, or of a reset. Other faults break it only when they begin.
            let may_break = |fault: &Fault| {
                matches!(fault.class, FaultClass::DegradedLinks | FaultClass::PlannedChange | FaultClass::DayPasses)
                    || call.began < fault.began + ONSET_MAX
            };
            return Vec::from_iter((!is_answered || faults.any(may_break)).then_some(own));
        }
        let late = faults.map(|fault| match !fault.clients.is_empty() || fault.class == FaultClass::DegradedLinks {
            true => (call.began, end(fault).saturating_add(RETRANSMISSION_MAX)),
            false if fault.class.slows_disks() => (call.began, end(fault).saturating_add(LATE_ARRIVAL_MAX)),
            false => (fault.healed.saturating_sub(SECOND), end(fault).saturating_add(LATE_ARRIVAL_MAX)),
        });
        late.chain([own]).collect::<Vec<_>>().repeat(if call.node.is_some() { 1 } else { ATTEMPTS_MAX })
    }
}
