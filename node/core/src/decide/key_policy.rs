//! Reads and changes the key policy of the cluster and of its tenants. No rule is on until an administrator sets it.

use super::draft::TxnDraft;
use super::tenants::read_tenant_policy;
use super::{Decision, TxnContext, TxnMetadata, read_key};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::drbg::Drbg;
use crate::encrypted_records::read_clear;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::keys::key::{TenantPolicy, TransitMove};
use crate::keys::rules::{KeyRules, KeyRulesChange, OtherRuleChanges, RuleDates};
use crate::name::{KeyName, Segment};
use crate::policy::{Permit, UpdateKeyPolicy};
use crate::record::{RecordKey, RecordView, Table};
use crate::time::{DAY_MS, UnixMs};

const FORMAT: u16 = 1;
/// This format also stores the key rules. It is written only if a rule is set.
const FORMAT_WITH_RULES: u16 = 2;
/// This format also stores the rule dates, `objects_need_no_backup_until` and `serve_cut_off`. It is written only if one is set.
const FORMAT_WITH_DATES: u16 = 3;

/// Maximum duration of the override that allows new objects without a backup. The override must expire, because one administrator
/// can set it without approval.
const NO_BACKUP_MS_MAX: u64 = 7 * DAY_MS;

/// The allowed range of `serve_cut_off`. There is a minimum because a node needs a few seconds to notice that it is cut off.
pub const CUT_OFF_MS_MIN: u64 = 10_000;
pub const CUT_OFF_MS_MAX: u64 = DAY_MS / 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterKeyPolicy {
    /// A new version becomes primary only after a confirmed backup and the second region hold it.
    pub rotate_after_backup: bool,
    pub rules: KeyRules,
    pub rule_dates: RuleDates,
    /// Until this time, `rotate_after_backup` does not refuse new objects.
    pub objects_need_no_backup_until: Option<UnixMs>,
    /// How long an unsealed learner keeps using keys after it loses contact with the leader. 0 means that it stops immediately.
    pub serve_cut_off_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpdateKeyPolicyRequest {
    /// The tenant whose policy to change. None changes the policy of the whole cluster.
    pub tenant: Option<Segment>,
    pub rotate_after_backup: Option<bool>,
    pub rules: KeyRulesChange,
    /// For how long new objects are allowed without a backup, despite `rotate_after_backup`. 0 ends this override.
    pub objects_need_no_backup_ms: Option<u64>,
    pub exemption: Option<ExemptionChange>,
    /// For a tenant, only two values are allowed. 0 opts the tenant out, and the cluster's current value opts it in again.
    pub serve_cut_off_ms: Option<u64>,
    /// Only for a tenant. Setting it to false finishes the tenant's migration from Vault.
    pub is_shared_with_old_server: Option<bool>,
}

/// Exempts a key from the rule `max_rotation_period`, or ends its exemption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExemptionChange {
    pub key: KeyName,
    pub is_exempt: bool,
}

impl ClusterKeyPolicy {
    pub(super) fn record_key() -> RecordKey {
        RecordKey::from_number(Table::ApprovalPolicy, 1)
    }

    pub fn from_view(view: &dyn RecordView) -> Result<ClusterKeyPolicy, InternalError> {
        Ok(read_clear(view, &ClusterKeyPolicy::record_key())?.map(|(policy, _)| policy).unwrap_or_default())
    }

    fn lowest_format_that_fits(&self) -> u16 {
        let has_exception = self.objects_need_no_backup_until.is_some() || self.serve_cut_off_ms > 0;
        if self.rule_dates != RuleDates::default() || has_exception {
            FORMAT_WITH_DATES
        } else if self.rules != KeyRules::default() {
            FORMAT_WITH_RULES
        } else {
            FORMAT
        }
    }
}

