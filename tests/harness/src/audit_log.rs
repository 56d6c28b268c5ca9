//! Verifies a node's audit log offline, as an auditor would.

use crate::cluster::ProcessCluster;
use crate::error::{ErrorContext, Result};
use crate::pki::path;
use crate::tool::Tool;
use std::path::{Path, PathBuf};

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
