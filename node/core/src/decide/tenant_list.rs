//! Lists tenants. A tenant has no record of its own, so its name is read from one of its keys or objects.

use super::TxnContext;
use crate::codec::Canonical;
use crate::error::InternalError;
use crate::keys::key::KeyRecord;
use crate::name::Segment;
use crate::object::{ObjectRecord, RestorableObject};
use crate::record::{Collection, RecordKey, Table, TenantTag};

/// Destroyed objects are stored under this tag, which belongs to no tenant.
const DESTROYED_OBJECTS: TenantTag = TenantTag([0xff; 16]);

#[derive(Default)]
pub struct TenantList {
    pub with_keys: Vec<Segment>,
    pub with_only_objects: Vec<Segment>,
    /// Where the next page begins, if there may be one.
    pub next: Option<TenantTag>,
}

/// Up to `limit` tenants, after the tenant with the tag `after`.
pub fn list_tenants(txn_ctx: &TxnContext<'_>, after: TenantTag, limit: usize) -> Result<TenantList, InternalError> {
    let mut list = TenantList::default();
    let mut tenant = after;
    for _ in 0..limit {
        let Some(next) = find_next_tenant(txn_ctx, tenant) else { return Ok(list) };
        tenant = next;

        if let Some(key) = read_first::<KeyRecord>(txn_ctx, Table::Key, tenant)? {
            list.with_keys.push(key.name.tenant);
        } else if let Some(object) = read_first::<ObjectRecord>(txn_ctx, Table::Material, tenant)? {
            list.with_only_objects.push(object.path.tenant);
        } else if let Some(restorable) = read_first::<RestorableObject>(txn_ctx, Table::RestorableObject, tenant)? {
            list.with_only_objects.push(restorable.object.path.tenant);
        }
    }
    Ok(TenantList { next: Some(tenant), ..list })
}

fn find_next_tenant(txn_ctx: &TxnContext<'_>, after: TenantTag) -> Option<TenantTag> {
    let next_in_table = |table| {
        let end_of_tenant = RecordKey { table, tenant: after, tag: [0xff; 32] };
        let (next, _) = txn_ctx.view.scan_all(Some(&end_of_tenant), 1).pop()?;
        (next.table == table && next.tenant != DESTROYED_OBJECTS).then_some(next.tenant)
    };
    [Table::Key, Table::Material, Table::RestorableObject].into_iter().filter_map(next_in_table).min()
}

/// The tenant's first readable record in the table.
fn read_first<T: Canonical>(
    txn_ctx: &TxnContext<'_>,
    table: Table,
    tenant: TenantTag,
) -> Result<Option<T>, InternalError> {
    let mut after = None;
    while let Some((record_key, record)) = txn_ctx.view.scan_collection(&Collection { table, tenant }, after, 1).pop() {
        if let Some(value) = txn_ctx.decrypt_or_skip(&record_key, &record)? {
            return Ok(Some(value));
        }
        after = Some(record_key.tag);
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::TxnMetadata;
    use crate::decide::test_cluster::TestCluster;
    use crate::decide::{CreateKeyRequest, create_key};
    use crate::keys::key::Algorithm;

    #[test]
    fn each_tenant_with_keys_is_listed_once() {
        let mut cluster = TestCluster::new();
        for name in ["a/keys/x", "a/keys/y", "b/keys/x", "c/keys/x", "c/keys/y"] {
            let permit = cluster.admin_permit(format!("tenants/{name}").parse().unwrap());
            let mut drbg = cluster.fork_drbg();
            let req = CreateKeyRequest {
                algorithm: Algorithm::Aes256Gcm,
                labels: Default::default(),
                options: Default::default(),
            };
            let decided = create_key(&cluster.txn_ctx(), permit, req, TxnMetadata::default(), &mut drbg).unwrap();
            cluster.apply(&decided.txn).unwrap();
        }
        let first = list_tenants(&cluster.txn_ctx(), TenantTag::default(), 2).unwrap();
        let second = list_tenants(&cluster.txn_ctx(), first.next.unwrap(), 2).unwrap();
        let mut names: Vec<&str> = first.with_keys.iter().chain(&second.with_keys).map(Segment::as_str).collect();
        names.sort_unstable();
        assert_eq!((names, second.next), (vec!["a", "b", "c"], None));
    }
}
