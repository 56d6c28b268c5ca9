//! The configuration: a TOML file, overridden by environment variables, and checked before the node starts.
//!
//! [`DaemonConfig::parse`] reads every setting. `deploy/clavigerd.example.toml` documents them; a test compares the
//! two.

mod display;
mod error;
mod hsm;
mod raft;
mod reader;
mod retention;

#[cfg(test)]
mod tests;

pub use error::{ConfigFileError, ConfigFileErrors};
pub use hsm::{HsmSection, Pkcs11Section, ProgramSection};
pub use retention::follow_audit_retention;

use claviger_core::audit::{AUDITED_NAMES_BYTES_MAX, AUDITED_NAMES_MAX};
use claviger_core::name::{Identity, NodeId, Segment};
use claviger_core::spiffe::check_trust_domain;
use claviger_server::AuditRetention;
use claviger_server::service::STALE_MS_MAX;
use hsm::read_hsm_section;
use raft::read_raft_section;
use reader::{ConfigReader, SECTION_OF_DOMAINS};
use retention::read_audit_retention;
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

/// Maximum number of nodes in a cluster.
const PEERS_MAX: usize = 64;
/// Allowed sizes of a snapshot chunk, in bytes. The largest chunk still fits into one frame between nodes.
const CHUNK_BYTES: std::ops::RangeInclusive<u64> = 4 << 10..=2 << 20;
/// Allowed sizes of the retained Raft log, in bytes. The smallest size holds at least one batch.
const KEEP_BYTES: std::ops::RangeInclusive<u64> = 4 << 20..=1 << 40;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DaemonConfig {
    /// The file that the settings came from. None for a development node.
    pub file: Option<PathBuf>,
    pub node: NodeSection,
    pub listen: ListenSection,
    pub protocols: Protocols,
    pub tls_clients: TlsFiles,
    pub tls_peers: TlsFiles,
    /// The server certificate of the token ports. If None, they use the certificate of `tls_clients`.
    pub tls_tokens: Option<CertificateFiles>,
    /// The server certificate of the KMIP port. If None, it uses the certificate of `tls_clients`.
    pub tls_kmip: Option<CertificateFiles>,
    /// For each trust domain, a PEM file of CAs that are trusted only for that domain's workloads.
    pub tls_workloads: BTreeMap<String, PathBuf>,
    /// Addresses (`host:port`) of all nodes in the cluster, including this one.
    pub peers: BTreeMap<NodeId, String>,
    /// These identities may initialize the cluster. After initialization, the cluster's own role bindings apply.
    pub administrators: Vec<Identity>,
    pub unseal: UnsealSection,
    /// Whether unsealed nodes unseal others without custodians: `[unseal] by_peers = "clone-risk"`.
    pub by_peers: bool,
    pub hsm: Option<HsmSection>,
    pub raft: RaftSection,
    /// Whether the audit log is synced before every response, rather than within 100 ms: `[audit] strict`.
    pub strict_audit: bool,
    pub audit_retention: AuditRetention,
    /// Names of the encryption context pairs that are written to audit records in plaintext: `[audit] context`.
    pub audit_context: Vec<String>,
    pub limits: LimitsSection,
    pub log: LogSection,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSection {
    /// The node's ID. An ID is never reused within a cluster.
    pub id: NodeId,
    pub data_dir: PathBuf,
    pub cluster: Segment,
    pub region: Segment,
    /// Where the machine is. Shown in lists of nodes.
    pub location: Option<Segment>,
    /// Makes a new node a witness, which never gets the root key.
    pub is_witness: bool,
    /// Caps the cluster's feature level, so that an upgrade can be rolled back.
    pub feature_level_max: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenSection {
    pub clients: SocketAddr,
    pub peers: SocketAddr,
    /// The address for Prometheus. Metrics use plain HTTP, so this must be a loopback address unless `metrics_on_network` is set.
    pub metrics: SocketAddr,
    /// Whether callers can list the gRPC services.
    pub reflection: bool,
    /// How long an open node keeps answering calls after SIGTERM. Its health checks fail during this time.
    pub drain_ms: u64,
}

/// The protocols other than Claviger's own API. All are off by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Protocols {
    pub kmip: Option<SocketAddr>,
    /// Whether KMIP clients may use TLS 1.2.
    pub kmip_tls12: bool,
    pub transit: Option<SocketAddr>,
    /// Whether clients of both Transit ports may use TLS 1.2.
    pub transit_tls12: bool,
    /// Whether the gRPC listeners also serve Google Cloud KMS.
    pub google: bool,
    pub tokens: TokenPorts,
    /// Maximum staleness of the node's records when one of these protocols uses a key, in milliseconds: `[protocols] allow_stale_ms`.
    pub allow_stale_ms: u32,
}

impl Protocols {
    /// Returns the addresses of the enabled listeners.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        [self.kmip, self.transit, self.tokens.transit, self.tokens.grpc, self.tokens.aws].into_iter().flatten()
    }
}

