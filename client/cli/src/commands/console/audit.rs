//! Searches the audit logs of all nodes.

use super::audit_records::PageRecords;
use super::chart::CallChart;
use super::layout::{Query, link, section_or_error, state_badge, table_or_empty_note, text_input};
use crate::clock;
use crate::commands::audit::key_lookup::KeyLookup;
use crate::commands::audit::logs::LogQuery;
use crate::commands::audit::operations::{explain_batch_operations, repeats_its_items};
use crate::commands::audit::record_format::call_details;
use crate::commands::audit::scope::tenant_to_read;
use crate::commands::audit::search::{SearchArgs, build_search};
use crate::display::{audit_record_subjects, format_timestamp, pluralize, shell_quote, short_identity, to_unix_ms};
use crate::failure::Failure;
use crate::html::{readable, shell_command};
use crate::rights::read::OwnRights;
use crate::settings::CliSettings;
use claviger_client::{Client, v1};
use claviger_core::name::IdentityKind;
use claviger_core::policy::Operation;
use maud::{Markup, html};
use std::time::Duration;

/// The time limit for reading the logs for one page. The limit does not apply if the URL has the parameter `all`.
const READ_TIME_MAX: Duration = Duration::from_secs(8);
const DEFAULT_SINCE: &str = "24h";

/// The form fields have the same names as the command's options.
const FIELDS: [(&str, &str); 5] = [
    ("key", "Key"),
    ("caller", "Caller (service/app, or a URI)"),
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
            label.check { input type="checkbox" name="reads" checked[query.non_empty_value("reads").is_some()]; " Include my own reads" }
            button type="submit" { "Search" }
        }
        p.note { "Every field is optional. Times are in UTC." }
        (section_or_error(None, records_section(client, settings, query).await))
    }
}

/// Returns true for the read calls that the console itself makes, unless they were refused. None of these calls returns key material.
fn is_console_read(record: &v1::AuditPage) -> bool {
    use Operation::{
        GetCaller, GetClusterStatus, GetKey, GetRecovery, GetResharing, GetSealStatus, GetTenant, ReadAudit, TailAudit,
    };
    let reads = [
        GetCaller,
        GetClusterStatus,
        GetKey,
        GetRecovery,
        GetResharing,
        GetSealStatus,
        GetTenant,
        ReadAudit,
        TailAudit,
    ];

    // Also accept the outcome `deadline`: the console cancels a call when a check takes too long or the viewer leaves the page.
    matches!(record.outcome.as_str(), "ok" | "deadline")
        && (record.operation.starts_with("List") || reads.iter().any(|read| read.as_str() == record.operation))
}

/// Expands the short form of an identity, which the pages show, to a full SPIFFE ID. `own` is the viewer's SPIFFE ID.
fn expand_identity(typed: &str, own: &str) -> String {
    match typed.split_once('/') {
        Some((kind, _)) if kind.parse::<IdentityKind>().is_ok() => {
            format!("{}{typed}", own.trim_end_matches(short_identity(own)))
        }
        Some(_) if !typed.contains("://") => format!("spiffe://{typed}"),
        _ => typed.to_owned(),
    }
}

