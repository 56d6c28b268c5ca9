//! Issues and renews the certificates in a directory that `claviger plan` or `claviger cert bootstrap` has generated.

use super::authority::AuthorityFolders;
use super::host::Host;
use super::lifetime::{CertificateUse, longest_lifetime_s, stagger_expiry_s};
use super::renew::CertificateFile;
use super::{
    DAY_S, compute_not_after_s, generate_key, generation_error, leaf_params, load_certificate_authority, now_s,
    write_private_key,
};
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use crate::x509::{self, CertificateFacts};
use claviger_core::spiffe::SpiffeId;
use std::path::{Path, PathBuf};

/// Each of these lists has three file names: the certificate, its key, and the trusted CAs.
pub const SERVER_FILES: [&str; 3] = ["server.pem", "server.key", "callers-ca.pem"];
pub const PEER_FILES: [&str; 3] = ["peer.pem", "peer.key", "peers-ca.pem"];
/// A caller's files have the same names as the entries in a Secret of type `kubernetes.io/tls`.
pub const CALLER_FILES: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];

/// What the command did with a certificate. A node has two certificates. If their states differ, the command reports the state that
/// is declared later in this enum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CertificateState {
    Kept,
    Renewed,
    New,
    Expired,
}

impl CertificateState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Kept => "kept",
            Self::Renewed => "renewed",
            Self::New => "new",
            Self::Expired => "expired",
        }
    }
}

pub struct CertificateDirectory<'a> {
    pub path: &'a Path,
    /// Host names and addresses that are added to every new or renewed server certificate. A certificate that is not renewed may lack
    /// them.
    pub added_hosts: Vec<Host>,
    days_max: Option<u64>,
    renews: bool,
    server_expiries_s: Vec<u64>,
}

impl<'a> CertificateDirectory<'a> {
    pub fn open(
        path: &'a Path,
        node_folders: impl Iterator<Item = PathBuf>,
        days_max: Option<u64>,
        renews: bool,
    ) -> Result<Self, Failure> {
        let mut server_expiries_s = Vec::new();
        for file in node_folders.map(|folder| folder.join(SERVER_FILES[0])).filter(|file| !renews && file.exists()) {
            server_expiries_s.push(x509::read_certificates(&file)?[0].not_after.0 / 1_000);
        }
        Ok(Self { path, added_hosts: Vec::new(), days_max, renews, server_expiries_s })
    }

    pub fn ensure_node(
        &mut self,
        folder: &Path,
        owner: &SpiffeId,
        hosts: &[Host],
    ) -> Result<CertificateState, Failure> {
        let peer = self.ensure_certificate(CertificateUse::Peer, folder, owner, &[])?;
        let server = self.ensure_certificate(CertificateUse::Server, folder, owner, hosts)?;
        Ok(peer.max(server))
    }

    pub fn ensure_caller(&mut self, folder: &Path, owner: &SpiffeId) -> Result<CertificateState, Failure> {
        self.ensure_certificate(CertificateUse::Caller, folder, owner, &[])
    }

    fn ensure_certificate(
        &mut self,
        usage: CertificateUse,
        folder: &Path,
        owner: &SpiffeId,
        hosts: &[Host],
    ) -> Result<CertificateState, Failure> {
        let (names, authority) = match usage {
            CertificateUse::Server => (SERVER_FILES, AuthorityFolders::callers(self.path)),
            CertificateUse::Peer => (PEER_FILES, AuthorityFolders::peers(self.path)),
            CertificateUse::Caller => (CALLER_FILES, AuthorityFolders::callers(self.path)),
        };
        let [certificate_file, key_file, trusted_file] = names.map(|name| folder.join(name));

        if certificate_file.exists() {
            let old = x509::read_certificates(&certificate_file)?.swap_remove(0);
            check_names(&certificate_file, &old, owner, hosts)?;
            if self.renews {
                return self.renew(usage, &certificate_file, owner, &authority);
            }
            let has_expired = old.not_after.0 / 1_000 <= now_s();
            return Ok(if has_expired { CertificateState::Expired } else { CertificateState::Kept });
        }
        if key_file.exists() {
            return Err(file_error(&key_file, "exists without its certificate")
                .with_next_step("restore the certificate file; delete the key only if no node has run with it"));
        }

        let (issuer, signer) = load_certificate_authority(authority.signer())?;
        let until_s = self.choose_expiry_s(usage, owner, &signer)?;
        let key = generate_key(issuer.key().algorithm())?;
        let given: Vec<String> = hosts.iter().map(Host::to_string).collect();
        let hosts = [hosts, self.list_missing_hosts(usage, &given).as_slice()].concat();
        let certificate = leaf_params(owner, &hosts, until_s)?.signed_by(&key, &issuer).map_err(generation_error)?;

        files::create_private_dir(folder)?;
        files::write_atomically(&trusted_file, authority.read_trusted_pem()?.as_bytes(), ReadableBy::Anyone)?;
        write_private_key(&key_file, &key)?;
        files::write_atomically(&certificate_file, certificate.pem().as_bytes(), ReadableBy::Anyone)?;
        Ok(CertificateState::New)
    }

