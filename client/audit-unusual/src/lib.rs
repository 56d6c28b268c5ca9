//! claviger-unusual: the rules of `claviger audit unusual`, as functions of hourly call counts. `docs/unusual-use.md` explains the rules,
//! and `examples/evaluate` measures them.
//!
//! Must not contain: files, clocks, or the format of audit records.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// `Hour` and `Day` count the hours and the days since 1970, in UTC.
pub type Hour = u32;
pub type Day = u32;

/// A day is compared with this many whole days before it. The day's own hours are excluded, because a thief could otherwise raise the
/// limit hour by hour.
pub const HISTORY_DAYS: u32 = 28;
/// The length of the learning period. The rules report nothing in the first days of a log, or in the first days of a new right or key.
pub const LEARNING_DAYS: u32 = 7;

/// An hour is unusual if it has more than `factor` times the calls of the busiest earlier hour, and more than a minimum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub factor: u64,
    pub decryptions_min: u64,
    pub refusals_min: u64,
    pub signatures_min: u64,
}

/// These limits were chosen on the development seeds (`make unusual-table TUNE=1`). A factor of 2 raises four times as many false
/// alarms for decryptions. A factor of 4 misses every theft that has five times the usual volume. A minimum of 1,000 misses 5 % of
/// the thefts that have twenty times the usual volume. The minimum for signatures was not measured: it is low because a release key
/// signs only a few files at a time.
pub const LIMITS: Limits = Limits { factor: 3, decryptions_min: 300, refusals_min: 50, signatures_min: 10 };

/// What an audit record means to the rules.
#[derive(Clone, Copy, Debug)]
pub enum UsageEvent<'a> {
    /// A use of a key. `decryptions` is 0 for other uses.
    Used {
        caller: &'a str,
        key: &'a str,
        decryptions: u64,
    },
    Signed {
        caller: &'a str,
        key: &'a str,
        signatures: u64,
    },
    Refused {
        caller: &'a str,
        calls: u64,
    },
    RightsChanged {
        identity: &'a str,
    },
    KeyCreated {
        key: &'a str,
    },
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rule {
    /// A caller decrypts with one key more often than ever before.
    ManyDecryptions,
    /// A caller has more refused calls than ever before.
    ManyRefusals,
    /// A caller decrypts with a key that it has not used.
    FirstUse,
    /// A caller signs with one key more often than ever before.
    ManySignatures,
    /// A caller signs with a key that it has not signed with.
    FirstSignature,
}

/// One case of unusual use. For each caller and key, a rule produces at most one finding per day.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The day's first hour in which the rule applies.
    pub hour: Hour,
    pub rule: Rule,
    pub caller: String,
    /// The key that was used. None if the finding is about refused calls.
    pub key: Option<String>,
    /// `count` is the number of calls in `hour`. `most_before` is the number of calls in the busiest hour of the preceding days.
    pub count: u64,
    pub most_before: u64,
}

