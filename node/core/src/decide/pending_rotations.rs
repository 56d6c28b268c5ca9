//! The records of rotations that wait until their new version is backed up or replicated.
//!
//! They are separate from the keys' records, so that nodes find them without reading all keys, and 0.4.0 can still open each key
//! in a snapshot.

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
/// For this long after a rotation has finished, in cluster time, another call by its requester counts as a retry.
const REPEAT_WITHIN_MS: u64 = 15 * 60_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingRotation {
    pub key: KeyName,
    /// The version that becomes primary.
    pub version: u32,
    /// The last caller who requested the rotation and has not yet received a success response. None for a scheduled rotation.
    pub requester: Option<SpiffeId>,
    /// Set once a node has made the version primary by itself.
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

    /// False once the version is primary, or an import has added a later one.
    pub(super) fn is_unfinished(&self, key: &KeyRecord) -> bool {
        key.prepared_next_version().is_some_and(|next| next.number == self.version)
    }

    /// False while the key, its primary version or the new version is disabled: finishing must not undo an administrator's
    /// decision.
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

/// Up to `limit` records with their tags. None for a record that cannot be read.
pub fn scan_pending_rotations(
    txn_ctx: &TxnContext<'_>,
    after: Option<[u8; 32]>,
    limit: usize,
) -> Vec<([u8; 32], Option<PendingRotation>)> {
    let found = txn_ctx.view.scan_collection(&PENDING_ROTATIONS, after, limit);
    found.iter().map(|(key, record)| (key.tag, txn_ctx.decrypt_or_skip(key, record).ok().flatten())).collect()
}
