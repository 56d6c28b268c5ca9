//! Tells the cluster which state a verified backup holds.

use crate::destination::Destination;
use crate::failure::BackupFailure;
use crate::name::BackupName;
use claviger_client::{Client, Error, v1};
use claviger_core::name::Lineage;

/// Returns true if the cluster has recorded this backup, or a later one. The backup is good even if this fails.
pub async fn confirm(
    client: &Client,
    destination: &Destination,
    lineage: &Lineage,
    name: &BackupName,
    problem: v1::BackupProblem,
) -> Result<bool, BackupFailure> {
    const NOT_COUNTED: &str = "the backup is good, but `claviger report` will not count it";

    if let Some(folder) = destination.find_data_folder_above() {
        let why = format!("it is in the data folder {}, and would be lost with that node", folder.display());
        return Err(BackupFailure::new(NOT_COUNTED, why).with_hint("choose a destination on another host: --to"));
    }

    let mut confirmed = client.confirm_backup_with_problem(&lineage.0, name.point(), problem).await;
    // Nodes before 0.6.0 refuse a request that reports a problem.
    if problem != v1::BackupProblem::Unspecified && matches!(confirmed, Err(Error::Refused { .. })) {
        confirmed = client.confirm_backup(&lineage.0, name.point()).await;
    }

    let why = match confirmed {
        Ok(true) => return Ok(matches!(client.backup_status().await, Ok(Some(status)) if is_recorded(name, &status))),
        Ok(false) => "the cluster can record it only when all nodes run 0.4.0 or later".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(BackupFailure::new(NOT_COUNTED, why))
}

pub fn is_recorded(name: &BackupName, status: &v1::GetBackupStatusResponse) -> bool {
    status.confirmed.is_some_and(|point| point.generation == name.generation && point.revision >= name.revision)
}