/// Counts of calls. Events may be added in any order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The hour of the oldest event.
    began: Option<Hour>,
    /// The hour from which signatures were counted. It is later than `began` if the first counts were saved by release 0.4.0, which did
    /// not count signatures.
    #[serde(default)]
    signatures_began: Option<Hour>,
    callers: BTreeMap<String, CallerUsage>,
    keys_created: BTreeMap<String, Day>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct CallerUsage {
    rights_changed: BTreeSet<Day>,
    refusals: HourlyCounts,
    /// Decryptions by key. An hour in which the key had only other uses has a count of 0.
    keys: BTreeMap<String, HourlyCounts>,
    /// Signature counts, by key name.
    #[serde(default)]
    signatures: BTreeMap<String, HourlyCounts>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct HourlyCounts(BTreeMap<Hour, u64>);

/// The first-use rule and the volume rule for one way of using a key (decrypting or signing).
struct KeyUseRules {
    first: Rule,
    many: Rule,
    count_min: u64,
    /// The first hour in which the two rules apply.
    from: Hour,
}

impl Usage {
    pub fn record_event(&mut self, hour: Hour, event: UsageEvent<'_>) {
        self.began = Some(self.began.map_or(hour, |began| began.min(hour)));
        self.signatures_began = Some(self.signatures_began.map_or(hour, |began| began.min(hour)));

        match event {
            UsageEvent::Used { caller, key, decryptions } => {
                entry_or_default(&mut entry_or_default(&mut self.callers, caller).keys, key).add(hour, decryptions)
            }
            UsageEvent::Signed { caller, key, signatures } => {
                entry_or_default(&mut entry_or_default(&mut self.callers, caller).signatures, key).add(hour, signatures)
            }
            UsageEvent::Refused { caller, calls } => {
                entry_or_default(&mut self.callers, caller).refusals.add(hour, calls)
            }
            UsageEvent::RightsChanged { identity } => {
                entry_or_default(&mut self.callers, identity).rights_changed.insert(hour / 24);
            }
            UsageEvent::KeyCreated { key } => {
                self.keys_created.insert(key.to_owned(), hour / 24);
            }
            UsageEvent::Other => {}
        }
    }

    /// Returns the first hour for which the rules can report a finding, or None if no event was recorded.
    pub fn end_of_learning_period(&self) -> Option<Hour> {
        self.began.map(|began| began + LEARNING_DAYS * 24)
    }

    /// Returns all findings from the hour `from` on, oldest first.
    pub fn find_unusual_use(&self, limits: &Limits, from: Hour) -> Vec<Finding> {
        let from = from.max(self.end_of_learning_period().unwrap_or_default());
        let decryption =
            KeyUseRules { first: Rule::FirstUse, many: Rule::ManyDecryptions, count_min: limits.decryptions_min, from };
        let signing = KeyUseRules {
            first: Rule::FirstSignature,
            many: Rule::ManySignatures,
            count_min: limits.signatures_min,
            from: from.max(self.signatures_began.unwrap_or_default() + LEARNING_DAYS * 24),
        };

        let mut all = Vec::new();
        for (caller, usage) in &self.callers {
            let mut note = |rule, key: Option<&String>, first: Option<(Hour, u64)>, most_before| {
                all.extend(first.map(|(hour, count)| Finding {
                    hour,
                    rule,
                    caller: caller.clone(),
                    key: key.cloned(),
                    count,
                    most_before,
                }));
            };

            for (day, most) in usage.refusals.days_with_history_peak(from) {
                let most = most.unwrap_or_default();
                let limit = most.saturating_mul(limits.factor).max(limits.refusals_min);
                note(Rule::ManyRefusals, None, usage.refusals.first_hour_above(limit, day, from), most);
            }

            let decrypted = usage.keys.iter().map(|(key, counts)| (&decryption, key, counts));
            let signed = usage.signatures.iter().map(|(key, counts)| (&signing, key, counts));
            for (rules, key, counts) in decrypted.chain(signed) {
                for (day, most) in counts.days_with_history_peak(rules.from) {
                    if self.is_use_excused_by_new_key_or_right(caller, key, counts, day) {
                        continue;
                    }
                    if most.is_none() {
                        note(rules.first, Some(key), counts.first_hour_above(0, day, rules.from), 0);
                    }

                    let most = most.unwrap_or_default();
                    let limit = most.saturating_mul(limits.factor).max(rules.count_min);
                    note(rules.many, Some(key), counts.first_hour_above(limit, day, rules.from), most);
                }
            }
        }
        all.sort();
        all
    }

    /// Returns true if the caller did not use the key before, and either the key or a right is new. The right may be granted to the
    /// caller or to a pattern that covers the caller. A change of rights does not excuse keys that the caller has used for a long time.
    fn is_use_excused_by_new_key_or_right(&self, caller: &str, key: &str, counts: &HourlyCounts, day: Day) -> bool {
        let week = day.saturating_sub(LEARNING_DAYS)..=day;

        let patterns =
            caller.match_indices('/').filter_map(|(at, _)| self.callers.get(&format!("{}/*", &caller[..at])));
        let changed = patterns
            .chain(self.callers.get(caller))
            .any(|grantee| grantee.rights_changed.range(week.clone()).next().is_some())
            || self.keys_created.get(key).is_some_and(|created| week.contains(created));

        changed && counts.0.range(day.saturating_sub(HISTORY_DAYS) * 24..week.start() * 24).next().is_none()
    }

    /// Drops the data that is not needed for findings from `day` on. It keeps only the busiest hour of each earlier day, and drops the
    /// days that are older than the history of `day`.
    pub fn drop_counts_not_needed_from_day(&mut self, day: Day) {
        let oldest = day.saturating_sub(HISTORY_DAYS);
        self.keys_created.retain(|_, created| *created >= oldest);

        self.callers.retain(|_, caller| {
            caller.rights_changed.retain(|changed| *changed >= oldest);
            caller.keys.retain(|_, counts| counts.keep_only_peaks_of_earlier_days(oldest, day));
            caller.signatures.retain(|_, counts| counts.keep_only_peaks_of_earlier_days(oldest, day));
            caller.refusals.keep_only_peaks_of_earlier_days(oldest, day)
                || !caller.signatures.is_empty()
                || !caller.keys.is_empty()
                || !caller.rights_changed.is_empty()
        });
    }
}

/// Returns the entry for `name`. Allocates a copy of the name only if the entry does not exist yet.
fn entry_or_default<'a, T: Default>(map: &'a mut BTreeMap<String, T>, name: &str) -> &'a mut T {
    if !map.contains_key(name) {
        map.insert(name.to_owned(), T::default());
    }
    map.get_mut(name).expect("it was just inserted")
}

