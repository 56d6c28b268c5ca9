//! A plain connection to one node as one identity, without retries or failover. A test sees exactly what the node
//! returns.

use crate::error::{ErrorContext, Result};
use crate::pki::TestCredentials;
use claviger_proto::v1::{
    audit_client::AuditClient, cluster_client::ClusterClient, credentials_client::CredentialsClient,
    crypto_client::CryptoClient, keys_client::KeysClient, roles_client::RolesClient, seal_client::SealClient,
};
use std::net::SocketAddrV4;
use std::path::Path;
use std::time::Duration;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};
use tonic_health::pb::health_client::HealthClient;
use tonic_types::StatusExt;

const CONNECT_WITHIN: Duration = Duration::from_secs(5);
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// A gRPC connection to one node.
#[derive(Clone)]
pub struct NodeConnection {
    channel: Channel,
}

macro_rules! services {
    ($($(#[$doc:meta])* $name:ident: $client:ident),+) => {
        $($(#[$doc])* pub fn $name(&self) -> $client<Channel> {
            $client::new(self.channel.clone())
        })+
    };
}

impl NodeConnection {
    /// Connects. Without credentials, it presents no certificate.
    pub async fn open(node: SocketAddrV4, ca: &Path, who: Option<&TestCredentials>) -> Result<NodeConnection> {
        NodeConnection::open_with_call_timeout(node, ca, who, ANSWER_WITHIN).await
    }

    pub(crate) async fn open_with_call_timeout(
        node: SocketAddrV4,
        ca: &Path,
        who: Option<&TestCredentials>,
        answer_within: Duration,
    ) -> Result<NodeConnection> {
        let mut tls = ClientTlsConfig::new().domain_name(node.ip().to_string());
        tls = tls.ca_certificate(Certificate::from_pem(std::fs::read(ca).context(ca.display())?));
        if let Some(who) = who {
            tls = tls.identity(Identity::from_pem(who.read_cert()?, who.read_key()?));
        }
        let endpoint = Endpoint::from_shared(format!("https://{node}"))?.tls_config(tls)?;
        let endpoint = endpoint.tcp_nodelay(true).connect_timeout(CONNECT_WITHIN).timeout(answer_within);
        Ok(NodeConnection { channel: endpoint.connect().await.map_err(|e| format_error_chain(&e)).context(node)? })
    }

    /// The connection itself.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    services!(
        /// The lifecycle of keys.
        keys: KeysClient,
        /// Encrypting and decrypting.
        crypto: CryptoClient,
        /// Initializing, opening, sealing.
        seal: SealClient,
        /// The cluster's status.
        cluster: ClusterClient,
        /// Roles and denials.
        roles: RolesClient,
        /// Access keys, issuers and logins.
        credentials: CredentialsClient,
        /// The audit log.
        audit: AuditClient,
        /// Health checks (`grpc.health.v1`).
        health: HealthClient
    );
}

/// The error with all its sources, because tonic's own message is only "transport error".
fn format_error_chain(error: &dyn std::error::Error) -> String {
    let reasons = std::iter::successors(Some(error), |e| e.source());
    reasons.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// A request with a deadline.
pub fn with_deadline<T>(message: T, deadline: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(deadline);
    request
}

/// The machine-readable part of a refusal: its code, and the reason in its `google.rpc.ErrorInfo`.
pub type CodeAndReason = (Code, String);

/// Reads the reason out of a status' details; empty where there is none.
pub fn error_reason(status: &Status) -> String {
    status.get_details_error_info().map(|info| info.reason).unwrap_or_default()
}

/// The code and reason of a failed call; `None` if it succeeded.
pub fn error_code_and_reason<T>(answer: Result<T, Status>) -> Option<CodeAndReason> {
    answer.err().map(|status| (status.code(), error_reason(&status)))
}
