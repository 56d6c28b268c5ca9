//! Evidence that the audit logs are signed, kept and read.

use super::evidence_line::{Controls, EvidenceLine};
use super::facts::ClusterFacts;
use crate::commands::audit::unusual::{describe_finding, hour_start, to_hour};
use crate::commands::custody::cluster_proof::VerifiedCluster;
use crate::display::{format_time_to_the_second, format_timestamp_seconds, pluralize, to_unix_ms};
use claviger_client::v1;
use claviger_core::time::DAY_MS;
use claviger_unusual::LIMITS;

pub fn evidence_lines(facts: &ClusterFacts) -> Vec<EvidenceLine> {
    vec![
        signed_logs_evidence(facts),
        log_retention_evidence(facts),
        refused_calls_evidence(facts),
        unusual_use_evidence(facts),
    ]
}

/// A witness uses no key, and neither signs nor serves a log.
fn list_members_with_logs(facts: &ClusterFacts) -> Vec<&v1::NodeStatus> {
    facts.members.iter().filter(|member| !member.witness).collect()
}

fn signed_logs_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let members = list_members_with_logs(facts);
    let heads =
        VerifiedCluster::from_proof(facts.approvals.cluster_proof()).map(|cluster| cluster.heads).unwrap_or_default();
    let head_of = |member: &v1::NodeStatus| heads.iter().find(|head| head.node.0 == member.node);
    let count = members.iter().copied().filter_map(head_of).count();

    let row = |member: &v1::NodeStatus| match head_of(member) {
        Some(head) => {
            vec![
                member.node.to_string(),
                head.number.to_string(),
                format_time_to_the_second(head.time),
                head.hash.to_string(),
            ]
        }
        None => vec![member.node.to_string(), "none".to_owned(), String::new(), String::new()],
    };

    let finding = format!(
        "The cluster holds a valid signature of the log of {count} of {}. Keep this report: its hashes reveal a later change of \
         these records. The command verifies a whole log, on its node's host.",
        pluralize(members.len(), "node")
    );

    let line = EvidenceLine::new(
        "signed_logs",
        "Every use of a key is logged, and each log is signed",
        Controls {
            pci_dss: "10.2.1 10.3.2",
            iso_27001: "A.8.15",
            soc_2: "CC7.2",
            hipaa: "164.312(b)",
            ..Controls::NONE
        },
    )
    .with_status_and_finding(count == members.len(), finding)
    .with_command("claviger audit verify --cert /etc/claviger/tls/peer.pem /var/lib/claviger/files/audit-*")
    .with_details_table(&["node", "record", "signed", "hash"], members.into_iter().map(row));
    facts.add_log_coverage_to_line(line)
}

fn log_retention_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let is_short = |record: &&v1::AuditPage| {
        record.number > 1 && facts.now.ms_since(to_unix_ms(record.time.as_ref())) < 365 * DAY_MS
    };
    let short = facts.oldest.iter().filter(is_short).count();

    let finding = match short {
        0 => "Each node has all its records, or those of a year at least. Its setting `keep_days` cannot be seen from here.".to_owned(),
        _ => format!(
            "Records younger than a year were removed on {}. Show your own copies of them.",
            pluralize(short, "node")
        ),
    };

    let row = |record: &v1::AuditPage| {
        vec![record.node.to_string(), record.number.to_string(), format_timestamp_seconds(record.time.as_ref())]
    };
    let line = EvidenceLine::new(
        "log_retention",
        "Members have removed no audit record younger than a year",
        Controls { pci_dss: "10.5.1", iso_27001: "A.8.15", ..Controls::NONE },
    )
    .with_status_and_finding(short == 0 && facts.oldest.len() >= list_members_with_logs(facts).len(), finding)
    .with_since(facts.oldest.iter().map(|record| to_unix_ms(record.time.as_ref())).min())
    .with_command("claviger audit search --since 1970-01-01 | head")
    .with_details_table(&["node", "oldest record", "written"], facts.oldest.iter().map(row));
    facts.add_log_coverage_to_line(line)
}

fn refused_calls_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let mut all: Vec<_> = facts.activity.refusals.iter().collect();
    all.sort_by_key(|(_, count)| std::cmp::Reverse(count.calls));
    let calls: u64 = all.iter().map(|(_, count)| count.calls).sum();
    let rows = all.iter().map(|((caller, outcome), count)| {
        let caller = if caller.is_empty() { "no identity" } else { caller };
        vec![caller.to_owned(), outcome.clone(), count.calls.to_string(), format_time_to_the_second(count.last_time)]
    });

    let line = EvidenceLine::new(
        "refused_calls",
        "Refused calls are logged",
        Controls {
            pci_dss: "10.2.1.4",
            iso_27001: "A.8.15",
            soc_2: "CC7.2",
            hipaa: "164.308(a)(5)(ii)(C)",
            ..Controls::NONE
        },
    )
    .with_status_and_finding(true, format!("The logs hold {}.", pluralize(calls as usize, "refused call")))
    .with_command(facts.audit_search_command_text("--refused"))
    .with_details_table(&["caller", "reason", "calls", "last"], rows);
    facts.add_log_coverage_to_line(line)
}

fn unusual_use_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let usage = &facts.history.usage;
    let line = EvidenceLine::new(
        "unusual_use",
        "The logs were searched for unusual use",
        Controls {
            pci_dss: "10.4.1.1",
            iso_27001: "A.8.16",
            soc_2: "CC7.2",
            hipaa: "164.308(a)(1)(ii)(D)",
            ..Controls::NONE
        },
    )
    .with_command(format!("claviger audit unusual --since {}", facts.since));

    let line = match usage.end_of_learning_period().map(hour_start).filter(|learned| *learned <= facts.now) {
        None => line.with_status_and_finding(false, "The logs cover less than the week that the rules learn from."),
        Some(learned) => {
            let findings = usage.find_unusual_use(&LIMITS, to_hour(facts.since));
            let count = pluralize(findings.len(), "finding");
            let text = format!(
                "This report has searched them: {count}. You must show separately that this search runs daily, and who reads its results."
            );
            line.with_status_and_finding(true, text)
                .with_since(learned.max(facts.since))
                .with_details_table(&["finding"], findings.iter().rev().map(|finding| vec![describe_finding(finding)]))
        }
    };
    facts.add_log_coverage_to_line(line)
}
