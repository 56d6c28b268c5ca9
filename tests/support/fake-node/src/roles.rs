//! The service `Roles` as a node of 0.2.0 has it. Every identity is an auditor, and nothing is stored.

use crate::services::roles_server;
use crate::{FakeService, RpcResult};
use claviger_proto::v1;
use tonic::{Request, Response, Status};

impl FakeService {
    /// The script can refuse it first, as a newer node does below feature level 7.
    fn refuse_unknown_call<T>(&self, rpc: &'static str) -> RpcResult<T> {
        self.record_call_and_run_script(rpc, &[], None)?;
        Err(Status::unimplemented(""))
    }
}

#[tonic::async_trait]
impl roles_server::Roles for FakeService {
    async fn set_role(&self, request: Request<v1::SetRoleRequest>) -> RpcResult<v1::SetRoleResponse> {
        let revision = self.record_call_and_run_script("SetRole", &request.get_ref().request_id, None)?;
        Ok(Response::new(v1::SetRoleResponse { role: request.into_inner().role, revision }))
    }
    async fn get_role(&self, request: Request<v1::GetRoleRequest>) -> RpcResult<v1::GetRoleResponse> {
        let revision = self.record_call_and_run_script("GetRole", &[], None)?;
        let (identity, kinds) = (request.into_inner().identity, vec![v1::RoleKind::Auditor.into()]);
        let role = Some(v1::Role { identity, kinds, keys: Vec::new(), revision });
        Ok(Response::new(v1::GetRoleResponse { role, revision }))
    }
    async fn deny_certificate(&self, _: Request<v1::DenyCertificateRequest>) -> RpcResult<v1::DenyCertificateResponse> {
        let revision = self.record_call_and_run_script("DenyCertificate", &[], None)?;
        Ok(Response::new(v1::DenyCertificateResponse { revision }))
    }
    async fn add_grants(&self, _: Request<v1::AddGrantsRequest>) -> RpcResult<v1::AddGrantsResponse> {
        self.refuse_unknown_call("AddGrants")
    }
    async fn remove_grants(&self, _: Request<v1::RemoveGrantsRequest>) -> RpcResult<v1::RemoveGrantsResponse> {
        self.refuse_unknown_call("RemoveGrants")
    }
    async fn list_grants(&self, _: Request<v1::ListGrantsRequest>) -> RpcResult<v1::ListGrantsResponse> {
        self.refuse_unknown_call("ListGrants")
    }
    async fn get_caller(&self, _: Request<v1::GetCallerRequest>) -> RpcResult<v1::GetCallerResponse> {
        self.refuse_unknown_call("GetCaller")
    }
}
