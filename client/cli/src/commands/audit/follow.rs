//! Follows the audit logs of all nodes in `--addr`. After an interruption, reading resumes where it stopped.

use super::logs::Members;
use super::scope::read_audit_failure;
use crate::display::format_nodes;
use crate::failure::Failure;
use crate::output::warn;
use bytes::Bytes;
use claviger_client::{Client, Detail, Endpoint, Error, Why, v1};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;

/// The delay before reconnecting to a node starts at the minimum and doubles up to the maximum. The backoff is needed because the
/// node writes an audit record for each attempt.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(15);
const RETRY_DOUBLINGS_MAX: u32 = 8;
/// Maximum number of batches that wait to be shown or stored.
const QUEUED_BATCHES_MAX: usize = 32;
/// Maximum number of old records that `TailAudit` sends before it follows the log.
const LAST_MAX: u32 = 1_000;

/// The RPC that is used to read each node's log.
#[derive(Clone)]
pub enum LogCall {
    /// `TailAudit`, which works with every release and without a quorum, but may skip records.
    Tail { last: u32 },
    /// `ReadAudit`. After a node has returned a cursor, later requests send that cursor instead of `last`.
    Read(Box<v1::ReadAuditRequest>),
}

pub enum FollowEvent {
    /// A batch of records from one node. `lineage` identifies the node's cluster.
    Batch { lineage: Bytes, batch: v1::ReadAuditResponse },
    /// The node has refused the cursor that it was given.
    CursorRefused { node: u64, failure: Failure },
    /// A permanent failure: retrying would not help.
    Failed(Failure),
}

/// Merges the events of all nodes' readers. Warns about interruptions, and about members whose logs are not being read.
pub struct LogFollower {
    reports: mpsc::Receiver<(usize, Report)>,
    addresses: Vec<AddressState>,
    members: BTreeSet<u64>,
    /// Former members that have already been reported in a warning.
    retired_members: BTreeSet<u64>,
    /// The members whose records were missing at the last check. The user has already been warned about these members.
    missing_members: Vec<u64>,
    /// If true, the follower fails when the first attempt to connect fails at every address.
    needs_first_answer: bool,
}

struct AddressState {
    endpoint: Endpoint,
    /// The node that most recently sent records from this address.
    node: Option<u64>,
    interruption: Option<Failure>,
}

enum Report {
    Event(FollowEvent),
    Interrupted(Failure),
}

/// The read position in each node's log. A reader takes the position out of the map while it reads, and leaves None. This keeps two
/// readers from reading the same log when two addresses lead to the same node.
type Positions = Arc<Mutex<BTreeMap<u64, Option<Position>>>>;

#[derive(Default)]
struct Position {
    cursor: Bytes,
    /// The number of the last record that was read. Used only with `TailAudit`.
    number: Option<u64>,
}

impl LogFollower {
    pub fn start(client: &Client, call: &LogCall, cursors: BTreeMap<u64, Bytes>, needs_first_answer: bool) -> Self {
        let positions = cursors.into_iter().map(|(node, cursor)| (node, Some(Position { cursor, number: None })));
        let positions = Arc::new(Mutex::new(positions.collect()));
        let (sender, reports) = mpsc::channel(QUEUED_BATCHES_MAX);

        let mut addresses = Vec::new();
        for (index, (endpoint, client)) in client.each().into_iter().enumerate() {
            let reader = AddressReader {
                index,
                client,
                call: call.clone(),
                positions: Arc::clone(&positions),
                reports: sender.clone(),
                attempts: 0,
                has_read: false,
            };
            tokio::spawn(reader.run());
            addresses.push(AddressState { endpoint, node: None, interruption: None });
        }

        LogFollower {
            reports,
            addresses,
            members: BTreeSet::new(),
            retired_members: BTreeSet::new(),
            missing_members: Vec::new(),
            needs_first_answer,
        }
    }

