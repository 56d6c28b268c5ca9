//! `claviger cert renew`: a new certificate for the same key and the same names. It needs no private key but the authority's.

use super::{SKEW_S, authority, leaf, reported, unmade, until, usual_seconds};
use crate::failure::Failure;
use crate::files::{self, at};
use crate::output::{self, Report};
use crate::x509::{self, Facts, PEM_BYTES_MAX};
use clap::Args;
use claviger_core::name::Identity;
use rcgen::{DistinguishedName, DnType, SubjectPublicKeyInfo};
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::Zeroizing;

pub const EXAMPLES: &str = "\
Replaces the certificate in FILE, and keeps everything else in the file, its owner and its mode. A running node reads it \
within five seconds. The key stays the same: if it has leaked, issue a new one instead.

Examples:
  claviger cert renew pki/node1.crt --ca pki/peers
  claviger cert renew pki/app.crt --ca pki/callers --days 30
  claviger cert renew pki/app.crt --ca pki/callers-2027 --old-ca pki/callers";

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// A certificate to renew.
#[derive(Args)]
pub struct Renew {
    /// The certificate (PEM). It may have expired.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The folder of the authority that signs, as create-ca made it.
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// The authority that signed FILE, if that is another one: its folder, or its certificate.
    #[arg(long, value_name = "DIR")]
    old_ca: Option<PathBuf>,
    /// How long it is valid, in days [default: as long as before, at most as long as the authority].
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u64).range(1..=36_500))]
    days: Option<u64>,
}

pub fn run(ask: &Renew) -> Result<Report, Failure> {
    let file = &ask.file;
    let text = files::text(file, PEM_BYTES_MAX)?;
    let unreadable = || at(file, "holds no certificate in PEM that can be read");
    let (place, der) = certificates(&text).next().ok_or_else(unreadable)?;
    let (old, facts) = parse(&der).zip(x509::facts(&der)).ok_or_else(unreadable)?;
    if facts.authority {
        return Err(
            at(file, "is the certificate of an authority").next("make a new one, as the runbook change-authority says")
        );
    }
    let (issuer, signer) = authority(&ask.ca)?;
    // Without this check the authority would sign whatever names a stranger has put into the file.
    let mut signer_ends = signed_by(&ask.ca, &old)?;
    if let (None, Some(old_ca)) = (signer_ends, &ask.old_ca) {
        signer_ends = signed_by(old_ca, &old)?;
    }
    let Some(signer_ends) = signer_ends else {
        let next = match ask.old_ca {
            None => "check --ca: callers and peers have different authorities; to change the authority, add --old-ca",
            Some(_) => {
                "check --old-ca; if that authority's certificate is gone, use `claviger cert issue --key KEY_FILE`"
            }
        };
        return Err(
            at(file, format!("was not signed by the authority that you named, but by {:?}", facts.issuer)).next(next)
        );
    };
    let owner = owner(file, &facts)?;
    let mut lifetime_s =
        (facts.not_after.0.saturating_sub(facts.not_before.0) / 1_000).saturating_sub(SKEW_S).max(SKEW_S);
    // If the expiry of its authority shortened the old certificate, the new one must not inherit that short lifetime.
    if old.validity().not_after.timestamp() == signer_ends {
        lifetime_s = lifetime_s.max(usual_seconds(owner.kind));
    }
    let until_s = until(ask.days, lifetime_s, &signer)?;
    let addresses: Vec<IpAddr> = facts.hosts.iter().filter_map(|host| host.parse().ok()).collect();
    let dns_names: Vec<String> = facts.hosts.iter().filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect();
    let mut params = leaf(&owner, &dns_names, &addresses, until_s)?;
    params.distinguished_name = subject(&old);
    let key = SubjectPublicKeyInfo::from_der(old.public_key().raw)
        .map_err(|_| at(file, "has a key of an unknown algorithm"))?;
    let renewed = params.signed_by(&key, &issuer).map_err(unmade)?;
    if parse(renewed.der()).is_none_or(|new| names(&new) != names(&old)) {
        return Err(
            at(file, "has names that cannot be copied").next("issue a new one: `claviger cert issue --key KEY_FILE`")
        );
    }
    // The rest of the file may hold the private key.
    let whole = Zeroizing::new([&text[..place.start], renewed.pem().trim_end(), &text[place.end..]].concat());
    files::rewrite(file, whole.as_bytes())?;
    if ask.days.is_none() && until_s == signer.not_after.0 / 1_000 {
        output::warn(
            "the certificate ends when its authority does; the runbook change-authority says how to get a new one",
        );
    }
    reported(file, None, renewed.der())
}

/// Where each certificate stands in a PEM file, and its DER. Ends at the first damaged one.
fn certificates(text: &str) -> impl Iterator<Item = (Range<usize>, Vec<u8>)> {
    text.match_indices(BEGIN).map_while(|(start, _)| {
        let place = start..start + text[start..].find(END)? + END.len();
        let der = pem::parse(&text[place.clone()]).ok()?.into_contents();
        Some((place, der))
    })
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

/// Returns the authority's expiry time, in seconds since 1970, if it signed `certificate`. `authority` is a folder with
/// `ca.crt`, or a file with one or more certificates.
fn signed_by(authority: &Path, certificate: &X509Certificate<'_>) -> Result<Option<i64>, Failure> {
    let file = if authority.is_dir() { authority.join("ca.crt") } else { authority.to_owned() };
    let text = files::text(&file, PEM_BYTES_MAX)?;
    Ok(certificates(&text).find_map(|(_, der)| {
        let signer = parse(&der)?;
        let has_signed = signer.is_ca() && certificate.verify_signature(Some(signer.public_key())).is_ok();
        has_signed.then_some(signer.validity().not_after.timestamp())
    }))
}

fn owner(file: &Path, facts: &Facts) -> Result<Identity, Failure> {
    let [uri] = &facts.uris[..] else { return Err(at(file, "must name its owner in exactly one URI")) };
    uri.parse().map_err(|bad| at(file, format!("its URI: {bad}")))
}

/// Leaves out attributes that are not text; [`sorted_names`] of the old and the new certificate then differ.
fn subject(certificate: &X509Certificate<'_>) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    for attribute in certificate.subject().iter_attributes() {
        if let (Some(oid), Ok(value)) = (attribute.attr_type().iter(), attribute.as_str()) {
            subject.push(DnType::from_oid(&oid.collect::<Vec<u64>>()), value);
        }
    }
    subject
}

/// The subject and all alternative names, sorted.
fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let alternative = certificate.subject_alternative_name().ok().flatten();
    let alternative = alternative.iter().flat_map(|names| &names.value.general_names).map(|name| format!("{name:?}"));
    let mut names: Vec<String> = alternative.chain([certificate.subject().to_string()]).collect();
    names.sort_unstable();
    names
}
