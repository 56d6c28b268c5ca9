//! `claviger cert`: creates CAs, and issues certificates for nodes and callers. It is for clusters that have no PKI of their own.
//!
//! Callers and peers need separate CAs, so run `create-ca` twice. Keys are Ed25519. They can also be P-256 or RSA, for callers whose
//! TLS libraries require that.

pub mod authority;
pub mod bootstrap;
pub mod directory;
pub mod host;
pub mod lifetime;
mod renew;
mod signing_request;
mod subject;

use self::host::Host;
use self::signing_request::SigningRequest;
use crate::clock;
use crate::display::pluralize;
use crate::failure::Failure;
use crate::file_modes;
use crate::files::{self, ReadableBy};
use crate::output::{self, CommandReport};
use crate::random;
use crate::x509::{self, CertificateFacts, PEM_BYTES_MAX};
use clap::{Args, Subcommand, ValueEnum};
use claviger_core::crypto::key_encoding;
use claviger_core::name::{Identity, IdentityKind, Segment};
use claviger_core::spiffe::SpiffeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PKCS_RSA_SHA256, RsaKeySize, SanType, SerialNumber, SignatureAlgorithm,
};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use zeroize::Zeroizing;

pub const EXAMPLES: &str = "\
Examples:
  claviger cert create-ca --out pki/callers --algorithm p256
  claviger cert issue --ca pki/callers --out pki/me --domain example.org --kind operator --name me
  claviger cert renew pki/me.crt --ca pki/callers
  claviger cert show pki/me.crt";

const CREATE_EXAMPLES: &str = "\
Writes the CA's public certificate to DIR/ca.crt and its private key to DIR/ca.key (mode 0600). The key issues \
certificates, so keep it off the nodes.

A cluster needs two CAs: one for callers, and one for connections between nodes. Certificates use the same algorithm \
as their CA. Connections between nodes need ed25519. For callers, choose p256, because some TLS libraries do not \
support ed25519. Choose rsa3072 if a KMIP appliance accepts only RSA.

Examples:
  claviger cert create-ca --out pki/callers --algorithm p256
  claviger cert create-ca --out pki/peers --name payments-peers --days 1825";

const ISSUE_EXAMPLES: &str = "\
Writes PREFIX.crt and PREFIX.key (mode 0600). The command also prints the key hash, which you can pass to \
`claviger role deny`. To renew a certificate, use `claviger cert renew` instead.

The URI in the certificate identifies its owner: spiffe://DOMAIN/claviger/KIND/NAME. For a node, NAME is the node's \
number. --uri accepts any other SPIFFE ID too, so you can test a workload's rights without a service mesh.

Examples:
  claviger cert issue --ca pki/callers --out pki/me --domain example.org --kind operator --name me
  claviger cert issue --ca pki/callers --out pki/node1-server \\
      --domain example.org --kind node --name 1 --ip 10.0.0.1 --dns node1.example.org
  claviger cert issue --ca pki/peers --out pki/node1 \\
      --domain example.org --kind node --name 1
  claviger cert issue --ca pki/callers --out pki/app \\
      --uri spiffe://example.org/claviger/service/app --days 30
  claviger cert issue --ca pki/mesh --out pki/api --uri spiffe://example.org/ns/shop/sa/api
  claviger cert sign --ca pki/callers --out pki/vcenter --csr vcenter.csr \\
      --uri spiffe://example.org/claviger/service/vcenter";

const SHOW_EXAMPLES: &str =
    "Examples:\n  claviger cert show pki/me.crt\n  claviger cert show pki/node1.crt --output json";

const PEERS_ONLY_NOTE: &str = "\nThis CA is for the connections between nodes. For callers, create another CA with --algorithm p256: some of \
                          their TLS libraries do not support ed25519.";

/// New certificates are backdated by this many seconds, so that they are valid at once on a host whose clock is behind.
const SKEW_S: u64 = 300;
const DAY_S: u64 = 86_400;
/// Default validity of a certificate, in days.
const ISSUE_DAYS: u64 = 90;
/// Default validity of a custodian's certificate, in days. Rehearsals are a year apart, and the certificate must last from one to the
/// next, because there is no time to renew it in an emergency.
const CUSTODIAN_DAYS: u64 = 400;

