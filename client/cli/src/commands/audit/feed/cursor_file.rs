//! The `--cursor` file. It records how much of each node's log has been written to the output.

use crate::failure::Failure;
use crate::files::{self, ReadableBy, TempFile, file_error};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{File, TryLockError};
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

const FORMAT: u32 = 1;
/// The maximum size of the cursor file. Each cursor takes about 420 bytes, and the file also keeps the cursors of former members.
const FILE_BYTES_MAX: u64 = 1 << 20;
pub const SWAPPED_HINT: &str = "check whether --cursor and --out are swapped";
const DIRECTORY_HINT: &str = "each save replaces the cursor file, so its directory must be writable and have free space; in a \
                              container, mount the directory, not the file";
const START_OVER_HINT: &str =
    "name another file, or delete this one: the feed then begins again with the oldest records";

pub struct CursorFile {
    path: PathBuf,
    /// The cursors that are in the file. None if there is no file yet.
    saved: Option<Cursors>,
    current: Cursors,
    _lock: File,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Cursors {
    format: u32,
    /// The cluster's lineage, hex-encoded.
    lineage: String,
    /// The tenant whose records the feed reads. Empty if the feed reads the whole log.
    tenant: String,
    /// The hex-encoded cursor of each node.
    nodes: BTreeMap<u64, String>,
}

impl CursorFile {
    /// Locks and reads the cursor file. Fails if the file is damaged or another feed is using it. Also fails if the file cannot
    /// be saved: without saved cursors, every run would output the same records again.
    pub fn lock_and_read(path: &Path) -> Result<CursorFile, Failure> {
        // The path may be a directory by mistake: Docker creates a directory when it is asked to mount a file that does not exist.
        if path.is_dir() {
            return Err(file_error(path, "is a directory, but --cursor must name a file")
                .with_next_step("name a file in that directory; in a container, mount the directory, not the file"));
        }

        // Lock a separate file, because each save replaces the cursor file.
        let lock_path = path.canonicalize().unwrap_or_else(|_| path.to_owned()).with_added_extension("lock");
        // Windows can lock a file only if it is open for reading or writing. Append mode alone is not enough.
        let lock =
            File::options().read(true).append(true).create(true).open(&lock_path).map_err(|e| match e.kind() {
                ErrorKind::NotFound => {
                    file_error(path.parent().unwrap_or(path), "there is no such directory for --cursor")
                }
                _ => file_error(&lock_path, e).with_next_step(DIRECTORY_HINT),
            })?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => file_error(path, "another `claviger audit tail` is using this file")
                .with_next_step("stop the other process, or give each feed its own --cursor and --out"),
            TryLockError::Error(e) => file_error(&lock_path, e),
        })?;

        // An empty cursor file was probably created so that it can be mounted into a container, and a mounted file cannot be
        // replaced. Try to replace the file now, so that the error can name the mount as the cause.
        if path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() == 0) {
            files::write_atomically(path, b"", ReadableBy::Owner).map_err(explain_failed_save)?;
        }

        let exists = path.try_exists().map_err(|e| file_error(path, e))?;
        let saved = if exists { Some(read_cursors(path)?) } else { None };
        let current = saved.clone().unwrap_or(Cursors { format: FORMAT, ..Cursors::default() });
        let file = CursorFile { path: path.to_owned(), saved, current, _lock: lock };
        file.write(file.saved.is_some())?;
        Ok(file)
    }

    /// Writes the current cursors to a temporary file. With `replace`, that file then replaces the cursor file.
    fn write(&self, replace: bool) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(&self.current).map_err(|e| file_error(&self.path, e))? + "\n";
        let written = TempFile::create(&self.path, ReadableBy::Owner).and_then(|(mut file, temp_file)| {
            file.write_all(text.as_bytes()).map_err(|e| file_error(&self.path, e))?;
            if replace { temp_file.persist(&file) } else { Ok(()) }
        });
        written.map_err(explain_failed_save)
    }

    pub fn by_node(&self) -> BTreeMap<u64, Bytes> {
        self.current.nodes.iter().filter_map(|(node, text)| Some((*node, hex::decode(text).ok()?.into()))).collect()
    }

    pub fn is_of_tenant(&self, tenant: &str) -> bool {
        self.current.tenant == tenant
    }

    /// Records which tenant the cursors are for. Fails if the file was written for a different tenant, because the feed would then
    /// skip the records of `tenant` that come before the saved cursors.
    pub fn remember_or_check_tenant(&mut self, tenant: &str) -> Result<(), Failure> {
        let describe = |tenant: &str| {
            if tenant.is_empty() { "the whole log".to_owned() } else { format!("the tenant {tenant:?}") }
        };
        if self.saved.is_some() && !self.is_of_tenant(tenant) {
            let saved = describe(&self.current.tenant);
            let wanted = describe(tenant);
            return Err(file_error(&self.path, format!("is a cursor for {saved}, not for {wanted}"))
                .with_next_step(format!("check --tenant; or {START_OVER_HINT}")));
        }
        tenant.clone_into(&mut self.current.tenant);
        Ok(())
    }

    /// Sets a node's cursor in memory. Fails for a node of another cluster.
    pub fn advance(&mut self, lineage: &[u8], node: u64, cursor: &[u8]) -> Result<(), Failure> {
        let lineage = hex::encode(lineage);
        if self.current.lineage.is_empty() {
            self.current.lineage = lineage;
        } else if !lineage.is_empty() && self.current.lineage != lineage {
            return Err(file_error(
                &self.path,
                format!("is a cursor for another cluster; node {node} does not belong to that cluster"),
            )
            .with_next_step(format!("check --addr; or {START_OVER_HINT}")));
        }
        self.current.nodes.insert(node, hex::encode(cursor));
        Ok(())
    }

    /// Saves the cursors if they have changed. Call this only after all records up to the cursors are synced to the output file.
    pub fn save_if_changed(&mut self) -> Result<(), Failure> {
        if self.current.nodes.is_empty() || self.saved.as_ref() == Some(&self.current) {
            return Ok(());
        }
        self.write(true)?;
        self.saved = Some(self.current.clone());
        Ok(())
    }

    pub fn explain_refused_cursor(&self, node: u64, failure: Failure) -> Failure {
        file_error(&self.path, format!("the cursor of node {node} was {}", failure.message))
            .with_reason(&failure.reason)
            .with_next_step(format!(
                "check --addr, and find out what happened to that node's disk; to read its log again from the oldest \
                 record, delete \"{node}\" from \"nodes\" in this file"
            ))
    }
}

