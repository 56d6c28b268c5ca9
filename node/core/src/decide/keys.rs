//! Operations on keys: create, prepare, enable, disable, update.

use super::aliases::reserve_name_for_key;
use super::draft::TxnDraft;
use super::hsm_keys::{NO_SCHEDULE, add_hsm_version, check_new_hsm_key};
use super::key_policy::rely_on_key_rules;
use super::pending_rotations::PendingRotation;
use super::tenants::charge_key_quota;
use super::transit_move::{check_may_create_key, check_may_rotate};
use super::version_numbers::next_version_number;
use super::{Decision, TxnContext, TxnMetadata};
use crate::algorithm::Purpose;
use crate::codec::Canonical;
use crate::crypto::private;
use crate::drbg::Drbg;
use crate::encrypted_records::EncryptedRecords;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::keyring::Keyring;
use crate::keys::key::{
    Algorithm, DESTROY_WAIT_MS, KeyPolicy, KeyRecord, KeyState, KeyVersion, LABELS_MAX, Labels, RotationSchedule,
    TenantPolicy, TransitMove, VERSIONS_MAX, VersionState,
};
use crate::keys::material::{Material, MaterialContext, Origin, UsageMask, WrappingKeys};
use crate::keys::rules::{KeyProperties, KeyRules};
use crate::mutation;
use crate::name::{KeyId, KeyName, MaterialId};
use crate::policy::{Action, CreateKey, DisableKey, EnableKey, Permit, PrepareKeyVersion, UpdateKey};
use crate::record::{Record, RecordKey, Version};
use crate::secret::SecretBytes;
use crate::time::UnixMs;

/// A request to create a key. The key's name is not part of the request: it comes from the permit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateKeyRequest {
    pub algorithm: Algorithm,
    /// At most [`LABELS_MAX`].
    pub labels: Labels,
    pub options: KeyOptions,
}

/// The key settings that a caller asks for. A field that is None gets the tenant's default, within the limits of the key policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyOptions {
    /// 0 for no rotation.
    pub rotation_period_ms: Option<u64>,
    /// When a generated key is first rotated. If None, the first rotation happens after one rotation period.
    pub next_rotation: Option<UnixMs>,
    pub destroy_wait_ms: Option<u64>,
    pub protected: bool,
    pub exportable: bool,
    /// The key is generated in an HSM, and never leaves it.
    pub in_hsm: bool,
    /// The state of the tenant's migration from Vault that the Transit API assumed when it chose the algorithm. None for other APIs.
    pub transit_move: Option<TransitMove>,
}

/// Signals that the request is valid but needs an RSA key. Generate one, set [`TxnContext::rsa_key`], and repeat the decision.
pub const NEEDS_RSA_KEY: Error =
    Error::Internal(InternalError("a new RSA key must be generated before this change is decided"));

/// At least one field besides `expected` must be set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpdateKeyRequest {
    /// Replaces all labels.
    pub labels: Option<Labels>,
    /// The lowest version that still decrypts.
    pub min_decrypt: Option<u32>,
    /// 0 turns off scheduled rotation.
    pub rotation_period_ms: Option<u64>,
    pub next_rotation: Option<UnixMs>,
    pub protected: Option<bool>,
    /// If set, the update is refused unless the key's record has this version.
    pub expected: Option<Version>,
}

/// Creates a key with its first version.
///
/// # Errors
/// `AlreadyExists`, `TooManyInRequest`; `SharesUnproven` until all custodians have verified their shares.
pub fn create_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<CreateKey>,
    req: CreateKeyRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let key = draft_new_key(txn_ctx, &mut draft, &permit, req, drbg)?;
    write_key_and_finish(draft, txn_ctx, key, metadata, drbg)
}

/// Builds a new key with its first version. The caller must write the key's record.
pub(super) fn draft_new_key<A: Action<On = KeyName>>(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    permit: &Permit<A>,
    req: CreateKeyRequest,
    drbg: &mut Drbg,
) -> Result<KeyRecord, Error> {
    if req.algorithm.is_transit() && req.options.transit_move.is_none() {
        let problem =
            "is only for keys from `claviger key import-transit`; for a new key, choose AES_256_GCM or an HMAC";
        return Err(InvalidRequest::BadField("algorithm", problem).into());
    }

    let KeyOptions { next_rotation, in_hsm, .. } = req.options;
    let origin = if in_hsm { Origin::GeneratedInHsm } else { Origin::Generated };
    let mut key = new_empty_key_and_charge_quota(txn_ctx, draft, permit, req, origin, drbg)?;
    if in_hsm {
        add_hsm_version(txn_ctx, draft, permit, &mut key, origin, None, drbg)?;
        return Ok(key);
    }

    let now = txn_ctx.display_time();
    generate_new_primary_version(txn_ctx, draft, &mut key, now, drbg)?;
    set_next_rotation(&mut key, next_rotation, now)?;
    let has_own_schedule = key.algorithm.is_transit() && key.policy.rotation.is_some();
    if key.algorithm == Algorithm::Aes256Gcm || has_own_schedule {
        rely_on_key_rules(txn_ctx, draft, &key.name.tenant)?.check_schedule(&key, now)?;
    }
    Ok(key)
}

