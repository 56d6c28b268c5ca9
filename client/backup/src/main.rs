//! claviger-backup: saves snapshots of a cluster to a folder or a bucket, and reads each of them back to check it.
//!
//! It is a separate program, so that cloud credentials and cloud libraries stay away from the nodes, and from the
//! machines on which custodians decrypt their shares.

mod args;
mod backup;
mod bucket;
mod destination;
mod failure;
mod metrics;
mod name;
mod retention;
#[cfg(test)]
mod storage;
#[cfg(test)]
mod tests;

use args::{BackupLocation, Cli, Fetch, Making, Verb};
use backup::Backup;
use clap::{CommandFactory, FromArgMatches};
use claviger_host::variables;
use destination::Destination;
use failure::Failure;
use metrics::Metrics;
use name::BackupName;
use std::io::Write;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};
use tokio::signal::unix::{SignalKind, signal};

/// Exit code if the new backup is good, but an older one has a later state.
const EXIT_WENT_BACK: u8 = 4;
/// Longest wait of `run` after a failure.
const RETRY: Duration = Duration::from_secs(300);

fn main() -> ExitCode {
    let matches = variables::without_empty(Cli::command()).try_get_matches();
    let cli = match matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(usage) => {
            let _ = usage.print(); // fails only if the terminal is gone
            return ExitCode::from(u8::from(usage.use_stderr()));
        }
    };
    let ended = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended = ended.map_err(|e| Failure::at("this host", e)).and_then(|runtime| runtime.block_on(run(cli.verb)));
    ended.unwrap_or_else(|failure| {
        warn(&failure);
        ExitCode::FAILURE
    })
}

async fn run(verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Run(making) => keep_making(&making).await,
        Verb::Once(making) => {
            let made = make(&making, &open(&making.place)?).await?;
            Ok(made.later.map_or(ExitCode::SUCCESS, |_| ExitCode::from(EXIT_WENT_BACK)))
        }
        Verb::List(place) => {
            let backups = open(&place)?.list().await?;
            backups.iter().for_each(|backup| say(&format!("{}  {}", backup.name, backup.bytes)));
            Ok(ExitCode::SUCCESS)
        }
        Verb::Fetch(wanted) => fetch(&wanted).await,
    }
}

fn open(place: &BackupLocation) -> Result<Destination, Failure> {
    // Values that are not UTF-8 belong to other programs.
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    Destination::open(&place.to, &std::env::vars_os().filter_map(text).collect::<Vec<_>>(), place.instance_identity)
}

/// Makes backups until a signal ends the program. A backup that is under way is finished first.
async fn keep_making(making: &Making) -> Result<ExitCode, Failure> {
    let to = open(&making.place)?;
    let unheard = |e| Failure::at("signals", e);
    let (mut end, mut interrupt) =
        (signal(SignalKind::terminate()).map_err(unheard)?, signal(SignalKind::interrupt()).map_err(unheard)?);
    // The age of the newest backup decides, because the program may be restarted often.
    let newest = to.list().await.unwrap_or_default().into_iter().rfind(|backup| !backup.unchecked);
    let age = newest.and_then(|backup| SystemTime::now().duration_since(backup.name.time()).ok());
    let mut wait = age.map_or(Duration::ZERO, |age| making.every.saturating_sub(age));
    loop {
        tokio::select! {
            biased;
            _ = end.recv() => return Ok(ExitCode::SUCCESS),
            _ = interrupt.recv() => return Ok(ExitCode::SUCCESS),
            () = tokio::time::sleep(wait) => {}
        }
        let started = tokio::time::Instant::now();
        wait = match make(making, &to).await {
            Ok(_) => making.every.saturating_sub(started.elapsed()),
            Err(failure) => {
                warn(&failure);
                making.every.min(RETRY)
            }
        };
    }
}

