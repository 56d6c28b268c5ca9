//! Remembers which problems the last notification had, so that the next one can put the new problems first.
//!
//! The file affects only the presentation: without it, every problem is still reported.

use super::state_file::StateFile;
use crate::commands::checks::{CheckFinding, CheckKind};
use claviger_core::crypto::sha256;
use std::collections::BTreeSet;

/// Words of a message that change from day to day, as in "in 3 days" and "2 hours ago".
const TIME_WORDS: [&str; 6] = ["second", "minute", "hour", "day", "month", "year"];

pub struct KnownProblems {
    file: StateFile,
    /// The fingerprints of the problems in the last notification. None before the first run.
    fingerprints: Option<BTreeSet<String>>,
}

impl KnownProblems {
    /// Loads the problems of the last notification. Each combination of cluster and `--notify` command has its own file, because each
    /// may notify different people. Returns None if the user has no state directory.
    pub fn load(lineage: &[u8], command: &str) -> Option<KnownProblems> {
        let file = StateFile::named_after("doctor", &[lineage, command.as_bytes()])?;
        let fingerprints = file.read().map(|text| text.lines().map(str::to_owned).collect());
        Some(KnownProblems { file, fingerprints })
    }

    pub fn is_new(&self, kind: CheckKind, finding: &CheckFinding) -> bool {
        self.fingerprints.as_ref().is_some_and(|known| !known.contains(&fingerprint(kind, finding)))
    }

    pub fn replace<'a>(&mut self, problems: impl Iterator<Item = (CheckKind, &'a CheckFinding)>) {
        self.fingerprints = Some(problems.map(|(kind, finding)| fingerprint(kind, finding)).collect());
    }

    /// Saves the problems for the next run. Call this only after the notification was delivered.
    pub fn save(&self) {
        self.file.write(&String::from_iter(self.fingerprints.iter().flatten().map(|line| format!("{line}\n"))));
    }
}

/// Returns a hash that identifies a finding across runs. The hash includes the suggested command, because that command names the
/// subject of the finding. It also includes the severity, so a problem that becomes more severe counts as new. It excludes the ages
/// and amounts in the message.
fn fingerprint(kind: CheckKind, finding: &CheckFinding) -> String {
    let is_lasting = |word: &&str| {
        let is_amount = word.starts_with(|first: char| first.is_ascii_digit());
        !is_amount && !TIME_WORDS.contains(&word.trim_end_matches(['s', '.', ',']))
    };
    let words = Vec::from_iter(finding.message.split(' ').filter(is_lasting)).join(" ");

    let parts = [&kind.name(), finding.severity.label(), &words, &finding.fix].join("\n");
    sha256(&[parts.as_bytes()]).to_string()
}
