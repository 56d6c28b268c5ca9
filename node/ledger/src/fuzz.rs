//! Fuzz targets for the frames that peers send. The snapshots in them have their own targets in `claviger_core::fuzz`. The test at the end runs
//! all targets over seeds and mutants, and `make fuzz` searches for further inputs.

use crate::raft::wire::{WireFormat, decode, encode};
use crate::raft::{Entry, LogId, Membership, Proposal, StoredMembership, Types, Vote};
use crate::rollback_check::DiskFacts;
use bytes::Bytes;
use claviger_proto::peer::v1 as pb;
use openraft::entry::EntryPayload;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::{EmptyNode, LogId as RaftLogId};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// The name of a target, and the check that every input must pass.
pub type Target = (&'static str, fn(&[u8]));

pub const TARGETS: &[Target] = &[("raft-wire", fuzz_raft_wire), ("ledger-frames", fuzz_ledger_frames)];

/// Seeds that are not among the format vectors.
pub fn seeds() -> Vec<Vec<u8>> {
    let append = AppendEntriesRequest::<Types> {
        vote: Vote::new_committed(3, 2),
        prev_log_id: Some(sample_log_id(6)),
        entries: vec![
            Entry { log_id: sample_log_id(7), payload: EntryPayload::Blank },
            Entry { log_id: sample_log_id(8), payload: EntryPayload::Normal(Proposal(Bytes::from_static(b"batch"))) },
            Entry { log_id: sample_log_id(9), payload: EntryPayload::Membership(sample_membership()) },
        ],
        leader_commit: Some(sample_log_id(7)),
    };
    let vote = VoteRequest::<Types>::new(Vote::new(4, 1), Some(sample_log_id(9)));
    let stored = StoredMembership::new(Some(sample_log_id(9)), sample_membership());

    let leads = Some(Vote::new_committed(3, 2).to_wire());
    let offer = pb::SnapshotOffer { vote: leads, header: vec![1; 300].into(), anew: true };
    let image = vec![2; 32].into();
    let part = vec![3; 40].into();
    let digest = vec![4; 32].into();
    let part = pb::SnapshotPart { vote: leads, image, part, digest };

    let frame = |body| pb::RaftRequest { envelope: Some(sample_envelope()), body: Some(body) }.encode_to_vec();
    vec![
        encode(&append).to_vec(),
        encode(&vote).to_vec(),
        encode(&stored).to_vec(),
        encode(&sample_log_id(3)).to_vec(),
        frame(pb::raft_request::Body::Append(append.to_wire())),
        frame(pb::raft_request::Body::Vote(vote.to_wire())),
        frame(pb::raft_request::Body::Offer(offer)),
        frame(pb::raft_request::Body::Snapshot(part)),
    ]
}

fn sample_log_id(index: u64) -> LogId {
    RaftLogId { leader_id: crate::raft::LeaderId { term: 3, node_id: 2 }, index }
}

fn sample_membership() -> Membership {
    let nodes = BTreeMap::from([1, 2, 3, 4].map(|node| (node, EmptyNode {})));
    Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes).expect("voters are among the nodes")
}

fn sample_envelope() -> pb::Envelope {
    pb::Envelope { lineage: vec![7; 32].into(), ..pb::Envelope::default() }
}

/// A decoded value has one encoding, which decodes to the same value.
fn check_wire_round_trip<T: WireFormat>(bytes: &[u8])
where
    T::Message: Message + Default,
{
    let Ok(value) = decode::<T>(Bytes::copy_from_slice(bytes)) else { return };
    let once = encode(&value);
    let again = decode::<T>(once.clone()).ok();
    assert!(
        again.is_some_and(|again| encode(&again) == once),
        "{} changes in a round trip",
        std::any::type_name::<T>()
    );
}

fn fuzz_raft_wire(bytes: &[u8]) {
    check_wire_round_trip::<AppendEntriesRequest<Types>>(bytes);
    check_wire_round_trip::<crate::raft::wire::AppendReply>(bytes);
    check_wire_round_trip::<VoteRequest<Types>>(bytes);
    check_wire_round_trip::<VoteResponse<Types>>(bytes);
    check_wire_round_trip::<TransferLeaderRequest<Types>>(bytes);
    check_wire_round_trip::<StoredMembership>(bytes);
    check_wire_round_trip::<LogId>(bytes);
    check_wire_round_trip::<Vote>(bytes);
    check_wire_round_trip::<Entry>(bytes);

    if let Ok(append) = decode::<AppendEntriesRequest<Types>>(Bytes::copy_from_slice(bytes)) {
        let indices: Vec<u64> = append.entries.iter().map(|entry| entry.log_id.index).collect();
        assert!(indices.windows(2).all(|two| two[1] == two[0] + 1), "entries with a hole");
        assert!(
            append.entries.iter().all(|e| e.log_id.leader_id <= append.vote.leader_id),
            "an entry of a later leader"
        );
    }
}

fn check_message_round_trip<M: Message + Default + PartialEq>(bytes: &[u8]) {
    let Ok(message) = M::decode(bytes) else { return };
    let again = M::decode(&message.encode_to_vec()[..]).ok();
    assert!(again == Some(message), "{} changes in a round trip", std::any::type_name::<M>());
}

fn fuzz_ledger_frames(bytes: &[u8]) {
    check_message_round_trip::<pb::Ask>(bytes);
    check_message_round_trip::<pb::Reply>(bytes);
    check_message_round_trip::<pb::RaftRequest>(bytes);
    check_message_round_trip::<pb::RaftReply>(bytes);
    check_message_round_trip::<pb::ProposeRequest>(bytes);
    check_message_round_trip::<pb::ProposeReply>(bytes);
    check_message_round_trip::<pb::BarrierRequest>(bytes);
    check_message_round_trip::<pb::BarrierReply>(bytes);
    check_message_round_trip::<pb::CompareRequest>(bytes);
    check_message_round_trip::<pb::CompareReply>(bytes);
    check_message_round_trip::<pb::AcquaintRequest>(bytes);
    check_message_round_trip::<pb::AcquaintReply>(bytes);
    check_message_round_trip::<pb::RecallRequest>(bytes);
    check_message_round_trip::<pb::RecallReply>(bytes);
    check_disk_facts_round_trip(bytes);
}

/// Checks the round trip of the facts that are known about a node's disk.
fn check_disk_facts_round_trip(bytes: &[u8]) {
    let Ok(message) = pb::Known::decode(bytes) else { return };
    let Ok((node, known)) = DiskFacts::from_wire(message) else { return };
    assert!(
        DiskFacts::from_wire(known.to_wire(node)).is_ok_and(|again| again == (node, known)),
        "disk facts change in a round trip"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_targets_pass_on_seeds_and_mutants() {
        claviger_fuzz::run_targets_on_seeds_and_mutations(TARGETS, &seeds(), 4_000);
    }

    #[test]
    fn seeds_decode() {
        let seeds = seeds();
        let read = |n: usize| Bytes::copy_from_slice(&seeds[n]);
        assert_eq!(decode::<AppendEntriesRequest<Types>>(read(0)).unwrap().entries.len(), 3);
        assert!(decode::<VoteRequest<Types>>(read(1)).is_ok() && decode::<StoredMembership>(read(2)).is_ok());
        let body = |n: usize| pb::RaftRequest::decode(read(n)).unwrap().body;
        assert!(matches!(body(6), Some(pb::raft_request::Body::Offer(offer)) if offer.vote.is_some()));
        assert!(matches!(body(7), Some(pb::raft_request::Body::Snapshot(part)) if part.vote.is_some()));
    }
}
