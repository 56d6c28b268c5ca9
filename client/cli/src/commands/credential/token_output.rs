//! The file for a new access key. The cluster shows a secret only once, so the command checks that it can write the file before it
//! makes the call.

use crate::failure::Failure;
use crate::files::{file_error, sync_parent_folder, warn_if_mode_was_ignored};
use crate::output::warn;
use claviger_client::SecretText;
use claviger_host::os::{create_private_file, sync_file};
use std::io::{Seek, Write};
use std::path::{Path, PathBuf, is_separator};
use tempfile::NamedTempFile;
use zeroize::Zeroizing;

/// Space that is reserved before the call, to detect a full disk. It is more than a token needs.
const RESERVED_BYTES: usize = 256;

/// A hidden file with mode 0600, in the same folder as the final path. Dropping this value deletes the file.
pub struct ReservedTokenFile {
    path: PathBuf,
    hidden: NamedTempFile,
}

impl ReservedTokenFile {
    pub fn reserve(path: &Path) -> Result<Self, Failure> {
        match path.symlink_metadata() {
            Ok(_) => {
                return Err(file_error(path, "exists already, and may hold an access key that is in use")
                    .with_next_step("name a new file; nothing was created"));
            }
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(file_error(path, error)),
            Err(_) => {}
        }

        let is_folder = path.to_string_lossy().ends_with(is_separator) || path.file_name().is_none();
        let folder = path.parent().filter(|_| !is_folder).ok_or_else(|| file_error(path, "is not a file name"))?;

        let unwritable = |error: std::io::Error| {
            file_error(path, format!("cannot be written: {}", error.kind()))
                .with_next_step("name another file; nothing was created")
        };
        let mut hidden = tempfile::Builder::new()
            .prefix(".claviger-")
            .make_in(Path::new(".").join(folder), create_private_file)
            .map_err(unwritable)?;
        hidden.write_all(&[b'\n'; RESERVED_BYTES]).and_then(|()| sync_file(hidden.as_file())).map_err(unwritable)?;

        Ok(ReservedTokenFile { path: path.into(), hidden })
    }

    /// Writes the token, and returns the path of its file. If another file has appeared at the final path in the meantime, the token
    /// stays in the hidden file.
    pub fn write(self, token: &SecretText) -> Result<PathBuf, Failure> {
        self.write_line(&Zeroizing::new([token.expose(), "\n"].concat()))
    }

    fn write_line(self, line: &str) -> Result<PathBuf, Failure> {
        let ReservedTokenFile { path, hidden } = self;
        let mut file = hidden.as_file();
        let written = file.rewind().and_then(|()| file.write_all(line.as_bytes()));
        let written = written.and_then(|()| file.set_len(line.len() as u64));
        written.and_then(|()| sync_file(file)).map_err(|error| file_error(&path, error))?;

        let path = match hidden.persist_noclobber(&path) {
            Ok(_) => path,
            Err(refused) => {
                warn(&file_error(&path, refused.error).message);
                let (_, hidden_path) = refused.file.keep().map_err(|lost| file_error(&path, lost.error))?;
                hidden_path
            }
        };

        if let Err(error) = sync_parent_folder(&path) {
            warn(&format!("{} may not survive a power cut: {error}", path.display()));
        }
        warn_if_mode_was_ignored(&path);
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn token_is_never_lost_and_replaces_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.key");
        drop(ReservedTokenFile::reserve(&path).unwrap());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "a refused call leaves nothing");

        let [first, second] = [(); 2].map(|()| ReservedTokenFile::reserve(&path).unwrap());
        assert_eq!(first.write_line("first\n").unwrap(), path);
        let beside = second.write_line("second\n").unwrap();
        for (file, line) in [(&path, "first\n"), (&beside, "second\n")] {
            assert_eq!(fs::read_to_string(file).unwrap(), line);
            assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
        }
        for bad in ["app.key", "missing/app.key", "new/", "app.key/below", "."] {
            assert!(ReservedTokenFile::reserve(&folder.path().join(bad)).is_err(), "{bad}");
        }
    }
}
