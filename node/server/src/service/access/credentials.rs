//! Creates, lists and deletes credentials and issuers.

use crate::authenticator::{KeySet, SkippedKey};
use crate::metrics::CredentialMetricsSample;
use crate::service::change::{OptionalIdempotencyKey, ReplayableResult};
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::codec::Canonical;
use claviger_core::credential::{CREDENTIALS_MAX, Credential, CredentialId, Issuer, IssuerKey, Issuers};
use claviger_core::decide::{self, CredentialList, NewCredential, subject};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{Revision, Segment};
use claviger_core::policy::{
    Cluster, CreateCredential, DeleteCredential, DeleteIssuer, ListCredentials, ListIssuers, SetIssuer, SetIssuerKeys,
};
use claviger_core::record::{Collection, RecordView, Table, TenantTag};
use claviger_core::secret::SecretBytes;
use claviger_core::time::DAY_MS;

/// A credential's expiry is reported only if the credential was used within this time.
const RECENT_USE_MS: u64 = 30 * DAY_MS;
/// For this long, repeating a request returns the secret again. The repeated request needs neither custodians nor a security key.
const SECRET_REPEATED_MS_MAX: u64 = 600_000;

pub struct CreatedCredential {
    pub credential: Credential,
    /// None for a credential that belongs to an issuer's subject. The secret of such a credential stays in the cluster.
    pub secret: Option<SecretBytes>,
    pub revision: Revision,
}

