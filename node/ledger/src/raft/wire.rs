//! Converts between openraft's types and the messages of `claviger.peer.v1`. Input has size limits. If a field is missing, the whole message
//! is refused.

use super::{Entry, LeaderId, LogId, Membership, Proposal, StoredMembership, Types, Vote};
use bytes::Bytes;
use claviger_core::cluster::member_list::MEMBERS_MAX;
use claviger_core::txn::BATCH_BYTES_MAX;
use claviger_proto::peer::v1 as pb;
use claviger_proto::peer::v1::{raft_append_reply, raft_entry};
use openraft::entry::EntryPayload;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::{EmptyNode, LogId as RaftLogId};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// The message is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InvalidMessage;

/// Highest log index that is accepted. No log grows that long.
const INDEX_MAX: u64 = 1 << 62;
/// Maximum number of entries in one append.
const APPEND_ENTRIES_MAX: usize = 4_096;
/// Maximum size of a log entry on the wire or on disk: a batch and what surrounds it.
const ENTRY_BYTES_MAX: usize = BATCH_BYTES_MAX + 4_096;

/// A type that converts to and from a protobuf message.
pub(crate) trait WireFormat: Sized {
    type Message;
    fn to_wire(&self) -> Self::Message;
    fn from_wire(message: Self::Message) -> Result<Self, InvalidMessage>;
}

/// Decodes a required field.
pub(crate) fn decode_required<T: WireFormat>(field: Option<T::Message>) -> Result<T, InvalidMessage> {
    T::from_wire(field.ok_or(InvalidMessage)?)
}

/// Decodes an optional field.
fn decode_optional<T: WireFormat>(field: Option<T::Message>) -> Result<Option<T>, InvalidMessage> {
    field.map(T::from_wire).transpose()
}

impl WireFormat for LeaderId {
    type Message = pb::RaftLeaderId;
    fn to_wire(&self) -> pb::RaftLeaderId {
        pb::RaftLeaderId { term: self.term, node: self.node_id }
    }
    fn from_wire(m: pb::RaftLeaderId) -> Result<Self, InvalidMessage> {
        Ok(LeaderId { term: m.term, node_id: m.node })
    }
}

impl WireFormat for Vote {
    type Message = pb::RaftVote;
    fn to_wire(&self) -> pb::RaftVote {
        pb::RaftVote { leader: Some(self.leader_id.to_wire()), committed: self.committed }
    }
    fn from_wire(m: pb::RaftVote) -> Result<Self, InvalidMessage> {
        Ok(Vote { leader_id: decode_required(m.leader)?, committed: m.committed })
    }
}

impl WireFormat for LogId {
    type Message = pb::RaftLogId;
    fn to_wire(&self) -> pb::RaftLogId {
        pb::RaftLogId { leader: Some(self.leader_id.to_wire()), index: self.index }
    }
    /// Refuses an index above `INDEX_MAX`, so that a hostile index cannot cause an overflow when the next index is computed.
    fn from_wire(m: pb::RaftLogId) -> Result<Self, InvalidMessage> {
        if m.index > INDEX_MAX {
            return Err(InvalidMessage);
        }
        Ok(RaftLogId { leader_id: decode_required(m.leader)?, index: m.index })
    }
}

impl WireFormat for Membership {
    type Message = pb::RaftMembership;
    fn to_wire(&self) -> pb::RaftMembership {
        let configurations = self.get_joint_config().iter();
        let configuration = |voters: &BTreeSet<u64>| pb::RaftConfiguration { voters: voters.iter().copied().collect() };
        pb::RaftMembership {
            configurations: configurations.map(configuration).collect(),
            nodes: self.nodes().map(|(id, _)| *id).collect(),
        }
    }
    fn from_wire(m: pb::RaftMembership) -> Result<Self, InvalidMessage> {
        let small = m.configurations.len() <= 2 && m.nodes.len() <= MEMBERS_MAX;
        if !small || m.configurations.iter().any(|c| c.voters.len() > MEMBERS_MAX) {
            return Err(InvalidMessage);
        }
        if m.configurations.is_empty() && m.nodes.is_empty() {
            return Ok(Membership::default());
        }

        let configurations = m.configurations.into_iter().map(|c| c.voters.into_iter().collect()).collect();
        let nodes: BTreeMap<u64, EmptyNode> = m.nodes.into_iter().map(|id| (id, EmptyNode {})).collect();
        Membership::new(configurations, nodes).map_err(|_| InvalidMessage)
    }
}

