//! Lists the keys of a tenant that a caller may see, in the order of their tags.

use super::keys::MISPLACED;
use super::{LIST_PAGE_BYTES_MAX, TxnContext};
use crate::error::{Error, InvalidRequest};
use crate::keys::key::KeyRecord;
use crate::name::KeyName;
use crate::policy::{KeySelector, ListKeys, Permit};
use crate::record::{Collection, Record, RecordKey, Table, Version};
use std::collections::BTreeSet;

/// Maximum number of records that are read for one page. Names are encrypted, so a search by prefix must read all records.
const RECORDS_READ_MAX: usize = 4_096;
const RECORDS_AT_ONCE: usize = 256;
/// Maximum total size of the records that are read for one page, in bytes.
const BYTES_READ_MAX: usize = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyList {
    /// Keys that the caller may see, each with the version of its record.
    pub keys: Vec<(KeyRecord, Version)>,
    /// Where the next page begins, if there may be one.
    pub next: Option<[u8; 32]>,
    /// Keys of the tenant that this page leaves out, because their records cannot be read.
    pub unreadable: u32,
}

/// Lists the keys of the permit's tenant, starting after the cursor `after`. Returns up to `limit` keys, or fewer if the response
/// would be too large. If the caller may see only keys with a certain prefix, a page may be empty although more pages follow.
///
/// # Errors
/// `BadRequest` if `after` is from another list.
pub fn list_keys(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<ListKeys>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Result<KeyList, Error> {
    let tenant = Collection { table: Table::Key, tenant: txn_ctx.keyring.tenant_tag(permit.scope()) };
    // Keys are never deleted, so the record at `after` must exist.
    if after
        .is_some_and(|tag| txn_ctx.view.version(&RecordKey { table: tenant.table, tenant: tenant.tenant, tag }) == 0)
    {
        return Err(InvalidRequest::BadRequest(
            "the page token is for another tenant; list again without a page token",
        )
        .into());
    }

    let visible = permit.visible_keys();
    let record_key_if_one_key = |selector: &KeySelector| match selector {
        KeySelector::Key(key) => {
            Some(txn_ctx.keyring.key_record_key(&KeyName { tenant: permit.scope().clone(), key: key.clone() }))
        }
        KeySelector::All | KeySelector::Prefix(_) => None,
    };
    if let Some(named) = visible.iter().map(record_key_if_one_key).collect::<Option<BTreeSet<RecordKey>>>() {
        let rest = named.into_iter().filter(|record_key| Some(record_key.tag) > after);
        let records = rest.filter_map(|record_key| Some((record_key, txn_ctx.view.record(&record_key)?)));
        return fill_page(txn_ctx, &visible, records, limit);
    }

    let at_once = if visible.contains(&KeySelector::All) { limit } else { RECORDS_AT_ONCE };
    let mut position = after;
    let batches = std::iter::from_fn(|| {
        let batch = txn_ctx.view.scan_collection(&tenant, position, at_once);
        position = Some(batch.last()?.0.tag);
        Some(batch)
    });
    fill_page(txn_ctx, &visible, batches.flatten(), limit)
}

fn fill_page(
    txn_ctx: &TxnContext<'_>,
    visible: &[KeySelector],
    records: impl Iterator<Item = (RecordKey, Record)>,
    limit: usize,
) -> Result<KeyList, Error> {
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut bytes_read = 0;
    let mut unreadable = 0;

    for (n, (record_key, record)) in records.enumerate() {
        let key: Option<KeyRecord> = txn_ctx.decrypt_or_skip(&record_key, &record)?;
        bytes_read += record.value.len();
        unreadable += u32::from(key.is_none());

        if let Some(key) = key.filter(|key| visible.iter().any(|selector| selector.matches(&key.name.key))) {
            if txn_ctx.keyring.key_record_key(&key.name) != record_key {
                return Err(MISPLACED.into());
            }
            keys.push((key, record.version));
            bytes += record.value.len();
        }

        let is_full = keys.len() == limit || bytes >= LIST_PAGE_BYTES_MAX;
        if is_full || n + 1 == RECORDS_READ_MAX || bytes_read >= BYTES_READ_MAX {
            return Ok(KeyList { keys, next: Some(record_key.tag), unreadable });
        }
    }
    Ok(KeyList { keys, next: None, unreadable })
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{ADMIN, TestCluster, USER, acme_key_name};
    use super::*;
    use crate::codec::Canonical;
    use crate::keys::key::{Algorithm, KeyState, KeyVersion, Labels, VERSIONS_MAX};
    use crate::name::{KeyId, MaterialId};
    use crate::policy::{GrantRecord, KeyGrant, UseSet};
    use crate::time::UnixMs;

    /// A key with the longest possible record, apart from labels.
    fn key_with_most_versions(key: &str) -> KeyRecord {
        let version = |n: usize| KeyVersion::new(n as u32, MaterialId([0; 8]), UnixMs(1));
        KeyRecord {
            id: KeyId([0; 16]),
            name: acme_key_name(key),
            algorithm: Algorithm::Aes256Gcm,
            state: KeyState::Enabled,
            primary: VERSIONS_MAX as u32,
            min_decrypt: 1,
            versions: (1..=VERSIONS_MAX).map(version).collect(),
            labels: Labels::new(),
            created: UnixMs(1),
            updated: UnixMs(1),
            policy: Default::default(),
        }
    }

    #[test]
    fn list_keys_limits_page_size_in_bytes() {
        let mut cluster = TestCluster::new();
        let keys: Vec<_> = (0..20).map(|n| key_with_most_versions(&format!("k{n}"))).collect();
        for key in &keys {
            cluster.put_sealed(cluster.keyring.key_record_key(&key.name), &key.to_bytes());
        }
        let permit = cluster.try_permit_for::<ListKeys>(ADMIN, "acme".parse().unwrap()).unwrap();
        let mut seen = Vec::new();
        let mut after = None;
        loop {
            let page = list_keys(&cluster.txn_ctx(), &permit, after, 256).unwrap();
            assert!(page.keys.len() <= 13, "{} keys of 80 KiB", page.keys.len());
            seen.extend(page.keys.into_iter().map(|(key, _)| key.name));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        seen.sort();
        let mut all: Vec<_> = keys.into_iter().map(|key| key.name).collect();
        all.sort();
        assert_eq!(seen, all);
    }

    #[test]
    fn refuses_page_token_of_another_tenant() {
        let mut cluster = TestCluster::new();
        let key = key_with_most_versions("k");
        let record_key = cluster.keyring.key_record_key(&key.name);
        cluster.put_sealed(record_key, &key.to_bytes());
        let list = |tenant: &str| {
            let permit = cluster.try_permit_for::<ListKeys>(ADMIN, tenant.parse().unwrap()).unwrap();
            list_keys(&cluster.txn_ctx(), &permit, Some(record_key.tag), 256).map(|page| page.keys.len())
        };
        assert_eq!(list("acme"), Ok(0));
        assert!(matches!(list("other"), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
    }

    /// The sizes of the pages that `USER` gets with these rights, and the names in them, sorted.
    fn list_as_user(cluster: &mut TestCluster, keys: &[&str], limit: usize) -> (Vec<usize>, Vec<String>) {
        let uses = UseSet::from_encrypt_decrypt(true, false);
        let grants = keys.iter().map(|key| KeyGrant::parse(&format!("tenants/acme/keys/{key}"), uses).unwrap());
        let record = GrantRecord { grantee: USER.parse().unwrap(), grants: grants.collect() };
        cluster.put_sealed(cluster.keyring.grant_record_key(&record.grantee), &record.to_bytes());
        let permit = cluster.try_permit_for::<ListKeys>(USER, "acme".parse().unwrap()).unwrap();
        let mut sizes = Vec::new();
        let mut names = Vec::new();
        let mut after = None;
        while after.is_some() || sizes.is_empty() {
            let page = list_keys(&cluster.txn_ctx(), &permit, after, limit).unwrap();
            sizes.push(page.keys.len());
            names.extend(page.keys.iter().map(|(key, _)| key.name.key.to_string()));
            after = page.next;
        }
        names.sort();
        (sizes, names)
    }

    #[test]
    fn program_with_few_keys_gets_no_run_of_empty_pages() {
        let mut cluster = TestCluster::new();
        let mut key = key_with_most_versions("k");
        key.primary = 1;
        key.versions.truncate(1);
        for n in 0..RECORDS_READ_MAX + 100 {
            key.name.key = format!("k{n}").parse().unwrap();
            cluster.put_sealed(cluster.keyring.key_record_key(&key.name), &key.to_bytes());
        }
        let (sizes, names) = list_as_user(&mut cluster, &["k7", "absent", "k8", "k9"], 2);
        assert_eq!((sizes, names.join(" ")), (vec![2, 1], "k7 k8 k9".into()));
        let (sizes, names) = list_as_user(&mut cluster, &["k777*", "k419*", "k1"], 100);
        assert_eq!((sizes.len(), names.join(" ")), (2, "k1 k419 k4190 k4191 k4192 k4193 k4194 k4195 k777".into()));
    }
}
