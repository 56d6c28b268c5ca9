//! Imports the versions and settings of one key. Each call is safe to repeat, and a repeated call matches the same approval request.

use super::KeyError;
use super::drift::{MaterialMatches, creation_seconds, describe_conflict, is_destroyed, name_versions};
use super::mark::{MARKS_TENANT_LABEL, WRAPPING_KEY};
use super::outcome::KeyState;
use super::plan::{KeyPlan, OldKey};
use crate::commands::key::transfer::{fetch_wrapping_key, wrap_key};
use crate::failure::Failure;
use claviger_client::{Client, Detail, Error, v1};
use claviger_core::algorithm::Algorithm;
use claviger_core::codec::Canonical;
use claviger_core::crypto::key_wrap::WrapRecipient;
use claviger_core::decide::VersionId;
use claviger_core::keys::key::{KEY_SIZE_LABEL, MIN_ENCRYPTION_LABEL};
use claviger_core::name::Segment;
use claviger_core::secret::SecretBytes;
use std::collections::BTreeMap;

/// The `key_size` that nodes report for an HMAC key without a label.
const USUAL_KEY_BYTES: u32 = 32;

pub struct KeyImporter<'a> {
    client: &'a Client,
    wrapping_key: String,
    recipient: WrapRecipient,
}

/// Why a call was not carried out yet.
pub enum PendingApproval {
    Request(String),
    /// The caller already has the maximum number of approval requests.
    NotRequested,
}