impl HourlyCounts {
    fn add(&mut self, hour: Hour, calls: u64) {
        let count = self.0.entry(hour).or_default();
        *count = count.saturating_add(calls);
    }

    /// Returns the busiest hour of each day and its count, starting with the day `from`.
    fn daily_peaks(&self, from: Day) -> BTreeMap<Day, (u64, Hour)> {
        let mut peaks = BTreeMap::new();
        for (hour, count) in self.0.range(from * 24..) {
            let peak = peaks.entry(hour / 24).or_insert((*count, *hour));
            *peak = (*peak).max((*count, *hour));
        }
        peaks
    }

    /// Returns each day that has calls, starting with the day that contains the hour `from`. Each day is paired with the highest hourly
    /// count in the preceding `HISTORY_DAYS` days, or with None if those days have no calls.
    fn days_with_history_peak(&self, from: Hour) -> Vec<(Day, Option<u64>)> {
        let peaks = self.daily_peaks((from / 24).saturating_sub(HISTORY_DAYS));
        let most = |day: Day| peaks.range(day.saturating_sub(HISTORY_DAYS)..day).map(|(_, (count, _))| *count).max();
        peaks.range(from / 24..).map(|(day, _)| (*day, most(*day))).collect()
    }

    fn first_hour_above(&self, limit: u64, day: Day, from: Hour) -> Option<(Hour, u64)> {
        let mut hours = self.0.range(from.max(day * 24)..(day + 1) * 24);
        hours.find(|(_, count)| **count > limit).map(|(hour, count)| (*hour, *count))
    }

    /// Returns false if no counts are left.
    fn keep_only_peaks_of_earlier_days(&mut self, oldest: Day, whole_from: Day) -> bool {
        let peaks = self.daily_peaks(oldest);
        self.0
            .retain(|hour, _| hour / 24 >= whole_from || peaks.get(&(hour / 24)).is_some_and(|(_, peak)| peak == hour));
        !self.0.is_empty()
    }
}

#[cfg(test)]
mod tests;
