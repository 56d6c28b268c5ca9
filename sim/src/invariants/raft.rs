//! Checks Raft's safety properties from outside, in messages and on disks. A leader sends only under its own id, logs
//! match, and committed entries never change. Vote, term and applied index never go back, even across crashes.
//!
//! A leader id is a pair of term and node, ordered in that way, as openraft's advanced leader ids are. So several nodes
//! may lead in one term, in ascending order of their numbers. The checker therefore looks for a second leader of one
//! *pair*, not of one term, because the pair identifies entries. A vote never goes back to a lower pair.

use super::{Board, Invariant};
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
type Leader = (u64, u64);
/// A vote: the candidate, and whether a majority has granted it.
type Ballot = (Leader, bool);

/// Observes the Raft messages between nodes, and their disks.
pub struct Raft {
    board: Arc<Board>,
    heard: Mutex<Heard>,
}

#[derive(Default)]
struct Heard {
    /// Every entry that was ever sent, by index and leader: its digest, and the leader of the entry before it.
    sent: BTreeMap<(u64, Leader), Sent>,
    /// The digest of each committed entry by index, and the first node that had it.
    committed: BTreeMap<u64, (Digest, NodeId)>,
    voters: BTreeMap<NodeId, Voter>,
    /// The highest vote that was ever read from each disk.
    ballots: BTreeMap<NodeId, Ballot>,
    logs: BTreeMap<NodeId, Progress>,
    /// Nodes whose disk was rolled back, and when.
    gone_back: BTreeMap<NodeId, Instant>,
}

#[derive(Clone, Copy)]
struct Sent {
    digest: Digest,
    before: Option<Leader>,
}

/// The votes that a node has granted, and those that it was asked for.
#[derive(Default)]
struct Voter {
    /// The greatest vote that it has granted.
    granted: Leader,
    /// Votes that it was asked for.
    asked: Vec<Question>,
}

/// A vote request that a node has received.
struct Question {
    candidate: Leader,
    /// What the voter had granted when it was asked.
    floor: Leader,
}

/// The last observed progress of a node.
#[derive(Default)]
struct Progress {
    life: u64,
    term: u64,
    applied: u64,
    /// The applied index up to which its log was checked.
    read: u64,
}

/// Entries that are remembered, at most: the oldest go first.
const ENTRIES_MAX: usize = 200_000;
/// Most vote requests that are remembered for one node.
const QUESTIONS_MAX: usize = 256;
/// Entries that are read from a log at once, at most.
const READ_ENTRIES_MAX: usize = 100_000;

impl Raft {
    /// A checker that has observed nothing yet.
    pub fn new(board: Arc<Board>) -> Self {
        Raft { board, heard: Mutex::default() }
    }

