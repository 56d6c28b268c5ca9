//! The durable watermark. A node records its last durable log position and vote in a small file next to its tables. If the tables
//! are behind the watermark, they were damaged or restored from an older copy. A crash cannot leave the tables behind the watermark.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto;
use crate::name::{DiskId, NodeId};

/// Encoded length, in bytes.
pub const WATERMARK_BYTES: usize = 108;

const FORMAT: u16 = 1;
const DOMAIN: &[u8] = b"claviger/v1/mark\0";

/// The vote of a node, or the leader that it follows. Ballots are ordered by term first, and then by node number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    pub term: u64,
    /// The candidate, or the leader.
    pub node: NodeId,
}

/// A position in Raft's log. Of two logs, the one with the greater last position is newer in Raft's order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatermarkPosition {
    /// The leader that created the entry, with its term.
    pub leader: Ballot,
    pub index: u64,
}

/// A durable watermark. Watermarks are numbered consecutively, and the last one in the file is the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurableWatermark {
    pub disk: DiskId,
    /// How many times the node has started from this disk. It is 0 until the first start is complete.
    pub incarnation: u64,
    /// Incremented by each watermark.
    pub number: u64,
    /// The last durable vote.
    pub vote: Option<Ballot>,
    /// The last durable log entry, or the last one that a snapshot covered.
    pub last: Option<WatermarkPosition>,
}

impl DurableWatermark {
    /// The watermark of an empty disk.
    pub fn blank(disk: DiskId) -> DurableWatermark {
        DurableWatermark { disk, incarnation: 0, number: 0, vote: None, last: None }
    }

    /// True if nothing was durable yet.
    pub fn is_blank(&self) -> bool {
        *self == DurableWatermark { number: self.number, ..DurableWatermark::blank(self.disk) }
    }

    fn encode_body(&self) -> Vec<u8> {
        let vote = self.vote.unwrap_or_default();
        let last = self.last.unwrap_or_default();

        let mut w = Writer::default();
        w.u16(FORMAT).raw(&self.disk.0).u64(self.incarnation).u64(self.number);
        w.bool(self.vote.is_some()).u64(vote.term).u64(vote.node.0);
        w.bool(self.last.is_some()).u64(last.leader.term).u64(last.leader.node.0).u64(last.index);
        w.into_bytes()
    }
}

impl Canonical for DurableWatermark {
    fn write(&self, w: &mut Writer) {
        let body = self.encode_body();
        w.raw(&body).raw(&crypto::sha256(&[DOMAIN, &body]).0);
    }

    /// Every watermark has the same length, because absent fields are zeroes. The checksum covers everything before it.
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a watermark has an unknown format"));
        }

        let disk = DiskId::read(r)?;
        let incarnation = r.u64()?;
        let number = r.u64()?;
        let vote = decode_optional(r.bool()?, read_ballot(r)?)?;
        let is_present = r.bool()?;
        let last = decode_optional(is_present, WatermarkPosition { leader: read_ballot(r)?, index: r.u64()? })?;
        let watermark = DurableWatermark { disk, incarnation, number, vote, last };

        let sum = r.array::<32>()?;
        if sum != crypto::sha256(&[DOMAIN, &watermark.encode_body()]).0 {
            return Err(Malformed::Invalid("a watermark does not match its checksum"));
        }
        Ok(watermark)
    }
}

fn read_ballot(r: &mut Reader<'_>) -> Result<Ballot, Malformed> {
    Ok(Ballot { term: r.u64()?, node: NodeId::read(r)? })
}

fn decode_optional<T: Default + PartialEq>(is_present: bool, value: T) -> Result<Option<T>, Malformed> {
    if is_present {
        Ok(Some(value))
    } else if value == T::default() {
        Ok(None)
    } else {
        Err(Malformed::Invalid("a watermark has non-zero bytes in a field that is marked as absent"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_watermark() -> DurableWatermark {
        let leader = Ballot { term: 7, node: NodeId(2) };
        let last = Some(WatermarkPosition { leader, index: 40 });
        DurableWatermark { disk: DiskId([9; 16]), incarnation: 3, number: 11, vote: Some(leader), last }
    }

    #[test]
    fn watermark_round_trips_with_fixed_length() {
        for watermark in [
            test_watermark(),
            DurableWatermark { vote: None, ..test_watermark() },
            DurableWatermark { last: None, ..test_watermark() },
            DurableWatermark::blank(DiskId([1; 16])),
        ] {
            let bytes = watermark.to_bytes();
            assert_eq!((bytes.len(), DurableWatermark::from_bytes(&bytes)), (WATERMARK_BYTES, Ok(watermark)));
        }
    }

    #[test]
    fn refuses_a_watermark_with_any_bit_flipped() {
        for bit in 0..WATERMARK_BYTES * 8 {
            let mut bytes = test_watermark().to_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(DurableWatermark::from_bytes(&bytes).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn positions_compare_in_raft_log_order() {
        let at = |term, index| WatermarkPosition { leader: Ballot { term, node: NodeId(1) }, index };
        assert!(at(1, 9) < at(2, 3) && at(2, 3) < at(2, 4) && None < Some(at(0, 0)));
    }
}
