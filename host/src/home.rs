//! Paths that begin in a home folder: `~/` and `$HOME/`, as a shell reads them.

use std::env;
use std::path::{Path, PathBuf};

const HOME: [&str; 3] = ["~/", "$HOME/", "${HOME}/"];

/// Resolves a path in a configuration file of the folder `base`. None if it begins in the home folder and `HOME` is not
/// set. An existing folder named `~` is used as it is: 0.1.0 created one.
pub fn resolve_against_home_or_base(base: &Path, given: &str) -> Option<PathBuf> {
    let literal = base.join(given);
    match HOME.into_iter().find_map(|home| given.strip_prefix(home)) {
        Some(rest) if !literal.exists() => {
            env::var_os("HOME").filter(|home| !home.is_empty()).map(|home| Path::new(&home).join(rest))
        }
        _ => Some(literal),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_can_begin_in_the_home_folder() {
        let folder = tempfile::tempdir().unwrap();
        let home = PathBuf::from(env::var_os("HOME").unwrap());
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
