//! Checks, before a run starts, that this machine has what power cuts need.

use super::volume::{Volume, cut_power};
use claviger_harness::error::Result;
use claviger_harness::folder::Folder;
use std::ffi::OsString;

/// Programs, and the Debian packages that have them.
const PROGRAMS: [(&str, &str); 4] =
    [("mkfs.ext4", "e2fsprogs"), ("mount", "mount"), ("umount", "mount"), ("cc", "gcc")];
const TRIAL_MB: u64 = 16;

/// A message for each missing prerequisite.
pub fn find_missing() -> Vec<String> {
    let mut missing: Vec<String> = Vec::new();
    if !rustix::process::geteuid().is_root() {
        missing.push("root: file systems are mounted, and their power is cut".into());
    }
    for (program, package) in PROGRAMS.iter().filter(|(program, _)| !is_installed(program)) {
        missing.push(format!("{program}, of the package {package}"));
    }
    if missing.is_empty() {
        missing
            .extend(try_power_cut().err().map(|error| format!("a file system that can be mounted and cut: {error}")));
    }
    missing
}

/// True if `program` is on the [`search_path`].
pub fn is_installed(program: &str) -> bool {
    std::env::split_paths(&search_path()).any(|folder| folder.join(program).is_file())
}

/// `PATH` plus the sbin folders. An ordinary user's `PATH` often lacks them, and mkfs is there.
pub fn search_path() -> OsString {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    path
}

/// Creates a small volume, cuts its power, and mounts it again.
fn try_power_cut() -> Result<()> {
    let folder = Folder::new("trial")?;
    let volume = Volume::create(&folder, "trial", TRIAL_MB)?;
    cut_power(&[&volume])?;
    volume.unmount()?;
    volume.mount()
}
