//! Reads and changes the key policy of the cluster and of its tenants. No rule is on until an administrator sets it.

use super::draft::TxnDraft;
use super::tenants::read_tenant_policy;
use super::{Decision, TxnContext, TxnMetadata};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::drbg::Drbg;
use crate::encrypted_records::read_clear;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::keys::key::TenantPolicy;
use crate::keys::rules::{KeyRules, KeyRulesChange};
use crate::name::Segment;
use crate::policy::{Permit, UpdateKeyPolicy};
use crate::record::{RecordKey, RecordView, Table};

const FORMAT: u16 = 1;
/// Adds the rules. Written only if there is one.
const FORMAT_WITH_RULES: u16 = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterKeyPolicy {
    /// A new version becomes primary only after a confirmed backup and the second region hold it.
    pub rotate_after_backup: bool,
    pub rules: KeyRules,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpdateKeyPolicyRequest {
    /// None for the whole cluster.
    pub tenant: Option<Segment>,
    pub rotate_after_backup: Option<bool>,
    pub rules: KeyRulesChange,
}

impl ClusterKeyPolicy {
    pub(super) fn record_key() -> RecordKey {
        RecordKey::from_number(Table::ApprovalPolicy, 1)
    }

    pub fn from_view(view: &dyn RecordView) -> Result<ClusterKeyPolicy, InternalError> {
        Ok(read_clear(view, &ClusterKeyPolicy::record_key())?.map(|(policy, _)| policy).unwrap_or_default())
    }

    fn lowest_format_that_fits(&self) -> u16 {
        if self.rules == KeyRules::default() { FORMAT } else { FORMAT_WITH_RULES }
    }
}

impl Canonical for ClusterKeyPolicy {
    fn write(&self, w: &mut Writer) {
        let format = self.lowest_format_that_fits();
        w.u16(format).bool(self.rotate_after_backup);
        if format == FORMAT_WITH_RULES {
            self.rules.write(w);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format = r.u16()?;
        if !(FORMAT..=FORMAT_WITH_RULES).contains(&format) {
            return Err(Malformed::Unknown("the key policy has an unknown format"));
        }
        let rotate_after_backup = r.bool()?;
        let rules = if format == FORMAT_WITH_RULES { KeyRules::read(r)? } else { KeyRules::default() };

        let policy = ClusterKeyPolicy { rotate_after_backup, rules };
        if policy.lowest_format_that_fits() == format {
            Ok(policy)
        } else {
            Err(Malformed::Invalid("the key policy's format does not match its fields"))
        }
    }
}

/// The rules that hold in a tenant: its own, and the cluster's.
pub fn read_key_rules(txn_ctx: &TxnContext<'_>, tenant: &Segment) -> Result<KeyRules, InternalError> {
    Ok(ClusterKeyPolicy::from_view(txn_ctx.view)?.rules.combine(read_tenant_policy(txn_ctx, tenant)?.rules))
}

/// As [`read_key_rules`]. The transaction then applies only if no rule has changed meanwhile.
pub(super) fn rely_on_key_rules(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    tenant: &Segment,
) -> Result<KeyRules, InternalError> {
    draft.require_unchanged(&ClusterKeyPolicy::record_key());
    draft.require_unchanged(&txn_ctx.keyring.tenant_policy_record_key(tenant));
    read_key_rules(txn_ctx, tenant)
}

/// The outcome is the cluster's policy. For a tenant, it has the tenant's own rules in place of the cluster's.
pub fn update_key_policy(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<UpdateKeyPolicy>,
    req: &UpdateKeyPolicyRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<ClusterKeyPolicy>, Error> {
    txn_ctx.require_feature_level(FeatureLevel::KEY_POLICY)?;
    if req.rotate_after_backup.is_none() && req.rules == KeyRulesChange::default() {
        return Err(InvalidRequest::BadField("the request", "sets no rule; set at least one").into());
    }

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let cluster = ClusterKeyPolicy::from_view(txn_ctx.view)?;
    let tenant_policy = req.tenant.as_ref().map(|tenant| read_tenant_policy(txn_ctx, tenant)).transpose()?;
    let before = ClusterKeyPolicy { rules: tenant_policy.map_or(cluster.rules, |policy| policy.rules), ..cluster };
    let after = ClusterKeyPolicy {
        rotate_after_backup: req.rotate_after_backup.unwrap_or(before.rotate_after_backup),
        rules: before.rules.with_change(&req.rules),
    };

    if let Some((tenant, policy)) = req.tenant.as_ref().zip(tenant_policy) {
        if req.rotate_after_backup.is_some() {
            let problem = "applies to the whole cluster; leave out the tenant";
            return Err(InvalidRequest::BadField("rotate_after_backup", problem).into());
        }
        after.rules.check_not_looser_than_cluster(before.rules, cluster.rules)?;

        let record = TenantPolicy { rules: after.rules, ..policy };
        draft.require_unchanged(&ClusterKeyPolicy::record_key());
        draft.put_sealed(txn_ctx.keyring.tenant_policy_record_key(tenant), &record.to_bytes(), drbg);
    } else {
        draft.put_clear(ClusterKeyPolicy::record_key(), &after);
    }

    draft.changes_nothing = after == before;
    let loosens_key_policy =
        after.rules.is_looser_than(before.rules) || (before.rotate_after_backup && !after.rotate_after_backup);
    Ok(Decision { loosens_key_policy, ..draft.finish_into_decision(metadata, &after.to_bytes(), after, drbg) })
}

#[cfg(test)]
mod tests;
