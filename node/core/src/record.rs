//! Stored records: their tables, keys, versions and collections.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use std::fmt;
use std::hash::{Hash, Hasher};

/// Longest value of a record, in bytes. The record of the bucket keys is the largest.
pub const RECORD_BYTES_MAX: usize = 1 << 20;

/// A kind of record. Tables below 128 are *open*: authentic, but not secret. Tables from 128 on are *sealed*: their tags are
/// HMACs, and their values are ciphertext.
///
/// The backup programs of 0.4.0 refuse a snapshot with a table that they do not know, so feature level 9 adds no table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// Configs of the cluster config chain, by number.
    ClusterConfig = 1,
    /// Key slots, by number.
    Slot = 2,
    /// The member list: one record.
    MemberList = 3,
    /// The holders of shares: one record.
    Custodians = 4,
    /// Administrators, operators, auditors and custodians, by hash of their URI.
    RoleBinding = 5,
    /// Denied certificates, by key hash.
    Denied = 6,
    /// The newest head of each node's audit log, keyed by node.
    AuditHead = 7,
    /// The keyring, sealed under the root key: one record.
    Keyring = 8,
    /// One record that holds the genesis and its countersignatures. The lineage is the hash of the genesis.
    Genesis = 9,
    /// A resharing in progress: one record.
    Resharing = 10,
    /// Record 0 says when each share was last proven. Record 1 describes the newest confirmed backup.
    Proven = 11,
    /// Record 0 says which calls need approvals, and how many. Record 1 is the cluster's key policy.
    ApprovalPolicy = 12,
    /// Transcripts of unseal ceremonies, by ceremony.
    Transcript = 13,
    /// One record that holds the feature level, which says which replicated formats may be written. A cluster at level 1 has no
    /// such record.
    FeatureLevel = 14,
    /// The security keys of administrators, and whether they are required: one record.
    SecurityKeys = 15,
    /// Key metadata, by name.
    Key = 128,
    /// Key material, keyed by key ID, version and material ID. This table also holds tenant policies, managed objects, and the last
    /// use and the annotations of each key.
    Material = 129,
    /// The bucket keys that wrap key material: one record.
    WrappingKeys = 130,
    /// The rights of each grantee to keys and objects, keyed by the grantee's name.
    Grant = 131,
    /// The outcome of a caller's request, by caller and request id.
    Request = 132,
    /// Audit records that were written as part of a transaction, keyed by ID.
    AuditRecord = 133,
    /// Unused join tickets, keyed by the digest of their secret. A second collection in this table holds the pending rotations.
    Ticket = 134,
    /// Requests that wait for approvals, or were executed with them, by number.
    PendingApproval = 135,
    /// Destroyed objects whose material is still kept, by tenant and id.
    RestorableObject = 136,
    /// Names that are no longer in any other record, but that audit records may still refer to. They are keyed by the name itself.
    FormerName = 137,
    /// Access keys and JWT subjects, keyed by credential ID.
    Credential = 138,
    /// The issuers of JWTs: one record.
    Issuers = 139,
    /// The day on which a credential was last used, by its id.
    CredentialUse = 140,
    /// Aliases of keys, by name.
    Alias = 141,
}

impl Table {
    const ALL: [Table; 29] = [
        Table::ClusterConfig,
        Table::Slot,
        Table::MemberList,
        Table::Custodians,
        Table::RoleBinding,
        Table::Denied,
        Table::AuditHead,
        Table::Keyring,
        Table::Genesis,
        Table::Resharing,
        Table::Proven,
        Table::ApprovalPolicy,
        Table::Transcript,
        Table::FeatureLevel,
        Table::SecurityKeys,
        Table::Key,
        Table::Material,
        Table::WrappingKeys,
        Table::Grant,
        Table::Request,
        Table::AuditRecord,
        Table::Ticket,
        Table::PendingApproval,
        Table::RestorableObject,
        Table::FormerName,
        Table::Credential,
        Table::Issuers,
        Table::CredentialUse,
        Table::Alias,
    ];

    /// True if tags and values of this table are secret.
    pub fn is_sealed(self) -> bool {
        self as u8 >= 128
    }

    /// Returns true if each region has its own records in this table. The other tables hold the lineage records, which are the same
    /// in every region.
    ///
    /// A new table must not be regional: older backup programs count unknown tables in the shared state hash.
    pub fn is_regional(self) -> bool {
        let shares =
            matches!(self, Table::Slot | Table::Custodians | Table::Resharing | Table::Proven | Table::Transcript);
        // These tables are regional, because each region's own custodians approve calls and replace lost security keys.
        let approvals = matches!(self, Table::ApprovalPolicy | Table::PendingApproval | Table::SecurityKeys);
        // The feature level is regional too, because it must be a level that all members of the region can read.
        let members = matches!(self, Table::MemberList | Table::FeatureLevel | Table::AuditHead | Table::Ticket);
        shares || approvals || members
    }

    fn from_u8(byte: u8) -> Result<Table, Malformed> {
        Table::ALL
            .into_iter()
            .find(|t| *t as u8 == byte)
            .ok_or(Malformed::Unknown("a record belongs to an unknown table"))
    }
}

/// Stands for a tenant in a record key: the first half of an HMAC of its name, or zeroes if there is no tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TenantTag(pub [u8; 16]);

/// Identifies a record, in 49 bytes: table u8, tenant tag 16, tag 32.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordKey {
    pub table: Table,
    pub tenant: TenantTag,
    /// A hash or an HMAC, or a number in the last eight bytes.
    pub tag: [u8; 32],
}

