//! Callers without a certificate: the ports in `[tokens]`, access keys, and requests that carry a token.

use crate::approval::{approve_as_custodians, find_approval_id};
use crate::cluster::{ProcessCluster, THRESHOLD};
use crate::connection::NodeConnection;
use crate::error::{ErrorContext, Result};
use crate::ports;
use crate::tool::Tool;
use claviger_proto::v1::{CreateCredentialRequest, DeleteCredentialRequest};
use rustix::rand::{GetRandomFlags, getrandom};
use std::net::SocketAddrV4;
use std::path::Path;
use tonic::{Request, Response, Status};

/// One of the ports in `[tokens]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenPort {
    /// Transit.
    Transit,
    /// Our own gRPC.
    Grpc,
    /// The API of AWS KMS.
    Aws,
}

impl TokenPort {
    /// All of them.
    pub const ALL: [TokenPort; 3] = [TokenPort::Transit, TokenPort::Grpc, TokenPort::Aws];
}

/// Where a node listens for callers with tokens.
#[derive(Clone, Copy, Debug)]
pub struct TokenAddresses {
    /// For Transit.
    pub transit: SocketAddrV4,
    /// For our own gRPC.
    pub grpc: SocketAddrV4,
    /// For the API of AWS KMS.
    pub aws: SocketAddrV4,
}

impl TokenAddresses {
    /// Picks three free ports.
    pub fn on_free_ports() -> Result<TokenAddresses> {
        Ok(TokenAddresses { transit: ports::free()?, grpc: ports::free()?, aws: ports::free()? })
    }

    /// The address of one port.
    pub fn of_port(&self, port: TokenPort) -> SocketAddrV4 {
        match port {
            TokenPort::Transit => self.transit,
            TokenPort::Grpc => self.grpc,
            TokenPort::Aws => self.aws,
        }
    }

    /// The section `[tokens]`.
    pub fn to_toml(&self) -> String {
        let TokenAddresses { transit, grpc, aws } = self;
        format!("[tokens]\ntransit = \"{transit}\"\ngrpc = \"{grpc}\"\naws = \"{aws}\"\n\n")
    }
}

/// A credential that a test has created.
#[derive(Clone)]
pub struct CreatedCredential {
    /// Its id.
    pub id: String,
    /// The secret of an access key. Empty for a subject.
    pub secret: String,
}

impl CreatedCredential {
    /// The access key as one token.
    pub fn token(&self) -> String {
        format!("claviger_{}_{}", self.id, self.secret)
    }
}

/// Like [`ProcessCluster::start_open`], with all three ports for tokens. Waits until the feature level allows
/// credentials.
pub async fn start_open_with_token_ports(count: u64, purpose: &str) -> Result<ProcessCluster> {
    let mut cluster = ProcessCluster::prepare_without_starting(count, purpose)?;
    for node in &mut cluster.nodes {
        node.enable_token_ports()?;
    }
    cluster.start_open_and_grant_roles().await?;
    cluster.wait_for_newest_feature_level().await?;
    Ok(cluster)
}

/// Creates an access key of `identity` in the tenant `default`.
pub async fn create_access_key(cluster: &ProcessCluster, identity: &str) -> Result<CreatedCredential> {
    let request = CreateCredentialRequest { identity: identity.into(), tenant: "default".into(), ..Default::default() };
    create_credential(cluster, request).await
}

/// Creates a credential as the administrator, with the custodians' approvals if the cluster asks for them.
pub async fn create_credential(
    cluster: &ProcessCluster,
    request: CreateCredentialRequest,
) -> Result<CreatedCredential> {
    let created = call_with_approvals(cluster, async |connection, request_id| {
        let request = CreateCredentialRequest { request_id: request_id.into(), ..request.clone() };
        connection.credentials().create_credential(request).await
    });
    let created = created.await?;
    Ok(CreatedCredential { id: created.credential.context("no credential in the answer")?.id, secret: created.secret })
}

/// Deletes a credential as the administrator.
pub async fn delete_credential(cluster: &ProcessCluster, id: &str) -> Result<()> {
    let connection = cluster.connect(cluster.status().await?.node, &cluster.administrator).await?;
    let request = DeleteCredentialRequest { id: id.into(), ..Default::default() };
    Ok(connection.credentials().delete_credential(request).await.map(drop)?)
}

/// Makes a call as the administrator. If it waits, custodians approve it, and it is repeated. `call` gets a request id.
pub(crate) async fn call_with_approvals<T>(
    cluster: &ProcessCluster,
    call: impl AsyncFn(&NodeConnection, Vec<u8>) -> Result<Response<T>, Status>,
) -> Result<T> {
    let connection = cluster.connect(cluster.status().await?.node, &cluster.administrator).await?;
    let mut request_id = [0; 16];
    getrandom(&mut request_id, GetRandomFlags::empty()).context("randomness of the system")?;
    let refused = match call(&connection, request_id.into()).await {
        Ok(answer) => return Ok(answer.into_inner()),
        Err(status) => status,
    };
    let approval_id = find_approval_id(refused.message()).context(&refused)?;
    approve_as_custodians(cluster, &cluster.custodians[..THRESHOLD], approval_id)?;
    Ok(call(&connection, request_id.into()).await?.into_inner())
}

/// Connects to one node's gRPC port for tokens, without a certificate.
pub async fn connect_to_token_port(cluster: &ProcessCluster, node: u64) -> Result<NodeConnection> {
    NodeConnection::open(cluster.node(node)?.token_addresses()?.grpc, &cluster.callers.cert_path(), None).await
}

/// A gRPC request with a bearer token.
pub fn with_token<T>(message: T, token: &str) -> Result<Request<T>> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().context("the token")?);
    Ok(request)
}

/// The command line with the token in `file`, no certificate, and the gRPC ports for tokens of all nodes.
pub fn cli_with_token_file(cluster: &ProcessCluster, file: &Path) -> Result<Tool> {
    let addresses: Result<Vec<_>> = cluster.nodes.iter().map(|n| Ok(n.token_addresses()?.grpc.to_string())).collect();
    let tool = Tool::at_home(cluster.folder.path()).with("CLAVIGER_CA", cluster.callers.cert_path());
    Ok(tool.with("CLAVIGER_TOKEN_FILE", file).with("CLAVIGER_ADDR", addresses?.join(",")))
}