fn explain_failed_save(failure: Failure) -> Failure {
    Failure::new(format!("the cursor cannot be saved: {}", failure.message)).with_next_step(DIRECTORY_HINT)
}

pub fn is_cursor_file(path: &Path) -> bool {
    path.is_file() && read_cursors(path).is_ok()
}

fn read_cursors(path: &Path) -> Result<Cursors, Failure> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|e| file_error(path, e))?;

    if bytes.starts_with(br#"{"address":"#) || bytes.starts_with(br#"{"gap":"#) {
        return Err(file_error(path, "holds audit records, but --cursor names it").with_next_step(SWAPPED_HINT));
    }

    let damaged = |cause: &dyn Display| {
        file_error(path, format!("is damaged, or is not a cursor file: {cause}"))
            .with_next_step(format!("if you have edited it, correct its JSON; else {START_OVER_HINT}"))
    };
    let cursors: Cursors = serde_json::from_slice(&bytes).map_err(|error| damaged(&error))?;
    if cursors.format != FORMAT {
        return Err(damaged(&"this release does not know its format"));
    }
    if let Some((node, _)) = cursors.nodes.iter().find(|(_, text)| text.is_empty() || hex::decode(text).is_err()) {
        return Err(damaged(&format!("the cursor of node {node} is not hexadecimal")));
    }
    Ok(cursors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_a_second_feed_and_other_records() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cursor");
        let mut first = CursorFile::lock_and_read(&path).unwrap();
        first.remember_or_check_tenant("shop").unwrap();
        first.advance(&[1], 2, b"two").unwrap();
        first.save_if_changed().unwrap();
        assert!(CursorFile::lock_and_read(&path).err().unwrap().message.contains("is using this file"));
        first.advance(&[1], 2, b"not saved").unwrap();
        // Not by closing it: a child process of another test may hold a copy of the descriptor for a moment.
        first._lock.unlock().unwrap();

        let mut second = CursorFile::lock_and_read(&path).unwrap();
        assert_eq!(second.by_node(), BTreeMap::from([(2, Bytes::from("two"))]));
        assert!(second.remember_or_check_tenant("").unwrap_err().message.contains("not for the whole log"));
        assert!(second.advance(&[9], 4, b"four").unwrap_err().message.contains("another cluster"));
    }

    #[test]
    fn refuses_a_path_that_cannot_be_saved_before_any_record_is_read() {
        let folder = tempfile::tempdir().unwrap();
        // The name of the lock fits into 255 bytes, but the longer name of the temporary file does not.
        for path in [folder.path().to_owned(), folder.path().join("c".repeat(245))] {
            assert!(CursorFile::lock_and_read(&path).err().unwrap().next.unwrap().contains("mount the directory"));
        }
    }

    #[test]
    fn refuses_a_damaged_file_by_its_name() {
        let folder = tempfile::tempdir().unwrap();
        let (path, good) =
            (folder.path().join("cursor"), r#"{"format":1,"lineage":"01","tenant":"","nodes":{"2":"ab"}}"#);
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            read_cursors(&path).map(drop).map_err(|failure| failure.message)
        };
        read(good).unwrap();
        assert!(is_cursor_file(&path));
        let record = crate::commands::audit::record_format::audit_record_json(&Default::default());
        assert!(read(&record.to_string()).unwrap_err().contains("holds audit records"));
        assert!(read(&good.replace("}}", ",}}")).unwrap_err().contains("line 1"));
        let changed = [good.replace("ab", "a?"), good.replace("ab", ""), good.replace(":1,", ":2,")];
        for bad in (0..good.len()).map(|length| &good[..length]).chain(changed.iter().map(String::as_str)) {
            assert!(read(bad).unwrap_err().starts_with(&format!("{}: is damaged", path.display())), "{bad}");
        }
    }
}
