//! The checker `alerts`, the second half of `truth`: a critical alert fires exactly when the cluster cannot answer.

use super::CheckerVerdict;
use super::spans::{cluster_spans, node_spans};
use super::truth::SIGNAL_DELAY_MAX;
use crate::history::{History, Observation, SECOND, Signal, format_duration};
use crate::run_folder::Nanos;

/// The interval of scrapes and of rule evaluations, as `python/observers.py` sets it.
const PROMETHEUS_INTERVAL: Nanos = 5 * SECOND;
/// Longest delay of an alert beyond its `for`: the metric changes, a scrape reads it, the rules are evaluated, and one
/// more evaluation ends the `for`.
const ALERT_DELAY_MAX: Nanos = SIGNAL_DELAY_MAX + 3 * PROMETHEUS_INTERVAL;

/// Critical alerts with a condition of their own. They may fire while the cluster answers, and announce no outage.
const OTHER_ALERTS: [&str; 6] = [
    "ClavigerBackupWentBack",
    "ClavigerBroken",
    "ClavigerCertificateExpiresSoon",
    "ClavigerDiskFull",
    "ClavigerDiverged",
    "ClavigerKeysUnreadable",
];

/// The firing alerts that say that the cluster cannot answer.
pub fn outage_alerts(observation: &Observation) -> Vec<&str> {
    observation.alerts.iter().map(String::as_str).filter(|name| !OTHER_ALERTS.contains(name)).collect()
}

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    let observations: Vec<_> = history.observations.iter().filter(|seen| seen.signal == Signal::Alerts).collect();
    let rules = history.alert_rules.iter().filter(|(name, _)| !OTHER_ALERTS.contains(&name.as_str()));
    let shortest_for = rules.map(|(_, seconds)| (seconds * SECOND as f64) as Nanos).min().unwrap_or(0);
    let Some(first_scrape) = observations.first().map(|seen| seen.began) else {
        verdict.add_unknown("Prometheus never scraped a node. See clients.log.".into());
        return verdict;
    };
    let (mut compared, mut long_outages) = (0, 0);
    for mut span in cluster_spans(&node_spans(history)) {
        if !span.works {
            span.from = span.from.max(first_scrape);
        }
        let delay = ALERT_DELAY_MAX + if span.works { 0 } else { shortest_for };
        let due: Vec<_> = observations.iter().filter(|seen| span.covers_after_delay(seen, delay)).collect();
        compared += due.len();
        long_outages += usize::from(!span.works && !due.is_empty());
        let Some(wrong) = due.iter().find(|seen| outage_alerts(seen).is_empty() != span.works) else { continue };
        let (since, time) = (history.format_time(span.from), history.describe_time(wrong.began));
        verdict.add_violation(if span.works {
            format!(
                "The cluster has answered since {since}, but {} fired at {time}.",
                outage_alerts(wrong).join(" and ")
            )
        } else {
            let bound = format_duration(delay);
            format!("No node has answered since {since}, but no critical alert fired at {time}. The bound is {bound}.")
        });
    }
    verdict.summary = format!("{compared} observations compared; {long_outages} outages were long enough for an alert");
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::fixtures::*;
    use crate::history::MILLISECOND;
    use std::ops::Range;

    /// The only node fails from 10 s to 80 s.
    fn check_with_firing_alert(alert: &str, firing_ms: Range<u64>) -> CheckerVerdict {
        let mut history = single_node_history(probe_calls(1, 10_000..80_000), Default::default());
        history.alert_rules = [("ClavigerClusterDown".into(), 30.0), ("ClavigerDiskFull".into(), 0.0)].into();
        for time in (0..120_000).step_by(2_000) {
            let alerts = firing_ms.contains(&time).then(|| alert.to_owned()).into_iter().collect();
            let (began, ended) = (time * MILLISECOND, (time + 5) * MILLISECOND);
            history.observations.push(Observation {
                signal: Signal::Alerts,
                began,
                ended,
                alerts,
                ..Default::default()
            });
        }
        check(&history)
    }

    #[test]
    fn alert_may_be_late_by_its_for_duration_and_the_intervals() {
        assert_valid(&check_with_firing_alert("ClavigerClusterDown", 60_000..100_000));
    }

    #[test]
    fn late_alert_is_invalid() {
        assert_violation(
            &check_with_firing_alert("ClavigerClusterDown", 62_000..90_000),
            "no critical alert fired at 60.00 s",
        );
    }

    #[test]
    fn alert_on_a_working_cluster_is_invalid() {
        assert_violation(
            &check_with_firing_alert("ClavigerClusterDown", 50_000..110_000),
            "but ClavigerClusterDown fired",
        );
    }

    #[test]
    fn full_disk_is_no_false_alarm_and_announces_no_outage() {
        let verdict = check_with_firing_alert("ClavigerDiskFull", 0..120_000);
        assert_violation(&verdict, "no critical alert");
        assert_eq!(verdict.violations.len(), 1);
    }
}
