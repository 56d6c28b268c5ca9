//! `claviger doctor`: runs all checks and shows their findings in one list, most severe first.

mod known_problems;
mod notify;
mod serving;
mod state_file;

use crate::commands::checks::{CheckFinding, CheckKind, CheckResult, Severity, run_checks};
use crate::commands::status::GatheredStatus;
use crate::display::pluralize;
use crate::failure::{EXIT_FAILED, EXIT_SEALED, EXIT_UNSAFE, Failure};
use crate::output::CommandReport;
use crate::settings::CliSettings;
use clap::{Args, ValueEnum};
use known_problems::KnownProblems;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const EXAMPLES: &str = "\
Run this command as an administrator or an auditor, with all nodes in --addr. It changes nothing. Each finding is \
critical, a warning or a note, and comes with a command. A note describes a deliberate choice, or work in progress.

The command exits 0 if there are only notes, and 4 if something is unsafe. It exits 1 if it found nothing unsafe, but \
could not make every check. It exits 2 if no node in --addr is open.

Examples:
  claviger doctor
  claviger doctor --output json
  claviger doctor --notify /usr/local/bin/tell-operators
  claviger doctor --serving --notify /usr/local/bin/tell-operators
  claviger doctor --skip versions    # during an upgrade";

const CHECK_TIME_MAX: Duration = Duration::from_secs(60);
/// The maximum number of findings that are shown per check and severity. The JSON output has all findings.
const FINDINGS_SHOWN_MAX: usize = 5;
/// The maximum number of new problems that are shown. It is higher than `FINDINGS_SHOWN_MAX`, because a problem counts as new only
/// once: if it is omitted now, the next notification would not show it either.
const NEW_FINDINGS_SHOWN_MAX: usize = 100;

/// Which checks to make.
#[derive(Args)]
pub struct DoctorArgs {
    /// Leave out these checks, separated by commas.
    #[arg(long, value_name = "NAME", value_enum, value_delimiter = ',')]
    skip: Vec<CheckKind>,
    /// Check only whether the cluster serves calls. With --notify, send one message for each change. Run this every minute.
    #[arg(long, conflicts_with_all = ["skip", "notify_test"])]
    serving: bool,
    #[command(flatten)]
    pub notify: notify::NotifyArgs,
}

pub async fn run(args: &DoctorArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    if args.serving {
        return serving::run(&args.notify, settings).await;
    }

    let mut known = None;
    let report = examine_cluster(args, settings, &mut known).await;
    let save_known = || {
        if let Some(known) = &known {
            known.save();
        }
    };
    args.notify.deliver(report, settings.output, save_known)
}

