//! Texts that describe the subject of an audit record when that subject is not a key. An audit record stores only the text's tag
//! (an HMAC). Never change these texts: a search in old logs computes the tags from them.

use crate::credential::CredentialId;
use crate::decide::{BackupProblem, CallerRoles, UpdateKeyPolicyRequest, UpdateKeyRequest, UpdateTenantRequest};
use crate::error::TokenRefused;
use crate::keys::key::VERSIONS_MAX;
use crate::name::{KeyHash, KeyName, NodeId, Segment};
use crate::policy::{GrantUse, KeyGrant, RoleKind};
use crate::time::DAY_MS;
use std::fmt::Display;

const NUMBER_MAX: u64 = VERSIONS_MAX as u64;
const VERBS: [&str; 2] = ["gave", "took"];
/// Related rights are recorded together as one text. The number of possible texts must stay small, because an audit search must try
/// every possible text.
const PAIRS: [&[GrantUse]; 7] = [
    &[GrantUse::Encrypt, GrantUse::Decrypt],
    &[GrantUse::Sign, GrantUse::Verify],
    &[GrantUse::Manage],
    &[GrantUse::CreateObjects, GrantUse::UseObjects],
    &[GrantUse::ExportObjects, GrantUse::DestroyObjects],
    &[GrantUse::Reencrypt],
    &[GrantUse::Administer],
];
const KEY_USES: &[&str] =
    &["encrypt", "decrypt", "encrypt,decrypt", "sign", "verify", "sign,verify", "manage", "reencrypt", "administer"];
const RULE_SWITCHES: [&str; 5] =
    ["rotate_after_backup", "forbid_exportable", "forbid_import", "require_hsm", "shared_with_old_server"];
const OBJECT_USES: &[&str] = &["create", "use", "create,use", "export", "destroy", "export,destroy"];

/// The audit text for a `SetIssuerKeys` call that changes the keys.
pub const REPLACED_KEYS: &str = "replaced keys";
/// The audit texts for tokens that are refused although their secret or signature is valid.
const TOKEN_REFUSALS: [(TokenRefused, &str); 7] = [
    (TokenRefused::Expired, "token expired"),
    (TokenRefused::CredentialExpired, "credential expired"),
    (TokenRefused::NotYetValid, "token not valid yet"),
    (TokenRefused::TooOld, "token too old"),
    (TokenRefused::OtherAudience, "other audience"),
    (TokenRefused::OtherClaims, "other claims"),
    (TokenRefused::Ambiguous, "several credentials match"),
];

pub fn for_token_refusal(reason: TokenRefused) -> Option<String> {
    TOKEN_REFUSALS.iter().find(|(listed, _)| *listed == reason).map(|(_, text)| (*text).to_owned())
}

/// [`REPLACED_KEYS`], and every text that [`for_token_refusal`] can return.
pub fn all_token_texts() -> impl Iterator<Item = String> {
    TOKEN_REFUSALS.into_iter().map(|(_, text)| text).chain([REPLACED_KEYS]).map(str::to_owned)
}

/// Returns the audit text for a `ConfirmSnapshot` call that reports a problem.
pub fn for_backup_problem(problem: BackupProblem) -> &'static str {
    match problem {
        BackupProblem::LostChanges => "a backup holds lost changes",
        BackupProblem::EarlierBackupsGone => "earlier backups are gone",
    }
}

pub fn all_backup_texts() -> impl Iterator<Item = String> {
    [BackupProblem::LostChanges, BackupProblem::EarlierBackupsGone]
        .map(for_backup_problem)
        .map(str::to_owned)
        .into_iter()
}

pub fn for_node(node: NodeId) -> String {
    format!("node {node}")
}

/// Returns the audit text that stands for all certificates with this public key.
pub fn for_certificate(key: &KeyHash) -> String {
    format!("certificate {key}")
}

pub fn for_credential(id: &CredentialId) -> String {
    format!("credential {id}")
}

