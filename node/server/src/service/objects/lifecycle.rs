//! Creates, changes, finds and uses managed objects. Each call also returns the revision of its answer.

use crate::service::change::ReplayableResult;
use crate::service::request::stale_reads::ReadAttempts;
use crate::service::{OptionalIdempotencyKey, ReadOptions, ReadView, RequestContext, Service};
use claviger_core::codec::Canonical;
use claviger_core::crypto::raw::{self, CipherInput, MacInput, RawCiphertext};
use claviger_core::crypto::sha256_of_secret;
use claviger_core::decide::{
    self, Decision, NewObject, ObjectList, ObjectQuery, RestorableObjectList, TxnContext, TxnMetadata, subject,
};
use claviger_core::drbg::Drbg;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{Digest, ObjectId, Revision, Segment};
use claviger_core::object::{ObjectKind, ObjectMetadata, ObjectPath, ObjectRecord, ObjectState};
use claviger_core::policy::action::{DecryptRaw, EncryptRaw, ExportObject, GetObject, MacRaw};
use claviger_core::policy::{Action, Permit};
use claviger_core::secret::SecretBytes;
use claviger_env::{entropy, runtime};

const SEARCH_PAGE_OBJECTS: usize = 256;
/// A search that is not by name reads this many pages at most: about 100,000 objects.
const SEARCH_PAGES_MAX: usize = 400;

pub(in crate::service) type ResultWithRevision<T> = Result<(T, Revision), Error>;

pub struct NewObjectRequest {
    pub tenant: Segment,
    pub new: NewObject,
    pub idempotency_key: OptionalIdempotencyKey,
}

impl ReplayableResult for ObjectRecord {
    fn from_stored_bytes(stored: &[u8]) -> Option<ObjectRecord> {
        ObjectRecord::from_bytes(stored).ok()
    }
}

impl Service {
    /// Chooses the tenant for a protocol that has no tenants. If the caller has rights to objects in only one tenant, chooses that
    /// tenant. If there are several, `named` selects one. If `named` matches no tenant, it is ignored, because many clients always have
    /// to send a name. This function authorizes nothing, so it skips the read index if this node's local records give an answer.
    pub async fn choose_object_tenant(&self, ctx: &RequestContext, named: Option<&str>) -> Result<Segment, Error> {
        self.check_seal_state_permits_operation(ctx.operation())?;

        match self.choose_object_tenant_locally(ctx, named) {
            Ok(tenant) if named.is_none_or(|named| named == tenant.as_str()) => Ok(tenant),
            _ => {
                ctx.await_freshness(ReadOptions::default()).await?;
                self.choose_object_tenant_locally(ctx, named)
            }
        }
    }

    /// Returns the path of object `id` in the tenant that [`Service::choose_object_tenant`] chooses. If the request allows stale reads
    /// and the local records have the object in the chosen tenant, no read index is needed, even if `named` matches no tenant.
    pub async fn choose_object_path(
        &self,
        ctx: &RequestContext,
        named: Option<&str>,
        id: ObjectId,
    ) -> Result<ObjectPath, Error> {
        if ctx.allow_stale_ms == 0 {
            return Ok(ObjectPath { tenant: self.choose_object_tenant(ctx, named).await?, id });
        }

        if let Ok(tenant) = self.choose_object_tenant_locally(ctx, named) {
            let path = ObjectPath { tenant, id };
            if self.has_object_locally(&path) {
                return Ok(path);
            }
        }

        // The caller's rights may have moved to another tenant.
        ctx.await_freshness(ReadOptions::default()).await?;
        Ok(ObjectPath { tenant: self.choose_object_tenant_locally(ctx, named)?, id })
    }

