//! Describes whether each node could unseal itself with its HSM or unwrap program.

use crate::display::format_nodes;
use claviger_client::v1::{NodeStatus, SealState};

/// Returns None if the node does not report whether it can open itself.
pub fn opens_itself(auto_unseal: &str) -> Option<bool> {
    (!auto_unseal.is_empty()).then(|| auto_unseal == "ready")
}

/// Says why the node cannot open itself, and how to fix that. Returns None if no problem is known.
pub fn describe_auto_unseal_problem(node: &NodeStatus) -> Option<String> {
    let first = if node.state() == SealState::Open { "" } else { "let custodians open it, and then " };
    let add = format!("{first}run `claviger operator slot add` with its address in --addr");
    let why = match node.auto_unseal.as_str() {
        "hsm_away" => "its HSM or program cannot be used. The node's log says why".to_owned(),
        "no_slot" => format!("its key fits no slot. To add one, {add}"),
        "wrong_key" => format!("its key fits no slot. Put its old key back, or {add}"),
        "no_hsm" => "it has a slot, but no [hsm] in its configuration. Put the [hsm] section back, or remove the slot"
            .to_owned(),
        _ => return None,
    };
    Some(format!("Node {} cannot open itself: {why}.", node.node))
}

/// Returns sentences about which members can open themselves. Returns an empty list for a cluster without HSMs.
pub fn describe_auto_unseal(members: &[&NodeStatus]) -> Vec<String> {
    let list = |(state, title): (&str, &str)| {
        let nodes: Vec<u64> = members.iter().filter(|node| node.auto_unseal == state).map(|node| node.node).collect();
        (!nodes.is_empty()).then(|| format!("{title}: {}.", format_nodes(nodes.iter())))
    };
    let good = [("ready", "Can open itself after a restart"), ("with_custodians", "Custodians can use the HSM of")];
    let problems = members.iter().filter_map(|node| describe_auto_unseal_problem(node));
    good.into_iter().filter_map(list).chain(problems).collect()
}
