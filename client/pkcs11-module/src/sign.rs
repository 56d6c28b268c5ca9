//! Prepares a signing or verifying operation: checks the mechanism, collects the input, and builds a request from them.

use crate::error::{Error, Result};
use crate::key::{Curve, KeyKind, KeyVersion};
use crate::mechanism::{Family, HASHES, Hash, MECHANISMS, Mechanism};
use aws_lc_rs::digest;
use claviger_client::v1::{SaltLength, SignVersionRequest, SignatureFormat, SignaturePadding, SignatureScheme};
use claviger_client::{PLAINTEXT_BYTES_MAX, message};
use cryptoki_sys::*;
use std::mem::offset_of;
use std::sync::Arc;

pub struct SignOperation {
    pub key: Arc<KeyVersion>,
    padding: Padding,
    input: Input,
}

#[derive(Clone)]
pub struct SignRequest {
    pub message: SignVersionRequest,
    /// None if the key's default scheme applies. A request without a scheme also works with nodes at feature level 7.
    pub scheme: Option<SignatureScheme>,
}

enum Padding {
    None,
    Pkcs1,
    Pss(&'static Hash, SaltLength),
}

enum Input {
    Collected(Vec<u8>),
    Hashed(&'static Hash, Box<digest::Context>),
}

impl SignOperation {
    pub fn new(key: Arc<KeyVersion>, mechanism: CK_MECHANISM_TYPE, parameter: &[u8]) -> Result<Self> {
        if mechanism == CKM_RSA_X_509 {
            let why = "raw RSA is not supported; OpenSSL falls back to it after another failure, so read the previous line of this log";
            return Err(refuse(&key, CKR_MECHANISM_INVALID, why));
        }
        let Some(mechanism) = MECHANISMS.iter().find(|known| known.id == mechanism && key.kind.allows(known)) else {
            return Err(refuse_scheme(&key, CKR_MECHANISM_INVALID, &format!("mechanism {mechanism:#x}")));
        };

        let padding = match (mechanism.family, key.kind) {
            (Family::RsaPss, KeyKind::Rsa { bits, .. }) => parse_pss_parameter(&key, bits, mechanism, parameter)?,
            (Family::RsaPkcs1, _) if parameter.is_empty() => Padding::Pkcs1,
            (Family::Ecdsa | Family::Eddsa, _) if parameter.is_empty() => Padding::None,
            (Family::Eddsa, _) if is_pure_eddsa(parameter) => Padding::None,
            _ => return Err(refuse(&key, CKR_MECHANISM_PARAM_INVALID, "this mechanism takes no parameter")),
        };

        let input = match mechanism.hash {
            Some(hash) => Input::Hashed(hash, Box::new(digest::Context::new(hash.algorithm))),
            None => Input::Collected(Vec::new()),
        };
        Ok(SignOperation { key, padding, input })
    }

    pub fn update(&mut self, part: &[u8]) -> Result<()> {
        match &mut self.input {
            Input::Hashed(_, context) => context.update(part),
            Input::Collected(bytes) if bytes.len() + part.len() <= PLAINTEXT_BYTES_MAX => bytes.extend_from_slice(part),
            Input::Collected(_) => {
                let why = "the input is longer than 64 KiB; sign a digest of the data instead";
                return Err(refuse(&self.key, CKR_DATA_LEN_RANGE, why));
            }
        }
        Ok(())
    }

    pub fn into_request(self) -> Result<SignRequest> {
        let key = &*self.key;
        let (input, hashed_with) = match self.input {
            Input::Collected(bytes) => (bytes, None),
            Input::Hashed(hash, context) => (context.finish().as_ref().to_vec(), Some(hash)),
        };
        let mut request = SignVersionRequest { name: key.name.clone(), version: key.number, ..Default::default() };

        if matches!(key.kind, KeyKind::Ed25519) {
            request.data = Some(input.into());
            return Ok(SignRequest { message: request, scheme: None });
        }

        if input.is_empty() {
            return Err(refuse(key, CKR_DATA_LEN_RANGE, "the digest is empty"));
        }
        if let KeyKind::Ec(curve) = key.kind {
            request.digest = Some(fit_digest(key, curve, &input)?.into());
            request.set_format(SignatureFormat::Jws);
            return Ok(SignRequest { message: request, scheme: None });
        }

        let (padding, (hash, digest), salt) = match (self.padding, hashed_with) {
            (Padding::Pss(hash, salt), _) => (SignaturePadding::Pss, (hash, &input[..]), salt),
            (_, Some(hash)) => (SignaturePadding::Pkcs1, (hash, &input[..]), SaltLength::Unspecified),
            (_, None) => (SignaturePadding::Pkcs1, parse_digest_info(key, &input)?, SaltLength::Unspecified),
        };
        if digest.len() != hash.digest_bytes() {
            return Err(refuse(key, CKR_DATA_LEN_RANGE, &format!("the input is not a {} digest", hash.name)));
        }

        request.digest = Some(digest.to_vec().into());
        let scheme = message!(SignatureScheme {
            padding: padding.into(),
            hash: hash.in_request.into(),
            salt_length: salt.into()
        });
        let has_all_schemes = matches!(key.kind, KeyKind::Rsa { scheme: None, .. });
        Ok(SignRequest { message: request, scheme: has_all_schemes.then_some(scheme) })
    }
}

/// Truncates or zero-pads a digest to the length that the nodes expect. This does not change the signature, because ECDSA reads the
/// leftmost bits of a digest as a number (SEC 1 §4.1.3). For P-521, a digest that is too long is refused, because even the truncated
/// digest would be longer than the nodes accept.
fn fit_digest(key: &KeyVersion, curve: &Curve, digest: &[u8]) -> Result<Vec<u8>> {
    let digest = &digest[..digest.len().min(curve.order_bytes)];
    let too_long =
        || refuse(key, CKR_DATA_LEN_RANGE, &format!("the digest is longer than {} bytes", curve.digest_bytes));
    let zeros = curve.digest_bytes.checked_sub(digest.len()).ok_or_else(too_long)?;
    Ok([&vec![0; zeros], digest].concat())
}

fn parse_digest_info<'a>(key: &KeyVersion, input: &'a [u8]) -> Result<(&'static Hash, &'a [u8])> {
    let parse = |hash: &'static Hash| {
        let digest = input.strip_prefix(&hash.digest_info_prefix()[..])?;
        (digest.len() == hash.digest_bytes()).then_some((hash, digest))
    };

