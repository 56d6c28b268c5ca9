//! Reads a certificate signing request (PKCS #10), as appliances make them for a key that they keep.

use crate::failure::Failure;
use crate::files::{self, at};
use crate::x509::PEM_BYTES_MAX;
use rcgen::SubjectPublicKeyInfo;
use std::path::Path;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

/// The key of the request, which must have signed it.
pub fn public_key(file: &Path) -> Result<SubjectPublicKeyInfo, Failure> {
    let other = || at(file, "holds no certificate signing request");
    let mut der = files::read(file, PEM_BYTES_MAX)?.to_vec();
    if X509CertificationRequest::from_der(&der).is_err() {
        let blocks = pem::parse_many(files::text(file, PEM_BYTES_MAX)?.as_bytes()).map_err(|_| other())?;
        // Windows and Java write NEW CERTIFICATE REQUEST.
        der = blocks
            .into_iter()
            .find(|block| block.tag().ends_with("CERTIFICATE REQUEST"))
            .ok_or_else(other)?
            .into_contents();
    }
    let (_, request) = X509CertificationRequest::from_der(&der).map_err(|_| other())?;
    let unusable = || at(file, "is damaged, or its key is not RSA of 2,048 bits or more, P-256, P-384 or Ed25519");
    request.verify_signature().map_err(|_| unusable())?;
    SubjectPublicKeyInfo::from_der(request.certification_request_info.subject_pki.raw).map_err(|_| unusable())
}
