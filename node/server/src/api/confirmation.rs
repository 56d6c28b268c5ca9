//! Reads the signature of a security key from the gRPC headers.

use claviger_core::crypto::sha256;
use claviger_core::security_key::{Confirmation, SIGNATURE_BYTES_MAX};
use claviger_core::time::UnixMs;
use prost::Message;
use tonic::Request;

/// Returns None if the request has no signature. A signature that is unreadable or too long becomes empty, and a missing time becomes 0.
/// A call that needs a confirmation is refused if its signature is empty or its time is 0.
pub(super) fn from_request<T: Message>(request: &Request<T>) -> Option<Confirmation> {
    let signature = request.metadata().get_bin("claviger-signature-bin")?.to_bytes().ok();
    let time = request.metadata().get("claviger-signature-time").and_then(|time| time.to_str().ok()?.parse().ok());
    Some(Confirmation {
        request: sha256(&[&request.get_ref().encode_to_vec()]),
        time: UnixMs(time.unwrap_or_default()),
        signature: signature.filter(|bytes| bytes.len() <= SIGNATURE_BYTES_MAX).unwrap_or_default().into(),
    })
}
