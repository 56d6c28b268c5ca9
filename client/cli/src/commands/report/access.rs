//! Evidence of who may do what, and of how administrators prove who they are.

use super::evidence_line::{Controls, EvidenceLine};
use super::facts::ClusterFacts;
use crate::commands::security_key::administrators_without_key;
use crate::display::{
    ROLES, audit_record_subjects, format_timestamp_seconds, join_short_names, pluralize, pluralize_with_is_or_are,
    shell_quote, to_unix_ms,
};
use crate::rights::GranteeRights;
use claviger_client::v1;
use claviger_core::policy::{AuditCategory, GrantUse};

pub fn evidence_lines(facts: &ClusterFacts) -> Vec<EvidenceLine> {
    vec![
        roles_evidence(facts),
        wildcard_grants_evidence(facts),
        unused_roles_evidence(facts),
        rights_changes_evidence(facts),
        second_factor_evidence(facts),
    ]
}

fn roles_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let count = |is_counted: &dyn Fn(&GranteeRights) -> bool, noun: &str| {
        pluralize(facts.roles.iter().filter(|role| is_counted(role)).count(), noun)
    };
    let mut each: Vec<String> =
        ROLES.iter().map(|(kind, word)| count(&|role| role.has_role(*kind), &word.replace('_', " "))).collect();
    each.insert(1, count(&GranteeRights::is_tenant_administrator, "tenant administrator"));

    let finding = format!(
        "The roles have {}. The key users include {} and {}. No administrator of the cluster can use a key under their own name; a tenant \
         administrator can give that right to any program.",
        join_short_names(&each),
        count(&GranteeRights::is_workload, "workload"),
        count(&GranteeRights::is_pattern, "pattern")
    );

    let controls = Controls {
        pci_dss: "7.2.1 7.2.2 7.2.5",
        iso_27001: "A.5.15 A.5.18 A.8.2",
        soc_2: "CC6.1 CC6.2 CC6.3",
        hipaa: "164.308(a)(4) 164.312(a)(1)",
        ..Controls::NONE
    };
    EvidenceLine::new("roles", "Every right comes from a role", controls)
        .with_status_and_finding(true, finding)
        .with_command("claviger role list")
        .with_details_table(&GranteeRights::COLUMNS, facts.roles.iter().map(GranteeRights::to_row))
}

fn wildcard_grants_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let mut rows = Vec::new();
    let mut prefixes = 0;
    for role in &facts.roles {
        for (resource, uses) in role.grants() {
            // Ignore `administer`: it always applies to a whole tenant, and it is not a right to use a key.
            let uses: Vec<&str> =
                uses.into_iter().filter(|usage| *usage != GrantUse::Administer).map(GrantUse::as_str).collect();
            if resource.ends_with("/keys/*") && !uses.is_empty() {
                rows.push(vec![role.grantee.clone(), resource.to_owned(), uses.join(", ")]);
            }
            prefixes += usize::from(resource.ends_with('*') && !resource.ends_with("/*"));
        }
    }

    let mut finding = match rows.len() {
        0 => "No right covers all keys of a tenant.".to_owned(),
        count => {
            format!("There {} to all keys of a tenant, future ones too.", pluralize_with_is_or_are(count, "grant"))
        }
    };
    if prefixes > 0 {
        finding +=
            &format!(" There {} to keys by a prefix of their names.", pluralize_with_is_or_are(prefixes, "grant"));
    }

    EvidenceLine::new(
        "named_keys",
        "Programs may use only keys that are named",
        Controls { pci_dss: "7.2.5", iso_27001: "A.8.3", soc_2: "CC6.3", ..Controls::NONE },
    )
    .with_status_and_finding(rows.is_empty(), finding)
    .with_command("claviger role list")
    .with_details_table(&["identity", "keys", "rights"], rows)
}

