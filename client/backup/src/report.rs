//! Runs the steps of one backup, and reports the outcome to people and in the metrics.

use crate::args::BackupArgs;
use crate::backup::{self, Backup, BackupReason};
use crate::confirmation::confirm;
use crate::destination::Destination;
use crate::failure::BackupFailure;
use crate::history::{self, EarlierBackups};
use crate::lost_changes::UnprovenBackup;
use crate::metrics::BackupMetrics;
use crate::name::BackupName;
use crate::output::{print_failure, print_line};
use claviger_client::Client;

async fn make_backup(
    args: &BackupArgs,
    destination: &Destination,
    client: Option<Client>,
    reason: BackupReason,
) -> Result<Backup, BackupFailure> {
    let client = client.map_or_else(|| args.new_client(), Ok)?;
    let retention = args.retention();

    let stored = destination.list().await?;
    let earlier_are_gone = stored.is_empty() && warn_if_earlier_backups_are_gone(args, &client, destination).await;
    let status = if stored.is_empty() { None } else { client.backup_status().await? };
    let unproven = status.and_then(|status| UnprovenBackup::find(&stored, &status));

    let pieces = backup::stream_snapshot(&client);
    let mut backup =
        backup::store_verify_and_prune(pieces, destination, args.lineage.as_ref(), &retention, reason, unproven)
            .await?;
    backup.earlier_are_gone = earlier_are_gone;

    let confirmed = confirm(&client, destination, &backup.lineage, &backup.name, backup.problem()).await;
    backup.recorded = confirmed.inspect_err(print_failure).unwrap_or(false);
    if backup.recorded && backup.later.is_none() {
        backup::delete_replaced_copies(destination, &retention, &mut backup).await;
    }

    // Failing to save the node addresses does not make the backup fail.
    if (!backup.name.on_change || backup.is_first_of_generation)
        && let Err(failure) = async { destination.put_peers(backup::fetch_peers_toml(&client).await?).await }.await
    {
        print_failure(&failure);
    }
    Ok(backup)
}

/// If `client` is None, this creates a new client with the current certificates.
pub async fn make_and_report_backup(
    args: &BackupArgs,
    destination: &Destination,
    client: Option<Client>,
    reason: BackupReason,
) -> Result<Backup, BackupFailure> {
    let backup = make_backup(args, destination, client, reason).await;
    if let Some(file) = &args.metrics
        && let Err(failure) = BackupMetrics::record_outcome_in_file(file, &args.place.to, args.every, backup.as_ref())
    {
        print_failure(&failure);
    }

    let backup = backup?;
    print_line(&format!(
        "{}: {} bytes, read back and checked; {} older deleted",
        destination.display_path(&backup.name),
        backup.bytes,
        backup.deleted
    ));
    if let Some(name) = backup.with_lost_changes.as_ref().filter(|_| backup.later.is_none()) {
        print_failure(&describe_lost_changes(destination, name));
    }
    // Skip the remaining warnings for a copy on change. They are printed with each scheduled backup, which is often enough.
    if backup.name.on_change {
        return Ok(backup);
    }

    if let Some(first) = backup.undeleted.first() {
        let message = format!("old backups that could not be deleted: {}. {}", backup.undeleted.len(), first.message);
        print_failure(&BackupFailure { message, hint: first.hint.clone() });
    }
    if backup.versioned && args.retention().has_rules() {
        let reason = "keeps versions, so a deleted backup can still be fetched, and old shares still open it";
        print_failure(
            &BackupFailure::new(&args.place.to, reason)
                .with_hint("give the bucket a lifecycle rule that expires noncurrent versions"),
        );
    }
    if let Some(later) = &backup.later {
        let reason = format!(
            "has newer data than this one: {}. The cluster went back in time; nothing was deleted",
            backup.name
        );
        print_failure(
            &BackupFailure::new(destination.display_path(later), reason)
                .with_hint("find out why; then move the later backups to another folder"),
        );
    }
    Ok(backup)
}

pub fn describe_lost_changes(destination: &Destination, name: &BackupName) -> BackupFailure {
    let reason =
        "holds changes that the cluster has lost, perhaps keys. The cluster went back in time; this backup is kept";
    BackupFailure::new(destination.display_path(name), reason)
        .with_hint("follow the runbook lost-version; then move this backup to another folder")
}

/// Prints a warning but does not fail, because a new backup in the wrong place is better than no backup.
async fn warn_if_earlier_backups_are_gone(args: &BackupArgs, client: &Client, destination: &Destination) -> bool {
    let to = args.place.to.as_str();
    let earlier = history::find_sign_of_earlier_backups(client, destination, args.metrics.as_deref(), to).await;
    let warning = match &earlier {
        EarlierBackups::NotFound => return false,
        EarlierBackups::Gone(sign) => format!("warning: all earlier backups are gone; {sign}"),
        EarlierBackups::Unknown => {
            "warning: there are no earlier backups here. Ignore this if the destination is new".to_owned()
        }
    };

    print_failure(
        &BackupFailure::new(to, warning)
            .with_hint("check that the disk is mounted, or find out who deleted the backups"),
    );
    matches!(earlier, EarlierBackups::Gone(_))
}
