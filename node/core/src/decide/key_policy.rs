//! The rules for all keys of the cluster. No rule is on until an administrator sets it.

use super::draft::TxnDraft;
use super::{Decision, TxnContext, TxnMetadata};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::drbg::Drbg;
use crate::encrypted_records::read_clear;
use crate::error::{Error, InternalError};
use crate::feature_level::FeatureLevel;
use crate::policy::{Permit, UpdateKeyPolicy};
use crate::record::{RecordKey, RecordView, Table};

const FORMAT: u16 = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterKeyPolicy {
    /// A new version becomes primary only after a confirmed backup and the second region hold it.
    pub rotate_after_backup: bool,
}

impl ClusterKeyPolicy {
    pub(super) fn record_key() -> RecordKey {
        RecordKey::from_number(Table::ApprovalPolicy, 1)
    }

    pub fn from_view(view: &dyn RecordView) -> Result<ClusterKeyPolicy, InternalError> {
        Ok(read_clear(view, &ClusterKeyPolicy::record_key())?.map(|(policy, _)| policy).unwrap_or_default())
    }
}

impl Canonical for ClusterKeyPolicy {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).bool(self.rotate_after_backup);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        Ok(ClusterKeyPolicy { rotate_after_backup: r.bool()? })
    }
}

pub fn update_key_policy(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<UpdateKeyPolicy>,
    policy: ClusterKeyPolicy,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<ClusterKeyPolicy>, Error> {
    txn_ctx.require_feature_level(FeatureLevel::SAFE_ROTATION)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.changes_nothing = ClusterKeyPolicy::from_view(txn_ctx.view)? == policy;
    draft.put_clear(ClusterKeyPolicy::record_key(), &policy);
    Ok(draft.finish_into_decision(metadata, &policy.to_bytes(), policy, drbg))
}
