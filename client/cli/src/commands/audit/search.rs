//! `claviger audit search`: searches the logs of all nodes, and shows the records in the order of time.

use super::counts::{CallCounts, CountBy};
use super::key_lookup::{self, KeyLookup};
use super::logs::{LogQuery, MergedLogs, SearchGaps, WHOLE_PERIOD};
use super::operations::{access_operations, explain_batch_operations, operations_for_word, repeats_its_items};
use super::progress::ReadProgress;
use super::record_printer::RecordPrinter;
use super::scope::tenant_to_read;
use crate::clock;
use crate::commands::credential;
use crate::display::{format_nodes, format_timestamp, pluralize, to_unix_ms};
use crate::failure::Failure;
use crate::output::{CommandReport, warn, write_stdout_unless_closed};
use crate::rights::read::OwnRights;
use crate::settings::CliSettings;
use crate::tenant_typo::warn_if_tenant_is_empty;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use claviger_client::v1;
use claviger_core::policy::Operation;
use claviger_core::spiffe::{Grantee, SpiffeId};
use claviger_core::time::UnixMs;
use prost_types::Timestamp;
use std::collections::BTreeSet;
use std::time::Duration;

pub const EXAMPLES: &str = "\
Searches every node in --addr, and shows the records that match all options, sorted by time. The log stores hashes \
instead of names. The command shows the name if the cluster still knows the key or the role.

A call with a token is logged under the identity of the token's credential. Use --credential to find the calls of one \
credential, even a deleted one. That search is faster if you also pass --caller.

TIME is a date (2026-12-01), a date and time (2026-12-01T08:00:00Z), or an age (30m, 12h, 7d, 4w). OPERATION is the \
name of an API call, such as Encrypt or RotateKey. `decrypt` matches all calls that decrypt or give out a KMIP \
object, and `encrypt` matches all calls that encrypt.

With --tenant, the command searches only that tenant's records. Tenant administrators can also set CLAVIGER_TENANT.

Examples:
  claviger audit search --key invoices --operation decrypt --since 7d
  claviger audit search --rights --since 2026-01-01
  claviger audit search --refused
  claviger audit search --request-id order-17 --since 1h
  claviger audit search --operation decrypt --by caller
  claviger audit search --caller spiffe://example.org/claviger/service/app --output csv";

/// Maximum number of records to print at once. The request for the next page is sent between batches.
const BATCH_RECORDS_MAX: usize = 500;

/// Returns true for a `SetIssuerKeys` call that changed nothing. A program that refreshes issuer keys makes such a call every minute.
pub fn is_idle_refresh(record: &v1::AuditPage) -> bool {
    record.operation == Operation::SetIssuerKeys.as_str() && record.outcome == "ok" && record.destination.is_empty()
}

/// What is looked for.
#[derive(Args, Default)]
pub struct SearchArgs {
    /// Show records about this key and the rights to it. An alias stands for its key. For a KMIP object, pass
    /// tenants/TENANT/objects/ID. For the changes of an alias, pass tenants/TENANT/aliases/NAME.
    #[arg(long, value_name = "NAME")]
    pub key: Option<String>,
    /// Show records about the roles and rights of this identity or pattern, including broader patterns that match it.
    #[arg(long, value_name = "URI", conflicts_with = "key")]
    pub role: Option<String>,
    /// Show calls made by this identity.
    #[arg(long, value_name = "URI")]
    pub caller: Option<String>,
    /// Show calls made with this credential's tokens.
    #[arg(long, value_name = "ID")]
    pub credential: Option<String>,
    /// Show calls with exactly this request ID.
    #[arg(long, value_name = "ID", conflicts_with = "by", value_parser = NonEmptyStringValueParser::new())]
    pub request_id: Option<String>,
    /// Show calls of this operation. Can be repeated.
    #[arg(long = "operation", value_name = "OPERATION")]
    pub operations: Vec<String>,
    /// Show calls that change access: roles, grants, denials, credentials, issuers, issuers' keys and security keys.
    #[arg(long, conflicts_with = "operations")]
    pub rights: bool,
    /// Show refused calls.
    #[arg(long)]
    pub refused: bool,
    /// Show records from this time on.
    #[arg(long, value_name = "TIME", default_value = "7d")]
    pub since: String,
    /// Show records before this time [default: now].
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Count the calls per caller, key or address, instead of showing the records.
    #[arg(long, value_enum, value_name = "FIELD")]
    pub by: Option<CountBy>,
}

