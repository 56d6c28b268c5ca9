//! A snapshot in one file: the parts in order, then the signature of the node that saved it. The file can be verified
//! alone: the reader hashes all parts, verifies the cluster config chain from the genesis on, and finds the signer's
//! key in the member list.

use super::{
    CHUNK_BYTES_MAX, FORMAT, HEADER_BYTES_MAX, MAGIC, SnapshotChunk, SnapshotHeader, SnapshotPair, SnapshotPart,
    SnapshotPartError, SnapshotProgress, SnapshotTable,
};
use crate::audit::SignedHead;
use crate::cluster::config::SignedConfig;
use crate::cluster::config_chain::{ConfigChain, compute_lineage};
use crate::cluster::member_list::{Custodians, MEMBERS_MAX, MemberList, MemberRole, SignedGenesis};
use crate::cluster::state::{
    HashElement, MachineEntry, StateHashes, StateSummary, is_state_entry_key, split_version_and_value,
};
use crate::codec::{Canonical, Malformed, Writer};
use crate::crypto::{self, SigningKey};
use crate::custody::key_slot::{KeySlot, SLOTS_MAX, slots_digest};
use crate::name::{Digest, NodeId, Signature};
use crate::record::{RecordKey, Table};
use std::collections::BTreeMap;
use std::fmt;

/// The domain separator at the start of the signed bytes.
const SIGN_DOMAIN: &[u8] = b"claviger/v1/snapshot\0";
/// Prefix of the keys that hold the position in Raft's log.
const LOG_POSITION_PREFIX: &[u8] = b"p/";
/// Maximum number of cluster configs in the chain. They are kept in memory until the whole file is read.
const CONFIGS_MAX: usize = 1 << 16;
const LENGTH_BYTES: usize = 4;
/// Bytes of the hash after each part.
const PART_HASH_BYTES: usize = 32;
/// Bytes at the end of the file: node number and signature.
const TRAILER_BYTES: usize = 8 + 64;

/// Encodes the beginning of a file: the header's length, followed by the header.
pub fn encode_header(header: &SnapshotHeader) -> Vec<u8> {
    let mut w = Writer::default();
    w.len_prefixed(&header.to_bytes());
    w.into_bytes()
}

/// Frames a part that is in canonical form. The part's length comes before it, and its chained hash comes after it.
pub fn encode_part(part: &[u8], digest: &Digest) -> Vec<u8> {
    let mut w = Writer::default();
    w.len_prefixed(part).raw(&digest.0);
    w.into_bytes()
}

/// True if a header is of a later format than [`FORMAT`].
fn is_newer_format(header: &[u8]) -> bool {
    let format = header.strip_prefix(MAGIC).and_then(|rest| rest.first_chunk());
    format.is_some_and(|format| u16::from_be_bytes(*format) > FORMAT)
}

/// True if a part is the end of the snapshot.
pub fn is_end_part(part: &[u8]) -> bool {
    part.first() == Some(&super::END)
}

/// The end of a file: the number of the node that saved it, and its signature over the chained hash of the last part.
pub fn encode_signed_trailer(node: NodeId, key: &SigningKey, digest: &Digest) -> Vec<u8> {
    let mut w = Writer::default();
    w.u64(node.0).raw(&crypto::sign(key, &signed_bytes(node, digest)).0);
    w.into_bytes()
}

fn signed_bytes(node: NodeId, digest: &Digest) -> Vec<u8> {
    let mut w = Writer::default();
    w.raw(SIGN_DOMAIN).u64(node.0).raw(&digest.0);
    w.into_bytes()
}

/// Why a file is not a valid snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotFileError {
    NotASnapshot,
    /// This release cannot read its format.
    Newer,
    /// The file ends after this many bytes, before the end of the snapshot.
    Torn {
        length: u64,
    },
    /// The part at this byte offset does not match its hash, or is in the wrong place.
    Changed {
        offset: u64,
    },
    /// The file, or a part of it, is longer than the limit.
    TooLong,
    /// There is data after the end.
    Trailing,
    /// A record in the part at this byte offset cannot be decoded.
    Unreadable {
        offset: u64,
        cause: Malformed,
    },
    /// The file holds an entry that is not part of a replicated state.
    ForeignEntry,
    /// The records do not match the state hash.
    OtherState,
    /// The cluster config chain does not lead from the genesis to the member list.
    BrokenChain,
    /// No member of the cluster has signed the snapshot.
    Forged,
}

