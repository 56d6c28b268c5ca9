//! Checks Raft's safety properties from outside, in messages and on disks. A leader sends only under its own id, logs
//! match, and committed entries never change. Vote, term and applied index never go back, even across crashes.
//!
//! A leader id is a pair of term and node, ordered in that way, as openraft's advanced leader ids are. So several nodes
//! may lead in one term, in ascending order of their numbers. The checker therefore looks for a second leader of one
//! *pair*, not of one term, because the pair identifies entries. A vote never goes back to a lower pair.

use super::{Invariant, Violations};
use crate::disk::SimDisk;
use bytes::Bytes;
use claviger_core::crypto;
use claviger_core::name::{Digest, NodeId};
use claviger_env::disk::Space;
use claviger_proto::peer::v1 as pb;
use claviger_proto::peer::v1::{raft_reply, raft_request};
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// Term and node of a leader, or of a candidate.
type LeaderId = (u64, u64);
/// A vote: the candidate, and whether a majority has granted it.
type StoredVote = (LeaderId, bool);

/// Observes the Raft messages between nodes, and their disks.
pub struct RaftChecker {
    violations: Arc<Violations>,
    observed: Mutex<RaftObservations>,
}

#[derive(Default)]
struct RaftObservations {
    /// Every entry that was ever sent, by index and leader: its digest, and the leader of the entry before it.
    sent: BTreeMap<(u64, LeaderId), SentEntry>,
    /// The digest of each committed entry by index, and the first node that had it.
    committed: BTreeMap<u64, (Digest, NodeId)>,
    voters: BTreeMap<NodeId, VoterState>,
    /// The highest vote that was ever read from each disk.
    stored_votes: BTreeMap<NodeId, StoredVote>,
    logs: BTreeMap<NodeId, ObservedProgress>,
    /// Nodes whose disk was rolled back, and when.
    disk_rolled_back: BTreeMap<NodeId, Instant>,
}

#[derive(Clone, Copy)]
struct SentEntry {
    digest: Digest,
    before: Option<LeaderId>,
}

/// The votes that a node has granted, and those that it was asked for.
#[derive(Default)]
struct VoterState {
    /// The greatest vote that it has granted.
    granted: LeaderId,
    /// Votes that it was asked for.
    requests: Vec<VoteRequestSeen>,
}

/// A vote request that a node has received.
struct VoteRequestSeen {
    candidate: LeaderId,
    /// What the voter had granted when it was asked.
    floor: LeaderId,
}

/// The last observed progress of a node.
#[derive(Default)]
struct ObservedProgress {
    incarnation: u64,
    term: u64,
    applied: u64,
    /// The applied index up to which its log was checked.
    read: u64,
}

/// Entries that are remembered, at most: the oldest go first.
const ENTRIES_MAX: usize = 200_000;
/// Most vote requests that are remembered for one node.
const VOTE_REQUESTS_MAX: usize = 256;
/// Entries that are read from a log at once, at most.
const READ_ENTRIES_MAX: usize = 100_000;

impl RaftChecker {
    /// A checker that has observed nothing yet.
    pub fn new(violations: Arc<Violations>) -> Self {
        RaftChecker { violations, observed: Mutex::default() }
    }

    /// Checks a Raft request when it arrives. `from` itself sent it to `to`, at the time `sent`.
    pub fn check_raft_request_is_safe(&self, from: NodeId, to: NodeId, sent: Instant, body: &[u8]) {
        let Ok(request) = pb::RaftRequest::decode(body) else { return };
        self.check_silent_after_rollback(
            from,
            sent,
            match &request.body {
                Some(
                    raft_request::Body::Append(_) | raft_request::Body::Offer(_) | raft_request::Body::Snapshot(_),
                ) => Some("leads"),
                Some(raft_request::Body::Vote(_) | raft_request::Body::PreVote(_)) => Some("stands for election"),
                Some(raft_request::Body::Transfer(_)) | None => None,
            },
        );
        let mut problems = Vec::new();
        {
            let mut observed = self.observed.lock();
            match request.body {
                Some(raft_request::Body::Append(append)) => {
                    problems.extend(check_leader_sends_own_committed_vote(from, append.vote.as_ref()));
                    problems.extend(observed.check_append_matches_earlier_sends(&append));
                }
                Some(raft_request::Body::Snapshot(part)) => {
                    problems.extend(check_leader_sends_own_committed_vote(from, part.vote.as_ref()))
                }
                Some(raft_request::Body::Offer(offer)) => {
                    problems.extend(check_leader_sends_own_committed_vote(from, offer.vote.as_ref()))
                }
                Some(raft_request::Body::Vote(vote)) => {
                    problems.extend(
                        observed.voters.entry(to).or_default().check_and_record_vote_request(from, vote.vote.as_ref()),
                    );
                }
                Some(raft_request::Body::PreVote(_) | raft_request::Body::Transfer(_)) | None => return,
            }
        }
        self.count_check_and_report_problems(from, &problems);
    }

