//! Detects whether a path is inside a node's data folder.

use std::path::{Path, PathBuf};

/// Returns the node's data folder that contains `path`, at any depth. A backup in such a folder is lost together with the node.
pub fn find_data_folder_above(path: &Path) -> Option<PathBuf> {
    let real = path.canonicalize().ok()?;
    let is_data_folder = |folder: &&Path| folder.join("lock").is_file() && folder.join("tables/CURRENT").is_file();

    real.ancestors().find(is_data_folder).map(Path::to_owned)
}
