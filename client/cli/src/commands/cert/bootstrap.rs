//! `claviger cert bootstrap`: both authorities and all certificates of a new cluster, in one folder.

use super::host::Host;
use super::{
    CertAlgorithm, CreateCaArgs, compute_not_after_s, create_ca, default_lifetime_s, generate_key, generation_error,
    leaf_params, load_certificate_authority, write_private_key,
};
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use crate::output::{CommandReport, format_table};
use crate::x509::{self, PEM_BYTES_MAX};
use clap::Args;
use claviger_core::name::{Identity, IdentityKind, Segment};
use claviger_core::spiffe::SpiffeId;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
Writes the two CAs to DIR/callers and DIR/peers, and each node's files to DIR/node-N. Each caller gets a directory \
such as DIR/custodian-ada, which includes a config.toml for --config. Keep the CAs' private keys off the nodes.

The command never replaces a key or a certificate. To add nodes or callers, run it again with their names. A new node \
also gets the host names that all other nodes have in common. To renew a certificate, use `claviger cert renew`.

With --kubernetes, the nodes' certificates include the names of the Helm chart's Services. Then run \
`kubectl apply --server-side -k DIR` to create or update the Secrets for the nodes and for `--service backup`.

Examples:
  claviger cert bootstrap --out pki --domain example.org --dns keys.example.org --operator root
  claviger cert bootstrap --out pki --domain example.org --kubernetes claviger/claviger \\
      --operator root --custodian ada,ben,cleo,dan --service backup";

const NODE_FILES: [&str; 6] = ["server.pem", "server.key", "callers-ca.pem", "peer.pem", "peer.key", "peers-ca.pem"];
/// The names that a Secret of the type `kubernetes.io/tls` has.
const CALLER_FILES: [&str; 3] = ["tls.crt", "tls.key", "ca.crt"];
/// The lines of a caller's config.toml that name these files.
pub const CALLER_CONFIG: &str = "ca = \"ca.crt\"\ncert = \"tls.crt\"\nkey_file = \"tls.key\"\n";

const KUSTOMIZATION: &str = "kustomization.yaml";

/// A new cluster's certificates.
#[derive(Args)]
pub struct BootstrapArgs {
    /// The output directory. It must be new, empty, or from an earlier run of this command.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The trust domain, such as example.org.
    #[arg(long, value_name = "DOMAIN")]
    domain: Segment,
    /// The node numbers, separated by commas [default: 1,2,3 in an empty directory].
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..))]
    nodes: Vec<u32>,
    /// The namespace and the release of the Helm chart.
    #[arg(long, value_name = "NAMESPACE/RELEASE", value_parser = parse_release)]
    kubernetes: Option<HelmRelease>,
    /// DNS names or IP addresses for the certificate that each node presents to callers. Can be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    dns: Vec<Host>,
    /// The names of administrators, operators and auditors, separated by commas.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    operator: Vec<Segment>,
    /// The names of custodians, separated by commas. Each custodian must also run `claviger custodian keygen`.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    custodian: Vec<Segment>,
    /// The names of programs, separated by commas.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    service: Vec<Segment>,
}

#[derive(Clone)]
struct HelmRelease {
    namespace: String,
    name: String,
}

fn parse_release(text: &str) -> Result<HelmRelease, String> {
    let is_label = |part: &str| {
        part.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) && !part.trim_matches('-').is_empty()
    };
    match text.split_once('/') {
        Some((namespace, name)) if is_label(namespace) && is_label(name) => {
            Ok(HelmRelease { namespace: namespace.into(), name: name.into() })
        }
        _ => Err("wanted two names of Kubernetes, such as security/claviger".into()),
    }
}

impl HelmRelease {
    /// The names of a node from its own namespace, from others, and through `kubectl port-forward`.
    fn dns_names(&self, node: u32) -> Vec<String> {
        let HelmRelease { namespace, name } = self;
        let suffixes = ["", ".svc", ".svc.cluster.local"].map(|end| format!(".{namespace}{end}"));
        let names = [String::new()]
            .into_iter()
            .chain(suffixes)
            .flat_map(|suffix| [format!("{name}{suffix}"), format!("{name}-{node}-0.{name}-nodes{suffix}")]);
        names.chain(["localhost".into()]).collect()
    }
}