pub fn for_issuer(name: &Segment) -> String {
    format!("issuer {name}")
}

/// Returns the audit text for one version of a key, or for all versions if `number` is None.
pub fn for_key_version(number: Option<u32>) -> String {
    number.map_or_else(|| "all versions".to_owned(), |number| format!("version {number}"))
}

/// Returns one audit text for each field that a key update sets.
pub fn for_key_update(update: &UpdateKeyRequest) -> Vec<String> {
    let labels = update.labels.as_ref().map(|_| "set labels".to_owned());
    let lowest = update.min_decrypt.map(|number| setting_text("min_decrypt_version", Some(number.into())));
    let period = update.rotation_period_ms.map(|ms| days_setting_text("rotation_period", ms));
    let protection = update.protected.map(|on| format!("set deletion_protected {on}"));
    let next = update.next_rotation.map(|_| "set next_rotation_time".to_owned());
    [labels, lowest, period, next, protection].into_iter().flatten().collect()
}

/// Like [`for_key_update`], for a tenant.
pub fn for_tenant_update(update: &UpdateTenantRequest) -> Vec<String> {
    let period = update.rotation_period_ms.map(|ms| days_setting_text("rotation_period", ms));
    let wait = update.destroy_wait_ms.map(|ms| days_setting_text("destroy_scheduled_duration", ms));
    let quota = update.keys_max.map(|most| setting_text("keys_max", Some(most.into())));
    [period, wait, quota].into_iter().flatten().collect()
}

/// Like [`for_key_update`], for the key policy.
pub fn for_key_policy_update(update: &UpdateKeyPolicyRequest) -> Vec<String> {
    let rules = &update.rules;
    let period = rules.rotation_period_max_ms.map(|ms| days_setting_text("max_rotation_period", ms));
    let algorithms = rules.algorithms.map(|_| "set allowed_algorithms".to_owned());
    let wait = rules.destroy_wait_min_ms.map(|ms| days_setting_text("min_destroy_wait", ms));

    let values = [
        update.rotate_after_backup,
        rules.forbid_exportable,
        rules.forbid_import,
        rules.require_hsm,
        update.is_shared_with_old_server,
    ];
    let switches = RULE_SWITCHES.into_iter().zip(values).map(|(rule, is_on)| Some(format!("set {rule} {}", is_on?)));
    let no_backup = update.objects_need_no_backup_ms.map(|ms| format!("set allow_objects_without_backup {}", ms > 0));
    let exemption = update.exemption.as_ref().map(|change| format!("set rotation_exempt {}", change.is_exempt));
    let cut_off = update.serve_cut_off_ms.map(|ms| setting_text("serve_cut_off_hours", Some(ms.div_ceil(DAY_MS / 24))));

    [period, algorithms, wait, no_backup, exemption, cut_off].into_iter().chain(switches).flatten().collect()
}

/// Every text that [`for_key_update`], [`for_tenant_update`] and [`for_key_policy_update`] can return.
pub fn all_setting_texts() -> impl Iterator<Item = String> {
    let plain = ["set labels", "set next_rotation_time", "set allowed_algorithms"].map(str::to_owned);
    let switches =
        RULE_SWITCHES.into_iter().chain(["deletion_protected", "allow_objects_without_backup", "rotation_exempt"]);
    let switches = switches.flat_map(|field| [true, false].map(|is_on| format!("set {field} {is_on}")));

    let numbers = |field| (0..=NUMBER_MAX).map(Some).chain([None]).map(move |number| setting_text(field, number));
    let fields = [
        "min_decrypt_version",
        "rotation_period_days",
        "destroy_scheduled_duration_days",
        "keys_max",
        "max_rotation_period_days",
        "min_destroy_wait_days",
        "serve_cut_off_hours",
    ];
    plain.into_iter().chain(switches).chain(fields.into_iter().flat_map(numbers))
}

