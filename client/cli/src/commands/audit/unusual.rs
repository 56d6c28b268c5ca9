//! `claviger audit unusual`: finds unusual activity in the audit logs, or in an export of the logs. The detection rules are in the
//! crate `claviger-unusual`.

mod export;
mod history;
mod state;

pub use history::{UsageHistory, hour_start, to_hour};

use super::logs::{MergedLogs, SearchGaps};
use super::progress::ReadProgress;
use super::search::parse_time;
use crate::clock;
use crate::display::{format_nodes, format_time_to_the_second, pluralize, shell_quote, to_timestamp, to_unix_ms};
use crate::failure::{EXIT_UNUSUAL, Failure};
use crate::files::{self, ReadableBy};
use crate::output::{CommandReport, Printer, warn};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::v1;
use claviger_core::time::{DAY_MS, UnixMs};
use claviger_unusual::{Finding, HISTORY_DAYS, Hour, LIMITS, Rule};
use serde_json::json;
use state::UnusualState;
use std::path::PathBuf;

pub const EXAMPLES: &str = "\
Compares each hour with the previous 28 days. The command reports a caller that decrypts, signs or is refused far \
more often than before, or that decrypts or signs with a key for the first time. It reports nothing for the first \
week of a log. For one week after a caller's rights change, it ignores keys that are new to that caller.

The command exits 1 if records are missing. Otherwise it exits 4 if it finds something, and 0 if not.

By default, the command reads the logs of all nodes in --addr. To work offline, pass the output of \
`claviger audit search --since 35d --output json` as FILE. Do not add other filters to that search. Use - for standard \
input.

Examples:
  claviger audit unusual
  claviger audit unusual --since 7d --output json
  claviger audit unusual --state unusual.json --metrics claviger-unusual.prom
  claviger audit unusual export.jsonl";

/// Each run overlaps the previous run by this many milliseconds, because the nodes' clocks differ from the local clock.
const OVERLAP_MS: u64 = 3_600_000;

/// Which records.
#[derive(Args)]
pub struct UnusualArgs {
    /// Exported records, in any order.
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Show findings from this time on [default: 24h, or the whole export].
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Keep the counts in this file, so that later runs read only new records and show only new findings. Cannot be
    /// used with exported records.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["files", "since"])]
    state: Option<PathBuf>,
    /// Write the number of findings in the last day to this file, for node_exporter. Cannot be used with exported
    /// records.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["files", "since"])]
    metrics: Option<PathBuf>,
}

pub async fn run(args: &UnusualArgs, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    if settings.tenant_option().is_some() {
        return Err(Failure::new("`audit unusual` takes no --tenant: it is for auditors, and reads the whole log")
            .with_next_step("`claviger audit search --tenant NAME --by caller` counts the calls in one tenant"));
    }

    let now = clock::now();
    let since = args.since.as_ref().map(|since| parse_time(since, "--since", now)).transpose()?;
    let yesterday = UnixMs(now.0.saturating_sub(DAY_MS));
    let mut state = args.state.as_deref().map(UnusualState::read).transpose()?.unwrap_or_default();

    let (from, mut search_gaps) = if args.files.is_empty() {
        let from = since.map_or(yesterday, |since| to_unix_ms(Some(&since)));
        let from = state.read_until().map_or(from, |until| from.min(until));
        (from, read_node_logs_into_history(settings, &mut state, from, now).await?)
    } else {
        args.files.iter().try_for_each(|path| export::read_into_history(path, &mut state.history))?;
        (to_unix_ms(since.as_ref()), SearchGaps::default())
    };

    let findings = state.history.usage.find_unusual_use(&LIMITS, to_hour(from));
    let mut shown = 0;
    for finding in findings.iter().filter(|finding| state.mark_shown_if_new(finding)) {
        out.print(&finding_report(finding))?;
        shown += 1;
    }

    // Report lost records only if they are from the last day. Older records may have been deleted because of `keep_days`, which always
    // keeps the last day. Only the first run checks where each log starts. Later runs detect lost records by gaps in the record numbers.
    let is_first_run = state.read_until().is_none();
    let lost: Vec<String> = search_gaps.describe_cut_logs(from.max(yesterday)).filter(|_| is_first_run).collect();

    // Print the summary only on the first run. A later run without findings prints nothing, so that cron sends no mail.
    if is_first_run {
        warn(&summary_text(&state.history, to_hour(from), shown));
        let notes = search_gaps.describe_cut_logs(history_start(from)).chain(search_gaps.unknown_starts.clone());
        for sentence in notes.filter(|sentence| !lost.contains(sentence)) {
            warn(&sentence);
        }
    }
    if state.retired != search_gaps.retired {
        state.retired = search_gaps.retired.clone();
        if let Some(sentence) = &search_gaps.retired {
            warn(sentence);
        }
    }

    let gaps = state.history.take_gap_description().or_else(|| (!lost.is_empty()).then(|| lost.join("; ")));
    if let Some(path) = &args.state {
        state.write(path, (search_gaps.missing.is_empty() && lost.is_empty()).then_some(now), yesterday)?;
    }
    if let Some(path) = &args.metrics {
        let recent = findings.iter().filter(|finding| finding.hour >= to_hour(yesterday)).count();
        let complete = search_gaps.missing.is_empty() && gaps.is_none();
        files::write_atomically(path, metrics_text(recent, complete, now).as_bytes(), ReadableBy::Anyone)?;
    }

    if let Some(gaps) = gaps {
        search_gaps.missing.push(format!("{gaps}, so findings may be missing or false"));
        let next = if args.files.is_empty() {
            "restore the node's audit-* files, uncompressed; `claviger audit verify` checks them"
        } else {
            "export the records of all nodes again, without a filter; `claviger audit verify` checks a node's own files"
        };
        return search_gaps
            .check_complete()
            .map(|()| CommandReport::silent())
            .map_err(|failure| failure.with_next_step(next));
    }

    search_gaps
        .check_complete()
        .map(|()| CommandReport { exit: if shown > 0 { EXIT_UNUSUAL } else { 0 }, ..CommandReport::silent() })
}

