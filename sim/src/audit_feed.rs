//! Workload that collects the audit logs with `ReadAudit`. It follows one node for a few batches, saves the cursor if
//! the answer arrives, and later continues there.

use crate::api::ApiCall;
use crate::cluster::SimProcess;
use crate::invariants::Invariant;
use crate::invariants::audit::FeedBatch;
use crate::invariants::tenants::check_names_are_of_tenant;
use crate::monitor::check_durable_audit_records;
use crate::simulation::Simulation;
use crate::teams::{parse_tenant, tenant_administrator};
use claviger_core::error::Error;
use claviger_core::policy::Operation;
use claviger_server::service::RequestContext;
use claviger_server::{AuditCursor, ReadAuditRequest, ReadStart};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Most batches of one call. A batch ends with its file, and a follower may wait ten seconds for it.
const BATCHES_MAX: u64 = 5;

/// Reads the records of `tenant` as its administrator, or all records as the root operator, until the load ends.
pub async fn run_audit_feed_workload(sim: Arc<Simulation>, tenant: Option<&'static str>) {
    let prng = sim.new_prng_for_purpose(&format!("audit feed of {tenant:?}"));
    let principal = tenant.map_or_else(|| sim.root.clone(), |tenant| tenant_administrator(&sim, tenant));
    let mut cursors = BTreeMap::new();
    while !sim.is_load_over() {
        tokio::time::sleep(Duration::from_millis(prng.in_range(500..6_000))).await;
        let Some(node) = prng.pick(&sim.cluster.nodes_that_support_teams()).copied() else { continue };
        let reader = FeedReader { sim: sim.clone(), tenant, cursor: cursors.get(&node).copied() };
        let (follow, batches) = (prng.is_true_once_in(2), prng.in_range(1..BATCHES_MAX + 1));
        let call = ApiCall { principal: &principal, ..ApiCall::as_root(&sim, Operation::ReadAudit, &prng) };
        let read = call.run_on_node(node, move |process, ctx| Box::pin(reader.read(process, ctx, follow, batches)));
        let Some(answer) = read.await.answer else { continue };
        sim.violations.report_unless(Invariant::Audit, !matches!(answer, Err(Error::InvalidRequest(_))), || {
            format!("node {node} refuses a saved cursor: {answer:?}")
        });
        cursors.extend(answer.ok().flatten().map(|cursor| (node, cursor)));
    }
}

/// The part of a call that runs on the node.
struct FeedReader {
    sim: Arc<Simulation>,
    tenant: Option<&'static str>,
    cursor: Option<AuditCursor>,
}

impl FeedReader {
    /// Checks each batch at the moment when it leaves the node. Returns the last cursor.
    async fn read(
        mut self,
        process: SimProcess,
        ctx: &RequestContext,
        follow: bool,
        batches: u64,
    ) -> Result<Option<AuditCursor>, Error> {
        let (sim, tenant) = (&self.sim, self.tenant.map(parse_tenant));
        let tenant_tag = tenant.as_ref().zip(sim.oracle.get()).map(|(tenant, oracle)| oracle.tenant_tag(tenant));
        let start = self.cursor.map_or(ReadStart::Oldest, ReadStart::After);
        let request = ReadAuditRequest { tenant, start, follow, ..ReadAuditRequest::default() };
        let mut feed = process.node.audit().read_audit(ctx, request).await?;
        for _ in 0..batches {
            let Some(batch) = feed.next_batch().await? else { break };
            check_durable_audit_records(sim, &process);
            sim.invariants.audit.check_feed_batch(&FeedBatch {
                node: process.id,
                tenant: tenant_tag,
                numbers: self.cursor.map_or(1, |cursor| cursor.next_record_number())..batch.cursor.next_record_number(),
                records: batch.records.iter().map(|named| &*named.record).collect(),
            });
            if let Some(tenant) = self.tenant {
                let names = batch.records.iter().flat_map(|named| named.resource.iter().chain(&named.destination));
                check_names_are_of_tenant(&sim.violations, tenant, names.map(String::as_str));
            }
            self.cursor = Some(batch.cursor);
        }
        Ok(self.cursor)
    }
}
