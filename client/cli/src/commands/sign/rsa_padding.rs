//! Explains why a node has refused an RSA signature that another tool accepts. This module only chooses the error message: it never
//! accepts a signature.

use super::formats::{digest_len, hash_name};
use crate::failure::Failure;
use claviger_core::algorithm::{HashAlgorithm, RsaScheme};
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

/// Returns Some if `signature` matches this key and digest, but its padding differs from the padding of the key's algorithm.
pub fn explain_padding_mismatch(
    scheme: RsaScheme,
    hash: HashAlgorithm,
    public_key: &[u8],
    digest: &[u8],
    signature: &[u8],
) -> Option<Failure> {
    let (_, info) = SubjectPublicKeyInfo::from_der(public_key).ok()?;
    let PublicKey::RSA(key) = info.parsed().ok()? else { return None };
    let [signed, exponent, modulus] = [signature, key.exponent, key.modulus].map(BigUint::from_bytes_be);
    let number = signed.modpow(&exponent, &modulus).to_bytes_be();
    let encoded = [vec![0; signature.len().checked_sub(number.len())?], number].concat();

    let wanted = digest_len(hash);
    let name = hash_name(hash);
    let is_pkcs1 = encoded.starts_with(b"\0\x01\xff\xff\xff\xff") && encoded.ends_with(digest);
    let pss_options = "-sigopt rsa_padding_mode:pss ";
    let (found, options) = match pss_salt_len(hash, digest, &encoded) {
        Some(salt) if scheme != RsaScheme::Pss || salt != wanted => {
            (format!("PSS padding with a salt of {salt} bytes"), pss_options)
        }
        None if scheme == RsaScheme::Pss && is_pkcs1 => ("PKCS #1 v1.5 padding".into(), ""),
        _ => return None,
    };

    let (taken, how) = match scheme {
        RsaScheme::Pss => (
            format!("PSS with a salt of {wanted} bytes"),
            format!("OpenSSL: {pss_options}-sigopt rsa_pss_saltlen:digest; Vault: salt_length=hash"),
        ),
        _ => ("PKCS #1 v1.5".into(), "OpenSSL: no -sigopt; Vault: signature_algorithm=pkcs1v15".into()),
    };

    Some(Failure::new(format!("the signature has {found}, and this key verifies only {taken}")).with_next_step(
        format!(
            "sign in that form ({how}), or check this signature, as bytes, with the key from `claviger key public`: \
         `openssl dgst -{name} {options}-verify PUBLIC_KEY -signature SIGNATURE FILE`"
        ),
    ))
}

/// Returns the salt length, if `encoded` is a PSS encoding of `digest` (RFC 8017 §9.1.2). Assumes that the modulus length is a whole
/// number of bytes.
fn pss_salt_len(hash: HashAlgorithm, digest: &[u8], encoded: &[u8]) -> Option<usize> {
    let hash_of = |parts: &[&[u8]]| {
        let mut context = hash.start_incremental_hash();
        context.update(&parts.concat());
        context.finish().as_ref().to_vec()
    };

    let encoded = encoded.strip_suffix(&[0xbc])?;
    let (masked, seed) = encoded.split_at(encoded.len().checked_sub(digest.len())?);
    let mask = (0u32..).flat_map(|counter| hash_of(&[seed, &counter.to_be_bytes()]));
    let mut block: Vec<u8> = masked.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect();
    *block.first_mut()? &= 0x7f;

    let salt = block[block.iter().position(|byte| *byte != 0)?..].strip_prefix(&[1])?;
    (hash_of(&[&[0; 8], digest, salt]) == seed).then_some(salt.len())
}
