//! Lists all names in the records, page by page: candidates for the tags in audit records.

use super::TxnContext;
use crate::codec::Canonical;
use crate::error::InternalError;
use crate::key::KeyRecord;
use crate::name::{Identity, KeyHash, KeyName};
use crate::object::{ObjectPath, ObjectRecord};
use crate::policy::{DeniedRecord, GrantRecord, KeyGrant, RoleBinding};
use crate::record::{Record, RecordKey, Table};

/// Records that one call reads, at most.
const RECORDS_PER_PAGE: usize = 256;
/// Tables whose records contain names, in table order.
const TABLES: [Table; 5] = [Table::RoleBinding, Table::Denied, Table::Key, Table::Material, Table::Grant];

pub enum AuditableName {
    Key(KeyName),
    Object(ObjectPath),
    /// A caller with roles or grants, or who denied a certificate.
    Holder(Identity),
    /// The keys that a caller may use. They need not exist.
    Grant(KeyGrant),
    /// A denied certificate.
    Certificate(KeyHash),
}

/// The names in the next `RECORDS_PER_PAGE` records after `after`, or from the start; and where to continue, if there
/// may be more.
pub fn list_auditable_names(
    txn_ctx: &TxnContext<'_>,
    after: Option<RecordKey>,
) -> Result<(Vec<AuditableName>, Option<RecordKey>), InternalError> {
    let after = after.unwrap_or_else(|| table_start_key(TABLES[0]));
    let found = txn_ctx.view.scan_all(Some(&after), RECORDS_PER_PAGE);
    let mut names = Vec::with_capacity(found.len());
    for (record_key, record) in found.iter().take_while(|(record_key, _)| record_key.table == after.table) {
        collect_names_in_record(&mut names, txn_ctx, record_key, record)?;
    }
    let last =
        found.last().filter(|(record_key, _)| found.len() == RECORDS_PER_PAGE && record_key.table == after.table);
    let next_table = || TABLES.into_iter().find(|table| *table > after.table).map(table_start_key);
    Ok((names, last.map(|(record_key, _)| *record_key).or_else(next_table)))
}

/// Sorts before all records of a table: no tag is all zeroes. Of the material table, skips all but the records of objects.
fn table_start_key(table: Table) -> RecordKey {
    if table == Table::Material { RecordKey::from_hash(table, [0xff; 32]) } else { RecordKey::singleton(table) }
}

fn collect_names_in_record(
    names: &mut Vec<AuditableName>,
    txn_ctx: &TxnContext<'_>,
    record_key: &RecordKey,
    record: &Record,
) -> Result<(), InternalError> {
    const UNREADABLE: InternalError = InternalError("a record of a role cannot be read");
    match record_key.table {
        Table::Key => names.push(AuditableName::Key(
            txn_ctx.sealed_records().decrypt_and_parse::<KeyRecord>(record_key, record)?.name,
        )),
        Table::Material => names.push(AuditableName::Object(
            txn_ctx.sealed_records().decrypt_and_parse::<ObjectRecord>(record_key, record)?.path,
        )),
        Table::Grant => {
            let GrantRecord { identity, grants } = txn_ctx.sealed_records().decrypt_and_parse(record_key, record)?;
            names.push(AuditableName::Holder(identity));
            names.extend(grants.into_iter().map(AuditableName::Grant));
        }
        Table::RoleBinding => {
            let role_binding = RoleBinding::from_bytes(&record.value).map_err(|_| UNREADABLE)?;
            names.push(AuditableName::Holder(role_binding.identity));
        }
        Table::Denied => {
            let denied = DeniedRecord::from_bytes(&record.value).map_err(|_| UNREADABLE)?;
            names.push(AuditableName::Certificate(denied.key_hash));
            names.push(AuditableName::Holder(denied.denied_by));
        }
        _ => {}
    }
    Ok(())
}
