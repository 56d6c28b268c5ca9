//! Raw AES and HMAC for managed objects, without Claviger's ciphertext format. Regular keys never use this module, because CBC does
//! not authenticate and a caller can repeat a nonce.

use super::{NONCE_BYTES, TAG_BYTES};
use crate::algorithm::HashAlgorithm;
use crate::crypto::PLAINTEXT_BYTES_MAX;
use crate::drbg::Fresh;
use crate::error::InvalidRequest::{self, BadField, FieldTooLong, Undecryptable};
use crate::object::{AES, ObjectRecord, ObjectUse};
use crate::secret::{SecretBytes, StackUse, with_wiped_stack};
use aws_lc_rs::cipher::{self, DecryptionContext, EncryptionContext, UnboundCipherKey};
use aws_lc_rs::{aead, digest, hmac};

const BLOCK_BYTES: usize = 16;

// KMIP's numbers for these algorithms.
const KMIP_HMAC_SHA256: u32 = 9;
const KMIP_HMAC_SHA384: u32 = 10;
const KMIP_HMAC_SHA512: u32 = 11;

const NOT_AES: InvalidRequest =
    InvalidRequest::FailedPrecondition("the object is not an AES key of 128, 192 or 256 bits");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CipherMode {
    /// AES-GCM. The 16-byte tag follows the ciphertext.
    Gcm,
    CbcPkcs7,
    /// Without padding.
    Cbc,
}

impl CipherMode {
    pub fn iv_length(self) -> usize {
        if self == CipherMode::Gcm { NONCE_BYTES } else { BLOCK_BYTES }
    }
}

pub struct CipherInput {
    pub mode: CipherMode,
    /// When encrypting, the caller may leave the IV empty to have a random IV generated.
    pub iv: Vec<u8>,
    pub associated_data: Vec<u8>,
    pub data: SecretBytes,
}

pub struct RawCiphertext {
    pub ciphertext: Vec<u8>,
    pub iv: Vec<u8>,
}

pub struct MacInput {
    /// If None, the hash is the one that the object's algorithm names.
    pub hash: Option<HashAlgorithm>,
    pub data: Vec<u8>,
    /// A MAC to verify.
    pub expected: Option<Vec<u8>>,
}

enum RawCipher {
    Gcm(aead::LessSafeKey, aead::Nonce),
    Cbc(UnboundCipherKey, [u8; BLOCK_BYTES]),
}

impl RawCipher {
    fn new(
        object: &ObjectRecord,
        key: &SecretBytes,
        input: &CipherInput,
        iv: &[u8],
        data_bytes_max: usize,
    ) -> Result<RawCipher, InvalidRequest> {
        if input.data.size_bytes() > data_bytes_max {
            return Err(FieldTooLong("data", data_bytes_max));
        }
        if input.associated_data.len() > PLAINTEXT_BYTES_MAX {
            return Err(FieldTooLong("associated_data", PLAINTEXT_BYTES_MAX));
        }

        let (gcm, block) = match (object.spec.algorithm, key.size_bytes()) {
            (AES, 16) => (&aead::AES_128_GCM, &cipher::AES_128),
            (AES, 24) => (&aead::AES_192_GCM, &cipher::AES_192),
            (AES, 32) => (&aead::AES_256_GCM, &cipher::AES_256),
            _ => return Err(NOT_AES),
        };

        if input.mode == CipherMode::Gcm {
            let nonce =
                aead::Nonce::try_assume_unique_for_key(iv).map_err(|_| BadField("iv", "must have 12 bytes for GCM"))?;
            let key = aead::UnboundKey::new(gcm, key.expose()).map_err(|_| NOT_AES)?;
            return Ok(RawCipher::Gcm(aead::LessSafeKey::new(key), nonce));
        }

        if !input.associated_data.is_empty() {
            return Err(BadField("associated_data", "is only for GCM"));
        }
        let iv = iv.try_into().map_err(|_| BadField("iv", "must have 16 bytes for CBC"))?;
        Ok(RawCipher::Cbc(UnboundCipherKey::new(block, key.expose()).map_err(|_| NOT_AES)?, iv))
    }
}

pub fn encrypt(
    object: &ObjectRecord,
    key: &SecretBytes,
    input: &CipherInput,
    random_iv: Fresh<BLOCK_BYTES>,
) -> Result<RawCiphertext, InvalidRequest> {
    object.check_use_is_allowed(ObjectUse::Encrypt)?;
    let iv =
        if input.iv.is_empty() { random_iv.into_bytes()[..input.mode.iv_length()].to_vec() } else { input.iv.clone() };

    let ciphertext = with_wiped_stack(StackUse::Small, || {
        encrypt_with_cipher(RawCipher::new(object, key, input, &iv, PLAINTEXT_BYTES_MAX)?, input)
    })?;
    Ok(RawCiphertext { ciphertext, iv })
}

