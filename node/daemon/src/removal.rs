//! The file `removed` in the data folder records that the node has left its cluster. A removed node needs this file if it restarts
//! and cannot reach any member. Without the file, the node would not know about its removal, and could be opened as a second cluster.

use std::path::{Path, PathBuf};
use std::{error, fmt, fs};

/// The node was removed from its cluster or missed a recovery, so it must not start.
#[derive(Debug)]
pub struct NodeRemoved(PathBuf);

impl fmt::Display for NodeRemoved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this node was removed from its cluster, or missed a recovery: switch it off. After a recovery, keep this \
             disk: it may hold changes that no other node has. To read those changes, isolate the node from all \
             programs (runbook region-lost), and delete {}",
            self.0.display()
        )
    }
}

impl error::Error for NodeRemoved {}

pub fn check_not_removed(data_dir: &Path) -> Result<(), NodeRemoved> {
    let path = data_dir.join("removed");
    if path.exists() { Err(NodeRemoved(path)) } else { Ok(()) }
}

pub fn write_removed_marker(data_dir: &Path) {
    let path = data_dir.join("removed");
    if let Err(e) = fs::File::create(&path).and_then(|_| fs::File::open(data_dir)?.sync_all()) {
        tracing::warn!(file = %path.display(), error = %e, "cannot record that this node was removed: do not start this node again");
    }
}
