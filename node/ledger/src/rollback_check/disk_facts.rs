//! Facts that peers have observed about the contents of a node's disk. The facts never become outdated, so the rollback check can
//! compare them with the disk's current contents.

use crate::RollbackLoss;
use crate::raft::wire::{InvalidMessage, decode_required};
use crate::raft::{LeaderId, LogId, ballot_to_leader_id, leader_id_to_ballot, log_id_to_watermark_position};
use crate::rolled_back::{find_log_loss, find_vote_loss};
use bytes::Bytes;
use claviger_core::cluster::watermark::{Ballot, WatermarkPosition};
use claviger_core::name::NodeId;
use claviger_proto::peer::v1 as pb;
use openraft::LogId as RaftLogId;

/// One start of a node on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeStart {
    pub number: u64,
    /// Distinguishes two starts with the same number.
    pub nonce: [u8; 16],
}

/// What is known about one node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskFacts {
    /// The node's most recent start, which is the start with the highest number.
    pub start: Option<NodeStart>,
    /// The node's highest vote. The node has either voted for that candidate, or has only followed that candidate as its leader.
    pub vote: Option<Ballot>,
    /// The furthest committed log position that the node has stored.
    pub held: Option<WatermarkPosition>,
    /// The newest leader that the node sent an acknowledgement to, and the furthest log position that the node had stored under that
    /// leader. Another leader may have truncated the log since then.
    pub acknowledged: Option<(Ballot, WatermarkPosition)>,
}

/// What a disk holds now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskState {
    pub start: NodeStart,
    pub vote: Option<Ballot>,
    /// The last entry of the log.
    pub last: Option<WatermarkPosition>,
}

impl DiskFacts {
    /// Adds the facts that another node knows. If both know a start with the same number, the start in `self` is kept.
    pub fn merge(&mut self, other: &DiskFacts) {
        if other.start.map(|start| start.number) > self.start.map(|start| start.number) {
            self.start = other.start;
        }
        self.vote = self.vote.max(other.vote);
        self.held = self.held.max(other.held);
        self.acknowledged = self.acknowledged.max(other.acknowledged);
    }

    /// Filters the facts from another node, and keeps only what this node could have seen itself. Starts are dropped, because each node
    /// reports its own starts. Votes and log positions are kept only up to this node's own vote and position. Without this filter, a
    /// node that is the leader for a moment could send false facts, and every disk would fail the rollback check forever.
    pub fn limited_to_own_progress(&self, vote: Option<Ballot>, last: Option<WatermarkPosition>) -> DiskFacts {
        let reached = |place: &WatermarkPosition| last.is_some_and(|last| *place <= last && place.index <= last.index);
        let given = |ballot: &Ballot| Some(*ballot) <= vote;

        DiskFacts {
            start: None,
            vote: self.vote.filter(given),
            held: self.held.filter(reached),
            acknowledged: self.acknowledged.filter(|(to, place)| given(to) && reached(place)),
        }
    }

    /// Compares the disk's current state with these facts, and returns what the disk has lost.
    pub fn find_rollback_loss(&self, own: &DiskState) -> Option<RollbackLoss> {
        self.find_lost_start(own.start)
            .or(find_vote_loss(own.vote, self.vote))
            .or(find_log_loss(own.last, self.required_log_position(own.vote)))
    }

    fn find_lost_start(&self, held: NodeStart) -> Option<RollbackLoss> {
        let known = self.start?;
        if known.number > held.number {
            return Some(RollbackLoss::Start { held: held.number, known: known.number });
        }
        if known.number == held.number && known.nonce != held.nonce {
            return Some(RollbackLoss::DuplicateStart { start: held.number });
        }

        None
    }

    /// Returns the log position that the disk must still contain, given that its stored vote is `vote`.
    fn required_log_position(&self, vote: Option<Ballot>) -> Option<WatermarkPosition> {
        let acknowledged = self.acknowledged.filter(|(to, _)| vote == Some(*to)).map(|(_, position)| position);
        self.held.max(acknowledged)
    }

    pub fn to_wire(self, node: NodeId) -> pb::Known {
        pb::Known {
            node: node.0,
            incarnation: self.start.map_or(0, |start| start.number),
            life: self.start.map(|start| Bytes::copy_from_slice(&start.nonce)).unwrap_or_default(),
            vote: self.vote.map(ballot_to_wire),
            held: self.held.map(position_to_wire),
            acknowledged_to: self.acknowledged.map(|(to, _)| ballot_to_wire(to)),
            acknowledged: self.acknowledged.map(|(_, position)| position_to_wire(position)),
        }
    }

