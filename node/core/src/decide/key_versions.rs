//! Enables and disables single versions of a key, schedules their destruction, and restores them.

use super::draft::TxnDraft;
use super::key_policy::rely_on_key_rules;
use super::keys::{read_existing_key, write_key_and_finish};
use super::{Decision, TxnContext, TxnMetadata, read_tenant_policy};
use crate::drbg::Drbg;
use crate::error::{Error, InvalidRequest};
use crate::keys::key::{KeyRecord, VersionState};
use crate::name::KeyName;
use crate::policy::{Action, Permit};
use crate::time::UnixMs;

const PRIMARY_VERSION_MESSAGE: &str =
    "this is the primary version: rotate the key first, or destroy all of its versions";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionChange {
    Enable,
    Disable,
    /// Schedules the version's destruction. The waiting period begins at the given time.
    Destroy(UnixMs),
    /// Like `Destroy`, but also accepts the primary version if all other versions are destroyed or scheduled for destruction.
    DestroyIncludingLast(UnixMs),
    /// Like `Destroy`, but the waiting period lasts at least the given number of milliseconds.
    DestroyWithMinimumWait(UnixMs, u64),
    Restore,
}

impl VersionChange {
    /// Returns the state of a version after this change.
    pub fn next_version_state(self, state: VersionState, wait_ms: u64) -> Result<VersionState, InvalidRequest> {
        use VersionState::{DestroyScheduled, Destroyed, Disabled, Enabled};

        match (self, state) {
            (_, Destroyed(at)) => Err(InvalidRequest::Destroyed(at)),
            (VersionChange::Restore, DestroyScheduled(_)) => Ok(Disabled),
            (_, DestroyScheduled(at)) => Err(InvalidRequest::DestroyScheduled(at)),
            (VersionChange::Enable, Enabled | Disabled) => Ok(Enabled),
            (VersionChange::Disable, Enabled | Disabled) => Ok(Disabled),
            (VersionChange::Destroy(from) | VersionChange::DestroyIncludingLast(from), Enabled | Disabled) => {
                Ok(DestroyScheduled(from.plus_ms(wait_ms)))
            }
            (VersionChange::DestroyWithMinimumWait(from, minimum_ms), Enabled | Disabled) => {
                Ok(DestroyScheduled(from.plus_ms(wait_ms.max(minimum_ms))))
            }
            (VersionChange::Restore, Enabled | Disabled) => {
                Err(InvalidRequest::FailedPrecondition("there is no scheduled destruction to cancel"))
            }
        }
    }
}

/// Changes version `number`. If no number is given, changes all versions whose state allows it, and fails if there is none.
pub fn change_version_states<A: Action<On = KeyName>>(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<A>,
    change: VersionChange,
    number: Option<u32>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<KeyRecord>, Error> {
    let (mut key, _) = read_existing_key(txn_ctx, &permit)?;
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);

    let mut wait_ms = key.policy.destroy_wait_ms;
    if let VersionChange::Destroy(_)
    | VersionChange::DestroyIncludingLast(_)
    | VersionChange::DestroyWithMinimumWait(..) = change
    {
        if key.policy.protected {
            return Err(InvalidRequest::Protected.into());
        }

        let mut others = key.versions.iter().filter(|version| version.number != key.primary);
        let ends_key = matches!(change, VersionChange::DestroyIncludingLast(_))
            && others.all(|version| version.state.is_scheduled_for_destruction() || version.state.is_destroyed());
        if number == Some(key.primary) && !ends_key {
            return Err(InvalidRequest::FailedPrecondition(PRIMARY_VERSION_MESSAGE).into());
        }

        let rules = rely_on_key_rules(txn_ctx, &mut draft, &key.name.tenant)?;
        wait_ms =
            wait_ms.max(rules.destroy_wait_min_ms).max(read_tenant_policy(txn_ctx, &key.name.tenant)?.destroy_wait_ms);
    }

    let before = key.versions.clone();
    let mut changed = Err(InvalidRequest::BadVersion);
    for version in key.versions.iter_mut().filter(|version| number.is_none_or(|number| version.number == number)) {
        changed = changed.or(change.next_version_state(version.state, wait_ms).map(|state| version.state = state));
    }
    changed?;

    draft.changes_nothing = key.versions == before;
    write_key_and_finish(draft, txn_ctx, key, metadata, drbg)
}
