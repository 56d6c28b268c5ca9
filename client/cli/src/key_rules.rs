//! Converts the rules of the key policy between their API form and the text that commands show.

use crate::failure::Failure;
use crate::period;
use claviger_client::{Client, message, v1};
use claviger_core::algorithm::Algorithm;
use claviger_core::keys::rules::{KeyRules, KeyRulesChange};
use serde_json::{Value, json};

pub fn from_proto(rules: Option<&v1::KeyRules>) -> KeyRules {
    let Some(rules) = rules else { return KeyRules::default() };
    let algorithms = rules.allowed_algorithms.iter().copied().filter_map(Algorithm::from_number);

    KeyRules {
        rotation_period_max_ms: period::to_ms(rules.max_rotation_period),
        algorithms: (!rules.allowed_algorithms.is_empty()).then(|| algorithms.collect()),
        forbid_exportable: rules.forbid_exportable,
        forbid_import: rules.forbid_import,
        require_hsm: rules.require_hsm,
        destroy_wait_min_ms: period::to_ms(rules.min_destroy_wait),
    }
}

/// `tenant` is a short name, or None for the whole cluster.
pub fn to_request(tenant: Option<&str>, change: &KeyRulesChange) -> v1::UpdateKeyPolicyRequest {
    let algorithms = change.algorithms.map(|set| set.iter().map(|algorithm| algorithm as i32).collect());

    message!(v1::UpdateKeyPolicyRequest {
        tenant: tenant.map(|name| format!("tenants/{name}")).unwrap_or_default(),
        max_rotation_period: change.rotation_period_max_ms.map(period::from_ms),
        allowed_algorithms: algorithms.map(|algorithms| message!(v1::AlgorithmList { algorithms })),
        forbid_exportable: change.forbid_exportable,
        forbid_import: change.forbid_import,
        require_hsm: change.require_hsm,
        min_destroy_wait: change.destroy_wait_min_ms.map(period::from_ms),
    })
}

/// Fetches the cluster-wide key rules. Below feature level 9, the result has no rules.
pub async fn fetch_cluster_rules(client: &Client) -> Result<KeyRules, Failure> {
    let policy = client.backup_status().await?.and_then(|status| status.key_policy);
    Ok(from_proto(policy.unwrap_or_default().rules.as_ref()))
}

/// Returns the subset of the tenant's `rules` that applies to this key. An exempt key has no maximum rotation period.
pub fn for_key(rules: KeyRules, key: &v1::Key) -> KeyRules {
    if key.exempt_time.is_some() { KeyRules { rotation_period_max_ms: 0, ..rules } } else { rules }
}

/// Accepts upper and lower case. Also accepts the algorithms of imported Transit keys.
pub fn parse_algorithm(name: &str) -> Result<Algorithm, String> {
    Algorithm::from_label(&name.to_uppercase())
        .ok_or_else(|| format!("{name:?} is not an algorithm; `claviger key create --help` lists the names"))
}

