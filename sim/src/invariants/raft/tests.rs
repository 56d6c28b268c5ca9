//! Each check of the Raft checker, with a case that passes and a case that violates it.

use super::*;
use crate::disk::DiskDurability;
use claviger_env::disk::{Batch, Disk};
use std::time::Duration;

/// How long a frame is in flight.
const FLIGHT_TIME: Duration = Duration::from_millis(5);

fn leader_proto((term, node): LeaderId) -> Option<pb::RaftLeaderId> {
    Some(pb::RaftLeaderId { term, node })
}

fn vote_proto(of: LeaderId, committed: bool) -> Option<pb::RaftVote> {
    Some(pb::RaftVote { leader: leader_proto(of), committed })
}

fn log_id(index: u64, of: LeaderId) -> Option<pb::RaftLogId> {
    Some(pb::RaftLogId { leader: leader_proto(of), index })
}

fn log_entry(index: u64, of: LeaderId, text: &'static str) -> pb::RaftEntry {
    let payload = Some(pb::raft_entry::Payload::Batch(Bytes::from_static(text.as_bytes())));
    pb::RaftEntry { log_id: log_id(index, of), payload }
}

fn encode_request(body: raft_request::Body) -> Vec<u8> {
    pb::RaftRequest { envelope: None, body: Some(body) }.encode_to_vec()
}

fn encode_append(by: LeaderId, previous: Option<pb::RaftLogId>, entries: Vec<pb::RaftEntry>) -> Vec<u8> {
    let append = pb::RaftAppend { vote: vote_proto(by, true), previous, entries, leader_commit: None };
    encode_request(raft_request::Body::Append(append))
}

/// Delivers a request without delay.
fn show_request_to_checker(raft: &RaftChecker, from: u64, to: u64, body: &[u8]) {
    raft.check_raft_request_is_safe(NodeId(from), NodeId(to), Instant::now(), body);
}

/// A candidate asks a voter for its vote, and the voter replies with `granted`.
fn show_vote_exchange_to_checker(raft: &RaftChecker, voter: u64, candidate: LeaderId, granted: bool) {
    let request = pb::RaftVoteRequest { vote: vote_proto(candidate, false), last: None, leadership_transfer: false };
    let question = encode_request(raft_request::Body::Vote(request));
    show_request_to_checker(raft, candidate.1, voter, &question);
    let reply = pb::RaftVoteReply { vote: vote_proto(candidate, false), granted, last: None };
    let reply = pb::RaftReply { envelope: None, body: Some(raft_reply::Body::Vote(reply)) };
    raft.check_reply_keeps_votes_monotonic(NodeId(voter), NodeId(candidate.1), &question, &reply.encode_to_vec());
}

/// The invariants that a scenario violates.
fn violated_invariants(scenario: impl AsyncFnOnce(&RaftChecker, &SimDisk)) -> Vec<Invariant> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(async {
        let trace = Arc::new(crate::trace::Trace::new(1, None));
        let violations = Violations::new(trace.clone());
        let raft = RaftChecker::new(violations.clone());
        scenario(&raft, &SimDisk::new(trace, DiskDurability::Honest)).await;
        assert!(violations.check_counts()[&Invariant::RaftSafety] > 0);
        violations.to_vec().into_iter().map(|violation| violation.invariant).collect()
    })
}

const A: LeaderId = (2, 1);
const B: LeaderId = (2, 3);

fn show_valid_history_to_checker(raft: &RaftChecker) {
    show_vote_exchange_to_checker(raft, 2, A, true);
    show_request_to_checker(raft, 1, 2, &encode_append(A, None, vec![log_entry(1, A, "x"), log_entry(2, A, "y")]));
    show_request_to_checker(raft, 1, 3, &encode_append(A, log_id(1, A), vec![log_entry(2, A, "y")]));
    // A node with a higher number may take over in the same term.
    show_vote_exchange_to_checker(raft, 2, B, true);
    show_request_to_checker(raft, 3, 2, &encode_append(B, log_id(1, A), vec![log_entry(2, B, "z")]));
    show_vote_exchange_to_checker(raft, 2, A, false);
    raft.check_term_and_applied_never_go_back(NodeId(2), 1, 2, 1, 1);
    raft.check_term_and_applied_never_go_back(NodeId(2), 2, 3, 2, 2);
}