    /// Returns all events that have arrived. Returns None once all readers have ended.
    pub async fn next_events(&mut self) -> Option<Vec<FollowEvent>> {
        let mut reports = Vec::new();
        if self.reports.recv_many(&mut reports, QUEUED_BATCHES_MAX).await == 0 {
            return None;
        }

        let has_several_addresses = self.addresses.len() > 1;
        let mut events = Vec::new();
        for (index, report) in reports {
            let address = &mut self.addresses[index];
            match report {
                Report::Interrupted(failure) => {
                    // An operator's addresses include the witness, whose log is not needed.
                    let is_expected = has_several_addresses && failure.detail() == Some(Detail::Witness);
                    let is_new = address.interruption.as_ref().is_none_or(|known| known.reason != failure.reason);
                    if is_new && !is_expected {
                        // Remove the "unreachable" prefix, because other nodes may still answer.
                        let message = failure.message.trim_start_matches(&format!("{}: ", Why::Unreachable));
                        warn(&format!("{}: {message}", address.endpoint));
                    }
                    address.interruption = Some(failure);
                }
                Report::Event(event) => {
                    if let FollowEvent::Batch { batch, .. } = &event {
                        if address.interruption.take().is_some() {
                            warn(&format!("{}: node {} answers again", address.endpoint, batch.node));
                        }
                        address.node = Some(batch.node);
                        self.needs_first_answer = false;
                        if !batch.members.is_empty() {
                            self.members = batch.members.iter().copied().collect();
                        }
                        self.warn_of_retired_members(&batch.retired_members);
                    }
                    events.push(event);
                }
            }
        }

        if self.needs_first_answer && self.addresses.iter().all(|address| address.interruption.is_some()) {
            // Report the failure with the highest exit status, so that the special exit status for a sealed node is not lost.
            let failures = self.addresses.iter_mut().filter_map(|address| address.interruption.take());
            events.extend(failures.max_by_key(|failure| failure.exit).map(FollowEvent::Failed));
        }
        self.warn_of_missing_members();
        Some(events)
    }

    /// Returns the members whose logs were not read completely.
    pub fn unread_members(&self) -> Vec<u64> {
        let is_read = |node| self.addresses.iter().any(|one| one.node == Some(node) && one.interruption.is_none());
        self.members.iter().copied().filter(|node| !is_read(*node)).collect()
    }

    fn warn_of_retired_members(&mut self, retired: &[u64]) {
        let new: Vec<&u64> = retired.iter().filter(|node| self.retired_members.insert(**node)).collect();
        if !new.is_empty() {
            let nodes = format_nodes(new.into_iter());
            warn(&format!(
                "{nodes} left the cluster: any unread records are now only in the audit-* files on that disk"
            ));
        }
    }

    fn warn_of_missing_members(&mut self) {
        if self.addresses.iter().any(|address| address.node.is_none() && address.interruption.is_none()) {
            return;
        }
        let has_answered = |node| self.addresses.iter().any(|address| address.node == Some(node));
        let missing: Vec<u64> = self.members.iter().copied().filter(|node| !has_answered(*node)).collect();
        if missing.iter().any(|node| !self.missing_members.contains(node)) {
            let nodes = format_nodes(missing.iter());
            warn(&format!(
                "records of {nodes} are missing: every member must be listed in --addr, and must answer at that address"
            ));
        }
        self.missing_members = missing;
    }
}

/// Reads the log of the node at one address.
struct AddressReader {
    index: usize,
    client: Client,
    call: LogCall,
    positions: Positions,
    reports: mpsc::Sender<(usize, Report)>,
    /// The number of failed attempts since the node last answered.
    attempts: u32,
    has_read: bool,
}

impl AddressReader {
    async fn run(mut self) {
        let follows = !matches!(&self.call, LogCall::Read(request) if !request.follow);
        loop {
            let report = match self.identify_node_and_read().await {
                Ok(()) if !follows => return,
                Ok(()) => Report::Interrupted(Failure::new("the node has ended the stream")),
                Err(report) => report,
            };

            let goes_on = follows && matches!(report, Report::Interrupted(_));
            self.report(report).await;
            if !goes_on {
                return;
            }

            let delay = RETRY_DELAY_MIN * (1 << self.attempts.min(RETRY_DOUBLINGS_MAX));
            tokio::time::sleep(RETRY_DELAY_MAX.min(delay)).await;
            self.attempts += 1;
        }
    }

