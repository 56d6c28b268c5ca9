//! Imports and exports keys.

use crate::key_cache::{self, ExportedKeyVersion};
use crate::service::auditing::items::KeyNames;
use crate::service::change::ReplayableResult;
use crate::service::{OptionalIdempotencyKey, ReadOptions, RequestContext, Service};
use claviger_core::crypto::key_wrap::WrapRecipient;
use claviger_core::decide::{self, ImportKeyRequest, ImportOutcome, subject};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::key::KeyRecord;
use claviger_core::name::{KeyName, Revision};

pub struct ImportRequest {
    pub name: KeyName,
    pub key: ImportKeyRequest,
    pub wrapping_key: KeyName,
    pub wrapped: Vec<u8>,
    /// Builds the idempotency key from a fingerprint of the key instead of the wrapped key. A call that waits for approvals is stored for
    /// months, and must count as the same call if the caller wraps the key again.
    pub make_idempotency_key: Box<dyn FnOnce([u8; 32]) -> Result<OptionalIdempotencyKey, Error> + Send>,
}

pub struct ExportRequest {
    pub name: KeyName,
    pub version: u32,
    pub recipient: WrapRecipient,
    pub idempotency_key: OptionalIdempotencyKey,
}

impl ReplayableResult for ImportOutcome {
    fn from_stored_bytes(stored: &[u8]) -> Option<ImportOutcome> {
        Some(ImportOutcome { key: KeyRecord::from_stored_bytes(stored)?, existing: None })
    }
}

impl Service {
    pub async fn import_key(
        &self,
        ctx: &RequestContext,
        req: ImportRequest,
    ) -> Result<(ImportOutcome, Revision), Error> {
        ctx.set_audited_keys(KeyNames::pair(&req.name, &req.wrapping_key));
        if req.wrapping_key.tenant != req.name.tenant {
            return Err(
                InvalidRequest::BadField("wrapping_key", "must belong to the same tenant as the imported key").into()
            );
        }

        let unwrapped = self.run_key_operation(ctx, ReadOptions::default(), move |access| {
            let permit = access.authorize(req.wrapping_key.clone())?;
            key_cache::unwrap_imported_key(access.key_access()?, permit, req.key.algorithm, &req.wrapped)
        });
        let (secret, _) = unwrapped.await?;
        // Skip the staleness check: the answer depends on the change, not on the earlier read view, which may expire before the change
        // ends.
        ctx.exempt_answer_from_staleness_check();

        let fingerprint = self.seal.unsealed_keys()?.keyring.keyed_fingerprint_of_secret(&secret);
        let idempotency_key = (req.make_idempotency_key)(fingerprint)?;
        let key = ImportKeyRequest { created: ctx.options().created, ..req.key };
        self.commit_change(ctx, req.name, idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide::import_key(txn_ctx, permit, &key, &secret, metadata, drbg)
        })
        .await
    }

    /// Also returns the revision that the answer reflects.
    pub async fn export_key_version(
        &self,
        ctx: &RequestContext,
        req: ExportRequest,
    ) -> Result<(ExportedKeyVersion, Revision), Error> {
        ctx.set_audited_key(&req.name);
        ctx.set_audit_details(vec![subject::for_key_version(Some(req.version))]);

        self.commit_change(ctx, req.name.clone(), req.idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide::check_and_record_key_export(txn_ctx, permit, req.version, metadata, drbg)
        })
        .await?;

        self.run_key_operation(ctx, ReadOptions::default(), move |access| {
            let permit = access.authorize(req.name.clone())?;
            key_cache::export_key_version(access.key_access()?, permit, req.version, &req.recipient)
        })
        .await
    }
}