    pub fn from_wire(m: pb::Known) -> Result<(NodeId, DiskFacts), InvalidMessage> {
        let start = match (m.incarnation, m.life.is_empty()) {
            (0, true) => None,
            (number, false) => Some(NodeStart { number, nonce: m.life[..].try_into().map_err(|_| InvalidMessage)? }),
            (_, true) => return Err(InvalidMessage),
        };

        let acknowledged = match (ballot_from_wire(m.acknowledged_to)?, position_from_wire(m.acknowledged)?) {
            (Some(to), Some(position)) => Some((to, position)),
            (None, None) => None,
            (Some(_), None) | (None, Some(_)) => return Err(InvalidMessage),
        };

        let known =
            DiskFacts { start, vote: ballot_from_wire(m.vote)?, held: position_from_wire(m.held)?, acknowledged };
        Ok((NodeId(m.node), known))
    }
}

impl DiskState {
    pub fn to_wire(self) -> pb::RecallAsk {
        pb::RecallAsk {
            incarnation: self.start.number,
            life: Bytes::copy_from_slice(&self.start.nonce),
            vote: self.vote.map(ballot_to_wire),
            last: self.last.map(position_to_wire),
        }
    }

    pub fn from_wire(m: pb::RecallAsk) -> Result<DiskState, InvalidMessage> {
        let nonce = m.life[..].try_into().map_err(|_| InvalidMessage)?;
        Ok(DiskState {
            start: NodeStart { number: m.incarnation, nonce },
            vote: ballot_from_wire(m.vote)?,
            last: position_from_wire(m.last)?,
        })
    }
}

fn position_to_wire(position: WatermarkPosition) -> pb::RaftLogId {
    let id: LogId = RaftLogId { leader_id: ballot_to_leader_id(position.leader), index: position.index };
    crate::raft::wire::WireFormat::to_wire(&id)
}

fn position_from_wire(id: Option<pb::RaftLogId>) -> Result<Option<WatermarkPosition>, InvalidMessage> {
    let id: Option<LogId> = id.map(|id| decode_required(Some(id))).transpose()?;
    Ok(id.as_ref().map(log_id_to_watermark_position))
}

fn ballot_to_wire(ballot: Ballot) -> pb::RaftLeaderId {
    pb::RaftLeaderId { term: ballot.term, node: ballot.node.0 }
}

