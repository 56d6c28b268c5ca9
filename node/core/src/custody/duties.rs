//! The written duties of a custodian. Custodians sign the text when they create their own key, so the signature exists
//! before a share is dealt to them.

use crate::cluster::member_list::CustodianKeys;
use crate::codec::{Canonical, Writer};
use crate::crypto::{self, SigningKey};
use crate::name::Identity;
#[cfg(test)]
use crate::name::Signature;

/// The text that custodians sign. Existing signatures cover this exact text, so changing it needs a new format for custodians'
/// keys.
pub const DUTIES: &str = "I keep my share until I hand it on in a ceremony. I give it to nobody and show it to nobody, whoever asks. When \
                          I have lost it, or somebody else may have it, I say so on the same day. I come, or answer, when the cluster \
                          has to be opened.";
/// Longest text that is read, in bytes.
pub const DUTIES_BYTES_MAX: usize = 2_048;

const DOMAIN: &[u8] = b"claviger/v1/duties\0";

impl CustodianKeys {
    /// Signs the duties, and returns the custodian's public keys.
    pub fn with_signed_duties(identity: Identity, recipient: String, key: &SigningKey) -> CustodianKeys {
        let duties = crypto::sign(key, &signed_bytes(&identity, &recipient, DUTIES));
        CustodianKeys { identity, recipient, signing: key.public_key(), duties }
    }

    /// True if the custodian signed this text.
    pub fn has_signed_duties(&self, duties: &str) -> bool {
        crypto::verify(&self.signing, &signed_bytes(&self.identity, &self.recipient, duties), &self.duties)
    }
}

fn signed_bytes(identity: &Identity, recipient: &str, duties: &str) -> Vec<u8> {
    let mut w = Writer::default();
    w.raw(DOMAIN);
    identity.write(&mut w);
    w.len_prefixed(recipient.as_bytes()).len_prefixed(duties.as_bytes());
    w.into_bytes()
}

/// An invalid signature, for test keys that receive no share.
#[cfg(test)]
pub(crate) const INVALID_DUTIES_SIGNATURE: Signature = Signature([0; 64]);