pub async fn run(args: &SearchArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let mut search = build_search(args, settings, clock::now())?;
    let id = args.credential.as_deref().map(credential::parse_id).transpose()?;
    let key_hash = id.as_ref().map(|id| id.key_hash().to_string());
    let of_credential = id.map(|id| format!(", credential {id}")).unwrap_or_default();
    let of_request = args.request_id.as_ref().map(|id| format!(", request ID {id:?}")).unwrap_or_default();
    let client = settings.new_client()?;
    let tenant = tenant_to_read(&client, settings).await?;

    if args.rights {
        let has_level_7 = OwnRights::fetch(&client).await?.has_grant_calls();
        search.operations.extend(access_operations(has_level_7).map(|call| call.as_str().to_owned()));
    }
    let mut key = KeyLookup::follow_alias(&client, args.key.as_deref(), &mut search).await?;

    let in_tenant = tenant.as_ref().map(|tenant| format!(", only the tenant {tenant}")).unwrap_or_default();
    let progress = ReadProgress::on_terminal();
    let query =
        LogQuery { search: search.clone(), tenant: tenant.clone(), merge_period: args.by.map(|_| WHOLE_PERIOD) };
    let mut logs = MergedLogs::open(&client, query, progress.clone()).await?;
    let mut is_wanted = |record: &v1::AuditPage| {
        key.note_record(record);
        key_hash.as_ref().is_none_or(|hash| *hash == record.key_hash)
            && args.request_id.as_ref().is_none_or(|id| *id == record.request_id)
            && !(args.rights && is_idle_refresh(record))
            && !repeats_its_items(record, &args.operations)
    };
    let (found, unit) = match args.by {
        Some(by) => {
            let mut counts = CallCounts::new(by);
            while let Some(record) = logs.next_record().await {
                if is_wanted(&record) {
                    counts.add_record(&record);
                }
            }
            progress.clear();
            write_stdout_unless_closed(counts.format(settings.output).as_bytes())?;
            (counts.total_calls(), if counts.total_calls() == 1 { "call in" } else { "calls in" })
        }
        None => match print_records(&mut logs, RecordPrinter::new(settings.output, progress), is_wanted).await? {
            Some(found) => (found, "of"),
            None => return Ok(CommandReport::silent()),
        },
    };

    let gaps = logs.find_gaps().await;
    warn(&format!(
        "found {found} {unit} {}; searched {}{of_credential}{of_request}{in_tenant}{}",
        pluralize(logs.scanned_count(), "record"),
        describe_search(&search, &logs.nodes, &gaps),
        describe_young_logs(&gaps)
    ));

    let mut notes = key.explain(&client, &search, tenant.as_ref(), Duration::MAX).await;
    notes.extend(explain_batch_operations(&search));
    notes.extend(gaps.notes(to_unix_ms(search.since.as_ref())));
    for sentence in &notes {
        warn(sentence);
    }

    if found == 0 && to_unix_ms(search.since.as_ref()) > clock::now() {
        warn(&format!("--since is in the future: times are in UTC, and it is {} now", clock::now()));
    }
    if found == 0
        && let Some(tenant) = tenant
    {
        warn_if_tenant_is_empty(&client, &format!("tenants/{tenant}")).await;
    }
    gaps.check_complete().map(|()| CommandReport::silent())
}

/// Prints the wanted records, and returns their number. If the output is closed, for example by `| head`, stops reading the logs and
/// returns None.
async fn print_records(
    logs: &mut MergedLogs,
    mut printer: RecordPrinter,
    mut is_wanted: impl FnMut(&v1::AuditPage) -> bool,
) -> Result<Option<u64>, Failure> {
    let mut found = 0;
    let mut batch = Vec::with_capacity(BATCH_RECORDS_MAX);
    while let Some(record) = logs.next_record().await {
        if is_wanted(&record) {
            batch.push(record);
            found += 1;
        }

        let is_due = batch.len() >= BATCH_RECORDS_MAX || (logs.must_ask_a_node() && !batch.is_empty());
        if is_due
            && !printer.start_printing(std::mem::replace(&mut batch, Vec::with_capacity(BATCH_RECORDS_MAX))).await?
        {
            return Ok(None);
        }
    }

    printer.finish(batch).await?;
    Ok(Some(found))
}

