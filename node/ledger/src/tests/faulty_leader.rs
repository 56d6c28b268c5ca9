//! Faulty leaders: one has stored a wrong state, which a follower needs as a snapshot; the other proposes voters that are not members.

use super::split_brain::LedgerTestCluster;
use super::{LIMIT, MemoryDisk, empty_txn, run_with_paused_time};
use crate::machine::tests::signing_key;
use crate::raft::wire::WireFormat;
use crate::raft::{Entry, LeaderId, LogId, Membership, Proposal, Types, Vote};
use crate::{FatalError, LedgerTimings};
use claviger_core::cluster::state::MachineEntry;
use claviger_core::name::NodeId;
use claviger_env::disk::Space;
use claviger_env::network::{Frame, FrameKind, PeerCertificate};
use claviger_proto::peer::v1 as pb;
use openraft::EmptyNode;
use openraft::entry::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use prost::Message;
use std::collections::BTreeMap;

/// The log is so short that a node needs a snapshot after missing a few entries.
const SHORT_LOG_TIMINGS: LedgerTimings = LedgerTimings {
    heartbeat_ms: 100,
    election_min_ms: 300,
    election_max_ms: 600,
    snapshot_entries: 5,
    snapshot_chunk_bytes: 400,
    log_entries_kept: 4,
    log_bytes_kept: 64 << 20,
    log_entries_max: 4,
    log_bytes_max: 512 << 20,
    checkpoint_entries: 1_000,
    tick_ms: 60_000,
    old_keys_quiet_ms: 60_000,
};

/// Three nodes. The third one was away for so long that it needs a snapshot.
async fn cluster_with_lagging_node() -> LedgerTestCluster {
    let cluster = LedgerTestCluster::start_initialized_with_timings(SHORT_LOG_TIMINGS).await;
    cluster.node(1).wait_for_read_index(LIMIT).await.unwrap();
    cluster.set_isolated_nodes(&[3]);
    for id in 1..=30 {
        cluster.propose_via_node(1, empty_txn(&cluster.node(1), id)).await;
    }
    assert!(cluster.node(1).metrics().is_leader && cluster.node(1).metrics().snapshots_taken > 0);
    cluster
}

/// Flips a bit on the disk, which none of the node's own comparisons notices.
fn flip_stored_bit(disk: &MemoryDisk) {
    let mut memory = disk.pairs.lock();
    let outcome =
        |key: &[u8], value: &[u8]| matches!(MachineEntry::parse_pair(key, value), Ok(MachineEntry::Outcome(..)));
    let held = memory.0.iter_mut().find(|((space, key), value)| *space == Space::Machine && outcome(key, value));
    let (_, value) = held.expect("an outcome is remembered");
    let mut bytes = value.to_vec();
    *bytes.last_mut().expect("it says something") ^= 1;
    *value = bytes.into();
}

#[test]
fn leader_with_corrupt_state_halts_once_its_snapshot_is_refused() {
    run_with_paused_time(async {
        let cluster = cluster_with_lagging_node().await;
        flip_stored_bit(&cluster.disks[&1]);
        // A snapshot is a view of the state after the last entry, which is older than the flip. So add an entry.
        cluster.propose_via_node(1, empty_txn(&cluster.node(1), 31)).await;
        assert_eq!(cluster.wait_for_fatal_errors(1).await, [], "nothing compares it, so far");
        cluster.set_isolated_nodes(&[]);
        assert_eq!(
            cluster.wait_for_fatal_errors(1).await,
            [FatalError::Damaged("the state does not match its hash".into())]
        );
        assert!(cluster.node(3).metrics().snapshots_refused > 0);
        cluster.stop_node_and_clear_fatal_errors(1).await;
        cluster.node(3).wait_for_read_index(LIMIT * 10).await.unwrap();
        assert_eq!(cluster.node(3).metrics().snapshots_installed, 1, "another one leads, and sends what is right");
        assert_eq!((cluster.wait_for_fatal_errors(2).await, cluster.wait_for_fatal_errors(3).await), (vec![], vec![]));
    });
}

/// `voters` vote from now on.
async fn send_membership_entry_to_node_2(cluster: &LedgerTestCluster, voters: &[u64]) -> Result<(), String> {
    let nodes: BTreeMap<u64, EmptyNode> = voters.iter().map(|node| (*node, EmptyNode {})).collect();
    let membership = Membership::new(vec![voters.iter().copied().collect()], nodes).unwrap();
    send_entry_to_node_2(cluster, EntryPayload::Membership(membership)).await
}

pub(super) async fn send_entry_to_node_2(cluster: &LedgerTestCluster, payload: Payload) -> Result<(), String> {
    send_append_to_node_2(cluster, Some(payload), 0).await
}

pub(super) async fn send_heartbeat_with_revision_to_node_2(cluster: &LedgerTestCluster, revision: u64) {
    send_append_to_node_2(cluster, None, revision).await.unwrap();
}

type Payload = EntryPayload<Proposal, crate::raft::Membership>;

/// Sends an append to node 2, as from its leader, which claims to have `revision`. Fails if node 2 refuses it.
async fn send_append_to_node_2(
    cluster: &LedgerTestCluster,
    payload: Option<Payload>,
    revision: u64,
) -> Result<(), String> {
    let status = cluster.node(2).status();
    let leader = status.leader.expect("somebody leads");
    let leader_id = LeaderId { term: status.term, node_id: leader.0 };
    let log_id = |index| LogId { leader_id, index };
    let next = payload.map(|payload| Entry { log_id: log_id(status.last_log_index + 1), payload });
    let append = AppendEntriesRequest::<Types> {
        vote: Vote::new_committed(status.term, leader.0),
        prev_log_id: Some(log_id(status.last_log_index)),
        entries: next.into_iter().collect(),
        leader_commit: None,
    };
    let envelope = pb::Envelope {
        lineage: status.lineage.unwrap().0.to_vec().into(),
        sender: leader.0,
        sender_disk: vec![leader.0 as u8; 16].into(),
        target: 2,
        revision,
        ..Default::default()
    };
    let body = Some(pb::raft_request::Body::Append(append.to_wire()));
    let body = pb::RaftRequest { envelope: Some(envelope), body }.encode_to_vec().into();
    let from = PeerCertificate { key: signing_key(leader.0 as u8).public_key(), claimed_id: leader };
    cluster.node(2).handle_frame(from, Frame { kind: FrameKind::Raft, body }).await.map(drop)
}

#[test]
fn membership_that_differs_from_the_member_list_is_not_appended() {
    run_with_paused_time(async {
        let cluster = LedgerTestCluster::start_initialized_with_timings(LedgerTimings::default()).await;
        cluster.node(2).wait_for_read_index(LIMIT).await.unwrap();
        let before = cluster.node(2).status().last_log_index;
        for strangers in [&[1, 2, 9][..], &[1, 2], &[1, 2, 3, 4]] {
            let refused = send_membership_entry_to_node_2(&cluster, strangers).await.unwrap_err();
            assert!(refused.contains("not in the member list"), "{strangers:?}: {refused}");
        }
        assert_eq!((cluster.node(2).status().last_log_index, NodeId(2)), (before, cluster.node(2).status().node));
        assert_eq!(send_membership_entry_to_node_2(&cluster, &[1, 2, 3]).await, Ok(()), "the voters are unchanged");
        assert_eq!(cluster.node(2).status().last_log_index, before + 1);
    });
}
