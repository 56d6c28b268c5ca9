//! `claviger operator members`: the table of nodes. Other commands use the same labels for a node's role and state.

use crate::display::seal_state_label;
use crate::failure::Failure;
use crate::output::{CommandReport, format_table};
use crate::settings::CliSettings;
use claviger_client::v1;
use serde_json::{Value, json};

pub async fn show_members(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let status = settings.new_client()?.newest_cluster_status().await?;
    let rows: Vec<Vec<String>> = status.nodes.iter().map(|node| member_row(node, status.leader)).collect();

    let json = json!({
        "roster_epoch": status.roster_epoch, "moving": status.moving, "leader": status.leader,
        "nodes": status.nodes.iter().map(member_json).collect::<Vec<_>>(),
    });

    let moving = if status.moving { "\nthe votes are moving from one set of nodes to another" } else { "" };
    let head = ["node", "wanted", "is", "state", "log", "applied", "address", "identity"];
    let members = table_with_locations(&head, rows, &status.nodes);
    Ok(CommandReport::new(json, format!("member list epoch {}{moving}\n{members}", status.roster_epoch)))
}

/// The label for a voter without data. A node cannot tell a wiped disk from an unmounted disk. So the label asks the operator to check the
/// mount before replacing the node, which cannot be undone.
pub const NO_DATA_LABEL: &str = "no data: is its disk mounted?";

/// Returns the label for a node's seal state. A voter without data is missing its disk. A learner without data may still be waiting
/// for its first data.
pub fn member_state_label(node: &v1::NodeStatus) -> &'static str {
    match (node.wanted(), node.reachable) {
        (v1::MemberRole::Retired, _) => "retired",
        (_, false) if node.refuses => "answers, but refuses the node that was asked",
        (_, false) => "unreachable",
        (_, true) if node.votes && node.state() == v1::SealState::Uninitialized => NO_DATA_LABEL,
        (_, true) if node.witness && node.state() == v1::SealState::Sealed => "witness",
        (_, true) if node.not_serving_reason == "cut_off" => "open, cut off",
        (_, true) if node.state() == v1::SealState::Open && node.serving == Some(false) => "open, cannot answer",
        (_, true) => seal_state_label(node.state),
    }
}

/// The node's role in the member list.
pub fn wanted_role_label(role: v1::MemberRole) -> &'static str {
    match role {
        v1::MemberRole::Unspecified => "founder",
        v1::MemberRole::Voter => "voter",
        v1::MemberRole::Learner => "learner",
        v1::MemberRole::Retired => "retired",
    }
}

/// A table of nodes, with a column for their locations if any node has one.
pub fn table_with_locations(head: &[&str], mut rows: Vec<Vec<String>>, nodes: &[v1::NodeStatus]) -> String {
    if nodes.iter().all(|node| node.location.is_empty()) {
        return format_table(head, &rows);
    }

    for (row, node) in rows.iter_mut().zip(nodes) {
        row.push(node.location.clone());
    }
    format_table(&[head, &["location"]].concat(), &rows)
}

/// The node's present role in Raft.
fn raft_role_label(node: &v1::NodeStatus, leader: u64) -> &'static str {
    match (node.seated, node.votes) {
        (_, true) if node.node == leader => "leader",
        (_, true) => "voter",
        (true, false) => "learner",
        (false, false) => "-",
    }
}

fn member_row(node: &v1::NodeStatus, leader: u64) -> Vec<String> {
    let identity = hex::encode(&node.key_hash);
    vec![
        node.node.to_string(),
        wanted_role_label(node.wanted()).into(),
        raft_role_label(node, leader).into(),
        if node.wanted() == v1::MemberRole::Retired { "-" } else { member_state_label(node) }.into(),
        node.last_log_index.to_string(),
        node.applied_index.to_string(),
        node.address.clone(),
        identity.get(..16).unwrap_or_default().into(),
    ]
}

fn member_json(node: &v1::NodeStatus) -> Value {
    json!({
        "node": node.node, "wanted": wanted_role_label(node.wanted()), "seated": node.seated, "votes": node.votes,
        "reachable": node.reachable, "state": seal_state_label(node.state), "last_log_index": node.last_log_index,
        "applied_index": node.applied_index, "matched_index": node.matched_index, "address": node.address,
        "key_hash": hex::encode(&node.key_hash), "disk": hex::encode(&node.disk), "links": node.links,
        "location": node.location, "witness": node.witness,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_shown_as_leader_voter_or_learner() {
        let node = |votes| v1::NodeStatus { node: 1, votes, seated: true, ..Default::default() };

        assert_eq!(raft_role_label(&node(true), 1), "leader");
        assert_eq!(raft_role_label(&node(true), 2), "voter");
        assert_eq!(raft_role_label(&node(false), 2), "learner");
    }
}
