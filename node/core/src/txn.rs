//! Transactions, which Raft orders. A transaction holds preconditions, and encrypted records to put or delete. The author signs a
//! whole batch of transactions. `apply` only compares and writes.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::name::{Digest, Lineage, NodeId, Signature, TxnId, VerifyingKey};
use crate::record::{Collection, RECORD_BYTES_MAX, RecordKey, Table, Version};
use crate::time::UnixMs;

pub const BATCH_TXNS_MAX: usize = 1_024;
pub const PRECONDITIONS_MAX: usize = 1_024;
/// Maximum number of puts in one transaction. The same limit applies to deletes.
pub const WRITES_MAX: usize = 512;
/// The outcome of a transaction is kept until this many later transactions have been applied. After that, the outcome is deleted,
/// and the transaction is refused as too old.
pub const OUTCOME_RETENTION_TXNS: u64 = 65_536;
/// Longest batch on the wire and in the log, in bytes.
pub const BATCH_BYTES_MAX: usize = 3 << 20;

/// Format number of everything in this file.
const FORMAT: u16 = 1;
/// The signed bytes of a batch start with this.
const BATCH_DOMAIN: &[u8] = b"claviger/v1/batch\0";

/// A condition that must still hold when the transaction is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// The record still has the version that was read; 0 if there was none.
    Exact(RecordKey, Version),
    /// Cluster time has reached this time.
    AtLeast(UnixMs),
    /// No record was added to or removed from the collection since it was read.
    Members(Collection, Version),
}

impl Canonical for Precondition {
    fn write(&self, w: &mut Writer) {
        match self {
            Precondition::Exact(key, version) => {
                w.u8(1);
                key.write(w);
                w.u64(*version);
            }
            Precondition::AtLeast(time) => {
                w.u8(2).u64(time.0);
            }
            Precondition::Members(collection, version) => {
                w.u8(3);
                collection.write(w);
                w.u64(*version);
            }
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match r.u8()? {
            1 => Ok(Precondition::Exact(RecordKey::read(r)?, r.u64()?)),
            2 => Ok(Precondition::AtLeast(UnixMs(r.u64()?))),
            3 => Ok(Precondition::Members(Collection::read(r)?, r.u64()?)),
            _ => Err(Malformed::Unknown("a transaction has an unknown precondition")),
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Put {
    pub key: RecordKey,
    /// The value to store. It is ciphertext if the table is sealed.
    pub value: Vec<u8>,
}

impl Canonical for Put {
    fn write(&self, w: &mut Writer) {
        self.key.write(w);
        w.len_prefixed(&self.value);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Put { key: RecordKey::read(r)?, value: r.len_prefixed(RECORD_BYTES_MAX)?.to_vec() })
    }
}

/// What a transaction does besides its puts and deletes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Records,
    /// Rewrites records under a newer barrier term. Each record keeps its version, because its content does not change.
    Reseal,
    /// Sets the outcome of another transaction to `Cancelled` if it has none yet, so that the change can be decided again.
    Cancel(TxnId),
    /// Moves cluster time from exactly `before` to `now`. Refused if `now` is not later.
    Tick {
        /// Cluster time as the author saw it.
        before: UnixMs,
        now: UnixMs,
    },
    /// Reports the author's state hashes. A node stops if its own state differs.
    Checkpoint(Checkpoint),
    /// The first transaction of a lineage. Its batch must be the first in the log. It writes the genesis record, which is the only
    /// write that needs no earlier cluster config.
    Init,
}

/// The state of a replica at one point of the log, as the author computed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// Log index of the last entry applied when the hashes were taken.
    pub index: u64,
    /// Number of transactions that were accepted up to that log index.
    pub revision: u64,
    /// SHA-256 of the LtHash over the lineage records. All regions have the same value at the same `revision`.
    pub shared: Digest,
    /// SHA-256 over three inputs: the LtHash of the rest of the state, `txn_count`, and the cluster time. Like `shared`, it is
    /// equal in all replicas at the same log index.
    pub local: Digest,
}

impl Canonical for Checkpoint {
    fn write(&self, w: &mut Writer) {
        w.u64(self.index).u64(self.revision).raw(&self.shared.0).raw(&self.local.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Checkpoint { index: r.u64()?, revision: r.u64()?, shared: Digest::read(r)?, local: Digest::read(r)? })
    }
}

impl Canonical for Effect {
    fn write(&self, w: &mut Writer) {
        match self {
            Effect::Records => {
                w.u8(1);
            }
            Effect::Cancel(id) => {
                w.u8(2).raw(&id.0);
            }
            Effect::Tick { before, now } => {
                w.u8(3).u64(before.0).u64(now.0);
            }
            Effect::Checkpoint(checkpoint) => {
                w.u8(4);
                checkpoint.write(w);
            }
            Effect::Init => {
                w.u8(5);
            }
            Effect::Reseal => {
                w.u8(6);
            }
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match r.u8()? {
            1 => Ok(Effect::Records),
            2 => Ok(Effect::Cancel(TxnId::read(r)?)),
            3 => Ok(Effect::Tick { before: UnixMs(r.u64()?), now: UnixMs(r.u64()?) }),
            4 => Ok(Effect::Checkpoint(Checkpoint::read(r)?)),
            5 => Ok(Effect::Init),
            6 => Ok(Effect::Reseal),
            _ => Err(Malformed::Unknown("a transaction has an unknown effect")),
        }
    }
}

/// A transaction: one decided change, in the form in which it is proposed to Raft.
#[derive(Clone, PartialEq, Eq)]
pub struct Txn {
    /// Drawn at random. The outcome is stored under this id, so that the transaction can safely be sent again.
    pub id: TxnId,
    /// How many transactions this region had applied when the transaction was decided.
    pub txn_count: u64,
    /// Cluster time when the transaction was decided.
    pub decided_at: UnixMs,
    /// Must contain the version of every record that is put or deleted.
    pub preconditions: Vec<Precondition>,
    pub puts: Vec<Put>,
    /// Each deleted record leaves a tombstone.
    pub deletes: Vec<RecordKey>,
    pub effect: Effect,
}

impl Txn {
    /// True if every record that is put or deleted has its own `Exact` precondition, and none is written twice. So a write cannot
    /// overwrite a newer version that its author did not see.
    pub fn has_precondition_for_every_write(&self) -> bool {
        let relied =
            |key: &RecordKey| self.preconditions.iter().any(|r| matches!(r, Precondition::Exact(k, _) if k == key));
        let mut written: Vec<&RecordKey> = self.puts.iter().map(|p| &p.key).chain(&self.deletes).collect();
        let count = written.len();
        written.sort_unstable();
        written.dedup();
        written.len() == count && written.into_iter().all(relied)
    }

