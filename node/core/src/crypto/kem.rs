//! Encryption to a public key. X-Wing (X25519 with ML-KEM-768, draft-connolly-cfrg-xwing-kem-06) establishes a shared secret. The
//! plaintext is then encrypted under that secret with single-use encryption (SU).

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::kdf::{self, KdfContext, Label, SALT_BYTES, SU_BYTES};
use crate::crypto::sha256;
use crate::drbg::Fresh;
use crate::name::Digest;
use crate::secret::{Secret, Secret32, SecretBytes, StackUse, with_wiped_stack};
use x_wing::kem::{Decapsulator, KeyExport};
use x_wing::{Ciphertext, DecapsulationKeyRejectNonContrib, EncapsulationKey, SharedKey, TryDecapsulate};

/// Length of a public key, in bytes: 1,184 for ML-KEM-768 plus 32 for X25519.
pub const KEM_PUBLIC_BYTES: usize = 1_216;
/// Length of an encapsulation, in bytes: 1,088 for ML-KEM-768 plus 32 for X25519.
pub const ENCAPSULATION_BYTES: usize = 1_120;
/// Longest plaintext of a box, in bytes. Boxes hold only keys and shares.
pub const BOX_PLAINTEXT_BYTES_MAX: usize = 4_096;

/// An X-Wing public key: ML-KEM-768, then X25519. Only [`Canonical::read`] checks that it is valid.
#[derive(Clone, PartialEq, Eq)]
pub struct KemPublic(pub [u8; KEM_PUBLIC_BYTES]);

impl KemPublic {
    /// Returns the SHA-256 of the key. This fingerprint stands for the key in formats, in comparisons by people, and in Debug output.
    pub fn fingerprint(&self) -> Digest {
        sha256(&[&self.0])
    }
}

impl std::fmt::Debug for KemPublic {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KemPublic({})", self.fingerprint())
    }
}

impl Canonical for KemPublic {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let bytes = r.array()?;
        // FIPS 203 §7.2, the modulus check: every coefficient is below q.
        EncapsulationKey::try_from(bytes.as_slice())
            .map_err(|_| Malformed::Invalid("an ML-KEM public key is out of range"))?;
        Ok(KemPublic(bytes))
    }
}

/// An X-Wing secret key: the 32-byte seed of the whole key pair.
pub struct KemSecret(Secret32);

impl KemSecret {
    /// Any 32 uniform bytes are a valid seed.
    pub fn from_seed(seed: Secret32) -> Self {
        KemSecret(seed)
    }

    /// Returns the seed, so that the key can be stored in sealed form.
    pub fn seed(&self) -> &Secret32 {
        &self.0
    }

    pub fn public_key(&self) -> KemPublic {
        let bytes = with_wiped_stack(StackUse::Large, || self.decapsulation_key().encapsulation_key().to_bytes());
        KemPublic(bytes.as_slice().try_into().expect("an X-Wing public key has 1,216 bytes"))
    }

    /// Returns a decapsulation key that refuses X25519 points of small order. An honest sender never sends such a point.
    fn decapsulation_key(&self) -> DecapsulationKeyRejectNonContrib {
        DecapsulationKeyRejectNonContrib::from(*self.0.expose())
    }
}

/// A plaintext sealed to a public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedBox {
    encapsulation: Box<[u8; ENCAPSULATION_BYTES]>,
    sealed: Vec<u8>,
}

impl Canonical for SealedBox {
    fn write(&self, w: &mut Writer) {
        w.raw(self.encapsulation.as_slice()).len_prefixed(&self.sealed);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let encapsulation = Box::new(r.array()?);
        let sealed = r.len_prefixed(BOX_PLAINTEXT_BYTES_MAX + SU_BYTES)?.to_vec();
        if sealed.len() < SU_BYTES { Err(Malformed::Short) } else { Ok(SealedBox { encapsulation, sealed }) }
    }
}

/// Seals a plaintext of at most [`BOX_PLAINTEXT_BYTES_MAX`] bytes to `public`. None if `public` is not a valid X-Wing key.
///
/// # Panics
/// If the plaintext is longer.
pub fn seal_to_public_key(
    public: &KemPublic,
    label: Label,
    ctx: &KdfContext,
    plaintext: &[u8],
    randomness: Fresh<64>,
    salt: Fresh<SALT_BYTES>,
) -> Option<SealedBox> {
    assert!(plaintext.len() <= BOX_PLAINTEXT_BYTES_MAX, "the plaintext is too long: a box holds only keys and shares");
    let key = EncapsulationKey::try_from(public.0.as_slice()).ok()?;
    let (encapsulation, shared) = with_wiped_stack(StackUse::Large, || {
        let (encapsulation, shared) = key.encapsulate_deterministic(Secret::from_fresh(randomness).expose().into());
        (encapsulation, copy_shared_secret(&shared))
    });

    let encapsulation = Box::new(encapsulation.as_slice().try_into().expect("an encapsulation has 1,120 bytes"));
    let ctx = context_with_key_and_encapsulation(ctx, public, &encapsulation);
    let sealed = kdf::seal_with_single_use_key(&shared, label, &ctx, plaintext, salt);
    Some(SealedBox { encapsulation, sealed })
}

