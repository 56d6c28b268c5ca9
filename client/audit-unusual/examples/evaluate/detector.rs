//! Our rules, and two simpler detectors for comparison.

use crate::usage::{REFUSALS, SCORED, SimulatedCaller, WEEK_HOURS};
use claviger_unusual::{Limits, Rule, Usage, UsageEvent};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
pub enum Detector {
    Ours(Limits),
    /// One hourly limit for all callers.
    Fixed {
        decryptions: u64,
        refusals: u64,
    },
    /// The limit is the mean plus three standard deviations of the same hour in the previous four weeks. It is never below the
    /// minimum in the given `Limits`.
    Deviations(Limits),
}

/// Maps (series, day) to the hour and the rule of the first alarm on that day. All series belong to one caller.
pub type Alarms = BTreeMap<(usize, usize), (usize, Rule)>;

impl Detector {
    pub fn first_alarm_of_each_day(self, caller: &SimulatedCaller) -> Alarms {
        if let Detector::Ours(limits) = self {
            return alarms_by_our_rules(&limits, caller);
        }

        let limit = |series: usize, hour: usize| match self {
            Detector::Ours(_) => unreachable!("Detector::Ours is handled above"),
            Detector::Fixed { decryptions, refusals } => {
                if series == REFUSALS {
                    refusals
                } else {
                    decryptions
                }
            }
            Detector::Deviations(limits) => {
                let weeks = [1, 2, 3, 4].map(|week| caller.series[series][hour - week * WEEK_HOURS] as f64);
                let mean = weeks.iter().sum::<f64>() / 4.0;
                let deviation = (weeks.iter().map(|count| (count - mean).powi(2)).sum::<f64>() / 3.0).sqrt();
                let minimum = if series == REFUSALS { limits.refusals_min } else { limits.decryptions_min };
                ((mean + 3.0 * deviation) as u64).max(minimum)
            }
        };

        let mut alarms = Alarms::new();
        for (series, counts) in caller.series.iter().enumerate() {
            let rule = if series == REFUSALS { Rule::ManyRefusals } else { Rule::ManyDecryptions };
            for hour in SCORED.filter(|hour| counts[*hour] > limit(series, *hour)) {
                alarms.entry((series, hour / 24)).or_insert((hour, rule));
            }
        }
        alarms
    }
}

fn alarms_by_our_rules(limits: &Limits, caller: &SimulatedCaller) -> Alarms {
    let mut usage = Usage::default();
    usage.record_event(0, UsageEvent::Other);
    for day in &caller.rights_changed {
        usage.record_event(*day as u32 * 24, UsageEvent::RightsChanged { identity: "" });
    }

    for (series, counts) in caller.series.iter().enumerate() {
        let key = &series.to_string();
        for (hour, count) in (0..).zip(counts).filter(|(_, count)| **count > 0) {
            match series {
                REFUSALS => usage.record_event(hour, UsageEvent::Refused { caller: "", calls: *count }),
                _ => usage.record_event(hour, UsageEvent::Used { caller: "", key, decryptions: *count }),
            }
        }
    }

    let mut alarms = Alarms::new();
    for finding in usage.find_unusual_use(limits, SCORED.start as u32) {
        let series = finding.key.and_then(|key| key.parse().ok()).unwrap_or(REFUSALS);
        let hour = finding.hour as usize;

        let (_, rule) = alarms.entry((series, hour / 24)).or_insert((hour, finding.rule));
        // Attribute the alarm to the first-use rule, because that rule raises an alarm regardless of the number of calls.
        if finding.rule == Rule::FirstUse {
            *rule = Rule::FirstUse;
        }
    }
    alarms
}
