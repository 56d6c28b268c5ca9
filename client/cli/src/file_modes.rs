//! Advice for private files that other users can read. `chmod` does nothing on FAT and exFAT, which most USB sticks have.

use claviger_host::private_file::is_accessible_to_other_users;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

/// For a file system that ignores modes.
pub const WAY_OUT: &str = "unmount it and mount it again with `-o uid=$(id -u),umask=077`, or copy the file to a private disk with \
                           `install -m 600 FILE DIR`";

pub fn is_exposed(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| is_accessible_to_other_users(path, &metadata))
}

/// The mode that the file really has, such as `mode 0600`.
pub fn describe_mode(path: &Path) -> String {
    fs::metadata(path)
        .map_or_else(|_| "mode unknown".to_owned(), |metadata| format!("mode {:04o}", metadata.mode() & 0o777))
}

/// How to keep other users from reading this file.
pub fn advise_on_exposed_file(path: &Path) -> String {
    let chmod = format!("chmod 600 {}", path.display());
    match probe_keeps_modes(path) {
        Ok(true) => chmod,
        Ok(false) => format!("its file system ignores modes, as FAT does: {WAY_OUT}"),
        Err(_) => format!("{chmod}; if its file system is read-only or FAT, {WAY_OUT}"),
    }
}

/// Tries an empty file beside `path`. The file system's type would not tell: FUSE and network mounts behave either way.
fn probe_keeps_modes(path: &Path) -> io::Result<bool> {
    let probe = path.canonicalize()?.with_file_name(format!(".claviger-probe-{}", std::process::id()));
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(&probe)?;

    let keeps_modes = !is_exposed(&probe);
    fs::remove_file(&probe)?;
    Ok(keeps_modes)
}