fn ballot_from_wire(id: Option<pb::RaftLeaderId>) -> Result<Option<Ballot>, InvalidMessage> {
    let id: Option<LeaderId> = id.map(|id| decode_required(Some(id))).transpose()?;
    Ok(id.as_ref().map(leader_id_to_ballot))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ballot_in_term(term: u64) -> Ballot {
        Ballot { term, node: NodeId(1) }
    }

    fn log_position(term: u64, index: u64) -> WatermarkPosition {
        WatermarkPosition { leader: ballot_in_term(term), index }
    }

    fn sample_facts() -> DiskFacts {
        let acknowledged = Some((ballot_in_term(5), log_position(5, 30)));
        DiskFacts {
            start: Some(NodeStart { number: 3, nonce: [7; 16] }),
            vote: Some(ballot_in_term(5)),
            held: Some(log_position(4, 20)),
            acknowledged,
        }
    }

    #[test]
    fn facts_from_peers_are_limited_to_own_log_and_exclude_starts() {
        let all = sample_facts().limited_to_own_progress(Some(ballot_in_term(5)), Some(log_position(5, 30)));
        assert_eq!(all, DiskFacts { start: None, ..sample_facts() });
        let old = sample_facts().limited_to_own_progress(Some(ballot_in_term(4)), Some(log_position(4, 25)));
        assert_eq!(
            old,
            DiskFacts { held: Some(log_position(4, 20)), ..DiskFacts::default() },
            "what this node has not seen itself"
        );
        assert_eq!(
            sample_facts().limited_to_own_progress(Some(ballot_in_term(4)), Some(log_position(5, 19))).held,
            None,
            "an index that it does not have"
        );
        assert_eq!(sample_facts().limited_to_own_progress(None, None), DiskFacts::default());
        let lie = DiskFacts {
            start: Some(NodeStart { number: u64::MAX, nonce: [1; 16] }),
            vote: Some(ballot_in_term(u64::MAX)),
            ..DiskFacts::default()
        };
        assert_eq!(
            lie.limited_to_own_progress(Some(ballot_in_term(9)), Some(log_position(9, 90))),
            DiskFacts::default()
        );
    }

    #[test]
    fn disk_state_survives_a_round_trip() {
        for asked in [sample_disk_state(), DiskState { vote: None, last: None, ..sample_disk_state() }] {
            assert_eq!(DiskState::from_wire(asked.to_wire()), Ok(asked));
        }
        assert!(
            DiskState::from_wire(pb::RecallAsk { life: vec![1; 15].into(), ..sample_disk_state().to_wire() }).is_err()
        );
    }

    fn sample_disk_state() -> DiskState {
        DiskState {
            start: NodeStart { number: 4, nonce: [8; 16] },
            vote: Some(ballot_in_term(5)),
            last: Some(log_position(5, 30)),
        }
    }

    #[test]
    fn disk_that_holds_all_known_facts_shows_no_loss() {
        assert_eq!(sample_facts().find_rollback_loss(&sample_disk_state()), None);
        assert_eq!(
            sample_facts().find_rollback_loss(&DiskState {
                start: NodeStart { number: 3, nonce: [7; 16] },
                ..sample_disk_state()
            }),
            None,
            "asked twice in one start"
        );
        assert_eq!(
            DiskFacts::default().find_rollback_loss(&DiskState { vote: None, last: None, ..sample_disk_state() }),
            None,
            "nothing is known"
        );
        let later = DiskState { vote: Some(ballot_in_term(6)), last: Some(log_position(4, 25)), ..sample_disk_state() };
        assert_eq!(sample_facts().find_rollback_loss(&later), None, "a later leader had the end cut off");
    }

    #[test]
    fn rolled_back_disk_shows_what_it_lost() {
        let lost = |own: DiskState| sample_facts().find_rollback_loss(&own);
        assert_eq!(
            lost(DiskState { start: NodeStart { number: 2, nonce: [8; 16] }, ..sample_disk_state() }),
            Some(RollbackLoss::Start { held: 2, known: 3 })
        );
        assert_eq!(
            lost(DiskState { start: NodeStart { number: 3, nonce: [8; 16] }, ..sample_disk_state() }),
            Some(RollbackLoss::DuplicateStart { start: 3 }),
            "two starts with one number"
        );

        assert!(matches!(
            lost(DiskState { vote: Some(ballot_in_term(4)), ..sample_disk_state() }),
            Some(RollbackLoss::Vote { .. })
        ));
        assert!(matches!(lost(DiskState { vote: None, ..sample_disk_state() }), Some(RollbackLoss::Vote { .. })));

        assert!(
            matches!(
                lost(DiskState { last: Some(log_position(5, 29)), ..sample_disk_state() }),
                Some(RollbackLoss::Log { .. })
            ),
            "acknowledged"
        );
        let later = DiskState { vote: Some(ballot_in_term(6)), last: Some(log_position(4, 19)), ..sample_disk_state() };
        assert!(matches!(lost(later), Some(RollbackLoss::Log { .. })), "what was committed is never cut off");
        assert!(matches!(lost(DiskState { last: None, ..sample_disk_state() }), Some(RollbackLoss::Log { .. })));
    }

    #[test]
    fn facts_survive_a_round_trip_and_merge_to_the_maximum() {
        for known in [sample_facts(), DiskFacts::default(), DiskFacts { acknowledged: None, ..sample_facts() }] {
            assert_eq!(DiskFacts::from_wire(known.to_wire(NodeId(9))), Ok((NodeId(9), known)));
        }
        let halves = [
            pb::Known { life: Bytes::new(), ..sample_facts().to_wire(NodeId(9)) },
            pb::Known { acknowledged: None, ..sample_facts().to_wire(NodeId(9)) },
            pb::Known { life: Bytes::from_static(b"short"), ..sample_facts().to_wire(NodeId(9)) },
        ];
        assert!(halves.into_iter().all(|half| DiskFacts::from_wire(half).is_err()));
        let mut merged = sample_facts();
        let later = DiskFacts {
            start: Some(NodeStart { number: 3, nonce: [1; 16] }),
            held: Some(log_position(5, 28)),
            ..DiskFacts::default()
        };
        merged.merge(&later);
        assert_eq!(merged, DiskFacts { held: Some(log_position(5, 28)), ..sample_facts() });
    }
}
