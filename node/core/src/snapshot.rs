//! The snapshot format: a header, hash-chained chunks, and an end marker. A node sends a snapshot to a peer that is too far behind,
//! and operators keep snapshots in files. The data is encrypted, as it is on disk. See `docs/formats.md`, section 12.
//!
//! A snapshot that is sent between nodes is not signed, because its config chain and its state hashes authenticate it. A snapshot
//! file is signed by the node that exported it.

pub mod file;
pub mod opened;

use crate::cluster::member_list::MEMBERS_MAX;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto;
use crate::custody::mandate::SnapshotLogId;
use crate::name::{Digest, Lineage};
use crate::time::UnixMs;
use crate::txn::BATCH_BYTES_MAX;

/// Default size of a chunk, in bytes of keys and values.
pub const CHUNK_BYTES: usize = 1 << 20;
/// Maximum chunk size in bytes: one key-value pair as large as the largest batch, plus framing. Such a chunk fits into one frame of
/// the peer protocol.
pub const CHUNK_BYTES_MAX: usize = BATCH_BYTES_MAX + 4_096;
pub const CHUNKS_MAX: u64 = 1 << 20;
/// Maximum total size of the keys and values in one snapshot, in bytes.
pub const SNAPSHOT_BYTES_MAX: u64 = 64 << 30;
/// Maximum header size in bytes. It is enough for the maximum number of members during joint consensus.
pub const HEADER_BYTES_MAX: usize = 4_096;
/// The first bytes of a snapshot file.
pub const MAGIC: &[u8; 4] = b"CLVS";

const FORMAT: u16 = 1;
const KEY_BYTES_MAX: usize = 128;
/// Maximum number of pairs in one chunk. Each pair takes at least 9 bytes, for its two lengths and its table.
const PAIRS_MAX: usize = CHUNK_BYTES_MAX / 9;
const CHUNK: u8 = 1;
const END: u8 = 2;

/// Node ids, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SortedNodeIds(pub Vec<u64>);

impl Canonical for SortedNodeIds {
    fn write(&self, w: &mut Writer) {
        w.u32(u32::try_from(self.0.len()).unwrap_or(u32::MAX));
        for id in &self.0 {
            w.u64(*id);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let count = r.u32()? as usize;
        if count > MEMBERS_MAX {
            return Err(Malformed::Oversize);
        }

        let ids = (0..count).map(|_| r.u64()).collect::<Result<Vec<_>, _>>()?;
        if ids.windows(2).all(|two| two[0] < two[1]) {
            Ok(SortedNodeIds(ids))
        } else {
            Err(Malformed::Invalid("the node numbers in a snapshot are not sorted"))
        }
    }
}

/// Raft's membership, and its position in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMembership {
    /// None before the first membership.
    pub log_id: Option<SnapshotLogId>,
    /// The voters of each configuration: two during joint consensus.
    pub voters: Vec<SortedNodeIds>,
    /// Voters and learners.
    pub nodes: SortedNodeIds,
}

impl Canonical for SnapshotMembership {
    fn write(&self, w: &mut Writer) {
        w.option(self.log_id.as_ref()).list(&self.voters);
        self.nodes.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(SnapshotMembership { log_id: r.option()?, voters: r.list(2)?, nodes: SortedNodeIds::read(r)? })
    }
}

/// The header of a snapshot. Two snapshots with the same header have the same pairs, whichever nodes exported them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHeader {
    pub lineage: Lineage,
    /// The generation in the newest config of the config chain.
    pub generation: u64,
    /// The last log entry that was applied.
    pub last: SnapshotLogId,
    /// Raft's membership at that entry.
    pub members: SnapshotMembership,
    /// Number of transactions that were accepted.
    pub revision: u64,
    /// Number of transactions that were applied.
    pub txn_count: u64,
    /// Cluster time.
    pub time: UnixMs,
    /// State hash of the records that are the same in every region.
    pub shared: Digest,
    /// State hash of the rest of the state, which `shared` does not cover.
    pub local: Digest,
}

impl SnapshotHeader {
    /// The id of a snapshot: SHA-256 of its header. The hash chain over its parts begins with it.
    pub fn snapshot_id(&self) -> Digest {
        crypto::sha256(&[&self.to_bytes()])
    }
}