fn encrypt_with_cipher(cipher: RawCipher, input: &CipherInput) -> Result<Vec<u8>, InvalidRequest> {
    // Reserve room for the padding: a buffer that grows leaves a copy of the plaintext behind.
    let mut data = Vec::with_capacity(input.data.size_bytes() + BLOCK_BYTES);
    data.extend_from_slice(input.data.expose());

    let done = match cipher {
        RawCipher::Gcm(key, nonce) => {
            key.seal_in_place_append_tag(nonce, aead::Aad::from(&input.associated_data), &mut data)
        }
        RawCipher::Cbc(key, iv) if input.mode == CipherMode::Cbc => cipher::EncryptingKey::cbc(key)
            .and_then(|key| key.less_safe_encrypt(&mut data, EncryptionContext::Iv128(iv.into())).map(drop)),
        RawCipher::Cbc(key, iv) => cipher::PaddedBlockEncryptingKey::cbc_pkcs7(key)
            .and_then(|key| key.less_safe_encrypt(&mut data, EncryptionContext::Iv128(iv.into())).map(drop)),
    };

    let data = SecretBytes::from_vec(data);
    done.map_err(|_| BadField("data", "must be a multiple of 16 bytes when no padding is used"))?;
    Ok(data.expose_owned())
}

pub fn decrypt(object: &ObjectRecord, key: &SecretBytes, input: &CipherInput) -> Result<SecretBytes, InvalidRequest> {
    object.check_use_is_allowed(ObjectUse::Decrypt)?;

    with_wiped_stack(StackUse::Small, || {
        decrypt_with_cipher(RawCipher::new(object, key, input, &input.iv, PLAINTEXT_BYTES_MAX + TAG_BYTES)?, input)
    })
}

fn decrypt_with_cipher(cipher: RawCipher, input: &CipherInput) -> Result<SecretBytes, InvalidRequest> {
    let mut data = zeroize::Zeroizing::new(input.data.expose().to_vec());
    let plaintext = match cipher {
        RawCipher::Gcm(key, nonce) => key.open_in_place(nonce, aead::Aad::from(&input.associated_data), &mut data),
        RawCipher::Cbc(..) if !data.len().is_multiple_of(BLOCK_BYTES) => return Err(Undecryptable),
        RawCipher::Cbc(key, iv) if input.mode == CipherMode::Cbc => {
            cipher::DecryptingKey::cbc(key).and_then(|key| key.decrypt(&mut data, DecryptionContext::Iv128(iv.into())))
        }
        RawCipher::Cbc(key, iv) => cipher::PaddedBlockDecryptingKey::cbc_pkcs7(key)
            .and_then(|key| key.decrypt(&mut data, DecryptionContext::Iv128(iv.into()))),
    };

    plaintext.map(|plaintext| SecretBytes::from_vec(plaintext.to_vec())).map_err(|_| Undecryptable)
}

/// Returns the hash that an HMAC algorithm uses. `algorithm` is the algorithm's number in KMIP.
pub fn hash_of_kmip_hmac_algorithm(algorithm: u32) -> Option<HashAlgorithm> {
    match algorithm {
        KMIP_HMAC_SHA256 => Some(HashAlgorithm::Sha256),
        KMIP_HMAC_SHA384 => Some(HashAlgorithm::Sha384),
        KMIP_HMAC_SHA512 => Some(HashAlgorithm::Sha512),
        _ => None,
    }
}

/// # Errors
/// `BadSignature` if the MAC is not the expected one.
pub fn compute_or_verify_mac(
    object: &ObjectRecord,
    key: &SecretBytes,
    input: &MacInput,
) -> Result<Vec<u8>, InvalidRequest> {
    let object_use = if input.expected.is_some() { ObjectUse::MacVerify } else { ObjectUse::MacGenerate };
    object.check_use_is_allowed(object_use)?;
    if input.data.len() > PLAINTEXT_BYTES_MAX {
        return Err(FieldTooLong("data", PLAINTEXT_BYTES_MAX));
    }
    let hash = input.hash.or(hash_of_kmip_hmac_algorithm(object.spec.algorithm)).ok_or(NOT_HMAC)?;

    with_wiped_stack(StackUse::Small, || {
        let key = hmac::Key::new(hash.hmac_algorithm(), key.expose());
        match &input.expected {
            Some(mac) => {
                hmac::verify(&key, &input.data, mac).map(|()| mac.clone()).map_err(|_| InvalidRequest::BadSignature)
            }
            None => Ok(hmac::sign(&key, &input.data).as_ref().to_vec()),
        }
    })
}

pub const NOT_HMAC: InvalidRequest = BadField("algorithm", "must be HMAC with SHA-256, SHA-384 or SHA-512");

pub fn hash(hash: HashAlgorithm, data: &[u8]) -> Vec<u8> {
    with_wiped_stack(StackUse::Small, || {
        digest::digest(hash.hmac_algorithm().digest_algorithm(), data).as_ref().to_vec()
    })
}
