//! Creates, lists, reads and changes keys.

use super::cut_off_learners::UnconfirmedLearners;
use crate::service::change::OptionalIdempotencyKey;
use crate::service::hsm::versions::PendingChange;
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::algorithm::Purpose;
use claviger_core::crypto::hsm_key::HsmKey;
use claviger_core::decide::{
    self, CreateKeyRequest, Decision, KeyOptions, NEEDS_HSM_KEY, NEEDS_RSA_KEY, TxnContext, TxnMetadata,
    UpdateKeyRequest, subject,
};
use claviger_core::drbg::Drbg;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::annotations::{AnnotationChange, KeyAnnotations};
use claviger_core::keys::key::{Algorithm, KEY_SIZE_LABEL, KeyRecord, Labels, LastUse, MIN_ENCRYPTION_LABEL};
use claviger_core::keys::material::Origin;
use claviger_core::keys::rules::PERIOD_MS_MAX;
use claviger_core::name::{KeyName, Revision, Segment};
use claviger_core::policy::action::{
    CreateKey, DisableKey, EnableKey, Encrypt, GetKey, ListKeys, PrepareKeyVersion, UpdateKey,
};
use claviger_core::policy::{Action, Caller, Operation, Permit};
use std::collections::BTreeMap;

/// If this label has the value `true`, Transit encrypts with the key only if the request has a context. Do not rename it: stored keys use
/// this name.
pub const DERIVED_LABEL: &str = "transit-derived";

/// A key, and the revision at which it was written.
pub type KeyWithRevision = (KeyRecord, Revision);

pub struct CreateKeyParams {
    pub name: KeyName,
    pub algorithm: Algorithm,
    pub labels: Labels,
    pub options: KeyOptions,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct UpdateKeyParams {
    pub name: KeyName,
    pub change: UpdateKeyRequest,
    pub idempotency_key: OptionalIdempotencyKey,
}

/// A change that needs only the key's name.
pub struct KeyRequest {
    pub name: KeyName,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct ListKeysParams {
    pub tenant: Segment,
    pub limit: usize,
    /// The end of the previous page.
    pub after: Option<[u8; 32]>,
    pub read: ReadOptions,
}

/// A key, with what is stored about it outside its own record.
pub struct KeyDetails {
    pub key: KeyRecord,
    /// The revision at which the key was written.
    pub key_revision: Revision,
    /// The revision that the answer reflects.
    pub revision: Revision,
    pub last_use: LastUse,
    pub annotations: KeyAnnotations,
    /// The HSM reference of each attached version that is not destroyed, keyed by version number.
    pub attached: BTreeMap<u32, HsmKey>,
}

pub struct KeyPage {
    /// Ordered by the keys' tags.
    pub keys: Vec<KeyWithRevision>,
    /// Where the next page begins, if there is one.
    pub next: Option<[u8; 32]>,
    /// Keys that are left out, because their records cannot be read.
    pub unreadable: u32,
    pub waiting_rotations: Vec<KeyName>,
    /// Has entries only for keys whose older versions can sign.
    pub last_uses: BTreeMap<KeyName, LastUse>,
    /// The revision that this page reflects.
    pub revision: Revision,
}

impl Service {
    pub async fn create_key(&self, ctx: &RequestContext, req: CreateKeyParams) -> Result<KeyWithRevision, Error> {
        self.commit_new_key(ctx, req, decide::create_key).await
    }

    pub async fn create_annotated_key(
        &self,
        ctx: &RequestContext,
        req: CreateKeyParams,
        annotations: AnnotationChange,
    ) -> Result<KeyWithRevision, Error> {
        self.commit_new_key(ctx, req, |txn_ctx, permit, req, metadata, drbg| {
            decide::create_annotated_key(txn_ctx, permit, req, &annotations, metadata, drbg)
        })
        .await
    }

    async fn commit_new_key<A: Action<On = KeyName>>(
        &self,
        ctx: &RequestContext,
        CreateKeyParams { name, algorithm, labels, options, idempotency_key }: CreateKeyParams,
        decide: impl Fn(
            &TxnContext<'_>,
            Permit<A>,
            CreateKeyRequest,
            TxnMetadata,
            &mut Drbg,
        ) -> Result<Decision<KeyRecord>, Error>,
    ) -> Result<KeyWithRevision, Error> {
        ctx.set_audited_key(&name);
        self.check_rotation_and_destroy_periods(options.rotation_period_ms, options.destroy_wait_ms)?;

        self.commit_new_key_version(ctx, name, Some(algorithm), idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide(txn_ctx, permit, CreateKeyRequest { algorithm, labels: labels.clone(), options }, metadata, drbg)
        })
        .await
    }

