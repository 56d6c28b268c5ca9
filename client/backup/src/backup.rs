//! One backup: save the state, check it, upload it, read it back, check it again, delete what is too old.

use crate::destination::Destination;
use crate::failure::{BackupFailure, local_write_failure};
use crate::lost_changes::UnprovenBackup;
use crate::name::BackupName;
use crate::retention::Retention;
use bytes::Bytes;
use claviger_client::{Client, SnapshotPieces, v1};
use claviger_core::cluster::lineage::LineageArg;
use claviger_core::name::Lineage;
use claviger_core::snapshot::file::{SnapshotFileError, SnapshotFileReader, VerifiedSnapshotFile};
use futures_util::{Stream, StreamExt};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::time::{Duration, SystemTime};
use tokio::time::timeout;

/// How long a node may be silent while it sends a snapshot.
const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

const STATUS_HINT: &str = "`claviger operator status` shows which nodes answer";

/// Stop deleting copies after this many failures. A locked bucket can hold thousands of copies, and the oldest locks expire first. So if
/// the oldest copies cannot be deleted, the newer ones cannot be deleted either.
const FAILED_COPY_DELETIONS_MAX: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BackupReason {
    Schedule,
    /// The cluster's state has changed. The snapshot must hold this generation and revision, or a later state.
    Change {
        generation: u64,
        revision: u64,
    },
}

/// A backup that was uploaded, read back and checked.
#[derive(Debug)]
pub struct Backup {
    pub name: BackupName,
    pub lineage: Lineage,
    pub bytes: u64,
    /// An existing backup that holds a later state than this one. If set, the cluster was rolled back, and nothing was deleted.
    pub later: Option<BackupName>,
    /// An existing backup with changes that the cluster has lost. The retention rules never delete it.
    pub with_lost_changes: Option<BackupName>,
    /// Number of deleted backups.
    pub deleted: usize,
    /// One error for each expired backup that could not be deleted.
    pub undeleted: Vec<BackupFailure>,
    /// True if the bucket keeps versions, so that a deleted backup can still be fetched.
    pub versioned: bool,
    /// True if the destination had no backup, although earlier ones were made.
    pub earlier_are_gone: bool,
    pub is_first_of_generation: bool,
    /// True if the cluster has recorded this backup, or a later one.
    pub recorded: bool,
    /// True if all older unscheduled backups (copies on change) that this backup replaces were deleted.
    pub replaced_copies: bool,
}

impl Backup {
    pub fn went_back(&self) -> bool {
        self.later.is_some() || self.with_lost_changes.is_some()
    }

    /// Returns the problem that the cluster should report to `doctor`. The field `later` does not count as a problem, because a wrong
    /// clock in another backup program is enough to set that field.
    pub fn problem(&self) -> v1::BackupProblem {
        if self.with_lost_changes.is_some() {
            v1::BackupProblem::LostChanges
        } else if self.earlier_are_gone {
            v1::BackupProblem::EarlierBackupsGone
        } else {
            v1::BackupProblem::Unspecified
        }
    }
}

/// The contents of a destination.
struct StoredNames {
    all: Vec<BackupName>,
    /// The backups that were not read back.
    unchecked: BTreeSet<BackupName>,
    with_lost_changes: BTreeSet<BackupName>,
}

/// Streams the pieces of a snapshot from a node. The request is not sent until the stream is first polled.
pub fn stream_snapshot(client: &Client) -> impl Stream<Item = Result<Bytes, BackupFailure>> + Unpin {
    let next = move |pieces: Option<SnapshotPieces>| async move {
        let mut pieces = match pieces {
            Some(pieces) => pieces,
            None => client.save_snapshot().await?,
        };

        let silent = |_| BackupFailure::new("the snapshot", "the node stopped sending it").with_hint(STATUS_HINT);
        let piece = timeout(SNAPSHOT_IDLE_TIMEOUT, pieces.next()).await.map_err(silent)??;
        Ok(piece.map(|piece| (piece, Some(pieces))))
    };
    futures_util::stream::try_unfold(None, next).boxed_local()
}

/// Returns the addresses of the nodes as TOML. A restore needs them in the configuration of the new node.
pub async fn fetch_peers_toml(client: &Client) -> Result<String, BackupFailure> {
    let status = client.newest_cluster_status().await?;
    let members = status.nodes.iter().filter(|node| node.wanted() != v1::MemberRole::Retired);
    let lines = members.map(|node| format!("{} = \"{}\"\n", node.node, node.address));
    Ok(format!("[peers]\n{}", lines.collect::<String>()))
}