/// Runs the checks and builds the report. With `--notify`, also sets `known` to the problems in the report.
async fn examine_cluster(
    args: &DoctorArgs,
    settings: &CliSettings,
    known: &mut Option<KnownProblems>,
) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let status = GatheredStatus::gather(&client).await?;
    let lineages: BTreeSet<_> = status.seal_statuses().map(|node| &node.lineage).filter(|id| !id.is_empty()).collect();
    if lineages.len() > 1 {
        return Err(Failure::new("the nodes in --addr belong to different clusters")
            .with_next_step("name the nodes of one cluster"));
    }

    let kinds = Vec::from_iter(CheckKind::value_variants().iter().copied().filter(|kind| !args.skip.contains(kind)));
    let results = run_checks(&kinds, &client, settings, &status, CHECK_TIME_MAX).await;
    let mut findings: Vec<_> =
        results.iter().flat_map(|(kind, result)| result.findings.iter().map(|one| (*kind, one))).collect();
    findings.sort_by_key(|(_, finding)| finding.severity);
    let problems = findings.iter().filter(|(_, finding)| finding.severity != Severity::Note).count();

    let lineage = lineages.first().map_or(&[][..], |lineage| &lineage[..]);
    *known = args.notify.command().and_then(|command| KnownProblems::load(lineage, command));
    let is_new = |(kind, finding): &(CheckKind, &CheckFinding)| {
        finding.severity != Severity::Note && known.as_ref().is_some_and(|known| known.is_new(*kind, finding))
    };
    let findings_json =
        Vec::from_iter(findings.iter().map(|&(kind, finding)| finding_json(kind, finding, is_new(&(kind, finding)))));
    let (new, others): (Vec<_>, Vec<_>) = findings.iter().copied().partition(is_new);
    if let Some(known) = known {
        known.replace(findings.iter().copied().filter(|(_, finding)| finding.severity != Severity::Note));
    }

    let is_complete = results.iter().all(|(_, result)| result.unchecked.is_none());
    let (exit, verdict) = match problems {
        _ if status.open_nodes().is_empty() => (EXIT_SEALED, "no node in --addr is open".to_owned()),
        0 if is_complete => (0, format!("{} found nothing unsafe", pluralize(kinds.len(), "check"))),
        0 => (EXIT_FAILED, "found nothing unsafe, but not everything was checked".to_owned()),
        _ if new.is_empty() => (EXIT_UNSAFE, pluralize(problems, "problem")),
        _ => (EXIT_UNSAFE, format!("{}, {} new", pluralize(problems, "problem"), new.len())),
    };

    let cluster = status.seal_statuses().next().map(|node| node.cluster.as_str()).unwrap_or_default();
    let skipped: Vec<String> = args.skip.iter().map(|kind| kind.name()).collect();
    let skipped_text = if skipped.is_empty() { String::new() } else { format!(" Skipped: {}.", skipped.join(", ")) };

    let checks_json = Vec::from_iter(results.iter().map(|(kind, result)| check_json(*kind, result)));

    Ok(CommandReport {
        text: format!(
            "Cluster {cluster}: {verdict}.{skipped_text}\n{}{}",
            format_new_first(&new, &others),
            format_unchecked(&results)
        ),
        json: json!({
            "cluster": cluster, "safe": exit == 0, "complete": is_complete, "skipped": skipped,
            "findings": findings_json,
            "checks": checks_json,
        }),
        exit,
    })
}

fn format_new_first(new: &[(CheckKind, &CheckFinding)], others: &[(CheckKind, &CheckFinding)]) -> String {
    let others_text = format_findings(others, FINDINGS_SHOWN_MAX);
    if new.is_empty() {
        return others_text;
    }

    let others_heading = if others.is_empty() { "" } else { "\nKnown problems, and notes:\n" };
    format!(
        "\nNew since the last check:\n{}{others_heading}{others_text}",
        format_findings(new, NEW_FINDINGS_SHOWN_MAX)
    )
}

fn format_findings(findings: &[(CheckKind, &CheckFinding)], shown_max: usize) -> String {
    let mut text = String::new();
    for group in findings.chunk_by(|(kind_a, a), (kind_b, b)| kind_a == kind_b && a.severity == b.severity) {
        for (kind, CheckFinding { severity, message, fix, .. }) in group.iter().take(shown_max) {
            text += &format!("\n{:<10}{}: {message}\n{:10}$ {fix}\n", severity.label(), kind.name(), "");
        }

        if group.len() > shown_max {
            text += &format!("{:10}--output json lists {} more like these.\n", "", group.len() - shown_max);
        }
    }

    text
}

fn format_unchecked(results: &[(CheckKind, CheckResult)]) -> String {
    let mut by_reason = BTreeMap::<&str, Vec<String>>::new();
    for (kind, result) in results {
        if let Some(reason) = &result.unchecked {
            by_reason.entry(reason).or_default().push(kind.name());
        }
    }

    by_reason.iter().map(|(reason, names)| format!("\nunchecked {}: {reason}\n", names.join(", "))).collect()
}

fn finding_json(kind: CheckKind, finding: &CheckFinding, is_new: bool) -> Value {
    json!({
        "check": kind.name(), "severity": finding.severity.label(), "message": finding.message, "fix": finding.fix,
        "due_time": finding.due.map(|time| time.to_string()), "new": is_new,
    })
}

fn check_json(kind: CheckKind, result: &CheckResult) -> Value {
    let clear = if result.unchecked.is_some() { "unchecked" } else { "ok" };
    let status = result.findings.first().map_or(clear, |worst| worst.severity.label());
    json!({ "check": kind.name(), "status": status, "unchecked_reason": result.unchecked })
}
