//! Credentials of all actors: keys, certificates, and the custodians' age identities. They are derived from the seed,
//! so the same seed gives the same bytes.

use crate::dice::seed_of;
use age::x25519;
use bech32::{ToBase32, Variant};
use claviger_core::crypto::{SigningKey, key_encoding, sign};
use claviger_core::custody::consent::Consent;
use claviger_core::custody::share::Share;
use claviger_core::drbg::Fresh;
use claviger_core::member_list::CustodianKeys;
use claviger_core::name::{Digest, Identity, NodeId};
use claviger_core::secret::Secret;
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, SanType};
use std::sync::Arc;

/// The trust domain.
const DOMAIN: &str = "sim";

/// A caller with a certificate.
#[derive(Clone)]
pub struct Guest {
    /// The identity in the certificate.
    pub identity: Identity,
    /// The certificate, in DER.
    pub der: Arc<[u8]>,
}

impl Guest {
    /// `kind` is the identity's kind: `operator`, `custodian` or `service`.
    pub fn new(seed: u64, kind: &str, name: &str) -> Guest {
        let uri = format!("spiffe://{DOMAIN}/claviger/{kind}/{name}");
        let der = certificate(&seed_of(seed, &uri), &uri);
        Guest { identity: uri.parse().expect("a good identity"), der }
    }
}

/// A node's peer key and certificate.
pub fn node_papers(seed: u64, node: NodeId) -> (SigningKey, Arc<[u8]>) {
    let uri = format!("spiffe://{DOMAIN}/claviger/node/{node}");
    let key = seed_of(seed, &uri);
    (signing_key(key), certificate(&key, &uri))
}

/// A certificate that names `node`, for a key that the cluster does not know.
pub fn false_node_papers(seed: u64, node: NodeId) -> Arc<[u8]> {
    certificate(&seed_of(seed, "false node"), &format!("spiffe://{DOMAIN}/claviger/node/{node}"))
}

/// The signing key for a 32-byte seed.
pub fn signing_key(seed: [u8; 32]) -> SigningKey {
    SigningKey::from_seed(Secret::of(Fresh::drawn(seed)))
}

/// A custodian's certificate and keys.
pub struct CustodianPapers {
    /// The certificate.
    pub guest: Guest,
    /// The public keys that the cluster is initialized with.
    pub keys: CustodianKeys,
    /// The identity that decrypts the custodian's share file.
    pub age: x25519::Identity,
    /// The key that signs approvals and consents.
    pub signing: SigningKey,
}

impl CustodianPapers {
    /// Signs a consent to `digest` with a share.
    pub fn agree(&self, matter: &Digest, share: &Share) -> Consent {
        Consent::sign(matter, share, &self.guest.identity, |word| sign(&self.signing, word))
    }
}

/// The credentials of custodian `number`.
pub fn custodian(seed: u64, number: u8) -> CustodianPapers {
    let guest = Guest::new(seed, "custodian", &format!("holder{number}"));
    let secret = seed_of(seed, &format!("age {number}"));
    let text = bech32::encode("age-secret-key-", secret.to_base32(), Variant::Bech32).expect("a good prefix");
    let age: x25519::Identity = text.to_uppercase().parse().expect("the text form of an age identity");
    let signing = signing_key(seed_of(seed, &format!("custodian {number}")));
    let keys = CustodianKeys::sworn(guest.identity.clone(), age.to_public().to_string(), &signing);
    CustodianPapers { guest, keys, age, signing }
}

fn certificate(key: &[u8; 32], uri: &str) -> Arc<[u8]> {
    let der = key_encoding::ed25519_pkcs8(key).expose_owned();
    let pair = KeyPair::from_pkcs8_der_and_sign_algo(&der.as_slice().into(), &PKCS_ED25519).expect("an Ed25519 key");
    let mut params = CertificateParams::new(Vec::new()).expect("an empty list of names is valid");
    params.subject_alt_names = vec![SanType::URI(uri.try_into().expect("an ASCII URI"))];
    let signed = params.self_signed(&pair).expect("a key that signs");
    Arc::from(signed.der().as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn papers_are_the_same_each_time_and_can_be_read() {
        let guest = Guest::new(7, "service", "app1");
        assert_eq!(guest.der, Guest::new(7, "service", "app1").der);
        let leaf = claviger_server::read_leaf(&guest.der).expect("a certificate");
        assert_eq!(leaf.uris, [guest.identity.to_string()]);
        let (key, der) = node_papers(7, NodeId(2));
        assert_eq!(claviger_server::read_leaf(&der).and_then(|l| l.ed25519), Some(key.public()));
        assert_eq!(custodian(7, 1).keys, custodian(7, 1).keys);
    }
}
