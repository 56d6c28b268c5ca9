//! Changes the states of a key's versions.

use super::{KeyAt, ReadOptions, RequestContext, RequestStamp, Service};
use claviger_core::audit::subject;
use claviger_core::decide::{self, VersionChange};
use claviger_core::error::Error;
use claviger_core::name::KeyName;
use claviger_core::policy::{Action, DestroyKeyVersion, DisableKeyVersion, EnableKeyVersion, RestoreKeyVersion};
use claviger_core::time::UnixMs;

pub struct VersionRequest {
    pub name: KeyName,
    /// None for all versions.
    pub version: Option<u32>,
    pub request: RequestStamp,
}

impl Service {
    pub async fn enable_key_version(&self, ctx: &RequestContext, req: VersionRequest) -> Result<KeyAt, Error> {
        self.change_versions::<EnableKeyVersion>(ctx, req, VersionChange::Enable).await
    }

    pub async fn disable_key_version(&self, ctx: &RequestContext, req: VersionRequest) -> Result<KeyAt, Error> {
        self.change_versions::<DisableKeyVersion>(ctx, req, VersionChange::Disable).await
    }

    pub async fn restore_key_version(&self, ctx: &RequestContext, req: VersionRequest) -> Result<KeyAt, Error> {
        self.change_versions::<RestoreKeyVersion>(ctx, req, VersionChange::Restore).await
    }

    pub async fn destroy_key_version(&self, ctx: &RequestContext, req: VersionRequest) -> Result<KeyAt, Error> {
        self.schedule_destruction(ctx, req, VersionChange::Destroy).await
    }

    /// For protocols that can only destroy a key version by version.
    pub async fn destroy_key_version_including_last(
        &self,
        ctx: &RequestContext,
        req: VersionRequest,
    ) -> Result<KeyAt, Error> {
        self.schedule_destruction(ctx, req, VersionChange::DestroyIncludingLast).await
    }

    async fn schedule_destruction(
        &self,
        ctx: &RequestContext,
        req: VersionRequest,
        change: fn(UnixMs) -> VersionChange,
    ) -> Result<KeyAt, Error> {
        ctx.about(&req.name);
        drop(self.permit::<DestroyKeyVersion>(
            ctx.caller()?,
            req.name.clone(),
            &ctx.reading(ReadOptions::default()).await?,
        )?);
        let from = self.start_of_wait().await?;
        self.change_versions::<DestroyKeyVersion>(ctx, req, change(from)).await
    }

    async fn change_versions<A: Action<On = KeyName>>(
        &self,
        ctx: &RequestContext,
        req: VersionRequest,
        change: VersionChange,
    ) -> Result<KeyAt, Error> {
        ctx.about(&req.name);
        ctx.changes(vec![subject::version(req.version)]);
        self.change::<A, _>(ctx, req.name, req.request, |txn_ctx, permit, stamp, drbg| {
            decide::change_versions(txn_ctx, permit, (change, req.version), stamp, drbg)
        })
        .await
    }
}
