//! Logs rejected certificates, so that an operator can find a missing CA or a caller with an expired certificate. Each issuer, and
//! each owner of an expired certificate, is logged only once, so that an unauthenticated client cannot fill the log.

use claviger_host::x509::CertificateFields;
use parking_lot::Mutex;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, UnixTime};
use std::{collections::BTreeSet, fmt, sync::Arc};

/// The maximum number of log lines until the certificates are reloaded.
const LOGGED_MAX: usize = 32;

/// Why this node rejects a chain that rustls alone would accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChainFault {
    MeshKey,
    LeafMaySignCertificates,
    IntermediateMayNotSign,
}

impl fmt::Display for ChainFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ChainFault::MeshKey => {
                "its chain holds a CA of [tls.workloads], and such a CA is trusted only for the workloads of its trust domain"
            }
            ChainFault::LeafMaySignCertificates => "its key usage has keyCertSign or cRLSign, which only a CA may have",
            ChainFault::IntermediateMayNotSign => "the key usage of an intermediate CA in its chain lacks keyCertSign",
        })
    }
}

impl std::error::Error for ChainFault {}

impl From<ChainFault> for Error {
    fn from(fault: ChainFault) -> Error {
        Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(fault))))
    }
}

impl ChainFault {
    fn from_error(error: &Error) -> Option<ChainFault> {
        let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return None };
        other.0.downcast_ref().copied()
    }
}

/// The issuers and URIs that have already been logged since the TLS files were last read.
#[derive(Debug, Default)]
pub(super) struct LoggedOnce(Mutex<BTreeSet<String>>);

impl LoggedOnce {
    pub(super) fn is_first(&self, subject: String) -> bool {
        let mut logged = self.0.lock();
        logged.len() < LOGGED_MAX && logged.insert(subject)
    }
}

/// Wraps another verifier, and logs the certificates that it rejects.
#[derive(Debug)]
pub(super) struct RefusalLoggingVerifier {
    verifier: Arc<dyn ClientCertVerifier>,
    /// The configuration section that lists the trusted CAs.
    section: &'static str,
    logged: LoggedOnce,
}

impl RefusalLoggingVerifier {
    pub(super) fn new(verifier: Arc<dyn ClientCertVerifier>, section: &'static str) -> Arc<Self> {
        Arc::new(RefusalLoggingVerifier { verifier, section, logged: LoggedOnce::default() })
    }

    fn log_first_refusal(&self, der: &[u8], why: &Error) {
        let Some((issuer, uri)) = self.issuer_and_uri_if_first_refusal(der, why) else { return };

        // Log the names in quotes, because an unauthenticated client has chosen them.
        if is_expiry_error(why) {
            tracing::warn!(?uri, ?issuer, %why, "refused a certificate that has expired; `claviger cert renew` renews it");
        } else if let Some(fault) = ChainFault::from_error(why) {
            tracing::warn!(?uri, ?issuer, "refused a certificate: {fault}");
        } else {
            let section = self.section;
            let workloads = if section == "tls.clients" {
                ", and [tls.workloads] lists the CAs for the workloads of each trust domain"
            } else {
                ""
            };
            tracing::warn!(?uri, ?issuer, %why, "refused a certificate of this issuer; `ca` under [{section}] lists the accepted CAs{workloads}");
        }
    }

    /// Returns the issuer and URIs of a rejected certificate, or None if the same refusal was already logged. An unknown issuer is
    /// logged only once for all of its certificates, because anyone can create any number of such certificates.
    fn issuer_and_uri_if_first_refusal(&self, der: &[u8], error: &Error) -> Option<(String, String)> {
        let fields = CertificateFields::from_der(der)?;
        let issuer = fields.issuer();
        let uri = fields.uris().collect::<Vec<_>>().join(" ");

        let owner = if is_expiry_error(error) { uri.as_str() } else { "" };
        let is_new = self.logged.is_first(format!("{issuer} {owner} {:?}", ChainFault::from_error(error)));
        is_new.then_some((issuer, uri))
    }
}

fn is_expiry_error(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }))
}

impl ClientCertVerifier for RefusalLoggingVerifier {
    fn offer_client_auth(&self) -> bool {
        self.verifier.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.verifier.verify_client_cert(end_entity, intermediates, now);
        if let Err(why) = &verified {
            self.log_first_refusal(end_entity, why);
        }
        verified
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::test_certs::TestAuthority;
    use rustls::{RootCertStore, crypto::aws_lc_rs, server::WebPkiClientVerifier};
    use rustls_pki_types::pem::PemObject;

    #[test]
    fn refused_issuer_is_logged_once_and_the_log_is_bounded() {
        let ours = TestAuthority::new();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(ours.pem.as_bytes()).unwrap()).unwrap();
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
        let logging = RefusalLoggingVerifier::new(verifier, "tls.clients");
        let is_accepted = |authority: &TestAuthority| {
            let cert = CertificateDer::from_pem_slice(authority.issue_node_certificate(1).cert.as_bytes()).unwrap();
            logging.verify_client_cert(&cert, &[], UnixTime::now()).is_ok()
        };
        assert!(is_accepted(&ours) && logging.logged.0.lock().is_empty());
        let other = TestAuthority::new();
        assert!(!is_accepted(&other) && !is_accepted(&other));
        assert_eq!(logging.logged.0.lock().len(), 1);
        *logging.logged.0.lock() = (0..LOGGED_MAX).map(|n| n.to_string()).collect();
        assert!(!is_accepted(&other));
        assert_eq!(logging.logged.0.lock().len(), LOGGED_MAX);
    }
}
