//! Summaries of finished audit files, which let a search skip most of the log.
//!
//! A summary is derived data. The node signs it, and uses it only if it describes the file as that file is now. Otherwise the search
//! reads the audit file, and the node builds the summary again. So a summary need not survive a crash, and its contents are not synced.

mod build;
mod file;
mod index;
mod plan;
#[cfg(test)]
mod tests;

use super::query::ResultPage;
use super::scan::{FilePart, FrameRange};
use super::{AuditLogFailed, FILE_NAME_PREFIX, file_name, parse_file_number};
use claviger_core::audit::AuditLogPosition;
use claviger_core::crypto::SigningKey;
use claviger_core::name::VerifyingKey;
use claviger_core::time::UnixMs;
use claviger_env::disk::{AppendFile, Disk, DiskFailed};
use claviger_env::runtime;
use file::{FileIdentity, SummaryFile, Unusable};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// This prefix differs from the prefix of the audit files, so that `audit verify files/audit-*` does not match summaries.
const SUMMARY_NAME_PREFIX: &str = "summary-";
/// Opening and verifying a summary takes about as long as reading this much of the log.
const OPENING_COST_BYTES: usize = 32 << 10;

/// Which audit files get a summary, and how detailed it is.
#[derive(Clone, Copy, Debug)]
pub struct SummaryLimits {
    /// Shorter audit files get no summary.
    pub file_bytes_min: u64,
    /// Size of a block, which is the amount of the file that a search must read for one match.
    pub block_bytes: u64,
    /// Maximum size of a summary with merged records, as a percentage of its audit file. If the summary would be larger, the merged
    /// records are left out.
    pub percent_of_file_max: u64,
}

/// The default limits. Files under 1 MiB get no summary, because a search reads them in a few milliseconds. With this block size, the
/// table of blocks takes 0.2 % of a file's size.
pub const SUMMARY_LIMITS: SummaryLimits =
    SummaryLimits { file_bytes_min: 1 << 20, block_bytes: 32 << 10, percent_of_file_max: 5 };

pub(crate) struct Summaries {
    disk: Arc<dyn Disk>,
    limits: SummaryLimits,
    backlog: Mutex<Backlog>,
}

struct Backlog {
    /// Audit files that need a new summary.
    files: BTreeSet<u64>,
    /// The file that the node writes to.
    unfinished_file: u64,
    is_being_worked_on: bool,
}

/// The plan for scanning one audit file for a query, computed from the file's summary.
pub(super) struct ScanPlan {
    pub ranges: Vec<FrameRange>,
    pub end_position: AuditLogPosition,
    pub latest_time: UnixMs,
    /// The cost of making this plan, expressed as the number of log bytes that could be read in the same time.
    pub cost_bytes: usize,
}

impl Summaries {
    /// Finds the files without a summary, and removes the summaries without a file.
    pub(super) fn open(disk: Arc<dyn Disk>, unfinished_file: u64, limits: SummaryLimits) -> Summaries {
        let backlog = Mutex::new(Backlog { files: BTreeSet::new(), unfinished_file, is_being_worked_on: false });
        let summaries = Summaries { disk, limits, backlog };
        if let Err(why) = summaries.compare_with_log_files() {
            tracing::warn!(%why, "the summaries of the audit log cannot be checked, so searches may be slow");
        }
        summaries
    }

    fn compare_with_log_files(&self) -> Result<(), DiskFailed> {
        let names = self.disk.list_files()?;
        let numbers = |prefix| BTreeSet::from_iter(names.iter().filter_map(|name| parse_file_number(prefix, name)));
        let files = numbers(FILE_NAME_PREFIX);
        let summaries = numbers(SUMMARY_NAME_PREFIX);

        for number in files.difference(&summaries) {
            if let Some(file) = self.disk.open_existing_file(&file_name(*number))? {
                self.request(*number, file.len()?);
            }
        }

        let missing = self.backlog.lock().files.len();
        if missing > 0 {
            tracing::info!(
                files = missing,
                "summarizing audit files, newest first; searches are slower until that is done"
            );
        }

        for number in summaries.difference(&files) {
            self.remove(*number);
        }
        Ok(())
    }

    /// Records that audit file `number` is finished, because the node has started the next file.
    pub(super) fn note_finished_file(&self, number: u64, bytes: u64) {
        self.backlog.lock().unfinished_file = number + 1;
        self.request(number, bytes);
    }

    fn needs_summary(&self, number: u64, bytes: u64) -> bool {
        bytes >= self.limits.file_bytes_min && number < self.backlog.lock().unfinished_file
    }