/// What to do with certificates.
#[derive(Subcommand)]
pub enum CertVerb {
    /// Create both CAs and all certificates for a new cluster.
    #[command(after_help = bootstrap::EXAMPLES)]
    Bootstrap(bootstrap::BootstrapArgs),
    /// Create a certificate authority (CA).
    #[command(after_help = CREATE_EXAMPLES)]
    CreateCa(CreateCaArgs),
    /// Issue a certificate, for a new key or for a signing request.
    #[command(visible_alias = "sign", after_help = ISSUE_EXAMPLES)]
    Issue(IssueArgs),
    /// Renew a certificate, keeping its key and its names.
    #[command(after_help = renew::EXAMPLES)]
    Renew(renew::RenewArgs),
    /// Show the contents of certificates.
    #[command(after_help = SHOW_EXAMPLES)]
    Show(CertShowArgs),
}

/// An algorithm of keys.
#[derive(Clone, Copy, ValueEnum)]
enum CertAlgorithm {
    /// Ed25519 (RFC 8410).
    Ed25519,
    /// ECDSA on P-256 with SHA-256.
    P256,
    /// RSA with 3,072 bits and SHA-256.
    Rsa3072,
}

/// A new CA.
#[derive(Args)]
pub struct CreateCaArgs {
    /// The directory for ca.crt and ca.key. It is created if needed.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The CA's name [default: Claviger CA, followed by the name of DIR].
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// The key algorithm of the CA and of the certificates that it issues [default: ed25519].
    #[arg(long, value_enum)]
    algorithm: Option<CertAlgorithm>,
    /// How many days the CA is valid.
    #[arg(long, value_name = "DAYS", default_value_t = 3_650, value_parser = clap::value_parser!(u64).range(1..=36_500))]
    days: u64,
    /// Replace existing files, and keep a copy of them. Nodes that trust only the new CA refuse certificates from the
    /// old CA.
    #[arg(long)]
    force: bool,
}

/// A new certificate.
#[derive(Args)]
pub struct IssueArgs {
    /// The CA's directory, as written by create-ca.
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// The path of the new files, PREFIX.crt and PREFIX.key.
    #[arg(long, value_name = "PREFIX")]
    out: PathBuf,
    /// The owner's full URI.
    #[arg(long, value_name = "URI", conflicts_with_all = ["domain", "kind", "name"])]
    uri: Option<String>,
    /// The trust domain, such as example.org.
    #[arg(long, value_name = "DOMAIN")]
    domain: Option<String>,
    /// The owner's kind: node, operator, custodian or service.
    #[arg(long, value_name = "KIND")]
    kind: Option<String>,
    /// The owner's name; for a node, its number.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// DNS names or IP addresses to add to the certificate, separated by commas. Can be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    dns: Vec<Host>,
    /// IP addresses to add to the certificate, separated by commas. Can be repeated.
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    ip: Vec<IpAddr>,
    /// How many days the certificate is valid. It cannot outlive the CA [default: 90, or 400 for a custodian].
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u64).range(1..=36_500))]
    days: Option<u64>,
    /// Use this private key (PEM) instead of generating one. It must have the same algorithm as the CA.
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Certify the key in this signing request (PEM or DER). The certificate keeps the request's subject, but not its
    /// extensions or other names.
    #[arg(long, value_name = "FILE", conflicts_with = "key")]
    csr: Option<PathBuf>,
    /// Replace existing files. A node's private key is kept.
    #[arg(long)]
    force: bool,
    /// With --force, also replace a node's private key, and keep a copy of the old key. An existing node does not start
    /// if its key in [tls.peers] has changed.
    #[arg(long, conflicts_with_all = ["key", "csr"])]
    new_key: bool,
}

