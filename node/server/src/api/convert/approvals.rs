//! Pending approvals, and the custodians' decisions on them.

use super::{Parsed, array, proof_out, stamp, timestamp, wanted};
use crate::service::{Approvals, RequestStamp};
use claviger_core::approval::{Approval, ApprovalPolicy, ApprovalRecord, CAN_WAIT};
use claviger_core::codec::Canonical;
use claviger_core::decide::ApproveRequestRequest;
use claviger_core::name::{RequestId, Signature};
use claviger_core::policy::Operation;
use claviger_proto::v1;

pub(in crate::api) fn list_approvals(req: v1::ListApprovalsRequest) -> Parsed<Option<[u8; 32]>> {
    match req.page_token.is_empty() {
        true => Ok(None),
        false => array(&req.page_token, "the page token that the page before gave").map(Some),
    }
}

pub(in crate::api) fn list_approvals_done(said: Approvals) -> v1::ListApprovalsResponse {
    let Approvals { petitions, custodians, proof, sequence } = said;
    v1::ListApprovalsResponse {
        policy: petitions.policy.map(policy_out),
        requests: petitions.petitions.into_iter().map(approval_out).collect(),
        next_page_token: petitions.next.map_or_else(Vec::new, |next| next.to_vec()).into(),
        custodians: custodians.map_or_else(Vec::new, |custodians| custodians.to_bytes()).into(),
        proof: Some(proof_out(&proof)),
        revision: sequence,
    }
}

fn policy_out(policy: ApprovalPolicy) -> v1::ApprovalPolicy {
    let operations = policy.operations().iter().map(|operation| operation.word().to_owned()).collect();
    v1::ApprovalPolicy { approvals: policy.approvals().into(), operations }
}

fn approval_out((one, wanted): (ApprovalRecord, Option<usize>)) -> v1::ApprovalRequest {
    let approval = |approval: &Approval| v1::Approval {
        custodian: approval.custodian.to_string(),
        signature: approval.signature.0.to_vec().into(),
        time: Some(timestamp(approval.time)),
    };
    v1::ApprovalRequest {
        petition: one.petition.to_bytes().into(),
        approvals: one.approvals.iter().map(approval).collect(),
        done_time: one.done.map(timestamp),
        wanted: wanted.and_then(|wanted| wanted.try_into().ok()).unwrap_or_default(),
    }
}

pub(in crate::api) fn approve_request(req: v1::ApproveRequestRequest) -> Parsed<ApproveRequestRequest> {
    let id = RequestId(array(&req.approved_id, "the call's number, of 16 bytes")?);
    Ok(ApproveRequestRequest { id, signature: Signature(array(&req.signature, "a signature of 64 bytes")?) })
}

pub(in crate::api) fn approve_request_done(
    ((one, wanted), revision): ((ApprovalRecord, usize), u64),
) -> v1::ApproveRequestResponse {
    v1::ApproveRequestResponse { request: Some(approval_out((one, Some(wanted)))), revision }
}

pub(in crate::api) fn withdraw_request(mut req: v1::WithdrawRequestRequest) -> Parsed<(RequestId, RequestStamp)> {
    let id = RequestId(array(&req.withdrawn_id, "the call's number, of 16 bytes")?);
    Ok((id, stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn withdraw_request_done(revision: u64) -> v1::WithdrawRequestResponse {
    v1::WithdrawRequestResponse { revision }
}

pub(in crate::api) fn set_approval_policy(
    mut req: v1::SetApprovalPolicyRequest,
) -> Parsed<(ApprovalPolicy, RequestStamp)> {
    let request = stamp(&mut req, |req| &mut req.request_id)?;
    Ok((policy(req.policy.ok_or_else(|| wanted("a policy"))?)?, request))
}

pub(super) fn policy(given: v1::ApprovalPolicy) -> Parsed<ApprovalPolicy> {
    if given.operations.len() > CAN_WAIT.len() {
        return Err(wanted("each call only once"));
    }
    let operations = given.operations.iter().map(|word| operation(word)).collect::<Parsed<Vec<_>>>()?;
    let approvals = given.approvals.try_into().ok().and_then(|approvals| ApprovalPolicy::new(approvals, operations));
    approvals.ok_or_else(|| wanted("1 approval or more, and SetRole and DeleteRole both or neither"))
}

fn operation(word: &str) -> Parsed<Operation> {
    let known = CAN_WAIT.iter().copied().find(|operation| operation.word() == word);
    known.ok_or_else(|| wanted("names of calls that can wait, as SetRole"))
}

pub(in crate::api) fn set_approval_policy_done(revision: u64) -> v1::SetApprovalPolicyResponse {
    v1::SetApprovalPolicyResponse { revision }
}
