//! `claviger cert bootstrap`: creates both CAs and all certificates of a new cluster in one folder.

use super::authority::ensure_authorities;
use super::directory::{CALLER_FILES, CertificateDirectory, CertificateState, PEER_FILES, SERVER_FILES};
use super::host::Host;
use super::lifetime::{BACKUP_NAME, REGIONAL_BACKUP_PREFIX, RENEWED_DAYS_MAX};
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use crate::output::{CommandReport, format_table, warn};
use crate::x509;
use clap::Args;
use claviger_core::name::{Identity, IdentityKind, Segment};
use claviger_core::spiffe::SpiffeId;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;

pub const EXAMPLES: &str = "\
Writes the two CAs to DIR/callers and DIR/peers, and each node's files to DIR/node-N. Each caller gets a directory \
such as DIR/custodian-ada, which includes a config.toml for --config. Keep the CAs' private keys off the nodes.

The command never replaces a key. To add nodes or callers, run it again with their names. A new node \
also gets the host names that all other nodes have in common.

The certificates of peers, custodians and the service `backup` last as long as their CA, which is ten years. The others \
last up to 825 days, and the nodes' expire weeks apart. To renew them all, run the command again with --renew.

With --kubernetes, the nodes' certificates include the names of the Helm chart's Services. Then run \
`kubectl apply --server-side -k DIR` to create or update the Secrets for the nodes and for `--service backup`.

Examples:
  claviger cert bootstrap --out pki --domain example.org --dns keys.example.org --operator root
  claviger cert bootstrap --out pki --domain example.org --kubernetes claviger/claviger \\
      --operator root --custodian ada,ben,cleo,dan --service backup";

/// The lines that a caller's config.toml needs in order to use the generated CA, certificate and key files.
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
    /// Renew the certificates of all nodes and callers in DIR, keeping their keys. First delete the directories of callers
    /// who have left.
    #[arg(long)]
    renew: bool,
    /// Shorten all new and renewed certificates to this many days.
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u64).range(1..=RENEWED_DAYS_MAX))]
    days: Option<u64>,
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
        _ => Err("write two Kubernetes names with a slash between them, such as security/claviger".into()),
    }
}

impl HelmRelease {
    /// Returns the DNS names that reach a node from its own namespace, from other namespaces, and through `kubectl port-forward`.
    fn dns_names(&self, node: u32) -> Vec<String> {
        let name = &self.name;
        let service = self.qualify(name);
        let pod = self.qualify(&format!("{name}-{node}-0.{name}-nodes"));

        service.into_iter().chain(pod).chain(["localhost".into()]).collect()
    }

    /// Returns the DNS names of the headless Service, which resolve to all nodes. Certificates that release 0.5.0 issued lack these
    /// names.
    fn headless_hosts(&self) -> Vec<Host> {
        self.qualify(&format!("{}-nodes", self.name)).map(Host::Name).into()
    }

    /// Returns every form of `host` that a pod can resolve through its DNS search path, from the short name to the fully qualified
    /// name.
    fn qualify(&self, host: &str) -> [String; 4] {
        let qualified = format!("{host}.{}", self.namespace);
        [host.to_owned(), qualified.clone(), format!("{qualified}.svc"), format!("{qualified}.svc.cluster.local")]
    }
}

pub fn run(args: &BootstrapArgs) -> Result<CommandReport, Failure> {
    if args.renew && !args.out.join("callers").exists() {
        return Err(file_error(&args.out, "has no certificates to renew")
            .with_next_step("set --out to the directory that the first `cert bootstrap` created"));
    }

    let is_new = ensure_authorities(&args.out, None)?;
    if args.kubernetes.is_none() && args.out.join(KUSTOMIZATION).exists() {
        return Err(file_error(&args.out, "was made for Kubernetes")
            .with_next_step("pass the same --kubernetes as when the directory was created"));
    }

    // Handle the existing nodes first. If an option conflicts with an existing node, the command then fails before it writes
    // anything.
    let mut nodes = list_nodes(&args.out)?;
    let shared = read_shared_hosts(args, &nodes)?;
    let wanted = if is_new && args.nodes.is_empty() { &[1, 2, 3] } else { &args.nodes[..] };
    for number in wanted {
        if !nodes.contains(number) {
            nodes.push(*number);
        }
    }

    let node_folders = nodes.iter().map(|number| args.out.join(format!("node-{number}")));
    let mut directory = CertificateDirectory::open(&args.out, node_folders, args.days, args.renew)?;
    if let Some(release) = &args.kubernetes {
        directory.added_hosts = release.headless_hosts();
    }
    let nodes = nodes.iter().map(|number| (IdentityKind::Node, number.to_string().parse().expect("digits")));

    let mut rows = Vec::new();
    let mut json = Vec::new();
    for (kind, name) in nodes.chain(list_callers(args)?) {
        let folder = args.out.join(format!("{}-{name}", kind.as_str()));
        let owner = SpiffeId::Claviger(Identity { domain: args.domain.clone(), kind, name: name.clone() });
        let state = match name.as_str().parse().ok().filter(|_| kind == IdentityKind::Node) {
            Some(number) => {
                check_has_peer_key(&folder)?;
                directory.ensure_node(&folder, &owner, &list_node_hosts(args, &folder, number, &shared))?
            }
            None => ensure_caller(args, &mut directory, &folder, &owner)?,
        };

        if state == CertificateState::Expired {
            warn(&format!("a certificate in {} has expired; run this command again with --renew", folder.display()));
        }
        let is_new = state == CertificateState::New;
        json.push(json!({ "folder": folder, "identity": owner.to_string(), "new": is_new, "state": state.as_str() }));
        rows.push(vec![folder.display().to_string(), state.as_str().into(), owner.to_string()]);
    }

    if let Some(release) = &args.kubernetes {
        write_kustomization(&args.out, release)?;
    }
    Ok(CommandReport::new(json!({ "certificates": json }), format_table(&["folder", "files", "identity"], &rows)))
}

