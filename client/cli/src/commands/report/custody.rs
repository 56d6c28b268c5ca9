//! Evidence that no single person holds the root key, or makes a dangerous call alone.

use super::evidence_line::{Controls, EvidenceLine, EvidenceStatus};
use super::facts::ClusterFacts;
use crate::commands::checks::custody::{WITHOUT_CUSTODIANS, is_in_policy, is_share_proven};
use crate::commands::custody::transcripts::{describe_action, join_names};
use crate::display::{format_time_to_the_second, format_timestamp_seconds, join_short_names, pluralize};
use claviger_client::v1;
use claviger_core::cluster::config_chain::compute_lineage;
use claviger_core::custody::transcript::{CustodianAction, ProvenAction};
use claviger_core::policy::Operation;

pub fn evidence_lines(facts: &ClusterFacts) -> Vec<EvidenceLine> {
    vec![
        split_root_key_evidence(facts),
        custodian_duties_evidence(facts),
        shares_verified_evidence(facts),
        approvals_evidence(facts),
    ]
}

fn split_root_key_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let count = |kind: &str| facts.slots.iter().filter(|slot| slot.kind == kind).count();
    let together = facts.slots.iter().any(|slot| slot.together);

    let mut hsm = match count("hsm") {
        _ if together => " They also need a node's HSM.".to_owned(),
        0 => String::new(),
        slots => format!(
            " The root key is also in {}; each HSM opens its node without custodians.",
            pluralize(slots, "HSM slot")
        ),
    };
    if count("program") > 0 {
        hsm += &format!(
            " For {}, a program takes the place of an HSM{}. The cluster cannot show who else can get that program's key.",
            pluralize(count("program"), "slot"),
            if together { "" } else { ", and opens its node without custodians" }
        );
    }

    let line = EvidenceLine::new(
        "split_root_key",
        "No single person holds the root key",
        Controls { pci_dss: "3.6.1.2 3.6.1.3 3.7.6", iso_27001: "A.5.3 A.8.24", soc_2: "CC6.1", ..Controls::NONE },
    )
    .with_command("claviger operator status")
    .with_command("claviger operator slot list");
    let line = match facts.seal.shares {
        0 => return line.with_status_and_finding(false, WITHOUT_CUSTODIANS),
        shares => line.with_status_and_finding(
            true,
            format!("Any {} of {shares} custodians open the cluster with their shares.{hsm}", facts.seal.threshold),
        ),
    };

    // If a program can open a slot without custodians, the cluster cannot prove this line: one person may be able to run the program.
    if count("program") > 0 && !together { EvidenceLine { status: EvidenceStatus::NotFromHere, ..line } } else { line }
}

fn custodian_duties_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let line = EvidenceLine::new(
        "custodian_duties",
        "Custodians have signed their duties and ceremonies",
        Controls { pci_dss: "3.7.8", iso_27001: "A.5.2", ..Controls::NONE },
    )
    .with_command("claviger operator transcript show");
    if facts.shares.is_empty() {
        return line.with_status_and_finding(false, WITHOUT_CUSTODIANS);
    }

    let transcripts = &facts.transcripts;
    let lineage = compute_lineage(&facts.transcripts.signed_genesis.genesis);
    let Some(verified) =
        transcripts.verify_and_list_custodian_actions(&lineage).ok().filter(|_| lineage.0[..] == facts.seal.lineage)
    else {
        return line.with_status_and_finding(false, "The node's transcripts do not verify, or are of another cluster.");
    };

    let unsigned = transcripts.custodians_without_signed_duties();
    let openings = verified.actions.iter().filter(|done| matches!(done.action, CustodianAction::Opened { .. })).count();
    let mut finding = if unsigned.is_empty() {
        "Every custodian has signed their duties.".to_owned()
    } else {
        format!("These custodians have not signed their duties: {}.", join_names(&unsigned))
    };
    finding += &format!(" The signatures of {} were verified.", pluralize(openings, "opening"));
    if !verified.unproven.is_empty() {
        finding += &format!(" Those of {} are not valid.", pluralize(verified.unproven.len(), "opening"));
    }

    let in_office = verified.actions.iter().rfind(|done| matches!(done.action, CustodianAction::AcceptedDuties(_)));
    let row = |done: &ProvenAction| {
        vec![format_time_to_the_second(done.time), describe_action(&done.action), join_names(&done.by)]
    };
    line.with_status_and_finding(unsigned.is_empty() && verified.unproven.is_empty(), finding)
        .with_since(in_office.map(|done| done.time))
        .with_details_table(&["time", "what", "who"], verified.actions.iter().rev().map(row))
}

