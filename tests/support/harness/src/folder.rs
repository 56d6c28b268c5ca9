//! A temporary folder for one cluster, with a cleanup process that kills the processes started in it and removes it,
//! however its owner exits.
//!
//! The cleanup process is a shell that waits on a pipe. When the owner exits, even by SIGKILL, the pipe closes, and the
//! shell kills exactly the processes listed under `pids/`. If it reads `keep`, it leaves everything in place.

use crate::error::{ErrorContext, Result};
use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

const CLEANUP_SCRIPT: &str = r#"
read -r word
[ "$word" = keep ] && exit 0
for pid in "$1"/pids/*; do [ -e "$pid" ] && kill -9 "${pid##*/}" 2>/dev/null; done
for point in "$1"/mounts/*; do [ -e "$point" ] && umount -l "$point" 2>/dev/null; done
rm -rf "$1"
"#;

/// A temporary folder. Dropping it kills the processes started in it, and removes it.
pub struct Folder {
    path: PathBuf,
    cleanup: Mutex<Child>,
}

impl Folder {
    /// Creates a folder in the system's temporary directory.
    pub fn new(purpose: &str) -> Result<Folder> {
        let path = tempfile::Builder::new()
            .prefix(&format!("claviger-{purpose}-"))
            .tempdir()
            .context("temporary folder")?
            .keep();
        for inner in ["pids", "mounts", "logs"] {
            fs::create_dir(path.join(inner)).context(inner)?;
        }
        let mut shell = Command::new("sh");
        shell.args(["-c", CLEANUP_SCRIPT, "guardian"]).arg(&path);
        // Its own process group keeps Ctrl-C from killing the cleanup process before it is done.
        shell.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let cleanup = Mutex::new(shell.spawn().context("sh")?);
        Ok(Folder { path, cleanup })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A path in it.
    pub fn join(&self, inner: impl AsRef<Path>) -> PathBuf {
        self.path.join(inner)
    }

    /// Keeps the folder and its processes, even after the owner exits.
    pub fn disable_cleanup(&self) -> Result<()> {
        let mut cleanup = self.cleanup.lock().expect("the lock is not poisoned");
        if let Some(mut stdin) = cleanup.stdin.take() {
            stdin.write_all(b"keep\n")?;
        }
        Ok(())
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let Ok(mut cleanup) = self.cleanup.lock() else { return };
        drop(cleanup.stdin.take());
        // Wait for the cleanup to finish. Its exit status does not matter.
        cleanup.wait().ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::Process;
    use std::os::unix::process::ExitStatusExt;
    use std::time::Duration;

    #[test]
    fn dropping_a_folder_kills_its_processes() {
        let folder = Folder::new("guard").unwrap();
        let mut process = Process::start(&folder, "idle", Command::new("sleep").arg("600")).unwrap();
        let path = folder.path().to_owned();
        assert!(process.exit_status().unwrap().is_none());
        drop(folder);
        assert!(!path.exists());
        // The signal is sent by now, but the process ends only when it next gets a processor.
        assert_eq!(process.wait(Duration::from_secs(30)).unwrap().signal(), Some(9));
    }

    #[test]
    fn a_kept_folder_stays() {
        let folder = Folder::new("kept").unwrap();
        let path = folder.path().to_owned();
        folder.disable_cleanup().unwrap();
        drop(folder);
        assert!(path.exists());
        fs::remove_dir_all(path).unwrap();
    }
}
