//! Formats the output: a line for one run, a summary of many, and the report of a failed run.

use crate::cli::format_skipped_faults;
use crate::run::{RunOptions, RunReport};
use crate::swarm::SwarmSummary;
use std::fmt::Write;
use std::time::Duration;

/// How many events before the first violation a failure report shows.
const EVENTS_SHOWN: usize = 60;

/// Summarizes one run in one line.
pub fn format_one_line_run_summary(report: &RunReport) -> String {
    let (stats, plan) = (&report.stats, &report.plan);
    let faults: u64 = stats.faults.values().sum();
    format!(
        "seed {}: {} nodes, {} of {} shares, {:.0} simulated s, {} calls answered, {} refused, {} unknown, {} ceremonies, {faults} faults, {} violations",
        report.seed,
        plan.nodes,
        plan.threshold,
        plan.custodians,
        report.simulated_time.as_secs_f64(),
        stats.answered,
        stats.refused,
        stats.unknown,
        stats.ceremonies,
        report.violations.len()
    )
}

/// Summarizes many runs.
pub fn format_swarm_summary(summary: &SwarmSummary) -> String {
    let mut out = String::new();
    let (answered, refused, unknown, ceremonies) = summary.calls;
    // Writing to a string does not fail.
    let _ = writeln!(
        out,
        "{} seeds, {} of them qualified, {} compared with a second run",
        summary.seeds, summary.qualified, summary.compared
    );
    let _ = writeln!(out, "calls: {answered} answered, {refused} refused, {unknown} unknown; {ceremonies} ceremonies");
    let [joined, promoted, retired] = summary.member_changes;
    let five = summary.five_node_runs;
    let _ =
        writeln!(out, "members: {joined} joined, {promoted} promoted, {retired} retired; {five} runs of five nodes");
    let [roots, resharings, slots, approved] = summary.custody_changes;
    let _ = writeln!(
        out,
        "custody: {roots} root key rotations, {resharings} resharings, {slots} slot changes, {approved} approved calls"
    );
    let _ = writeln!(out, "faults injected:");
    for (kind, count) in &summary.faults {
        let _ = writeln!(out, "  {kind:<16}{count:>10}");
    }
    let _ = writeln!(out, "invariants, and how often each was checked on a case that could have failed:");
    for (invariant, count) in &summary.check_counts {
        let _ = writeln!(out, "  {:<16}{count:>10}", invariant.to_string());
    }
    let [after, before, stale] = summary.revocation_checks;
    let _ = writeln!(
        out,
        "revocation checks: (a) {after}, (b) {before}, (c) {stale}; {} key histories too large to search",
        summary.unsearched_keys
    );
    if !summary.buggify_counts.is_empty() {
        let _ = writeln!(out, "buggify branches: runs enabled, times reached, times forced:");
    }
    for (name, (on, reached, taken)) in &summary.buggify_counts {
        let _ = writeln!(out, "  {name:<40}{on:>6}{reached:>10}{taken:>10}");
    }
    out
}

/// The report of a failed run: the last events, the violations, and the command that replays it.
pub fn format_failed_run_report(options: &RunOptions, report: &RunReport) -> String {
    let mut out = format!("\nVIOLATION in seed {}\n", report.seed);
    let Some(first) = report.violations.first() else { return out };
    let plan = &report.plan;
    let _ = writeln!(out, "{} nodes, {} of {} shares, {:?}", plan.nodes, plan.threshold, plan.custodians, plan.timings);
    let before: Vec<_> = report.events.iter().filter(|event| event.at <= first.at).collect();
    for event in &before[before.len().saturating_sub(EVENTS_SHOWN)..] {
        let _ = writeln!(out, "  {:>10} {:<9} {}", format_seconds(event.at), actor_name(event.actor), event.message);
    }
    for violation in report.violations.iter().take(10) {
        let _ = writeln!(
            out,
            "  {:>10} invariant `{}` violated: {}",
            format_seconds(violation.at),
            violation.invariant,
            violation.message
        );
    }
    if report.violations.len() > 10 {
        let _ = writeln!(out, "  and {} more", report.violations.len() - 10);
    }
    let _ = write!(out, "replay: {}", format_replay_command(options));
    out
}

/// The command that replays a run.
pub fn format_replay_command(options: &RunOptions) -> String {
    let mut line = format!("make sim SEED={}", options.seed);
    if !options.skipped_faults.is_empty() {
        let _ = write!(line, " WITHOUT={}", format_skipped_faults(options));
    }
    if let Some(length) = options.length {
        let _ = write!(line, " UNTIL={}", length.as_secs());
    }
    if let Some(mutant) = options.mutant {
        let _ = write!(line, " MUTANT={}", mutant.as_str());
    }
    if options.canary {
        line.push_str(" CANARY=1");
    }
    line
}

fn format_seconds(at: Duration) -> String {
    format!("{:.3} s", at.as_secs_f64())
}

fn actor_name(number: u64) -> String {
    match number {
        0 => "simulator".into(),
        1..100 => format!("node {number}"),
        _ => format!("client {}", number - 100),
    }
}
