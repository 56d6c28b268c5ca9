//! Checks that a key, right or credential stops working once its revocation is acknowledged. There are three cases:
//! (a) A request that arrives afterwards is refused.
//! (b) A request that arrived before is served only while its read index is fresh.
//! (c) A request that allows stale reads may arrive that much later. The limit of (b) still applies to its response.
//!
//! Also, no call with a credential reads or makes a revision later than that of the credential's deletion.

use super::{Invariant, Violations};
use crate::history::{ClientOperation, ClientOutcome, HistoryEntry, NodeAttempt, Timestamp};
use claviger_core::policy::Operation;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// An administrator's change of a client's right to use a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RightsChange {
    /// The client.
    pub client: u64,
    /// The key.
    pub key: u64,
    /// True if the right is granted, false if it is revoked.
    pub granted: bool,
    /// When the change was requested.
    pub began: Timestamp,
    /// When it was acknowledged. None if its outcome is unknown: it may have happened, or may still happen.
    pub ended: Option<Timestamp>,
    /// When the administrator stopped retrying, with or without a response.
    pub left: Timestamp,
}

/// A call, or an item of a stream, that came with a token.
#[derive(Clone, Copy, Debug)]
pub struct TokenUse {
    /// Where and when it was made, and whether it succeeded.
    pub attempt: NodeAttempt,
    /// What was asked for.
    pub operation: Operation,
    /// The staleness that the caller accepts.
    pub stale: Duration,
    /// The revision in the answer, or 0 if the caller got none.
    pub revision: u64,
}

/// Checks every attempt to use a key at the end of a run, and the uses of a credential after its deletion.
pub struct RevocationChecker {
    violations: Arc<Violations>,
    counts: Mutex<[u64; 3]>,
}

/// The three cases of the module's description.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RevocationCase {
    /// (a): received afterwards.
    After = 0,
    /// (b): received before, answered late.
    Before = 1,
    /// (c): a stale answer, beyond its staleness.
    Stale = 2,
}

/// A period in which a key or right was certainly revoked, and the revocation was acknowledged.
#[derive(Clone, Copy, Debug)]
struct RevokedWindow {
    acknowledged: Timestamp,
    /// When a request to undo it began.
    until: Option<Timestamp>,
    /// The kind of revocation, for messages.
    what: &'static str,
}

/// A revocation, or a change that undoes one.
#[derive(Clone, Copy)]
struct RevocationChange {
    revokes: bool,
    began: Timestamp,
    ended: Option<Timestamp>,
    left: Timestamp,
}

/// How old a read index may be when a response leaves (`FRESH_FOR` of the server).
pub(super) const FRESH_FOR: Duration = Duration::from_secs(2);
/// The time between the node's last check of the read index's age and our timestamp of the response.
pub(super) const SLACK: Duration = Duration::from_millis(100);

impl RevocationChecker {
    /// A checker that has observed nothing yet.
    pub fn new(violations: Arc<Violations>) -> Self {
        RevocationChecker { violations, counts: Mutex::default() }
    }

    /// Checks the complete history of a run, with all changes of rights.
    pub fn check_no_use_after_revocation(&self, history: &[HistoryEntry], changes: &[RightsChange]) {
        let disables = revoked_windows_by_key(
            history.iter().filter_map(|entry| Some((entry.key, revocation_or_undo_from_history_entry(entry)?))),
            "disabled",
        );
        let rights = revoked_windows_by_key(
            changes.iter().map(|change| ((change.client, change.key), revocation_or_undo_from_rights_change(change))),
            "revoked",
        );
        for entry in history
            .iter()
            .filter(|entry| matches!(entry.op, ClientOperation::Encrypt { .. } | ClientOperation::Decrypt { .. }))
        {
            let of_key = disables.get(&entry.key).into_iter().flatten();
            let windows: Vec<&RevokedWindow> =
                of_key.chain(rights.get(&(entry.client, entry.key)).into_iter().flatten()).collect();
            entry.attempts.iter().for_each(|attempt| self.check_attempt_refused_if_revoked(entry, attempt, &windows));
        }
    }

    /// Checks all uses of a credential. Its deletion made `revision`, and was acknowledged at `acknowledged`.
    pub fn check_no_use_after_deletion(&self, uses: &[TokenUse], acknowledged: Timestamp, revision: u64) {
        let window = RevokedWindow { acknowledged, until: None, what: "deleted" };
        for used in uses {
            let Some(responded) = used.attempt.responded else { continue };
            let case = window.revocation_case_of_attempt(used.attempt.received, responded, used.stale);
            // A change that was committed before the deletion may be answered at any time.
            let case = case.filter(|case| *case != RevocationCase::Before || used.operation != Operation::UpdateKey);
            if case.is_some() || used.revision > revision {
                self.violations.report_unless(Invariant::Revocation, !used.attempt.served, || {
                    format!(
                        "a credential was deleted at {:?}, in revision {revision}, but served: {used:?}",
                        acknowledged.at
                    )
                });
            }
        }
    }

