//! Protects secrets that are sent between two machines: a share sent to a ceremony's host, and the root key sent to a verified peer.
//! Each secret is sealed to a one-time KEM key that the receiver has signed, and is bound to its purpose.

use crate::codec::{Canonical, Writer};
use crate::crypto::kdf::{self, KdfContext, label};
use crate::crypto::kem::{self, KemPublic, KemSecret, SealedBox};
use crate::crypto::{self, SigningKey};
use crate::custody::ceremony::CeremonyKey;
use crate::custody::key_slot::RootKey;
use crate::custody::share::Share;
use crate::drbg::Drbg;
use crate::name::{Identity, Lineage, NodeId, Signature, VerifyingKey};
use crate::secret::Secret32;

/// The domain label for a node's signature on the one-time key with which it receives the root key.
const ONE_TIME_DOMAIN: &[u8] = b"claviger/v1/one-time-key\0";

/// Seals a share to a ceremony's key, binds it to its bearer, and returns the encoded box. Returns None if the key is not a valid
/// X-Wing key.
pub fn seal_share_to_ceremony_key(
    key: &CeremonyKey,
    bearer: &Identity,
    share: &Share,
    drbg: &mut Drbg,
) -> Option<Vec<u8>> {
    let payload = share.to_payload();
    let ctx = share_transit_kdf_context(key, bearer, share.index());

    let sealed =
        kem::seal_to_public_key(&key.public, label::SHARE_TRANSIT, &ctx, payload.expose(), drbg.fresh(), drbg.fresh())?;
    Some(sealed.to_bytes())
}

/// Decrypts the output of [`seal_share_to_ceremony_key`]. Returns None unless it was made for this key, bearer and share index.
pub fn open_share(key: &CeremonyKey, secret: &KemSecret, bearer: &Identity, index: u8, sealed: &[u8]) -> Option<Share> {
    let sealed = SealedBox::from_bytes(sealed).ok()?;
    let ctx = share_transit_kdf_context(key, bearer, index);
    let payload = kem::open_sealed_box(secret, label::SHARE_TRANSIT, &ctx, &sealed)?;
    Share::from_payload(payload.expose()).ok()
}

fn share_transit_kdf_context(key: &CeremonyKey, bearer: &Identity, index: u8) -> KdfContext {
    KdfContext::new().fixed_width(&key.digest().0).u8(index).len_prefixed(bearer.to_string().as_bytes())
}

/// A one-time public key with which a node receives the root key. The receiving node signs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OneTimeKey {
    pub lineage: Lineage,
    /// The node that will receive and decrypt the root key.
    pub to: NodeId,
    /// The current seal epoch of both sender and receiver. A seal-all increments the epoch, so an earlier transfer of the root key cannot
    /// unseal a node after the seal-all.
    pub seal_epoch: u64,
    /// A random value that the sender of the root key chooses, so that an old signature cannot be replayed.
    pub nonce: [u8; 32],
    pub public: KemPublic,
}

impl OneTimeKey {
    fn signed_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.raw(ONE_TIME_DOMAIN).raw(&self.lineage.0).u64(self.to.0).u64(self.seal_epoch);
        w.raw(&self.nonce).raw(&self.public.0);
        w.into_bytes()
    }

    /// Signs with the node's identity key.
    pub fn sign(&self, identity: &SigningKey) -> Signature {
        crypto::sign(identity, &self.signed_bytes())
    }

    /// True if the node with this identity key signed it.
    pub fn is_signed_by(&self, identity: &VerifyingKey, signature: &Signature) -> bool {
        crypto::verify(identity, &self.signed_bytes(), signature)
    }

    fn kdf_context(&self, root: u32) -> KdfContext {
        KdfContext::new()
            .fixed_width(&self.lineage.0)
            .u64(self.to.0)
            .u64(self.seal_epoch)
            .fixed_width(&self.nonce)
            .u32(root)
    }
}

/// Proves that a node has or had a root key, without revealing anything about the key: KDF(R, "claviger/v1/root-holder", lineage
/// r). The next root key is sent only to nodes that had the previous root key. A stolen sealed node can prove its identity, but
/// cannot make this proof.
pub struct RootKeyProver {
    number: u32,
    key: Secret32,
}

impl RootKeyProver {
    pub fn new(root: &RootKey, lineage: &Lineage) -> RootKeyProver {
        let ctx = KdfContext::new().fixed_width(&lineage.0).u32(root.number());
        RootKeyProver { number: root.number(), key: kdf::derive(root.secret(), label::ROOT_HOLDER, &ctx) }
    }

    /// Number of the root key.
    pub fn root_number(&self) -> u32 {
        self.number
    }

    /// Returns the proof: HMAC-SHA256 over the signed bytes of `key`. `key` is the one-time key for receiving the next root key.
    pub fn prove(&self, key: &OneTimeKey) -> [u8; 32] {
        crypto::hmac_sha256(&self.key, &[&key.signed_bytes()])
    }

    /// True if `proof` was made for `key` with the same root key.
    pub fn verify_proof(&self, key: &OneTimeKey, proof: &[u8]) -> bool {
        crypto::constant_time_eq(&self.prove(key), proof)
    }
}

