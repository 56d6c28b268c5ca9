//! Shows how each key is imported, what it loses, and what to do next.

use super::differences::{MountSettings, list_differences};
use super::drift::{DriftKind, format_runs};
use super::mark::TenantMark;
use super::old_server::OldServer;
use super::outcome::{KeyOutcome, KeyState, format_range};
use crate::display::{algorithm_label, pluralize, quote_unless_plain, shell_quote};
use crate::failure::EXIT_FAILED;
use crate::output::{CommandReport, format_table};
use claviger_core::name::Segment;
use serde_json::{Value, json};

const COLUMNS: [&str; 6] = ["key", "type", "versions", "missing here", "becomes", "state"];

/// What one run has found and done.
pub struct ImportReport<'a> {
    pub server: &'a OldServer,
    pub tenant: &'a Segment,
    pub settings: MountSettings,
    pub mark: TenantMark,
    pub outcomes: Vec<KeyOutcome>,
    /// False if this run only shows the plan and copies nothing.
    pub has_copied: bool,
}

pub fn build_report(report: &ImportReport<'_>) -> CommandReport {
    let ImportReport { server, tenant, settings, mark, outcomes, .. } = report;
    let differences = list_differences(server, tenant, settings, outcomes);
    let has_drifted = outcomes.iter().any(|key| !key.drift.is_empty());
    let json = json!({
        "mount": server.mount(), "tenant": tenant.as_str(), "differences": differences,
        "keys": Vec::from_iter(outcomes.iter().map(key_json)),
        "drifted": has_drifted, "mark": mark.to_json(), "unread_settings": settings.unread,
    });

    let per_key = |texts_of: fn(&KeyOutcome) -> Vec<String>| {
        let lines_of = |key: &KeyOutcome| {
            Vec::from_iter(texts_of(key).iter().map(|text| format!("{}: {text}", quote_unless_plain(&key.name))))
        };
        Vec::from_iter(outcomes.iter().flat_map(lines_of))
    };
    let sections = [
        Some(format_table(&COLUMNS, &Vec::from_iter(outcomes.iter().map(key_row)))),
        format_section("What does not move:", &differences),
        format_section(
            "There may be more that does not move. The old server did not show these settings, so check that your token may read them:",
            &Vec::from_iter(settings.unread.iter().map(|path| quote_unless_plain(path))),
        ),
        format_section("Warnings:", &per_key(KeyOutcome::warnings)),
        format_section("Skipped:", &per_key(|key| Vec::from_iter(key.skip_reason().map(String::from)))),
        format_section("The servers have drifted apart:", &per_key(list_drift_messages)),
        format_section(
            "To copy these keys, make them exportable on the old server. You cannot undo that:",
            &list_exportable_commands(server, outcomes),
        ),
        describe_approvals(mark, outcomes),
        Some(mark.describe(tenant)),
        Some(summarize(report)),
    ];
    let text = Vec::from_iter(sections.into_iter().flatten()).join("\n\n");

    let has_failed = has_drifted || mark.is_waiting() || outcomes.iter().any(|key| key.state.is_incomplete());
    CommandReport { exit: if has_failed { EXIT_FAILED } else { 0 }, ..CommandReport::new(json, text) }
}

fn algorithm_name(key: &KeyOutcome) -> Option<String> {
    key.algorithm.map(|algorithm| algorithm_label(algorithm as i32))
}

fn key_row(key: &KeyOutcome) -> Vec<String> {
    let or_dash = |cell: Option<String>| cell.filter(|text| !text.is_empty()).unwrap_or("-".into());

    vec![
        quote_unless_plain(&key.name),
        or_dash(key.is_read().then(|| quote_unless_plain(&key.old.key_type))),
        or_dash(key.is_read().then(|| format_range(&key.old.usable_versions()))),
        or_dash(Some(format_runs(&key.missing_versions).join(","))),
        or_dash(algorithm_name(key)),
        key.state.label().into(),
    ]
}

