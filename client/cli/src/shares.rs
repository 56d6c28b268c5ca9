//! Writes new share files for their holders. The node sends them only once, so each file is read back.

use crate::custody;
use crate::failure::Failure;
use crate::files::{self, Readers, at};
use claviger_client::v1;
use claviger_core::name::Identity;
use std::path::{Path, PathBuf};

/// Makes the folder and checks that it can be written to, before the node deals the shares. Fails if a file of one of
/// these holders exists; without holders, if any share file exists.
pub fn prepare(folder: &Path, holders: &[&Identity]) -> Result<(), Failure> {
    files::folder(folder)?;
    let taken =
        if holders.is_empty() { lying(folder)? } else { holders.iter().map(|who| place(folder, who)).collect() };
    files::refuse_existing(&taken.iter().map(PathBuf::as_path).collect::<Vec<_>>(), false)
        .map_err(|why| why.next("choose another folder: the existing share file may be the only copy"))?;
    let probe = folder.join(".claviger-probe");
    files::replace(&probe, b"", Readers::Owner)?;
    std::fs::remove_file(&probe).map_err(|e| at(&probe, e))
}

fn lying(folder: &Path) -> Result<Vec<PathBuf>, Failure> {
    let all = std::fs::read_dir(folder).and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(|e| at(folder, e))?;
    Ok(all.into_iter().map(|file| file.path()).filter(|path| path.extension().is_some_and(|e| e == "share")).collect())
}

fn place(folder: &Path, holder: &Identity) -> PathBuf {
    folder.join(format!("{}.share", holder.name))
}

/// Writes all share files and returns their paths. Prints a file that cannot be written, since it would be lost: it is
/// encrypted to its custodian.
pub fn store(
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
        let written =
            written.and_then(|who| files::replace(&place(folder, who), share.content.as_bytes(), Readers::Owner));
        if let Err(why) = written {
            crate::output::raw(share.content.as_bytes())?;
            failure =
                Some(why.next("the share files that could not be written were printed instead: save each to a file"));
        }
    }
    match failure {
        Some(why) => Err(why),
        None => holders.iter().map(|who| checked(place(folder, who), who, lineage)).collect(),
    }
}

/// Reads a share file back, and checks its holder and its cluster.
fn checked(path: PathBuf, holder: &Identity, lineage: &[u8]) -> Result<PathBuf, Failure> {
    let file = custody::read_share(&path)?;
    if file.holder != *holder || file.context.lineage().0[..] != *lineage {
        let next = "use none of these shares: deal new ones, or initialize another cluster";
        return Err(at(&path, "is not the share that it should be").next(next));
    }
    Ok(path)
}

pub fn listed(written: &[PathBuf]) -> String {
    written.iter().map(|path| format!("\n  {}", path.display())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::custody::tests::identity;

    #[test]
    fn no_share_file_that_is_there_is_written_over() {
        let folder = tempfile::tempdir().unwrap();
        let (alice, bob) = (identity("alice"), identity("bob"));
        prepare(folder.path(), &[]).unwrap();
        std::fs::write(folder.path().join("alice.share"), b"the only one").unwrap();
        assert!(prepare(folder.path(), &[&alice, &bob]).is_err());
        assert!(prepare(folder.path(), &[]).is_err(), "without holders, any share file counts");
        prepare(folder.path(), &[&bob]).unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1, "nothing stays of the attempt");
    }
}