pub fn run(args: &BootstrapArgs) -> Result<CommandReport, Failure> {
    let is_new = ensure_authorities(&args.out)?;
    if args.kubernetes.is_none() && args.out.join(KUSTOMIZATION).exists() {
        return Err(
            file_error(&args.out, "was made for Kubernetes").with_next_step("give --kubernetes as in the first run")
        );
    }
    // Existing nodes come first: options that do not fit them are refused before anything is written.
    let mut nodes = list_nodes(&args.out)?;
    let shared = read_shared_hosts(args, &nodes)?;
    let wanted = if is_new && args.nodes.is_empty() { &[1, 2, 3] } else { &args.nodes[..] };
    for number in wanted {
        if !nodes.contains(number) {
            nodes.push(*number);
        }
    }
    let nodes = nodes.iter().map(|number| (IdentityKind::Node, number.to_string().parse().expect("digits")));
    let callers = [
        (IdentityKind::Operator, &args.operator),
        (IdentityKind::Custodian, &args.custodian),
        (IdentityKind::Service, &args.service),
    ];
    let callers = callers.into_iter().flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.clone())));
    let (mut rows, mut json) = (Vec::new(), Vec::new());
    for (kind, name) in nodes.chain(callers) {
        let folder = args.out.join(format!("{}-{name}", kind.as_str()));
        let owner = SpiffeId::Claviger(Identity { domain: args.domain.clone(), kind, name: name.clone() });
        let is_new = match name.as_str().parse().ok().filter(|_| kind == IdentityKind::Node) {
            Some(number) => ensure_node(args, &folder, &owner, number, &shared)?,
            None => ensure_caller(args, &folder, &owner)?,
        };
        json.push(json!({ "folder": folder, "identity": owner.to_string(), "new": is_new }));
        rows.push(vec![folder.display().to_string(), if is_new { "new" } else { "kept" }.into(), owner.to_string()]);
    }
    if let Some(release) = &args.kubernetes {
        write_kustomization(&args.out, release)?;
    }
    Ok(CommandReport::new(json!({ "certificates": json }), format_table(&["folder", "files", "identity"], &rows)))
}

/// Makes them only in an empty folder: new authorities beside old certificates would split the cluster. True if
/// they are new.
pub fn ensure_authorities(out: &Path) -> Result<bool, Failure> {
    let is_empty = std::fs::read_dir(out).map_or(true, |mut entries| entries.next().is_none());
    for (name, algorithm) in [("callers", CertAlgorithm::P256), ("peers", CertAlgorithm::Ed25519)] {
        let out = out.join(name);
        if is_empty {
            create_ca(&CreateCaArgs { out, name: None, algorithm: Some(algorithm), days: 3_650, force: false })?;
        } else if !out.join("ca.key").exists() {
            return Err(file_error(&out.join("ca.key"), "is missing, and --out is not empty")
                .with_next_step("put the CA back; for a new cluster, name an empty directory"));
        }
    }
    Ok(is_empty)
}

/// The numbers of the folders `node-N`, ascending.
fn list_nodes(out: &Path) -> Result<Vec<u32>, Failure> {
    let names =
        std::fs::read_dir(out).map_err(|error| file_error(out, error))?.flatten().map(|entry| entry.file_name());
    let mut nodes: Vec<u32> = names.filter_map(|name| name.to_str()?.strip_prefix("node-")?.parse().ok()).collect();
    nodes.sort_unstable();
    Ok(nodes)
}

/// The hosts that two or more of the existing `nodes` show to callers; of a single node, all but those of its own pod.
fn read_shared_hosts(args: &BootstrapArgs, nodes: &[u32]) -> Result<Vec<Host>, Failure> {
    let (mut nodes_by_host, mut certificates) = (BTreeMap::<String, usize>::new(), 0);
    for number in nodes {
        let file = args.out.join(format!("node-{number}")).join(NODE_FILES[0]);
        if !file.exists() {
            continue;
        }
        certificates += 1;
        let of_pod = args.kubernetes.as_ref().map(|release| release.dns_names(*number)).unwrap_or_default();
        let mut hosts = x509::read_certificates(&file)?.swap_remove(0).hosts;
        hosts.retain(|host| !of_pod.contains(host));
        hosts.sort_unstable();
        hosts.dedup();
        for host in hosts {
            *nodes_by_host.entry(host).or_default() += 1;
        }
    }
    nodes_by_host.retain(|_, count| *count >= usize::min(certificates, 2));
    Ok(nodes_by_host.keys().map(|host| Host::from_certificate(host)).collect())
}

fn ensure_node(
    args: &BootstrapArgs,
    folder: &Path,
    owner: &SpiffeId,
    number: u32,
    shared: &[Host],
) -> Result<bool, Failure> {
    let of_pod = args.kubernetes.as_ref().map(|release| release.dns_names(number)).unwrap_or_default();
    let mut hosts: Vec<Host> = of_pod.into_iter().map(Host::Name).collect();
    hosts.extend(args.dns.iter().cloned().chain([Host::Address([127, 0, 0, 1].into())]));
    if !folder.join(NODE_FILES[0]).exists() {
        let given: Vec<String> = hosts.iter().map(Host::to_string).collect();
        hosts.extend(shared.iter().filter(|host| !host.is_among(&given)).cloned());
    }
    ensure_node_certificates(&args.out, folder, owner, &hosts)
}

