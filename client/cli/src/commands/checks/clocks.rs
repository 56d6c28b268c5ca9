//! Checks that the nodes' clocks agree with each other, and with this machine's clock.

use super::finding::Severity::{Note, Warning};
use super::finding::{CheckFinding, CheckResult};
use super::nodes::on_host;
use crate::clock;
use crate::display::{format_nodes, pluralize, to_unix_ms};
use crate::failure::Failure;
use claviger_client::{Client, v1};
use claviger_core::time::UnixMs;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The threshold of the alert ClavigerClockOffset. It is half of the clock skew that nodes allow for a JWT.
const OFFSET_MS_MAX: u64 = 30_000;
const CONSEQUENCE: &str = "A node with a wrong clock refuses JWTs, AWS calls and security keys.";

pub async fn check_clocks(client: &Client) -> Result<CheckResult, Failure> {
    let before = clock::now();
    let mut members = client.newest_cluster_status().await?.nodes;
    let during_call = before..=clock::now();
    members.retain(|node| node.wanted() != v1::MemberRole::Retired);

    let clocks = members.iter().filter_map(|node| Some((node.node, to_unix_ms(Some(&node.clock_time?))))).collect();
    let mut findings = find_wrong_clocks(&clocks, during_call);

    let list_without_clock = |reachable: bool| -> Vec<u64> {
        members
            .iter()
            .filter(|node| node.clock_time.is_none() && node.reachable == reachable)
            .map(|node| node.node)
            .collect()
    };
    // Nodes that are too old to report their time cause only a note. Otherwise, upgrading the CLI would make the checks of a healthy
    // cluster fail.
    let older = list_without_clock(true);
    if !older.is_empty() {
        let message = format!(
            "The clock was not checked on {}: nodes before 0.5.0 do not report their time.",
            format_nodes(older.iter())
        );
        findings.push(Note.finding(message, on_host("timedatectl status", older[0])));
    }

    let unreachable = list_without_clock(false);
    Ok(CheckResult {
        findings,
        all_clear: if clocks.is_empty() { "" } else { "The clocks agree within 30 seconds." }.into(),
        unchecked: (!unreachable.is_empty())
            .then(|| format!("There is no answer from {}.", format_nodes(unreachable.iter()))),
    })
}

/// Finds the nodes whose clocks are wrong. `own` is the interval, by this machine's clock, in which the nodes read their `clocks`.
pub(super) fn find_wrong_clocks(clocks: &BTreeMap<u64, UnixMs>, own: RangeInclusive<UnixMs>) -> Vec<CheckFinding> {
    let closest_own = |time: UnixMs| time.max(*own.start()).min(*own.end());
    let distance_from_own = |time: UnixMs| time.0.abs_diff(closest_own(time).0);
    let Some((&best_node, &best)) = clocks.iter().min_by_key(|(_, time)| distance_from_own(**time)) else {
        return Vec::new();
    };

    let mut findings = Vec::new();
    if let Some(offset) = describe_offset(best, closest_own(best)) {
        let message =
            format!("No node's clock agrees with this machine: node {best_node} is {offset} it. {CONSEQUENCE}");
        findings.push(Warning.finding(message, "timedatectl status  # here, and on the hosts of the nodes"));
    }
    for (&node, &time) in clocks {
        if let Some(offset) = describe_offset(time, best) {
            let message = format!("The clock of node {node} is {offset} node {best_node}. {CONSEQUENCE}");
            findings.push(Warning.finding(message, on_host("timedatectl status", node)));
        }
    }
    findings
}

/// Returns a phrase such as "7 minutes ahead of", or None if the clocks agree.
fn describe_offset(time: UnixMs, reference: UnixMs) -> Option<String> {
    let offset_ms = time.0.abs_diff(reference.0);
    let span = match offset_ms {
        ..=OFFSET_MS_MAX => return None,
        _ if offset_ms < 120_000 => pluralize(offset_ms / 1_000, "second"),
        _ => pluralize(offset_ms.saturating_add(30_000) / 60_000, "minute"),
    };
    Some(format!("{span} {}", if time > reference { "ahead of" } else { "behind" }))
}
