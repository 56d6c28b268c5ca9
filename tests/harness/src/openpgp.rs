//! OpenPGP keys for tests. They use the real `gpg`, with files in place of a smartcard.

use crate::error::{About, HarnessError, Result};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A GnuPG home folder with all test keys. It has its own agent, so no real user's agent is contacted.
pub struct Keys {
    home: PathBuf,
}

/// The GnuPG folder under `home`.
pub fn folder(home: &Path) -> PathBuf {
    home.join("gnupg")
}

impl Keys {
    /// Creates an empty keyring under `home`.
    pub fn at(home: &Path) -> Result<Keys> {
        let home = folder(home);
        DirBuilder::new().mode(0o700).create(&home).about(home.display())?;
        Ok(Keys { home })
    }

    /// Generates a key with this name and no passphrase.
    pub fn make(&self, name: &str) -> Result<()> {
        let words =
            ["--batch", "--quiet", "--passphrase", "", "--quick-gen-key", name, "future-default", "default", "never"];
        let out = Command::new("gpg").args(words).env("GNUPGHOME", &self.home).output().about("gpg")?;
        let said = String::from_utf8_lossy(&out.stderr).into_owned();
        if out.status.success() { Ok(()) } else { Err(HarnessError::new(said)) }
    }
}

impl Drop for Keys {
    /// gpg leaves its agent running.
    fn drop(&mut self) {
        let words = ["--kill", "gpg-agent"];
        Command::new("gpgconf").args(words).env("GNUPGHOME", &self.home).output().ok();
    }
}
