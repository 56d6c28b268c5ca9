//! Evidence that no single person holds the root key, or makes a dangerous call alone.

use super::facts::Facts;
use super::line::Line;
use crate::display::{counted, names, second, to_the_second, unix_ms};
use crate::transcripts::{deed_words, named};
use claviger_client::v1;
use claviger_core::config_chain::lineage_of;
use claviger_core::custody::transcript::{Deed, Done};
use claviger_core::key::DAY_MS;
use claviger_core::policy::Operation;

const WITHOUT_CUSTODIANS: &str = "This cluster has no custodians: a key file beside its data opens it.";

pub fn lines(facts: &Facts) -> Vec<Line> {
    vec![split(facts), duties(facts), shares_verified(facts), approvals(facts)]
}

fn split(facts: &Facts) -> Line {
    let hsms: Vec<&v1::Slot> = facts.slots.iter().filter(|slot| slot.kind == "hsm").collect();
    let hsm = match hsms.first() {
        None => String::new(),
        Some(slot) if slot.together => " They also need a node's HSM.".to_owned(),
        Some(_) => format!(
            " The root key is also in {}; each HSM opens its node without custodians.",
            counted(hsms.len(), "HSM slot")
        ),
    };
    let line = Line::new(
        "split_root_key",
        "No single person holds the root key",
        ["3.6.1.2 3.6.1.3 3.7.6", "A.5.3 A.8.24", "CC6.1", "", ""],
    )
    .command("claviger operator status")
    .command("claviger operator slot list");
    match facts.seal.shares {
        0 => line.found(false, WITHOUT_CUSTODIANS),
        shares => line.found(
            true,
            format!("Any {} of {shares} custodians open the cluster with their shares.{hsm}", facts.seal.threshold),
        ),
    }
}

fn duties(facts: &Facts) -> Line {
    let line = Line::new(
        "custodian_duties",
        "Custodians have signed their duties and ceremonies",
        ["3.7.8", "A.5.2", "", "", ""],
    )
    .command("claviger operator transcript show");
    if facts.shares.is_empty() {
        return line.found(false, WITHOUT_CUSTODIANS);
    }
    let (transcripts, lineage) = (&facts.transcripts, lineage_of(&facts.transcripts.founding.genesis));
    let Some(verified) = transcripts.verify(&lineage).ok().filter(|_| lineage.0[..] == facts.seal.lineage) else {
        return line.found(false, "The node's transcripts do not verify, or are of another cluster.");
    };
    let unsigned = transcripts.unsworn();
    let openings = verified.deeds.iter().filter(|done| matches!(done.deed, Deed::Opened { .. })).count();
    let mut finding = match unsigned.is_empty() {
        true => "Every custodian has signed their duties.".to_owned(),
        false => format!("These custodians have not signed their duties: {}.", named(&unsigned)),
    };
    finding += &format!(" The signatures of {} were verified.", counted(openings, "opening"));
    if !verified.unproven.is_empty() {
        finding += &format!(" Those of {} are not valid.", counted(verified.unproven.len(), "opening"));
    }
    let in_office = verified.deeds.iter().rfind(|done| matches!(done.deed, Deed::TookOffice(_)));
    let row = |done: &Done| vec![to_the_second(done.time), deed_words(&done.deed), named(&done.by)];
    line.found(unsigned.is_empty() && verified.unproven.is_empty(), finding)
        .since(in_office.map(|done| done.time))
        .details(&["time", "what", "who"], verified.deeds.iter().rev().map(row))
}

fn shares_verified(facts: &Facts) -> Line {
    let line = Line::new(
        "shares_verified",
        "Each custodian has proven their share within a year",
        ["", "A.8.24", "", "", "32(1)(d)"],
    );
    if facts.shares.is_empty() {
        return line.found(false, WITHOUT_CUSTODIANS).command("claviger operator status");
    }
    let is_good =
        |share: &&v1::Share| !share.barred && facts.now.since_ms(unix_ms(share.proven_time.as_ref())) <= 365 * DAY_MS;
    let others: Vec<String> =
        facts.shares.iter().filter(|share| !is_good(share)).map(|share| share.holder.clone()).collect();
    let proven = facts.shares.len() - others.len();
    let have = if proven == 1 { "has" } else { "have" };
    let mut finding = format!("{proven} of {} {have}.", counted(facts.shares.len(), "custodian"));
    if !others.is_empty() {
        finding += &format!(" These have not, or have lost their role: {}.", names(&others));
    }
    let row = |share: &v1::Share| {
        let proven = share.proven_time.map_or("never".to_owned(), |time| second(Some(&time)));
        vec![share.holder.clone(), share.index.to_string(), proven]
    };
    line.found(others.is_empty(), finding)
        .command("claviger operator shares")
        .details(&["custodian", "share", "last proven"], facts.shares.iter().map(row))
}

fn approvals(facts: &Facts) -> Line {
    let (approvals, policy) = (&facts.approvals, facts.approvals.policy());
    let done: Vec<_> = approvals
        .calls
        .iter()
        .filter(|call| call.done.is_some())
        .map(|call| (call, approvals.verified(call)))
        .collect();
    let unverified = done.iter().filter(|(call, good)| good.len() < call.approvals.len()).count();
    let mut finding = match policy.operations.is_empty() {
        true => "The approval policy lists no calls.".to_owned(),
        false => format!(
            "The policy asks for {} of each call of {}.",
            counted(policy.approvals as usize, "approval"),
            names(&policy.operations)
        ),
    };
    let wanted = [Operation::SetRole, Operation::DestroyKeyVersion].map(|call| call.word().to_owned());
    let unlisted: Vec<String> = wanted.into_iter().filter(|call| !policy.operations.contains(call)).collect();
    if !unlisted.is_empty() {
        finding += &format!(" One administrator alone can call {}.", names(&unlisted));
    }
    finding += &format!(" The cluster keeps {} of the last 90 days.", counted(done.len(), "approved call"));
    if unverified > 0 {
        finding += &format!(" The signatures of {} cannot be verified.", counted(unverified, "call"));
    }
    let rows = done.iter().map(|(call, good)| {
        let (asked, by) = (&call.petition, call.petition.requester.to_string());
        vec![second(call.done.as_ref()), asked.operation.word().to_owned(), by, names(good), asked.number().to_string()]
    });
    Line::new(
        "dual_control",
        "Custodians must approve new rights and the destruction of keys",
        ["", "A.5.3", "CC6.3", "", ""],
    )
    .found(unlisted.is_empty() && unverified == 0, finding)
    .command("claviger approval list")
    .details(&["carried out", "call", "asked by", "signatures verified", "number"], rows)
}