/// True if the key policy may give this key a rotation schedule. False if a rotation could break the key's users. That is the case
/// if the users must first learn about each new version, or if another system may hold the same key material.
pub(super) fn can_rotate_by_rule(key: &KeyRecord) -> bool {
    key.algorithm == Algorithm::Aes256Gcm && !key.is_imported() && !key.policy.exportable && !key.is_in_hsm()
}

/// Builds a key without versions from its tenant's defaults, and counts it against the tenant's quota. `origin` is the origin that
/// the key's first version will have.
pub(super) fn new_empty_key_and_charge_quota<A: Action<On = KeyName>>(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    permit: &Permit<A>,
    req: CreateKeyRequest,
    origin: Origin,
    drbg: &mut Drbg,
) -> Result<KeyRecord, Error> {
    let CreateKeyRequest { algorithm, labels, options } = req;
    let name = permit.key_name();

    check_label_count(&labels)?;
    if options.in_hsm {
        check_new_hsm_key(algorithm, &options)?;
    }

    if algorithm as u8 >= Algorithm::RsaSign2048 as u8 {
        txn_ctx.require_feature_level(FeatureLevel::MORE_ALGORITHMS)?;
    }
    if algorithm.is_transit() {
        txn_ctx.require_feature_level(FeatureLevel::TRANSIT_KEYS)?;
    }
    if name.key.is_wide() {
        txn_ctx.require_feature_level(FeatureLevel::WIDE_KEY_NAMES)?;
    }

    let record_key = txn_ctx.keyring.key_record_key(name);
    if txn_ctx.view.record(&record_key).is_some() {
        return Err(InvalidRequest::AlreadyExists.into());
    }
    reserve_name_for_key(txn_ctx, draft, permit, record_key.tenant, drbg)?;
    txn_ctx.check_shares_verified_for_new_keys()?;
    check_may_create_key(txn_ctx, &name.tenant, algorithm, options.transit_move)?;

    let rules = rely_on_key_rules(txn_ctx, draft, &name.tenant)?;
    let properties = KeyProperties {
        algorithm,
        is_exportable: options.exportable,
        is_imported: matches!(origin, Origin::Imported | Origin::AttachedInHsm),
        is_in_hsm: origin.is_in_hsm(),
    };
    if let Some(rule) = rules.find_rules_broken_by_key(properties).next() {
        return Err(rule.into());
    }

    let tenant = charge_key_quota(txn_ctx, draft, &name.tenant, drbg)?;
    let now = txn_ctx.display_time();
    let policy = choose_key_policy(algorithm, &options, &tenant, rules, now)?;

    Ok(KeyRecord {
        id: KeyId(drbg.fresh().into_bytes()),
        name: name.clone(),
        algorithm,
        state: KeyState::Enabled,
        primary: 1,
        min_decrypt: 1,
        versions: Vec::with_capacity(1),
        labels,
        created: now,
        updated: now,
        policy,
    })
}

/// Fills in the options that the caller has left out.
fn choose_key_policy(
    algorithm: Algorithm,
    options: &KeyOptions,
    tenant: &TenantPolicy,
    rules: KeyRules,
    now: UnixMs,
) -> Result<KeyPolicy, Error> {
    let default_wait_ms = if tenant.destroy_wait_ms > 0 { tenant.destroy_wait_ms } else { DESTROY_WAIT_MS };
    let destroy_wait_ms = options.destroy_wait_ms.unwrap_or(default_wait_ms.max(rules.destroy_wait_min_ms));
    rules.check_destroy_wait(destroy_wait_ms)?;
    if destroy_wait_ms < tenant.destroy_wait_ms {
        return Err(InvalidRequest::BadField("destroy_scheduled_duration", "is below the minimum of the tenant").into());
    }
    if options.exportable && algorithm.is_wrapping_key() {
        return Err(InvalidRequest::BadField("exportable", "cannot be set for a wrapping key").into());
    }

    let is_aes = algorithm == Algorithm::Aes256Gcm;
    let default_period_ms =
        if is_aes && !options.in_hsm { rules.limit_rotation_period(tenant.rotation_period_ms) } else { 0 };
    let period_ms = options.rotation_period_ms.unwrap_or(default_period_ms);
    let rotation = build_rotation_schedule(algorithm.names_version_in_outputs(), now, period_ms)?;

    Ok(KeyPolicy {
        exportable: options.exportable,
        protected: options.protected,
        destroy_wait_ms,
        rotation,
        exempt_since: None,
    })
}