fn key_json(key: &KeyOutcome) -> Value {
    json!({
        "name": key.name, "type": key.old.key_type, "algorithm": algorithm_name(key), "state": key.state.label(),
        "min_decryption_version": key.old.min_decryption_version, "latest_version": key.old.latest_version,
        "reason": key.skip_reason(), "needs_exportable": key.needs_exportable, "requests": key.requests(),
        "warnings": key.warnings(), "missing_versions": key.missing_versions,
        "drift": Vec::from_iter(key.drift.iter().map(|drift| drift.to_json())),
    })
}

/// Lists the key's drift messages. Omits a message that the report already shows as the reason for skipping the key.
fn list_drift_messages(key: &KeyOutcome) -> Vec<String> {
    let messages = key.drift.iter().map(|drift| drift.message.clone());
    messages.filter(|message| Some(message.as_str()) != key.skip_reason()).collect()
}

fn list_exportable_commands(server: &OldServer, outcomes: &[KeyOutcome]) -> Vec<String> {
    let command_for = |key: &KeyOutcome| {
        let path = shell_quote(&format!("{}/keys/{}/config", server.mount(), key.name));
        format!("{} write {path} exportable=true", server.program_name())
    };
    outcomes.iter().filter(|key| key.needs_exportable).map(command_for).collect()
}

fn describe_approvals(mark: &TenantMark, outcomes: &[KeyOutcome]) -> Option<String> {
    let waiting = Vec::from_iter(outcomes.iter().filter(|key| matches!(key.state, KeyState::Waiting(_))));
    if waiting.is_empty() && !mark.is_waiting() {
        return None;
    }

    let mut text =
        "Custodians must approve these requests, each with `claviger approval sign NUMBER --private-file FILE --yes`. \
                    Then run this command again."
            .to_owned();
    text.extend(mark.request().map(|request| format!("\n  {request}  (the tenant's mark)")));
    for key in &waiting {
        text.extend(key.requests().iter().map(|request| format!("\n  {request}  {}", key.name)));
    }
    if waiting.iter().any(|key| key.requests().is_empty()) {
        text += "\nMore requests will follow, because only 256 of your requests can wait at once. `claviger approval list` shows \
                  them. For many keys, take ImportKey and UpdateKey out of `claviger approval policy` during the import.";
    }
    Some(text)
}

fn summarize(report: &ImportReport<'_>) -> String {
    let tenant = report.tenant;
    let is_only_here = |key: &&KeyOutcome| key.is_absent && key.state == KeyState::Drifted;
    let keys = Vec::from_iter(report.outcomes.iter().filter(|key| !is_only_here(key)));
    let all = pluralize(keys.len(), "key");

    if report.has_copied {
        let present = keys.iter().filter(|key| !key.state.is_incomplete()).count();
        let is_shared = matches!(report.mark, TenantMark::Set | TenantMark::Shared);
        let advice = if is_shared { "" } else { " Do not rotate a key here while the old server serves it." };
        return format!("The tenant {tenant} has {present} of {all}.{advice}");
    }

    let is_to_copy =
        |key: &KeyOutcome| key.plan.is_some() && !key.missing_versions.is_empty() && !has_other_material(key);
    let planned = keys.iter().filter(|key| is_to_copy(key)).count();
    let mut text =
        format!("Nothing was changed. With --yes, the command copies {planned} of {all} into the tenant {tenant}.");
    if keys.iter().any(|key| key.plan.as_ref().is_some_and(|plan| plan.existing.is_some())) {
        text += " It then also compares the secrets; this plan has compared only dates and public keys.";
    }
    text
}

fn has_other_material(key: &KeyOutcome) -> bool {
    key.drift.iter().any(|drift| drift.kind == DriftKind::OtherMaterial)
}

fn format_section(title: &str, lines: &[String]) -> Option<String> {
    (!lines.is_empty()).then(|| format!("{title}\n  {}", lines.join("\n  ")))
}
