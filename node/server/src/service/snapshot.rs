//! Exports the state as a backup file: ciphertext, with its proof.

use super::{ReadOptions, RequestContext, Service};
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::name::Digest;
use claviger_core::policy::Cluster;
use claviger_core::policy::action::SaveSnapshot;
use claviger_core::snapshot::file;
use claviger_env::{runtime, watch};
use claviger_ledger::SnapshotExport;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Most snapshots that are exported at the same time: each keeps old versions of the records on the disk.
const SAVES_MAX: usize = 2;

/// Longest time for one file, in seconds. Otherwise a caller that stops reading would keep old versions forever.
const SAVE_S_MAX: u64 = 3_600;

type Pinned = Mutex<Option<(SnapshotExport, Arc<()>)>>;

/// A file that is being sent.
pub struct SnapshotFile {
    service: Arc<Service>,
    /// Counts towards [`CONCURRENT_EXPORTS_MAX`]. None once the time limit has passed, or the node stops.
    pinned: Arc<Pinned>,
    stage: Stage,
}

enum Stage {
    Head,
    Parts,
    Seal(Digest),
    Over,
}

impl Service {
    /// Exports the current state, as fresh as every other answer.
    pub async fn save_snapshot(self: &Arc<Self>, ctx: &RequestContext, (): ()) -> Result<SnapshotFile, Error> {
        let reading = ctx.reading(ReadOptions::default()).await?;
        let _permit = self.permit::<SaveSnapshot>(ctx.caller()?, Cluster, &reading)?;
        drop(reading);
        // A snapshot of a rehearsal node would look like the newest backup.
        if self.ledger.is_rehearsal() {
            return Err(InvalidRequest::Unmet("this node only rehearses a restore: save the real cluster").into());
        }
        // This node signs the file, so its state must be confirmed first, as before it is opened.
        self.believed().await?;
        let leave = self.saving.clone();
        if Arc::strong_count(&leave) > SAVES_MAX + 1 {
            return Err(UnavailableReason::Overloaded.into());
        }
        let image = self.ledger.image().map_err(unreadable)?.ok_or(UnavailableReason::NotInitialized)?;
        let pinned = Arc::new(Mutex::new(Some((image, leave))));
        runtime::spawn(let_go(Arc::downgrade(&pinned), self.stopping.subscribe()));
        Ok(SnapshotFile { service: self.clone(), pinned, stage: Stage::Head })
    }
}

impl SnapshotFile {
    /// The next bytes of the file, at most one part; none after its end.
    pub fn piece(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let mut pinned = self.pinned.lock();
        let (image, _) = pinned.as_mut().ok_or(UnavailableReason::Deadline)?;
        let (stage, piece) = match &self.stage {
            Stage::Head => (Stage::Parts, file::head_bytes(image.header())),
            Stage::Parts => {
                let (part, link) = image.part().map_err(unreadable)?.ok_or(ENDLESS)?;
                let over = file::is_end(&part);
                (if over { Stage::Seal(link) } else { Stage::Parts }, file::part_bytes(&part, &link))
            }
            Stage::Seal(link) => {
                let config = &self.service.config;
                (Stage::Over, file::seal_bytes(config.node, &config.identity, link))
            }
            Stage::Over => return Ok(None),
        };
        drop(pinned);
        self.stage = stage;
        Ok(Some(piece))
    }
}

/// Releases the old versions after the time limit, or when the node stops, even if the caller stopped reading.
async fn let_go(pinned: Weak<Pinned>, mut stopping: watch::Receiver<bool>) {
    let stops = stopping.until(|stopping| stopping.then_some(()));
    // Ends at the time limit, when the node stops, or when the service is gone.
    let _ = runtime::timeout(Duration::from_secs(SAVE_S_MAX), stops).await;
    if let Some(pinned) = pinned.upgrade() {
        *pinned.lock() = None;
    }
}

const ENDLESS: InternalError = InternalError("an image has no end");

fn unreadable(why: String) -> InternalError {
    tracing::error!(why, "a snapshot of the state cannot be made");
    InternalError("a snapshot of the state cannot be made")
}