fn days_setting_text(field: &str, ms: u64) -> String {
    setting_text(&format!("{field}_days"), ms.is_multiple_of(DAY_MS).then_some(ms / DAY_MS))
}

/// Only small whole numbers appear in the text, because a search must try every possible text.
fn setting_text(field: &str, number: Option<u64>) -> String {
    number
        .filter(|number| *number <= NUMBER_MAX)
        .map_or_else(|| format!("set {field}"), |number| format!("set {field} {number}"))
}

pub fn for_tenant_keys(tenant: impl Display) -> String {
    format!("tenants/{tenant}/keys/*")
}

pub fn for_tenant_objects(tenant: impl Display) -> String {
    format!("tenants/{tenant}/objects/*")
}

pub fn for_grant_scope(grant: &KeyGrant) -> String {
    if grant.is_for_objects() {
        return for_tenant_objects(&grant.tenant);
    }
    format!("tenants/{}/keys/{}", grant.tenant, grant.keys)
}

/// Returns every text whose tag may appear in an audit record about this key. The texts are the key's name, every right that covers
/// the key, and changes of its aliases.
pub fn all_texts_about_key(key: &KeyName) -> Vec<String> {
    let name = key.key.as_str();
    let tenant = &key.tenant;
    let prefixes = (0..=name.len()).map(|bytes| format!("tenants/{tenant}/keys/{}*", &name[..bytes]));
    let scopes: Vec<String> = prefixes.chain([key.to_string()]).collect();

    scopes
        .iter()
        .flat_map(|scope| all_key_right_texts(scope))
        .chain([key.to_string()])
        .chain(for_alias_change(Some(key), Some(key)))
        .collect()
}

/// Returns the audit texts for the keys that an alias pointed to before and after a change.
pub fn for_alias_change(old: Option<&KeyName>, new: Option<&KeyName>) -> Vec<String> {
    old.map(|key| format!("from {key}")).into_iter().chain(new.map(|key| format!("to {key}"))).collect()
}

/// Returns the tenant that `text` belongs to. `text` is a text of this module, a key name or an object path.
pub fn tenant_named_in(text: &str) -> Option<Segment> {
    // The text of a right ends with its resource, and names contain no spaces.
    let (tenant, _) = text.rsplit(' ').next()?.strip_prefix("tenants/")?.split_once('/')?;
    tenant.parse().ok()
}

/// Returns every audit text about a right to use `key`. `key` may be any text that [`for_grant_scope`] returns.
pub fn all_key_right_texts(key: &str) -> impl Iterator<Item = String> {
    let all = if key.ends_with("/objects/*") { OBJECT_USES } else { KEY_USES };
    VERBS.iter().flat_map(move |verb| all.iter().map(move |uses| format!("{verb} {uses} {key}")))
}

pub fn all_role_texts() -> impl Iterator<Item = String> {
    VERBS.iter().flat_map(|verb| RoleKind::ALL.iter().map(move |kind| format!("{verb} {}", kind.as_str())))
}

/// The rights that a caller gained and lost, each as text: `gave auditor`, `took decrypt tenants/acme/keys/invoices`.
pub fn changed_right_texts(before: Option<&CallerRoles>, after: Option<&CallerRoles>) -> Vec<String> {
    let [gave, took] = VERBS;
    [added_right_texts(before, after, gave), added_right_texts(after, before, took)].concat()
}

/// Like [`changed_right_texts`], but compares only grants.
pub fn changed_grant_texts(before: &[KeyGrant], after: &[KeyGrant]) -> Vec<String> {
    let [gave, took] = VERBS;
    [added_grant_texts(before, after, gave), added_grant_texts(after, before, took)].concat()
}