impl<'a> KeyImporter<'a> {
    /// Creates the tenant's wrapping key, unless an earlier run has created it.
    pub async fn new(client: &'a Client, tenant: &Segment, marks_tenant: bool) -> Result<KeyImporter<'a>, Failure> {
        let wrapping_key = format!("tenants/{tenant}/keys/{WRAPPING_KEY}");
        if crate::commands::key::is_key_missing(client, &wrapping_key).await {
            let request = v1::CreateKeyRequest {
                name: wrapping_key.clone(),
                algorithm: Algorithm::RsaOaep4096Sha256Aes256 as i32,
                labels: marks_tenant.then(|| (MARKS_TENANT_LABEL.into(), "true".into())).into_iter().collect(),
                ..Default::default()
            };
            client.create_key(request).await?;
        }

        let recipient = fetch_wrapping_key(client, &wrapping_key).await?;
        Ok(KeyImporter { client, wrapping_key, recipient })
    }

    /// Imports one key. Also records in `matches` the result for each version whose secret the nodes have compared.
    pub async fn import_key(
        &self,
        plan: &KeyPlan,
        old: &OldKey,
        secrets: &BTreeMap<u32, SecretBytes>,
        matches: &mut MaterialMatches,
    ) -> Result<KeyState, KeyError> {
        // First import the versions that this cluster already has: they prove that this is the same key, before any version is added.
        // Then import the newest version, so that the key does not encrypt with an old version if the import is interrupted.
        let mut versions = Vec::from_iter(secrets.iter().rev());
        versions.retain(|(number, _)| !plan.find_existing_version(**number).is_some_and(is_destroyed));
        versions.sort_by_key(|(number, _)| plan.find_existing_version(**number).is_none());

        let mut key = v1::Key::default();
        let mut is_changed = false;
        let mut requests = Vec::new();
        for (&number, secret) in versions {
            let dated =
                choose_creation_seconds(old, &key, number).map(|seconds| self.client.with_creation_time(seconds));
            let client = dated.as_ref().unwrap_or(self.client);

            match client.import_key(self.build_request(plan, number, secret)?).await {
                Ok(answer) => {
                    matches.insert(number, true);
                    is_changed |= answer.existing_version == 0;
                    key = answer.key.unwrap_or_default();
                }
                Err(error) if error.detail() == Some(Detail::OtherKeyMaterial) => {
                    matches.insert(number, false);
                    let is_imported = plan.find_existing_version(number).is_some_and(|version| version.imported);
                    return Err(KeyError::Skipped(describe_conflict(&name_versions(&[number]), is_imported)));
                }
                Err(error) => match classify_refusal(error)? {
                    PendingApproval::Request(request) => requests.push(request),
                    PendingApproval::NotRequested => return Ok(KeyState::Waiting(requests)),
                },
            }
        }
        if !requests.is_empty() {
            return Ok(KeyState::Waiting(requests));
        }

        let Some(update) = build_update(&key, old) else {
            return Ok(if is_changed { KeyState::Copied } else { KeyState::Unchanged });
        };
        match self.client.update_key(update).await {
            Ok(_) => Ok(KeyState::Copied),
            Err(error) => match classify_refusal(error)? {
                PendingApproval::Request(request) => Ok(KeyState::Waiting(vec![request])),
                PendingApproval::NotRequested => Ok(KeyState::Waiting(Vec::new())),
            },
        }
    }

    fn build_request(
        &self,
        plan: &KeyPlan,
        number: u32,
        secret: &SecretBytes,
    ) -> Result<v1::ImportKeyRequest, Failure> {
        Ok(v1::ImportKeyRequest {
            name: plan.name.to_string(),
            algorithm: plan.algorithm as i32,
            wrapping_key: self.wrapping_key.clone(),
            wrapped_key: wrap_key(&self.recipient, secret)?.into(),
            version_id: VersionId { key: plan.id, ..VersionId::from_number(&plan.name, number) }.to_bytes().into(),
            ..Default::default()
        })
    }
}

/// Returns the creation time for version `number`. If the old server shows no time, uses the time of the next higher version in this
/// cluster. This fallback works because higher versions are imported first.
fn choose_creation_seconds(old: &OldKey, here: &v1::Key, number: u32) -> Option<u64> {
    let next_higher = || here.versions.iter().find(|version| version.number > number);
    old.creation_seconds(number).or_else(|| next_higher().map(creation_seconds))
}

pub fn find_pending_approval(error: &Error) -> Option<PendingApproval> {
    let is_limit_reached = error.detail() == Some(Detail::TooManyApprovalRequests);

    match error.approval_request() {
        Some(request) => Some(PendingApproval::Request(request)),
        None => is_limit_reached.then_some(PendingApproval::NotRequested),
    }
}

fn classify_refusal(error: Error) -> Result<PendingApproval, KeyError> {
    find_pending_approval(&error).ok_or_else(|| match error {
        Error::Refused { message, .. } => KeyError::Skipped(message),
        other => KeyError::Fatal(other.into()),
    })
}

/// Builds the update that copies the old key's settings. It only makes settings stricter, so that a later run does not undo changes made
/// in this cluster. Returns None if nothing needs to change.
fn build_update(key: &v1::Key, old: &OldKey) -> Option<v1::UpdateKeyRequest> {
    let mut labels = key.labels.clone();
    let min_encryption = labels.get(MIN_ENCRYPTION_LABEL).and_then(|value| value.parse().ok()).unwrap_or(0);
    if old.min_encryption_version > min_encryption {
        labels.insert(MIN_ENCRYPTION_LABEL.into(), old.min_encryption_version.to_string());
    }
    if key.algorithm == Algorithm::TransitHmac as i32 && ![0, USUAL_KEY_BYTES].contains(&old.key_size) {
        labels.insert(KEY_SIZE_LABEL.into(), old.key_size.to_string());
    }

    let update = v1::UpdateKeyRequest {
        labels: (labels != key.labels).then_some(v1::Labels { labels }),
        min_decrypt_version: Some(old.min_decryption_version).filter(|lowest| *lowest > key.min_decrypt_version),
        deletion_protected: (!old.deletion_allowed && !key.deletion_protected).then_some(true),
        ..Default::default()
    };
    (update != v1::UpdateKeyRequest::default()).then(|| v1::UpdateKeyRequest {
        name: key.name.clone(),
        expected_revision: key.revision,
        ..update
    })
}
