//! The outcome of the import for one key.

use super::drift::{Drift, MaterialMatches, name_versions};
use super::plan::{KeyPlan, Obstacle, OldKey};
use claviger_core::algorithm::Algorithm;
use std::ops::RangeInclusive;

pub struct KeyOutcome {
    /// The name on the old server. It may contain any character.
    pub name: String,
    /// Empty if the key could not be read from the old server.
    pub old: OldKey,
    /// True if the old server has no key of this name.
    pub is_absent: bool,
    /// None if the metadata shows that the key cannot move.
    pub plan: Option<KeyPlan>,
    pub state: KeyState,
    /// True if the key could not be tested, because the token does not allow using the key on the old server.
    pub is_unchecked: bool,
    pub needs_exportable: bool,
    pub algorithm: Option<Algorithm>,
    pub versions_without_hmac_key: Vec<u32>,
    pub matches: MaterialMatches,
    pub missing_versions: Vec<u32>,
    pub drift: Vec<Drift>,
}

#[derive(PartialEq, Eq)]
pub enum KeyState {
    Planned,
    Copied,
    /// Both servers already had the key.
    Unchanged,
    /// The servers differ in a way that an import does not fix.
    Drifted,
    /// The import of the key is waiting for approval. Holds the numbers of the approval requests.
    Waiting(Vec<String>),
    Skipped(String),
}

impl KeyState {
    pub fn label(&self) -> &'static str {
        match self {
            KeyState::Planned => "planned",
            KeyState::Copied => "copied",
            KeyState::Unchanged => "unchanged",
            KeyState::Drifted => "drifted",
            KeyState::Waiting(_) => "waiting",
            KeyState::Skipped(_) => "skipped",
        }
    }

    pub fn is_incomplete(&self) -> bool {
        matches!(self, KeyState::Waiting(_) | KeyState::Skipped(_))
    }
}

impl KeyOutcome {
    /// Builds the outcome for a key that will not be copied.
    pub fn without_plan(name: &str, old: OldKey, state: KeyState) -> KeyOutcome {
        KeyOutcome {
            name: name.into(),
            old,
            is_absent: false,
            plan: None,
            state,
            is_unchecked: false,
            needs_exportable: false,
            algorithm: None,
            versions_without_hmac_key: Vec::new(),
            matches: MaterialMatches::new(),
            missing_versions: Vec::new(),
            drift: Vec::new(),
        }
    }

    pub fn unread(name: &str, reason: String) -> KeyOutcome {
        KeyOutcome::without_plan(name, OldKey::default(), KeyState::Skipped(reason))
    }

    pub fn absent(name: &str, state: KeyState) -> KeyOutcome {
        KeyOutcome { is_absent: true, ..KeyOutcome::without_plan(name, OldKey::default(), state) }
    }

    pub fn planned(name: &str, old: OldKey, plan: Result<KeyPlan, Obstacle>) -> KeyOutcome {
        match plan {
            Ok(plan) => KeyOutcome {
                algorithm: Some(plan.algorithm),
                plan: Some(plan),
                ..KeyOutcome::without_plan(name, old, KeyState::Planned)
            },
            Err(Obstacle { reason, needs_exportable, algorithm }) => KeyOutcome {
                needs_exportable,
                algorithm,
                ..KeyOutcome::without_plan(name, old, KeyState::Skipped(reason))
            },
        }
    }

    pub fn is_read(&self) -> bool {
        !self.old.key_type.is_empty()
    }

    /// Returns true if the key can be imported, even if the user must first make it exportable or choose its use (for an RSA key).
    pub fn can_move(&self) -> bool {
        self.algorithm.is_some() || self.old.is_rsa()
    }

    pub fn set_drift(&mut self, drift: Vec<Drift>) {
        if !self.state.is_incomplete() && drift.iter().any(|one| !one.kind.is_fixed_by_import()) {
            self.state = KeyState::Drifted;
        }
        self.drift = drift;
    }

    pub fn skip_reason(&self) -> Option<&str> {
        if let KeyState::Skipped(reason) = &self.state { Some(reason) } else { None }
    }

    pub fn requests(&self) -> &[String] {
        if let KeyState::Waiting(requests) = &self.state { requests } else { &[] }
    }

    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.plan.is_none() && !self.needs_exportable {
            return warnings;
        }

        let lowest_here = self.plan.as_ref().and_then(|plan| plan.existing.as_ref()?.versions.first());
        let retired = self.old.retired_versions_below(lowest_here.map(|version| version.number));
        if !retired.is_empty() {
            let retired = format_range(&retired);
            warnings.push(format!(
                "its retired versions ({retired}) stay behind; to copy them, lower min_decryption_version first"
            ));
        }
        if self.old.auto_rotate_period > 0 {
            warnings.push(format!(
                "the old server rotates it every {} hours, and Claviger would lack the new version; set auto_rotate_period=0 there. \
                 Rotation is off here",
                self.old.auto_rotate_period / 3_600
            ));
        }
        if !self.versions_without_hmac_key.is_empty() {
            warnings.push(format!(
                "the old server has no HMAC key for {}, so it cannot verify HMACs that a program makes here with that key_version",
                name_versions(&self.versions_without_hmac_key)
            ));
        }
        if self.is_unchecked {
            warnings.push(
                "its format was not tested, because your token may not encrypt, sign or make HMACs with it".into(),
            );
        }
        warnings
    }
}

pub fn format_range(range: &RangeInclusive<u32>) -> String {
    if range.start() == range.end() { range.start().to_string() } else { format!("{}-{}", range.start(), range.end()) }
}
