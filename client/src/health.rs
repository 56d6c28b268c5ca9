//! Decides from a node's answer whether it can serve calls that use keys.

use crate::attempt::is_from_cut_off_node;
use claviger_proto::v1::{GetClusterStatusResponse, SealState};
use tonic::{Request, Response, Status, transport::Channel};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

pub(crate) async fn check_health_with_current_data(
    channel: Channel,
    request: Request<HealthCheckRequest>,
) -> Result<Response<bool>, Status> {
    let health = HealthClient::new(channel).check(request).await?;
    let is_current = !is_from_cut_off_node(&health);
    Ok(health.map(|health| is_current && health.status() == ServingStatus::Serving))
}

/// Returns true if the node that sent this status can answer calls that use a key. Nodes before 0.3.0 do not report this directly. Such
/// a node counts as serving if it is open and reaches a majority of the voters.
pub(crate) fn is_node_serving(status: &GetClusterStatusResponse) -> bool {
    if let Some(serving) = status.nodes.iter().find(|node| node.node == status.node).and_then(|node| node.serving) {
        return serving;
    }

    let is_open = status.nodes.iter().any(|node| node.node == status.node && node.state() == SealState::Open);
    let voters = || status.nodes.iter().filter(|node| node.votes);
    let unreachable = voters().filter(|node| !node.reachable).count();
    is_open && (unreachable == 0 || 2 * unreachable < voters().count())
}
