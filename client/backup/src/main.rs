//! claviger-backup: saves snapshots of a cluster to a folder or a bucket, and reads each of them back to check it.
//!
//! It is a separate program, so that cloud credentials and cloud libraries stay away from the nodes, and from the
//! machines on which custodians decrypt their shares.

mod args;
mod backup;
mod bucket;
mod destination;
mod failure;
#[cfg(test)]
mod fake_s3;
mod history;
mod metrics;
mod name;
mod retention;
#[cfg(test)]
mod tests;

use args::{BackupArgs, BackupLocation, Cli, FetchArgs, Verb};
use backup::Backup;
use clap::{CommandFactory, FromArgMatches};
use claviger_client::Client;
use claviger_host::variables;
use destination::Destination;
use failure::BackupFailure;
use history::EarlierBackups;
use metrics::BackupMetrics;
use name::BackupName;
use std::io::Write;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};
use tokio::signal::unix::{SignalKind, signal};

/// Exit code if the new backup is good, but an older one has a later state.
const EXIT_WENT_BACK: u8 = 4;
/// Longest wait of `run` after a failure.
const RETRY_WAIT_MAX: Duration = Duration::from_secs(300);

fn main() -> ExitCode {
    let matches = variables::ignore_empty(Cli::command()).try_get_matches();
    let cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(usage) => {
            let _ = usage.print(); // fails only if the terminal is gone
            return ExitCode::from(u8::from(usage.use_stderr()));
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime
        .map_err(|e| BackupFailure::new("this host", e))
        .and_then(|runtime| runtime.block_on(run_verb(cli.verb)));
    result.unwrap_or_else(|failure| {
        print_failure(&failure);
        ExitCode::FAILURE
    })
}

async fn run_verb(verb: Verb) -> Result<ExitCode, BackupFailure> {
    match verb {
        Verb::Run(args) => run_on_schedule(&args).await,
        Verb::Once(args) => {
            let backup = make_and_report_backup(&args, &open_destination(&args.place)?).await?;
            Ok(backup.later.map_or(ExitCode::SUCCESS, |_| ExitCode::from(EXIT_WENT_BACK)))
        }
        Verb::List(location) => list_backups(&open_destination(&location)?).await,
        Verb::Fetch(args) => fetch_to_file(&args).await,
    }
}

async fn list_backups(destination: &Destination) -> Result<ExitCode, BackupFailure> {
    for backup in destination.list().await? {
        print_line(&format!("{}  {}", backup.name, backup.bytes));
        if backup.unchecked {
            let warning = BackupFailure::new(
                destination.display_path(&backup.name),
                "warning: was never read back, and may be damaged",
            );
            print_failure(&warning.with_hint("`claviger-backup fetch` checks it"));
        }
    }

    warn_of_renamed_backups(destination).await?;
    Ok(ExitCode::SUCCESS)
}

async fn warn_of_renamed_backups(destination: &Destination) -> Result<(), BackupFailure> {
    let renamed = destination.list_renamed().await?;
    if let Some(newest) = renamed.last() {
        let reason =
            format!("warning: compressed or renamed backups are left out; this is the newest of {}", renamed.len());
        print_failure(
            &BackupFailure::new(destination.display_path(newest), reason)
                .with_hint("unpack it, so that its name ends in .snapshot"),
        );
    }
    Ok(())
}

fn open_destination(location: &BackupLocation) -> Result<Destination, BackupFailure> {
    // Values that are not UTF-8 belong to other programs.
    let to_utf8 = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    Destination::open(
        &location.to,
        &std::env::vars_os().filter_map(to_utf8).collect::<Vec<_>>(),
        location.instance_identity,
    )
}

/// Makes backups until a signal ends the program. A backup that is under way is finished first.
async fn run_on_schedule(args: &BackupArgs) -> Result<ExitCode, BackupFailure> {
    let destination = open_destination(&args.place)?;
    let signal_error = |e| BackupFailure::new("signals", e);
    let (mut terminate, mut interrupt) = (
        signal(SignalKind::terminate()).map_err(signal_error)?,
        signal(SignalKind::interrupt()).map_err(signal_error)?,
    );
    // SIGHUP would end a process without a handler, and systemd would not restart it. Each backup reads the certificates again anyway.
    let _hangup = signal(SignalKind::hangup()).map_err(signal_error)?;
    // The age of the newest backup decides, because the program may be restarted often.
    let newest = destination.list().await.unwrap_or_default().into_iter().rfind(|backup| !backup.unchecked);
    let age = newest.and_then(|backup| SystemTime::now().duration_since(backup.name.time()).ok());
    let mut wait = age.map_or(Duration::ZERO, |age| args.every.saturating_sub(age));
    loop {
        tokio::select! {
            biased;
            _ = terminate.recv() => return Ok(ExitCode::SUCCESS),
            _ = interrupt.recv() => return Ok(ExitCode::SUCCESS),
            () = tokio::time::sleep(wait) => {}
        }
        let started = tokio::time::Instant::now();
        wait = match make_and_report_backup(args, &destination).await {
            Ok(_) => args.every.saturating_sub(started.elapsed()),
            Err(failure) => {
                print_failure(&failure);
                args.every.min(RETRY_WAIT_MAX)
            }
        };
    }
}

/// Makes one backup, and reports it.
async fn make_and_report_backup(args: &BackupArgs, destination: &Destination) -> Result<Backup, BackupFailure> {
    let backup = async {
        let client = args.new_client()?;
        let earlier_are_gone = warn_if_earlier_backups_are_gone(args, &client, destination).await?;
        let backup = backup::store_verify_and_prune(
            backup::stream_snapshot(&client),
            destination,
            args.lineage.as_ref(),
            &args.retention(),
        )
        .await?;
        // The backup is good even without the addresses.
        if let Err(failure) = async { destination.put_peers(backup::fetch_peers_toml(&client).await?).await }.await {
            print_failure(&failure);
        }
        confirm_to_cluster(&client, &backup).await;
        Ok(Backup { earlier_are_gone, ..backup })
    }
    .await;
    if let Some(file) = &args.metrics {
        BackupMetrics::record_outcome_in_file(file, &args.place.to, args.every, backup.as_ref())
            .unwrap_or_else(|failure| print_failure(&failure));
    }
    let backup = backup?;
    print_line(&format!(
        "{}: {} bytes, read back and checked; {} older deleted",
        destination.display_path(&backup.name),
        backup.bytes,
        backup.deleted
    ));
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
            "is of a later state than this one: {}. The cluster went back in time; nothing was deleted",
            backup.name
        );
        print_failure(
            &BackupFailure::new(destination.display_path(later), reason)
                .with_hint("find out why; then move the later backups to another folder"),
        );
    }
    Ok(backup)
}

