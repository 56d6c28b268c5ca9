//! `claviger cert renew`: a new certificate for the same key and the same names. It needs no private key but the authority's.

use super::host::Host;
use super::{
    SKEW_S, certificate_report, compute_not_after_s, default_lifetime_s, generation_error, leaf_params,
    load_certificate_authority,
};
use crate::failure::Failure;
use crate::files::{self, file_error};
use crate::output::{self, CommandReport};
use crate::x509::{self, CertificateFacts, PEM_BYTES_MAX};
use clap::Args;
use claviger_core::spiffe::SpiffeId;
use rcgen::{DistinguishedName, DnType, SubjectPublicKeyInfo};
use std::ops::Range;
use std::path::{Path, PathBuf};
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::Zeroizing;

pub const EXAMPLES: &str = "\
Replaces the certificate in FILE. The file keeps its other contents, its owner and its mode. A running node loads the \
new certificate within five seconds. The private key stays the same. If the key has leaked, issue a certificate for a \
new key instead.

Examples:
  claviger cert renew pki/node1.crt --ca pki/peers
  claviger cert renew pki/app.crt --ca pki/callers --days 30
  claviger cert renew pki/app.crt --ca pki/callers-2027 --old-ca pki/callers";

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// A certificate to renew.
#[derive(Args)]
pub struct RenewArgs {
    /// The certificate (PEM). It may have expired.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The directory of the signing CA, as written by create-ca.
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// When you change the CA: the directory or certificate of the old CA that signed FILE.
    #[arg(long, value_name = "DIR")]
    old_ca: Option<PathBuf>,
    /// How many days the certificate is valid. It cannot outlive the CA [default: the same as before].
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u64).range(1..=36_500))]
    days: Option<u64>,
}

pub fn run(args: &RenewArgs) -> Result<CommandReport, Failure> {
    let file = &args.file;
    let text = files::read_text(file, PEM_BYTES_MAX)?;
    let unreadable = || file_error(file, "holds no certificate in PEM that can be read");
    let (place, der) = find_pem_certificates(&text).next().ok_or_else(unreadable)?;
    let (old, facts) = parse_der(&der).zip(x509::parse_certificate(&der)).ok_or_else(unreadable)?;
    if facts.authority {
        return Err(file_error(file, "is the certificate of a CA")
            .with_next_step("make a new one, as the runbook change-authority says"));
    }
    let (issuer, signer) = load_certificate_authority(&args.ca)?;
    // Without this check the authority would sign whatever names a stranger has put into the file.
    let mut signer_ends = signer_expiry_if_signed(&args.ca, &old)?;
    if let (None, Some(old_ca)) = (signer_ends, &args.old_ca) {
        signer_ends = signer_expiry_if_signed(old_ca, &old)?;
    }
    let Some(signer_ends) = signer_ends else {
        let next = match args.old_ca {
            _ if matches!(owner_identity(file, &facts), Ok(SpiffeId::Workload(_))) => {
                "check --ca; a certificate from SPIRE, Istio or cert-manager is renewed by that issuer"
            }
            None => "check --ca: callers and peers have different CAs; to change the CA, add --old-ca",
            Some(_) => "check --old-ca; if that CA's certificate is gone, use `claviger cert issue --key KEY_FILE`",
        };
        return Err(file_error(file, format!("was not signed by the CA that you named, but by {:?}", facts.issuer))
            .with_next_step(next));
    };
    let owner = owner_identity(file, &facts)?;
    let mut lifetime_s =
        (facts.not_after.0.saturating_sub(facts.not_before.0) / 1_000).saturating_sub(SKEW_S).max(SKEW_S);
    // If the expiry of its authority shortened the old certificate, the new one must not inherit that short lifetime.
    if old.validity().not_after.timestamp() == signer_ends {
        lifetime_s = lifetime_s.max(default_lifetime_s(&owner));
    }
    let until_s = compute_not_after_s(args.days, lifetime_s, &signer)?;
    let hosts: Vec<Host> = facts.hosts.iter().map(|host| Host::from_certificate(host)).collect();
    let mut params = leaf_params(&owner, &hosts, until_s)?;
    params.distinguished_name = copy_subject(&old);
    let key = SubjectPublicKeyInfo::from_der(old.public_key().raw)
        .map_err(|_| file_error(file, "has a key of an unknown algorithm"))?;
    let renewed = params.signed_by(&key, &issuer).map_err(generation_error)?;
    if parse_der(renewed.der())
        .is_none_or(|new| sorted_subject_and_alt_names(&new) != sorted_subject_and_alt_names(&old))
    {
        return Err(file_error(file, "has names that cannot be copied")
            .with_next_step("issue a new one: `claviger cert issue --key KEY_FILE`"));
    }
    // The rest of the file may hold the private key.
    let whole = Zeroizing::new([&text[..place.start], renewed.pem().trim_end(), &text[place.end..]].concat());
    files::rewrite_keeping_permissions(file, whole.as_bytes())?;
    if args.days.is_none() && until_s == signer.not_after.0 / 1_000 {
        output::warn(
            "the certificate expires when its CA does; the runbook change-authority says how to get a new one",
        );
    }
    for host in facts.hosts.iter().filter(|host| host.parse::<Host>().is_err()) {
        output::warn(&format!(
            "the certificate keeps the name {host:?}, which is not a valid host; `claviger cert issue --key KEY_FILE --dns NAME` gives it other names"
        ));
    }
    certificate_report(file, None, renewed.der())
}

