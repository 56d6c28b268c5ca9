//! Calls to one node, without retries and without `min_revision`: the history shows what that node says by itself.

use super::PLAINTEXT;
use super::context::{Answer, CallFailure, WorkloadContext, create_key_request, key_name, update_key_request};
use crate::history::{Call, Operation, Outcome};
use crate::run_folder::{CallerCredentials, LabNode, NodeId, Run};
use bytes::Bytes;
use claviger_harness::connection::{error_reason, with_deadline};
use claviger_harness::{ErrorContext, Result};
use claviger_proto::v1::{self, crypto_client::CryptoClient, keys_client::KeysClient};
use std::cell::Cell;
use std::error::Error;
use std::io::ErrorKind;
use std::time::Duration;
use tonic::transport::{self, Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Status};

/// A node does not answer from a read index that is older than this, so a longer wait shows nothing new.
pub const DEADLINE: Duration = Duration::from_secs(2);

pub struct PinnedClient {
    pub node: NodeId,
    pub service: Channel,
    administrator: Channel,
    answered_last_call: Cell<bool>,
}

/// One client for each node, spares included. Each connects at its first call, and again after a break.
pub fn connect_all(run: &Run) -> Result<Vec<PinnedClient>> {
    let connect = |node: &LabNode| {
        Ok(PinnedClient {
            node: node.id,
            service: open_channel(run, node, &run.services[0])?,
            administrator: open_channel(run, node, &run.administrator)?,
            answered_last_call: Cell::new(false),
        })
    };
    run.nodes.iter().map(connect).collect()
}

fn open_channel(run: &Run, node: &LabNode, identity: &CallerCredentials) -> Result<Channel> {
    let read = |path: &std::path::Path| std::fs::read(path).context(path.display());
    let tls = ClientTlsConfig::new()
        .domain_name(&run.server_name)
        .ca_certificate(Certificate::from_pem(read(&run.ca)?))
        .identity(transport::Identity::from_pem(read(&identity.cert)?, read(&identity.key)?));
    let endpoint = Endpoint::from_shared(format!("https://{}:{}", node.host.ip, run.ports.grpc))?;
    Ok(endpoint.tls_config(tls)?.connect_timeout(DEADLINE).connect_lazy())
}

impl PinnedClient {
    pub fn answered_last_call(&self) -> bool {
        self.answered_last_call.get()
    }

    /// Sends the request that `call` describes, and records it.
    pub async fn call(&self, context: &WorkloadContext, call: Call) -> Result<Call> {
        let result = tokio::time::timeout(DEADLINE, self.send(&call)).await;
        let result = result.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")));
        // A ciphertext of these workloads need not decrypt at the end: its key may be disabled.
        let result =
            result.map(|answer| Answer { ciphertext: String::new(), ..answer }).map_err(|e| classify_status(&e));
        let call = context.finish_call(Call { node: Some(self.node), ..call }, result)?;
        self.answered_last_call.set(matches!(call.outcome, Outcome::Ok | Outcome::Refused));
        Ok(call)
    }

    async fn send(&self, call: &Call) -> Result<Answer, Status> {
        let mut keys = KeysClient::new(self.administrator.clone());
        let name = key_name(&call.key);
        let read = Some(v1::ReadOptions { min_revision: 0, allow_stale_ms: call.allow_stale_ms });
        let request_id = call.request.map(|number| Bytes::from(format!("request-{number:08}"))).unwrap_or_default();
        Ok(match call.operation {
            Operation::Encrypt => {
                let request = v1::EncryptRequest { name, plaintext: PLAINTEXT.into(), read, context: Vec::new() };
                CryptoClient::new(self.service.clone())
                    .encrypt(with_deadline(request, DEADLINE))
                    .await?
                    .into_inner()
                    .into()
            }
            Operation::GetKey => {
                keys.get_key(with_deadline(v1::GetKeyRequest { name, read }, DEADLINE)).await?.into_inner().into()
            }
            Operation::CreateKey => {
                let request = v1::CreateKeyRequest { request_id, ..create_key_request(&call.key, call.label) };
                keys.create_key(with_deadline(request, DEADLINE)).await?.into_inner().into()
            }
            Operation::UpdateKey => {
                let request = v1::UpdateKeyRequest { request_id, ..update_key_request(&call.key, call.label) };
                keys.update_key(with_deadline(request, DEADLINE)).await?.into_inner().into()
            }
            Operation::EnableKey => keys
                .enable_key(with_deadline(v1::EnableKeyRequest { name, request_id }, DEADLINE))
                .await?
                .into_inner()
                .into(),
            Operation::DisableKey => {
                let request = v1::DisableKeyRequest { name, request_id };
                keys.disable_key(with_deadline(request, DEADLINE)).await?.into_inner().into()
            }
            Operation::RotateKey => keys
                .rotate_key(with_deadline(v1::RotateKeyRequest { name, request_id }, DEADLINE))
                .await?
                .into_inner()
                .into(),
            Operation::ExportObject | Operation::DestroyKeyVersion => {
                return Err(Status::unimplemented("other clients call this"));
            }
        })
    }
}

fn classify_status(status: &Status) -> CallFailure {
    let mut causes = std::iter::successors(status.source(), |&error| error.source());
    let is_refusal = |error: &std::io::Error| error.kind() == ErrorKind::ConnectionRefused;
    if causes.any(|error| error.downcast_ref().is_some_and(is_refusal)) {
        return CallFailure { outcome: Outcome::Failed, reason: "connection refused".into() };
    }
    let reason = error_reason(status);
    let outcome = match status.code() {
        Code::NotFound | Code::AlreadyExists | Code::FailedPrecondition | Code::InvalidArgument => Outcome::Refused,
        // docs/errors.md promises for this reason alone that nothing was changed.
        _ if reason == "no_quorum" => Outcome::Failed,
        _ => Outcome::Unknown,
    };
    CallFailure { outcome, reason: if reason.is_empty() { status.message().into() } else { reason } }
}
