//! The checker `coverage`: the run did what was asked of it, and the cluster came back after each fault.

use super::CheckerVerdict;
use crate::history::{ClientKind, History, Outcome, kebab_case};
use crate::run_folder::Run;
use crate::workload::Workload;

/// With fewer successful calls of a client, the other checkers have too little to judge.
const SUCCESSES_MIN: usize = 5;

pub fn check(run: &Run, history: &History) -> CheckerVerdict {
    let mut verdict = check_history(history, &run.workloads, &run.missing_nemeses(&history.faults));
    if let Ok(error) = std::fs::read_to_string(run.folder.join("error.txt")) {
        verdict.add_unknown(format!("The run broke off: {}", error.trim()));
    }
    verdict
}

fn check_history(history: &History, workloads: &[Workload], missing_nemeses: &[String]) -> CheckerVerdict {
    let mut verdict = CheckerVerdict::default();
    for nemesis in missing_nemeses {
        verdict.add_unknown(format!("No fault of the nemesis {nemesis} took effect. A longer run may reach it."));
    }
    for fault in history.faults.iter().filter(|fault| fault.recovered.is_none()) {
        let healed = history.describe_time(fault.healed);
        verdict.add_violation(format!(
            "The cluster did not come back after the healing at {healed}. See the nodes' logs."
        ));
    }
    for &client in workloads.iter().flat_map(|workload| client_kinds_of(*workload)) {
        let successes = history.calls_of(client).filter(|call| call.outcome == Outcome::Ok).count();
        if successes < SUCCESSES_MIN {
            let client = kebab_case(client);
            verdict.add_unknown(format!("Only {successes} calls of the client {client} succeeded. See calls.jsonl."));
        }
    }
    let answered = history.calls.iter().filter(|call| matches!(call.outcome, Outcome::Ok | Outcome::Refused)).count();
    let duration = history.format_time(history.end_time());
    verdict.summary = format!("{answered} of {} calls were answered in {duration}", history.calls.len());
    verdict
}

fn client_kinds_of(workload: Workload) -> &'static [ClientKind] {
    use ClientKind::*;
    match workload {
        Workload::Register => &[Register],
        Workload::Durable => &[Durable],
        Workload::Once => &[Once],
        Workload::Revocation => &[Revocation],
        Workload::Availability => &[LibraryEncrypt, LibraryWrite, Command, Grpcio, Transit, Kmip],
        Workload::Truth => &[Probe],
        Workload::Irreversible => &[],
        Workload::SafeRotation => &[SafeRotation],
        Workload::CutOff => &[CutOff],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{Validity, fixtures::*};
    use crate::run_folder::{Fault, FaultClass};

    #[test]
    fn run_without_answers_or_without_a_chosen_fault_is_unknown() {
        let answered = single_node_history(probe_calls(1, 0..0), Default::default());
        assert_valid(&check_history(&answered, &[Workload::Truth], &[]));
        assert_eq!(check_history(&answered, &[Workload::Truth], &["kill".into()]).validity, Validity::Unknown);
        let silent = single_node_history(probe_calls(1, 1_000..120_000), Default::default());
        assert_eq!(check_history(&silent, &[Workload::Truth], &[]).validity, Validity::Unknown);
    }

    #[test]
    fn cluster_that_does_not_come_back_is_invalid() {
        let mut history = single_node_history(probe_calls(1, 0..0), Default::default());
        history.faults.push(Fault { recovered: None, ..fault_of_node_1(FaultClass::MinorityKilled, 1_000..9_000) });
        assert_violation(&check_history(&history, &[], &[]), "did not come back");
    }
}
