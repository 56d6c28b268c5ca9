//! claviger-backup: saves snapshots of a cluster to a folder or a bucket, and reads each of them back to check it.
//!
//! It is a separate program, so that cloud credentials and cloud libraries stay away from the nodes, and from the
//! machines on which custodians decrypt their shares.

mod args;
mod backup;
mod bucket;
mod confirmation;
mod destination;
mod failure;
#[cfg(test)]
mod fake_s3;
mod history;
mod lost_changes;
mod metrics;
mod name;
mod output;
mod pacing;
mod report;
mod retention;
#[cfg(test)]
mod tests;
mod watch;

use args::{BackupLocation, Cli, FetchArgs, RunArgs, Verb};
use backup::BackupReason;
use clap::{CommandFactory, FromArgMatches};
use claviger_host::variables;
use destination::Destination;
use failure::BackupFailure;
use name::BackupName;
use output::{print_failure, print_line};
use report::make_and_report_backup;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};
use watch::ChangeWatcher;

/// Exit code if the new backup is good, but an older backup holds a later state.
const EXIT_WENT_BACK: u8 = 4;
/// The longest time that `run` waits before it retries a failed scheduled backup.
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
        Verb::Run(args) => run_until_signal(&args).await,
        Verb::Once(args) => {
            let backup =
                make_and_report_backup(&args, &open_destination(&args.place)?, None, BackupReason::Schedule).await?;
            Ok(if backup.went_back() { ExitCode::from(EXIT_WENT_BACK) } else { ExitCode::SUCCESS })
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
        if backup.has_lost_changes {
            print_failure(&report::describe_lost_changes(destination, &backup.name));
        }
    }

    warn_of_renamed_backups(destination).await?;
    Ok(ExitCode::SUCCESS)
}

async fn warn_of_renamed_backups(destination: &Destination) -> Result<(), BackupFailure> {
    let renamed = destination.list_renamed().await?;
    if let Some(newest) = renamed.last() {
        let reason = format!(
            "warning: compressed or renamed backups are left out; this file is the newest of the {} that were left out",
            renamed.len()
        );
        print_failure(
            &BackupFailure::new(destination.display_path(newest), reason)
                .with_hint("unpack it, so that its name ends in .snapshot"),
        );
    }
    Ok(())
}

fn open_destination(location: &BackupLocation) -> Result<Destination, BackupFailure> {
    // Skip variables that are not UTF-8. They are meant for other programs.
    let to_utf8 = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };

    let environment: Vec<_> = std::env::vars_os().filter_map(to_utf8).collect();

    Destination::open(&location.to, &environment, location.instance_identity)
}

/// Makes backups until a signal ends the program. A running backup is finished first.
async fn run_until_signal(args: &RunArgs) -> Result<ExitCode, BackupFailure> {
    if args.changes_only && args.copies_per_hour == Some(0) {
        return Err(BackupFailure::new(
            "--changes-only",
            "cannot be combined with --copies-per-hour 0, because no backup would be made",
        )
        .with_hint("remove one of the two options"));
    }

    let destination = open_destination(&args.backup.place)?;
    let every = args.backup.every;

    let signal_error = |e| BackupFailure::new("signals", e);
    let mut terminate = signal(SignalKind::terminate()).map_err(signal_error)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(signal_error)?;
    // Without a handler, SIGHUP would end the process, and systemd would not restart it. No reload is needed, because each connection
    // reads the certificates again.
    let _hangup = signal(SignalKind::hangup()).map_err(signal_error)?;

    let mut watcher = ChangeWatcher::new(args, &destination);
    let mut wait = wait_for_first_backup(&destination, every).await;
    let mut waiting_since = Instant::now();
    loop {
        let poll = async {
            tokio::time::sleep(watcher.poll_interval()).await;
            watcher.poll_cluster().await
        };
        tokio::select! {
            biased;
            _ = terminate.recv() => return Ok(ExitCode::SUCCESS),
            _ = interrupt.recv() => return Ok(ExitCode::SUCCESS),
            () = tokio::time::sleep(wait.saturating_sub(waiting_since.elapsed())), if !args.changes_only => {}
            status = poll => {
                if let Some(status) = status {
                    watcher.catch_up(&status).await;
                }
                continue;
            }
        }

        waiting_since = Instant::now();
        wait = match make_and_report_backup(&args.backup, &destination, None, BackupReason::Schedule).await {
            Ok(backup) => {
                watcher.note_backup(backup);
                every
            }
            Err(failure) => {
                print_failure(&failure);
                watcher.note_failure();
                waiting_since.elapsed() + every.min(RETRY_WAIT_MAX)
            }
        };
    }
}

/// Returns how long to wait before the first backup. The wait depends on the age of the newest scheduled backup, so that frequent
/// restarts do not disturb the schedule.
async fn wait_for_first_backup(destination: &Destination, every: Duration) -> Duration {
    let stored = destination.list().await.unwrap_or_default();
    let newest = stored.iter().rfind(|backup| !backup.unchecked && !backup.name.on_change);
    let age = newest.and_then(|backup| backup.name.time().elapsed().ok());
    age.map_or(Duration::ZERO, |age| every.saturating_sub(age))
}

/// Copies a backup into a file, which appears only when it is complete and checked.
async fn fetch_to_file(args: &FetchArgs) -> Result<ExitCode, BackupFailure> {
    let destination = open_destination(&args.place)?;
    let out = &args.out;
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
            "The nodes listened here; a restore needs these addresses in the new node's configuration:\n{}",
            peers.trim_end()
        ));
    }
    print_line("next: `claviger operator snapshot restore`, as the runbook nothing-left says");
    Ok(ExitCode::SUCCESS)
}

/// Returns the backup with the latest state. Fails if the cluster was rolled back after that backup.
async fn latest_backup_unless_went_back(destination: &Destination, given: &str) -> Result<BackupName, BackupFailure> {
    warn_of_renamed_backups(destination).await?;

    let names: Vec<_> = destination.list().await?.into_iter().map(|backup| backup.name).collect();
    let newest = names.iter().max_by_key(|name| name.generation_and_revision());
    let newest = newest.ok_or_else(|| BackupFailure::new(given, "there is no backup"))?;

    // Ignore copies on change (unscheduled backups), because copies from two programs can be out of order. This hides no rollback,
    // because the first backup after a rollback is always named as a scheduled backup.
    match names.last() {
        Some(last) if names.iter().any(|name| name > newest && !name.on_change) => {
            let reason = format!(
                "is the last backup, but {newest} has newer data: the cluster went back in time, or a clock was wrong"
            );
            Err(BackupFailure::new(destination.display_path(last), reason)
                .with_hint("instead of `latest`, give the name of the backup that you want"))
        }
        _ => Ok(newest.clone()),
    }
}
