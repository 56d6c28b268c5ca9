//! Audit data in the ledger: signed heads of audit logs, and audit records that travelled in transactions.

use super::TxnContext;
use crate::audit::SignedHead;
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::error::InternalError;
use crate::name::TxnId;
use crate::record::{Collection, RecordKey, Table, TenantTag};
use crate::txn::{Effect, Precondition, Put, Txn};

/// Audit records that one head removes, at most.
pub const CLOSED_MAX: usize = 256;

/// Stores the newest head of a node's audit log, and deletes the audit records in `closed`: they travelled in
/// transactions, and the node's audit log now has them with their outcome. Background work of that node, without a
/// permit.
///
/// # Panics
/// If `closed` has more than [`CLOSED_MAX`] entries.
pub fn audit_head(txn_ctx: &TxnContext<'_>, head: &SignedHead, closed: &[RecordKey], drbg: &mut Drbg) -> Txn {
    assert!(closed.len() <= CLOSED_MAX, "whoever closes pages counts them");
    let key = RecordKey::numbered(Table::AuditHead, head.head.node.0);
    let deletes: Vec<RecordKey> = closed.iter().copied().filter(|page| txn_ctx.view.record(page).is_some()).collect();
    let written = std::iter::once(&key).chain(&deletes);
    Txn {
        id: TxnId(drbg.fresh().spend()),
        txn_count: txn_ctx.txn_count,
        decided_at: txn_ctx.now,
        preconditions: written.map(|k| Precondition::Exact(*k, txn_ctx.view.version(k))).collect(),
        puts: vec![Put { key, value: head.to_bytes() }],
        deletes,
        effect: Effect::Records,
    }
}

/// Up to `limit` audit records that travelled in transactions, after the tag `after`, in canonical bytes. After
/// unsealing, a node adds its own to its audit log if they are missing there.
pub fn stored_audit_records(
    txn_ctx: &TxnContext<'_>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Result<Vec<(RecordKey, Vec<u8>)>, InternalError> {
    let all = Collection { table: Table::Page, tenant: TenantTag::default() };
    let open = |(key, record): &(RecordKey, crate::record::Record)| {
        Ok((*key, txn_ctx.sealed_records().open(key, record)?.expose().to_vec()))
    };
    txn_ctx.view.members(&all, after, limit).iter().map(open).collect()
}
