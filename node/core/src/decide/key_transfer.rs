//! Imports and exports versions of keys.

use super::draft::TxnDraft;
use super::key_policy::rely_on_key_rules;
use super::keys::{add_version_with_material, new_empty_key_and_charge_quota, read_existing_key, write_key_and_finish};
use super::transit_move::check_may_rotate;
use super::version_numbers::next_version_number;
use super::{CreateKeyRequest, Decision, KeyOptions, TxnContext, TxnMetadata, read_key, read_key_version_material};
use crate::algorithm::Algorithm;
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::{constant_time_eq, sha256, sha256_of_secret};
use crate::drbg::Drbg;
use crate::error::{BrokenRule, Error, InvalidRequest};
use crate::keys::ciphertext::{CiphertextHeader, CiphertextSample};
use crate::keys::key::{KeyRecord, KeyVersion, Labels};
use crate::keys::material::Origin;
use crate::name::{KeyId, KeyName, MaterialId, Revision};
use crate::policy::{ExportKeyVersion, ImportKey, Permit};
use crate::secret::SecretBytes;
use crate::time::UnixMs;

pub const OTHER_KEY_MATERIAL: InvalidRequest = InvalidRequest::BadField(
    "version_id",
    "names a version that already holds other key material; check the file and the version number",
);
const NOT_KEY_OF_SAMPLE: InvalidRequest = InvalidRequest::FailedPrecondition(
    "this key has not made the sample ciphertext, so nothing was changed; check the key file and, for a large sample, the context",
);

/// Identifies a key version with the same values that its ciphertexts contain. A version that is imported with the same id can decrypt
/// those ciphertexts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionId {
    pub key: KeyId,
    pub number: u32,
    pub material: MaterialId,
    /// Binds the id to the exported secret. Exports from release 0.2.0 have no check value.
    pub check: Option<[u8; 8]>,
}

impl VersionId {
    /// Returns an id for an import that specifies only the version's number. The other fields are derived from `name` and `number`, so a
    /// repeated import counts as the same call and keeps its approvals.
    pub fn from_number(name: &KeyName, number: u32) -> VersionId {
        let key = digest_of_name(name);
        let material = sha256(&[&key, &number.to_be_bytes()]).0;
        VersionId {
            key: KeyId(*key.first_chunk().expect("a digest is longer than an id")),
            number,
            material: MaterialId(*material.first_chunk().expect("a digest is longer than an id")),
            check: None,
        }
    }

    /// Sets the check value for this secret, given in its stored form.
    pub fn with_check_value(self, algorithm: Algorithm, secret: &SecretBytes) -> VersionId {
        let id = VersionId { check: None, ..self }.to_bytes();
        let digest = sha256_of_secret(&[b"claviger/v1/version-check\0", &id, &algorithm.to_bytes(), secret.expose()]);
        VersionId { check: digest.0.first_chunk().copied(), ..self }
    }
}

fn digest_of_name(name: &KeyName) -> [u8; 32] {
    sha256(&[b"claviger/v1/imported-key\0", name.to_string().as_bytes()]).0
}

/// AES ciphertexts contain a key ID and a material ID. Both IDs are derived from the import. So if a recovery loses the version,
/// repeating the import makes the ciphertexts decrypt again.
fn derive_key_id(name: &KeyName) -> KeyId {
    KeyId(*digest_of_name(name).first_chunk().expect("a digest is longer than an id"))
}

/// Derives the material ID from the secret. An attacker could test a guess of the secret against this ID. That adds no risk, because
/// the commitment in each ciphertext allows the same test.
fn derive_material_id(key: KeyId, secret: &SecretBytes) -> MaterialId {
    let digest = sha256_of_secret(&[b"claviger/v1/imported-material\0", &key.0, secret.expose()]);
    MaterialId(*digest.0.first_chunk().expect("a digest is longer than an id"))
}

impl Canonical for VersionId {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.key.0).u32(self.number).raw(&self.material.0).raw(self.check.as_ref().map_or(&[], |check| check));
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let id =
            VersionId { key: KeyId::read(r)?, number: r.u32()?, material: MaterialId::read(r)?, check: r.array().ok() };
        if id.number > 0 { Ok(id) } else { Err(Malformed::Invalid("a version id names version 0")) }
    }
}

pub struct ImportKeyRequest {
    pub algorithm: Algorithm,
    /// The key's labels. They are applied only if the key is new.
    pub labels: Labels,
    pub version_id: Option<VersionId>,
    /// A sample ciphertext of the version. If it is set, the version id is taken from its header, and `version_id` is ignored.
    pub sample: Option<CiphertextSample>,
    /// When the version was created on another server. If this is None or in the future, the current time is used.
    pub created: Option<UnixMs>,
}

