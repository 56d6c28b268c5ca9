//! Calls that wait until custodians approve them: `claviger.v1.Approvals`.

use super::convert::*;
use claviger_proto::v1::approvals_server::Approvals;

implement_service! {
    Approvals {
        ListApprovals list_approvals: parse_list_approvals => service.list_approvals => list_approvals_response;
        ApproveRequest approve_request:
            parse_approve_request => service.approve_request => approve_request_response(approved, revision);
        WithdrawRequest withdraw_request:
            parse_withdraw_request => service.withdraw_request(id, idempotency_key) => withdraw_request_response;
        SetApprovalPolicy set_approval_policy:
            parse_set_approval_policy => service.set_approval_policy(policy, idempotency_key)
            => set_approval_policy_response;
    }
}
