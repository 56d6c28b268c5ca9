//! Evidence of which keys there are, how old they are, and which are retired.

use super::evidence_line::EvidenceLine;
use super::facts::ClusterFacts;
use crate::commands::checks::keys::rotation_age;
use crate::display::{
    algorithm_and_protection, format_timestamp_seconds, is_in_hsm, key_state_label, pluralize,
    pluralize_with_is_or_are, shell_quote, version_state_label,
};
use crate::period;
use claviger_client::v1;
use claviger_core::time::{DAY_MS, UnixMs};
use std::collections::BTreeMap;

/// Tenants that get a command of their own in a line, at most.
const COMMANDS_MAX: usize = 3;

pub fn evidence_lines(facts: &ClusterFacts) -> Vec<EvidenceLine> {
    let listed = facts.tenants.iter().take(COMMANDS_MAX);
    let listed = listed.map(|(tenant, _)| format!("claviger key list --tenant {} --output json", shell_quote(tenant)));
    let commands: Vec<String> = ["claviger tenant list".to_owned()].into_iter().chain(listed).collect();
    [inventory_evidence(facts), rotation_evidence(facts.keys(), facts.now), retired_keys_evidence(facts)]
        .map(|line| EvidenceLine { commands: commands.clone(), ..line })
        .into_iter()
        .chain(hsm_evidence(facts.keys().filter(|key| is_in_hsm(key)).count(), &facts.members))
        .collect()
}

/// Empty unless the cluster has keys in an HSM.
fn hsm_evidence(keys: usize, members: &[v1::NodeStatus]) -> Vec<EvidenceLine> {
    if keys == 0 {
        return Vec::new();
    }
    let open: Vec<_> = members.iter().filter(|node| node.state() == v1::SealState::Open).collect();
    let complete = open.iter().filter(|node| node.hsm_keys_missing == Some(0)).count();
    let finding = format!(
        "There {} in an HSM. Open nodes whose HSM holds every version: {complete} of {}. The cluster relies on the HSM's own \
         statement that a key cannot leave it.",
        pluralize_with_is_or_are(keys, "key"),
        open.len()
    );
    let row = |node: &&v1::NodeStatus| {
        vec![node.node.to_string(), node.hsm_keys_missing.map_or("not checked".into(), |count| count.to_string())]
    };
    let present = EvidenceLine::new(
        "hsm_keys",
        "Every open node finds the keys in its HSM",
        ["3.6.1", "A.8.24", "CC6.1", "", ""],
    )
    .with_status_and_finding(complete == open.len(), finding)
    .with_details_table(&["node", "missing versions"], open.iter().map(row))
    .with_command("claviger operator status");
    let backup = EvidenceLine::new("hsm_backup", "The keys in the HSM are backed up", ["", "A.8.13", "A1.2", "", ""]);
    let finding =
        "Snapshots do not hold these keys. Show the records of the HSM's own backups, and of a test restore.".into();
    vec![present, EvidenceLine { finding, ..backup }]
}

fn inventory_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let mut kinds = BTreeMap::<_, (usize, usize)>::new();
    for (tenant, keys) in &facts.tenants {
        for key in keys {
            let (count, exportable) = kinds.entry((tenant, algorithm_and_protection(key))).or_default();
            (*count, *exportable) = (*count + 1, *exportable + usize::from(key.exportable));
        }
    }
    let rows = kinds.into_iter().map(|((tenant, algorithm), (count, exportable))| {
        vec![tenant.clone(), algorithm, count.to_string(), exportable.to_string()]
    });
    let (keys, tenants) =
        (pluralize_with_is_or_are(facts.keys().count(), "key"), pluralize(facts.tenants.len(), "tenant"));
    let controls = ["3.6.1 3.7.3 12.3.3", "A.5.9 A.8.24", "CC6.1", "164.312(a)(2)(iv)", "32(1)(a)"];
    let except = if facts.keys().any(is_in_hsm) { ", except for the keys in an HSM" } else { "" };
    EvidenceLine::new("key_inventory", "All keys are listed, with their algorithms", controls)
        .with_status_and_finding(
            true,
            format!(
                "There {keys} in {tenants}, stored encrypted under the root key{except}. KMIP objects are not counted."
            ),
        )
        .with_details_table(&["tenant", "algorithm", "keys", "exportable"], rows)
}

