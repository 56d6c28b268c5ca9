//! A snapshot in one file: the parts in order, then the signature of the node that saved it. The file can be verified
//! alone: the reader hashes all parts, verifies the cluster config chain from the genesis on, and finds the signer's
//! key in the member list.

use super::{
    CHUNK_BYTES_MAX, FORMAT, HEADER_BYTES_MAX, ImagePair, ImageTable, MAGIC, NotNext, Part, Progress, SnapshotChunk,
    SnapshotHeader,
};
use crate::audit::SignedHead;
use crate::cluster_config::SignedConfig;
use crate::codec::{Canonical, Malformed, Writer};
use crate::config_chain::{ConfigChain, lineage_of};
use crate::crypto::{self, SigningKey};
use crate::custody::key_slot::{KeySlot, SLOTS_MAX, slots_digest};
use crate::member_list::{Custodians, MEMBERS_MAX, MemberList, Role, SignedGenesis};
use crate::name::{Digest, NodeId, Signature};
use crate::record::{RecordKey, Table};
use crate::state::{Element, Hashes, Remembered, Sum, is_remembered, split_record};
use std::collections::BTreeMap;
use std::fmt;

/// Begins the signed bytes.
const SIGN_DOMAIN: &[u8] = b"claviger/v1/snapshot\0";
/// Prefix of the keys that hold the position in Raft's log.
const PLACE_PREFIX: &[u8] = b"p/";
/// Cluster configs in the chain, at most: they are kept in memory until the whole file is read.
const LINKS_MAX: usize = 1 << 16;
const LENGTH_BYTES: usize = 4;
/// Bytes of the hash after each part.
const LINK_BYTES: usize = 32;
/// Bytes at the end of the file: node number and signature.
const SEAL_BYTES: usize = 8 + 64;

/// The beginning of a file: the length and the snapshot header.
pub fn head_bytes(header: &SnapshotHeader) -> Vec<u8> {
    let mut w = Writer::default();
    w.lp(&header.to_bytes());
    w.into_bytes()
}

/// A part in canonical form, with its length before it and its chained hash behind it.
pub fn part_bytes(part: &[u8], link: &Digest) -> Vec<u8> {
    let mut w = Writer::default();
    w.lp(part).raw(&link.0);
    w.into_bytes()
}

/// True if a header is of a later format than [`FORMAT`].
fn is_newer(header: &[u8]) -> bool {
    let format = header.strip_prefix(MAGIC).and_then(|rest| rest.first_chunk());
    format.is_some_and(|format| u16::from_be_bytes(*format) > FORMAT)
}

/// True if a part is the end of the snapshot.
pub fn is_end(part: &[u8]) -> bool {
    part.first() == Some(&super::END)
}

/// The end of a file: the number of the node that saved it, and its signature over the chained hash of the last part.
pub fn seal_bytes(node: NodeId, key: &SigningKey, link: &Digest) -> Vec<u8> {
    let mut w = Writer::default();
    w.u64(node.0).raw(&crypto::sign(key, &signed_bytes(node, link)).0);
    w.into_bytes()
}

fn signed_bytes(node: NodeId, link: &Digest) -> Vec<u8> {
    let mut w = Writer::default();
    w.raw(SIGN_DOMAIN).u64(node.0).raw(&link.0);
    w.into_bytes()
}

/// Why a file is not a valid snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileBroken {
    NotASnapshot,
    /// This release cannot read its format.
    Newer,
    Torn,
    /// A part does not match its hash, or is in the wrong place.
    Changed,
    /// The file, or a part of it, is longer than the limit.
    TooLong,
    /// There is data after the end.
    Trailing,
    Unreadable,
    /// The records do not match the state hash.
    OtherState,
    /// The cluster config chain does not lead from the genesis to the member list.
    BrokenChain,
    /// The signature is not that of a member of the cluster.
    Forged,
}

impl fmt::Display for FileBroken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FileBroken::NotASnapshot => "the file is not a snapshot",
            FileBroken::Newer => "a newer release of Claviger saved this snapshot; read it with that release",
            FileBroken::Torn => "the file ends too early",
            FileBroken::Changed => "a part of the file was changed, left out or moved",
            FileBroken::TooLong => "the file is longer than a snapshot may be",
            FileBroken::Trailing => "something follows the end of the snapshot",
            FileBroken::Unreadable => "a record in the file cannot be read",
            FileBroken::OtherState => "the data in the file does not match its state hash",
            FileBroken::BrokenChain => "the header chain in the file is not valid",
            FileBroken::Forged => "the file is not signed by a member of its cluster",
        })
    }
}

impl std::error::Error for FileBroken {}

impl From<Malformed> for FileBroken {
    fn from(_: Malformed) -> Self {
        FileBroken::Unreadable
    }
}

