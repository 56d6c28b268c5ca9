//! The development node. This module creates the node's folder with CAs, certificates and a slot key.

use crate::{
    config::{
        DaemonConfig, LimitsSection, ListenSection, LogFormat, LogSection, NodeSection, Protocols, RaftSection,
        TlsFiles, UnsealSection,
    },
    dev_keys::DevKey,
    entropy::MachineEntropy,
};
use claviger_core::{
    error::{Error, InvalidRequest},
    name::{Identity, NodeId, Segment},
    policy::{GrantRecord, GrantUse, KeyGrant, KeySelector, UseSet},
};
use claviger_env::entropy::Entropy;
use claviger_server::{ClientConnection, InitRequest, Node, Session};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PKCS_ED25519, SanType, SignatureAlgorithm,
};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs, io,
    io::Write as _,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

/// A file that marks a folder as created by a development node.
const MARKER: &str = "claviger-development-node";
const MARKER_TEXT: &str =
    "This folder belongs to `clavigerd dev`. Its keys lie open in it: keep nothing of worth here.\n";
/// The trust domain, the first tenant, and the identities that can use it.
const DOMAIN: &str = "dev.claviger";
const TENANT: &str = "default";
const ME: &str = "spiffe://dev.claviger/claviger/operator/me";
const APP: &str = "spiffe://dev.claviger/claviger/service/app";
const NODE: &str = "spiffe://dev.claviger/claviger/node/1";
/// Names under which callers on this machine reach the node.
const LOCAL_HOST_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

type BoxError = Box<dyn std::error::Error>;

/// The options of `clavigerd dev`.
pub struct DevOptions {
    pub listen: SocketAddr,
    /// Whether `listen` and `protocols` may use non-loopback addresses.
    pub allow_remote: bool,
    pub keys: Vec<DevKey>,
    pub short_periods: bool,
    pub protocols: Protocols,
}

/// A development node's folder and configuration.
pub struct DevFolder {
    pub config: DaemonConfig,
    pub short_periods: bool,
    keys: Vec<DevKey>,
    folder: PathBuf,
}

impl DevFolder {
    /// Accepts a new folder, an empty folder, or a folder that an earlier development node created.
    ///
    /// # Errors
    /// Fails if an address is not allowed, or if the folder holds other files. Those files are not changed.
    pub fn open_or_create(folder: &Path, options: DevOptions) -> Result<DevFolder, BoxError> {
        let DevOptions { listen, allow_remote, keys, short_periods, protocols } = options;
        let is_local = protocols.addresses().chain([listen]).all(|address| address.ip().is_loopback());
        if !is_local && !allow_remote {
            return Err("a development node listens on a loopback address only, unless you add --allow-remote".into());
        }

        create_or_verify_dev_folder_marker(folder)?;
        let folder = folder.canonicalize()?;
        if !folder.join("tls").exists() {
            create_keys_and_certificates(&folder)?;
        }

        let config = DaemonConfig { protocols, ..dev_config(&folder, listen)? };
        Ok(DevFolder { config, short_periods, keys, folder })
    }

    /// Creates the keys given with `--key`. Calls the service as the administrator, so that key policies apply and the audit log
    /// names a caller.
    pub async fn create_keys(&self, node: &Node) -> Result<(), BoxError> {
        if self.keys.is_empty() {
            return Ok(());
        }

        let file = self.folder.join("tls/me.pem");
        let certificate = CertificateDer::from_pem_file(&file).map_err(|e| format!("{}: {e}", file.display()))?;
        let connection = ClientConnection::from_certificate(Some(certificate.as_ref()));
        let administrator = Session::new(node.service().clone(), connection);

        for key in &self.keys {
            key.create_if_absent(&administrator, TENANT.parse()?).await?;
        }
        Ok(())
    }

