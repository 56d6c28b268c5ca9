//! Lists all names in the records, page by page, so that the tags in audit records can be matched to names. Also preserves names
//! that would otherwise disappear from the records.

use super::TxnContext;
use super::draft::TxnDraft;
use super::tenants::read_tenant_policy;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::credential::{CredentialId, CredentialRecord, Issuers};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::keys::alias::AliasRecord;
use crate::keys::key::{KeyRecord, VERSIONS_MAX};
use crate::name::{AliasName, KeyHash, KeyName, Segment};
use crate::object::{ObjectPath, ObjectRecord};
use crate::policy::{DeniedRecord, GrantRecord, GrantUse, KeyGrant, RoleBinding, UseSet};
use crate::record::{Record, RecordKey, Table};
use crate::spiffe::Grantee;

/// Maximum number of records that one call reads.
const RECORDS_PER_PAGE: usize = 256;
/// Tables whose records contain names, in table order.
const TABLES: [Table; 9] = [
    Table::RoleBinding,
    Table::Denied,
    Table::Key,
    Table::Material,
    Table::Grant,
    Table::FormerName,
    Table::Credential,
    Table::Issuers,
    Table::Alias,
];
const FORMAT: u16 = 1;
/// Maximum length of a former name, in bytes. The longest names are full alias names. Below feature level 8, no name exceeds 255 bytes.
const FORMER_NAME_BYTES_MAX: usize = 384;
/// Maximum number of names that the administrators of one tenant can permanently add to the state.
pub(super) const GRANTED_NAMES_MAX: u32 = 65_536;

pub enum AuditableName {
    Key(KeyName),
    /// A version number above [`VERSIONS_MAX`]. Lower numbers need not be listed, because a search for audit tags always tries them.
    Version(u32),
    Alias(AliasName),
    Object(ObjectPath),
    /// A present or former holder of roles or grants.
    Holder(Grantee),
    /// The keys that a grant covers. These keys need not exist.
    Grant(KeyGrant),
    /// A denied certificate.
    Certificate(KeyHash),
    Credential(CredentialId),
    Issuer(Segment),
}

/// The text of a grantee, of a grant's resource, or of an alias, certificate, credential or issuer, as in [`crate::decide::subject`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerName(pub String);

impl FormerName {
    fn parse(&self) -> Option<AuditableName> {
        let grant = |usage| KeyGrant::parse(&self.0, UseSet::from_uses(&[usage])).ok();
        let certificate = || self.0.strip_prefix("certificate ")?.parse().ok().map(AuditableName::Certificate);
        let resource = grant(GrantUse::Encrypt).or_else(|| grant(GrantUse::UseObjects)).map(AuditableName::Grant);
        let credential = || self.0.strip_prefix("credential ")?.parse().ok().map(AuditableName::Credential);
        let issuer = || self.0.strip_prefix("issuer ")?.parse().ok().map(AuditableName::Issuer);

        resource
            .or_else(certificate)
            .or_else(credential)
            .or_else(issuer)
            .or_else(|| self.0.parse().ok().map(AuditableName::Alias))
            .or_else(|| self.0.parse().ok().map(AuditableName::Holder))
    }
}

impl Canonical for FormerName {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).len_prefixed(self.0.as_bytes());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a former name has an unknown format"));
        }
        Ok(FormerName(r.text(FORMER_NAME_BYTES_MAX)?.to_owned()))
    }
}

/// Preserves a name that this transaction removes, so that audit tags can still be matched to it. Does nothing if the name is already
/// preserved or the feature level is too low.
pub(super) fn keep_former_name(txn_ctx: &TxnContext<'_>, draft: &mut TxnDraft<'_, '_>, text: String, drbg: &mut Drbg) {
    let record_key = txn_ctx.keyring.former_name_record_key(&text);
    if FeatureLevel::from_view(txn_ctx.view) >= FeatureLevel::TEAMS && txn_ctx.view.version(&record_key) == 0 {
        draft.put_sealed(record_key, &FormerName(text).to_bytes(), drbg);
    }
}

