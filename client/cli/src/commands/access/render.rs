//! Shows a plan and the outcome of each step.

use super::apply::Outcome;
use super::plan::AccessPlan;
use super::step::{Change, Step};
use crate::display::pluralize;
use crate::failure::EXIT_FAILED;
use crate::output::CommandReport;
use serde_json::{Value, json};

/// The text output shows up to this many unlisted items per kind and tenant. The JSON output shows all.
const UNLISTED_SHOWN_MAX: usize = 20;

pub fn plan_report(plan: &AccessPlan) -> CommandReport {
    let mut lines = Vec::new();
    for steps in plan.steps.chunk_by(|a, b| a.tenant == b.tenant) {
        lines.push(format!("tenant {}", steps[0].tenant));
        lines.extend(steps.iter().map(describe_step));
    }

    for group in plan.unlisted.chunk_by(|a, b| a.kind == b.kind && a.tenant == b.tenant) {
        let first = &group[0];
        let mut names = Vec::from_iter(group.iter().take(UNLISTED_SHOWN_MAX).map(|one| one.name.as_str())).join(", ");
        if group.len() > UNLISTED_SHOWN_MAX {
            names += &format!(", and {} more", group.len() - UNLISTED_SHOWN_MAX);
        }

        let owner = if first.tenant.is_empty() { String::new() } else { format!(" of {}", first.tenant) };
        let advice = if first.kind == "subject" { "; `claviger credential delete ID` ends one" } else { "" };
        lines.push(format!(
            "not listed, and left alone: {}{owner} ({names}){advice}",
            pluralize(group.len(), first.kind)
        ));
    }

    lines.push(match plan.steps.len() {
        0 if plan.has_unread_subjects => {
            "The cluster matches the files, except perhaps for the JWT subjects.".to_owned()
        }
        0 => "The cluster matches the files.".to_owned(),
        count => format!("{} between the cluster and the files.", pluralize(count, "difference")),
    });
    CommandReport::new(plan_json(plan, plan.steps.iter().map(step_json).collect()), lines.join("\n"))
}

fn describe_step(step: &Step) -> String {
    match step.change {
        Change::Conflict | Change::MovedSubject(_) => format!("  ! {}: {}", step.location, step.description),
        Change::CreateKey(..) | Change::AddSubject(_) | Change::Grant(_) => format!("  + {}", step.description),
        Change::Revoke(_) => format!("  - {}", step.description),
        _ => format!("  ~ {}", step.description),
    }
}

fn step_json(step: &Step) -> Value {
    json!({ "tenant": step.tenant, "action": step.change.action(), "description": step.description, "location": step.location })
}

fn plan_json(plan: &AccessPlan, changes: Vec<Value>) -> Value {
    let unlisted = plan.unlisted.iter().map(
        |one| json!({ "kind": one.kind, "tenant": (!one.tenant.is_empty()).then_some(&one.tenant), "name": one.name }),
    );
    json!({ "changes": changes, "unlisted": Vec::from_iter(unlisted), "warnings": plan.warnings })
}

pub fn outcome_report(plan: &AccessPlan, outcomes: &[Outcome]) -> CommandReport {
    let mut changes = Vec::new();
    let mut problems = Vec::new();
    let mut requests = Vec::new();
    let mut exit = 0;

    for (step, outcome) in plan.steps.iter().zip(outcomes) {
        let mut json = step_json(step);
        json["state"] = state_label(outcome).into();
        match outcome {
            Outcome::Waiting(number) => {
                json["request"] = json!(number);
                requests.push((number.as_str(), step));
            }
            Outcome::Failed(failure) => {
                json["error"] = failure.to_json();
                exit = exit.max(failure.exit);
            }
            _ => {}
        }
        changes.push(json);
        problems.extend(explain(outcome).map(|why| format!("  {}: {}\n    {why}", step.location, step.description)));
    }

    let done = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Done)).count();
    let mut text = format!("\n{done} of {} done.", pluralize(outcomes.len(), "change"));
    if !problems.is_empty() {
        text += &format!("\n\nNot done:\n{}", problems.join("\n"));
    }
    if outcomes.iter().any(|outcome| matches!(outcome, Outcome::NotTried)) {
        text += "\nThe later changes were not tried. Run this command again when the cluster answers.";
    }
    if !requests.is_empty() {
        text += &describe_requests(&requests);
    }

    let exit = if done == outcomes.len() { 0 } else { exit.max(EXIT_FAILED) };
    CommandReport { exit, ..CommandReport::new(plan_json(plan, changes), text) }
}

fn state_label(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Done => "done",
        Outcome::Waiting(_) => "waiting",
        Outcome::HeldBack => "held_back",
        Outcome::NeedsClusterAdministrator => "needs_cluster_administrator",
        Outcome::Conflict => "conflict",
        Outcome::Failed(_) => "failed",
        Outcome::NotTried => "not_tried",
    }
}

fn explain(outcome: &Outcome) -> Option<String> {
    Some(match outcome {
        Outcome::Done | Outcome::Waiting(_) | Outcome::NotTried => return None,
        Outcome::HeldBack => "held back, because an earlier change that it needs is not done".into(),
        Outcome::NeedsClusterAdministrator => "a cluster administrator must apply this".into(),
        Outcome::Conflict => "`apply` cannot resolve this".into(),
        Outcome::Failed(failure) => match &failure.next {
            Some(next) => format!("{}; {next}", failure.message),
            None => failure.message.clone(),
        },
    })
}

fn describe_requests(requests: &[(&str, &Step)]) -> String {
    let mut text = format!("\n\nCustodians must approve {}:", pluralize(requests.len(), "request"));
    for (number, step) in requests {
        text += &format!("\n  {number}  {}: {}", step.tenant, step.description);
    }

    let numbers = Vec::from_iter(requests.iter().map(|(number, _)| *number)).join(" ");
    text + &format!(
        "\n\nEach custodian reviews them with this command, and adds --yes to approve all at once. Then run `apply` again.\n  \
         claviger approval sign --private-file FILE {numbers}"
    )
}