/// Each rule's name, and its value if the rule is set.
pub fn list_values(rules: KeyRules) -> [(&'static str, Option<String>); 6] {
    let duration = |ms| (ms > 0).then(|| period::to_text(period::from_ms(ms)));
    let switch = |is_on: bool| is_on.then(|| "on".to_owned());
    let algorithms = rules.algorithms.map(|set| if set.is_empty() { "none".to_owned() } else { set.to_string() });

    [
        ("max_rotation_period", duration(rules.rotation_period_max_ms)),
        ("allowed_algorithms", algorithms),
        ("forbid_exportable", switch(rules.forbid_exportable)),
        ("forbid_import", switch(rules.forbid_import)),
        ("require_hsm", switch(rules.require_hsm)),
        ("min_destroy_wait", duration(rules.destroy_wait_min_ms)),
    ]
}

/// Like [`list_values`], but lists only the rules that the change sets or removes.
pub fn list_changed_values(change: &KeyRulesChange) -> Vec<(&'static str, Option<String>)> {
    let is_named = [
        change.rotation_period_max_ms.is_some(),
        change.algorithms.is_some(),
        change.forbid_exportable.is_some(),
        change.forbid_import.is_some(),
        change.require_hsm.is_some(),
        change.destroy_wait_min_ms.is_some(),
    ];
    let values = list_values(KeyRules::default().with_change(change));

    values.into_iter().zip(is_named).filter(|(_, is_named)| *is_named).map(|(value, _)| value).collect()
}

/// Formats a change as text, such as `max_rotation_period: 90 days; forbid_import: off`.
pub fn describe_change(change: &KeyRulesChange) -> String {
    let values = list_changed_values(change).into_iter();
    Vec::from_iter(values.map(|(name, value)| format!("{name}: {}", value.as_deref().unwrap_or("off")))).join("; ")
}

pub fn to_json(rules: KeyRules) -> Value {
    let seconds = |ms: u64| (ms > 0).then_some(ms / 1_000);
    let names = rules.algorithms.map(|set| Vec::from_iter(set.iter().map(|one| one.as_str().to_lowercase())));

    json!({
        "max_rotation_period_seconds": seconds(rules.rotation_period_max_ms), "allowed_algorithms": names,
        "forbid_exportable": rules.forbid_exportable, "forbid_import": rules.forbid_import,
        "require_hsm": rules.require_hsm, "min_destroy_wait_seconds": seconds(rules.destroy_wait_min_ms),
    })
}

/// Explains the request to custodians. The raw request shows periods in seconds, and shows no value for a rule that is removed.
pub fn explain_request(request: &v1::UpdateKeyPolicyRequest) -> String {
    if !request.exempt_key.is_empty() {
        return "The call exempts this key from the rule max_rotation_period, and ends its rotation schedule."
            .to_owned();
    }

    let list = request.allowed_algorithms.as_ref();
    let change = KeyRulesChange {
        rotation_period_max_ms: request.max_rotation_period.map(|period| period::to_ms(Some(period))),
        algorithms: list.map(|list| list.algorithms.iter().copied().filter_map(Algorithm::from_number).collect()),
        forbid_exportable: request.forbid_exportable,
        forbid_import: request.forbid_import,
        require_hsm: request.require_hsm,
        destroy_wait_min_ms: request.min_destroy_wait.map(|wait| period::to_ms(Some(wait))),
    };

    let scope = if request.tenant.is_empty() { "the whole cluster" } else { "this tenant" };
    let values =
        if change == KeyRulesChange::default() { String::new() } else { format!(" {}.", describe_change(&change)) };
    let cut_off = request.serve_cut_off.filter(|time| time.seconds > 0).map(|time| {
        format!(
            " Learners that are cut off from the voters will keep using keys for up to {}. No revocation reaches them meanwhile.",
            period::to_text(time)
        )
    });
    let transit_move = match request.shared_with_old_server {
        Some(true) => " The tenant becomes shared with its old Vault server, so its imported keys stop rotating.",
        Some(false) => {
            " The tenant's move from Vault ends, so programs can create and rotate keys that the old server lacks."
        }
        None => "",
    };

    format!(
        "The call changes the rules for the keys of {scope}, and may loosen them.{values}{}{transit_move}",
        cut_off.unwrap_or_default()
    )
}

/// Returns the JSON name for the state of a tenant's move from Vault Transit. Returns None if no move has begun.
pub fn transit_move_name(state: v1::TransitMove) -> Option<&'static str> {
    match state {
        v1::TransitMove::Unspecified => None,
        v1::TransitMove::Shared => Some("shared"),
        v1::TransitMove::Finished => Some("finished"),
    }
}

/// Returns the value of `shared_with_old_server` with an explanation. Returns None if the tenant has not begun to move from Vault.
pub fn describe_transit_move(state: v1::TransitMove) -> Option<&'static str> {
    match state {
        v1::TransitMove::Unspecified => None,
        v1::TransitMove::Shared => Some("on: Transit creates no key, and imported keys do not rotate"),
        v1::TransitMove::Finished => Some("off: the move is finished, and new Transit keys have Vault's format"),
    }
}
