//! Checks that a backup is recent, holds every key, and opens with the current shares. A snapshot counts as a backup only after the
//! program that requested it has confirmed that it stored the snapshot and read it back.

use super::finding::{CheckFinding, CheckResult, Severity};
use crate::backup_status::{BackupGap, is_second_region_behind, rotates_after_backup};
use crate::commands::audit::scan::{fetch_newest, scan};
use crate::commands::snapshot::{can_confirm_snapshots, why_snapshot_is_unconfirmed};
use crate::display::{format_relative, short_identity, to_timestamp, to_unix_ms};
use crate::failure::Failure;
use claviger_client::{Client, v1};
use claviger_core::decide::{BackupProblem, subject};
use claviger_core::policy::Operation;
use claviger_core::time::{DAY_MS, UnixMs};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const BACKUP_AGE_MS_MAX: u64 = 2 * DAY_MS;
/// `claviger-backup run` backs up new key material within this time.
const COPY_WAIT: Duration = Duration::from_secs(10);
/// How long to keep showing a backup program's report that its destination was empty. The program sends this report only once. The
/// period is slightly longer than a day, so that a daily check sees every report.
const PROBLEM_AGE_MS_MAX: u64 = DAY_MS + DAY_MS / 20;
/// Short periods are searched first, so that a recent backup is found without reading a week of records.
const SEARCH_PERIODS_MS: [u64; 3] = [PROBLEM_AGE_MS_MAX, BACKUP_AGE_MS_MAX, 7 * DAY_MS];
/// How many of the newest records are fetched if a search runs out of time.
const NEWEST_RECORDS: u32 = 10;

/// The newest audit records about snapshots.
#[derive(Default)]
pub struct BackupHistory {
    requested: Option<v1::AuditPage>,
    pub confirmed: Option<v1::AuditPage>,
    /// The last `ConfirmSnapshot` record of each backup program, keyed by the program's identity and address.
    last_of_programs: BTreeMap<(String, String), v1::AuditPage>,
    found_empty_destination: Option<v1::AuditPage>,
}

fn record_time(record: &v1::AuditPage) -> UnixMs {
    to_unix_ms(record.time.as_ref())
}

fn reports(record: &v1::AuditPage, problem: BackupProblem) -> bool {
    record.destination_name == subject::for_backup_problem(problem)
}

impl BackupHistory {
    pub fn add_record(&mut self, record: &v1::AuditPage) {
        for (operation, newest) in
            [(Operation::SaveSnapshot, &mut self.requested), (Operation::ConfirmSnapshot, &mut self.confirmed)]
        {
            if record.operation == operation.as_str()
                && record.outcome == "ok"
                && newest.as_ref().map(record_time) <= Some(record_time(record))
            {
                *newest = Some(record.clone());
            }
        }

        if record.operation == Operation::ConfirmSnapshot.as_str() && record.outcome == "ok" {
            self.last_of_programs.insert((record.caller.clone(), record.address.clone()), record.clone());
            if reports(record, BackupProblem::EarlierBackupsGone) {
                self.found_empty_destination = Some(record.clone());
            }
        }
    }

    /// Lists the problems that the backup programs have found in their destinations.
    pub(super) fn list_reported_problems(&self, now: UnixMs) -> Vec<CheckFinding> {
        let mut with_lost_changes =
            Vec::from_iter(self.last_of_programs.values().filter(|record| reports(record, BackupProblem::LostChanges)));
        // Keep only the newest report per identity, because each pod of a CronJob has a different address.
        with_lost_changes.sort_by_key(|record| (&record.caller, Reverse(record_time(record))));
        with_lost_changes.dedup_by_key(|record| &record.caller);

        let mut findings = Vec::from_iter(with_lost_changes.into_iter().map(|record| {
            let message = format!(
                "The cluster went back in time. {} reported {} that a backup holds changes that the cluster has lost. These changes may include keys. \
                 Keep that backup, and follow deploy/runbooks/lost-version.md.",
                short_identity(&record.caller),
                format_relative(now.min(record_time(record)), now)
            );
            Severity::Critical.finding(message, "claviger-backup list  # on the backup host; it names that backup")
        }));

        let is_recent = |record: &&v1::AuditPage| now.ms_since(record_time(record)) <= PROBLEM_AGE_MS_MAX;
        if let Some(record) = self.found_empty_destination.as_ref().filter(is_recent) {
            let message = format!(
                "{} reported {} that all its earlier backups are gone. Check that its disk is mounted. Ignore this if the destination is \
                 new.",
                short_identity(&record.caller),
                format_relative(now.min(record_time(record)), now)
            );
            findings.push(Severity::Warning.finding(message, "claviger-backup list  # on the backup host"));
        }
        findings
    }

    /// Returns the last snapshot request, if no confirmation followed it.
    pub fn unconfirmed(&self) -> Option<&v1::AuditPage> {
        self.requested.as_ref().filter(|request| Some(record_time(request)) > self.confirmed.as_ref().map(record_time))
    }

    pub fn has_backup_within(&self, age_ms: u64, now: UnixMs) -> bool {
        self.confirmed.as_ref().is_some_and(|record| now.ms_since(record_time(record)) <= age_ms)
    }
}

