//! Evidence of which keys and KMIP objects there are, how old they are, and which are retired.

use super::evidence_line::{Controls, EvidenceLine, EvidenceStatus};
use super::facts::{ClusterFacts, TenantInventory};
use super::key_policy;
use crate::commands::checks::key_policy::is_rotated_by_rule;
use crate::commands::checks::keys::find_unreadable_records;
use crate::commands::checks::objects::{is_object_overdue, is_secret_key_in_use, object_age_ms};
use crate::commands::checks::rotation_age::rotation_age;
use crate::commands::key::describe_unreadable;
use crate::commands::object::{id_kind_and_state, quote_names};
use crate::display::{
    algorithm_and_protection, format_timestamp_seconds, is_in_hsm, key_state_label, pluralize,
    pluralize_with_is_or_are, shell_quote, version_state_label,
};
use crate::period;
use claviger_client::v1;
use claviger_core::time::{DAY_MS, UnixMs};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of per-tenant commands in one evidence line.
const COMMANDS_MAX: usize = 3;

pub fn evidence_lines(facts: &ClusterFacts) -> Vec<EvidenceLine> {
    let commands = list_commands("key", facts.tenants.iter());
    let about_keys =
        [inventory_evidence(facts), rotation_evidence(&facts.tenants, facts.now), retired_keys_evidence(facts)];
    let mut lines = Vec::from(about_keys.map(|line| EvidenceLine { commands: commands.clone(), ..line }));
    lines.extend(key_policy::evidence_lines(facts));
    lines.extend(objects_evidence(&facts.tenants, facts.now));
    mark_incomplete_lines(&mut lines, &facts.tenants, &facts.members);

    lines.extend(hsm_evidence(&Vec::from_iter(facts.keys().filter(|key| is_in_hsm(key))), &facts.members));
    lines
}

fn list_commands<'a>(noun: &str, tenants: impl Iterator<Item = &'a TenantInventory>) -> Vec<String> {
    let list =
        |tenant: &TenantInventory| format!("claviger {noun} list --tenant {} --output json", shell_quote(&tenant.name));
    ["claviger tenant list".to_owned()].into_iter().chain(tenants.take(COMMANDS_MAX).map(list)).collect()
}

/// Sets the status of `lines` to `Missing` if any record is unreadable. These lines make statements about all keys, which cannot be
/// confirmed from an incomplete list.
fn mark_incomplete_lines(lines: &mut [EvidenceLine], tenants: &[TenantInventory], members: &[v1::NodeStatus]) {
    let mut gaps = String::new();
    for tenant in tenants {
        let keys = describe_unreadable(&tenant.name, tenant.keys.unreadable, "key");
        let objects = describe_unreadable(&tenant.name, tenant.objects.unreadable, "object");
        gaps.extend(keys.into_iter().chain(objects).map(|gap| format!(" Note that {gap}.")));
    }
    gaps.extend(members.iter().filter_map(find_unreadable_records).map(|finding| format!(" {}", finding.message)));

    if !gaps.is_empty() {
        for line in lines {
            line.status = EvidenceStatus::Missing;
            line.finding += &gaps;
        }
    }
}

fn all_objects(tenants: &[TenantInventory]) -> impl Iterator<Item = &v1::Object> {
    tenants.iter().flat_map(|tenant| &tenant.objects.objects)
}

/// Returns each key together with a space-separated list of its aliases.
fn keys_with_aliases(tenants: &[TenantInventory]) -> impl Iterator<Item = (&v1::Key, String)> {
    tenants.iter().flat_map(|TenantInventory { keys, .. }| {
        keys.keys.iter().map(|key| (key, keys.aliases.of_key(&key.name).join(" ")))
    })
}

