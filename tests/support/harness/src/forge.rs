//! Certificates that our own tool does not issue: expired or nearly so, with two names, with none.

use crate::error::{ErrorContext, Result};
use crate::pki::{CertificateAuthority, TestCredentials};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, PKCS_ED25519, SanType, date_time_ymd};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// Issues a certificate from a real authority with any URIs, either valid or long expired.
pub fn issue_with_uris(
    by: &CertificateAuthority,
    uris: &[&str],
    expired: bool,
    out: &Path,
    name: &str,
) -> Result<TestCredentials> {
    let until = if expired { date_time_ymd(2020, 1, 2) } else { date_time_ymd(2120, 1, 1) };
    issue_certificate(by, uris, out, name, |wanted| {
        (wanted.not_before, wanted.not_after) = (date_time_ymd(2020, 1, 1), until)
    })
}

/// Issues a certificate from a real authority with 10 of its 90 days left.
pub fn issue_expiring_soon(by: &CertificateAuthority, uri: &str, out: &Path, name: &str) -> Result<TestCredentials> {
    let (now, day) = (date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().context("clock")?, Duration::from_secs(86_400));
    issue_certificate(by, &[uri], out, name, |wanted| {
        (wanted.not_before, wanted.not_after) = (now - 80 * day, now + 10 * day)
    })
}

fn issue_certificate(
    by: &CertificateAuthority,
    uris: &[&str],
    out: &Path,
    name: &str,
    set_dates: impl FnOnce(&mut CertificateParams),
) -> Result<TestCredentials> {
    let authority =
        Issuer::from_ca_cert_pem(&read_pem(&by.cert_path())?, KeyPair::from_pem(&read_pem(&by.key_path())?)?)?;
    let mut wanted = CertificateParams::new(vec![])?;
    for uri in uris {
        wanted.subject_alt_names.push(SanType::URI((*uri).try_into()?));
    }
    wanted.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    set_dates(&mut wanted);
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    let made = TestCredentials { cert: out.join(format!("{name}.crt")), key: out.join(format!("{name}.key")) };
    std::fs::write(&made.cert, wanted.signed_by(&key, &authority)?.pem())?;
    std::fs::write(&made.key, key.serialize_pem())?;
    std::fs::set_permissions(&made.key, Permissions::from_mode(0o600))?;
    Ok(made)
}

fn read_pem(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).context(path.display())
}