async fn records_section(client: &Client, settings: &CliSettings, query: &Query) -> Result<Markup, Failure> {
    let owned = |name| query.non_empty_value(name).map(str::to_owned);
    let caller = query.non_empty_value("caller").map(|typed| expand_identity(typed, client.identity()));
    let args = SearchArgs {
        key: owned("key"),
        caller: caller.clone(),
        operations: owned("operation").into_iter().collect(),
        refused: query.non_empty_value("refused").is_some(),
        since: owned("since").unwrap_or_else(|| DEFAULT_SINCE.into()),
        until: owned("until"),
        ..SearchArgs::default()
    };

    let mut search = build_search(&args, settings, clock::now())?;
    let tenant = tenant_to_read(client, settings).await?;
    // A tenant's administrator may read only the records of their own tenants.
    let own_tenant = OwnRights::fetch(client).await.ok().filter(OwnRights::reads_only_own_tenants).and_then(|rights| {
        let own = rights.administered_tenants();
        let of_key = search.key.split('/').nth(1).unwrap_or_default();
        own.get(of_key).or(own.first())?.parse().ok()
    });
    let tenant = tenant.or(own_tenant);

    let mut key = KeyLookup::follow_alias(client, args.key.as_deref(), &mut search).await?;
    let until = search.until.map_or(clock::now(), |until| to_unix_ms(Some(&until)));
    let mut chart = CallChart::new(to_unix_ms(search.since.as_ref()), until);
    let limit = if query.non_empty_value("all").is_some() { Duration::MAX } else { READ_TIME_MAX };

    let hides_own_reads = ["reads", "caller", "operation"].iter().all(|name| query.non_empty_value(name).is_none());
    let is_hidden = |record: &v1::AuditPage| {
        (hides_own_reads && record.caller == client.identity() && is_console_read(record))
            || repeats_its_items(record, &args.operations)
    };

    let log_query = LogQuery { search: search.clone(), tenant: tenant.clone(), merge_period: None };
    let PageRecords { found, has_earlier, hidden, gaps } =
        PageRecords::read(client, log_query, &mut chart, limit, is_hidden).await?;

    for record in &found {
        key.note_record(record);
    }
    let mut notes = key.explain(client, &search, tenant.as_ref(), limit).await;
    notes.extend(explain_batch_operations(&search));

    let filters = [
        ("key", query.non_empty_value("key")),
        ("caller", caller.as_deref()),
        ("operation", query.non_empty_value("operation")),
    ];
    let filters = filters.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let options: String = filters
        .clone()
        .chain([("since", &*args.since)])
        .chain(args.until.as_deref().map(|until| ("until", until)))
        .chain(tenant.as_ref().map(|tenant| ("tenant", tenant.as_str())))
        .map(|(name, value)| format!(" --{name} {}", shell_quote(value)))
        .collect();

    let row = |record: &v1::AuditPage| {
        let [subject, detail] = audit_record_subjects(record);
        let mut details = call_details(record);
        details.push(format!("node {}, record {}", record.node, record.number));
        vec![
            readable(&format_timestamp(record.time.as_ref())),
            html! { (record.operation) @if record.count > 1 { " ×" (record.count) } },
            state_badge(&record.outcome),
            readable(&record.caller),
            html! { div.wrapped { (readable(&subject)) " " (readable(&detail)) div.note { (details.join("; ")) } } },
        ]
    };

    let head = ["time", "call", "outcome", "caller", "about"];
    let since = format_timestamp(search.since.as_ref());
    let link_to_same_search = |more: &[(&str, Option<&str>)], text: &str| {
        let kept = [
            ("since", Some(&*since)),
            ("refused", query.non_empty_value("refused")),
            ("reads", query.non_empty_value("reads")),
        ];
        let mut pairs: Vec<(&str, &str)> = Vec::new();
        for pair in filters.clone() {
            pairs.push(pair);
        }
        pairs.extend(kept.iter().chain(more).filter_map(|(name, value)| Some((*name, (*value)?))));
        link("audit", &pairs, text)
    };

    Ok(html! {
        @if let Some(gaps) = &gaps {
            @if let Err(failure) = gaps.check_complete() { p.alert { "Note that " (failure.message) } }
            @for sentence in gaps.notes(to_unix_ms(search.since.as_ref())) { p { "Note that " (sentence) "." } }
        } @else {
            p.alert {
                "This is incomplete: the logs are long, or a node is slow. The chart shows only the beginning of the period, and the table may lack records. "
                (link_to_same_search(&[("until", args.until.as_deref()), ("all", Some("on"))], "Read all, which may take minutes"))
            }
        }
        @for sentence in &notes { p { "Note that " (sentence) "." } }
        @if let Some(tenant) = &tenant { p { "Only records of the tenant " (tenant.as_str()) "." } }
        @if hides_own_reads && hidden > 0 { p.note { "This leaves out " (pluralize(hidden, "read")) " of your own, such as the console's calls." } }
        (chart.render(gaps.is_some()))
        (table_or_empty_note(&format!("{}, newest first", pluralize(found.len(), "record")), &head, found.iter().rev().map(row), if gaps.is_some() { "No record matches." } else { "" }))
        @if has_earlier {
            @let oldest = format_timestamp(found[0].time.as_ref());
            p { (link_to_same_search(&[("until", Some(&oldest)), ("all", query.non_empty_value("all"))], "Earlier records")) }
        }
        p {
            "All of them as a spreadsheet, with their certificates: "
            (shell_command(&format!("claviger audit search{options}{} --output csv", if args.refused { " --refused" } else { "" })))
        }
    })
}
