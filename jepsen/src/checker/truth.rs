//! The checker `truth`: health, status and the metric agree with whether an encryption works, within five seconds.

use super::spans::{Span, cluster_spans, node_spans};
use super::{CheckerVerdict, group_by};
use crate::history::{History, Observation, SECOND, Signal, format_duration};
use crate::run_folder::{FaultClass, Nanos, NodeId};
use std::ops::Range;

/// How long a signal may take to follow a change.
pub const SIGNAL_DELAY_MAX: Nanos = 5 * SECOND;

/// Each run has these. The other two are absent while nodes are sealed or cannot reach each other.
const REQUIRED_SIGNALS: [Signal; 5] =
    [Signal::GrpcHealth, Signal::TransitHealth, Signal::KmipHandshake, Signal::Metric, Signal::NodeStatus];

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    let nodes = node_spans(history);
    let cluster = cluster_spans(&nodes);
    let (mut compared, mut compared_in_failure, mut confirmed_signals) = (0, 0, Vec::new());
    let observations =
        history.observations.iter().filter(|seen| seen.signal != Signal::Alerts && !follows_skipped_day(history, seen));
    for ((signal, node), observations) in group_by(observations.clone(), |seen| (seen.signal, seen.node)) {
        let spans = node.map_or(Some(&cluster), |node| nodes.get(&node));
        // A spare node that never ran would only inflate the numbers.
        let has_worked = spans.into_iter().flatten().any(|span| span.works);
        for span in spans.into_iter().flatten() {
            let due = observations
                .iter()
                .filter(|seen| seen.serving.is_some() && span.covers_after_delay(seen, SIGNAL_DELAY_MAX))
                .filter(|seen| span.works || !is_on_slow_disks(history, seen))
                .filter(|seen| !span.works || !may_lack_new_root_key(history, seen))
                .filter(|seen| !span.works || !is_during_drain(history, seen));
            let count = if has_worked { due.clone().count() } else { 0 };
            compared += count;
            compared_in_failure += if span.works { 0 } else { count };
            confirmed_signals.extend((count > 0).then_some(signal));
            let wrong: Vec<&Observation> = due.filter(|seen| seen.serving != Some(span.works)).copied().collect();
            if let (Some(first), Some(last)) = (wrong.first(), wrong.last()) {
                verdict.add_violation(describe_disagreement(history, node, span, first, last));
            }
        }
    }
    for (signal, silent) in group_by(observations.filter(|seen| seen.serving.is_none()), |seen| seen.signal) {
        verdict.add_violation(format!("{} was missing in {} answers.", signal.description(), silent.len()));
    }
    for signal in REQUIRED_SIGNALS.into_iter().filter(|signal| !confirmed_signals.contains(signal)) {
        verdict.add_unknown(format!("No observation of {} could be compared.", signal.description()));
    }
    verdict.summary =
        format!("{compared} observations compared, {compared_in_failure} of them while encryptions failed");
    verdict
}

/// For the nodes, nothing has worked for a day at that moment, although no probe has failed.
fn follows_skipped_day(history: &History, seen: &Observation) -> bool {
    let mut days = history.faults.iter().filter(|fault| fault.class == FaultClass::DayPasses);
    days.any(|day| day.began <= seen.ended && seen.began <= day.healed + SIGNAL_DELAY_MAX)
}

/// A probe gives up after two seconds. On slow disks, that does not show that the encryption would have failed.
fn is_on_slow_disks(history: &History, seen: &Observation) -> bool {
    let mut faults = history.faults.iter().filter(|fault| fault.class.slows_disks());
    faults.any(|fault| fault.began <= seen.ended && seen.began <= fault.healed)
}

/// A draining node fails its health checks on purpose, and answers calls until load balancers have dropped it.
fn is_during_drain(history: &History, seen: &Observation) -> bool {
    let mut drains = history.faults.iter().flat_map(|fault| &fault.drains);
    drains.any(|drain| seen.node == Some(drain.node) && drain.time.start <= seen.ended && seen.began <= drain.time.end)
}

/// A node with a broken link can miss a new root key. It then seals itself until a peer opens it, which may fit between two probes.
fn may_lack_new_root_key(history: &History, seen: &Observation) -> bool {
    let removals = history.faults.iter().filter(|fault| !fault.retired.is_empty());
    let rotations = history.irreversible.root_rotation_times.iter().cloned();
    let meets_broken_link = |change: &Range<Nanos>| {
        let mut faults = history.faults.iter().filter(|fault| fault.class.breaks_links_between_nodes());
        faults.any(|fault| fault.began <= change.end && change.start <= fault.healed)
    };

    let mut changes = rotations.chain(removals.map(|removal| removal.began..removal.healed));
    changes.any(|change| {
        change.start <= seen.ended && seen.began <= change.end + SIGNAL_DELAY_MAX && meets_broken_link(&change)
    })
}