/// Builds the evidence line about KMIP objects. Returns None if the cluster has no objects.
fn objects_evidence(tenants: &[TenantInventory], now: UnixMs) -> Option<EvidenceLine> {
    let age_days = |object: &v1::Object| object_age_ms(object, now) / DAY_MS;
    let mut objects = Vec::from_iter(all_objects(tenants));
    objects.sort_by_key(|object| Reverse(age_days(object)));

    let oldest = pluralize(age_days(objects.first()?), "day");
    let finding =
        format!("There {}. The oldest is {oldest} old.", pluralize_with_is_or_are(objects.len(), "KMIP object"));
    let rows = objects.into_iter().map(|object| {
        let [_, kind, state] = id_kind_and_state(object);
        vec![object.name.clone(), quote_names(object), kind, state, age_days(object).to_string()]
    });
    let line = EvidenceLine::new(
        "object_inventory",
        "All KMIP objects are listed, with their ages",
        Controls { pci_dss: "3.6.1 3.7.4", iso_27001: "A.5.9 A.8.24", soc_2: "CC6.1", ..Controls::NONE },
    )
    .with_status_and_finding(true, finding)
    .with_details_table(&["object", "names", "kind", "state", "age in days"], rows);

    let owners = tenants.iter().filter(|tenant| !tenant.objects.objects.is_empty());
    Some(EvidenceLine { commands: list_commands("object", owners), ..line })
}

/// Builds the evidence lines about keys in an HSM. Returns an empty list if the cluster has no such keys.
fn hsm_evidence(keys: &[&v1::Key], members: &[v1::NodeStatus]) -> Vec<EvidenceLine> {
    if keys.is_empty() {
        return Vec::new();
    }
    let open: Vec<_> = members.iter().filter(|node| node.state() == v1::SealState::Open).collect();
    let complete = open.iter().filter(|node| node.hsm_keys_missing == Some(0)).count();
    let mut finding = format!(
        "There {} in an HSM. Open nodes whose HSM holds every version: {complete} of {}. The cluster relies on the HSM's own \
         statement that a key cannot leave it.",
        pluralize_with_is_or_are(keys.len(), "key"),
        open.len()
    );
    for key in keys.iter().filter(|key| key.hsm_objects.iter().any(|object| object.exportable_under_wrap)) {
        finding += &format!(" The HSM can export {} under wrap.", key.name);
    }

    if keys.iter().any(|key| key.algorithm() == v1::Algorithm::Aes256Gcm) {
        finding += " For AES keys, the HSM derives message keys, and the nodes encrypt with these in their memory.";
    }

    let row = |node: &&v1::NodeStatus| {
        vec![node.node.to_string(), node.hsm_keys_missing.map_or("not checked".into(), |count| count.to_string())]
    };
    let present = EvidenceLine::new(
        "hsm_keys",
        "Every open node finds the keys in its HSM",
        Controls { pci_dss: "3.6.1", iso_27001: "A.8.24", soc_2: "CC6.1", ..Controls::NONE },
    )
    .with_status_and_finding(complete == open.len(), finding)
    .with_details_table(&["node", "missing versions"], open.iter().map(row))
    .with_command("claviger operator status");

    let backup = EvidenceLine::new(
        "hsm_backup",
        "The keys in the HSM are backed up",
        Controls { iso_27001: "A.8.13", soc_2: "A1.2", ..Controls::NONE },
    );
    let finding =
        "Snapshots do not hold these keys. Show the records of the HSM's own backups, and of a test restore.".into();
    vec![present, EvidenceLine { finding, ..backup }]
}

#[derive(Default)]
struct KeyCount {
    all: usize,
    exportable: usize,
}

fn inventory_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let mut kinds = BTreeMap::<_, KeyCount>::new();
    for tenant in &facts.tenants {
        for key in &tenant.keys.keys {
            let count = kinds.entry((&tenant.name, algorithm_and_protection(key))).or_default();
            count.all += 1;
            count.exportable += usize::from(key.exportable);
        }
    }
    let rows = kinds.into_iter().map(|((tenant, algorithm), count)| {
        vec![tenant.clone(), algorithm, count.all.to_string(), count.exportable.to_string()]
    });

    let keys = pluralize_with_is_or_are(facts.keys().count(), "key");
    let tenants = pluralize(facts.tenants.len(), "tenant");
    let controls = Controls {
        pci_dss: "3.6.1 3.7.3 12.3.3",
        iso_27001: "A.5.9 A.8.24",
        soc_2: "CC6.1",
        hipaa: "164.312(a)(2)(iv)",
        gdpr: "32(1)(a)",
    };
    let except = if facts.keys().any(is_in_hsm) { ", except for the keys in an HSM" } else { "" };
    // A node that reports no clock is older than 0.5.0.
    let has_older_node = facts.members.iter().any(|node| node.reachable && node.clock_time.is_none());
    let gap = if has_older_node {
        " Nodes before 0.5.0 omit tenants that have only objects, so this report may omit them too."
    } else {
        ""
    };

    EvidenceLine::new("key_inventory", "All keys are listed, with their algorithms", controls)
        .with_status_and_finding(
            true,
            format!(
                "There {keys} in {tenants}, stored encrypted under the root key{except}. KMIP objects: {}.{gap}",
                all_objects(&facts.tenants).count()
            ),
        )
        .with_details_table(&["tenant", "algorithm", "keys", "exportable"], rows)
}

