//! Shows the findings of `claviger doctor` as cards on the console's first page.

use super::layout::{link, render_backticks_as_code};
use crate::commands::checks::{CheckFinding, CheckKind, CheckResult, FindingSubject, Severity, run_checks};
use crate::commands::status::GatheredStatus;
use crate::html::{Tone, badge, shell_command};
use crate::settings::CliSettings;
use clap::ValueEnum;
use claviger_client::Client;
use maud::{Markup, html};
use std::time::Duration;

/// Longest time that one check reads keys or audit records.
const CHECK_TIME_MAX: Duration = Duration::from_secs(3);
const FINDINGS_SHOWN_MAX: usize = 5;

/// Returns true for every finding that is more severe than a note, and for a note that has a deadline. Examples of such notes are a
/// scheduled destruction, and a request that waits for custodians.
fn needs_attention(finding: &CheckFinding) -> bool {
    finding.severity != Severity::Note || finding.due.is_some()
}

pub async fn render_checks(client: &Client, settings: &CliSettings, status: &GatheredStatus) -> Markup {
    let mut all = run_checks(CheckKind::value_variants(), client, settings, status, CHECK_TIME_MAX).await;
    all.sort_by_key(|(_, result)| {
        (result.findings.is_empty(), result.findings.first().map(|worst| (worst.severity, !needs_attention(worst))))
    });

    let title = match all.iter().flat_map(|(_, result)| &result.findings).filter(|one| needs_attention(one)).count() {
        0 if all.iter().any(|(_, result)| result.unchecked.is_some()) => {
            "Nothing found, but not all was checked".into()
        }
        0 => "Nothing needs attention".to_owned(),
        1 => "1 thing needs attention".to_owned(),
        count => format!("{count} things need attention"),
    };

    html! { h2 { (title) } div.cards { @for (kind, result) in &all { (render_card(*kind, result)) } } }
}

fn render_card(kind: CheckKind, result: &CheckResult) -> Markup {
    let (tone, word) = match result.findings.first().map(|worst| (worst.severity, needs_attention(worst))) {
        Some((Severity::Critical, _)) => (Tone::Bad, "critical"),
        Some((Severity::Warning, _)) => (Tone::Warning, "warning"),
        Some((Severity::Note, true)) => (Tone::Warning, "pending"),
        Some((Severity::Note, false)) => (Tone::Neutral, "note"),
        None if result.unchecked.is_none() => (Tone::Good, "ok"),
        None if result.all_clear.is_empty() => (Tone::Neutral, "not checked"),
        None => (Tone::Neutral, "partly checked"),
    };
    let more = result.findings.len().saturating_sub(FINDINGS_SHOWN_MAX);

    html! {
        div class={ "card " (tone.class()) @if !result.findings.is_empty() { " wide" } } {
            h3 { (kind.title()) " " (badge(tone, word)) }
            @if !result.findings.is_empty() {
                ul {
                    @for finding in result.findings.iter().take(FINDINGS_SHOWN_MAX) { li { (render_finding(finding)) } }
                    @if more > 0 { li { "and " (more) " more: " (shell_command("claviger doctor --output json")) } }
                }
            } @else if !result.all_clear.is_empty() { p { (result.all_clear) } }
            @if let Some(why) = &result.unchecked { p.note { (why) } }
        }
    }
}

fn render_finding(finding: &CheckFinding) -> Markup {
    html! {
        span {
            (render_backticks_as_code(&finding.message)) " "
            @match &finding.subject {
                Some(FindingSubject::Key(name)) => (link("key", &[("name", name)], "Show the key")),
                Some(FindingSubject::Caller(uri)) => (link("audit", &[("caller", uri)], "Show its calls")),
                Some(FindingSubject::ApprovalRequest(number)) => a href={ "./access#call-" (number) } { "Show the request" },
                Some(FindingSubject::Credentials) => a href="./access#credentials" { "Show credentials" },
                None => {}
            }
        }
        " " (shell_command(&finding.fix))
    }
}
