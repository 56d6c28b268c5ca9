//! Creates, lists and deletes credentials, and stores the days on which they were used.

use super::draft::{TxnDraft, build_background_txn};
use super::grants::{has_administer, read_grants_of};
use super::issuers::read_issuers;
use super::names::keep_former_name;
use super::{Decision, TxnContext, TxnMetadata};
use crate::codec::Canonical;
use crate::credential::{
    CREDENTIALS_MAX, Credential, CredentialId, CredentialRecord, CredentialSecret, CredentialUse, Issuers,
    LIFETIME_MS_MAX, LOGIN_LIFETIME_MS, SUBJECT_SLOTS, Subject,
};
use crate::decide::subject;
use crate::drbg::Drbg;
use crate::encrypted_records::EncryptedRecords;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::name::{IdentityKind, Segment};
use crate::policy::{CreateCredential, DeleteCredential, Permit, RoleBinding};
use crate::record::{Collection, RecordView, Table, TenantTag, Version};
use crate::spiffe::{Grantee, SpiffeId};
use crate::txn::{Precondition, Txn};
use std::collections::BTreeMap;

pub(super) const CREDENTIALS: Collection = Collection { table: Table::Credential, tenant: TenantTag([0; 16]) };

pub struct NewCredential {
    pub identity: SpiffeId,
    pub tenant: Option<Segment>,
    pub subject: Option<Subject>,
    /// If None, the credential never expires.
    pub lifetime_ms: Option<u64>,
    /// If None, a login lasts one hour.
    pub login_lifetime_ms: Option<u64>,
}

pub struct CredentialList {
    pub credentials: Vec<(Credential, Option<CredentialUse>)>,
    /// Where the next page begins, if there may be one.
    pub next: Option<[u8; 32]>,
}

pub type CredentialUses = BTreeMap<CredentialId, CredentialUse>;

pub fn read_credential(
    encrypted_records: &EncryptedRecords<'_>,
    view: &dyn RecordView,
    id: &CredentialId,
) -> Result<Option<(CredentialRecord, Version)>, InternalError> {
    encrypted_records.read_and_decrypt(view, &encrypted_records.keyring.credential_record_key(id))
}

