//! Signatures, MACs and key agreement.

use crate::call::Client;
use crate::error::Error;
use bytes::Bytes;
use claviger_proto::rpc::{self, Rpc};
use claviger_proto::v1;
use tonic::Request;

impl Client {
    /// Signs up to 64 KiB of data with the key's primary version, or computes an HMAC of the data. Store the version number from the
    /// answer together with the signature.
    pub async fn sign(&self, name: &str, data: impl Into<Bytes>) -> Result<v1::SignResponse, Error> {
        self.sign_with(v1::SignRequest { name: name.into(), data: Some(data.into()), ..Default::default() }).await
    }

    /// Like [`Client::sign`], but lets you pass a digest instead of the data, and set the read options.
    pub async fn sign_with(&self, request: v1::SignRequest) -> Result<v1::SignResponse, Error> {
        self.for_one_signature().call(rpc::Sign, request).await
    }

    /// Like [`Client::sign_with`], but can sign with a version older than the primary version, or return the signature in JWT format.
    pub async fn sign_version(&self, request: v1::SignVersionRequest) -> Result<v1::SignResponse, Error> {
        self.for_one_signature().call(rpc::SignVersion, request).await
    }

    /// Succeeds only if `version` made the signature, and fails with `bad_signature` otherwise. Version 0 means the primary version.
    pub async fn verify(
        &self,
        name: &str,
        version: u32,
        data: impl Into<Bytes>,
        signature: impl Into<Bytes>,
    ) -> Result<v1::VerifyResponse, Error> {
        let data = Some(data.into());
        let signature = signature.into();
        self.verify_with(v1::VerifyRequest { name: name.into(), data, signature, version, ..Default::default() }).await
    }

    /// Like [`Client::verify`], but lets you pass a digest instead of the data, and set the read options.
    pub async fn verify_with(&self, request: v1::VerifyRequest) -> Result<v1::VerifyResponse, Error> {
        self.call(rpc::Verify, request).await
    }

    /// Like [`Client::sign_version`], but lets you choose the hash function and the padding.
    pub async fn sign_with_options(&self, request: v1::SignWithOptionsRequest) -> Result<v1::SignResponse, Error> {
        let send = |channel, mut request: Request<v1::SignWithOptionsRequest>| {
            if let Some(inner) = &mut request.get_mut().request {
                self.add_seen_revision::<rpc::SignVersion>(inner);
            }
            self.send_unary::<rpc::SignWithOptions>(channel, request)
        };
        self.for_one_signature().call_with_failover(rpc::SignWithOptions::RETRY, request, send).await
    }

    /// Like [`Client::verify_with`], but lets you choose the hash function and the padding.
    pub async fn verify_with_options(
        &self,
        request: v1::VerifyWithOptionsRequest,
    ) -> Result<v1::VerifyResponse, Error> {
        let send = |channel, mut request: Request<v1::VerifyWithOptionsRequest>| {
            if let Some(inner) = &mut request.get_mut().request {
                self.add_seen_revision::<rpc::Verify>(inner);
            }
            self.send_unary::<rpc::VerifyWithOptions>(channel, request)
        };
        self.call_with_failover(rpc::VerifyWithOptions::RETRY, request, send).await
    }

    /// Returns the shared secret for an encapsulation or, with ECDH, for the other party's public key. Version 0 means the primary
    /// version.
    pub async fn decapsulate(
        &self,
        name: &str,
        version: u32,
        ciphertext: impl Into<Bytes>,
    ) -> Result<v1::DecapsulateResponse, Error> {
        let request =
            v1::DecapsulateRequest { name: name.into(), version, ciphertext: ciphertext.into(), ..Default::default() };
        self.call(rpc::Decapsulate, request).await
    }
}

/// Converts a signature to the form that JWTs have (RFC 7518 §3.4). Only ECDSA signatures change. Returns `None` if an ECDSA
/// signature is not in DER.
pub fn jws_signature(algorithm: v1::Algorithm, signature: &[u8]) -> Option<Vec<u8>> {
    let width = match algorithm {
        v1::Algorithm::EcSignP256Sha256 | v1::Algorithm::EcSignSecp256k1Sha256 => 32,
        v1::Algorithm::EcSignP384Sha384 => 48,
        v1::Algorithm::EcSignP521Sha512 => 66,
        _ => return Some(signature.to_vec()),
    };

    let ([], sequence) = x509_parser::der_parser::parse_der(signature).ok()? else { return None };
    let [r, s] = &sequence.as_sequence().ok()?[..] else { return None };

    let mut fixed = Vec::with_capacity(2 * width);
    for number in [r.as_slice().ok()?, s.as_slice().ok()?] {
        let digits = number.strip_prefix(&[0]).unwrap_or(number);
        fixed.extend(std::iter::repeat_n(0, width.checked_sub(digits.len())?));
        fixed.extend_from_slice(digits);
    }
    Some(fixed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jws_signature_pads_r_and_s_to_curve_width() {
        let der = [&[0x30, 38, 2, 33, 0][..], &[0xff; 32], &[2, 1, 7]].concat();
        let convert = |der: &[u8]| jws_signature(v1::Algorithm::EcSignP256Sha256, der);
        assert_eq!(convert(&der), Some([&[0xff; 32][..], &[0; 31], &[7]].concat()));
        assert_eq!([convert(&der[..39]), convert(&[&der[..], &[0]].concat())], [None, None]);
    }
}
