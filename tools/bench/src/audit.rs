//! Measures the commands that read a long audit log, and what the log's summaries cost. The peak memory of the commands is compared
//! with that on a log of a tenth of the length.

use super::meter::process_cpu_us;
use super::target::BenchTarget;
use super::{BenchPlan, BenchResults, measure_alternately, prepare_cluster};
use claviger_harness::audit_log::{LogFiller, audit_log_files, summary_of, wait_for_summaries};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::tool::binary;
use claviger_proto::v1::{EncryptRequest, crypto_client::CryptoClient};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

const CSV: &str = "audit search --output csv";
const REFUSED: &str = "audit search --refused";
const REPORT: &str = "report";
const COMMANDS: [&str; 7] =
    [CSV, REFUSED, REPORT, "audit search --by key", "audit search --rights", "audit search --key rare", "doctor"];
const ENCRYPTION: &str = "encrypt 32 B on a single node, 64 in flight";
/// The goals in seconds are for a log of this length.
const GOAL_RECORDS: f64 = 30e6;

pub async fn measure_long_log(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let mut cluster = prepare_cluster(1, &plan.clavigerd, plan.threads)?;
    cluster.start_open_and_grant_roles().await?;
    let filler = LogFiller::create_keys(&cluster).await?;
    let data = cluster.node(1)?.settings.data.clone();

    let mut peaks = Vec::new();
    let mut csv_us = None;
    for length in [plan.audit_records / 10, plan.audit_records] {
        let records = filler.fill_to(length).await? as f64;
        wait_for_summaries(&data).await?;

        let mut highest_mib = 0.0_f64;
        for command in COMMANDS {
            let CommandCost { seconds, peak_mib, .. } = run_and_measure(&cluster, command, &[])?;
            results.add_figure(format!("{length} records: {command}"), seconds, "s");
            results.add_figure(format!("{length} records: {command}: peak memory"), peak_mib, "MiB");
            highest_mib = highest_mib.max(peak_mib);
            match command {
                _ if length < plan.audit_records => {}
                CSV => csv_us = Some(1e6 * seconds / records),
                _ if records < GOAL_RECORDS => {}
                REFUSED => results.add_ratio("refused_vs_2_seconds", Some(seconds), Some(2.0), 1.0, 2.0),
                REPORT => results.add_ratio("report_vs_5_seconds", Some(seconds), Some(5.0), 1.0, 2.0),
                _ => {}
            }
        }
        peaks.push(highest_mib);
    }

    results.add_ratio("audit_memory_vs_a_tenth", Some(peaks[1]), Some(peaks[0]), 1.1, 1.5);

    let records = filler.fill_to(0).await?;
    let verify_us = measure_verification_us(&cluster, records)?;
    results.add_figure("CPU to verify a record", verify_us, "µs");
    results.add_ratio("csv_time_vs_verifying", csv_us, Some(verify_us), 2.0, 4.0);

    measure_cost_of_summaries(plan, &mut cluster, records, verify_us, results).await
}

/// CPU time per record of `claviger audit verify`. Exports and summaries also read and verify each record, so this is their ceiling.
fn measure_verification_us(cluster: &ProcessCluster, records: u64) -> Result<f64> {
    let settings = &cluster.node(1)?.settings;
    let mut files = vec![settings.peers.1.cert.clone()];
    files.extend(audit_log_files(&settings.data)?);

    let cost = run_and_measure(cluster, "audit verify --cert", &files)?;
    Ok(1e6 * cost.cpu_seconds / records as f64)
}

async fn measure_cost_of_summaries(
    plan: &BenchPlan,
    cluster: &mut ProcessCluster,
    records: u64,
    verify_us: f64,
    results: &mut BenchResults,
) -> Result<()> {
    let data = cluster.node(1)?.settings.data.clone();
    let bytes = |file: &Path| file.metadata().map_or(0.0, |file| file.len() as f64);
    let files = audit_log_files(&data)?;
    let log_bytes: f64 = files.iter().map(|file| bytes(file)).sum();
    let summary_bytes: f64 = files.iter().map(|file| bytes(&summary_of(file))).sum();
    results.add_figure("bytes of log per record", log_bytes / records as f64, "B");
    results.add_ratio("summary_size_percent", Some(100.0 * summary_bytes), Some(log_bytes), 5.0, 5.5);

    let target = BenchTarget::connect(cluster, 1, &cluster.service, plan.call_duration).await?;
    let encrypt = target.case(ENCRYPTION, 64, async |channel, _| {
        let request =
            EncryptRequest { name: LogFiller::key_name(0), plaintext: vec![0; 32].into(), ..Default::default() };
        CryptoClient::new(channel).encrypt(request).await?;
        Ok(())
    });
    measure_alternately(plan, vec![encrypt], results).await?;

    // A restarted node that is still sealed does nothing but build the missing summaries.
    cluster.node_mut(1)?.kill()?;
    let summarized = Vec::from_iter(files.iter().filter(|file| std::fs::remove_file(summary_of(file)).is_ok()));
    cluster.start_stopped_node(1).await?;
    let pid = cluster.node(1)?.pid().context("a running node")?;
    let before_us = process_cpu_us(pid)?;
    wait_for_summaries(&data).await?;
    let summarized_records = records as f64 * summarized.iter().map(|file| bytes(file)).sum::<f64>() / log_bytes;
    if summarized_records > 0.0 {
        let record_us = (process_cpu_us(pid)? - before_us) as f64 / summarized_records;
        results.add_figure("CPU to summarize a record", record_us, "µs");
        results.add_ratio("summary_cpu_vs_verifying", Some(record_us), Some(verify_us), 1.5, 2.5);
    }
    Ok(())
}

struct CommandCost {
    seconds: f64,
    cpu_seconds: f64,
    /// Of resident memory.
    peak_mib: f64,
}

/// Runs `claviger` under GNU time, with `files` after its arguments.
fn run_and_measure(cluster: &ProcessCluster, arguments: &str, files: &[PathBuf]) -> Result<CommandCost> {
    let mut command = Command::new("time");
    command.args(["--format", "%U %S %M"]).arg(binary("claviger")?);
    command.args(arguments.split(' ')).args(files).stdout(Stdio::null());

    let began = Instant::now();
    let ended = cluster.cli_as(&cluster.auditor).apply_env_to(&mut command).output().context("GNU time")?;
    let seconds = began.elapsed().as_secs_f64();

    let stderr = String::from_utf8_lossy(&ended.stderr);
    // `doctor` exits with another status, because this cluster has one node and no backup.
    let is_complete = ended.status.success() || (arguments == "doctor" && !stderr.contains("error"));
    let last_line = stderr.lines().last().unwrap_or_default();
    let figures: Vec<f64> = last_line.split(' ').filter_map(|word| word.parse().ok()).collect();

    match figures[..] {
        [user, system, kib] if is_complete => {
            Ok(CommandCost { seconds, cpu_seconds: user + system, peak_mib: kib / 1024.0 })
        }
        _ => Err(HarnessError::new(format!("claviger {arguments}: {stderr}"))),
    }
}