/// Returns the time from which the logs must be read. To compute findings since `from`, the rules also need the history before
/// `from`.
pub fn history_start(from: UnixMs) -> UnixMs {
    hour_start((to_hour(from) / 24).saturating_sub(HISTORY_DAYS) * 24)
}

async fn read_node_logs_into_history(
    settings: &CliSettings,
    state: &mut UnusualState,
    from: UnixMs,
    now: UnixMs,
) -> Result<SearchGaps, Failure> {
    let client = settings.new_client()?;
    state.remember_or_check_cluster(&client.seal_status().await?)?;
    let since = state.read_until().map_or(history_start(from), |until| UnixMs(until.0.saturating_sub(OVERLAP_MS)));
    let search = v1::AuditSearch { since: Some(to_timestamp(since)), ..Default::default() };
    let mut logs = MergedLogs::open(&client, search.into(), ReadProgress::on_terminal()).await?;
    // Stop at a fixed time, because a busy cluster may write records faster than this loop reads them.
    while let Some(record) =
        logs.next_record().await.filter(|record| to_unix_ms(record.time.as_ref()) <= now.plus_ms(OVERLAP_MS))
    {
        state.history.add_record(&record);
    }
    Ok(logs.find_gaps().await)
}

/// Describes the finding in one sentence.
pub fn describe_finding(finding: &Finding) -> String {
    let Finding { count, most_before, .. } = finding;
    // Escape the names: they may come from a file, and must not control the terminal.
    let caller = if finding.caller.is_empty() {
        "a caller without identity".to_owned()
    } else {
        finding.caller.escape_debug().to_string()
    };
    let key = finding.key.as_deref().unwrap_or_default().escape_debug();
    let hour = format_time_to_the_second(hour_start(finding.hour));
    let times = pluralize(*count as usize, "time");
    let before = format!("its busiest recent hour had {most_before}");

    match finding.rule {
        Rule::ManyDecryptions => format!("{caller} decrypted {times} with {key} in the hour from {hour}; {before}"),
        Rule::ManyRefusals => format!("{caller} was refused {times} in the hour from {hour}; {before}"),
        Rule::ManySignatures => format!("{caller} signed {times} with {key} in the hour from {hour}; {before}"),
        Rule::FirstSignature => {
            format!(
                "{caller} signed {times} with {key} in the hour from {hour}; it had not signed with that key recently"
            )
        }
        Rule::FirstUse => {
            format!("{caller} decrypted {times} with {key} in the hour from {hour}; it had not used that key recently")
        }
    }
}

fn finding_report(finding: &Finding) -> CommandReport {
    let [since, until] = [0, 1].map(|later| format_time_to_the_second(hour_start(finding.hour + later)));
    let caller =
        if finding.caller.is_empty() { String::new() } else { format!(" --caller {}", shell_quote(&finding.caller)) };
    let filter = match &finding.key {
        Some(key) if key.starts_with('#') => String::new(),
        Some(key) => format!(" --key {}", shell_quote(key)),
        None => " --refused".to_owned(),
    };
    let command = format!("claviger audit search{caller}{filter} --since {since} --until {until}");
    let json = json!({
        "rule": finding.rule, "time": hour_start(finding.hour).to_string(), "caller": finding.caller, "key": finding.key,
        "count": finding.count, "most_before": finding.most_before, "command": command,
    });
    CommandReport::new(json, format!("{}\n  the calls: {command}", describe_finding(finding)))
}

fn summary_text(history: &UsageHistory, from: Hour, found: usize) -> String {
    let Some(learned) = history.usage.end_of_learning_period() else { return "there are no records".to_owned() };
    let nodes = format_nodes(history.nodes());
    if learned > history.newest {
        return format!(
            "still learning: the records of {nodes} cover less than a week; nothing can be found before {}",
            format_time_to_the_second(hour_start(learned))
        );
    }

    let since = format_time_to_the_second(hour_start(from.max(learned)));
    format!("{} from {since} on, in the records of {nodes}", pluralize(found, "finding"))
}

fn metrics_text(findings: usize, complete: bool, now: UnixMs) -> String {
    let gauges = [
        ("findings", "Findings of the last 24 hours.", findings as u64),
        ("complete", "1 if the last run read all records of all members.", u64::from(complete)),
        ("last_run_timestamp_seconds", "When it ran.", now.0 / 1_000),
    ];
    let lines = |(name, help, value)| {
        format!(
            "# HELP claviger_unusual_{name} {help}\n# TYPE claviger_unusual_{name} gauge\nclaviger_unusual_{name} {value}\n"
        )
    };
    gauges.map(lines).concat()
}

#[cfg(test)]
mod tests {
    #[test]
    fn metrics_text_has_its_values_and_every_metric_is_in_the_manual() {
        let written = super::metrics_text(2, true, super::UnixMs(9_000));
        let values: Vec<_> =
            written.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' ')).collect();
        assert_eq!(values.iter().map(|(_, value)| *value).collect::<Vec<_>>(), ["2", "1", "9"]);
        let manual = include_str!("../../../../../docs/metrics.md");
        assert!(values.iter().all(|(name, _)| manual.contains(&format!("| `{name}` | gauge |"))));
    }
}
