//! Links at the limits that the manual allows.

use super::ActiveFault;

/// 4 Mbit/s.
const NARROW_BYTES_PER_MS: u64 = 500;

impl ActiveFault {
    pub(super) async fn narrow_link_of_leader(&self) {
        self.count_fault_as_injected();
        let leader = self.leader_or_random_voter();
        self.sim.trace.log_and_keep_for_report(leader.0, "its frames share a narrow link");

        self.sim.cluster.network.share_narrow_link(leader, NARROW_BYTES_PER_MS);
        self.sleep_for_fault_duration().await;
        self.sim.cluster.network.heal_slow_links();
    }

    pub(super) async fn move_voters_apart(&self) {
        self.count_fault_as_injected();
        let voters = self.sim.cluster.voters_not_lost();
        let far = if self.prng.is_true_once_in(2) { voters.clone() } else { self.random_minority() };
        let one_way_us = self.prng.in_range(30..self.sim.plan.timings.heartbeat_ms + 1) * 1_000 / 2;
        self.sim.trace.log_and_keep_for_report(0, &format!("{far:?} are {one_way_us} us from the other voters"));

        let network = &self.sim.cluster.network;
        for node in far {
            for other in voters.iter().filter(|other| **other != node) {
                network.add_link_latency(node, *other, one_way_us);
                network.add_link_latency(*other, node, one_way_us);
            }
        }
        self.sleep_for_fault_duration().await;
        network.heal_slow_links();
    }
}
