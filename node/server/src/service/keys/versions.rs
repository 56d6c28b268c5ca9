//! Changes the states of a key's versions.

use super::cut_off_learners::UnconfirmedLearners;
use crate::service::{KeyWithRevision, OptionalIdempotencyKey, ReadOptions, RequestContext, Service};
use claviger_core::decide::{self, VersionChange, subject};
use claviger_core::error::Error;
use claviger_core::name::KeyName;
use claviger_core::policy::{Action, DestroyKeyVersion, DisableKeyVersion, EnableKeyVersion, RestoreKeyVersion};
use claviger_core::time::UnixMs;

pub struct KeyVersionRequest {
    pub name: KeyName,
    /// None for all versions.
    pub version: Option<u32>,
    pub idempotency_key: OptionalIdempotencyKey,
}

impl Service {
    pub async fn enable_key_version(
        &self,
        ctx: &RequestContext,
        req: KeyVersionRequest,
    ) -> Result<KeyWithRevision, Error> {
        self.commit_version_state_change::<EnableKeyVersion>(ctx, req, VersionChange::Enable).await
    }

    pub async fn disable_key_version(
        &self,
        ctx: &RequestContext,
        req: KeyVersionRequest,
    ) -> Result<KeyWithRevision, Error> {
        self.commit_version_state_change::<DisableKeyVersion>(ctx, req, VersionChange::Disable).await
    }

    pub async fn restore_key_version(
        &self,
        ctx: &RequestContext,
        req: KeyVersionRequest,
    ) -> Result<KeyWithRevision, Error> {
        self.commit_version_state_change::<RestoreKeyVersion>(ctx, req, VersionChange::Restore).await
    }

    pub async fn destroy_key_version(
        &self,
        ctx: &RequestContext,
        req: KeyVersionRequest,
    ) -> Result<KeyWithRevision, Error> {
        self.schedule_destruction(ctx, req, VersionChange::Destroy).await
    }

    /// For protocols that can destroy a key only one version at a time.
    pub async fn destroy_key_version_including_last(
        &self,
        ctx: &RequestContext,
        req: KeyVersionRequest,
    ) -> Result<KeyWithRevision, Error> {
        self.schedule_destruction(ctx, req, VersionChange::DestroyIncludingLast).await
    }

    /// Destroys all versions after `wait_ms`, or after the wait of the key or its tenant if that is longer.
    pub async fn destroy_key(
        &self,
        ctx: &RequestContext,
        name: KeyName,
        wait_ms: u64,
    ) -> Result<KeyWithRevision, Error> {
        let req = KeyVersionRequest { name, version: None, idempotency_key: None };
        self.schedule_destruction(ctx, req, |from| VersionChange::DestroyWithMinimumWait(from, wait_ms)).await
    }

    async fn schedule_destruction(
        &self,
        ctx: &RequestContext,
        req: KeyVersionRequest,
        change: impl FnOnce(UnixMs) -> VersionChange,
    ) -> Result<KeyWithRevision, Error> {
        ctx.set_audited_key(&req.name);
        ctx.set_audited_change_id(&req.idempotency_key);

        let caller = ctx.caller()?;
        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        drop(self.authorize::<DestroyKeyVersion>(caller, req.name.clone(), &read_view)?);
        drop(read_view);

        let from = self.destruction_wait_start().await?;
        self.commit_version_state_change::<DestroyKeyVersion>(ctx, req, change(from)).await
    }

    async fn commit_version_state_change<A: Action<On = KeyName>>(
        &self,
        ctx: &RequestContext,
        req: KeyVersionRequest,
        change: VersionChange,
    ) -> Result<KeyWithRevision, Error> {
        ctx.set_audited_key(&req.name);
        ctx.set_audit_details(vec![subject::for_key_version(req.version)]);

        let learners = match change {
            // These changes ignore cut-off learners: a disabled version can be enabled again, and a revocation must never wait.
            VersionChange::Enable | VersionChange::Disable | VersionChange::Restore => UnconfirmedLearners::default(),
            _ => self.find_unconfirmed_learners::<A>(ctx, &req.name).await?,
        };

        self.commit_change::<A, _>(ctx, req.name, req.idempotency_key, |txn_ctx, permit, metadata, drbg| {
            learners
                .check_change(txn_ctx, permit.key_name(), |number| req.version.is_none_or(|ended| ended == number))?;
            decide::change_version_states(txn_ctx, permit, change, req.version, metadata, drbg)
        })
        .await
    }
}
