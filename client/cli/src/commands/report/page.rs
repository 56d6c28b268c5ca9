//! Renders the report as a single HTML file without scripts or external resources.

use super::evidence_line::{EvidenceLine, EvidenceStatus, STANDARDS};
use super::{EvidenceReport, SCOPE};
use crate::display::{format_time_to_the_second, pluralize};
use crate::html::{self, Tone};
use maud::{Markup, html};

/// Maximum number of detail rows per evidence line in HTML. The JSON output has all rows.
const ROWS_MAX: usize = 200;

pub fn render_document(evidence: &EvidenceReport) -> String {
    let title = format!("Evidence for audits: cluster {}", evidence.cluster);
    let page = html! { main { h1 { (title) } (render_body(evidence, |text| html! { (text) })) } };
    html::document(&title, "default-src 'none'; style-src 'unsafe-inline'", &page)
}

/// Renders everything below the title. The function `show` renders the text of findings and details. It is a parameter because the
/// console shortens values, but a printed report must show the exact values.
pub fn render_body(evidence: &EvidenceReport, show: fn(&str) -> Markup) -> Markup {
    let count = |status: EvidenceStatus| {
        format!("{} {}", evidence.evidence_lines().filter(|line| line.status == status).count(), status.label())
    };

    let head: Vec<&str> = ["evidence", "result"].into_iter().chain(STANDARDS.map(|(_, name)| name)).collect();
    let row = |line: &EvidenceLine| {
        let controls = line.controls.to_array().map(|numbers| html! { (numbers.replace(' ', ", ")) });
        [html! { a href={ "#" (line.id) } { (line.title) } }, render_status(line)].into_iter().chain(controls).collect()
    };

    html! {
        p { (SCOPE) }
        @if !evidence.incomplete.is_empty() { p.alert { "This report is incomplete: " (evidence.incomplete.join("; ")) } }
        (html::definition_list(&[
            ("Period", evidence.period_text()),
            ("Made by", evidence.made_by.clone()),
            ("Cluster", evidence.cluster.clone()),
            ("Lineage", evidence.lineage.clone()),
            ("Result", [EvidenceStatus::Shown, EvidenceStatus::Missing, EvidenceStatus::NotFromHere].map(count).join(", ")),
        ]))
        h2 { "Summary" }
        (html::table("Evidence, and the controls that it bears on", &head, &evidence.evidence_lines().map(row).collect::<Vec<_>>()))
        @for (area, lines) in &evidence.areas {
            h2 { (area) }
            @for line in lines { (render_evidence_line(line, show)) }
        }
    }
}

fn render_status(line: &EvidenceLine) -> Markup {
    let tone = match line.status {
        EvidenceStatus::Shown => Tone::Good,
        EvidenceStatus::Missing => Tone::Bad,
        EvidenceStatus::NotFromHere => Tone::Neutral,
    };
    html::badge(tone, line.status.label())
}

fn render_evidence_line(line: &EvidenceLine, show: fn(&str) -> Markup) -> Markup {
    let (shown, more) = line.rows.split_at(line.rows.len().min(ROWS_MAX));
    let shown: Vec<Vec<Markup>> = shown.iter().map(|row| row.iter().map(|cell| show(cell)).collect()).collect();

    html! {
        h3 id=(line.id) { (line.title) ": " (render_status(line)) }
        p { (show(&line.finding)) }
        @if !line.commands.is_empty() {
            dl {
                @if let Some(since) = line.since { dt { "Since" } dd { (show(&format_time_to_the_second(since))) } }
                dt { "To see it again" }
                dd { @for command in &line.commands { (html::shell_command(command)) } }
            }
        }
        @if !shown.is_empty() { (html::table(&format!("Details: {}", line.title), line.columns, &shown)) }
        @if !more.is_empty() { p { "This leaves out " (pluralize(more.len(), "further row")) ". " code { "claviger report --output json" } " has all." } }
    }
}
