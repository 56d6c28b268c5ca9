//! The records of rotations that wait until their new version is backed up or replicated.
//!
//! These records are separate from the key records for two reasons. Nodes can find them without reading all keys, and release 0.4.0
//! can still read every key in a snapshot.

use super::TxnContext;
use super::approvals::current_generation;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::error::InternalError;
use crate::keys::key::KeyRecord;
use crate::name::KeyName;
use crate::record::{Collection, RecordKey, Table, TenantTag, generation_base_revision};
use crate::spiffe::SpiffeId;
use crate::time::UnixMs;

const FORMAT: u16 = 1;
const PENDING_ROTATIONS: Collection = Collection { table: Table::Ticket, tenant: TenantTag([1; 16]) };
/// If the requester calls again within this time after the rotation has finished, the call counts as a retry. Measured in cluster time.
const REPEAT_WITHIN_MS: u64 = 15 * 60_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingRotation {
    pub key: KeyName,
    /// The version that becomes primary.
    pub version: u32,
    /// The last caller who requested the rotation and has not yet received a success response. None for a scheduled rotation.
    pub requester: Option<SpiffeId>,
    /// When a node made the version primary in the background. None until that happens.
    pub finished_at: Option<UnixMs>,
}

impl PendingRotation {
    pub(super) fn record_key(txn_ctx: &TxnContext<'_>, name: &KeyName) -> RecordKey {
        let Collection { table, tenant } = PENDING_ROTATIONS;
        RecordKey { table, tenant, tag: txn_ctx.keyring.key_record_key(name).tag }
    }

    pub(super) fn find(txn_ctx: &TxnContext<'_>, name: &KeyName) -> Result<Option<PendingRotation>, InternalError> {
        let found =
            txn_ctx.encrypted_records().read_and_decrypt(txn_ctx.view, &PendingRotation::record_key(txn_ctx, name))?;
        let Some((pending, written)) = found else { return Ok(None) };

        // The requester may have seen a success that a recovery has since lost. In that case its next call is not a retry.
        let is_from_before_recovery = written <= generation_base_revision(current_generation(txn_ctx)?);
        Ok(Some(if is_from_before_recovery { PendingRotation { requester: None, ..pending } } else { pending }))
    }

    /// True while this rotation's version is still the key's next version. False once the version has become primary, or once an import
    /// has added a later version.
    pub(super) fn is_unfinished(&self, key: &KeyRecord) -> bool {
        key.prepared_next_version().is_some_and(|next| next.number == self.version)
    }

    /// True if the rotation is unfinished and may be finished. False while the key, its primary version or the new version is disabled,
    /// because finishing the rotation must not undo an administrator's decision.
    pub(super) fn is_waiting(&self, key: &KeyRecord) -> bool {
        self.is_unfinished(key) && key.version_for_encryption().and(key.version_for_decryption(self.version)).is_ok()
    }

    pub(super) fn has_just_finished(&self, key: &KeyRecord, now: UnixMs) -> bool {
        let is_in_use = key.version_for_encryption().is_ok_and(|primary| primary.number == self.version);
        is_in_use && self.finished_at.is_some_and(|time| now.ms_since(time) < REPEAT_WITHIN_MS)
    }
}

impl Canonical for PendingRotation {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT);
        self.key.write(w);
        w.u32(self.version).option(self.requester.as_ref()).option(self.finished_at.as_ref());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a pending rotation has an unknown format"));
        }
        Ok(PendingRotation {
            key: KeyName::read(r)?,
            version: r.u32()?,
            requester: r.option()?,
            finished_at: r.option()?,
        })
    }
}

pub fn has_waiting_rotation(txn_ctx: &TxnContext<'_>, key: &KeyRecord) -> bool {
    key.prepared_next_version().is_some()
        && matches!(PendingRotation::find(txn_ctx, &key.name), Ok(Some(pending)) if pending.is_waiting(key))
}

/// Returns up to `limit` pending rotations, each with its record tag. An unreadable record is returned as None.
pub fn scan_pending_rotations(
    txn_ctx: &TxnContext<'_>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Vec<([u8; 32], Option<PendingRotation>)> {
    let found = txn_ctx.view.scan_collection(&PENDING_ROTATIONS, after, limit);
    found.iter().map(|(key, record)| (key.tag, txn_ctx.decrypt_or_skip(key, record).ok().flatten())).collect()
}
