//! Credentials of all actors: keys, certificates, and the custodians' age identities. They are derived from the seed,
//! so the same seed gives the same bytes.

use crate::prng::derive_seed;
use age::x25519;
use bech32::{Bech32, Hrp};
use claviger_core::cluster::member_list::CustodianKeys;
use claviger_core::crypto::{SigningKey, key_encoding, sign};
use claviger_core::custody::consent::Consent;
use claviger_core::custody::share::Share;
use claviger_core::drbg::Fresh;
use claviger_core::error::Error;
use claviger_core::name::{Digest, Identity, NodeId};
use claviger_core::policy::Operation;
use claviger_core::secret::Secret;
use claviger_core::spiffe::SpiffeId;
use claviger_server::service::{RequestContext, Service};
use claviger_server::{ClientConnection, PresentedCredential};
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, SanType};
use std::net::IpAddr;
use std::sync::Arc;

/// The trust domain.
const DOMAIN: &str = "sim";

/// A caller with a certificate, or with a token.
#[derive(Clone)]
pub struct SimPrincipal {
    /// The URI in the certificate.
    pub id: SpiffeId,
    /// The address that its calls come from, which their audit records must have.
    pub address: Option<IpAddr>,
    /// The certificate, in DER.
    pub der: Arc<[u8]>,
    /// An access key or a login token, which it presents in place of the certificate.
    token: Option<Arc<[u8]>>,
    /// True if it calls through Transit or a similar protocol, and not through our own gRPC.
    uses_other_protocol: bool,
}

impl SimPrincipal {
    /// `kind` is the identity's kind: `operator`, `custodian` or `service`.
    pub fn new(seed: u64, kind: &str, name: &str) -> SimPrincipal {
        SimPrincipal::from_uri(seed, &format!("spiffe://{DOMAIN}/claviger/{kind}/{name}"))
    }

    /// A caller with any SPIFFE ID, such as a workload.
    pub fn from_uri(seed: u64, uri: &str) -> SimPrincipal {
        let der = self_signed_certificate(&derive_seed(seed, uri), uri);
        SimPrincipal {
            id: uri.parse().expect("a SPIFFE ID"),
            address: None,
            der,
            token: None,
            uses_other_protocol: false,
        }
    }

    /// Gives the caller an address of its own. It may then call only nodes that support teams, because others do not
    /// record addresses.
    pub fn with_address(self) -> SimPrincipal {
        let [a, b, c, ..] = derive_seed(0, &self.id.to_string());
        SimPrincipal { address: Some([10, a, b, c].into()), ..self }
    }

    /// The same caller with a token. It has an address, like every caller of a port for tokens.
    pub fn with_token(&self, token: &[u8]) -> SimPrincipal {
        SimPrincipal { token: Some(token.into()), ..self.clone().with_address() }
    }

    /// The same caller. If `uses_other_protocol`, the node's `[protocols] allow_stale_ms` applies to its calls.
    pub fn with_other_protocol(&self, uses_other_protocol: bool) -> SimPrincipal {
        SimPrincipal { uses_other_protocol, ..self.clone() }
    }

    /// Begins a request, as a listener does.
    ///
    /// # Errors
    /// If the node refuses the token, or cannot check it. The service writes no audit record then.
    pub async fn begin_request(&self, service: &Arc<Service>, operation: Operation) -> Result<RequestContext, Error> {
        let ctx = match (self.address, &self.token) {
            (None, _) => service.begin_request_for_certificate(Some(&self.der), operation),
            (Some(address), None) => service.begin_request_from_address(Some(&self.der), address, operation),
            (Some(address), Some(token)) => {
                let stranger = ClientConnection::for_stranger(address);
                let connection = service.authenticate(&stranger, PresentedCredential::Token(token)).await?;
                service.begin_request_on_connection(&connection, operation)
            }
        };
        Ok(if self.uses_other_protocol { ctx.for_other_protocol() } else { ctx })
    }

    /// The identity of a caller that is not a workload.
    pub fn identity(&self) -> &Identity {
        self.id.as_identity().expect("not a workload")
    }
}

/// A node's peer key and certificate.
pub fn node_key_and_certificate(seed: u64, node: NodeId) -> (SigningKey, Arc<[u8]>) {
    let uri = format!("spiffe://{DOMAIN}/claviger/node/{node}");
    let key = derive_seed(seed, &uri);
    (signing_key_from_seed(key), self_signed_certificate(&key, &uri))
}

/// A certificate that names `node`, for a key that the cluster does not know.
pub fn impostor_certificate(seed: u64, node: NodeId) -> Arc<[u8]> {
    self_signed_certificate(&derive_seed(seed, "false node"), &format!("spiffe://{DOMAIN}/claviger/node/{node}"))
}

/// The signing key for a 32-byte seed.
pub fn signing_key_from_seed(seed: [u8; 32]) -> SigningKey {
    SigningKey::from_seed(Secret::from_fresh(Fresh::from_entropy(seed)))
}

/// A custodian's certificate and keys.
pub struct CustodianCredentials {
    /// The certificate.
    pub principal: SimPrincipal,
    /// The public keys that the cluster is initialized with.
    pub keys: CustodianKeys,
    /// The identity that decrypts the custodian's share file.
    pub age: x25519::Identity,
    /// The key that signs approvals and consents.
    pub signing: SigningKey,
}

impl CustodianCredentials {
    /// Signs a consent to `digest` with a share.
    pub fn sign_consent(&self, digest: &Digest, share: &Share) -> Consent {
        Consent::sign(digest, share, self.principal.identity(), |message| sign(&self.signing, message))
    }
}

/// The credentials of custodian `number`.
pub fn custodian_credentials(seed: u64, number: u8) -> CustodianCredentials {
    let principal = SimPrincipal::new(seed, "custodian", &format!("holder{number}"));
    let secret = derive_seed(seed, &format!("age {number}"));
    let text = bech32::encode::<Bech32>(Hrp::parse_unchecked("age-secret-key-"), &secret).expect("32 bytes fit");
    let age: x25519::Identity = text.to_uppercase().parse().expect("the text form of an age identity");
    let signing = signing_key_from_seed(derive_seed(seed, &format!("custodian {number}")));
    let keys = CustodianKeys::with_signed_duties(principal.identity().clone(), age.to_public().to_string(), &signing);
    CustodianCredentials { principal, keys, age, signing }
}

fn self_signed_certificate(key: &[u8; 32], uri: &str) -> Arc<[u8]> {
    let der = key_encoding::ed25519_seed_to_pkcs8(key).expose_owned();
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
    fn credentials_are_deterministic_and_parse() {
        let principal = SimPrincipal::new(7, "service", "app1");
        assert_eq!(principal.der, SimPrincipal::new(7, "service", "app1").der);
        let leaf = claviger_server::parse_leaf_certificate(&principal.der).expect("a certificate");
        assert_eq!(leaf.uris, [principal.identity().to_string()]);
        let (key, der) = node_key_and_certificate(7, NodeId(2));
        assert_eq!(claviger_server::parse_leaf_certificate(&der).and_then(|l| l.ed25519), Some(key.public_key()));
        assert_eq!(custodian_credentials(7, 1).keys, custodian_credentials(7, 1).keys);
    }
}
