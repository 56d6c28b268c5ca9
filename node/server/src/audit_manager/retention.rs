//! Removes the oldest audit records, as `[audit] keep_days` and `keep_bytes` say. Only whole files are removed, and a record in the audit
//! log says how many records are gone.

use super::AuditManager;
use crate::audit::{AuditLogFailed, RetentionClock, select_old_files};
use crate::config::AuditRetention;
use claviger_core::audit::{AuditRecord, OutcomeCode, SignedHead};
use claviger_core::codec::Canonical;
use claviger_core::encrypted_records::undecodable_record_error;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::record::{RecordKey, RecordView, Table};
use claviger_env::runtime;
use std::sync::Arc;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// Maximum time to wait until a signed head in the ledger covers the audit record that announces a removal. After a timeout, the
/// removal is retried later.
const HEAD_WAIT_MAX: Duration = Duration::from_secs(10);

/// Remembers the last removal attempt, so that repeated failures do not fill the logs with the same message.
#[derive(Default)]
pub(super) struct RemovalState {
    /// The number of removed records that was announced in the newest removal record.
    announced_count: u64,
    /// An upper bound on the record number of the newest removal record.
    announced_by: u64,
    last_failure: String,
}

impl AuditManager {
    pub fn set_retention(&self, retention: AuditRetention) {
        *self.retention.lock() = retention;
    }

    /// Keeps the audit log within its limits, and tracks its growth. The process that measures the disk calls this.
    pub async fn enforce_budget_forever(self: Arc<Self>) {
        loop {
            if let Err(why) = self.remove_old_records().await {
                tracing::debug!(%why, "old records of the audit log are not removed yet");
            }
            self.measure_disk_budget();
            runtime::sleep(CHECK_EVERY).await;
        }
    }

    /// If this call removed any records, returns the total number of records removed so far.
    pub(crate) async fn remove_old_records(&self) -> Result<Option<u64>, Error> {
        let log = &self.service.audit_log;
        let to_error = |why| self.report_failed_removal(&why);
        let files = self.refresh_file_list().await.map_err(to_error)?;

        let retention = *self.retention.lock();
        let has_limit = retention.keep_days.is_some() || retention.keep_bytes.is_some();
        if !has_limit || !self.service.seal.is_open() || log.is_unwritable() {
            return Ok(None);
        }

        let reading = self.service.clock_watch.read_and_detect_jump();
        let cluster_time = self.service.ledger.applied_position().cluster_time;
        let clock = RetentionClock { now: reading.now, earliest: reading.earliest_time().min(cluster_time) };
        if let Some(newest) = files.last() {
            log.rotate_file_when_due(newest, retention, clock.earliest).map_err(to_error)?;
            // To free disk space, old files must be removed, and a file can be removed only once the next file has a record. Few records
            // are written while the disk is full, so write the refusal totals now to give the newest file its first record.
            if newest.start.is_none() {
                log.write_refusal_totals();
            }
        }

        // Keep the record that the head in the ledger points to, because the node must find that record the next time it is unsealed.
        let head = self.record_number_of_head_in_ledger()?;
        let Some(old) = select_old_files(&files, retention, clock, head) else { return Ok(None) };
        let announced_by = self.announce_removal(old.last_record).map_err(to_error)?;
        self.await_ledger_head_covering_record(announced_by).await?;

        let count = old.last_record;
        let service = self.service.clone();
        runtime::run_blocking(move || service.audit_log.remove_old_files(&old)).await.map_err(to_error)?;
        self.refresh_file_list().await.map_err(to_error)?;

        self.removal.lock().last_failure.clear();
        tracing::info!(
            pages = count,
            "the oldest records of the audit log were removed, as `keep_days` or `keep_bytes` says"
        );
        Ok(Some(count))
    }

    /// Writes an audit record that announces the removal of the first `count` records. Returns the record number that a signed head
    /// must cover before those records may be removed.
    fn announce_removal(&self, count: u64) -> Result<u64, AuditLogFailed> {
        let mut removal = self.removal.lock();
        if removal.announced_count < count {
            let record = AuditRecord::new(self.service.config.node, self.service.env.clock.now(), OutcomeCode::Removed);
            self.service.audit_log.append_record(AuditRecord { count, ..record })?;

            removal.announced_count = count;
            removal.announced_by = self.service.audit_log.position().next - 1;
        }
        Ok(removal.announced_by)
    }

    fn report_failed_removal(&self, why: &AuditLogFailed) -> Error {
        let mut removal = self.removal.lock();
        if removal.last_failure != why.to_string() {
            tracing::warn!(%why, "old files of the audit log could not be listed or removed; the node keeps trying");
            removal.last_failure = why.to_string();
        }
        UnavailableReason::AuditLogFull.into()
    }

    /// Waits until the ledger holds a signed head of this node's audit log that covers the record. Without such a head, the record could
    /// be forged.
    async fn await_ledger_head_covering_record(&self, record_number: u64) -> Result<(), Error> {
        let mut position = self.service.ledger.subscribe_to_applied_position();
        let covered = async {
            while self.record_number_of_head_in_ledger()? < record_number {
                position.changed().await.map_err(|_| UnavailableReason::Stopping)?;
            }
            Ok(())
        };
        runtime::timeout(HEAD_WAIT_MAX, covered).await.unwrap_or(Err(UnavailableReason::Deadline.into()))
    }

    /// Returns the record number in this node's newest signed head in the ledger, or 0 if there is no head.
    fn record_number_of_head_in_ledger(&self) -> Result<u64, Error> {
        let record_key = RecordKey::from_number(Table::AuditHead, self.service.config.node.0);
        let Some(record) = self.service.ledger.view().record(&record_key) else { return Ok(0) };
        let head = SignedHead::from_bytes(&record.value).map_err(undecodable_record_error)?;
        Ok(head.head.number)
    }
}
