//! Decides from the names alone which backups can be deleted.
//!
//! Ages are measured from the new backup, only days that have a backup are counted, and the newest seven backups are kept. So old
//! backups are not deleted before new ones replace them, even after a pause or with a clock that runs ahead.
//!
//! A recovery or old disks can roll a cluster back to an earlier state. Only the last backup before the rollback contains the lost
//! keys, so no rule deletes that backup.
//!
//! These rules ignore copies on change (unscheduled backups). Such a copy is deleted when a later backup replaces it.

use crate::name::BackupName;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

const DAY_SECONDS: u64 = 86_400;
/// This many of the newest backups are never deleted for their age.
const NEWEST_KEPT: usize = 7;
/// This many replaced copies are kept, because another program may still be reading them. A copy is kept only while it is younger than
/// [`SPARE_COPY_SECONDS`].
const SPARE_COPIES: usize = 2;
const SPARE_COPY_SECONDS: u64 = 600;

/// The rules that decide which scheduled backups are kept. If no rule is set, all backups are kept.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// Keep every backup that is no older than this.
    pub every: Option<Duration>,
    /// Keep the last backup of each day, for this many days. Days without a backup do not count.
    pub days: Option<u64>,
    /// How long to keep backups that need the old shares after the shares were replaced. The time counts from the first backup that needs
    /// the new shares. This rule overrides the others.
    pub old_shares: Option<Duration>,
}

impl Retention {
    /// Returns the scheduled backups in `all` that can be deleted now. The result never includes `new_backup` or a backup with a later
    /// time. The `unchecked` backups were not read back, so they count neither among the newest seven nor as the backup of their day.
    pub fn deletable_backups<'a>(
        &self,
        new_backup: &BackupName,
        all: &'a [BackupName],
        unchecked: &BTreeSet<BackupName>,
    ) -> Vec<&'a BackupName> {
        let checked: BTreeSet<&BackupName> =
            all.iter().filter(|name| *name < new_backup && !name.on_change && !unchecked.contains(name)).collect();
        let seventh = checked.into_iter().nth_back(NEWEST_KEPT - 2); // the new backup counts as one of the seven
        let mut expired = self.not_kept_by_rules(new_backup, all, unchecked);
        expired.retain(|name| {
            seventh.is_some_and(|seventh| *name < seventh)
                || self.is_past_old_shares_grace_period(name, new_backup, all)
        });
        expired
    }

    /// Returns the copies on change (unscheduled backups) that `new_backup` makes unnecessary, oldest first.
    pub fn replaced_copies<'a>(
        &self,
        new_backup: &BackupName,
        all: &'a [BackupName],
        unchecked: &BTreeSet<BackupName>,
    ) -> Vec<&'a BackupName> {
        let by_state = |name: &BackupName| (name.generation_and_revision(), name.seconds);
        let checked: Vec<_> = all.iter().filter(|name| !unchecked.contains(name)).cloned().collect();
        let mut lost = backups_around_rollbacks(new_backup, all);
        lost.extend(backups_around_rollbacks(new_backup, &checked));

        let mut copies: Vec<_> = all
            .iter()
            .filter(|name| name.on_change && by_state(name) < by_state(new_backup) && !lost.contains(name))
            .collect();
        copies.sort_unstable_by_key(|name| by_state(name));

        let spares = copies.split_off(copies.len().saturating_sub(SPARE_COPIES));
        copies.extend(spares.into_iter().filter(|name| {
            name.seconds.abs_diff(new_backup.seconds) > SPARE_COPY_SECONDS
                || self.is_past_old_shares_grace_period(name, new_backup, all)
        }));
        copies
    }

    pub fn has_rules(&self) -> bool {
        self.every.is_some() || self.days.is_some() || self.old_shares.is_some()
    }

    fn not_kept_by_rules<'a>(
        &self,
        new_backup: &BackupName,
        all: &'a [BackupName],
        unchecked: &BTreeSet<BackupName>,
    ) -> Vec<&'a BackupName> {
        let age = |name: &BackupName| new_backup.seconds - name.seconds;
        let last_of_days = self.last_backup_of_each_kept_day(new_backup, all, unchecked);
        let lost = backups_around_rollbacks(new_backup, all);
        let earlier =
            all.iter().filter(|name| name.seconds <= new_backup.seconds && *name != new_backup && !lost.contains(name));
        let is_expired = |name: &&BackupName| {
            let kept = self.every.is_some_and(|every| age(name) <= every.as_secs()) || last_of_days.contains(name);
            let has_age_rule = self.every.is_some() || self.days.is_some();
            (has_age_rule && !kept) || self.is_past_old_shares_grace_period(name, new_backup, all)
        };
        earlier.filter(|name| !name.on_change).filter(is_expired).collect()
    }

    /// Returns the last backup of each kept day. Days without a backup are not counted.
    fn last_backup_of_each_kept_day<'a>(
        &self,
        new_backup: &'a BackupName,
        all: &'a [BackupName],
        unchecked: &BTreeSet<BackupName>,
    ) -> BTreeSet<&'a BackupName> {
        let mut names: Vec<_> = all
            .iter()
            .filter(|name| !name.on_change && name.seconds <= new_backup.seconds)
            .chain([new_backup])
            .collect();
        names.sort_unstable_by_key(|name| Reverse((name.seconds / DAY_SECONDS, !unchecked.contains(*name), *name)));
        names.dedup_by_key(|name| name.seconds / DAY_SECONDS);
        names.into_iter().take(self.days.unwrap_or(0).try_into().unwrap_or(usize::MAX)).collect()
    }

    /// Returns true if `new_backup` needs newer shares than the backup `name`, and the grace period is over. The grace period starts with
    /// the first backup that needs newer shares.
    fn is_past_old_shares_grace_period(&self, name: &BackupName, new_backup: &BackupName, all: &[BackupName]) -> bool {
        let newer = |other: &&BackupName| other.share_epoch > name.share_epoch && other.seconds <= new_backup.seconds;
        let first = all.iter().filter(newer).map(|other| other.seconds).min();
        new_backup.share_epoch > name.share_epoch
            && first.zip(self.old_shares).is_some_and(|(first, week)| new_backup.seconds - first >= week.as_secs())
    }
}