    /// Checks a Raft request when it arrives. `from` itself sent it to `to`, at the time `sent`.
    pub fn request(&self, from: NodeId, to: NodeId, sent: Instant, body: &[u8]) {
        let Ok(request) = pb::RaftRequest::decode(body) else { return };
        self.silent(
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
        let mut wrong = Vec::new();
        {
            let mut heard = self.heard.lock();
            match request.body {
                Some(raft_request::Body::Append(append)) => {
                    wrong.extend(leads(from, append.vote.as_ref()));
                    wrong.extend(heard.entries(&append));
                }
                Some(raft_request::Body::Snapshot(part)) => wrong.extend(leads(from, part.vote.as_ref())),
                Some(raft_request::Body::Offer(offer)) => wrong.extend(leads(from, offer.vote.as_ref())),
                Some(raft_request::Body::Vote(vote)) => {
                    wrong.extend(heard.voters.entry(to).or_default().ask(from, vote.vote.as_ref()));
                }
                Some(raft_request::Body::PreVote(_) | raft_request::Body::Transfer(_)) | None => return,
            }
        }
        self.tell(from, &wrong);
    }

    /// Checks the reply of `from` to a request of `to`, when it is sent.
    pub fn answer(&self, from: NodeId, to: NodeId, question: &[u8], body: &[u8]) {
        let asked = pb::RaftRequest::decode(question).ok().and_then(|question| question.body);
        let Ok(reply) = pb::RaftReply::decode(body) else { return };
        self.silent(
            from,
            Instant::now(),
            match &reply.body {
                Some(raft_reply::Body::Append(_) | raft_reply::Body::Snapshot(_)) => Some("answers a leader"),
                Some(raft_reply::Body::Vote(_)) => Some("answers a candidate"),
                Some(raft_reply::Body::Transfer(_)) | None => None,
            },
        );
        let Some(raft_request::Body::Vote(_)) = asked else { return };
        let Some(raft_reply::Body::Vote(reply)) = reply.body else { return };
        let Some(vote) = reply.vote.as_ref().and_then(pair).filter(|vote| reply.granted && vote.1 == to.0) else {
            return;
        };
        let floor = self.heard.lock().voters.entry(from).or_default().grant(vote);
        if let Some(floor) = floor {
            self.board.expect(Invariant::Raft, vote >= floor, || {
                format!("node {from} voted for {}, but had voted for {} before", named(vote), named(floor))
            });
        }
    }

    /// Checks that a node's term and applied index do not go back. The reported term may lag behind its vote, so across
    /// incarnations only the vote on its disk counts, which [`RaftChecker::check_disk`] checks.
    pub fn status(&self, node: NodeId, life: u64, term: u64, applied: u64) {
        let was = {
            let mut heard = self.heard.lock();
            let log = heard.logs.entry(node).or_default();
            // After a restart the log is checked again from the beginning: it must be unchanged.
            let read = if log.life == life { log.read } else { 0 };
            std::mem::replace(log, Progress { life, term, applied, read })
        };
        let same_life = was.life == life;
        self.board.expect(Invariant::Raft, !same_life || term >= was.term, || {
            format!("node {node}, incarnation {life}, is in term {term}, but was in term {}", was.term)
        });
        let invariant = if same_life { Invariant::Raft } else { Invariant::Survives };
        self.board.expect(invariant, applied >= was.applied, || {
            format!("node {node}, incarnation {life}, has applied {applied} entries, but had applied {}", was.applied)
        });
    }

    /// Checks a node's disk: the entries up to `applied` that are new in this incarnation, the order of those and of
    /// all later ones, and the vote.
    pub fn log(&self, node: NodeId, applied: u64, disk: &SimDisk) {
        let read = self.heard.lock().logs.entry(node).or_default().read;
        let stored = applied_entries(disk, read + 1, applied);
        // Applied entries never change, so the order check starts at the last one that was checked.
        let mut wrong: Vec<String> = disorder(disk, read).into_iter().collect();
        {
            let mut heard = self.heard.lock();
            if let Some((last, _)) = stored.last() {
                heard.logs.entry(node).or_default().read = *last;
            }
            wrong.extend(stored.into_iter().filter_map(|entry| self.committed(&mut heard, node, entry)));
            trim(&mut heard.committed);
            wrong.extend(heard.vote(node, disk));
        }
        self.board.checked(Invariant::Raft);
        wrong.iter().for_each(|what| self.board.broke(Invariant::Raft, format!("node {node}: {what}")));
    }

    /// Compares an applied entry with what other nodes committed at its index. Returns the problem, if there is one.
    fn committed(&self, heard: &mut Heard, node: NodeId, (index, digest): (u64, Digest)) -> Option<String> {
        let (was, other) = *heard.committed.entry(index).or_insert((digest, node));
        if was != digest {
            return Some(format!("its entry {index} is {digest}, but was {was} on node {other} when committed"));
        }
        if other != node {
            self.board.checked(Invariant::Raft);
        }
        None
    }

    /// Forgets a node's votes and progress, because its disk was wiped or corrupted.
    pub fn forget(&self, node: NodeId) {
        let mut heard = self.heard.lock();
        heard.voters.remove(&node);
        heard.ballots.remove(&node);
        heard.logs.remove(&node);
    }

    /// Records that a node's disk was rolled back. From now on it must take no part in Raft.
    pub fn rolled_back(&self, node: NodeId) {
        self.forget(node);
        self.heard.lock().gone_back.insert(node, Instant::now());
    }

    /// Reports a message that a node sent after its disk was rolled back. Earlier messages may still be in flight.
    fn silent(&self, from: NodeId, at: Instant, says: Option<&'static str>) {
        let gone_back = self.heard.lock().gone_back.get(&from).is_some_and(|since| at > *since);
        let Some(says) = says.filter(|_| gone_back) else { return };
        self.board.broke(Invariant::Raft, format!("node {from} {says}, after its disk was rolled back"));
    }

    fn tell(&self, from: NodeId, wrong: &[String]) {
        self.board.expect(Invariant::Raft, wrong.is_empty(), || format!("node {from}: {}", wrong.join("; ")));
    }
}

impl Heard {
    /// Checks the entries of an append against all that were sent before. Returns the problem, if there is one.
    fn entries(&mut self, append: &pb::RaftAppend) -> Option<String> {
        let mut before = append.previous.as_ref().and_then(position);
        let mut wrong = None;
        for entry in &append.entries {
            let Some((index, leader)) = entry.log_id.as_ref().and_then(position) else { continue };
            let before_leader = before.filter(|(before, _)| before + 1 == index).map(|(_, leader)| leader);
            let new = Sent { digest: digest(&entry.encode_to_vec()), before: before_leader };
            let old = self.sent.entry((index, leader)).or_insert(new);
            if old.digest != new.digest {
                wrong = Some(format!("entry {index} of {} has changed", named(leader)));
            }
            if let (Some(was), Some(is)) = (old.before, new.before)
                && was != is
            {
                let (was, is) = (named(was), named(is));
                wrong = Some(format!(
                    "entry {index} of {} follows an entry of {is}, but followed one of {was}",
                    named(leader)
                ));
            }
            old.before = old.before.or(new.before);
            before = Some((index, leader));
        }
        trim(&mut self.sent);
        wrong
    }