impl ImportKeyRequest {
    /// Returns the ID that the imported version must get, if the request specifies one. Fails if `secret` does not match the sample or
    /// the ID's check value.
    fn verify_version_id(&self, secret: &SecretBytes) -> Result<Option<VersionId>, InvalidRequest> {
        if let Some(sample) = &self.sample {
            if self.algorithm != Algorithm::Aes256Gcm || !sample.is_from_secret(secret) {
                return Err(NOT_KEY_OF_SAMPLE);
            }

            let CiphertextHeader { key, version: number, material, .. } = sample.header;
            return Ok(Some(VersionId { key, number, material, check: None }.with_check_value(self.algorithm, secret)));
        }

        if self.version_id.is_some_and(|id| id.check.is_some() && id.with_check_value(self.algorithm, secret) != id) {
            let message =
                "belongs to another export: give the version id and the algorithm that were printed for this file";
            return Err(InvalidRequest::BadField("version_id", message));
        }
        Ok(self.version_id)
    }
}

pub struct ImportOutcome {
    pub key: KeyRecord,
    /// Set if the key already held the secret, so that nothing was added.
    pub existing: Option<ExistingVersion>,
}

#[derive(Clone, Copy)]
pub struct ExistingVersion {
    pub number: u32,
    /// The revision at which the key was last changed.
    pub key_revision: Revision,
}

