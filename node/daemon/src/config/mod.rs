//! The configuration: a TOML file, overridden by environment variables, and checked before the node starts.
//!
//! [`DaemonConfig::parse`] reads every setting. `deploy/clavigerd.example.toml` documents them; a test compares the
//! two.

mod place;
mod reader;
mod show;

#[cfg(test)]
mod tests;

pub use place::{Mistake, Mistakes};

use claviger_core::name::{Identity, NodeId, Segment};
use reader::Reader;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

/// Most nodes in a cluster.
const PEERS_MAX: usize = 64;
/// Size of a snapshot chunk, in bytes. The largest one still fits into a frame between nodes.
const CHUNK_BYTES: std::ops::RangeInclusive<u64> = 4 << 10..=2 << 20;
/// Size of the Raft log that is kept, in bytes. The smallest one holds at least one batch.
const KEEP_BYTES: std::ops::RangeInclusive<u64> = 4 << 20..=1 << 40;
/// Longest time for which audit records are kept, in days: a hundred years.
const KEEP_DAYS_MAX: u64 = 36_500;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub node: Node,
    pub listen: Listen,
    pub protocols: Protocols,
    pub tls_clients: TlsFiles,
    pub tls_peers: TlsFiles,
    /// Addresses (`host:port`) of all nodes in the cluster, including this one.
    pub peers: BTreeMap<NodeId, String>,
    /// These identities may initialize the cluster. Once it exists, its own role bindings apply.
    pub administrators: Vec<Identity>,
    pub unseal: Unseal,
    /// Whether unsealed nodes unseal others without custodians: `[unseal] by_peers = "clone-risk"`.
    pub by_peers: bool,
    pub hsm: Option<Hsm>,
    pub raft: Raft,
    /// Whether the audit log is synced before every response, rather than within 100 ms: `[audit] strict`.
    pub strict_audit: bool,
    /// Days for which audit records are kept, 0 for ever: `[audit] keep_days`.
    pub audit_keep_days: u64,
    pub limits: Limits,
    pub log: Log,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Never reused in a cluster.
    pub id: NodeId,
    pub data_dir: PathBuf,
    pub cluster: Segment,
    pub region: Segment,
    /// Where the machine is. Shown in lists of nodes.
    pub location: Option<Segment>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    pub clients: SocketAddr,
    pub peers: SocketAddr,
    /// For Prometheus. Plain HTTP, so only on a loopback address.
    pub metrics: SocketAddr,
    /// Whether callers can list the gRPC services.
    pub reflection: bool,
}

/// The protocols beside our own. By default all are off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Protocols {
    pub kmip: Option<SocketAddr>,
    /// Whether KMIP clients may use TLS 1.2.
    pub kmip_tls12: bool,
    pub transit: Option<SocketAddr>,
    /// Whether the callers' listener also serves Google Cloud KMS.
    pub google: bool,
}

