//! Requests that need approval by custodians: `claviger.v1.Approvals`.

use crate::call::Client;
use crate::error::Error;
use bytes::Bytes;
use claviger_proto::{rpc, v1};

/// A call that needs approval is refused with the reason `unapproved`. [`Error::approval_request`] is the number by which
/// custodians find it. Send the same call again when it is approved.
impl Client {
    /// Returns one page of the pending and completed requests, and the policy that says which calls need approval. Pass an empty token
    /// for the first page.
    pub async fn approvals(&self, page_token: Bytes) -> Result<v1::ListApprovalsResponse, Error> {
        self.call(rpc::ListApprovals, v1::ListApprovalsRequest { page_token }).await
    }

    /// Approves a request with a custodian's signature.
    pub async fn approve_request(
        &self,
        request: v1::ApproveRequestRequest,
    ) -> Result<v1::ApproveRequestResponse, Error> {
        self.call(rpc::ApproveRequest, request).await
    }

    /// Withdraws a request that is waiting.
    pub async fn withdraw_request(&self, withdrawn: [u8; 16]) -> Result<v1::WithdrawRequestResponse, Error> {
        let withdrawn_id = Bytes::copy_from_slice(&withdrawn);
        self.call(rpc::WithdrawRequest, v1::WithdrawRequestRequest { withdrawn_id, ..Default::default() }).await
    }

    /// Sets which calls need approval, and by how many custodians.
    pub async fn set_approval_policy(
        &self,
        policy: v1::ApprovalPolicy,
    ) -> Result<v1::SetApprovalPolicyResponse, Error> {
        let request = v1::SetApprovalPolicyRequest { policy: Some(policy), ..Default::default() };
        self.call(rpc::SetApprovalPolicy, request).await
    }
}
