//! Where backups are stored: a folder or a bucket.

use crate::bucket::{Bucket, BucketClient, Cloud};
use crate::failure::{BackupFailure, storage_failure};
use crate::name::BackupName;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutResult, WriteMultipart};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// Bytes of one part of an upload. S3 accepts 10,000 parts, which is enough for the longest snapshot.
pub const PART_BYTES: usize = 8 << 20;
/// Parts that are uploaded at once.
const PARTS_AT_ONCE: usize = 2;
/// A partial file that has not changed for this long was left by a crash. A more recent file may still be in use by another program.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);
/// Some S3-compatible services refuse checksums. If an error contains one of these lower-case words, the upload is retried without one.
const CHECKSUM_REFUSALS: &[&str] = &["checksum", "notimplemented", "not implemented", "invalidargument", "invalidpart"];
/// A file beside the backups with the addresses of the nodes: a restore needs them, and a snapshot does not contain
/// them.
const PEERS: &str = "peers.toml";

/// A folder or a bucket, with the path of the backups in it.
pub struct Destination {
    store: Arc<dyn ObjectStore>,
    folder: Path,
    /// The destination as the user wrote it, for messages.
    given: String,
    kind: DestinationKind,
    uploaded_backups: Cell<u64>,
}

enum DestinationKind {
    /// A folder, with the ID of the device that it was on when it was opened.
    Folder {
        path: PathBuf,
        device: u64,
    },
    Bucket {
        bucket: Box<Bucket>,
        client: Arc<dyn BucketClient>,
    },
}

/// A backup in a destination.
#[derive(Debug, PartialEq, Eq)]
pub struct StoredBackup {
    pub name: BackupName,
    pub bytes: u64,
    /// True if it was uploaded, but not read back.
    pub unchecked: bool,
    /// True if this backup holds changes that the cluster has lost. Such a backup is never deleted automatically.
    pub has_lost_changes: bool,
}

impl Destination {
    /// Opens `to`: a path, or a URL such as `s3://bucket/folder`. Does not connect yet. `environment` has the settings and credentials
    /// of a cloud. If `instance_identity` is true and no credentials are set, the cloud is asked for this machine's credentials.
    pub fn open(
        to: &str,
        environment: &[(String, String)],
        instance_identity: bool,
    ) -> Result<Destination, BackupFailure> {
        let Some(url) = Url::parse(to).ok().filter(|_| to.contains("://")) else {
            return Destination::open_folder(to, to);
        };
        if url.scheme() == "file" {
            let path = url.to_file_path().map_err(|()| BackupFailure::new(to, "must have the form file:///PATH"))?;
            return Destination::open_folder(to, path);
        }

        let bucket = Box::new(Bucket::new(url, environment, instance_identity)?);
        let client = bucket.new_client(0, false)?;
        Ok(Destination {
            store: client.clone(),
            folder: bucket.folder.clone(),
            given: to.trim_end().trim_end_matches('/').into(),
            kind: DestinationKind::Bucket { bucket, client },
            uploaded_backups: Cell::new(0),
        })
    }

    /// Opens a folder, but never creates it. The folder may be missing because its disk is not mounted, and a new folder would then be on
    /// the wrong disk.
    fn open_folder(given: &str, path: impl AsRef<std::path::Path>) -> Result<Destination, BackupFailure> {
        let kind = DestinationKind::Folder { path: path.as_ref().to_owned(), device: device_id(given, path.as_ref())? };
        let store = LocalFileSystem::new_with_prefix(path).map_err(|e| storage_failure(given, &e))?.with_fsync(true);
        Ok(Destination {
            store: Arc::new(store),
            folder: Path::default(),
            given: given.trim_end_matches('/').into(),
            kind,
            uploaded_backups: Cell::new(0),
        })
    }

    /// Fails if the folder has vanished since it was opened. Otherwise `object_store` would create the folder again, on the wrong disk.
    fn check_folder_mounted(&self) -> Result<(), BackupFailure> {
        let DestinationKind::Folder { path, device } = &self.kind else { return Ok(()) };

        // A remounted disk may have another device ID. Recognize it by the peers file that earlier backups wrote.
        if device_id(&self.given, path)? != *device && !path.join(PEERS).exists() {
            return Err(BackupFailure::new(&self.given, "is now on another disk, which has no backups")
                .with_hint("mount the disk that has the backups, or restart the program to use the current disk"));
        }
        Ok(())
    }

    /// Returns the data folder of a node, if this destination is inside such a folder.
    pub fn find_data_folder_above(&self) -> Option<PathBuf> {
        let DestinationKind::Folder { path, .. } = &self.kind else { return None };
        claviger_host::data_folder::find_data_folder_above(path)
    }

    /// Returns the full path or URL of a backup, for use in messages.
    pub fn display_path(&self, name: impl std::fmt::Display) -> String {
        format!("{}/{name}", self.given)
    }

