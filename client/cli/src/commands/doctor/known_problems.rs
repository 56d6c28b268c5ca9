//! Remembers which problems the last notification had, so that the next one can put the new problems first.
//!
//! This is only a help: without the file, every problem is still reported.

use crate::commands::checks::{CheckFinding, CheckKind};
use crate::files::{self, ReadableBy};
use crate::output::warn;
use claviger_core::crypto::sha256;
use claviger_host::home::find_home_folder;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs};

/// Words of a message that change from day to day, as in "in 3 days" and "2 hours ago".
const TIME_WORDS: [&str; 6] = ["second", "minute", "hour", "day", "month", "year"];

pub struct KnownProblems {
    file: PathBuf,
    /// None before the first run.
    fingerprints: Option<BTreeSet<String>>,
}

impl KnownProblems {
    /// Each cluster and command has its own file, because each may reach other people. None if the user has no folder for state.
    pub fn load(lineage: &[u8], command: &str) -> Option<KnownProblems> {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let of_user = || {
            Some(
                variable("XDG_STATE_HOME")
                    .or(find_home_folder().map(|home| home.join(".local/state")))?
                    .join("claviger"),
            )
        };
        // systemd sets the first variable.
        let folder = variable("STATE_DIRECTORY").or_else(of_user)?;

        let name = sha256(&[lineage, command.as_bytes()]);
        let file = folder.join(format!("doctor-{}", hex::encode(&name.0[..8])));
        let fingerprints = fs::read_to_string(&file).ok().map(|text| text.lines().map(str::to_owned).collect());
        Some(KnownProblems { file, fingerprints })
    }

    pub fn is_new(&self, kind: CheckKind, finding: &CheckFinding) -> bool {
        self.fingerprints.as_ref().is_some_and(|known| !known.contains(&fingerprint(kind, finding)))
    }

    pub fn replace<'a>(&mut self, problems: impl Iterator<Item = (CheckKind, &'a CheckFinding)>) {
        self.fingerprints = Some(problems.map(|(kind, finding)| fingerprint(kind, finding)).collect());
    }

    /// Call this only once a person has been told.
    pub fn save(&self) {
        let text = String::from_iter(self.fingerprints.iter().flatten().map(|line| format!("{line}\n")));
        let saved = self.file.parent().map_or(Ok(()), files::create_private_dir);

        if let Err(failure) =
            saved.and_then(|()| files::write_atomically(&self.file, text.as_bytes(), ReadableBy::Owner))
        {
            warn(&format!("the next notification cannot say which problems are new: {}", failure.message));
        }
    }
}

/// The command names what a finding is about. Ages and amounts in the message do not make a problem new, but a higher severity does.
fn fingerprint(kind: CheckKind, finding: &CheckFinding) -> String {
    let is_lasting = |word: &&str| {
        let is_amount = word.starts_with(|first: char| first.is_ascii_digit());
        !is_amount && !TIME_WORDS.contains(&word.trim_end_matches(['s', '.', ',']))
    };
    let words = Vec::from_iter(finding.message.split(' ').filter(is_lasting)).join(" ");

    let parts = [&kind.name(), finding.severity.label(), &words, &finding.fix].join("\n");
    sha256(&[parts.as_bytes()]).to_string()
}