/// `[tokens]`: the listeners for callers that authenticate with tokens. These listeners never ask for a client certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenPorts {
    pub transit: Option<SocketAddr>,
    pub grpc: Option<SocketAddr>,
    pub aws: Option<SocketAddr>,
}

/// `[tls.tokens]` or `[tls.kmip]`: PEM files. Any CA may have issued the certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// `[tls.clients]`, `[tls.peers]`: PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CAs that are trusted to issue the other side's certificate.
    pub ca: PathBuf,
    /// Our certificate chain, leaf first.
    pub cert: PathBuf,
    /// Our private key, PKCS #8.
    pub key: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnsealSection {
    /// Custodians enter their shares.
    Custodians,
    /// The slot key is in this file. Only for systems without valuable data.
    Static(PathBuf),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftSection {
    pub heartbeat_ms: u64,
    /// A follower starts an election when it hears nothing for a random time between `election_min_ms` and `election_max_ms`.
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// The number of log entries between two snapshots.
    pub snapshot_entries: u64,
    /// The total size of the keys and values in one snapshot chunk, in bytes.
    pub snapshot_chunk_bytes: u64,
    /// How many log entries are always kept although a snapshot already covers them.
    pub keep_entries: u64,
    /// Size limit for the entries of `keep_entries`, in bytes.
    pub keep_bytes: u64,
    /// Maximum number of log entries that are kept for a lagging follower although a snapshot already covers them.
    pub keep_entries_max: u64,
    /// Size limit for the entries of `keep_entries_max`, in bytes.
    pub keep_bytes_max: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsSection {
    /// Maximum concurrent TLS handshakes per listener. At the limit, a new handshake evicts the oldest.
    pub handshakes: usize,
    /// Maximum number of connections per listener.
    pub connections: usize,
    /// Maximum HTTP/2 streams per caller connection, and maximum frames in flight per peer connection.
    pub streams_per_connection: u32,
    /// After this time a gRPC caller must reconnect, and so present its current certificate. 0 disables the limit.
    pub connection_age_seconds: u64,
    /// Maximum caller requests in flight in the node.
    pub requests_in_flight: usize,
    /// Threads that serve callers and peers. 0 means one per CPU.
    pub threads: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSection {
    pub format: LogFormat,
    /// The lowest level that is logged.
    pub level: &'static str,
}

impl Default for RaftSection {
    fn default() -> Self {
        RaftSection {
            heartbeat_ms: 100,
            election_min_ms: 300,
            election_max_ms: 600,
            snapshot_entries: 5_000,
            snapshot_chunk_bytes: 1 << 20,
            keep_entries: 1_000,
            keep_bytes: 64 << 20,
            keep_entries_max: 100_000,
            keep_bytes_max: 512 << 20,
        }
    }
}

impl Default for LimitsSection {
    fn default() -> Self {
        LimitsSection {
            handshakes: 1_024,
            connections: 4_096,
            streams_per_connection: 1_024,
            connection_age_seconds: 900,
            requests_in_flight: 4_096,
            threads: 0,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

impl DaemonConfig {
    /// Reads a file and the environment's `CLAVIGERD_<SECTION>_<KEY>`.
    ///
    /// # Errors
    /// All errors at once, each with its location.
    pub fn load(file: &Path) -> Result<DaemonConfig, ConfigFileErrors> {
        let text = std::fs::read_to_string(file).map_err(|error| {
            let message = format!("cannot be read: {error}");
            ConfigFileErrors(vec![ConfigFileError::for_file(file, message)])
        })?;
        DaemonConfig::parse_with_environment(file, &text)
    }

    fn parse_with_environment(file: &Path, text: &str) -> Result<DaemonConfig, ConfigFileErrors> {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(name, _)| name.starts_with(reader::ENV_PREFIX))
            .map(|(name, value)| (name, value.to_string_lossy().into_owned()))
            .collect();
        DaemonConfig::parse(file, text, variables)
    }

    /// Parses the text of a configuration file, and applies the environment variables that override it. An empty variable counts as
    /// unset. Paths are relative to the file's folder.
    pub fn parse(
        file: &Path,
        text: &str,
        variables: BTreeMap<String, String>,
    ) -> Result<DaemonConfig, ConfigFileErrors> {
        let mut reader = ConfigReader::new(file, text, variables)?;
        let config = read_all_sections(&mut reader, file);
        reader.reject_unknown_and_finish(config)
    }

    /// Returns a warning if this node's peer listener address differs from its own entry in `[peers]`. The difference is fine if
    /// traffic is forwarded between the two addresses. Otherwise the node has moved, and the entry is outdated.
    pub fn peer_address_mismatch_warning(&self) -> Option<String> {
        let advertised = self.peers.get(&self.node.id)?;
        let (host, port) = advertised.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']).parse::<IpAddr>();

        let listen = self.listen.peers;
        let other_port = listen.port() != 0 && port != listen.port().to_string();
        let other_host = !listen.ip().is_unspecified() && host.is_ok_and(|ip| ip != listen.ip());
        if !other_port && !other_host {
            return None;
        }

        Some(format!(
            "this node listens for other nodes on {listen}, but its own line under [peers] names {advertised}: check \
             that other nodes reach it there"
        ))
    }
}

/// Continues after an invalid setting, so that the reader collects all errors.
fn read_all_sections(r: &mut ConfigReader, file: &Path) -> Option<DaemonConfig> {
    let node = read_node_section(r);
    let listen = read_listen_section(r);
    let protocols = read_protocols(r, listen.as_ref());

    let tls_clients = read_tls_files(r, "tls.clients");
    let tls_peers = read_tls_files(r, "tls.peers");
    let tls_tokens = read_token_certificate(r, protocols.as_ref());
    let tls_kmip = read_kmip_certificate(r, protocols.as_ref());

    let peers = read_peer_addresses(r, node.as_ref().map(|node| node.id));
    let administrators = read_administrators(r);

    let unseal = read_unseal_section(r);
    let by_peers = read_unseal_by_peers(r);
    let hsm = read_hsm_section(r);
    if node.as_ref().is_some_and(|node| node.is_witness) && matches!(hsm, Some(Some(_))) {
        r.reject_section("hsm", "a witness must have no way to the root key; remove this section");
    }

    let raft = read_raft_section(r);
    let limits = read_limits_section(r);
    let log = read_log_section(r);
    let strict_audit = r.read_bool("audit", "strict", false);
    let audit_retention = read_audit_retention(r);
    let tls_workloads = read_workload_authorities(r);
    let audit_context = read_audit_context(r);

    Some(DaemonConfig {
        file: Some(file.to_owned()),
        node: node?,
        listen: listen?,
        protocols: protocols?,
        tls_clients: tls_clients?,
        tls_peers: tls_peers?,
        tls_tokens: tls_tokens?,
        tls_kmip: tls_kmip?,
        tls_workloads,
        peers: peers?,
        administrators: administrators?,
        unseal: unseal?,
        by_peers: by_peers?,
        hsm: hsm?,
        raft: raft?,
        strict_audit: strict_audit?,
        audit_retention: audit_retention?,
        audit_context: audit_context?,
        limits: limits?,
        log: log?,
    })
}

fn read_node_section(r: &mut ConfigReader) -> Option<NodeSection> {
    let id = r.read_number("node", "id", None, 1..=u64::from(u32::MAX));
    let data_dir = r.read_path("node", "data_dir");
    let cluster = r.read_name("node", "cluster");
    let region = r.read_name("node", "region");
    let location = r.read_optional_name("node", "location");
    let level_max = r.read_number("node", "feature_level_max", Some(0), 1..=u64::from(u32::MAX));
    let is_witness = r.read_bool("node", "witness", false);

    Some(NodeSection {
        id: NodeId(id?),
        data_dir: data_dir?,
        cluster: cluster?,
        region: region?,
        location: location?,
        is_witness: is_witness?,
        feature_level_max: Some(level_max? as u32).filter(|level| *level > 0),
    })
}

fn read_listen_section(r: &mut ConfigReader) -> Option<ListenSection> {
    let clients = r.read_address("listen", "clients", "127.0.0.1:7001");
    let peers = r.read_address("listen", "peers", "127.0.0.1:7002");
    let metrics = r.read_address("listen", "metrics", "127.0.0.1:7003");
    let reflection = r.read_bool("listen", "reflection", false);
    let drain_ms = r.read_number("listen", "drain_ms", Some(5_000), 0..=300_000);
    let metrics_on_network = r.read_bool("listen", "metrics_on_network", false)?;

    let listen = ListenSection {
        clients: clients?,
        peers: peers?,
        metrics: metrics?,
        reflection: reflection?,
        drain_ms: drain_ms?,
    };

    let pairs = [(listen.clients, listen.peers), (listen.clients, listen.metrics), (listen.peers, listen.metrics)];
    if pairs.into_iter().any(|(one, other)| addresses_collide(one, other)) {
        r.reject_value("listen", "peers", "clients, peers and metrics need different addresses");
        return None;
    }
    if !metrics_on_network && !listen.metrics.ip().is_loopback() {
        r.reject_value(
            "listen",
            "metrics",
            "metrics are served without TLS and authentication, so this must be a loopback address, unless metrics_on_network = true",
        );
        return None;
    }
    Some(listen)
}

/// Returns true if both addresses would bind the same port. Port 0 never collides, because the system chooses a free port. A
/// collision between `[::]` and an IPv4 address depends on the host, so it is detected only when the node binds its ports.
fn addresses_collide(one: SocketAddr, other: SocketAddr) -> bool {
    let has_wildcard = one.is_ipv4() == other.is_ipv4() && (one.ip().is_unspecified() || other.ip().is_unspecified());
    one.port() != 0 && one.port() == other.port() && (one == other || has_wildcard)
}

fn read_protocols(r: &mut ConfigReader, listen: Option<&ListenSection>) -> Option<Protocols> {
    let mut taken: Vec<SocketAddr> =
        listen.iter().flat_map(|listen| [listen.clients, listen.peers, listen.metrics]).collect();
    let settings =
        [("kmip", "listen"), ("transit", "listen"), ("tokens", "transit"), ("tokens", "grpc"), ("tokens", "aws")];
    let [kmip, transit, token_transit, grpc, aws] = settings.map(|(section, key)| {
        let address = r.read_optional_address(section, key)?;
        if address.is_some_and(|address| taken.iter().any(|other| addresses_collide(address, *other))) {
            r.reject_value(section, key, "another listener of this node has that address");
        }
        taken.extend(address);
        Some(address)
    });

    let kmip_tls12 = r.read_bool("kmip", "tls12", false);
    let google = r.read_bool("listen", "google", false);
    let transit_tls12 = r.read_bool("transit", "tls12", false);
    let allow_stale_ms = r.read_number("protocols", "allow_stale_ms", Some(0), 0..=u64::from(STALE_MS_MAX))? as u32;

    let tokens = TokenPorts { transit: token_transit?, grpc: grpc?, aws: aws? };
    let kmip = kmip?;
    let transit = transit?;
    let google = google?;

    let is_any_on = google || kmip.or(transit).or(tokens.transit).or(tokens.aws).is_some();
    if allow_stale_ms > 0 && !is_any_on {
        r.reject_value(
            "protocols",
            "allow_stale_ms",
            "this applies only to Transit, AWS, Google and KMIP, which are all off; enable one of them, or remove this setting",
        );
    }

    Some(Protocols {
        kmip,
        kmip_tls12: kmip_tls12?,
        transit,
        transit_tls12: transit_tls12?,
        google,
        tokens,
        allow_stale_ms,
    })
}

fn read_token_certificate(r: &mut ConfigReader, protocols: Option<&Protocols>) -> Option<Option<CertificateFiles>> {
    r.require_absent("tls.tokens", "ca", "the ports for tokens never ask for a client's certificate; remove this");

    let is_unused = protocols.is_some_and(|protocols| protocols.tokens == TokenPorts::default());
    let problem = "no port shows this certificate; set transit, grpc or aws under [tokens], or remove this section";
    read_optional_certificate(r, "tls.tokens", is_unused.then_some(problem))
}

fn read_kmip_certificate(r: &mut ConfigReader, protocols: Option<&Protocols>) -> Option<Option<CertificateFiles>> {
    r.require_absent("tls.kmip", "ca", "KMIP clients need a certificate from the CA in [tls.clients]; remove this");

    let is_unused = protocols.is_some_and(|protocols| protocols.kmip.is_none());
    let problem = "no port shows this certificate; set listen under [kmip], or remove this section";
    read_optional_certificate(r, "tls.kmip", is_unused.then_some(problem))
}

/// Returns `None` if a setting is invalid, and `Some(None)` if the section is absent.
fn read_optional_certificate(
    r: &mut ConfigReader,
    section: &'static str,
    problem_if_set: Option<&'static str>,
) -> Option<Option<CertificateFiles>> {
    if !r.declare_keys_and_check_if_any_set(section, &["cert", "key"]) {
        return Some(None);
    }
    if let Some(problem) = problem_if_set {
        r.reject_section(section, problem);
    }

    let cert = r.read_path(section, "cert");
    let key = r.read_path(section, "key");
    Some(Some(CertificateFiles { cert: cert?, key: key? }))
}

fn read_tls_files(r: &mut ConfigReader, section: &'static str) -> Option<TlsFiles> {
    let ca = r.read_path(section, "ca");
    let cert = r.read_path(section, "cert");
    let key = r.read_path(section, "key");
    Some(TlsFiles { ca: ca?, cert: cert?, key: key? })
}

fn read_workload_authorities(r: &mut ConfigReader) -> BTreeMap<String, PathBuf> {
    let mut authorities = BTreeMap::new();
    for (domain, file) in r.read_free_form_section(SECTION_OF_DOMAINS) {
        match (check_trust_domain(&domain), r.resolve_path(&file)) {
            (Ok(()), Some(file)) => _ = authorities.insert(domain, file),
            (Err(bad), _) => r.reject_free_form_value(SECTION_OF_DOMAINS, &domain, &bad.to_string()),
            (_, None) => r.reject_free_form_value(SECTION_OF_DOMAINS, &domain, "must be the path of a PEM file"),
        }
    }
    authorities
}

fn read_audit_context(r: &mut ConfigReader) -> Option<Vec<String>> {
    let names = r.read_string_list("audit", "context", Some(Vec::new()))?;

    let bytes: usize = names.iter().map(String::len).sum();
    if names.len() > AUDITED_NAMES_MAX || bytes > AUDITED_NAMES_BYTES_MAX {
        r.reject_value("audit", "context", "can list up to 8 names, with up to 128 bytes in total");
    }
    if names.iter().any(|name| name.is_empty() || name.contains(char::is_control)) {
        r.reject_value("audit", "context", "must list names that are not empty, and have no control characters");
    }
    Some(names)
}

fn read_peer_addresses(r: &mut ConfigReader, this: Option<NodeId>) -> Option<BTreeMap<NodeId, String>> {
    let mut peers = BTreeMap::new();
    for (id, address) in r.read_free_form_section("peers") {
        let Some(node) = parse_node_id(&id) else {
            r.reject_free_form_value("peers", &id, "the key must be a node's number, as in 1 = \"host:7002\"");
            continue;
        };
        if !is_host_and_port(&address) {
            r.reject_free_form_value("peers", &id, "must be \"host:port\"");
        } else if peers.values().any(|other| *other == address) {
            r.reject_free_form_value("peers", &id, "another node has this address");
        } else {
            peers.insert(node, address);
        }
    }

    if peers.len() > PEERS_MAX {
        r.reject_section("peers", "can list up to 64 nodes");
    }
    if let Some(this) = this.filter(|id| !peers.contains_key(id)) {
        r.reject_section("peers", &format!("this node is missing: add {this} = \"host:port\""));
    }
    Some(peers)
}

/// Parses a node's number exactly as it is printed: no sign, no leading zero.
pub(crate) fn parse_node_id(text: &str) -> Option<NodeId> {
    let number: u64 = text.parse().ok().filter(|n| *n > 0)?;
    (number.to_string() == text).then_some(NodeId(number))
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let host_good = match host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
        Some(inner) => inner.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-')),
    };
    host_good && port.parse::<u16>().is_ok_and(|p| p > 0)
}

fn read_administrators(r: &mut ConfigReader) -> Option<Vec<Identity>> {
    let uris = r.read_string_list("founders", "administrators", None)?;

    let parsed: Result<Vec<Identity>, _> = uris.iter().map(|uri| uri.parse()).collect();
    let problem = match parsed {
        Ok(list) if !list.is_empty() => return Some(list),
        Ok(_) => "name at least one: only an administrator can initialize the cluster".to_owned(),
        Err(bad) => bad.to_string(),
    };

    r.reject_value("founders", "administrators", &problem);
    None
}

fn read_unseal_section(r: &mut ConfigReader) -> Option<UnsealSection> {
    match r.read_choice("unseal", "kind", Some("custodians"), &["custodians", "static"])? {
        "static" => r.read_path("unseal", "file").map(UnsealSection::Static),
        _ => {
            r.require_absent("unseal", "file", "only kind = \"static\" has a file");
            Some(UnsealSection::Custodians)
        }
    }
}

/// Reads `[unseal] by_peers`. The value that enables it is named `clone-risk` as a warning: peers would also unseal a clone, that is,
/// any machine with a copy of a node's key at that node's address.
fn read_unseal_by_peers(r: &mut ConfigReader) -> Option<bool> {
    Some(r.read_choice("unseal", "by_peers", Some("never"), &["never", "clone-risk"])? == "clone-risk")
}

fn read_limits_section(r: &mut ConfigReader) -> Option<LimitsSection> {
    let defaults = LimitsSection::default();
    let mut count = |key, default: usize, max| r.read_number("limits", key, Some(default as u64), 1..=max);
    let handshakes = count("handshakes", defaults.handshakes, 65_536);
    let connections = count("connections", defaults.connections, 1_000_000);
    let streams = count("streams_per_connection", defaults.streams_per_connection as usize, 65_536);
    let requests = count("requests_in_flight", defaults.requests_in_flight, 1_000_000);
    let threads = r.read_number("limits", "threads", Some(defaults.threads as u64), 0..=1_024);
    let age = r.read_number("limits", "connection_age_seconds", Some(defaults.connection_age_seconds), 0..=31_536_000);

    Some(LimitsSection {
        connection_age_seconds: age?,
        handshakes: usize::try_from(handshakes?).ok()?,
        connections: usize::try_from(connections?).ok()?,
        streams_per_connection: u32::try_from(streams?).ok()?,
        requests_in_flight: usize::try_from(requests?).ok()?,
        threads: usize::try_from(threads?).ok()?,
    })
}

fn read_log_section(r: &mut ConfigReader) -> Option<LogSection> {
    let format = r.read_choice("log", "format", Some("text"), &["text", "json"]);
    let level = r.read_choice("log", "level", Some("info"), &["error", "warn", "info", "debug", "trace"]);
    let format = if format? == "json" { LogFormat::Json } else { LogFormat::Text };
    Some(LogSection { format, level: level? })
}