/// Seals the root key to a verified one-time key. The result is the root key's number (u32), followed by the sealed box. Returns
/// None if `key` is not a valid X-Wing key.
pub fn seal_root_to_one_time_key(root: &RootKey, key: &OneTimeKey, drbg: &mut Drbg) -> Option<Vec<u8>> {
    let ctx = key.kdf_context(root.number());
    let sealed = kem::seal_to_public_key(
        &key.public,
        label::ROOT_TRANSIT,
        &ctx,
        root.secret().expose(),
        drbg.fresh(),
        drbg.fresh(),
    )?;

    let mut w = Writer::default();
    w.u32(root.number());
    sealed.write(&mut w);
    Some(w.into_bytes())
}

/// Decrypts the output of [`seal_root_to_one_time_key`], or returns None. The caller must check the root key against its
/// commitment.
pub fn open_root(sealed: &[u8], key: &OneTimeKey, secret: &KemSecret) -> Option<RootKey> {
    let (number, rest) = sealed.split_first_chunk::<4>()?;
    let number = u32::from_be_bytes(*number);
    let sealed = SealedBox::from_bytes(rest).ok()?;

    let root = kem::open_sealed_box(secret, label::ROOT_TRANSIT, &key.kdf_context(number), &sealed)?;
    Some(RootKey::new(number, Secret32::copy_from(root.expose())?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drbg::Fresh;

    fn seeded_drbg() -> Drbg {
        Drbg::from_seed(Fresh::from_entropy([7; 32]))
    }

    fn test_one_time_key(secret: &KemSecret) -> OneTimeKey {
        OneTimeKey {
            lineage: Lineage([1; 32]),
            to: NodeId(2),
            seal_epoch: 5,
            nonce: [3; 32],
            public: secret.public_key(),
        }
    }

    #[test]
    fn sealed_root_key_opens_for_its_recipient() {
        let mut drbg = seeded_drbg();
        let secret = KemSecret::from_seed(Secret32::from_fresh(drbg.fresh()));
        let sealed = seal_root_to_one_time_key(
            &RootKey::new(4, Secret32::from_fresh(Fresh::from_entropy([9; 32]))),
            &test_one_time_key(&secret),
            &mut drbg,
        )
        .expect("a good key");
        let opened = open_root(&sealed, &test_one_time_key(&secret), &secret).expect("sealed to this key");
        assert_eq!((opened.number(), opened.secret().expose()), (4, &[9; 32]));
    }

    #[test]
    fn refuses_a_root_key_for_another_node_nonce_number_or_key() {
        let mut drbg = seeded_drbg();
        let secret = KemSecret::from_seed(Secret32::from_fresh(drbg.fresh()));
        let other = KemSecret::from_seed(Secret32::from_fresh(drbg.fresh()));
        let mut sealed = seal_root_to_one_time_key(
            &RootKey::new(4, Secret32::from_fresh(Fresh::from_entropy([9; 32]))),
            &test_one_time_key(&secret),
            &mut drbg,
        )
        .expect("a good key");
        assert!(open_root(&sealed, &OneTimeKey { to: NodeId(3), ..test_one_time_key(&secret) }, &secret).is_none());
        assert!(open_root(&sealed, &OneTimeKey { nonce: [4; 32], ..test_one_time_key(&secret) }, &secret).is_none());
        assert!(open_root(&sealed, &OneTimeKey { seal_epoch: 6, ..test_one_time_key(&secret) }, &secret).is_none());
        assert!(open_root(&sealed, &test_one_time_key(&secret), &other).is_none());
        sealed[3] ^= 1;
        assert!(open_root(&sealed, &test_one_time_key(&secret), &secret).is_none());
    }

    #[test]
    fn root_key_proof_is_bound_to_the_root_key_and_the_one_time_key() {
        let mut drbg = seeded_drbg();
        let secret = KemSecret::from_seed(Secret32::from_fresh(drbg.fresh()));
        let root = |number, byte| RootKey::new(number, Secret32::from_fresh(Fresh::from_entropy([byte; 32])));
        let prover = |root| RootKeyProver::new(&root, &Lineage([1; 32]));
        let (ours, key) = (prover(root(4, 9)), test_one_time_key(&secret));
        let proof = ours.prove(&key);
        assert!(ours.verify_proof(&key, &proof));
        assert!(
            !ours.verify_proof(&OneTimeKey { nonce: [4; 32], ..key.clone() }, &proof),
            "replayed with another nonce"
        );
        assert!(!ours.verify_proof(&key, &proof[..31]) && !ours.verify_proof(&key, &[]));
        assert!(!prover(root(4, 8)).verify_proof(&key, &proof) && !prover(root(5, 9)).verify_proof(&key, &proof));
    }

    #[test]
    fn refuses_a_one_time_key_that_another_node_signed() {
        let mut drbg = seeded_drbg();
        let secret = KemSecret::from_seed(Secret32::from_fresh(drbg.fresh()));
        let (node, other) = (
            SigningKey::from_seed(Secret32::from_fresh(drbg.fresh())),
            SigningKey::from_seed(Secret32::from_fresh(drbg.fresh())),
        );
        let key = test_one_time_key(&secret);
        let signature = key.sign(&node);
        assert!(key.is_signed_by(&node.public_key(), &signature));
        assert!(!key.is_signed_by(&other.public_key(), &signature));
        assert!(!OneTimeKey { nonce: [0; 32], ..key }.is_signed_by(&node.public_key(), &signature));
    }
}