/// Creates a credential. The node generates the secret instead of taking it from the request, because custodians and auditors can
/// read a request that waits for approval. The stored outcome contains only the credential's id.
///
/// # Errors
/// `AlreadyExists` if the subject already has a credential with these claims; `FailedPrecondition` for an unknown issuer, or for an
/// identity that needs a certificate; `TooMany`.
pub fn create_credential(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<CreateCredential>,
    new: &NewCredential,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<CredentialId>, Error> {
    txn_ctx.require_feature_level(FeatureLevel::CREDENTIALS)?;
    if new.lifetime_ms.is_some_and(|ms| !(1..=LIFETIME_MS_MAX).contains(&ms)) {
        return Err(InvalidRequest::BadField("lifetime", "must be more than 0 and up to 100 years").into());
    }
    check_login_lifetime(txn_ctx, new)?;
    check_may_hold_credential(txn_ctx, &new.identity)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let has_nested_claims =
        new.subject.is_some() && FeatureLevel::from_view(txn_ctx.view) >= FeatureLevel::NESTED_CLAIMS;
    let id = match &new.subject {
        None => CredentialId(drbg.fresh().into_bytes()),
        Some(subject) => {
            subject.validate()?;
            draft.require_unchanged(&Issuers::record_key());
            let unknown = "there is no issuer with this name: create it with `claviger issuer set`";
            let issuers = read_issuers(&txn_ctx.encrypted_records(), txn_ctx.view)?;
            issuers.find(&subject.issuer).ok_or(InvalidRequest::FailedPrecondition(unknown))?;
            if has_nested_claims {
                find_free_slot(txn_ctx, subject)?
            } else if subject.pointers().next().is_some() {
                return Err(InvalidRequest::NeedsUpgrade.into());
            } else {
                txn_ctx.keyring.credential_id_of_subject(&subject.issuer, &subject.value, 0)
            }
        }
    };

    let record_key = txn_ctx.keyring.credential_record_key(&id);
    if txn_ctx.view.record(&record_key).is_some() {
        return Err(InvalidRequest::AlreadyExists.into());
    }

    draft.add_precondition(Precondition::Members(CREDENTIALS, txn_ctx.view.collection_version(&CREDENTIALS)));
    if txn_ctx.view.scan_collection(&CREDENTIALS, None, CREDENTIALS_MAX).len() >= CREDENTIALS_MAX {
        return Err(InvalidRequest::TooMany(
            "there are too many credentials; the limit of 4,096 includes expired ones, so delete expired credentials first",
        )
        .into());
    }

    let created = txn_ctx.display_time();
    // Prefer the node's clock, because nodes check the expiry against their own clocks. If all clocks jump, cluster time takes a day
    // to follow them.
    let lifetime_start = if txn_ctx.clock_confirmed { txn_ctx.clock } else { created };
    let credential = Credential {
        id,
        identity: new.identity.clone(),
        tenant: new.tenant.clone(),
        subject: new.subject.clone(),
        has_nested_claims,
        expires: new.lifetime_ms.map(|ms| lifetime_start.plus_ms(ms)),
        created_by: permit.caller().identity()?.clone(),
        created,
        login_lifetime_ms: new.login_lifetime_ms,
    };

    let record = CredentialRecord { credential, secret: CredentialSecret::from_fresh(drbg.fresh()) };
    draft.put_sealed(record_key, record.to_plaintext().expose(), drbg);
    Ok(draft.finish_into_decision(metadata, &id.0, id, drbg))
}

/// Validates the login lifetime. Custodians do not see this setting when they approve a credential. That is safe, because a login
/// never outlives its access key.
fn check_login_lifetime(txn_ctx: &TxnContext<'_>, new: &NewCredential) -> Result<(), InvalidRequest> {
    let Some(lifetime_ms) = new.login_lifetime_ms else { return Ok(()) };
    if new.subject.is_some() {
        return Err(InvalidRequest::BadField("the login lifetime", "is only for access keys"));
    }
    if !LOGIN_LIFETIME_MS.contains(&lifetime_ms) {
        return Err(InvalidRequest::BadField("the login lifetime", "must be between one second and 32 days"));
    }
    txn_ctx.require_feature_level(FeatureLevel::LOGIN_LIFETIMES)
}

/// Returns a free id for another credential of this subject. These reads need no preconditions of their own, because the transaction
/// has a precondition on the whole credentials collection.
fn find_free_slot(txn_ctx: &TxnContext<'_>, subject: &Subject) -> Result<CredentialId, Error> {
    let mut free = None;
    for slot in 0..SUBJECT_SLOTS {
        let id = txn_ctx.keyring.credential_id_of_subject(&subject.issuer, &subject.value, slot);
        match read_credential(&txn_ctx.encrypted_records(), txn_ctx.view, &id)? {
            None => free = free.or(Some(id)),
            Some((record, _)) if record.credential.subject.as_ref() == Some(subject) => {
                return Err(InvalidRequest::AlreadyExists.into());
            }
            Some(_) => {}
        }
    }

    Ok(free.ok_or(InvalidRequest::TooMany(
        "this subject has too many credentials; it can have up to 32, so delete one first",
    ))?)
}

/// Fails if the identity must use a certificate. This check only reports the problem early, so it needs no precondition: `authorize`
/// always refuses the tokens of such identities.
fn check_may_hold_credential(txn_ctx: &TxnContext<'_>, id: &SpiffeId) -> Result<(), Error> {
    let Some(identity) = id.as_identity() else { return Ok(()) };
    if identity.kind != IdentityKind::Service {
        return Err(InvalidRequest::BadField(
            "identity",
            "must be a service or a workload: people and nodes need certificates",
        )
        .into());
    }

    let has_cluster_role = txn_ctx.view.record(&RoleBinding::record_key(identity)).is_some();
    if has_cluster_role || has_administer(&read_grants_of(txn_ctx, &Grantee::One(id.clone()))?) {
        let reason =
            "this identity has a cluster role or administers a tenant, so it needs a certificate: use another identity";
        return Err(InvalidRequest::FailedPrecondition(reason).into());
    }
    Ok(())
}

/// # Errors
/// `NotFound`.
pub fn delete_credential(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<DeleteCredential>,
    id: &CredentialId,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let (record, _) =
        read_credential(&txn_ctx.encrypted_records(), txn_ctx.view, id)?.ok_or(InvalidRequest::NotFound)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.delete(txn_ctx.keyring.credential_record_key(id));
    draft.delete(txn_ctx.keyring.credential_use_record_key(id));
    keep_former_name(txn_ctx, &mut draft, subject::for_credential(id), drbg);
    keep_former_name(txn_ctx, &mut draft, record.credential.identity.to_string(), drbg);
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

/// Lists up to `limit` credentials, each with its last use, starting after the cursor `after`.
pub fn list_credentials(
    txn_ctx: &TxnContext<'_>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Result<CredentialList, InternalError> {
    let found = txn_ctx.view.scan_collection(&CREDENTIALS, after, limit);
    let next = found.last().filter(|_| found.len() == limit).map(|(record_key, _)| record_key.tag);

    let mut credentials = Vec::with_capacity(found.len());
    for (record_key, record) in &found {
        let Some(CredentialRecord { credential, .. }) = txn_ctx.decrypt_or_skip(record_key, record)? else { continue };
        let last_use = read_credential_use(txn_ctx, &credential.id)?;
        credentials.push((credential, last_use));
    }
    Ok(CredentialList { credentials, next })
}

fn read_credential_use(txn_ctx: &TxnContext<'_>, id: &CredentialId) -> Result<Option<CredentialUse>, InternalError> {
    let record_key = txn_ctx.keyring.credential_use_record_key(id);
    Ok(txn_ctx.encrypted_records().read_and_decrypt(txn_ctx.view, &record_key)?.map(|(day, _)| day))
}

/// Stores the days on which credentials were last used, and skips deleted credentials. Returns None if all uses are already stored.
pub fn store_credential_uses(
    txn_ctx: &TxnContext<'_>,
    uses: &CredentialUses,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, InternalError> {
    let mut preconditions = Vec::new();
    let mut puts = Vec::new();

    for (id, day) in uses {
        let credential_key = txn_ctx.keyring.credential_record_key(id);
        let use_key = txn_ctx.keyring.credential_use_record_key(id);
        let Some(credential) = txn_ctx.view.record(&credential_key) else { continue };

        if read_credential_use(txn_ctx, id)? < Some(*day) {
            preconditions.push(Precondition::Exact(credential_key, credential.version));
            puts.push(txn_ctx.encrypted_records().seal_into_put(
                use_key,
                txn_ctx.view.version(&use_key),
                &day.to_bytes(),
                drbg,
            ));
        }
    }

    if puts.is_empty() {
        return Ok(None);
    }
    Ok(Some(build_background_txn(txn_ctx, preconditions, puts, Vec::new(), drbg)))
}
