//! What a node's disk is known to have held, as its peers have seen it. These facts stay true, and are compared with what the disk holds
//! now.

use crate::Forgotten;
use crate::raft::wire::{Unreadable, need};
use crate::raft::{LeaderId, LogId, ballot_of, leader_of, position};
use crate::rolled_back::{log_lost, vote_lost};
use bytes::Bytes;
use claviger_core::name::NodeId;
use claviger_core::watermark::{Ballot, Position};
use claviger_proto::peer::v1 as pb;
use openraft::LogId as RaftLogId;

/// Distinguishes two starts with the same number.
pub(crate) type Life = [u8; 16];

/// What is known about one node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    /// The highest number of a start, and the `StartNonce` of that start.
    pub start: Option<(u64, Life)>,
    /// The highest vote that the node gave or followed.
    pub vote: Option<Ballot>,
    /// The furthest committed log position that it held.
    pub held: Option<Position>,
    /// The furthest log position that it held under the newest leader to which it has acknowledged anything. Another leader may have truncated the
    /// log since.
    pub acknowledged: Option<(Ballot, Position)>,
}

/// What a disk holds now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Own {
    /// The number of this start, and its `StartNonce`.
    pub start: (u64, Life),
    pub vote: Option<Ballot>,
    /// The last entry of the log.
    pub last: Option<Position>,
}

impl Known {
    /// Adds what another node knows. Of two starts with the same number, the one that was known first stays.
    pub fn merge(&mut self, other: &Known) {
        if other.start.map(|(number, _)| number) > self.start.map(|(number, _)| number) {
            self.start = other.start;
        }
        self.vote = self.vote.max(other.vote);
        self.held = self.held.max(other.held);
        self.acknowledged = self.acknowledged.max(other.acknowledged);
    }

    /// The part of another node's facts that this node accepts: only what it could have seen itself. Each node reports
    /// its own starts; votes and log positions count only up to this node's own. Otherwise a node that leads for a
    /// moment could have every disk refused for ever.
    pub fn within(&self, vote: Option<Ballot>, last: Option<Position>) -> Known {
        let reached = |place: &Position| last.is_some_and(|last| *place <= last && place.index <= last.index);
        let given = |ballot: &Ballot| Some(*ballot) <= vote;
        Known {
            start: None,
            vote: self.vote.filter(given),
            held: self.held.filter(reached),
            acknowledged: self.acknowledged.filter(|(to, place)| given(to) && reached(place)),
        }
    }

    /// What the disk has lost, compared with what is known about it.
    pub fn lost_by(&self, own: &Own) -> Option<Forgotten> {
        self.start_lost(own.start).or(vote_lost(own.vote, self.vote)).or(log_lost(own.last, self.binding(own.vote)))
    }

    fn start_lost(&self, (held, life): (u64, Life)) -> Option<Forgotten> {
        let (known, known_life) = self.start?;
        if known > held {
            return Some(Forgotten::Start { held, known });
        }
        (known == held && known_life != life).then_some(Forgotten::Life { start: held })
    }

    /// The log position that a disk with this vote must still hold.
    fn binding(&self, vote: Option<Ballot>) -> Option<Position> {
        let acknowledged = self.acknowledged.filter(|(to, _)| vote == Some(*to)).map(|(_, position)| position);
        self.held.max(acknowledged)
    }

    pub fn to_wire(self, node: NodeId) -> pb::Known {
        pb::Known {
            node: node.0,
            incarnation: self.start.map_or(0, |(number, _)| number),
            life: self.start.map(|(_, life)| Bytes::copy_from_slice(&life)).unwrap_or_default(),
            vote: self.vote.map(leader_out),
            held: self.held.map(place_out),
            acknowledged_to: self.acknowledged.map(|(to, _)| leader_out(to)),
            acknowledged: self.acknowledged.map(|(_, position)| place_out(position)),
        }
    }

    pub fn from_wire(m: pb::Known) -> Result<(NodeId, Known), Unreadable> {
        let start = match (m.incarnation, m.life.is_empty()) {
            (0, true) => None,
            (number, false) => Some((number, m.life[..].try_into().map_err(|_| Unreadable)?)),
            (_, true) => return Err(Unreadable),
        };
        let acknowledged = match (leader_in(m.acknowledged_to)?, place_in(m.acknowledged)?) {
            (Some(to), Some(position)) => Some((to, position)),
            (None, None) => None,
            (Some(_), None) | (None, Some(_)) => return Err(Unreadable),
        };
        let known = Known { start, vote: leader_in(m.vote)?, held: place_in(m.held)?, acknowledged };
        Ok((NodeId(m.node), known))
    }
}

impl Own {
    pub fn to_wire(self) -> pb::RecallAsk {
        let (incarnation, life) = self.start;
        let (vote, last) = (self.vote.map(leader_out), self.last.map(place_out));
        pb::RecallAsk { incarnation, life: Bytes::copy_from_slice(&life), vote, last }
    }

    pub fn from_wire(m: pb::RecallAsk) -> Result<Own, Unreadable> {
        let life = m.life[..].try_into().map_err(|_| Unreadable)?;
        Ok(Own { start: (m.incarnation, life), vote: leader_in(m.vote)?, last: place_in(m.last)? })
    }
}

