//! Rotates keys and destroys versions when they are due. Each transaction has a precondition on the version of the key's record, so
//! the change happens only once, even if several nodes propose it.

use super::draft::TxnDraft;
use super::key_policy::{read_key_rules, rely_on_key_rules};
use super::keys::{can_rotate_by_rule, write_key_and_finish};
use super::rotation::rotate_by_schedule;
use super::{Decision, TxnContext, TxnMetadata, read_key};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError};
use crate::keys::key::{KeyRecord, RotationSchedule, VersionState};
use crate::mutation;
use crate::name::KeyName;
use crate::policy::Operation;
use crate::record::{RecordKey, Table};
use crate::time::UnixMs;

/// Lower and upper bounds on the true time, assuming that a majority of voters have correct clocks. Cluster time cannot serve as
/// either bound. It normally lags behind the true time, but it stays ahead if a majority of clocks once ran ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterClocks {
    /// The clocks of a majority of voters show this time or a later time.
    pub earliest: UnixMs,
    /// The clocks of a majority of voters show this time or an earlier time.
    pub latest: UnixMs,
    /// True if the clock of a voter has jumped in the last day.
    pub jumped: bool,
}

impl VoterClocks {
    /// Computes the bounds from the clocks of the voters that answered. Returns None if those voters are not a majority.
    pub fn from_clocks(mut clocks: Vec<UnixMs>, voters: usize) -> Option<VoterClocks> {
        clocks.sort_unstable();
        Some(VoterClocks {
            earliest: *clocks.iter().rev().nth(voters / 2)?,
            latest: *clocks.get(voters / 2)?,
            jumped: false,
        })
    }
}

/// Returns up to `limit` keys from all tenants, each with its record key. An unreadable record does not hide the other records.
pub fn scan_keys_of_all_tenants(
    txn_ctx: &TxnContext<'_>,
    after: Option<RecordKey>,
    limit: usize,
) -> Vec<(RecordKey, Result<KeyRecord, InternalError>)> {
    let found = txn_ctx.view.scan_all(Some(&after.unwrap_or(RecordKey::singleton(Table::Key))), limit);
    let keys = found.iter().take_while(|(record_key, _)| record_key.table == Table::Key);
    keys.map(|(record_key, record)| (*record_key, txn_ctx.encrypted_records().decrypt_and_parse(record_key, record)))
        .collect()
}

/// Rotates the key if it is due, and otherwise returns None. The next period begins now, so an outage that lasts many periods causes
/// only one rotation.
pub fn rotate_key_if_due(
    txn_ctx: &TxnContext<'_>,
    name: &KeyName,
    clocks: VoterClocks,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Option<Decision<KeyRecord>>, Error> {
    let Some((key, _)) = read_key(txn_ctx, name)?.filter(|(key, _)| key.is_rotation_due(clocks.earliest)) else {
        return Ok(None);
    };

    let now = txn_ctx.display_time().clamp(clocks.earliest, clocks.latest);
    rotate_by_schedule(txn_ctx, key, now, metadata, drbg)
}

/// Starts a new rotation period now, if the key's next rotation is more than one period away. Otherwise returns None.
pub fn reschedule_rotation_if_too_far_ahead(
    txn_ctx: &TxnContext<'_>,
    name: &KeyName,
    clocks: VoterClocks,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Option<Decision<KeyRecord>>, Error> {
    let Some((mut key, _)) = read_key(txn_ctx, name)?.filter(|(key, _)| key.is_rotation_too_far_ahead(clocks.latest))
    else {
        return Ok(None);
    };

    key.policy.rotation =
        key.policy.rotation.and_then(|old| RotationSchedule::starting_at(clocks.latest, old.period_ms));
    let draft = TxnDraft::for_scheduled_change(txn_ctx, Operation::UpdateKey);
    write_key_and_finish(draft, txn_ctx, key, metadata, drbg).map(Some)
}

/// Returns the schedule that the rule `max_rotation_period` requires for this key. Returns None if the key's schedule already
/// satisfies the rule, or if the key may only be rotated manually.
pub fn find_schedule_required_by_rule(
    txn_ctx: &TxnContext<'_>,
    key: &KeyRecord,
) -> Result<Option<RotationSchedule>, InternalError> {
    if key.version_for_encryption().is_err() || !can_rotate_by_rule(key) {
        return Ok(None);
    }

    let rules = read_key_rules(txn_ctx, &key.name.tenant)?;
    if rules.check_schedule(key, txn_ctx.display_time()).is_ok() {
        return Ok(None);
    }

    let period_ms = rules.limit_rotation_period(key.rotation_period_ms());
    let latest = key.newest_version_time().plus_ms(period_ms);
    let next = key.policy.rotation.map_or(latest, |old| old.next.min(latest));
    Ok(Some(RotationSchedule { period_ms, next }))
}

/// Stores the result of [`find_schedule_required_by_rule`]. The key may then be due at once.
pub fn schedule_rotation_by_rule(
    txn_ctx: &TxnContext<'_>,
    name: &KeyName,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Option<Decision<KeyRecord>>, Error> {
    let Some((mut key, _)) = read_key(txn_ctx, name)? else { return Ok(None) };
    let Some(schedule) = find_schedule_required_by_rule(txn_ctx, &key)? else { return Ok(None) };

    let mut draft = TxnDraft::for_scheduled_change(txn_ctx, Operation::UpdateKey);
    rely_on_key_rules(txn_ctx, &mut draft, &name.tenant)?;
    key.policy.rotation = Some(schedule);
    write_key_and_finish(draft, txn_ctx, key, metadata, drbg).map(Some)
}

/// Deletes the material of a version. Returns None if the version is not yet due for destruction.
pub fn destroy_version_if_due(
    txn_ctx: &TxnContext<'_>,
    name: &KeyName,
    number: u32,
    clocks: VoterClocks,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Option<Decision<KeyRecord>>, Error> {
    let is_due =
        |key: &KeyRecord| key.versions_due_for_destruction(clocks.earliest).any(|version| version.number == number);
    let Some((mut key, _)) = read_key(txn_ctx, name)?.filter(|(key, _)| is_due(key)) else { return Ok(None) };

    let mut draft = TxnDraft::for_scheduled_change(txn_ctx, Operation::DestroyKeyVersion);
    for version in key.versions.iter_mut().filter(|version| version.number == number) {
        version.state = VersionState::Destroyed(clocks.earliest);
        if !mutation!(DestroyedStillOpens) {
            draft.delete(txn_ctx.keyring.material_record_key(&key.id, number, &version.material));
        }
    }
    draft.put_sealed(RecordKey::last_destruction_marker(), &[], drbg);

    write_key_and_finish(draft, txn_ctx, key, metadata, drbg).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_clocks_bound_true_time_despite_one_wrong_clock() {
        let bounds = |clocks: &[u64]| {
            VoterClocks::from_clocks(clocks.iter().copied().map(UnixMs).collect(), 3)
                .map(|voter_clocks| (voter_clocks.earliest.0, voter_clocks.latest.0))
        };
        assert_eq!([bounds(&[50, 99, 50]), bounds(&[1, 50, 50])], [Some((50, 50)); 2]);
        assert_eq!([bounds(&[99, 50]), bounds(&[50, 1]), bounds(&[99])], [Some((50, 99)), Some((1, 50)), None]);
    }
}