#[test]
fn foreign_leader_id_or_mismatched_log_is_a_violation() {
    assert_eq!(violated_invariants(async |raft, _| show_valid_history_to_checker(raft)), []);
    let wrong = [
        (3, encode_append(A, log_id(1, A), vec![])),
        (1, encode_append(A, None, vec![log_entry(1, A, "other")])),
        (3, encode_append(B, log_id(1, (1, 1)), vec![log_entry(2, B, "z")])),
    ];
    for (from, body) in wrong {
        let scenario = async |raft: &RaftChecker, _: &SimDisk| {
            show_valid_history_to_checker(raft);
            show_request_to_checker(raft, from, 2, &body);
        };
        assert_eq!(violated_invariants(scenario), [Invariant::RaftSafety]);
    }
}

#[test]
fn vote_term_and_applied_index_must_not_go_back() {
    let after = |then: &dyn Fn(&RaftChecker)| {
        violated_invariants(async |raft, _| {
            show_valid_history_to_checker(raft);
            then(raft);
        })
    };
    assert_eq!(after(&|raft| show_vote_exchange_to_checker(raft, 2, (2, 2), true)), [Invariant::RaftSafety]);
    assert_eq!(after(&|raft| show_vote_exchange_to_checker(raft, 2, (1, 3), true)), [Invariant::RaftSafety]);
    assert_eq!(
        after(&|raft| raft.check_term_and_applied_never_go_back(NodeId(2), 2, 2, 2, 2)),
        [Invariant::RaftSafety]
    );
    assert_eq!(
        after(&|raft| raft.check_term_and_applied_never_go_back(NodeId(2), 2, 3, 1, 1)),
        [Invariant::RaftSafety]
    );
    assert_eq!(
        after(&|raft| raft.check_term_and_applied_never_go_back(NodeId(2), 3, 3, 1, 1)),
        [Invariant::Durability]
    );
    assert_eq!(after(&|raft| raft.check_term_and_applied_never_go_back(NodeId(2), 3, 3, 1, 2)), [], "it is in the log");
    assert_eq!(
        after(&|raft| raft.check_term_and_applied_never_go_back(NodeId(2), 2, 3, 1, 2)),
        [Invariant::RaftSafety]
    );
    assert_eq!(
        after(&|raft| raft.check_term_and_applied_never_go_back(NodeId(2), 3, 2, 2, 2)),
        [],
        "a term that it had sent to no other node"
    );
    let wiped = |raft: &RaftChecker| {
        raft.forget_node(NodeId(2));
        raft.check_term_and_applied_never_go_back(NodeId(2), 3, 0, 0, 0);
    };
    assert_eq!(after(&wiped), []);
}

async fn store_entries_and_vote(disk: &SimDisk, entries: &[pb::RaftEntry], voted: LeaderId) {
    let mut batch = Batch::default();
    for entry in entries {
        let index = entry.log_id.as_ref().unwrap().index;
        batch.put(Space::Log, index.to_be_bytes().to_vec(), entry.encode_to_vec());
    }
    batch.put(Space::Raft, &b"vote"[..], vote_proto(voted, true).unwrap().encode_to_vec());
    disk.write(batch).await.unwrap();
}

