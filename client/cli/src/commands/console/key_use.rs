//! Shows how one key was used, over time and by caller.

use super::chart::{CallChart, CallCount};
use super::layout::{link, table_or_empty_note, text_cells};
use crate::clock;
use crate::commands::audit::logs::LogQuery;
use crate::commands::audit::scan::scan;
use crate::display::{format_timestamp_seconds, to_timestamp};
use crate::failure::Failure;
use crate::rights::read::OwnRights;
use claviger_client::{Client, v1};
use claviger_core::policy::Operation;
use claviger_core::time::{DAY_MS, UnixMs};
use indicatif::HumanCount;
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PERIOD_MS: u64 = 7 * DAY_MS;
const READ_TIME_MAX: Duration = Duration::from_secs(4);
const CALLERS_SHOWN_MAX: usize = 100;

#[derive(Default)]
struct CallerUse {
    count: CallCount,
    operations: BTreeSet<String>,
    last_time: Option<prost_types::Timestamp>,
}

pub async fn key_use_section(client: &Client, name: &str) -> Result<Markup, Failure> {
    let rights = OwnRights::fetch(client).await?;
    let tenant = name.split('/').nth(1).unwrap_or_default();
    if !rights.may_read_cluster() && !rights.administered_tenants().contains(tenant) {
        return Ok(html! { p { "Only auditors and administrators may see this." } });
    }

    let tenant = tenant.parse().ok().filter(|_| !rights.may_read_cluster());
    let now = clock::now();
    let since = UnixMs(now.0.saturating_sub(PERIOD_MS));
    let search = v1::AuditSearch { since: Some(to_timestamp(since)), key: name.into(), ..Default::default() };
    // Filter the operations here, not in the search: nodes of earlier releases refuse unknown operation names.
    let uses = Operation::ALL.iter().filter(|call| call.rpc_path().contains(".Crypto/"));
    let uses = BTreeSet::from_iter(uses.map(|call| call.as_str()));

    let mut chart = CallChart::new(since, now);
    let mut callers = BTreeMap::<String, CallerUse>::new();
    let query = LogQuery { search, tenant, merge_period: Some(chart.step()) };
    let gaps = scan(client, query, READ_TIME_MAX, |record| {
        if uses.contains(&*record.operation) {
            chart.add_record(&record);
            let caller = callers.entry(record.caller.clone()).or_default();
            caller.count.add_record(&record);
            caller.last_time = record.time;
            caller.operations.insert(record.operation);
        }
    })
    .await?;

    let mut callers = Vec::from_iter(callers);
    callers.sort_by_key(|(_, used)| Reverse(used.count.calls));
    let rows = callers.iter().take(CALLERS_SHOWN_MAX).map(|(caller, used)| {
        let mut row = vec![link("audit", &[("key", name), ("caller", caller), ("since", "7d")], caller)];
        row.extend(text_cells([
            Vec::from_iter(used.operations.iter().cloned()).join(", "),
            HumanCount(used.count.calls).to_string(),
            HumanCount(used.count.refused).to_string(),
            format_timestamp_seconds(used.last_time.as_ref()),
        ]));
        row
    });

    let notes = gaps.as_ref().map(|gaps| gaps.notes(since)).unwrap_or_default();
    let none = match &gaps {
        Some(gaps) if gaps.missing.is_empty() && notes.is_empty() => "It was not used.",
        Some(_) => "The records that could be read show no use.",
        None => "",
    };

    Ok(html! {
        @match gaps.as_ref().map(|gaps| gaps.check_complete()) {
            Some(Ok(())) => {}
            Some(Err(failure)) => p.alert { "Note that " (failure.message) },
            None => p.alert {
                "This is incomplete: the logs are long, or a node is slow. "
                (link("audit", &[("key", name), ("since", "7d"), ("all", "on")], "Read all, which may take minutes"))
            },
        }
        @for sentence in &notes { p { "Note that " (sentence) "." } }
        (chart.render(gaps.is_some()))
        (table_or_empty_note("By caller, most calls first", &["caller", "kinds of calls", "calls", "refused", "last"], rows, none))
        @if callers.len() > CALLERS_SHOWN_MAX { p { "These are the first " (CALLERS_SHOWN_MAX) " of " (callers.len()) " callers." } }
    })
}
