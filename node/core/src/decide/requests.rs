//! Idempotent requests: the transaction of a request stores its outcome for a day, so that a repeated request gets the
//! same answer.

use super::draft::build_background_txn;
use super::{IdempotencyKey, TxnContext};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::drbg::Drbg;
use crate::error::{Error, InvalidRequest};
use crate::name::Digest;
use crate::policy::{Action, Operation, Permit};
use crate::record::{Collection, RECORD_BYTES_MAX, Record, RecordKey, Table, TenantTag, Version};
use crate::time::UnixMs;
use crate::txn::{Precondition, Txn};

/// How long a request is remembered, in milliseconds of cluster time.
pub const REQUEST_KEPT_MS: u64 = 24 * 60 * 60 * 1_000;

const FORMAT: u16 = 1;

/// The outcome of a request: plaintext of a record of the request table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestRecord {
    pub operation: Operation,
    /// Hash of the encoded request. A request with the same id and a different hash is refused.
    pub hash: Digest,
    /// In cluster time.
    pub expires: UnixMs,
    /// The answer, in the operation's own encoding.
    pub outcome: Vec<u8>,
}

impl Canonical for RequestRecord {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT);
        self.operation.write(w);
        w.raw(&self.hash.0).u64(self.expires.0).len_prefixed(&self.outcome);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the stored result of a request has an unknown format"));
        }
        Ok(RequestRecord {
            operation: Operation::read(r)?,
            hash: Digest::read(r)?,
            expires: UnixMs(r.u64()?),
            outcome: r.len_prefixed(RECORD_BYTES_MAX)?.to_vec(),
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredOutcome {
    /// The encoded outcome: a key record for calls on keys, the seal epoch for `SealAll`, and empty for other calls.
    pub outcome: Vec<u8>,
    /// The version of the transaction that executed the request.
    pub version: Version,
}

/// Returns the stored outcome if this caller has made the same request before and the outcome has not expired. The function requires
/// a permit, so that a caller without rights learns nothing.
///
/// # Errors
/// `RequestReused` if the id belongs to another request.
pub fn find_stored_outcome<A: Action>(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<A>,
    IdempotencyKey { id, hash, .. }: &IdempotencyKey,
) -> Result<Option<StoredOutcome>, Error> {
    let key = txn_ctx.keyring.request_record_key(permit.caller().id(), id);
    let Some((record, version)) = txn_ctx.encrypted_records().read_and_decrypt::<RequestRecord>(txn_ctx.view, &key)?
    else {
        return Ok(None);
    };

    if record.expires <= txn_ctx.now {
        return Ok(None);
    }
    if record.operation != A::OPERATION || record.hash != *hash {
        return Err(InvalidRequest::RequestReused.into());
    }
    Ok(Some(StoredOutcome { outcome: record.outcome, version }))
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExpiredRequests {
    /// The key and the version of each expired request record.
    pub records: Vec<(RecordKey, Version)>,
    /// Where to continue, if there may be more.
    pub next: Option<[u8; 32]>,
}

/// Scans the next `scan` records after `after`, and returns the expired requests. An unreadable record is not returned.
pub fn find_expired_requests(txn_ctx: &TxnContext<'_>, after: Option<[u8; 32]>, scan: usize) -> ExpiredRequests {
    let all = Collection { table: Table::Request, tenant: TenantTag::default() };
    let found = txn_ctx.view.scan_collection(&all, after, scan);
    let next = found.last().filter(|_| found.len() == scan).map(|(key, _)| key.tag);

    let is_expired = |(key, record): &&(RecordKey, Record)| {
        txn_ctx
            .encrypted_records()
            .decrypt_and_parse::<RequestRecord>(key, record)
            .is_ok_and(|request| request.expires <= txn_ctx.now)
    };
    let records = found.iter().filter(is_expired).map(|(key, record)| (*key, record.version)).collect();
    ExpiredRequests { records, next }
}

/// Deletes the `expired` requests that still exist, up to [`crate::txn::WRITES_MAX`]. A node does this in the background, without a
/// permit.
pub fn delete_expired_request_records(
    txn_ctx: &TxnContext<'_>,
    expired: &[(RecordKey, Version)],
    drbg: &mut Drbg,
) -> Option<Txn> {
    let unchanged = expired.iter().filter(|(key, version)| txn_ctx.view.version(key) == *version);
    let deletes: Vec<RecordKey> = unchanged.map(|(key, _)| *key).collect();
    if deletes.is_empty() {
        return None;
    }

    Some(build_background_txn(txn_ctx, vec![Precondition::AtLeast(txn_ctx.now)], Vec::new(), deletes, drbg))
}
