//! Evidence that the keys survive the loss of a node, and of the cluster.

use super::evidence_line::{Controls, EvidenceLine};
use super::facts::ClusterFacts;
use crate::commands::checks::nodes::ReplicaCounts;
use crate::commands::members::table::member_state_label;
use crate::commands::snapshot::{can_confirm_snapshots, why_snapshot_is_unconfirmed};
use crate::display::format_timestamp_seconds;
use claviger_client::v1;
use claviger_core::time::DAY_MS;

pub fn evidence_lines(facts: &ClusterFacts) -> Vec<EvidenceLine> {
    vec![replicas_evidence(facts), snapshot_evidence(facts)]
}

fn replicas_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let counts = ReplicaCounts::of(&facts.members);
    let ReplicaCounts { voters, working_voters: working, open, stuck } = counts;
    let stuck_note = if stuck == 0 { String::new() } else { format!(" Open nodes that cannot answer: {stuck}.") };
    let finding = format!(
        "Voters that take part: {working} of {voters}. Nodes that are open: {open} of {}.{stuck_note}",
        facts.members.iter().filter(|member| !member.witness).count()
    );

    let row = |node: &v1::NodeStatus| {
        let votes = if node.votes { "yes" } else { "no" };
        vec![
            node.node.to_string(),
            votes.to_owned(),
            member_state_label(node).to_owned(),
            node.location.clone(),
            node.version.clone(),
        ]
    };

    EvidenceLine::new(
        "replicas",
        "The cluster can lose a node",
        Controls { iso_27001: "A.8.14", soc_2: "A1.2", gdpr: "32(1)(b)", ..Controls::NONE },
    )
    .with_status_and_finding(counts.can_lose_a_node(), finding)
    .with_command("claviger operator status")
    .with_details_table(&["node", "votes", "state", "location", "release"], facts.members.iter().map(row))
}

fn snapshot_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let operations = if can_confirm_snapshots(&facts.members) {
        "--operation SaveSnapshot --operation ConfirmSnapshot"
    } else {
        "--operation SaveSnapshot"
    };
    let line = EvidenceLine::new(
        "snapshots",
        "A snapshot was saved within a week",
        Controls {
            iso_27001: "A.8.13",
            soc_2: "A1.2",
            hipaa: "164.308(a)(7)(ii)(A)",
            gdpr: "32(1)(c)",
            ..Controls::NONE
        },
    )
    .with_command(facts.audit_search_command_text(operations));

    let time_text = |record: &v1::AuditPage| format_timestamp_seconds(record.time.as_ref());
    let backups = &facts.activity.backups;
    let mut sentences = Vec::new();
    if let Some(record) = &backups.confirmed {
        sentences.push(format!(
            "{} reported at {} that it had stored one and read it back. The cluster cannot see whether that copy still exists.",
            record.caller,
            time_text(record)
        ));
    }
    if let Some(record) = backups.unconfirmed() {
        let why = why_snapshot_is_unconfirmed(&facts.members);
        sentences.push(format!("{} last asked for one at {}. {why}", record.caller, time_text(record)));
    }
    if sentences.is_empty() {
        sentences.push("No snapshot was saved in the period.".into());
    }

    let is_recent = backups.has_backup_within(7 * DAY_MS, facts.now);
    facts.add_log_coverage_to_line(line.with_status_and_finding(is_recent, sentences.join(" ")))
}