fn rotation_evidence<'a>(keys: impl Iterator<Item = &'a v1::Key>, now: UnixMs) -> EvidenceLine {
    let ages = keys.filter_map(|key| Some((key, rotation_age(key, now)?)));
    let mut in_use: Vec<_> = ages.map(|(key, age)| (age.is_overdue, age.ms, key, age.version)).collect();
    in_use.sort_by_key(|(overdue, age_ms, ..)| std::cmp::Reverse((*overdue, *age_ms)));
    let overdue = in_use.iter().filter(|(overdue, ..)| *overdue).count();
    let scheduled = in_use.iter().filter(|(.., key, _)| key.rotation_period.is_some()).count();
    let finding = format!(
        "Keys in use: {}. With a schedule: {scheduled}. Overdue: {overdue}. An AES key without a schedule counts as overdue after 365 days; \
         other keys without one are only listed.",
        in_use.len()
    );
    let rows = in_use.iter().map(|(overdue, age_ms, key, newest)| {
        let (schedule, overdue) =
            (key.rotation_period.map_or("none".to_owned(), period::to_text), if *overdue { "yes" } else { "no" });
        vec![key.name.clone(), newest.to_string(), (age_ms / DAY_MS).to_string(), schedule, overdue.to_owned()]
    });
    EvidenceLine::new("key_rotation", "No key is overdue for rotation", ["3.7.4", "A.8.24", "CC6.1", "", ""])
        .with_status_and_finding(overdue == 0, finding)
        .with_details_table(&["key", "newest version", "age in days", "schedule", "overdue"], rows)
}

fn retired_keys_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let (mut rows, mut keys) = (Vec::new(), 0);
    for key in facts.keys() {
        if key.state() != v1::KeyState::Enabled {
            keys += 1;
            rows.push(vec![key.name.clone(), "all".to_owned(), key_state_label(key.state).to_owned(), String::new()]);
        }
        for version in key.versions.iter().filter(|version| version_state_label(version) != "enabled") {
            let (number, state) = (version.number.to_string(), version_state_label(version).to_owned());
            rows.push(vec![key.name.clone(), number, state, format_timestamp_seconds(version.destroy_time.as_ref())]);
        }
    }
    let (versions, keys) =
        (pluralize(rows.len() - keys, "single version"), pluralize_with_is_or_are(keys, "disabled key"));
    EvidenceLine::new("retired_keys", "Retired keys are listed", ["3.7.5", "A.8.24", "", "", ""])
        .with_status_and_finding(
            true,
            format!("There {keys}, and {versions} disabled, destroyed or waiting for destruction."),
        )
        .with_details_table(&["key", "version", "state", "destruction"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::report::evidence_line::EvidenceStatus;
    use crate::display::to_timestamp;

    #[test]
    fn hsm_keys_are_shown_only_if_every_open_node_has_found_them() {
        let statuses = |keys, second: v1::SealState, missing| {
            let node = |state: v1::SealState, hsm_keys_missing| v1::NodeStatus {
                state: state.into(),
                hsm_keys_missing,
                ..Default::default()
            };
            let lines = hsm_evidence(keys, &[node(v1::SealState::Open, Some(0)), node(second, missing)]);
            Vec::from_iter(lines.iter().map(|line| line.status.label()))
        };
        assert!(statuses(0, v1::SealState::Open, Some(0)).is_empty());
        assert_eq!(statuses(1, v1::SealState::Sealed, None), ["shown", "not from here"]);
        assert_eq!(statuses(1, v1::SealState::Open, Some(1))[0], "missing");
        assert_eq!(statuses(1, v1::SealState::Open, None)[0], "missing");
    }

    #[test]
    fn a_key_in_use_is_overdue_a_day_after_its_schedule_or_after_a_year() {
        let status = |state: v1::KeyState, schedule: Option<&str>, days: u64| {
            let versions = vec![v1::KeyVersion { create_time: Some(to_timestamp(UnixMs(0))), ..Default::default() }];
            let rotation_period = schedule.map(|days| period::parse(days).unwrap());
            let key = v1::Key { state: state.into(), versions, rotation_period, ..Default::default() };
            rotation_evidence([&key].into_iter(), UnixMs(days * DAY_MS)).status
        };
        for (schedule, last_day) in [(None, 365), (Some("90"), 91), (Some("730"), 731)] {
            assert_eq!(status(v1::KeyState::Enabled, schedule, last_day), EvidenceStatus::Shown);
            assert_eq!(status(v1::KeyState::Enabled, schedule, last_day + 1), EvidenceStatus::Missing);
            assert_eq!(status(v1::KeyState::Disabled, schedule, last_day + 1), EvidenceStatus::Shown);
        }
        let versions = vec![v1::KeyVersion { create_time: Some(to_timestamp(UnixMs(0))), ..Default::default() }];
        let (state, algorithm) = (v1::KeyState::Enabled.into(), v1::Algorithm::EcSignEd25519.into());
        let firmware = v1::Key { state, algorithm, versions, ..Default::default() };
        assert_eq!(rotation_evidence([&firmware].into_iter(), UnixMs(3_650 * DAY_MS)).status, EvidenceStatus::Shown);
    }
}
