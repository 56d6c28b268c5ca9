//! Reads what the audit page shows: the counts of the whole period, and only the newest records.

use super::chart::CallChart;
use crate::commands::audit::logs::{LogQuery, MergedLogs, SearchGaps};
use crate::commands::audit::progress::ReadProgress;
use crate::commands::audit::scan::fetch_newest;
use crate::display::{to_timestamp, to_unix_ms};
use crate::failure::Failure;
use claviger_client::{Client, v1};
use claviger_core::time::UnixMs;
use std::collections::VecDeque;
use std::time::Duration;

/// A page shows this many records, plus any others from the same millisecond as its oldest record.
const PAGE_ROWS: usize = 200;
/// The width of the first time window to search, and the factor by which each earlier window grows.
const FIRST_WINDOW_MS: u64 = 1_000;
const WINDOW_GROWTH: u64 = 16;
/// Up to this many calls, one search for all records is faster than several windows.
const CALLS_IN_ONE_SEARCH_MAX: u64 = 20_000;

#[derive(Default)]
pub struct PageRecords {
    /// Oldest first.
    pub found: VecDeque<v1::AuditPage>,
    pub has_earlier: bool,
    /// The number of calls that are left out.
    pub hidden: u64,
    /// None if the time ran out.
    pub gaps: Option<SearchGaps>,
}

impl PageRecords {
    /// Reads the records for the page, and also fills the chart.
    pub async fn read(
        client: &Client,
        query: LogQuery,
        chart: &mut CallChart,
        limit: Duration,
        is_hidden: impl Fn(&v1::AuditPage) -> bool,
    ) -> Result<PageRecords, Failure> {
        let mut page = PageRecords::default();
        match tokio::time::timeout(limit, page.read_logs(client, query.clone(), chart, &is_hidden)).await {
            Ok(logs) => page.gaps = Some(logs?.find_gaps().await),
            Err(_) => {
                let mut newest = fetch_newest(client, query, PAGE_ROWS as u32).await;
                newest.retain(|record| !is_hidden(record));
                if !newest.is_empty() {
                    page.found = newest.into();
                    page.has_earlier = false;
                }
            }
        }
        Ok(page)
    }

    async fn read_logs(
        &mut self,
        client: &Client,
        mut query: LogQuery,
        chart: &mut CallChart,
        is_hidden: &impl Fn(&v1::AuditPage) -> bool,
    ) -> Result<MergedLogs, Failure> {
        let mut logs =
            MergedLogs::open(client, query.clone().merged_within(chart.step()), ReadProgress::hidden()).await?;
        let mut newest = NewestCalls::default();
        let mut calls = 0_u64;
        while let Some(record) = logs.next_record().await {
            calls = calls.saturating_add(record.count);
            if is_hidden(&record) {
                self.hidden += record.count;
            } else {
                chart.add_record(&record);
                newest.add(to_unix_ms(record.time.as_ref()), record.count);
            }
        }

        let oldest = to_unix_ms(query.search.since.as_ref());
        let mut width_ms = FIRST_WINDOW_MS;
        let mut since = newest.time_of_full_page().filter(|_| calls > CALLS_IN_ONE_SEARCH_MAX).unwrap_or(oldest);
        // One record can stand for many calls, so the first window may not fill the page.
        while !self.has_earlier && query.search.until != Some(to_timestamp(oldest)) {
            since = UnixMs(since.0.saturating_sub(width_ms)).max(oldest);
            query.search.since = Some(to_timestamp(since));
            logs.start_next_search(query.clone());

            let later = std::mem::take(&mut self.found);
            while let Some(record) = logs.next_record().await {
                if !is_hidden(&record) {
                    self.push_newest(record);
                }
            }
            for record in later {
                self.push_newest(record);
            }

            query.search.until = query.search.since;
            width_ms = width_ms.saturating_mul(WINDOW_GROWTH);
        }

        Ok(logs)
    }

    fn push_newest(&mut self, record: v1::AuditPage) {
        let found = &mut self.found;
        found.push_back(record);
        while found.len() > PAGE_ROWS && found[0].time != found[found.len() - PAGE_ROWS].time {
            self.has_earlier = found.pop_front().is_some();
        }
    }
}

/// The times and counts of the last merged records.
#[derive(Default)]
struct NewestCalls(VecDeque<(UnixMs, u64)>);

impl NewestCalls {
    fn add(&mut self, time: UnixMs, calls: u64) {
        if self.0.len() > PAGE_ROWS {
            self.0.pop_front();
        }
        self.0.push_back((time, calls));
    }

    /// Returns a time after which there is no more than one page of records. Returns None if all records fit on one page.
    fn time_of_full_page(&self) -> Option<UnixMs> {
        let mut calls = 0_u64;
        let fills_page = |(_, more): &&(UnixMs, u64)| {
            calls = calls.saturating_add(*more);
            calls > PAGE_ROWS as u64
        };
        self.0.iter().rev().find(fills_page).map(|(time, _)| *time)
    }
}
