//! Merges the audit logs of all nodes in chronological order.

pub use super::coverage::SearchGaps;
use super::progress::ReadProgress;
use super::scope::read_audit_failure;
use crate::display::{format_nodes, to_unix_ms};
use crate::failure::Failure;
use claviger_client::{AuditFeed, AuditMatches, Client, Endpoint, Error, v1};
use claviger_core::name::Segment;
use claviger_core::time::UnixMs;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long to wait for the other nodes after the first node has answered. A node itself waits one second for unresponsive peers.
pub const OTHERS_WAIT: Duration = Duration::from_millis(1_500);

/// A merge period that is longer than any log. It is a whole number of hours.
pub const WHOLE_PERIOD: Duration = Duration::from_hours(1_000_000);

/// What to ask each node for.
#[derive(Clone, Default)]
pub struct LogQuery {
    pub search: v1::AuditSearch,
    /// Searches only among this tenant's records.
    pub tenant: Option<Segment>,
    /// If set, nodes may merge the records within each period of this length. Use this only to count calls: see
    /// [`Client::search_audit_in_bulk`].
    pub merge_period: Option<Duration>,
}

impl From<v1::AuditSearch> for LogQuery {
    fn from(search: v1::AuditSearch) -> LogQuery {
        LogQuery { search, ..LogQuery::default() }
    }
}

impl LogQuery {
    pub fn merged_within(self, period: Duration) -> LogQuery {
        LogQuery { merge_period: Some(period), ..self }
    }
}

/// A search that runs on every node in `--addr`.
pub struct MergedLogs {
    client: Client,
    query: LogQuery,
    /// The start of the period that the first search covers.
    since: UnixMs,
    logs: Vec<NodeLog>,
    /// The nodes that have answered.
    pub nodes: BTreeSet<u64>,
}

impl MergedLogs {
    /// Starts the search on every node. Fails only if no node answers.
    pub async fn open(client: &Client, query: LogQuery, progress: ReadProgress) -> Result<MergedLogs, Failure> {
        let mut logs: Vec<NodeLog> =
            client.each().into_iter().map(|(endpoint, node)| NodeLog::new(endpoint, node, progress.clone())).collect();

        // Set no extra timeout: a long search may need its whole deadline. Give up early only on nodes that accept no connection.
        let first = client.ask_each(Duration::MAX, |node| fetch_page(node, query.clone(), None));
        for (log, (_, found)) in logs.iter_mut().zip(first.await) {
            log.store_response(found, &query);
        }
        join_all(logs.iter_mut().map(|log| log.fill_buffer(&query))).await;

        if logs.iter().all(|log| log.failure.is_some()) {
            let failure = logs.into_iter().find_map(|log| log.failure);
            return Err(failure.unwrap_or_else(|| Failure::new("no node was asked")));
        }

        // Remove duplicates: two addresses may lead to the same node.
        let mut nodes = BTreeSet::new();
        logs.retain(|log| log.failure.is_some() || nodes.insert(log.node));

        let since = to_unix_ms(query.search.since.as_ref());
        Ok(MergedLogs { client: client.clone(), query, since, logs, nodes })
    }

    /// Starts another search at the nodes that have not failed. [`MergedLogs::find_gaps`] then covers both searches.
    pub fn start_next_search(&mut self, query: LogQuery) {
        self.query = query;
        for log in &mut self.logs {
            log.head = None;
            log.records = AuditMatches::default();
            log.next_page = JoinSet::new();
            if log.failure.is_none() {
                log.next_page.spawn(fetch_page(log.client.clone(), self.query.clone(), None));
            }
        }
    }

    /// Returns the oldest record that has not been returned yet.
    pub async fn next_record(&mut self) -> Option<v1::AuditPage> {
        if self.must_ask_a_node() {
            join_all(self.logs.iter_mut().map(|log| log.fill_buffer(&self.query))).await;
        }
        let head_time = |log: &NodeLog| log.head.as_ref()?.time.map(|time| (time.seconds, time.nanos));
        let first = self.logs.iter_mut().filter(|log| log.head.is_some()).min_by_key(|log| head_time(log))?;
        std::mem::replace(&mut first.head, first.records.next())
    }

    /// True if [`MergedLogs::next_record`] would wait.
    pub fn must_ask_a_node(&self) -> bool {
        self.logs.iter().any(|log| log.head.is_none() && !log.next_page.is_empty())
    }

    /// Returns the first matching record of each node. Call this before [`MergedLogs::next_record`].
    pub fn first_record_of_each_node(&self) -> Vec<v1::AuditPage> {
        self.logs.iter().filter_map(|log| log.head.clone()).collect()
    }

