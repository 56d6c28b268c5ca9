//! Types that the sender and the receiver of a snapshot share. A snapshot is never copied into memory as a whole. The sender splits a
//! pinned view into chunks (`snapshot_sender.rs`). The receiver writes each chunk to the unused copy of the state, verifies the
//! complete state, and then makes it the current state with one small batch (`snapshot_receiver.rs`, `store.rs`).

use super::snapshot_receiver::SnapshotStaging;
use super::snapshot_sender::SnapshotSender;
use super::wire::InvalidMessage;
use super::{LeaderId, LogId, Membership, SnapshotMeta, StoredMembership};
use crate::machine::StateMachine;
use claviger_core::custody::mandate::SnapshotLogId;
use claviger_core::snapshot::{SnapshotMembership, SnapshotTable, SortedNodeIds};
use claviger_env::disk::Space;
use openraft::{EmptyNode, LogId as RaftLogId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// The content of a snapshot, on the sending node or on the receiving node.
pub(crate) enum SnapshotContent {
    /// A view of this node's own state.
    Own(Arc<SnapshotSender>),
    /// A received and verified state.
    Verified(Box<ReceivedSnapshot>),
}

/// A received state that was read back, hashed again, and verified against this node's lineage. It is stored in the unused copy of
/// the state. Nothing else can be written to that copy while this value exists.
pub(crate) struct ReceivedSnapshot {
    pub machine: StateMachine,
    pub staging: OwnedMutexGuard<SnapshotStaging>,
}

/// The tables of a snapshot, in their order, and where the state machine stores them.
pub(crate) const TABLES: [(SnapshotTable, Space); 2] =
    [(SnapshotTable::Records, Space::Records), (SnapshotTable::Machine, Space::Machine)];

pub(crate) fn table_to_space(table: SnapshotTable) -> Space {
    match table {
        SnapshotTable::Records => Space::Records,
        SnapshotTable::Machine => Space::Machine,
    }
}

/// This function and the following ones convert between openraft's types and the types of a snapshot header.
pub(crate) fn log_id_to_header_form(id: &LogId) -> SnapshotLogId {
    SnapshotLogId { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

pub(crate) fn membership_to_header_form(stored: &StoredMembership) -> SnapshotMembership {
    let membership = stored.membership();
    let ids = |voters: &BTreeSet<u64>| SortedNodeIds(voters.iter().copied().collect());
    SnapshotMembership {
        log_id: stored.log_id().as_ref().map(log_id_to_header_form),
        voters: membership.get_joint_config().iter().map(ids).collect(),
        nodes: SortedNodeIds(membership.nodes().map(|(id, _)| *id).collect()),
    }
}

pub(crate) fn log_id_from_header_form(place: &SnapshotLogId) -> LogId {
    RaftLogId { leader_id: LeaderId { term: place.term, node_id: place.leader }, index: place.index }
}

pub(crate) fn snapshot_meta_from_header(
    last: &SnapshotLogId,
    members: &SnapshotMembership,
) -> Result<SnapshotMeta, InvalidMessage> {
    let voters = members.voters.iter().map(|ids| ids.0.iter().copied().collect()).collect();
    let nodes: BTreeMap<u64, EmptyNode> = members.nodes.0.iter().map(|id| (*id, EmptyNode {})).collect();
    let membership = match (members.voters.is_empty(), nodes.is_empty()) {
        (true, true) => Membership::default(),
        (_, _) => Membership::new(voters, nodes).map_err(|_| InvalidMessage)?,
    };

    let last_membership = StoredMembership::new(members.log_id.as_ref().map(log_id_from_header_form), membership);
    Ok(SnapshotMeta { last_log_id: Some(log_id_from_header_form(last)), last_membership })
}