impl From<NotNext> for FileBroken {
    fn from(why: NotNext) -> Self {
        match why {
            NotNext::TooLong => FileBroken::TooLong,
            NotNext::Malformed | NotNext::OutOfOrder | NotNext::OtherDigest => FileBroken::Changed,
        }
    }
}

/// The content of a verified file.
pub struct Inspected {
    /// Matches the content.
    pub header: SnapshotHeader,
    /// The cluster config chain, from the genesis to the newest member list.
    pub chain: ConfigChain,
    /// The cluster configs of that chain.
    pub links: Vec<SignedConfig>,
    /// None for a cluster with a static slot.
    pub custodians: Option<Custodians>,
    /// In order of number.
    pub slots: Vec<KeySlot>,
    /// The newest heads of audit logs. Their signatures are not verified here.
    pub audit_heads: Vec<SignedHead>,
    /// Number of records of each table.
    pub records: BTreeMap<Table, u64>,
    /// Number of chunks, pairs and bytes.
    pub progress: Progress,
    /// The node that saved the snapshot.
    pub node: NodeId,
}

/// Reads a file in pieces of any length. Keeps in memory at most one part, and the records that [`FileReader::finish`]
/// needs.
#[derive(Default)]
pub struct FileReader {
    unread: Vec<u8>,
    stage: Stage,
    gathered: Gathered,
}

#[derive(Default)]
enum Stage {
    #[default]
    Header,
    Parts(Box<(SnapshotHeader, Progress)>),
    Seal(Box<(SnapshotHeader, Progress)>),
    Over(Box<(SnapshotHeader, Progress)>, NodeId, Signature),
}

impl FileReader {
    /// Adds the next bytes, and returns the chunks that they complete.
    ///
    /// # Errors
    /// The file is not valid. Do not call `feed` again then.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Vec<SnapshotChunk>, FileBroken> {
        self.unread.extend_from_slice(bytes);
        let (mut read, mut chunks) = (0, Vec::new());
        while let Some(length) = self.step(read, &mut chunks)? {
            read += length;
        }
        self.unread.drain(..read);
        Ok(chunks)
    }

    /// Reads one unit at `from`, if all of it is there, and returns its length.
    fn step(&mut self, from: usize, chunks: &mut Vec<SnapshotChunk>) -> Result<Option<usize>, FileBroken> {
        let rest = &self.unread[from..];
        let over = |next: Stage, length: usize| (next, Some(length));
        let (stage, length) = match std::mem::take(&mut self.stage) {
            Stage::Header => match long(rest, HEADER_BYTES_MAX).map_err(|_| FileBroken::NotASnapshot)? {
                None => (Stage::Header, None),
                Some(head) => {
                    let unknown = if is_newer(head) { FileBroken::Newer } else { FileBroken::NotASnapshot };
                    let header = SnapshotHeader::from_bytes(head).map_err(|_| unknown)?;
                    let progress = Progress::begin(header.image());
                    over(Stage::Parts(Box::new((header, progress))), LENGTH_BYTES + head.len())
                }
            },
            Stage::Parts(mut image) => match linked(rest)? {
                None => (Stage::Parts(image), None),
                Some((part, link)) => {
                    let length = LENGTH_BYTES + part.len() + LINK_BYTES;
                    match image.1.take(part, &link)? {
                        Part::Chunk(chunk) => {
                            chunk.pairs.iter().try_for_each(|pair| self.gathered.pair(pair))?;
                            chunks.push(chunk);
                            over(Stage::Parts(image), length)
                        }
                        Part::End(_) => over(Stage::Seal(image), length),
                    }
                }
            },
            Stage::Seal(image) => match rest.first_chunk::<SEAL_BYTES>().map(|seal| seal.split_first_chunk::<8>()) {
                Some(Some((node, signature))) => {
                    let signature = signature.try_into().map(Signature).map_err(|_| FileBroken::Forged)?;
                    over(Stage::Over(image, NodeId(u64::from_be_bytes(*node)), signature), SEAL_BYTES)
                }
                Some(None) | None => (Stage::Seal(image), None),
            },
            Stage::Over(..) if !rest.is_empty() => return Err(FileBroken::Trailing),
            whole @ Stage::Over(..) => (whole, None),
        };
        self.stage = stage;
        Ok(length)
    }

    /// Ends the file, and verifies hashes, cluster config chain and signature.
    pub fn finish(self) -> Result<Inspected, FileBroken> {
        let Stage::Over(image, node, signature) = self.stage else { return Err(FileBroken::Torn) };
        let (header, progress) = *image;
        let Gathered { hashes, sum, founding, links, roster, custodians, slots, audit_heads, records } = self.gathered;
        let sum = sum.filter(|sum| hashes.sum(sum.place) == *sum).ok_or(FileBroken::OtherState)?;
        let said = (header.sequence, header.txn_count, header.time, header.shared, header.local);
        if said != (sum.place.sequence, sum.place.txn_count, sum.place.time, sum.shared, sum.local) {
            return Err(FileBroken::OtherState);
        }
        let (Some(founding), Some(roster)) = (founding, roster) else { return Err(FileBroken::BrokenChain) };
        let lineage = lineage_of(&founding.genesis);
        let chain = ConfigChain::walk(founding, links.clone(), roster).map_err(|_| FileBroken::BrokenChain)?;
        let head = chain.head().map(|link| (link.header.generation, link.header.custodians, link.header.slots));
        let holders = crypto::sha256(&[&custodians.as_ref().map(Canonical::to_bytes).unwrap_or_default()]);
        let named = head == Some((header.generation, holders, slots_digest(&slots)));
        if lineage != header.lineage || !named {
            return Err(FileBroken::BrokenChain);
        }
        let member = chain.roster().and_then(|roster| roster.member(node)).filter(|m| m.role != Role::Retired);
        let key = member.map(|member| member.key);
        let signed = |key| crypto::verify(&key, &signed_bytes(node, &progress.digest), &signature);
        if !key.is_some_and(signed) {
            return Err(FileBroken::Forged);
        }
        Ok(Inspected { header, chain, links, custodians, slots, audit_heads, records, progress, node })
    }
}

