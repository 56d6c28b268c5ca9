//! Receives the snapshot from which a node without a cluster will recover.

use crate::service::RequestContext;
use crate::unsealer::Unsealer;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::RestoreSnapshot;
use claviger_ledger::{RestoreFailed, RestoredSnapshot, SnapshotRestore};
use futures_util::{Stream, StreamExt};

/// Replaces the message about an initialized cluster with one about restoring a snapshot.
fn reword_initialized_error_for_restore(error: Error) -> Error {
    match error {
        Error::InvalidRequest(InvalidRequest::AlreadyInitialized) => InvalidRequest::FailedPrecondition(
            "this node belongs to a cluster already: restore onto a node that was never initialized",
        )
        .into(),
        other => other,
    }
}

fn restore_failure_to_error(why: RestoreFailed) -> Error {
    tracing::warn!(%why, "a snapshot was not restored");
    match why {
        RestoreFailed::NotEmpty => {
            InvalidRequest::FailedPrecondition("this node belongs to a cluster, or is receiving another snapshot now")
        }
        RestoreFailed::Broken(_) => {
            InvalidRequest::FailedPrecondition("the snapshot is incomplete, or no member of its cluster has signed it")
        }
        RestoreFailed::OtherCluster => InvalidRequest::FailedPrecondition(
            "the snapshot's cluster or region differs from this node's configuration",
        ),
        RestoreFailed::NoCustodians => InvalidRequest::FailedPrecondition(
            "the snapshot's cluster has no custodians, and only custodians can let a node continue from it",
        ),
        RestoreFailed::Disk(_) => return UnavailableReason::Stopping.into(),
    }
    .into()
}

impl Unsealer {
    /// Restores a snapshot from a file to a node that belongs to no cluster. The snapshot is used once custodians have
    /// signed a mandate.
    pub async fn stage_snapshot_for_recovery(
        &self,
        ctx: &RequestContext,
        mut pieces: impl Stream<Item = Result<bytes::Bytes, Error>> + Unpin,
    ) -> Result<RestoredSnapshot, Error> {
        let view = self.service.ledger.view();
        let permit = self.service.authorizer.authorize::<RestoreSnapshot>(ctx.caller()?, Cluster, &view, None);
        drop(permit.map_err(reword_initialized_error_for_restore)?);
        drop(view);

        *self.restored.lock() = None;
        *self.recovery.lock() = None;

        let mut restoring: SnapshotRestore =
            self.service.ledger.begin_restore().await.map_err(restore_failure_to_error)?;
        while let Some(piece) = pieces.next().await {
            restoring.verify_and_stage_bytes(&piece?).await.map_err(restore_failure_to_error)?;
        }
        let restored = restoring.verify_and_finish_staging().await.map_err(restore_failure_to_error)?;

        let genesis = restored.chain.signed_genesis().map(|founding| &founding.genesis);
        if genesis.is_none_or(|g| g.cluster != self.service.config.cluster || g.region != self.service.config.region) {
            return Err(restore_failure_to_error(RestoreFailed::OtherCluster));
        }

        *self.restored.lock() = Some(restored.clone());
        Ok(restored)
    }

    /// The snapshot that was restored to this node, if the node still belongs to no cluster.
    pub(crate) fn restored_snapshot(&self) -> Option<RestoredSnapshot> {
        self.restored.lock().clone().filter(|_| self.service.ledger.lineage().is_none())
    }
}
