//! Says why the cluster's feature level has not risen.

use claviger_client::v1::{GetClusterStatusResponse, MemberRole, NodeStatus, SealState};
use claviger_core::feature_level::FeatureLevel;

/// Says what must happen before the feature level rises. Returns None if no member supports a higher level, or if the level is about to
/// rise.
pub fn describe_feature_level_wait(cluster: &GetClusterStatusResponse) -> Option<String> {
    let level = cluster.feature_level;
    let members = || cluster.nodes.iter().filter(|node| node.wanted() != MemberRole::Retired);
    let next = members().map(|node| node.feature_level).max().filter(|next| *next > level)?;

    let conditions = Vec::from_iter(members().flat_map(|node| list_unmet_conditions(node, level, next)));
    if conditions.is_empty() {
        let is_sealed = members().all(|node| node.state() != SealState::Open);
        return is_sealed.then(|| format!("feature level {next} begins when a node is open"));
    }
    Some(format!("feature level {level}: it becomes {next} when {}", conditions.join(" and ")))
}

fn list_unmet_conditions(member: &NodeStatus, level: u32, next: u32) -> Vec<String> {
    let node = member.node;
    let must_be_open = member.wanted() == MemberRole::Voter && !member.witness && level > FeatureLevel::FIRST.0;

    let mut conditions = Vec::new();
    if member.feature_level == 0 {
        conditions.push(format!("node {node} answers"));
    } else if member.feature_level < next {
        conditions.push(format!("node {node} runs a newer release"));
    } else if must_be_open && member.state() != SealState::Open {
        conditions.push(format!("node {node} is open"));
    }

    if (1..next).contains(&member.feature_level_max) {
        conditions.push(format!("node {node} restarts without the setting [node] feature_level_max"));
    }
    conditions
}