#[test]
fn committed_entry_must_not_change() {
    let with = |third: pb::RaftEntry, incarnation: u64, node: u64| {
        violated_invariants(async |raft, disk| {
            raft.check_term_and_applied_never_go_back(NodeId(1), 1, 2, 3, 3);
            store_entries_and_vote(disk, &[log_entry(1, A, "x"), log_entry(2, A, "y"), log_entry(3, A, "z")], A).await;
            raft.check_log_and_vote_on_disk(NodeId(1), 3, disk);
            raft.check_term_and_applied_never_go_back(NodeId(node), incarnation, 2, 3, 3);
            store_entries_and_vote(disk, std::slice::from_ref(&third), A).await;
            raft.check_log_and_vote_on_disk(NodeId(node), 3, disk);
        })
    };
    assert_eq!(with(log_entry(3, A, "z"), 1, 2), []);
    assert_eq!(with(log_entry(3, B, "z"), 1, 2), [Invariant::RaftSafety], "on another node");
    assert_eq!(with(log_entry(3, A, "w"), 2, 1), [Invariant::RaftSafety], "after a restart");
}

#[test]
fn entries_replaced_by_a_snapshot_are_ignored() {
    let scenario = async |raft: &RaftChecker, disk: &SimDisk| {
        raft.check_term_and_applied_never_go_back(NodeId(1), 1, 2, 5, 5);
        store_entries_and_vote(disk, &[1, 2, 3, 4, 5, 6].map(|index| log_entry(index, A, "x")), A).await;
        raft.check_log_and_vote_on_disk(NodeId(1), 5, disk);
        let mut gap = Batch::default();
        gap.delete(Space::Log, 4_u64.to_be_bytes().to_vec());
        disk.write(gap).await.unwrap();
        store_entries_and_vote(disk, &[log_entry(2, B, "never committed")], A).await;
        raft.check_log_and_vote_on_disk(NodeId(2), 5, disk);
        raft.check_log_and_vote_on_disk(NodeId(2), 4, disk);
    };
    assert_eq!(violated_invariants(scenario), []);
}

#[test]
fn granted_vote_must_be_on_disk() {
    let with = |voted| {
        violated_invariants(async |raft, disk| {
            show_vote_exchange_to_checker(raft, 2, B, true);
            store_entries_and_vote(disk, &[], voted).await;
            raft.check_log_and_vote_on_disk(NodeId(2), 0, disk);
        })
    };
    assert_eq!(with(B), []);
    assert_eq!(with((3, 1)), []);
    assert_eq!(with(A), [Invariant::RaftSafety]);
}

#[test]
fn stored_vote_must_not_decrease() {
    let after = |then: pb::RaftVote, forgotten: bool| {
        violated_invariants(async |raft, disk| {
            store_entries_and_vote(disk, &[], B).await;
            raft.check_log_and_vote_on_disk(NodeId(2), 0, disk);
            let mut batch = Batch::default();
            batch.put(Space::Raft, &b"vote"[..], then.encode_to_vec());
            disk.write(batch).await.unwrap();
            disk.simulate_power_cut();
            if forgotten {
                raft.forget_node(NodeId(2));
            }
            raft.check_log_and_vote_on_disk(NodeId(2), 0, disk);
            raft.check_log_and_vote_on_disk(NodeId(2), 0, disk);
        })
    };
    assert_eq!(after(vote_proto(B, true).unwrap(), false), []);
    assert_eq!(after(vote_proto((3, 1), false).unwrap(), false), []);
    assert_eq!(after(vote_proto(A, true).unwrap(), true), [], "a wiped disk");
    assert_eq!(after(vote_proto(A, true).unwrap(), false), [Invariant::RaftSafety], "a lesser node of the same term");
    assert_eq!(after(vote_proto((1, 9), true).unwrap(), false), [Invariant::RaftSafety], "a lesser term");
    assert_eq!(
        after(vote_proto(B, false).unwrap(), false),
        [Invariant::RaftSafety],
        "a leader who is a candidate again"
    );
}

#[test]
fn deleted_vote_is_a_violation() {
    let scenario = async |raft: &RaftChecker, disk: &SimDisk| {
        store_entries_and_vote(disk, &[], A).await;
        raft.check_log_and_vote_on_disk(NodeId(2), 0, disk);
        let mut gone = Batch::default();
        gone.delete(Space::Raft, &b"vote"[..]);
        disk.write(gone).await.unwrap();
        raft.check_log_and_vote_on_disk(NodeId(2), 0, disk);
    };
    assert_eq!(violated_invariants(scenario), [Invariant::RaftSafety]);
}