/// The bytes after a length field, if all of them are there.
fn long(rest: &[u8], max: usize) -> Result<Option<&[u8]>, FileBroken> {
    let Some((length, rest)) = rest.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_| FileBroken::TooLong)?;
    if length > max { Err(FileBroken::TooLong) } else { Ok(rest.get(..length)) }
}

/// A part with its chained hash, if all of it is there.
fn linked(rest: &[u8]) -> Result<Option<(&[u8], Digest)>, FileBroken> {
    let Some(part) = long(rest, CHUNK_BYTES_MAX)? else { return Ok(None) };
    let link = rest[LENGTH_BYTES + part.len()..].first_chunk::<LINK_BYTES>();
    Ok(link.map(|link| (part, Digest(*link))))
}

/// What the pairs contained so far.
#[derive(Default)]
struct Gathered {
    hashes: Hashes,
    sum: Option<Sum>,
    founding: Option<SignedGenesis>,
    links: Vec<SignedConfig>,
    roster: Option<MemberList>,
    custodians: Option<Custodians>,
    slots: Vec<KeySlot>,
    audit_heads: Vec<SignedHead>,
    records: BTreeMap<Table, u64>,
}

impl Gathered {
    fn pair(&mut self, pair: &ImagePair) -> Result<(), FileBroken> {
        match pair.table {
            ImageTable::Records => self.record(&pair.key, &pair.value),
            // Raft's log position is not part of the state hash. Any other key that the hash does not cover is refused.
            ImageTable::Machine if pair.key.starts_with(PLACE_PREFIX) => Ok(()),
            ImageTable::Machine if !is_remembered(&pair.key) => Err(FileBroken::Unreadable),
            ImageTable::Machine => {
                let remembered = Remembered::read(&pair.key, &pair.value)?;
                if let Some(element) = remembered.element() {
                    self.hashes.add(element);
                }
                if let Remembered::State(sum) = remembered {
                    self.sum = Some(sum);
                }
                Ok(())
            }
        }
    }

    fn record(&mut self, key: &[u8], stored: &[u8]) -> Result<(), FileBroken> {
        let (key, (version, value)) = (RecordKey::from_bytes(key)?, split_record(stored)?);
        let digest = crypto::sha256(&[value]);
        self.hashes.add(Element::Record { key: &key, version, digest: &digest });
        *self.records.entry(key.table).or_default() += 1;
        match key.table {
            Table::Genesis => self.founding = Some(SignedGenesis::from_bytes(value)?),
            Table::ClusterConfig if self.links.len() < LINKS_MAX => self.links.push(SignedConfig::from_bytes(value)?),
            Table::ClusterConfig => return Err(FileBroken::TooLong),
            Table::MemberList => self.roster = Some(MemberList::from_bytes(value)?),
            Table::Custodians => self.custodians = Some(Custodians::from_bytes(value)?),
            Table::Slot if self.slots.len() < SLOTS_MAX => self.slots.push(KeySlot::from_bytes(value)?),
            Table::Slot => return Err(FileBroken::TooLong),
            Table::AuditHead if self.audit_heads.len() < MEMBERS_MAX => {
                self.audit_heads.extend(SignedHead::from_bytes(value).ok());
            }
            _ => (), // not needed here, or sealed
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
