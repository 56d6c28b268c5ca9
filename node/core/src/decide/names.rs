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
const AT_ONCE: usize = 256;
/// Tables whose records contain names, in table order.
const TABLES: [Table; 5] = [Table::RoleBinding, Table::Denied, Table::Key, Table::Material, Table::Grant];

pub enum Named {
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
pub fn names(
    txn_ctx: &TxnContext<'_>,
    after: Option<RecordKey>,
) -> Result<(Vec<Named>, Option<RecordKey>), InternalError> {
    let after = after.unwrap_or_else(|| beginning(TABLES[0]));
    let found = txn_ctx.view.all(Some(&after), AT_ONCE);
    let mut names = Vec::with_capacity(found.len());
    for (place, record) in found.iter().take_while(|(place, _)| place.table == after.table) {
        add(&mut names, txn_ctx, place, record)?;
    }
    let last = found.last().filter(|(place, _)| found.len() == AT_ONCE && place.table == after.table);
    let next_table = || TABLES.into_iter().find(|table| *table > after.table).map(beginning);
    Ok((names, last.map(|(place, _)| *place).or_else(next_table)))
}

/// Sorts before all records of a table: no tag is all zeroes. Of the material table, skips all but the records of objects.
fn beginning(table: Table) -> RecordKey {
    if table == Table::Material { RecordKey::hashed(table, [0xff; 32]) } else { RecordKey::only(table) }
}

fn add(
    names: &mut Vec<Named>,
    txn_ctx: &TxnContext<'_>,
    place: &RecordKey,
    record: &Record,
) -> Result<(), InternalError> {
    const UNREADABLE: InternalError = InternalError("a record of a role cannot be read");
    match place.table {
        Table::Key => names.push(Named::Key(txn_ctx.sealed_records().value::<KeyRecord>(place, record)?.name)),
        Table::Material => {
            names.push(Named::Object(txn_ctx.sealed_records().value::<ObjectRecord>(place, record)?.path))
        }
        Table::Grant => {
            let GrantRecord { identity, grants } = txn_ctx.sealed_records().value(place, record)?;
            names.push(Named::Holder(identity));
            names.extend(grants.into_iter().map(Named::Grant));
        }
        Table::RoleBinding => {
            let role_binding = RoleBinding::from_bytes(&record.value).map_err(|_| UNREADABLE)?;
            names.push(Named::Holder(role_binding.identity));
        }
        Table::Denied => {
            let denied = DeniedRecord::from_bytes(&record.value).map_err(|_| UNREADABLE)?;
            names.push(Named::Certificate(denied.key_hash));
            names.push(Named::Holder(denied.by));
        }
        _ => {}
    }
    Ok(())
}