/// Returns two backups for each rollback of the cluster: the last one before the rollback, and the first one after it. The second
/// backup is the evidence of the rollback.
fn backups_around_rollbacks<'a>(new_backup: &'a BackupName, all: &'a [BackupName]) -> BTreeSet<&'a BackupName> {
    let mut names: Vec<_> = all.iter().chain([new_backup]).collect();
    names.sort_unstable();
    let scheduled: Vec<_> = names.iter().copied().filter(|name| !name.on_change).collect();

    // Copies from two programs can be out of order, so a copy with a lower revision does not prove a rollback.
    names.dedup_by(|next, last| next.on_change && next.generation_and_revision() < last.generation_and_revision());

    let mut kept = BTreeSet::new();
    for pair in names.windows(2).chain(scheduled.windows(2)) {
        if pair[0].generation != pair[1].generation || pair[0].revision > pair[1].revision {
            kept.insert(pair[0]);
            kept.extend(Some(pair[1]).filter(|after| !after.on_change));
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600;
    const NOON: u64 = 20_000 * DAY_SECONDS + 12 * HOUR;

    fn hours(count: u64) -> Option<Duration> {
        Some(Duration::from_secs(count * HOUR))
    }

    /// A backup that was made this many hours before noon, for shares of this epoch.
    fn backup_hours_ago(hours: u64, share_epoch: u64) -> BackupName {
        let revision = 1_000_000 - hours;
        BackupName {
            seconds: NOON - hours * HOUR,
            cluster: "8d2c5f0a".into(),
            generation: 1,
            revision,
            share_epoch,
            on_change: false,
        }
    }

    /// Which of the backups made these hours before noon are deleted.
    fn ages_of_deletable_backups(rules: Retention, hours: &[u64], epoch: impl Fn(u64) -> u64) -> Vec<u64> {
        let all: Vec<_> = hours.iter().map(|hours| backup_hours_ago(*hours, epoch(*hours))).collect();
        let gone = rules.deletable_backups(&backup_hours_ago(0, epoch(0)), &all, &BTreeSet::new());
        gone.into_iter().map(|name| (NOON - name.seconds) / HOUR).collect()
    }

    #[test]
    fn each_rule_expires_the_expected_backups() {
        let all = [100, 90, 61, 60, 37, 36, 13, 12, 11, 2, 1, 0];
        let none = Retention::default();
        for (rules, expected) in [
            (none, &[][..]),
            (Retention { every: hours(48), ..none }, &[100, 90, 61, 60]),
            // Midnights are 12, 36, 60 and 84 hours before noon, so the last backups of these days were made 0, 13, 37,
            // 61 and 90 hours before.
            (Retention { days: Some(3), ..none }, &[100, 90, 61, 60]),
            (Retention { every: hours(2), days: Some(4), ..none }, &[100, 90, 60]),
            // The newest seven stay.
            (Retention { every: hours(1), ..none }, &[100, 90, 61, 60, 37]),
        ] {
            assert_eq!(ages_of_deletable_backups(rules, &all, |_| 1), expected, "{rules:?}");
        }
    }

    fn copy_seconds_ago(seconds: u64, revision: u64) -> BackupName {
        BackupName { seconds: NOON - seconds, revision, on_change: true, ..backup_hours_ago(0, 1) }
    }

    #[test]
    fn copies_count_neither_among_the_newest_seven_nor_as_daily_backups() {
        let rules = Retention { days: Some(2), ..Retention::default() };
        let scheduled = [30, 25, 12, 10, 8, 6, 4, 2].map(|hours| backup_hours_ago(hours, 1));
        let copies = [13, 7, 5, 3, 1].map(|hours| BackupName { on_change: true, ..backup_hours_ago(hours, 1) });

        let all = [&scheduled[..], &copies].concat();
        assert_eq!(rules.deletable_backups(&backup_hours_ago(0, 1), &all, &BTreeSet::new()), [&all[0]]);
    }

    #[test]
    fn copies_are_replaced_by_their_state_whatever_the_clocks_say() {
        let all = [(9, 60), (8, 20), (7, 10), (6, 40), (5, 30)].map(|(age, revision)| copy_seconds_ago(age, revision));
        let replaced = Retention::default().replaced_copies(&copy_seconds_ago(0, 50), &all, &BTreeSet::new());
        assert_eq!(replaced, [&all[2], &all[1]]);
    }

    #[test]
    fn last_copy_before_a_rollback_or_a_recovery_is_kept() {
        let at = |hours, generation, revision| BackupName { generation, ..copy_seconds_ago(hours * HOUR, revision) };
        let after_rollback = BackupName { on_change: false, ..at(7, 1, 20) };
        let all = [at(9, 1, 10), at(8, 1, 50), after_rollback, at(6, 1, 55), at(5, 1, 60), at(4, 2, 70)];

        let replaced = Retention::default().replaced_copies(&at(0, 2, 90), &all, &BTreeSet::new());
        assert_eq!(replaced, [&all[0], &all[3], &all[5]]);
    }

    #[test]
    fn unchecked_backup_does_not_count_as_daily_backup() {
        let all = [15, 14, 13, 6, 5, 4, 3, 2, 1].map(|hours| backup_hours_ago(hours, 1));
        let rules = Retention { days: Some(2), ..Retention::default() };
        assert_eq!(
            rules.deletable_backups(&backup_hours_ago(0, 1), &all, &[all[2].clone()].into()),
            [&all[0], &all[2]]
        );
    }

    #[test]
    fn backups_for_old_shares_expire_after_grace_period() {
        let rules = Retention { every: hours(1_000), days: None, old_shares: hours(24) };
        let new_since = |since: u64| move |hours: u64| if hours <= since { 2 } else { 1 };
        assert!(ages_of_deletable_backups(rules, &[40, 30, 20, 10, 0], new_since(20)).is_empty());
        assert_eq!(ages_of_deletable_backups(rules, &[40, 30, 24, 10, 0], new_since(24)), [40, 30]);
        let without = Retention { old_shares: None, ..rules };
        assert!(ages_of_deletable_backups(without, &[40, 30, 24, 10, 0], new_since(24)).is_empty());
        // After a restore, older shares are valid again. The backups for newer shares contain changes that the cluster
        // lost.
        assert!(
            ages_of_deletable_backups(rules, &[40, 30, 24, 10, 0], |hours| if hours > 20 { 2 } else { 1 }).is_empty()
        );
    }

    #[test]
    fn last_backup_before_a_rollback_is_kept() {
        let rules = Retention { every: hours(1), days: Some(1), old_shares: hours(24) };
        let at = |hours: u64, generation, revision| BackupName { generation, revision, ..backup_hours_ago(hours, 1) };
        let new_backup = BackupName { share_epoch: 2, ..at(0, 2, 90) };
        // Old disks came back 60 hours ago. 40 hours ago custodians let an old survivor recover the cluster.
        let all = [
            at(80, 1, 10),
            at(70, 1, 50),
            at(60, 1, 20),
            at(50, 1, 60),
            at(40, 2, 55),
            at(30, 2, 70),
            new_backup.clone(),
        ];
        let gone = rules.not_kept_by_rules(&new_backup, &all, &BTreeSet::new());
        assert_eq!(gone, [&all[0], &all[5]]);
    }

    #[test]
    fn neither_a_pause_nor_a_wrong_clock_empties_the_destination() {
        let rules = Retention { every: hours(48), days: Some(35), old_shares: hours(168) };
        let year = 365 * 24;
        let daily: Vec<u64> = (0..30).map(|day| year + day * 24).collect();
        assert!(ages_of_deletable_backups(rules, &daily, |_| 1).is_empty());
        let hourly: Vec<u64> = (72..80).collect();
        let after_a_pause =
            ages_of_deletable_backups(Retention { every: hours(48), ..Retention::default() }, &hourly, |_| 1);
        assert_eq!(after_a_pause, [78, 79]);
        let ahead = BackupName { seconds: NOON + 365 * DAY_SECONDS, ..backup_hours_ago(0, 1) };
        let rules = Retention { every: hours(1), ..Retention::default() };
        assert!(
            rules
                .deletable_backups(&backup_hours_ago(0, 1), &[ahead, backup_hours_ago(0, 1)], &BTreeSet::new())
                .is_empty(),
            "one from the future stays"
        );
    }
}
