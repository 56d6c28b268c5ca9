//! Tells the cluster which state a verified backup holds.

use crate::failure::BackupFailure;
use crate::name::BackupName;
use claviger_client::{Client, v1};
use claviger_core::name::Lineage;

/// Returns true if the cluster has recorded this backup, or a later one. The backup is good even if this fails.
pub async fn confirm(client: &Client, lineage: &Lineage, name: &BackupName) -> Result<bool, BackupFailure> {
    let why = match client.confirm_backup(&lineage.0, name.point()).await {
        Ok(true) => return Ok(matches!(client.backup_status().await, Ok(Some(status)) if is_recorded(name, &status))),
        Ok(false) => "the cluster can record it only when all nodes run 0.4.0 or later".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(BackupFailure::new("the backup is good, but `claviger report` will not count it", why))
}

pub fn is_recorded(name: &BackupName, status: &v1::GetBackupStatusResponse) -> bool {
    status.confirmed.is_some_and(|point| point.generation == name.generation && point.revision >= name.revision)
}
