//! `claviger audit unusual`: finds unusual use in the audit logs, or in an export of them. `claviger-unusual` has the rules.

mod export;
mod history;
mod state;

pub use history::{History, hour_of, start_of};

use super::logs::{Logs, Uncovered, numbered};
use super::search::instant;
use crate::clock;
use crate::display::{counted, quoted, timestamp, to_the_second, unix_ms};
use crate::failure::{EXIT_UNUSUAL, Failure};
use crate::files::{self, Readers};
use crate::output::{Out, Report, warn};
use crate::settings::Settings;
use clap::Args;
use claviger_client::v1;
use claviger_core::key::DAY_MS;
use claviger_core::time::UnixMs;
use claviger_unusual::{Finding, HISTORY_DAYS, Hour, LIMITS, Rule};
use serde_json::json;
use state::State;
use std::path::PathBuf;

pub const EXAMPLES: &str = "\
Compares each hour with the 28 days before. It finds a caller that decrypts or is refused far more often than ever, \
and one that decrypts with a key for the first time. It finds nothing in the first week of a log, nor with a key \
that is new to a caller in the week after its rights changed. The exit status is 1 if records are missing, else 4 if \
anything is found.

A FILE is the output of `claviger audit search --since 35d --output json`, without any other filter; - is the standard \
input. Without files it asks all nodes in --addr.

Examples:
  claviger audit unusual
  claviger audit unusual --since 7d --output json
  claviger audit unusual --state unusual.json --metrics claviger-unusual.prom
  claviger audit unusual export.jsonl";

/// A later run reads this much again, in milliseconds, because the nodes' clocks differ from ours.
const OVERLAP_MS: u64 = 3_600_000;

/// Which records.
#[derive(Args)]
pub struct Unusual {
    /// Exported records, in any order.
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Show findings of this time and later [default: 24h; all of an export].
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Keep the counts in this file: later runs read only new records, and show only new findings. Not for exports.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["files", "since"])]
    state: Option<PathBuf>,
    /// Write the number of the last day's findings to this file, for node_exporter. Not for exports.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["files", "since"])]
    metrics: Option<PathBuf>,
}

pub async fn run(ask: &Unusual, settings: &Settings, out: &Out) -> Result<Report, Failure> {
    let now = clock::now();
    let since = ask.since.as_ref().map(|since| instant(since, "--since", now)).transpose()?;
    let yesterday = UnixMs(now.0.saturating_sub(DAY_MS));
    let mut state = ask.state.as_deref().map(State::read).transpose()?.unwrap_or_default();
    let (from, mut uncovered) = if ask.files.is_empty() {
        let from = since.map_or(yesterday, |since| unix_ms(Some(&since)));
        let from = state.read_until().map_or(from, |until| from.min(until));
        (from, read_logs(settings, &mut state, from, now).await?)
    } else {
        ask.files.iter().try_for_each(|path| export::read(path, &mut state.history))?;
        (unix_ms(since.as_ref()), Uncovered::default())
    };
    let (findings, mut shown) = (state.history.usage.findings(&LIMITS, hour_of(from)), 0);
    for finding in findings.iter().filter(|finding| state.note_shown(finding)) {
        out.show(&report(finding))?;
        shown += 1;
    }
    // Later runs with nothing new print nothing, so that cron sends no mail.
    if state.read_until().is_none() {
        warn(&summary(&state.history, hour_of(from), shown));
    }
    if std::mem::replace(&mut state.retired, uncovered.retired.clone()) != uncovered.retired {
        uncovered.retired.iter().for_each(|sentence| warn(sentence));
    }
    let gaps = state.history.take_gaps();
    if let Some(path) = &ask.state {
        state.write(path, uncovered.missing.is_empty().then_some(now), yesterday)?;
    }
    if let Some(path) = &ask.metrics {
        let recent = findings.iter().filter(|finding| finding.hour >= hour_of(yesterday)).count();
        let complete = uncovered.missing.is_empty() && gaps.is_none();
        files::replace(path, metrics(recent, complete, now).as_bytes(), Readers::Anyone)?;
    }
    if let Some(gaps) = gaps {
        uncovered.missing.push(format!("{gaps}, so findings may be missing or false"));
        let next = "export the records of all nodes again, without a filter; `claviger audit verify` checks a node's own files";
        return uncovered.check().map(|()| Report::silent()).map_err(|failure| failure.next(next));
    }
    uncovered.check().map(|()| Report { exit: if shown > 0 { EXIT_UNUSUAL } else { 0 }, ..Report::silent() })
}

