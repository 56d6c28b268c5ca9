//! Finds the survivor of a recovery when the command has several addresses.

use crate::commands::status::GatheredStatus;
use crate::failure::Failure;
use claviger_client::v1::{NodeStatus, SealState};
use claviger_client::{Client, Endpoint};
use std::cmp::Reverse;

pub struct Survivor {
    pub endpoint: Endpoint,
    pub client: Client,
}

/// Returns the node at the client's only address as the survivor. Returns None if the client has several addresses.
pub fn from_single_address(client: &Client) -> Option<Survivor> {
    let [(endpoint, client)] = client.each().try_into().ok()?;
    Some(Survivor { endpoint, client })
}

/// Chooses the survivor, which is the node that continues the cluster. Also returns the other nodes that remain members.
pub async fn propose(client: &Client) -> Result<(Survivor, Vec<u64>), Failure> {
    let status = GatheredStatus::gather(client).await?;
    let remaining = Vec::from_iter(status.members().filter(|node| has_its_data(node)));

    let (node, stay) = choose(&remaining, status.node_that_asks_for_mandate()).ok_or_else(|| {
        Failure::new("no node that answers can continue the cluster")
            .with_next_step("start the remaining nodes, or restore a backup (deploy/runbooks/nothing-left.md)")
    })?;
    let survivor = find_address(client, &status, node).ok_or_else(|| {
        Failure::new(format!("node {node} has the longest log, but did not answer at any of these addresses"))
            .with_next_step("add its address to --addr")
    })?;
    Ok((survivor, stay))
}

/// Finds the node that asks for a mandate, so that a custodian can sign it.
pub async fn find_node_that_asks(client: &Client) -> Result<Survivor, Failure> {
    if let Some(survivor) = from_single_address(client) {
        return Ok(survivor);
    }

    let status = GatheredStatus::gather_seal_statuses(client).await?;
    let mut asking =
        Vec::from_iter(status.seal_statuses().filter(|seal| seal.has_recovery == Some(true)).map(|seal| seal.node));
    asking.sort_unstable();
    asking.dedup();

    let problem =
        if asking.is_empty() { "none of these nodes asks for a mandate" } else { "several nodes ask for a mandate" };
    let found = if let [node] = asking[..] { find_address(client, &status, node) } else { None };
    found.ok_or_else(|| {
        Failure::new(problem)
            .with_next_step("ask the operator for the address of one node, and name it with --addr HOST:PORT")
    })
}

pub fn has_its_data(node: &NodeStatus) -> bool {
    node.reachable && node.state() != SealState::Uninitialized
}

/// Chooses the survivor. If a node is already asking for a mandate, chooses that node again, so that repeating the command keeps the
/// signatures collected so far.
fn choose(remaining: &[&NodeStatus], asking: Option<u64>) -> Option<(u64, Vec<u64>)> {
    // Among nodes with equally long logs, prefer the leader. A leader keeps its role even after it has lost its majority. The nodes refuse
    // a mandate that keeps the leader as a member but makes another node the survivor. Also prefer a sealed node. The survivor restarts
    // and is then sealed for a while, so choosing a node that is already sealed disrupts programs least.
    let rank = |node: &&&NodeStatus| {
        (
            Some(node.node) == asking,
            node.last_log_index,
            node.role == "leader",
            node.votes,
            node.state() == SealState::Sealed,
            Reverse(node.node),
        )
    };
    let survivor = remaining.iter().filter(|node| !node.witness).max_by_key(rank)?;

    let can_follow = |node: &&&NodeStatus| !node.witness || node.last_log_index <= survivor.last_log_index;
    let stay = remaining.iter().filter(|node| node.node != survivor.node).filter(can_follow);
    Some((survivor.node, stay.map(|node| node.node).collect()))
}

fn find_address(client: &Client, status: &GatheredStatus, node: u64) -> Option<Survivor> {
    let (address, _) = status.nodes.iter().find(|(_, seal)| seal.as_ref().is_ok_and(|seal| seal.node == node))?;
    let (endpoint, client) = client.each().into_iter().find(|(endpoint, _)| endpoint == address)?;
    Some(Survivor { endpoint, client })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node: u64, last_log_index: u64) -> NodeStatus {
        NodeStatus { node, last_log_index, witness: node == 7, ..Default::default() }
    }

    #[test]
    fn longest_log_survives_unless_another_node_asks_already() {
        let remaining = [&node(4, 10), &node(5, 11), &node(6, 11)];
        assert_eq!(choose(&remaining, None), Some((5, vec![4, 6])));
        assert_eq!(choose(&remaining, Some(6)), Some((6, vec![4, 5])));
    }

    #[test]
    fn leader_that_has_lost_its_majority_survives() {
        let leader = NodeStatus { role: "leader".into(), ..node(4, 10) };
        assert_eq!(choose(&[&node(3, 10), &leader], None), Some((4, vec![3])));
    }

    #[test]
    fn witness_never_survives_and_stays_only_if_it_can_follow() {
        assert_eq!(choose(&[&node(4, 10), &node(7, 10)], None), Some((4, vec![7])));
        assert_eq!(choose(&[&node(4, 10), &node(7, 11)], None), Some((4, vec![])));
        assert_eq!(choose(&[&node(7, 11)], None), None);
    }
}
