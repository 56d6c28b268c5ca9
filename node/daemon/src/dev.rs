//! The development node: creates its folder with authorities, certificates and a slot key.

use crate::{
    config::{Config, Limits, Listen, Log, LogFormat, Node, Protocols, Raft, TlsFiles, Unseal},
    entropy::MachineEntropy,
};
use claviger_core::{
    error::{Error, InvalidRequest},
    name::{Identity, NodeId, Segment},
    policy::{GrantRecord, KeyGrant, Use, UseSet},
};
use claviger_env::entropy::Entropy;
use claviger_server::InitRequest;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PKCS_ED25519, SanType, SignatureAlgorithm,
};
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs, io,
    io::Write as _,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

/// A file that marks a folder as one of ours.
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
const HERE: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

type Oops = Box<dyn std::error::Error>;

/// A development node's folder and configuration.
pub struct Home {
    pub config: Config,
    pub short_periods: bool,
    folder: PathBuf,
}

impl Home {
    /// Takes a new folder, an empty one, or one that an earlier development node has made.
    ///
    /// # Errors
    /// The folder holds something else, which is left as it is, or `listen` is not a loopback address.
    pub fn take(folder: &Path, listen: SocketAddr) -> Result<Home, Oops> {
        if !listen.ip().is_loopback() {
            return Err("a development node listens on a loopback address only".into());
        }
        claim(folder)?;
        let folder = folder.canonicalize()?;
        if !folder.join("tls").exists() {
            furnish(&folder)?;
        }
        Ok(Home { config: config(&folder, listen)?, short_periods: false, folder })
    }

    /// One administrator, who creates keys, and one program, which may use every key of the tenant `default`. No
    /// identity has both roles, not even here.
    pub fn init_request(&self) -> InitRequest {
        let tenant = TENANT.parse().expect("a constant name");
        let all =
            KeyGrant { tenant, key: None, uses: UseSet::of(&[Use::Encrypt, Use::Decrypt, Use::Sign, Use::Verify]) };
        let grants = vec![GrantRecord { identity: identity(APP), grants: vec![all] }];
        let (administrators, custodians) = (vec![identity(ME)], Vec::new());
        InitRequest { threshold: 0, custodians, administrators, grants, unproven: false, approvals: None }
    }

    /// Ok if initialization failed because the node was initialized before.
    pub fn initialized_before(failure: Error) -> Result<(), Oops> {
        match failure {
            Error::InvalidRequest(InvalidRequest::AlreadyInitialized) => Ok(()),
            other => {
                Err(format!("the development node cannot be initialized: {other}; start with a new folder").into())
            }
        }
    }

    /// Prints a warning, and how to try the node. The lines for the shell are also written to `env` and `env-app` in
    /// the folder.
    pub fn tell(&self, clients: SocketAddr, metrics: SocketAddr) -> Result<(), Oops> {
        let (me, app) = (self.env(clients, "me")?, self.env(clients, "app")?);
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
            quoted(&self.folder.join("env"))?,
            quoted(&self.folder.join("env-app"))?,
        );
        Ok(io::stdout().write_all(banner.as_bytes())?)
    }

    fn env(&self, clients: SocketAddr, who: &str) -> Result<String, Oops> {
        let mut lines = format!("    export CLAVIGER_ADDR={clients}\n");
        let files =
            [("CA", "callers-ca.pem".into()), ("CERT", format!("{who}.pem")), ("KEY_FILE", format!("{who}.key"))];
        for (name, file) in files {
            writeln!(lines, "    export CLAVIGER_{name}={}", quoted(&self.folder.join("tls").join(file))?)?;
        }
        Ok(lines)
    }
}

fn identity(uri: &str) -> Identity {
    uri.parse().expect("a constant identity")
}

/// Quotes a path for the shell.
fn quoted(path: &Path) -> Result<String, Oops> {
    let text = path.to_str().ok_or("the development node's folder needs a name in UTF-8")?;
    Ok(format!("'{}'", text.replace('\'', r"'\''")))
}

fn claim(folder: &Path) -> Result<(), Oops> {
    let made = fs::DirBuilder::new().mode(0o700).recursive(true).create(folder);
    made.map_err(|e| format!("{}: {e}", folder.display()))?;
    let marker = folder.join(MARKER);
    match fs::read_to_string(&marker) {
        Ok(text) if text == MARKER_TEXT => return Ok(()),
        Err(e) if e.kind() == io::ErrorKind::NotFound && fs::read_dir(folder)?.next().is_none() => {}
        Ok(_) | Err(_) => {
            let what = "is in use for something else; name an empty or a new folder with --data";
            return Err(format!("{}: {what}", folder.display()).into());
        }
    }
    Ok(private(&marker, MARKER_TEXT)?)
}

