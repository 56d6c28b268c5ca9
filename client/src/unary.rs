//! Sends any unary RPC as the `.proto` files declare it.

use crate::attempt::is_from_cut_off_node;
use crate::call::Client;
use crate::error::Error;
use crate::random::random_bytes;
use bytes::Bytes;
use claviger_proto::rpc::{self, Rpc};
use claviger_proto::v1::RetryPolicy;
use std::time::Duration;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Response, Status, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

/// Maximum size in bytes of an answer that contains the whole cluster config chain. The chain grows by 360 bytes with each change of
/// members, slots or root keys. A client that cannot read the chain cannot open the cluster.
const PROOF_BYTES_MAX: usize = 256 << 20;

impl Client {
    /// Makes a call with the RPC's retry policy. Adds a request id and the newest revision that the client has seen. If the node asks for
    /// a confirmation, confirms the call with a security key.
    pub(crate) async fn call<R: Rpc>(&self, _: R, request: R::Request) -> Result<R::Response, Error> {
        self.call_confirming_if_asked::<R>(self.complete_request::<R>(request)).await
    }

    /// Makes a call, but returns `None` as soon as one node does not know the RPC. Asking further nodes may not help: during an upgrade,
    /// the nodes that know the RPC may all be sealed.
    pub(crate) async fn call_if_implemented<R: Rpc>(
        &self,
        _: R,
        request: R::Request,
    ) -> Result<Option<R::Response>, Error> {
        let send = |channel, request| async move {
            match self.send_unary::<R>(channel, request).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                answer => answer.map(|answer| answer.map(Some)),
            }
        };
        self.call_with_failover(R::RETRY, self.complete_request::<R>(request), send).await
    }

    /// Makes a call without adding a request id.
    pub(crate) async fn call_unchanged<R: Rpc>(
        &self,
        deadline: Duration,
        retry_policy: RetryPolicy,
        request: R::Request,
    ) -> Result<R::Response, Error> {
        let send = |channel, request| self.send_unary::<R>(channel, request);
        self.call_with_deadline(deadline, retry_policy, request, send).await
    }

    /// Adds a request id unless the caller has set one. All attempts of a call share that id.
    pub(crate) fn complete_request<R: Rpc>(&self, mut request: R::Request) -> R::Request {
        if let Some(id) = R::request_id(&mut request).filter(|id| id.is_empty()) {
            *id = Bytes::copy_from_slice(&random_bytes::<16>());
        }
        request
    }

    /// Adds the client's minimum revision to the request's read options. Returns false if the RPC has no read options. Call this for each
    /// attempt, because the client may have lowered its minimum revision since the last attempt.
    pub(crate) fn add_seen_revision<R: Rpc>(&self, request: &mut R::Request) -> bool {
        let Some(read) = R::read(request) else { return false };
        *read = self.read_options_with_seen_revision(*read);
        true
    }

    /// Sends a request once with the newest revision seen, and records the revision of its answer.
    pub(crate) async fn send_unary<R: Rpc>(
        &self,
        channel: Channel,
        mut request: Request<R::Request>,
    ) -> Result<Response<R::Response>, Status> {
        let is_read = self.add_seen_revision::<R>(request.get_mut());

        let mut grpc = Grpc::new(channel);
        if R::PATH.starts_with("/claviger.v1.Seal/") || R::PATH == rpc::ListApprovals::PATH {
            grpc = grpc.max_decoding_message_size(PROOF_BYTES_MAX);
        }
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;

        let response = grpc.unary(request, PathAndQuery::from_static(R::PATH), ProstCodec::default()).await;
        // A cut-off node never sends a final refusal, so a node that sends one is up to date.
        let response = response.inspect_err(|status| {
            if is_read && matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied | Code::NotFound) {
                self.floor().record_read_at_current_node();
            }
        })?;

        // Do not record the revision of a cluster status. A node reports its status without a quorum, so its revision may be ahead of the
        // other nodes, and later reads must not wait for that revision.
        if R::PATH != rpc::GetClusterStatus::PATH {
            self.observe_revision(R::revision(response.get_ref()));
        }
        if is_read && !is_from_cut_off_node(&response) {
            self.floor().record_read_at_current_node();
        }
        Ok(response)
    }
}
