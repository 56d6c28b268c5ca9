//! Gives a certificate the exact subject of a signing request, or of the certificate that it renews.
//!
//! rcgen cannot do this: it stores each attribute type only once, but a subject such as `DC=com, DC=example` repeats a type.

use super::generation_error;
use crate::failure::Failure;
use rcgen::{Certificate, KeyPair, SigningKey};
use x509_parser::asn1_rs::{BitString, FromDer, Sequence, ToDer};
use x509_parser::certificate::X509Certificate;

/// Replaces the certificate's subject and signs the certificate again. `subject` is a DER-encoded X.509 Name. Returns the new
/// certificate in DER.
pub fn replace_subject(certificate: &Certificate, subject: &[u8], ca_key: &KeyPair) -> Result<Vec<u8>, Failure> {
    let failed = || Failure::new("the subject cannot be copied into the certificate");
    let (to_be_signed, algorithm) = splice_subject(certificate.der(), subject).ok_or_else(failed)?;

    let signature = ca_key.sign(&to_be_signed).map_err(generation_error)?;
    let signature = BitString::new(0, &signature).to_der_vec().map_err(|_| failed())?;
    encode_sequence(&[&to_be_signed, &algorithm, &signature]).ok_or_else(failed)
}

/// Returns the new TBSCertificate and the signature algorithm (RFC 5280 §4.1).
fn splice_subject(der: &[u8], subject: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, parsed) = X509Certificate::from_der(der).ok()?;
    let (_, outer) = Sequence::from_der(der).ok()?;
    let (rest, old) = Sequence::from_der(&outer.content).ok()?;
    let (_, algorithm) = Sequence::from_der(rest).ok()?;

    // Search for the subject followed by the public key. Searching for the subject alone could find the issuer, which may have the
    // same name.
    let old_subject = parsed.subject().as_raw();
    let wanted = [old_subject, parsed.public_key().raw].concat();
    let start = old.content.windows(wanted.len()).position(|window| window == wanted)?;

    let new = encode_sequence(&[&old.content[..start], subject, &old.content[start + old_subject.len()..]])?;
    Some((new, algorithm.to_der_vec().ok()?))
}

fn encode_sequence(parts: &[&[u8]]) -> Option<Vec<u8>> {
    Sequence::new(parts.concat().into()).to_der_vec().ok()
}