/// Creates slot key, authorities and certificates. The folder `tls` exists only once all of them do.
fn furnish(folder: &Path) -> Result<(), Oops> {
    private(&folder.join("slot.key"), &slot_key())?;
    let tls = folder.join("tls.new");
    if tls.exists() {
        fs::remove_dir_all(&tls)?;
    }
    fs::DirBuilder::new().mode(0o700).create(&tls)?;
    // Peers need Ed25519 keys. Callers use many TLS libraries, and some of them do not accept Ed25519.
    let callers = Authority::new("callers", &PKCS_ECDSA_P256_SHA256)?;
    let peers = Authority::new("peers", &PKCS_ED25519)?;
    private(&tls.join("callers-ca.pem"), &callers.pem)?;
    private(&tls.join("peers-ca.pem"), &peers.pem)?;
    let callers_of = |uri, name| (&callers, uri, name);
    for (authority, uri, name) in
        [callers_of(NODE, "server"), (&peers, NODE, "peer"), callers_of(ME, "me"), callers_of(APP, "app")]
    {
        let (cert, key) = authority.issue(uri)?;
        private(&tls.join(format!("{name}.pem")), &cert)?;
        private(&tls.join(format!("{name}.key")), &key)?;
    }
    Ok(fs::rename(&tls, folder.join("tls"))?)
}

fn slot_key() -> Zeroizing<String> {
    let mut bytes = Zeroizing::new([0; 32]);
    MachineEntropy.fill(&mut *bytes);
    let mut digits = vec![0; 64];
    hex::encode_to_slice(bytes.as_slice(), &mut digits).expect("two digits for each byte");
    Zeroizing::new(String::from_utf8(digits).expect("digits are ASCII"))
}

fn private(path: &Path, text: &str) -> io::Result<()> {
    let file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    let mut file = file?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// An authority whose key is never saved, so it cannot issue further certificates later.
struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
    algorithm: &'static SignatureAlgorithm,
}

impl Authority {
    fn new(name: &str, algorithm: &'static SignatureAlgorithm) -> Result<Authority, rcgen::Error> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.distinguished_name.push(DnType::CommonName, format!("Claviger development: {name}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate_for(algorithm)?;
        let pem = params.self_signed(&key)?.pem();
        Ok(Authority { pem, issuer: Issuer::new(params, key), algorithm })
    }

    fn issue(&self, uri: &str) -> Result<(String, Zeroizing<String>), rcgen::Error> {
        let key = KeyPair::generate_for(self.algorithm)?;
        // Only the node's certificate gets the names of this machine: another holder of them could pose as the node.
        // Our own tools do not check these names, but other clients do.
        let names = if uri == NODE { &HERE[..] } else { &[] };
        let mut params = CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())?;
        params.subject_alt_names.push(SanType::URI(uri.try_into()?));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        // Python 3.13 refuses a certificate without it.
        params.use_authority_key_identifier_extension = true;
        Ok((params.signed_by(&key, &self.issuer)?.pem(), Zeroizing::new(key.serialize_pem())))
    }
}

fn config(folder: &Path, listen: SocketAddr) -> Result<Config, Oops> {
    let file = |name: &str| folder.join("tls").join(name);
    let files = |ca: &str, cert: &str, key: &str| TlsFiles { ca: file(ca), cert: file(cert), key: file(key) };
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let name = |text: &str| text.parse::<Segment>();
    Ok(Config {
        node: Node {
            id: NodeId(1),
            data_dir: folder.join("data"),
            cluster: name(DOMAIN)?,
            region: name("dev")?,
            location: None,
        },
        listen: Listen { clients: listen, peers: any, metrics: any, reflection: true },
        protocols: Protocols::default(),
        tls_clients: files("callers-ca.pem", "server.pem", "server.key"),
        tls_peers: files("peers-ca.pem", "peer.pem", "peer.key"),
        // Never dialled: this is the only node.
        peers: BTreeMap::from([(NodeId(1), any.to_string())]),
        administrators: vec![identity(ME)],
        unseal: Unseal::Static(folder.join("slot.key")),
        by_peers: false,
        hsm: None,
        raft: Raft::default(),
        strict_audit: false,
        audit_keep_days: 0,
        limits: Limits::default(),
        log: Log { format: LogFormat::Text, level: "info" },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{clock::MachineClock, tls::Credentials};
    use claviger_env::clock::Clock;

    const LISTEN: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7001);

    #[test]
    fn a_home_is_made_once_and_its_files_serve() {
        let outer = tempfile::tempdir().unwrap();
        let folder = outer.path().join("new");
        let home = Home::take(&folder, LISTEN).unwrap();
        let first = Credentials::load(&home.config, MachineClock.now()).unwrap();
        let Unseal::Static(slot) = &home.config.unseal else { panic!("a development slot") };
        let key = crate::tls::static_slot(slot).unwrap();
        let again = Home::take(&folder, LISTEN).unwrap();
        assert_eq!(Credentials::load(&again.config, MachineClock.now()).unwrap().identity, first.identity);
        assert_eq!(crate::tls::static_slot(slot).unwrap().expose(), key.expose());
        assert!(again.env(LISTEN, "me").unwrap().contains("export CLAVIGER_KEY_FILE='/"));
    }

    #[test]
    fn refuses_a_folder_that_is_not_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let refused = |folder: &Path| Home::take(folder, LISTEN).err().map(|e| e.to_string()).unwrap_or_default();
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
    fn refuses_to_listen_to_the_world() {
        let folder = tempfile::tempdir().unwrap();
        let refused = Home::take(&folder.path().join("x"), "0.0.0.0:7001".parse().unwrap()).err().unwrap();
        assert!(refused.to_string().contains("loopback"));
        assert!(!folder.path().join("x").exists());
    }
}