impl fmt::Display for SnapshotFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SnapshotFileError::NotASnapshot => "the file is not a snapshot",
            SnapshotFileError::Newer => "a newer release of Claviger saved this snapshot; read it with that release",
            SnapshotFileError::Torn { length } => return write!(f, "the file ends too early, after {length} bytes"),
            SnapshotFileError::Changed { offset } => {
                return write!(f, "a part of the file was changed, left out or moved, at byte {offset}");
            }
            SnapshotFileError::TooLong => "the file is longer than a snapshot may be",
            SnapshotFileError::Trailing => "extra bytes follow the end of the snapshot",
            SnapshotFileError::Unreadable { offset, cause } => {
                return write!(f, "a record in the part at byte {offset} cannot be read: {cause}");
            }
            SnapshotFileError::ForeignEntry => "the file holds an entry that is not part of a cluster's state",
            SnapshotFileError::OtherState => "the data in the file does not match its state hash",
            SnapshotFileError::BrokenChain => "the config chain in the file is not valid",
            SnapshotFileError::Forged => "the file is not signed by a member of its cluster",
        })
    }
}

impl std::error::Error for SnapshotFileError {}

impl SnapshotFileError {
    fn from_part_error(error: SnapshotPartError, offset: u64) -> Self {
        match error {
            SnapshotPartError::TooLong => SnapshotFileError::TooLong,
            SnapshotPartError::Malformed | SnapshotPartError::OutOfOrder | SnapshotPartError::OtherDigest => {
                SnapshotFileError::Changed { offset }
            }
        }
    }
}

/// The content of a verified file.
pub struct VerifiedSnapshotFile {
    /// The header, which was verified against the file's content.
    pub header: SnapshotHeader,
    /// The cluster config chain, from the genesis to the newest member list.
    pub chain: ConfigChain,
    /// The cluster configs of that chain.
    pub configs: Vec<SignedConfig>,
    /// The custodians, or None if the cluster uses a static slot.
    pub custodians: Option<Custodians>,
    /// The key slots, sorted by number.
    pub slots: Vec<KeySlot>,
    /// The newest heads of audit logs. Their signatures are not verified here.
    pub audit_heads: Vec<SignedHead>,
    /// Number of records of each table.
    pub records: BTreeMap<Table, u64>,
    /// Number of records in tables that this release does not know.
    pub unknown_records: u64,
    /// Number of chunks, pairs and bytes.
    pub progress: SnapshotProgress,
    /// The node that saved the snapshot.
    pub node: NodeId,
}

impl VerifiedSnapshotFile {
    /// Returns the epoch of the shares that open the snapshot, or 0 if a key file opens it.
    pub fn share_epoch(&self) -> u32 {
        self.custodians.as_ref().map_or(0, |custodians| custodians.epoch)
    }
}

/// Reads a snapshot file, which may be fed in slices of any length. The reader keeps at most one snapshot part in memory, plus the
/// records that [`SnapshotFileReader::finish_and_verify`] needs.
#[derive(Default)]
pub struct SnapshotFileReader {
    unread: Vec<u8>,
    /// Where `unread` begins in the file, in bytes.
    unread_offset: u64,
    stage: ReadStage,
    contents: SnapshotContents,
}

struct SnapshotSoFar {
    header: SnapshotHeader,
    progress: SnapshotProgress,
}

#[derive(Default)]
enum ReadStage {
    #[default]
    Header,
    Parts(Box<SnapshotSoFar>),
    Trailer(Box<SnapshotSoFar>),
    Done(Box<SnapshotSoFar>, NodeId, Signature),
}

impl SnapshotFileReader {
    /// Returns a reader for programs that store or inspect snapshots. It accepts tables from later releases, and verifies them like
    /// all other tables. The default reader rejects such tables, because a node cannot restore them.
    pub fn accepting_unknown_tables() -> SnapshotFileReader {
        let contents = SnapshotContents { accepts_unknown_tables: true, ..Default::default() };
        SnapshotFileReader { contents, ..Default::default() }
    }

    /// Adds the next bytes, and returns the chunks that they complete.
    ///
    /// # Errors
    /// Fails if the file is not valid. Do not call `feed` again after an error.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Vec<SnapshotChunk>, SnapshotFileError> {
        self.unread.extend_from_slice(bytes);

        let mut read = 0;
        let mut chunks = Vec::new();
        while let Some(length) = self.read_next_header_part_or_trailer(read, &mut chunks)? {
            read += length;
        }

