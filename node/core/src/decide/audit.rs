//! Audit data in the ledger: the signed heads of audit logs, and the audit records that transactions wrote.

use super::TxnContext;
use super::draft::build_background_txn;
use crate::audit::SignedHead;
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::error::InternalError;
use crate::record::{Collection, RecordKey, Table, TenantTag};
use crate::txn::{Put, Txn};
use std::collections::BTreeSet;

/// Maximum number of audit records that are deleted when one head is stored.
pub const CLOSED_MAX: usize = 256;

/// Stores the newest head of a node's audit log, if one is given, and deletes the audit records in `closed` from the ledger.
/// Transactions wrote those records. They are no longer needed, because the node's audit log now holds them with their outcomes.
/// The node calls this function in the background, without a permit.
///
/// # Panics
/// If `closed` has more than [`CLOSED_MAX`] entries.
pub fn store_head_and_delete_closed_records(
    txn_ctx: &TxnContext<'_>,
    head: Option<&SignedHead>,
    closed: &[RecordKey],
    drbg: &mut Drbg,
) -> Txn {
    assert!(closed.len() <= CLOSED_MAX, "the caller passed more than CLOSED_MAX closed records");

    let put = |head: &SignedHead| Put {
        key: RecordKey::from_number(Table::AuditHead, head.head.node.0),
        value: head.to_bytes(),
    };
    let deletes: BTreeSet<RecordKey> =
        closed.iter().copied().filter(|key| txn_ctx.view.record(key).is_some()).collect();
    build_background_txn(txn_ctx, Vec::new(), head.map(put).into_iter().collect(), deletes.into_iter().collect(), drbg)
}

/// Returns up to `limit` audit records that transactions wrote, in canonical bytes, starting after the tag `after`. A node calls
/// this to copy its own records and those of retired nodes to its audit log. An unreadable record does not hide the other records.
pub fn read_audit_records_in_ledger(
    txn_ctx: &TxnContext<'_>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Vec<(RecordKey, Result<Vec<u8>, InternalError>)> {
    let all = Collection { table: Table::AuditRecord, tenant: TenantTag::default() };
    let open = |(key, record): &(RecordKey, crate::record::Record)| {
        (*key, txn_ctx.encrypted_records().decrypt(key, record).map(|plaintext| plaintext.expose().to_vec()))
    };
    txn_ctx.view.scan_collection(&all, after, limit).iter().map(open).collect()
}
