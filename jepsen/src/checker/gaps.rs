//! The checker `gaps`: how long each client was without answers, during and after each fault, against a bound.

use super::{CheckerVerdict, group_by};
use crate::history::{Call, ClientKind, History, MILLISECOND, Outcome, SECOND, format_duration, kebab_case};
use crate::run_folder::{Fault, FaultClass, Nanos, NodeId, Region};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;

/// How long after a fault the bound of [`Situation::AfterRecovery`] applies.
const AFTER_RECOVERY: Nanos = 10 * SECOND;
/// A client's usual latency is measured for this long before and after a planned switch.
const BASELINE: Nanos = 5 * SECOND;
/// The bound for a silent region assumes that a client lists this many near addresses.
const USUAL_NEAR_ADDRESSES: usize = 3;
/// The library needs this long for each further near address, before it calls a far node.
const MS_PER_NEAR_ADDRESS: u64 = 100;

/// What a period of the run means for one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Situation {
    Calm,
    /// One node is cut off, paused, killed, or cannot be called.
    NodeLost,
    /// As `NodeLost`, with several nodes. A majority is left.
    SeveralNodesLost,
    /// Only the far region can answer.
    NearRegionSilent,
    PlannedSwitch,
    PlannedChange,
    WrongClock,
    /// All timers expire at once. Calls time out, all connections close, and all scheduled work becomes due.
    TimeSkipped,
    DiskHangs,
    SlowDisks,
    SlowElection,
    LittleSpace,
    DegradedLinks,
    /// Every member is open again and has caught up.
    AfterRecovery,
    /// The client reaches no majority, or two faults overlap.
    NoAnswerExpected,
}

impl Situation {
    /// With default settings.
    fn bound_ms(self, client: ClientKind) -> Option<u64> {
        let (library, command, others) = match self {
            Situation::Calm => (1_000, 2_000, 1_000),
            Situation::PlannedSwitch => (500, 500, 500),
            Situation::NodeLost
            | Situation::NearRegionSilent
            | Situation::PlannedChange
            | Situation::WrongClock
            | Situation::LittleSpace
            | Situation::AfterRecovery => (2_000, 2_000, 6_000),
            Situation::SeveralNodesLost => (4_000, 4_000, 12_000),
            // `docs/health.md` gives a leader five seconds to hand over. Then the bounds of a lost node apply.
            Situation::DiskHangs => (7_000, 7_000, 11_000),
            // A change needs up to ten syncs, so one call may time out after 10 s. The next call must succeed.
            Situation::SlowDisks if client == ClientKind::LibraryWrite => (20_000, 20_000, 20_000),
            // A commit waits only for a majority, so the other followers can lag by several syncs. The library then calls a second
            // node. Other clients wait for their timeout, as they do for a lost node.
            Situation::SlowDisks => (6_000, 6_000, 12_000),
            // The election comes first. Then a change has the same time as on slow disks.
            Situation::SlowElection if client == ClientKind::LibraryWrite => (30_000, 30_000, 30_000),
            // An election takes about ten syncs, one after another.
            Situation::SlowElection => (20_000, 20_000, 20_000),
            // The library's deadline.
            Situation::DegradedLinks | Situation::TimeSkipped => (10_000, 10_000, 10_000),
            Situation::NoAnswerExpected => return None,
        };
        Some(match client {
            ClientKind::LibraryEncrypt | ClientKind::LibraryWrite => library,
            ClientKind::Command => command,
            _ => others,
        })
    }
}

/// The longest gap of one kind of client in one situation.
#[derive(Debug, Serialize)]
pub struct WorstGap {
    pub situation: Situation,
    pub client: ClientKind,
    pub gap_ms: u64,
    pub bound_ms: Option<u64>,
    /// Its beginning, and the fault.
    pub at: String,
    /// Near 100, the machine was overloaded, and the gap says little about Claviger.
    pub cpu_pressure_percent: Option<u64>,
}

struct Period {
    time: Range<Nanos>,
    situation: Situation,
}

