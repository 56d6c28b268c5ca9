//! One backup: save the state, check it, upload it, read it back, check it again, delete what is too old.

use crate::destination::Destination;
use crate::failure::Failure;
use crate::name::BackupName;
use crate::retention::Retention;
use bytes::Bytes;
use claviger_client::{Client, SnapshotPieces, v1};
use claviger_core::lineage::Named;
use claviger_core::snapshot::file::{FileBroken, FileReader, Inspected};
use futures_util::{Stream, StreamExt};
use std::collections::BTreeSet;
use std::io::Write;
use std::time::{Duration, SystemTime};
use tokio::time::timeout;

/// How long a node may be silent while it sends a snapshot.
const SILENCE: Duration = Duration::from_secs(60);

const LOOK: &str = "`claviger operator status` shows which nodes answer";

/// A backup that was uploaded, read back and checked.
#[derive(Debug)]
pub struct Backup {
    pub name: BackupName,
    pub bytes: u64,
    /// An existing backup of a later state. Then the cluster went back in time, and nothing was deleted.
    pub later: Option<BackupName>,
    /// Number of deleted backups.
    pub deleted: usize,
    /// For each backup that is too old and could not be deleted, the reason.
    pub undeleted: Vec<Failure>,
    /// True if the bucket keeps versions, so that a deleted backup can still be fetched.
    pub versioned: bool,
}

/// The pieces of a snapshot as a node sends them. The request is sent when the first piece is wanted.
pub fn snapshot(client: &Client) -> impl Stream<Item = Result<Bytes, Failure>> + Unpin {
    let next = move |pieces: Option<SnapshotPieces>| async move {
        let mut pieces = match pieces {
            Some(pieces) => pieces,
            None => client.save_snapshot().await?,
        };
        let silent = |_| Failure::at("the snapshot", "the node stopped sending it").next(LOOK);
        let piece = timeout(SILENCE, pieces.next()).await.map_err(silent)??;
        Ok(piece.map(|piece| (piece, Some(pieces))))
    };
    futures_util::stream::try_unfold(None, next).boxed_local()
}

/// The addresses of the nodes, as a restore needs them in the configuration of the new node.
pub async fn peers(client: &Client) -> Result<String, Failure> {
    let status = client.newest_cluster_status().await?;
    let members = status.nodes.iter().filter(|node| node.wanted() != v1::MemberRole::Retired);
    let lines = members.map(|node| format!("{} = \"{}\"\n", node.node, node.address));
    Ok(format!("[peers]\n{}", lines.collect::<String>()))
}

/// Reads a snapshot to its end. `copy` gets each piece before it is checked. The inner error means that the snapshot is
/// not valid.
async fn read(
    mut pieces: impl Stream<Item = Result<Bytes, Failure>> + Unpin,
    mut copy: impl Write,
) -> Result<Result<Inspected, FileBroken>, Failure> {
    let mut reader = FileReader::default();
    while let Some(piece) = pieces.next().await {
        let piece = piece?;
        copy.write_all(&piece).map_err(|e| Failure::at("the snapshot cannot be written to this host's disk", e))?;
        if let Err(broken) = reader.feed(&piece) {
            return Ok(Err(broken));
        }
    }
    Ok(reader.finish())
}

/// Copies a backup, and checks it as `claviger operator snapshot inspect` does. If it is damaged, the error names the
/// previous backup.
pub async fn fetch(
    to: &Destination,
    name: &BackupName,
    lineage: Option<&Named>,
    copy: impl Write,
) -> Result<(), Failure> {
    let damaged = match read(to.get(name).await?, copy).await? {
        Ok(snapshot) => return check_lineage(&to.place(name), &snapshot, lineage),
        Err(FileBroken::Newer) => return Err(Failure::at(to.place(name), FileBroken::Newer)),
        Err(broken) => Failure::at(to.place(name), broken),
    };
    let Ok(backups) = to.list().await else { return Err(damaged.next("`claviger-backup list` shows older backups")) };
    Err(damaged.next(match backups.iter().rfind(|other| other.name < *name) {
        Some(before) => format!("fetch the backup before it, which may lack the newest keys: {}", before.name),
        None => "there is no older backup here; `claviger-backup list` shows all".to_owned(),
    }))
}

