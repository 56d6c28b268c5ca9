//! Records confirmed backups, and reports which data they do not cover.

use crate::service::change::CHANGE_ATTEMPTS_MAX;
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::decide::{self, BackupCoverage, BackupPoint, BackupProblem, ClusterKeyPolicy, subject};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Lineage, Revision};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{ConfirmSnapshot, GetBackupStatus};
use claviger_env::entropy;

pub struct SnapshotConfirmation {
    pub lineage: Lineage,
    /// None if the confirmation comes from version 0.4.0 of the backup program.
    pub point: Option<BackupPoint>,
    pub problem: Option<BackupProblem>,
}

pub struct BackupStatus {
    pub coverage: BackupCoverage,
    pub key_policy: ClusterKeyPolicy,
    pub generation: u64,
    pub revision: Revision,
}

impl Service {
    /// Trusts the caller's report that a snapshot was stored and read back. Returns true if the state records this snapshot or a later
    /// one. A sealed node cannot change the state, so on a sealed node the call only writes its audit record.
    pub async fn confirm_snapshot(&self, ctx: &RequestContext, req: SnapshotConfirmation) -> Result<bool, Error> {
        ctx.set_audit_details(Vec::from_iter(req.problem.map(subject::for_backup_problem).map(str::to_owned)));

        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let txn = {
                let read_view = ctx.await_read_view(ReadOptions::default()).await?;
                let permit = self.authorize::<ConfirmSnapshot>(ctx.caller()?, Cluster, &read_view)?;

                if self.ledger.lineage() != Some(req.lineage) {
                    return Err(InvalidRequest::BadRequest(
                        "the snapshot's lineage belongs to another cluster; confirm the snapshot with the cluster that \
                         saved it",
                    )
                    .into());
                }
                let Some(point) = req.point else { return Ok(false) };
                point.check_against_history(&read_view.ledger, read_view.revision())?;
                self.copy_lag.note_confirmed_backup(self.boottime());

                let has_level = read_view.ledger.feature_level() >= FeatureLevel::SAFE_ROTATION;
                let Some(opened) = read_view.unsealed_keys().ok().filter(|_| has_level) else { return Ok(false) };
                let txn_ctx = opened.txn_ctx(&read_view.ledger, self.env.clock.now());
                decide::record_confirmed_backup(&txn_ctx, &permit, point, &mut entropy::new_drbg(&*self.env.entropy))?
            };

            let Some(txn) = txn else { return Ok(true) };
            if self.try_commit_once(txn).await? {
                return Ok(true);
            }
        }

        Err(UnavailableReason::Contended.into())
    }

    pub async fn get_backup_status(&self, ctx: &RequestContext) -> Result<BackupStatus, Error> {
        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        let _permit = self.authorize::<GetBackupStatus>(ctx.caller()?, Cluster, &read_view)?;
        self.copy_lag.note_status_call(self.boottime());

        Ok(BackupStatus {
            coverage: BackupCoverage::from_view(&read_view.ledger)?,
            key_policy: ClusterKeyPolicy::from_view(&read_view.ledger)?,
            generation: read_view.ledger.newest_config().map_or(0, |newest| newest.config.generation),
            revision: read_view.revision(),
        })
    }

    /// Reads the backup coverage from this node's local records. Returns None below feature level 9.
    pub(crate) fn read_backup_coverage(&self) -> Option<BackupCoverage> {
        let view = self.ledger.view();
        if view.feature_level() < FeatureLevel::SAFE_ROTATION {
            return None;
        }
        BackupCoverage::from_view(&view).ok()
    }
}