/// `[tls.clients]`, `[tls.peers]`: PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// Authorities that must have issued the other end's certificate.
    pub ca: PathBuf,
    /// Our certificate chain, leaf first.
    pub cert: PathBuf,
    /// Our private key, PKCS #8.
    pub key: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unseal {
    /// Custodians enter their shares.
    Custodians,
    /// The slot key is in this file. Only for systems without valuable data.
    Static(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hsm {
    /// The vendor's PKCS #11 library.
    pub module: PathBuf,
    /// The label of the token.
    pub token: String,
    /// The label of the key in it.
    pub key: String,
    /// File with the PIN of the token's user.
    pub pin_file: PathBuf,
    /// Whether the node seals itself while the HSM does not answer.
    pub needed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Raft {
    pub heartbeat_ms: u64,
    /// A follower starts an election when it has heard nothing for a random time between these two.
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// Entries between two snapshots.
    pub snapshot_entries: u64,
    /// Keys and values in one chunk of a snapshot, in bytes.
    pub snapshot_chunk_bytes: u64,
    /// Entries always kept behind a snapshot.
    pub keep_entries: u64,
    /// Size limit for the entries of `keep_entries`, in bytes.
    pub keep_bytes: u64,
    /// Entries kept behind a snapshot while a follower lags and needs them.
    pub keep_entries_max: u64,
    /// Size limit for the entries of `keep_entries_max`, in bytes.
    pub keep_bytes_max: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// TLS handshakes under way on one listener. A further one evicts the oldest.
    pub handshakes: usize,
    /// Connections on one listener.
    pub connections: usize,
    /// HTTP/2 streams of a caller's connection, or frames under way on a peer's.
    pub streams_per_connection: u32,
    /// After this time a gRPC caller is told to connect again, and shows its current certificate; 0 for never.
    pub connection_age_seconds: u64,
    /// Requests of callers under way in the node.
    pub requests_in_flight: usize,
    /// Threads that serve callers and peers; 0 for one on each processor.
    pub threads: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    pub format: LogFormat,
    /// The lowest level that is logged.
    pub level: &'static str,
}

impl Default for Raft {
    fn default() -> Self {
        Raft {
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

impl Default for Limits {
    fn default() -> Self {
        Limits {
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
    /// One object a line.
    Json,
}

impl Config {
    /// Reads a file and the environment's `CLAVIGERD_<SECTION>_<KEY>`.
    ///
    /// # Errors
    /// All errors at once, each with its location.
    pub fn load(file: &Path) -> Result<Config, Mistakes> {
        let text = std::fs::read_to_string(file);
        let text = text.map_err(|e| Mistakes(vec![Mistake::of_file(file, format!("cannot be read: {e}"))]))?;
        let variables = std::env::vars_os().filter_map(|(k, v)| Some((k.into_string().ok()?, v)));
        let ours = variables.filter(|(k, _)| k.starts_with(reader::PREFIX));
        Config::read(file, &text, ours.map(|(k, v)| (k, v.to_string_lossy().into_owned())).collect())
    }

    /// Reads the text of a file, and the variables that override it. An empty variable counts as unset. Paths are
    /// relative to the file's folder.
    pub fn read(file: &Path, text: &str, variables: BTreeMap<String, String>) -> Result<Config, Mistakes> {
        let mut r = Reader::new(file, text, variables)?;
        let config = (|| {
            let (node, listen) = (node(&mut r), listen(&mut r));
            let protocols = protocols(&mut r, listen.as_ref());
            let (tls_clients, tls_peers) = (tls(&mut r, "tls.clients"), tls(&mut r, "tls.peers"));
            let (peers, administrators) = (peers(&mut r, node.as_ref().map(|n| n.id)), administrators(&mut r));
            let (unseal, by_peers, hsm) = (unseal(&mut r), by_peers(&mut r), hsm(&mut r));
            let (raft, limits, log) = (raft(&mut r), limits(&mut r), log(&mut r));
            let strict_audit = r.flag("audit", "strict", false);
            let audit_keep_days = r.number("audit", "keep_days", Some(0), 0..=KEEP_DAYS_MAX);
            Some(Config {
                node: node?,
                listen: listen?,
                protocols: protocols?,
                tls_clients: tls_clients?,
                tls_peers: tls_peers?,
                peers: peers?,
                administrators: administrators?,
                unseal: unseal?,
                by_peers: by_peers?,
                hsm: hsm?,
                raft: raft?,
                strict_audit: strict_audit?,
                audit_keep_days: audit_keep_days?,
                limits: limits?,
                log: log?,
            })
        })();
        r.finish(config)
    }
}

impl Config {
    /// A warning if this node listens for peers on another address than its own line under `[peers]` names. That is
    /// right if something forwards between the two. Otherwise the node was moved, and the line is outdated.
    pub fn told_elsewhere(&self) -> Option<String> {
        let (told, listen) = (self.peers.get(&self.node.id)?, self.listen.peers);
        let (host, port) = told.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let other_port = listen.port() != 0 && port != listen.port().to_string();
        let other_host = !listen.ip().is_unspecified() && host.is_ok_and(|ip| ip != listen.ip());
        (other_port || other_host).then(|| {
            format!(
                "this node listens for other nodes on {listen}, but its own line under [peers] names {told}: check \
                 that other nodes reach it there"
            )
        })
    }
}

fn node(r: &mut Reader) -> Option<Node> {
    let id = r.number("node", "id", None, 1..=u64::from(u32::MAX));
    let (data_dir, cluster) = (r.path("node", "data_dir"), r.parsed("node", "cluster"));
    let (region, location) = (r.parsed("node", "region"), r.optional("node", "location"));
    Some(Node { id: NodeId(id?), data_dir: data_dir?, cluster: cluster?, region: region?, location: location? })
}

fn listen(r: &mut Reader) -> Option<Listen> {
    let clients = r.address("listen", "clients", "127.0.0.1:7001");
    let peers = r.address("listen", "peers", "127.0.0.1:7002");
    let metrics = r.address("listen", "metrics", "127.0.0.1:7003");
    let reflection = r.flag("listen", "reflection", false);
    let listen = Listen { clients: clients?, peers: peers?, metrics: metrics?, reflection: reflection? };
    let all = BTreeSet::from([listen.clients, listen.peers, listen.metrics]);
    // With port 0 the system chooses a free port, so equal addresses do not collide.
    if all.len() < 3 && all.iter().all(|a| a.port() != 0) {
        r.refuse("listen", "peers", "clients, peers and metrics need different addresses");
        return None;
    }
    if !listen.metrics.ip().is_loopback() {
        r.refuse(
            "listen",
            "metrics",
            "metrics are served without TLS and authentication, so this must be a loopback address",
        );
        return None;
    }
    Some(listen)
}

fn protocols(r: &mut Reader, listen: Option<&Listen>) -> Option<Protocols> {
    let mut taken: BTreeSet<SocketAddr> =
        listen.iter().flat_map(|listen| [listen.clients, listen.peers, listen.metrics]).collect();
    let [kmip, transit] = ["kmip", "transit"].map(|section| {
        let address = r.optional_address(section, "listen")?;
        if address.is_some_and(|address| address.port() != 0 && !taken.insert(address)) {
            r.refuse(section, "listen", "another listener of this node has that address");
        }
        Some(address)
    });
    let (kmip_tls12, google) = (r.flag("kmip", "tls12", false), r.flag("listen", "google", false));
    Some(Protocols { kmip: kmip?, kmip_tls12: kmip_tls12?, transit: transit?, google: google? })
}

fn tls(r: &mut Reader, section: &'static str) -> Option<TlsFiles> {
    let (ca, cert, key) = (r.path(section, "ca"), r.path(section, "cert"), r.path(section, "key"));
    Some(TlsFiles { ca: ca?, cert: cert?, key: key? })
}

fn peers(r: &mut Reader, this: Option<NodeId>) -> Option<BTreeMap<NodeId, String>> {
    let mut peers = BTreeMap::new();
    for (id, address) in r.all("peers") {
        let Some(node) = canonical(&id) else {
            r.refuse_free("peers", &id, "wanted a node's number as the key, such as 1 = \"host:7002\"");
            continue;
        };
        if !host_and_port(&address) {
            r.refuse_free("peers", &id, "wanted \"host:port\"");
        } else if peers.values().any(|other| *other == address) {
            r.refuse_free("peers", &id, "another node has this address");
        } else {
            peers.insert(node, address);
        }
    }
    if peers.len() > PEERS_MAX {
        r.refuse_section("peers", "at most 64 nodes");
    }
    if let Some(this) = this.filter(|id| !peers.contains_key(id)) {
        r.refuse_section("peers", &format!("this node is missing: add {this} = \"host:port\""));
    }
    Some(peers)
}

/// Parses a node's number exactly as it is printed: no sign, no leading zero.
pub(crate) fn canonical(text: &str) -> Option<NodeId> {
    let number: u64 = text.parse().ok().filter(|n| *n > 0)?;
    (number.to_string() == text).then_some(NodeId(number))
}

fn host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let host_good = match host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
        Some(inner) => inner.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-')),
    };
    host_good && port.parse::<u16>().is_ok_and(|p| p > 0)
}

fn administrators(r: &mut Reader) -> Option<Vec<Identity>> {
    let uris = r.list("founders", "administrators")?;
    let parsed: Result<Vec<Identity>, _> = uris.iter().map(|u| u.parse()).collect();
    match parsed {
        Ok(list) if !list.is_empty() => Some(list),
        Ok(_) => {
            r.refuse(
                "founders",
                "administrators",
                "name at least one: only an administrator can initialize the cluster",
            );
            None
        }
        Err(bad) => {
            r.refuse("founders", "administrators", &bad.to_string());
            None
        }
    }
}

fn unseal(r: &mut Reader) -> Option<Unseal> {
    match r.choice("unseal", "kind", Some("custodians"), &["custodians", "static"])? {
        "static" => r.path("unseal", "file").map(Unseal::Static),
        _ => {
            r.absent("unseal", "file", "only kind = \"static\" has a file");
            Some(Unseal::Custodians)
        }
    }
}

/// The value `clone-risk` names the risk: a machine with a copy of a node's key and its address gets unsealed like that
/// node.
fn by_peers(r: &mut Reader) -> Option<bool> {
    Some(r.choice("unseal", "by_peers", Some("never"), &["never", "clone-risk"])? == "clone-risk")
}

/// The outer `None`: a setting is wrong. The inner one: there is no HSM.
fn hsm(r: &mut Reader) -> Option<Option<Hsm>> {
    if !r.gives("hsm", &["module", "token", "key", "pin_file", "needed"]) {
        return Some(None);
    }
    let (module, pin_file) = (r.path("hsm", "module"), r.path("hsm", "pin_file"));
    let (token, key) = (r.text("hsm", "token"), r.text("hsm", "key"));
    let needed = r.flag("hsm", "needed", false);
    Some(Some(Hsm { module: module?, token: token?, key: key?, pin_file: pin_file?, needed: needed? }))
}

fn raft(r: &mut Reader) -> Option<Raft> {
    let usual = Raft::default();
    let heartbeat_ms = r.number("raft", "heartbeat_ms", Some(usual.heartbeat_ms), 10..=10_000);
    let election_min_ms = r.number("raft", "election_min_ms", Some(usual.election_min_ms), 20..=60_000);
    let election_max_ms = r.number("raft", "election_max_ms", Some(usual.election_max_ms), 30..=120_000);
    let snapshot_entries = r.number("raft", "snapshot_entries", Some(usual.snapshot_entries), 10..=10_000_000);
    let chunk_bytes = r.number("raft", "snapshot_chunk_bytes", Some(usual.snapshot_chunk_bytes), CHUNK_BYTES);
    let keep_entries = r.number("raft", "keep_entries", Some(usual.keep_entries), 0..=10_000_000);
    let keep_bytes = r.number("raft", "keep_bytes", Some(usual.keep_bytes), KEEP_BYTES);
    let keep_entries_max = r.number("raft", "keep_entries_max", Some(usual.keep_entries_max), 0..=10_000_000);
    let keep_bytes_max = r.number("raft", "keep_bytes_max", Some(usual.keep_bytes_max), KEEP_BYTES);
    let raft = Raft {
        heartbeat_ms: heartbeat_ms?,
        election_min_ms: election_min_ms?,
        election_max_ms: election_max_ms?,
        snapshot_entries: snapshot_entries?,
        snapshot_chunk_bytes: chunk_bytes?,
        keep_entries: keep_entries?,
        keep_bytes: keep_bytes?,
        keep_entries_max: keep_entries_max?,
        keep_bytes_max: keep_bytes_max?,
    };
    if raft.election_min_ms < 2 * raft.heartbeat_ms {
        r.refuse(
            "raft",
            "election_min_ms",
            "wanted at least twice heartbeat_ms: else one lost heartbeat starts an election",
        );
        return None;
    }
    if raft.election_max_ms < raft.election_min_ms + raft.election_min_ms / 4 {
        let why = "wanted at least a quarter more than election_min_ms: else elections can fail again and again";
        r.refuse("raft", "election_max_ms", why);
        return None;
    }
    if raft.keep_entries_max < raft.keep_entries {
        r.refuse("raft", "keep_entries_max", "wanted at least keep_entries, which are always kept");
        return None;
    }
    if raft.keep_bytes_max < raft.keep_bytes {
        r.refuse("raft", "keep_bytes_max", "wanted at least keep_bytes, which are always kept");
        return None;
    }
    Some(raft)
}

fn limits(r: &mut Reader) -> Option<Limits> {
    let usual = Limits::default();
    let mut count = |key, default: usize, most| r.number("limits", key, Some(default as u64), 1..=most);
    let handshakes = count("handshakes", usual.handshakes, 65_536);
    let connections = count("connections", usual.connections, 1_000_000);
    let streams = count("streams_per_connection", usual.streams_per_connection as usize, 65_536);
    let requests = count("requests_in_flight", usual.requests_in_flight, 1_000_000);
    let threads = r.number("limits", "threads", Some(usual.threads as u64), 0..=1_024);
    let age = r.number("limits", "connection_age_seconds", Some(usual.connection_age_seconds), 0..=31_536_000);
    Some(Limits {
        connection_age_seconds: age?,
        handshakes: usize::try_from(handshakes?).ok()?,
        connections: usize::try_from(connections?).ok()?,
        streams_per_connection: u32::try_from(streams?).ok()?,
        requests_in_flight: usize::try_from(requests?).ok()?,
        threads: usize::try_from(threads?).ok()?,
    })
}

fn log(r: &mut Reader) -> Option<Log> {
    let format = r.choice("log", "format", Some("text"), &["text", "json"]);
    let level = r.choice("log", "level", Some("info"), &["error", "warn", "info", "debug", "trace"]);
    let format = if format? == "json" { LogFormat::Json } else { LogFormat::Text };
    Some(Log { format, level: level? })
}
