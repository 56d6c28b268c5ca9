//! The report as HTML: one file without scripts or anything to load.

use super::line::{Line, STANDARDS, Status};
use super::{Evidence, SCOPE};
use crate::display::{counted, to_the_second};
use crate::html;
use maud::{Markup, html};

/// Rows of one line's details on a page, at most. JSON has all.
const ROWS_MAX: usize = 200;

pub fn document(evidence: &Evidence) -> String {
    let title = format!("Evidence for audits: cluster {}", evidence.cluster);
    let page = html! { main { h1 { (title) } (body(evidence)) } };
    html::document(&title, "default-src 'none'; style-src 'unsafe-inline'", &page)
}

/// Everything below the title.
pub fn body(evidence: &Evidence) -> Markup {
    let count =
        |status: Status| format!("{} {}", evidence.lines().filter(|line| line.status == status).count(), status.word());
    let head: Vec<&str> = ["evidence", "result"].into_iter().chain(STANDARDS.map(|(_, name)| name)).collect();
    let row = |line: &Line| {
        let controls = line.controls.map(|numbers| html! { (numbers.replace(' ', ", ")) });
        [html! { a href={ "#" (line.id) } { (line.title) } }, status(line)].into_iter().chain(controls).collect()
    };
    html! {
        p { (SCOPE) }
        @if !evidence.incomplete.is_empty() { p.alert { "This report is incomplete: " (evidence.incomplete.join("; ")) } }
        (html::facts(&[
            ("Period", evidence.period()),
            ("Made by", evidence.made_by.clone()),
            ("Cluster", evidence.cluster.clone()),
            ("Lineage", evidence.lineage.clone()),
            ("Result", [Status::Shown, Status::Missing, Status::NotFromHere].map(count).join(", ")),
        ]))
        h2 { "Summary" }
        (html::table("Evidence, and the controls that it bears on", &head, &evidence.lines().map(row).collect::<Vec<_>>()))
        @for (area, lines) in &evidence.areas {
            h2 { (area) }
            @for line in lines { (section(line)) }
        }
    }
}

fn status(line: &Line) -> Markup {
    html! { @if line.status == Status::Missing { span.alert { (line.status.word()) } } @else { (line.status.word()) } }
}

fn section(line: &Line) -> Markup {
    let (shown, more) = line.rows.split_at(line.rows.len().min(ROWS_MAX));
    html! {
        h3 id=(line.id) { (line.title) ": " (status(line)) }
        p { (line.finding) }
        @if !line.commands.is_empty() {
            dl {
                @if let Some(since) = line.since { dt { "Since" } dd { (to_the_second(since)) } }
                dt { "To see it again" }
                dd { @for command in &line.commands { (html::command(command)) } }
            }
        }
        @if !shown.is_empty() { (html::table(&format!("Details: {}", line.title), line.head, shown)) }
        @if !more.is_empty() { p { "This leaves out " (counted(more.len(), "further row")) ". " code { "claviger report --output json" } " has all." } }
    }
}