/// Makes one backup, and reports it.
async fn make(making: &Making, to: &Destination) -> Result<Backup, Failure> {
    let made = async {
        let client = making.client()?;
        let made = backup::keep(backup::snapshot(&client), to, making.lineage.as_ref(), &making.retention()).await?;
        // The backup is good even without the addresses.
        if let Err(failure) = async { to.put_peers(backup::peers(&client).await?).await }.await {
            warn(&failure);
        }
        Ok(made)
    }
    .await;
    if let Some(file) = &making.metrics {
        Metrics::update(file, &making.place.to, making.every, made.as_ref()).unwrap_or_else(|failure| warn(&failure));
    }
    let made = made?;
    say(&format!(
        "{}: {} bytes, read back and checked; {} older deleted",
        to.place(&made.name),
        made.bytes,
        made.deleted
    ));
    if let Some(first) = made.undeleted.first() {
        let message = format!("old backups that could not be deleted: {}. {}", made.undeleted.len(), first.message);
        warn(&Failure { message, next: first.next.clone() });
    }
    if made.versioned && making.retention().deletes() {
        let why = "keeps versions, so a deleted backup can still be fetched, and old shares still open it";
        warn(
            &Failure::at(&making.place.to, why)
                .next("give the bucket a lifecycle rule that expires noncurrent versions"),
        );
    }
    if let Some(later) = &made.later {
        let why = format!(
            "is of a later state than this one: {}. The cluster went back in time; nothing was deleted",
            made.name
        );
        warn(&Failure::at(to.place(later), why).next("find out why; then move the later backups to another folder"));
    }
    Ok(made)
}

/// Copies a backup into a file, which appears only when it is complete and checked.
async fn fetch(wanted: &Fetch) -> Result<ExitCode, Failure> {
    let (to, out) = (open(&wanted.place)?, &wanted.out);
    let name = match &wanted.name[..] {
        "latest" => latest(&to, &wanted.place.to).await?,
        name => name.parse().map_err(|why| Failure::at(name, why).next("`claviger-backup list` shows the names"))?,
    };
    if out.symlink_metadata().is_ok() {
        return Err(Failure::at(out.display(), "exists already").next("choose another place"));
    }
    let failed = |e: std::io::Error| Failure::at(out.display(), e);
    let folder = out.parent().filter(|folder| !folder.as_os_str().is_empty());
    let mut file = tempfile::NamedTempFile::new_in(folder.unwrap_or(".".as_ref())).map_err(failed)?;
    backup::fetch(&to, &name, wanted.lineage.as_ref(), &mut file).await?;
    file.as_file().sync_all().map_err(failed)?;
    file.persist_noclobber(out).map_err(|e| failed(e.error))?;
    say(&format!("{}: {name}, checked", out.display()));
    if let Some(peers) = to.peers().await {
        say(&format!(
            "The nodes listened here; a restore needs it in the new node's configuration:\n{}",
            peers.trim_end()
        ));
    }
    say("next: `claviger operator snapshot restore`, as the runbook nothing-left says");
    Ok(ExitCode::SUCCESS)
}

/// The last backup. Refuses if an earlier one has a later state.
async fn latest(to: &Destination, given: &str) -> Result<BackupName, Failure> {
    let mut backups = to.list().await?;
    let last = backups.pop().ok_or_else(|| Failure::at(given, "there is no backup"))?.name;
    match backups.into_iter().map(|backup| backup.name).max_by_key(BackupName::progress) {
        Some(other) if other.progress() > last.progress() => {
            let why = format!(
                "is the last backup, but {other} is of a later state: the cluster went back in time, or a clock was wrong"
            );
            Err(Failure::at(to.place(&last), why).next("name the one that you want in place of `latest`"))
        }
        _ => Ok(last),
    }
}

/// Writes a line to standard output, which may be closed.
fn say(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

fn warn(failure: &Failure) {
    let _ = writeln!(std::io::stderr().lock(), "{failure}");
}
