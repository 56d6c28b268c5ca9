//! Checks that the data folder is still at its path. The database does not notice when the folder is deleted. It keeps writing to its
//! open, unlinked files, and all that data is lost when the process ends.

use claviger_rocks::RocksDisk;
use claviger_server::Node;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{error, fmt};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The data folder was deleted, moved, or covered by a mount while the node ran.
#[derive(Debug)]
pub struct FolderGone {
    folder: PathBuf,
}

impl fmt::Display for FolderGone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the data folder {} is gone, or was replaced by another one: if it was moved or unmounted, put it back and \
             start the node again; if it was deleted, replace the node",
            self.folder.display()
        )
    }
}

impl error::Error for FolderGone {}

/// Checks that `folder` exists or can be created. The node creates the folder but not its parent, because a missing parent indicates
/// a typo or an unmounted disk.
pub fn check_exists_or_can_be_created(folder: &Path) -> Result<(), String> {
    let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match (folder.metadata(), parent.is_dir()) {
        (Ok(found), _) if !found.is_dir() => Err(format!("node.data_dir: {} is not a folder", folder.display())),
        (Err(_), false) => Err(format!(
            "node.data_dir: {} cannot be created, as the folder {} does not exist: is its disk mounted?",
            folder.display(),
            parent.display()
        )),
        (Ok(_) | Err(_), _) => Ok(()),
    }
}

/// Completes when the data folder is gone and the node must exit. If the node is the only voter, it keeps running: its open files
/// hold the only copy of the keys, and that copy can still be saved.
pub async fn wait_until_gone_unless_only_voter(node: &Node, disk: Arc<RocksDisk>) -> FolderGone {
    let mut logged = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;

        // Use a separate thread, so that a hanging disk delays only this check and no other task.
        let looking = disk.clone();
        let check = tokio::task::spawn_blocking(move || looking.is_folder_still_at_its_path());
        if check.await.unwrap_or(true) {
            continue;
        }

        let gone = FolderGone { folder: disk.path().to_owned() };
        if !is_only_voter(node) {
            tracing::error!(error = %gone, "the node cannot continue, and ends");
            return gone;
        }

        if !logged {
            logged = true;
            tracing::error!(
                folder = %gone.folder.display(),
                "the data folder is gone, and this node has the only copy of the keys: do not stop it; save them now with `claviger \
                 operator snapshot save --out FILE`, or let other nodes join"
            );
        }
    }
}

fn is_only_voter(node: &Node) -> bool {
    let status = node.ledger().status();
    let own = BTreeSet::from([status.node]);
    !status.voter_sets.is_empty() && status.voter_sets.iter().all(|voters| *voters == own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_a_folder_that_cannot_be_created() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| check_exists_or_can_be_created(&home.path().join(name));
        std::fs::write(home.path().join("file"), "").unwrap();
        std::fs::create_dir(home.path().join("there")).unwrap();
        assert_eq!((at("new"), at("there")), (Ok(()), Ok(())));
        assert!(at("file").unwrap_err().contains("is not a folder"));
        assert!(at("disk/data").unwrap_err().contains("is its disk mounted?"));
    }
}
