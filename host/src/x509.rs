//! Reads the fields of a certificate (RFC 5280). This verifies nothing: trust a field only after TLS has verified the certificate.

use std::net::IpAddr;
use x509_parser::oid_registry::OID_SIG_ED25519;
use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate};

/// A parsed certificate.
pub struct CertificateFields<'a>(X509Certificate<'a>);

/// What a certificate's key may sign (§4.2.1.3).
#[derive(Clone, Copy, Debug)]
pub struct KeyUsage {
    /// `keyCertSign`
    pub signs_certificates: bool,
    /// `cRLSign`
    pub signs_revocation_lists: bool,
}

impl<'a> CertificateFields<'a> {
    /// Returns None if the certificate or its alternative names are malformed, or if there are trailing bytes.
    pub fn from_der(der: &'a [u8]) -> Option<Self> {
        let (rest, certificate) = X509Certificate::from_der(der).ok()?;
        (rest.is_empty() && certificate.subject_alternative_name().is_ok()).then_some(CertificateFields(certificate))
    }

    fn alternative_names(&self) -> &[GeneralName<'a>] {
        let extension = self.0.subject_alternative_name().ok().flatten();
        extension.map_or(&[], |extension| &extension.value.general_names)
    }

    /// The URIs among the alternative names (§4.2.1.6), in order.
    pub fn uris(&self) -> impl Iterator<Item = &'a str> {
        self.alternative_names().iter().filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        })
    }

    /// The DNS names and IP addresses among the alternative names, in order.
    pub fn dns_names_and_ip_addresses(&self) -> impl Iterator<Item = String> {
        self.alternative_names().iter().filter_map(|name| match name {
            GeneralName::DNSName(dns) => Some((*dns).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
            }
            _ => None,
        })
    }

    /// Returns true if this is a CA certificate, which may issue other certificates.
    pub fn is_authority(&self) -> bool {
        self.0.is_ca()
    }

    /// Returns None if the extension is absent, which means that every use is allowed. A malformed extension allows no use.
    pub fn key_usage(&self) -> Option<KeyUsage> {
        let usage = self.0.key_usage().transpose()?.ok().map(|extension| extension.value);
        Some(KeyUsage {
            signs_certificates: usage.is_some_and(|usage| usage.key_cert_sign()),
            signs_revocation_lists: usage.is_some_and(|usage| usage.crl_sign()),
        })
    }

    /// Returns the signed part of the certificate (`tbsCertificate`) in DER, and the issuer's signature over it (§4.1.1).
    pub fn signed_bytes_and_signature(&self) -> (&[u8], &[u8]) {
        (self.0.tbs_certificate.as_ref(), &self.0.signature_value.data)
    }

    pub fn subject(&self) -> String {
        self.0.subject().to_string()
    }

    pub fn issuer(&self) -> String {
        self.0.issuer().to_string()
    }

    pub fn serial(&self) -> &[u8] {
        self.0.raw_serial()
    }

    /// The SubjectPublicKeyInfo in DER (§4.1.2.7). Its SHA-256 is the key hash, which is used to deny a certificate.
    pub fn public_key_info(&self) -> &[u8] {
        self.0.public_key().raw
    }

    /// Returns the public key without its algorithm identifier.
    pub fn raw_public_key(&self) -> &[u8] {
        &self.0.public_key().subject_public_key.data
    }

    /// Returns the Ed25519 public key. Returns None if the key has another algorithm, or has parameters, which RFC 8410 §3 forbids.
    pub fn ed25519_key(&self) -> Option<[u8; 32]> {
        let algorithm = &self.0.public_key().algorithm;
        let is_ed25519 = algorithm.algorithm == OID_SIG_ED25519 && algorithm.parameters.is_none();
        self.raw_public_key().try_into().ok().filter(|_| is_ed25519)
    }

    /// Returns the start of the validity period in milliseconds since 1970, or 0 if it is before 1970.
    pub fn not_before_ms(&self) -> u64 {
        to_unix_ms(self.0.validity().not_before)
    }

    /// Returns the end of the validity period in milliseconds since 1970, or 0 if it is before 1970.
    pub fn not_after_ms(&self) -> u64 {
        to_unix_ms(self.0.validity().not_after)
    }
}

fn to_unix_ms(time: ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000)
}