/// Only warns: a new backup in the wrong place is better than none.
async fn warn_if_earlier_backups_are_gone(
    args: &BackupArgs,
    client: &Client,
    destination: &Destination,
) -> Result<bool, BackupFailure> {
    if !destination.list().await?.is_empty() {
        return Ok(false);
    }
    let to = args.place.to.as_str();
    let earlier = history::find_sign_of_earlier_backups(client, destination, (args.metrics.as_deref(), to)).await;
    let warning = match &earlier {
        EarlierBackups::NotFound => return Ok(false),
        EarlierBackups::Gone(sign) => format!("warning: all earlier backups are gone; {sign}"),
        EarlierBackups::Unknown => {
            "warning: there are no earlier backups here. Ignore this if the destination is new".to_owned()
        }
    };
    print_failure(
        &BackupFailure::new(to, warning).with_hint("check that the disk is mounted, or who has deleted the backups"),
    );
    Ok(matches!(earlier, EarlierBackups::Gone(_)))
}

/// The backup is good even if the cluster does not learn of it.
async fn confirm_to_cluster(client: &Client, backup: &Backup) {
    let why = match client.confirm_snapshot(&backup.lineage.0).await {
        Ok(true) => return,
        Ok(false) => "the cluster can record it only when all nodes run 0.4.0 or later".to_owned(),
        Err(error) => error.to_string(),
    };
    print_failure(&BackupFailure::new("the backup is good, but `claviger report` will not count it", why));
}

/// Copies a backup into a file, which appears only when it is complete and checked.
async fn fetch_to_file(args: &FetchArgs) -> Result<ExitCode, BackupFailure> {
    let (destination, out) = (open_destination(&args.place)?, &args.out);
    let name = match &args.name[..] {
        "latest" => latest_backup_unless_went_back(&destination, &args.place.to).await?,
        name => name
            .parse()
            .map_err(|error| BackupFailure::new(name, error).with_hint("`claviger-backup list` shows the names"))?,
    };
    if out.symlink_metadata().is_ok() {
        return Err(BackupFailure::new(out.display(), "exists already").with_hint("choose another place"));
    }
    let failed = |e: std::io::Error| BackupFailure::new(out.display(), e);
    let folder = out.parent().filter(|folder| !folder.as_os_str().is_empty());
    let mut file = tempfile::NamedTempFile::new_in(folder.unwrap_or(".".as_ref())).map_err(failed)?;
    backup::fetch_and_verify(&destination, &name, args.lineage.as_ref(), &mut file).await?;
    file.as_file().sync_all().map_err(failed)?;
    file.persist_noclobber(out).map_err(|e| failed(e.error))?;
    print_line(&format!("{}: {name}, checked", out.display()));
    if let Some(peers) = destination.get_peers().await {
        print_line(&format!(
            "The nodes listened here; a restore needs it in the new node's configuration:\n{}",
            peers.trim_end()
        ));
    }
    print_line("next: `claviger operator snapshot restore`, as the runbook nothing-left says");
    Ok(ExitCode::SUCCESS)
}

/// The last backup. Refuses if an earlier one has a later state.
async fn latest_backup_unless_went_back(destination: &Destination, given: &str) -> Result<BackupName, BackupFailure> {
    warn_of_renamed_backups(destination).await?;

    let mut backups = destination.list().await?;
    let last = backups.pop().ok_or_else(|| BackupFailure::new(given, "there is no backup"))?.name;
    match backups.into_iter().map(|backup| backup.name).max_by_key(BackupName::generation_and_revision) {
        Some(other) if other.generation_and_revision() > last.generation_and_revision() => {
            let reason = format!(
                "is the last backup, but {other} is of a later state: the cluster went back in time, or a clock was wrong"
            );
            Err(BackupFailure::new(destination.display_path(&last), reason)
                .with_hint("name the one that you want in place of `latest`"))
        }
        _ => Ok(last),
    }
}

/// Writes a line to standard output, which may be closed.
fn print_line(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

fn print_failure(failure: &BackupFailure) {
    let _ = writeln!(std::io::stderr().lock(), "{failure}");
}