    /// The size of each file in bytes, by name.
    async fn list_file_sizes(&self) -> Result<BTreeMap<String, u64>, BackupFailure> {
        self.check_folder_mounted()?;
        Ok(match &self.kind {
            DestinationKind::Folder { path, .. } => {
                let files = list_files(path).map_err(|e| storage_failure(&self.given, &e))?;
                files.into_iter().map(|(name, file)| (name, file.len())).collect()
            }
            DestinationKind::Bucket { bucket, client } => {
                let objects = bucket.list(&**client).await.map_err(|e| storage_failure(&self.given, &e))?;
                objects.iter().filter_map(|object| Some((object.location.filename()?.into(), object.size))).collect()
            }
        })
    }

    /// Lists the backups that another program has renamed by adding an extension, such as `.gz`.
    pub async fn list_renamed(&self) -> Result<Vec<String>, BackupFailure> {
        let files = self.list_file_sizes().await?;

        // If the original backup still exists, the file with the extra extension is only a checksum or a copy.
        let is_lost_backup = |stem: &str| stem.parse::<BackupName>().is_ok() && !files.contains_key(stem);
        let renamed = files.keys().filter(|name| name.rsplit_once('.').is_some_and(|(stem, _)| is_lost_backup(stem)));
        Ok(renamed.cloned().collect())
    }

    /// All backups, the oldest first.
    pub async fn list(&self) -> Result<Vec<StoredBackup>, BackupFailure> {
        let files = self.list_file_sizes().await?;
        let backup = |(name, bytes): (&String, &u64)| {
            let name: BackupName = name.parse().ok()?;
            let unchecked = files.contains_key(&name.unchecked_marker());
            let has_lost_changes = files.contains_key(&name.lost_changes_marker());
            Some(StoredBackup { name, bytes: *bytes, unchecked, has_lost_changes })
        };

        let mut backups: Vec<StoredBackup> = files.iter().filter_map(backup).collect();
        backups.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(backups)
    }

    /// Removes the partial files that crashed uploads left in a folder: `object_store` writes to `NAME#1`, and then renames the file.
    /// Buckets are not cleaned, because `object_store` cannot list their unfinished uploads.
    pub fn remove_partial_files(&self) {
        let DestinationKind::Folder { path, .. } = &self.kind else { return };
        for (name, file) in list_files(path).unwrap_or_default() {
            let is_ours = name.split_once('#').is_some_and(|(name, number)| {
                number.parse::<u32>().is_ok() && (name == PEERS || name.parse::<BackupName>().is_ok())
            });

            let age = file.modified().ok().and_then(|time| time.elapsed().ok());
            if is_ours && age.is_some_and(|age| age > ABANDONED_AFTER) {
                fs::remove_file(path.join(name)).ok(); // the next backup tries again
            }
        }
    }

    /// Uploads a file. The backup becomes visible only when it is complete. Returns true if the bucket keeps versions.
    pub async fn upload_backup(&self, name: &BackupName, file: &File) -> Result<bool, BackupFailure> {
        let bytes = file.metadata().map_err(|e| BackupFailure::new("the snapshot on this host", e))?.len();
        let put = self.upload_with_checksum_fallback(&name.to_string(), file, bytes).await?;

        self.uploaded_backups.update(|count| count + 1);
        Ok(!self.hides_versioning() && put.version.is_some_and(|version| version != "null"))
    }

    /// How many uploads this program has completed, including those that then failed their check.
    pub fn uploaded_backups(&self) -> u64 {
        self.uploaded_backups.get()
    }

    /// Returns true if the response to an upload does not reveal whether the bucket has versioning enabled. Google gives every object a
    /// version, while the other clouds do so only in versioned buckets.
    pub fn hides_versioning(&self) -> bool {
        matches!(&self.kind, DestinationKind::Bucket { bucket, .. } if bucket.cloud == Cloud::Google)
    }

    /// Uploads with a checksum, and retries without one if the service refuses it. S3 requires a checksum in a bucket with Object Lock,
    /// but some other services refuse checksums.
    async fn upload_with_checksum_fallback(
        &self,
        name: &str,
        mut file: impl Read + Seek,
        bytes: u64,
    ) -> Result<PutResult, BackupFailure> {
        self.check_folder_mounted()?;
        let DestinationKind::Bucket { bucket, .. } = &self.kind else {
            return self.put_whole_or_in_parts(&*self.store, name, file, bytes).await;
        };

        let at_once = bytes.min((PART_BYTES * PARTS_AT_ONCE) as u64);
        let refuses_checksum = |failure: &BackupFailure| {
            let cause = failure.message.trim_start_matches(&self.display_path(name)).to_ascii_lowercase();
            bucket.cloud == Cloud::Amazon && CHECKSUM_REFUSALS.iter().any(|word| cause.contains(word))
        };

        match self.put_whole_or_in_parts(&*bucket.new_client(at_once, true)?, name, &mut file, bytes).await {
            Err(failure) if refuses_checksum(&failure) => {
                self.put_whole_or_in_parts(&*bucket.new_client(at_once, false)?, name, file, bytes).await
            }
            sent => sent,
        }
    }