/// Builds the search from the command's options. Ignores `--rights`, because the operations that this option selects depend on the
/// cluster.
pub fn build_search(args: &SearchArgs, settings: &CliSettings, now: UnixMs) -> Result<v1::AuditSearch, Failure> {
    let role = args.role.as_deref().map(str::parse::<Grantee>).transpose();
    let role = role.map_err(|bad| Failure::new(format!("--role: {bad}")))?;
    let caller = args.caller.as_deref().map(str::parse::<SpiffeId>).transpose();
    let caller = caller.map_err(|bad| Failure::new(format!("--caller: {bad}")))?;

    let mut operations = Vec::new();
    for word in &args.operations {
        operations.extend(operations_for_word(word)?);
    }

    let since = parse_time(&args.since, "--since", now)?;
    let until = args.until.as_ref().map(|until| parse_time(until, "--until", now)).transpose()?;
    if until.as_ref().is_some_and(|until| (until.seconds, until.nanos) <= (since.seconds, since.nanos)) {
        return Err(Failure::new("--until must be later than --since")
            .with_next_step("without --since, the search covers 7 days"));
    }

    Ok(v1::AuditSearch {
        since: Some(since),
        until,
        key: args.key.as_deref().map(|key| key_lookup::to_full_name(key, settings)).transpose()?.unwrap_or_default(),
        role: role.map(|role| role.to_string()).unwrap_or_default(),
        caller: caller.map(|caller| caller.to_string()).unwrap_or_default(),
        operations: operations.iter().map(|call| call.as_str().into()).collect(),
        refused: args.refused,
        page_token: Default::default(),
    })
}

/// Parses a date, or an age such as `7d`.
pub fn parse_time(text: &str, option: &str, now: UnixMs) -> Result<Timestamp, Failure> {
    let ago = || {
        let (unit, seconds) = [('m', 60), ('h', 3_600), ('d', 86_400), ('w', 604_800)]
            .into_iter()
            .find(|(unit, _)| text.ends_with(*unit))?;
        let count: u64 = text.strip_suffix(unit)?.parse().ok()?;
        let then = (now.0 / 1_000).checked_sub(count.checked_mul(seconds)?)?;
        Some(Timestamp { seconds: i64::try_from(then).ok()?, nanos: 0 })
    };
    let date = || text.parse::<Timestamp>().ok().filter(|date| date.seconds >= 0);
    ago().or_else(date).ok_or_else(|| {
        Failure::new(format!("{option}: {text:?} is not a time"))
            .with_next_step("give a date (2026-12-01), a date with a time (2026-12-01T08:00:00Z), or how long ago it was (30m, 12h, 7d, 4w)")
    })
}

/// Describes the search in words: nodes, time and filters.
fn describe_search(search: &v1::AuditSearch, nodes: &BTreeSet<u64>, gaps: &SearchGaps) -> String {
    // If all logs begin after the requested start time, report the start of the oldest log instead.
    let starts = nodes.iter().map(|node| gaps.late_starts.get(node).map_or(search.since, |start| start.time));
    let since = starts.map(|time| to_unix_ms(time.as_ref())).min().unwrap_or_default();
    let until = search.until.as_ref().map_or_else(|| "now".into(), |until| format_timestamp(Some(until)));

    let mut text = format_nodes(nodes.iter());
    if search.until.is_some_and(|until| to_unix_ms(Some(&until)) <= since) {
        text += &format!(" (no log reaches back to {until})");
    } else {
        text += &format!(" from {since} to {until}");
    }
    for (what, value) in [("key", &search.key), ("the roles of", &search.role), ("caller", &search.caller)] {
        if !value.is_empty() {
            text += &format!(", {what} {value}");
        }
    }
    if !search.operations.is_empty() {
        text += &format!(", {}", search.operations.join(" or "));
    }
    // When a search asks for `SetRole`, the nodes also return `AddGrants` and `RemoveGrants` records.
    let names = |call: Operation| search.operations.iter().any(|name| name == call.as_str());
    if names(Operation::SetRole) && !names(Operation::AddGrants) {
        text += " or AddGrants or RemoveGrants";
    }
    if search.refused { text + ", refused" } else { text }
}

/// Lists the start times of the logs that have lost no records, but were started after the beginning of the searched period.
fn describe_young_logs(gaps: &SearchGaps) -> String {
    let whole = gaps.late_starts.iter().filter(|(_, start)| start.number == 1);
    let starts: Vec<String> =
        whole.map(|(node, start)| format!("node {node} at {}", format_timestamp(start.time.as_ref()))).collect();

    if starts.is_empty() { String::new() } else { format!("; first records: {}", starts.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_time_accepts_dates_and_relative_times() {
        let now = UnixMs(1_000_000_000_000);
        let parse = |text: &str| parse_time(text, "--since", now).map(|stamp| format_timestamp(Some(&stamp))).ok();
        assert_eq!(parse("7d").as_deref(), Some("2001-09-02T01:46:40.000Z"));
        assert_eq!(parse("90m").as_deref(), Some("2001-09-09T00:16:40.000Z"));
        assert_eq!(parse("2001-09-01").as_deref(), Some("2001-09-01T00:00:00.000Z"));
        assert_eq!(parse("2001-09-01T08:30:00+02:00").as_deref(), Some("2001-09-01T06:30:00.000Z"));
        for bad in
            ["", "d", "7", "-7d", "7 days", "99999999999999999d", "2001-13-01", "1960-01-01", "yesterday", "\u{e9}d"]
        {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }
}
