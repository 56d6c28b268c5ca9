//! Checks that run before a node is retired: is it the right node, and can the cluster work without it?

use crate::confirm::confirm_or_require_yes_flag;
use crate::display::seal_state_label;
use crate::failure::Failure;
use claviger_client::v1::{GetClusterStatusResponse, MemberRole, NodeStatus, SealState};

/// Asks for confirmation if the node to retire still answers. The user may have mistyped its number, and retirement is permanent.
pub(super) fn confirm_if_node_answers(
    status: &GetClusterStatusResponse,
    node: u64,
    replaced: bool,
) -> Result<(), Failure> {
    let Some(mut warning) = describe_answering_node(status, node) else { return Ok(()) };
    if !replaced && let Some(left) = remaining_voters_warning(status, node) {
        let end = if warning.ends_with('?') { "" } else { "." };
        warning = format!("{warning}{end} {left}");
    }
    confirm_or_require_yes_flag(&warning, &format!("retire node {node} permanently"))
}

/// Says that the node answers, and lists the nodes that do not. Returns None if the node does not answer or has lost its data.
fn describe_answering_node(status: &GetClusterStatusResponse, node: u64) -> Option<String> {
    let one = status.nodes.iter().find(|one| one.node == node && has_its_data(one))?;
    let lost = status.nodes.iter().filter(|one| one.wanted() != MemberRole::Retired && !has_its_data(one));
    let lost: Vec<u64> = lost.map(|one| one.node).collect();

    let meant = match &lost[..] {
        [] => String::new(),
        [lost] => format!("; node {lost} does not: did you mean {lost}?"),
        [others @ .., last] => {
            let others: Vec<String> = others.iter().map(u64::to_string).collect();
            format!("; nodes {} and {last} do not: did you mean one of them?", others.join(", "))
        }
    };
    Some(format!("node {node} is {} and answers{meant}", seal_state_label(one.state)))
}

/// Returns true if the node answers and still has its data. A member with an empty disk also answers, but its data is lost.
fn has_its_data(node: &NodeStatus) -> bool {
    node.reachable && matches!(node.state(), SealState::Open | SealState::Sealed)
}

/// Returns a warning if so few voters remain without `node` that one more failure would stop the cluster.
pub(super) fn remaining_voters_warning(status: &GetClusterStatusResponse, node: u64) -> Option<String> {
    let voters = status.nodes.iter().filter(|one| one.node != node && one.wanted() == MemberRole::Voter);
    let voters: Vec<u64> = voters.map(|one| one.node).collect();
    match voters[..] {
        [last] => Some(format!(
            "Without node {node} only one voting disk is left, on node {last}: if it fails, the cluster stops and keys may be lost"
        )),
        [_, _] => Some(format!("Without node {node} two nodes vote: if one of them fails, the cluster stops")),
        _ => None,
    }
}

/// Returns a warning if there are fewer than three voters, or an even number of voters.
pub(super) fn voter_count_warning(voters: usize) -> Option<String> {
    match voters {
        1 => Some("One node votes: if its disk fails, the cluster stops and keys may be lost".into()),
        2 => Some("Two nodes vote: if one of them fails, the cluster stops".into()),
        even if even % 2 == 0 => {
            Some(format!("{even} nodes vote: they tolerate only as many failures as {} nodes would", even - 1))
        }
        _ => None,
    }
}

/// Refuses to retire the only open node: the others could serve no calls until custodians open them.
pub(super) fn check_not_last_open_node(status: &GetClusterStatusResponse, node: u64) -> Result<(), Failure> {
    let open = |one: &&NodeStatus| one.reachable && one.state() == SealState::Open;
    let left = |one: &&NodeStatus| one.node != node && one.wanted() != MemberRole::Retired;
    let nodes = || status.nodes.iter().filter(open);
    if nodes().any(|one| one.node == node) && !nodes().any(|one| left(&one)) {
        return Err(Failure::new(format!("node {node} is the only open node: without it the cluster serves no calls"))
            .with_next_step("open another node first: `claviger operator unseal`"));
    }
    Ok(())
}

/// Formats the result of retiring `node`, and lists the members that have not confirmed the retirement.
pub(super) fn retirement_text(node: u64, unconfirmed: &[u64]) -> String {
    if unconfirmed.is_empty() {
        return format!("node {node} is retired; every node has confirmed it");
    }
    let left: Vec<String> = unconfirmed.iter().map(u64::to_string).collect();
    format!("node {node} is retired; not confirmed by {}: they accept its messages until they confirm", left.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node: u64, state: SealState) -> NodeStatus {
        let (state, wanted) = (state.into(), MemberRole::Voter.into());
        NodeStatus { node, votes: true, seated: true, reachable: true, state, wanted, ..Default::default() }
    }

    fn unreachable_node(number: u64) -> NodeStatus {
        NodeStatus { reachable: false, ..node(number, SealState::Unspecified) }
    }

    fn cluster_status(nodes: Vec<NodeStatus>) -> GetClusterStatusResponse {
        GetClusterStatusResponse { nodes, ..Default::default() }
    }

    #[test]
    fn warning_for_an_answering_node_names_the_lost_nodes() {
        let (one, two) = (node(1, SealState::Open), node(2, SealState::Sealed));
        let describe = |nodes: &[&NodeStatus], number| {
            describe_answering_node(&cluster_status(nodes.iter().copied().cloned().collect()), number)
        };
        assert_eq!(describe(&[&one, &two], 2).unwrap(), "node 2 is sealed and answers");
        let one_lost = describe(&[&one, &two, &unreachable_node(3)], 1).unwrap();
        assert_eq!(one_lost, "node 1 is open and answers; node 3 does not: did you mean 3?");
        let wiped = node(5, SealState::Uninitialized);
        let some_lost = describe(&[&one, &two, &unreachable_node(3), &unreachable_node(4), &wiped], 1).unwrap();
        assert!(some_lost.ends_with("; nodes 3, 4 and 5 do not: did you mean one of them?"), "{some_lost}");
        let retired = NodeStatus { wanted: MemberRole::Retired.into(), ..unreachable_node(3) };
        assert_eq!(describe(&[&one, &retired], 1).unwrap(), "node 1 is open and answers");
        assert_eq!(
            (describe(&[&one, &unreachable_node(3)], 3), describe(&[&one, &wiped], 5)),
            (None, None),
            "these are lost"
        );
    }

    #[test]
    fn removal_warns_if_one_or_two_voters_remain() {
        let all = |count: u64| cluster_status((1..=count).map(|number| node(number, SealState::Open)).collect());
        let left = remaining_voters_warning(&all(2), 2).unwrap();
        assert!(left.contains("only one voting disk is left, on node 1"), "{left}");
        assert!(remaining_voters_warning(&all(3), 2).unwrap().contains("two nodes vote"));
        assert_eq!(remaining_voters_warning(&all(4), 2), None);
    }

    #[test]
    fn refuses_to_remove_the_only_open_node() {
        let status = |second| cluster_status(vec![node(1, SealState::Open), node(2, second)]);
        let one = status(SealState::Sealed);
        assert!(check_not_last_open_node(&one, 1).is_err_and(|error| error.message.contains("only open node")));
        assert!(check_not_last_open_node(&one, 2).is_ok());
        assert!(check_not_last_open_node(&status(SealState::Open), 1).is_ok());
    }

    #[test]
    fn retirement_text_names_unconfirmed_nodes() {
        assert_eq!(retirement_text(3, &[]), "node 3 is retired; every node has confirmed it");
        assert!(retirement_text(3, &[2, 5]).contains("not confirmed by 2, 5"));
    }
}