/// `is_harmless` is true if rotation cannot break callers. That is the case if the key's ciphertexts name their version, as AES
/// ciphertexts do, or if its verifiers learn each version one period ahead.
fn build_rotation_schedule(
    is_harmless: bool,
    since: UnixMs,
    period_ms: u64,
) -> Result<Option<RotationSchedule>, InvalidRequest> {
    if period_ms > 0 && !is_harmless {
        let message = "is only for AES_256_GCM and TRANSIT keys, and for signing keys after `claviger key prepare` has given them a next version";
        return Err(InvalidRequest::BadField("rotation_period", message));
    }
    Ok(RotationSchedule::starting_at(since, period_ms))
}

/// A time in the past becomes `now`: the rotation is due, but not overdue.
fn set_next_rotation(key: &mut KeyRecord, next: Option<UnixMs>, now: UnixMs) -> Result<(), InvalidRequest> {
    if let Some(next) = next {
        let no_period = InvalidRequest::BadField("next_rotation_time", "needs a rotation_period");
        key.policy.rotation.as_mut().ok_or(no_period)?.next = next.max(now);
    }
    Ok(())
}

/// Adds a next version to an asymmetric signing key or to a key in an HSM, unless the key already has an enabled next version.
///
/// # Errors
/// `NotFound`, `Disabled`, `WrongPurpose`, `TooMany`, `NeedsUpgrade`.
pub fn prepare_next_signing_key_version(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<PrepareKeyVersion>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let (mut key, _) = read_existing_key(txn_ctx, &permit)?;
    if !key.is_in_hsm() {
        key.algorithm.check_purpose(Purpose::Sign)?;
        key.algorithm.check_purpose(Purpose::PublicKey)?;
    }
    key.require_enabled()?;
    txn_ctx.require_feature_level(FeatureLevel::NEXT_VERSIONS)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    check_may_rotate(txn_ctx, &mut draft, &key)?;

    let primary = key.primary;
    // Cancel a rotation that waits for a backup. Its version stays as the next version, but no longer becomes primary automatically.
    if PendingRotation::find(txn_ctx, &key.name)?.is_some() {
        draft.delete(PendingRotation::record_key(txn_ctx, &key.name));
    }

    let needs_version = key.prepared_next_version().is_none_or(|next| next.state != VersionState::Enabled);
    if needs_version && key.is_in_hsm() {
        add_hsm_version(txn_ctx, &mut draft, &permit, &mut key, Origin::GeneratedInHsm, None, drbg)?;
    } else if needs_version {
        generate_new_primary_version(txn_ctx, &mut draft, &mut key, txn_ctx.display_time(), drbg)?;
        key.primary = primary;
    }

    write_key_and_finish(draft, txn_ctx, key, metadata, drbg)
}

/// # Errors
/// `NotFound`.
pub fn enable_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<EnableKey>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    set_key_state(KeyState::Enabled, txn_ctx, &permit, metadata, drbg)
}

/// # Errors
/// `NotFound`.
pub fn disable_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<DisableKey>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    set_key_state(KeyState::Disabled, txn_ctx, &permit, metadata, drbg)
}

