//! Adds, confirms and promotes the versions of keys that stay in an HSM.
//!
//! Each change is decided twice. The first decision checks the request, and fails with [`NEEDS_HSM_KEY`]. The node then generates or
//! finds the object, has the voters test it, and decides again with [`TxnContext::hsm_key`].

use super::draft::TxnDraft;
use super::key_policy::{ClusterKeyPolicy, rely_on_key_rules};
use super::keys::{add_version_with_material, new_empty_key_and_charge_quota, read_existing_key, write_key_and_finish};
use super::version_numbers::next_version_number;
use super::{CreateKeyRequest, Decision, KeyOptions, TxnContext, TxnMetadata, read_key, read_key_version_material};
use crate::algorithm::Algorithm;
use crate::codec::Canonical;
use crate::crypto::hsm_key::{HsmExport, HsmKey, HsmKeyType};
use crate::crypto::sha256;
use crate::drbg::Drbg;
use crate::error::{BrokenRule, Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::keys::ciphertext::CiphertextSample;
use crate::keys::key::{AWAITS_HSM_BACKUP, KeyRecord, KeyVersion, Labels, VersionState};
use crate::keys::material::Origin;
use crate::name::{KeyId, KeyName, MaterialId};
use crate::policy::{Action, AttachKey, ConfirmHsmBackup, Permit, RoleKind};
use crate::record::{RecordView, Version};
use crate::secret::SecretBytes;

/// Signals that the request is valid but needs a tested HSM object. Set [`TxnContext::hsm_key`] and repeat the decision.
pub const NEEDS_HSM_KEY: Error =
    Error::Internal(InternalError("the key in the HSM must be tested before this change is decided"));

pub(super) const NO_SCHEDULE: InvalidRequest = InvalidRequest::BadField(
    "rotation_period",
    "cannot be set for a key in an HSM, because each version needs a backup first",
);

pub const HSM_OBJECT_IN_USE: InvalidRequest = InvalidRequest::BadField(
    "hsm_id",
    "names an object that a key version already uses; `claviger key list` shows the keys in the HSM",
);

/// An HSM object that this node and a majority of voters have just used successfully.
pub struct TestedHsmKey {
    /// The material id of the key version that refers to the object, or will refer to it.
    pub material: MaterialId,
    pub key: HsmKey,
}

pub struct AttachKeyRequest {
    /// The version number to assign, when the object is attached again after a recovery lost its version. If None, the next
    /// number is used.
    pub version: Option<u32>,
    pub algorithm: Algorithm,
    /// The key's labels. They are applied only if the key is new.
    pub labels: Labels,
    pub export: HsmExport,
    /// A ciphertext of version `version`. The version takes its IDs from this ciphertext, and the node tests the object against it.
    pub sample: Option<CiphertextSample>,
}

/// Refuses the options that a key in an HSM cannot have.
pub(super) fn check_new_hsm_key(algorithm: Algorithm, options: &KeyOptions) -> Result<(), InvalidRequest> {
    HsmKeyType::for_algorithm(algorithm)?;
    if options.exportable {
        return Err(InvalidRequest::BadField("exportable", "cannot be set for a key in an HSM"));
    }

    let has_schedule = options.rotation_period_ms.is_some_and(|ms| ms > 0) || options.next_rotation.is_some();
    if has_schedule { Err(NO_SCHEDULE) } else { Ok(()) }
}

/// Adds the tested object as a version. Only a key's first version becomes primary at once. Later versions wait for a rotation, so
/// that the HSM can be backed up before they are used.
pub(super) fn add_hsm_version<A: Action<On = KeyName>>(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    permit: &Permit<A>,
    key: &mut KeyRecord,
    origin: Origin,
    attachment: Option<&AttachKeyRequest>,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    // Only cluster administrators may add versions, because an HSM token has room for only a few thousand objects.
    if !permit.has_role(RoleKind::Administrator) {
        return Err(InvalidRequest::FailedPrecondition(
            "only a cluster administrator can add a key version to the HSM",
        )
        .into());
    }

    let encrypts = key.algorithm == Algorithm::Aes256Gcm;
    txn_ctx.require_feature_level(if encrypts { FeatureLevel::HSM_ENCRYPTION_KEYS } else { FeatureLevel::HSM_KEYS })?;

    let sample = attachment.and_then(|req| req.sample).map(|sample| sample.header);
    let number = match attachment.and_then(|req| req.version) {
        Some(number) => number,
        None => next_version_number(txn_ctx, key)?,
    };
    if encrypts && key.versions.is_empty() && number != 1 && sample.is_none() {
        let why = "must be 1 for a new AES key, because the key's ID is derived from version 1; attach version 1 first, or pass a sample \
                   ciphertext";
        return Err(InvalidRequest::BadField("version", why).into());
    }

    drop_unconfirmed_attachment(txn_ctx, draft, key, number);
    if key.find_version(number).is_some() {
        let why = match sample {
            Some(_) => {
                "in the sample ciphertext has already been used for this key; if the existing version is wrong, \
                 attach the object under a new key name"
            }
            None => "has already been used for this key; choose another number",
        };
        return Err(InvalidRequest::BadField("version", why).into());
    }
    let primary = if key.versions.is_empty() { number } else { key.primary };

    let tested = txn_ctx.hsm_key.ok_or(NEEDS_HSM_KEY)?;
    let mut version = KeyVersion { origin, ..KeyVersion::new(number, tested.material, txn_ctx.display_time()) };

    if encrypts {
        if key.versions.is_empty() {
            key.id = sample.map_or_else(|| derive_key_id(&tested.key), |header| header.key);
        }
        version.material = sample.map_or_else(|| derive_material_id(&tested.key), |header| header.material);
        version.awaits_hsm_backup = number >= primary;

        if txn_ctx.view.record(&txn_ctx.keyring.material_record_key(&key.id, number, &version.material)).is_some() {
            return Err(HSM_OBJECT_IN_USE.into());
        }
    }

    add_version_with_material(txn_ctx, draft, key, version, &SecretBytes::from_vec(tested.key.to_bytes()), drbg)?;
    key.primary = primary;
    Ok(())
}

/// Frees a version number that is held by an attached version whose backup is not confirmed yet. A lost version's ciphertexts decrypt
/// only under their original number, so a wrongly attached object must not block that number. Dropping the version loses nothing:
/// it has never encrypted in this cluster, and its HSM object can be attached again.
fn drop_unconfirmed_attachment(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    key: &mut KeyRecord,
    number: u32,
) {
    let is_replaceable =
        |version: &KeyVersion| version.number == number && number > key.primary && is_unconfirmed_attachment(version);

    if let Some(index) = key.versions.iter().position(is_replaceable) {
        let dropped = key.versions.remove(index);
        draft.delete(txn_ctx.keyring.material_record_key(&key.id, number, &dropped.material));
    }
}

fn is_unconfirmed_attachment(version: &KeyVersion) -> bool {
    version.origin == Origin::AttachedInHsm
        && version.awaits_hsm_backup
        && matches!(version.state, VersionState::Enabled | VersionState::Disabled)
}

/// Drops all versions of a key, which frees the key's name. This is needed if the wrong HSM object was attached first and so gave the
/// key the wrong ID. Only a key that has never encrypted can be dropped. Fails if a version is enabled, because that version may
/// have been recovered and may be in use for decryption.
fn drop_versions_of_wrong_key(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    key: &mut KeyRecord,
) -> Result<(), InvalidRequest> {
    if key.policy.protected || !key.versions.iter().all(is_unconfirmed_attachment) {
        return Err(InvalidRequest::BadField(
            "sample",
            "was not encrypted by the existing key with this name; attach the object under a new key name",
        ));
    }
    if key.versions.iter().any(|version| version.state == VersionState::Enabled) {
        let why = "was not encrypted by the existing key with this name; attach the object under a new key name, or, if the \
                   existing key was attached by mistake, disable each of its versions with \
                   `claviger key disable --version N`, and repeat the command";
        return Err(InvalidRequest::BadField("sample", why));
    }

    for dropped in key.versions.drain(..) {
        draft.delete(txn_ctx.keyring.material_record_key(&key.id, dropped.number, &dropped.material));
    }
    key.min_decrypt = 1;
    Ok(())
}

/// Ciphertexts contain a key ID and a material ID. Both IDs are derived from the HSM objects. So if a restore loses the key,
/// attaching the same objects makes the ciphertexts decrypt again.
fn derive_key_id(first_object: &HsmKey) -> KeyId {
    let digest = sha256(&[b"claviger/v1/hsm-key-id\0", &first_object.public_key]);
    KeyId(*digest.0.first_chunk().expect("half of a digest"))
}

/// A generated object's `CKA_ID` is its material id.
fn derive_material_id(object: &HsmKey) -> MaterialId {
    let from_check_value = |_| *object.public_key.first_chunk().expect("a check value has 32 bytes");
    MaterialId(object.id[..].try_into().unwrap_or_else(from_check_value))
}

/// Records an administrator's confirmation that a version's HSM object is backed up. After this, the version may encrypt.
pub fn confirm_hsm_backup(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ConfirmHsmBackup>,
    number: u32,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let (mut key, _) = read_existing_key(txn_ctx, &permit)?;
    if !key.is_in_hsm() || key.algorithm != Algorithm::Aes256Gcm {
        let why = "only AES keys in an HSM need a backup confirmation; check the key's name";
        return Err(InvalidRequest::FailedPrecondition(why).into());
    }

    let version = key.versions.iter_mut().find(|version| version.number == number).ok_or(InvalidRequest::BadVersion)?;
    if version.state != VersionState::Disabled {
        version.state.check_enabled()?;
    }
    if version.awaits_hsm_backup {
        txn_ctx.hsm_key.filter(|tested| tested.material == version.material).ok_or(NEEDS_HSM_KEY)?;
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.changes_nothing = !version.awaits_hsm_backup;
    version.awaits_hsm_backup = false;
    write_key_and_finish(draft, txn_ctx, key, metadata, drbg)
}

/// The version that a rotation makes primary.
pub fn next_hsm_version(key: &KeyRecord) -> Result<&KeyVersion, InvalidRequest> {
    key.prepared_next_version().filter(|next| next.state == VersionState::Enabled).ok_or(InvalidRequest::FailedPrecondition(
        "this key is in an HSM, and has no enabled next version: run `claviger key prepare`, back up the HSM, and then rotate",
    ))
}

/// Rotates an HSM key by making its existing next version primary. No version is added.
pub(super) fn promote_next_hsm_version(txn_ctx: &TxnContext<'_>, key: &mut KeyRecord) -> Result<(), Error> {
    let next = next_hsm_version(key)?;
    if next.awaits_hsm_backup {
        return Err(AWAITS_HSM_BACKUP.into());
    }

    txn_ctx.hsm_key.filter(|tested| tested.material == next.material).ok_or(NEEDS_HSM_KEY)?;
    key.primary = next.number;
    Ok(())
}

/// Returns the HSM reference of a version, regardless of the key's state. The version must not be destroyed.
pub fn read_hsm_key(txn_ctx: &TxnContext<'_>, key: &KeyRecord, number: u32) -> Result<HsmKey, InternalError> {
    read_key_version_material(txn_ctx, key, number)?.hsm_key()
}

/// Attaches an object that already exists in the HSM. The object becomes either a new key, or the next version of an existing HSM key.
pub fn attach_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<AttachKey>,
    req: &AttachKeyRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let rules = rely_on_key_rules(txn_ctx, &mut draft, &permit.key_name().tenant)?;

    if req.export == HsmExport::UnderWrap {
        txn_ctx.require_feature_level(FeatureLevel::WRAPPABLE_HSM_KEYS)?;
        if rules.forbid_exportable {
            return Err(BrokenRule::Exportable.into());
        }
    }
    if txn_ctx.require_feature_level(FeatureLevel::WRAPPABLE_HSM_KEYS).is_ok() {
        // Rewrite the policy unchanged, only to raise the record's version. `read_attachment_mark` uses that version to detect
        // attachments.
        draft.put_clear(ClusterKeyPolicy::record_key(), &ClusterKeyPolicy::from_view(txn_ctx.view)?);
    }

    let mut key = match read_key(txn_ctx, permit.key_name())? {
        Some((mut key, _)) => {
            check_can_attach_version(&key, req)?;
            if rules.forbid_import {
                return Err(BrokenRule::Import.into());
            }
            if req.sample.is_some_and(|sample| sample.header.key != key.id) {
                drop_versions_of_wrong_key(txn_ctx, &mut draft, &mut key)?;
            }
            key
        }
        None => {
            let options = KeyOptions { in_hsm: true, ..KeyOptions::default() };
            let new = CreateKeyRequest { algorithm: req.algorithm, labels: req.labels.clone(), options };
            new_empty_key_and_charge_quota(txn_ctx, &mut draft, &permit, new, Origin::AttachedInHsm, drbg)?
        }
    };

    add_hsm_version(txn_ctx, &mut draft, &permit, &mut key, Origin::AttachedInHsm, Some(req), drbg)?;
    write_key_and_finish(draft, txn_ctx, key, metadata, drbg)
}

/// Returns a value that changes whenever an HSM object is attached. As long as the value is unchanged, an earlier search for the key
/// versions that use an object is still up to date.
pub fn read_attachment_mark(view: &dyn RecordView) -> Version {
    view.version(&ClusterKeyPolicy::record_key())
}

fn check_can_attach_version(key: &KeyRecord, req: &AttachKeyRequest) -> Result<(), InvalidRequest> {
    if !key.is_in_hsm() {
        return Err(InvalidRequest::BadField("name", "belongs to a key that is not in an HSM; choose a new name"));
    }
    if key.algorithm != req.algorithm {
        return Err(InvalidRequest::BadField("algorithm", "differs from the algorithm of the existing key"));
    }
    if !req.labels.is_empty() && req.labels != key.labels {
        return Err(InvalidRequest::BadField("labels", "differ from the labels of the existing key"));
    }

    // A lost version may be attached even if the key already has a next version. After a recovery, several lost versions may be needed
    // to decrypt data before any rotation.
    let would_replace =
        |next: &KeyVersion| req.sample.is_none() && req.version.is_none_or(|number| number > next.number);
    if next_hsm_version(key.require_enabled()?).is_ok_and(would_replace) {
        return Err(InvalidRequest::FailedPrecondition(
            "this key already has a next version: rotate the key, or disable that version",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