    /// How often the cases (a), (b) and (c) were checked.
    pub fn check_counts_per_case(&self) -> [u64; 3] {
        *self.counts.lock()
    }

    fn check_attempt_refused_if_revoked(
        &self,
        entry: &HistoryEntry,
        attempt: &NodeAttempt,
        windows: &[&RevokedWindow],
    ) {
        let Some(responded) = attempt.responded else { return };
        let stale = Duration::from_millis(u64::from(entry.op.allowed_staleness_ms()));
        let found = windows.iter().filter_map(|window| {
            Some((window.revocation_case_of_attempt(attempt.received, responded, stale)?, window))
        });
        let Some((case, window)) = found.min_by_key(|(case, _)| *case) else { return };
        self.counts.lock()[case as usize] += 1;
        self.violations.report_unless(Invariant::Revocation, !attempt.served, || {
            let (HistoryEntry { client, key, op: request, .. }, what, at) = (entry, window.what, window.acknowledged.at);
            let (node, received) = (attempt.node, attempt.received.at);
            let responded = responded.at;
            format!(
                "{case}: key {key} was {what} at {at:?}, but node {node} served client {client} with {request:?}, received at \
                 {received:?}, answered at {responded:?}"
            )
        });
    }
}

impl RevokedWindow {
    /// The case under which an attempt falls into this window, if any. A response that left after an undo began may
    /// have seen the undo.
    fn revocation_case_of_attempt(
        &self,
        received: Timestamp,
        responded: Timestamp,
        stale: Duration,
    ) -> Option<RevocationCase> {
        let acknowledged = self.acknowledged;
        if self.until.is_some_and(|until| responded > until) {
            return None;
        }
        if !stale.is_zero() && received.at > acknowledged.at + add_ten_percent_for_clock_drift(stale) + SLACK {
            return Some(RevocationCase::Stale);
        }
        if stale.is_zero() && received > acknowledged {
            return Some(RevocationCase::After);
        }
        (responded.at > acknowledged.at + add_ten_percent_for_clock_drift(FRESH_FOR) + SLACK)
            .then_some(RevocationCase::Before)
    }
}

impl fmt::Display for RevocationCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RevocationCase::After => "(a)",
            RevocationCase::Before => "(b)",
            RevocationCase::Stale => "(c)",
        })
    }
}

/// The true time that a duration takes on a clock that is 10 % slow.
pub(super) fn add_ten_percent_for_clock_drift(time: Duration) -> Duration {
    time * 11 / 10
}

fn revocation_or_undo_from_history_entry(entry: &HistoryEntry) -> Option<RevocationChange> {
    let HistoryEntry { invoked, completed, stopped_waiting, .. } = *entry;
    let revokes = match entry.op {
        ClientOperation::Disable => true,
        ClientOperation::Enable | ClientOperation::Create { .. } => false,
        ClientOperation::Rotate
        | ClientOperation::Relabel { .. }
        | ClientOperation::Get
        | ClientOperation::Encrypt { .. }
        | ClientOperation::Decrypt { .. } => return None,
    };
    match entry.outcome {
        ClientOutcome::Key(_) => {
            Some(RevocationChange { revokes, began: invoked, ended: completed, left: stopped_waiting })
        }
        ClientOutcome::Unknown => {
            Some(RevocationChange { revokes, began: invoked, ended: None, left: stopped_waiting })
        }
        // A refused change has no effect. To be safe, an attempt to undo still ends the window.
        ClientOutcome::NotFound
        | ClientOutcome::Exists
        | ClientOutcome::Disabled
        | ClientOutcome::Denied
        | ClientOutcome::NotDone
            if !revokes =>
        {
            Some(RevocationChange { revokes, began: invoked, ended: Some(invoked), left: invoked })
        }
        ClientOutcome::NotFound
        | ClientOutcome::Exists
        | ClientOutcome::Disabled
        | ClientOutcome::Denied
        | ClientOutcome::NotDone => None,
        ClientOutcome::Encrypted { .. } | ClientOutcome::Decrypted => None,
    }
}

fn revocation_or_undo_from_rights_change(change: &RightsChange) -> RevocationChange {
    RevocationChange { revokes: !change.granted, began: change.began, ended: change.ended, left: change.left }
}