/// Stores the names that a tenant's administrator uses for the first time, and counts them against the tenant's limit. Names are
/// counted when a grant is added, because the removal of the grant would be too late. At the limit, the removal would have to fail
/// or drop a name that the audit log needs, and neither is allowed.
pub(super) fn charge_granted_names(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    tenant: &Segment,
    mut names: Vec<String>,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    names.retain(|text| txn_ctx.view.version(&txn_ctx.keyring.former_name_record_key(text)) == 0);
    if names.is_empty() || txn_ctx.require_feature_level(FeatureLevel::TENANT_COUNTS).is_err() {
        return Ok(());
    }

    let mut policy = read_tenant_policy(txn_ctx, tenant)?;
    policy.granted_names += names.len() as u32;
    if policy.granted_names > GRANTED_NAMES_MAX {
        let limit = "this tenant's administrators have used too many different grantees and key names in grants (the \
             limit is 65,536, including former grants); reuse earlier names, or ask a cluster administrator to grant a \
             pattern or a prefix";
        return Err(InvalidRequest::TooMany(limit).into());
    }

    draft.put_sealed(txn_ctx.keyring.tenant_policy_record_key(tenant), &policy.to_bytes(), drbg);
    for text in names {
        keep_former_name(txn_ctx, draft, text, drbg);
    }
    Ok(())
}

pub struct AuditableNameList {
    pub names: Vec<AuditableName>,
    /// Where to continue, if there may be more.
    pub next: Option<RecordKey>,
}

/// The names in the next `RECORDS_PER_PAGE` records after `after`, or from the start.
pub fn list_auditable_names(
    txn_ctx: &TxnContext<'_>,
    after: Option<RecordKey>,
) -> Result<AuditableNameList, InternalError> {
    let after = after.unwrap_or_else(|| table_start_key(TABLES[0]));
    let found = txn_ctx.view.scan_all(Some(&after), RECORDS_PER_PAGE);

    let mut names = Vec::with_capacity(found.len());
    for (record_key, record) in found.iter().take_while(|(record_key, _)| record_key.table == after.table) {
        let collected = collect_names_in_record(&mut names, txn_ctx, record_key, record);
        txn_ctx.skip_if_unreadable(record_key, record, collected)?;
    }

    let last =
        found.last().filter(|(record_key, _)| found.len() == RECORDS_PER_PAGE && record_key.table == after.table);
    let next_table = || TABLES.into_iter().find(|table| *table > after.table).map(table_start_key);
    let next = last.map(|(record_key, _)| *record_key).or_else(next_table);
    Ok(AuditableNameList { names, next })
}

/// Returns the record key at which a scan of `table` starts. Normally this is the all-zero key, which sorts first because no tag is
/// all zeroes. In the material table, the returned key skips all records that do not belong to a managed object.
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
    let records = txn_ctx.encrypted_records();

    match record_key.table {
        Table::Key => {
            let key: KeyRecord = records.decrypt_and_parse(record_key, record)?;
            let high = key.versions.iter().filter(|version| version.number as usize > VERSIONS_MAX);
            names.extend(high.map(|version| AuditableName::Version(version.number)));
            names.push(AuditableName::Key(key.name));
        }
        Table::Material => {
            let object: ObjectRecord = records.decrypt_and_parse(record_key, record)?;
            names.push(AuditableName::Object(object.path));
        }
        Table::Alias => {
            let alias: AliasRecord = records.decrypt_and_parse(record_key, record)?;
            names.push(AuditableName::Alias(alias.name));
        }
        Table::Grant => {
            let GrantRecord { grantee, grants } = records.decrypt_and_parse(record_key, record)?;
            names.push(AuditableName::Holder(grantee));
            names.extend(grants.into_iter().map(AuditableName::Grant));
        }
        Table::RoleBinding => {
            let role_binding = RoleBinding::from_bytes(&record.value).map_err(|_| UNREADABLE)?;
            names.push(AuditableName::Holder(role_binding.identity.into()));
        }
        Table::Denied => {
            let denied = DeniedRecord::from_bytes(&record.value).map_err(|_| UNREADABLE)?;
            names.push(AuditableName::Certificate(denied.key_hash));
            names.push(AuditableName::Holder(denied.denied_by.into()));
        }
        Table::FormerName => {
            let former: FormerName = records.decrypt_and_parse(record_key, record)?;
            names.push(former.parse().ok_or(InternalError("a former name cannot be read"))?);
        }
        Table::Credential => {
            let CredentialRecord { credential, .. } = records.decrypt_and_parse(record_key, record)?;
            names.push(AuditableName::Credential(credential.id));
            names.push(AuditableName::Holder(Grantee::One(credential.identity)));
        }
        Table::Issuers => {
            let Issuers(issuers) = records.decrypt_and_parse(record_key, record)?;
            names.extend(issuers.into_iter().map(|issuer| AuditableName::Issuer(issuer.name)));
        }
        _ => {}
    }
    Ok(())
}