fn place_out(position: Position) -> pb::RaftLogId {
    let id: LogId = RaftLogId { leader_id: leader_of(position.leader), index: position.index };
    crate::raft::wire::Wire::to_wire(&id)
}

fn place_in(id: Option<pb::RaftLogId>) -> Result<Option<Position>, Unreadable> {
    let id: Option<LogId> = id.map(|id| need(Some(id))).transpose()?;
    Ok(id.as_ref().map(position))
}

fn leader_out(ballot: Ballot) -> pb::RaftLeaderId {
    pb::RaftLeaderId { term: ballot.term, node: ballot.node.0 }
}

fn leader_in(id: Option<pb::RaftLeaderId>) -> Result<Option<Ballot>, Unreadable> {
    let id: Option<LeaderId> = id.map(|id| need(Some(id))).transpose()?;
    Ok(id.as_ref().map(ballot_of))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by(term: u64) -> Ballot {
        Ballot { term, node: NodeId(1) }
    }

    fn at(term: u64, index: u64) -> Position {
        Position { leader: by(term), index }
    }

    fn known() -> Known {
        let acknowledged = Some((by(5), at(5, 30)));
        Known { start: Some((3, [7; 16])), vote: Some(by(5)), held: Some(at(4, 20)), acknowledged }
    }

    #[test]
    fn another_s_word_goes_no_further_than_one_s_own_log_and_says_nothing_of_starts() {
        let all = known().within(Some(by(5)), Some(at(5, 30)));
        assert_eq!(all, Known { start: None, ..known() });
        let old = known().within(Some(by(4)), Some(at(4, 25)));
        assert_eq!(old, Known { held: Some(at(4, 20)), ..Known::default() }, "what this node has not seen itself");
        assert_eq!(known().within(Some(by(4)), Some(at(5, 19))).held, None, "an index that it does not have");
        assert_eq!(known().within(None, None), Known::default());
        let lie = Known { start: Some((u64::MAX, [1; 16])), vote: Some(by(u64::MAX)), ..Known::default() };
        assert_eq!(lie.within(Some(by(9)), Some(at(9, 90))), Known::default());
    }

    #[test]
    fn what_is_asked_is_read_as_it_was_sent() {
        for asked in [own(), Own { vote: None, last: None, ..own() }] {
            assert_eq!(Own::from_wire(asked.to_wire()), Ok(asked));
        }
        assert!(Own::from_wire(pb::RecallAsk { life: vec![1; 15].into(), ..own().to_wire() }).is_err());
    }

    fn own() -> Own {
        Own { start: (4, [8; 16]), vote: Some(by(5)), last: Some(at(5, 30)) }
    }

    #[test]
    fn a_disk_that_holds_everything_is_believed() {
        assert_eq!(known().lost_by(&own()), None);
        assert_eq!(known().lost_by(&Own { start: (3, [7; 16]), ..own() }), None, "asked twice in one start");
        assert_eq!(Known::default().lost_by(&Own { vote: None, last: None, ..own() }), None, "nothing is known");
        let later = Own { vote: Some(by(6)), last: Some(at(4, 25)), ..own() };
        assert_eq!(known().lost_by(&later), None, "a later leader had the end cut off");
    }

    #[test]
    fn a_disk_that_holds_less_is_named() {
        let lost = |own: Own| known().lost_by(&own);
        assert_eq!(lost(Own { start: (2, [8; 16]), ..own() }), Some(Forgotten::Start { held: 2, known: 3 }));
        assert_eq!(
            lost(Own { start: (3, [8; 16]), ..own() }),
            Some(Forgotten::Life { start: 3 }),
            "two starts with one number"
        );
        assert!(matches!(lost(Own { vote: Some(by(4)), ..own() }), Some(Forgotten::Vote { .. })));
        assert!(matches!(lost(Own { vote: None, ..own() }), Some(Forgotten::Vote { .. })));
        assert!(matches!(lost(Own { last: Some(at(5, 29)), ..own() }), Some(Forgotten::Log { .. })), "acknowledged");
        let later = Own { vote: Some(by(6)), last: Some(at(4, 19)), ..own() };
        assert!(matches!(lost(later), Some(Forgotten::Log { .. })), "what was committed is never cut off");
        assert!(matches!(lost(Own { last: None, ..own() }), Some(Forgotten::Log { .. })));
    }

    #[test]
    fn facts_are_read_as_written_and_merged_to_the_furthest() {
        for known in [known(), Known::default(), Known { acknowledged: None, ..known() }] {
            assert_eq!(Known::from_wire(known.to_wire(NodeId(9))), Ok((NodeId(9), known)));
        }
        let halves = [
            pb::Known { life: Bytes::new(), ..known().to_wire(NodeId(9)) },
            pb::Known { acknowledged: None, ..known().to_wire(NodeId(9)) },
            pb::Known { life: Bytes::from_static(b"short"), ..known().to_wire(NodeId(9)) },
        ];
        assert!(halves.into_iter().all(|half| Known::from_wire(half).is_err()));
        let (mut merged, later) =
            (known(), Known { start: Some((3, [1; 16])), held: Some(at(5, 28)), ..Known::default() });
        merged.merge(&later);
        assert_eq!(merged, Known { held: Some(at(5, 28)), ..known() });
    }
}