/// The rights that are in `after`, but not in `before`.
fn added_right_texts(before: Option<&CallerRoles>, after: Option<&CallerRoles>, verb: &str) -> Vec<String> {
    let Some(after) = after else { return Vec::new() };
    let kinds = after.kinds.iter().filter(|kind| *kind != RoleKind::KeyUser);
    let new = kinds.filter(|kind| before.is_none_or(|role| !role.kinds.contains(*kind)));
    let grants = added_grant_texts(before.map_or(&[], |role| &role.grants), &after.grants, verb);
    new.map(|kind| format!("{verb} {}", kind.as_str())).chain(grants).collect()
}

fn added_grant_texts(before: &[KeyGrant], after: &[KeyGrant], verb: &str) -> Vec<String> {
    let mut rights = Vec::new();
    for grant in after {
        let known = before.iter().find(|old| old.resource() == grant.resource());
        let is_new = |usage: &GrantUse| grant.allows(*usage) && !known.is_some_and(|old| old.allows(*usage));
        for pair in PAIRS {
            let uses: Vec<&str> = pair.iter().copied().filter(is_new).map(GrantUse::as_str).collect();
            if !uses.is_empty() {
                rights.push(format!("{verb} {} {}", uses.join(","), for_grant_scope(grant)));
            }
        }
    }
    rights
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::RoleSet;
    use crate::policy::UseSet;

    fn caller_roles_with(kinds: &[RoleKind], grants: &[(&str, bool, bool)]) -> CallerRoles {
        let grant = |(key, encrypt, decrypt): &(&str, bool, bool)| {
            KeyGrant::parse(&format!("tenants/acme/keys/{key}"), UseSet::from_encrypt_decrypt(*encrypt, *decrypt))
                .unwrap()
        };
        let grantee = "spiffe://acme.example/claviger/service/app".parse().unwrap();
        CallerRoles { grantee, kinds: RoleSet::from_kinds(kinds), grants: grants.iter().map(grant).collect() }
    }

    #[test]
    fn texts_about_a_key_have_the_rights_of_its_prefixes() {
        let texts = all_texts_about_key(&"tenants/acme/keys/ab".parse().unwrap());
        let has = |scope: &str| texts.contains(&format!("took reencrypt tenants/acme/keys/{scope}"));
        assert!(has("*") && has("a*") && has("ab*") && has("ab") && !has("a") && !has("b*"));
    }

    #[test]
    fn only_resources_and_rights_name_a_tenant() {
        let tenant = |text: &str| tenant_named_in(text).map(|tenant| tenant.to_string());
        for text in ["tenants/acme/keys/*", "tenants/acme/objects/00", "gave decrypt tenants/acme/keys/a*"] {
            assert_eq!(tenant(text).as_deref(), Some("acme"), "{text}");
        }
        assert_eq!((tenant("spiffe://d/tenants/acme/keys/a"), tenant("gave auditor")), (None, None));
    }

    #[test]
    fn changed_rights_lists_each_right_gained_or_lost() {
        let before =
            caller_roles_with(&[RoleKind::Custodian, RoleKind::KeyUser], &[("a", true, false), ("b", true, true)]);
        let after = caller_roles_with(&[RoleKind::Auditor, RoleKind::KeyUser], &[("a", true, true), ("*", true, true)]);
        let expected = [
            "gave auditor",
            "gave decrypt tenants/acme/keys/a",
            "gave encrypt,decrypt tenants/acme/keys/*",
            "took custodian",
            "took encrypt,decrypt tenants/acme/keys/b",
        ];
        assert_eq!(changed_right_texts(Some(&before), Some(&after)), expected);
        assert_eq!(changed_right_texts(Some(&after), Some(&after)), Vec::<String>::new());
        assert_eq!(changed_right_texts(Some(&after), None).len(), 3);
        let known = |text: &String| {
            let keys = ["a", "b", "*"].map(|key| format!("tenants/acme/keys/{key}"));
            all_role_texts().any(|right| right == *text)
                || keys.iter().any(|key| all_key_right_texts(key).any(|right| right == *text))
        };
        assert!(changed_right_texts(Some(&before), Some(&after)).iter().all(known), "each can be found by its tag");
    }
}
