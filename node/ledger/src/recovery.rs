//! A mandate on this node's disk. It is stored while the node runs, and carried out at the next start, before Raft
//! begins. If it were carried out while Raft runs, a node could end up voting alone without the right to.
//!
//! From then on the node votes alone, and its log ends with an entry that says so. It answers only discovery frames and
//! serves no keys until the config that begins the next generation is applied. A crash can interrupt any step: the step
//! is then repeated.
//!
//! Must not contain: who may request a mandate and how signatures are gathered (server), what a mandate says (core).

use crate::raft::log::Log;
use crate::raft::restore;
use crate::raft::snapshot::place_of;
use crate::{StartFailed, rollback_check};
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::custody::recovery_grant::{Ground, SignedRecoveryGrant};
use claviger_core::name::{Lineage, NodeId};
use claviger_core::time::UnixMs;
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use std::sync::Arc;

/// In `Space::Node`.
const MANDATE: &[u8] = b"mandate";
const FORMAT: u16 = 1;

/// A mandate, and whether this disk has carried it out.
#[derive(Clone)]
pub(crate) struct Kept {
    carried_out: bool,
    pub signed: SignedRecoveryGrant,
}

impl Canonical for Kept {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).bool(self.carried_out);
        self.signed.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        Ok(Kept { carried_out: r.bool()?, signed: SignedRecoveryGrant::read(r)? })
    }
}

/// Stores a mandate for the next start. If this disk has already carried out a mandate for the same generation, the
/// node continues to vote alone, under the new mandate. A mandate for an earlier generation has no effect any more.
pub(crate) async fn keep(disk: &dyn Disk, signed: SignedRecoveryGrant) -> Result<(), DiskFailed> {
    let before = disk.read(Space::Node, MANDATE)?.and_then(|stored| Kept::from_bytes(&stored).ok());
    let same = |kept: Kept| kept.carried_out && kept.signed.mandate.generation == signed.mandate.generation;
    let (carried_out, mut batch) = (before.is_some_and(same), Batch::default());
    put(&Kept { carried_out, signed }, &mut batch);
    disk.write(batch).await
}

/// A mandate is still carried out this long after it has expired, in milliseconds, because a host takes time to start.
const GRACE_MS: u64 = 3_600_000;

/// Returns the mandate that this disk has carried out, and whether that happened in this call. Deletes a mandate that
/// has expired or whose recovery source no longer exists, because the cluster may have continued meanwhile.
pub(crate) async fn carry_out(
    disk: &Arc<dyn Disk>,
    node: NodeId,
    pinned: Option<Lineage>,
    log: &Log,
    now: UnixMs,
) -> Result<(Option<SignedRecoveryGrant>, bool), StartFailed> {
    let Some(stored) = disk.read(Space::Node, MANDATE).map_err(StartFailed::Disk)? else { return Ok((None, false)) };
    let kept = Kept::from_bytes(&stored).map_err(|_| StartFailed::Damaged("the custodians' mandate"))?;
    if kept.carried_out {
        return Ok((Some(kept.signed), false));
    }
    let mut batch = Batch::default();
    let in_time = now <= kept.signed.mandate.expires.plus_ms(GRACE_MS);
    if !in_time || !prepare(disk, node, log, pinned, &kept.signed, &mut batch)? {
        tracing::error!(
            in_time,
            "the custodians' mandate has expired, or does not match this node, and was deleted: ask for another"
        );
        let mut batch = Batch::default();
        forget(&mut batch);
        disk.write(batch).await.map_err(StartFailed::Disk)?;
        return Ok((None, false));
    }
    // The rollback check's data about the disks of former members is no longer needed.
    rollback_check::forget(&mut batch);
    let kept = Kept { carried_out: true, ..kept };
    put(&kept, &mut batch);
    disk.write(batch).await.map_err(StartFailed::Disk)?;
    Ok((Some(kept.signed), true))
}

/// Adds the writes of a mandate to `batch`. Returns true if its recovery source exists: a log of that cluster that is
/// at least as long, or exactly that snapshot on a disk that holds nothing else.
fn prepare(
    disk: &Arc<dyn Disk>,
    node: NodeId,
    log: &Log,
    pinned: Option<Lineage>,
    signed: &SignedRecoveryGrant,
    batch: &mut Batch,
) -> Result<bool, StartFailed> {
    match &signed.mandate.ground {
        // All log entries stay: some of them may have been acknowledged.
        Ground::Survivor(end) => {
            if pinned != Some(signed.mandate.lineage) {
                return Ok(false);
            }
            let Some(last) = log.last().filter(|last| place_of(last) >= *end) else { return Ok(false) };
            Log::begin_alone(last, true, log.vote(), node, batch);
        }
        Ground::Restored(image) | Ground::Rehearsed(image) => {
            if !log.is_empty() || pinned.is_some() {
                return Ok(false);
            }
            let Some(last) = restore::make_current(disk, image, signed, batch)? else { return Ok(false) };
            Log::begin_alone(last, false, None, node, batch);
        }
    }
    Ok(true)
}

pub(crate) fn forget(batch: &mut Batch) {
    batch.delete(Space::Node, MANDATE);
}

fn put(kept: &Kept, batch: &mut Batch) {
    batch.put(Space::Node, MANDATE, kept.to_bytes());
}
