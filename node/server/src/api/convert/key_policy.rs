//! Requests and answers about the key policy.

use super::{
    ConvertResult, bad_field, duration_to_proto, parse_duration_ms, parse_name, take_idempotency_key,
    timestamp_to_proto,
};
use crate::service::UpdateKeyPolicyParams;
use claviger_core::algorithm::{Algorithm, AlgorithmSet};
use claviger_core::decide::{ClusterKeyPolicy, ExemptionChange, UpdateKeyPolicyRequest};
use claviger_core::keys::rules::{KeyRules, KeyRulesChange, RuleDates};
use claviger_core::name::Revision;
use claviger_proto::v1;
use std::collections::BTreeMap;

pub(in crate::api) fn parse_update_key_policy(
    mut req: v1::UpdateKeyPolicyRequest,
) -> ConvertResult<UpdateKeyPolicyParams> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let tenant = match req.tenant.strip_prefix("tenants/") {
        Some(name) => Some(parse_name("tenant", name)?),
        None if req.tenant.is_empty() => None,
        None => return Err(bad_field("tenant", "must have the form tenants/{tenant}")),
    };
    let rules = KeyRulesChange {
        rotation_period_max_ms: parse_duration_ms("max_rotation_period", req.max_rotation_period)?,
        algorithms: req.allowed_algorithms.map(|list| parse_algorithm_set(&list.algorithms)).transpose()?,
        forbid_exportable: req.forbid_exportable,
        forbid_import: req.forbid_import,
        require_hsm: req.require_hsm,
        destroy_wait_min_ms: parse_duration_ms("min_destroy_wait", req.min_destroy_wait)?,
    };

    let exemption = match (req.exempt_key.as_str(), req.end_exemption.as_str()) {
        ("", "") => None,
        (name, "") => Some(ExemptionChange { key: parse_name("exempt_key", name)?, is_exempt: true }),
        ("", name) => Some(ExemptionChange { key: parse_name("end_exemption", name)?, is_exempt: false }),
        _ => return Err(bad_field("end_exemption", "must not be given together with exempt_key")),
    };

    let change = UpdateKeyPolicyRequest {
        tenant,
        rotate_after_backup: req.rotate_after_backup,
        rules,
        objects_need_no_backup_ms: parse_duration_ms("allow_objects_without_backup", req.allow_objects_without_backup)?,
        exemption,
        serve_cut_off_ms: parse_duration_ms("serve_cut_off", req.serve_cut_off)?,
        is_shared_with_old_server: req.shared_with_old_server,
    };
    Ok(UpdateKeyPolicyParams { change, idempotency_key })
}

fn parse_algorithm_set(numbers: &[i32]) -> ConvertResult<AlgorithmSet> {
    let known = numbers.iter().map(|number| Algorithm::from_number(*number)).collect::<Option<_>>();
    known.ok_or(bad_field("allowed_algorithms", "must list only known algorithms"))
}

pub(in crate::api) fn update_key_policy_response(
    policy: ClusterKeyPolicy,
    revision: Revision,
) -> v1::UpdateKeyPolicyResponse {
    v1::UpdateKeyPolicyResponse { policy: Some(key_policy_to_proto(policy)), revision: revision.0 }
}

pub(super) fn key_policy_to_proto(policy: ClusterKeyPolicy) -> v1::KeyPolicy {
    v1::KeyPolicy {
        rotate_after_backup: policy.rotate_after_backup,
        rules: key_rules_to_proto(policy.rules),
        rule_change_times: rule_dates_to_proto(policy.rule_dates),
        allow_objects_without_backup_until: policy.objects_need_no_backup_until.map(timestamp_to_proto),
        serve_cut_off: duration_to_proto(policy.serve_cut_off_ms),
    }
}

pub(super) fn rule_dates_to_proto(dates: RuleDates) -> BTreeMap<String, prost_types::Timestamp> {
    dates.by_name().map(|(name, date)| (name.to_owned(), timestamp_to_proto(date))).collect()
}

/// Returns None if no rule is set.
pub(super) fn key_rules_to_proto(rules: KeyRules) -> Option<v1::KeyRules> {
    (rules != KeyRules::default()).then(|| v1::KeyRules {
        max_rotation_period: duration_to_proto(rules.rotation_period_max_ms),
        allowed_algorithms: rules.algorithms.unwrap_or_default().iter().map(|algorithm| algorithm as i32).collect(),
        forbid_exportable: rules.forbid_exportable,
        forbid_import: rules.forbid_import,
        require_hsm: rules.require_hsm,
        min_destroy_wait: duration_to_proto(rules.destroy_wait_min_ms),
    })
}
