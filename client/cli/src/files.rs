//! Reads and writes files so that none is lost, half written, or readable by the wrong users.

use crate::failure::Failure;
use crate::file_modes;
use crate::output::warn;
use clap::Args;
use claviger_core::secret::SecretBytes;
use claviger_host::private_file::is_accessible_to_other_users;
use claviger_host::{os, utf16};
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Once;
use zeroize::Zeroizing;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReadableBy {
    /// Mode 0600.
    Owner,
    /// The file gets the default permissions, limited by the umask.
    Anyone,
}

/// A failure that names the file.
pub fn file_error(path: &Path, cause: impl std::fmt::Display) -> Failure {
    let name = path.to_string_lossy();
    let word = name.trim_start().trim_start_matches("Bearer ");
    // Do not print a path that looks like a token, because errors end up in logs.
    if (word.starts_with("claviger_CLAV") || word.starts_with("eyJ")) && !path.exists() {
        return Failure::new(format!(
            "cannot use a file whose name looks like a token (the name is not shown): {cause}"
        ))
        .with_next_step("pass a file name instead of the token");
    }
    Failure::new(format!("{name}: {cause}"))
}

/// Where something is to be saved.
#[derive(Args)]
pub struct OutputFileArgs {
    /// The file to write.
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// Replace an existing file.
    #[arg(long)]
    pub force: bool,
}

impl OutputFileArgs {
    /// Fails if the file exists, unless it may be replaced.
    pub fn refuse_existing_unless_forced(&self) -> Result<(), Failure> {
        refuse_existing(&[&self.out], self.force)
    }
}

/// Fails if one of the files exists, unless `force` is true. Call this before anything is written.
pub fn refuse_existing(paths: &[&Path], force: bool) -> Result<(), Failure> {
    match paths.iter().find(|path| !force && path.symlink_metadata().is_ok()) {
        None => Ok(()),
        Some(path) => {
            Err(file_error(path, "exists already").with_next_step("choose another place, or replace it with --force"))
        }
    }
}

/// Makes a folder with mode 0700, and its parents. An existing folder keeps its mode.
pub fn create_private_dir(path: &Path) -> Result<(), Failure> {
    os::create_private_folder(path).map_err(|e| file_error(path, e))
}

/// Writes a file atomically, through a temporary file that is synced and then renamed. Replaces an existing file.
pub fn write_atomically(path: &Path, bytes: &[u8], readers: ReadableBy) -> Result<(), Failure> {
    let (mut file, temp_file) = TempFile::create(path, readers)?;
    file.write_all(bytes).map_err(|e| file_error(path, e))?;
    temp_file.persist(&file)
}

/// Like [`write_atomically`], but for an existing file. The file keeps its owner and mode, so that the program that uses it can still
/// read it.
pub fn rewrite_keeping_permissions(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let (mut file, mut temp_file) = TempFile::create(path, ReadableBy::Owner)?;
    // The temporary file starts out private, but gets the old file's mode below. So do not expect it to stay private.
    temp_file.readers = ReadableBy::Anyone;

    let temp_path = temp_file.temp_path.as_deref().expect("the file is not persisted yet");
    os::copy_access(path, temp_path, &file)
        .map_err(|e| file_error(path, format!("cannot preserve the file's owner: {e}")))?;
    file.write_all(bytes).map_err(|e| file_error(path, e))?;
    temp_file.persist(&file)
}

/// A temporary file beside its final path. It is deleted if it is dropped before [`TempFile::persist`].
pub struct TempFile {
    path: PathBuf,
    temp_path: Option<PathBuf>,
    readers: ReadableBy,
}

impl TempFile {
    /// Makes an empty temporary file beside `path`.
    pub fn create(path: &Path, readers: ReadableBy) -> Result<(File, TempFile), Failure> {
        let path = follow_links_to_regular_file(path)?;
        let temp_path = temp_path_beside(&path)?;
        let created = match readers {
            ReadableBy::Owner => os::create_private_file(&temp_path),
            ReadableBy::Anyone => File::create_new(&temp_path),
        };

        let file = created.map_err(|e| file_error(&path, e))?;
        Ok((file, TempFile { path, temp_path: Some(temp_path), readers }))
    }

