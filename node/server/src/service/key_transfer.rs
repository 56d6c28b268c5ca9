//! Imports and exports keys.

use super::items::Keys;
use super::{KeyAt, ReadOptions, RequestContext, RequestStamp, Service};
use crate::key_cache::{self, Exported};
use claviger_core::audit::subject;
use claviger_core::crypto::key_wrap::WrapRecipient;
use claviger_core::decide::{self, ImportKeyRequest};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::KeyName;

pub struct ImportRequest {
    pub name: KeyName,
    pub key: ImportKeyRequest,
    pub wrapping_key: KeyName,
    pub wrapped: Vec<u8>,
    /// Makes the idempotency key, with a fingerprint in place of the wrapped key. A call that waits for approvals is
    /// stored for months, and must count as the same call when the key is wrapped again.
    pub request: Box<dyn FnOnce([u8; 32]) -> Result<RequestStamp, Error> + Send>,
}

pub struct ExportRequest {
    pub name: KeyName,
    pub version: u32,
    pub to: WrapRecipient,
    pub request: RequestStamp,
}

impl Service {
    pub async fn import_key(&self, ctx: &RequestContext, req: ImportRequest) -> Result<KeyAt, Error> {
        ctx.is_about(Keys::two(&req.name, &req.wrapping_key));
        if req.wrapping_key.tenant != req.name.tenant {
            return Err(
                InvalidRequest::BadField("wrapping_key", "must belong to the same tenant as the imported key").into()
            );
        }
        let unwrapped = self.use_keys(ctx, ReadOptions::default(), move |access| {
            let permit = access.permit(req.wrapping_key.clone())?;
            key_cache::unwrap_key(access.key_access()?, permit, req.key.algorithm, &req.wrapped)
        });
        let (secret, _) = unwrapped.await?;
        // The answer depends on the change, not on that read view, which may expire before the change ends.
        ctx.rests_on_nothing();
        let fingerprint = self.seal.opened()?.keyring.fingerprint(&secret);
        self.change(ctx, req.name, (req.request)(fingerprint)?, |txn_ctx, permit, stamp, drbg| {
            decide::import_key(txn_ctx, permit, (&req.key, &secret), stamp, drbg)
        })
        .await
    }

    /// Also returns the revision that the answer reflects.
    pub async fn export_key_version(&self, ctx: &RequestContext, req: ExportRequest) -> Result<(Exported, u64), Error> {
        ctx.about(&req.name);
        ctx.changes(vec![subject::version(Some(req.version))]);
        self.change(ctx, req.name.clone(), req.request, |txn_ctx, permit, stamp, drbg| {
            decide::export_key_version(txn_ctx, permit, req.version, stamp, drbg)
        })
        .await?;
        self.use_keys(ctx, ReadOptions::default(), move |access| {
            let permit = access.permit(req.name.clone())?;
            key_cache::export(access.key_access()?, permit, req.version, &req.to)
        })
        .await
    }
}
