//! Describes a run's hosts, and writes the certificates, custodians' files and configurations that they need.

use super::delay::ROUND_TRIP_MS;
use super::network::describe_host;
use super::operator::{ADMINISTRATOR, CUSTODIANS, KEEPER, KEEPER_APP, LEAVER, Operator, PLAINTEXT_FILE};
use crate::nemesis::schedule::Schedule;
use crate::run_folder::{CallerCredentials, LabNode, NodeId, NodeRole, Ports, Programs, Region, Run};
use crate::workload::{PLAINTEXT, Workload};
use claviger_harness::Result;
use claviger_harness::pki::{DOMAIN, identity_uri};
use std::fs;
use std::path::{Path, PathBuf};

/// Learners in the south, if there are two regions.
const FAR_NODES: usize = 3;
const PORTS: Ports = Ports { grpc: 7001, peers: 7002, metrics: 7003, transit: 8200, kmip: 5696 };
pub const SERVICES: [&str; 2] = ["billing", "shipping"];
/// Kinds and names of the callers beside the custodians.
const CALLERS: [(&str, &str); 7] = [
    ("operator", ADMINISTRATOR),
    ("operator", KEEPER),
    ("operator", "audit"),
    ("operator", LEAVER),
    ("service", KEEPER_APP),
    ("service", SERVICES[0]),
    ("service", SERVICES[1]),
];

/// Describes a run without its secrets. `home` will hold the people's and the nodes' files.
pub fn describe_run(
    schedule: &Schedule,
    workloads: &[Workload],
    programs: Programs,
    prefix: &str,
    folder: PathBuf,
    home: &Path,
) -> Run {
    let has_far_region = schedule.topology.regions == 2;
    let roles = [
        vec![NodeRole::Voter; schedule.topology.voters],
        vec![NodeRole::Learner; if has_far_region { FAR_NODES } else { 0 }],
        vec![NodeRole::Spare; schedule.spare_nodes_needed()],
    ];
    let describe_node = |(number, initial_role): (u8, NodeRole)| {
        let region = if initial_role == NodeRole::Learner { Region::South } else { Region::North };
        let name = format!("n{number}");
        LabNode {
            id: number.into(),
            host: describe_host(prefix, &name, number, region, home),
            initial_role,
            data: home.join(format!("mounts/{name}/data")),
            log: format!("logs/{name}.log").into(),
        }
    };
    let mut clients = vec![describe_host(prefix, "client-north", 101, Region::North, home)];
    if has_far_region {
        clients.push(describe_host(prefix, "client-south", 102, Region::South, home));
    }
    let [administrator, keeper, auditor, _, _, billing, shipping] = CALLERS.map(|(kind, name)| CallerCredentials {
        uri: identity_uri(kind, name),
        cert: home.join(format!("pki/{name}.crt")),
        key: home.join(format!("pki/{name}.key")),
    });
    Run {
        folder,
        seed: schedule.seed,
        workloads: workloads.to_vec(),
        nemeses: schedule.nemeses.iter().map(ToString::to_string).collect(),
        duration_seconds: schedule.duration.as_secs(),
        region_round_trip_ms: if has_far_region { ROUND_TRIP_MS } else { 0 },
        nodes: (1..).zip(roles.concat()).map(describe_node).collect(),
        ports: PORTS,
        clients,
        observer: describe_host(prefix, "observer", 200, Region::North, home),
        programs,
        ca: home.join("pki/callers/ca.crt"),
        administrator,
        keeper,
        services: [billing, shipping],
        auditor,
        server_name: format!("claviger.{DOMAIN}"),
        secrets: Vec::new(),
    }
}

/// Writes all files into `home`, and returns the secrets in them.
pub fn write_files(run: &Run, home: &Path) -> Result<Vec<String>> {
    fs::write(home.join(PLAINTEXT_FILE), PLAINTEXT)?;
    fs::create_dir(home.join("backups"))?;
    let operator = Operator::new(run, home);
    let claviger = |line: &str| operator.run_as_expecting_success(ADMINISTRATOR, &[], line);
    // grpcio does not support Ed25519.
    claviger("cert create-ca --out pki/callers --algorithm p256")?;
    claviger("cert create-ca --out pki/peers")?;
    let issue = |ca: &str, file: &str, kind: &str, name: &str| {
        format!("cert issue --ca pki/{ca} --out pki/{file} --domain {DOMAIN} --kind {kind} --name {name}")
    };
    for (kind, name) in CALLERS.into_iter().chain(CUSTODIANS.map(|name| ("custodian", name))) {
        claviger(&issue("callers", name, kind, name))?;
    }
    for name in CUSTODIANS {
        claviger(&format!("custodian keygen --name {} --out people", identity_uri("custodian", name)))?;
    }
    for node in &run.nodes {
        let (id, name) = (node.id.to_string(), &node.host.name);
        let server = issue("callers", &format!("{name}-server"), "node", &id);
        claviger(&format!("{server} --ip {} --dns {}", node.host.ip, run.server_name))?;
        claviger(&issue("peers", &format!("{name}-peer"), "node", &id))?;
    }
    read_secrets(home)
}

/// Only names, addresses and stale reads are set: all other settings have their defaults. The node also knows the addresses of
/// `other_peers`.
pub fn format_config(run: &Run, node: &LabNode, other_peers: &[NodeId]) -> String {
    let Ports { grpc, peers, metrics, transit, kmip } = run.ports;
    let (id, name, data, founder) = (node.id, &node.host.name, &node.data, &run.administrator.uri);
    let location = if node.host.region == Region::North { "north" } else { "south" };
    let protocols = format!("[protocols]\nallow_stale_ms = {}", node.allow_stale_ms());
    let founds_with = |other: &LabNode| node.initial_role == NodeRole::Voter && other.initial_role == NodeRole::Voter;
    let known =
        run.nodes.iter().filter(|other| other.id == id || founds_with(other) || other_peers.contains(&other.id));
    let known: String = known.map(|other| format!("{} = \"{}:{peers}\"\n", other.id, other.host.ip)).collect();
    format!(
        r#"[node]
id = {id}
data_dir = {data:?}
cluster = "jepsen"
region = "world"
location = "{location}"
[listen]
clients = "0.0.0.0:{grpc}"
peers = "0.0.0.0:{peers}"
metrics = "127.0.0.1:{metrics}"
[kmip]
listen = "0.0.0.0:{kmip}"
[transit]
listen = "0.0.0.0:{transit}"
{protocols}
[tls.clients]
ca = "pki/callers/ca.crt"
cert = "pki/{name}-server.crt"
key = "pki/{name}-server.key"
[tls.peers]
ca = "pki/peers/ca.crt"
cert = "pki/{name}-peer.crt"
key = "pki/{name}-peer.key"
[founders]
administrators = ["{founder}"]
[peers]
{known}"#
    )
}

/// The first line of each TLS key, which holds secret bytes, and the custodians' private keys.
fn read_secrets(home: &Path) -> Result<Vec<String>> {
    let mut secrets = Vec::new();
    for entry in fs::read_dir(home.join("pki"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "key") {
            secrets.extend(fs::read_to_string(&path)?.lines().nth(1).map(str::to_owned));
        }
    }
    for name in CUSTODIANS {
        let text = fs::read_to_string(home.join(format!("people/{name}.custodian")))?;
        let private = text.lines().filter(|line| line.starts_with("age_identity") || line.starts_with("signing_seed"));
        secrets.extend(private.filter_map(|line| line.split('"').nth(1)).map(str::to_owned));
    }
    Ok(secrets)
}