impl WireFormat for StoredMembership {
    type Message = pb::RaftStoredMembership;
    fn to_wire(&self) -> pb::RaftStoredMembership {
        let log_id = self.log_id().as_ref().map(WireFormat::to_wire);
        pb::RaftStoredMembership { log_id, membership: Some(self.membership().to_wire()) }
    }
    fn from_wire(m: pb::RaftStoredMembership) -> Result<Self, InvalidMessage> {
        Ok(StoredMembership::new(decode_optional(m.log_id)?, decode_required(m.membership)?))
    }
}

impl WireFormat for Entry {
    type Message = pb::RaftEntry;
    fn to_wire(&self) -> pb::RaftEntry {
        let payload = match &self.payload {
            EntryPayload::Blank => raft_entry::Payload::Blank(pb::RaftBlank {}),
            EntryPayload::Normal(Proposal(bytes)) => raft_entry::Payload::Batch(bytes.clone()),
            EntryPayload::Membership(membership) => raft_entry::Payload::Membership(membership.to_wire()),
        };
        pb::RaftEntry { log_id: Some(self.log_id.to_wire()), payload: Some(payload) }
    }
    fn from_wire(m: pb::RaftEntry) -> Result<Self, InvalidMessage> {
        let payload = match m.payload.ok_or(InvalidMessage)? {
            raft_entry::Payload::Blank(pb::RaftBlank {}) => EntryPayload::Blank,
            raft_entry::Payload::Batch(bytes) if bytes.len() <= BATCH_BYTES_MAX => {
                EntryPayload::Normal(Proposal(bytes))
            }
            raft_entry::Payload::Batch(_) => return Err(InvalidMessage),
            raft_entry::Payload::Membership(m) => EntryPayload::Membership(Membership::from_wire(m)?),
        };

        Ok(Entry { log_id: decode_required(m.log_id)?, payload })
    }
}

impl WireFormat for AppendEntriesRequest<Types> {
    type Message = pb::RaftAppend;
    fn to_wire(&self) -> pb::RaftAppend {
        pb::RaftAppend {
            vote: Some(self.vote.to_wire()),
            previous: self.prev_log_id.as_ref().map(WireFormat::to_wire),
            entries: self.entries.iter().map(WireFormat::to_wire).collect(),
            leader_commit: self.leader_commit.as_ref().map(WireFormat::to_wire),
        }
    }
    /// Checks that the entries follow `previous` without a gap, and that their terms neither decrease nor exceed the leader's term.
    /// This is needed because Raft itself checks only the last entry.
    fn from_wire(m: pb::RaftAppend) -> Result<Self, InvalidMessage> {
        if m.entries.len() > APPEND_ENTRIES_MAX {
            return Err(InvalidMessage);
        }

        let prev_log_id: Option<LogId> = decode_optional(m.previous)?;
        let entries = m.entries.into_iter().map(Entry::from_wire).collect::<Result<Vec<_>, _>>()?;
        let first = prev_log_id.map_or(0, |p| p.index + 1);
        let vote: Vote = decode_required(m.vote)?;

        let leaders =
            || prev_log_id.iter().chain(entries.iter().map(|entry: &Entry| &entry.log_id)).map(|id| id.leader_id);
        let in_order = leaders().is_sorted() && leaders().all(|leader| leader <= vote.leader_id);
        if !in_order || !entries.iter().zip(first..).all(|(entry, index)| entry.log_id.index == index) {
            return Err(InvalidMessage);
        }

        Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: decode_optional(m.leader_commit)? })
    }
}