    /// Syncs the file and its folder, so that it survives a power cut at its final path.
    pub fn persist(mut self, file: &File) -> Result<(), Failure> {
        let Some(temp_path) = &self.temp_path else { return Ok(()) };
        let put = os::sync_file(file)
            .and_then(|()| fs::rename(temp_path, &self.path))
            .and_then(|()| sync_parent_folder(&self.path));
        put.map_err(|e| file_error(&self.path, e))?;
        self.temp_path = None;

        if self.readers == ReadableBy::Owner {
            warn_if_mode_was_ignored(&self.path);
        }
        Ok(())
    }
}

/// Warns if other users can read a file that was created with mode 0600. Warns only once, because some commands write many files.
pub fn warn_if_mode_was_ignored(path: &Path) {
    static WARNED: Once = Once::new();

    if !file_modes::is_exposed(path) {
        return;
    }
    WARNED.call_once(|| {
        warn(&format!(
            "warning: other users can read {}, and Claviger refuses private keys in such a place. Its file system ignores \
             modes, as FAT does: {}",
            path.display(),
            os::ADVICE_FOR_FAT
        ));
    });
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if let Some(temp_path) = &self.temp_path {
            let _ = fs::remove_file(temp_path); // the caller reports the error that led here
        }
    }
}

/// Follows links, and returns the path that will really be written. Fails for a device, a pipe or a folder, because the write would
/// replace it with a file.
fn follow_links_to_regular_file(path: &Path) -> Result<PathBuf, Failure> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => path.canonicalize().map_err(|e| file_error(path, e)),
        Ok(_) => Err(file_error(path, "exists but is not a regular file")
            .with_next_step("write to standard output, and redirect that")),
        Err(e) if e.kind() == ErrorKind::NotFound => match fs::read_link(path) {
            Ok(target) => follow_links_to_regular_file(&path.parent().unwrap_or(Path::new("")).join(target)),
            Err(_) => Ok(path.to_owned()),
        },
        Err(e) => Err(file_error(path, e)),
    }
}

pub fn sync_parent_folder(path: &Path) -> std::io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    os::sync_folder(folder)
}

fn temp_path_beside(path: &Path) -> Result<PathBuf, Failure> {
    let name = path.file_name().ok_or_else(|| file_error(path, "is not a file name"))?;
    let mut hidden = std::ffi::OsString::from(".");
    hidden.push(name);
    // Use a random suffix instead of the process ID: in containers, every process may have the same ID.
    hidden.push(format!(".{}.part", hex::encode(crate::random::fresh_random_bytes::<8>().into_bytes())));
    Ok(path.with_file_name(hidden))
}

pub fn read_file_up_to(path: &Path, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let file = File::open(path).map_err(|e| file_error(path, e))?;
    read_bounded(file, bytes_max)
        .map_err(|e| file_error(path, e))?
        .ok_or_else(|| file_error(path, format!("is longer than {bytes_max} bytes")))
}

/// Reads to the end. Returns None if the input is longer than `bytes_max` bytes. Leaves no other copy of a secret in memory.
pub fn read_bounded(from: impl Read, bytes_max: usize) -> std::io::Result<Option<Zeroizing<Vec<u8>>>> {
    let mut buffer = vec![0; bytes_max + 1];
    let filled = fill_buffer(from, &mut buffer);
    // Do not wrap the whole buffer in `Zeroizing`. It wipes byte by byte, which would take longer than the rest of most commands.
    let buffer = SecretBytes::from_vec(buffer);

    let content = &buffer.expose()[..filled?];
    Ok((content.len() <= bytes_max).then(|| Zeroizing::new(content.to_vec())))
}

fn fill_buffer(mut from: impl Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match from.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(filled)
}