    /// Returns the request that initializes the cluster with two identities. The administrator creates keys, and the application may
    /// use every key of the tenant `default`. Even on a development node, no identity has both roles.
    pub fn init_request(&self) -> InitRequest {
        let tenant = TENANT.parse().expect("a constant name");
        let all = KeyGrant {
            tenant,
            keys: KeySelector::All,
            uses: UseSet::from_uses(&[GrantUse::Encrypt, GrantUse::Decrypt, GrantUse::Sign, GrantUse::Verify]),
        };
        let grants = vec![GrantRecord { grantee: parse_identity(APP).into(), grants: vec![all] }];

        InitRequest {
            threshold: 0,
            custodians: Vec::new(),
            administrators: vec![parse_identity(ME)],
            grants,
            allow_unproven_shares: false,
            approvals: None,
        }
    }

    /// Returns Ok if initialization failed only because the node is already initialized.
    pub fn ignore_already_initialized(failure: Error) -> Result<(), BoxError> {
        match failure {
            Error::InvalidRequest(InvalidRequest::AlreadyInitialized) => Ok(()),
            other => {
                Err(format!("the development node cannot be initialized: {other}; start with a new folder").into())
            }
        }
    }

    /// Prints a warning, and instructions for trying the node. Also writes the shell `export` lines to the files `env` and `env-app`
    /// in the node's folder.
    pub fn write_env_files_and_print_banner(&self, clients: SocketAddr, metrics: SocketAddr) -> Result<(), BoxError> {
        let me = self.shell_exports(clients, "me")?;
        let app = self.shell_exports(clients, "app")?;
        fs::write(self.folder.join("env"), &me)?;
        fs::write(self.folder.join("env-app"), &app)?;

        let banner = format!(
            "\n\
             ==============================================================================\n\
             ==  DEVELOPMENT NODE. It opens itself, and anyone who can read its folder   ==\n\
             ==  can read its keys. DO NOT STORE ANYTHING VALUABLE IN IT.                ==\n\
             ==============================================================================\n\n\
             folder   {}\ncallers  {clients}\nmetrics  http://{metrics}/metrics\n\n\
             To try it, in another shell, as its administrator, who can create keys (or: . {}):\n\n{me}\n\
             \x20   claviger key create first\n\n\
             As a program, which can use the keys of the tenant `{TENANT}` (or: . {}):\n\n{app}\n\
             \x20   echo hello | claviger encrypt --key first | claviger decrypt --key first\n\n\
             Ctrl-C stops the node; its folder stays.\n",
            self.folder.display(),
            shell_quote(&self.folder.join("env"))?,
            shell_quote(&self.folder.join("env-app"))?,
        );
        Ok(io::stdout().write_all(banner.as_bytes())?)
    }

    fn shell_exports(&self, clients: SocketAddr, who: &str) -> Result<String, BoxError> {
        let mut lines = format!("    export CLAVIGER_ADDR={}\n", address_to_dial(clients));
        let files =
            [("CA", "callers-ca.pem".into()), ("CERT", format!("{who}.pem")), ("KEY_FILE", format!("{who}.key"))];
        for (name, file) in files {
            writeln!(lines, "    export CLAVIGER_{name}={}", shell_quote(&self.folder.join("tls").join(file))?)?;
        }
        Ok(lines)
    }
}

/// Replaces a wildcard address with loopback, because some systems do not let a client connect to `0.0.0.0` or `[::]`.
fn address_to_dial(listen: SocketAddr) -> SocketAddr {
    match listen.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listen.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listen.port()).into(),
        _ => listen,
    }
}

fn parse_identity(uri: &str) -> Identity {
    uri.parse().expect("a constant identity")
}

/// Quotes a path for the shell.
fn shell_quote(path: &Path) -> Result<String, BoxError> {
    let text = path.to_str().ok_or("the path of the development node's folder must be valid UTF-8")?;
    Ok(format!("'{}'", text.replace('\'', r"'\''")))
}

