//! Tells whether the backups and the second region keep up with the cluster.
//!
//! A KMIP client uses a new object at once, and KMIP cannot make the client wait for a backup. So under the rule `rotate_after_backup`, a
//! node refuses new objects while the copies are minutes behind.
//!
//! In a cluster without changes, lag does not show whether backups still work. So nodes also look for signs that a backup program is
//! running.

use crate::service::{NodeStatusView, Service};
use claviger_core::decide::{BackupCoverage, ClusterKeyPolicy};
use claviger_core::error::InvalidRequest;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::Revision;
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::ops::Range;
use std::time::Duration;

/// How far a copy may lag behind. This must exceed two minutes, because a backup program that has used up its budget makes a backup only
/// every two minutes.
const LAG_MAX: Duration = Duration::from_secs(180);
/// How long a node trusts the copies after it starts. The node has no measurements yet, and a backup program needs a few seconds to find
/// it again.
const GRACE_AFTER_START: Duration = Duration::from_secs(30);
const MEASURE_EVERY: Duration = Duration::from_secs(20);
/// The gap between two status calls that indicates a backup program. `claviger-backup run` asks for the backup status once per second
/// while its backups succeed. `doctor` and the console ask too, but at a different rate.
const POLL_GAP: Range<Duration> = Duration::from_millis(500)..Duration::from_secs(2);
const POLLS_OF_A_PROGRAM: u32 = 4;

const BACKUPS_BEHIND: InvalidRequest = InvalidRequest::FailedPrecondition(
    "the rule rotate_after_backup refuses new KMIP keys, because the backups are behind, and a restore would lose the key; check \
     `claviger-backup run` with `claviger doctor`, or have a cluster administrator run `claviger key policy --allow-kmip-without-backup 1h`",
);
const SECOND_REGION_BEHIND: InvalidRequest = InvalidRequest::FailedPrecondition(
    "the rule rotate_after_backup refuses new KMIP keys, because the second region is behind, and a takeover would lose the key; check \
     its nodes with `claviger doctor`, or have a cluster administrator run `claviger key policy --allow-kmip-without-backup 1h`",
);

/// Tracks how far the backups and the second region lag behind. All times are in boottime.
pub(crate) struct CopyLag(Mutex<LagState>);

struct LagState {
    backups: CopyProgress,
    second_region: CopyProgress,
    /// The backups count as behind from this time on, unless a backup program shows new activity first.
    program_deadline: Duration,
    /// Activity of a backup program before this time is ignored.
    program_doubted_at: Duration,
    /// When this node last saw activity of a backup program.
    program_seen_at: Option<Duration>,
    last_poll: Duration,
    polls_in_a_row: u32,
    next_measurement: Duration,
}

/// A copy is behind if it has not reached `target` by `deadline`.
#[derive(Clone, Copy)]
struct CopyProgress {
    target: Revision,
    deadline: Duration,
}

impl CopyProgress {
    fn update(&mut self, copied: Revision, newest: Revision, now: Duration) {
        if copied >= self.target {
            *self = CopyProgress { target: newest, deadline: now + LAG_MAX };
        }
    }
}

impl LagState {
    fn trust_until(&mut self, deadline: Duration) {
        self.backups = CopyProgress { target: Revision::ZERO, deadline };
        self.second_region = self.backups;
        self.program_deadline = deadline;
    }

    fn note_sign_of_program(&mut self, time: Duration) {
        if time > self.program_doubted_at {
            self.program_deadline = self.program_deadline.max(time + LAG_MAX);
        }
    }
}

impl CopyLag {
    pub(crate) fn new(now: Duration) -> CopyLag {
        let unknown = CopyProgress { target: Revision::ZERO, deadline: now + GRACE_AFTER_START };
        CopyLag(Mutex::new(LagState {
            backups: unknown,
            second_region: unknown,
            program_deadline: unknown.deadline,
            program_doubted_at: Duration::ZERO,
            program_seen_at: None,
            last_poll: Duration::ZERO,
            polls_in_a_row: 0,
            next_measurement: now,
        }))
    }

    pub(super) fn note_status_call(&self, now: Duration) {
        let mut state = self.0.lock();
        let gap = now.saturating_sub(state.last_poll);
        if gap < POLL_GAP.start {
            return;
        }

        state.last_poll = now;
        state.polls_in_a_row = if POLL_GAP.contains(&gap) { state.polls_in_a_row.saturating_add(1) } else { 1 };
        if state.polls_in_a_row >= POLLS_OF_A_PROGRAM {
            state.program_seen_at = Some(now);
        }
    }

    pub(super) fn note_confirmed_backup(&self, now: Duration) {
        self.0.lock().program_seen_at = Some(now);
    }