    /// Requests a summary for an audit file. Returns true if this call adds the file to the backlog.
    fn request(&self, number: u64, bytes: u64) -> bool {
        self.needs_summary(number, bytes) && self.backlog.lock().files.insert(number)
    }

    /// Returns true if summaries are missing, and no task builds them. The caller must then call [`Summaries::build_next`] until that
    /// returns false.
    pub(crate) fn claim_backlog(&self) -> bool {
        let mut backlog = self.backlog.lock();
        !backlog.files.is_empty() && !std::mem::replace(&mut backlog.is_being_worked_on, true)
    }

    /// Builds the newest missing summary, because most searches ask about recent calls. Returns false if none is missing.
    pub(crate) async fn build_next(&self, key: &SigningKey) -> bool {
        let number = {
            let mut backlog = self.backlog.lock();
            backlog.is_being_worked_on = !backlog.files.is_empty();
            let Some(number) = backlog.files.last() else { return false };
            *number
        };

        if let Err(why) = self.build(number, key).await {
            let file = file_name(number);
            tracing::warn!(file, %why, "an audit file cannot be summarized; the next search of it tries again");
        }
        // Remove the file from the backlog only now, because searches keep requesting the summary until it is written.
        self.backlog.lock().files.remove(&number);
        true
    }

    async fn build(&self, number: u64, key: &SigningKey) -> Result<(), AuditLogFailed> {
        // Retention cannot remove the audit file while it is open here.
        let Some(audit_file) = self.disk.open_existing_file(&file_name(number))? else { return Ok(()) };

        let read_file = audit_file.clone();
        let limits = self.limits;
        let public_key = key.public_key();
        let (header, sections) =
            runtime::run_blocking(move || build::summarize_file(number, &*read_file, limits, public_key)).await?;
        let disk = self.disk.clone();
        let bytes = file::encode_summary(&header, &sections, key);

        // Remove the old summary first, because another OS user may own the file. If a search has the file open, the removal fails, and
        // the file is truncated below instead.
        self.remove(number);
        let write = move || {
            let summary = disk.open_file(&summary_name(number))?;
            summary.truncate(0).and_then(|()| summary.append(&bytes))
        };
        Ok(runtime::run_blocking(write).await?)
    }

    /// Ignores failures, because the summary might not exist. If a summary outlives its audit file, the next start removes the summary.
    pub(super) fn remove(&self, number: u64) {
        if let Err(why) = self.disk.remove_file(&summary_name(number)) {
            tracing::debug!(%why, file = summary_name(number), "a summary was not removed");
        }
    }

    /// Plans the scan of an audit file. Returns None if the file has no usable summary. If the summary alone answers the query, adds
    /// the matches to the page and returns a plan that reads nothing.
    pub(super) fn plan_scan(
        &self,
        part: &FilePart<'_>,
        page: &mut ResultPage<'_>,
        key: &VerifyingKey,
    ) -> Option<ScanPlan> {
        // Use the summary only if the reader reads to the end of the file. The reader may stop earlier if the file was still being
        // written when the reader began.
        let (_, from_byte) = part.from;
        let is_rest_of_file = from_byte < part.end_byte && part.file.len() == Ok(part.end_byte);
        if !is_rest_of_file || !self.needs_summary(part.number, part.end_byte) {
            return None;
        }

        let plan = match self.disk.open_existing_file(&summary_name(part.number)) {
            Ok(Some(summary)) => plan_with_summary(summary, part, page, key),
            Ok(None) => {
                self.request(part.number, part.end_byte);
                return None;
            }
            Err(_) => Err(Unusable),
        };

        if plan.is_err() && self.request(part.number, part.end_byte) {
            tracing::warn!(
                file = summary_name(part.number),
                "a summary of the audit log is damaged or does not match its file, so it is built again; unless the host has crashed, \
                 run `claviger audit verify`, and find out what changed it"
            );
        }
        plan.ok()
    }
}

fn plan_with_summary(
    summary: Arc<dyn AppendFile>,
    part: &FilePart<'_>,
    page: &mut ResultPage<'_>,
    key: &VerifyingKey,
) -> Result<ScanPlan, Unusable> {
    let mut summary = SummaryFile::open(summary, FileIdentity::read(part.number, part.file)?, key)?;
    Ok(ScanPlan {
        ranges: plan::find_ranges(&mut summary, part.from, page)?,
        end_position: summary.header.end_position,
        latest_time: summary.header.times.latest,
        cost_bytes: OPENING_COST_BYTES + summary.bytes_read,
    })
}

fn summary_name(file_number: u64) -> String {
    format!("{SUMMARY_NAME_PREFIX}{file_number:010}")
}
