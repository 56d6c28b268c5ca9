//! Keeps the destination up to date between scheduled backups: polls the cluster, and makes a copy when it has new key material, new
//! shares, other slots or a new generation.
//!
//! The backup that the cluster has confirmed may be in another program's destination. So this program relies only on backups that it
//! has verified itself.

use crate::args::RunArgs;
use crate::backup::{self, Backup, BackupReason};
use crate::confirmation::{confirm, is_recorded};
use crate::destination::Destination;
use crate::failure::BackupFailure;
use crate::name::BackupName;
use crate::output::print_failure;
use crate::pacing::{AttemptBackoff, CopyBudget, HOUR};
use crate::report::make_and_report_backup;
use claviger_client::Client;
use claviger_client::v1::{BackupProblem, GetBackupStatusResponse};
use claviger_core::name::Lineage;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

/// Polls at this rate tell the nodes that a backup program is running and will back up any new key. Under the rule
/// `rotate_after_backup`, nodes accept KMIP keys only while a backup program polls at this rate.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// The polling interval while this program cannot make copies.
const SLOW_POLL_EVERY: Duration = Duration::from_secs(3);
/// The interval at which a persistent problem is printed again.
const REPORT_EVERY: Duration = Duration::from_secs(300);

/// The newest backup that this program has read back.
struct VerifiedBackup {
    name: BackupName,
    lineage: Lineage,
    problem: BackupProblem,
    was_recorded: bool,
    /// Limits repeated confirmations, because each one writes audit records, even in a sealed cluster.
    confirmation: AttemptBackoff,
}

impl VerifiedBackup {
    /// Returns true if the cluster was rolled back to a state before this backup. The cluster may then reuse revisions for other keys.
    fn is_ahead_of(&self, status: &GetBackupStatusResponse) -> bool {
        self.name.revision > status.revision || (self.was_recorded && !is_recorded(&self.name, status))
    }
}

fn is_up_to_date(name: &BackupName, status: &GetBackupStatusResponse) -> bool {
    name.generation == status.generation
        && name.share_epoch == u64::from(status.share_epoch)
        && name.revision >= status.material_revision.max(status.slots_revision)
}

pub struct ChangeWatcher<'a> {
    args: &'a RunArgs,
    destination: &'a Destination,
    client: Option<Client>,
    newest: Option<VerifiedBackup>,
    has_read_destination: bool,
    has_last_backup_failed: bool,
    budget: CopyBudget,
    retry: AttemptBackoff,
    last_report: Option<Instant>,
}