impl Canonical for SnapshotHeader {
    fn write(&self, w: &mut Writer) {
        w.raw(MAGIC).u16(FORMAT).raw(&self.lineage.0).u64(self.generation);
        self.last.write(w);
        self.members.write(w);
        w.u64(self.revision).u64(self.txn_count).u64(self.time.0).raw(&self.shared.0).raw(&self.local.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.array()? != *MAGIC || r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a snapshot header has an unknown format"));
        }
        Ok(SnapshotHeader {
            lineage: Lineage::read(r)?,
            generation: r.u64()?,
            last: SnapshotLogId::read(r)?,
            members: SnapshotMembership::read(r)?,
            revision: r.u64()?,
            txn_count: r.u64()?,
            time: UnixMs(r.u64()?),
            shared: Digest::read(r)?,
            local: Digest::read(r)?,
        })
    }
}

/// The table that a key-value pair belongs to. A snapshot holds the tables in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum SnapshotTable {
    Records = 1,
    /// What the state machine keeps besides the records.
    Machine = 2,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPair {
    pub table: SnapshotTable,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

impl SnapshotPair {
    /// Returns the key by which the pairs of a snapshot are sorted.
    pub fn sort_key(&self) -> (SnapshotTable, &[u8]) {
        (self.table, &self.key)
    }
}

impl Canonical for SnapshotPair {
    fn write(&self, w: &mut Writer) {
        w.u8(self.table as u8).len_prefixed(&self.key).len_prefixed(&self.value);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let table = match r.u8()? {
            1 => SnapshotTable::Records,
            2 => SnapshotTable::Machine,
            _ => return Err(Malformed::Unknown("a snapshot entry belongs to an unknown table")),
        };
        Ok(SnapshotPair {
            table,
            key: r.len_prefixed(KEY_BYTES_MAX)?.to_vec(),
            value: r.len_prefixed(BATCH_BYTES_MAX)?.to_vec(),
        })
    }
}

/// A chunk of a snapshot: at least one pair, in strictly ascending order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// Chunks are numbered from 0, without gaps.
    pub number: u64,
    pub pairs: Vec<SnapshotPair>,
}

/// The end of a snapshot, with its totals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotEnd {
    pub chunks: u64,
    pub pairs: u64,
    /// Bytes of all keys and values.
    pub bytes: u64,
}

/// A part of a snapshot after the header. The chunks come first, followed by one end marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotPart {
    Chunk(SnapshotChunk),
    End(SnapshotEnd),
}

impl Canonical for SnapshotPart {
    fn write(&self, w: &mut Writer) {
        match self {
            SnapshotPart::Chunk(chunk) => w.u8(CHUNK).u64(chunk.number).list(&chunk.pairs),
            SnapshotPart::End(end) => w.u8(END).u64(end.chunks).u64(end.pairs).u64(end.bytes),
        };
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match r.u8()? {
            CHUNK => {
                let number = r.u64()?;
                let pairs = r.list::<SnapshotPair>(PAIRS_MAX)?;

                let is_sorted = pairs.is_sorted_by(|a, b| a.sort_key() < b.sort_key());
                if !is_sorted || pairs.is_empty() || number >= CHUNKS_MAX {
                    return Err(Malformed::Invalid(
                        "a snapshot chunk is empty, is not sorted, or has too high a number",
                    ));
                }
                Ok(SnapshotPart::Chunk(SnapshotChunk { number, pairs }))
            }
            END => Ok(SnapshotPart::End(SnapshotEnd { chunks: r.u64()?, pairs: r.u64()?, bytes: r.u64()? })),
            _ => Err(Malformed::Unknown("a snapshot part has an unknown kind")),
        }
    }
}

/// The progress of a snapshot: totals, and a hash chain over the header and all parts so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// Number of chunks so far, which is also the number of the next chunk.
    pub chunks: u64,
    /// Pairs so far.
    pub pairs: u64,
    /// Total size of the keys and values so far, in bytes.
    pub bytes: u64,
    /// The newest hash of the chain: `d' = SHA-256(d, part)`, starting with SHA-256(header).
    pub digest: Digest,
    /// Table and key of the last pair.
    pub last: Option<(SnapshotTable, Vec<u8>)>,
}

/// Why the next part of a snapshot was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotPartError {
    Malformed,
    /// The chunk does not have the next number, or the end marker comes too early or too late.
    OutOfOrder,
    /// The hash is not the one that the sender gave.
    OtherDigest,
    /// The snapshot is over a size limit.
    TooLong,
}