    /// Checks the reply of `from` to a request of `to`, when it is sent.
    pub fn check_reply_keeps_votes_monotonic(&self, from: NodeId, to: NodeId, request_body: &[u8], body: &[u8]) {
        let request = pb::RaftRequest::decode(request_body).ok().and_then(|question| question.body);
        let Ok(reply) = pb::RaftReply::decode(body) else { return };
        self.check_silent_after_rollback(
            from,
            Instant::now(),
            match &reply.body {
                Some(raft_reply::Body::Append(_) | raft_reply::Body::Snapshot(_)) => Some("answers a leader"),
                Some(raft_reply::Body::Vote(_)) => Some("answers a candidate"),
                Some(raft_reply::Body::Transfer(_)) | None => None,
            },
        );
        let Some(raft_request::Body::Vote(_)) = request else { return };
        let Some(raft_reply::Body::Vote(reply)) = reply.body else { return };
        let Some(vote) = reply.vote.as_ref().and_then(leader_id_of_vote).filter(|vote| reply.granted && vote.1 == to.0)
        else {
            return;
        };
        let floor = self.observed.lock().voters.entry(from).or_default().record_grant_and_get_prior_vote(vote);
        if let Some(floor) = floor {
            self.violations.report_unless(Invariant::RaftSafety, vote >= floor, || {
                format!(
                    "node {from} voted for {}, but had voted for {} before",
                    format_leader(vote),
                    format_leader(floor)
                )
            });
        }
    }

    /// Checks that a node's term and applied index do not go back. The reported term may lag behind its vote, so across
    /// incarnations only the vote on its disk counts, which [`RaftChecker::check_log_and_vote_on_disk`] checks. After a
    /// restart, entries that it had applied may be only in its log, which ends at `logged`. `restart.rs` checks what those
    /// entries may change.
    pub fn check_term_and_applied_never_go_back(
        &self,
        node: NodeId,
        incarnation: u64,
        term: u64,
        applied: u64,
        logged: u64,
    ) {
        let was = {
            let mut observed = self.observed.lock();
            let log = observed.logs.entry(node).or_default();
            // After a restart the log is checked again from the beginning: it must be unchanged.
            let read = if log.incarnation == incarnation { log.read } else { 0 };
            std::mem::replace(log, ObservedProgress { incarnation, term, applied, read })
        };
        let same_incarnation = was.incarnation == incarnation;
        self.violations.report_unless(Invariant::RaftSafety, !same_incarnation || term >= was.term, || {
            format!("node {node}, incarnation {incarnation}, is in term {term}, but was in term {}", was.term)
        });
        let invariant = if same_incarnation { Invariant::RaftSafety } else { Invariant::Durability };
        let kept = if same_incarnation { applied } else { applied.max(logged) };
        self.violations.report_unless(invariant, kept >= was.applied, || {
            format!("node {node}, incarnation {incarnation}, has {kept} entries, but had applied {}", was.applied)
        });
    }

    /// Checks a node's disk: the entries up to `applied` that are new in this incarnation, the order of those and of
    /// all later ones, and the vote.
    pub fn check_log_and_vote_on_disk(&self, node: NodeId, applied: u64, disk: &SimDisk) {
        let read = self.observed.lock().logs.entry(node).or_default().read;
        let stored = applied_entry_digests_on_disk(disk, read + 1, applied);
        // Applied entries never change, so the order check starts at the last one that was checked.
        let mut problems: Vec<String> = check_log_order(disk, read).into_iter().collect();
        {
            let mut observed = self.observed.lock();
            if let Some((last, _)) = stored.last() {
                observed.logs.entry(node).or_default().read = *last;
            }
            problems.extend(
                stored.into_iter().filter_map(|entry| self.check_entry_matches_committed(&mut observed, node, entry)),
            );
            evict_oldest_beyond_limit(&mut observed.committed);
            problems.extend(observed.check_stored_vote_never_goes_back(node, disk));
        }
        self.violations.count_check(Invariant::RaftSafety);
        problems.iter().for_each(|what| self.violations.report(Invariant::RaftSafety, format!("node {node}: {what}")));
    }

    /// Compares an applied entry with what other nodes committed at its index. Returns the problem, if there is one.
    fn check_entry_matches_committed(
        &self,
        observed: &mut RaftObservations,
        node: NodeId,
        (index, digest): (u64, Digest),
    ) -> Option<String> {
        let (was, other) = *observed.committed.entry(index).or_insert((digest, node));
        if was != digest {
            return Some(format!("its entry {index} is {digest}, but was {was} on node {other} when committed"));
        }
        if other != node {
            self.violations.count_check(Invariant::RaftSafety);
        }
        None
    }

