//! Verifies the certificates of callers. The authorities in `[tls.clients] ca` may issue any name. Those in `[tls.workloads]` count only
//! for the workloads of their own trust domain, so that a mesh can never name an administrator, a custodian or a node.

use super::files::{KeyFileError, file_error, read_authorities, read_certificate_chain};
use crate::config::DaemonConfig;
use claviger_core::spiffe::WorkloadId;
use claviger_host::x509::CertificateFields;
use claviger_server::parse_leaf_certificate;
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::CryptoProvider,
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use rustls_pki_types::{CertificateDer, UnixTime};
use std::{collections::BTreeMap, path::Path, sync::Arc};

#[derive(Debug)]
pub(super) struct CallerVerifier {
    any_name: Arc<dyn ClientCertVerifier>,
    /// For each trust domain: its own authorities, and those of `any_name`.
    workloads: BTreeMap<String, Arc<dyn ClientCertVerifier>>,
    /// All authorities. Clients in Go and Java send no certificate unless its authority is among them.
    subjects: Vec<DistinguishedName>,
}

impl CallerVerifier {
    /// # Errors
    /// A file cannot be used, or an authority of a mesh is also trusted for all names or for nodes.
    pub(super) fn load(config: &DaemonConfig, provider: &Arc<CryptoProvider>) -> Result<Arc<Self>, KeyFileError> {
        let build = |roots: Arc<RootCertStore>, file: &Path| {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build();
            verifier.map_err(|_| file_error(file, "holds no CA certificate that can be used"))
        };
        let clients = read_authorities(&config.tls_clients.ca)?;
        let (mut workloads, mut subjects) = (BTreeMap::new(), clients.subjects());
        for (domain, file) in &config.tls_workloads {
            let mesh = read_authorities(file)?;
            check_holds_only_authorities(file)?;
            check_not_trusted_for_more(file, &config.tls_clients.ca, "tls.clients")?;
            check_not_trusted_for_more(file, &config.tls_peers.ca, "tls.peers")?;
            subjects.extend(mesh.subjects());
            let both = RootCertStore { roots: [&mesh.roots[..], &clients.roots[..]].concat() };
            workloads.insert(domain.clone(), build(Arc::new(both), file)?);
        }
        subjects.sort_by(|a, b| a.as_ref().cmp(b.as_ref()));
        subjects.dedup_by(|a, b| a.as_ref() == b.as_ref());
        Ok(Arc::new(CallerVerifier { any_name: build(clients, &config.tls_clients.ca)?, workloads, subjects }))
    }

    /// The verifier of the workload's trust domain, if the certificate's only URI names a workload. The service reads the name with the
    /// same function.
    fn workload_verifier(&self, der: &[u8]) -> Option<&Arc<dyn ClientCertVerifier>> {
        let uris = parse_leaf_certificate(der)?.uris;
        let [uri] = uris.as_slice() else { return None };
        self.workloads.get(uri.parse::<WorkloadId>().ok()?.trust_domain())
    }
}

/// rustls takes any certificate as a root. A pod's own certificate in place of the bundle would lock out all pods of the domain.
fn check_holds_only_authorities(file: &Path) -> Result<(), KeyFileError> {
    let is_authority =
        |der: &CertificateDer<'_>| CertificateFields::from_der(der).is_some_and(|one| one.is_authority());
    if read_certificate_chain(file)?.iter().all(is_authority) {
        return Ok(());
    }
    Err(file_error(
        file,
        "holds a certificate that is no authority: name the trust bundle of the mesh, not a workload's certificate",
    ))
}

/// Refuses a mesh's file if one of its authorities is in `trusted_file` too, or was issued by one there. The mesh could then issue any
/// name, and its line in the configuration would only seem to limit it.
fn check_not_trusted_for_more(file: &Path, trusted_file: &Path, section: &str) -> Result<(), KeyFileError> {
    let (mesh, trusted) = (read_certificate_chain(file)?, read_certificate_chain(trusted_file)?);
    let trusted: Vec<_> = trusted.iter().filter_map(|der| CertificateFields::from_der(der)).collect();
    for authority in mesh.iter().filter_map(|der| CertificateFields::from_der(der)) {
        // Two unrelated roots may have the same name.
        let issuer = Some(authority.issuer()).filter(|issuer| *issuer != authority.subject());
        let is_same = trusted.iter().any(|other| other.public_key_info() == authority.public_key_info());
        if is_same || trusted.iter().any(|other| Some(other.subject()) == issuer) {
            let message = format!(
                "holds an authority that `ca` under [{section}] trusts too, itself or through its issuer, so it could name more than \
                 workloads: use another authority there, or remove this file from [tls.workloads]"
            );
            return Err(file_error(file, message));
        }
    }
    Ok(())
}

impl ClientCertVerifier for CallerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.workload_verifier(end_entity).unwrap_or(&self.any_name).verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.any_name.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.any_name.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.any_name.supported_verify_schemes()
    }
}
