//! Audit: every attempt leaves an audit record with typed fields, never a dump of the request. The audit log holds these records.
//!
//! A call that changes the ledger leaves two records. The *intent* record is part of the transaction, so it has no outcome yet. The
//! *closing* record holds the intent's hash and the outcome; it is written to the audit log before the caller gets a response.

mod call_details;
mod filter;
mod log_file;
mod reader;

pub use call_details::{AUDITED_NAMES_BYTES_MAX, AUDITED_NAMES_MAX, AuditedContext, AuditedRequestId, CallDetails};
pub use filter::RecordFilter;
pub use log_file::{AuditLogHead, AuditLogPosition, AuditLogWriter, SignedHead};
pub use reader::{AuditLogError, AuditLogErrorKind, AuditLogReader, AuditLogSummary, verify_audit_log};

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto;
use crate::error::{Error, InvalidRequestKind, UnavailableKind};
use crate::name::{Digest, KeyHash, NodeId, TxnId};
use crate::policy::Operation;
use crate::record::Version;
use crate::spiffe::SpiffeId;
use crate::time::UnixMs;
use std::fmt;

/// Longest audit record, in canonical bytes.
pub const AUDIT_RECORD_BYTES_MAX: usize = 1_024;

const FORMAT: u16 = 1;
/// Format of a record that names a second key.
const FORMAT_TWO_KEYS: u16 = 2;
/// Format of a record with [`CallDetails`], or of a workload's call.
const FORMAT_WITH_DETAILS: u16 = 3;
/// Format of a record for a call that a node answered while it was cut off from the leader. It has the same fields as format 3.
const FORMAT_CUT_OFF: u16 = 4;
const INTENT_DOMAIN: &[u8] = b"claviger/v1/intent\0";

/// The audit record of one attempted call, or of several similar attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditRecord {
    /// Position in the audit log, from 1. An intent has 0, because it is not in the audit log.
    pub number: u64,
    /// When the record was written, by the clock of the node that wrote it.
    pub time: UnixMs,
    /// The node that wrote it.
    pub node: NodeId,
    /// None if the caller was not authenticated.
    pub caller: Option<SpiffeId>,
    /// Hash of the caller's certificate key, if there was a certificate.
    pub key_hash: Option<KeyHash>,
    /// None for connections that ended before a call.
    pub operation: Option<Operation>,
    /// The HMAC of a key's name or of a [`crate::decide::subject`] text. The name itself is never recorded. None if the node is sealed,
    /// or if the call has no resource.
    pub resource: Option<ResourceTag>,
    /// For a re-encryption, this tag identifies the key of the new ciphertext. For a role change, it identifies the right that was
    /// granted or revoked ([`crate::decide::subject`]).
    pub destination: Option<ResourceTag>,
    pub outcome: OutcomeCode,
    /// The revision of the state that the response was based on, or 0 if there is none.
    pub revision: Version,
    /// How many attempts the record stands for: similar attempts that ended together, items of one batch, or chunks of one
    /// stream. With [`OutcomeCode::Removed`], the number of removed records.
    pub count: u64,
    /// None if no transaction was proposed.
    pub txn: Option<TxnId>,
    /// On a closing record, the [`AuditRecord::intent_hash`] of its intent.
    pub intent: Option<Digest>,
    /// Where the call came from and what it used. Empty if the cluster's feature level is below 7.
    pub details: CallDetails,
}

impl AuditRecord {
    /// A record of one attempt, without any details. Its `number` is 0 until it is appended to the audit log.
    pub fn new(node: NodeId, time: UnixMs, outcome: OutcomeCode) -> AuditRecord {
        AuditRecord {
            number: 0,
            time,
            node,
            caller: None,
            key_hash: None,
            operation: None,
            resource: None,
            destination: None,
            outcome,
            revision: 0,
            count: 1,
            txn: None,
            intent: None,
            details: CallDetails::default(),
        }
    }

