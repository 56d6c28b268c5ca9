//! Append-only files, such as audit logs, in a folder of their own.

use crate::ballast::Ballast;
use crate::folder::sync_folder;
use crate::sync_times::SyncTimes;
use claviger_env::disk::{AppendFile, BoxFuture, DiskFailed};
use std::{
    collections::BTreeMap,
    fs, io,
    io::Write,
    os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};
use tokio::runtime::{Handle, RuntimeFlavor};

/// Longest name of a file, in bytes.
const FILE_NAME_BYTES_MAX: usize = 128;

/// The folder `files/`.
pub(crate) struct AppendFileFolder {
    folder: PathBuf,
    ballast: Arc<Ballast>,
    sync_times: Arc<SyncTimes>,
    /// The open files. Opening a file again returns the same object, so that all appends to that file are serialized.
    open: Mutex<BTreeMap<String, Weak<OpenAppendFile>>>,
}

impl AppendFileFolder {
    /// The folder must exist.
    pub(crate) fn new(folder: PathBuf, ballast: Arc<Ballast>, sync_times: Arc<SyncTimes>) -> AppendFileFolder {
        AppendFileFolder { folder, ballast, sync_times, open: Mutex::default() }
    }

    /// Opens a file, and creates it if it does not exist. Its name becomes durable with its first sync.
    pub(crate) fn open(&self, name: &str) -> Result<Arc<OpenAppendFile>, DiskFailed> {
        self.check_name(name, "opening a file")?;
        let mut open = lock(&self.open);
        if let Some(file) = open.get(name).and_then(Weak::upgrade) {
            return Ok(file);
        }

        let path = self.folder.join(name);
        let file = append_open_options().create(true).open(&path).map_err(|e| to_disk_error("opening a file", &e))?;
        let file = Arc::new(OpenAppendFile::new(file, path, self)?);
        open.insert(name.to_owned(), Arc::downgrade(&file));
        Ok(file)
    }

    /// None if the file does not exist.
    pub(crate) fn open_existing(&self, name: &str) -> Result<Option<Arc<OpenAppendFile>>, DiskFailed> {
        self.check_name(name, "opening a file")?;
        let mut open = lock(&self.open);
        if let Some(file) = open.get(name).and_then(Weak::upgrade) {
            return Ok(Some(file));
        }

        let path = self.folder.join(name);
        let file = match append_open_options().open(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|e| to_disk_error("opening a file", &e))?,
        };

        let file = Arc::new(OpenAppendFile::new(file, path, self)?);
        open.insert(name.to_owned(), Arc::downgrade(&file));
        Ok(Some(file))
    }

    /// Names of all files, sorted.
    pub(crate) fn list_file_names(&self) -> Result<Vec<String>, DiskFailed> {
        let read = || -> io::Result<Vec<String>> {
            let mut names = Vec::new();
            for entry in fs::read_dir(&self.folder)? {
                names.extend(entry?.file_name().into_string().ok().filter(|n| is_valid_file_name(n)));
            }
            names.sort_unstable();
            Ok(names)
        };
        read().map_err(|e| to_disk_error("listing files", &e))
    }

    /// Deletes a file. Fails if it is open.
    pub(crate) fn remove(&self, name: &str) -> Result<(), DiskFailed> {
        const DOING: &str = "removing a file";
        self.check_name(name, DOING)?;
        let mut open = lock(&self.open);
        if open.get(name).is_some_and(|f| f.strong_count() > 0) {
            return Err(DiskFailed { operation: DOING, cause: "it is open".into() });
        }
        open.remove(name);
        fs::remove_file(self.folder.join(name)).map_err(|e| to_disk_error(DOING, &e))?;
        drop(open);

        block_only_this_task(|| sync_folder(&self.folder)).map_err(|e| to_disk_error(DOING, &e))
    }

    fn check_name(&self, name: &str, operation: &'static str) -> Result<(), DiskFailed> {
        let good = is_valid_file_name(name);
        if good { Ok(()) } else { Err(DiskFailed { operation, cause: "the file name must match [a-z0-9._-]+".into() }) }
    }
}

/// Runs the blocking `work` after moving the runtime's other tasks to another thread, so that Raft's heartbeats do not wait for a
/// slow disk.
fn block_only_this_task<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Returns true if `name` matches `[a-z0-9._-]+`. Rejects names that consist only of dots, because they could point outside the
/// folder.
fn is_valid_file_name(name: &str) -> bool {
    let letter = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'_' | b'-');
    let dots = name.bytes().all(|b| b == b'.');
    !dots && name.len() <= FILE_NAME_BYTES_MAX && name.bytes().all(letter)
}