    /// Checks that the vote on a node's disk is not lower than one that it granted, or than one that was there before.
    fn vote(&mut self, node: NodeId, disk: &SimDisk) -> Vec<String> {
        let Some(ballot) = ballot(disk) else { return Vec::new() };
        let highest = self.ballots.entry(node).or_insert(ballot);
        let fallen = (ballot < *highest).then(|| {
            let (is, was) = (named(ballot.0), named(highest.0));
            format!("its disk has the vote for {is} (committed: {}), but had that for {was} ({})", ballot.1, highest.1)
        });
        // Report it only once.
        *highest = ballot;
        let lost = self.voters.get(&node).and_then(|voter| voter.lost(ballot.0));
        fallen.into_iter().chain(lost).collect()
    }
}

impl Voter {
    fn ask(&mut self, from: NodeId, vote: Option<&pb::RaftVote>) -> Option<String> {
        let candidate = vote.and_then(pair)?;
        if candidate.1 != from.0 {
            return Some(format!("it asks for votes for {}", named(candidate)));
        }
        // Keep the first request of a candidate: a reply may belong to that one.
        if self.asked.iter().all(|question| question.candidate != candidate) {
            self.asked.push(Question { candidate, floor: self.granted });
        }
        if self.asked.len() > QUESTIONS_MAX {
            self.asked.remove(0);
        }
        None
    }

    /// Records a granted vote. Returns the lowest vote that it may be, or None if it answers no known request.
    fn grant(&mut self, vote: Leader) -> Option<Leader> {
        let question = self.asked.iter().find(|question| question.candidate == vote)?;
        let floor = question.floor;
        self.granted = self.granted.max(vote);
        Some(floor)
    }

