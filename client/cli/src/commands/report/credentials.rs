//! Evidence about programs that have a token instead of a certificate.

use super::evidence_line::{Controls, EvidenceLine};
use super::facts::ClusterFacts;
use super::other_tenants;
use crate::commands::checks::access::{UNUSED_DAYS_MAX, find_issuer_risks, is_unused, never_expires};
use crate::commands::checks::custody::is_in_policy;
use crate::commands::credential::{self, issuer};
use crate::display::{pluralize, pluralize_with_is_or_are};
use claviger_core::policy::Operation;

pub fn evidence_lines(facts: &ClusterFacts) -> [EvidenceLine; 3] {
    [
        credentials_evidence(facts),
        issuers_evidence(facts),
        other_tenants::evidence_line(&facts.credentials, &facts.roles),
    ]
}

fn credentials_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let all = &facts.credentials;
    let subjects = all.iter().filter(|one| one.subject.is_some()).count();
    let lasting = all.iter().filter(|one| never_expires(one)).count();
    let unused = all.iter().filter(|one| is_unused(one, facts.now)).count();

    let mut finding = format!(
        "There {} and {} of JWTs.",
        pluralize_with_is_or_are(all.len() - subjects, "access key"),
        pluralize(subjects, "subject")
    );
    if lasting > 0 {
        finding += &format!(" There {} without an expiry.", pluralize_with_is_or_are(lasting, "access key"));
    }
    if unused > 0 {
        finding += &format!(
            " There {} without a use in {UNUSED_DAYS_MAX} days.",
            pluralize_with_is_or_are(unused, "credential")
        );
    }

    if facts.has_credential_calls {
        let policy = facts.approvals.policy();
        let waits = |call: Operation| is_in_policy(&policy, call) || is_in_policy(&policy, Operation::SetRole);
        finding += if waits(Operation::CreateCredential) && waits(Operation::SetIssuer) {
            " Custodians must approve new credentials and issuers."
        } else {
            " An administrator alone can create a credential or set an issuer, and so use keys at a port for tokens."
        };
    }

    let controls = Controls {
        pci_dss: "7.2.5 7.2.5.1",
        iso_27001: "A.5.18 A.8.5",
        soc_2: "CC6.1 CC6.2",
        hipaa: "164.312(d)",
        ..Controls::NONE
    };
    EvidenceLine::new("credentials", "Access keys expire, and no credential is unused", controls)
        .with_status_and_finding(lasting + unused == 0, finding)
        .with_command("claviger credential list")
        .with_details_table(&credential::COLUMNS, all.iter().map(|one| credential::credential_row(one, &facts.denied)))
}

fn issuers_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let mut finding = format!("There {} of JWTs.", pluralize_with_is_or_are(facts.issuers.len(), "issuer"));
    if !facts.issuers.is_empty() {
        finding += " An issuer, and its refresher, can act as each of its subjects.";
    }
    let risks = find_issuer_risks(&facts.issuers, &facts.credentials).len();
    if risks > 0 {
        finding += &format!(" `claviger doctor` lists {} in their setup.", pluralize(risks, "risk"));
    }

    EvidenceLine::new(
        "issuers",
        "Issuers of JWTs are named",
        Controls { pci_dss: "7.2.5", iso_27001: "A.8.5", soc_2: "CC6.1", hipaa: "164.312(d)", ..Controls::NONE },
    )
    .with_status_and_finding(true, finding)
    .with_command("claviger issuer list")
    .with_details_table(&issuer::COLUMNS, facts.issuers.iter().map(issuer::issuer_row))
}