/// Opens a sealed box. Returns None unless it was sealed to this key with the same label and context.
pub fn open_sealed_box(key: &KemSecret, label: Label, ctx: &KdfContext, sealed: &SealedBox) -> Option<SecretBytes> {
    let mut encapsulation = Ciphertext::default();
    encapsulation.copy_from_slice(sealed.encapsulation.as_slice());
    let shared = with_wiped_stack(StackUse::Large, || {
        let shared = key.decapsulation_key().try_decapsulate(&encapsulation).ok()?;
        Some(copy_shared_secret(&shared))
    })?;

    let ctx = context_with_key_and_encapsulation(ctx, &key.public_key(), &sealed.encapsulation);
    kdf::open_with_single_use_key(&shared, label, &ctx, &sealed.sealed)
}

/// Builds a derivation context with three fields: the caller's context, the recipient, and the encapsulation.
fn context_with_key_and_encapsulation(
    ctx: &KdfContext,
    public: &KemPublic,
    encapsulation: &[u8; ENCAPSULATION_BYTES],
) -> KdfContext {
    let encapsulation = sha256(&[encapsulation]);
    KdfContext::new().len_prefixed(ctx.as_slice()).fixed_width(&public.fingerprint().0).fixed_width(&encapsulation.0)
}

fn copy_shared_secret(shared: &SharedKey) -> Secret32 {
    Secret32::copy_from(shared.as_slice()).expect("an X-Wing shared secret has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::kdf::label::{SLOT_LOCK, SLOT_ROOT};

    fn test_kem_secret(byte: u8) -> KemSecret {
        KemSecret::from_seed(Secret32::copy_from(&[byte; 32]).unwrap())
    }

    fn seal_test_box(plaintext: &[u8]) -> SealedBox {
        let (randomness, salt) = (Fresh::from_entropy([3; 64]), Fresh::from_entropy([4; 32]));
        seal_to_public_key(
            &test_kem_secret(1).public_key(),
            SLOT_ROOT,
            &KdfContext::new().u32(7),
            plaintext,
            randomness,
            salt,
        )
        .unwrap()
    }

    #[test]
    fn sealed_box_round_trips() {
        for plaintext in [&b""[..], b"root", &[9; BOX_PLAINTEXT_BYTES_MAX]] {
            let read = SealedBox::from_bytes(&seal_test_box(plaintext).to_bytes()).unwrap();
            assert_eq!(
                open_sealed_box(&test_kem_secret(1), SLOT_ROOT, &KdfContext::new().u32(7), &read).unwrap().expose(),
                plaintext
            );
        }
    }

    #[test]
    fn refuses_another_key_label_or_context() {
        let sealed = seal_test_box(b"root");
        assert!(open_sealed_box(&test_kem_secret(2), SLOT_ROOT, &KdfContext::new().u32(7), &sealed).is_none());
        assert!(open_sealed_box(&test_kem_secret(1), SLOT_LOCK, &KdfContext::new().u32(7), &sealed).is_none());
        assert!(open_sealed_box(&test_kem_secret(1), SLOT_ROOT, &KdfContext::new().u32(8), &sealed).is_none());
        assert!(open_sealed_box(&test_kem_secret(1), SLOT_ROOT, &KdfContext::new(), &sealed).is_none());
    }

    /// An X25519 point of small order gives a shared secret that anyone can compute.
    #[test]
    fn refuses_an_encapsulation_of_small_order() {
        let mut sealed = seal_test_box(b"root");
        sealed.encapsulation[1_088..].fill(0);
        assert!(test_kem_secret(1).decapsulation_key().try_decapsulate(&(*sealed.encapsulation).into()).is_err());
        assert!(open_sealed_box(&test_kem_secret(1), SLOT_ROOT, &KdfContext::new().u32(7), &sealed).is_none());
    }

    #[test]
    fn refuses_invalid_public_key() {
        let mut bytes = test_kem_secret(1).public_key().to_bytes();
        assert!(KemPublic::from_bytes(&bytes).is_ok());
        bytes[..3].fill(0xff); // a coefficient over q
        assert_eq!(KemPublic::from_bytes(&bytes), Err(Malformed::Invalid("an ML-KEM public key is out of range")));
        let public = KemPublic(bytes.try_into().unwrap());
        let sealed = seal_to_public_key(
            &public,
            SLOT_ROOT,
            &KdfContext::new(),
            b"root",
            Fresh::from_entropy([3; 64]),
            Fresh::from_entropy([4; 32]),
        );
        assert!(sealed.is_none());
    }

    #[test]
    fn refuses_boxes_that_are_too_short_or_too_long() {
        let bytes = seal_test_box(b"").to_bytes();
        assert!(SealedBox::from_bytes(&bytes).is_ok());
        assert_eq!(SealedBox::from_bytes(&bytes[..bytes.len() - 1]), Err(Malformed::Short));
        let empty = [&bytes[..ENCAPSULATION_BYTES], &[0; 4]].concat();
        assert_eq!(SealedBox::from_bytes(&empty), Err(Malformed::Short));
        let long = [&bytes[..ENCAPSULATION_BYTES], &[0xff; 4]].concat();
        assert_eq!(SealedBox::from_bytes(&long), Err(Malformed::Oversize));
    }
}