/// The time of the oldest record that is needed to compute findings from `from` on.
pub fn history_begins(from: UnixMs) -> UnixMs {
    start_of((hour_of(from) / 24).saturating_sub(HISTORY_DAYS) * 24)
}

async fn read_logs(settings: &Settings, state: &mut State, from: UnixMs, now: UnixMs) -> Result<Uncovered, Failure> {
    let client = settings.client()?;
    state.check_cluster(&client.seal_status().await?)?;
    let since = state.read_until().map_or(history_begins(from), |until| UnixMs(until.0.saturating_sub(OVERLAP_MS)));
    let search = v1::AuditSearch { since: Some(timestamp(since)), ..Default::default() };
    let mut logs = Logs::search(&client, search).await?;
    // A busy cluster may write faster than this reads.
    while let Some(record) = logs.next().await.filter(|record| unix_ms(record.time.as_ref()) <= now.plus_ms(OVERLAP_MS))
    {
        state.history.add(&record);
    }
    Ok(logs.uncovered().await)
}

/// The finding as one sentence.
pub fn sentence(finding: &Finding) -> String {
    let Finding { count, most_before, .. } = finding;
    // Names from a file must not steer the terminal.
    let caller = if finding.caller.is_empty() {
        "a caller without identity".to_owned()
    } else {
        finding.caller.escape_debug().to_string()
    };
    let key = finding.key.as_deref().unwrap_or_default().escape_debug();
    let (hour, times) = (to_the_second(start_of(finding.hour)), counted(*count as usize, "time"));
    let before = format!("its busiest recent hour had {most_before}");
    match finding.rule {
        Rule::ManyDecryptions => format!("{caller} decrypted {times} with {key} in the hour from {hour}; {before}"),
        Rule::ManyRefusals => format!("{caller} was refused {times} in the hour from {hour}; {before}"),
        Rule::FirstUse => {
            format!("{caller} decrypted {times} with {key} in the hour from {hour}; it had not used that key recently")
        }
    }
}

fn report(finding: &Finding) -> Report {
    let [since, until] = [0, 1].map(|later| to_the_second(start_of(finding.hour + later)));
    let caller =
        if finding.caller.is_empty() { String::new() } else { format!(" --caller {}", quoted(&finding.caller)) };
    let about = match &finding.key {
        Some(key) if key.starts_with('#') => String::new(),
        Some(key) => format!(" --key {}", quoted(key)),
        None => " --refused".to_owned(),
    };
    let command = format!("claviger audit search{caller}{about} --since {since} --until {until}");
    let json = json!({
        "rule": finding.rule, "time": start_of(finding.hour).to_string(), "caller": finding.caller, "key": finding.key,
        "count": finding.count, "most_before": finding.most_before, "command": command,
    });
    Report::new(json, format!("{}\n  the calls: {command}", sentence(finding)))
}

fn summary(history: &History, from: Hour, found: usize) -> String {
    let Some(learned) = history.usage.learned_at() else { return "there are no records".to_owned() };
    let nodes = numbered(history.nodes());
    match learned > history.newest {
        true => format!(
            "still learning: the records of {nodes} cover less than a week; nothing can be found before {}",
            to_the_second(start_of(learned))
        ),
        false => format!(
            "{} from {} on, in the records of {nodes}",
            counted(found, "finding"),
            to_the_second(start_of(from.max(learned)))
        ),
    }
}

fn metrics(findings: usize, complete: bool, now: UnixMs) -> String {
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
    fn the_manual_has_every_metric() {
        let written = super::metrics(2, true, super::UnixMs(9_000));
        let values: Vec<_> =
            written.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' ')).collect();
        assert_eq!(values.iter().map(|(_, value)| *value).collect::<Vec<_>>(), ["2", "1", "9"]);
        let manual = include_str!("../../../../docs/metrics.md");
        assert!(values.iter().all(|(name, _)| manual.contains(&format!("| `{name}` | gauge |"))));
    }
}
