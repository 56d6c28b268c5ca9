//! Workload that searches the audit logs while the nodes summarize their files. It compares each result with a reading of the whole log.

use crate::api::ApiCall;
use crate::cluster::SimProcess;
use crate::invariants::Invariant;
use crate::invariants::audit::read_intact_records;
use crate::prng::Prng;
use crate::simulation::Simulation;
use claviger_core::audit::{AuditRecord, RecordFilter};
use claviger_core::error::Error;
use claviger_core::policy::Operation;
use claviger_core::time::UnixMs;
use claviger_server::service::RequestContext;
use claviger_server::{NamedRecord, SearchRequest, SummaryLimits, TailRequest};
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

/// The simulator's audit files hold only a few records. With these limits, they get a summary with several blocks and merged records.
pub const SMALL_SUMMARY_LIMITS: SummaryLimits =
    SummaryLimits { file_bytes_min: 1_500, block_bytes: 600, percent_of_file_max: 200 };

/// A search takes its conditions from one of the newest records.
const EXAMPLES_MAX: usize = 200;
/// A search by time may miss records if the node's clock was set back by this much.
const CLOCK_SET_BACK_MS_MAX: u64 = 86_400_000;
const MERGE_PERIOD_MS: NonZeroU64 = NonZeroU64::new(3_600_000).expect("not zero");

/// Searches as the root operator, until the load ends.
pub async fn run_audit_search_workload(sim: Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("audit searches");

    while !sim.is_load_over() {
        tokio::time::sleep(Duration::from_millis(prng.in_range(5_000..40_000))).await;
        let Some(&node) = prng.pick(&sim.cluster.nodes_that_support_teams()) else { continue };

        let searcher = Searcher { sim: sim.clone(), prng: Prng::new(prng.in_range(0..u64::MAX), "one search") };
        let call = ApiCall::as_root(&sim, Operation::TailAudit, &prng);
        call.run_on_node(node, |process, ctx| Box::pin(searcher.search_and_check(process, ctx))).await;
    }
}

struct Search {
    /// Its tags are the subject's tag in the example. The subject has other tags under other audit keys.
    filter: RecordFilter,
    subject: Option<String>,
    allows_merging: bool,
}

/// The part of a call that runs on the node.
struct Searcher {
    sim: Arc<Simulation>,
    prng: Prng,
}

impl Searcher {
    async fn search_and_check(self, process: SimProcess, ctx: &RequestContext) -> Result<(), Error> {
        let newest = TailRequest::Last { last: EXAMPLES_MAX, follow: false };
        let examples = Vec::from(process.node.audit().tail_audit(ctx, newest).await?.records);
        let Some(example) = self.prng.pick(&examples) else { return Ok(()) };
        let search = self.draw_search(example);

        let first_new_record = process.node.next_audit_record_number();
        let found = read_all_pages(&process, ctx, &search).await?;

        let cluster = &self.sim.cluster;
        let log = read_intact_records(&cluster.disk(process.id).file_contents(), &cluster.public_key(process.id));
        let is_log_intact = log.len() as u64 + 1 == process.node.next_audit_record_number();
        if !is_log_intact || (search.filter.since.is_some() && has_clock_gone_back(&log)) {
            return Ok(());
        }

        let problem = find_problem(&search, &found, &log, first_new_record);
        self.sim.violations.report_unless(Invariant::Audit, problem.is_none(), || {
            format!("a search on node {} {}: {:?}", process.id, problem.unwrap_or_default(), search.filter)
        });
        Ok(())
    }

    fn draw_search(&self, example: &NamedRecord) -> Search {
        let record = &example.record;
        let mut filter = RecordFilter { refused: self.prng.is_true_once_in(6), ..RecordFilter::default() };

        if self.prng.is_true_once_in(2) {
            filter.caller = record.caller.clone();
        }
        if self.prng.is_true_once_in(2) {
            filter.operations.extend(record.operation);
        }
        if self.prng.is_true_once_in(3) {
            filter.since = Some(UnixMs(record.time.0.saturating_sub(self.prng.in_range(0..120_000))));
            filter.until = Some(record.time.plus_ms(1));
        }

        let is_client_key = |name: &String| self.sim.keys.iter().any(|key| key.to_string() == *name);
        let subject = example.resource.clone().filter(is_client_key).filter(|_| self.prng.is_true_once_in(2));
        if subject.is_some() {
            filter.tags = Some(record.resource.into_iter().collect());
        }

        Search { filter, subject, allows_merging: self.prng.is_true_once_in(3) }
    }
}

async fn read_all_pages(
    process: &SimProcess,
    ctx: &RequestContext,
    search: &Search,
) -> Result<Vec<Arc<AuditRecord>>, Error> {
    let mut found = Vec::new();
    let mut cursor = None;

    loop {
        let request = SearchRequest {
            filter: search.filter.clone(),
            subjects: search.subject.iter().cloned().collect(),
            cursor,
            merge_period_ms: search.allows_merging.then_some(MERGE_PERIOD_MS),
            allows_repeats: false,
        };
        let page = process.node.audit().tail_audit(ctx, TailRequest::Search(Box::new(request))).await?;

        found.extend(page.records.into_iter().map(|named| named.record));
        cursor = page.search_progress.and_then(|progress| progress.next);
        if cursor.is_none() {
            return Ok(found);
        }
    }
}

/// Records from `first_new_record` on were written during the search, so the search may miss them.
fn find_problem(
    search: &Search,
    found: &[Arc<AuditRecord>],
    log: &[AuditRecord],
    first_new_record: u64,
) -> Option<String> {
    let any_tag = RecordFilter { tags: None, ..search.filter.clone() };
    let is_required = |record: &&AuditRecord| record.number < first_new_record && search.filter.matches(record);
    let required: Vec<_> = log.iter().filter(is_required).collect();
    let allowed: Vec<_> = log.iter().filter(|record| any_tag.matches(record)).collect();

    if search.allows_merging {
        let calls: u64 = found.iter().map(|record| record.count).sum();
        let calls_min: u64 = required.iter().map(|record| record.count).sum();
        let calls_max: u64 = allowed.iter().map(|record| record.count).sum();

        return (calls < calls_min || calls > calls_max)
            .then(|| format!("counts {calls} calls, but the log has {calls_min} to {calls_max}"));
    }

    let numbers: BTreeSet<u64> = found.iter().map(|record| record.number).collect();
    if numbers.len() < found.len() {
        return Some("returns a record twice".into());
    }
    if let Some(missed) = required.iter().find(|record| !numbers.contains(&record.number)) {
        return Some(format!("misses record {}", missed.number));
    }

    let is_allowed =
        |record: &AuditRecord| log.get(record.number as usize - 1) == Some(record) && any_tag.matches(record);
    let wrong = found.iter().find(|record| !is_allowed(record))?;
    Some(format!("returns record {}, which differs from the log or does not match", wrong.number))
}

fn has_clock_gone_back(log: &[AuditRecord]) -> bool {
    let mut latest = UnixMs(0);

    log.iter().any(|record| {
        latest = latest.max(record.time);
        latest.ms_since(record.time) >= CLOCK_SET_BACK_MS_MAX
    })
}
