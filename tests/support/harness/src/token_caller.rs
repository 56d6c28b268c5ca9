//! A program with an access key, on one connection to any of the ports for tokens.

use crate::cluster::ProcessCluster;
use crate::connection::NodeConnection;
use crate::error::{HarnessError, Result};
use crate::http::{HttpConnection, aws_encrypt_request, transit_encrypt_request};
use crate::tokens::{CreatedCredential, TokenPort, connect_to_token_port, with_token};
use claviger_proto::v1::EncryptRequest;
use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use tonic::Code;

const PLAINTEXT: &[u8] = b"with a token";

static CALLS: AtomicU64 = AtomicU64::new(0);

/// What a node answered, in the same words for all protocols.
#[derive(Debug, PartialEq, Eq)]
pub enum TokenAnswer {
    /// It encrypted.
    Served,
    /// It refused the credential.
    Unauthenticated,
    /// The caller should try again later.
    Unavailable,
    /// Any other answer, as text.
    Other(String),
}

/// A connection without a certificate.
pub enum TokenCaller {
    /// To the port for Transit.
    Transit(HttpConnection),
    /// To the port for gRPC.
    Grpc(NodeConnection),
    /// To the port for the API of AWS KMS.
    Aws(HttpConnection),
}

impl TokenCaller {
    /// Connects, and sends no request yet.
    pub async fn connect(cluster: &ProcessCluster, node: u64, port: TokenPort) -> Result<TokenCaller> {
        let (address, ca) = (cluster.node(node)?.token_addresses()?.of_port(port), cluster.callers.cert_path());
        Ok(match port {
            TokenPort::Transit => TokenCaller::Transit(HttpConnection::open(address, &ca, None).await?),
            TokenPort::Grpc => TokenCaller::Grpc(connect_to_token_port(cluster, node).await?),
            TokenPort::Aws => TokenCaller::Aws(HttpConnection::open(address, &ca, None).await?),
        })
    }

    /// Encrypts with `key`, a full name in the tenant `default`. Fails only if the node did not answer. Each call has
    /// its own `x-request-id`, so that the audit log does not merge equal calls.
    pub async fn encrypt(&mut self, key: &str, access_key: &CreatedCredential) -> Result<TokenAnswer> {
        let (token, id) = (access_key.token(), CALLS.fetch_add(1, Ordering::Relaxed));
        let (connection, request) = match self {
            TokenCaller::Grpc(connection) => return encrypt_through_grpc(connection, key, &token, id).await,
            TokenCaller::Transit(connection) => (connection, transit_encrypt_request(key, PLAINTEXT, Some(&token))),
            TokenCaller::Aws(connection) => (connection, aws_encrypt_request(key, PLAINTEXT, access_key)),
        };
        let request = request.replacen("\r\n", &format!("\r\nx-request-id: {id}\r\n"), 1);
        let (status, body) = connection.exchange(&request).await?;
        Ok(match status {
            200 => TokenAnswer::Served,
            400 if body.contains("InvalidSignatureException") => TokenAnswer::Unauthenticated,
            403 => TokenAnswer::Unauthenticated,
            503 => TokenAnswer::Unavailable,
            _ => TokenAnswer::Other(format!("{status} {body}")),
        })
    }
}

async fn encrypt_through_grpc(connection: &NodeConnection, key: &str, token: &str, id: u64) -> Result<TokenAnswer> {
    let request = EncryptRequest { name: key.into(), plaintext: PLAINTEXT.into(), ..Default::default() };
    let mut request = with_token(request, token)?;
    request.metadata_mut().insert("x-request-id", id.into());
    let Err(status) = connection.crypto().encrypt(request).await else {
        return Ok(TokenAnswer::Served);
    };
    match status.code() {
        // A status that the transport made has a source; one that a node sent has none.
        _ if status.source().is_some() => Err(HarnessError::from(status)),
        Code::Unauthenticated => Ok(TokenAnswer::Unauthenticated),
        Code::Unavailable => Ok(TokenAnswer::Unavailable),
        _ => Ok(TokenAnswer::Other(status.to_string())),
    }
}

/// Encrypts once at each of a node's ports for tokens, on new connections. The answers have the order of
/// [`TokenPort::ALL`].
pub async fn encrypt_at_all_token_ports(
    cluster: &ProcessCluster,
    node: u64,
    key: &str,
    access_key: &CreatedCredential,
) -> Result<Vec<TokenAnswer>> {
    let mut answers = Vec::new();
    for port in TokenPort::ALL {
        answers.push(TokenCaller::connect(cluster, node, port).await?.encrypt(key, access_key).await?);
    }
    Ok(answers)
}