    /// Forgets a node's votes and progress, because its disk was wiped or corrupted.
    pub fn forget_node(&self, node: NodeId) {
        let mut observed = self.observed.lock();
        observed.voters.remove(&node);
        observed.stored_votes.remove(&node);
        observed.logs.remove(&node);
    }

    /// Records that a node's disk was rolled back. From now on it must take no part in Raft.
    pub fn on_disk_rollback(&self, node: NodeId) {
        self.forget_node(node);
        self.observed.lock().disk_rolled_back.insert(node, Instant::now());
    }

    /// Reports a message that a node sent after its disk was rolled back. Earlier messages may still be in flight.
    fn check_silent_after_rollback(&self, from: NodeId, at: Instant, action: Option<&'static str>) {
        let disk_rolled_back = self.observed.lock().disk_rolled_back.get(&from).is_some_and(|since| at > *since);
        let Some(action) = action.filter(|_| disk_rolled_back) else { return };
        self.violations.report(Invariant::RaftSafety, format!("node {from} {action}, after its disk was rolled back"));
    }

    fn count_check_and_report_problems(&self, from: NodeId, problems: &[String]) {
        self.violations.report_unless(Invariant::RaftSafety, problems.is_empty(), || {
            format!("node {from}: {}", problems.join("; "))
        });
    }
}

impl RaftObservations {
    /// Checks the entries of an append against all that were sent before. Returns the problem, if there is one.
    fn check_append_matches_earlier_sends(&mut self, append: &pb::RaftAppend) -> Option<String> {
        let mut before = append.previous.as_ref().and_then(index_and_leader);
        let mut problems = None;
        for entry in &append.entries {
            let Some((index, leader)) = entry.log_id.as_ref().and_then(index_and_leader) else { continue };
            let before_leader = before.filter(|(before, _)| before + 1 == index).map(|(_, leader)| leader);
            let new = SentEntry { digest: digest(&entry.encode_to_vec()), before: before_leader };
            let old = self.sent.entry((index, leader)).or_insert(new);
            if old.digest != new.digest {
                problems = Some(format!("entry {index} of {} has changed", format_leader(leader)));
            }
            if let (Some(was), Some(is)) = (old.before, new.before)
                && was != is
            {
                let (was, is) = (format_leader(was), format_leader(is));
                problems = Some(format!(
                    "entry {index} of {} follows an entry of {is}, but followed one of {was}",
                    format_leader(leader)
                ));
            }
            old.before = old.before.or(new.before);
            before = Some((index, leader));
        }
        evict_oldest_beyond_limit(&mut self.sent);
        problems
    }

    /// Checks that the vote on a node's disk is not lower than one that it granted, or than one that was there before.
    fn check_stored_vote_never_goes_back(&mut self, node: NodeId, disk: &SimDisk) -> Vec<String> {
        let Some(stored) = read_stored_vote(disk) else { return Vec::new() };
        let highest = self.stored_votes.entry(node).or_insert(stored);
        let fallen = (stored < *highest).then(|| {
            let (is, was) = (format_leader(stored.0), format_leader(highest.0));
            format!("its disk has the vote for {is} (committed: {}), but had that for {was} ({})", stored.1, highest.1)
        });
        // Report it only once.
        *highest = stored;
        let lost = self.voters.get(&node).and_then(|voter| voter.check_vote_persisted(stored.0));
        fallen.into_iter().chain(lost).collect()
    }
}

impl VoterState {
    fn check_and_record_vote_request(&mut self, from: NodeId, vote: Option<&pb::RaftVote>) -> Option<String> {
        let candidate = vote.and_then(leader_id_of_vote)?;
        if candidate.1 != from.0 {
            return Some(format!("it asks for votes for {}", format_leader(candidate)));
        }
        // Keep the first request of a candidate: a reply may belong to that one.
        if self.requests.iter().all(|question| question.candidate != candidate) {
            self.requests.push(VoteRequestSeen { candidate, floor: self.granted });
        }
        if self.requests.len() > VOTE_REQUESTS_MAX {
            self.requests.remove(0);
        }
        None
    }

    /// Records a granted vote. Returns the lowest vote that it may be, or None if it answers no known request.
    fn record_grant_and_get_prior_vote(&mut self, vote: LeaderId) -> Option<LeaderId> {
        let question = self.requests.iter().find(|question| question.candidate == vote)?;
        let floor = question.floor;
        self.granted = self.granted.max(vote);
        Some(floor)
    }

