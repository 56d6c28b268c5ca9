//! Test custodians. Each has a private file, a certificate, and a share file once the cluster is initialized.

use crate::error::Result;
use crate::pki::{CertificateAuthority, TestCredentials, identity_uri, path};
use crate::tool::{Ran, Tool};
use std::path::{Path, PathBuf};
use std::process::Child;

/// The holder of a share.
#[derive(Clone)]
pub struct TestCustodian {
    /// The last part of their URI.
    pub name: String,
    /// The file with their age identity and signing key.
    pub private: PathBuf,
    /// The public file that `operator init` takes.
    pub public: PathBuf,
    /// Their certificate.
    pub credentials: TestCredentials,
    tool: Tool,
}

impl TestCustodian {
    /// Generates their keys with the command line, and issues their certificate.
    pub fn create(tool: &Tool, callers: &CertificateAuthority, folder: PathBuf, name: &str) -> Result<TestCustodian> {
        TestCustodian::create_with_args(tool, callers, folder, name, &[])
    }

    /// Like `create`, with extra arguments for `custodian keygen`.
    pub fn create_with_args(
        tool: &Tool,
        callers: &CertificateAuthority,
        folder: PathBuf,
        name: &str,
        extra_args: &[&str],
    ) -> Result<TestCustodian> {
        let uri = identity_uri("custodian", name);
        let args = ["custodian", "keygen", "--name", &uri, "--out", path(&folder)];
        tool.must(&[&args, extra_args].concat())?;
        let credentials = callers.issue("custodian", name)?;
        let file = |end: &str| folder.join(format!("{name}.{end}"));
        let tool = with_credentials(tool, &credentials);
        Ok(TestCustodian {
            name: name.into(),
            private: file("custodian"),
            public: file("custodian.pub"),
            credentials,
            tool,
        })
    }

    /// Their URI.
    pub fn uri(&self) -> String {
        identity_uri("custodian", &self.name)
    }

    /// Offers a share file to a node, by the command line.
    pub fn offer_share(&self, node: impl ToString, share: &Path) -> Result<Ran> {
        Tool::wait_for_output(self.spawn_offer_share(&[node], share, &[])?)
    }

    /// Like `offer_share`, with extra arguments. Does not wait for the command to exit.
    pub fn spawn_offer_share(&self, nodes: &[impl ToString], share: &Path, extra_args: &[&str]) -> Result<Child> {
        let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        let tool = self.tool.clone().with("CLAVIGER_ADDR", nodes.join(","));
        let args = ["--output", "json", "custodian", "offer", path(share), "--identity", path(&self.private)];
        tool.spawn_piped(&[&args, extra_args].concat())
    }
}

/// The command line with the certificate of `who`.
pub fn with_credentials(tool: &Tool, who: &TestCredentials) -> Tool {
    tool.clone().with("CLAVIGER_CERT", &who.cert).with("CLAVIGER_KEY_FILE", &who.key)
}