fn shares_verified_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let line = EvidenceLine::new(
        "shares_verified",
        "Each custodian has proven their share within a year",
        Controls { iso_27001: "A.8.24", gdpr: "32(1)(d)", ..Controls::NONE },
    );
    if facts.shares.is_empty() {
        return line.with_status_and_finding(false, WITHOUT_CUSTODIANS).with_command("claviger operator status");
    }

    let others: Vec<String> = facts
        .shares
        .iter()
        .filter(|share| !is_share_proven(share, facts.now))
        .map(|share| share.holder.clone())
        .collect();
    let proven = facts.shares.len() - others.len();
    let have = if proven == 1 { "has" } else { "have" };
    let mut finding = format!("{proven} of {} {have}.", pluralize(facts.shares.len(), "custodian"));
    if !others.is_empty() {
        finding += &format!(" These have not, or have lost their role: {}.", join_short_names(&others));
    }

    let row = |share: &v1::Share| {
        let proven = share.proven_time.map_or("never".to_owned(), |time| format_timestamp_seconds(Some(&time)));
        vec![share.holder.clone(), share.index.to_string(), proven]
    };
    line.with_status_and_finding(others.is_empty(), finding)
        .with_command("claviger operator shares")
        .with_details_table(&["custodian", "share", "last proven"], facts.shares.iter().map(row))
}

fn approvals_evidence(facts: &ClusterFacts) -> EvidenceLine {
    let approvals = &facts.approvals;
    let policy = facts.approvals.policy();
    let done: Vec<_> = approvals
        .calls
        .iter()
        .filter(|call| call.done_time.is_some())
        .map(|call| (call, approvals.verified_approvers(call)))
        .collect();
    let unverified = done.iter().filter(|(call, good)| good.len() < call.approvals.len()).count();

    let mut finding = if policy.operations.is_empty() {
        "The approval policy lists no calls.".to_owned()
    } else {
        format!(
            "The policy asks for {} of each call of {}.",
            pluralize(policy.approvals as usize, "approval"),
            join_short_names(&policy.operations)
        )
    };

    let unlisted =
        [Operation::SetRole, Operation::DestroyKeyVersion].into_iter().filter(|call| !is_in_policy(&policy, *call));
    let unlisted: Vec<String> = unlisted.map(|call| call.as_str().to_owned()).collect();
    if !unlisted.is_empty() {
        finding += &format!(" One administrator alone can call {}.", join_short_names(&unlisted));
    }
    finding += &format!(" The cluster keeps {} of the last 90 days.", pluralize(done.len(), "approved call"));
    if unverified > 0 {
        finding += &format!(" The signatures of {} cannot be verified.", pluralize(unverified, "call"));
    }

    let rows = done.iter().map(|(call, good)| {
        let pending = &call.pending;
        vec![
            format_timestamp_seconds(call.done_time.as_ref()),
            pending.operation.as_str().to_owned(),
            pending.requester.to_string(),
            join_short_names(good),
            pending.approval_id().to_string(),
        ]
    });

    EvidenceLine::new(
        "dual_control",
        "Custodians must approve new rights and the destruction of keys",
        Controls { iso_27001: "A.5.3", soc_2: "CC6.3", ..Controls::NONE },
    )
    .with_status_and_finding(unlisted.is_empty() && unverified == 0, finding)
    .with_command("claviger approval list")
    .with_details_table(&["carried out", "call", "asked by", "signatures verified", "number"], rows)
}