    fn renew(
        &mut self,
        usage: CertificateUse,
        file: &Path,
        owner: &SpiffeId,
        authority: &AuthorityFolders,
    ) -> Result<CertificateState, Failure> {
        check_signer(file, authority)?;
        let old = CertificateFile::read(file)?;
        let (issuer, signer) = load_certificate_authority(&authority.current)?;
        let until_s = self.choose_expiry_s(usage, owner, &signer)?;
        let missing = self.list_missing_hosts(usage, &old.facts.hosts);

        // Do not renew a certificate that already expires at the same time as its CA. The new certificate would not last longer, but
        // its owner would still have to install it.
        let ends_with_ca = old.facts.not_after == signer.not_after && until_s == signer.not_after.0 / 1_000;
        if ends_with_ca && missing.is_empty() && old.find_signer_expiry_s(&authority.current)?.is_some() {
            return Ok(CertificateState::Kept);
        }

        old.reissue(&issuer, until_s, &missing)?;
        Ok(CertificateState::Renewed)
    }

    fn list_missing_hosts(&self, usage: CertificateUse, present: &[String]) -> Vec<Host> {
        if usage != CertificateUse::Server {
            return Vec::new();
        }
        self.added_hosts.iter().filter(|host| !host.is_among(present)).cloned().collect()
    }

    fn choose_expiry_s(
        &mut self,
        usage: CertificateUse,
        owner: &SpiffeId,
        signer: &CertificateFacts,
    ) -> Result<u64, Failure> {
        let limit_s = self.days_max.map_or(u64::MAX, |days| days * DAY_S);
        let latest_s = compute_not_after_s(None, longest_lifetime_s(usage, owner).min(limit_s), signer)?;
        if usage != CertificateUse::Server {
            return Ok(latest_s);
        }

        let until_s = stagger_expiry_s(now_s(), latest_s, &self.server_expiries_s);
        self.server_expiries_s.push(until_s);
        Ok(until_s)
    }
}

/// Refuses a certificate that none of the directory's CAs has signed.
pub fn check_signer(file: &Path, authority: &AuthorityFolders) -> Result<(), Failure> {
    let certificate = CertificateFile::read(file)?;
    for trusted in authority.list_trusted() {
        if certificate.find_signer_expiry_s(&trusted)?.is_some() {
            return Ok(());
        }
    }

    let folder = authority.current.display();
    Err(file_error(file, format!("was not signed by the CA in {folder}, but by {:?}", certificate.facts.issuer))
        .with_next_step(format!(
            "if the cluster now uses that CA, move it to {folder}; otherwise run `claviger cert renew {} --ca {folder} --old-ca OLD_CA`",
            file.display()
        )))
}

fn check_names(file: &Path, old: &CertificateFacts, owner: &SpiffeId, hosts: &[Host]) -> Result<(), Failure> {
    if old.uris != [owner.to_string()] {
        return Err(file_error(file, format!("exists, for {}", old.uris.join(", ")))
            .with_next_step("use the same --domain as in the first run"));
    }

    match hosts.iter().find(|host| !host.is_among(&old.hosts)) {
        Some(name) => Err(file_error(file, format!("exists already, but was issued without the name {name}"))
            .with_next_step("use the same names as in the first run, or delete this file and its key to get a new certificate and key")),
        None => Ok(()),
    }
}