fn check_lineage(place: &str, snapshot: &Inspected, lineage: Option<&Named>) -> Result<(), Failure> {
    if lineage.is_none_or(|lineage| lineage.is(&snapshot.header.lineage)) {
        return Ok(());
    }
    let found = format!("it is of another cluster, whose lineage is {}", snapshot.header.lineage);
    Err(Failure::at(place, found).next("check --lineage, and that the program asks the right cluster"))
}

/// Uploads a snapshot. Deletes old backups only after the new one was read back and checked.
///
/// # Errors
/// There is no good new backup.
pub async fn keep(
    pieces: impl Stream<Item = Result<Bytes, Failure>> + Unpin,
    to: &Destination,
    lineage: Option<&Named>,
    retention: &Retention,
) -> Result<Backup, Failure> {
    let (time, stored) = (SystemTime::now(), to.list().await?);
    let unchecked: BTreeSet<_> = stored.iter().filter(|old| old.unchecked).map(|old| old.name.clone()).collect();
    let before: Vec<_> = stored.into_iter().map(|old| old.name).collect();
    // First into a temporary file: the name depends on the contents, and a slow upload must not hold up the node.
    let spool = tempfile::tempfile().map_err(|e| Failure::at(std::env::temp_dir().display(), e))?;
    let sent = read(pieces, &spool).await?.map_err(|broken| Failure::at("the snapshot", broken))?;
    check_lineage("the snapshot", &sent, lineage)?;
    let name = BackupName::of(&sent, time);
    if let Some(other) = before.iter().find(|other| other.cluster != name.cluster) {
        return Err(Failure::at(to.place(other), "this backup is of another cluster")
            .next("give each cluster a folder of its own: --to"));
    }
    to.remove_partial_files();
    let versioned = to.put(&name, &spool).await?;
    let bytes = read_back(to, &name, &sent).await?;
    let later = before.iter().filter(|other| other.progress() > name.progress());
    let later = later.max_by_key(|other| other.progress()).cloned();
    let mut kept = Backup { name, bytes, later, deleted: 0, undeleted: Vec::new(), versioned };
    if kept.later.is_none() {
        for old in retention.expired(&kept.name, &before, &unchecked) {
            match to.delete(old, unchecked.contains(old)).await {
                Ok(()) => kept.deleted += 1,
                Err(failure) => kept.undeleted.push(failure),
            }
        }
    }
    Ok(kept)
}

/// Reads the uploaded backup back and checks it. Returns its length in bytes.
async fn read_back(to: &Destination, name: &BackupName, sent: &Inspected) -> Result<u64, Failure> {
    let mut bytes = 0;
    let there = async {
        let pieces = to.get(name).await?;
        let counted = pieces.inspect(|piece| bytes += piece.as_ref().map_or(0, |piece| piece.len() as u64));
        read(counted, std::io::sink()).await
    };
    let there = match there.await {
        Ok(there) => there,
        Err(unread) => {
            // It stays: it is probably good, and may be the only backup of the newest keys.
            to.mark_unchecked(name).await.ok(); // only the first failure is reported
            return Err(Failure {
                message: format!("uploaded and kept, but not read back: {}", unread.message),
                ..unread
            });
        }
    };
    let why = match there {
        Ok(there) if there.progress.digest == sent.progress.digest => return Ok(bytes),
        Ok(_) => "it holds another snapshot".to_owned(),
        Err(broken) => broken.to_string(),
    };
    let next = match to.delete(name, false).await {
        Ok(()) => "it was deleted there; if it happens again, do not trust that storage",
        Err(_) => {
            to.mark_unchecked(name).await.ok();
            "delete it there: it is no backup"
        }
    };
    Err(Failure::at(to.place(name), format!("read back, it is not what was uploaded: {why}")).next(next))
}
