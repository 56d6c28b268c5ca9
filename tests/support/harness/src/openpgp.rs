//! OpenPGP keys for tests. They use the real `gpg`, with files in place of a smartcard.

use crate::error::{ErrorContext, HarnessError, Result};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A GnuPG home folder with all test keys. It has its own agent, so no real user's agent is contacted.
pub struct GpgKeyring {
    home: PathBuf,
}

/// The GnuPG folder under `home`.
pub fn gnupg_folder(home: &Path) -> PathBuf {
    home.join("gnupg")
}

impl GpgKeyring {
    /// Creates an empty keyring under `home`.
    pub fn create(home: &Path) -> Result<GpgKeyring> {
        let home = gnupg_folder(home);
        DirBuilder::new().mode(0o700).create(&home).context(home.display())?;
        Ok(GpgKeyring { home })
    }

    /// Generates a key with this name and no passphrase.
    pub fn generate_key(&self, name: &str) -> Result<()> {
        let args =
            ["--batch", "--quiet", "--passphrase", "", "--quick-gen-key", name, "future-default", "default", "never"];
        let out = Command::new("gpg").args(args).env("GNUPGHOME", &self.home).output().context("gpg")?;
        let output = String::from_utf8_lossy(&out.stderr).into_owned();
        if out.status.success() { Ok(()) } else { Err(HarnessError::new(output)) }
    }
}

impl Drop for GpgKeyring {
    /// gpg leaves its agent running.
    fn drop(&mut self) {
        let args = ["--kill", "gpg-agent"];
        Command::new("gpgconf").args(args).env("GNUPGHOME", &self.home).output().ok();
    }
}
