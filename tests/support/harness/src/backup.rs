//! A running `claviger-backup run`.

use crate::cluster::ProcessCluster;
use crate::error::{ErrorContext, Result};
use crate::load::new_client;
use crate::pki::identity_uri;
use crate::process::Process;
use crate::tool::{Tool, binary};
use std::process::Command;
use std::time::{Duration, Instant};

/// After a slow copy, the program pauses nine times as long.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(300);
const ASK_EVERY: Duration = Duration::from_millis(50);

/// `claviger-backup` as a new auditor, with a new folder of the same name as its destination.
pub fn prepare_backup_tool(cluster: &ProcessCluster, name: &str) -> Result<Tool> {
    let auditor = cluster.callers.issue("service", name)?;
    cluster.cli_as(&cluster.administrator).must(&["role", "grant", &identity_uri("service", name), "auditor"])?;

    let folder = cluster.folder.join(name);
    std::fs::create_dir(&folder)?;
    Ok(cluster.cli_as(&auditor).with_program(binary("claviger-backup")?).with("CLAVIGER_BACKUP_TO", folder))
}

/// Starts `claviger-backup run` with the environment of `tool`. `log` names its log file.
pub fn spawn_backup_program(cluster: &ProcessCluster, tool: &Tool, log: &str, options: &[&str]) -> Result<Process> {
    let mut command = Command::new(binary("claviger-backup")?);
    Process::start(&cluster.folder, log, tool.apply_env_to(&mut command).arg("run").args(options))
}

/// Waits until a confirmed backup holds all key material, and opens with the current shares. Returns the backup's revision.
pub async fn wait_for_confirmed_backup(cluster: &ProcessCluster) -> Result<u64> {
    let client = new_client(cluster, &cluster.administrator)?;
    let started = Instant::now();
    loop {
        if let Some(status) = client.backup_status().await?
            && let Some(backup) = status.confirmed
            && backup.generation == status.generation
            && backup.share_epoch == status.share_epoch
            && backup.revision >= status.material_revision
        {
            return Ok(backup.revision);
        }

        (started.elapsed() < CONFIRMED_WITHIN).then_some(()).context("no backup of the newest keys was confirmed")?;
        tokio::time::sleep(ASK_EVERY).await;
    }
}