    /// Call this when a rotation has timed out waiting for a backup. If the backup program is still running, it shows new activity within
    /// a second.
    pub(in crate::service) fn doubt_backup_program(&self, now: Duration) {
        let mut state = self.0.lock();
        state.program_doubted_at = now;
        state.program_deadline = now;
    }

    /// Returns the time since this node last saw activity of a backup program, for the node's status.
    pub(super) fn program_silent_ms(&self, now: Duration) -> u64 {
        self.0.lock().program_seen_at.map_or(u64::MAX, |seen| now.saturating_sub(seen).as_millis() as u64)
    }

    fn find_refusal(&self, now: Duration) -> Option<InvalidRequest> {
        let state = self.0.lock();
        if now >= state.backups.deadline.min(state.program_deadline) {
            return Some(BACKUPS_BEHIND);
        }
        (now >= state.second_region.deadline).then_some(SECOND_REGION_BEHIND)
    }
}

impl Service {
    /// Returns the error if the rule `rotate_after_backup` refuses new objects now. While the copies keep up, this reads no record and
    /// asks no other node.
    pub(in crate::service) fn find_copy_lag(&self) -> Option<InvalidRequest> {
        let refusal = self.copy_lag.find_refusal(self.boottime())?;
        let Ok(policy) = ClusterKeyPolicy::from_view(&self.ledger.view()) else { return Some(refusal) };

        let is_overridden = policy.objects_need_no_backup_until.is_some_and(|end| self.env.clock.now() < end);
        (policy.rotate_after_backup && !is_overridden).then_some(refusal)
    }

    /// Call this every few seconds.
    pub(crate) async fn watch_copy_lag(&self) {
        let now = self.boottime();
        let view = self.ledger.view();
        // Treat the rule as off below this feature level, because an administrator could not override a refusal there.
        let is_rule_on = view.feature_level() >= FeatureLevel::KEY_POLICY_EXCEPTIONS
            && ClusterKeyPolicy::from_view(&view).is_ok_and(|policy| policy.rotate_after_backup);

        if !is_rule_on {
            self.copy_lag.0.lock().trust_until(now + LAG_MAX);
        } else if now >= self.copy_lag.0.lock().next_measurement {
            self.measure_copy_lag().await;
        }
    }

    /// Measures the lag of the copies. Asks all members, because a backup program talks to only one of them.
    pub(in crate::service) async fn measure_copy_lag(&self) {
        let now = self.boottime();
        let Ok(coverage) = BackupCoverage::from_view(&self.ledger.view()) else { return };
        let revision = self.ledger.status().position.revision;

        let members = self.ledger.member_list().map(|list| list.voters_and_learners()).unwrap_or_default();
        let statuses = join_all(members.into_iter().map(|node| self.query_node_status(node))).await;
        let region_revision = self.find_second_region(&statuses).map_or(Revision::MAX, |region| region.revision);

        let mut state = self.copy_lag.0.lock();
        state.next_measurement = now + MEASURE_EVERY;
        state.backups.update(coverage.restorable_revision(), coverage.material_revision, now);
        state.second_region.update(region_revision, revision, now);
        if let Some(time) = find_program_silence(&statuses).and_then(|silence| now.checked_sub(silence)) {
            state.note_sign_of_program(time);
        }
    }
}

fn find_program_silence(statuses: &[NodeStatusView]) -> Option<Duration> {
    let reports = statuses.iter().filter_map(|status| status.report.as_ref());
    reports.filter_map(|report| report.backup_program_silent_ms).min().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::from_secs(1_000);

    fn is_seen_after_calls(count: u32, gap_ms: u64) -> bool {
        let lag = CopyLag::new(START);
        (0..count).for_each(|call| lag.note_status_call(START + call * Duration::from_millis(gap_ms)));
        lag.program_silent_ms(START) != u64::MAX
    }

    #[test]
    fn only_steady_polls_are_a_sign_of_a_backup_program() {
        assert!(is_seen_after_calls(4, 1_010));
        assert!(!is_seen_after_calls(4, 10), "doctor");
        assert!(!is_seen_after_calls(100, 2_010), "the console");
    }

    #[test]
    fn a_copy_is_behind_only_if_it_lacks_what_is_minutes_old() {
        let mut progress = CopyProgress { target: Revision::ZERO, deadline: START };
        let mut update = |copied, newest, seconds| {
            let now = START + Duration::from_secs(seconds);
            progress.update(Revision(copied), Revision(newest), now);
            now >= progress.deadline
        };

        assert!(!update(1, 10, 0));
        assert!(!update(10, 20, 170), "it never has the newest revision, but keeps up");
        assert!(!update(19, 30, 340));
        assert!(update(19, 30, 350));
        assert!(!update(20, 30, 360));
    }
}
