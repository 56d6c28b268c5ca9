//! Pending approvals, and the custodians' decisions on them.

use super::credentials::describe_replaced_issuer;
use super::{
    ConvertResult, bad_request, parse_fixed_length_bytes, parse_page_token, proof_to_proto, take_idempotency_key,
    timestamp_to_proto,
};
use crate::service::{ApprovalsPage, OptionalIdempotencyKey};
use claviger_core::approval::{Approval, ApprovalPolicy, ApprovalRecord};
use claviger_core::codec::Canonical;
use claviger_core::decide::ApproveRequestRequest;
use claviger_core::name::{RequestId, Revision, Signature};
use claviger_core::policy::Operation;
use claviger_proto::v1;

pub(in crate::api) fn parse_list_approvals(req: v1::ListApprovalsRequest) -> ConvertResult<Option<[u8; 32]>> {
    parse_page_token(&req.page_token)
}

pub(in crate::api) fn list_approvals_response(approvals: ApprovalsPage) -> v1::ListApprovalsResponse {
    let ApprovalsPage { pending, custodians, proof, issuers, credentials, revision } = approvals;
    let to_proto = |(record, required): (ApprovalRecord, Option<usize>)| {
        let sets_issuer = required.is_some() && record.pending.operation == Operation::SetIssuer;
        let replaced_issuer =
            sets_issuer.then(|| describe_replaced_issuer(&record.pending.body, &issuers, &credentials)).flatten();
        v1::ApprovalRequest { replaced_issuer, ..approval_to_proto(record, required) }
    };

    v1::ListApprovalsResponse {
        policy: pending.policy.map(approval_policy_to_proto),
        requests: pending.entries.into_iter().map(to_proto).collect(),
        next_page_token: pending.next.map_or_else(Vec::new, |next| next.to_vec()).into(),
        custodians: custodians.map_or_else(Vec::new, |custodians| custodians.to_bytes()).into(),
        proof: proof.as_ref().map(proof_to_proto),
        revision: revision.0,
    }
}

fn approval_policy_to_proto(policy: ApprovalPolicy) -> v1::ApprovalPolicy {
    let operations = policy.operations().iter().map(|operation| operation.as_str().to_owned()).collect();
    v1::ApprovalPolicy { approvals: policy.required_approvals().into(), operations }
}

fn approval_to_proto(record: ApprovalRecord, required: Option<usize>) -> v1::ApprovalRequest {
    let approval = |approval: &Approval| v1::Approval {
        custodian: approval.custodian.to_string(),
        signature: approval.signature.0.to_vec().into(),
        time: Some(timestamp_to_proto(approval.time)),
    };

    v1::ApprovalRequest {
        petition: record.pending.to_bytes().into(),
        approvals: record.approvals.iter().map(approval).collect(),
        done_time: record.executed_at.map(timestamp_to_proto),
        wanted: required.and_then(|required| required.try_into().ok()).unwrap_or_default(),
        replaced_issuer: None,
    }
}

pub(in crate::api) fn parse_approve_request(req: v1::ApproveRequestRequest) -> ConvertResult<ApproveRequestRequest> {
    let id =
        RequestId(parse_fixed_length_bytes(&req.approved_id, "approved_id must be the 16-byte number of the request")?);
    let signature = Signature(parse_fixed_length_bytes(&req.signature, "signature must have 64 bytes")?);
    Ok(ApproveRequestRequest { id, signature })
}

pub(in crate::api) fn approve_request_response(
    approved: (ApprovalRecord, usize),
    revision: Revision,
) -> v1::ApproveRequestResponse {
    let (record, required) = approved;
    v1::ApproveRequestResponse { request: Some(approval_to_proto(record, Some(required))), revision: revision.0 }
}

pub(in crate::api) fn parse_withdraw_request(
    mut req: v1::WithdrawRequestRequest,
) -> ConvertResult<(RequestId, OptionalIdempotencyKey)> {
    let id = RequestId(parse_fixed_length_bytes(
        &req.withdrawn_id,
        "withdrawn_id must be the 16-byte number of the request",
    )?);
    Ok((id, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn withdraw_request_response(revision: Revision) -> v1::WithdrawRequestResponse {
    v1::WithdrawRequestResponse { revision: revision.0 }
}

pub(in crate::api) fn parse_set_approval_policy(
    mut req: v1::SetApprovalPolicyRequest,
) -> ConvertResult<(ApprovalPolicy, OptionalIdempotencyKey)> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let policy = req.policy.ok_or_else(|| bad_request("policy is missing; set it in the request"))?;
    Ok((parse_approval_policy(policy)?, idempotency_key))
}

pub(super) fn parse_approval_policy(given: v1::ApprovalPolicy) -> ConvertResult<ApprovalPolicy> {
    if given.operations.len() > Operation::all_approvable().count() {
        return Err(bad_request("the policy lists too many operations; list each operation only once"));
    }

    let operations =
        given.operations.iter().map(|name| parse_approvable_operation(name)).collect::<ConvertResult<Vec<_>>>()?;
    let approvals = u8::try_from(given.approvals).ok().filter(|approvals| *approvals > 0);
    let approvals = approvals.ok_or(bad_request("the number of approvals must be from 1 to the share threshold"))?;

    ApprovalPolicy::new(approvals, operations)
        .ok_or_else(|| bad_request("the policy must list both SetRole and DeleteRole, or neither"))
}

fn parse_approvable_operation(name: &str) -> ConvertResult<Operation> {
    let known = Operation::all_approvable().find(|operation| operation.as_str() == name);
    known.ok_or_else(|| {
        bad_request(
            "the policy lists an operation that is unknown or cannot wait for approval; `claviger approval policy \
             --help` lists the valid ones",
        )
    })
}

pub(in crate::api) fn set_approval_policy_response(revision: Revision) -> v1::SetApprovalPolicyResponse {
    v1::SetApprovalPolicyResponse { revision: revision.0 }
}
