//! Reads the data for the console's audit page: the call counts for the whole period, and the newest records.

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
/// The search for the newest records goes backwards in time, one window at a time. The first window is `FIRST_WINDOW_MS` wide, and each
/// further window is `WINDOW_GROWTH` times as wide as the previous one.
const FIRST_WINDOW_MS: u64 = 1_000;
const WINDOW_GROWTH: u64 = 16;
/// If the period has no more than this many calls, it is faster to search the whole period at once than in several time windows.
const CALLS_IN_ONE_SEARCH_MAX: u64 = 20_000;

#[derive(Default)]
pub struct PageRecords {
    /// The records to show, oldest first.
    pub found: VecDeque<v1::AuditPage>,
    pub has_earlier: bool,
    /// The number of calls that the page hides.
    pub hidden: u64,
    /// What the search did not cover. None if the search ran out of time.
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
        // Search earlier windows until the page is full. The first window was chosen by call counts, and may hold too few records,
        // because one record can stand for many calls.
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

/// The time and the call count of each of the newest merged records.
#[derive(Default)]
struct NewestCalls(VecDeque<(UnixMs, u64)>);

impl NewestCalls {
    fn add(&mut self, time: UnixMs, calls: u64) {
        if self.0.len() > PAGE_ROWS {
            self.0.pop_front();
        }
        self.0.push_back((time, calls));
    }

    /// Returns a time such that the records after it fit on one page. Returns None if all records fit on one page.
    fn time_of_full_page(&self) -> Option<UnixMs> {
        let mut calls = 0_u64;
        let fills_page = |(_, more): &&(UnixMs, u64)| {
            calls = calls.saturating_add(*more);
            calls > PAGE_ROWS as u64
        };
        self.0.iter().rev().find(fills_page).map(|(time, _)| *time)
    }
}