    /// Checks that the vote on the node's disk is not lower than the highest one that it granted.
    fn check_vote_persisted(&self, vote: LeaderId) -> Option<String> {
        (vote < self.granted).then(|| {
            format!(
                "its disk has the vote for {}, but it had voted for {}",
                format_leader(vote),
                format_leader(self.granted)
            )
        })
    }
}

/// Checks that a leader's message carries the sender's own, committed vote.
fn check_leader_sends_own_committed_vote(from: NodeId, vote: Option<&pb::RaftVote>) -> Option<String> {
    let leader = vote.and_then(leader_id_of_vote)?;
    let good = leader.1 == from.0 && vote.is_some_and(|vote| vote.committed);
    (!good).then(|| format!("it leads as {}", format_leader(leader)))
}

/// The digests of the entries in `from..=applied` on the disk, after the last gap. Entries before a gap may be left
/// over from a log that a snapshot has replaced.
fn applied_entry_digests_on_disk(disk: &SimDisk, from: u64, applied: u64) -> Vec<(u64, Digest)> {
    if from > applied {
        return Vec::new();
    }
    let pairs = scan_disk(disk, Space::Log, &from.to_be_bytes(), &(applied + 1).to_be_bytes(), READ_ENTRIES_MAX);
    let index = |key: &Bytes| key[..].try_into().ok().map(u64::from_be_bytes);
    let entries: Vec<_> = pairs.iter().filter_map(|(key, value)| Some((index(key)?, digest(value)))).collect();
    let mut whole: Vec<_> = (0..=applied)
        .rev()
        .zip(entries.iter().rev())
        .map_while(|(index, entry)| (entry.0 == index).then_some(*entry))
        .collect();
    whole.reverse();
    whole
}

/// Checks the order of the entries on a disk from `from` on: leader ids never decrease, and each entry is stored under
/// its own index. Ignores purged entries, and those before a gap, which may be left over from a log that a snapshot has
/// replaced.
fn check_log_order(disk: &SimDisk, from: u64) -> Option<String> {
    let purged = disk.read_unchecked(Space::Raft, b"purged").and_then(|id| pb::RaftLogId::decode(id).ok());
    let from = from.max(purged.map_or(0, |id| id.index + 1));
    let pairs = scan_disk(disk, Space::Log, &from.to_be_bytes(), &u64::MAX.to_be_bytes(), READ_ENTRIES_MAX);
    let (mut before, mut problems) = (None, None);
    for (at, (index, leader)) in pairs.into_iter().filter_map(decode_stored_entry) {
        if at != index {
            return Some(format!("entry {index} is stored at index {at} in its log"));
        }
        match before {
            Some((last, other)) if last + 1 == index && other > leader => {
                let (is, was) = (format_leader(leader), format_leader(other));
                problems = Some(format!("entry {index} is of {is}, but the one before it is of {was}"));
            }
            Some((last, _)) if last + 1 == index => {}
            Some(_) | None => problems = None,
        }
        before = Some((index, leader));
    }
    problems
}

/// The index under which an entry is stored, and the index and leader in its log id.
fn decode_stored_entry((key, value): (Bytes, Bytes)) -> Option<(u64, (u64, LeaderId))> {
    let entry = pb::RaftEntry::decode(value).ok()?;
    Some((u64::from_be_bytes(key[..].try_into().ok()?), entry.log_id.as_ref().and_then(index_and_leader)?))
}

/// The vote on a disk, or the default vote if there is none. None if it is corrupt, which other checks report.
fn read_stored_vote(disk: &SimDisk) -> Option<StoredVote> {
    let Some(stored) = disk.read_unchecked(Space::Raft, b"vote") else { return Some(StoredVote::default()) };
    let vote = pb::RaftVote::decode(stored).ok()?;
    Some((leader_id_of_vote(&vote)?, vote.committed))
}

fn scan_disk(disk: &SimDisk, space: Space, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
    disk.scan_unchecked(space, from, Some(to), limit)
}

fn leader_id_of_vote(vote: &pb::RaftVote) -> Option<LeaderId> {
    vote.leader.as_ref().map(|leader| (leader.term, leader.node))
}

fn index_and_leader(id: &pb::RaftLogId) -> Option<(u64, LeaderId)> {
    id.leader.as_ref().map(|leader| (id.index, (leader.term, leader.node)))
}

fn format_leader((term, node): LeaderId) -> String {
    format!("node {node} in term {term}")
}

fn digest(bytes: &[u8]) -> Digest {
    crypto::sha256(&[bytes])
}

fn evict_oldest_beyond_limit<K: Ord, V>(entries: &mut BTreeMap<K, V>) {
    while entries.len() > ENTRIES_MAX {
        entries.pop_first();
    }
}

#[cfg(test)]
mod tests;