impl From<Malformed> for SnapshotPartError {
    fn from(_: Malformed) -> Self {
        SnapshotPartError::Malformed
    }
}

impl SnapshotProgress {
    /// The progress before the first part.
    pub fn new(snapshot_id: Digest) -> SnapshotProgress {
        SnapshotProgress { chunks: 0, pairs: 0, bytes: 0, digest: snapshot_id, last: None }
    }

    /// Returns the chained hash that results from adding `part`, which must be in canonical form.
    pub fn digest_after_part(&self, part: &[u8]) -> Digest {
        crypto::sha256(&[&self.digest.0, part])
    }

    /// Reads and counts the next part. `digest` is the sender's hash after this part.
    ///
    /// # Errors
    /// If the part is not the valid next part. In that case nothing is counted.
    pub fn verify_and_count_part(&mut self, part: &[u8], digest: &Digest) -> Result<SnapshotPart, SnapshotPartError> {
        if part.len() > CHUNK_BYTES_MAX {
            return Err(SnapshotPartError::TooLong);
        }

        let read = SnapshotPart::from_bytes(part)?;
        if self.digest_after_part(part) != *digest {
            return Err(SnapshotPartError::OtherDigest);
        }

        match &read {
            SnapshotPart::Chunk(chunk) => self.check_order_and_count_chunk(chunk)?,
            SnapshotPart::End(end) if *end == self.totals() => (),
            SnapshotPart::End(_) => return Err(SnapshotPartError::OutOfOrder),
        }
        self.digest = *digest;
        Ok(read)
    }

    /// Returns the end marker with the current totals. Call this after the last chunk.
    pub fn totals(&self) -> SnapshotEnd {
        SnapshotEnd { chunks: self.chunks, pairs: self.pairs, bytes: self.bytes }
    }

    /// Counts a chunk that was just made. Returns its canonical form and the hash after it.
    ///
    /// # Errors
    /// If the snapshot is over a size limit.
    pub fn count_and_encode_chunk(&mut self, chunk: SnapshotChunk) -> Result<(Vec<u8>, Digest), SnapshotPartError> {
        self.check_order_and_count_chunk(&chunk)?;
        let part = SnapshotPart::Chunk(chunk).to_bytes();
        self.digest = self.digest_after_part(&part);
        Ok((part, self.digest))
    }

    /// Returns the end marker in canonical form, and the chained hash that includes it.
    pub fn encode_end(&self) -> (Vec<u8>, Digest) {
        let part = SnapshotPart::End(self.totals()).to_bytes();
        let digest = self.digest_after_part(&part);
        (part, digest)
    }

    fn check_order_and_count_chunk(&mut self, chunk: &SnapshotChunk) -> Result<(), SnapshotPartError> {
        let first = chunk.pairs.first().ok_or(SnapshotPartError::Malformed)?;
        let last = chunk.pairs.last().ok_or(SnapshotPartError::Malformed)?;
        let follows = self.last.as_ref().is_none_or(|(table, key)| (*table, &key[..]) < first.sort_key());
        if chunk.number != self.chunks || !follows {
            return Err(SnapshotPartError::OutOfOrder);
        }

        let bytes = self.bytes + chunk.pairs.iter().map(|p| (p.key.len() + p.value.len()) as u64).sum::<u64>();
        if bytes > SNAPSHOT_BYTES_MAX || self.chunks + 1 > CHUNKS_MAX {
            return Err(SnapshotPartError::TooLong);
        }

        self.last = Some((last.table, last.key.clone()));
        self.chunks += 1;
        self.pairs += chunk.pairs.len() as u64;
        self.bytes = bytes;
        Ok(())
    }
}

