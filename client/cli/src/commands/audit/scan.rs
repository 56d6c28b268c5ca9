//! Reads the audit logs with a time limit, because console pages and checks must not wait for a very long log.

use crate::commands::audit::logs::{LogQuery, MergedLogs, OTHERS_WAIT, SearchGaps};
use crate::commands::audit::progress::ReadProgress;
use crate::display::to_unix_ms;
use crate::failure::Failure;
use claviger_client::{Client, v1};
use std::time::Duration;

/// Calls `each` for every match, oldest first. Returns None if the time ran out before the end of the logs.
pub async fn scan(
    client: &Client,
    query: LogQuery,
    limit: Duration,
    mut each: impl FnMut(v1::AuditPage),
) -> Result<Option<SearchGaps>, Failure> {
    let read = async {
        let mut logs = MergedLogs::open(client, query, ReadProgress::hidden()).await?;
        while let Some(record) = logs.next_record().await {
            each(record);
        }
        Ok(logs)
    };
    match tokio::time::timeout(limit, read).await {
        Ok(Ok(logs)) => Ok(Some(logs.find_gaps().await)),
        Ok(Err(failure)) => Err(failure),
        Err(_) => Ok(None),
    }
}

/// Searches the newest 100,000 records of each node that answers, and returns the last `count` matches, oldest first. Returns
/// nothing below feature level 7.
pub async fn fetch_newest(
    client: &Client,
    LogQuery { search, tenant, .. }: LogQuery,
    count: u32,
) -> Vec<v1::AuditPage> {
    let tenant = tenant.as_ref().map(ToString::to_string).unwrap_or_default();
    let request = v1::ReadAuditRequest { filter: Some(search), tenant, last: Some(count), ..Default::default() };

    let answers = client.ask_each(OTHERS_WAIT, |node| {
        let request = request.clone();
        async move {
            let mut feed = node.read_audit(request).await?;
            let mut records = Vec::new();
            while let Some(batch) = feed.next().await? {
                records.extend(batch.records);
            }
            Ok(records)
        }
    });

    let mut all: Vec<_> = answers.await.into_iter().flat_map(|(_, records)| records.unwrap_or_default()).collect();
    all.sort_by_key(|record| (to_unix_ms(record.time.as_ref()), record.node, record.number));
    all.dedup_by_key(|record| (record.node, record.number));
    all.split_off(all.len().saturating_sub(count as usize))
}
