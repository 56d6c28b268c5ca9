//! Managed objects: raw keys and secrets, as KMIP clients store and fetch them. Each call also returns the revision of its answer.

use super::change::Replay;
use super::{ReadOptions, Reading, RequestContext, RequestStamp, Service};
use claviger_core::audit::subject;
use claviger_core::codec::Canonical;
use claviger_core::crypto::raw::{self, CipherInput, MacInput, RawCiphertext};
use claviger_core::decide::{self, NewObject, ObjectList, ObjectQuery, RestorableObjectList, TxnContext};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{ObjectId, Segment};
use claviger_core::object::{ObjectMetadata, ObjectPath, ObjectRecord};
use claviger_core::policy::action::{DecryptRaw, EncryptRaw, ExportObject, GetObject, MacRaw};
use claviger_core::policy::{Action, Permit};
use claviger_core::secret::SecretBytes;
use claviger_env::{entropy, runtime};

const SEARCH_PAGE: usize = 256;
/// A search that is not by name reads this many pages at most: about 100,000 objects.
const SEARCH_PAGES_MAX: usize = 400;

type Answer<T> = Result<(T, u64), Error>;

pub struct NewObjectRequest {
    pub tenant: Segment,
    pub new: NewObject,
    pub request: RequestStamp,
}

impl Replay for ObjectRecord {
    fn replay(kept: &[u8]) -> Option<ObjectRecord> {
        ObjectRecord::from_bytes(kept).ok()
    }
}

impl Service {
    /// Chooses the tenant for a protocol without tenants: the only tenant in which the caller has rights to objects, or
    /// the one among several that `named` selects. A name that belongs to no tenant is ignored, because many clients
    /// must send one. This authorizes nothing, so this node's local records are good enough if they give an answer.
    pub async fn object_tenant(&self, ctx: &RequestContext, named: Option<&str>) -> Result<Segment, Error> {
        self.answered(ctx.operation())?;
        let choose = || {
            let (view, opened) = (self.ledger.view(), self.seal.opened()?);
            let own = self.authorizer.standing(ctx.caller()?, &view, Some(&*opened))?.object_tenants();
            let named = named.and_then(|named| named.parse::<Segment>().ok());
            let exists = |tenant| decide::tenant_exists(&opened.txn_ctx(&view, self.env.clock.now()), tenant);
            let unmet = |why| Err(InvalidRequest::Unmet(why).into());
            match (&own[..], &named) {
                ([], _) => Err(Error::Denied),
                (_, Some(named)) if own.contains(named) => Ok(named.clone()),
                (_, Some(named)) if exists(named) => {
                    ctx.concerns(subject::objects_of(named));
                    unmet(
                        "the user name is that of a tenant in which you have no rights to objects: send the name of your own",
                    )
                }
                ([only], _) => Ok(only.clone()),
                _ => unmet("you have rights to objects in several tenants: send one of them as the user name"),
            }
        };
        match choose() {
            Ok(tenant) if named.is_none_or(|named| named == tenant.as_str()) => Ok(tenant),
            _ => ctx.freshness(ReadOptions::default()).await.and_then(|_| choose()),
        }
    }

    pub async fn create_object(&self, ctx: &RequestContext, req: NewObjectRequest) -> Answer<ObjectRecord> {
        let id = self.new_object_id(ctx, &req.tenant);
        let created = self.change(ctx, req.tenant.clone(), req.request, |txn_ctx, permit, stamp, drbg| {
            decide::create_object(txn_ctx, permit, id, &req.new, stamp, drbg)
        });
        note_new_object(ctx, &req.tenant, created.await)
    }

    pub async fn register_object(
        &self,
        ctx: &RequestContext,
        (req, material): (NewObjectRequest, SecretBytes),
    ) -> Answer<ObjectRecord> {
        let id = self.new_object_id(ctx, &req.tenant);
        let registered = self.change(ctx, req.tenant.clone(), req.request, |txn_ctx, permit, stamp, drbg| {
            decide::register_object(txn_ctx, permit, id, &req.new, &material, stamp, drbg)
        });
        note_new_object(ctx, &req.tenant, registered.await)
    }

