//! An OpenPGP key of somebody who lives in a folder: the programs and the calls of a real one, with a file in the place of a
//! smartcard.

use crate::error::{About, HarnessError, Result};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Everybody's keys, in a folder of their own: nobody else's agent is asked.
pub struct Keys {
    home: PathBuf,
}

/// Where they lie for whoever has that home.
pub fn folder(home: &Path) -> PathBuf {
    home.join("gnupg")
}

impl Keys {
    /// None yet.
    pub fn at(home: &Path) -> Result<Keys> {
        let home = folder(home);
        DirBuilder::new().mode(0o700).create(&home).about(home.display())?;
        Ok(Keys { home })
    }

    /// Makes a key that goes by that name, with no passphrase.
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