    pub async fn update_key_annotations(
        &self,
        ctx: &RequestContext,
        req: KeyRequest,
        change: AnnotationChange,
    ) -> Result<Revision, Error> {
        ctx.set_audited_key(&req.name);

        let commit = self.commit_change(ctx, req.name, req.idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide::update_annotations(txn_ctx, permit, &change, metadata, drbg)
        });
        commit.await.map(|((), revision)| revision)
    }

    pub async fn update_key(&self, ctx: &RequestContext, req: UpdateKeyParams) -> Result<KeyWithRevision, Error> {
        ctx.set_audited_key(&req.name);
        ctx.set_audit_details(subject::for_key_update(&req.change));
        self.check_rotation_and_destroy_periods(req.change.rotation_period_ms, None)?;

        let learners = match req.change.min_decrypt {
            Some(_) => self.find_unconfirmed_learners::<UpdateKey>(ctx, &req.name).await?,
            None => UnconfirmedLearners::default(),
        };

        self.commit_change::<UpdateKey, _>(ctx, req.name, req.idempotency_key, |txn_ctx, permit, metadata, drbg| {
            if let Some(lowest) = req.change.min_decrypt
                && decide::read_key(txn_ctx, permit.key_name())?.is_some_and(|(key, _)| lowest > key.min_decrypt)
            {
                learners.check_change(txn_ctx, permit.key_name(), |number| number < lowest)?;
            }
            if let Some(labels) = &req.change.labels {
                check_keeps_transit_labels(txn_ctx, permit.key_name(), labels)?;
            }
            decide::update_key(txn_ctx, permit, req.change.clone(), metadata, drbg)
        })
        .await
    }

    pub async fn enable_key(&self, ctx: &RequestContext, req: KeyRequest) -> Result<KeyWithRevision, Error> {
        ctx.set_audited_key(&req.name);
        self.commit_change::<EnableKey, _>(ctx, req.name, req.idempotency_key, decide::enable_key).await
    }

    /// Disables a key on every node.
    pub async fn disable_key(&self, ctx: &RequestContext, req: KeyRequest) -> Result<KeyWithRevision, Error> {
        ctx.set_audited_key(&req.name);
        self.commit_change::<DisableKey, _>(ctx, req.name, req.idempotency_key, decide::disable_key).await
    }

    /// Adds the next version to a signing key or a key in an HSM, without making it the primary one.
    pub async fn prepare_key_version(&self, ctx: &RequestContext, req: KeyRequest) -> Result<KeyWithRevision, Error> {
        ctx.set_audited_key(&req.name);
        self.commit_new_key_version::<PrepareKeyVersion>(
            ctx,
            req.name,
            None,
            req.idempotency_key,
            decide::prepare_next_signing_key_version,
        )
        .await
    }

    /// Commits a change that generates a key version. An RSA key, or a key in the HSM, is generated only once the change has
    /// passed all other checks. `algorithm` is set for a new key.
    pub(super) async fn commit_new_key_version<A: Action<On = KeyName>>(
        &self,
        ctx: &RequestContext,
        name: KeyName,
        algorithm: Option<Algorithm>,
        idempotency_key: OptionalIdempotencyKey,
        decide: impl Fn(&TxnContext<'_>, Permit<A>, TxnMetadata, &mut Drbg) -> Result<Decision<KeyRecord>, Error>,
    ) -> Result<KeyWithRevision, Error> {
        let needs_hsm = match self.commit_change(ctx, name.clone(), idempotency_key.clone(), &decide).await {
            Err(error) if error == NEEDS_RSA_KEY || error == NEEDS_HSM_KEY => error == NEEDS_HSM_KEY,
            result => return result,
        };

        let existing = self.inspect_local_records(|txn_ctx| Ok(decide::read_key(txn_ctx, &name)?))?;
        let algorithm = algorithm.or(existing.map(|(key, _)| key.algorithm)).ok_or(InvalidRequest::NotFound)?;

        if needs_hsm {
            let change = PendingChange { ctx, name, idempotency_key, decide };
            let commit = async {
                let result = match A::OPERATION {
                    Operation::RotateKey | Operation::ForceRotateKey => {
                        self.test_hsm_version_and_commit(&change, |key| decide::next_hsm_version(key).ok()).await
                    }
                    _ => self.generate_hsm_key_and_commit(&change, algorithm).await,
                };
                self.prefer_earlier_result(&change, result).await
            };
            // Boxed, so that the futures of other changes stay small.
            return Box::pin(commit).await;
        }

        let key = self.workers.generate_rsa(&name.tenant, algorithm, ctx.time_left()).await?;
        self.commit_change(ctx, name, idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide(&TxnContext { rsa_key: Some(&key), ..*txn_ctx }, permit, metadata, drbg)
        })
        .await
    }