/// Which certificates to show.
#[derive(Args)]
pub struct CertShowArgs {
    /// Certificate files (PEM).
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl CreateCaArgs {
    /// Returns the name of the CA. The default name contains the name of the output folder, so that the callers' CA and the peers' CA
    /// appear as different issuers in certificates.
    fn authority_name(&self) -> String {
        let folder = || self.out.file_name().map_or_else(String::new, |name| format!(" {}", name.to_string_lossy()));
        self.name.clone().unwrap_or_else(|| format!("Claviger CA{}", folder()))
    }
}

pub fn run(verb: CertVerb) -> Result<CommandReport, Failure> {
    match verb {
        CertVerb::Bootstrap(args) => bootstrap::run(&args),
        CertVerb::CreateCa(args) => create_ca(&args),
        CertVerb::Issue(args) => issue(&args),
        CertVerb::Renew(args) => renew::run(&args),
        CertVerb::Show(args) => show(&args),
    }
}

fn create_ca(args: &CreateCaArgs) -> Result<CommandReport, Failure> {
    let certificate_file = args.out.join("ca.crt");
    let key_file = args.out.join("ca.key");
    files::refuse_existing(&[&certificate_file, &key_file], args.force)?;

    let mut params = base_params(&args.authority_name(), now_s() + args.days * DAY_S);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

    let key = generate_key(match args.algorithm {
        None | Some(CertAlgorithm::Ed25519) => &PKCS_ED25519,
        Some(CertAlgorithm::P256) => &PKCS_ECDSA_P256_SHA256,
        Some(CertAlgorithm::Rsa3072) => &PKCS_RSA_SHA256,
    })?;
    let certificate = params.self_signed(&key).map_err(generation_error)?;

    files::create_private_dir(&args.out)?;
    back_up_key_and_certificate(&certificate_file, &key_file)?;
    write_private_key(&key_file, &key)?;
    files::write_atomically(&certificate_file, certificate.pem().as_bytes(), ReadableBy::Anyone)?;

    let mut report = certificate_report(&certificate_file, Some(&key_file), certificate.der())?;
    if args.algorithm.is_none() {
        report.text += PEERS_ONLY_NOTE;
    }
    Ok(report)
}

fn issue(args: &IssueArgs) -> Result<CommandReport, Failure> {
    let certificate_file = append_extension(&args.out, "crt");
    let key_file = append_extension(&args.out, "key");
    let brings_key = args.key.is_some() || args.csr.is_some();
    let new: &[&Path] = if brings_key { &[&certificate_file] } else { &[&certificate_file, &key_file] };
    files::refuse_existing(new, args.force).map_err(|exists| {
        exists.with_next_step(format!(
            "renew it with `claviger cert renew {} --ca {}`; or choose another place, or replace it with --force",
            certificate_file.display(),
            args.ca.display()
        ))
    })?;

    let identity = identity_from_args(args)?;
    let replaced = x509::read_certificates(&certificate_file).ok().map(|mut all| all.swap_remove(0));
    // Keep a node's existing key. The key is the node's identity in the cluster, so the node cannot start with a different key.
    let is_same_node = kind_of(&identity) == Some(IdentityKind::Node)
        && replaced.as_ref().is_none_or(|old| old.uris == [identity.to_string()]);
    let keeps_key = is_same_node && !brings_key && key_file.exists() && !args.new_key;

    let (issuer, authority) = load_certificate_authority(&args.ca)?;
    let hosts: Vec<Host> = args.dns.iter().cloned().chain(args.ip.iter().copied().map(Host::Address)).collect();
    let until_s = compute_not_after_s(args.days, default_lifetime_s(&identity), &authority)?;
    let leaf = leaf_params(&identity, &hosts, until_s)?;

    let request = args.csr.as_deref().map(SigningRequest::read_and_verify).transpose()?;
    let (certificate, made_key) = match &request {
        Some(request) => (leaf.signed_by(&request.public_key, &issuer), None),
        None if keeps_key => {
            let other_key =
                "give --new-key to replace it; never replace the key in [tls.peers] of a node that has already run";
            let key = read_private_key(&key_file)
                .map_err(|error| if error.next.is_some() { error } else { error.with_next_step(other_key) })?;
            if key.algorithm() != issuer.key().algorithm() {
                return Err(files::file_error(&key_file, "has a different algorithm from the CA in --ca")
                    .with_next_step(other_key));
            }
            output::warn(&format!("{} is kept, because it is a node's key; --new-key replaces it", key_file.display()));
            (leaf.signed_by(&key, &issuer), None)
        }
        None => {
            let algorithm = issuer.key().algorithm();
            let key = args.key.as_deref().map_or_else(|| generate_key(algorithm), read_private_key)?;
            if key.algorithm() != algorithm {
                return Err(Failure::new("--key: the key's algorithm differs from the CA's"));
            }
            (leaf.signed_by(&key, &issuer), args.key.is_none().then_some(key))
        }
    };
    let certificate = certificate.map_err(generation_error)?;
    let der = match request.as_ref().and_then(|request| request.subject.as_deref()) {
        Some(subject) => subject::replace_subject(&certificate, subject, issuer.key())?,
        None => certificate.der().to_vec(),
    };

    if let Some(folder) = certificate_file.parent().filter(|f| !f.as_os_str().is_empty()) {
        files::create_private_dir(folder)?;
    }
    if let Some(key) = &made_key {
        // Back up the old key, unless a caller is replacing its own key. A caller typically does so because the old key has leaked.
        if is_same_node || replaced.as_ref().is_some_and(|old| old.uris != [identity.to_string()]) {
            back_up_key_and_certificate(&certificate_file, &key_file)?;
        }
        write_private_key(&key_file, key)?;
    }
    files::write_atomically(&certificate_file, certificate_to_pem(&der).as_bytes(), ReadableBy::Anyone)?;
    if let Some(old) = replaced.filter(|old| !old.hosts.is_empty() && hosts.is_empty()) {
        output::warn(&format!(
            "the new certificate lacks the hosts of the old one, {}; add them with --dns or --ip",
            old.hosts.join(", ")
        ));
    }

    let shown_key_file = (made_key.is_some() || keeps_key).then_some(&key_file);
    let mut report = certificate_report(&certificate_file, shown_key_file, &der)?;
    if request.is_some() {
        // The subject comes from the signing request. Print it with JSON quoting, so that no control characters reach the terminal.
        report.text += &format!("subject      {}\n", report.json["subject"]);
    }
    Ok(report)
}

fn certificate_to_pem(der: &[u8]) -> String {
    pem::encode_config(
        &pem::Pem::new("CERTIFICATE", der),
        pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF),
    )
}

