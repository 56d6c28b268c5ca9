//! Reads a certificate signing request (PKCS #10). Appliances create such requests for keys that never leave them.

use crate::failure::Failure;
use crate::files::{self, file_error};
use crate::x509::PEM_BYTES_MAX;
use rcgen::SubjectPublicKeyInfo;
use std::path::Path;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

pub struct SigningRequest {
    pub public_key: SubjectPublicKeyInfo,
    /// The subject in DER. None if the subject is empty.
    pub subject: Option<Vec<u8>>,
}

impl SigningRequest {
    /// Fails unless the request is signed by its own key.
    pub fn read_and_verify(file: &Path) -> Result<Self, Failure> {
        let not_a_request = || file_error(file, "holds no certificate signing request");
        let mut der = files::read_file_up_to(file, PEM_BYTES_MAX)?.to_vec();
        if X509CertificationRequest::from_der(&der).is_err() {
            let blocks =
                pem::parse_many(files::read_text(file, PEM_BYTES_MAX)?.as_bytes()).map_err(|_| not_a_request())?;
            // Match only the end of the PEM label, because Windows and Java use the label NEW CERTIFICATE REQUEST.
            der = blocks
                .into_iter()
                .find(|block| block.tag().ends_with("CERTIFICATE REQUEST"))
                .ok_or_else(not_a_request)?
                .into_contents();
        }

        let (_, request) = X509CertificationRequest::from_der(&der).map_err(|_| not_a_request())?;
        let unusable = || {
            file_error(
                file,
                "is damaged, or its key is not supported; use P-256, P-384, Ed25519, or RSA with 2,048 bits or more",
            )
        };
        request.verify_signature().map_err(|_| unusable())?;

        let info = &request.certification_request_info;
        Ok(SigningRequest {
            public_key: SubjectPublicKeyInfo::from_der(info.subject_pki.raw).map_err(|_| unusable())?,
            subject: info.subject.iter_attributes().next().map(|_| info.subject.as_raw().to_vec()),
        })
    }
}