/// Hashes the key as one byte string. A derived implementation would hash five pieces, including lengths.
impl Hash for RecordKey {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write(&self.to_array());
    }
}

impl RecordKey {
    pub const BYTES: usize = 49;

    /// Returns the record key for a table that holds only one record.
    pub fn singleton(table: Table) -> Self {
        RecordKey::from_number(table, 0)
    }

    /// Returns the key of an empty record that is rewritten whenever key material is destroyed. When the record's version changes,
    /// all nodes clean their disks, even if they are sealed.
    pub fn last_destruction_marker() -> Self {
        RecordKey::singleton(Table::Material)
    }

    /// A record that is identified by a number.
    pub fn from_number(table: Table, number: u64) -> Self {
        let mut tag = [0; 32];
        tag[24..].copy_from_slice(&number.to_be_bytes());
        RecordKey { table, tenant: TenantTag::default(), tag }
    }

    /// A record without tenant that is identified by a hash.
    pub fn from_hash(table: Table, tag: [u8; 32]) -> Self {
        RecordKey { table, tenant: TenantTag::default(), tag }
    }

    pub fn collection(&self) -> Collection {
        Collection { table: self.table, tenant: self.tenant }
    }

    pub fn to_array(&self) -> [u8; Self::BYTES] {
        let mut out = [0; Self::BYTES];
        out[0] = self.table as u8;
        out[1..17].copy_from_slice(&self.tenant.0);
        out[17..].copy_from_slice(&self.tag);
        out
    }
}

impl fmt::Debug for RecordKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}/{}{}", self.table, hex::encode(&self.tag[..4]), hex::encode(&self.tag[28..]))
    }
}

impl Canonical for RecordKey {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.to_array());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let table = Table::from_u8(r.u8()?)?;
        Ok(RecordKey { table, tenant: TenantTag(r.array()?), tag: r.array()? })
    }
}

/// All records of one table and tenant. A decision that reads a list depends on the collection's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Collection {
    pub table: Table,
    pub tenant: TenantTag,
}

impl Collection {
    pub const BYTES: usize = 17;

    /// A collection without records. Its version is the last revision that added key material. Storing that revision in a record
    /// would make concurrent key creations conflict.
    pub const NEW_MATERIAL: Collection = Collection { table: Table::WrappingKeys, tenant: TenantTag([1; 16]) };

    /// Every key of the collection starts with these bytes.
    pub fn key_prefix_bytes(&self) -> [u8; Self::BYTES] {
        let mut out = [0; Self::BYTES];
        out[0] = self.table as u8;
        out[1..].copy_from_slice(&self.tenant.0);
        out
    }
}

impl Canonical for Collection {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.key_prefix_bytes());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Collection { table: Table::from_u8(r.u8()?)?, tenant: TenantTag(r.array()?) })
    }
}

/// The number of the transaction that wrote a record; 0 if there is neither record nor tombstone.
pub type Version = u64;

/// Returns the base revision of a generation. All revisions of the generation are higher than the base. They are also higher than all
/// revisions of earlier generations, including revisions that were lost when this generation began. So a client that has seen a
/// lost revision never has to wait for the cluster to reach that revision.
pub fn generation_base_revision(generation: u64) -> Version {
    generation.saturating_sub(1).min(GENERATIONS_APART) * REVISIONS_PER_GENERATION
}

/// Maximum number of transactions in one generation.
const REVISIONS_PER_GENERATION: u64 = 1 << 40;
/// Number of generations that get their own range of revisions. A cluster will never have this many generations.
const GENERATIONS_APART: u64 = 1 << 21;

#[derive(Clone, PartialEq, Eq)]
pub struct Record {
    /// The revision of the transaction that wrote the record.
    pub version: Version,
    /// The record's value. It is ciphertext if the table is sealed.
    pub value: Vec<u8>,
}

/// A linearizable or pinned view of the records, for `decide`. Reads do not block: the ledger keeps the records in memory or on
/// its own disk.
pub trait RecordView {
    /// Returns the record, or None if it does not exist or only its tombstone remains.
    fn record(&self, key: &RecordKey) -> Option<Record>;
    /// The version of the record or of its tombstone; 0 if there is neither.
    fn version(&self, key: &RecordKey) -> Version;
    /// The version of a collection; 0 before its first record.
    fn collection_version(&self, collection: &Collection) -> Version;
    /// Up to `limit` records of a collection in the order of their tags, starting after `after`.
    fn scan_collection(
        &self,
        collection: &Collection,
        after: Option<[u8; 32]>,
        limit: usize,
    ) -> Vec<(RecordKey, Record)>;
    /// Up to `limit` records of all tables in the order of their keys, starting after `after`.
    fn scan_all(&self, after: Option<&RecordKey>, limit: usize) -> Vec<(RecordKey, Record)>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_table_after_0_4_0_is_regional() {
        let regional = Table::ALL.into_iter().filter(|table| table.is_regional()).map(|table| table as u8);
        assert_eq!(Vec::from_iter(regional), [2, 3, 4, 7, 10, 11, 12, 13, 14, 15, 134, 135]);
    }

    #[test]
    fn record_key_round_trips() {
        for table in Table::ALL {
            let key = RecordKey { table, tenant: TenantTag([3; 16]), tag: [9; 32] };
            assert_eq!(RecordKey::from_bytes(&key.to_bytes()), Ok(key));
        }
        let mut bytes = RecordKey::singleton(Table::Key).to_bytes();
        bytes[0] = 99;
        assert_eq!(RecordKey::from_bytes(&bytes), Err(Malformed::Unknown("a record belongs to an unknown table")));
    }
}
