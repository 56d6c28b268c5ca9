//! Rotates a key for a caller, and waits until the new version is safe if the cluster's key policy requires that.

use crate::service::{KeyRequest, KeyWithRevision, RequestContext, Service};
use claviger_core::decide::{self, NEEDS_PREPARED_VERSION, TxnContext, WAITS_FOR_BACKUP, WAITS_FOR_SECOND_REGION};
use claviger_core::error::Error;
use claviger_core::keys::key::{KeyRecord, VERSIONS_MANY, VERSIONS_MAX};
use claviger_core::name::{KeyName, Revision};
use claviger_core::policy::Operation;
use claviger_env::runtime;
use std::sync::OnceLock;
use std::time::Duration;

/// Longest time that a rotation waits until the new version is safe. This is half of the 30-second timeout of hvac, the Python client for
/// Vault.
const COPY_WAIT_MAX: Duration = Duration::from_secs(15);
const POLL_EVERY: Duration = Duration::from_millis(200);
/// Shortest wait after which a timeout suggests that no backup program is running. A backup program polls once per second.
const TELLING_WAIT_MIN: Duration = Duration::from_secs(2);

impl Service {
    /// Succeeds only once the new version is used for encryption.
    pub async fn rotate_key(&self, ctx: &RequestContext, req: KeyRequest) -> Result<KeyWithRevision, Error> {
        ctx.set_audited_key(&req.name);

        let old_primary = OnceLock::new();
        let first_attempt = self.commit_new_key_version(
            ctx,
            req.name.clone(),
            None,
            req.idempotency_key.clone(),
            |txn_ctx, permit, metadata, drbg| {
                let decided = decide::rotate_key(txn_ctx, permit, metadata, drbg);
                if decided.as_ref().is_err_and(is_unfinished_step)
                    && let Some((key, _)) = decide::read_key(txn_ctx, &req.name)?
                {
                    old_primary.get_or_init(|| key.primary);
                }
                decided
            },
        );

        let rotated = match (first_attempt.await, old_primary.get()) {
            // Boxed, so that the future of a plain rotation stays small.
            (Err(step), Some(&old_primary)) => Box::pin(self.rotate_when_safe(ctx, &req, old_primary, step)).await?,
            (result, _) => result?,
        };
        warn_of_version_limit(&rotated.0);
        Ok(rotated)
    }

    pub async fn force_rotate_key(&self, ctx: &RequestContext, req: KeyRequest) -> Result<KeyWithRevision, Error> {
        ctx.set_audited_key(&req.name);
        self.commit_new_key_version(ctx, req.name, None, req.idempotency_key, decide::force_rotation).await
    }

    /// `step` is the error of the first attempt. Each attempt checks the caller's rights and the key's state again.
    async fn rotate_when_safe(
        &self,
        ctx: &RequestContext,
        req: &KeyRequest,
        old_primary: u32,
        mut step: Error,
    ) -> Result<KeyWithRevision, Error> {
        let started = self.boottime();
        // Leave time for the last attempt. Otherwise the caller would learn only that its deadline has passed.
        let wait_max = ctx.time_left_up_to(COPY_WAIT_MAX).saturating_sub(2 * POLL_EVERY);

        let mut second_region_revision = Revision::ZERO;
        loop {
            let time_left = wait_max.saturating_sub(self.elapsed_since(started));
            if step == NEEDS_PREPARED_VERSION {
                self.prepare_rotation(ctx, &req.name, old_primary).await?;
            } else if time_left.is_zero() {
                if step == WAITS_FOR_BACKUP && wait_max >= TELLING_WAIT_MIN {
                    self.copy_lag.doubt_backup_program(self.boottime());
                }
                return Err(step);
            } else {
                runtime::sleep(POLL_EVERY.min(time_left)).await;
            }

            if step == WAITS_FOR_SECOND_REGION || !self.has_second_region() {
                let asked = runtime::timeout(time_left, self.query_second_region_revision());
                second_region_revision = asked.await.unwrap_or(Revision::ZERO);
            }

            let attempt = self.commit_new_key_version(
                ctx,
                req.name.clone(),
                None,
                req.idempotency_key.clone(),
                |txn_ctx, permit, metadata, drbg| {
                    let txn_ctx = TxnContext { second_region_revision, ..*txn_ctx };
                    decide::continue_rotation(&txn_ctx, permit, old_primary, metadata, drbg)
                },
            );
            match attempt.await {
                Err(next_step) if is_unfinished_step(&next_step) => step = next_step,
                result => return result,
            }
        }
    }

    /// Adds the new version, with an audit record of its own, because the version stays even if the rotation fails.
    async fn prepare_rotation(&self, rotation: &RequestContext, name: &KeyName, old_primary: u32) -> Result<(), Error> {
        let ctx = rotation.begin_part(Operation::PrepareKeyVersion);
        let prepared =
            self.commit_new_key_version(&ctx, name.clone(), None, None, |txn_ctx, permit, metadata, drbg| {
                decide::prepare_rotation(txn_ctx, permit, old_primary, metadata, drbg)
            });
        let outcome = prepared.await.map(drop);
        ctx.audit_answer(outcome).await.into_inner()
    }
}

fn is_unfinished_step(error: &Error) -> bool {
    [NEEDS_PREPARED_VERSION, WAITS_FOR_BACKUP, WAITS_FOR_SECOND_REGION].contains(error)
}

fn warn_of_version_limit(key: &KeyRecord) {
    let versions = key.versions.iter().filter(|version| !version.state.is_destroyed()).count();
    if versions >= VERSIONS_MANY {
        tracing::warn!(key = %key.id, versions, "a key is close to the limit of {VERSIONS_MAX} versions: destroy old versions");
    }
}
