//! Faults that hit the signing keys in the HSMs.

use super::ActiveFault;
use crate::hsm_token::HsmFault;
use claviger_core::name::NodeId;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a fault waits for a follower to propose a version in the HSM. The workload adds about five in this time.
const VERSION_WAIT: Duration = Duration::from_secs(90);
/// The longest time from the generation of a key to its proposal: the members' test, with some margin.
const PROPOSAL_WAIT: Duration = Duration::from_secs(8);

impl ActiveFault {
    /// Hits any number of HSMs, so that a new key sometimes has a majority of voters, and sometimes not.
    pub(super) async fn break_hsms_for_duration(&self, fault: HsmFault) {
        self.count_fault_as_injected();
        let token = &self.sim.cluster.hsm_token;
        let nodes = self.random_nodes(self.prng.in_range(1..self.sim.plan.nodes + 1) as usize);
        self.sim.trace.log_and_keep_for_report(0, &format!("the HSMs of {nodes:?}: {fault:?}"));
        nodes.iter().for_each(|node| token.begin_fault(*node, fault));
        self.sleep_for_fault_duration().await;
        nodes.iter().for_each(|node| token.end_fault(*node, fault));
    }

    pub(super) async fn delete_hsm_object_for_duration(&self) {
        let token = &self.sim.cluster.hsm_token;
        let Some(id) = token.delete_recent_object(&self.prng) else { return };
        self.count_fault_as_injected();
        self.sim.trace.log_and_keep_for_report(0, &format!("an operator deletes HSM object {}", hex::encode(&id)));
        self.sleep_for_fault_duration().await;
        token.restore_object(&id);
    }

    /// The leader gets the proposal and can commit it. The proposer first waits for the outcome and then tries to cancel the
    /// transaction, so it must stay cut off for two waits.
    pub(super) async fn hide_outcome_of_hsm_version(&self) {
        let Ok(node) = timeout(VERSION_WAIT, self.wait_for_proposal_of_hsm_version()).await else { return };
        self.count_fault_as_injected();
        self.sim.trace.log_and_keep_for_report(node.0, "its Raft frames are dropped after a proposal");
        self.sim.cluster.network.block_raft(node);
        sleep(2 * self.sim.plan.request_wait + Duration::from_secs(2)).await;
        self.sim.cluster.network.unblock_raft(&[node]);
    }

    /// Records are encrypted, so this takes the first version that a node proposes after it has generated a key. A leader sends
    /// no proposals.
    async fn wait_for_proposal_of_hsm_version(&self) -> NodeId {
        let cluster = &self.sim.cluster;
        loop {
            let node = cluster.hsm_token.wait_for_generation().await.expect("the token outlives the faults");
            if cluster.leader() != Some(node)
                && timeout(PROPOSAL_WAIT, cluster.network.wait_for_proposed_version(node)).await.is_ok()
            {
                return node;
            }
        }
    }
}