/// A follower's answer to an append. Unlike openraft's own type, it does not repeat the log ids of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendReply {
    Success,
    /// The follower has stored the log only up to this entry.
    Partial(Option<LogId>),
    /// The follower lacks the entry that precedes the append. The value is the follower's last applied entry.
    Conflict(Option<LogId>),
    HigherVote(Vote),
}

impl WireFormat for AppendReply {
    type Message = pb::RaftAppendReply;
    fn to_wire(&self) -> pb::RaftAppendReply {
        use raft_append_reply::Verdict;
        let only = |verdict: Verdict| pb::RaftAppendReply { verdict: verdict.into(), ..Default::default() };
        match self {
            AppendReply::Success => only(Verdict::Success),
            AppendReply::Partial(last) => {
                pb::RaftAppendReply { matched: last.map(|id| id.to_wire()), ..only(Verdict::Partial) }
            }
            AppendReply::Conflict(last) => {
                pb::RaftAppendReply { applied: last.map(|id| id.to_wire()), ..only(Verdict::Conflict) }
            }
            AppendReply::HigherVote(vote) => {
                pb::RaftAppendReply { vote: Some(vote.to_wire()), ..only(Verdict::HigherVote) }
            }
        }
    }
    fn from_wire(m: pb::RaftAppendReply) -> Result<Self, InvalidMessage> {
        use raft_append_reply::Verdict;
        match m.verdict() {
            Verdict::Success => Ok(AppendReply::Success),
            Verdict::Partial => Ok(AppendReply::Partial(decode_optional(m.matched)?)),
            Verdict::Conflict => Ok(AppendReply::Conflict(decode_optional(m.applied)?)),
            Verdict::HigherVote => Ok(AppendReply::HigherVote(decode_required(m.vote)?)),
            Verdict::Unspecified => Err(InvalidMessage),
        }
    }
}

impl WireFormat for VoteRequest<Types> {
    type Message = pb::RaftVoteRequest;
    fn to_wire(&self) -> pb::RaftVoteRequest {
        pb::RaftVoteRequest {
            vote: Some(self.vote.to_wire()),
            last: self.last_log_id.as_ref().map(WireFormat::to_wire),
            leadership_transfer: self.leadership_transfer_from.is_some(),
        }
    }
    /// The message does not say which leader transferred leadership. So `leadership_transfer_from` is set to the candidate's vote as a
    /// placeholder, which the receiver replaces.
    fn from_wire(m: pb::RaftVoteRequest) -> Result<Self, InvalidMessage> {
        let mut request = VoteRequest::new(decode_required(m.vote)?, decode_optional(m.last)?);
        request.leadership_transfer_from = m.leadership_transfer.then_some(request.vote);
        Ok(request)
    }
}

impl WireFormat for VoteResponse<Types> {
    type Message = pb::RaftVoteReply;
    fn to_wire(&self) -> pb::RaftVoteReply {
        let last = self.last_log_id.as_ref().map(WireFormat::to_wire);
        pb::RaftVoteReply { vote: Some(self.vote.to_wire()), granted: self.vote_granted, last }
    }
    fn from_wire(m: pb::RaftVoteReply) -> Result<Self, InvalidMessage> {
        let vote: Vote = decode_required(m.vote)?;
        Ok(VoteResponse { vote, vote_granted: m.granted, last_log_id: decode_optional(m.last)? })
    }
}

impl WireFormat for TransferLeaderRequest<Types> {
    type Message = pb::RaftTransfer;
    fn to_wire(&self) -> pb::RaftTransfer {
        pb::RaftTransfer {
            from_leader: Some(self.from_leader().to_wire()),
            to: *self.to_node_id(),
            last: self.last_log_id().map(WireFormat::to_wire),
        }
    }
    fn from_wire(m: pb::RaftTransfer) -> Result<Self, InvalidMessage> {
        Ok(TransferLeaderRequest::new(decode_required(m.from_leader)?, m.to, decode_optional(m.last)?))
    }
}

/// Encodes a value for the disk.
pub(crate) fn encode<T: WireFormat>(value: &T) -> Bytes
where
    T::Message: Message,
{
    Bytes::from(value.to_wire().encode_to_vec())
}