    /// How many records the nodes have searched so far, matching or not.
    pub fn scanned_count(&self) -> u64 {
        self.logs.iter().map(|log| log.scanned_count).sum()
    }

    /// Compares the nodes that have answered so far with the members of the cluster.
    pub async fn find_gaps(&self) -> SearchGaps {
        let failed: Vec<(&NodeLog, &Failure)> =
            self.logs.iter().filter_map(|log| Some((log, log.failure.as_ref()?))).collect();
        let is_complete = |node: &u64| self.nodes.contains(node) && failed.iter().all(|(log, _)| log.node != *node);
        let mut missing = Vec::new();
        let members = self.fetch_members().await.unwrap_or_else(|error| {
            missing.push(format!("the list of other nodes could not be read: {error}"));
            Members::default()
        });

        let silent: Vec<&u64> =
            members.present.difference(&members.retired).filter(|node| !is_complete(node)).collect();
        if !silent.is_empty() {
            missing.push(format!("records of {} are missing", format_nodes(silent.into_iter())));
        }
        // Report the failed addresses only if some records are missing. We cannot tell which node is behind an address that does not
        // answer, and that node may have answered at another address.
        if !missing.is_empty() {
            missing.extend(failed.iter().map(|(log, failure)| format!("{}: {}", log.endpoint, failure.message)));
        }
        missing.extend(self.logs.iter().flat_map(NodeLog::describe_gaps));

        let unasked: Vec<u64> = members.retired.into_iter().filter(|node| !is_complete(node)).collect();
        let starts = self.logs.iter().filter_map(|log| Some((log.node, log.start?)));
        SearchGaps {
            retired: describe_retired_nodes(&unasked),
            missing,
            late_starts: starts.filter(|(_, start)| to_unix_ms(start.time.as_ref()) > self.since).collect(),
            unknown_starts: self.describe_unknown_starts(),
        }
    }

    async fn fetch_members(&self) -> Result<Members, Error> {
        if self.query.tenant.is_none() {
            return Ok(Members::from_status(&self.client.newest_cluster_status().await?));
        }

        // A tenant's administrator is not allowed to read the status, so use the member lists that came with the records.
        let mut all = Members::default();
        for log in &self.logs {
            all.present.extend(&log.members.present);
            all.retired.extend(&log.members.retired);
        }
        Ok(all)
    }

    fn describe_unknown_starts(&self) -> Option<String> {
        let unknown = self.logs.iter().filter(|log| log.failure.is_none() && log.start.is_none());
        let nodes: BTreeSet<u64> = unknown.map(|log| log.node).collect();

        (!nodes.is_empty()).then(|| {
            format!(
                "releases before 0.5.0 do not say where a log begins, so {} may lack older records",
                format_nodes(nodes.iter())
            )
        })
    }
}

/// The current and former members of the cluster. Witnesses do not count, because they use no key, and cannot serve a log.
#[derive(Default)]
pub(super) struct Members {
    pub present: BTreeSet<u64>,
    pub retired: BTreeSet<u64>,
}

impl Members {
    pub fn from_status(status: &v1::GetClusterStatusResponse) -> Members {
        let mut members = Members::default();
        for member in status.nodes.iter().filter(|member| !member.witness) {
            match member.wanted() {
                v1::MemberRole::Retired => members.retired.insert(member.node),
                _ => members.present.insert(member.node),
            };
        }
        members
    }
}

pub(super) fn describe_retired_nodes(nodes: &[u64]) -> Option<String> {
    (!nodes.is_empty()).then(|| {
        let nodes = format_nodes(nodes.iter());
        format!("{nodes} left the cluster: the records written there are not in this answer; they are in the audit-* files on that disk")
    })
}

/// The state of the search in one node's log.
struct NodeLog {
    endpoint: Endpoint,
    client: Client,
    node: u64,
    /// `head` is the first match that has not been shown yet. `records` holds the matches after it.
    head: Option<v1::AuditPage>,
    records: AuditMatches,
    /// The running request for the next page. The page is fetched while earlier records are shown. The set is empty at the end of the
    /// log.
    next_page: JoinSet<Result<Page, Error>>,
    scanned_count: u64,
    start: Option<v1::AuditLogStart>,
    /// The ranges of records that are missing between two of the node's log files.
    gaps: Vec<v1::AuditGap>,
    members: Members,
    failure: Option<Failure>,
    progress: ReadProgress,
}

