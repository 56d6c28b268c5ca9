//! The `--out` file. The feed reopens it for each write, so it can be rotated at any time, without a signal.

use crate::failure::Failure;
use crate::files::{file_error, sync_parent_folder};
use claviger_host::os::{FileId, open_log_file, sync_file};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::Path;

/// Appends whole lines durably, and creates the file if there is none.
pub fn append_lines(path: &Path, lines: &str) -> Result<(), Failure> {
    if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Err(file_error(path, "is not a regular file").with_next_step(
            "name a regular file, and let the collector read that file: a pipe loses lines in a crash",
        ));
    }
    open_log_file(path).and_then(|file| append_across_rotations(file, path, lines)).map_err(|error| {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => file_error(path, error).with_next_step(
                "free some disk space, and start this command again: it resumes after the last record that was stored",
            ),
            _ => file_error(path, error),
        }
    })
}

/// Appends the lines to `file`. If `file` was rotated during the write, appends the lines to the new file too, because a log
/// collector may have stopped reading the old file.
fn append_across_rotations(file: File, path: &Path, lines: &str) -> io::Result<()> {
    append_and_sync(&file, path, lines)?;

    let is_rotated = FileId::of_path(path) != FileId::of_file(&file);
    if is_rotated { append_and_sync(&open_log_file(path)?, path, lines) } else { Ok(()) }
}

fn append_and_sync(mut file: &File, path: &Path, lines: &str) -> io::Result<()> {
    let length = file.metadata()?.len();
    let mut last_byte = *b"\n";
    match length.checked_sub(1) {
        Some(last) => _ = file.seek(SeekFrom::Start(last)).and_then(|_| file.read(&mut last_byte))?,
        // The file is new, so sync its folder. `canonicalize` may fail, because a log rotation may already have renamed the file.
        None => sync_parent_folder(&path.canonicalize().unwrap_or_else(|_| path.to_owned()))?,
    }

    // If a crash left a partial line, end that line with a newline instead of removing it. A log collector may already have read the
    // partial line. If we removed it, the collector would continue reading in the middle of another record and join the two parts.
    if last_byte != *b"\n" {
        file.write_all(b"\n")?;
    }

    file.write_all(lines.as_bytes())?;
    sync_file(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn lines_stay_whole_across_crashes_and_rotations() {
        let folder = tempfile::tempdir().unwrap();
        let (path, rotated) = (folder.path().join("out"), folder.path().join("out.1"));
        let append_and_read = |lines| {
            append_lines(&path, lines).unwrap();
            fs::read_to_string(&path).unwrap()
        };
        fs::write(&path, "one\ntw").unwrap();
        assert_eq!(append_and_read("two\n"), "one\ntw\ntwo\n");
        fs::rename(&path, &rotated).unwrap();
        assert_eq!(append_and_read("three\n"), "three\n");
        File::create(&path).unwrap();
        assert_eq!(append_and_read("four\n"), "four\n");
        assert!(append_lines(folder.path(), "").unwrap_err().message.ends_with("is not a regular file"));
    }

    #[test]
    fn lines_of_a_write_that_a_rotation_overtakes_are_in_the_new_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("out");
        let file = open_log_file(&path).unwrap();
        fs::rename(&path, folder.path().join("out.1")).unwrap();
        append_across_rotations(file, &path, "late\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "late\n");
    }
}