/// A node stores its progress in this form between two chunks.
impl Canonical for SnapshotProgress {
    fn write(&self, w: &mut Writer) {
        w.u64(self.chunks).u64(self.pairs).u64(self.bytes).raw(&self.digest.0).bool(self.last.is_some());
        if let Some((table, key)) = &self.last {
            w.u8(*table as u8).len_prefixed(key);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let chunks = r.u64()?;
        let pairs = r.u64()?;
        let bytes = r.u64()?;
        let digest = Digest::read(r)?;
        if !r.bool()? {
            return Ok(SnapshotProgress { chunks, pairs, bytes, digest, last: None });
        }

        let table = match r.u8()? {
            1 => SnapshotTable::Records,
            2 => SnapshotTable::Machine,
            _ => return Err(Malformed::Unknown("a snapshot entry belongs to an unknown table")),
        };
        let key = r.len_prefixed(KEY_BYTES_MAX)?.to_vec();
        Ok(SnapshotProgress { chunks, pairs, bytes, digest, last: Some((table, key)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_chunk(number: u64, keys: &[u8]) -> SnapshotChunk {
        let pair = |key: &u8| SnapshotPair { table: SnapshotTable::Records, key: vec![*key], value: vec![*key; 3] };
        SnapshotChunk { number, pairs: keys.iter().map(pair).collect() }
    }

    fn encode_test_snapshot() -> (SnapshotProgress, Vec<(Vec<u8>, Digest)>) {
        let mut given = SnapshotProgress::new(Digest([7; 32]));
        let mut parts = vec![
            given.count_and_encode_chunk(test_chunk(0, &[1, 2])).unwrap(),
            given.count_and_encode_chunk(test_chunk(1, &[3])).unwrap(),
        ];
        parts.push(given.encode_end());
        (given, parts)
    }

    #[test]
    fn progress_accepts_parts_only_in_order() {
        let (given, parts) = encode_test_snapshot();
        let mut taken = SnapshotProgress::new(Digest([7; 32]));
        let take =
            |taken: &mut SnapshotProgress, n: usize| taken.verify_and_count_part(&parts[n].0, &parts[n].1).map(drop);
        assert_eq!(take(&mut taken, 1), Err(SnapshotPartError::OtherDigest), "a chunk was left out");
        assert_eq!(take(&mut taken, 2), Err(SnapshotPartError::OtherDigest), "the end comes too early");
        assert_eq!(take(&mut taken, 0), Ok(()));
        assert_eq!(take(&mut taken, 0), Err(SnapshotPartError::OtherDigest), "a chunk comes twice");
        assert_eq!(take(&mut taken, 1), Ok(()));
        assert_eq!(taken, given);
        assert_eq!(
            SnapshotProgress::from_bytes(&taken.to_bytes()),
            Ok(taken.clone()),
            "as it is kept between two chunks"
        );
        assert_eq!(take(&mut taken, 2), Ok(()));
        let mut other = SnapshotProgress::new(Digest([8; 32]));
        assert_eq!(take(&mut other, 0), Err(SnapshotPartError::OtherDigest), "a chunk of another image");
    }

    #[test]
    fn progress_checks_chunk_number_and_key_order_despite_valid_hash() {
        let linked = |progress: &SnapshotProgress, chunk: SnapshotChunk| {
            let part = SnapshotPart::Chunk(chunk).to_bytes();
            let digest = progress.digest_after_part(&part);
            progress.clone().verify_and_count_part(&part, &digest)
        };
        let mut progress = SnapshotProgress::new(Digest([7; 32]));
        progress.count_and_encode_chunk(test_chunk(0, &[1, 2])).unwrap();
        assert_eq!(linked(&progress, test_chunk(2, &[3])), Err(SnapshotPartError::OutOfOrder));
        assert_eq!(linked(&progress, test_chunk(1, &[2])), Err(SnapshotPartError::OutOfOrder), "a key that was there");
        assert_eq!(linked(&progress, test_chunk(1, &[4, 3])), Err(SnapshotPartError::Malformed), "falling keys");
        assert_eq!(linked(&progress, test_chunk(1, &[])), Err(SnapshotPartError::Malformed), "an empty chunk");
        assert!(linked(&progress, test_chunk(1, &[3])).is_ok());
        progress.bytes = SNAPSHOT_BYTES_MAX;
        assert_eq!(linked(&progress, test_chunk(1, &[3])), Err(SnapshotPartError::TooLong));
    }

    #[test]
    fn progress_rejects_any_flipped_bit() {
        let (_, parts) = encode_test_snapshot();
        for bit in 0..parts[0].0.len() * 8 {
            let mut part = parts[0].0.clone();
            part[bit / 8] ^= 1 << (bit % 8);
            assert!(
                SnapshotProgress::new(Digest([7; 32])).verify_and_count_part(&part, &parts[0].1).is_err(),
                "bit {bit}"
            );
        }
    }
}
