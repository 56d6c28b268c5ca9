//! Stores and carries out a recovery mandate on this node's disk. The mandate is stored while the node runs, and is carried out at the
//! next start, before Raft begins. If it were carried out while Raft runs, a node could become the only voter without being authorized.
//!
//! After carrying out the mandate, the node is the only voter, and its log ends with a membership entry that says so. The node answers
//! only discovery frames, and serves no keys, until it has applied the first config of the next generation. If a crash interrupts a
//! step, the step is repeated.
//!
//! Must not contain: who may request a mandate and how signatures are gathered (server), what a mandate says (core).

use crate::raft::log::RaftLog;
use crate::raft::restore;
use crate::raft::snapshot::log_id_to_header_form;
use crate::{StartFailed, rollback_check};
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::custody::mandate::{RecoverySource, SignedMandate};
use claviger_core::name::{Lineage, NodeId};
use claviger_core::time::UnixMs;
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use std::sync::Arc;

/// Key of the stored mandate in `Space::Node`.
const MANDATE_KEY: &[u8] = b"mandate";
const FORMAT: u16 = 1;

/// A mandate, and whether this disk has carried it out.
#[derive(Clone)]
pub(crate) struct StoredMandate {
    carried_out: bool,
    pub signed: SignedMandate,
}

impl Canonical for StoredMandate {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).bool(self.carried_out);
        self.signed.write(w);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the stored mandate has an unknown format"));
        }
        Ok(StoredMandate { carried_out: r.bool()?, signed: SignedMandate::read(r)? })
    }
}

/// Stores a mandate for the next start. If this disk has already carried out a mandate for the same generation, the node remains the
/// only voter, under the new mandate. A mandate that was carried out for an earlier generation no longer has any effect.
pub(crate) async fn store_mandate(disk: &dyn Disk, signed: SignedMandate) -> Result<(), DiskFailed> {
    let before = disk.read(Space::Node, MANDATE_KEY)?.and_then(|stored| StoredMandate::from_bytes(&stored).ok());
    let carried_out = before
        .is_some_and(|before| before.carried_out && before.signed.mandate.generation == signed.mandate.generation);

    let mut batch = Batch::default();
    put_mandate(&StoredMandate { carried_out, signed }, &mut batch);
    disk.write(batch).await
}

/// Grace period in milliseconds: an expired mandate is still carried out within this time, because a host takes time to start.
const GRACE_MS: u64 = 3_600_000;

/// Whether a disk has carried out a mandate, and when.
pub(crate) enum MandateProgress {
    /// There is no mandate, or it was just deleted.
    Absent,
    CarriedOutBefore(SignedMandate),
    CarriedOutNow(SignedMandate),
}

/// Carries out the stored mandate, once. If the mandate has expired or its recovery source no longer exists, deletes it instead,
/// because the cluster may have continued meanwhile.
pub(crate) async fn carry_out_stored_mandate(
    disk: &Arc<dyn Disk>,
    node: NodeId,
    pinned: Option<Lineage>,
    log: &RaftLog,
    now: UnixMs,
) -> Result<MandateProgress, StartFailed> {
    let Some(stored) = disk.read(Space::Node, MANDATE_KEY).map_err(StartFailed::Disk)? else {
        return Ok(MandateProgress::Absent);
    };
    let stored_mandate = StoredMandate::from_bytes(&stored)
        .map_err(|cause| StartFailed::Damaged(format!("the custodians' mandate cannot be decoded: {cause}")))?;
    if stored_mandate.carried_out {
        return Ok(MandateProgress::CarriedOutBefore(stored_mandate.signed));
    }

    let mut batch = Batch::default();
    let in_time = now <= stored_mandate.signed.mandate.expires.plus_ms(GRACE_MS);
    if !in_time || !add_recovery_writes_if_source_exists(disk, node, log, pinned, &stored_mandate.signed, &mut batch)? {
        tracing::error!(
            in_time,
            "deleted the custodians' mandate, because it has expired or does not match this node: request a new mandate"
        );
        let mut batch = Batch::default();
        delete_mandate(&mut batch);
        disk.write(batch).await.map_err(StartFailed::Disk)?;
        return Ok(MandateProgress::Absent);
    }

    // The rollback check's data about the disks of former members is no longer needed.
    rollback_check::delete_disk_facts(&mut batch);
    let stored_mandate = StoredMandate { carried_out: true, ..stored_mandate };
    put_mandate(&stored_mandate, &mut batch);
    disk.write(batch).await.map_err(StartFailed::Disk)?;

    Ok(MandateProgress::CarriedOutNow(stored_mandate.signed))
}

/// Adds the writes of a mandate to `batch`. Returns true if the mandate's recovery source exists. The source is either a log of the
/// same cluster that is at least as long as the mandate says, or exactly the named snapshot on a disk that holds nothing else.
fn add_recovery_writes_if_source_exists(
    disk: &Arc<dyn Disk>,
    node: NodeId,
    log: &RaftLog,
    pinned: Option<Lineage>,
    signed: &SignedMandate,
    batch: &mut Batch,
) -> Result<bool, StartFailed> {
    match &signed.mandate.source {
        // Keep all log entries, because some of them may have been acknowledged.
        RecoverySource::Survivor(end) => {
            if pinned != Some(signed.mandate.lineage) {
                return Ok(false);
            }
            let Some(last) = log.last_log_id().filter(|last| log_id_to_header_form(last) >= *end) else {
                return Ok(false);
            };
            RaftLog::force_single_voter(last, true, log.durable_vote(), node, batch);
        }
        RecoverySource::Restored(image) | RecoverySource::Rehearsed(image) => {
            if !log.is_empty() || pinned.is_some() {
                return Ok(false);
            }
            let Some(last) = restore::activate_restored_snapshot(disk, image, signed, batch)? else { return Ok(false) };
            RaftLog::force_single_voter(last, false, None, node, batch);
        }
    }

    Ok(true)
}

pub(crate) fn delete_mandate(batch: &mut Batch) {
    batch.delete(Space::Node, MANDATE_KEY);
}

fn put_mandate(stored_mandate: &StoredMandate, batch: &mut Batch) {
    batch.put(Space::Node, MANDATE_KEY, stored_mandate.to_bytes());
}