    let why = "the input is not a DigestInfo of SHA-256, SHA-384 or SHA-512; make the program use one of these hashes";
    let (hash, digest) = HASHES.into_iter().find_map(parse).ok_or_else(|| refuse(key, CKR_DATA_INVALID, why))?;
    check_hash(key, hash)?;
    Ok((hash, digest))
}

fn parse_pss_parameter(key: &KeyVersion, bits: usize, mechanism: &Mechanism, parameter: &[u8]) -> Result<Padding> {
    let (&[hash, mgf, salt_bytes], []) = parameter.as_chunks() else {
        return Err(refuse(key, CKR_MECHANISM_PARAM_INVALID, "PSS needs a CK_RSA_PKCS_PSS_PARAMS"));
    };
    let [hash, mgf, salt_bytes] = [hash, mgf, salt_bytes].map(CK_ULONG::from_ne_bytes);

    let fits = |known: &&Hash| known.in_pss == (hash, mgf) && mechanism.hash.is_none_or(|own| own == *known);
    let why = "PSS needs the same hash for the message and for MGF1: SHA-256, SHA-384 or SHA-512";
    let hash = HASHES.into_iter().find(fits).ok_or_else(|| refuse(key, CKR_MECHANISM_PARAM_INVALID, why))?;
    check_hash(key, hash)?;

    let has_all_schemes = matches!(key.kind, KeyKind::Rsa { scheme: None, .. });
    // RFC 8017 §9.1.1
    let salt_bytes_max = bits / 8 - hash.digest_bytes() - 2;
    match salt_bytes as usize {
        length if length == hash.digest_bytes() => Ok(Padding::Pss(hash, SaltLength::Digest)),
        length if length == salt_bytes_max && has_all_schemes => Ok(Padding::Pss(hash, SaltLength::Max)),
        length => {
            let remedy = "use a salt as long as the digest, in OpenSSL with rsa_pss_saltlen:digest";
            Err(refuse(key, CKR_MECHANISM_PARAM_INVALID, &format!("the PSS salt has {length} bytes; {remedy}")))
        }
    }
}

/// True for a `CK_EDDSA_PARAMS` without a prehash and without a context.
fn is_pure_eddsa(parameter: &[u8]) -> bool {
    parameter.len() == size_of::<CK_EDDSA_PARAMS>()
        && parameter[offset_of!(CK_EDDSA_PARAMS, phFlag)] == CK_FALSE
        && parameter[offset_of!(CK_EDDSA_PARAMS, ulContextDataLen)..].starts_with(&CK_ULONG::MIN.to_ne_bytes())
}

fn check_hash(key: &KeyVersion, hash: &Hash) -> Result<()> {
    match key.kind {
        KeyKind::Rsa { scheme: Some((_, only)), .. } if only != hash => {
            Err(refuse_scheme(key, CKR_MECHANISM_PARAM_INVALID, hash.name))
        }
        _ => Ok(()),
    }
}

fn refuse_scheme(key: &KeyVersion, code: CK_RV, wanted: &str) -> Error {
    let remedy = match key.kind {
        KeyKind::Rsa { bits, scheme: Some(_) } => {
            format!("use the padding and hash in the algorithm's name, or an rsa_sign_{bits} key")
        }
        _ => "use a mechanism from the key's CKA_ALLOWED_MECHANISMS".into(),
    };
    refuse(key, code, &format!("its algorithm {} does not support {wanted}; {remedy}", key.algorithm_name()))
}

fn refuse(key: &KeyVersion, code: CK_RV, why: &str) -> Error {
    Error::new(code, format!("cannot sign with {}: {why}", key.label))
}