    /// True if the records can be counted as one: neither belongs to a transaction, and they differ only in number, time and
    /// count.
    pub fn can_merge_with(&self, other: &AuditRecord) -> bool {
        let AuditRecord { number: _, time: _, count: _, txn, intent, resource, destination, .. } = self;
        let AuditRecord { node, caller, key_hash, operation, outcome, revision, details, .. } = self;
        let alone = txn.is_none() && other.txn.is_none() && intent.is_none() && other.intent.is_none();
        let same_answer = (operation, outcome, revision) == (&other.operation, &other.outcome, &other.revision);
        let same_keys = (resource, destination) == (&other.resource, &other.destination);
        let same_caller = || (node, key_hash, caller) == (&other.node, &other.key_hash, &other.caller);
        alone && same_answer && same_keys && *details == other.details && same_caller()
    }

    /// The hash by which a closing record refers to this intent.
    pub fn intent_hash(&self) -> Digest {
        crypto::sha256(&[INTENT_DOMAIN, &self.to_bytes()])
    }

    fn lowest_format_that_fits(&self) -> u16 {
        if self.details.is_cut_off {
            FORMAT_CUT_OFF
        } else if self.details != CallDetails::default() || matches!(self.caller, Some(SpiffeId::Workload(_))) {
            FORMAT_WITH_DETAILS
        } else if self.destination.is_some() {
            FORMAT_TWO_KEYS
        } else {
            FORMAT
        }
    }
}

impl Canonical for AuditRecord {
    fn write(&self, w: &mut Writer) {
        let format = self.lowest_format_that_fits();
        w.u16(format).u64(self.number).u64(self.time.0).u64(self.node.0);
        w.option(self.caller.as_ref()).option(self.key_hash.as_ref()).option(self.operation.as_ref());
        w.option(self.resource.as_ref());
        self.outcome.write(w);
        w.u64(self.revision).u64(self.count).option(self.txn.as_ref()).option(self.intent.as_ref());

        if format >= FORMAT_WITH_DETAILS {
            self.details.write(w.option(self.destination.as_ref()));
        } else if let Some(destination) = &self.destination {
            destination.write(w);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format = r.u16()?;
        if !(FORMAT..=FORMAT_CUT_OFF).contains(&format) {
            return Err(Malformed::Unknown("an audit record has an unknown format"));
        }

        let record = AuditRecord {
            number: r.u64()?,
            time: UnixMs(r.u64()?),
            node: NodeId::read(r)?,
            caller: r.option()?,
            key_hash: r.option()?,
            operation: r.option()?,
            resource: r.option()?,
            outcome: OutcomeCode::read(r)?,
            revision: r.u64()?,
            count: r.u64()?,
            txn: r.option()?,
            intent: r.option()?,
            destination: match format {
                FORMAT => None,
                FORMAT_TWO_KEYS => Some(ResourceTag::read(r)?),
                _ => r.option()?,
            },
            details: match format {
                FORMAT | FORMAT_TWO_KEYS => CallDetails::default(),
                _ => CallDetails { is_cut_off: format == FORMAT_CUT_OFF, ..CallDetails::read(r)? },
            },
        };

        if record.lowest_format_that_fits() != format {
            return Err(Malformed::Invalid("an audit record's format does not match its fields"));
        }
        Ok(record)
    }
}

/// Stands for a name in the audit log: the name's HMAC under an audit key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ResourceTag {
    /// Number of the audit key.
    pub key: u32,
    pub tag: [u8; 32],
}

impl Canonical for ResourceTag {
    fn write(&self, w: &mut Writer) {
        w.u32(self.key).raw(&self.tag);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(ResourceTag { key: r.u32()?, tag: r.array()? })
    }
}

/// How a node received the root key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpenedBy {
    /// Custodians unsealed this node, or they unsealed a peer that then sent the root key to this node.
    Custodians,
    /// The node's HSM unlocked the root key, without custodians.
    Hsm,
    /// The node asked its peers for the root key and received it, without custodians.
    Peers,
    /// The node unlocked its static slot with a key file.
    KeyFile,
}

impl OpenedBy {
    /// All variants, in the order of the numbers that encode them in an audit record. The numbers start at 1.
    pub const ALL: [OpenedBy; 4] = [OpenedBy::Custodians, OpenedBy::Hsm, OpenedBy::Peers, OpenedBy::KeyFile];

