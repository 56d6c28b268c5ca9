//! Reads certificate files, for commands that show or compare their fields.

use crate::clock;
use crate::failure::Failure;
use crate::files;
use crate::output;
use claviger_core::crypto::sha256;
use claviger_core::name::KeyHash;
use claviger_core::spiffe::SpiffeId;
use claviger_core::time::UnixMs;
use claviger_host::expiry;
use claviger_host::x509::CertificateFields;
use std::path::Path;
use std::sync::Once;

/// Longest PEM file, in bytes.
pub const PEM_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFacts {
    /// The URIs in the certificate. Normally there is one, and a CA certificate has none.
    pub uris: Vec<String>,
    /// DNS names and IP addresses.
    pub hosts: Vec<String>,
    /// True for a CA certificate, which may issue other certificates.
    pub authority: bool,
    pub subject: String,
    pub issuer: String,
    /// SHA-256 of the SubjectPublicKeyInfo. The cluster identifies a denied certificate by this hash.
    pub key_hash: KeyHash,
    /// The raw public key: 32 bytes for Ed25519.
    pub public_key: Vec<u8>,
    pub not_before: UnixMs,
    pub not_after: UnixMs,
    /// The serial number, in hexadecimal.
    pub serial: String,
}

impl CertificateFacts {
    /// Recognizes an RSA key by its form. Only an RSA public key is itself a DER structure (RFC 3279 §2.3.1), and the keys of other
    /// algorithms are far shorter.
    pub fn has_rsa_key(&self) -> bool {
        self.public_key.starts_with(&[0x30, 0x82]) && self.public_key.len() > 256
    }
}

/// Reads all certificates of a PEM file. Fails if there is none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateFacts>, Failure> {
    parse_pem_certificates(path, &files::read_text(path, PEM_BYTES_MAX)?)
}

/// Parses the certificates in a PEM text. `path` is used only in error messages.
pub fn parse_pem_certificates(path: &Path, text: &str) -> Result<Vec<CertificateFacts>, Failure> {
    let blocks = pem::parse_many(text.as_bytes()).map_err(|_| files::file_error(path, "holds no PEM"))?;
    let certificates = blocks.iter().filter(|b| b.tag() == "CERTIFICATE");
    let all = certificates.map(|b| parse_certificate(b.contents())).collect::<Option<Vec<_>>>();
    all.filter(|c| !c.is_empty()).ok_or_else(|| files::file_error(path, "holds no certificate that can be read"))
}

/// Reads a certificate in DER; None if it is invalid.
pub fn parse_certificate(der: &[u8]) -> Option<CertificateFacts> {
    let fields = CertificateFields::from_der(der)?;
    Some(CertificateFacts {
        uris: fields.uris().map(str::to_owned).collect(),
        hosts: fields.dns_names_and_ip_addresses().collect(),
        authority: fields.is_authority(),
        subject: fields.subject(),
        issuer: fields.issuer(),
        key_hash: KeyHash(sha256(&[fields.public_key_info()]).0),
        public_key: fields.raw_public_key().to_vec(),
        not_before: UnixMs(fields.not_before_ms()),
        not_after: UnixMs(fields.not_after_ms()),
        serial: hex::encode(fields.serial()),
    })
}

/// Warns once per command if the user's certificate is about to expire. Does not warn about an expired or unreadable certificate,
/// because the client library reports those.
pub fn warn_if_expiring(file: &Path) {
    static WARNED: Once = Once::new();

    let Ok(chain) = read_certificates(file) else { return };
    let own = &chain[0];
    let until = own.not_after;
    let now = clock::now().0;

    if now < until.0 && expiry::is_renewal_due(own.not_before.0, until.0, now) {
        let next = match own.uris.first().map(|uri| uri.parse()) {
            Some(Ok(SpiffeId::Workload(_))) => "its issuer should have renewed it by now",
            _ => "have it renewed: `claviger cert renew`",
        };
        WARNED.call_once(|| output::warn(&format!("your certificate {} expires at {until}; {next}", file.display())));
    }
}
