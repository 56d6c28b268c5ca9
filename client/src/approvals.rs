//! Requests that need approval by custodians: `claviger.v1.Approvals`.

use crate::call::{Client, PROOF_BYTES_MAX, RetryPolicy};
use crate::error::Error;
use bytes::Bytes;
use claviger_proto::v1::{self, approvals_client::ApprovalsClient};

/// A call that needs approval is refused with the reason `unapproved`. The message contains the number by which
/// custodians find it. Send the same call again when it is approved.
impl Client {
    /// One page of the requests that wait or were carried out, and the policy that says which calls need approval. The
    /// first page has an empty token.
    pub async fn approvals(&self, page_token: Bytes) -> Result<v1::ListApprovalsResponse, Error> {
        let request = v1::ListApprovalsRequest { page_token };
        let send = |channel, request| async move {
            ApprovalsClient::new(channel).max_decoding_message_size(PROOF_BYTES_MAX).list_approvals(request).await
        };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// Approves a request with a custodian's signature.
    pub async fn approve_request(
        &self,
        request: v1::ApproveRequestRequest,
    ) -> Result<v1::ApproveRequestResponse, Error> {
        let send = |channel, request| async move { ApprovalsClient::new(channel).approve_request(request).await };
        self.call_with_failover(RetryPolicy::Sequential, request, send).await
    }

    /// Withdraws a request that is waiting.
    pub async fn withdraw_request(&self, withdrawn: [u8; 16]) -> Result<v1::WithdrawRequestResponse, Error> {
        let withdrawn_id = Bytes::copy_from_slice(&withdrawn);
        let request = v1::WithdrawRequestRequest { withdrawn_id, request_id: self.request_id_or_new(Bytes::new()) };
        let send = |channel, request| async move { ApprovalsClient::new(channel).withdraw_request(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// Sets which calls need approval, and by how many custodians.
    pub async fn set_approval_policy(
        &self,
        policy: v1::ApprovalPolicy,
    ) -> Result<v1::SetApprovalPolicyResponse, Error> {
        let request =
            v1::SetApprovalPolicyRequest { policy: Some(policy), request_id: self.request_id_or_new(Bytes::new()) };
        let send = |channel, request| async move { ApprovalsClient::new(channel).set_approval_policy(request).await };
        self.call_confirming_if_asked("Approvals/SetApprovalPolicy", request, send).await
    }
}
