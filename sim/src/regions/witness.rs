//! A witness votes, but never opens, never gets the root key, and passes on the lead.

use super::calls::RegionCalls;
use crate::api::POLL_INTERVAL;
use crate::invariants::{Invariant, Violations};
use crate::missed_recovery::poll_until;
use crate::network::NetworkTap;
use crate::simulation::Simulation;
use bytes::Bytes;
use claviger_core::name::NodeId;
use claviger_env::network::{Frame, FrameKind, PeerCertificate};
use claviger_proto::peer::v1::{RootRequest, root_request};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TRANSFER_WAIT: Duration = Duration::from_secs(5);
/// A restarted node needs some seconds until its connections count as steady, and an election may follow.
const HAND_OVER_MAX: Duration = Duration::from_secs(30);

pub struct Witness<'a> {
    sim: &'a Simulation,
    calls: &'a RegionCalls<'a>,
    id: NodeId,
}

impl<'a> Witness<'a> {
    /// The simulator does not mark it as a voter, because it expects all of those to open.
    pub async fn join(sim: &'a Simulation, calls: &'a RegionCalls<'a>) -> Option<Witness<'a>> {
        let id = sim.cluster.add_machine_for_join();
        sim.cluster.network.add_tap(Arc::new(RootKeyTap { witness: id, violations: sim.violations.clone() }));

        calls.join(id, true).await?;
        calls.promote(id).await?;
        sim.trace.log_and_keep_for_report(id.0, "votes as a witness");
        Some(Witness { sim, calls, id })
    }

    pub async fn keep_checking_sealed(&self) {
        loop {
            let is_open = self.sim.cluster.running_process(self.id).is_some_and(|process| process.node.is_open());
            self.sim.violations.report_unless(Invariant::Sealed, !is_open, || format!("witness {} is open", self.id));
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn rotate_root_restart_and_lead(&self) -> Option<()> {
        let cluster = &self.sim.cluster;
        self.calls.rotate_root().await?;

        // In some clusters, a node that restarts asks its peers for the root key.
        cluster.crash_node(self.id).await;
        self.calls.retry("let the witness lead", async || self.try_take_lead().await).await?;
        self.sim.trace.log_and_keep_for_report(self.id.0, "leads as a witness");

        let read_leader = || cluster.running_process(cluster.leader()?);
        let has_open_leader = async || read_leader().is_some_and(|leader| leader.node.is_open());
        let has_passed_lead = poll_until(self.sim, HAND_OVER_MAX, has_open_leader).await;
        self.sim.violations.report_unless(Invariant::HandOver, has_passed_lead, || {
            format!("no open voter leads {HAND_OVER_MAX:?} after witness {} took the lead", self.id)
        });
        Some(())
    }

    /// Calls the ledger, because the API refuses a witness as the successor. An election can still choose one.
    async fn try_take_lead(&self) -> bool {
        let cluster = &self.sim.cluster;
        let Some(leader) = cluster.leader().and_then(|id| cluster.running_process(id)) else { return false };

        if leader.id != self.id {
            let ledger = leader.node.ledger().clone();
            let id = self.id;
            let _ = leader.context.spawn(async move { ledger.transfer_leader_to(id, TRANSFER_WAIT).await }).await;
        }
        cluster.leader() == Some(self.id)
    }
}

/// Sees a root key on its way to the witness, even if the witness then refuses it.
struct RootKeyTap {
    witness: NodeId,
    violations: Arc<Violations>,
}

impl NetworkTap for RootKeyTap {
    fn on_request(&self, from: PeerCertificate, to: NodeId, _: Instant, frame: &Frame) {
        if frame.kind != FrameKind::Root {
            return;
        }

        let step = RootRequest::decode(frame.body.clone()).ok().and_then(|request| request.step);
        if matches!(step, Some(root_request::Step::Give(_))) {
            self.violations.report_unless(Invariant::Sealed, to != self.witness, || {
                format!("node {} sends the root key to witness {to}", from.claimed_id)
            });
        }
    }

    fn on_response(&self, _: NodeId, _: NodeId, _: &Frame, _: &Result<Bytes, String>) {}
}
