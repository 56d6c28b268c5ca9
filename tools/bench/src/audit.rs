//! Measures `claviger audit search` and `claviger report` on a long audit log: their time, and their peak memory against
//! that on a log of a tenth of the length.

use super::{BenchPlan, BenchResults, prepare_cluster};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::fixture::ensure_key;
use claviger_harness::tool::binary;
use claviger_proto::v1::{BatchEncryptRequest, EncryptRequest, GetAuditHeadRequest};
use std::process::{Command, Stdio};
use std::time::Instant;

/// Items of a batch. Each has a key of its own, because like items share a record.
const KEYS: u64 = 100;
const COMMANDS: [&str; 3] = ["audit search --output csv", "audit search --refused", "report"];

pub async fn measure_long_log(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let mut cluster = prepare_cluster(1, &plan.clavigerd, plan.threads)?;
    cluster.start_open_and_grant_roles().await?;
    cluster.wait_for_newest_feature_level().await?;
    let mut batch = BatchEncryptRequest::default();
    for number in 0..KEYS {
        let name = format!("tenants/default/keys/k{number}");
        ensure_key(&cluster, &name).await?;
        batch.requests.push(EncryptRequest { name, ..Default::default() });
    }
    let (service, mut peaks) = (cluster.connect(1, &cluster.service).await?, Vec::new());
    let auditor = cluster.connect(1, &cluster.auditor).await?;
    for records in [plan.audit_records / 10, plan.audit_records] {
        // One batch at a time: like items of batches that arrive together would share a record.
        while auditor.audit().get_audit_head(GetAuditHeadRequest {}).await?.into_inner().pages < records {
            for _ in 0..100 {
                service.crypto().batch_encrypt(batch.clone()).await?;
            }
        }
        let mut highest_mib = 0.0_f64;
        for command in COMMANDS {
            let (seconds, peak_mib) = run_and_measure(&cluster, command)?;
            results.add_figure(format!("{records} records: {command}"), seconds, "s");
            results.add_figure(format!("{records} records: {command}: peak memory"), peak_mib, "MiB");
            highest_mib = highest_mib.max(peak_mib);
        }
        peaks.push(highest_mib);
    }
    results.add_ratio("audit_memory_vs_a_tenth", Some(peaks[1]), Some(peaks[0]), 1.1, 1.5);
    Ok(())
}

/// Seconds, and the peak of resident memory in MiB, as GNU time reports it.
fn run_and_measure(cluster: &ProcessCluster, arguments: &str) -> Result<(f64, f64)> {
    let (mut command, began) = (Command::new("time"), Instant::now());
    command.args(["--format", "%M"]).arg(binary("claviger")?).args(arguments.split(' ')).stdout(Stdio::null());
    let ended = cluster.cli_as(&cluster.auditor).apply_env_to(&mut command).output().context("GNU time")?;
    let stderr = String::from_utf8_lossy(&ended.stderr);
    let kib = stderr.lines().last().and_then(|line| line.parse::<f64>().ok()).filter(|_| ended.status.success());
    Ok((began.elapsed().as_secs_f64(), kib.context(format!("claviger {arguments}: {stderr}"))? / 1024.0))
}
