//! A member that the mandate names misses the recovery: it follows the lost nodes again, and meets the new leader afterwards.

use super::network::{client_partition_rules, partition_rules};
use crate::lab::cluster::LabCluster;
use crate::lab::ids_except;
use crate::lab::interrupt::retry;
use crate::lab::network::{LabNetwork, RuleTable};
use crate::lab::operator::{ADMINISTRATOR, KEEPER, RETRY_TIME_MAX};
use crate::run_folder::NodeId;
use claviger_harness::Result;
use std::time::Duration;

/// More changes than the survivor needs log entries to begin its generation.
const LATE_CHANGES: usize = 5;
/// How long the straggler may take to stop after it can reach the survivor.
const STOP_TIME_MAX: Duration = Duration::from_secs(20);
/// The exit status with which a supervisor does not restart a node.
const EXIT_NEEDS_OPERATOR: i32 = 3;

pub(super) struct Straggler<'a> {
    pub node: NodeId,
    network: &'a LabNetwork,
    lost: &'a [NodeId],
    left: &'a [NodeId],
    /// The rules that keep it from one side or the other.
    cut: RuleTable,
}

impl<'a> Straggler<'a> {
    /// Lets the lost nodes, which are down, lead `node` again. Clients do not reach it meanwhile, because its answers would be lost.
    /// `cut` must hold all rules between the lost nodes and those that are left.
    pub fn follow_lost_nodes(
        cluster: &mut LabCluster,
        network: &'a LabNetwork,
        node: NodeId,
        (lost, left): (&'a [NodeId], &'a [NodeId]),
        cut: RuleTable,
    ) -> Result<Straggler<'a>> {
        let (run, old_side) = (cluster.run, [lost, &[node]].concat());
        let rules =
            [partition_rules(run, &old_side, &ids_except(left, &[node])), client_partition_rules(run, &old_side)];
        let straggler = Straggler { node, network, lost, left, cut: network.add_rules(&rules.concat())? };
        network.remove_rules(cut)?;
        // They stay sealed. A sealed node leads and stores what an open one signs.
        cluster.start_nodes(lost)?;
        let mut attempts = 0;
        for _ in 0..LATE_CHANGES {
            retry(RETRY_TIME_MAX, || {
                attempts += 1;
                cluster.operator.run_as_expecting_success(KEEPER, &[node], &format!("key create late-{attempts}"))
            })?;
        }
        cluster.kill_nodes(lost)?;
        Ok(straggler)
    }

    /// Lets it reach the new generation. Returns what is wrong, unless it stops and says why. It is down afterwards.
    pub fn meet_survivor(self, cluster: &mut LabCluster) -> Result<Option<String>> {
        self.network.add_rules(&partition_rules(cluster.run, self.lost, self.left))?;
        self.network.remove_rules(self.cut)?;
        let Ok(exit) = cluster.process(self.node)?.wait(STOP_TIME_MAX) else {
            let status = cluster.operator.run_as(ADMINISTRATOR, &[self.node], "operator status --ready")?;
            cluster.kill_nodes(&[self.node])?;
            return Ok(Some(format!("it goes on running, and says: {}", status.text().trim())));
        };
        let log = cluster.read_log(self.node)?;
        let last_line = log.lines().last().unwrap_or_default();
        let is_right = exit.code() == Some(EXIT_NEEDS_OPERATOR) && last_line.contains("missed a recovery");
        Ok((!is_right).then(|| format!("it has ended ({exit}): {last_line}")))
    }
}
