//! The checker `irreversible`: destroyed versions are gone from every member and from its files, and all other versions still decrypt.

use super::CheckerVerdict;
use crate::history::{History, Operation};
use crate::lab::operator::KEEPER;
use crate::nemesis::Nemesis;
use std::collections::BTreeSet;

pub fn check(history: &History) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    let result = &history.irreversible;
    let destroyed = result.versions.iter().filter(|version| version.is_destroyed).count();
    if destroyed == 0 || result.root_rotations == 0 {
        verdict.add_unknown(
            "The run destroyed no version, or did not replace the root key. See logs/operator.log.".into(),
        );
    }
    if result.deleted_materials < destroyed {
        let deleted = result.deleted_materials;
        verdict.add_violation(format!(
            "{destroyed} versions were destroyed, but the last backup lacks only {deleted} records."
        ));
    }
    for key in result.versions.iter().filter(|version| version.is_destroyed).map(|version| &version.key) {
        let records = history.audit_records().map(|(_, record)| record).filter(|record| {
            (record.operation, &record.key, record.outcome.as_str()) == (Operation::DestroyKeyVersion, key, "ok")
        });
        let callers: BTreeSet<&str> = records.map(|record| record.caller.as_str()).collect();
        // The deletion after the waiting period has no caller.
        if callers != ["", KEEPER].into() {
            verdict.add_violation(format!(
                "No audit log has the request to destroy {key}, or the deletion of its material."
            ));
        }
    }
    for (node, state) in history.final_nodes() {
        for version in &result.versions {
            let (key, refusal) = (&version.key, state.undecryptable.get(&version.ciphertext));
            match (version.is_destroyed, refusal) {
                (true, Some(refusal)) if refusal.contains("(destroyed)") => {}
                (false, None) => {}
                (true, _) => {
                    let answer = refusal.map_or("it decrypts", String::as_str);
                    verdict.add_violation(format!("Node {node} has not destroyed a version of {key}: {answer}"));
                }
                (false, Some(refusal)) => {
                    verdict.add_violation(format!("Node {node} has lost a version of {key}: {refusal}"))
                }
            }
        }
    }
    for (node, search) in &result.searches {
        search.leftovers.iter().for_each(|what| verdict.add_violation(format!("Node {node} still has {what}.")));
        if !search.found_current_records {
            verdict.add_unknown(format!("The search does not even find current records in the files of node {node}."));
        }
    }

    // Only `clock-day` lets a waiting period end while the faults go on.
    let has_day_passed = history.faults.iter().any(|fault| fault.nemesis == Nemesis::ClockDay.to_string());
    let during_faults = match result.destroyed_during_faults {
        0 if has_day_passed => {
            verdict.add_unknown("No destruction met a fault, although clock-day ran. Try another seed.".into());
            "no destruction met a fault".into()
        }
        0 => "no destruction met a fault; that needs clock-day".into(),
        count => format!("{count} during faults"),
    };

    verdict.summary = format!(
        "{destroyed} versions destroyed ({during_faults}) and {} kept, {} new root keys, {} backups; {} disks searched for {} old records",
        result.versions.len() - destroyed,
        result.root_rotations,
        result.backups,
        result.searches.len(),
        result.deleted_materials + result.replaced_root_records,
    );
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{Validity, fixtures::*};
    use crate::history::{FileSearch, IrreversibleResult, NodeState, ObservedAuditRecord, VersionFate};
    use crate::run_folder::{Fault, FaultClass};

    fn check_with(refusals: &[(&str, &str)], change: fn(&mut IrreversibleResult)) -> CheckerVerdict {
        let mut history = history_with(refusals);
        change(&mut history.irreversible);
        check(&history)
    }

    /// The version of the ciphertext `c1` was destroyed, and the version of `c2` was kept.
    fn history_with(refusals: &[(&str, &str)]) -> History {
        let undecryptable =
            refusals.iter().map(|(ciphertext, why)| (ciphertext.to_string(), why.to_string())).collect();
        let mut history = single_node_history([], NodeState { undecryptable, ..Default::default() });
        let fate = |ciphertext: &str, is_destroyed| VersionFate {
            key: "k".into(),
            ciphertext: ciphertext.into(),
            is_destroyed,
        };
        history.irreversible = IrreversibleResult {
            versions: vec![fate("c1", true), fate("c2", false)],
            root_rotations: 1,
            deleted_materials: 1,
            searches: [(1, FileSearch { leftovers: Vec::new(), found_current_records: true })].into(),
            ..Default::default()
        };
        let record = |caller: &str| ObservedAuditRecord {
            caller: caller.into(),
            operation: Operation::DestroyKeyVersion,
            outcome: "ok".into(),
            key: "k".into(),
            ..Default::default()
        };
        history.final_state.audit_logs.entry(1).or_default().records = vec![record(KEEPER), record("")];
        history
    }

    const DESTROYED: (&str, &str) = ("c1", "refused (destroyed)");

    #[test]
    fn exactly_the_destroyed_versions_must_be_gone() {
        assert_valid(&check_with(&[DESTROYED], |_| {}));
        assert_violation(&check_with(&[], |_| {}), "it decrypts");
        assert_violation(&check_with(&[("c1", "refused (destroy_scheduled)")], |_| {}), "has not destroyed");
        assert_violation(&check_with(&[DESTROYED, ("c2", "refused (destroyed)")], |_| {}), "has lost a version");
        assert_violation(&check_with(&[DESTROYED], |result| result.deleted_materials = 0), "lacks only 0");
        assert_violation(&check_with(&[DESTROYED], |result| result.versions[0].key = "other".into()), "No audit log");
    }

    #[test]
    fn run_says_if_no_destruction_met_a_fault() {
        let mut history = history_with(&[DESTROYED]);
        assert_valid(&check(&history));
        assert!(check(&history).summary.contains("no destruction met a fault"));

        history.faults.push(Fault { nemesis: "clock-day".into(), ..fault_of_node_1(FaultClass::DayPasses, 0..1) });
        assert_eq!(check(&history).validity, Validity::Unknown);

        history.irreversible.destroyed_during_faults = 1;
        assert_valid(&check(&history));
        assert!(check(&history).summary.contains("1 during faults"));
    }

    #[test]
    fn leftover_is_invalid_and_blind_search_is_unknown() {
        let leave =
            |result: &mut IrreversibleResult| result.searches.entry(1).or_default().leftovers.push("material".into());
        assert_violation(&check_with(&[DESTROYED], leave), "Node 1 still has material");
        let blind = check_with(&[DESTROYED], |result| drop(result.searches.insert(2, FileSearch::default())));
        assert_eq!(blind.validity, Validity::Unknown);
    }
}
