//! Reads the TLS settings for the old server from the environment variables that its own CLI uses.

use super::old_server::read_variable;
use crate::failure::Failure;
use crate::files;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::path::Path;
use std::sync::Arc;

/// Large enough for a distribution's whole CA bundle.
const PEM_BYTES_MAX: usize = 2 << 20;

#[derive(Debug)]
struct OldServerVerifier {
    /// None if this machine has no CAs.
    chain_verifier: Option<Arc<dyn ServerCertVerifier>>,
    /// Certificates that are trusted directly. Many servers present their self-signed CA certificate as the server certificate. Go's TLS
    /// library accepts that, but webpki does not.
    trusted: Vec<CertificateDer<'static>>,
    server_name: Option<ServerName<'static>>,
    provider: Arc<CryptoProvider>,
}

pub fn build_config() -> Result<ClientConfig, Failure> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| Failure::new(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(OldServerVerifier::from_environment(provider)?));

    match (read_variable("CLIENT_CERT"), read_variable("CLIENT_KEY")) {
        (None, None) => Ok(builder.with_no_client_auth()),
        (Some(certificate), Some(key)) => {
            let key_file = Path::new(&key);
            let key = PrivateKeyDer::from_pem_slice(files::read_text(key_file, PEM_BYTES_MAX)?.as_bytes())
                .map_err(|_| files::file_error(key_file, "holds no private key in PEM"))?;
            let chain = read_certificates(Path::new(&certificate))?;
            builder.with_client_auth_cert(chain, key).map_err(|error| files::file_error(key_file, error))
        }
        (Some(_), None) | (None, Some(_)) => {
            Err(Failure::new("set both VAULT_CLIENT_CERT and VAULT_CLIENT_KEY, or neither"))
        }
    }
}

impl OldServerVerifier {
    fn from_environment(provider: Arc<CryptoProvider>) -> Result<OldServerVerifier, Failure> {
        let trusted = read_trusted_certificates()?;
        let chain_verifier: Option<Arc<dyn ServerCertVerifier>> = if trusted.is_empty() {
            rustls_platform_verifier::Verifier::new(provider.clone()).ok().map(|verifier| Arc::new(verifier) as _)
        } else {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(trusted.iter().cloned());
            let builder = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone());
            builder.build().ok().map(|verifier| verifier as _)
        };

        let server_name = read_variable("TLS_SERVER_NAME").map(ServerName::try_from).transpose();
        let server_name =
            server_name.map_err(|_| Failure::new("VAULT_TLS_SERVER_NAME must be a DNS name or an IP address"))?;
        Ok(OldServerVerifier { chain_verifier, trusted, server_name, provider })
    }
}

/// Returns an empty list if no environment variable names a trusted certificate.
fn read_trusted_certificates() -> Result<Vec<CertificateDer<'static>>, Failure> {
    if let Some(file) = read_variable("CACERT") {
        return read_certificates(Path::new(&file));
    }
    let Some(folder) = read_variable("CAPATH") else { return Ok(Vec::new()) };

    let folder = Path::new(&folder);
    let entries = std::fs::read_dir(folder).map_err(|error| files::file_error(folder, error))?;
    let certificates = Vec::from_iter(entries.flatten().flat_map(|entry| read_certificates(&entry.path())).flatten());
    if certificates.is_empty() {
        Err(files::file_error(folder, "holds no certificate in PEM"))
    } else {
        Ok(certificates)
    }
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let text = files::read_text(file, PEM_BYTES_MAX)?;
    let certificates: Option<Vec<_>> = CertificateDer::pem_slice_iter(text.as_bytes()).map(Result::ok).collect();
    certificates.filter(|all| !all.is_empty()).ok_or_else(|| files::file_error(file, "holds no certificate in PEM"))
}

impl ServerCertVerifier for OldServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.trusted.iter().any(|trusted| trusted.as_ref() == end_entity.as_ref()) {
            return Ok(ServerCertVerified::assertion());
        }

        let verifier = self.chain_verifier.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        let name = self.server_name.as_ref().unwrap_or(server_name);
        verifier.verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