    /// True if the transaction adds material of a key or an object. Only such transactions write to the material table with a
    /// precondition on the wrapping keys. This rule is part of the state machine from feature level 9 on, and must never change.
    pub fn adds_key_material(&self) -> bool {
        let is_about_wrapping_keys = |precondition: &Precondition| matches!(precondition, Precondition::Exact(key, _) if key.table == Table::WrappingKeys);
        self.effect == Effect::Records
            && self.puts.iter().any(|put| put.key.table == Table::Material)
            && self.preconditions.iter().any(is_about_wrapping_keys)
    }
}

impl Canonical for Txn {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).raw(&self.id.0).u64(self.txn_count).u64(self.decided_at.0);
        w.list(&self.preconditions).list(&self.puts).list(&self.deletes);
        self.effect.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a transaction has an unknown format"));
        }
        Ok(Txn {
            id: TxnId::read(r)?,
            txn_count: r.u64()?,
            decided_at: UnixMs(r.u64()?),
            preconditions: r.list(PRECONDITIONS_MAX)?,
            puts: r.list(WRITES_MAX)?,
            deletes: r.list(WRITES_MAX)?,
            effect: Effect::read(r)?,
        })
    }
}

/// Transactions that are proposed and signed together.
#[derive(Clone, PartialEq, Eq)]
pub struct TxnBatch {
    pub lineage: Lineage,
    pub generation: u64,
    /// The node that signs.
    pub author: NodeId,
    /// The number of the transaction key that signs the batch.
    pub signer: u32,
    /// The transactions, in the order in which they are applied.
    pub txns: Vec<Txn>,
}

impl TxnBatch {
    pub fn signed_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.raw(BATCH_DOMAIN);
        self.write(&mut w);
        w.into_bytes()
    }
}