    /// Checks that the vote on the node's disk is not lower than the highest one that it granted.
    fn lost(&self, vote: Leader) -> Option<String> {
        (vote < self.granted)
            .then(|| format!("its disk has the vote for {}, but it had voted for {}", named(vote), named(self.granted)))
    }
}

/// Checks that a leader's message carries the sender's own, committed vote.
fn leads(from: NodeId, vote: Option<&pb::RaftVote>) -> Option<String> {
    let leader = vote.and_then(pair)?;
    let good = leader.1 == from.0 && vote.is_some_and(|vote| vote.committed);
    (!good).then(|| format!("it leads as {}", named(leader)))
}

/// The digests of the entries in `from..=applied` on the disk, after the last gap. Entries before a gap may be left
/// over from a log that a snapshot has replaced.
fn applied_entries(disk: &SimDisk, from: u64, applied: u64) -> Vec<(u64, Digest)> {
    if from > applied {
        return Vec::new();
    }
    let pairs = stored(disk, Space::Log, &from.to_be_bytes(), &(applied + 1).to_be_bytes(), READ_ENTRIES_MAX);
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
fn disorder(disk: &SimDisk, from: u64) -> Option<String> {
    let purged = disk.pair(Space::Raft, b"purged").and_then(|id| pb::RaftLogId::decode(id).ok());
    let from = from.max(purged.map_or(0, |id| id.index + 1));
    let pairs = stored(disk, Space::Log, &from.to_be_bytes(), &u64::MAX.to_be_bytes(), READ_ENTRIES_MAX);
    let (mut before, mut wrong) = (None, None);
    for (at, (index, leader)) in pairs.into_iter().filter_map(placed) {
        if at != index {
            return Some(format!("entry {index} is stored at index {at} in its log"));
        }
        match before {
            Some((last, other)) if last + 1 == index && other > leader => {
                let (is, was) = (named(leader), named(other));
                wrong = Some(format!("entry {index} is of {is}, but the one before it is of {was}"));
            }
            Some((last, _)) if last + 1 == index => {}
            Some(_) | None => wrong = None,
        }
        before = Some((index, leader));
    }
    wrong
}

/// The index under which an entry is stored, and the index and leader in its log id.
fn placed((key, value): (Bytes, Bytes)) -> Option<(u64, (u64, Leader))> {
    let entry = pb::RaftEntry::decode(value).ok()?;
    Some((u64::from_be_bytes(key[..].try_into().ok()?), entry.log_id.as_ref().and_then(position)?))
}

/// The vote on a disk, or the default vote if there is none. None if it is corrupt, which other checks report.
fn ballot(disk: &SimDisk) -> Option<Ballot> {
    let Some(stored) = disk.pair(Space::Raft, b"vote") else { return Some(Ballot::default()) };
    let vote = pb::RaftVote::decode(stored).ok()?;
    Some((pair(&vote)?, vote.committed))
}

fn stored(disk: &SimDisk, space: Space, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
    disk.scan_now(space, from, Some(to), limit)
}

fn pair(vote: &pb::RaftVote) -> Option<Leader> {
    vote.leader.as_ref().map(|leader| (leader.term, leader.node))
}

fn position(id: &pb::RaftLogId) -> Option<(u64, Leader)> {
    id.leader.as_ref().map(|leader| (id.index, (leader.term, leader.node)))
}

fn named((term, node): Leader) -> String {
    format!("node {node} in term {term}")
}

fn digest(bytes: &[u8]) -> Digest {
    crypto::sha256(&[bytes])
}

fn trim<K: Ord, V>(entries: &mut BTreeMap<K, V>) {
    while entries.len() > ENTRIES_MAX {
        entries.pop_first();
    }
}

#[cfg(test)]
mod tests;
