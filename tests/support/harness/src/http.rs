//! Encrypts through Transit and through the API of AWS KMS, with requests that are written by hand.

use crate::error::{ErrorContext, Result};
use crate::flood::connect_tls;
use crate::pki::TestCredentials;
use crate::tokens::CreatedCredential;
use aws_lc_rs::{digest, hmac};
use data_encoding::BASE64;
use std::net::SocketAddrV4;
use std::path::Path;
use std::time::SystemTime;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

/// One connection that speaks HTTP/1.1 over TLS.
pub struct HttpConnection(Box<BufReader<TlsStream<TcpStream>>>);

impl HttpConnection {
    /// Connects. Without credentials, it presents no certificate.
    pub async fn open(node: SocketAddrV4, ca: &Path, who: Option<&TestCredentials>) -> Result<HttpConnection> {
        Ok(HttpConnection(Box::new(BufReader::new(connect_tls(node, ca, who, b"http/1.1").await?))))
    }

    /// Sends a request. Returns the status and the body of the response.
    pub async fn exchange(&mut self, request: &str) -> Result<(u16, String)> {
        self.0.write_all(request.as_bytes()).await?;
        self.0.flush().await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            (self.0.read_line(&mut head).await? > 0).then_some(()).context("the node closed the connection")?;
        }
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).context("no status")?;
        let length = head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        self.0.read_exact(&mut body).await?;
        Ok((status, String::from_utf8(body).context("the body")?))
    }
}

/// An encryption through Transit with `key`, a full name in the tenant `default`.
pub fn transit_encrypt_request(key: &str, plaintext: &[u8], token: Option<&str>) -> String {
    let path = key.replace("tenants/default/keys", "/v1/default/encrypt");
    let body = format!(r#"{{"plaintext":"{}"}}"#, BASE64.encode(plaintext));
    let token = token.map(|token| format!("X-Vault-Token: {token}\r\n")).unwrap_or_default();
    format!("PUT {path} HTTP/1.1\r\nHost: node\r\n{token}Content-Length: {}\r\n\r\n{body}", body.len())
}

/// The same through the API of AWS KMS, with Signature Version 4. A node accepts it for five minutes.
pub fn aws_encrypt_request(key: &str, plaintext: &[u8], access_key: &CreatedCredential) -> String {
    let alias = key.replace("tenants/default/keys", "alias");
    let body = format!(r#"{{"KeyId":"{alias}","Plaintext":"{}"}}"#, BASE64.encode(plaintext));
    aws_request("Encrypt", &body, access_key)
}

/// A signed call of the AWS KMS API.
pub fn aws_request(action: &str, body: &str, access_key: &CreatedCredential) -> String {
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(['-', ':'], "");
    let headers = format!(
        "content-type:application/x-amz-json-1.1\nhost:node\nx-amz-date:{time}\nx-amz-target:TrentService.{action}\n"
    );
    let (names, scope) = ("content-type;host;x-amz-date;x-amz-target", format!("{}/here/kms/aws4_request", &time[..8]));
    let sha256 = |text: &str| hex::encode(digest::digest(&digest::SHA256, text.as_bytes()));
    let canonical = format!("POST\n/\n\n{headers}\n{names}\n{}", sha256(body));
    let string_to_sign = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(&canonical));
    let mut mac = format!("AWS4{}", access_key.secret).into_bytes();
    for message in scope.split('/').chain([string_to_sign.as_str()]) {
        mac = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &mac), message.as_bytes()).as_ref().to_vec();
    }
    format!(
        "POST / HTTP/1.1\r\n{}authorization: AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={names}, Signature={}\r\n\
         content-length: {}\r\n\r\n{body}",
        headers.replace('\n', "\r\n"),
        access_key.id,
        hex::encode(mac),
        body.len()
    )
}
