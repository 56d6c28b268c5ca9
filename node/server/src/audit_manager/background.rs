//! The periodic tasks of the audit log.

use super::AuditManager;
use super::retired_nodes::adopt_intents_of_retired_nodes_loop;
use crate::audit::ResolvedIntent;
use crate::service::Service;
use crate::task::spawn_detached;
use claviger_env::runtime;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Longest time until an audit record is durable.
const SYNC_EVERY: Duration = Duration::from_millis(100);
/// How often a new head of the audit log is stored in the ledger, if there are new records.
const HEAD_EVERY: Duration = Duration::from_secs(1);
/// How often the node writes merged records, retries failed writes to the audit log, and checks the current audit file.
const MAINTAIN_EVERY: Duration = Duration::from_secs(1);
/// Summaries leave this much disk space free for the log, in addition to the space needed to rewrite the database.
const SUMMARY_RESERVE_BYTES: u64 = 1 << 30;

impl AuditManager {
    /// Each task ends when the node is dropped.
    pub(crate) fn start_background_tasks(self: &Arc<Self>) {
        let service = &self.service;
        spawn_detached(sync_audit_log_loop(Arc::downgrade(service)));
        spawn_detached(flush_retry_and_restore_log_loop(Arc::downgrade(service)));
        spawn_detached(sign_and_store_heads_loop(Arc::downgrade(self)));
        spawn_detached(adopt_intents_of_retired_nodes_loop(Arc::downgrade(self)));
    }
}

async fn sync_audit_log_loop(service: Weak<Service>) {
    loop {
        runtime::sleep(SYNC_EVERY).await;
        let Some(service) = service.upgrade() else { return };
        if service.audit_log.has_unsynced_writes() {
            // The audit log keeps the error, and refuses further records.
            let _ = service.audit_log.sync().await;
        }
    }
}

/// Once a second: writes the rate-limited records, retries the records that the disk refused, starts summarizing finished
/// files, and restores the current file if it was removed.
async fn flush_retry_and_restore_log_loop(service: Weak<Service>) {
    let mut last_logged = None;
    loop {
        runtime::sleep(MAINTAIN_EVERY).await;
        let Some(service) = service.upgrade() else { return };

        service.audit_log.flush_flood_buffer();
        for txn in service.audit_log.retry_unwritten_records() {
            service.audit_log.resolved_intents.lock().add(ResolvedIntent::ByTxn(txn));
        }
        if service.audit_log.is_unwritable() {
            continue;
        }

        if service.audit_log.summaries.claim_backlog() {
            spawn_detached(summarize_finished_files(Arc::downgrade(&service)));
        }

        let restored = service.audit_log.restore_current_file_if_removed();
        match &restored {
            Ok(None) => {}
            Ok(Some(file)) => tracing::error!(
                file,
                "a file of the audit log was removed while this node writes it: the node writes the whole file again; find out what \
                 removes files in the data folder, and stop it"
            ),
            Err(_) if last_logged == restored.as_ref().err().cloned() => {}
            Err((file, why)) => tracing::error!(
                file,
                %why,
                "a file of the audit log was replaced or changed while this node writes it: keep a copy of the folder, and find \
                 out what changes files there; if a different file now has the audit file's name, move it away \
                 while this node runs, and the node will write its own file again"
            ),
        }
        last_logged = restored.err();
    }
}

async fn summarize_finished_files(service: Weak<Service>) {
    let mut has_warned = false;
    while let Some(running) = service.upgrade() {
        let usage = *running.disk_usage.lock();
        let is_disk_short = usage.is_some_and(|usage| usage.free_bytes < usage.database_bytes + SUMMARY_RESERVE_BYTES);

        if is_disk_short || running.audit_log.is_unwritable() {
            if !has_warned {
                has_warned = true;
                tracing::warn!(
                    "audit files are not summarized until the disk has more free space, so searches are slower"
                );
            }
            drop(running);
            runtime::sleep(MAINTAIN_EVERY).await;
        } else if !running.audit_log.summaries.build_next(&running.config.identity).await {
            return;
        }
    }
}

/// Signs and stores heads of the audit log. The first record after an idle period is signed at once, so that a new log can be verified.
/// Later records are signed in batches.
async fn sign_and_store_heads_loop(audit: Weak<AuditManager>) {
    let Some(mut newest) = audit.upgrade().map(|audit| audit.service.audit_log.subscribe_to_newest_record_number())
    else {
        return;
    };

    loop {
        newest.borrow_and_update();
        let Some(running) = audit.upgrade() else { return };

        let is_open = running.service.seal.is_open();
        let signed = running.sign_and_store_head().await;
        if let Err(why) = &signed {
            tracing::debug!(%why, "cannot store the audit head yet");
        }
        drop(running);

        // A sealed node signs nothing, so this task needs no timer. Opening the node writes a record, which wakes the task.
        if is_open {
            runtime::sleep(HEAD_EVERY).await;
        }

        // Calls that ended while this task signed or slept may have left intents in the ledger. The next head removes those intents.
        let has_intents_left =
            is_open && audit.upgrade().is_some_and(|audit| !audit.service.audit_log.resolved_intents.lock().is_empty());
        if signed.is_ok() && !has_intents_left && newest.changed().await.is_err() {
            return;
        }
    }
}