/// Where each certificate stands in a PEM file, and its DER. Ends at the first damaged one.
fn find_pem_certificates(text: &str) -> impl Iterator<Item = (Range<usize>, Vec<u8>)> {
    text.match_indices(BEGIN).map_while(|(start, _)| {
        let place = start..start + text[start..].find(END)? + END.len();
        let der = pem::parse(&text[place.clone()]).ok()?.into_contents();
        Some((place, der))
    })
}

fn parse_der(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

/// Returns the authority's expiry time, in seconds since 1970, if it signed `certificate`. `authority` is a folder with
/// `ca.crt`, or a file with one or more certificates.
fn signer_expiry_if_signed(authority: &Path, certificate: &X509Certificate<'_>) -> Result<Option<i64>, Failure> {
    let file = if authority.is_dir() { authority.join("ca.crt") } else { authority.to_owned() };
    let text = files::read_text(&file, PEM_BYTES_MAX)?;
    Ok(find_pem_certificates(&text).find_map(|(_, der)| {
        let signer = parse_der(&der)?;
        let has_signed = signer.is_ca() && certificate.verify_signature(Some(signer.public_key())).is_ok();
        has_signed.then_some(signer.validity().not_after.timestamp())
    }))
}

fn owner_identity(file: &Path, facts: &CertificateFacts) -> Result<SpiffeId, Failure> {
    let [uri] = &facts.uris[..] else { return Err(file_error(file, "must name its owner in exactly one URI")) };
    uri.parse().map_err(|bad| file_error(file, format!("its URI: {bad}")))
}

/// Leaves out attributes that are not text; [`sorted_subject_and_alt_names`] of the old and the new certificate then differ.
fn copy_subject(certificate: &X509Certificate<'_>) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    for attribute in certificate.subject().iter_attributes() {
        if let (Some(oid), Ok(value)) = (attribute.attr_type().iter(), attribute.as_str()) {
            subject.push(DnType::from_oid(&oid.collect::<Vec<u64>>()), value);
        }
    }
    subject
}

/// The subject and all alternative names, sorted.
fn sorted_subject_and_alt_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let alternative = certificate.subject_alternative_name().ok().flatten();
    let alternative = alternative.iter().flat_map(|names| &names.value.general_names).map(|name| format!("{name:?}"));
    let mut names: Vec<String> = alternative.chain([certificate.subject().to_string()]).collect();
    names.sort_unstable();
    names
}