pub fn check(history: &History) -> (CheckerVerdict, Vec<WorstGap>) {
    use ClientKind::*;
    let mut verdict = CheckerVerdict::default();
    let mut worst: BTreeMap<(Situation, ClientKind), WorstGap> = BTreeMap::new();
    let is_measured = |call: &&Call| !matches!(call.client, Probe | Register | Once | Revocation | Durable);
    let clients = group_by(history.calls.iter().filter(is_measured), |call| (call.client, call.host.as_str()));
    let mut measured = 0;
    for (&(client, host), calls) in &clients {
        for Period { time, situation } in split_run_into_periods(history, client, host) {
            let waits = find_waits(calls, time.start, situation == Situation::AfterRecovery);
            let clipped = waits.iter().map(|wait| wait.start.max(time.start)..wait.end.min(time.end));
            let Some(longest) = clipped.filter(|wait| !wait.is_empty()).max_by_key(|wait| wait.end - wait.start) else {
                continue;
            };
            let baseline = if situation == Situation::PlannedSwitch { usual_latency(history, calls, &time) } else { 0 };
            let gap = (longest.end - longest.start).saturating_sub(baseline);
            let gap_ms = gap / MILLISECOND;
            let dial_ms = if situation == Situation::NearRegionSilent { extra_dial_ms(history, host) } else { 0 };
            let bound_ms = situation.bound_ms(client).map(|bound_ms| bound_ms + dial_ms);

            let at = history.describe_time(longest.start);
            let cpu_pressure_percent = history.cpu_pressure_percent(&longest);
            measured += usize::from(bound_ms.is_some());
            if let Some(bound_ms) = bound_ms.filter(|bound_ms| gap_ms > *bound_ms) {
                let failure = calls.iter().rfind(|call| call.outcome != Outcome::Ok && longest.contains(&call.began));
                verdict.add_violation(format!(
                    "{} on {host} had no answer for {} from {at}. The bound for {} is {}.{}{}",
                    kebab_case(client),
                    format_duration(gap),
                    kebab_case(situation),
                    format_duration(bound_ms * MILLISECOND),
                    history.describe_cpu_pressure(&longest),
                    failure.map(|call| format!(" Its last error: {}", call.reason)).unwrap_or_default(),
                ));
            }
            if worst.get(&(situation, client)).is_none_or(|other| other.gap_ms < gap_ms) {
                worst.insert(
                    (situation, client),
                    WorstGap { situation, client, gap_ms, bound_ms, at, cpu_pressure_percent },
                );
            }
        }
    }
    verdict.summary = format!("{} clients, {measured} periods with a bound", clients.len());
    (verdict, worst.into_values().collect())
}

/// Clients also list the spare nodes, so a long run can have up to eleven near addresses.
fn extra_dial_ms(history: &History, host: &str) -> u64 {
    let region = history.client_regions.get(host);
    let near_addresses = history.node_regions.values().filter(|other| Some(*other) == region).count();

    near_addresses.saturating_sub(USUAL_NEAR_ADDRESSES) as u64 * MS_PER_NEAR_ADDRESS
}

/// A wait lasts from the first call after a success to the end of the next success. So the client's own pace is no gap.
/// Calls that ended before `since` do not count: the client's pause after a failure in an earlier period is no gap either.
/// `after_outage`: a call that began before `since` may fail, and the pause after it is no gap. Its own time still counts.
fn find_waits(calls: &[&Call], since: Nanos, after_outage: bool) -> Vec<Range<Nanos>> {
    let calls = &calls[calls.iter().take_while(|call| call.ended < since).count()..];
    let attempts = calls.split_inclusive(|call| call.outcome == Outcome::Ok || (after_outage && call.began < since));
    attempts.filter_map(|attempts| Some(attempts.first()?.began..attempts.last()?.ended)).collect()
}

/// The client's normal latency: the larger of its medians before and after a switch, since the voters are far away in
/// one of them.
fn usual_latency(history: &History, calls: &[&Call], switch: &Range<Nanos>) -> Nanos {
    let is_calm = |call: &Call| {
        !history.faults.iter().any(|fault| ranges_overlap(&time_until_recovered(fault), &(call.began..call.ended)))
    };
    let median = |time: Range<Nanos>| {
        let calls =
            calls.iter().filter(|call| call.outcome == Outcome::Ok && time.contains(&call.began) && is_calm(call));
        let mut latencies: Vec<Nanos> = calls.map(|call| call.ended - call.began).collect();
        latencies.sort_unstable();
        latencies.get(latencies.len() / 2).copied().unwrap_or(0)
    };
    median(switch.start.saturating_sub(BASELINE)..switch.start).max(median(switch.end..switch.end + BASELINE))
}