fn append_open_options() -> fs::OpenOptions {
    let mut options = fs::OpenOptions::new();
    options.read(true).append(true).mode(0o600);
    options
}

pub(crate) struct OpenAppendFile {
    path: PathBuf,
    ballast: Arc<Ballast>,
    sync_times: Arc<SyncTimes>,
    state: Arc<Mutex<AppendFileState>>,
}

struct AppendFileState {
    /// The open file. If it is deleted from the disk and then restored, the restored copy replaces this handle.
    file: Arc<fs::File>,
    length: u64,
    /// The file's folder. Kept until a sync has made the file's name durable.
    unsynced_folder: Option<Arc<fs::File>>,
    /// The first error that left the file's content uncertain. All later calls return this error.
    failed: Option<DiskFailed>,
}

impl OpenAppendFile {
    fn new(file: fs::File, path: PathBuf, folder: &AppendFileFolder) -> Result<OpenAppendFile, DiskFailed> {
        let length = file.metadata().map_err(|e| to_disk_error("opening a file", &e))?.len();
        // Open the folder now instead of at the first sync. By then the process may be out of file descriptors, and a failed sync
        // cannot be retried.
        let parent = fs::File::open(&folder.folder).map_err(|e| to_disk_error("opening a file", &e))?;

        Ok(OpenAppendFile {
            path,
            ballast: folder.ballast.clone(),
            sync_times: folder.sync_times.clone(),
            state: Arc::new(Mutex::new(AppendFileState {
                file: Arc::new(file),
                length,
                unsynced_folder: Some(Arc::new(parent)),
                failed: None,
            })),
        })
    }
}

impl AppendFileState {
    fn check_not_failed(&self) -> Result<(), DiskFailed> {
        self.failed.clone().map_or(Ok(()), Err)
    }

    /// Stores an error that cannot be undone.
    fn record_permanent_failure(&mut self, failure: DiskFailed) -> DiskFailed {
        self.failed.get_or_insert(failure).clone()
    }

    /// True if `path` still refers to the open file. False if nothing exists at `path`.
    fn is_still_at_path(&self, path: &Path) -> io::Result<bool> {
        let open = self.file.metadata()?;
        let named = match fs::symlink_metadata(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
            named => named?,
        };

        if (open.dev(), open.ino()) != (named.dev(), named.ino()) {
            return Err(io::Error::other("another file now exists at its path"));
        }
        if open.len() != self.length {
            return Err(io::Error::other("another program has changed its length"));
        }
        Ok(true)
    }

    /// Copies the open file to `path`, and uses the copy from then on. Fails if a file already exists at `path`.
    fn restore_to_path(&mut self, path: &Path) -> io::Result<()> {
        let copy = append_open_options().create_new(true).open(path)?;
        let copied = self.copy_to(&copy).and_then(|()| path.parent().map_or(Ok(()), sync_folder));
        if copied.is_err() {
            // Remove the incomplete copy. Otherwise the next attempt would mistake it for another program's file.
            let _ = fs::remove_file(path);
            return copied;
        }

        self.file = Arc::new(copy);
        Ok(())
    }

    fn copy_to(&self, mut copy: &fs::File) -> io::Result<()> {
        let mut chunk = vec![0; COPIED_BYTES];
        let mut offset = 0;
        while offset < self.length {
            let left = usize::try_from(self.length - offset).unwrap_or(usize::MAX);
            let chunk = &mut chunk[..left.min(COPIED_BYTES)];
            self.file.read_exact_at(chunk, offset)?;
            copy.write_all(chunk)?;
            offset += chunk.len() as u64;
        }

        copy.sync_all()
    }
}

impl AppendFile for OpenAppendFile {
    /// Appends all bytes or none: if a full disk takes only some of them, the file is cut to its old length.
    fn append(&self, bytes: &[u8]) -> Result<(), DiskFailed> {
        const DOING: &str = "appending to a file";
        let mut state = lock(&self.state);
        state.check_not_failed()?;

        let mut written = (&*state.file).write_all(bytes);
        if written.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::StorageFull) {
            self.ballast.release();
            written = state.file.set_len(state.length).and_then(|()| (&*state.file).write_all(bytes));
        }

