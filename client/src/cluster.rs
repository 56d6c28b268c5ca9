//! Status and members of the cluster: `claviger.v1.Cluster`.

use crate::call::Client;
use crate::error::Error;
use crate::health::check_health_with_current_data;
use claviger_proto::headers;
use claviger_proto::v1::RetryPolicy;
use claviger_proto::{rpc, v1};
use std::time::Duration;
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

/// Longest wait for the other nodes after the first one has answered.
const OTHERS_WAIT: Duration = Duration::from_millis(500);

/// Returns a pair that orders statuses from old to new. It increases with every change of the members or of the state.
fn member_list_epoch_and_revision(status: &v1::GetClusterStatusResponse) -> (u64, u64) {
    (status.roster_epoch, status.revision)
}

/// Reading the status needs no quorum.
impl Client {
    /// Returns true if the node that is asked can answer calls that use keys (`grpc.health.v1`). The check needs no right, and leaves no
    /// audit record. Choose the node with [`Client::each`].
    pub async fn is_serving(&self) -> Result<bool, Error> {
        let request = HealthCheckRequest { service: v1::crypto_server::SERVICE_NAME.into() };
        let send = |channel, request| async move { HealthClient::new(channel).check(request).await };
        Ok(self.call_with_failover(RetryPolicy::Always, request, send).await?.status() == ServingStatus::Serving)
    }

    /// Like [`Client::is_serving`], but returns false if the node has no leader, even if it still answers calls that use keys.
    pub async fn is_serving_current_data(&self) -> Result<bool, Error> {
        let request = HealthCheckRequest { service: v1::crypto_server::SERVICE_NAME.into() };
        self.call_with_failover(RetryPolicy::Always, request, check_health_with_current_data).await
    }

    /// The status of every node, as the answering node sees it.
    pub async fn cluster_status(&self) -> Result<v1::GetClusterStatusResponse, Error> {
        self.call(rpc::GetClusterStatus, v1::GetClusterStatusRequest {}).await
    }

    /// Returns the status of every node, as seen by the node with the newest member list and revision. This asks all nodes that the
    /// client may ask, because one node's view can be stale: the node may lag, or not know yet that it was removed. After the first
    /// answer, the other nodes have half a second to answer.
    pub async fn newest_cluster_status(&self) -> Result<v1::GetClusterStatusResponse, Error> {
        let mut newest = Err(Error::Broken { message: "no node was asked".into() });
        for (_, answer) in self.ask_each(OTHERS_WAIT, |node| async move { node.cluster_status().await }).await {
            newest = match (newest, answer) {
                (Ok(known), Ok(status)) => Ok(std::cmp::max_by_key(known, status, member_list_epoch_and_revision)),
                (Ok(known), Err(_)) => Ok(known),
                // Prefer a denial to other errors, because it tells the caller more than an unreachable node does.
                (Err(denied @ Error::Denied { .. }), Err(_)) => Err(denied),
                (Err(_), answer) => answer,
            };
        }
        newest
    }

    /// Asks a node to hand over its leadership to the follower with the longest log. Fails with `FailedPrecondition` if the node is not
    /// the leader, so ask one node after another ([`Client::each`]). The call is never sent twice, because the second call could reach
    /// the new leader.
    pub async fn transfer_leader(&self) -> Result<v1::TransferLeaderResponse, Error> {
        self.call(rpc::TransferLeader, v1::TransferLeaderRequest {}).await
    }

    /// Like [`Client::transfer_leader`], but hands the leadership to the voter `successor`. Nodes before 0.6.0 ignore `successor`, so
    /// check afterwards which node is the leader.
    pub async fn transfer_leader_to(&self, successor: u64) -> Result<v1::TransferLeaderResponse, Error> {
        self.with_header(headers::SUCCESSOR, successor.into()).transfer_leader().await
    }

    /// Like [`Client::create_join_ticket`], but creates a ticket for a witness. A witness never gets the root key. Nodes before 0.6.0
    /// return an ordinary ticket, so first check that the cluster's feature level is 10 or higher.
    pub async fn create_witness_ticket(
        &self,
        node: u64,
        good_for_seconds: u32,
    ) -> Result<v1::CreateJoinTicketResponse, Error> {
        let client = self.with_header(headers::WITNESS, tonic::metadata::AsciiMetadataValue::from_static("true"));
        client.create_join_ticket(node, good_for_seconds).await
    }

    /// Creates a ticket with which one node can join. The node gets a number that was never used before.
    pub async fn create_join_ticket(
        &self,
        node: u64,
        good_for_seconds: u32,
    ) -> Result<v1::CreateJoinTicketResponse, Error> {
        let request = v1::CreateJoinTicketRequest { node, good_for_seconds, ..Default::default() };
        self.call(rpc::CreateJoinTicket, request).await
    }

    /// Makes a node a voter or a learner. `in_place_of` names a voter that becomes a learner in the same step, or is 0 for none. The Raft
    /// membership changes in the background, and [`Client::cluster_status`] shows when that is done.
    pub async fn set_member_role(
        &self,
        node: u64,
        role: v1::MemberRole,
        in_place_of: u64,
    ) -> Result<v1::SetMemberRoleResponse, Error> {
        let request = v1::SetMemberRoleRequest { node, role: role.into(), in_place_of, ..Default::default() };
        self.call(rpc::SetMemberRole, request).await
    }

    /// In one step, makes `nodes` voters and makes the nodes in `in_place_of` learners. The Raft membership changes in the background.
    pub async fn move_votes(&self, nodes: &[u64], in_place_of: &[u64]) -> Result<v1::SetMemberRoleResponse, Error> {
        let request = v1::SetMemberRoleRequest {
            role: v1::MemberRole::Voter.into(),
            nodes: nodes.to_vec(),
            in_place_of_nodes: in_place_of.to_vec(),
            ..Default::default()
        };
        self.call(rpc::SetMemberRole, request).await
    }

    /// Makes these voters learners, in one step.
    pub async fn demote_voters(&self, nodes: &[u64]) -> Result<v1::SetMemberRoleResponse, Error> {
        let role = v1::MemberRole::Learner.into();
        self.call(rpc::SetMemberRole, v1::SetMemberRoleRequest { role, nodes: nodes.to_vec(), ..Default::default() })
            .await
    }

    /// Retires a learner permanently. If another node is unreachable, the answer takes about 15 seconds. Each node gets only a third of
    /// the client's deadline to answer, so set a deadline of more than 45 seconds.
    pub async fn retire_member(&self, node: u64) -> Result<v1::RetireMemberResponse, Error> {
        self.call(rpc::RetireMember, v1::RetireMemberRequest { node, ..Default::default() }).await
    }
}