/// Backs up a key that is about to be replaced, together with its certificate. The copies get file names that are not in use yet.
fn back_up_key_and_certificate(certificate_file: &Path, key_file: &Path) -> Result<(), Failure> {
    if !key_file.exists() {
        return Ok(());
    }

    let names = |number: u64| [certificate_file, key_file].map(|file| append_extension(file, &format!("old-{number}")));
    let is_free = |copies: &[PathBuf; 2]| copies.iter().all(|copy| copy.symlink_metadata().is_err());
    let [certificate_copy, key_copy] =
        (1..).map(names).find(is_free).expect("a folder has fewer files than there are numbers");

    files::write_atomically(&key_copy, &files::read_file_up_to(key_file, PEM_BYTES_MAX)?, ReadableBy::Owner)?;
    if certificate_file.exists() {
        let certificate = files::read_file_up_to(certificate_file, PEM_BYTES_MAX)?;
        files::write_atomically(&certificate_copy, &certificate, ReadableBy::Anyone)?;
    }

    output::warn(&format!("{} is replaced; the old key is now in {}", key_file.display(), key_copy.display()));
    Ok(())
}

fn identity_from_args(args: &IssueArgs) -> Result<SpiffeId, Failure> {
    let bad = |what: &str, bad| Failure::new(format!("{what}: {bad}"));
    let identity = match (&args.uri, &args.domain, &args.kind, &args.name) {
        (Some(uri), ..) => uri.parse().map_err(|b| bad("--uri", b))?,
        (None, Some(domain), Some(kind), Some(name)) => SpiffeId::Claviger(Identity {
            domain: domain.parse::<Segment>().map_err(|b| bad("--domain", b))?,
            kind: kind.parse::<IdentityKind>().map_err(|b| bad("--kind", b))?,
            name: name.parse::<Segment>().map_err(|b| bad("--name", b))?,
        }),
        (None, ..) => return Err(Failure::new("name the certificate's owner: --uri, or --domain, --kind and --name")),
    };
    crate::rights::parse::warn_if_claviger_is_mistyped(&identity.to_string());

    let is_number = |name: &str| name.parse::<u64>().is_ok_and(|n| n > 0 && n.to_string() == name);
    match &identity {
        SpiffeId::Claviger(Identity { kind: IdentityKind::Node, name, .. }) if !is_number(name.as_str()) => {
            Err(Failure::new("a node's name must be its number: 1, 2, 3 and so on"))
        }
        SpiffeId::Claviger(_) | SpiffeId::Workload(_) => Ok(identity),
    }
}

/// Returns the kind of a Claviger identity, or None for a workload identity.
fn kind_of(owner: &SpiffeId) -> Option<IdentityKind> {
    match owner {
        SpiffeId::Claviger(identity) => Some(identity.kind),
        SpiffeId::Workload(_) => None,
    }
}