impl Canonical for TxnBatch {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).raw(&self.lineage.0).u64(self.generation).u64(self.author.0).u32(self.signer);
        w.list(&self.txns);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a batch of transactions has an unknown format"));
        }
        Ok(TxnBatch {
            lineage: Lineage::read(r)?,
            generation: r.u64()?,
            author: NodeId::read(r)?,
            signer: r.u32()?,
            txns: r.list(BATCH_TXNS_MAX)?,
        })
    }
}

/// A signed batch: the content of one Raft entry. `apply` verifies the signature.
#[derive(Clone, PartialEq, Eq)]
pub struct SignedBatch {
    pub batch: TxnBatch,
    /// The Ed25519 signature over [`TxnBatch::signed_bytes`], made with the transaction key.
    pub signature: Signature,
}

impl Canonical for SignedBatch {
    fn write(&self, w: &mut Writer) {
        self.batch.write(w);
        self.signature.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(SignedBatch { batch: TxnBatch::read(r)?, signature: Signature::read(r)? })
    }
}

/// The transaction key that a config names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnKey {
    /// The key's number. It starts at 1, and is incremented whenever the transaction key is replaced.
    pub number: u32,
    pub public: VerifyingKey,
}

/// The result of a transaction. Every replica keeps it for [`OUTCOME_RETENTION_TXNS`] more transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnOutcome {
    /// Applied. Holds its revision, which is also the version of every record that it wrote.
    Accepted(Version),
    Refused(Conflict),
}

/// Why a transaction was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// A record has another version now. The author must wait until it sees that version, and decide again.
    Record(RecordKey, Version),
    /// A collection has changed.
    Members(Collection, Version),
    /// Cluster time is too low, or is not the time that a tick started from.
    Time(UnixMs),
    /// Signed with a transaction key that has been replaced.
    Superseded,
    /// The transaction is too old, because too many transactions were applied since it was decided. See [`OUTCOME_RETENTION_TXNS`].
    TooOld,
    /// Cancelled before it was applied.
    Cancelled,
    /// A `Cancel` came too late: the transaction that it tried to cancel was already applied.
    Decided,
    /// The transaction breaks a rule that a correctly working node never breaks.
    Unlawful,
    /// The transaction names a new member list, but Raft's membership has not yet caught up with the previous list.
    Moving,
}

impl Canonical for TxnOutcome {
    fn write(&self, w: &mut Writer) {
        match self {
            TxnOutcome::Accepted(version) => {
                w.u8(1).u64(*version);
            }
            TxnOutcome::Refused(conflict) => {
                w.u8(2);
                conflict.write(w);
            }
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match r.u8()? {
            1 => Ok(TxnOutcome::Accepted(r.u64()?)),
            2 => Ok(TxnOutcome::Refused(Conflict::read(r)?)),
            _ => Err(Malformed::Unknown("a transaction has an unknown outcome")),
        }
    }
}

impl Canonical for Conflict {
    fn write(&self, w: &mut Writer) {
        match self {
            Conflict::Record(key, version) => {
                w.u8(1);
                key.write(w);
                w.u64(*version);
            }
            Conflict::Members(collection, version) => {
                w.u8(2);
                collection.write(w);
                w.u64(*version);
            }
            Conflict::Time(time) => {
                w.u8(3).u64(time.0);
            }
            Conflict::Superseded => {
                w.u8(4);
            }
            Conflict::TooOld => {
                w.u8(5);
            }
            Conflict::Cancelled => {
                w.u8(6);
            }
            Conflict::Decided => {
                w.u8(7);
            }
            Conflict::Unlawful => {
                w.u8(8);
            }
            Conflict::Moving => {
                w.u8(9);
            }
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(match r.u8()? {
            1 => Conflict::Record(RecordKey::read(r)?, r.u64()?),
            2 => Conflict::Members(Collection::read(r)?, r.u64()?),
            3 => Conflict::Time(UnixMs(r.u64()?)),
            4 => Conflict::Superseded,
            5 => Conflict::TooOld,
            6 => Conflict::Cancelled,
            7 => Conflict::Decided,
            8 => Conflict::Unlawful,
            9 => Conflict::Moving,
            _ => return Err(Malformed::Unknown("a transaction has an unknown kind of conflict")),
        })
    }
}
