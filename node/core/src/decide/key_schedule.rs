//! Rotates and destroys what is due. Each transaction relies on the version of the key's record, so it happens once, however many
//! nodes decide it.

use super::draft::Draft;
use super::keys::{rotate, written};
use super::{Decision, TxnContext, TxnMetadata, read_key};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError};
use crate::key::{KeyRecord, Rotation, VersionState};
use crate::mutation;
use crate::name::KeyName;
use crate::policy::Operation;
use crate::record::{RecordKey, Table};
use crate::time::UnixMs;

/// Bounds of the true time, if the clocks of most voters are right. Cluster time is no such bound: one leader can move it ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterClocks {
    /// Most clocks have reached this time.
    pub earliest: UnixMs,
    /// Most clocks have not passed this time.
    pub latest: UnixMs,
    /// True if the clock of a voter has jumped in the last day.
    pub leapt: bool,
}

impl VoterClocks {
    /// From the clocks of the voters that have answered. None if they are no majority.
    pub fn of(mut clocks: Vec<UnixMs>, voters: usize) -> Option<VoterClocks> {
        clocks.sort_unstable();
        Some(VoterClocks {
            earliest: *clocks.iter().rev().nth(voters / 2)?,
            latest: *clocks.get(voters / 2)?,
            leapt: false,
        })
    }
}

/// Up to `limit` keys of all tenants, with their record keys. One unreadable record does not hide the others.
pub fn keys_after(
    txn_ctx: &TxnContext<'_>,
    after: Option<RecordKey>,
    limit: usize,
) -> Vec<(RecordKey, Result<KeyRecord, InternalError>)> {
    let found = txn_ctx.view.all(Some(&after.unwrap_or(RecordKey::only(Table::Key))), limit);
    let keys = found.iter().take_while(|(place, _)| place.table == Table::Key);
    keys.map(|(place, record)| (*place, txn_ctx.sealed_records().value(place, record))).collect()
}

/// None if the key is not due. The next period begins now, so an outage of many periods causes one rotation.
pub fn rotate_due(
    txn_ctx: &TxnContext<'_>,
    name: &KeyName,
    clocks: VoterClocks,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Option<Decision<KeyRecord>>, Error> {
    let Some((mut key, _)) = read_key(txn_ctx, name)?.filter(|(key, _)| key.is_rotation_due(clocks.earliest)) else {
        return Ok(None);
    };
    let (mut draft, before) = (Draft::scheduled(txn_ctx, Operation::RotateKey), key.policy);
    rotate(txn_ctx, &mut draft, &mut key, txn_ctx.date().clamp(clocks.earliest, clocks.latest), drbg)?;
    if mutation!(RotatedTwice) {
        key.policy = before;
    }
    written(draft, txn_ctx, key, metadata, drbg).map(Some)
}

/// Begins a new period now. None unless the key's next rotation is more than a period away.
pub fn reschedule(
    txn_ctx: &TxnContext<'_>,
    name: &KeyName,
    clocks: VoterClocks,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Option<Decision<KeyRecord>>, Error> {
    let Some((mut key, _)) = read_key(txn_ctx, name)?.filter(|(key, _)| key.is_rotation_too_far(clocks.latest)) else {
        return Ok(None);
    };
    key.policy.rotation = key.policy.rotation.and_then(|old| Rotation::starting(clocks.latest, old.period_ms));
    written(Draft::scheduled(txn_ctx, Operation::UpdateKey), txn_ctx, key, metadata, drbg).map(Some)
}

/// Deletes the material of a version. None if it is not due.
pub fn destroy_due(
    txn_ctx: &TxnContext<'_>,
    (name, number): (&KeyName, u32),
    clocks: VoterClocks,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Option<Decision<KeyRecord>>, Error> {
    let is_due = |key: &KeyRecord| key.due_for_destruction(clocks.earliest).any(|version| version.number == number);
    let Some((mut key, _)) = read_key(txn_ctx, name)?.filter(|(key, _)| is_due(key)) else { return Ok(None) };
    let mut draft = Draft::scheduled(txn_ctx, Operation::DestroyKeyVersion);
    for version in key.versions.iter_mut().filter(|version| version.number == number) {
        version.state = VersionState::Destroyed(clocks.earliest);
        if !mutation!(DestroyedStillOpens) {
            draft.delete(txn_ctx.keyring.material_record(&key.id, number, &version.material));
        }
    }
    draft.put_sealed(RecordKey::last_destruction(), &[], drbg);
    written(draft, txn_ctx, key, metadata, drbg).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_of_three_leaves_the_true_time_between_the_bounds() {
        let of = |clocks: &[u64]| {
            VoterClocks::of(clocks.iter().copied().map(UnixMs).collect(), 3).map(|of| (of.earliest.0, of.latest.0))
        };
        assert_eq!([of(&[50, 99, 50]), of(&[1, 50, 50])], [Some((50, 50)); 2]);
        assert_eq!([of(&[99, 50]), of(&[50, 1]), of(&[99])], [Some((50, 99)), Some((1, 50)), None]);
    }
}
