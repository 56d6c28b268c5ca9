//! Metrics of the last backups, as a file for the textfile collector of node_exporter. `docs/metrics.md` lists them.

use crate::backup::Backup;
use crate::failure::{BackupFailure, local_write_failure};
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// The metric values. They are read back from the file, so they survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupMetrics {
    last_success: u64,
    bytes: u64,
    revision: u64,
    failures: u64,
    undeleted: u64,
    went_back: u64,
    found_gone: u64,
    interval: u64,
}

struct Metric<'a> {
    name: &'static str,
    /// Prometheus's metric type.
    kind: &'static str,
    help: &'static str,
    value: &'a mut u64,
}

impl<'a> Metric<'a> {
    fn gauge(name: &'static str, help: &'static str, value: &'a mut u64) -> Self {
        Metric { name, kind: "gauge", help, value }
    }

    fn counter(name: &'static str, help: &'static str, value: &'a mut u64) -> Self {
        Metric { name, kind: "counter", help, value }
    }
}

impl BackupMetrics {
    fn rows(&mut self) -> [Metric<'_>; 8] {
        [
            Metric::gauge(
                "claviger_backup_last_success_timestamp_seconds",
                "When the newest good backup was made",
                &mut self.last_success,
            ),
            Metric::gauge("claviger_backup_last_success_bytes", "Its length", &mut self.bytes),
            Metric::gauge(
                "claviger_backup_last_success_revision",
                "The revision of the state in it",
                &mut self.revision,
            ),
            Metric::counter("claviger_backup_failures_total", "Backups that failed", &mut self.failures),
            Metric::gauge(
                "claviger_backup_undeleted",
                "Old backups whose deletion failed last time",
                &mut self.undeleted,
            ),
            Metric::gauge(
                "claviger_backup_went_back",
                "1 if a backup holds changes that the cluster lacks",
                &mut self.went_back,
            ),
            Metric::gauge(
                "claviger_backup_gone_timestamp_seconds",
                "When a backup last found that all earlier ones were gone; 0 for never",
                &mut self.found_gone,
            ),
            Metric::gauge("claviger_backup_interval_seconds", "How often a backup should be made", &mut self.interval),
        ]
    }

    /// True if the file records a good backup to this destination.
    pub fn has_success_in_file(file: &Path, to: &str) -> bool {
        let text = fs::read_to_string(file).unwrap_or_default();
        text.contains(&destination_label(to)) && BackupMetrics::parse(&text).last_success > 0
    }

    /// Records the outcome of a backup. The destination `to` tells the metrics apart if one host backs up to several destinations.
    pub fn record_outcome_in_file(
        file: &Path,
        to: &str,
        interval: Duration,
        result: Result<&Backup, &BackupFailure>,
    ) -> Result<(), BackupFailure> {
        let before = fs::read_to_string(file).unwrap_or_default();
        let mut metrics = BackupMetrics::parse(&before);

        metrics.interval = interval.as_secs();
        match result {
            Err(_) => metrics.failures += 1,
            Ok(backup) => {
                metrics.last_success = backup.name.seconds;
                metrics.bytes = backup.bytes;
                metrics.revision = backup.name.revision;
                if !backup.name.on_change {
                    metrics.undeleted = backup.undeleted.len() as u64;
                }
                metrics.went_back = backup.went_back().into();
                if backup.earlier_are_gone {
                    metrics.found_gone = backup.name.seconds;
                }
            }
        }

        // Write to a file with another extension first, because the collector reads every .prom file, even a half-written one.
        let new = file.with_extension("new");
        fs::write(&new, metrics.render(to))
            .and_then(|()| fs::rename(&new, file))
            .map_err(|e| local_write_failure(file, &e))
    }

    fn parse(text: &str) -> BackupMetrics {
        let mut metrics = BackupMetrics::default();
        for Metric { name, value, .. } in metrics.rows() {
            let line = text.lines().find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with('{')));
            *value = line.and_then(|line| line.rsplit_once(' ')?.1.parse().ok()).unwrap_or(0);
        }
        metrics
    }

    fn render(mut self, to: &str) -> String {
        let label = destination_label(to);

        let mut text = String::new();
        for Metric { name, kind, help, value } in self.rows() {
            let _ = writeln!(text, "# HELP {name} {help}.\n# TYPE {name} {kind}\n{name}{label} {value}"); // this cannot fail
        }
        text
    }
}

fn destination_label(to: &str) -> String {
    format!("{{to=\"{}\"}}", to.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::BackupName;
    use std::collections::BTreeSet;

    #[test]
    fn metrics_count_failure_and_keep_last_success() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("claviger.prom");
        let name: BackupName = "2027-01-03T04-00-00Z.c8d2c5f0a.g1.r123456.s2.snapshot".parse().unwrap();
        let backup = Backup {
            name: name.clone(),
            lineage: claviger_core::name::Lineage([0; 32]),
            earlier_are_gone: true,
            bytes: 600,
            later: Some(name),
            with_lost_changes: None,
            deleted: 0,
            undeleted: vec![BackupFailure::new("old", "denied")],
            versioned: false,
            recorded: true,
            replaced_copies: true,
            is_first_of_generation: false,
        };
        let (hour, failure) = (Duration::from_secs(3_600), BackupFailure::new("x", "y"));
        BackupMetrics::record_outcome_in_file(&file, "/a \"b\"", hour, Ok(&backup)).unwrap();
        BackupMetrics::record_outcome_in_file(&file, "/a \"b\"", hour, Err(&failure)).unwrap();
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains("\nclaviger_backup_last_success_bytes{to=\"/a \\\"b\\\"\"} 600\n"), "{text}");
        let expected = BackupMetrics {
            last_success: 1_798_948_800,
            bytes: 600,
            revision: 123_456,
            failures: 1,
            undeleted: 1,
            went_back: 1,
            found_gone: 1_798_948_800,
            interval: 3_600,
        };
        assert_eq!(BackupMetrics::parse(&text), expected);
        assert!(BackupMetrics::has_success_in_file(&file, "/a \"b\""));
        assert!(!BackupMetrics::has_success_in_file(&file, "/a"));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "nothing is left beside it");
    }

    #[test]
    fn every_metric_is_documented() {
        let page = include_str!("../../../docs/metrics.md");
        let rows = page.lines().filter_map(|line| line.strip_prefix("| `claviger_backup_")?.split_once("` | "));
        let listed: BTreeSet<_> = rows.map(|(name, rest)| (name, rest.split(' ').next().unwrap_or_default())).collect();
        let mut metrics = BackupMetrics::default();
        let exported =
            metrics.rows().map(|Metric { name, kind, .. }| (name.strip_prefix("claviger_backup_").unwrap(), kind));
        assert_eq!(listed, BTreeSet::from(exported));
    }
}