fn time_until_recovered(fault: &Fault) -> Range<Nanos> {
    fault.began..fault.recovered.unwrap_or(Nanos::MAX)
}

fn ranges_overlap(a: &Range<Nanos>, b: &Range<Nanos>) -> bool {
    a.start < b.end && b.start < a.end
}

/// Divides the whole run into periods.
fn split_run_into_periods(history: &History, client: ClientKind, host: &str) -> Vec<Period> {
    let region = history.client_regions.get(host).copied();
    let knows_one_region = matches!(client, ClientKind::Grpcio | ClientKind::Transit | ClientKind::Kmip);
    let is_near = |node: &NodeId| history.node_regions.get(node).copied() == region;
    // True if none of the client's nodes is a member that can answer.
    let is_stranded = |fault: &Fault, lost: &[NodeId]| {
        knows_one_region && fault.members.all().iter().all(|node| !is_near(node) || lost.contains(node))
    };
    let next_fault = |time: Nanos| history.faults.iter().map(|fault| fault.began).find(|began| *began >= time);

    let mut periods = vec![Period { time: 0..next_fault(0).unwrap_or(Nanos::MAX), situation: Situation::Calm }];
    for fault in &history.faults {
        let time = time_until_recovered(fault);
        let overlapping = history.faults.iter().map(time_until_recovered).filter(|other| ranges_overlap(other, &time));
        // A fault that touches all members and leaves a majority, such as packet loss, strands no client.
        let spares_a_member = fault.members.all().iter().any(|node| !fault.nodes.contains(node));
        let situation = match classify_fault(history, fault, host, region) {
            _ if overlapping.clone().count() > 1 => Situation::NoAnswerExpected,
            Situation::NodeLost
            | Situation::SeveralNodesLost
            | Situation::NearRegionSilent
            | Situation::DegradedLinks
                if spares_a_member && is_stranded(fault, &fault.nodes) =>
            {
                Situation::NoAnswerExpected
            }
            // Commits do not wait for learners, so these can lag by several syncs. That is longer than these clients wait for a call.
            Situation::SlowDisks | Situation::SlowElection
                if knows_one_region && !fault.members.voters.iter().any(is_near) =>
            {
                Situation::NoAnswerExpected
            }
            situation => situation,
        };
        periods.push(Period { time: time.clone(), situation });
        if overlapping.clone().all(|other| other.end <= time.end) && !is_stranded(fault, &[]) {
            let calm_until = next_fault(time.end).unwrap_or(Nanos::MAX);
            let settled = time.end.saturating_add(AFTER_RECOVERY).min(calm_until);
            periods.push(Period { time: time.end..settled, situation: Situation::AfterRecovery });
            periods.push(Period { time: settled..calm_until, situation: Situation::Calm });
        }
    }
    periods
}