fn leaf_params(identity: &SpiffeId, hosts: &[Host], until_s: u64) -> Result<CertificateParams, Failure> {
    let common_name = match identity {
        SpiffeId::Claviger(Identity { kind, name, .. }) => format!("{} {name}", kind.as_str()),
        SpiffeId::Workload(_) => "workload".to_owned(),
    };
    let mut params = base_params(&common_name, until_s);

    let text = |t: &str| t.try_into().map_err(|_| Failure::new("a DNS name must be plain ASCII"));
    params.subject_alt_names = vec![SanType::URI(text(&identity.to_string())?)];
    for host in hosts {
        params.subject_alt_names.push(match host {
            Host::Name(name) => SanType::DnsName(text(name)?),
            Host::Address(address) => SanType::IpAddress(*address),
        });
    }

    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if kind_of(identity) == Some(IdentityKind::Node) {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth); // a node is both server and client
    }
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Returns the parameters that all certificates have: a name, a random serial number (RFC 5280 §4.1.2.2) and a validity period.
fn base_params(name: &str, until_s: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);

    let mut serial = random::fresh_random_bytes::<16>().into_bytes();
    serial[0] = serial[0] & 0x7f | 0x40; // make the number positive and exactly 16 bytes long
    params.serial_number = Some(SerialNumber::from_slice(&serial));

    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + Duration::from_secs(now_s().saturating_sub(SKEW_S));
    params.not_after = epoch + Duration::from_secs(until_s);
    params
}

fn default_lifetime_s(owner: &SpiffeId) -> u64 {
    DAY_S * if kind_of(owner) == Some(IdentityKind::Custodian) { CUSTODIAN_DAYS } else { ISSUE_DAYS }
}

/// Returns the expiry time, in seconds since 1970. The lifetime is `days` if given, otherwise `default_s`. The result is never later
/// than the CA's expiry.
fn compute_not_after_s(days: Option<u64>, default_s: u64, authority: &CertificateFacts) -> Result<u64, Failure> {
    let ends = authority.not_after.0 / 1_000;
    let left = ends.saturating_sub(now_s());

    match days {
        _ if left == 0 => {
            Err(Failure::new("the CA has expired").with_next_step("make a new one with `claviger cert create-ca`"))
        }
        None => Ok(ends.min(now_s().saturating_add(default_s))),
        Some(days) if days * DAY_S > left => {
            Err(Failure::new("the certificate would outlive its CA").with_next_step(match left / DAY_S {
                0 => "the CA expires within a day: create a new one".to_owned(),
                most => format!("ask for at most {}, or create a new CA", pluralize(most, "day")),
            }))
        }
        Some(days) => Ok(now_s() + days * DAY_S),
    }
}

/// Reads the CA in `folder`, and checks that its key and its certificate match.
fn load_certificate_authority(folder: &Path) -> Result<(rcgen::Issuer<'static, KeyPair>, CertificateFacts), Failure> {
    let certificate_file = folder.join("ca.crt");
    let key_file = folder.join("ca.key");
    let text = files::read_text(&certificate_file, PEM_BYTES_MAX)?;
    let facts = x509::read_certificates(&certificate_file)?.swap_remove(0);
    if !facts.authority {
        return Err(files::file_error(&certificate_file, "is not the certificate of a CA"));
    }

    let key = read_private_key(&key_file)?;
    if rcgen::PublicKeyData::der_bytes(&key) != facts.public_key {
        return Err(files::file_error(&key_file, "is not the key of ca.crt"));
    }

    let issuer =
        Issuer::from_ca_cert_pem(&text, key).map_err(|_| files::file_error(&certificate_file, "cannot issue"))?;
    Ok((issuer, facts))
}

fn generate_key(algorithm: &'static SignatureAlgorithm) -> Result<KeyPair, Failure> {
    let generated = if algorithm == &PKCS_RSA_SHA256 {
        KeyPair::generate_rsa_for(algorithm, RsaKeySize::_3072)
    } else {
        KeyPair::generate_for(algorithm)
    };
    generated.map_err(generation_error)
}

/// Reads an existing private key. Fails if other users can read the file.
fn read_private_key(path: &Path) -> Result<KeyPair, Failure> {
    let text = files::read_text_of_owner_only_file(path, PEM_BYTES_MAX)?;
    let key = KeyPair::from_pem(&text).map_err(|_| files::file_error(path, "holds no private key in PEM"))?;
    let known = [&PKCS_ED25519, &PKCS_ECDSA_P256_SHA256, &PKCS_RSA_SHA256].contains(&key.algorithm());
    if known { Ok(key) } else { Err(files::file_error(path, "is not an Ed25519, P-256 or RSA key")) }
}

