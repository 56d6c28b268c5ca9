//! Finds out why a destination is empty: either it is new, or it has lost its backups (for example, because a disk is not mounted).

use crate::destination::Destination;
use crate::metrics::BackupMetrics;
use claviger_client::{Client, v1};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::policy::Operation;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// How far back the audit logs are searched: far enough for monthly backups.
const SEARCHED_PERIOD: Duration = Duration::from_secs(35 * 86_400);
/// Longest time that the search may delay a backup.
const SEARCH_WAIT: Duration = Duration::from_secs(10);

/// Whether an empty destination should hold backups.
pub enum EarlierBackups {
    /// Earlier backups were made, but are missing. The string describes the evidence.
    Gone(String),
    NotFound,
    /// An audit log could not be searched.
    Unknown,
}

pub async fn find_sign_of_earlier_backups(
    client: &Client,
    destination: &Destination,
    metrics: Option<&Path>,
    to: &str,
) -> EarlierBackups {
    if let Some(file) = metrics.filter(|file| BackupMetrics::has_success_in_file(file, to)) {
        return EarlierBackups::Gone(format!("{} records one", file.display()));
    }
    if destination.get_peers().await.is_some() {
        return EarlierBackups::Gone("only the file peers.toml is left".into());
    }

    tokio::time::timeout(SEARCH_WAIT, search_audit_logs(client)).await.unwrap_or(EarlierBackups::Unknown)
}

/// Searches the audit logs for earlier backups. The logs do not say where a backup was stored, and they can be searched only while the
/// cluster is open.
async fn search_audit_logs(client: &Client) -> EarlierBackups {
    // If no node answers, the backup itself will fail next, with a better message.
    let Ok(status) = client.cluster_status().await else { return EarlierBackups::NotFound };

    let (operation, done) = if status.feature_level >= FeatureLevel::SNAPSHOT_CONFIRMATIONS.0 {
        (Operation::ConfirmSnapshot, "stored a backup")
    } else {
        (Operation::SaveSnapshot, "fetched a snapshot")
    };
    let search = v1::AuditSearch {
        since: SystemTime::now().checked_sub(SEARCHED_PERIOD).map(Into::into),
        caller: client.identity().into(),
        operations: vec![operation.as_str().into()],
        ..Default::default()
    };

    let answers = client.ask_each(SEARCH_WAIT / 2, |node| has_successful_call(node, search.clone())).await;
    if answers.iter().any(|(_, found)| matches!(found, Ok(true))) {
        let sign = format!("the audit log shows that this identity has {done} before");
        EarlierBackups::Gone(format!("{sign}. Ignore this if the destination is new"))
    } else if answers.iter().all(|(_, found)| found.is_ok()) {
        EarlierBackups::NotFound
    } else {
        EarlierBackups::Unknown
    }
}

/// Searches one node's audit log, page by page.
async fn has_successful_call(node: Client, mut search: v1::AuditSearch) -> Result<bool, claviger_client::Error> {
    // A witness never serves its log, so it would make every search incomplete.
    if node.seal_status().await?.witness {
        return Ok(false);
    }

    loop {
        let (records, searched) = node.search_audit(search.clone()).await?;
        let is_found = records.iter().any(|record| record.outcome == "ok");

        search.page_token = searched.map(|searched| searched.next_page_token).unwrap_or_default();
        if is_found || search.page_token.is_empty() {
            return Ok(is_found);
        }
    }
}