/// Decodes what [`encode`] wrote. The error says what is wrong with the bytes.
pub(crate) fn decode<T: WireFormat>(bytes: Bytes) -> Result<T, String>
where
    T::Message: Message + Default,
{
    let length = bytes.len();
    if length > ENTRY_BYTES_MAX {
        return Err(format!("it has {length} bytes, and the limit is {ENTRY_BYTES_MAX}"));
    }

    let message = T::Message::decode(bytes).map_err(|cause| format!("its {length} bytes are malformed ({cause})"))?;
    T::from_wire(message).map_err(|InvalidMessage| "a field is missing or out of range".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_id(term: u64, node_id: u64, index: u64) -> LogId {
        RaftLogId { leader_id: LeaderId { term, node_id }, index }
    }

    #[test]
    fn append_request_survives_a_round_trip() {
        let members =
            Membership::new(vec![BTreeSet::from([1, 2, 3])], BTreeMap::from([1, 2, 3, 4].map(|n| (n, EmptyNode {}))));
        let request = AppendEntriesRequest::<Types> {
            vote: Vote::new_committed(3, 2),
            prev_log_id: Some(log_id(2, 1, 6)),
            entries: vec![
                Entry { log_id: log_id(3, 2, 7), payload: EntryPayload::Blank },
                Entry {
                    log_id: log_id(3, 2, 8),
                    payload: EntryPayload::Normal(Proposal(Bytes::from_static(b"batch"))),
                },
                Entry { log_id: log_id(3, 2, 9), payload: EntryPayload::Membership(members.unwrap()) },
            ],
            leader_commit: None,
        };
        let back = AppendEntriesRequest::<Types>::from_wire(request.to_wire()).unwrap();
        assert_eq!(format!("{back:?}"), format!("{request:?}"));
    }

    #[test]
    fn refuses_entry_terms_that_decrease_or_exceed_the_leaders() {
        let entry = |term, index| Entry { log_id: log_id(term, 1, index), payload: EntryPayload::Blank };
        let read = |terms: [u64; 2]| {
            let request = AppendEntriesRequest::<Types> {
                vote: Vote::new_committed(5, 1),
                prev_log_id: Some(log_id(3, 1, 4)),
                entries: vec![entry(terms[0], 5), entry(terms[1], 6)],
                leader_commit: None,
            };
            AppendEntriesRequest::<Types>::from_wire(request.to_wire()).is_ok()
        };
        assert!(read([3, 5]) && read([4, 4]));
        assert!(!read([4, 3]), "the terms decrease");
        assert!(!read([2, 5]), "a term is below that of the previous entry");
        assert!(!read([5, 6]), "a term exceeds the leader's");
    }

    #[test]
    fn refuses_entries_with_a_hole() {
        let entry = |index| Entry { log_id: log_id(1, 1, index), payload: EntryPayload::Blank };
        let request = |entries| AppendEntriesRequest::<Types> {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(1, 1, 4)),
            entries,
            leader_commit: None,
        };
        let read = |entries| AppendEntriesRequest::<Types>::from_wire(request(entries).to_wire()).is_ok();
        assert!(read(vec![entry(5), entry(6)]));
        assert!(!read(vec![entry(5), entry(7)]));
        assert!(!read(vec![entry(6)]));
        let mut voteless = request(vec![]).to_wire();
        voteless.vote = None;
        assert!(AppendEntriesRequest::<Types>::from_wire(voteless).is_err());
    }

    #[test]
    fn refuses_a_log_index_that_could_overflow() {
        let entry = |index| Entry { log_id: log_id(1, 1, index), payload: EntryPayload::Blank };
        let read = |previous, next| {
            let request = AppendEntriesRequest::<Types> {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(log_id(1, 1, previous)),
                entries: vec![entry(next)],
                leader_commit: None,
            };
            AppendEntriesRequest::<Types>::from_wire(request.to_wire()).is_ok()
        };
        assert!(!read(u64::MAX - 1, u64::MAX));
        assert!(!read(u64::MAX, 0));
        assert!(read(INDEX_MAX - 1, INDEX_MAX));
    }
}