/// One answer of a node.
struct Page {
    records: AuditMatches,
    /// None if the node runs a release that cannot search.
    searched: Option<v1::AuditSearched>,
    /// The stream that delivers the next pages. This field and `members` are set only when reading a tenant's records.
    feed: Option<AuditFeed>,
    members: Members,
    gap: Option<v1::AuditGap>,
}

/// Fetches the next page of records from one node. Without a tenant, it uses `TailAudit`, which every release supports. With a
/// tenant, it uses `ReadAudit`.
async fn fetch_page(node: Client, query: LogQuery, mut feed: Option<AuditFeed>) -> Result<Page, Error> {
    let LogQuery { mut search, tenant, merge_period } = query;
    let Some(tenant) = tenant else {
        let (records, searched) = node.search_audit_in_bulk(search, merge_period).await?;
        return Ok(Page { records, searched, feed: None, members: Members::default(), gap: None });
    };

    // Ignore errors of the existing stream, and open a new stream below. The node may have closed the stream while it was idle, when
    // we were reading older records from other nodes.
    let mut batch = match &mut feed {
        Some(feed) => feed.next().await.ok().flatten(),
        None => None,
    };
    if batch.is_none() {
        let cursor = std::mem::take(&mut search.page_token);
        let tenant = tenant.to_string();
        let request = v1::ReadAuditRequest { filter: Some(search), tenant, cursor, ..Default::default() };
        batch = feed.insert(node.read_audit_merged(request, merge_period).await?).next().await?;
    }
    let batch = batch.ok_or_else(|| Error::Broken { message: "its response is incomplete".into() })?;

    let next_page_token = if batch.at_end { bytes::Bytes::new() } else { batch.cursor };
    let searched =
        Some(v1::AuditSearched { node: batch.node, pages: batch.scanned, next_page_token, log_start: batch.log_start });
    let members =
        Members { present: BTreeSet::from_iter(batch.members), retired: BTreeSet::from_iter(batch.retired_members) };
    Ok(Page { records: batch.records.into(), searched, feed, members, gap: batch.gap })
}

impl NodeLog {
    fn new(endpoint: Endpoint, client: Client, progress: ReadProgress) -> NodeLog {
        NodeLog {
            endpoint,
            client,
            node: 0,
            head: None,
            records: AuditMatches::default(),
            next_page: JoinSet::new(),
            scanned_count: 0,
            start: None,
            gaps: Vec::new(),
            members: Members::default(),
            failure: None,
            progress,
        }
    }

    fn describe_gaps(&self) -> impl Iterator<Item = String> {
        self.gaps.iter().map(|v1::AuditGap { first, last }| {
            format!(
                "records {first} to {last} of node {} are missing; restore that node's audit-* files, uncompressed",
                self.node
            )
        })
    }

    /// Waits for records until there is one to show, or the log ends.
    async fn fill_buffer(&mut self, query: &LogQuery) {
        while self.head.is_none()
            && let Some(found) = self.next_page.join_next().await
        {
            self.store_response(found.unwrap_or_else(|failed| std::panic::resume_unwind(failed.into_panic())), query);
        }
    }

    fn store_response(&mut self, found: Result<Page, Error>, query: &LogQuery) {
        self.failure = found.map_err(read_audit_failure).and_then(|page| self.store_page(page, query)).err();
    }

    fn store_page(&mut self, page: Page, query: &LogQuery) -> Result<(), Failure> {
        let Page { mut records, searched, feed, members, gap } = page;
        self.members = members;
        let searched = searched.ok_or_else(search_unsupported_error)?;
        if self.node != 0 && self.node != searched.node {
            return Err(node_changed_error());
        }

        self.node = searched.node;
        self.head = records.next();
        self.records = records;
        self.progress.add(searched.pages, self.head.as_ref().and_then(|record| record.time.as_ref()));
        self.start = searched.log_start.or(self.start);
        self.gaps.extend(gap.filter(|gap| !self.gaps.contains(gap)));
        self.scanned_count += searched.pages;

        if !searched.next_page_token.is_empty() {
            let mut query = query.clone();
            query.search.page_token = searched.next_page_token;
            self.next_page.spawn(fetch_page(self.client.clone(), query, feed));
        }
        Ok(())
    }
}

fn search_unsupported_error() -> Failure {
    Failure::new("the node's release does not support searching the audit log")
        .with_next_step("upgrade the node; `claviger audit tail` shows its last 1,000 records")
}

/// Returns the error for an address at which a different node now answers. This can happen after reconnecting to a load balancer.
fn node_changed_error() -> Failure {
    Failure::new("another node answers at this address now").with_next_step("give the nodes' own addresses")
}