pub async fn check_backups(
    client: &Client,
    members: &[v1::NodeStatus],
    now: UnixMs,
    time_limit: Duration,
) -> Result<CheckResult, Failure> {
    // Search for `ConfirmSnapshot` only if the nodes support it: nodes of earlier releases refuse a search for an unknown operation.
    let operations = [Operation::SaveSnapshot]
        .into_iter()
        .chain(can_confirm_snapshots(members).then_some(Operation::ConfirmSnapshot));
    let mut search =
        v1::AuditSearch { operations: operations.map(|one| one.as_str().into()).collect(), ..Default::default() };

    let mut history = BackupHistory::default();
    let mut gap = None;
    let started = Instant::now();
    for period_ms in SEARCH_PERIODS_MS {
        search.until = search.since;
        search.since = Some(to_timestamp(UnixMs(now.0.saturating_sub(period_ms))));

        let left = time_limit.saturating_sub(started.elapsed());
        let Some(gaps) = scan(client, search.clone().into(), left, |record| history.add_record(&record)).await? else {
            search.until = None;
            for record in &fetch_newest(client, search.into(), NEWEST_RECORDS).await {
                history.add_record(record);
            }
            gap = Some("only part of the audit log could be read in time".into());
            break;
        };
        gap = gap.or(gaps.missing.into_iter().next());
        if history.confirmed.is_some() {
            break;
        }
    }

    let mut result = judge_backups(&history, gap, members, now);
    let Some(status) = client.backup_status().await? else { return Ok(result) };
    let gap = BackupGap::find_after_waiting(client, status.clone(), COPY_WAIT.min(time_limit / 2)).await?;
    // Do not report a missing backup twice.
    if gap != Some(BackupGap::NoBackup) || result.findings.is_empty() {
        result.findings.extend(gap.map(describe_gap));
    }
    result.findings.extend(history.list_reported_problems(now));

    if is_second_region_behind(client, status.material_revision).await? {
        result.findings.push(describe_late_region());
    }
    if !rotates_after_backup(&status) {
        let mut message =
            "Rotations do not wait for a backup, so a restore can lose data that was just re-encrypted.".to_owned();
        // The all-clear text says when the last backup was made, but it is shown only if there are no findings. The note below counts as
        // a finding and would hide the all-clear text, so copy that text into the note.
        if result.findings.is_empty() && result.unchecked.is_none() {
            message = format!("{} {message}", result.all_clear);
        }
        result.findings.push(Severity::Note.finding(message, "claviger key policy --rotate-after-backup"));
    }
    Ok(result)
}

pub(super) fn describe_gap(gap: BackupGap) -> CheckFinding {
    let save = "claviger operator snapshot save --out FILE  # then start or fix `claviger-backup run`";
    let message = match gap {
        BackupGap::NoBackup => {
            "Some key material may not be backed up: no backup has reported which revision it contains. \
             Upgrade claviger-backup if it is older than 0.5.0."
        }
        BackupGap::NewMaterial => {
            "The newest key material is in no backup. A restore would lose it, and all data that it has encrypted."
        }
        BackupGap::OldSlots => {
            "The slots have changed since the last backup. To open that backup, you may need an HSM that the cluster no longer needs."
        }
        BackupGap::OldShares(epoch) => {
            let message =
                format!("The current shares open no backup. Custodians must keep their shares of epoch {epoch}.");
            return Severity::Critical.finding(message, save);
        }
    };

    Severity::Warning.finding(message, save)
}

pub(super) fn describe_late_region() -> CheckFinding {
    let message = "No node of the second region is known to have the newest key material. A takeover could lose it.";
    Severity::Warning.finding(message, "claviger operator status")
}

/// Builds the result of the backup check from `history`. If some audit records were not read, `gap` gives the reason.
pub(super) fn judge_backups(
    history: &BackupHistory,
    gap: Option<String>,
    members: &[v1::NodeStatus],
    now: UnixMs,
) -> CheckResult {
    let ago = |record| format_relative(now.min(record_time(record)), now);
    let mut text = match &history.confirmed {
        Some(record) => {
            format!("A snapshot was stored and read back {} by {}.", ago(record), short_identity(&record.caller))
        }
        None => "The audit logs show no verified backup in the last 7 days.".to_owned(),
    };
    if let Some(record) = history.unconfirmed() {
        let why = why_snapshot_is_unconfirmed(members);
        text += &format!(" {} asked for a snapshot {}. {why}", short_identity(&record.caller), ago(record));
    }

    let has_recent_request =
        history.unconfirmed().is_some_and(|record| now.ms_since(record_time(record)) <= BACKUP_AGE_MS_MAX);
    match gap {
        _ if history.has_backup_within(BACKUP_AGE_MS_MAX, now) => CheckResult::new(Vec::new(), text),
        _ if has_recent_request && !can_confirm_snapshots(members) => CheckResult::unchecked(text),
        Some(gap) => CheckResult::unchecked(format!("No recent backup was found, but {gap}.")),
        None => {
            let fix = "claviger operator snapshot save --out FILE  # then start or fix claviger-backup";
            let stale = if history.confirmed.is_some() { "The last backup is too old. " } else { "" };
            let severity = Severity::critical_when(history.confirmed.is_none());
            CheckResult::new(vec![severity.finding(format!("{stale}{text}"), fix)], "")
        }
    }
}