fn create_or_verify_dev_folder_marker(folder: &Path) -> Result<(), BoxError> {
    let made = fs::DirBuilder::new().mode(0o700).recursive(true).create(folder);
    made.map_err(|e| format!("{}: {e}", folder.display()))?;

    let marker = folder.join(MARKER);
    // The folder may belong to root: a container engine creates a missing mount folder with root as the owner.
    let not_ours =
        |e: io::Error| format!("{}: {e}; the node's user must be able to write this folder", folder.display());

    match fs::read_to_string(&marker) {
        Ok(text) if text == MARKER_TEXT => return Ok(()),
        Err(e) if e.kind() == io::ErrorKind::NotFound && fs::read_dir(folder)?.next().is_none() => {}
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => return Err(not_ours(e).into()),
        Ok(_) | Err(_) => {
            let what = "is in use for something else; pass an empty or new folder to --data";
            return Err(format!("{}: {what}", folder.display()).into());
        }
    }

    Ok(write_private_file(&marker, MARKER_TEXT).map_err(not_ours)?)
}

/// Creates the slot key, CAs and certificates. The folder `tls` appears only after all of them are written.
fn create_keys_and_certificates(folder: &Path) -> Result<(), BoxError> {
    write_private_file(&folder.join("slot.key"), &generate_slot_key())?;

    let tls = folder.join("tls.new");
    if tls.exists() {
        fs::remove_dir_all(&tls)?;
    }
    fs::DirBuilder::new().mode(0o700).create(&tls)?;

    // Peers need Ed25519 keys. Callers use many TLS libraries, and some of them do not accept Ed25519.
    let callers = DevAuthority::new("callers", &PKCS_ECDSA_P256_SHA256)?;
    let peers = DevAuthority::new("peers", &PKCS_ED25519)?;
    write_private_file(&tls.join("callers-ca.pem"), &callers.pem)?;
    write_private_file(&tls.join("peers-ca.pem"), &peers.pem)?;

    let certificates =
        [(&callers, NODE, "server"), (&peers, NODE, "peer"), (&callers, ME, "me"), (&callers, APP, "app")];
    for (authority, uri, name) in certificates {
        let (cert, key) = authority.issue_certificate(uri)?;
        write_private_file(&tls.join(format!("{name}.pem")), &cert)?;
        write_private_file(&tls.join(format!("{name}.key")), &key)?;
    }

    Ok(fs::rename(&tls, folder.join("tls"))?)
}

fn generate_slot_key() -> Zeroizing<String> {
    let mut bytes = Zeroizing::new([0; 32]);
    MachineEntropy.fill(&mut *bytes);
    let mut digits = vec![0; 64];
    hex::encode_to_slice(bytes.as_slice(), &mut digits).expect("two digits for each byte");
    Zeroizing::new(String::from_utf8(digits).expect("digits are ASCII"))
}

fn write_private_file(path: &Path, text: &str) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// A CA for the development node. Its key is never saved, so it cannot issue more certificates later.
struct DevAuthority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
    algorithm: &'static SignatureAlgorithm,
}

impl DevAuthority {
    fn new(name: &str, algorithm: &'static SignatureAlgorithm) -> Result<DevAuthority, rcgen::Error> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.distinguished_name.push(DnType::CommonName, format!("Claviger development: {name}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];

        let key = KeyPair::generate_for(algorithm)?;
        let pem = params.self_signed(&key)?.pem();
        Ok(DevAuthority { pem, issuer: Issuer::new(params, key), algorithm })
    }

    fn issue_certificate(&self, uri: &str) -> Result<(String, Zeroizing<String>), rcgen::Error> {
        let key = KeyPair::generate_for(self.algorithm)?;

        // Only the node's certificate gets this machine's host names, because any other certificate with them could pose as the
        // node. Our own tools do not check these names, but other clients do.
        let names = if uri == NODE { &LOCAL_HOST_NAMES[..] } else { &[] };
        let mut params = CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())?;
        params.subject_alt_names.push(SanType::URI(uri.try_into()?));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        // Python 3.13 rejects a certificate without this extension.
        params.use_authority_key_identifier_extension = true;

        Ok((params.signed_by(&key, &self.issuer)?.pem(), Zeroizing::new(key.serialize_pem())))
    }
}