/// Writes Ed25519 keys in version 1 of PKCS #8: OpenSSL before 3.2 cannot read version 2, which rcgen writes.
fn write_private_key(path: &Path, key: &KeyPair) -> Result<(), Failure> {
    if key.algorithm() != &PKCS_ED25519 {
        return files::write_atomically(path, Zeroizing::new(key.serialize_pem()).as_bytes(), ReadableBy::Owner);
    }

    let der = Zeroizing::new(key.serialize_der());
    let seed =
        key_encoding::ed25519_seed_from_pkcs8(&der).ok_or_else(|| Failure::new("cannot encode the generated key"))?;
    let version_1 = key_encoding::ed25519_seed_to_pkcs8(seed.expose());
    let text = Zeroizing::new(pem::encode(&pem::Pem::new("PRIVATE KEY", version_1.expose())));
    files::write_atomically(path, text.as_bytes(), ReadableBy::Owner)
}

fn generation_error(cause: rcgen::Error) -> Failure {
    Failure::new(format!("cannot create the certificate: {cause}"))
}

fn now_s() -> u64 {
    clock::now().0 / 1_000
}

/// Appends an extension without replacing an existing one. For example, `pki/node.1` and `crt` give `pki/node.1.crt`.
fn append_extension(prefix: &Path, extension: &str) -> PathBuf {
    let mut name = prefix.as_os_str().to_owned();
    name.push(".");
    name.push(extension);
    name.into()
}

fn certificate_report(certificate: &Path, key: Option<&PathBuf>, der: &[u8]) -> Result<CommandReport, Failure> {
    let facts = x509::parse_certificate(der).ok_or_else(|| Failure::new("cannot parse the generated certificate"))?;

    let mut json = certificate_json(&facts);
    json["certificate_file"] = json!(certificate);
    json["key_file"] = json!(key);

    let mut text = format!("certificate  {}\n", certificate.display());
    if let Some(key) = key {
        text += &format!("private key  {} ({})\n", key.display(), file_modes::describe_mode(key));
    }
    Ok(CommandReport::new(json, text + &certificate_text(&facts)))
}

fn show(args: &CertShowArgs) -> Result<CommandReport, Failure> {
    let mut all = Vec::new();
    for file in &args.files {
        let text = files::read_text(file, PEM_BYTES_MAX)?;
        let certificates = x509::parse_pem_certificates(file, &text)?;
        if text.matches("-----BEGIN CERTIFICATE-----").count() > certificates.len() {
            crate::output::warn(&format!(
                "{}: a certificate is cut off, and is not shown; copy the file again",
                file.display()
            ));
        }

        all.extend(certificates.into_iter().map(|facts| (file.clone(), facts)));
    }

    let json: Vec<Value> =
        all.iter().map(|(file, facts)| with_field(certificate_json(facts), "certificate_file", json!(file))).collect();
    let text: Vec<String> = all
        .iter()
        .map(|(file, facts)| format!("certificate  {}\n{}", file.display(), certificate_text(facts)))
        .collect();
    Ok(CommandReport::new(Value::Array(json), text.join("\n")))
}

fn with_field(mut object: Value, key: &str, value: Value) -> Value {
    object[key] = value;
    object
}

pub fn certificate_json(facts: &CertificateFacts) -> Value {
    json!({
        "uris": facts.uris, "hosts": facts.hosts, "authority": facts.authority, "subject": facts.subject,
        "issuer": facts.issuer, "key_hash": facts.key_hash.to_string(), "public_key": hex::encode(&facts.public_key),
        "serial": facts.serial, "not_before": facts.not_before.to_string(), "not_after": facts.not_after.to_string(),
    })
}

pub fn certificate_text(facts: &CertificateFacts) -> String {
    let who = if facts.authority { "a CA".to_owned() } else { facts.uris.join(", ") };
    let early = if facts.not_before.0 / 1_000 > now_s() { "  NOT VALID YET" } else { "" };
    let left = match (facts.not_after.0 / 1_000).checked_sub(now_s()).map(|left| left / DAY_S) {
        None => " EXPIRED".to_owned(),
        Some(0) => "(in less than a day)".to_owned(),
        Some(days) => format!("(in {})", pluralize(days, "day")),
    };

    let mut text = format!("identity     {who}\nissuer       {}\nkey hash     {}\n", facts.issuer, facts.key_hash);
    if !facts.hosts.is_empty() {
        text += &format!("hosts        {}\n", facts.hosts.join(", "));
    }
    text += &format!("valid from   {}{early}\n", facts.not_before);
    text + &format!("expires      {} {left}\n", facts.not_after)
}

#[cfg(test)]
mod tests;