impl<'a> ChangeWatcher<'a> {
    pub fn new(args: &'a RunArgs, destination: &'a Destination) -> ChangeWatcher<'a> {
        let copies_per_hour = args.copies_per_hour.and_then(NonZeroU32::new);
        ChangeWatcher {
            args,
            destination,
            client: None,
            newest: None,
            has_read_destination: false,
            has_last_backup_failed: false,
            budget: CopyBudget::new(copies_per_hour, Instant::now()),
            retry: AttemptBackoff::default(),
            last_report: None,
        }
    }

    pub fn note_backup(&mut self, backup: Backup) {
        let problem = backup.problem();
        let Backup { name, lineage, recorded, .. } = backup;
        self.newest = Some(VerifiedBackup {
            name,
            lineage,
            problem,
            was_recorded: recorded,
            confirmation: AttemptBackoff::default(),
        });

        self.retry = AttemptBackoff::default();
        self.last_report = None;
        self.has_last_backup_failed = false;
    }

    pub fn note_failure(&mut self) {
        self.has_last_backup_failed = true;
    }

    pub fn poll_interval(&self) -> Duration {
        let can_copy = !self.has_last_backup_failed && self.args.copies_per_hour != Some(0);
        if can_copy { POLL_EVERY } else { SLOW_POLL_EVERY }
    }

    /// Returns None if the cluster is below feature level 9 or does not answer.
    pub async fn poll_cluster(&mut self) -> Option<GetBackupStatusResponse> {
        // The client is dropped after a failure. Creating a new client reads the certificates again.
        let status = async {
            let client = self.client.take().map_or_else(|| self.args.backup.new_client(), Ok)?;
            let status = client.backup_status().await?;
            self.client = Some(client);
            Ok(status)
        };

        status.await.unwrap_or_else(|failure: BackupFailure| {
            self.report(&BackupFailure {
                message: format!("cannot watch for new keys: {}", failure.message),
                ..failure
            });
            None
        })
    }

    pub async fn catch_up(&mut self, status: &GetBackupStatusResponse) {
        if !std::mem::replace(&mut self.has_read_destination, true) {
            self.resume_from_destination(status).await;
        }

        self.newest.take_if(|newest| newest.is_ahead_of(status));
        if self.newest.as_ref().is_none_or(|newest| !is_up_to_date(&newest.name, status)) && self.may_copy() {
            self.copy(status).await;
        } else {
            self.repeat_confirmation(status).await;
        }
    }

    /// Restores the watcher's state from the stored backups. Only the backup that the cluster has recorded is trusted, because any other
    /// backup may hold changes that the cluster has lost in a rollback.
    async fn resume_from_destination(&mut self, status: &GetBackupStatusResponse) {
        // If the destination cannot be read, the next copy will report the error.
        let stored = self.destination.list().await.unwrap_or_default();
        for backup in &stored {
            if backup.name.on_change && backup.name.time().elapsed().is_ok_and(|age| age < HOUR) {
                self.budget.spend_copy(Instant::now(), backup.bytes);
            }
        }
        if self.newest.is_some() {
            return;
        }

        let mut names = stored.into_iter().filter(|backup| !backup.unchecked).map(|backup| backup.name);
        let Some(name) = names.rfind(|name| Some(name.point()) == status.confirmed && is_up_to_date(name, status))
        else {
            return;
        };

        match backup::fetch_and_verify(self.destination, &name, self.args.backup.lineage.as_ref(), std::io::sink())
            .await
        {
            Ok(lineage) => {
                self.newest = Some(VerifiedBackup {
                    name,
                    lineage,
                    problem: BackupProblem::Unspecified,
                    was_recorded: true,
                    confirmation: AttemptBackoff::default(),
                });
            }
            Err(failure) => print_failure(&failure.with_hint("check that storage; the next backup replaces this one")),
        }
    }

    fn may_copy(&mut self) -> bool {
        if self.args.copies_per_hour == Some(0) {
            return false;
        }

        let now = Instant::now();
        let wait = self.budget.wait_for_copy(now);
        if !wait.is_zero() {
            let reason = format!(
                "warning: the hourly limit of copies is reached, so new keys and rotations wait {} s for a backup",
                wait.as_secs() + 1
            );
            let hint = "set a higher --copies-per-hour, or run `claviger-backup once`";
            self.report(&BackupFailure::new(&self.args.backup.place.to, reason).with_hint(hint));
        }
        wait.is_zero() && self.budget.has_time(now) && self.retry.is_due(now)
    }

    async fn copy(&mut self, status: &GetBackupStatusResponse) {
        let started = Instant::now();
        let uploads_before = self.destination.uploaded_backups();
        let reason = BackupReason::Change { generation: status.generation, revision: status.revision };
        // Reuse the polling client, because it is already connected to a node that responds.
        let result = make_and_report_backup(&self.args.backup, self.destination, self.client.clone(), reason).await;

        // If nothing was uploaded, the time was spent waiting for an outage to end, so it is not charged to the budget.
        if self.destination.uploaded_backups() > uploads_before {
            self.budget.spend_time(started, started.elapsed());

            let frees_space = result.as_ref().is_ok_and(|backup| backup.replaced_copies && !backup.versioned);
            if !frees_space || self.destination.hides_versioning() || self.args.copies_per_hour.is_some() {
                // If the uploaded copy failed its check, its size is unknown, so charge the maximum.
                self.budget.spend_copy(Instant::now(), result.as_ref().map_or(u64::MAX, |backup| backup.bytes));
            }
        }

        match result {
            Ok(backup) => self.note_backup(backup),
            Err(failure) => {
                self.note_failure();
                self.client = None;
                self.retry.record_failure(Instant::now());
                self.report(&failure);
            }
        }
    }

    /// Confirms the newest backup again if the cluster has not recorded it. A cluster cannot record a backup while it is sealed or below
    /// feature level 9.
    async fn repeat_confirmation(&mut self, status: &GetBackupStatusResponse) {
        let Some((newest, client)) = self.newest.as_mut().zip(self.client.as_ref()) else { return };
        newest.was_recorded = is_recorded(&newest.name, status);
        if newest.was_recorded
            || newest.name.generation != status.generation
            || !newest.confirmation.is_due(Instant::now())
        {
            return;
        }

        let confirmed = confirm(client, self.destination, &newest.lineage, &newest.name, newest.problem).await;
        newest.confirmation.record_failure(Instant::now()); // counts as failed until a poll shows it as recorded
        if let Err(failure) = confirmed {
            self.report(&failure);
        }
    }

    fn report(&mut self, failure: &BackupFailure) {
        if self.last_report.is_none_or(|last| last.elapsed() >= REPORT_EVERY) {
            self.last_report = Some(Instant::now());
            print_failure(failure);
        }
    }
}