/// `out` holds the CAs. True if a certificate is new.
pub fn ensure_node_certificates(out: &Path, folder: &Path, owner: &SpiffeId, hosts: &[Host]) -> Result<bool, Failure> {
    if folder.exists() && !folder.join("peer.key").exists() {
        return Err(file_error(&folder.join("peer.key"), "is missing, and the node's data directory needs that key")
            .with_next_step(
                "put it back; delete the node's directory only if it has never run, or has left the cluster",
            ));
    }
    let [server, peer] = [&NODE_FILES[..3], &NODE_FILES[3..]];
    Ok(ensure_certificate(&out.join("peers"), (folder, peer), owner, &[])?
        | ensure_certificate(&out.join("callers"), (folder, server), owner, hosts)?)
}

/// `out` holds the CAs. True if the certificate is new.
pub fn ensure_caller_certificate(out: &Path, folder: &Path, owner: &SpiffeId) -> Result<bool, Failure> {
    ensure_certificate(&out.join("callers"), (folder, &CALLER_FILES), owner, &[])
}

fn ensure_caller(args: &BootstrapArgs, folder: &Path, owner: &SpiffeId) -> Result<bool, Failure> {
    let is_new = ensure_caller_certificate(&args.out, folder, owner)?;
    let config = folder.join("config.toml");
    if !config.exists() {
        let addr = if args.kubernetes.is_some() { "addr = \"127.0.0.1:7001\"\n" } else { "" };
        let text = format!("{addr}{CALLER_CONFIG}");
        files::write_atomically(&config, text.as_bytes(), ReadableBy::Anyone)?;
    }
    Ok(is_new)
}

/// `files` name the certificate, its key and the copy of the authority. False if the certificate exists already.
fn ensure_certificate(
    authority_folder: &Path,
    (folder, files): (&Path, &[&str]),
    owner: &SpiffeId,
    hosts: &[Host],
) -> Result<bool, Failure> {
    let [certificate_file, key_file, authority_file] = [0, 1, 2].map(|place| folder.join(files[place]));
    if certificate_file.exists() {
        let old = x509::read_certificates(&certificate_file)?.swap_remove(0);
        let missing = hosts.iter().find(|host| !host.is_among(&old.hosts));
        return match (old.uris == [owner.to_string()], missing) {
            (true, None) => Ok(false),
            (true, Some(name)) => Err(file_error(&certificate_file, format!("exists, without the name {name}"))
                .with_next_step("give the names of the first run, or delete this file and its key to get new ones")),
            (false, _) => Err(file_error(&certificate_file, format!("exists, for {}", old.uris.join(", ")))
                .with_next_step("give the --domain of the first run")),
        };
    }
    if key_file.exists() {
        return Err(file_error(&key_file, "exists without its certificate")
            .with_next_step("put the certificate back; delete the key only if no node has run with it"));
    }
    let (issuer, authority) = load_certificate_authority(authority_folder)?;
    let until_s = compute_not_after_s(None, default_lifetime_s(owner), &authority)?;
    let key = generate_key(issuer.key().algorithm())?;
    let certificate = leaf_params(owner, hosts, until_s)?.signed_by(&key, &issuer).map_err(generation_error)?;
    files::create_private_dir(folder)?;
    let authority_text = files::read_file_up_to(&authority_folder.join("ca.crt"), PEM_BYTES_MAX)?;
    files::write_atomically(&authority_file, &authority_text, ReadableBy::Anyone)?;
    write_private_key(&key_file, &key)?;
    files::write_atomically(&certificate_file, certificate.pem().as_bytes(), ReadableBy::Anyone)?;
    Ok(true)
}

/// Two Secrets for each node in the folder, and one for backups. No authority's key is among them.
fn write_kustomization(out: &Path, release: &HelmRelease) -> Result<(), Failure> {
    let mut text = format!(
        "# Written by `claviger cert bootstrap`.\nnamespace: \"{}\"\ngeneratorOptions: {{ disableNameSuffixHash: true }}\nsecretGenerator:\n",
        release.namespace
    );
    let mut add_secret = |suffix: &str, folder: &str, files: &[&str], is_immutable: bool| {
        let files = files.iter().map(|file| format!("{folder}/{file}")).collect::<Vec<_>>().join(", ");
        text += &format!(
            "  - {{ name: {}-{suffix}, files: [{files}], options: {{ immutable: {is_immutable} }} }}\n",
            release.name
        );
    };
    // A node's volume is useless without this key, so the files of another folder must not replace it.
    let (identity, others): (Vec<&str>, _) = NODE_FILES.into_iter().partition(|file| *file == "peer.key");
    for number in list_nodes(out)? {
        add_secret(&format!("{number}-key"), &format!("node-{number}"), &identity, true);
        add_secret(&number.to_string(), &format!("node-{number}"), &others, false);
    }
    if out.join("service-backup").exists() {
        add_secret("backup", "service-backup", &CALLER_FILES, false);
    }
    files::write_atomically(&out.join(KUSTOMIZATION), text.as_bytes(), ReadableBy::Anyone)
}