/// Creates a key with `secret`, or adds a version to a key that was imported. Generated keys accept no import, because
/// their users trust that no person has ever seen their material. Repeating an import changes nothing.
pub fn import_key(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ImportKey>,
    req: &ImportKeyRequest,
    secret: &SecretBytes,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<ImportOutcome>, Error> {
    if req.algorithm.is_wrapping_key() {
        return Err(InvalidRequest::BadField(
            "algorithm",
            "is a key wrapping algorithm, and wrapping keys cannot be imported",
        )
        .into());
    }
    let version_id = req.verify_version_id(secret)?;
    let is_aes = req.algorithm == Algorithm::Aes256Gcm;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let mut key = match read_key(txn_ctx, permit.key_name())? {
        Some((key, key_revision)) => {
            check_can_import_version(&key, req, version_id)?;
            if let Some(number) = find_imported_secret(txn_ctx, &key, version_id, secret)? {
                draft.require_unchanged(&txn_ctx.keyring.key_record_key(&key.name));
                draft.changes_nothing = true;
                // Do not store the response for retries: a retry finds the existing version again.
                let metadata = TxnMetadata { request: None, ..metadata };
                let outcome = ImportOutcome {
                    key,
                    existing: Some(ExistingVersion { number, key_revision: Revision(key_revision) }),
                };
                return Ok(draft.finish_into_decision(metadata, &[], outcome, drbg));
            }

            key.require_enabled()?;
            // An import with a version id copies an existing version from the old server, so only an import without one counts as
            // a rotation.
            if version_id.is_none() {
                check_may_rotate(txn_ctx, &mut draft, &key)?;
            }
            if rely_on_key_rules(txn_ctx, &mut draft, &key.name.tenant)?.forbid_import {
                return Err(BrokenRule::Import.into());
            }
            key
        }
        None => {
            let options = KeyOptions { rotation_period_ms: Some(0), ..KeyOptions::default() };
            let new = CreateKeyRequest { algorithm: req.algorithm, labels: req.labels.clone(), options };
            let key = new_empty_key_and_charge_quota(txn_ctx, &mut draft, &permit, new, Origin::Imported, drbg)?;
            let id = match version_id {
                Some(id) => id.key,
                None if is_aes => derive_key_id(&key.name),
                None => key.id,
            };
            KeyRecord { id, ..key }
        }
    };

    let (number, material) = match version_id {
        Some(id) => (id.number, id.material),
        None if is_aes => (next_version_number(txn_ctx, &key)?, derive_material_id(key.id, secret)),
        None => (next_version_number(txn_ctx, &key)?, MaterialId(drbg.fresh().into_bytes())),
    };
    if let Some(taken) = key.find_version(number) {
        if !taken.state.is_destroyed() {
            return Err(OTHER_KEY_MATERIAL.into());
        }
        let problem = "names a version that was destroyed, and its number cannot be used again; import into a new key";
        return Err(InvalidRequest::BadField("version_id", problem).into());
    }

    // Material is stored under a record key that depends only on the version id. If that record exists, the import would overwrite
    // another key's material.
    let is_taken = txn_ctx.view.record(&txn_ctx.keyring.material_record_key(&key.id, number, &material)).is_some();
    if is_taken {
        return Err(InvalidRequest::BadField("version_id", "names a version that this cluster has already").into());
    }

    let now = txn_ctx.display_time();
    let created = req.created.map_or(now, |created| created.min(now));
    let version = KeyVersion { origin: Origin::Imported, ..KeyVersion::new(number, material, created) };
    add_version_with_material(txn_ctx, &mut draft, &mut key, version, secret, drbg)?;
    let written = write_key_and_finish(draft, txn_ctx, key, metadata, drbg)?;
    Ok(written.map_outcome(|key| ImportOutcome { key, existing: None }))
}

/// Returns the number of the version that holds `secret`. If an id is given, only the version with that id is considered.
fn find_imported_secret(
    txn_ctx: &TxnContext<'_>,
    key: &KeyRecord,
    id: Option<VersionId>,
    secret: &SecretBytes,
) -> Result<Option<u32>, Error> {
    let wanted = txn_ctx.keyring.keyed_fingerprint_of_secret(secret);
    for version in &key.versions {
        // If the id comes from an export, the material id must match too, because the version's ciphertexts contain it.
        let is_named =
            id.is_none_or(|id| id.number == version.number && (id.check.is_none() || id.material == version.material));
        // If an id is given, a version that was generated here can match too. This happens when custodians have moved the key to
        // another server, and it is now imported back.
        let may_match = version.origin == Origin::Imported || id.is_some();
        if !is_named || !may_match || version.state.is_destroyed() {
            continue;
        }

        let material = read_key_version_material(txn_ctx, key, version.number)?;
        if constant_time_eq(&txn_ctx.keyring.keyed_fingerprint_of_secret(material.secret()?), &wanted) {
            return Ok(Some(version.number));
        }
    }
    Ok(None)
}

fn check_can_import_version(
    key: &KeyRecord,
    req: &ImportKeyRequest,
    version_id: Option<VersionId>,
) -> Result<(), InvalidRequest> {
    if key.is_in_hsm() {
        return Err(InvalidRequest::BadField(
            "name",
            "belongs to a key in an HSM, which accepts no import; choose a new name",
        ));
    }
    if !key.is_imported() {
        return Err(InvalidRequest::BadField("name", "belongs to a key that was generated here; choose a new name"));
    }

    if key.algorithm != req.algorithm {
        return Err(InvalidRequest::BadField("algorithm", "does not match the existing key"));
    }
    if !req.labels.is_empty() && req.labels != key.labels {
        return Err(InvalidRequest::BadField("labels", "do not match the existing key"));
    }
    if version_id.is_some_and(|id| id.key != key.id) {
        return Err(InvalidRequest::BadField(
            "version_id",
            "does not belong to the same key as the versions that were imported before",
        ));
    }
    Ok(())
}

/// Records an export, and uses up its approvals. The wrapped key is created afterwards and is not part of the stored response. A
/// stored copy would outlive the destruction of the version.
pub fn check_and_record_key_export(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<ExportKeyVersion>,
    number: u32,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<()>, Error> {
    let (key, _) = read_existing_key(txn_ctx, &permit)?;
    if key.is_in_hsm() {
        return Err(InvalidRequest::FailedPrecondition("this key is in an HSM, and cannot leave it").into());
    }
    if !key.policy.exportable {
        let message =
            "this key was not created as exportable; to move its data, re-encrypt the data with an exportable key";
        return Err(InvalidRequest::FailedPrecondition(message).into());
    }
    key.version_for_decryption(number)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.require_unchanged(&txn_ctx.keyring.key_record_key(&key.name));
    Ok(draft.finish_into_decision(metadata, &[], (), drbg))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::test_cluster::{TestCluster, acme_key_name};
    use crate::feature_level::FeatureLevel;

    #[test]
    fn refuses_a_transit_key_until_all_members_read_its_algorithm() {
        let request = ImportKeyRequest {
            algorithm: Algorithm::TransitHmac,
            labels: Labels::new(),
            version_id: None,
            sample: None,
            created: None,
        };
        let secret = SecretBytes::from_vec(vec![1; 32]);

        for (level, refusal) in [(8, Some(InvalidRequest::NeedsUpgrade.into())), (9, None)] {
            let mut cluster = TestCluster::new();
            cluster.put_clear(FeatureLevel::record_key(), FeatureLevel(level).to_bytes());
            let mut drbg = cluster.fork_drbg();
            let permit = cluster.admin_permit(acme_key_name("k"));

            let decision = import_key(&cluster.txn_ctx(), permit, &request, &secret, TxnMetadata::default(), &mut drbg);
            assert_eq!(decision.err(), refusal);
        }
    }
}
