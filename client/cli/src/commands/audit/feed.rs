//! `claviger audit tail --cursor FILE --out FILE`: copies the records of all nodes to a file, each at least once. It
//! appends and syncs the records first, and saves their cursors afterwards.

mod cursor_file;
mod output_file;

use super::coverage::describe_cut_log;
use super::follow::{FollowEvent, LogCall, LogFollower};
use super::record_format::audit_record_json;
use super::scope::tenant_to_read;
use crate::clock;
use crate::display::format_nodes;
use crate::failure::Failure;
use crate::files::file_error;
use crate::output::{CommandReport, warn};
use crate::settings::CliSettings;
use crate::tenant_typo::warn_if_tenant_is_empty;
use claviger_client::v1;
use cursor_file::CursorFile;
use serde_json::json;
use std::path::Path;

pub async fn run(
    settings: &CliSettings,
    cursor_path: &Path,
    out: &Path,
    follow: bool,
) -> Result<CommandReport, Failure> {
    // Log rotation scripts send SIGHUP, which by default kills the process. Ignore it: the feed has no file to reopen.
    claviger_host::signals::ignore_hangup().map_err(|e| Failure::new(format!("cannot handle SIGHUP: {e}")))?;
    let client = &settings.new_client()?;

    if [cursor_path, out].contains(&Path::new("-")) {
        return Err(Failure::new("--cursor and --out must be files, not -").with_next_step(
            "without these options, `claviger audit tail --follow --output json` writes to the standard output",
        ));
    }
    if cursor_file::is_cursor_file(out) {
        return Err(file_error(out, "is a cursor file, but --out names it").with_next_step(cursor_file::SWAPPED_HINT));
    }

    let mut cursors = CursorFile::lock_and_read(cursor_path)?;
    output_file::append_lines(out, "")?;
    if cursor_path.canonicalize().is_ok_and(|cursor| out.canonicalize().is_ok_and(|out| out == cursor)) {
        return Err(Failure::new("--cursor and --out name the same file"));
    }

    // If the cursor file is for the configured tenant, use that tenant without asking the cluster for the caller's rights. That call
    // would fail if the feed starts during an outage.
    let tenant = match settings.configured_tenant()? {
        Some(tenant) if cursors.is_of_tenant(tenant.as_str()) => Some(tenant),
        Some(_) | None => tenant_to_read(client, settings).await?,
    };
    let tenant = tenant.map(|tenant| tenant.to_string()).unwrap_or_default();
    cursors.remember_or_check_tenant(&tenant)?;
    if !tenant.is_empty() && cursors.by_node().is_empty() {
        warn_if_tenant_is_empty(client, &format!("tenants/{tenant}")).await;
    }

    let call = LogCall::Read(Box::new(v1::ReadAuditRequest { tenant, follow, ..Default::default() }));
    let mut follower = LogFollower::start(client, &call, cursors.by_node(), !follow);
    while let Some(events) = follower.next_events().await {
        let mut lines = String::new();
        let added = events.into_iter().try_for_each(|event| add_event(event, &mut lines, &mut cursors));
        if !lines.is_empty() {
            output_file::append_lines(out, &lines)?;
        }
        cursors.save_if_changed()?;
        added?;
    }

    match &follower.unread_members()[..] {
        [] => Ok(CommandReport::silent()),
        unread => Err(Failure::new(format!(
            "{} is incomplete: records of {} are missing",
            out.display(),
            format_nodes(unread.iter())
        ))
        .with_next_step("name every member in --addr or CLAVIGER_ADDR; run this again when all of them answer")),
    }
}

fn add_event(event: FollowEvent, lines: &mut String, cursors: &mut CursorFile) -> Result<(), Failure> {
    let (lineage, batch) = match event {
        FollowEvent::Batch { lineage, batch } => (lineage, batch),
        FollowEvent::CursorRefused { node, failure } => return Err(cursors.explain_refused_cursor(node, failure)),
        FollowEvent::Failed(failure) => return Err(failure),
    };

    if let Some(sentence) = batch.log_start.and_then(|start| describe_cut_log(batch.node, &start))
        && !cursors.by_node().contains_key(&batch.node)
    {
        warn(&sentence);
    }

    cursors.advance(&lineage, batch.node, &batch.cursor)?;
    if let Some(v1::AuditGap { first, last }) = batch.gap {
        warn(&format!("node {} removed its records {first} to {last} before they were read", batch.node));
        let gap =
            json!({ "node": batch.node, "time": clock::now().to_string(), "gap": { "first": first, "last": last } });
        *lines += &format!("{gap}\n");
    }
    lines.extend(batch.records.iter().map(|record| format!("{}\n", audit_record_json(record))));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    #[test]
    fn gap_line_comes_before_the_records_after_it() {
        let folder = tempfile::tempdir().unwrap();
        let (mut cursors, mut lines) = (CursorFile::lock_and_read(&folder.path().join("c")).unwrap(), String::new());
        let batch = v1::ReadAuditResponse {
            node: 2,
            gap: Some(v1::AuditGap { first: 5, last: 8 }),
            records: vec![v1::AuditPage { node: 2, number: 9, ..Default::default() }],
            ..Default::default()
        };
        add_event(FollowEvent::Batch { lineage: vec![1].into(), batch }, &mut lines, &mut cursors).unwrap();
        let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!((&lines[0]["node"], &lines[0]["gap"]), (&json!(2), &json!({ "first": 5, "last": 8 })));
        assert_eq!((lines.len(), &lines[1]["number"]), (2, &json!(9)));
    }
}