fn unused_roles_evidence(facts: &ClusterFacts) -> EvidenceLine {
    // Skip custodians, who may have nothing to do for a year. The evidence line about shares covers them.
    let is_custodian = |role: &GranteeRights| role.has_role(v1::RoleKind::Custodian) && role.rights.len() == 1;
    let is_young = facts.transcripts.signed_genesis.genesis.initialized_at >= facts.start_of_log_coverage();
    let is_idle = |role: &&GranteeRights| !is_young && !is_custodian(role) && !facts.activity.is_active(&role.grantee);
    let idle: Vec<&GranteeRights> = facts.roles.iter().filter(is_idle).collect();

    let finding = match idle.len() {
        0 => {
            "Every identity has made a call in the period, or got its rights in it. Custodians are left out.".to_owned()
        }
        count => format!(
            "There {} without any call in the period. Custodians are left out.",
            pluralize_with_is_or_are(count, "role")
        ),
    };

    let example = idle.iter().find(|role| !role.is_pattern());
    let caller = example.map_or(String::new(), |role| format!("--caller {} ", shell_quote(&role.grantee)));
    let line = EvidenceLine::new(
        "unused_roles",
        "No role is unused",
        Controls { pci_dss: "7.2.4 7.2.5.1 8.2.6", iso_27001: "A.5.18", soc_2: "CC6.2 CC6.3", ..Controls::NONE },
    )
    .with_status_and_finding(idle.is_empty(), finding)
    .with_command(facts.audit_search_command_text(&format!("{caller}--output csv")))
    .with_details_table(&GranteeRights::COLUMNS, idle.into_iter().map(GranteeRights::to_row));
    facts.add_log_coverage_to_line(line)
}

fn rights_changes_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let row = |record: &v1::AuditPage| {
        let [subject, change] = audit_record_subjects(record);
        vec![
            format_timestamp_seconds(record.time.as_ref()),
            record.operation.clone(),
            record.caller.clone(),
            subject,
            change,
        ]
    };
    let all = &facts.activity.rights;

    let key_changes =
        AuditCategory::SecurityKeyChange.operations().map(|call| format!("--operation {}", call.as_str()));
    let key_changes = key_changes.collect::<Vec<_>>().join(" ");

    let line = EvidenceLine::new(
        "rights_changes",
        "Changes of rights are logged",
        Controls {
            pci_dss: "10.2.1.2 10.2.1.5",
            iso_27001: "A.5.18 A.8.15",
            soc_2: "CC6.2",
            hipaa: "164.312(b)",
            ..Controls::NONE
        },
    )
    .with_status_and_finding(
        true,
        format!("The logs hold {} of rights, credentials and security keys.", pluralize(all.len(), "change")),
    )
    .with_command(facts.audit_search_command_text("--rights"))
    .with_command(facts.audit_search_command_text(&key_changes))
    .with_details_table(&["time", "call", "by", "about", "change"], all.iter().rev().map(row));
    facts.add_log_coverage_to_line(line)
}

fn second_factor_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let v1::ListSecurityKeysResponse { keys, required_time, .. } = &facts.security_keys;
    let without = administrators_without_key(&facts.roles, keys);

    let mut finding = match required_time {
        Some(_) => "Dangerous calls need a certificate, and the PIN and a touch of a FIDO2 key. Reading, creating and rotating keys, \
                    and stopping things need only the certificate."
            .to_owned(),
        None => "Security keys are not required: a certificate alone is enough.".to_owned(),
    };
    if !without.is_empty() {
        finding +=
            &format!(" There {} without a security key.", pluralize_with_is_or_are(without.len(), "administrator"));
    }

    let row = |key: &v1::SecurityKey| {
        vec![key.identity.clone(), key.fingerprint.clone(), format_timestamp_seconds(key.add_time.as_ref())]
    };
    let none = without.iter().map(|who| vec![(*who).to_owned(), "none".to_owned(), String::new()]);

    EvidenceLine::new(
        "second_factor",
        "Administrators need a second factor for dangerous calls",
        Controls { pci_dss: "8.4.1 8.5.1", iso_27001: "A.8.5", soc_2: "CC6.1", hipaa: "164.312(d)", ..Controls::NONE },
    )
    .with_status_and_finding(required_time.is_some(), finding)
    .with_since(required_time.map(|since| to_unix_ms(Some(&since))))
    .with_command("claviger security-key list")
    .with_details_table(&["administrator", "security key", "added"], keys.iter().map(row).chain(none))
}