    /// Draws the ID before the decision, so that the audit record inside the transaction names the object.
    fn new_object_id(&self, ctx: &RequestContext, tenant: &Segment) -> ObjectId {
        let id = ObjectId(entropy::drbg(&*self.env.entropy).fresh().spend());
        ctx.concerns(ObjectPath { tenant: tenant.clone(), id }.to_string());
        id
    }

    /// `edit` runs again if another call has changed the object meanwhile.
    pub async fn update_object(
        &self,
        ctx: &RequestContext,
        (path, request): (ObjectPath, RequestStamp),
        edit: impl Fn(&mut ObjectMetadata) -> Result<(), InvalidRequest>,
    ) -> Answer<ObjectRecord> {
        ctx.concerns(path.to_string());
        self.change(ctx, path, request, |txn_ctx, permit, stamp, drbg| {
            decide::update_object(txn_ctx, permit, &edit, stamp, drbg)
        })
        .await
    }

    pub async fn activate_object(
        &self,
        ctx: &RequestContext,
        (path, request): (ObjectPath, RequestStamp),
    ) -> Answer<ObjectRecord> {
        ctx.concerns(path.to_string());
        self.change(ctx, path, request, decide::activate_object).await
    }

    pub async fn revoke_object(
        &self,
        ctx: &RequestContext,
        (path, compromised, request): (ObjectPath, bool, RequestStamp),
    ) -> Answer<ObjectRecord> {
        ctx.concerns(path.to_string());
        self.change(ctx, path, request, |txn_ctx, permit, stamp, drbg| {
            decide::revoke_object(txn_ctx, permit, compromised, stamp, drbg)
        })
        .await
    }

    pub async fn destroy_object(
        &self,
        ctx: &RequestContext,
        (path, request): (ObjectPath, RequestStamp),
    ) -> Answer<ObjectRecord> {
        ctx.concerns(path.to_string());
        self.change(ctx, path, request, |txn_ctx, permit, stamp, drbg| {
            // Takes the latest of these times, so that a slow clock cannot shorten the wait. The voters are not asked:
            // that takes a second if one is silent.
            let from = txn_ctx.now.max(txn_ctx.clock).max(self.clock_watch.read().steady);
            decide::destroy_object(txn_ctx, permit, from, stamp, drbg)
        })
        .await
    }

    pub async fn restore_object(
        &self,
        ctx: &RequestContext,
        (path, request): (ObjectPath, RequestStamp),
    ) -> Answer<ObjectRecord> {
        ctx.concerns(path.to_string());
        self.change(ctx, path, request, decide::restore_object).await
    }

    pub async fn list_restorable_objects(
        &self,
        ctx: &RequestContext,
        (tenant, after): (Segment, Option<[u8; 32]>),
    ) -> Answer<RestorableObjectList> {
        ctx.concerns(subject::objects_of(&tenant));
        let (_admitted, reading) = self.long_call(ctx, ReadOptions::default()).await?;
        self.read_objects(ctx, &reading, tenant, |txn_ctx, permit| {
            Ok(decide::list_restorable_objects(txn_ctx, permit, after))
        })
    }

    pub async fn get_object(&self, ctx: &RequestContext, path: ObjectPath) -> Answer<ObjectRecord> {
        ctx.concerns(path.to_string());
        let reading = ctx.reading(ReadOptions::default()).await?;
        self.read_objects::<GetObject, _>(ctx, &reading, path, |txn_ctx, permit| {
            Ok(decide::read_object(txn_ctx, permit.on())?.ok_or(InvalidRequest::NotFound)?)
        })
    }

    pub async fn list_objects(
        &self,
        ctx: &RequestContext,
        (tenant, query): (Segment, ObjectQuery),
    ) -> Answer<ObjectList> {
        ctx.concerns(subject::objects_of(&tenant));
        let (_admitted, reading) = self.long_call(ctx, ReadOptions::default()).await?;
        self.read_objects(ctx, &reading, tenant, |txn_ctx, permit| decide::list_objects(txn_ctx, permit, &query))
    }

