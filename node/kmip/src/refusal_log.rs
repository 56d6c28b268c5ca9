//! Warns about refused requests in the node's log, because an appliance rarely shows the Result Message.

use crate::failure::KmipFailure;
use crate::tags::Tag;
use crate::ttlv::TtlvItem;
use claviger_core::time::UnixMs;
use claviger_server::Session;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

const REPEAT_AFTER_MS: u64 = 60 * 60 * 1_000;
const WARNINGS_PER_HOUR_MAX: usize = 1_024;
/// Each caller has its own limit, so that one noisy client cannot hide the refusals of other clients.
const WARNINGS_PER_CALLER_MAX: usize = 64;

/// The names of all KMIP 1.4 operations, in order of their numbers, starting at 1 (§9.1.3.2.27).
const OPERATION_NAMES: [&str; 0x2b] = [
    "Create",
    "Create Key Pair",
    "Register",
    "Re-key",
    "Derive Key",
    "Certify",
    "Re-certify",
    "Locate",
    "Check",
    "Get",
    "Get Attributes",
    "Get Attribute List",
    "Add Attribute",
    "Modify Attribute",
    "Delete Attribute",
    "Obtain Lease",
    "Get Usage Allocation",
    "Activate",
    "Revoke",
    "Destroy",
    "Archive",
    "Recover",
    "Validate",
    "Query",
    "Cancel",
    "Poll",
    "Notify",
    "Put",
    "Re-key Key Pair",
    "Discover Versions",
    "Encrypt",
    "Decrypt",
    "Sign",
    "Signature Verify",
    "MAC",
    "MAC Verify",
    "RNG Retrieve",
    "RNG Seed",
    "Hash",
    "Create Split Key",
    "Join Split Key",
    "Import",
    "Export",
];

static RECENT: Mutex<RecentWarnings> = Mutex::new(RecentWarnings(BTreeMap::new()));

/// `item` is None if the request could not be read.
pub fn log_refusal(session: &Session, item: Option<&TtlvItem>, failure: &KmipFailure) {
    let caller = session.caller().map_or_else(|_| "unknown".into(), |caller| caller.id().to_string());
    let operation = item.and_then(operation_name).unwrap_or("unknown");
    let KmipFailure { reason, message } = failure;

    let warning = Warning { caller: caller.clone(), text: format!("{operation} {reason:?} {message}") };
    let is_due = RECENT.lock().unwrap_or_else(PoisonError::into_inner).admit(warning, session.now());

    if is_due {
        tracing::warn!(caller, operation, ?reason, "a KMIP request was refused: {message}");
    }
}

fn operation_name(item: &TtlvItem) -> Option<&'static str> {
    let number = item.find_field(Tag::Operation)?.as_enumeration().ok()?;
    OPERATION_NAMES.get(number.checked_sub(1)? as usize).copied()
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Warning {
    caller: String,
    text: String,
}

/// When each warning was last logged.
struct RecentWarnings(BTreeMap<Warning, UnixMs>);

impl RecentWarnings {
    /// True if the warning should be logged now.
    fn admit(&mut self, warning: Warning, now: UnixMs) -> bool {
        // Use the absolute difference, because the clock may have been set back.
        let is_recent = |logged: &UnixMs| logged.0.abs_diff(now.0) < REPEAT_AFTER_MS;
        if self.0.get(&warning).is_some_and(is_recent) {
            return false;
        }

        self.0.retain(|_, logged| is_recent(logged));
        let of_caller = self.0.keys().filter(|other| other.caller == warning.caller).count();
        if of_caller >= WARNINGS_PER_CALLER_MAX || self.0.len() >= WARNINGS_PER_HOUR_MAX {
            return false;
        }

        self.0.insert(warning, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(caller: usize, text: usize) -> Warning {
        Warning { caller: caller.to_string(), text: text.to_string() }
    }

    #[test]
    fn a_warning_is_repeated_after_an_hour() {
        let mut recent = RecentWarnings(BTreeMap::new());
        let times = [0, REPEAT_AFTER_MS - 1, REPEAT_AFTER_MS, REPEAT_AFTER_MS + 1];

        assert_eq!(times.map(|ms| recent.admit(warning(0, 0), UnixMs(ms))), [true, false, true, false]);
    }

    #[test]
    fn warnings_are_bounded_for_each_caller_and_in_total() {
        let mut recent = RecentWarnings(BTreeMap::new());

        let of_one = (0..2_000).filter(|text| recent.admit(warning(0, *text), UnixMs(0))).count();
        assert_eq!(of_one, WARNINGS_PER_CALLER_MAX);

        let of_others = (1..2_000).filter(|caller| recent.admit(warning(*caller, 0), UnixMs(0))).count();
        assert_eq!(of_one + of_others, WARNINGS_PER_HOUR_MAX);

        assert!(recent.admit(warning(2_000, 0), UnixMs(REPEAT_AFTER_MS)));
    }
}
