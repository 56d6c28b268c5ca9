//! Rotates keys.
//!
//! Under the rule `rotate_after_backup`, a rotation takes two transactions. The first prepares a version, which decrypts but does
//! not encrypt. The second makes that version primary, once a backup and the second region hold it. This way, neither a restore nor
//! a takeover can lose a version that data was re-encrypted to.

use super::backups::BackupCoverage;
use super::draft::{TxnDraft, build_background_txn};
use super::hsm_keys::promote_next_hsm_version;
use super::key_policy::ClusterKeyPolicy;
use super::keys::{generate_new_primary_version, read_existing_key, write_key_and_finish};
use super::pending_rotations::PendingRotation;
use super::transit_move::{check_may_rotate, is_shared_key};
use super::{Decision, TxnContext, TxnMetadata, read_key};
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::keys::key::{AWAITS_HSM_BACKUP, KeyRecord, KeyVersion, VersionState};
use crate::mutation;
use crate::name::{KeyName, Revision};
use crate::policy::{Action, ForceRotateKey, Operation, Permit, RotateKey};
use crate::spiffe::SpiffeId;
use crate::time::UnixMs;
use crate::txn::Txn;

/// Signals that the request is valid but needs a prepared version. Commit [`prepare_rotation`], and then [`continue_rotation`].
pub const NEEDS_PREPARED_VERSION: Error =
    Error::Internal(InternalError("a key version must be prepared before this rotation is decided"));
pub const WAITS_FOR_BACKUP: Error = Error::InvalidRequest(InvalidRequest::FailedPrecondition(
    "the key is not rotated yet, because the rule rotate_after_backup waits for a verified backup of the new version; check \
     claviger-backup with `claviger doctor`, and then repeat the call, which will not add another version",
));
/// The second region does not have the new version yet. Repeat the decision with a newer [`TxnContext::second_region_revision`].
pub const WAITS_FOR_SECOND_REGION: Error = Error::InvalidRequest(InvalidRequest::FailedPrecondition(
    "the key is not rotated yet, because the rule rotate_after_backup waits until the second region has the new version; check \
     its nodes with `claviger doctor`, and then repeat the call, which will not add another version",
));

/// Rotates a key. The key's prepared next version becomes primary, or else a new version does. Older versions still decrypt. A key in
/// an HSM must already have a next version, because a rotation does not create one.
///
/// # Errors
/// `NotFound`, `Disabled`, `TooMany`. `FailedPrecondition` if the primary version cannot encrypt and the caller is not an
/// administrator. Also `NEEDS_PREPARED_VERSION`, `WAITS_FOR_BACKUP` and `WAITS_FOR_SECOND_REGION`.
pub fn rotate_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RotateKey>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let rotation = Rotation::for_caller(txn_ctx, &permit)?;
    let own = rotation.pending.as_ref().filter(|pending| pending.requester.as_ref() == Some(permit.caller().id()));

    if own.is_some_and(|pending| pending.has_just_finished(&rotation.key, txn_ctx.now)) {
        return rotation.finish(metadata, drbg);
    }
    if own.is_none() && rotation.is_pending() && rotation.must_wait {
        return Err(NEEDS_PREPARED_VERSION);
    }

    rotation.advance_primary(txn_ctx.display_time(), metadata, drbg)
}

/// Retries a rotation that had to wait. `old_primary` was the primary version when the call began.
pub fn continue_rotation(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RotateKey>,
    old_primary: u32,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let rotation = Rotation::for_caller(txn_ctx, &permit)?;
    if rotation.key.primary > old_primary {
        return rotation.finish(metadata, drbg);
    }
    rotation.advance_primary(txn_ctx.display_time(), metadata, drbg)
}

/// Adds the version that the caller will wait for, unless the key already has such a version.
pub fn prepare_rotation(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RotateKey>,
    old_primary: u32,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let rotation = Rotation::for_caller(txn_ctx, &permit)?;
    // A concurrent call has already rotated the key or prepared a version, so add nothing.
    if rotation.key.primary != old_primary || rotation.keeps_next_version() {
        return Ok(rotation.draft.finish_into_decision(metadata, &[], rotation.key, drbg));
    }
    rotation.prepare(Some(permit.caller().id()), txn_ctx.display_time(), metadata, drbg)
}

/// Rotates without waiting for a backup or the second region. If a version is already waiting to become primary, that version is
/// skipped, because it may have leaked together with the primary version.
pub fn force_rotation(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ForceRotateKey>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let rotation = Rotation { must_wait: false, is_forced: true, ..Rotation::for_caller(txn_ctx, &permit)? };
    rotation.advance_primary(txn_ctx.display_time(), metadata, drbg)
}

