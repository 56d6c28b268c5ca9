//! Fills a node's audit log, finds its files, and verifies it offline, as an auditor would.

use crate::cluster::{ProcessCluster, SETTLED_WITHIN};
use crate::connection::NodeConnection;
use crate::error::{ErrorContext, Result};
use crate::fixture::ensure_key;
use crate::pki::path;
use crate::tool::Tool;
use claviger_proto::v1::{BatchEncryptRequest, EncryptRequest, GetAuditHeadRequest};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Nodes do not summarize shorter files.
const SUMMARIZED_FILE_BYTES_MIN: u64 = 1 << 20;

/// Verifies one node's audit log with the command line. Returns its number of records.
pub fn verify_audit_log_of_node(cluster: &ProcessCluster, id: u64) -> Result<u64> {
    let settings = &cluster.node(id)?.settings;
    verify_audit_log_in_folder(&cluster.cli_as(&cluster.auditor), &settings.peers.1.cert, &settings.data)
}

/// Verifies the audit log in a data folder against the node's peer certificate. Returns its number of records.
pub fn verify_audit_log_in_folder(tool: &Tool, cert: &Path, data: &Path) -> Result<u64> {
    let files = audit_log_files(data)?;
    let mut args = vec!["--output", "json", "audit", "verify", "--cert", path(cert)];
    args.extend(files.iter().map(|f| path(f)));
    let verdict = tool.must(&args)?.json()?;
    verdict["pages"].as_u64().context(format!("no number of records in {verdict}"))
}

/// The files of an audit log, in order.
pub fn audit_log_files(data: &Path) -> Result<Vec<PathBuf>> {
    let folder = data.join("files");
    let listed = std::fs::read_dir(&folder).context(folder.display())?;
    let mut files: Vec<_> = listed.filter_map(|f| Some(f.ok()?.path())).filter(|f| is_audit_file(f)).collect();
    files.sort();
    Ok(files)
}

fn is_audit_file(file: &Path) -> bool {
    file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("audit"))
}

/// The path that the summary of this audit file has.
pub fn summary_of(audit_file: &Path) -> PathBuf {
    audit_file.with_file_name(audit_file.file_name().unwrap_or_default().to_string_lossy().replace("audit", "summary"))
}

/// Waits until every finished file of the log has a summary.
pub async fn wait_for_summaries(data: &Path) -> Result<()> {
    let bytes = |file: &Path| file.metadata().map_or(0, |file| file.len());
    for file in audit_log_files(data)?.iter().rev().skip(1).filter(|file| bytes(file) >= SUMMARIZED_FILE_BYTES_MIN) {
        let began = Instant::now();
        while bytes(&summary_of(file)) == 0 {
            (began.elapsed() < SETTLED_WITHIN).then_some(()).context(format!("{} has no summary", file.display()))?;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    Ok(())
}

/// Makes the audit log of node 1 long. It uses 100 keys evenly, and the key `rare` in one refused call of every 10,000.
pub struct LogFiller {
    service: NodeConnection,
    auditor: NodeConnection,
    batch: BatchEncryptRequest,
}

impl LogFiller {
    pub const KEYS: u64 = 100;

    pub fn key_name(number: u64) -> String {
        format!("tenants/default/keys/k{number}")
    }

    pub async fn create_keys(cluster: &ProcessCluster) -> Result<LogFiller> {
        cluster.wait_for_newest_feature_level().await?;
        // Each item has a key of its own, because like items share a record.
        let mut batch = BatchEncryptRequest::default();
        for name in (0..Self::KEYS).map(Self::key_name) {
            ensure_key(cluster, &name).await?;
            batch.requests.push(EncryptRequest { name, ..Default::default() });
        }
        let (service, auditor) =
            (cluster.connect(1, &cluster.service).await?, cluster.connect(1, &cluster.auditor).await?);
        Ok(LogFiller { service, auditor, batch })
    }

    /// Returns the length of the log, which is then at least `records`.
    pub async fn fill_to(&self, records: u64) -> Result<u64> {
        loop {
            let length = self.auditor.audit().get_audit_head(GetAuditHeadRequest {}).await?.into_inner().pages;
            if length >= records {
                return Ok(length);
            }
            // One batch at a time: like items of batches that arrive together would share a record.
            for _ in 0..100 {
                self.service.crypto().batch_encrypt(self.batch.clone()).await?;
            }
            let missing_key = EncryptRequest { name: "tenants/default/keys/rare".into(), ..Default::default() };
            self.service.crypto().encrypt(missing_key).await.err().context("a refusal")?;
        }
    }
}