    /// Checks that both periods are within their limits. A rotation period may also be 0.
    pub(in crate::service) fn check_rotation_and_destroy_periods(
        &self,
        rotation_ms: Option<u64>,
        destroy_wait_ms: Option<u64>,
    ) -> Result<(), InvalidRequest> {
        self.check_period("rotation_period", rotation_ms.filter(|ms| *ms > 0))?;
        self.check_period("destroy_scheduled_duration", destroy_wait_ms)
    }

    pub(super) fn check_period(&self, field: &'static str, ms: Option<u64>) -> Result<(), InvalidRequest> {
        let allowed = self.config.period_min.as_millis() as u64..=PERIOD_MS_MAX;
        if ms.is_some_and(|ms| !allowed.contains(&ms)) {
            return Err(InvalidRequest::BadField(field, "must be between 24 hours and 100 years"));
        }
        Ok(())
    }

    pub async fn get_key(&self, ctx: &RequestContext, name: KeyName, read: ReadOptions) -> Result<KeyDetails, Error> {
        ctx.set_audited_key(&name);

        let read_view = ctx.await_read_view(read).await?;
        let permit = self.authorize::<GetKey>(ctx.caller()?, name, &read_view)?;
        ctx.bind_answer_to_read_view(&read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        let (key, record_version) = decide::read_key(&txn_ctx, permit.key_name())?.ok_or(InvalidRequest::NotFound)?;
        let last_use = decide::read_last_use(&txn_ctx, permit.key_name())?;
        let mut annotations = decide::read_annotations(&txn_ctx, permit.key_name())?;
        if key.is_destroyed() {
            annotations.aliases.clear();
        }

        let mut attached = BTreeMap::new();
        for version in &key.versions {
            if version.origin == Origin::AttachedInHsm && !version.state.is_destroyed() {
                attached.insert(version.number, decide::read_hsm_key(&txn_ctx, &key, version.number)?);
            }
        }

        let key_revision = Revision(record_version);
        Ok(KeyDetails { key, key_revision, revision: read_view.revision(), last_use, annotations, attached })
    }

    /// Returns the key's algorithm, which never changes. Returns None if the key is absent or hidden from the caller; a call that uses
    /// the key is refused anyway in that case.
    pub async fn key_algorithm(&self, ctx: &RequestContext, name: &KeyName) -> Result<Option<Algorithm>, Error> {
        self.inspect_key(ctx, name, |key| key.algorithm).await
    }

    /// Returns true if this node has no such key, and the caller may create it and encrypt with it. Only a hint: it authorizes nothing.
    pub fn may_create_missing_key(&self, caller: &Caller, name: &KeyName) -> bool {
        let Ok(opened) = self.seal.unsealed_keys() else { return false };
        let view = self.ledger.view();
        let Ok(rights) = self.authorizer.rights_of(caller, &view, Some(&*opened)) else { return false };

        rights.authorize::<CreateKey>(name.clone()).is_ok()
            && rights.authorize::<Encrypt>(name.clone()).is_ok()
            && self.inspect_key_locally(caller, name, |_| ()) == Err(InvalidRequest::NotFound.into())
    }

    /// Returns true if this node has a key of this name that is imported or has Vault's format, and the caller may see it. Only a hint:
    /// it authorizes nothing.
    pub fn has_imported_key(&self, caller: &Caller, name: &KeyName) -> bool {
        self.inspect_key_locally(caller, name, |key| key.is_imported() || key.algorithm.is_transit()) == Ok(true)
    }

    /// Returns None if the key is absent or hidden from the caller. This function authorizes nothing, so it skips the read index if this
    /// node's local records have the key.
    pub async fn inspect_key<T>(
        &self,
        ctx: &RequestContext,
        name: &KeyName,
        read: impl Fn(&KeyRecord) -> T,
    ) -> Result<Option<T>, Error> {
        if let Ok(found) = self.inspect_key_locally(ctx.caller()?, name, &read) {
            return Ok(Some(found));
        }

        ctx.await_freshness(ReadOptions::default()).await.inspect_err(|_| ctx.set_audited_key(name))?;
        match self.inspect_key_locally(ctx.caller()?, name, &read) {
            Err(Error::Denied | Error::InvalidRequest(InvalidRequest::NotFound)) => Ok(None),
            found => found.map(Some),
        }
    }

    fn inspect_key_locally<T>(
        &self,
        caller: &Caller,
        name: &KeyName,
        read: impl FnOnce(&KeyRecord) -> T,
    ) -> Result<T, Error> {
        let opened = self.seal.unsealed_keys()?;
        let view = self.ledger.view();
        let permit = self.authorizer.authorize::<GetKey>(caller, name.clone(), &view, Some(&*opened))?;
        opened.key_cache.inspect_key(&opened, &view, permit, read)
    }

    pub async fn list_keys(&self, ctx: &RequestContext, req: ListKeysParams) -> Result<KeyPage, Error> {
        ctx.set_audit_subject(subject::for_tenant_keys(&req.tenant));

        // A later page needs a current read view: an older one may lack the key that the page token names.
        let allow_stale_ms = if req.after.is_some() { 0 } else { req.read.allow_stale_ms };
        let (_admission, read_view) =
            self.admit_long_call_with_read_view(ctx, ReadOptions { allow_stale_ms, ..req.read }).await?;
        let permit = self.authorize::<ListKeys>(ctx.caller()?, req.tenant, &read_view)?;
        ctx.bind_answer_to_read_view(&read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        let list = decide::list_keys(&txn_ctx, &permit, req.after, req.limit)?;

        // When a signing key's next version is already published, no record says that its rotation is waiting. The rotation simply stays
        // due. So also look for keys whose rotation is due but waits for a backup.
        let is_held_back = |key: &KeyRecord| {
            key.is_rotation_due(txn_ctx.now)
                && decide::check_next_version_is_safe(&txn_ctx, key) == Err(decide::WAITS_FOR_BACKUP)
        };
        let waiting =
            list.keys.iter().filter(|(key, _)| decide::has_waiting_rotation(&txn_ctx, key) || is_held_back(key));
        let waiting_rotations = waiting.map(|(key, _)| key.name.clone()).collect();

        // An unreadable last-use record must not make the listing fail.
        let read_last_use =
            |key: &KeyRecord| Some((key.name.clone(), decide::read_last_use(&txn_ctx, &key.name).ok()?));
        let has_old_signer = |key: &&KeyRecord| key.primary > 1 && key.algorithm.check_purpose(Purpose::Sign).is_ok();
        let last_uses = list.keys.iter().map(|(key, _)| key).filter(has_old_signer).filter_map(read_last_use).collect();

        Ok(KeyPage {
            keys: list.keys.into_iter().map(|(key, version)| (key, Revision(version))).collect(),
            next: list.next,
            unreadable: list.unreadable,
            waiting_rotations,
            last_uses,
            revision: read_view.revision(),
        })
    }
}

/// Refuses new labels that would drop a label that changes the key's behavior. New labels replace all old labels, so setting an unrelated
/// label could otherwise remove such a label by accident.
fn check_keeps_transit_labels(txn_ctx: &TxnContext<'_>, name: &KeyName, new: &Labels) -> Result<(), Error> {
    let Some((key, _)) = decide::read_key(txn_ctx, name)? else { return Ok(()) };
    let dropped_value = |label: &str| {
        let is_kept = new.keys().any(|name| name.as_str() == label);
        key.labels.iter().find(|(name, _)| name.as_str() == label && !is_kept).map(|(_, value)| value.as_str())
    };

    let is_needed = |label| dropped_value(label).is_some_and(|value| value != "0");
    let reason = if dropped_value(DERIVED_LABEL) == Some("true") {
        "must include transit-derived=true, or transit-derived=false to let Transit encrypt without a context"
    } else if key.algorithm.is_transit() && [MIN_ENCRYPTION_LABEL, KEY_SIZE_LABEL].into_iter().any(is_needed) {
        "must include the key's labels that start with transit-; `claviger key get` shows them"
    } else {
        return Ok(());
    };
    Err(InvalidRequest::BadField("labels", reason).into())
}
