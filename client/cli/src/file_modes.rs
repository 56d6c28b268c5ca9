//! Advice for private files that other users can read. `chmod` does nothing on FAT and exFAT, which most USB sticks have.

use claviger_host::os::{self, ADVICE_FOR_FAT};
use claviger_host::private_file::is_accessible_to_other_users;
use std::path::Path;
use std::{fs, io};

pub fn is_exposed(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| is_accessible_to_other_users(path, &metadata))
}

/// Describes the file's actual permissions, such as `mode 0600`.
pub fn describe_mode(path: &Path) -> String {
    os::describe_access(path).unwrap_or_else(|_| "mode unknown".to_owned())
}

/// Returns advice on how to keep other users from reading this file.
pub fn advise_on_exposed_file(path: &Path) -> String {
    let chmod = os::make_private_command(path);
    match probe_keeps_modes(path) {
        Ok(true) => chmod,
        Ok(false) => format!("its file system ignores modes, as FAT does: {ADVICE_FOR_FAT}"),
        Err(_) => format!("{chmod}; if its file system is read-only or FAT, {ADVICE_FOR_FAT}"),
    }
}

/// Tests whether the file system keeps modes, by creating an empty file beside `path`. The file system's type is not enough: some
/// FUSE and network mounts keep modes, and others do not.
fn probe_keeps_modes(path: &Path) -> io::Result<bool> {
    let probe = path.canonicalize()?.with_file_name(format!(".claviger-probe-{}", std::process::id()));
    os::create_private_file(&probe)?;

    let keeps_modes = !is_exposed(&probe);
    fs::remove_file(&probe)?;
    Ok(keeps_modes)
}