fn describe_disagreement(
    history: &History,
    node: Option<NodeId>,
    span: &Span,
    first: &Observation,
    last: &Observation,
) -> String {
    let (fact, claim) = if span.works { ("worked", "not serving") } else { ("failed", "serving") };
    let place = match node {
        Some(node) => format!("node {node}"),
        None if span.works => "one node or more".into(),
        None => "every node".into(),
    };
    let detail = if first.detail.is_empty() { String::new() } else { format!(" ({})", first.detail) };
    format!(
        "Encryptions {fact} at {place} from {} to {}, but {} said \"{claim}\"{detail} at {}, and last {} after the change.{}",
        history.format_time(span.from),
        history.format_time(span.to),
        first.signal.description(),
        history.describe_time(first.began),
        format_duration(last.began - span.from),
        history.describe_cpu_pressure(&(span.from..last.ended)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{Validity, fixtures::*};
    use crate::history::MILLISECOND;
    use crate::run_folder::{Drain, Fault};

    /// Node 1 fails from 20 s to 40 s, and node 2 from 30 s to 50 s. The signals follow at once, except `signal`, which
    /// says "not serving" during `says_no_ms`.
    fn history_with_signal_down(signal: Signal, says_no_ms: Range<u64>) -> History {
        let mut history = single_node_history(
            probe_calls(1, 20_000..40_000).chain(probe_calls(2, 30_000..50_000)),
            Default::default(),
        );
        for time in (0..60_000).step_by(1_000) {
            for other in REQUIRED_SIGNALS.into_iter().chain([Signal::ExitStatus]) {
                let (node, outage) =
                    if other == Signal::ExitStatus { (None, 30_000..40_000) } else { (Some(1), 20_000..40_000) };
                let serving = Some(!if other == signal { &says_no_ms } else { &outage }.contains(&time));
                let (began, ended) = (time * MILLISECOND, (time + 5) * MILLISECOND);
                history.observations.push(Observation {
                    signal: other,
                    node,
                    began,
                    ended,
                    serving,
                    ..Default::default()
                });
            }
        }
        history
    }

    fn verdict_with_signal_down(signal: Signal, says_no_ms: Range<u64>) -> CheckerVerdict {
        check(&history_with_signal_down(signal, says_no_ms))
    }

    #[test]
    fn node_may_stop_between_two_probes_only_if_it_can_have_missed_a_root_key() {
        let verdict = |rotation_s: Range<u64>, class| {
            let mut history = history_with_signal_down(Signal::TransitHealth, 20_000..40_000);
            let at_ten = |seen: &&mut Observation| seen.signal == Signal::TransitHealth && seen.began == 10 * SECOND;
            history.observations.iter_mut().find(at_ten).unwrap().serving = Some(false);
            history.irreversible.root_rotation_times.push(rotation_s.start * SECOND..rotation_s.end * SECOND);
            history.faults.push(fault_of_node_1(class, 1_000..7_000));
            check(&history)
        };

        assert_valid(&verdict(6..9, FaultClass::MinorityCutOff));
        assert_violation(&verdict(6..9, FaultClass::WrongClock), "worked at node 1");
        assert_violation(&verdict(8..9, FaultClass::MinorityCutOff), "worked at node 1");
        assert_violation(&verdict(2..4, FaultClass::MinorityCutOff), "worked at node 1");
    }

    #[test]
    fn node_may_answer_while_unhealthy_only_during_its_own_drain() {
        let verdict = |node, drain_s: Range<u64>, says_no_ms| {
            let mut history = history_with_signal_down(Signal::GrpcHealth, says_no_ms);
            let drains = vec![Drain { node, time: drain_s.start * SECOND..drain_s.end * SECOND }];
            history.faults.push(Fault { drains, ..fault_of_node_1(FaultClass::PlannedChange, 0..60_000) });
            check(&history)
        };

        assert_valid(&verdict(1, 15..20, 15_000..40_000));
        assert_violation(&verdict(2, 15..20, 15_000..40_000), "worked at node 1");
        assert_violation(&verdict(1, 15..20, 14_000..40_000), "worked at node 1");
        assert_violation(&verdict(1, 15..20, 15_000..47_000), "worked at node 1");
        assert_violation(&verdict(1, 15..40, 0..0), "failed at node 1");
    }

    #[test]
    fn signal_may_follow_within_five_seconds() {
        assert_valid(&verdict_with_signal_down(Signal::GrpcHealth, 25_000..45_000));
    }

    #[test]
    fn late_signal_is_invalid_in_both_directions() {
        assert_violation(
            &verdict_with_signal_down(Signal::GrpcHealth, 26_000..40_000),
            "failed at node 1 from 20.00 s",
        );
        assert_violation(
            &verdict_with_signal_down(Signal::Metric, 20_000..47_000),
            "claviger_serving said \"not serving\"",
        );
    }

    #[test]
    fn exit_status_is_compared_with_the_whole_cluster() {
        assert_violation(&verdict_with_signal_down(Signal::ExitStatus, 0..0), "failed at every node from 30.00 s");
        assert_violation(&verdict_with_signal_down(Signal::ExitStatus, 20_000..40_000), "worked at one node or more");
    }

    #[test]
    fn missing_metric_is_invalid_and_no_observation_is_unknown() {
        let mut history = single_node_history(probe_calls(1, 0..0), Default::default());
        assert_eq!(check(&history).validity, Validity::Unknown);
        history.observations.push(Observation { signal: Signal::Metric, node: Some(1), ..Default::default() });
        assert_violation(&check(&history), "claviger_serving was missing");
    }
}
