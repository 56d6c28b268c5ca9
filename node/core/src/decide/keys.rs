//! Operations on keys: create, rotate, enable, disable, update, list.

use super::draft::Draft;
use super::{Decision, PAGE_BYTES_MAX, TxnContext, TxnMetadata};
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::key::{Algorithm, KeyRecord, KeyState, KeyVersion, LABELS_MAX, Labels, VERSIONS_MAX};
use crate::keyring::Keyring;
use crate::material::{Material, MaterialContext, Origin, Usage, WrappingKeys};
use crate::mutation;
use crate::name::{KeyId, KeyName, MaterialId};
use crate::policy::{Action, CreateKey, DisableKey, EnableKey, ListKeys, Permit, RotateKey, UpdateKey};
use crate::record::{Collection, Record, RecordKey, Table, Version};
use crate::sealed_records::SealedRecords;

/// The name of the key is in the permit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateKeyRequest {
    pub algorithm: Algorithm,
    /// At most [`LABELS_MAX`].
    pub labels: Labels,
}

/// At least one of `labels` and `min_decrypt` must be set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpdateKeyRequest {
    /// Replaces all labels.
    pub labels: Option<Labels>,
    /// The lowest version that still decrypts.
    pub min_decrypt: Option<u32>,
    /// Refuses unless the key's record has this version.
    pub expected: Option<Version>,
}

/// Creates a key with its first version.
///
/// # Errors
/// `AlreadyExists`, `TooManyInRequest`; `SharesUnproven` until all custodians have verified their shares.
pub fn create_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<CreateKey>,
    req: CreateKeyRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    bounded(&req.labels)?;
    if txn_ctx.view.record(&txn_ctx.keyring.key_record(permit.key())).is_some() {
        return Err(InvalidRequest::AlreadyExists.into());
    }
    txn_ctx.accepts_keys()?;
    let mut key = KeyRecord {
        id: KeyId(drbg.fresh().spend()),
        name: permit.key().clone(),
        algorithm: req.algorithm,
        state: KeyState::Enabled,
        primary: 1,
        min_decrypt: 1,
        versions: Vec::with_capacity(1),
        labels: req.labels,
        created: txn_ctx.date(),
        updated: txn_ctx.date(),
    };
    let mut draft = Draft::by(txn_ctx, &permit);
    add_version(txn_ctx, &mut draft, &mut key, 1, drbg);
    Ok(written(draft, txn_ctx, key, metadata, drbg))
}

/// Adds a version, which becomes the primary one. Older versions still decrypt.
///
/// # Errors
/// `NotFound`, `Disabled`, `TooMany`.
pub fn rotate_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RotateKey>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let (mut key, _) = present(txn_ctx, &permit)?;
    let last = key.encrypting()?.number.max(key.versions.last().map_or(0, |v| v.number));
    if key.versions.len() >= VERSIONS_MAX {
        return Err(InvalidRequest::TooMany(VERSIONS).into());
    }
    let mut draft = Draft::by(txn_ctx, &permit);
    let used = key.versions.len() > 2 && mutation!(VersionReused);
    let number = if used { last } else { last + 1 };
    add_version(txn_ctx, &mut draft, &mut key, number, drbg);
    Ok(written(draft, txn_ctx, key, metadata, drbg))
}

/// # Errors
/// `NotFound`.
pub fn enable_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<EnableKey>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    turn_to(KeyState::Enabled, txn_ctx, &permit, metadata, drbg)
}

/// # Errors
/// `NotFound`.
pub fn disable_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<DisableKey>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    turn_to(KeyState::Disabled, txn_ctx, &permit, metadata, drbg)
}

/// # Errors
/// `NotFound`, `Stale`, `BadVersion`, `TooManyInRequest`; `BadRequest` if nothing would change.
pub fn update_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<UpdateKey>,
    req: UpdateKeyRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let (mut key, version) = present(txn_ctx, &permit)?;
    if req.expected.is_some_and(|expected| expected != version) {
        return Err(InvalidRequest::Stale.into());
    }
    if req.labels.is_none() && req.min_decrypt.is_none() {
        return Err(InvalidRequest::BadRequest("labels or a lowest version").into());
    }
    if let Some(labels) = req.labels {
        bounded(&labels)?;
        key.labels = labels;
    }
    if let Some(lowest) = req.min_decrypt {
        if !(1..=key.primary).contains(&lowest) {
            return Err(InvalidRequest::BadVersion.into());
        }
        key.min_decrypt = lowest;
    }
    Ok(written(Draft::by(txn_ctx, &permit), txn_ctx, key, metadata, drbg))
}

