//! `claviger audit tail`: shows the newest records of one node's log, or follows the logs of all nodes.

use super::coverage::describe_cut_log;
use super::follow::{FollowEvent, LogCall, LogFollower};
use super::logs::describe_retired_nodes;
use super::record_format::{audit_record_json, audit_record_line};
use super::scope::{read_audit_failure, tenant_to_read};
use crate::display::{format_nodes, pluralize};
use crate::failure::Failure;
use crate::output::{CommandReport, Printer, warn};
use crate::settings::CliSettings;
use crate::tenant_typo::warn_if_tenant_is_empty;
use clap::Args;
use claviger_client::{Client, v1};
use std::collections::BTreeMap;
use std::path::PathBuf;

pub const EXAMPLES: &str = "\
Shows the last records of the node that answers. Each line has the time, node, record number, operation, outcome, \
caller and subject. With --follow, the command follows every node in --addr. If a node restarts, the command waits for \
it and continues where it stopped.

To feed a log collector, use --cursor and --out. The command appends every record of every node to a file at least \
once, even after a crash. The first run starts at the oldest record. Without --follow, the command exits when it has \
caught up. It ignores SIGHUP. In a container, mount the directories that contain the two files, not the files \
themselves.

With --tenant, the command shows only that tenant's records. Tenant administrators can also set CLAVIGER_TENANT.

Examples:
  claviger audit tail
  claviger audit tail --last 100 --follow --addr 10.0.0.1:7001
  claviger audit tail --output json     # one record per line
  claviger audit tail --follow --cursor audit.cursor --out audit.jsonl";

/// Which records.
#[derive(Args)]
pub struct TailArgs {
    /// How many of a node's last records to show, up to 1,000.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    last: u32,
    /// Keep showing new records until interrupted.
    #[arg(long, short)]
    follow: bool,
    /// Resume from the position in this file, and save the progress there.
    #[arg(long, value_name = "FILE", requires = "out", conflicts_with = "last")]
    cursor: Option<PathBuf>,
    /// Append the records to this file, as JSON lines.
    #[arg(long, value_name = "FILE", requires = "cursor")]
    out: Option<PathBuf>,
}

pub async fn run(args: &TailArgs, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    if let Some(cursor) = &args.cursor
        && let Some(out) = &args.out
    {
        return super::feed::run(settings, cursor, out, args.follow).await;
    }

    let client = settings.new_client()?;
    let call = match tenant_to_read(&client, settings).await? {
        None => LogCall::Tail { last: args.last },
        Some(tenant) => LogCall::Read(Box::new(v1::ReadAuditRequest {
            tenant: tenant.to_string(),
            follow: args.follow,
            last: Some(args.last),
            ..Default::default()
        })),
    };

    match call {
        call if args.follow => follow_all_nodes(&client, &call, out).await?,
        LogCall::Tail { last } => {
            let mut tail = client.tail_audit(last, false).await?;
            while let Some(record) = tail.next().await? {
                print_record(&record, out)?;
            }
        }
        LogCall::Read(request) => {
            let tenant = format!("tenants/{}", request.tenant);
            let mut feed = client.read_audit(*request).await.map_err(read_audit_failure)?;
            while let Some(batch) = feed.next().await? {
                batch.records.iter().try_for_each(|record| print_record(record, out))?;
                if batch.records.len() < args.last as usize {
                    explain_short_answer(&batch);
                }
                if batch.records.is_empty() {
                    warn_if_tenant_is_empty(&client, &tenant).await;
                }
            }
        }
    }
    Ok(CommandReport::silent())
}

/// Explains why there are fewer records than requested. Otherwise the user would assume that the tenant has no more records.
fn explain_short_answer(batch: &v1::ReadAuditResponse) {
    warn(&format!(
        "looked at the newest {} of node {}; `claviger audit search` can read older records from {}",
        pluralize(batch.scanned, "record"),
        batch.node,
        format_nodes(batch.members.iter())
    ));

    let cut = batch.log_start.and_then(|start| describe_cut_log(batch.node, &start));
    for sentence in cut.into_iter().chain(describe_retired_nodes(&batch.retired_members)) {
        warn(&sentence);
    }
}

async fn follow_all_nodes(client: &Client, call: &LogCall, out: &Printer) -> Result<(), Failure> {
    let mut follower = LogFollower::start(client, call, BTreeMap::new(), true);
    while let Some(events) = follower.next_events().await {
        for event in events {
            let batch = match event {
                FollowEvent::Batch { batch, .. } => batch,
                FollowEvent::CursorRefused { failure, .. } | FollowEvent::Failed(failure) => return Err(failure),
            };

            if let Some(v1::AuditGap { first, last }) = batch.gap {
                let missed = format!("records {first} to {last} of node {}", batch.node);
                warn(&format!("{missed} were not shown: `claviger audit search` finds those that the node still has"));
            }
            batch.records.iter().try_for_each(|record| print_record(record, out))?;
        }
    }
    Ok(())
}

fn print_record(record: &v1::AuditPage, out: &Printer) -> Result<(), Failure> {
    out.print(&CommandReport::new(audit_record_json(record), audit_record_line(record)))
}