/// A key without a schedule never counts as rotated on time, because nothing in the cluster says when it should rotate.
fn rotation_evidence(tenants: &[TenantInventory], now: UnixMs) -> EvidenceLine {
    let mut in_use = Vec::new();
    let mut old_objects = Vec::new();
    for TenantInventory { keys, objects, rules, .. } in tenants {
        let with_age = |key| Some((rotation_age(key, *rules, now)?, key, keys.aliases.of_key(&key.name).join(" ")));
        // Skip exempt keys without a schedule: the line `rotation_exemptions` lists them.
        let must_rotate = keys.keys.iter().filter(|key| key.exempt_time.is_none() || key.rotation_period.is_some());
        in_use.extend(must_rotate.filter_map(with_age));
        old_objects.extend(objects.objects.iter().filter(|object| is_object_overdue(object, *rules, now)));
    }
    in_use.sort_by_key(|(age, key, _)| Reverse((age.is_overdue, key.rotation_period.is_none(), age.ms)));

    let overdue = in_use.iter().filter(|(age, ..)| age.is_overdue).count();
    let unscheduled =
        Vec::from_iter(in_use.iter().filter(|(age, key, _)| !age.is_overdue && key.rotation_period.is_none()));
    let kmip_keys = all_objects(tenants).filter(|object| is_secret_key_in_use(object)).count();
    let mut finding = format!(
        "Keys in use: {}. On time: {}. Overdue: {overdue}. Others without a schedule: {}. KMIP keys, which have no schedule: \
         {kmip_keys}. Overdue KMIP keys: {}.",
        in_use.len(),
        in_use.len() - overdue - unscheduled.len(),
        unscheduled.len(),
        old_objects.len()
    );

    let status = if overdue > 0
        || !old_objects.is_empty()
        || unscheduled.iter().any(|(_, key, _)| is_rotated_by_rule(key))
    {
        finding +=
            " `claviger key policy --max-rotation-period DAYS` gives a schedule to each key that can rotate safely.";
        EvidenceStatus::Missing
    } else if !unscheduled.is_empty() || kmip_keys > 0 {
        finding += " Show the procedure by which people rotate the keys without a schedule.";
        EvidenceStatus::NotFromHere
    } else {
        EvidenceStatus::Shown
    };

    let object_rows = old_objects.iter().map(|object| {
        let days = (object_age_ms(object, now) / DAY_MS).to_string();
        vec![object.name.clone(), quote_names(object), "1".into(), days, "none".into(), "yes".into()]
    });
    let key_rows = in_use.into_iter().map(|(age, key, aliases)| {
        let schedule = key.rotation_period.map_or("none".to_owned(), period::to_text);
        let overdue = match key.rotation_period {
            _ if age.is_overdue => "yes",
            Some(_) => "no",
            None => "unknown",
        };
        vec![
            key.name.clone(),
            aliases,
            age.version.to_string(),
            (age.ms / DAY_MS).to_string(),
            schedule,
            overdue.into(),
        ]
    });

    let line = EvidenceLine::new(
        "key_rotation",
        "No key is overdue for rotation",
        Controls { pci_dss: "3.7.4", iso_27001: "A.8.24", soc_2: "CC6.1", ..Controls::NONE },
    );
    EvidenceLine { status, finding, ..line }.with_details_table(
        &["key", "aliases", "newest version", "age in days", "schedule", "overdue"],
        object_rows.chain(key_rows),
    )
}