/// Reads a snapshot to its end. Each piece is written to `copy` before it is checked. The inner error means that the snapshot is not
/// valid.
async fn copy_and_verify_snapshot(
    mut pieces: impl Stream<Item = Result<Bytes, BackupFailure>> + Unpin,
    mut copy: impl Write,
) -> Result<Result<VerifiedSnapshotFile, SnapshotFileError>, BackupFailure> {
    let mut reader = SnapshotFileReader::accepting_unknown_tables();
    while let Some(piece) = pieces.next().await {
        let piece = piece?;
        copy.write_all(&piece)
            .map_err(|e| BackupFailure::new("the snapshot cannot be written to this host's disk", e))?;
        if let Err(broken) = reader.feed(&piece) {
            return Ok(Err(broken));
        }
    }
    Ok(reader.finish_and_verify())
}

/// Copies a backup, and checks it as `claviger operator snapshot inspect` does. If it is damaged, the error names the
/// previous backup.
pub async fn fetch_and_verify(
    destination: &Destination,
    name: &BackupName,
    lineage: Option<&LineageArg>,
    copy: impl Write,
) -> Result<Lineage, BackupFailure> {
    let damaged = match copy_and_verify_snapshot(destination.download_backup(name).await?, copy).await? {
        Ok(snapshot) => {
            check_lineage(&destination.display_path(name), &snapshot, lineage)?;
            return Ok(snapshot.header.lineage);
        }
        Err(SnapshotFileError::Newer) => {
            return Err(BackupFailure::new(destination.display_path(name), SnapshotFileError::Newer));
        }
        Err(broken) => BackupFailure::new(destination.display_path(name), broken),
    };

    let Ok(backups) = destination.list().await else {
        return Err(damaged.with_hint("`claviger-backup list` shows older backups"));
    };
    let hint = match backups.iter().rfind(|other| other.name < *name) {
        Some(before) => format!("fetch the previous backup, which may lack the newest keys: {}", before.name),
        None => "there is no older backup here; `claviger-backup list` shows all".to_owned(),
    };
    Err(damaged.with_hint(hint))
}

fn check_lineage(
    place: &str,
    snapshot: &VerifiedSnapshotFile,
    lineage: Option<&LineageArg>,
) -> Result<(), BackupFailure> {
    if lineage.is_none_or(|lineage| lineage.matches(&snapshot.header.lineage)) {
        return Ok(());
    }

    let found = format!("it belongs to another cluster, whose lineage is {}", snapshot.header.lineage);
    Err(BackupFailure::new(place, found)
        .with_hint("check --lineage, and check that this program connects to the right cluster"))
}

/// Uploads a snapshot. A scheduled backup deletes old ones, but only after the new one was read back and checked.
///
/// # Errors
/// Returns an error if no good new backup was stored.
pub async fn store_verify_and_prune(
    pieces: impl Stream<Item = Result<Bytes, BackupFailure>> + Unpin,
    destination: &Destination,
    lineage: Option<&LineageArg>,
    retention: &Retention,
    reason: BackupReason,
    unproven: Option<UnprovenBackup>,
) -> Result<Backup, BackupFailure> {
    let StoredNames { all: before, unchecked, mut with_lost_changes } = list_names(destination).await?;
    let (spool, sent, mut name) = spool_snapshot(pieces).await?;

    check_lineage("the snapshot", &sent, lineage)?;
    if let BackupReason::Change { generation, revision } = reason
        && name.generation_and_revision() < (generation, revision)
    {
        return Err(BackupFailure::new(
            "the snapshot",
            format!("the node that sent it has not reached revision {revision}"),
        )
        .with_hint(STATUS_HINT));
    }
    if let Some(other) = before.iter().find(|other| other.cluster != name.cluster) {
        return Err(BackupFailure::new(destination.display_path(other), "this backup belongs to another cluster")
            .with_hint("use --to to give each cluster its own folder"));
    }

    // Check the last stored backup for lost changes now, before the upload. Only the last backup is ever checked, so after the upload
    // this backup would never be checked.
    if let Some(old) = unproven
        && old.has_lost_changes(destination, &name, &spool).await?
    {
        destination.mark_lost_changes(&old.name).await?;
        if before.contains(&old.name) {
            with_lost_changes.insert(old.name);
        }
    }

    let later = before.iter().filter(|other| other.generation_and_revision() > name.generation_and_revision());
    let later = later.max_by_key(|other| other.generation_and_revision()).cloned();
    // `fetch` and the retention rules look only at scheduled backups to detect a rollback. So the first backup after a rollback always
    // gets the name of a scheduled backup.
    let is_new_rollback = later
        .as_ref()
        .is_some_and(|later| before.iter().all(|other| other <= later || other.on_change) && *later < name);
    name.on_change = reason != BackupReason::Schedule && !is_new_rollback;
    let is_first_of_generation = before.iter().all(|other| other.generation != name.generation);

    destination.remove_partial_files();
    let versioned = destination.upload_backup(&name, &spool).await?;
    let bytes = verify_uploaded_backup(destination, &name, &sent).await?;
    let mut backup = Backup {
        name,
        lineage: sent.header.lineage,
        bytes,
        later,
        with_lost_changes: with_lost_changes.last().cloned(),
        deleted: 0,
        undeleted: Vec::new(),
        versioned,
        earlier_are_gone: false,
        is_first_of_generation,
        recorded: false,
        replaced_copies: false,
    };

    if backup.later.is_none() && !backup.name.on_change {
        let expired = retention.deletable_backups(&backup.name, &before, &unchecked);
        for old in expired.into_iter().filter(|old| !with_lost_changes.contains(old)) {
            match destination.delete(old, unchecked.contains(old)).await {
                Ok(()) => backup.deleted += 1,
                Err(failure) => backup.undeleted.push(failure),
            }
        }
    }
    Ok(backup)
}