pub fn read_text(path: &Path, bytes_max: usize) -> Result<Zeroizing<String>, Failure> {
    let mut bytes = read_file_up_to(path, bytes_max)?;
    if let Some(text) = utf16::decode_if_marked(&bytes) {
        return Ok(Zeroizing::new(text));
    }

    let text = String::from_utf8(std::mem::take(&mut *bytes)).map_err(|_| {
        file_error(path, "is not text").with_next_step("if it is in another encoding, save it as UTF-8")
    })?;
    Ok(Zeroizing::new(text))
}

/// Normalizes line endings, the byte order mark and trailing whitespace, which a QR code reader or a mail program may have changed.
pub fn normalize_line_ends_and_bom(text: &str) -> Zeroizing<String> {
    // Allocate the full size now. The buffer is then never reallocated, so no copy of a secret is left in memory.
    let mut tidy = Zeroizing::new(String::with_capacity(text.len() + 1));
    for line in text.trim_start_matches('\u{feff}').trim_end().lines() {
        tidy.push_str(line);
        tidy.push('\n');
    }
    tidy
}

/// Renames a file so that another one can take its place. Returns the new path; None if there is no file.
pub fn rename_to_backup(path: &Path) -> Result<Option<PathBuf>, Failure> {
    // If the path is a link, rename its target, because the new file will replace the target.
    let path = &follow_links_to_regular_file(path)?;
    if path.symlink_metadata().is_err() {
        return Ok(None);
    }

    let mut candidates = (1..).map(|n| PathBuf::from(format!("{}.old-{n}", path.display())));
    let kept = candidates.find(|kept| kept.symlink_metadata().is_err());
    let kept = kept.ok_or_else(|| file_error(path, "cannot be renamed"))?;
    fs::rename(path, &kept).map_err(|e| file_error(path, e))?;
    Ok(Some(kept))
}

/// Reads a private file. Fails if other users can read it.
pub fn read_text_of_owner_only_file(path: &Path, bytes_max: usize) -> Result<Zeroizing<String>, Failure> {
    if is_accessible_to_other_users(path, &fs::metadata(path).map_err(|e| file_error(path, e))?) {
        return Err(file_error(path, "other users can read this private file")
            .with_next_step(file_modes::advise_on_exposed_file(path)));
    }
    read_text(path, bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn write_atomically_follows_symlinks_and_refuses_special_files() {
        let folder = tempfile::tempdir().unwrap();
        let path_to = |name: &str| folder.path().join(name);
        for (link, target) in [("one", "there"), ("two", "not-yet"), ("three", "two")] {
            std::os::unix::fs::symlink(target, path_to(link)).unwrap();
        }
        write_atomically(&path_to("there"), b"old", ReadableBy::Anyone).unwrap();
        for (link, target) in [("one", "there"), ("two", "not-yet"), ("three", "not-yet")] {
            write_atomically(&path_to(link), link.as_bytes(), ReadableBy::Anyone).unwrap();
            assert!(path_to(link).symlink_metadata().unwrap().is_symlink(), "{link}");
            assert_eq!(fs::read(path_to(target)).unwrap(), link.as_bytes());
        }
        std::os::unix::fs::symlink("loop", path_to("loop")).unwrap();
        let socket = std::os::unix::net::UnixListener::bind(path_to("socket")).unwrap();
        for name in ["loop", "socket", "."] {
            assert!(write_atomically(&path_to(name), b"x", ReadableBy::Owner).is_err(), "{name}");
        }
        assert!(
            write_atomically(Path::new("/dev/null"), b"x", ReadableBy::Owner)
                .unwrap_err()
                .message
                .contains("is not a regular file")
        );
        drop(socket);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 7, "nothing is left beside them");
    }

    #[test]
    fn private_file_is_written_whole_and_readable_only_by_its_owner() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        write_atomically(&path, b"one", ReadableBy::Owner).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(refuse_existing(&[&path], false).unwrap_err().next.unwrap().contains("--force"));
        write_atomically(&path, b"two", ReadableBy::Owner).unwrap();
        assert_eq!(read_text_of_owner_only_file(&path, 3).unwrap().as_str(), "two");
        assert!(read_file_up_to(&path, 2).is_err());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(read_text_of_owner_only_file(&path, 3).unwrap_err().next.unwrap().contains("chmod 600"));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "nothing is left beside it");
    }
}