/// # Errors
/// `NotFound`, `Stale`, `BadVersion`, `TooManyInRequest`; `BadRequest` if nothing would change.
pub fn update_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<UpdateKey>,
    req: UpdateKeyRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let (mut key, version) = read_existing_key(txn_ctx, &permit)?;
    let before = key.clone();

    if req.expected.is_some_and(|expected| expected != version) {
        return Err(InvalidRequest::Stale.into());
    }
    if req == (UpdateKeyRequest { expected: req.expected, ..Default::default() }) {
        return Err(InvalidRequest::BadRequest(
            "the request changes nothing; set labels, a minimum version, a rotation period or the deletion protection",
        )
        .into());
    }

    // Count the period from the last rotation. Otherwise a script that sets the period every day would postpone rotation forever.
    if let Some(period_ms) = req.rotation_period_ms {
        if period_ms > 0 && key.is_in_hsm() {
            return Err(NO_SCHEDULE.into());
        }

        let since = key.newest_version_time().min(txn_ctx.display_time());
        let is_pending = PendingRotation::find(txn_ctx, &key.name)?.is_some_and(|pending| pending.is_unfinished(&key));
        let is_harmless =
            key.algorithm.names_version_in_outputs() || (key.prepared_next_version().is_some() && !is_pending);
        key.policy.rotation = build_rotation_schedule(is_harmless, since, period_ms)?;
    }
    set_next_rotation(&mut key, req.next_rotation, txn_ctx.display_time())?;

    if let Some(protected) = req.protected {
        if protected && key.versions.iter().any(|version| version.state.is_scheduled_for_destruction()) {
            return Err(InvalidRequest::FailedPrecondition(
                "versions of this key are scheduled for destruction: restore them first",
            )
            .into());
        }
        key.policy.protected = protected;
    }

    if let Some(labels) = req.labels {
        check_label_count(&labels)?;
        key.labels = labels;
    }

    if let Some(lowest) = req.min_decrypt {
        if !(1..=key.primary).contains(&lowest) {
            return Err(InvalidRequest::BadVersion.into());
        }
        if lowest < key.min_decrypt && !permit.is_held_by_administrator_of_scope() {
            return Err(InvalidRequest::FailedPrecondition(
                "only an administrator can let retired versions decrypt again",
            )
            .into());
        }
        key.min_decrypt = lowest;
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    if key.policy.rotation.is_some() && key.policy.rotation != before.policy.rotation {
        check_may_rotate(txn_ctx, &mut draft, &key)?;
    }

    let is_for_rule = can_rotate_by_rule(&key);

    // An administrator may remove the schedule of a key that `max_rotation_period` does not rotate automatically, because rotation
    // may break that key's users.
    let may_end_schedule = key.policy.rotation.is_none() && permit.is_held_by_administrator_of_scope() && !is_for_rule;
    // If the key policy rotates this key, check the period even if it is unchanged. Otherwise the call would succeed with a period
    // that the nodes soon replace.
    let sets_schedule =
        key.policy.rotation != before.policy.rotation || (is_for_rule && req.rotation_period_ms.is_some());
    if sets_schedule && !may_end_schedule {
        rely_on_key_rules(txn_ctx, &mut draft, &key.name.tenant)?.check_schedule(&key, txn_ctx.display_time())?;
    }

    draft.changes_nothing = key == before;
    write_key_and_finish(draft, txn_ctx, key, metadata, drbg)
}

/// The key with the version of its record.
pub fn read_key(txn_ctx: &TxnContext<'_>, name: &KeyName) -> Result<Option<(KeyRecord, Version)>, InternalError> {
    let record_key = txn_ctx.keyring.key_record_key(name);
    match txn_ctx.encrypted_records().read_and_decrypt::<KeyRecord>(txn_ctx.view, &record_key)? {
        Some((key, _)) if key.name != *name => Err(MISPLACED),
        found => Ok(found),
    }
}

/// Reads the material of one version without checking the key's state. Call [`KeyRecord::version_for_encryption`] or
/// [`KeyRecord::version_for_decryption`] first to check the state.
pub fn read_key_version_material(
    txn_ctx: &TxnContext<'_>,
    key: &KeyRecord,
    number: u32,
) -> Result<Material, InternalError> {
    fetch_and_decrypt_material(txn_ctx.encrypted_records(), txn_ctx.wrapping_keys, key, number, |record_key| {
        txn_ctx.view.record(record_key)
    })
}

/// Like [`read_key_version_material`], but gets the material's record from the closure `record` instead of from a view.
pub(crate) fn fetch_and_decrypt_material(
    encrypted_records: EncryptedRecords<'_>,
    wrapping_keys: &WrappingKeys,
    key: &KeyRecord,
    number: u32,
    record: impl FnOnce(&RecordKey) -> Option<Record>,
) -> Result<Material, InternalError> {
    let version = key
        .find_version(number)
        .ok_or(InternalError("cannot read key material: the key does not have the requested version"))?;
    let record_key = encrypted_records.keyring.material_record_key(&key.id, version.number, &version.material);
    let record = record(&record_key).ok_or(InternalError("the material of a key's version is missing"))?;

    let sealed = encrypted_records.decrypt(&record_key, &record)?;
    let context = material_context(encrypted_records.keyring, key, version);
    wrapping_keys
        .open_material(&context, sealed.expose())
        .ok_or(InternalError("the material of a key version cannot be decrypted"))
}

