//! Manages the two CAs in a generated directory, and the steps that replace these CAs.
//!
//! The CA in `callers/` is always the one that signs. During a CA replacement, the CA in `callers-next/` or `callers-old/` is trusted
//! too. `peers/` works the same way.

use super::lifetime::AUTHORITY_DAYS;
use super::{CertAlgorithm, CreateCaArgs, create_ca};
use crate::clock;
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use crate::x509::{self, PEM_BYTES_MAX};
use clap::ValueEnum;
use claviger_core::time::UnixMs;
use serde::Deserialize;
use std::fs;
use std::path::{Path, PathBuf};

/// The name of the file with the certificates of all CAs that hosts must no longer trust.
pub const RETIRED_CAS: &str = "retired-cas.pem";

const CALLERS: &str = "callers";

/// The key algorithm of a new CA for callers. The CA for peers always uses Ed25519.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CallersCa {
    P256,
    Rsa3072,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CaChangeStep {
    /// Create new CAs, and trust them beside the old ones.
    Trust,
    /// Sign all certificates with the new CAs.
    Switch,
    /// Stop trusting the old CAs, and delete their keys.
    Retire,
}

pub struct AuthorityFolders {
    pub name: &'static str,
    pub current: PathBuf,
    next: PathBuf,
    old: PathBuf,
}

impl AuthorityFolders {
    pub fn callers(out: &Path) -> Self {
        Self::new(out, CALLERS)
    }

    pub fn peers(out: &Path) -> Self {
        Self::new(out, "peers")
    }

    pub fn both(out: &Path) -> [Self; 2] {
        [Self::callers(out), Self::peers(out)]
    }

    fn new(out: &Path, name: &'static str) -> Self {
        let folder = |suffix: &str| out.join(format!("{name}{suffix}"));
        Self { name, current: folder(""), next: folder("-next"), old: folder("-old") }
    }

    /// Returns true if the directory has the private key of the current CA. After `claviger plan --take-over`, the key is missing
    /// until the new CA becomes the signing CA.
    pub fn has_key(&self) -> bool {
        self.current.join("ca.key").exists()
    }

    pub fn signer(&self) -> &Path {
        if !self.has_key() && self.next.exists() { &self.next } else { &self.current }
    }

    /// Lists the trusted CAs, oldest first. `install.sh` relies on this order.
    pub fn list_trusted(&self) -> impl Iterator<Item = PathBuf> {
        [&self.old, &self.current, &self.next]
            .into_iter()
            .map(|folder| folder.join("ca.crt"))
            .filter(|file| file.exists())
    }

    pub fn read_trusted_pem(&self) -> Result<String, Failure> {
        self.list_trusted().map(|file| read_pem(&file)).collect()
    }

    pub fn read_expiry(&self) -> Result<UnixMs, Failure> {
        Ok(x509::read_certificates(&self.current.join("ca.crt"))?[0].not_after)
    }

    /// Returns the next step of an unfinished CA replacement, if there is one.
    pub fn pending_step(&self) -> Option<CaChangeStep> {
        if self.next.join("ca.crt").exists() {
            return Some(CaChangeStep::Switch);
        }
        self.old.exists().then_some(CaChangeStep::Retire)
    }

    pub fn has_rsa_key(&self) -> bool {
        x509::read_certificates(&self.current.join("ca.crt")).is_ok_and(|all| all.iter().any(|ca| ca.has_rsa_key()))
    }

    /// Creates a CA in `folder`. If `callers_ca` is None and the current CA for callers uses RSA, the new CA uses RSA too, because an
    /// appliance may depend on RSA.
    fn create(&self, folder: &Path, name: Option<String>, callers_ca: Option<CallersCa>) -> Result<(), Failure> {
        let algorithm = Some(match callers_ca {
            _ if self.name != CALLERS => CertAlgorithm::Ed25519,
            Some(CallersCa::Rsa3072) => CertAlgorithm::Rsa3072,
            None if self.has_rsa_key() => CertAlgorithm::Rsa3072,
            Some(CallersCa::P256) | None => CertAlgorithm::P256,
        });
        create_ca(&CreateCaArgs { out: folder.to_owned(), name, algorithm, days: AUTHORITY_DAYS, force: true })
            .map(drop)
    }

    /// Runs one step of a CA replacement. Repeating a finished step changes nothing. Repeating an interrupted step finishes that
    /// step.
    pub fn apply_step(&self, step: CaChangeStep, callers_ca: Option<CallersCa>) -> Result<(), Failure> {
        use CaChangeStep::{Retire, Switch, Trust};

        let retired = self.current.with_file_name(RETIRED_CAS);
        let refuse = |problem: &str, first: &str| {
            Err(Failure::new(problem)
                .with_next_step(format!("first run renew.sh with --change-ca {first}, and then deploy.sh")))
        };

        match (step, self.pending_step()) {
            // Some TLS libraries look up a CA only by its name, so the new CA gets a different name.
            (Trust, None) => {
                self.create(&self.next, Some(format!("Claviger CA {} {}", self.name, clock::now())), callers_ca)
            }
            (Switch, Some(Switch)) => {
                if self.current.exists() {
                    fs::rename(&self.current, &self.old).map_err(|error| file_error(&self.old, error))?;
                }
                fs::rename(&self.next, &self.current).map_err(|error| file_error(&self.next, error))
            }
            (Retire, Some(Retire)) => {
                let all = read_pem(&retired)? + &read_pem(&self.old.join("ca.crt"))?;
                files::write_atomically(&retired, all.as_bytes(), ReadableBy::Anyone)?;
                fs::remove_dir_all(&self.old).map_err(|error| file_error(&self.old, error))
            }
            (Trust, Some(Retire)) => refuse("the last change of the CAs is not finished", "retire"),
            (Retire, Some(Switch)) => refuse("the old CAs still sign the certificates", "switch"),
            (Retire, None) if retired.exists() => Ok(()),
            (Switch | Retire, None) => refuse("there are no new CAs yet", "trust"),
            (_, Some(_)) => Ok(()),
        }
    }
}

/// Creates both CAs if `out` is empty, and returns true in that case. It never creates CAs in a directory that has files, because
/// mixing new CAs with old certificates would split the cluster.
pub fn ensure_authorities(out: &Path, callers_ca: Option<CallersCa>) -> Result<bool, Failure> {
    let is_empty = fs::read_dir(out).map_or(true, |mut entries| entries.next().is_none());

    for authority in AuthorityFolders::both(out) {
        let key = authority.signer().join("ca.key");
        if is_empty {
            authority.create(&authority.current, None, callers_ca)?;
        } else if !key.exists() {
            return Err(file_error(&key, "is missing, and --out is not empty")
                .with_next_step("restore the CA's files; for a new cluster, name an empty directory"));
        }
    }
    Ok(is_empty)
}

/// Returns the text of a PEM file, or an empty string if the file does not exist. The text ends with a newline, so that several texts
/// can be concatenated.
pub fn read_pem(file: &Path) -> Result<String, Failure> {
    if !file.exists() {
        return Ok(String::new());
    }
    Ok(format!("{}\n", files::read_text(file, PEM_BYTES_MAX)?.trim_end()))
}