        if let Err(e) = written {
            return match state.file.set_len(state.length) {
                Ok(()) => Err(to_disk_error(DOING, &e)),
                Err(_) => Err(state.record_permanent_failure(to_disk_error(DOING, &e))),
            };
        }
        state.length += bytes.len() as u64;
        Ok(())
    }

    fn sync(&self) -> BoxFuture<'static, Result<(), DiskFailed>> {
        let state = self.state.clone();
        let times = self.sync_times.clone();
        Box::pin(async move {
            let done = tokio::task::spawn_blocking(move || sync_file(&state, &times)).await;
            done.unwrap_or_else(|e| Err(to_disk_error(SYNCING, &io::Error::other(e))))
        })
    }

    fn len(&self) -> Result<u64, DiskFailed> {
        Ok(lock(&self.state).length)
    }

    fn read_at(&self, offset: u64, count: usize) -> Result<Vec<u8>, DiskFailed> {
        let (file, length) = {
            let state = lock(&self.state);
            (state.file.clone(), state.length)
        };
        let available = length.saturating_sub(offset);
        let mut bytes = vec![0; usize::try_from(available).unwrap_or(usize::MAX).min(count)];
        file.read_exact_at(&mut bytes, offset).map_err(|e| to_disk_error("reading a file", &e))?;
        Ok(bytes)
    }

    fn truncate(&self, length: u64) -> Result<(), DiskFailed> {
        const DOING: &str = "cutting a file";
        let mut state = lock(&self.state);
        state.check_not_failed()?;
        if length >= state.length {
            return Ok(());
        }

        match state.file.set_len(length).and_then(|()| state.file.sync_all()) {
            Ok(()) => state.length = length,
            Err(e) => return Err(state.record_permanent_failure(to_disk_error(DOING, &e))),
        }
        Ok(())
    }

    fn restore_if_removed(&self) -> Result<bool, DiskFailed> {
        const DOING: &str = "checking a file";
        let mut state = lock(&self.state);
        state.check_not_failed()?;
        if state.is_still_at_path(&self.path).map_err(|e| to_disk_error(DOING, &e))? {
            return Ok(false);
        }
        state.restore_to_path(&self.path).map(|()| true).map_err(|e| to_disk_error("restoring a deleted file", &e))
    }
}

const SYNCING: &str = "syncing a file";
/// Size of the buffer for copying, in bytes.
const COPIED_BYTES: usize = 1 << 20;

/// Syncs the file. The first failure is permanent: the kernel may have discarded the unwritten data, so a later successful sync would
/// prove nothing.
fn sync_file(state: &Mutex<AppendFileState>, times: &SyncTimes) -> Result<(), DiskFailed> {
    let file = {
        let state = lock(state);
        state.check_not_failed()?;
        state.file.clone()
    };
    let to_permanent_failure = |e| lock(state).record_permanent_failure(to_disk_error(SYNCING, &e));
    times.measure(|| file.sync_data()).map_err(to_permanent_failure)?;

    let unsynced_folder = lock(state).unsynced_folder.clone();
    if let Some(folder) = unsynced_folder {
        folder.sync_all().map_err(to_permanent_failure)?;
        lock(state).unsynced_folder = None;
    }
    Ok(())
}

fn to_disk_error(operation: &'static str, cause: &io::Error) -> DiskFailed {
    DiskFailed { operation, cause: cause.to_string() }
}

/// Locks `mutex` even if a panic has poisoned it. This is safe, because the protected data is consistent after every step.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refuses_everything_after_a_sync_that_failed() {
        // fdatasync always fails on a pipe: a simple way to test this without a broken disk.
        let (_reader, writer) = io::pipe().unwrap();
        let folder = AppendFileFolder::new(".".into(), Arc::new(Ballast::new(Path::new(""))), Arc::default());
        let file =
            OpenAppendFile::new(fs::File::from(std::os::fd::OwnedFd::from(writer)), PathBuf::new(), &folder).unwrap();
        file.append(b"page").unwrap();
        let first = file.sync().await.unwrap_err();
        assert_eq!(first.operation, SYNCING);
        assert_eq!(file.sync().await.unwrap_err(), first);
        assert_eq!(file.append(b"more").unwrap_err(), first);
    }

    #[test]
    fn refuses_invalid_file_names() {
        for bad in ["", ".", "..", "...", "a/b", "../a", "A", "a b", "ä", "a\0", &"a".repeat(129)] {
            assert!(!is_valid_file_name(bad), "{bad:?}");
        }
        for good in ["book-1.pages", "a", ".a", "0_x"] {
            assert!(is_valid_file_name(good), "{good:?}");
        }
    }
}