/// Rotates a key that is due, or prepares its rotation. Returns None if a rotation is already waiting, or if the key is shared with
/// the old Vault server.
pub(super) fn rotate_by_schedule(
    txn_ctx: &TxnContext<'_>,
    key: KeyRecord,
    now: UnixMs,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Option<Decision<KeyRecord>>, Error> {
    if is_shared_key(txn_ctx, &key)? {
        return Ok(None);
    }

    let rotation = Rotation::begin(txn_ctx, TxnDraft::for_scheduled_change(txn_ctx, Operation::RotateKey), key)?;
    if rotation.is_pending() && rotation.enabled_next_version().is_some() {
        Ok(None)
    } else if rotation.must_wait && !rotation.keeps_next_version() {
        rotation.prepare(None, now, metadata, drbg).map(Some)
    } else {
        rotation.advance_primary(now, metadata, drbg).map(Some)
    }
}

/// Finishes a waiting rotation in the background, without its requester. Returns None if the key has no such rotation.
pub fn finish_waiting_rotation(
    txn_ctx: &TxnContext<'_>,
    name: &KeyName,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Option<Decision<KeyRecord>>, Error> {
    let Some((key, _)) = read_key(txn_ctx, name)? else { return Ok(None) };
    if is_shared_key(txn_ctx, &key)? {
        return Ok(None);
    }

    let mut rotation = Rotation::begin(txn_ctx, TxnDraft::for_scheduled_change(txn_ctx, Operation::RotateKey), key)?;
    let Some(pending) = rotation.pending.clone().filter(|pending| pending.is_waiting(&rotation.key)) else {
        return Ok(None);
    };

    check_next_version_is_safe(txn_ctx, &rotation.key)?;
    rotation.key.primary = pending.version;
    if pending.requester.is_none() {
        return rotation.finish(metadata, drbg).map(Some);
    }
    let finished = PendingRotation { finished_at: Some(txn_ctx.now), ..pending };
    rotation.store_pending(&finished, metadata, drbg).map(Some)
}

/// Deletes the record of a rotation that is over, once its requester has had time to repeat the call.
pub fn delete_obsolete_rotation(
    txn_ctx: &TxnContext<'_>,
    key: &KeyRecord,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, InternalError> {
    let is_needed =
        |pending: PendingRotation| pending.is_unfinished(key) || pending.has_just_finished(key, txn_ctx.now);
    if PendingRotation::find(txn_ctx, &key.name)?.is_none_or(is_needed) {
        return Ok(None);
    }

    let deletes = vec![PendingRotation::record_key(txn_ctx, &key.name)];
    Ok(Some(build_background_txn(txn_ctx, Vec::new(), Vec::new(), deletes, drbg)))
}

/// Checks that a backup and the second region hold the key's next version. Always succeeds if `rotate_after_backup` is off.
///
/// # Errors
/// [`WAITS_FOR_BACKUP`], [`WAITS_FOR_SECOND_REGION`].
pub fn check_next_version_is_safe(txn_ctx: &TxnContext<'_>, key: &KeyRecord) -> Result<(), Error> {
    let Some(next) = key.prepared_next_version() else { return Ok(()) };
    if !ClusterKeyPolicy::from_view(txn_ctx.view)?.rotate_after_backup {
        return Ok(());
    }

    let material_key = txn_ctx.keyring.material_record_key(&key.id, next.number, &next.material);
    let added = Revision(txn_ctx.view.version(&material_key));
    if added > BackupCoverage::from_view(txn_ctx.view)?.restorable_revision() && !mutation!(RotatedBeforeBackup) {
        return Err(WAITS_FOR_BACKUP);
    }
    if added > txn_ctx.second_region_revision && !mutation!(RotatedBeforeSecondRegion) {
        return Err(WAITS_FOR_SECOND_REGION);
    }
    Ok(())
}

/// The working state for deciding the rotation of one key.
struct Rotation<'d, 'a> {
    txn_ctx: &'d TxnContext<'a>,
    draft: TxnDraft<'d, 'a>,
    key: KeyRecord,
    pending: Option<PendingRotation>,
    /// True if the rule `rotate_after_backup` is on, and this rotation does not override it.
    must_wait: bool,
    is_forced: bool,
}

impl<'d, 'a> Rotation<'d, 'a> {
    fn begin(txn_ctx: &'d TxnContext<'a>, mut draft: TxnDraft<'d, 'a>, key: KeyRecord) -> Result<Self, Error> {
        check_may_rotate(txn_ctx, &mut draft, &key)?;

        draft.require_unchanged(&ClusterKeyPolicy::record_key());
        let must_wait = ClusterKeyPolicy::from_view(txn_ctx.view)?.rotate_after_backup;
        let pending = PendingRotation::find(txn_ctx, &key.name)?;
        Ok(Rotation { txn_ctx, draft, key, pending, must_wait, is_forced: false })
    }

    fn for_caller<A: Action<On = KeyName>>(txn_ctx: &'d TxnContext<'a>, permit: &Permit<A>) -> Result<Self, Error> {
        let (key, _) = read_existing_key(txn_ctx, permit)?;
        key.require_enabled()?;

        if let Err(reason) = key.version_for_encryption()
            && !permit.is_held_by_administrator_of_scope()
        {
            if reason == AWAITS_HSM_BACKUP {
                return Err(reason.into());
            }
            let message = "the primary version of this key is disabled, destroyed or scheduled for destruction; ask an \
                 administrator to rotate or restore it";
            return Err(InvalidRequest::FailedPrecondition(message).into());
        }

        Rotation::begin(txn_ctx, TxnDraft::from_permit(txn_ctx, permit), key)
    }

    /// True if the key's next version belongs to a rotation, and does not come from `PrepareKeyVersion`.
    fn is_pending(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.is_unfinished(&self.key))
    }

    /// True for a signing key whose versions are each published one rotation before they start to sign. Also true after an import has
    /// replaced such a key's next version, because a scheduled rotation must never start signing with an unpublished version.
    fn keeps_next_version(&self) -> bool {
        let has_schedule = !self.key.algorithm.names_version_in_outputs() && self.key.policy.rotation.is_some();
        !self.is_pending() && (self.key.prepared_next_version().is_some() || has_schedule)
    }

    fn enabled_next_version(&self) -> Option<&KeyVersion> {
        self.key.prepared_next_version().filter(|next| next.state == VersionState::Enabled)
    }

    fn advance_primary(
        mut self,
        now: UnixMs,
        metadata: TxnMetadata,
        drbg: &mut Drbg,
    ) -> Result<Decision<KeyRecord>, Error> {
        let policy_before = self.key.policy;
        let next = self.enabled_next_version().map(|next| next.number);
        if self.must_wait && next.is_some() {
            check_next_version_is_safe(self.txn_ctx, &self.key)?;
        }

        if self.key.is_in_hsm() && !mutation!(HsmKeyRotatedInSoftware) {
            promote_next_hsm_version(self.txn_ctx, &mut self.key)?;
        } else if self.keeps_next_version() && !mutation!(NewVersionSigns) {
            self.add_next_version(now, drbg)?;
            self.key.primary = next.unwrap_or(self.key.primary);
        } else if let Some(next) = next.filter(|_| self.is_pending() && !self.is_forced) {
            self.key.primary = next;
        } else if self.must_wait {
            return Err(NEEDS_PREPARED_VERSION);
        } else {
            generate_new_primary_version(self.txn_ctx, &mut self.draft, &mut self.key, now, drbg)?;
        }

        if mutation!(RotatedTwice) {
            self.key.policy = policy_before;
        }
        self.finish(metadata, drbg)
    }

    /// Adds a next version to the key, and returns its number.
    fn add_next_version(&mut self, now: UnixMs, drbg: &mut Drbg) -> Result<u32, Error> {
        let primary = self.key.primary;
        generate_new_primary_version(self.txn_ctx, &mut self.draft, &mut self.key, now, drbg)?;
        Ok(std::mem::replace(&mut self.key.primary, primary))
    }

    fn prepare(
        mut self,
        requester: Option<&SpiffeId>,
        now: UnixMs,
        metadata: TxnMetadata,
        drbg: &mut Drbg,
    ) -> Result<Decision<KeyRecord>, Error> {
        let version = match self.enabled_next_version() {
            Some(next) => next.number,
            None => self.add_next_version(now, drbg)?,
        };

        let pending =
            PendingRotation { key: self.key.name.clone(), version, requester: requester.cloned(), finished_at: None };
        self.store_pending(&pending, metadata, drbg)
    }

    fn store_pending(
        mut self,
        pending: &PendingRotation,
        metadata: TxnMetadata,
        drbg: &mut Drbg,
    ) -> Result<Decision<KeyRecord>, Error> {
        self.draft.put_sealed(PendingRotation::record_key(self.txn_ctx, &self.key.name), &pending.to_bytes(), drbg);
        write_key_and_finish(self.draft, self.txn_ctx, self.key, metadata, drbg)
    }

    fn finish(mut self, metadata: TxnMetadata, drbg: &mut Drbg) -> Result<Decision<KeyRecord>, Error> {
        // Delete the pending rotation record only if it is finished. An unfinished record belongs to a later rotation.
        if self.pending.is_some() && !self.is_pending() {
            self.draft.delete(PendingRotation::record_key(self.txn_ctx, &self.key.name));
        }
        write_key_and_finish(self.draft, self.txn_ctx, self.key, metadata, drbg)
    }
}