    async fn put_whole_or_in_parts(
        &self,
        store: &dyn ObjectStore,
        name: &str,
        mut file: impl Read + Seek,
        bytes: u64,
    ) -> Result<PutResult, BackupFailure> {
        let failed = |e: object_store::Error| storage_failure(self.display_path(name), &e);
        let read_error = |e: io::Error| BackupFailure::new("the snapshot on this host", e);
        file.rewind().map_err(read_error)?;

        let mut next_part = || {
            let mut part = Vec::new();
            (&mut file).take(PART_BYTES as u64).read_to_end(&mut part).map(|_| part).map_err(read_error)
        };

        let path = self.folder.clone().join(name);
        if bytes <= PART_BYTES as u64 {
            // Use a single request: unlike a multipart upload, it leaves no orphaned parts in the bucket if this host crashes.
            return store.put(&path, next_part()?.into()).await.map_err(failed);
        }

        let upload = store.put_multipart(&path).await.map_err(failed)?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        loop {
            match upload.wait_for_capacity(PARTS_AT_ONCE).await.map_err(failed).and_then(|()| next_part()) {
                Ok(part) if part.is_empty() => return upload.finish().await.map_err(failed),
                Ok(part) => upload.put(part.into()),
                Err(failure) => {
                    upload.abort().await.ok(); // only the first failure is reported
                    return Err(failure);
                }
            }
        }
    }

    /// Writes a marker file beside a backup, to record that the backup was not read back.
    pub async fn mark_unchecked(&self, name: &BackupName) -> Result<(), BackupFailure> {
        self.put_text(&name.unchecked_marker(), "The backup of this name was uploaded, but not read back.\n").await
    }

    pub async fn mark_lost_changes(&self, name: &BackupName) -> Result<(), BackupFailure> {
        let text =
            "The backup of this name holds changes that the cluster has lost. It may be the only copy of a key.\n";
        self.put_text(&name.lost_changes_marker(), text).await
    }

    async fn put_text(&self, name: &str, text: &str) -> Result<(), BackupFailure> {
        self.upload_with_checksum_fallback(name, io::Cursor::new(text), text.len() as u64).await.map(drop)
    }

    pub async fn download_backup(
        &self,
        name: &BackupName,
    ) -> Result<impl Stream<Item = Result<Bytes, BackupFailure>> + Unpin, BackupFailure> {
        let place = self.display_path(name);
        let object = self
            .store
            .get(&self.folder.clone().join(name.to_string()))
            .await
            .map_err(|e| storage_failure(&place, &e))?;
        Ok(object.into_stream().map_err(move |e| storage_failure(&place, &e)).boxed())
    }

    /// Deletes a backup, and then its marker.
    pub async fn delete(&self, name: &BackupName, unchecked: bool) -> Result<(), BackupFailure> {
        for file in [name.to_string()].into_iter().chain(unchecked.then(|| name.unchecked_marker())) {
            match self.store.delete(&self.folder.clone().join(file.as_str())).await {
                // Another program may have deleted it first.
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(e) => return Err(storage_failure(self.display_path(&file), &e)),
            }
        }
        Ok(())
    }

    /// Saves the addresses of the nodes, in place of the earlier ones.
    pub async fn put_peers(&self, peers: String) -> Result<(), BackupFailure> {
        self.put_text(PEERS, &peers).await
    }

    /// Returns the node addresses that were saved with the last backup, if they are known.
    pub async fn get_peers(&self) -> Option<String> {
        let bytes = self.store.get(&self.folder.clone().join(PEERS)).await.ok()?.bytes().await.ok()?;
        String::from_utf8(bytes.into()).ok()
    }
}

/// Lists the files in a folder that this program may have written. Do not use `object_store` for this: its whole listing fails if it
/// cannot represent the name of a single file.
fn list_files(folder: &std::path::Path) -> io::Result<Vec<(String, fs::Metadata)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let Ok(name) = entry?.file_name().into_string() else { continue };
        match folder.join(&name).metadata() {
            Ok(file) if file.is_file() => files.push((name, file)),
            Err(e) if e.kind() != io::ErrorKind::NotFound && name.parse::<BackupName>().is_ok() => return Err(e),
            _ => {}
        }
    }
    Ok(files)
}

fn device_id(given: &str, folder: &std::path::Path) -> Result<u64, BackupFailure> {
    let found = folder.metadata().ok().filter(std::fs::Metadata::is_dir);
    let missing =
        || BackupFailure::new(given, "there is no such folder").with_hint("create it, or mount the disk that has it");
    found.map(|folder| folder.dev()).ok_or_else(missing)
}
