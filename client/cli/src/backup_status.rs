//! Finds the changes that are missing from the confirmed backups and from the second region.

use claviger_client::{Client, Error, v1};
use std::time::{Duration, Instant};

const POLL_EVERY: Duration = Duration::from_millis(250);

/// The reason why the newest backup and the current shares could not restore every key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupGap {
    /// The cluster has no record of a confirmed backup and its revision.
    NoBackup,
    /// The newest backup needs the shares of this epoch.
    OldShares(u32),
    NewMaterial,
    /// The newest backup was made with different slots, and may need an HSM that no longer exists.
    OldSlots,
}

impl BackupGap {
    pub fn find(status: &v1::GetBackupStatusResponse) -> Option<BackupGap> {
        match status.confirmed {
            None => Some(BackupGap::NoBackup),
            Some(backup) if backup.share_epoch != status.share_epoch => Some(BackupGap::OldShares(backup.share_epoch)),
            Some(backup) if backup.revision < status.material_revision => Some(BackupGap::NewMaterial),
            Some(backup) => (backup.revision < status.slots_revision).then_some(BackupGap::OldSlots),
        }
    }

    /// Waits up to `wait` for a running backup program to catch up, and returns the gap that remains. Ignores key material that is added
    /// during the wait.
    pub async fn find_after_waiting(
        client: &Client,
        mut status: v1::GetBackupStatusResponse,
        wait: Duration,
    ) -> Result<Option<BackupGap>, Error> {
        let started = Instant::now();
        while BackupGap::find(&status).is_some_and(|gap| gap != BackupGap::NoBackup) && started.elapsed() < wait {
            tokio::time::sleep(POLL_EVERY).await;
            status.confirmed = client.backup_status().await?.and_then(|newer| newer.confirmed);
        }
        Ok(BackupGap::find(&status))
    }
}

pub fn rotates_after_backup(status: &v1::GetBackupStatusResponse) -> bool {
    status.key_policy.as_ref().is_some_and(|policy| policy.rotate_after_backup)
}

/// True if there is a second region, and none of its nodes is known to have `revision`.
pub async fn is_second_region_behind(client: &Client, revision: u64) -> Result<bool, Error> {
    let is_behind =
        async || Ok(client.cluster_status().await?.second_region.is_some_and(|region| region.revision < revision));
    if !is_behind().await? {
        return Ok(false);
    }
    // Wait before checking again, because even a healthy region needs a round trip or two to catch up.
    tokio::time::sleep(2 * POLL_EVERY).await;
    is_behind().await
}