/// Returns the callers that the options name. A renewal also includes every other caller with a certificate in the directory.
fn list_callers(args: &BootstrapArgs) -> Result<Vec<(IdentityKind, Segment)>, Failure> {
    let mut callers = Vec::new();
    for (kind, named) in [
        (IdentityKind::Operator, &args.operator),
        (IdentityKind::Custodian, &args.custodian),
        (IdentityKind::Service, &args.service),
    ] {
        let has_certificate = |name: &Segment| args.out.join(format!("{}-{name}/tls.crt", kind.as_str())).exists();
        let mut others: Vec<Segment> = list_folder_names(&args.out, kind)?;
        others.retain(|name| args.renew && !named.contains(name) && has_certificate(name));

        callers.extend(named.iter().cloned().chain(others).map(|name| (kind, name)));
    }
    Ok(callers)
}

fn list_nodes(out: &Path) -> Result<Vec<u32>, Failure> {
    list_folder_names(out, IdentityKind::Node)
}

/// Returns the NAME of each folder called `KIND-NAME`, in ascending order.
fn list_folder_names<T: FromStr + Ord>(out: &Path, kind: IdentityKind) -> Result<Vec<T>, Failure> {
    let prefix = format!("{}-", kind.as_str());
    let entries = std::fs::read_dir(out).map_err(|error| file_error(out, error))?.flatten();

    let mut names: Vec<T> =
        entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix(&prefix)?.parse().ok()).collect();
    names.sort_unstable();
    Ok(names)
}

/// Returns the host names and addresses that appear in the server certificates of two or more of the existing `nodes`. If there is
/// only one node, returns all hosts in its certificate except the names of its own pod.
fn read_shared_hosts(args: &BootstrapArgs, nodes: &[u32]) -> Result<Vec<Host>, Failure> {
    let mut nodes_by_host = BTreeMap::<String, usize>::new();
    let mut certificates = 0;

    for number in nodes {
        let file = args.out.join(format!("node-{number}")).join(SERVER_FILES[0]);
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

fn list_node_hosts(args: &BootstrapArgs, folder: &Path, number: u32, shared: &[Host]) -> Vec<Host> {
    let of_pod = args.kubernetes.as_ref().map(|release| release.dns_names(number)).unwrap_or_default();
    let mut hosts: Vec<Host> = of_pod.into_iter().map(Host::Name).collect();
    hosts.extend(args.dns.iter().cloned().chain([Host::Address([127, 0, 0, 1].into())]));
    if !folder.join(SERVER_FILES[0]).exists() {
        let given: Vec<String> = hosts.iter().map(Host::to_string).collect();
        hosts.extend(shared.iter().filter(|host| !host.is_among(&given)).cloned());
    }
    hosts
}

fn check_has_peer_key(folder: &Path) -> Result<(), Failure> {
    if folder.exists() && !folder.join("peer.key").exists() {
        return Err(file_error(&folder.join("peer.key"), "is missing, and the node's data directory needs that key")
            .with_next_step(
                "restore the key file; delete the node's directory only if the node has never run, or has left the cluster",
            ));
    }
    Ok(())
}

fn ensure_caller(
    args: &BootstrapArgs,
    directory: &mut CertificateDirectory<'_>,
    folder: &Path,
    owner: &SpiffeId,
) -> Result<CertificateState, Failure> {
    let state = directory.ensure_caller(folder, owner)?;

    let config = folder.join("config.toml");
    if !config.exists() {
        let addr = if args.kubernetes.is_some() { "addr = \"127.0.0.1:7001\"\n" } else { "" };
        let text = format!("{addr}{CALLER_CONFIG}");
        files::write_atomically(&config, text.as_bytes(), ReadableBy::Anyone)?;
    }
    Ok(state)
}

/// Writes a kustomization that defines two Secrets for each node in the folder, and one Secret for backups. No Secret contains a CA's
/// key.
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

    // Put `peer.key` into its own immutable Secret. A node's volume is useless without this key, so it must not be overwritten by a
    // key that was generated in another folder.
    let (identity, others): (Vec<&str>, _) =
        SERVER_FILES.into_iter().chain(PEER_FILES).partition(|file| *file == "peer.key");
    for number in list_nodes(out)? {
        add_secret(&format!("{number}-key"), &format!("node-{number}"), &identity, true);
        add_secret(&number.to_string(), &format!("node-{number}"), &others, false);
    }

    // The list is sorted, so the service `backup` is preferred to the backup service of a single region.
    let services: Vec<String> = list_folder_names(out, IdentityKind::Service)?;
    let backup = services.iter().find(|name| *name == BACKUP_NAME || name.starts_with(REGIONAL_BACKUP_PREFIX));
    if let Some(name) = backup {
        add_secret("backup", &format!("service-{name}"), &CALLER_FILES, false);
    }
    files::write_atomically(&out.join(KUSTOMIZATION), text.as_bytes(), ReadableBy::Anyone)
}