/// Call this only after the cluster has recorded `backup`: until then, the cluster relies on an older copy.
pub async fn delete_replaced_copies(destination: &Destination, retention: &Retention, backup: &mut Backup) {
    // If the listing fails, give up for now. The next backup tries again.
    let Ok(StoredNames { all, unchecked, with_lost_changes }) = list_names(destination).await else { return };
    let replaced = retention.replaced_copies(&backup.name, &all, &unchecked);

    let mut failures = Vec::new();
    for old in replaced.into_iter().filter(|old| !with_lost_changes.contains(old)) {
        match destination.delete(old, unchecked.contains(old)).await {
            Ok(()) => backup.deleted += 1,
            Err(failure) => failures.push(failure),
        }
        if failures.len() == FAILED_COPY_DELETIONS_MAX {
            break;
        }
    }

    backup.replaced_copies = failures.is_empty();
    // Report failed deletions only if retention rules are set. Without rules, the program is not expected to have permission to delete.
    if retention.has_rules() {
        backup.undeleted.extend(failures);
    }
}

async fn list_names(destination: &Destination) -> Result<StoredNames, BackupFailure> {
    let stored = destination.list().await?;
    let unchecked = stored.iter().filter(|old| old.unchecked).map(|old| old.name.clone()).collect();
    let with_lost_changes = stored.iter().filter(|old| old.has_lost_changes).map(|old| old.name.clone()).collect();

    Ok(StoredNames { all: stored.into_iter().map(|old| old.name).collect(), unchecked, with_lost_changes })
}

/// Writes a snapshot to a temporary file before the upload. The backup's name depends on the snapshot's contents, and a slow upload must
/// not hold up the node.
async fn spool_snapshot(
    pieces: impl Stream<Item = Result<Bytes, BackupFailure>> + Unpin,
) -> Result<(File, VerifiedSnapshotFile, BackupName), BackupFailure> {
    let spool = tempfile::tempfile().map_err(|e| local_write_failure(&std::env::temp_dir(), &e))?;

    // The node chooses the state just before it sends the first piece. Use that time in the name, so that backups from two programs
    // sort in the order of their states.
    let mut time = None;
    let pieces = pieces.inspect(|_| time = time.or(Some(SystemTime::now())));
    let sent =
        copy_and_verify_snapshot(pieces, &spool).await?.map_err(|broken| BackupFailure::new("the snapshot", broken))?;

    let name = BackupName::from_snapshot(&sent, time.unwrap_or_else(SystemTime::now));
    Ok((spool, sent, name))
}

/// Reads the uploaded backup back and checks it. Returns its length in bytes.
async fn verify_uploaded_backup(
    destination: &Destination,
    name: &BackupName,
    sent: &VerifiedSnapshotFile,
) -> Result<u64, BackupFailure> {
    let mut bytes = 0;
    let read_result = async {
        let pieces = destination.download_backup(name).await?;
        let counted = pieces.inspect(|piece| bytes += piece.as_ref().map_or(0, |piece| piece.len() as u64));
        copy_and_verify_snapshot(counted, std::io::sink()).await
    };

    let verified = match read_result.await {
        Ok(verified) => verified,
        Err(failure) => {
            // Keep the uploaded backup: it is probably good, and may be the only backup of the newest keys.
            destination.mark_unchecked(name).await.ok(); // only the first failure is reported
            return Err(BackupFailure {
                message: format!("uploaded and kept, but not read back: {}", failure.message),
                ..failure
            });
        }
    };

    let reason = match verified {
        Ok(stored) if stored.progress.digest == sent.progress.digest => return Ok(bytes),
        // Accept a different file if another backup program saved the same revision in the same second. That program may have confirmed
        // its backup to the cluster already.
        Ok(stored)
            if stored.header.lineage == sent.header.lineage
                && BackupName::from_snapshot(&stored, name.time()).point() == name.point() =>
        {
            return Ok(bytes);
        }
        Ok(_) => "it holds a different snapshot".to_owned(),
        Err(broken) => broken.to_string(),
    };

    let hint = match destination.delete(name, false).await {
        Ok(()) => "the bad copy was deleted there; if this happens again, do not trust that storage",
        Err(_) => {
            destination.mark_unchecked(name).await.ok();
            "delete the stored copy, because it is not a valid backup"
        }
    };
    let cause = format!("the stored copy differs from the upload: {reason}");
    Err(BackupFailure::new(destination.display_path(name), cause).with_hint(hint))
}
