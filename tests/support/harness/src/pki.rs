//! Certificates, created with the command line as a new user would.

use crate::error::{ErrorContext, Result};
use crate::tool::Tool;
use std::path::{Path, PathBuf};

/// The trust domain of every cluster that is started here.
pub const DOMAIN: &str = "example.org";

/// A certificate and its key, in two files.
#[derive(Clone, Debug)]
pub struct TestCredentials {
    /// The certificate, PEM.
    pub cert: PathBuf,
    /// Its private key, PEM.
    pub key: PathBuf,
}

impl TestCredentials {
    /// The certificate's text.
    pub fn read_cert(&self) -> Result<String> {
        std::fs::read_to_string(&self.cert).context(self.cert.display())
    }

    /// The key's text.
    pub fn read_key(&self) -> Result<String> {
        std::fs::read_to_string(&self.key).context(self.key.display())
    }
}

/// A certificate authority in a folder of its own.
#[derive(Clone)]
pub struct CertificateAuthority {
    folder: PathBuf,
    tool: Tool,
}

impl CertificateAuthority {
    /// Creates an authority in `folder`.
    pub fn create(tool: &Tool, folder: PathBuf) -> Result<CertificateAuthority> {
        tool.must(&["cert", "create-ca", "--out", path(&folder)])?;
        Ok(CertificateAuthority { folder, tool: tool.clone() })
    }

    /// The path of its certificate.
    pub fn cert_path(&self) -> PathBuf {
        self.folder.join("ca.crt")
    }

    /// The path of its private key.
    pub fn key_path(&self) -> PathBuf {
        self.folder.join("ca.key")
    }

    /// Issues a certificate for `spiffe://example.org/claviger/{kind}/{name}`.
    pub fn issue(&self, kind: &str, name: &str) -> Result<TestCredentials> {
        let (uri, prefix) = (identity_uri(kind, name), self.folder.join(format!("{kind}-{name}")));
        let mut arguments = vec!["cert", "issue", "--ca", path(&self.folder), "--uri", &uri, "--out", path(&prefix)];
        if kind == "node" {
            arguments.extend(["--ip", "127.0.0.1"]);
        }
        self.tool.must(&arguments)?;
        Ok(TestCredentials { cert: prefix.with_extension("crt"), key: prefix.with_extension("key") })
    }
}

/// The SPIFFE URI of an identity.
pub fn identity_uri(kind: &str, name: &str) -> String {
    format!("spiffe://{DOMAIN}/claviger/{kind}/{name}")
}

/// A path as a command line argument. All paths in tests are UTF-8.
pub fn path(path: &Path) -> &str {
    path.to_str().unwrap_or("?")
}
