//! Searches the audit logs of all nodes.

use super::layout::{Query, link, section_or_error, table_or_empty_note, text_cells, text_input};
use crate::audit::logs::MergedLogs;
use crate::audit::record_format::call_details;
use crate::audit::scope::tenant_to_read;
use crate::audit::search::{SearchArgs, build_search};
use crate::clock;
use crate::display::{audit_record_subjects, format_timestamp, pluralize, shell_quote};
use crate::failure::Failure;
use crate::html::shell_command;
use crate::settings::CliSettings;
use claviger_client::{Client, v1};
use maud::{Markup, html};

/// A page ends after this many records, with the last one of that millisecond.
const PAGE_ROWS: usize = 200;
const DEFAULT_SINCE: &str = "24h";

/// The names in the form are those of the command's options.
const FIELDS: [(&str, &str); 5] = [
    ("key", "Key"),
    ("caller", "Caller (spiffe://…)"),
    ("operation", "Call (decrypt, RotateKey, …)"),
    ("since", "From (2026-12-01, 7d, 12h, …)"),
    ("until", "Until"),
];

pub async fn render_page(client: &Client, settings: &CliSettings, query: &Query) -> Markup {
    let value = |name| query.non_empty_value(name).unwrap_or(if name == "since" { DEFAULT_SINCE } else { "" });
    html! {
        form action="audit" role="search" {
            @for (name, label) in FIELDS { (text_input(name, label, value(name))) }
            label.check { input type="checkbox" name="refused" checked[query.non_empty_value("refused").is_some()]; " Only refused calls" }
            button type="submit" { "Search" }
        }
        @if query.is_empty() {
            p { "Every field is optional. Times are in UTC." }
        } @else {
            (section_or_error(Some("Records"), records_section(client, settings, query).await))
        }
    }
}

async fn records_section(client: &Client, settings: &CliSettings, query: &Query) -> Result<Markup, Failure> {
    let owned = |name| query.non_empty_value(name).map(str::to_owned);
    let args = SearchArgs {
        key: owned("key"),
        caller: owned("caller"),
        operations: owned("operation").into_iter().collect(),
        refused: query.non_empty_value("refused").is_some(),
        since: owned("since").unwrap_or_else(|| DEFAULT_SINCE.into()),
        until: owned("until"),
        ..SearchArgs::default()
    };
    let (search, tenant) = (build_search(&args, settings, clock::now())?, tenant_to_read(client, settings).await?);
    let mut logs = MergedLogs::search_in_tenant(client, search, tenant.clone()).await?;
    let mut found = Vec::<v1::AuditPage>::new();
    let next = loop {
        match logs.next_record().await {
            Some(record) if found.len() < PAGE_ROWS || found.last().is_some_and(|last| last.time == record.time) => {
                found.push(record)
            }
            next => break next.map(|record| format_timestamp(record.time.as_ref())),
        }
    };
    let gaps = logs.find_gaps().await;
    let filters = ["key", "caller", "operation", "until"]
        .into_iter()
        .filter_map(|name| Some((name, query.non_empty_value(name)?)));
    let options: String = filters
        .clone()
        .chain([("since", &*args.since)])
        .chain(tenant.as_ref().map(|tenant| ("tenant", tenant.as_str())))
        .map(|(name, value)| format!(" --{name} {}", shell_quote(value)))
        .collect();
    let row = |record: &v1::AuditPage| {
        let ([subject, detail], when) = (audit_record_subjects(record), format_timestamp(record.time.as_ref()));
        let (about, place) =
            (format!("{subject}\n{detail}").trim().to_owned(), format!("{} / {}", record.node, record.number));
        text_cells([
            when,
            record.operation.clone(),
            record.outcome.clone(),
            record.caller.clone(),
            about,
            call_details(record).join("\n"),
            record.count.to_string(),
            place,
        ])
    };
    let head = ["time", "call", "outcome", "caller", "about", "details", "calls", "node / record"];
    Ok(html! {
        @if let Err(failure) = gaps.check_complete() { p.alert { "Note that " (failure.message) } }
        @if let Some(tenant) = &tenant { p { "Only records of the tenant " (tenant.as_str()) "." } }
        @if let Some(sentence) = gaps.retired { p { "Note that " (sentence) "." } }
        (table_or_empty_note(&format!("{}, oldest first", pluralize(found.len(), "record")), &head, found.iter().map(row), "No record matches."))
        @if let Some(next) = &next {
            @let later: Vec<_> = filters.chain([("since", &**next)]).chain(args.refused.then_some(("refused", "on"))).collect();
            p { (link("audit", &later, "Later records")) }
        }
        p {
            "All of them as a spreadsheet, with their certificates: "
            (shell_command(&format!("claviger audit search{options}{} --output csv", if args.refused { " --refused" } else { "" })))
        }
    })
}