        self.unread.drain(..read);
        self.unread_offset += read as u64;
        Ok(chunks)
    }

    /// Reads the header, part or trailer that starts at `from`, if it has arrived completely. Returns its length.
    fn read_next_header_part_or_trailer(
        &mut self,
        from: usize,
        chunks: &mut Vec<SnapshotChunk>,
    ) -> Result<Option<usize>, SnapshotFileError> {
        let rest = &self.unread[from..];
        let offset = self.unread_offset + from as u64;

        let (stage, length) = match std::mem::take(&mut self.stage) {
            ReadStage::Header => match peek_len_prefixed(rest, HEADER_BYTES_MAX)
                .map_err(|_| SnapshotFileError::NotASnapshot)?
            {
                None => (ReadStage::Header, None),
                Some(head) => {
                    let unknown =
                        if is_newer_format(head) { SnapshotFileError::Newer } else { SnapshotFileError::NotASnapshot };
                    let header = SnapshotHeader::from_bytes(head).map_err(|_| unknown)?;
                    let progress = SnapshotProgress::new(header.snapshot_id());
                    (ReadStage::Parts(Box::new(SnapshotSoFar { header, progress })), Some(LENGTH_BYTES + head.len()))
                }
            },
            ReadStage::Parts(mut image) => match peek_part_and_digest(rest)? {
                None => (ReadStage::Parts(image), None),
                Some((part, digest)) => {
                    let length = LENGTH_BYTES + part.len() + PART_HASH_BYTES;
                    let verified = image.progress.verify_and_count_part(part, &digest);
                    match verified.map_err(|error| SnapshotFileError::from_part_error(error, offset))? {
                        SnapshotPart::Chunk(chunk) => {
                            for pair in &chunk.pairs {
                                self.contents
                                    .add_pair(pair)
                                    .map_err(|cause| SnapshotFileError::Unreadable { offset, cause })?;
                            }
                            chunks.push(chunk);
                            (ReadStage::Parts(image), Some(length))
                        }
                        SnapshotPart::End(_) => (ReadStage::Trailer(image), Some(length)),
                    }
                }
            },
            ReadStage::Trailer(image) => {
                match rest.first_chunk::<TRAILER_BYTES>().map(|seal| seal.split_first_chunk::<8>()) {
                    Some(Some((node, signature))) => {
                        let signature = signature.try_into().map(Signature).map_err(|_| SnapshotFileError::Forged)?;
                        let node = NodeId(u64::from_be_bytes(*node));
                        (ReadStage::Done(image, node, signature), Some(TRAILER_BYTES))
                    }
                    Some(None) | None => (ReadStage::Trailer(image), None),
                }
            }
            ReadStage::Done(..) if !rest.is_empty() => return Err(SnapshotFileError::Trailing),
            whole @ ReadStage::Done(..) => (whole, None),
        };

        self.stage = stage;
        Ok(length)
    }

    /// Call this at the end of the file. Verifies the hashes, the cluster config chain and the signature.
    pub fn finish_and_verify(self) -> Result<VerifiedSnapshotFile, SnapshotFileError> {
        let ReadStage::Done(image, node, signature) = self.stage else {
            return Err(SnapshotFileError::Torn { length: self.unread_offset + self.unread.len() as u64 });
        };
        let SnapshotSoFar { header, progress } = *image;
        let SnapshotContents {
            hashes,
            sum,
            signed_genesis,
            configs,
            member_list,
            custodians,
            slots,
            audit_heads,
            records,
            unknown_records,
            accepts_unknown_tables: _,
        } = self.contents;

        let sum = sum.filter(|sum| hashes.summarize(sum.applied) == *sum).ok_or(SnapshotFileError::OtherState)?;
        let claimed = (header.revision, header.txn_count, header.time, header.shared, header.local);
        if claimed != (sum.applied.revision, sum.applied.txn_count, sum.applied.time, sum.shared, sum.local) {
            return Err(SnapshotFileError::OtherState);
        }

        let signed_genesis = signed_genesis.ok_or(SnapshotFileError::BrokenChain)?;
        let member_list = member_list.ok_or(SnapshotFileError::BrokenChain)?;
        let lineage = compute_lineage(&signed_genesis.genesis);
        let chain = ConfigChain::verify_from_genesis(signed_genesis, configs.clone(), member_list)
            .map_err(|_| SnapshotFileError::BrokenChain)?;

        let custodians_digest = crypto::sha256(&[&custodians.as_ref().map(Canonical::to_bytes).unwrap_or_default()]);
        let matches_newest_config = chain.newest_config().is_some_and(|newest| {
            newest.config.generation == header.generation
                && newest.config.custodians == custodians_digest
                && newest.config.slots == slots_digest(&slots)
        });
        if lineage != header.lineage || !matches_newest_config {
            return Err(SnapshotFileError::BrokenChain);
        }

        let member = chain
            .member_list()
            .and_then(|member_list| member_list.member(node))
            .filter(|member| member.role != MemberRole::Retired);
        let is_signed =
            member.is_some_and(|member| crypto::verify(&member.key, &signed_bytes(node, &progress.digest), &signature));
        if !is_signed {
            return Err(SnapshotFileError::Forged);
        }

        Ok(VerifiedSnapshotFile {
            header,
            chain,
            configs,
            custodians,
            slots,
            audit_heads,
            records,
            unknown_records,
            progress,
            node,
        })
    }
}