    fn as_str(self) -> &'static str {
        match self {
            OpenedBy::Custodians => "opened_by_custodians",
            OpenedBy::Hsm => "opened_by_hsm",
            OpenedBy::Peers => "opened_by_peers",
            OpenedBy::KeyFile => "opened_by_key_file",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OutcomeCode {
    /// An intent: the outcome is not known yet.
    Pending,
    Ok,
    /// The caller must change the request.
    Refused(InvalidRequestKind),
    /// None of the caller's roles allows the call.
    Denied,
    /// The caller was not authenticated.
    Unauthenticated,
    /// The caller may retry.
    Unavailable(UnavailableKind),
    /// An internal error, which an operator must investigate.
    Broken,
    /// The node was unsealed.
    Opened(OpenedBy),
    /// A peer asked for the root key and received it. The record's `key_hash` identifies that peer's key in the member list.
    RootGiven,
    /// The oldest records were removed from the audit log, as the node's configuration says. The record's `count` says how many.
    Removed,
}

impl OutcomeCode {
    pub fn from_result<T>(result: &Result<T, Error>) -> Self {
        match result {
            Ok(_) => OutcomeCode::Ok,
            Err(Error::InvalidRequest(error)) => OutcomeCode::Refused(error.kind()),
            Err(Error::Denied) => OutcomeCode::Denied,
            Err(Error::Unauthenticated(_)) => OutcomeCode::Unauthenticated,
            Err(Error::Unavailable(error)) => OutcomeCode::Unavailable(error.kind()),
            Err(Error::Internal(_)) => OutcomeCode::Broken,
        }
    }

    /// True if the caller was refused. Unavailability and internal errors do not count as refusals.
    pub fn is_refusal(self) -> bool {
        matches!(self, OutcomeCode::Refused(_) | OutcomeCode::Denied | OutcomeCode::Unauthenticated)
    }
}

impl fmt::Display for OutcomeCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            OutcomeCode::Pending => "pending",
            OutcomeCode::Ok => "ok",
            OutcomeCode::Refused(kind) => kind.as_str(),
            OutcomeCode::Denied => "denied",
            OutcomeCode::Unauthenticated => "unauthenticated",
            OutcomeCode::Unavailable(kind) => kind.as_str(),
            OutcomeCode::Broken => "broken",
            OutcomeCode::Opened(by) => by.as_str(),
            OutcomeCode::RootGiven => "root_given",
            OutcomeCode::Removed => "removed",
        })
    }
}

impl Canonical for OutcomeCode {
    fn write(&self, w: &mut Writer) {
        match self {
            OutcomeCode::Pending => {
                w.u8(1);
            }
            OutcomeCode::Ok => {
                w.u8(2);
            }
            OutcomeCode::Refused(kind) => kind.write(w.u8(3)),
            OutcomeCode::Denied => {
                w.u8(4);
            }
            OutcomeCode::Unauthenticated => {
                w.u8(5);
            }
            OutcomeCode::Unavailable(kind) => kind.write(w.u8(6)),
            OutcomeCode::Broken => {
                w.u8(7);
            }
            OutcomeCode::Opened(by) => {
                w.u8(8).u8(*by as u8 + 1);
            }
            OutcomeCode::RootGiven => {
                w.u8(9);
            }
            OutcomeCode::Removed => {
                w.u8(10);
            }
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(match r.u8()? {
            1 => OutcomeCode::Pending,
            2 => OutcomeCode::Ok,
            3 => OutcomeCode::Refused(InvalidRequestKind::read(r)?),
            4 => OutcomeCode::Denied,
            5 => OutcomeCode::Unauthenticated,
            6 => OutcomeCode::Unavailable(UnavailableKind::read(r)?),
            7 => OutcomeCode::Broken,
            8 => {
                let by = usize::from(r.u8()?).checked_sub(1).and_then(|at| OpenedBy::ALL.get(at));
                OutcomeCode::Opened(*by.ok_or(Malformed::Unknown("an audit record names an unknown unseal method"))?)
            }
            9 => OutcomeCode::RootGiven,
            10 => OutcomeCode::Removed,
            _ => return Err(Malformed::Unknown("an audit record has an unknown outcome")),
        })
    }
}

#[cfg(test)]
mod tests;