    /// The objects that match, newest first. Without a name, this reads all objects of the tenant.
    pub async fn find_objects(
        &self,
        ctx: &RequestContext,
        tenant: Segment,
        name: Option<String>,
        matches: impl Fn(&ObjectRecord) -> bool,
    ) -> Result<Vec<ObjectId>, Error> {
        let (mut found, mut query) =
            (Vec::new(), name.map_or(ObjectQuery::Page(SEARCH_PAGE, None), ObjectQuery::Named));
        for _ in 0..SEARCH_PAGES_MAX {
            let (page, _) = self.list_objects(ctx, (tenant.clone(), query)).await?;
            found.extend(
                page.objects.iter().filter(|object| matches(object)).map(|object| (object.created, object.path.id)),
            );
            if page.next.is_none() {
                found.sort_unstable();
                return Ok(found.into_iter().rev().map(|(_, id)| id).collect());
            }
            query = ObjectQuery::Page(SEARCH_PAGE, page.next);
            runtime::yield_now().await;
        }
        Err(InvalidRequest::TooMany("objects in this tenant to search them all: search by name").into())
    }

    pub async fn export_object(&self, ctx: &RequestContext, path: ObjectPath) -> Answer<(ObjectRecord, SecretBytes)> {
        self.open_object::<ExportObject>(ctx, path).await.inspect(|_| _ = self.metrics.objects_exported.inc())
    }

    pub async fn encrypt_raw(
        &self,
        ctx: &RequestContext,
        (path, input): (ObjectPath, CipherInput),
    ) -> Answer<RawCiphertext> {
        let ((object, key), revision) = self.open_object::<EncryptRaw>(ctx, path).await?;
        Ok((raw::encrypt(&object, &key, &input, entropy::drbg(&*self.env.entropy).fresh())?, revision))
    }

    pub async fn decrypt_raw(
        &self,
        ctx: &RequestContext,
        (path, input): (ObjectPath, CipherInput),
    ) -> Answer<SecretBytes> {
        let ((object, key), revision) = self.open_object::<DecryptRaw>(ctx, path).await?;
        Ok((raw::decrypt(&object, &key, &input)?, revision))
    }

    pub async fn mac_raw(&self, ctx: &RequestContext, (path, input): (ObjectPath, MacInput)) -> Answer<Vec<u8>> {
        let ((object, key), revision) = self.open_object::<MacRaw>(ctx, path).await?;
        Ok((raw::mac(&object, &key, &input)?, revision))
    }

    async fn open_object<A: Action<On = ObjectPath>>(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
    ) -> Answer<(ObjectRecord, SecretBytes)> {
        ctx.concerns(path.to_string());
        let reading = ctx.reading(ReadOptions::default()).await?;
        self.read_objects(ctx, &reading, path, decide::open_object::<A>)
    }

    fn read_objects<A: Action, T>(
        &self,
        ctx: &RequestContext,
        reading: &Reading,
        on: A::On,
        read: impl FnOnce(&TxnContext<'_>, Permit<A>) -> Result<T, Error>,
    ) -> Answer<T> {
        let permit = self.permit(ctx.caller()?, on, reading)?;
        ctx.rests_on(reading);
        Ok((read(&reading.opened()?.txn_ctx(&reading.view, self.env.clock.now()), permit)?, reading.sequence()))
    }
}

/// Corrects the subject of the audit record: a refused request created no object, and a repeated request created it
/// earlier, with another ID.
fn note_new_object(ctx: &RequestContext, tenant: &Segment, answer: Answer<ObjectRecord>) -> Answer<ObjectRecord> {
    match &answer {
        Ok((object, _)) => ctx.concerns(object.path.to_string()),
        Err(Error::Denied | Error::InvalidRequest(_)) => ctx.concerns(subject::objects_of(tenant)),
        Err(_) => {}
    }
    answer
}