impl Canonical for ClusterKeyPolicy {
    fn write(&self, w: &mut Writer) {
        let format = self.lowest_format_that_fits();
        w.u16(format).bool(self.rotate_after_backup);

        if format >= FORMAT_WITH_RULES {
            self.rules.write(w);
        }
        if format >= FORMAT_WITH_DATES {
            self.rule_dates.write(w);
            w.option(self.objects_need_no_backup_until.as_ref()).u64(self.serve_cut_off_ms);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format = r.u16()?;
        if !(FORMAT..=FORMAT_WITH_DATES).contains(&format) {
            return Err(Malformed::Unknown("the key policy has an unknown format"));
        }

        let mut policy = ClusterKeyPolicy { rotate_after_backup: r.bool()?, ..ClusterKeyPolicy::default() };
        if format >= FORMAT_WITH_RULES {
            policy.rules = KeyRules::read(r)?;
        }
        if format >= FORMAT_WITH_DATES {
            policy.rule_dates = RuleDates::read(r)?;
            policy.objects_need_no_backup_until = r.option()?;
            policy.serve_cut_off_ms = r.u64()?;
        }

        if policy.lowest_format_that_fits() == format {
            Ok(policy)
        } else {
            Err(Malformed::Invalid("the key policy's format does not match its fields"))
        }
    }
}

/// Returns the rules that apply in a tenant, which combine the tenant's own rules and the cluster's rules.
pub fn read_key_rules(txn_ctx: &TxnContext<'_>, tenant: &Segment) -> Result<KeyRules, InternalError> {
    Ok(ClusterKeyPolicy::from_view(txn_ctx.view)?.rules.combine(read_tenant_policy(txn_ctx, tenant)?.rules))
}

/// Like [`read_key_rules`], but also adds preconditions, so that the transaction applies only if no rule has changed meanwhile.
pub(super) fn rely_on_key_rules(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    tenant: &Segment,
) -> Result<KeyRules, InternalError> {
    draft.require_unchanged(&ClusterKeyPolicy::record_key());
    draft.require_unchanged(&txn_ctx.keyring.tenant_policy_record_key(tenant));
    read_key_rules(txn_ctx, tenant)
}

/// Changes the key policy. The outcome is the cluster's policy. After a change for a tenant, the outcome has that tenant's own rules
/// in place of the cluster's rules.
pub fn update_key_policy(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<UpdateKeyPolicy>,
    req: &UpdateKeyPolicyRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<ClusterKeyPolicy>, Error> {
    txn_ctx.require_feature_level(FeatureLevel::KEY_POLICY)?;
    check_request(txn_ctx, req)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let cluster = ClusterKeyPolicy::from_view(txn_ctx.view)?;
    if let Some(change) = &req.exemption {
        change_exemption(txn_ctx, &mut draft, change, drbg)?;
        let decision = draft.finish_into_decision(metadata, &cluster.to_bytes(), cluster, drbg);
        return Ok(Decision { loosens_key_policy: change.is_exempt, ..decision });
    }

    let tenant_policy = req.tenant.as_ref().map(|tenant| read_tenant_policy(txn_ctx, tenant)).transpose()?;
    let before = match tenant_policy {
        Some(own) => ClusterKeyPolicy {
            rules: own.rules,
            rule_dates: own.rule_dates,
            serve_cut_off_ms: if own.stops_when_cut_off { 0 } else { cluster.serve_cut_off_ms },
            ..cluster
        },
        None => cluster,
    };
    let after = apply_request(txn_ctx, before, req);

    draft.changes_nothing = after == before;
    if let Some((tenant, policy)) = req.tenant.as_ref().zip(tenant_policy) {
        after.rules.check_not_looser_than_cluster(before.rules, cluster.rules)?;
        if ![0, cluster.serve_cut_off_ms].contains(&after.serve_cut_off_ms) {
            return Err(InvalidRequest::BadField(
                "serve_cut_off",
                "of a tenant must be either 0 or the same as the cluster's value",
            )
            .into());
        }

        let stops_when_cut_off = req.serve_cut_off_ms.map_or(policy.stops_when_cut_off, |ms| ms == 0);
        let transit_move = match req.is_shared_with_old_server {
            Some(true) => TransitMove::Shared,
            Some(false) => TransitMove::Finished,
            None => policy.transit_move,
        };

        let record = TenantPolicy {
            rules: after.rules,
            rule_dates: after.rule_dates,
            stops_when_cut_off,
            transit_move,
            ..policy
        };
        draft.changes_nothing = record == policy;
        draft.require_unchanged(&ClusterKeyPolicy::record_key());
        draft.put_sealed(txn_ctx.keyring.tenant_policy_record_key(tenant), &record.to_bytes(), drbg);
    } else {
        draft.put_clear(ClusterKeyPolicy::record_key(), &after);
    }

    let loosens_key_policy = after.rules.is_looser_than(before.rules)
        || (before.rotate_after_backup && !after.rotate_after_backup)
        || after.serve_cut_off_ms > before.serve_cut_off_ms;
    Ok(Decision { loosens_key_policy, ..draft.finish_into_decision(metadata, &after.to_bytes(), after, drbg) })
}

fn check_request(txn_ctx: &TxnContext<'_>, req: &UpdateKeyPolicyRequest) -> Result<(), InvalidRequest> {
    const ONLY_FOR_CLUSTER: &str = "applies to the whole cluster; leave out the tenant";

    let sets_rule = req.rotate_after_backup.is_some()
        || req.rules != KeyRulesChange::default()
        || req.objects_need_no_backup_ms.is_some()
        || req.serve_cut_off_ms.is_some()
        || req.is_shared_with_old_server.is_some();
    if !sets_rule && req.exemption.is_none() {
        return Err(InvalidRequest::BadField("the request", "sets no rule; set at least one"));
    }
    if req.exemption.is_some() && (sets_rule || req.tenant.is_some()) {
        return Err(InvalidRequest::BadField(
            "an exemption",
            "must be sent in a separate request, without a tenant or rules",
        ));
    }
    if req.tenant.is_some() && req.rotate_after_backup.is_some() {
        return Err(InvalidRequest::BadField("rotate_after_backup", ONLY_FOR_CLUSTER));
    }
    if req.tenant.is_some() && req.objects_need_no_backup_ms.is_some() {
        return Err(InvalidRequest::BadField("allow_objects_without_backup", ONLY_FOR_CLUSTER));
    }
    if req.tenant.is_none() && req.is_shared_with_old_server.is_some() {
        return Err(InvalidRequest::BadField("shared_with_old_server", "applies to one tenant; name that tenant"));
    }
    if req.objects_need_no_backup_ms.is_some_and(|ms| ms > NO_BACKUP_MS_MAX) {
        return Err(InvalidRequest::BadField("allow_objects_without_backup", "must be 7 days or less"));
    }
    if req.serve_cut_off_ms.is_some_and(|ms| ms != 0 && !(CUT_OFF_MS_MIN..=CUT_OFF_MS_MAX).contains(&ms)) {
        return Err(InvalidRequest::BadField("serve_cut_off", "must be 0, or between 10 seconds and 12 hours"));
    }

    if req.serve_cut_off_ms.is_some() {
        txn_ctx.require_feature_level(FeatureLevel::CUT_OFF)?;
    }
    if req.is_shared_with_old_server.is_some() {
        txn_ctx.require_feature_level(FeatureLevel::TRANSIT_MOVE)?;
    }
    if req.exemption.is_some() || req.objects_need_no_backup_ms.is_some() {
        txn_ctx.require_feature_level(FeatureLevel::KEY_POLICY_EXCEPTIONS)?;
    }
    Ok(())
}

fn apply_request(txn_ctx: &TxnContext<'_>, before: ClusterKeyPolicy, req: &UpdateKeyPolicyRequest) -> ClusterKeyPolicy {
    let now = txn_ctx.display_time();
    let mut after = before;
    after.rotate_after_backup = req.rotate_after_backup.unwrap_or(before.rotate_after_backup);
    after.rules = before.rules.with_change(&req.rules);
    after.serve_cut_off_ms = req.serve_cut_off_ms.unwrap_or(before.serve_cut_off_ms);

    if let Some(ms) = req.objects_need_no_backup_ms {
        after.objects_need_no_backup_until = (ms > 0).then(|| now.plus_ms(ms));
    }
    if txn_ctx.require_feature_level(FeatureLevel::KEY_POLICY_EXCEPTIONS).is_ok() {
        let others = OtherRuleChanges {
            rotate_after_backup: before.rotate_after_backup != after.rotate_after_backup,
            serve_cut_off: before.serve_cut_off_ms != after.serve_cut_off_ms,
        };
        after.rule_dates.note_changes(before.rules, after.rules, others, now);
    }
    after
}

/// Starts or ends a key's exemption from `max_rotation_period`. Starting an exemption also removes the key's rotation schedule, because
/// the schedule may have been set by `max_rotation_period`.
fn change_exemption(
    txn_ctx: &TxnContext<'_>,
    draft: &mut TxnDraft<'_, '_>,
    change: &ExemptionChange,
    drbg: &mut Drbg,
) -> Result<(), Error> {
    let (mut key, _) = read_key(txn_ctx, &change.key)?.ok_or(InvalidRequest::NotFound)?;
    let before = key.policy;
    let now = txn_ctx.display_time();

    if change.is_exempt {
        key.policy.exempt_since.get_or_insert(now);
        key.policy.rotation = None;
    } else {
        key.policy.exempt_since = None;
    }

    draft.changes_nothing = key.policy == before;
    key.updated = now;
    draft.put_sealed(txn_ctx.keyring.key_record_key(&key.name), &key.to_bytes(), drbg);
    Ok(())
}

#[cfg(test)]
mod tests;
