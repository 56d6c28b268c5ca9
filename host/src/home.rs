//! Expands paths that begin with `~/` or `$HOME/` to the home folder, as a shell does.

use crate::os::HOME_VARIABLE;
use std::env;
use std::path::{Path, PathBuf, is_separator};

const HOME: [&str; 3] = ["~", "$HOME", "${HOME}"];

pub fn find_home_folder() -> Option<PathBuf> {
    env::var_os(HOME_VARIABLE).filter(|home| !home.is_empty()).map(PathBuf::from)
}

/// Resolves a path that was read from a configuration file. `base` is the folder of that file. Returns None if the path begins in
/// the home folder, but the user has no home folder. `~` is not expanded if the path exists literally under `base`, because release
/// 0.1.0 created a folder named `~`.
pub fn resolve_against_home_or_base(base: &Path, given: &str) -> Option<PathBuf> {
    let literal = base.join(given);
    match HOME.into_iter().find_map(|home| given.strip_prefix(home)?.strip_prefix(is_separator)) {
        Some(rest) if !literal.exists() => find_home_folder().map(|home| home.join(rest)),
        _ => Some(literal),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_can_begin_in_the_home_folder() {
        let folder = tempfile::tempdir().unwrap();
        let home = find_home_folder().unwrap();
        for given in ["~/pki/x", "$HOME/pki/x", "${HOME}/pki/x"] {
            assert_eq!(resolve_against_home_or_base(folder.path(), given).unwrap(), home.join("pki/x"));
        }
        for given in ["pki/x", "~other/x", "$HOMES/x", "/abs/~/x"] {
            assert_eq!(resolve_against_home_or_base(folder.path(), given).unwrap(), folder.path().join(given));
        }
        std::fs::create_dir_all(folder.path().join("~/data")).unwrap();
        assert_eq!(
            resolve_against_home_or_base(folder.path(), "~/data").unwrap(),
            folder.path().join("~/data"),
            "it is in use"
        );
    }
}