/// The key with the version of its record.
pub fn read_key(txn_ctx: &TxnContext<'_>, name: &KeyName) -> Result<Option<(KeyRecord, Version)>, InternalError> {
    match txn_ctx.sealed_records().read::<KeyRecord>(txn_ctx.view, &txn_ctx.keyring.key_record(name))? {
        Some((key, _)) if key.name != *name => Err(MISPLACED),
        found => Ok(found),
    }
}

/// One page of a tenant's keys. Their order has no meaning: it follows the record tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyList {
    /// Keys that the caller may see, each with the version of its record.
    pub keys: Vec<(KeyRecord, Version)>,
    /// Where the next page begins, if there may be one.
    pub next: Option<[u8; 32]>,
}

/// Keys of the permit's tenant, after the page that ended at `after`. Reads at most `limit` records, or as many as fit
/// into an answer, and leaves out keys that the caller may not see. So a page may be empty although more pages follow.
///
/// # Errors
/// `BadRequest` if `after` is from another list.
pub fn list_keys(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<ListKeys>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Result<KeyList, Error> {
    let tenant = Collection { table: Table::Key, tenant: txn_ctx.keyring.tenant_tag(permit.on()) };
    let place = |tag| RecordKey { table: tenant.table, tenant: tenant.tenant, tag };
    // Keys are never deleted, so the record at `after` must exist.
    if after.is_some_and(|tag| txn_ctx.view.record(&place(tag)).is_none()) {
        return Err(InvalidRequest::BadRequest("the page token of a page before, of the same tenant").into());
    }
    let found = txn_ctx.view.members(&tenant, after, limit);
    let (mut keys, mut bytes) = (Vec::with_capacity(found.len()), 0);
    for (n, (place, record)) in found.iter().enumerate() {
        let key: KeyRecord = txn_ctx.sealed_records().value(place, record)?;
        if txn_ctx.keyring.key_record(&key.name) != *place {
            return Err(MISPLACED.into());
        }
        if permit.sees(&key.name) {
            keys.push((key, record.version));
            bytes += record.value.len();
        }
        if n + 1 == limit || bytes >= PAGE_BYTES_MAX {
            return Ok(KeyList { keys, next: Some(place.tag) });
        }
    }
    Ok(KeyList { keys, next: None })
}

/// The material of one version, whatever the key's state: call [`KeyRecord::encrypting`] or [`KeyRecord::decrypting`]
/// first.
pub fn read_material(txn_ctx: &TxnContext<'_>, key: &KeyRecord, number: u32) -> Result<Material, InternalError> {
    open_material(txn_ctx.sealed_records(), txn_ctx.wrapping_keys, key, number, |place| txn_ctx.view.record(place))
}

/// As [`read_material`], for records that are not in a view.
pub(crate) fn open_material(
    sealed_records: SealedRecords<'_>,
    wrapping_keys: &WrappingKeys,
    key: &KeyRecord,
    number: u32,
    record: impl FnOnce(&RecordKey) -> Option<Record>,
) -> Result<Material, InternalError> {
    let version = key.version(number).ok_or(InternalError("material was asked of a version that the key has not"))?;
    let place = sealed_records.keyring.material_record(&key.id, version.number, &version.material);
    let record = record(&place).ok_or(InternalError("the material of a key's version is missing"))?;
    let sealed = sealed_records.open(&place, &record)?;
    let context = material_context(sealed_records.keyring, key, version);
    wrapping_keys
        .open_material(&context, sealed.expose())
        .ok_or(InternalError("the material of a key's version does not open"))
}

pub(super) const VERSIONS: &str = "versions of this key: 4,096 at most; make another key, and re-encrypt with it";

const MISPLACED: InternalError = InternalError("a key record stands in another's place");

fn turn_to<A: Action<On = KeyName>>(
    state: KeyState,
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<A>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let (mut key, _) = present(txn_ctx, permit)?;
    key.state = state;
    Ok(written(Draft::by(txn_ctx, permit), txn_ctx, key, metadata, drbg))
}

fn present<A: Action<On = KeyName>>(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<A>,
) -> Result<(KeyRecord, Version), Error> {
    Ok(read_key(txn_ctx, permit.key())?.ok_or(InvalidRequest::NotFound)?)
}

fn bounded(labels: &Labels) -> Result<(), InvalidRequest> {
    if labels.len() > LABELS_MAX { Err(InvalidRequest::TooManyInRequest("labels")) } else { Ok(()) }
}

/// Generates material for version `number`, which becomes the primary one. Relies on the wrapping keys that encrypt it.
fn add_version(txn_ctx: &TxnContext<'_>, draft: &mut Draft<'_, '_>, key: &mut KeyRecord, number: u32, drbg: &mut Drbg) {
    let version = KeyVersion { number, material: MaterialId(drbg.fresh().spend()), created: txn_ctx.date() };
    let material = Material::generate(material_context(txn_ctx.keyring, key, &version), drbg.fresh());
    let sealed = txn_ctx.wrapping_keys.seal_material(&material, drbg.fresh());
    draft.rely(&txn_ctx.keyring.buckets_record());
    draft.put_sealed(txn_ctx.keyring.material_record(&key.id, number, &version.material), &sealed, drbg);
    key.primary = number;
    key.versions.push(version);
}

fn material_context(keyring: &Keyring, key: &KeyRecord, version: &KeyVersion) -> MaterialContext {
    MaterialContext {
        tenant: keyring.tenant_tag(&key.name.tenant),
        key: key.id,
        version: version.number,
        material: version.material,
        algorithm: key.algorithm,
        usage: Usage::ENCRYPT_DECRYPT,
        exportable: false,
        origin: Origin::Generated,
    }
}

/// Writes the changed key, and finishes the transaction.
fn written(
    mut draft: Draft<'_, '_>,
    txn_ctx: &TxnContext<'_>,
    mut key: KeyRecord,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Decision<KeyRecord> {
    key.updated = txn_ctx.date();
    let bytes = key.to_bytes();
    draft.put_sealed(txn_ctx.keyring.key_record(&key.name), &bytes, drbg);
    draft.finish(metadata, &bytes, key, drbg)
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{ADMIN, TestCluster, name};
    use super::*;
    use crate::time::UnixMs;

    /// A key with the longest possible record, apart from labels.
    fn longest(key: &str) -> KeyRecord {
        let version = |n: usize| KeyVersion { number: n as u32, material: MaterialId([0; 8]), created: UnixMs(1) };
        KeyRecord {
            id: KeyId([0; 16]),
            name: name(key),
            algorithm: Algorithm::Aes256Gcm,
            state: KeyState::Enabled,
            primary: VERSIONS_MAX as u32,
            min_decrypt: 1,
            versions: (1..=VERSIONS_MAX).map(version).collect(),
            labels: Labels::new(),
            created: UnixMs(1),
            updated: UnixMs(1),
        }
    }

    #[test]
    fn a_page_of_long_keys_ends_before_an_answer_is_too_long() {
        let mut cluster = TestCluster::founded();
        let keys: Vec<_> = (0..20).map(|n| longest(&format!("k{n}"))).collect();
        for key in &keys {
            cluster.plant(cluster.keyring.key_record(&key.name), &key.to_bytes());
        }
        let permit = cluster.judged::<ListKeys>(ADMIN, "acme".parse().unwrap()).unwrap();
        let (mut seen, mut after) = (Vec::new(), None);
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
    fn refuses_the_end_of_a_page_of_another_tenant() {
        let mut cluster = TestCluster::founded();
        let key = longest("k");
        let place = cluster.keyring.key_record(&key.name);
        cluster.plant(place, &key.to_bytes());
        let list = |tenant: &str| {
            let permit = cluster.judged::<ListKeys>(ADMIN, tenant.parse().unwrap()).unwrap();
            list_keys(&cluster.txn_ctx(), &permit, Some(place.tag), 256).map(|page| page.keys.len())
        };
        assert_eq!(list("acme"), Ok(0));
        assert!(matches!(list("other"), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
    }
}
