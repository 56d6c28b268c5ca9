//! Verifies caller certificates. The CAs in `[tls.clients] ca` may issue any name. A CA in `[tls.workloads]` is trusted only for
//! workloads of its own trust domain, so that a mesh can never issue a certificate for an administrator, a custodian or a node.

use super::authorities::{Authorities, AuthorityKeys};
use super::contents::Meshes;
use super::files::{KeyFileError, file_error};
use super::refusals::{ChainFault, LoggedOnce};
use claviger_core::spiffe::WorkloadId;
use claviger_host::x509::CertificateFields;
use claviger_server::parse_leaf_certificate;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::CryptoProvider,
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use rustls_pki_types::{CertificateDer, UnixTime};
use std::{collections::BTreeMap, sync::Arc};

#[derive(Debug)]
pub(super) struct CallerVerifier {
    any_name: Arc<dyn ClientCertVerifier>,
    /// The public keys of the CAs that the `any_name` verifier trusts.
    own_keys: AuthorityKeys,
    /// The verifier for the workloads of each trust domain.
    workloads: BTreeMap<String, Arc<dyn ClientCertVerifier>>,
    mesh_keys: AuthorityKeys,
    /// The subjects of all CAs. Go and Java clients send no certificate unless its CA is in this list.
    subjects: Vec<DistinguishedName>,
    warned: LoggedOnce,
}

impl CallerVerifier {
    pub(super) fn new(
        clients: &Arc<Authorities>,
        meshes: &Meshes,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Arc<Self>, KeyFileError> {
        let build = |ca: &Authorities| {
            let verifier = WebPkiClientVerifier::builder_with_provider(ca.roots.clone(), provider.clone()).build();
            verifier.map_err(|_| file_error(&ca.file, "holds no CA certificate that can be used"))
        };

        let mut workloads = BTreeMap::new();
        let mut subjects = clients.roots.subjects();
        for (domain, mesh) in meshes {
            subjects.extend(mesh.roots.subjects());
            workloads.insert(domain.clone(), build(mesh)?);
        }
        subjects.sort_by(|a, b| a.as_ref().cmp(b.as_ref()));
        subjects.dedup_by(|a, b| a.as_ref() == b.as_ref());

        Ok(Arc::new(CallerVerifier {
            any_name: build(clients)?,
            own_keys: AuthorityKeys::of([clients]),
            workloads,
            mesh_keys: AuthorityKeys::of(meshes.values()),
            subjects,
            warned: LoggedOnce::default(),
        }))
    }

    /// Returns the verifier for the workload's trust domain, if the certificate's only URI names a workload. The service parses the
    /// URI with the same function.
    fn workload_verifier(&self, der: &[u8]) -> Option<&Arc<dyn ClientCertVerifier>> {
        let uris = parse_leaf_certificate(der)?.uris;
        let [uri] = uris.as_slice() else { return None };
        self.workloads.get(uri.parse::<WorkloadId>().ok()?.trust_domain())
    }

    /// Verifies a chain against the CAs in `[tls.clients]`, and rejects it if it uses the key of a mesh's CA. Checking the configured
    /// files is not enough: a CA in `[tls.clients]` may have signed the mesh's key in a certificate that only the caller has.
    fn verify_for_any_name(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // Check only the certificates below our own CA. Above our CA, the chain may lead to a company root that a mesh also uses.
        let mut below_own_ca = intermediates.iter().take_while(|der| !self.own_keys.contains(der));
        if self.mesh_keys.contains(leaf) || below_own_ca.any(|der| self.mesh_keys.contains(der)) {
            return Err(ChainFault::MeshKey.into());
        }

        let intermediates = self.mesh_keys.exclude_from(intermediates);
        let verified = self.any_name.verify_client_cert(leaf, &intermediates, now)?;

        if let Err(fault) = check_key_usage(&*self.any_name, leaf, &intermediates, now) {
            let uri = parse_leaf_certificate(leaf).map(|leaf| leaf.uris.join(" ")).unwrap_or_default();
            if self.warned.is_first(uri.clone()) {
                tracing::warn!(
                    ?uri,
                    "accepted a certificate under [tls.clients], although {fault}; reissue the certificate"
                );
            }
        }
        Ok(verified)
    }
}

/// Checks key usage in a chain that `verifier` has accepted, because rustls ignores it. See X509-SVID §5.2 and RFC 5280 §6.1.4 (n).
fn check_key_usage(
    verifier: &dyn ClientCertVerifier,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), ChainFault> {
    let usage_of = |der: &[u8]| CertificateFields::from_der(der).and_then(|fields| fields.key_usage());
    if usage_of(leaf).is_some_and(|usage| usage.signs_certificates || usage.signs_revocation_lists) {
        return Err(ChainFault::LeafMaySignCertificates);
    }

    let signers = intermediates.iter().filter(|der| usage_of(der).is_none_or(|usage| usage.signs_certificates));
    let signers: Vec<_> = signers.cloned().collect();
    // An intermediate with the wrong key usage is harmless if the path does not need it.
    if signers.len() < intermediates.len() && verifier.verify_client_cert(leaf, &signers, now).is_err() {
        return Err(ChainFault::IntermediateMayNotSign);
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
        let Some(mesh) = self.workload_verifier(end_entity) else {
            return self.verify_for_any_name(end_entity, intermediates, now);
        };
        match mesh.verify_client_cert(end_entity, intermediates, now) {
            Ok(verified) => {
                check_key_usage(&**mesh, end_entity, intermediates, now)?;
                Ok(verified)
            }
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                self.verify_for_any_name(end_entity, intermediates, now)
            }
            // Try our own CAs after any other error too. If our CA has the same name as the mesh's CA, the mesh's verifier reports a
            // bad signature instead of an unknown issuer.
            Err(error) => self.verify_for_any_name(end_entity, intermediates, now).map_err(|_| error),
        }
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
