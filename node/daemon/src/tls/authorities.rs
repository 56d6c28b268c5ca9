//! Reads files of CA certificates, and checks how the CAs of two files are related. The checks use only keys and signatures,
//! because two CAs can have the same name.

use super::files::{KeyFileError, file_error, read_certificate_chain};
use claviger_core::time::UnixMs;
use claviger_host::x509::CertificateFields;
use claviger_server::service::ValidityPeriod;
use rustls::{RootCertStore, crypto::aws_lc_rs};
use rustls_pki_types::CertificateDer;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The CAs in a PEM file. There is at least one CA.
pub(super) struct Authorities {
    pub file: PathBuf,
    pub roots: Arc<RootCertStore>,
    /// The validity period of the CA that expires first.
    pub validity: ValidityPeriod,
    certificates: Vec<CertificateDer<'static>>,
}

impl Authorities {
    pub fn read(file: &Path) -> Result<Arc<Authorities>, KeyFileError> {
        let certificates = read_certificate_chain(file)?;
        let mut roots = RootCertStore::empty();
        let mut validity = ValidityPeriod { expires_at: UnixMs(u64::MAX), valid_from: UnixMs(0) };

        for der in &certificates {
            roots.add(der.clone()).map_err(|_| file_error(file, "holds a certificate that is not a CA certificate"))?;
            let fields = CertificateFields::from_der(der)
                .ok_or_else(|| file_error(file, "holds a certificate that cannot be read"))?;
            validity = validity.min(ValidityPeriod {
                expires_at: UnixMs(fields.not_after_ms()),
                valid_from: UnixMs(fields.not_before_ms()),
            });

            // Only warn. RFC 5280 §6.1 does not check the key usage of a trust anchor, because the operator has chosen to trust it.
            if fields.is_authority() && fields.key_usage().is_some_and(|usage| !usage.signs_certificates) {
                let file = file.display();
                let subject = fields.subject();
                tracing::warn!(%file, ?subject, "the key usage of this CA lacks keyCertSign; the node trusts it, but other programs may not");
            }
        }

        Ok(Arc::new(Authorities { file: file.to_owned(), roots: Arc::new(roots), validity, certificates }))
    }

    /// Reads a service mesh's CA bundle, and rejects any certificate that is not a CA. rustls accepts any certificate as a root.
    /// Without this check, configuring a pod's certificate instead of the bundle would silently lock out all pods of the domain.
    pub fn read_for_mesh(file: &Path) -> Result<Arc<Authorities>, KeyFileError> {
        let mesh = Authorities::read(file)?;
        if mesh.parsed().all(|one| one.is_authority()) {
            return Ok(mesh);
        }
        Err(file_error(
            file,
            "holds a certificate that is not a CA: name the trust bundle of the mesh, not a workload's certificate",
        ))
    }

    /// Rejects a mesh's file if one of its CAs is also in `trusted`, or was signed by a CA in `trusted`. Such a mesh could issue
    /// certificates for any name, although the configuration appears to limit it to one trust domain.
    pub fn check_not_trusted_for_more(&self, trusted: &Authorities, section: &str) -> Result<(), KeyFileError> {
        let is_trusted = |mesh: CertificateFields<'_>| {
            trusted.parsed().any(|own| own.raw_public_key() == mesh.raw_public_key() || has_signed(&own, &mesh))
        };
        if !self.parsed().any(is_trusted) {
            return Ok(());
        }
        let message = format!(
            "holds a CA that `ca` under [{section}] trusts too, directly or through its issuer, so the mesh could \
             issue certificates for people and nodes: use another CA there, or remove this file from [tls.workloads]"
        );
        Err(file_error(&self.file, message))
    }

    fn parsed(&self) -> impl Iterator<Item = CertificateFields<'_>> {
        self.certificates.iter().filter_map(|der| CertificateFields::from_der(der))
    }
}

/// Returns true if `issuer` has signed `certificate`. Tries every signature algorithm that a handshake accepts.
fn has_signed(issuer: &CertificateFields<'_>, certificate: &CertificateFields<'_>) -> bool {
    let key = issuer.raw_public_key();
    let (message, signature) = certificate.signed_bytes_and_signature();

    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms.all;
    algorithms.iter().any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}

/// The public keys of some CAs.
#[derive(Clone, Debug, Default)]
pub(super) struct AuthorityKeys(BTreeSet<Vec<u8>>);

impl AuthorityKeys {
    pub fn of<'a>(files: impl IntoIterator<Item = &'a Arc<Authorities>>) -> AuthorityKeys {
        let certificates = files.into_iter().flat_map(|file| file.parsed());
        AuthorityKeys(certificates.map(|one| one.raw_public_key().to_vec()).collect())
    }

    /// Returns true if the certificate's public key is in this set.
    pub fn contains(&self, der: &[u8]) -> bool {
        !self.0.is_empty() && CertificateFields::from_der(der).is_some_and(|one| self.0.contains(one.raw_public_key()))
    }

    /// Returns `chain` without the certificates whose public key is, or may be, in this set. A certification path built from the
    /// result cannot pass through these CAs.
    pub fn exclude_from<'a>(&self, chain: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
        let is_for_other_key = |der: &[u8]| {
            self.0.is_empty()
                || CertificateFields::from_der(der).is_some_and(|one| !self.0.contains(one.raw_public_key()))
        };
        chain.iter().filter(|der| is_for_other_key(der)).cloned().collect()
    }
}