fn dev_config(folder: &Path, listen: SocketAddr) -> Result<DaemonConfig, BoxError> {
    let file = |name: &str| folder.join("tls").join(name);
    let files = |ca: &str, cert: &str, key: &str| TlsFiles { ca: file(ca), cert: file(cert), key: file(key) };
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let name = |text: &str| text.parse::<Segment>();

    Ok(DaemonConfig {
        file: None,
        node: NodeSection {
            id: NodeId(1),
            data_dir: folder.join("data"),
            cluster: name(DOMAIN)?,
            region: name("dev")?,
            location: None,
            is_witness: false,
            feature_level_max: None,
        },
        listen: ListenSection { clients: listen, peers: any, metrics: any, reflection: true, drain_ms: 0 },
        protocols: Protocols::default(),
        tls_clients: files("callers-ca.pem", "server.pem", "server.key"),
        tls_peers: files("peers-ca.pem", "peer.pem", "peer.key"),
        tls_tokens: None,
        tls_kmip: None,
        tls_workloads: BTreeMap::new(),
        // Never dialled: this is the only node.
        peers: BTreeMap::from([(NodeId(1), any.to_string())]),
        administrators: vec![parse_identity(ME)],
        unseal: UnsealSection::Static(folder.join("slot.key")),
        by_peers: false,
        hsm: None,
        raft: RaftSection::default(),
        strict_audit: false,
        audit_retention: Default::default(),
        audit_context: Vec::new(),
        limits: LimitsSection::default(),
        log: LogSection { format: LogFormat::Text, level: "info" },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{clock::MachineClock, tls::TlsConfigs};
    use claviger_env::clock::Clock;

    const LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7001);

    fn options(listen: SocketAddr) -> DevOptions {
        DevOptions {
            listen,
            allow_remote: false,
            keys: Vec::new(),
            short_periods: false,
            protocols: Protocols::default(),
        }
    }

    #[test]
    fn dev_folder_is_created_once_and_its_tls_files_load() {
        let outer = tempfile::tempdir().unwrap();
        let folder = outer.path().join("new");
        let home = DevFolder::open_or_create(&folder, options(LISTEN)).unwrap();
        let first = TlsConfigs::load(&home.config, MachineClock.now()).unwrap();
        let UnsealSection::Static(slot) = &home.config.unseal else { panic!("a development slot") };
        let key = crate::tls::read_static_slot_key(slot).unwrap();
        let again = DevFolder::open_or_create(&folder, options(LISTEN)).unwrap();
        assert_eq!(TlsConfigs::load(&again.config, MachineClock.now()).unwrap().identity, first.identity);
        assert_eq!(crate::tls::read_static_slot_key(slot).unwrap().expose(), key.expose());
        assert!(again.shell_exports(LISTEN, "me").unwrap().contains("export CLAVIGER_KEY_FILE='/"));
    }

    #[test]
    fn refuses_a_folder_that_is_not_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let refused = |folder: &Path| {
            DevFolder::open_or_create(folder, options(LISTEN)).err().map(|e| e.to_string()).unwrap_or_default()
        };
        fs::write(folder.path().join("letters"), "dear").unwrap();
        assert!(refused(folder.path()).contains("in use for something else"));
        let names: Vec<_> = fs::read_dir(folder.path()).unwrap().map(|f| f.unwrap().file_name()).collect();
        assert_eq!(names, ["letters"], "and leaves it as it was");
        fs::write(folder.path().join(MARKER), "another text").unwrap();
        assert!(refused(folder.path()).contains("in use for something else"));
        assert!(!refused(&folder.path().join("letters")).is_empty());
        assert_eq!(refused(&folder.path().join("fresh")), "");
    }

    #[test]
    fn refuses_a_non_loopback_address() {
        let folder = tempfile::tempdir().unwrap();
        let refused = DevFolder::open_or_create(&folder.path().join("x"), options("0.0.0.0:7001".parse().unwrap()))
            .err()
            .unwrap();
        assert!(refused.to_string().contains("loopback"));
        assert!(!folder.path().join("x").exists());
    }
}
