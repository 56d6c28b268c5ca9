//! Exports the state as a backup file: ciphertext, with its proof.

use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::name::Digest;
use claviger_core::policy::Cluster;
use claviger_core::policy::action::SaveSnapshot;
use claviger_core::snapshot::file;
use claviger_env::{runtime, watch};
use claviger_ledger::SnapshotExport;
use futures_util::future::select;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Maximum number of concurrent snapshot exports. Each export keeps old versions of the records on the disk.
const CONCURRENT_EXPORTS_MAX: usize = 2;

/// Longest time that the export of one file may take, in seconds. Without this limit, a caller that stops reading would keep old record
/// versions on the disk forever.
const EXPORT_SECONDS_MAX: u64 = 3_600;

type PinnedExport = Mutex<Option<(SnapshotExport, Arc<()>)>>;

/// A file that is being sent.
pub struct SnapshotFile {
    service: Arc<Service>,
    /// Counts towards [`CONCURRENT_EXPORTS_MAX`]. None once the time limit has passed, or the node stops.
    pinned: Arc<PinnedExport>,
    stage: SnapshotFileStage,
    /// Dropping this ends the task that enforces the time limit.
    _in_use: watch::Sender<()>,
}

enum SnapshotFileStage {
    Head,
    Parts,
    Seal(Digest),
    Done,
}

impl Service {
    /// Begins to export the current state. The state is as fresh as the state behind any other answer.
    pub async fn begin_snapshot_export(self: &Arc<Self>, ctx: &RequestContext) -> Result<SnapshotFile, Error> {
        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        let _permit = self.authorize::<SaveSnapshot>(ctx.caller()?, Cluster, &read_view)?;
        drop(read_view);

        // Refuse on a rehearsal node, because its snapshot would look like the newest backup.
        if self.ledger.is_restore_rehearsal() {
            return Err(InvalidRequest::FailedPrecondition(
                "this node only rehearses a restore: save the real cluster instead",
            )
            .into());
        }

        // This node signs the file, so its state must be confirmed first. The same check runs before the node is opened.
        self.require_state_confirmed_by_voters().await?;

        let export_guard = self.limits.snapshot_exports.clone();
        if Arc::strong_count(&export_guard) > CONCURRENT_EXPORTS_MAX + 1 {
            return Err(UnavailableReason::Overloaded.into());
        }

        let export = self
            .ledger
            .export_snapshot()
            .map_err(export_failure_to_logged_error)?
            .ok_or(UnavailableReason::NotInitialized)?;
        let pinned = Arc::new(Mutex::new(Some((export, export_guard))));
        let (in_use, file_dropped) = watch::channel(());
        runtime::spawn(release_export_on_timeout_or_stop(
            Arc::downgrade(&pinned),
            self.stopping.subscribe(),
            file_dropped,
        ));

        Ok(SnapshotFile { service: self.clone(), pinned, stage: SnapshotFileStage::Head, _in_use: in_use })
    }
}

impl SnapshotFile {
    /// Returns the next bytes of the file, up to one part. Returns None after the end of the file.
    pub fn next_piece(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let mut pinned = self.pinned.lock();
        let (export, _) = pinned.as_mut().ok_or(UnavailableReason::Deadline)?;

        let (stage, piece) = match &self.stage {
            SnapshotFileStage::Head => (SnapshotFileStage::Parts, file::encode_header(export.header())),
            SnapshotFileStage::Parts => {
                let (part, link) =
                    export.next_part().map_err(export_failure_to_logged_error)?.ok_or(MISSING_END_ERROR)?;
                let next_stage =
                    if file::is_end_part(&part) { SnapshotFileStage::Seal(link) } else { SnapshotFileStage::Parts };
                (next_stage, file::encode_part(&part, &link))
            }
            SnapshotFileStage::Seal(link) => {
                let config = &self.service.config;
                (SnapshotFileStage::Done, file::encode_signed_trailer(config.node, &config.identity, link))
            }
            SnapshotFileStage::Done => return Ok(None),
        };
        drop(pinned);

        self.stage = stage;
        Ok(Some(piece))
    }
}

/// Releases the old versions after the time limit, or when the node stops, even if the caller stopped reading.
async fn release_export_on_timeout_or_stop(
    pinned: Weak<PinnedExport>,
    mut stopping: watch::Receiver<bool>,
    mut file_dropped: watch::Receiver<()>,
) {
    let stops = pin!(stopping.wait_for(|stopping| stopping.then_some(())));
    let is_dropped = pin!(file_dropped.changed());
    let _ = runtime::timeout(Duration::from_secs(EXPORT_SECONDS_MAX), select(stops, is_dropped)).await;

    if let Some(pinned) = pinned.upgrade() {
        *pinned.lock() = None;
    }
}

const MISSING_END_ERROR: InternalError = InternalError("a snapshot ended before its last part");

fn export_failure_to_logged_error(why: String) -> InternalError {
    tracing::error!(why, "a snapshot of the state cannot be made");
    InternalError("a snapshot of the state cannot be made")
}

#[cfg(test)]
mod tests {
    use crate::test_cluster::{TestCluster, run_with_paused_clock};
    use claviger_core::policy::Operation;

    #[test]
    fn finished_exports_leave_no_task_behind() {
        const EXPORTS: usize = 100;
        let count_tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();

        run_with_paused_clock(async {
            let cluster = TestCluster::start_initialized_and_sealed().await;
            let service = cluster.node(1).service().clone();
            let tasks_before = count_tasks();

            for _ in 0..EXPORTS {
                let ctx = service.begin_request_for_certificate(Some(&cluster.admin.der), Operation::SaveSnapshot);
                service.begin_snapshot_export(&ctx).await.unwrap();
            }

            assert!(count_tasks() < tasks_before + EXPORTS / 2);
        });
    }
}