pub struct SetIssuerRequest {
    /// The issuer, without its keys. The keys are in `keys`.
    pub issuer: Issuer,
    /// A JSON Web Key Set, or empty. The maximum number of keys depends on the feature level.
    pub keys: String,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct SetIssuerKeysRequest {
    pub name: Segment,
    /// A JSON Web Key Set. It is parsed only if the caller is the issuer's refresher.
    pub keys: String,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct IssuerKeysOutcome {
    pub changed: bool,
    pub skipped: Vec<SkippedKey>,
    pub key_ids: Vec<String>,
    pub former_key_ids: Vec<String>,
    pub revision: Revision,
}

impl ReplayableResult for CredentialId {
    fn from_stored_bytes(stored: &[u8]) -> Option<CredentialId> {
        CredentialId::from_bytes(stored).ok()
    }
}

impl Service {
    /// Creates a credential. Repeating the request within ten minutes returns the secret again, so the request id is kept out of the
    /// audit log.
    pub async fn create_credential(
        &self,
        ctx: &RequestContext,
        new: NewCredential,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<CreatedCredential, Error> {
        ctx.set_audit_subject(new.identity.to_string());
        let new = NewCredential { login_lifetime_ms: ctx.options().login_lifetime_ms, ..new };

        let change = self.commit_change::<CreateCredential, _>(
            ctx,
            Cluster,
            idempotency_key,
            |txn_ctx, permit, metadata, drbg| {
                let decision = decide::create_credential(txn_ctx, permit, &new, metadata, drbg)?;
                ctx.set_audit_details(vec![subject::for_credential(&decision.outcome)]);
                Ok(decision)
            },
        );

        // A call that waits for approvals has created nothing.
        let (id, revision) = change.await.inspect_err(|_| ctx.set_audit_details(Vec::new()))?;
        ctx.set_audit_details(vec![subject::for_credential(&id)]);

        if self.ledger.applied_position().revision < revision {
            ctx.await_freshness(ReadOptions::default()).await?;
        }

        let opened = self.seal.unsealed_keys()?;
        let view = self.ledger.view();
        let (record, _) =
            decide::read_credential(&opened.encrypted_record_reader(), &view, &id)?.ok_or(InvalidRequest::NotFound)?;

        let secret = record.credential.subject.is_none().then(|| record.secret.to_secret_bytes());
        let age_ms = opened.txn_ctx(&view, self.env.clock.now()).display_time().ms_since(record.credential.created);
        if secret.is_some() && age_ms > SECRET_REPEATED_MS_MAX {
            let reason = "this request has created an access key over ten minutes ago, so its secret is not sent again: delete it, and create another";
            return Err(InvalidRequest::FailedPrecondition(reason).into());
        }

        Ok(CreatedCredential { credential: record.credential, secret, revision })
    }

    pub async fn delete_credential(
        &self,
        ctx: &RequestContext,
        id: CredentialId,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<Revision, Error> {
        ctx.set_audit_subject(subject::for_credential(&id));

        let change = self.commit_change::<DeleteCredential, ()>(
            ctx,
            Cluster,
            idempotency_key,
            |txn_ctx, permit, metadata, drbg| {
                let stored = decide::read_credential(&txn_ctx.encrypted_records(), txn_ctx.view, &id)?;
                let identity = stored.iter().map(|(record, _)| record.credential.identity.to_string());
                ctx.set_audit_details(identity.collect());

                decide::delete_credential(txn_ctx, permit, &id, metadata, drbg)
            },
        );
        change.await.map(|((), revision)| revision)
    }

    /// `after` is the end of the previous page. Also returns the revision that the answer reflects.
    pub async fn list_credentials(
        &self,
        ctx: &RequestContext,
        after: Option<[u8; 32]>,
        limit: usize,
    ) -> Result<(CredentialList, Revision), Error> {
        let read_view = self.await_view_and_authorize_cluster_call::<ListCredentials>(ctx).await?;
        ctx.bind_answer_to_read_view(&read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        Ok((decide::list_credentials(&txn_ctx, after, limit)?, read_view.revision()))
    }

    pub async fn set_issuer(
        &self,
        ctx: &RequestContext,
        req: SetIssuerRequest,
    ) -> Result<(Vec<SkippedKey>, Revision), Error> {
        let SetIssuerRequest { mut issuer, keys, idempotency_key } = req;
        ctx.set_audit_subject(subject::for_issuer(&issuer.name));

        let mut skipped = Vec::new();
        if !keys.is_empty() {
            let level = ctx.await_read_view(ReadOptions::default()).await?.ledger.feature_level();
            // Refuse a `kid` that belongs to another issuer instead of skipping it, because the administrator can correct the key set at
            // once.
            let set = KeySet::parse(&keys, Issuer::keys_max(level), |_| false)?;
            issuer.keys = set.keys;
            skipped = set.skipped;
        }

        let change =
            self.commit_change::<SetIssuer, ()>(ctx, Cluster, idempotency_key, |txn_ctx, permit, metadata, drbg| {
                decide::set_issuer(txn_ctx, permit, &issuer, metadata, drbg)
            });
        change.await.map(|((), revision)| (skipped, revision))
    }

    pub async fn delete_issuer(
        &self,
        ctx: &RequestContext,
        name: Segment,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<Revision, Error> {
        ctx.set_audit_subject(subject::for_issuer(&name));

        let change =
            self.commit_change::<DeleteIssuer, ()>(ctx, Cluster, idempotency_key, |txn_ctx, permit, metadata, drbg| {
                decide::delete_issuer(txn_ctx, permit, &name, metadata, drbg)
            });
        change.await.map(|((), revision)| revision)
    }

    /// Also returns the revision that the answer reflects.
    pub async fn list_issuers(&self, ctx: &RequestContext) -> Result<(Issuers, Revision), Error> {
        let read_view = self.await_view_and_authorize_cluster_call::<ListIssuers>(ctx).await?;
        ctx.bind_answer_to_read_view(&read_view);

        let issuers = decide::read_issuers(&read_view.unsealed_keys()?.encrypted_record_reader(), &read_view.ledger)?;
        Ok((issuers, read_view.revision()))
    }

    /// Replaces the issuer's keys. Writes nothing if the keys are unchanged, because a timer calls this every minute, and each write ends
    /// the streams of the issuer's subjects.
    pub async fn set_issuer_keys(
        &self,
        ctx: &RequestContext,
        req: SetIssuerKeysRequest,
    ) -> Result<IssuerKeysOutcome, Error> {
        let SetIssuerKeysRequest { name, keys, idempotency_key } = req;
        ctx.set_audit_subject(subject::for_issuer(&name));

        let list_ids = |keys: &[IssuerKey]| keys.iter().map(|key| key.id.clone()).collect::<Vec<_>>();
        let (set, changed, former_key_ids, mut revision) = {
            let read_view = ctx.await_read_view(ReadOptions::default()).await?;
            let permit = self.authorize::<SetIssuerKeys>(ctx.caller()?, Cluster, &read_view)?;
            let issuers = self.authenticator(read_view.unsealed_keys()?, &read_view.ledger).open_issuers()?;
            let stored = decide::issuer_of_refresher(&issuers, &permit, &name)?;

            let keys_max = Issuer::keys_max(read_view.ledger.feature_level());
            let set = KeySet::parse(&keys, keys_max, |id| issuers.is_key_id_taken(stored, id))?;
            let changed = set.keys != stored.keys;
            (set, changed, list_ids(&stored.keys), read_view.revision())
        };
        ctx.set_answer_revision(revision);

        if changed {
            ctx.set_audit_details(vec![subject::REPLACED_KEYS.to_owned()]);
            let change = self.commit_change::<SetIssuerKeys, ()>(
                ctx,
                Cluster,
                idempotency_key,
                |txn_ctx, permit, metadata, drbg| {
                    decide::set_issuer_keys(txn_ctx, permit, &name, &set.keys, metadata, drbg)
                },
            );
            ((), revision) = change.await?;
        }

        self.metrics.credentials.note_refresh(name, self.env.clock.now());
        Ok(IssuerKeysOutcome { changed, key_ids: list_ids(&set.keys), former_key_ids, skipped: set.skipped, revision })
    }

    /// Reads this node's local records. Fails with `Sealed` while the node is sealed.
    pub(crate) fn sample_credential_metrics(&self) -> Result<CredentialMetricsSample, Error> {
        let opened = self.seal.unsealed_keys()?;
        let view = self.ledger.view();
        let now = self.env.clock.now();
        let issuers = self.authenticator(&opened, &view).open_issuers()?;
        let refreshed = issuers.0.iter().filter(|issuer| issuer.refresher.is_some());

        let versions = [Table::Credential, Table::CredentialUse]
            .map(|table| view.collection_version(&Collection { table, tenant: TenantTag::default() }));

        // Use cached expiries, because reading all credentials at each scrape would delay other calls.
        let mut cached = opened.credentials.expiries.lock();
        if cached.0 != versions {
            let all = decide::list_credentials(&opened.txn_ctx(&view, now), None, CREDENTIALS_MAX)?.credentials;
            let expiries = all.into_iter().filter_map(|(credential, used)| credential.expires.zip(used));
            *cached = (versions, expiries.collect());
        }

        let in_use = cached.1.iter().filter(|(_, day)| now.ms_since(day.start_of_day()) <= RECENT_USE_MS);
        Ok(CredentialMetricsSample {
            refreshed_issuers: refreshed.map(|issuer| issuer.name.clone()).collect(),
            next_expiry: in_use.map(|(end, _)| *end).filter(|end| *end > now).min(),
        })
    }
}
