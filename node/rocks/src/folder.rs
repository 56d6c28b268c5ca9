//! Opens the data folder: restricts access to it, and locks it for one process.

use rustix::fs::{FlockOperation, flock};
use std::{
    fmt, fs, io,
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

/// Why the data folder cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenFailed {
    /// Another process uses it.
    InUse { folder: PathBuf },
    /// The database is damaged, or was written by a newer release.
    Damaged {
        folder: PathBuf,
        /// RocksDB's message.
        cause: String,
    },
    /// A call of the operating system failed.
    System {
        path: PathBuf,
        /// The operation that failed.
        operation: &'static str,
        /// The operating system's message.
        cause: String,
    },
}

impl fmt::Display for OpenFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenFailed::InUse { folder } => {
                write!(f, "another process uses the data folder {}; stop it first", folder.display())
            }
            OpenFailed::Damaged { folder, cause } => write!(
                f,
                "the data folder {} is damaged or was written by a newer release ({cause}); \
                 if an older release was started on it, start the newer one again; otherwise do not repair it: replace the node",
                folder.display()
            ),
            OpenFailed::System { path, operation, cause } => write!(f, "{operation} {}: {cause}", path.display()),
        }
    }
}

impl std::error::Error for OpenFailed {}

/// The data folder, locked for this process until the value is dropped.
pub(crate) struct LockedFolder {
    path: PathBuf,
    // Closing the file releases the lock.
    _held: fs::File,
}

impl LockedFolder {
    /// Creates the folder if it does not exist, locks it, and denies other users access (mode 0700). If the folder is the top of a
    /// volume and belongs to root, only its subfolders get that mode. That is enough, because they hold all the data.
    pub(crate) fn create_and_lock(path: &Path) -> Result<LockedFolder, OpenFailed> {
        create_private_folder(path)?;

        let lock = path.join("lock");
        let held = fs::OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&lock);
        let held = held.map_err(|e| system_error(&lock, "cannot open", &e))?;

        // `flock` locks belong to an open file and not to a process, so a second attempt by the same process fails too.
        match flock(&held, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(LockedFolder { path: path.to_owned(), _held: held }),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(OpenFailed::InUse { folder: path.to_owned() }),
            Err(e) => Err(system_error(&lock, "cannot lock", &e.into())),
        }
    }

    /// Creates a private folder inside, if it does not exist.
    pub(crate) fn create_subfolder(&self, name: &str) -> Result<PathBuf, OpenFailed> {
        let path = self.path.join(name);
        create_private_folder(&path)?;
        Ok(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// Identifies a file by its inode, to detect that the file was replaced. The file stays open while this process uses the folder, so
/// no other file can get the same inode number.
pub(crate) struct SentinelFile {
    path: PathBuf,
    device: u64,
    inode: u64,
}

impl SentinelFile {
    pub(crate) fn new(path: PathBuf) -> Result<SentinelFile, OpenFailed> {
        let found = fs::metadata(&path).map_err(|e| system_error(&path, "cannot look at", &e))?;
        Ok(SentinelFile { path, device: found.dev(), inode: found.ino() })
    }

    /// Returns true if the same file is still at its path. Also returns true if the path cannot be checked, because a failed check
    /// does not show that the file is gone.
    pub(crate) fn is_same_file_at_path(&self) -> bool {
        match fs::metadata(&self.path) {
            Ok(found) => (found.dev(), found.ino()) == (self.device, self.inode),
            Err(e) => !matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
        }
    }
}

/// Makes the folder's directory entries durable. A crash can lose even a synced file if its directory entry was not synced.
pub(crate) fn sync_folder(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}

fn create_private_folder(path: &Path) -> Result<(), OpenFailed> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => sync_parent(path)?,
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
        Err(e) => return Err(system_error(path, "cannot create the folder", &e)),
    }
    match fs::set_permissions(path, fs::Permissions::from_mode(0o700)) {
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied && !is_world_writable(path) => Ok(()),
        result => result.map_err(|e| system_error(path, "cannot restrict access to the folder", &e)),
    }
}

/// True if every user can write to the folder, and so could replace our files.
fn is_world_writable(path: &Path) -> bool {
    fs::metadata(path).map_or(true, |about| about.mode() & 0o002 != 0)
}

fn sync_parent(path: &Path) -> Result<(), OpenFailed> {
    let parent = path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    sync_folder(parent).map_err(|e| system_error(parent, "cannot sync the folder", &e))
}

pub(crate) fn system_error(path: &Path, operation: &'static str, cause: &io::Error) -> OpenFailed {
    OpenFailed::System { path: path.to_owned(), operation, cause: cause.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{Gid, Uid, geteuid};
    use rustix::thread::{set_thread_res_gid, set_thread_res_uid};
    use std::os::unix::fs::chown;

    /// Runs `work` on a thread that has the rights of an unprivileged user.
    fn run_as_unprivileged_user<T: Send>(work: impl FnOnce() -> T + Send) -> T {
        let (user, group) = (Uid::from_raw(65_534), Gid::from_raw(65_534));
        let work = || {
            set_thread_res_gid(group, group, group).unwrap();
            set_thread_res_uid(user, user, user).unwrap();
            work()
        };
        std::thread::scope(|scope| scope.spawn(work).join().unwrap())
    }

    #[test]
    fn volume_whose_top_folder_belongs_to_root_can_be_used() {
        if !geteuid().is_root() {
            return claviger_needs::skip("root, to create a folder that belongs to root");
        }
        let home = tempfile::tempdir().unwrap();
        fs::set_permissions(home.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let volume = home.path().join("volume");
        fs::create_dir(&volume).unwrap();
        chown(&volume, Some(0), Some(65_534)).unwrap();
        let open = |mode| {
            fs::set_permissions(&volume, fs::Permissions::from_mode(mode)).unwrap();
            run_as_unprivileged_user(|| {
                LockedFolder::create_and_lock(&volume).and_then(|folder| folder.create_subfolder("log")).map(drop)
            })
        };
        assert_eq!(open(0o2775), Ok(()));
        assert_eq!(fs::metadata(volume.join("log")).unwrap().mode() & 0o777, 0o700);
        let refused = open(0o777).unwrap_err().to_string();
        assert!(refused.contains("cannot restrict access to the folder"), "{refused}");
    }
}
