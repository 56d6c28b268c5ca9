//! `claviger cert renew`: issues a new certificate for the same key and the same names. The only private key it needs is the CA's.

use super::host::Host;
use super::lifetime::{CertificateUse, RENEWED_DAYS_MAX, longest_lifetime_s};
use super::subject::replace_subject;
use super::{
    DAY_S, SKEW_S, certificate_report, certificate_to_pem, compute_not_after_s, default_lifetime_s, generation_error,
    kind_of, leaf_params, load_certificate_authority, now_s,
};
use crate::failure::Failure;
use crate::files::{self, file_error};
use crate::output::{self, CommandReport};
use crate::x509::{self, CertificateFacts, PEM_BYTES_MAX};
use clap::Args;
use claviger_core::name::IdentityKind;
use claviger_core::spiffe::SpiffeId;
use rcgen::{Issuer, KeyPair, SubjectPublicKeyInfo};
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
    let old = CertificateFile::read(file)?;
    let facts = &old.facts;
    let (issuer, signer) = load_certificate_authority(&args.ca)?;

    // Check who signed the old certificate. Otherwise the CA would sign any names that an attacker has put into the file.
    let mut signer_ends = old.find_signer_expiry_s(&args.ca)?;
    if signer_ends.is_none()
        && let Some(old_ca) = &args.old_ca
    {
        signer_ends = old.find_signer_expiry_s(old_ca)?;
    }
    let Some(signer_ends) = signer_ends else {
        let next = match args.old_ca {
            _ if matches!(owner_identity(file, facts), Ok(SpiffeId::Workload(_))) => {
                "check --ca; a certificate from SPIRE, Istio or cert-manager is renewed by that issuer"
            }
            None => "check --ca: callers and peers have different CAs; to change the CA, add --old-ca",
            Some(_) => "check --old-ca; if that CA's certificate is gone, use `claviger cert issue --key KEY_FILE`",
        };
        return Err(file_error(file, format!("was not signed by the CA that you named, but by {:?}", facts.issuer))
            .with_next_step(next));
    };

    let lifetime_s = infer_lifetime_s(facts, &owner_identity(file, facts)?, signer_ends);
    let until_s = compute_not_after_s(args.days, lifetime_s, &signer)?;
    let renewed = old.reissue(&issuer, until_s, &[])?;

    let ends_with_ca = args.days.is_none() && until_s == signer.not_after.0 / 1_000;
    if ends_with_ca && until_s < now_s() + RENEWED_DAYS_MAX * DAY_S {
        output::warn(
            "the certificate expires when its CA does; the runbook change-authority says how to replace the CA",
        );
    }
    for host in facts.hosts.iter().filter(|host| host.parse::<Host>().is_err()) {
        output::warn(&format!(
            "the certificate keeps the name {host:?}, which is not a valid host; `claviger cert issue --key KEY_FILE --dns NAME` issues a certificate with other names"
        ));
    }
    certificate_report(file, None, &renewed)
}

/// Returns the lifetime for the new certificate, in seconds. This is the old certificate's lifetime, unless the CA's expiry had
/// shortened that lifetime.
fn infer_lifetime_s(old: &CertificateFacts, owner: &SpiffeId, signer_expiry_s: u64) -> u64 {
    let lifetime_s = (old.not_after.ms_since(old.not_before) / 1_000).saturating_sub(SKEW_S).max(SKEW_S);
    if old.not_after.0 / 1_000 != signer_expiry_s {
        return lifetime_s;
    }
    if lifetime_s <= default_lifetime_s(owner) {
        return default_lifetime_s(owner);
    }

    let usage = match kind_of(owner) {
        Some(IdentityKind::Node) if old.hosts.is_empty() => CertificateUse::Peer,
        Some(IdentityKind::Node) => CertificateUse::Server,
        _ => CertificateUse::Caller,
    };
    lifetime_s.max(longest_lifetime_s(usage, owner))
}

/// The first certificate of a PEM file.
pub struct CertificateFile<'a> {
    path: &'a Path,
    /// The whole file, which may also hold the private key.
    text: Zeroizing<String>,
    place: Range<usize>,
    der: Vec<u8>,
    pub facts: CertificateFacts,
}