pub(super) const VERSION_LIMIT_MESSAGE: &str = "this key has too many versions (the limit is 4,096); destroy old ones, \
     or create another key and re-encrypt with it";

pub(super) const MISPLACED: InternalError = InternalError("a key record is stored under the wrong name");

fn set_key_state<A: Action<On = KeyName>>(
    state: KeyState,
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<A>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let (mut key, _) = read_existing_key(txn_ctx, permit)?;
    let mut draft = TxnDraft::from_permit(txn_ctx, permit);
    draft.changes_nothing = key.state == state;

    key.state = state;
    write_key_and_finish(draft, txn_ctx, key, metadata, drbg)
}

pub(super) fn read_existing_key<A: Action<On = KeyName>>(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<A>,
) -> Result<(KeyRecord, Version), Error> {
    Ok(read_key(txn_ctx, permit.key_name())?.ok_or(InvalidRequest::NotFound)?)
}

fn check_label_count(labels: &Labels) -> Result<(), InvalidRequest> {
    if labels.len() > LABELS_MAX {
        Err(InvalidRequest::TooManyInRequest("there are too many labels; a key can have up to 32"))
    } else {
        Ok(())
    }
}

/// Generates a new primary version, and begins a new rotation period at `now`.
pub(super) fn generate_new_primary_version(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    key: &mut KeyRecord,
    now: UnixMs,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    let reused = key.versions.len() > 2 && mutation!(VersionReused);
    let version = KeyVersion::new(
        next_version_number(txn_ctx, key)? - u32::from(reused),
        MaterialId(drbg.fresh().into_bytes()),
        now,
    );

    let generated = private::generate_non_rsa_secret(key.algorithm, drbg);
    let secret = generated.as_ref().or(txn_ctx.rsa_key).ok_or(NEEDS_RSA_KEY)?;
    add_version_with_material(txn_ctx, draft, key, version, secret, drbg)
}

/// Stores a version with its material. The highest version is the primary one. If the key has the maximum number of versions, its
/// oldest destroyed version is dropped.
pub(super) fn add_version_with_material(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    key: &mut KeyRecord,
    version: KeyVersion,
    secret: &SecretBytes,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    if key.versions.len() >= VERSIONS_MAX {
        // Never drop the current primary version: it may still be primary after this change, so it must stay in the record.
        let destroyed = key
            .versions
            .iter()
            .position(|old| old.state.is_destroyed() && old.number < version.number.min(key.primary));
        key.versions.remove(destroyed.ok_or(InvalidRequest::TooMany(VERSION_LIMIT_MESSAGE))?);
    }

    let material = Material::new(
        material_context(txn_ctx.keyring, key, &version),
        SecretBytes::from_vec(secret.expose().to_vec()),
    );
    let sealed = txn_ctx.wrapping_keys.seal_material(&material, drbg.fresh());
    draft.require_unchanged(&txn_ctx.keyring.wrapping_keys_record_key());
    draft.put_sealed(txn_ctx.keyring.material_record_key(&key.id, version.number, &version.material), &sealed, drbg);

    if key.versions.last().is_none_or(|newest| version.number >= newest.number) {
        key.primary = version.number;
        key.policy.rotation =
            key.policy.rotation.and_then(|old| RotationSchedule::starting_at(version.created, old.period_ms));
    }
    key.versions.insert(key.versions.partition_point(|old| old.number <= version.number), version);
    Ok(())
}

fn material_context(keyring: &Keyring, key: &KeyRecord, version: &KeyVersion) -> MaterialContext {
    MaterialContext {
        tenant: keyring.tenant_tag(&key.name.tenant),
        key: key.id,
        version: version.number,
        material: version.material,
        algorithm: key.algorithm,
        usage: UsageMask::for_algorithm(key.algorithm),
        exportable: key.policy.exportable,
        origin: version.origin,
    }
}

/// Writes the changed key, and finishes the transaction.
pub(super) fn write_key_and_finish(
    mut draft: TxnDraft<'_, '_>,
    txn_ctx: &TxnContext<'_>,
    mut key: KeyRecord,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    if !key.is_readable_at_first_feature_level() {
        txn_ctx.require_feature_level(FeatureLevel::KEY_LIFECYCLE)?;
    }
    if !key.has_one_protection_level() {
        return Err(InternalError("a key would mix versions in an HSM with versions in software").into());
    }

    key.updated = txn_ctx.display_time();
    let bytes = key.to_bytes();
    draft.put_sealed(txn_ctx.keyring.key_record_key(&key.name), &bytes, drbg);
    Ok(draft.finish_into_decision(metadata, &bytes, key, drbg))
}