/// Returns the bytes that a length prefix announces, or None if they have not all arrived yet.
fn peek_len_prefixed(rest: &[u8], max: usize) -> Result<Option<&[u8]>, SnapshotFileError> {
    let Some((length, rest)) = rest.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_| SnapshotFileError::TooLong)?;
    if length > max { Err(SnapshotFileError::TooLong) } else { Ok(rest.get(..length)) }
}

/// Returns a part and its chained hash, or None if they have not arrived completely yet.
fn peek_part_and_digest(rest: &[u8]) -> Result<Option<(&[u8], Digest)>, SnapshotFileError> {
    let Some(part) = peek_len_prefixed(rest, CHUNK_BYTES_MAX)? else { return Ok(None) };
    let digest = rest[LENGTH_BYTES + part.len()..].first_chunk::<PART_HASH_BYTES>();
    Ok(digest.map(|digest| (part, Digest(*digest))))
}

/// The information collected from the key-value pairs that were read so far.
#[derive(Default)]
struct SnapshotContents {
    hashes: StateHashes,
    sum: Option<StateSummary>,
    signed_genesis: Option<SignedGenesis>,
    configs: Vec<SignedConfig>,
    member_list: Option<MemberList>,
    custodians: Option<Custodians>,
    slots: Vec<KeySlot>,
    audit_heads: Vec<SignedHead>,
    records: BTreeMap<Table, u64>,
    unknown_records: u64,
    accepts_unknown_tables: bool,
}

impl SnapshotContents {
    fn add_pair(&mut self, pair: &SnapshotPair) -> Result<(), Malformed> {
        match pair.table {
            SnapshotTable::Records => self.add_record(&pair.key, &pair.value),
            // Raft's log position is not part of the state hash. Any other key that the hash does not cover is refused.
            SnapshotTable::Machine if pair.key.starts_with(LOG_POSITION_PREFIX) => Ok(()),
            SnapshotTable::Machine if !is_state_entry_key(&pair.key) => {
                Err(Malformed::Unknown("a state entry has an unknown kind"))
            }
            SnapshotTable::Machine => {
                let remembered = match MachineEntry::parse_pair(&pair.key, &pair.value) {
                    Err(Malformed::Unknown(_) | Malformed::Invalid(_)) if self.accepts_unknown_tables => {
                        return self.hashes.add_unknown_entry(&pair.key, &pair.value);
                    }
                    parsed => parsed?,
                };
                if let Some(element) = remembered.hash_element() {
                    self.hashes.add(element);
                }
                if let MachineEntry::State(sum) = remembered {
                    self.sum = Some(sum);
                }
                Ok(())
            }
        }
    }

    fn add_record(&mut self, key: &[u8], stored: &[u8]) -> Result<(), Malformed> {
        let (version, value) = split_version_and_value(stored)?;
        let digest = crypto::sha256(&[value]);
        let key = match RecordKey::from_bytes(key) {
            Err(Malformed::Unknown(_)) if self.accepts_unknown_tables => {
                self.hashes.add_unknown_record(key, version, &digest);
                self.unknown_records += 1;
                return Ok(());
            }
            parsed => parsed?,
        };

        self.hashes.add(HashElement::Record { key: &key, version, digest: &digest });
        *self.records.entry(key.table).or_default() += 1;
        match key.table {
            Table::Genesis => self.signed_genesis = Some(SignedGenesis::from_bytes(value)?),
            Table::ClusterConfig if self.configs.len() < CONFIGS_MAX => {
                self.configs.push(SignedConfig::from_bytes(value)?)
            }
            Table::ClusterConfig => return Err(Malformed::Invalid("the snapshot has too many cluster configs")),
            Table::MemberList => self.member_list = Some(MemberList::from_bytes(value)?),
            Table::Custodians => self.custodians = Some(Custodians::from_bytes(value)?),
            Table::Slot if self.slots.len() < SLOTS_MAX => self.slots.push(KeySlot::from_bytes(value)?),
            Table::Slot => return Err(Malformed::Invalid("the snapshot has too many slots")),
            Table::AuditHead if self.audit_heads.len() < MEMBERS_MAX => {
                self.audit_heads.extend(SignedHead::from_bytes(value).ok());
            }
            _ => (), // The other tables are encrypted, or are not needed here.
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
