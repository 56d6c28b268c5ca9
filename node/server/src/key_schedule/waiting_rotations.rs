//! Finishes the rotations whose new version has become safe, and counts the rotations that still wait. Also watches how far the backups
//! and the second region lag behind, because a call that creates an object cannot wait for them to catch up.

use super::{KEYS_PER_STEP, STEP_PAUSE, begin_own_request, commit_and_audit};
use crate::service::Service;
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, TxnContext, TxnMetadata};
use claviger_core::error::Error;
use claviger_core::name::{KeyName, Revision};
use claviger_core::policy::Operation;
use claviger_env::{entropy, runtime};
use futures_util::future::join_all;
use std::sync::{Arc, Weak};
use std::time::Duration;

const SCAN_EVERY: Duration = Duration::from_secs(2);
/// Maximum pause between scans. The pause grows with the duration of the last scan, which is long if many rotations wait.
const PAUSE_MAX: Duration = Duration::from_secs(10);

pub(crate) async fn finish_waiting_rotations_loop(service: Weak<Service>) {
    let mut pause = SCAN_EVERY;
    loop {
        runtime::sleep(pause).await;
        let Some(service) = service.upgrade() else { return };
        if service.ledger.is_restore_rehearsal() {
            return;
        }

        let started = service.boottime();
        let waiting = finish_safe_rotations(&service).await.unwrap_or(0);
        service.metrics.rotations_waiting.set(waiting);
        pause = (service.elapsed_since(started) * 4).clamp(SCAN_EVERY, PAUSE_MAX);

        service.watch_copy_lag().await;
    }
}

/// Returns the number of rotations that still wait. Fails while the node is sealed.
async fn finish_safe_rotations(service: &Arc<Service>) -> Result<i64, Error> {
    let scan = |after| {
        service.inspect_local_records(|txn_ctx| Ok(decide::scan_pending_rotations(txn_ctx, after, KEYS_PER_STEP)))
    };
    let mut page = scan(None)?;
    if page.is_empty() {
        return Ok(0);
    }

    let second_region_revision = service.query_second_region_revision().await;
    let mut waiting = 0;
    while let Some(&(last, _)) = page.last() {
        // Concurrent transactions share one entry of the Raft log.
        let pending = page.iter().filter_map(|(_, pending)| pending.as_ref());
        let outcomes = join_all(pending.map(|one| finish_rotation(service, &one.key, second_region_revision))).await;
        waiting += outcomes.iter().filter(|outcome| outcome.is_err()).count() as i64;

        runtime::sleep(STEP_PAUSE).await;
        page = scan(Some(last))?;
    }
    Ok(waiting)
}

/// Finishes one rotation, or fails if the rotation must still wait. Reading stale local records is safe, because the transaction is
/// refused if the key has changed.
async fn finish_rotation(
    service: &Arc<Service>,
    name: &KeyName,
    second_region_revision: Revision,
) -> Result<(), Error> {
    let drbg = || entropy::new_drbg(&*service.env.entropy);
    let mut is_ready = false;
    let cleanup = service.inspect_local_records(|txn_ctx| {
        let Some((key, _)) = decide::read_key(txn_ctx, name)? else { return Ok(None) };
        if !decide::has_waiting_rotation(txn_ctx, &key) {
            return Ok(decide::delete_obsolete_rotation(txn_ctx, &key, &mut drbg())?);
        }
        decide::check_next_version_is_safe(&TxnContext { second_region_revision, ..*txn_ctx }, &key)?;
        is_ready = true;
        Ok(None)
    })?;
    if let Some(txn) = cleanup {
        service.try_commit_once(txn).await?;
    }
    if !is_ready {
        return Ok(());
    }

    let ctx = begin_own_request(service, Operation::RotateKey, name.to_string())?;
    let intent = ctx.build_intent_audit_record();
    let metadata = TxnMetadata { request: None, audit_record: Some(intent.to_bytes()) };
    let decided = service.inspect_local_records(|txn_ctx| {
        decide::finish_waiting_rotation(&TxnContext { second_region_revision, ..*txn_ctx }, name, metadata, &mut drbg())
    })?;
    let Some(decision) = decided else { return Ok(()) };
    commit_and_audit(service, ctx, decision.txn, &intent).await
}
