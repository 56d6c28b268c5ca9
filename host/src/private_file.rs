//! Checks who can read a file with a private key, a PIN or another secret.

use std::{env, fs::Metadata, os::unix::fs::MetadataExt, path::Path};

/// All rights of the group and of others.
const GROUP_AND_OTHERS: u32 = 0o077;
/// The same, except that the group may read.
const ALL_BUT_GROUP_READS: u32 = 0o037;

/// True if the file's permissions let other users read or change it. Its group may read it if root owns the file, as
/// Kubernetes mounts secrets for a pod's `fsGroup`, or if it is a systemd credential, in a folder that only the service
/// can enter.
pub fn is_accessible_to_other_users(file: &Path, metadata: &Metadata) -> bool {
    let folder = env::var_os("CREDENTIALS_DIRECTORY").filter(|folder| !folder.is_empty());
    let credential = folder.is_some_and(|folder| file.starts_with(folder));
    metadata.mode() & forbidden_mode_bits(metadata.uid(), credential) != 0
}

fn forbidden_mode_bits(owner: u32, credential: bool) -> u32 {
    if owner == 0 || credential { ALL_BUT_GROUP_READS } else { GROUP_AND_OTHERS }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_may_read_only_root_owned_files_and_credentials() {
        let is_accepted = |mode: u32, owner, credential| mode & forbidden_mode_bits(owner, credential) == 0;
        for mode in [0o400, 0o600] {
            assert!(is_accepted(mode, 1000, false) && is_accepted(mode, 0, false));
        }
        for mode in [0o440, 0o640] {
            assert!(!is_accepted(mode, 1000, false) && is_accepted(mode, 0, false) && is_accepted(mode, 1000, true));
        }
        for mode in [0o444, 0o644, 0o660, 0o604, 0o602] {
            assert!(!is_accepted(mode, 0, true), "{mode:o}");
        }
    }
}
