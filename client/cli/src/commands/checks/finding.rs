//! The names of the checks, and what a check returns.

use crate::display::format_relative;
use claviger_core::time::{DAY_MS, UnixMs};

pub const EXPIRES_SOON_MS: u64 = 14 * DAY_MS;

/// Checks whose findings can lose keys come first. Scripts rely on the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum CheckKind {
    Shares,
    Backups,
    Nodes,
    Regions,
    Restarts,
    Disks,
    Certificates,
    Clocks,
    Approvals,
    Administrators,
    Issuers,
    Credentials,
    Versions,
    Keys,
}

impl CheckKind {
    pub fn title(self) -> String {
        format!("{self:?}")
    }

    pub fn name(self) -> String {
        self.title().to_lowercase()
    }
}

/// The severity of a finding. The variants are ordered from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Service has stopped, or one more failure can lose or leak keys.
    Critical,
    Warning,
    /// The finding describes a deliberate choice, or work that is in progress.
    Note,
}

impl Severity {
    pub fn label(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Note => "note",
        }
    }

    pub fn critical_when(is_critical: bool) -> Severity {
        if is_critical { Severity::Critical } else { Severity::Warning }
    }

    pub fn finding(self, message: impl Into<String>, fix: impl Into<String>) -> CheckFinding {
        CheckFinding { severity: self, message: message.into(), fix: fix.into(), due: None, subject: None }
    }
}

#[derive(Debug)]
pub struct CheckFinding {
    pub severity: Severity,
    pub message: String,
    /// The shell command that is suggested as a fix. Words in capitals are placeholders for values that the cluster does not know.
    pub fix: String,
    /// The time by which a person must act.
    pub due: Option<UnixMs>,
    pub subject: Option<FindingSubject>,
}

impl CheckFinding {
    pub fn due_at(self, time: UnixMs) -> CheckFinding {
        CheckFinding { due: Some(time), ..self }
    }

    pub fn about(self, subject: FindingSubject) -> CheckFinding {
        CheckFinding { subject: Some(subject), ..self }
    }
}

/// What a finding is about. The console links to the subject's page.
#[derive(Debug, PartialEq, Eq)]
pub enum FindingSubject {
    Key(String),
    Caller(String),
    ApprovalRequest(String),
    Credentials,
}

#[derive(Debug, Default)]
pub struct CheckResult {
    pub findings: Vec<CheckFinding>,
    /// The text to show if the check has no findings.
    pub all_clear: String,
    /// Why the check, or a part of it, did not run.
    pub unchecked: Option<String>,
}

impl CheckResult {
    pub fn new(findings: Vec<CheckFinding>, all_clear: impl Into<String>) -> CheckResult {
        CheckResult { findings, all_clear: all_clear.into(), unchecked: None }
    }

    pub fn unchecked(why: impl Into<String>) -> CheckResult {
        CheckResult { unchecked: Some(why.into()), ..CheckResult::default() }
    }
}

/// Returns a phrase such as "expires in 3 days" or "expired 5 hours ago".
pub fn describe_expiry(time: UnixMs, now: UnixMs) -> String {
    format!("{} {}", if time > now { "expires" } else { "expired" }, format_relative(time, now))
}

pub(super) fn describe_due_time(due: UnixMs, now: UnixMs) -> String {
    if due > now { format_relative(due, now) } else { "any time now".into() }
}

/// Chooses the severity for a key that must be rotated manually before `due`. The warning begins no earlier than halfway through the
/// allowed rotation period. Otherwise, with a short period, even a new key would cause a warning.
pub(super) fn choose_severity_before_breach(due: UnixMs, period_max_ms: u64, now: UnixMs) -> Severity {
    if due.ms_since(now) <= EXPIRES_SOON_MS.min(period_max_ms / 2) { Severity::Warning } else { Severity::Note }
}
