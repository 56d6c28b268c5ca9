//! Functions that differ between Unix and Windows. Both submodules have the same functions, which are documented in `unix`.

#[cfg(any(windows, test))]
mod access_list;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;

use std::fs::File;
use std::path::Path;

/// Identifies a file. Two names or handles of the same file have equal IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    number: u64,
}

impl FileId {
    /// Returns None if this is not a regular file.
    pub fn of_file(file: &File) -> Option<FileId> {
        file.metadata().ok().filter(|metadata| metadata.is_file())?;
        identify_file(file)
    }

    /// Returns None if this is not a regular file.
    pub fn of_path(path: &Path) -> Option<FileId> {
        path.metadata().ok().filter(|metadata| metadata.is_file())?;
        identify_path(path)
    }
}
