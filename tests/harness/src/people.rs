//! Test custodians. Each has a private file, a certificate, and a share file once the cluster is initialized.

use crate::error::Result;
use crate::pki::{Authority, Credentials, path, uri};
use crate::tool::{Ran, Tool};
use std::path::{Path, PathBuf};
use std::process::Child;

/// The holder of a share.
#[derive(Clone)]
pub struct Custodian {
    /// The last part of their URI.
    pub name: String,
    /// The file with their age identity and signing key.
    pub private: PathBuf,
    /// The public file that `operator init` takes.
    pub public: PathBuf,
    /// Their certificate.
    pub credentials: Credentials,
    tool: Tool,
}

impl Custodian {
    /// Generates their keys with the command line, and issues their certificate.
    pub fn create(tool: &Tool, callers: &Authority, folder: PathBuf, name: &str) -> Result<Custodian> {
        Custodian::create_with(tool, callers, folder, name, &[])
    }

    /// Like `create`, with extra arguments for `custodian keygen`.
    pub fn create_with(
        tool: &Tool,
        callers: &Authority,
        folder: PathBuf,
        name: &str,
        more: &[&str],
    ) -> Result<Custodian> {
        let uri = uri("custodian", name);
        let words = ["custodian", "keygen", "--name", &uri, "--out", path(&folder)];
        tool.must(&[&words, more].concat())?;
        let credentials = callers.issue("custodian", name)?;
        let file = |end: &str| folder.join(format!("{name}.{end}"));
        let tool = as_caller(tool, &credentials);
        Ok(Custodian {
            name: name.into(),
            private: file("custodian"),
            public: file("custodian.pub"),
            credentials,
            tool,
        })
    }

    /// Their URI.
    pub fn uri(&self) -> String {
        uri("custodian", &self.name)
    }

    /// Offers a share file to a node, by the command line.
    pub fn offer(&self, node: impl ToString, share: &Path) -> Result<Ran> {
        Tool::ended(self.begin_to_offer(&[node], share, &[])?)
    }

    /// Like `offer_share`, with extra arguments. Does not wait for the command to exit.
    pub fn begin_to_offer(&self, nodes: &[impl ToString], share: &Path, more: &[&str]) -> Result<Child> {
        let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        let tool = self.tool.clone().with("CLAVIGER_ADDR", nodes.join(","));
        let words = ["--output", "json", "custodian", "offer", path(share), "--identity", path(&self.private)];
        tool.start(&[&words, more].concat())
    }
}

/// The command line with the certificate of `who`.
pub fn as_caller(tool: &Tool, who: &Credentials) -> Tool {
    tool.clone().with("CLAVIGER_CERT", &who.cert).with("CLAVIGER_KEY_FILE", &who.key)
}