/// The windows in which each `K` was certainly revoked. A revocation counts only if no undo overlapped it or is still
/// pending, because that undo may take effect after it.
fn revoked_windows_by_key<K: Ord>(
    changes: impl Iterator<Item = (K, RevocationChange)>,
    what: &'static str,
) -> BTreeMap<K, Vec<RevokedWindow>> {
    let mut by_key: BTreeMap<K, Vec<RevocationChange>> = BTreeMap::new();
    for (key, change) in changes {
        by_key.entry(key).or_default().push(change);
    }
    by_key.into_iter().map(|(key, changes)| (key, revoked_windows(&changes, what))).collect()
}

fn revoked_windows(changes: &[RevocationChange], what: &'static str) -> Vec<RevokedWindow> {
    let window = |revoking: &RevocationChange| {
        let acknowledged = revoking.ended?;
        let undoing = changes.iter().filter(|change| !change.revokes);
        // This includes an undo with an unknown outcome: it depends on the record version that the revocation has
        // replaced.
        let over = |change: &RevocationChange| change.left < revoking.began;
        if undoing.clone().any(|change| change.began < acknowledged && !over(change)) {
            return None;
        }
        let until = undoing.map(|change| change.began).filter(|began| *began > acknowledged).min();
        Some(RevokedWindow { acknowledged, until, what })
    };
    changes.iter().filter(|change| change.revokes).filter_map(window).collect()
}

#[cfg(test)]
mod tests {
    use super::super::linearizable::fixtures::{
        history_entry, key_record, outcome_with_key_record, timestamp, to_disabled,
    };
    use super::super::run_with_empty_violations;
    use super::*;
    use claviger_core::name::NodeId;

    fn history_entry_of_enable(began: u64, ended: u64) -> HistoryEntry {
        history_entry(began, Some(ended), ClientOperation::Enable, outcome_with_key_record(key_record(1, 1, 0)))
    }

    fn history_entry_of_disable(began: u64, ended: u64) -> HistoryEntry {
        history_entry(
            began,
            Some(ended),
            ClientOperation::Disable,
            outcome_with_key_record(to_disabled(key_record(1, 1, 0))),
        )
    }

    /// An encryption with one attempt, which was received and answered at these times.
    fn history_entry_of_encrypt(received: u64, responded: u64, stale_ms: u32, served: bool) -> HistoryEntry {
        let (received, responded) = (timestamp(received), Some(timestamp(responded)));
        let attempts = vec![NodeAttempt { node: NodeId(1), received, responded, served }];
        HistoryEntry {
            attempts,
            ..history_entry(1, None, ClientOperation::Encrypt { stale_ms }, ClientOutcome::Unknown)
        }
    }

    /// The number of violations, and how often each case was checked.
    fn count_violations_and_checked_cases(history: &[HistoryEntry], changes: &[RightsChange]) -> (usize, [u64; 3]) {
        run_with_empty_violations(|violations| {
            let checker = RevocationChecker::new(violations.clone());
            checker.check_no_use_after_revocation(history, changes);
            let sum: u64 = checker.check_counts_per_case().iter().sum();
            assert_eq!(violations.check_counts().get(&Invariant::Revocation).copied().unwrap_or(0), sum);
            (violations.to_vec().len(), checker.check_counts_per_case())
        })
    }

    #[test]
    fn refusals_while_revoked_count_as_checks_and_are_no_violations() {
        let history = [
            history_entry_of_enable(10, 20),
            history_entry_of_disable(1_000, 1_010),
            history_entry_of_encrypt(900, 950, 0, true),
            history_entry_of_encrypt(990, 1_030, 0, true),
            history_entry_of_encrypt(1_020, 1_030, 0, false),
            history_entry_of_encrypt(1_005, 3_320, 0, false),
            history_entry_of_encrypt(1_020, 1_030, 500, true),
            history_entry_of_encrypt(4_000, 4_001, 500, false),
            history_entry_of_enable(9_000, 9_005),
            history_entry_of_encrypt(8_999, 9_010, 0, true),
            history_entry_of_encrypt(9_020, 9_030, 0, true),
        ];
        assert_eq!(count_violations_and_checked_cases(&history, &[]), (0, [1, 1, 1]));
    }

    #[test]
    fn request_served_after_revocation_is_a_violation_in_all_three_cases() {
        for (used, counts) in [
            (history_entry_of_encrypt(1_011, 1_012, 0, true), [1, 0, 0]),
            (history_entry_of_encrypt(1_005, 3_311, 0, true), [0, 1, 0]),
            (history_entry_of_encrypt(3_000, 3_311, 2_000, true), [0, 1, 0]),
            (history_entry_of_encrypt(1_661, 1_662, 500, true), [0, 0, 1]),
        ] {
            assert_eq!(
                count_violations_and_checked_cases(&[history_entry_of_disable(1_000, 1_010), used.clone()], &[]),
                (1, counts)
            );
            assert_eq!(
                count_violations_and_checked_cases(
                    &[history_entry_of_disable(1_000, 1_010), history_entry_of_enable(8_000, 8_001), used],
                    &[]
                ),
                (1, counts)
            );
        }
        for used in [history_entry_of_encrypt(1_005, 3_309, 0, true), history_entry_of_encrypt(1_659, 1_662, 500, true)]
        {
            assert_eq!(
                count_violations_and_checked_cases(&[history_entry_of_disable(1_000, 1_010), used], &[]),
                (0, [0; 3]),
                "the bounds"
            );
        }
    }

