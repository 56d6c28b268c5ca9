//! Tracks the newest backup that a caller has confirmed, and which later changes are missing from that backup.

use super::TxnContext;
use super::custody::root_key::slots_collection;
use super::draft::build_background_txn;
use super::newest_config;
use crate::cluster::member_list::Custodians;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::custody::key_slot::SLOTS_MAX;
use crate::drbg::Drbg;
use crate::encrypted_records::read_clear;
use crate::error::InvalidRequest::BadField;
use crate::error::{Error, InternalError};
use crate::feature_level::FeatureLevel;
use crate::name::Revision;
use crate::policy::{ConfirmSnapshot, Permit};
use crate::record::{Collection, RecordKey, RecordView, Table, generation_base_revision};
use crate::txn::{Put, Txn};

const FORMAT: u16 = 1;

/// The state that a backup holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupPoint {
    pub generation: u64,
    pub revision: Revision,
    /// The epoch of the shares that open the backup. It is 0 in a cluster without custodians.
    pub share_epoch: u32,
}

impl BackupPoint {
    fn record_key() -> RecordKey {
        RecordKey::from_number(Table::Proven, 1)
    }

    /// Fails if the backup's state cannot be part of the current generation's history. `revision` is the revision of `view`.
    pub fn check_against_history(&self, view: &dyn RecordView, revision: Revision) -> Result<(), Error> {
        // A backup of an earlier generation may hold changes that a recovery has discarded.
        if newest_config(view)?.is_none_or(|(newest, _)| newest.config.generation != self.generation) {
            return Err(BadField("generation", "is not the cluster's current generation; make a new backup").into());
        }
        if self.revision.0 <= generation_base_revision(self.generation) || self.revision > revision {
            return Err(
                BadField("revision", "was never reached in this generation; send the snapshot's own revision").into()
            );
        }

        let ShareEpoch { epoch, since } = read_share_epoch(view)?;
        let is_possible = if self.revision >= since { self.share_epoch == epoch } else { self.share_epoch < epoch };
        if !is_possible {
            return Err(BadField(
                "share_epoch",
                "was not the current share epoch at this revision; send the epoch from the snapshot",
            )
            .into());
        }
        Ok(())
    }
}

impl Canonical for BackupPoint {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u64(self.generation).u64(self.revision.0).u32(self.share_epoch);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a backup confirmation has an unknown format"));
        }
        Ok(BackupPoint { generation: r.u64()?, revision: Revision(r.u64()?), share_epoch: r.u32()? })
    }
}

/// A problem that a backup program found in its destination. It is written to the audit log, so that `doctor` can report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupProblem {
    /// A backup holds changes that are missing from the cluster's history, for example because nodes were started from old disks.
    LostChanges,
    EarlierBackupsGone,
}

/// The epoch of the current shares. All zero in a cluster without custodians.
#[derive(Default)]
struct ShareEpoch {
    epoch: u32,
    /// The revision at which it began.
    since: Revision,
}

fn read_share_epoch(view: &dyn RecordView) -> Result<ShareEpoch, InternalError> {
    let custodians = read_clear::<Custodians>(view, &RecordKey::singleton(Table::Custodians))?;
    Ok(custodians
        .map(|(custodians, since)| ShareEpoch { epoch: custodians.epoch, since: Revision(since) })
        .unwrap_or_default())
}

/// Shows which changes the newest confirmed backup covers. Computing this needs no key, so it also works on a sealed node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupCoverage {
    pub confirmed: Option<BackupPoint>,
    /// The last revision that added material of a key or an object. 0 if there is none.
    pub material_revision: Revision,
    /// The last revision that added, changed or removed a slot. An older backup may need an HSM that is gone.
    pub slots_revision: Revision,
    pub share_epoch: u32,
}

impl BackupCoverage {
    pub fn from_view(view: &dyn RecordView) -> Result<BackupCoverage, InternalError> {
        let material_revision = match view.collection_version(&Collection::NEW_MATERIAL) {
            // No key material was added since the cluster reached feature level 9, so the exact revision is unknown. Use the last change
            // of the material collection as an upper bound.
            0 => {
                let last_change = view.collection_version(&RecordKey::singleton(Table::Material).collection());
                last_change.min(view.version(&FeatureLevel::record_key()))
            }
            revision => revision,
        };

        let slots = view.scan_collection(&slots_collection(), None, SLOTS_MAX);
        let last_addition_or_removal = view.collection_version(&slots_collection());
        let slots_revision = slots.iter().map(|(_, slot)| slot.version).fold(last_addition_or_removal, u64::max);

        Ok(BackupCoverage {
            slots_revision: Revision(slots_revision),
            confirmed: read_clear(view, &BackupPoint::record_key())?.map(|(point, _)| point),
            material_revision: Revision(material_revision),
            share_epoch: read_share_epoch(view)?.epoch,
        })
    }

    pub fn lacks_material(&self) -> bool {
        self.confirmed.map_or(Revision::ZERO, |backup| backup.revision) < self.material_revision
    }

    pub fn lacks_slots(&self) -> bool {
        self.confirmed.is_none_or(|backup| backup.revision < self.slots_revision)
    }

    /// Returns the revision of the confirmed backup. Returns 0 if there is no confirmed backup that the current shares can open.
    pub fn restorable_revision(&self) -> Revision {
        self.confirmed
            .filter(|backup| backup.share_epoch == self.share_epoch)
            .map_or(Revision::ZERO, |backup| backup.revision)
    }
}

/// Records a backup that has passed [`BackupPoint::check_against_history`]. Returns None if a backup of the same or a later state
/// is already recorded.
pub fn record_confirmed_backup(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<ConfirmSnapshot>,
    backup: BackupPoint,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, Error> {
    txn_ctx.require_feature_level(FeatureLevel::SAFE_ROTATION)?;
    if BackupCoverage::from_view(txn_ctx.view)?.confirmed.is_some_and(|known| known.revision >= backup.revision) {
        return Ok(None);
    }

    let put = Put { key: BackupPoint::record_key(), value: backup.to_bytes() };
    Ok(Some(build_background_txn(txn_ctx, permit.preconditions().to_vec(), vec![put], Vec::new(), drbg)))
}
