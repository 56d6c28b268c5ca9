//! Writes new share files for their holders. The node sends the shares only once, so each file is read back to verify it.

use crate::commands::custody::custodian_files;
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use claviger_client::v1;
use claviger_core::name::Identity;
use std::path::{Path, PathBuf};

/// Creates the folder and checks that it is writable, before the node deals the shares. Fails if the folder already has a share
/// file for one of `holders`. If `holders` is empty, any existing share file is an error.
pub fn prepare_output_folder(folder: &Path, holders: &[&Identity]) -> Result<(), Failure> {
    files::create_private_dir(folder)?;

    let taken = if holders.is_empty() {
        existing_share_files(folder)?
    } else {
        holders.iter().map(|who| share_file_path(folder, who)).collect()
    };
    files::refuse_existing(&taken.iter().map(PathBuf::as_path).collect::<Vec<_>>(), false).map_err(|error| {
        error.with_next_step("choose another directory: the existing share file may be the only copy")
    })?;

    let probe = folder.join(".claviger-probe");
    files::write_atomically(&probe, b"", ReadableBy::Owner)?;
    std::fs::remove_file(&probe).map_err(|e| file_error(&probe, e))
}

fn existing_share_files(folder: &Path) -> Result<Vec<PathBuf>, Failure> {
    let all = std::fs::read_dir(folder)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|e| file_error(folder, e))?;
    Ok(all.into_iter().map(|file| file.path()).filter(|path| path.extension().is_some_and(|e| e == "share")).collect())
}

fn share_file_path(folder: &Path, holder: &Identity) -> PathBuf {
    folder.join(format!("{}.share", holder.name))
}

/// Writes all share files and returns their paths. If a file cannot be written, prints its content so that the share is not
/// lost. Printing is safe, because the share is encrypted to its custodian.
pub fn write_share_files(
    folder: &Path,
    shares: &[v1::ShareFile],
    holders: &[&Identity],
    lineage: &[u8],
) -> Result<Vec<PathBuf>, Failure> {
    let mut failure = None;
    for share in shares {
        let holder = holders.iter().find(|who| who.to_string() == share.custodian);
        let written =
            holder.ok_or_else(|| Failure::new("the node's answer has a share for a person who was not named"));
        let written = written.and_then(|who| {
            files::write_atomically(&share_file_path(folder, who), share.content.as_bytes(), ReadableBy::Owner)
        });

        if let Err(error) = written {
            crate::output::write_stdout_ignoring_broken_pipe(share.content.as_bytes())?;
            let next = "the share files that could not be written were printed instead: save each to a file";
            failure = Some(error.with_next_step(next));
        }
    }

    match failure {
        Some(error) => Err(error),
        None => holders.iter().map(|who| verify_written_file(share_file_path(folder, who), who, lineage)).collect(),
    }
}

/// Reads a share file back, and checks its holder and its cluster.
fn verify_written_file(path: PathBuf, holder: &Identity, lineage: &[u8]) -> Result<PathBuf, Failure> {
    let file = custodian_files::read_share_file_clear_part(&path)?;
    if file.holder != *holder || file.context.lineage().0[..] != *lineage {
        let next = "use none of these shares: deal new ones, or initialize another cluster";
        return Err(file_error(&path, "is not the expected share").with_next_step(next));
    }
    Ok(path)
}

pub fn format_paths(written: &[PathBuf]) -> String {
    written.iter().map(|path| format!("\n  {}", path.display())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::custody::custodian_files::tests::custodian_identity;

    #[test]
    fn existing_share_files_are_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let (alice, bob) = (custodian_identity("alice"), custodian_identity("bob"));
        prepare_output_folder(folder.path(), &[]).unwrap();
        std::fs::write(folder.path().join("alice.share"), b"the only one").unwrap();
        assert!(prepare_output_folder(folder.path(), &[&alice, &bob]).is_err());
        assert!(prepare_output_folder(folder.path(), &[]).is_err(), "without holders, any share file counts");
        prepare_output_folder(folder.path(), &[&bob]).unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1, "nothing stays of the attempt");
    }
}