    fn choose_object_tenant_locally(&self, ctx: &RequestContext, named: Option<&str>) -> Result<Segment, Error> {
        let view = self.ledger.view();
        let opened = self.seal.unsealed_keys()?;
        let own = self.authorizer.rights_of(ctx.caller()?, &view, Some(&*opened))?.tenants_with_object_rights();

        let named = named.and_then(|named| named.parse::<Segment>().ok());
        let exists = |tenant| decide::tenant_exists(&opened.txn_ctx(&view, self.env.clock.now()), tenant);
        let unmet = |reason| Err(InvalidRequest::FailedPrecondition(reason).into());
        match (&own[..], &named) {
            ([], _) => Err(Error::Denied),
            (_, Some(named)) if own.contains(named) => Ok(named.clone()),
            (_, Some(named)) if exists(named) => {
                ctx.set_audit_subject(subject::for_tenant_objects(named));
                unmet(
                    "the user name selects a tenant in which you have no rights to objects: send your own tenant's name",
                )
            }
            ([only], _) => Ok(only.clone()),
            _ => unmet("you have rights to objects in several tenants: send one tenant's name as the user name"),
        }
    }

    fn has_object_locally(&self, path: &ObjectPath) -> bool {
        let Ok(opened) = self.seal.unsealed_keys() else { return false };
        let view = self.ledger.view();
        matches!(decide::read_live_or_destroyed_object(&opened.txn_ctx(&view, self.env.clock.now()), path), Ok(Some(_)))
    }

    pub async fn create_object(&self, ctx: &RequestContext, req: NewObjectRequest) -> ResultWithRevision<ObjectRecord> {
        let id = self.draw_object_id_and_set_audit_subject(ctx, &req.tenant);
        let created =
            self.commit_new_object(ctx, &req.tenant, req.idempotency_key, |txn_ctx, permit, metadata, drbg| {
                decide::generate_symmetric_key_object(txn_ctx, permit, id, &req.new, metadata, drbg)
            });
        correct_audit_subject_after_creation(ctx, &req.tenant, created.await)
    }

    pub async fn register_object(
        &self,
        ctx: &RequestContext,
        req: NewObjectRequest,
        material: SecretBytes,
    ) -> ResultWithRevision<ObjectRecord> {
        let id = self.draw_object_id_and_set_audit_subject(ctx, &req.tenant);
        let registered =
            self.commit_new_object(ctx, &req.tenant, req.idempotency_key, |txn_ctx, permit, metadata, drbg| {
                decide::store_object_with_given_material(txn_ctx, permit, id, &req.new, &material, metadata, drbg)
            });
        correct_audit_subject_after_creation(ctx, &req.tenant, registered.await)
    }

    /// Commits a new object; every call that creates an object uses this function. A repeated request gets the object that it created
    /// earlier, even while the backups or the second region are behind.
    pub(super) async fn commit_new_object<A: Action<On = Segment>>(
        &self,
        ctx: &RequestContext,
        tenant: &Segment,
        idempotency_key: OptionalIdempotencyKey,
        decide: impl Fn(&TxnContext<'_>, Permit<A>, TxnMetadata, &mut Drbg) -> Result<Decision<ObjectRecord>, Error>,
    ) -> ResultWithRevision<ObjectRecord> {
        let decide_unless_behind = |txn_ctx: &TxnContext<'_>, permit, metadata, drbg: &mut Drbg| {
            let decision = decide(txn_ctx, permit, metadata, drbg)?;
            let is_public = matches!(decision.outcome.spec.kind, ObjectKind::Certificate | ObjectKind::PublicKey);

            match self.find_copy_lag() {
                Some(refusal) if decision.txn.adds_key_material() && !is_public => Err(refusal.into()),
                _ => Ok(decision),
            }
        };

        // The copies may have caught up since the last measurement.
        if self.find_copy_lag().is_some() {
            Box::pin(self.measure_copy_lag()).await;
        }
        self.commit_change(ctx, tenant.clone(), idempotency_key, decide_unless_behind).await
    }

