//! Checks who can read a file with a private key, a PIN or another secret.

use std::fs::Metadata;
use std::path::Path;

/// True if the file's permissions let other users read or change it. Read access for the group is allowed in two cases. The first is
/// a file that root owns, because Kubernetes mounts secrets that way for a pod's `fsGroup`. The second is a systemd credential,
/// because only the service can enter its folder.
#[cfg(unix)]
pub fn is_accessible_to_other_users(file: &Path, metadata: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;

    let folder = std::env::var_os("CREDENTIALS_DIRECTORY").filter(|folder| !folder.is_empty());
    let credential = folder.is_some_and(|folder| file.starts_with(folder));
    metadata.mode() & forbidden_mode_bits(metadata.uid(), credential) != 0
}

/// Returns true if other users can access the file, or if the file's access list cannot be read.
#[cfg(windows)]
pub fn is_accessible_to_other_users(file: &Path, _: &Metadata) -> bool {
    !crate::os::is_owner_only(file).unwrap_or(false)
}

#[cfg(unix)]
fn forbidden_mode_bits(owner: u32, credential: bool) -> u32 {
    const GROUP_AND_OTHERS: u32 = 0o077;
    const ALL_BUT_GROUP_READS: u32 = 0o037;

    if owner == 0 || credential { ALL_BUT_GROUP_READS } else { GROUP_AND_OTHERS }
}

#[cfg(all(test, unix))]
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
