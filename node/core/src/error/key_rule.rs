//! Errors for requests that break the key policy. Each error names the broken rule, and says what the rule allows.

use crate::algorithm::AlgorithmSet;
use crate::time::DAY_MS;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenRule {
    RotationPeriod { max_ms: u64 },
    NextRotation { max_ms: u64 },
    Algorithm { allowed: AlgorithmSet },
    Exportable,
    Import,
    Hsm,
    DestroyWait { min_ms: u64 },
}

impl BrokenRule {
    /// Returns the rule's name, as spelled in `keys.proto`.
    pub fn name(self) -> &'static str {
        match self {
            BrokenRule::RotationPeriod { .. } | BrokenRule::NextRotation { .. } => "max_rotation_period",
            BrokenRule::Algorithm { .. } => "allowed_algorithms",
            BrokenRule::Exportable => "forbid_exportable",
            BrokenRule::Import => "forbid_import",
            BrokenRule::Hsm => "require_hsm",
            BrokenRule::DestroyWait { .. } => "min_destroy_wait",
        }
    }
}

impl fmt::Display for BrokenRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the key policy's rule {} ", self.name())?;

        match *self {
            BrokenRule::RotationPeriod { max_ms } => {
                write!(f, "requires rotation; set a rotation period of up to {}", describe_period(max_ms))
            }
            BrokenRule::NextRotation { max_ms } => {
                let period = describe_period(max_ms);
                write!(f, "requires the next rotation within {period} of the previous rotation; set an earlier time")
            }
            BrokenRule::Algorithm { allowed } if allowed.is_empty() => {
                f.write_str("allows no algorithm, because the cluster's list and the tenant's list have none in common")
            }
            BrokenRule::Algorithm { allowed } => write!(f, "does not allow this algorithm; choose from {allowed}"),
            BrokenRule::Exportable => f.write_str("does not allow exportable keys; create the key without that option"),
            BrokenRule::Import => {
                f.write_str("does not allow importing key material; let the cluster generate the key")
            }
            BrokenRule::Hsm => {
                f.write_str("allows new keys only in an HSM; create one with `claviger key create --protection hsm`")
            }
            BrokenRule::DestroyWait { min_ms } => {
                write!(f, "requires a longer wait before destruction; set at least {}", describe_period(min_ms))
            }
        }
    }
}

fn describe_period(ms: u64) -> String {
    match ms {
        DAY_MS => "1 day".to_owned(),
        _ if ms.is_multiple_of(DAY_MS) => format!("{} days", ms / DAY_MS),
        _ => format!("{} seconds", ms / 1_000),
    }
}
