//! The ballast is a file that reserves disk space. The process releases it when the disk fills up, so that the node's next writes
//! succeed.
//!
//! The file is unlinked. So no backup copies it, and after a crash the space is free for the node's next start.

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The ballast frees enough space to flush the 16 MiB that one table keeps in memory, and to continue writing afterwards.
const BALLAST_BYTES_MAX: u64 = 32 << 20;
/// On a small disk, the ballast is limited to the disk's size divided by this number.
const DISK_PARTS: u64 = 16;

/// The file system of the data folder.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// The size of the ballast while it is released, or 0 while it is held. `free_bytes` includes these bytes.
    pub released_bytes: u64,
}

pub(crate) struct Ballast {
    folder: PathBuf,
    bytes: u64,
    file: Mutex<Option<File>>,
}

impl Ballast {
    /// Creates the ballast, but allocates no disk space until the first call of [`Ballast::adjust`].
    pub(crate) fn new(folder: &Path) -> Ballast {
        let total_bytes = measure(folder).map_or(0, |space| space.total_bytes);
        let bytes = BALLAST_BYTES_MAX.min(total_bytes / DISK_PARTS);
        Ballast { folder: folder.to_owned(), bytes, file: Mutex::default() }
    }

    /// Releases the ballast if the disk is nearly full, and allocates it if there is ample space. Returns the disk space after this
    /// change.
    pub(crate) fn adjust(&self) -> io::Result<DiskSpace> {
        let mut file = self.lock();
        let free_bytes = measure(&self.folder)?.free_bytes;

        if free_bytes < self.bytes / 2 {
            *file = None;
        } else if file.is_none() && free_bytes > 3 * self.bytes {
            // Some file systems cannot preallocate space. Ignore the failure, because the node's reserve does not depend on the
            // ballast.
            *file = self.allocate().ok();
        }

        let released_bytes = if file.is_some() { 0 } else { self.bytes };
        Ok(DiskSpace { released_bytes, ..measure(&self.folder)? })
    }

    pub(crate) fn release(&self) {
        *self.lock() = None;
    }

    fn allocate(&self) -> io::Result<File> {
        let path = self.folder.join(".claviger-ballast");
        // Remove the file in case a crash has left it behind. Ignore errors, because creating the file below reports any real
        // problem.
        let _ = fs::remove_file(&path);
        let file = File::create_new(&path)?;
        fs::remove_file(&path)?;

        fallocate(&file, FallocateFlags::empty(), 0, self.bytes)?;
        Ok(file)
    }

    fn lock(&self) -> MutexGuard<'_, Option<File>> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn measure(folder: &Path) -> io::Result<DiskSpace> {
    let blocks = statvfs(folder)?;
    Ok(DiskSpace {
        total_bytes: blocks.f_blocks.saturating_mul(blocks.f_frsize),
        free_bytes: blocks.f_bavail.saturating_mul(blocks.f_frsize),
        released_bytes: 0,
    })
}
