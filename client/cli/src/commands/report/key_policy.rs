//! Evidence of the key policy: which rules are set, and which keys break them.

use super::evidence_line::{Controls, EvidenceLine};
use super::facts::{ClusterFacts, TenantInventory};
use crate::commands::checks::key_policy::{RuleViolation, find_key_violations, find_object_violations};
use crate::display::{format_timestamp_seconds, pluralize, pluralize_with_is_or_are};
use crate::key_rules::list_values;
use claviger_core::keys::rules::KeyRules;
use std::collections::BTreeSet;

/// Maximum number of keys that the finding names. The details list all keys.
const NAMES_SHOWN_MAX: usize = 5;

/// Omits the line about violations if there is no rule, and the line about exemptions if no key is exempt.
pub fn evidence_lines(facts: &ClusterFacts) -> Vec<EvidenceLine> {
    let violations = has_rules(facts).then(|| violation_evidence(facts));
    [policy_evidence(facts)].into_iter().chain(violations).chain(exemption_evidence(facts)).collect()
}

fn has_rules(facts: &ClusterFacts) -> bool {
    facts.key_rules != KeyRules::default() || facts.tenants.iter().any(|tenant| tenant.rules != KeyRules::default())
}

/// A rule has no date if it was last changed before the cluster reached feature level 10.
fn format_rule_date(time: Option<&prost_types::Timestamp>) -> String {
    time.map_or("unknown".to_owned(), |time| format_timestamp_seconds(Some(time)))
}

/// Lists the rules of the cluster, or the rules that apply in `tenant`.
fn list_rule_rows(facts: &ClusterFacts, tenant: Option<&TenantInventory>) -> Vec<Vec<String>> {
    let scope = tenant.map_or("cluster".to_owned(), |tenant| format!("tenants/{}", tenant.name));
    let values = list_values(tenant.map_or(facts.key_rules, |tenant| tenant.rules));

    let mut rows = Vec::new();
    for ((name, value), (_, of_cluster)) in values.into_iter().zip(list_values(facts.key_rules)) {
        let stricter_tenant = tenant.filter(|_| value != of_cluster);
        let times = stricter_tenant.map_or(&facts.key_policy.rule_change_times, |tenant| &tenant.rule_change_times);
        rows.extend(value.map(|value| vec![scope.clone(), name.into(), value, format_rule_date(times.get(name))]));
    }
    rows
}

fn policy_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let mut rows = list_rule_rows(facts, None);

    let mut finding = if rows.is_empty() {
        "The cluster has no rules for the periods or kinds of its keys.".to_owned()
    } else {
        let rules = Vec::from_iter(rows.iter().map(|row| format!("{}: {}", row[1], row[2])));
        format!("The nodes enforce these rules in every tenant. {}.", rules.join("; "))
    };

    if facts.key_policy.rotate_after_backup {
        const RULE: &str = "rotate_after_backup";
        let since = format_rule_date(facts.key_policy.rule_change_times.get(RULE));
        rows.push(vec!["cluster".into(), RULE.into(), "on".into(), since]);
        finding += " A rotation waits for a backup.";
    }

    if let Some(time) = facts.key_policy.serve_cut_off.map(crate::period::to_text) {
        const RULE: &str = "serve_cut_off";
        let since = format_rule_date(facts.key_policy.rule_change_times.get(RULE));
        finding +=
            &format!(" A learner that is cut off keeps using keys for up to {time}, and gets no revocation meanwhile.");
        rows.push(vec!["cluster".into(), RULE.into(), time, since]);
    }

    let stricter = Vec::from_iter(facts.tenants.iter().filter(|tenant| tenant.rules != facts.key_rules));
    rows.extend(stricter.iter().flat_map(|tenant| list_rule_rows(facts, Some(tenant))));
    finding += &format!(" Tenants with stricter rules: {} of {}.", stricter.len(), facts.tenants.len());
    if facts.tenants.iter().any(|tenant| tenant.rules.forbid_exportable && !tenant.objects.objects.is_empty()) {
        finding += " KMIP clients with the right `export` can still fetch their objects.";
    }

    let covers_all = has_rules(facts) && facts.tenants.iter().all(|tenant| tenant.rules != KeyRules::default());
    EvidenceLine::new(
        "key_policy",
        "A key policy is enforced",
        Controls { pci_dss: "3.7.1 3.7.4", iso_27001: "A.8.24", soc_2: "CC6.1", ..Controls::NONE },
    )
    .with_status_and_finding(covers_all, finding)
    .with_details_table(&["scope", "rule", "value", "since"], rows)
    .with_command("claviger key policy")
}

fn exemption_evidence(facts: &ClusterFacts) -> Option<EvidenceLine> {
    let rows = Vec::from_iter(
        facts.keys().filter_map(|key| Some(vec![key.name.clone(), format_rule_date(Some(&key.exempt_time?))])),
    );
    if rows.is_empty() {
        return None;
    }

    let names = Vec::from_iter(rows.iter().take(NAMES_SHOWN_MAX).map(|row| row[0].as_str())).join(", ");
    let more = if rows.len() > NAMES_SHOWN_MAX { ", and others" } else { "" };
    let finding = format!(
        "There {} exempt from max_rotation_period: {names}{more}. Show why each must not rotate.",
        pluralize_with_is_or_are(rows.len(), "key")
    );

    let line = EvidenceLine::new(
        "rotation_exemptions",
        "Each exemption from rotation has a reason",
        Controls { pci_dss: "3.7.4", iso_27001: "A.8.24", soc_2: "CC6.1", ..Controls::NONE },
    );
    Some(
        EvidenceLine { finding, ..line }
            .with_details_table(&["key", "since"], rows)
            .with_command("claviger approval list"),
    )
}

fn violation_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let mut rows = Vec::new();
    let mut add = |name: &str, violations: Vec<RuleViolation>| {
        rows.extend(violations.into_iter().map(|one| vec![name.to_owned(), one.rule.to_owned(), one.problem, one.fix]));
    };
    for tenant in &facts.tenants {
        for key in &tenant.keys.keys {
            add(&key.name, find_key_violations(key, tenant.rules, facts.now));
        }
        for object in &tenant.objects.objects {
            add(&object.name, find_object_violations(object, tenant.rules, facts.now));
        }
    }

    let names = BTreeSet::from_iter(rows.iter().map(|row| row[0].as_str()));
    let shown = Vec::from_iter(names.iter().copied().take(NAMES_SHOWN_MAX)).join(", ");
    let mut finding = match names.len() {
        0 => "No key or KMIP object in use breaks a rule.".to_owned(),
        1..=NAMES_SHOWN_MAX => format!("These keys break a rule: {shown}."),
        count => format!("{} break a rule, among them {shown}.", pluralize(count, "key")),
    };
    if facts.tenants.iter().any(|tenant| tenant.rules.forbid_import && !tenant.objects.objects.is_empty()) {
        finding += " The cluster does not record which KMIP objects were registered before forbid_import was set.";
    }

    EvidenceLine::new(
        "key_policy_violations",
        "No key breaks a rule",
        Controls { pci_dss: "3.7.1 3.7.4", iso_27001: "A.8.24", soc_2: "CC6.1", ..Controls::NONE },
    )
    .with_status_and_finding(rows.is_empty(), finding)
    .with_details_table(&["key", "rule", "problem", "fix"], rows)
    .with_command("claviger doctor")
}