    #[expect(clippy::result_large_err, reason = "it returns once for each stream")]
    async fn identify_node_and_read(&mut self) -> Result<(), Report> {
        let status = self.client.seal_status().await.map_err(|error| self.classify(error.into()))?;
        if status.witness {
            let message = format!("node {} is a witness, and serves no audit log", status.node);
            return Err(Report::Interrupted(Error::Unavailable { why: Why::Other, message, tried: Vec::new() }.into()));
        }
        let Some(mut position) = self.replace_position(status.node, None) else {
            return Err(Report::Interrupted(Failure::new(format!(
                "node {} is already being read at another address",
                status.node
            ))));
        };

        let result = match self.call.clone() {
            LogCall::Tail { last } => self.tail_log(&status, last, &mut position).await,
            LogCall::Read(request) => self.read_log(&status, *request, &mut position).await,
        };
        let has_cursor = !position.cursor.is_empty();
        self.replace_position(status.node, Some(position));

        result.map_err(|error| match error {
            error if has_cursor && error.detail() == Some(Detail::BadCursor) => {
                Report::Event(FollowEvent::CursorRefused { node: status.node, failure: error.into() })
            }
            error => self.classify(read_audit_failure(error)),
        })
    }

    async fn read_log(
        &mut self,
        status: &v1::GetSealStatusResponse,
        mut request: v1::ReadAuditRequest,
        position: &mut Position,
    ) -> Result<(), Error> {
        if !position.cursor.is_empty() {
            request.cursor = position.cursor.clone();
            request.last = None;
        }

        let mut feed = self.client.read_audit(request).await?;
        while let Some(batch) = feed.next().await? {
            // Behind a load balancer, this batch and the status can come from different nodes.
            if batch.node != status.node {
                let message = "another node answers at this address now; give the nodes' own addresses".into();
                return Err(Error::Unavailable { why: Why::Other, message, tried: Vec::new() });
            }
            position.cursor = batch.cursor.clone();
            self.report_batch(status, batch).await;
        }
        Ok(())
    }

    async fn tail_log(
        &mut self,
        status: &v1::GetSealStatusResponse,
        last: u32,
        position: &mut Position,
    ) -> Result<(), Error> {
        let node = status.node;
        let known = Members::from_status(&self.client.cluster_status().await.unwrap_or_default());
        let members = Vec::from_iter(known.present);
        let retired_members = Vec::from_iter(known.retired);

        // With `--last 0`, request one old record but do not show it. The reader needs that record's number to resume after an
        // interruption.
        let mut tail = self.client.tail_audit(position.number.map_or(last.max(1), |_| LAST_MAX), true).await?;
        self.report_batch(status, v1::ReadAuditResponse { node, members, retired_members, ..Default::default() }).await;
        while let Some(record) = tail.next().await? {
            let (is_new, is_after_gap) = match position.number {
                Some(shown) => (record.number > shown, record.number > shown + 1),
                None => (last > 0, false),
            };
            let gap = position.number.filter(|_| is_after_gap);
            let gap = gap.map(|shown| v1::AuditGap { first: shown + 1, last: record.number - 1 });
            position.number = position.number.max(Some(record.number));
            if is_new {
                let batch = v1::ReadAuditResponse { node, gap, records: vec![record], ..Default::default() };
                self.report_batch(status, batch).await;
            }
        }
        Ok(())
    }

    /// Decides whether a failure is permanent or should be retried. Retries let the command keep following the other nodes while one
    /// node has a problem. If the node refuses a certificate that worked before, the reader retries, because the certificate's renewal
    /// may just be late.
    fn classify(&self, failure: Failure) -> Report {
        // If a node denies a call that is already streaming, the error does not say why. Retry, because the next attempt gets the
        // reason.
        let is_unexplained = &*failure.reason == "denied" && failure.detail().is_none();
        let may_be_renewed = self.has_read && (failure.is_certificate_refused() || is_unexplained);
        if failure.is_transient || &*failure.reason == "broken" || may_be_renewed {
            Report::Interrupted(failure)
        } else {
            Report::Event(FollowEvent::Failed(failure))
        }
    }

    fn replace_position(&self, node: u64, new: Option<Position>) -> Option<Position> {
        let mut positions = self.positions.lock().unwrap_or_else(PoisonError::into_inner);
        positions.insert(node, new).unwrap_or_else(|| Some(Position::default()))
    }

    async fn report_batch(&mut self, status: &v1::GetSealStatusResponse, batch: v1::ReadAuditResponse) {
        self.attempts = 0;
        self.has_read = true;
        self.report(Report::Event(FollowEvent::Batch { lineage: status.lineage.clone(), batch })).await;
    }

    async fn report(&self, report: Report) {
        let _ = self.reports.send((self.index, report)).await; // sending fails only during shutdown
    }
}
