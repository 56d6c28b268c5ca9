//! `claviger audit tail`: the newest records of one node's log, and each new one as it is written.

use crate::clock;
use crate::display::{audit_record_json, audit_record_line};
use crate::failure::Failure;
use crate::output::{CommandReport, Printer, warn};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{AuditTail, Client, v1};
use std::collections::BTreeMap;
use std::time::Duration;

pub const EXAMPLES: &str = "\
Shows the log of the node that answers. Each line: time, node, number, operation, outcome, caller, subject. With \
--follow it waits for a node that restarts, and goes on where it was.

Examples:
  claviger audit tail
  claviger audit tail --last 100 --follow --addr 10.0.0.1:7001
  claviger audit tail --output json     # one record a line";

/// Most old records that a node shows before it follows its log.
const LAST_MAX: u32 = 1_000;
/// Pause before the next attempt to reach a node that has ended a stream.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Which records.
#[derive(Args)]
pub struct TailArgs {
    /// How many of the last records to show, 1,000 at most.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    last: u32,
    /// Then show each new record, until interrupted.
    #[arg(long, short)]
    follow: bool,
}

pub async fn run(args: &TailArgs, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let mut records = client.tail_audit(args.last, args.follow).await?;
    let now = clock::now().0;
    let mut shown =
        ShownRecords { time: (i64::try_from(now / 1_000).unwrap_or(i64::MAX), 0), ..ShownRecords::default() };
    loop {
        let end_reason = match records.next().await {
            Ok(Some(record)) => {
                if shown.mark_if_new(&record) {
                    out.print(&CommandReport::new(audit_record_json(&record), audit_record_line(&record)))?;
                }
                continue;
            }
            Ok(None) if !args.follow => return Ok(CommandReport::silent()),
            Ok(None) => "the node has ended the stream".to_owned(),
            Err(error) => {
                let failure = Failure::from(error);
                if !args.follow || !failure.is_transient {
                    return Err(failure);
                }
                failure.message
            }
        };
        warn(&format!("{end_reason}; waiting for a node that answers"));
        records = reopen_stream(&client).await?;
        shown.resumed = true;
    }
}

async fn reopen_stream(client: &Client) -> Result<AuditTail, Failure> {
    loop {
        tokio::time::sleep(RECONNECT_DELAY).await;
        match client.tail_audit(LAST_MAX, true).await.map_err(Failure::from) {
            Err(failure) if failure.is_transient => {}
            result => return result,
        }
    }
}

#[derive(Default)]
struct ShownRecords {
    /// The number of the last record shown, by node.
    last: BTreeMap<u64, u64>,
    /// Time of the newest record shown, or of the start, in seconds and nanoseconds.
    time: (i64, i32),
    /// True after the stream was opened again: it then begins with old records.
    resumed: bool,
}

impl ShownRecords {
    /// True if the record was not shown yet. If no record of its node was shown before, only a record that is newer
    /// than all others counts as new.
    fn mark_if_new(&mut self, record: &v1::AuditPage) -> bool {
        let time = record.time.as_ref().map_or((0, 0), |time| (time.seconds, time.nanos));
        let last = self.last.insert(record.node, record.number);
        let new = match last {
            _ if !self.resumed => true,
            Some(last) if record.number <= last => {
                self.last.insert(record.node, last);
                false
            }
            Some(last) => {
                if record.number > last + 1 {
                    let missed = format!("records {} to {} of node {}", last + 1, record.number - 1, record.node);
                    warn(&format!("{missed} were not shown: `claviger audit search` finds them"));
                }
                true
            }
            None if time > self.time => true,
            None => {
                self.last.remove(&record.node);
                false
            }
        };
        if new {
            self.time = self.time.max(time);
        }
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_shows_records_once_after_reconnecting() {
        let record = |node, number, seconds| v1::AuditPage {
            node,
            number,
            time: Some(prost_types::Timestamp { seconds, nanos: 0 }),
            ..Default::default()
        };
        let mut shown = ShownRecords::default();
        assert!(shown.mark_if_new(&record(1, 7, 10)) && shown.mark_if_new(&record(1, 8, 11)));
        shown.resumed = true;
        let new = [(1, 7, 10), (1, 8, 11), (1, 9, 12), (1, 8, 11), (1, 10, 13), (2, 3, 5), (2, 4, 6), (2, 5, 14)]
            .map(|(node, number, seconds)| shown.mark_if_new(&record(node, number, seconds)));
        assert_eq!(new, [false, false, true, false, true, false, false, true]);
    }
}