impl<'a> CertificateFile<'a> {
    pub fn read(path: &'a Path) -> Result<Self, Failure> {
        let text = files::read_text(path, PEM_BYTES_MAX)?;
        let (place, der) = find_pem_certificates(&text).next().ok_or_else(|| unreadable_error(path))?;
        let facts = x509::parse_certificate(&der).ok_or_else(|| unreadable_error(path))?;

        if facts.authority {
            return Err(file_error(path, "is the certificate of a CA")
                .with_next_step("a CA cannot be renewed; create a new CA, as the runbook change-authority says"));
        }
        Ok(Self { path, text, place, der, facts })
    }

    fn parse(&self) -> Result<X509Certificate<'_>, Failure> {
        parse_der(&self.der).ok_or_else(|| unreadable_error(self.path))
    }

    /// If a CA in `authority` signed this certificate, returns that CA's expiry in seconds since 1970. `authority` is a folder with
    /// `ca.crt`, or a file with one or more certificates.
    pub fn find_signer_expiry_s(&self, authority: &Path) -> Result<Option<u64>, Failure> {
        let certificate = self.parse()?;
        let file = if authority.is_dir() { authority.join("ca.crt") } else { authority.to_owned() };
        let text = files::read_text(&file, PEM_BYTES_MAX)?;

        Ok(find_pem_certificates(&text).find_map(|(_, der)| {
            let signer = parse_der(&der)?;
            let has_signed = signer.is_ca() && certificate.verify_signature(Some(signer.public_key())).is_ok();
            has_signed.then_some(signer.validity().not_after.timestamp().try_into().unwrap_or(0))
        }))
    }

    /// Replaces the certificate in its file, and returns the new one in DER. The caller must have checked who signed the old one.
    pub fn reissue(&self, issuer: &Issuer<'_, KeyPair>, until_s: u64, new_hosts: &[Host]) -> Result<Vec<u8>, Failure> {
        let old = self.parse()?;
        let mut hosts: Vec<Host> = self.facts.hosts.iter().map(|host| Host::from_certificate(host)).collect();
        hosts.extend_from_slice(new_hosts);
        let params = leaf_params(&owner_identity(self.path, &self.facts)?, &hosts, until_s)?;

        let key = SubjectPublicKeyInfo::from_der(old.public_key().raw)
            .map_err(|_| file_error(self.path, "has a key of an unknown algorithm"))?;
        let renewed = params.signed_by(&key, issuer).map_err(generation_error)?;
        let renewed = replace_subject(&renewed, old.subject().as_raw(), issuer.key())?;
        if parse_der(&renewed).is_none_or(|new| !keeps_alt_names(&old, &new, new_hosts.len())) {
            return Err(file_error(self.path, "has names that cannot be copied into a renewed certificate")
                .with_next_step("issue a new certificate: `claviger cert issue --key KEY_FILE`"));
        }

        let pem = certificate_to_pem(&renewed);
        let whole =
            Zeroizing::new([&self.text[..self.place.start], pem.trim_end(), &self.text[self.place.end..]].concat());
        files::rewrite_keeping_permissions(self.path, whole.as_bytes())?;
        Ok(renewed)
    }
}

fn unreadable_error(file: &Path) -> Failure {
    file_error(file, "holds no certificate in PEM that is valid")
}

/// Yields the byte range and the DER of each certificate in a PEM file. Stops at the first damaged certificate.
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

fn owner_identity(file: &Path, facts: &CertificateFacts) -> Result<SpiffeId, Failure> {
    let [uri] = &facts.uris[..] else { return Err(file_error(file, "must name its owner in exactly one URI")) };
    uri.parse().map_err(|bad| file_error(file, format!("its URI: {bad}")))
}

/// Returns true if `new` has all alternative names of `old`, plus exactly `added` other names.
fn keeps_alt_names(old: &X509Certificate<'_>, new: &X509Certificate<'_>, added: usize) -> bool {
    let old_names = list_alt_names(old);
    let new_names = list_alt_names(new);

    new_names.len() == old_names.len() + added && old_names.iter().all(|name| new_names.contains(name))
}

fn list_alt_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let alternative = certificate.subject_alternative_name().ok().flatten();
    alternative.iter().flat_map(|names| &names.value.general_names).map(|name| format!("{name:?}")).collect()
}