fn classify_fault(history: &History, fault: &Fault, host: &str, region: Option<Region>) -> Situation {
    let is_cut_off = fault.clients.iter().any(|client| client == host);
    let is_near_voters = fault.members.voters.iter().any(|node| history.node_regions.get(node).copied() == region);
    match fault.class {
        FaultClass::ClientCutOff if !is_cut_off => Situation::Calm,
        FaultClass::NearRegionSilent if is_cut_off => Situation::NearRegionSilent,
        FaultClass::RegionsApart if !is_near_voters => Situation::NoAnswerExpected,
        FaultClass::NearRegionSilent | FaultClass::RegionsApart => Situation::NodeLost,
        FaultClass::MinorityCutOff
        | FaultClass::MinorityPaused
        | FaultClass::MinorityKilled
        | FaultClass::CannotBeCalled
        | FaultClass::ClientCutOff => match fault.nodes.len() {
            0 | 1 => Situation::NodeLost,
            _ => Situation::SeveralNodesLost,
        },
        FaultClass::PlannedSwitch => Situation::PlannedSwitch,
        FaultClass::PlannedChange => Situation::PlannedChange,
        FaultClass::DegradedLinks => Situation::DegradedLinks,
        FaultClass::WrongClock => Situation::WrongClock,
        FaultClass::DayPasses => Situation::TimeSkipped,
        FaultClass::DiskHangs | FaultClass::OneSlowDisk => Situation::DiskHangs,
        FaultClass::SlowDisks => Situation::SlowDisks,
        FaultClass::SlowElection => Situation::SlowElection,
        FaultClass::LittleSpace => Situation::LittleSpace,
        FaultClass::NoMajority => Situation::NoAnswerExpected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::fixtures::*;
    use crate::history::Operation;

    /// A fault lasts from 20 s to 30 s. Calls take `latency_ms`, except for one that takes all of `slow_ms`.
    fn check_with_slow_call(
        client: ClientKind,
        class: FaultClass,
        latency_ms: u64,
        slow_ms: Range<u64>,
    ) -> CheckerVerdict {
        let timed = |time: Range<u64>| Call {
            ended: time.end * MILLISECOND,
            ..successful_call(client, Operation::Encrypt, time.start)
        };
        let usual = (0..60_000).step_by(500).filter(|time| !slow_ms.contains(time));
        let calls = usual.map(|time| timed(time..time + latency_ms)).chain([timed(slow_ms.clone())]);
        let mut history = single_node_history(calls, Default::default());
        history.faults.push(fault_of_node_1(class, 20_000..30_000));
        check(&history).0
    }

    #[test]
    fn lost_node_allows_the_library_two_seconds_and_plain_grpc_six() {
        let check = |client, slow_ms| check_with_slow_call(client, FaultClass::MinorityPaused, 10, slow_ms);
        assert_valid(&check(ClientKind::LibraryEncrypt, 21_000..23_000));
        assert_violation(&check(ClientKind::LibraryEncrypt, 21_000..23_100), "no answer for 2.10 s from 21.00 s");
        assert_valid(&check(ClientKind::Grpcio, 21_000..27_000));
        assert_violation(&check(ClientKind::Grpcio, 21_000..27_100), "node-lost is 6.00 s");
    }

    #[test]
    fn skipped_time_allows_a_longer_gap_than_a_wrong_clock() {
        let check = |class| check_with_slow_call(ClientKind::LibraryWrite, class, 10, 21_000..24_000);
        assert_valid(&check(FaultClass::DayPasses));
        assert_violation(&check(FaultClass::WrongClock), "wrong-clock is 2.00 s");
    }

    #[test]
    fn slow_disks_let_plain_grpc_time_out_at_a_lagging_follower_but_not_the_library() {
        let check = |client, slow_ms| check_with_slow_call(client, FaultClass::SlowDisks, 10, slow_ms);
        assert_valid(&check(ClientKind::Grpcio, 21_000..29_500));
        assert_violation(&check(ClientKind::LibraryEncrypt, 21_000..27_100), "slow-disks is 6.00 s");
    }

    /// A fault lasts from 20 s to 55 s. The only call begins at 21 s.
    fn check_one_long_call(client: ClientKind, class: FaultClass, ended_ms: u64) -> CheckerVerdict {
        let call = Call { ended: ended_ms * MILLISECOND, ..successful_call(client, Operation::Encrypt, 21_000) };

        let mut history = single_node_history([call], Default::default());
        history.faults.push(fault_of_node_1(class, 20_000..55_000));
        check(&history).0
    }

    #[test]
    fn slow_disks_still_limit_plain_grpc_and_changes() {
        let check = |client, ended_ms| check_one_long_call(client, FaultClass::SlowDisks, ended_ms);
        assert_violation(&check(ClientKind::Grpcio, 33_100), "slow-disks is 12.00 s");
        assert_valid(&check(ClientKind::LibraryWrite, 41_000));
        assert_violation(&check(ClientKind::LibraryWrite, 41_100), "slow-disks is 20.00 s");
    }

    #[test]
    fn slow_election_gives_changes_more_time_than_encryptions() {
        let check = |client, ended_ms| check_one_long_call(client, FaultClass::SlowElection, ended_ms);
        assert_violation(&check(ClientKind::LibraryEncrypt, 41_100), "slow-election is 20.00 s");
        assert_valid(&check(ClientKind::LibraryWrite, 51_000));
        assert_violation(&check(ClientKind::LibraryWrite, 51_100), "slow-election is 30.00 s");
    }

    #[test]
    fn switch_counts_only_the_pause_beyond_the_round_trips() {
        let check = |slow_ms| check_with_slow_call(ClientKind::LibraryWrite, FaultClass::PlannedSwitch, 300, slow_ms);
        assert_valid(&check(21_000..21_800));
        assert_violation(&check(21_000..21_900), "no answer for 0.60 s");
    }

    #[test]
    fn outage_has_no_bound_but_the_time_after_it_has() {
        let check = |slow_ms| check_with_slow_call(ClientKind::LibraryWrite, FaultClass::NoMajority, 10, slow_ms);
        assert_valid(&check(20_000..32_000));
        assert_violation(&check(20_000..32_500), "after-recovery");
        assert_violation(&check(45_000..46_500), "calm");
    }

    #[test]
    fn pause_after_a_failure_during_an_outage_is_no_gap_after_it() {
        let check_with_failures_at = |times_ms: &[u64]| {
            let call = |time_ms| successful_call(ClientKind::Command, Operation::Encrypt, time_ms);
            let failures = times_ms.iter().map(|time_ms| Call { outcome: Outcome::Failed, ..call(*time_ms) });
            let mut history = single_node_history(failures.chain([call(32_400)]), Default::default());
            history.faults.push(fault_of_node_1(FaultClass::NoMajority, 20_000..30_000));
            check(&history).0
        };
        assert_valid(&check_with_failures_at(&[29_900]));
        assert_valid(&check_with_failures_at(&[29_995]));
        assert_violation(&check_with_failures_at(&[29_900, 30_100]), "after-recovery");
    }

    #[test]
    fn violation_tells_how_busy_the_machine_was() {
        let calls = probe_calls(1, 10_000..13_000).map(|call| Call { client: ClientKind::Transit, ..call });
        let mut history = single_node_history(calls, Default::default());
        history.cpu_pressure =
            vec![(0, 0), (10 * SECOND, SECOND), (14 * SECOND, 4 * SECOND), (20 * SECOND, 4 * SECOND)];
        assert_violation(&check(&history).0, "CPU pressure: 75 %");
    }

    #[test]
    fn client_of_one_region_has_no_bound_only_if_its_whole_region_is_lost() {
        let check_with = |nodes: &[NodeId]| {
            let calls =
                probe_calls(1, 20_000..35_000).map(|call| Call { client: ClientKind::Kmip, host: "c".into(), ..call });
            let mut history = single_node_history(calls, Default::default());
            history.client_regions.insert("c".into(), Region::South);
            history.node_regions = [(1, Region::North), (2, Region::North), (3, Region::South)].into();
            history
                .faults
                .push(Fault { nodes: nodes.to_vec(), ..fault_of_node_1(FaultClass::DegradedLinks, 20_000..35_000) });
            check(&history).0
        };
        assert_valid(&check_with(&[3]));
        assert_violation(&check_with(&[1]), "degraded-links");
        assert_violation(&check_with(&[1, 2, 3]), "degraded-links");
    }

    #[test]
    fn bound_for_a_silent_region_grows_with_its_addresses() {
        let check_with = |near_addresses: NodeId| {
            let call = successful_call(ClientKind::LibraryEncrypt, Operation::Encrypt, 21_000);
            let call = Call { host: "c".into(), ended: 23_500 * MILLISECOND, ..call };
            let fault = fault_of_node_1(FaultClass::NearRegionSilent, 20_000..30_000);

            let mut history = single_node_history([call], Default::default());
            history.client_regions.insert("c".into(), Region::North);
            history.node_regions = (1..=near_addresses).map(|node| (node, Region::North)).collect();
            history.node_regions.insert(20, Region::South);
            history.faults.push(Fault { clients: vec!["c".into()], ..fault });
            check(&history).0
        };
        assert_violation(&check_with(3), "near-region-silent is 2.00 s");
        assert_violation(&check_with(7), "near-region-silent is 2.40 s");
        assert_valid(&check_with(9));
    }

    #[test]
    fn quick_failures_add_up_to_one_gap() {
        let calls = probe_calls(1, 10_000..13_000).map(|call| Call { client: ClientKind::Transit, ..call });
        assert_violation(&check(&single_node_history(calls, Default::default())).0, "no answer for 3.01 s");
    }
}