    #[test]
    fn revocation_that_may_have_been_undone_is_not_checked() {
        let (used, off) = (history_entry_of_encrypt(1_020, 1_030, 0, true), history_entry_of_disable(1_000, 1_010));
        let unknown = history_entry(5, None, ClientOperation::Enable, ClientOutcome::Unknown);
        let refused = history_entry(5, Some(6), ClientOperation::Enable, ClientOutcome::NotDone);
        assert_eq!(count_violations_and_checked_cases(&[off.clone(), used.clone(), unknown], &[]), (0, [0; 3]));
        assert_eq!(
            count_violations_and_checked_cases(&[off.clone(), used.clone(), history_entry_of_enable(990, 1_005)], &[]),
            (0, [0; 3])
        );
        assert_eq!(
            count_violations_and_checked_cases(
                &[off.clone(), used.clone(), history_entry_of_enable(1_015, 1_016)],
                &[]
            ),
            (0, [0; 3])
        );
        assert_eq!(
            count_violations_and_checked_cases(
                &[off.clone(), used.clone(), refused, history_entry_of_enable(990, 999)],
                &[]
            ),
            (1, [1, 0, 0])
        );
        let lost = history_entry(1_000, None, ClientOperation::Disable, ClientOutcome::Unknown);
        assert_eq!(count_violations_and_checked_cases(&[lost, used], &[]), (0, [0; 3]), "an unacknowledged disable");
    }

    #[test]
    fn deleted_credential_serves_only_calls_that_were_under_way_before_its_revision() {
        use Operation::{Encrypt, UpdateKey};
        for (operation, received, responded, stale_ms, revision, violations) in [
            (Encrypt, 1_005, 1_020, 0, 49, 0),
            (Encrypt, 1_011, 1_012, 0, 49, 1),
            (Encrypt, 1_005, 3_311, 0, 49, 1),
            (Encrypt, 1_659, 1_662, 500, 49, 0),
            (Encrypt, 1_661, 1_662, 500, 49, 1),
            (UpdateKey, 1_005, 9_000, 0, 49, 0),
            (UpdateKey, 1_005, 1_020, 0, 51, 1),
            (UpdateKey, 1_011, 1_020, 0, 0, 1),
        ] {
            let attempt = history_entry_of_encrypt(received, responded, 0, true).attempts[0];
            let used = TokenUse { attempt, operation, stale: Duration::from_millis(stale_ms), revision };
            let refused = TokenUse { attempt: NodeAttempt { served: false, ..attempt }, revision: 0, ..used };
            let found = run_with_empty_violations(|all| {
                RevocationChecker::new(all.clone()).check_no_use_after_deletion(&[used, refused], timestamp(1_010), 50);
                all.to_vec().len()
            });
            assert_eq!(found, violations, "{used:?}");
        }
    }

    #[test]
    fn revoked_right_applies_only_to_its_client_and_key() {
        let change = |client, granted, began, ended: Option<u64>| RightsChange {
            client,
            key: 1,
            granted,
            began: timestamp(began),
            ended: ended.map(timestamp),
            left: timestamp(ended.unwrap_or(began + 50)),
        };
        let taken = change(1, false, 1_000, Some(1_010));
        let used = [history_entry_of_encrypt(1_020, 1_030, 0, true)];
        assert_eq!(count_violations_and_checked_cases(&used, &[change(1, true, 5, Some(6)), taken]), (1, [1, 0, 0]));
        assert_eq!(
            count_violations_and_checked_cases(&used, &[change(2, false, 1_000, Some(1_010))]),
            (0, [0; 3]),
            "another client"
        );
        assert_eq!(
            count_violations_and_checked_cases(&used, &[change(1, true, 990, None), taken]),
            (0, [0; 3]),
            "may be given back"
        );
        assert_eq!(
            count_violations_and_checked_cases(&used, &[change(1, true, 5, None), taken]),
            (1, [1, 0, 0]),
            "given up before it was taken"
        );
        assert_eq!(
            count_violations_and_checked_cases(&used, &[taken, change(1, true, 1_015, None)]),
            (0, [0; 3]),
            "given back"
        );
    }
}