#[test]
fn leader_ids_must_not_decrease_along_a_log() {
    let with = |entries: &[pb::RaftEntry], applied: u64| {
        violated_invariants(async |raft, disk| {
            // Written in two parts, as a log grows. The second part is compared with the last entry of the first.
            store_entries_and_vote(disk, &entries[..2], A).await;
            raft.check_term_and_applied_never_go_back(NodeId(1), 1, 2, applied, applied);
            raft.check_log_and_vote_on_disk(NodeId(1), applied, disk);
            store_entries_and_vote(disk, &entries[2..], A).await;
            raft.check_log_and_vote_on_disk(NodeId(1), applied, disk);
        })
    };
    let old = (1, 3);
    assert_eq!(
        with(&[log_entry(1, old, "x"), log_entry(2, A, "y"), log_entry(3, A, "z"), log_entry(4, B, "z")], 2),
        []
    );
    assert_eq!(
        with(&[log_entry(1, old, "x"), log_entry(2, A, "y"), log_entry(3, old, "z")], 2),
        [Invariant::RaftSafety]
    );
    assert_eq!(with(&[log_entry(1, old, "x"), log_entry(2, B, "y"), log_entry(3, A, "z")], 2), [Invariant::RaftSafety]);
    assert_eq!(with(&[log_entry(1, old, "x"), log_entry(2, A, "y"), log_entry(4, old, "z")], 2), [], "behind a gap");
}

#[test]
fn purged_entries_are_ignored() {
    let with = |purged: u64| {
        violated_invariants(async |raft, disk| {
            store_entries_and_vote(disk, &[log_entry(1, B, "x"), log_entry(2, A, "y")], A).await;
            let mut batch = Batch::default();
            batch.put(Space::Raft, &b"purged"[..], log_id(purged, A).unwrap().encode_to_vec());
            disk.write(batch).await.unwrap();
            raft.check_log_and_vote_on_disk(NodeId(1), 0, disk);
        })
    };
    assert_eq!(with(1), []);
    assert_eq!(with(0), [Invariant::RaftSafety]);
}

#[test]
fn entry_must_be_stored_under_its_own_index() {
    let scenario = async |raft: &RaftChecker, disk: &SimDisk| {
        let mut batch = Batch::default();
        batch.put(Space::Log, 2_u64.to_be_bytes().to_vec(), log_entry(1, A, "x").encode_to_vec());
        disk.write(batch).await.unwrap();
        raft.check_log_and_vote_on_disk(NodeId(1), 0, disk);
    };
    assert_eq!(violated_invariants(scenario), [Invariant::RaftSafety]);
}

#[test]
fn rolled_back_node_must_not_vote_or_lead() {
    let after = |then: &dyn Fn(&RaftChecker)| {
        violated_invariants(async |raft, _| {
            show_valid_history_to_checker(raft);
            raft.on_disk_rollback(NodeId(2));
            raft.check_term_and_applied_never_go_back(NodeId(1), 1, 2, 3, 3);
            tokio::time::advance(FLIGHT_TIME).await;
            then(raft);
        })
    };
    assert_eq!(after(&|raft| show_vote_exchange_to_checker(raft, 3, (5, 1), true)), [], "others vote");
    assert_eq!(after(&|raft| show_vote_exchange_to_checker(raft, 2, (5, 1), true)), [Invariant::RaftSafety]);
    assert_eq!(
        after(&|raft| show_vote_exchange_to_checker(raft, 2, (5, 1), false)),
        [Invariant::RaftSafety],
        "it is asked, and answers"
    );
    let leads = encode_append((2, 2), None, vec![]);
    assert_eq!(after(&|raft| show_request_to_checker(raft, 2, 1, &leads)), [Invariant::RaftSafety]);
    let earlier = |raft: &RaftChecker| {
        raft.check_raft_request_is_safe(NodeId(2), NodeId(1), Instant::now() - FLIGHT_TIME, &leads)
    };
    assert_eq!(after(&earlier), [], "it sent this before the rollback");
}
