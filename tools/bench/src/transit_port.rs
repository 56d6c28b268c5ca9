//! Calls the Transit port of one node, of ours or of OpenBao, with a token over HTTP/1.1 and TLS.

use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::http::HttpConnection;
use serde_json::Value;
use std::net::SocketAddrV4;
use std::path::PathBuf;

/// 32 bytes, in Base64.
pub const DATA: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

/// A node's address, with the CA and the token for it.
#[derive(Clone)]
pub struct TransitPort {
    /// Where the node listens.
    pub address: SocketAddrV4,
    /// The CA of the node's certificate.
    pub ca: PathBuf,
    /// Goes into `X-Vault-Token`.
    pub token: String,
}

impl TransitPort {
    /// Opens a connection, without a client certificate.
    pub async fn connect(&self) -> Result<HttpConnection> {
        HttpConnection::open(self.address, &self.ca, None).await
    }

    /// The text of a request. `path` follows `/v1/`.
    pub fn build_request(&self, method: &str, path: &str, body: &str) -> String {
        let TransitPort { address, token, .. } = self;
        let length = body.len();
        format!(
            "{method} /v1/{path} HTTP/1.1\r\nHost: {address}\r\nX-Vault-Token: {token}\r\nContent-Length: {length}\r\n\r\n{body}"
        )
    }

    /// Encrypts 32 bytes with the key `aes`.
    pub fn build_encrypt_request(&self) -> String {
        self.build_request("PUT", "default/encrypt/aes", &format!(r#"{{"plaintext":"{DATA}"}}"#))
    }

    /// Signs 32 bytes with the key `p256`.
    pub fn build_sign_request(&self) -> String {
        self.build_request("PUT", "default/sign/p256", &format!(r#"{{"input":"{DATA}"}}"#))
    }

    /// Creates an AES key.
    pub fn build_create_request(&self, name: &str) -> String {
        self.build_request("PUT", &format!("default/keys/{name}"), "{}")
    }

    /// Creates the keys `aes` and `p256`.
    pub async fn create_bench_keys(&self) -> Result<()> {
        self.call(&self.build_create_request("aes")).await?;
        self.call(&self.build_request("PUT", "default/keys/p256", r#"{"type":"ecdsa-p256"}"#)).await.map(drop)
    }

    /// Sends one request on a new connection. Returns the response's body, which is null if it is empty.
    pub async fn call(&self, request: &str) -> Result<Value> {
        let body = exchange_successfully(&mut self.connect().await?, request).await?;
        if body.is_empty() { Ok(Value::Null) } else { serde_json::from_str(&body).context("the response") }
    }
}

/// Sends a request, and returns the response's body. Fails unless the status is 200 or 204.
pub async fn exchange_successfully(connection: &mut HttpConnection, request: &str) -> Result<String> {
    match connection.exchange(request).await? {
        (200 | 204, body) => Ok(body),
        (status, body) => Err(HarnessError::new(format!("status {status}: {}", body.trim()))),
    }
}
