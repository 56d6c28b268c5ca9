//! Maps key states. AWS has one state per key, but in Claviger the key and each of its versions have separate states.

use crate::key_spec::ONLY_VERSION;
use claviger_core::algorithm::Algorithm;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::key::{KeyRecord, VersionState};
use claviger_core::name::KeyName;
use claviger_core::time::UnixMs;
use claviger_server::service::{RequestContext, Service};

/// Returns the `KeyState` and the time of a pending deletion, or None if the key is destroyed.
pub fn key_state(key: &KeyRecord) -> Option<(&'static str, Option<UnixMs>)> {
    let is_symmetric = key.algorithm == Algorithm::Aes256Gcm;
    let remaining: Vec<VersionState> = (key.versions.iter())
        .filter(|version| (is_symmetric || version.number == ONLY_VERSION) && !version.state.is_destroyed())
        .map(|version| version.state)
        .collect();

    let deletion = |state: &VersionState| if let VersionState::DestroyScheduled(at) = state { Some(*at) } else { None };
    if let Some(deletions) = remaining.iter().map(deletion).collect::<Option<Vec<UnixMs>>>() {
        return Some(("PendingDeletion", Some(deletions.into_iter().max()?)));
    }

    let is_enabled = key.version_for_decryption(if is_symmetric { key.primary } else { ONLY_VERSION }).is_ok();
    Some((if is_enabled { "Enabled" } else { "Disabled" }, None))
}

/// If a key is both disabled and pending deletion, reports the deletion, as AWS does. The service reports such a key as disabled,
/// but enabling the key would not help.
pub async fn prefer_pending_deletion<T>(
    service: &Service,
    ctx: &RequestContext,
    name: &KeyName,
    result: Result<T, Error>,
) -> Result<T, Error> {
    if matches!(result, Err(Error::InvalidRequest(InvalidRequest::Disabled)))
        && let Ok(Some(Some((_, Some(deletion))))) = service.inspect_key(ctx, name, key_state).await
    {
        return Err(InvalidRequest::DestroyScheduled(deletion).into());
    }
    result
}
