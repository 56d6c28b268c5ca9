//! Locks secrets with an RSA key, for devices that have neither AES-GCM nor key wrap. The node itself encrypts with the public key,
//! because some devices can decrypt but cannot encrypt.

use crate::token::{SessionFailed, SessionResult, label_attribute};
use aws_lc_rs::rsa::{self, OaepAlgorithm, OaepPublicEncryptingKey, PublicEncryptingKey};
use claviger_core::crypto::hsm_key::{HsmKeyType, PublicKeyAttributes};
use claviger_core::crypto::sha256;
use claviger_core::secret::SecretBytes;
use cryptoki::mechanism::rsa::{PkcsMgfType, PkcsOaepParams, PkcsOaepSource};
use cryptoki::mechanism::{Mechanism, MechanismType};
use cryptoki::object::{Attribute, AttributeType, ObjectHandle};
use cryptoki::session::Session;

/// RSA key sizes, in order of preference. Larger keys are not used, because their ciphertext does not fit into a slot.
pub(crate) const RSA_BITS: [usize; 2] = [3072, 2048];

/// The hash for OAEP and its MGF1. Each variant's number is the first byte of the locked data. OAEP does not rely on collision
/// resistance, so SHA-1 is safe here.
#[derive(Clone, Copy)]
pub(crate) enum OaepHash {
    Sha256 = 5,
    Sha1 = 6,
}

impl OaepHash {
    pub const ALL: [OaepHash; 2] = [OaepHash::Sha256, OaepHash::Sha1];

    fn algorithms(self) -> (&'static OaepAlgorithm, MechanismType, PkcsMgfType) {
        match self {
            OaepHash::Sha256 => (&rsa::OAEP_SHA256_MGF1SHA256, MechanismType::SHA256, PkcsMgfType::MGF1_SHA256),
            OaepHash::Sha1 => (&rsa::OAEP_SHA1_MGF1SHA1, MechanismType::SHA1, PkcsMgfType::MGF1_SHA1),
        }
    }

    /// Encrypts `secret`. A hash of the context goes into the plaintext instead of the OAEP label, because many devices refuse a
    /// label.
    pub fn encrypt(
        self,
        session: &Session,
        key: ObjectHandle,
        secret: &SecretBytes,
        context: &[u8],
    ) -> SessionResult<Vec<u8>> {
        let public_key = read_public_key(session, key)?;
        let bound = SecretBytes::from_vec([&sha256(&[context]).0[..], secret.expose()].concat());

        let mut output = vec![0; public_key.ciphertext_size()];
        let sealed = public_key.encrypt(self.algorithms().0, bound.expose(), &mut output, None);
        let sealed = sealed.map_err(|_| SessionFailed::Module("the secret is too long for the RSA key".into()))?;
        Ok([&[self as u8], &*sealed].concat())
    }

    /// Returns None if the data was locked with another context.
    pub fn decrypt(
        self,
        session: &Session,
        key: ObjectHandle,
        sealed: &[u8],
        context: &[u8],
    ) -> SessionResult<Option<SecretBytes>> {
        let (_, hash, mgf) = self.algorithms();
        let mechanism = Mechanism::RsaPkcsOaep(PkcsOaepParams::new(hash, mgf, PkcsOaepSource::empty()));

        let bound = SecretBytes::from_vec(session.decrypt(&mechanism, key, sealed)?);
        let secret = bound.expose().strip_prefix(&sha256(&[context]).0[..]);
        Ok(secret.map(|secret| SecretBytes::from_vec(secret.to_vec())))
    }
}

fn read_public_key(session: &Session, private_key: ObjectHandle) -> SessionResult<OaepPublicEncryptingKey> {
    let attributes = session.get_attributes(private_key, &[AttributeType::Modulus, AttributeType::PublicExponent])?;
    let [Attribute::Modulus(modulus), Attribute::PublicExponent(exponent)] = &attributes[..] else {
        return Err(SessionFailed::Module("the token does not return the RSA key's modulus and exponent".into()));
    };

    let numbers = PublicKeyAttributes::Rsa { modulus, exponent };
    let der = RSA_BITS.into_iter().find_map(|bits| HsmKeyType::Rsa(bits).encode_public_key(&numbers));
    der.and_then(|der| OaepPublicEncryptingKey::new(PublicEncryptingKey::from_der(&der).ok()?).ok())
        .ok_or_else(|| SessionFailed::Module("the RSA key must have 2,048 or 3,072 bits".into()))
}

/// Generates an RSA key pair, and returns the private key and the public key. The public key is protected by the PIN too, because
/// anyone with the public key can lock a secret.
pub(crate) fn generate_key_pair(session: &Session, label: &str, bits: usize) -> SessionResult<[ObjectHandle; 2]> {
    // Also store the label as the ID, because some devices keep only the ID.
    let common =
        [label_attribute(label), Attribute::Id(label.into()), Attribute::Token(true), Attribute::Private(true)];

    let mut public = common.to_vec();
    public.extend([Attribute::ModulusBits((bits as u64).into()), Attribute::PublicExponent(vec![1, 0, 1])]);
    public.push(Attribute::Wrap(false));

    let mut private = common.to_vec();
    private.extend([Attribute::Sensitive(true), Attribute::Extractable(false)]);
    private.extend([Attribute::Decrypt(true), Attribute::Sign(false), Attribute::Unwrap(false)]);

    let (public, private) = session.generate_key_pair(&Mechanism::RsaPkcsKeyPairGen, &public, &private)?;
    Ok([private, public])
}
