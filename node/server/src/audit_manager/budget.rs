//! How the audit log uses the disk, for the status and the metrics.

use super::AuditManager;
use crate::audit::{AuditLogFailed, CallerVolumes, GrowthHistory, LogFile};
use crate::config::AuditRetention;
use claviger_core::spiffe::SpiffeId;
use claviger_core::time::DAY_MS;
use claviger_env::runtime;

/// See the message `DiskBudget` in `cluster.proto`.
pub struct DiskBudget {
    pub reserve_bytes: u64,
    pub is_reserve_in_use: bool,
    pub days_until_full: Option<f64>,
    pub audit_bytes: u64,
    pub audit_bytes_per_day: u64,
    pub history_days: f64,
    /// The top caller, and its fraction of the recent records.
    pub top_caller: Option<(SpiffeId, f64)>,
    pub retention: AuditRetention,
}

#[derive(Default)]
pub(super) struct LogUsage {
    files: Vec<LogFile>,
    /// The log's count of written bytes when `files` were listed.
    written_bytes: u64,
    /// None until the files were listed.
    growth: Option<GrowthHistory>,
    callers: CallerVolumes,
}

impl AuditManager {
    pub(super) async fn refresh_file_list(&self) -> Result<Vec<LogFile>, AuditLogFailed> {
        let previous = self.usage.lock().files.clone();
        let service = self.service.clone();
        let files =
            runtime::run_blocking(move || service.audit_log.list_files(&previous, &service.config.identity)).await?;

        let written_bytes = self.service.audit_log.written_bytes();
        let now = self.service.env.clock.now();
        let mut usage = self.usage.lock();
        usage.files.clone_from(&files);
        usage.written_bytes = written_bytes;
        usage
            .growth
            .get_or_insert_with(|| GrowthHistory::from_files(&files, written_bytes, now, self.days_since_boot()));
        Ok(files)
    }

    /// Adds a sample to the disk's history, without reading the disk. Returns None for a short time after startup.
    pub fn measure_disk_budget(&self) -> Option<DiskBudget> {
        let disk = (*self.service.disk_usage.lock())?;
        let retention = *self.retention.lock();
        let log = &self.service.audit_log;
        let mut usage = self.usage.lock();
        let today = self.days_since_boot();

        let written_bytes = log.written_bytes();
        let audit_bytes = usage.files.iter().map(|file| file.bytes).sum::<u64>() + written_bytes - usage.written_bytes;
        let reserve_bytes = disk.reserve_bytes();
        let rates =
            usage.growth.as_mut()?.measure(today, written_bytes, disk.free_bytes + audit_bytes, reserve_bytes / 2);
        usage.callers.sample(log, today);

        let is_reserve_in_use = log.is_reserve_in_use();
        let days_until_full = match is_reserve_in_use {
            true => Some(0.0),
            false => rates.days_until_full(disk.free_bytes.saturating_sub(reserve_bytes), audit_bytes, retention),
        };

        let now = self.service.env.clock.now();
        let oldest = usage.files.iter().filter_map(|file| file.start).find(|start| start.time <= now);
        Some(DiskBudget {
            reserve_bytes,
            is_reserve_in_use,
            days_until_full,
            audit_bytes,
            audit_bytes_per_day: rates.audit_log as u64,
            history_days: oldest.map_or(0.0, |start| now.ms_since(start.time) as f64 / DAY_MS as f64),
            top_caller: usage.callers.top_caller(),
            retention,
        })
    }

    fn days_since_boot(&self) -> f64 {
        self.service.boottime().as_millis() as f64 / DAY_MS as f64
    }
}