    /// Generates the object's ID before the decision, so that the audit record inside the transaction can name the object.
    pub(super) fn draw_object_id_and_set_audit_subject(&self, ctx: &RequestContext, tenant: &Segment) -> ObjectId {
        let id = self.draw_object_id();
        ctx.set_audit_subject(ObjectPath { tenant: tenant.clone(), id }.to_string());
        id
    }

    pub fn draw_object_id(&self) -> ObjectId {
        ObjectId(entropy::new_drbg(&*self.env.entropy).fresh().into_bytes())
    }

    /// `edit` runs again if another call has changed the object meanwhile.
    pub async fn update_object(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        idempotency_key: OptionalIdempotencyKey,
        edit: impl Fn(&mut ObjectMetadata) -> Result<(), InvalidRequest>,
    ) -> ResultWithRevision<ObjectRecord> {
        ctx.set_audit_subject(path.to_string());
        self.commit_change(ctx, path, idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide::update_object_metadata(txn_ctx, permit, &edit, metadata, drbg)
        })
        .await
    }

    pub async fn activate_object(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        idempotency_key: OptionalIdempotencyKey,
    ) -> ResultWithRevision<ObjectRecord> {
        ctx.set_audit_subject(path.to_string());
        self.commit_change(ctx, path, idempotency_key, decide::activate_object).await
    }

    pub async fn revoke_object(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        compromised: bool,
        idempotency_key: OptionalIdempotencyKey,
    ) -> ResultWithRevision<ObjectRecord> {
        ctx.set_audit_subject(path.to_string());
        self.commit_change(ctx, path, idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide::revoke_object(txn_ctx, permit, compromised, metadata, drbg)
        })
        .await
    }

    pub async fn destroy_object(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        idempotency_key: OptionalIdempotencyKey,
    ) -> ResultWithRevision<ObjectRecord> {
        ctx.set_audit_subject(path.to_string());
        self.commit_change(ctx, path, idempotency_key, |txn_ctx, permit, metadata, drbg| {
            // Take the latest of these times, so that a slow clock cannot shorten the wait. Do not ask the voters, because that takes a
            // second if one of them does not respond.
            let from = txn_ctx.now.max(txn_ctx.clock).max(self.clock_watch.read_and_detect_jump().without_jumps);
            decide::destroy_object(txn_ctx, permit, from, metadata, drbg)
        })
        .await
    }

    pub async fn restore_object(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        idempotency_key: OptionalIdempotencyKey,
    ) -> ResultWithRevision<ObjectRecord> {
        ctx.set_audit_subject(path.to_string());
        self.commit_change(ctx, path, idempotency_key, decide::restore_destroyed_object).await
    }

    pub async fn list_restorable_objects(
        &self,
        ctx: &RequestContext,
        tenant: Segment,
        after: Option<[u8; 32]>,
    ) -> ResultWithRevision<RestorableObjectList> {
        ctx.set_audit_subject(subject::for_tenant_objects(&tenant));

        let (_admission, read_view) = self.admit_long_call_with_read_view(ctx, ReadOptions::default()).await?;
        self.authorize_and_read(ctx, &read_view, tenant, |txn_ctx, permit| {
            Ok(decide::list_restorable_objects(txn_ctx, permit, after))
        })
    }

    pub async fn get_object(&self, ctx: &RequestContext, path: ObjectPath) -> ResultWithRevision<ObjectRecord> {
        ctx.set_audit_subject(path.to_string());
        self.read_object(ctx, path, ReadOptions::default()).await
    }

    /// Like [`Service::get_object`], but also returns the SHA-256 of the material. The digest is None if the object is destroyed. It is
    /// also None if the caller lacks the right to export the object and the digest would reveal too much.
    pub async fn get_object_with_digest(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
    ) -> ResultWithRevision<(ObjectRecord, Option<Digest>)> {
        ctx.set_audit_subject(path.to_string());

        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        let may_export = self.authorize::<ExportObject>(ctx.caller()?, path.clone(), &read_view).is_ok();

        self.authorize_and_read::<GetObject, _>(ctx, &read_view, path, |txn_ctx, permit| {
            let object =
                decide::read_live_or_destroyed_object(txn_ctx, permit.scope())?.ok_or(InvalidRequest::NotFound)?;
            if object.state() == ObjectState::Destroyed {
                return Ok((object, None));
            }

            let (object, material) = decide::read_object_with_material(txn_ctx, permit)?;
            let is_shown = may_export || object.is_digest_harmless(material.size_bytes());
            Ok((object, is_shown.then(|| sha256_of_secret(&[material.expose()]))))
        })
    }

    /// As [`Service::get_object`], but for reading the attributes that are needed to use the object. If the node allows stale reads, a
    /// stale record is returned as long as `has_attributes` accepts it.
    pub async fn get_object_before_use(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        has_attributes: impl FnOnce(&ObjectRecord) -> bool,
    ) -> ResultWithRevision<ObjectRecord> {
        if ctx.allow_stale_ms > 0 {
            ctx.set_audit_subject(path.to_string());
            let read = ReadOptions { min_revision: Revision::ZERO, allow_stale_ms: ctx.allow_stale_ms };
            match self.read_object(ctx, path.clone(), read).await {
                Ok(found) if has_attributes(&found.0) => return Ok(found),
                Err(error @ Error::Unavailable(_)) => return Err(error),
                Ok(_) | Err(_) => ctx.exempt_answer_from_staleness_check(),
            }
        }

        self.get_object(ctx, path).await
    }

    async fn read_object(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        read: ReadOptions,
    ) -> ResultWithRevision<ObjectRecord> {
        let read_view = ctx.await_read_view(read).await?;
        self.authorize_and_read::<GetObject, _>(ctx, &read_view, path, |txn_ctx, permit| {
            Ok(decide::read_live_or_destroyed_object(txn_ctx, permit.scope())?.ok_or(InvalidRequest::NotFound)?)
        })
    }

    pub async fn list_objects(
        &self,
        ctx: &RequestContext,
        tenant: Segment,
        query: ObjectQuery,
    ) -> ResultWithRevision<ObjectList> {
        ctx.set_audit_subject(subject::for_tenant_objects(&tenant));

        let (_admission, read_view) = self.admit_long_call_with_read_view(ctx, ReadOptions::default()).await?;
        self.authorize_and_read(ctx, &read_view, tenant, |txn_ctx, permit| {
            decide::list_objects(txn_ctx, permit, &query)
        })
    }

    /// The objects that match, newest first. Without a name, this reads all objects of the tenant.
    pub async fn find_matching_object_ids(
        &self,
        ctx: &RequestContext,
        tenant: Segment,
        name: Option<String>,
        matches: impl Fn(&ObjectRecord) -> bool,
    ) -> Result<Vec<ObjectId>, Error> {
        let mut found = Vec::new();
        let mut query = name.map_or(ObjectQuery::Page(SEARCH_PAGE_OBJECTS, None), ObjectQuery::ByName);

        for _ in 0..SEARCH_PAGES_MAX {
            let (page, _) = self.list_objects(ctx, tenant.clone(), query).await?;
            found.extend(
                page.objects.iter().filter(|object| matches(object)).map(|object| (object.created, object.path.id)),
            );

            if page.next.is_none() && found.is_empty() && ctx.is_cut_off() {
                return Err(claviger_core::error::UnavailableReason::CutOff.into());
            }
            if page.next.is_none() {
                found.sort_unstable();
                return Ok(found.into_iter().rev().map(|(_, id)| id).collect());
            }

            query = ObjectQuery::Page(SEARCH_PAGE_OBJECTS, page.next);
            runtime::yield_now().await;
        }

        Err(InvalidRequest::TooMany("there are too many objects in this tenant to search them all; search by name")
            .into())
    }

    /// Exports an object. To export a public key, the right to encrypt is enough.
    pub async fn export_object(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
    ) -> ResultWithRevision<(ObjectRecord, SecretBytes)> {
        let exported = self.use_object_material::<ExportObject, _>(ctx, &path, |object, key| Ok((object, key))).await;
        if !matches!(exported, Err(Error::Denied)) {
            if exported.is_ok() {
                self.metrics.objects_exported.inc();
            }
            return exported;
        }

        let only_public_key = |object: ObjectRecord, key| match object.spec.kind {
            ObjectKind::PublicKey => Ok((object, key)),
            _ => Err(Error::Denied),
        };
        // Boxed, so that the futures of other exports stay small.
        Box::pin(self.use_object_material::<EncryptRaw, _>(ctx, &path, only_public_key)).await
    }

    pub async fn encrypt_raw(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        input: CipherInput,
    ) -> ResultWithRevision<RawCiphertext> {
        self.use_object_material::<EncryptRaw, _>(ctx, &path, |object, key| {
            Ok(raw::encrypt(&object, &key, &input, entropy::new_drbg(&*self.env.entropy).fresh())?)
        })
        .await
    }

    pub async fn decrypt_raw(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        input: CipherInput,
    ) -> ResultWithRevision<SecretBytes> {
        self.use_object_material::<DecryptRaw, _>(ctx, &path, |object, key| Ok(raw::decrypt(&object, &key, &input)?))
            .await
    }

    pub async fn mac_raw(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        input: MacInput,
    ) -> ResultWithRevision<Vec<u8>> {
        self.use_object_material::<MacRaw, _>(ctx, &path, |object, key| {
            Ok(raw::compute_or_verify_mac(&object, &key, &input)?)
        })
        .await
    }

    async fn use_object_material<A: Action<On = ObjectPath>, T>(
        &self,
        ctx: &RequestContext,
        path: &ObjectPath,
        work: impl Fn(ObjectRecord, SecretBytes) -> Result<T, Error>,
    ) -> ResultWithRevision<T> {
        ctx.set_audit_subject(path.to_string());

        let mut attempts = ReadAttempts::new(ctx, ReadOptions::default());
        loop {
            let read_view = ctx.await_read_view(attempts.options()).await?;
            let answer = self.authorize_and_read::<A, _>(ctx, &read_view, path.clone(), |txn_ctx, permit| {
                let (object, key) = decide::read_object_with_material::<A>(txn_ctx, permit)?;
                work(object, key)
            });
            if !attempts.must_repeat(answer.as_ref().err()) {
                return answer;
            }
            ctx.exempt_answer_from_staleness_check();
        }
    }

    fn authorize_and_read<A: Action, T>(
        &self,
        ctx: &RequestContext,
        read_view: &ReadView,
        on: A::On,
        read: impl FnOnce(&TxnContext<'_>, Permit<A>) -> Result<T, Error>,
    ) -> ResultWithRevision<T> {
        let permit = self.authorize(ctx.caller()?, on, read_view)?;
        ctx.bind_answer_to_read_view(read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        Ok((read(&txn_ctx, permit)?, read_view.revision()))
    }
}

/// Corrects the subject of the audit record, which names the newly generated ID. A refused request created no object. A repeated request
/// returns an object that was created earlier, with another ID.
pub(super) fn correct_audit_subject_after_creation(
    ctx: &RequestContext,
    tenant: &Segment,
    answer: ResultWithRevision<ObjectRecord>,
) -> ResultWithRevision<ObjectRecord> {
    match &answer {
        Ok((object, _)) => ctx.set_audit_subject(object.path.to_string()),
        Err(Error::Denied | Error::InvalidRequest(_)) => ctx.set_audit_subject(subject::for_tenant_objects(tenant)),
        Err(_) => {}
    }
    answer
}