fn retired_keys_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let mut rows = Vec::new();
    let mut keys = 0;
    for (key, aliases) in keys_with_aliases(&facts.tenants) {
        if key.state() != v1::KeyState::Enabled {
            keys += 1;
            rows.push(vec![
                key.name.clone(),
                aliases.clone(),
                "all".to_owned(),
                key_state_label(key.state).to_owned(),
                String::new(),
            ]);
        }

        for version in key.versions.iter().filter(|version| version_state_label(version) != "enabled") {
            rows.push(vec![
                key.name.clone(),
                aliases.clone(),
                version.number.to_string(),
                version_state_label(version).to_owned(),
                format_timestamp_seconds(version.destroy_time.as_ref()),
            ]);
        }
    }

    let versions = pluralize(rows.len() - keys, "single version");
    let keys = pluralize_with_is_or_are(keys, "disabled key");
    EvidenceLine::new(
        "retired_keys",
        "Retired keys are listed",
        Controls { pci_dss: "3.7.5", iso_27001: "A.8.24", ..Controls::NONE },
    )
    .with_status_and_finding(
        true,
        format!("There {keys}, and {versions} disabled, destroyed or waiting for destruction."),
    )
    .with_details_table(&["key", "aliases", "version", "state", "destruction"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::display::to_timestamp;

    fn tenant_with_key(key: v1::Key) -> [TenantInventory; 1] {
        let mut tenant = TenantInventory::default();
        tenant.keys.keys.push(key);
        [tenant]
    }

    #[test]
    fn unreadable_records_make_a_line_missing() {
        let status = |keys, objects, unreadable_records| {
            let mut tenant = TenantInventory::default();
            tenant.keys.unreadable = keys;
            tenant.objects.unreadable = objects;
            let mut lines = [rotation_evidence(&[], UnixMs(0))];
            mark_incomplete_lines(
                &mut lines,
                &[tenant],
                &[v1::NodeStatus { unreadable_records, ..Default::default() }],
            );
            lines[0].status
        };
        assert_eq!(status(0, 0, 0), EvidenceStatus::Shown);
        assert_eq!([status(1, 0, 0), status(0, 1, 0), status(0, 0, 1)], [EvidenceStatus::Missing; 3]);
    }

    #[test]
    fn hsm_keys_are_shown_only_if_every_open_node_has_found_them() {
        let statuses = |keys, second: v1::SealState, missing| {
            let node = |state: v1::SealState, hsm_keys_missing| v1::NodeStatus {
                state: state.into(),
                hsm_keys_missing,
                ..Default::default()
            };
            let lines = hsm_evidence(
                &vec![&v1::Key::default(); keys],
                &[node(v1::SealState::Open, Some(0)), node(second, missing)],
            );
            Vec::from_iter(lines.iter().map(|line| line.status.label()))
        };
        assert!(statuses(0, v1::SealState::Open, Some(0)).is_empty());
        assert_eq!(statuses(1, v1::SealState::Sealed, None), ["shown", "not from here"]);
        assert_eq!(statuses(1, v1::SealState::Open, Some(1))[0], "missing");
        assert_eq!(statuses(1, v1::SealState::Open, None)[0], "missing");
    }

    fn rotation_status(
        algorithm: v1::Algorithm,
        state: v1::KeyState,
        schedule: Option<&str>,
        days: u64,
    ) -> EvidenceStatus {
        let key = v1::Key {
            algorithm: algorithm.into(),
            state: state.into(),
            primary_version: 1,
            versions: vec![v1::KeyVersion {
                number: 1,
                state: v1::KeyVersionState::Enabled.into(),
                create_time: Some(to_timestamp(UnixMs(0))),
                ..Default::default()
            }],
            rotation_period: schedule.map(|days| period::parse(days).unwrap()),
            ..Default::default()
        };
        rotation_evidence(&tenant_with_key(key), UnixMs(days * DAY_MS)).status
    }

    #[test]
    fn a_key_in_use_is_overdue_a_day_after_its_schedule() {
        let status = |state, schedule, days| rotation_status(v1::Algorithm::Aes256Gcm, state, Some(schedule), days);
        for (schedule, last_day) in [("90", 91), ("730", 731)] {
            assert_eq!(status(v1::KeyState::Enabled, schedule, last_day), EvidenceStatus::Shown);
            assert_eq!(status(v1::KeyState::Enabled, schedule, last_day + 1), EvidenceStatus::Missing);
            assert_eq!(status(v1::KeyState::Disabled, schedule, last_day + 1), EvidenceStatus::Shown);
        }
    }

    #[test]
    fn a_key_without_a_schedule_is_never_on_time() {
        let status = |algorithm| rotation_status(algorithm, v1::KeyState::Enabled, None, 1);
        assert_eq!(status(v1::Algorithm::Aes256Gcm), EvidenceStatus::Missing);
        assert_eq!(status(v1::Algorithm::EcSignEd25519), EvidenceStatus::NotFromHere);
    }
}
